#!/usr/bin/env python3
"""
Measure message loss and latency with many IRC clients connected to one node.

All clients run in this process. Each client joins one room as a guest, and randomly
chosen clients send messages at a fixed total rate. If ngIRCd is installed, the
benchmark is repeated against it for comparison. Unlike gossipchat, ngIRCd does not
store messages.

Example:
    bench/irc_load.py --clients 500 --rooms 50
"""

import asyncio
import shutil
import socket
import sys
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import suppress
from random import Random

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.labs import open_lab
from bench.harness.results import markdown_table, save_results
from bench.harness.systems import GOSSIPCHAT
from testbed.lab import Lab
from testbed.lab.lab_process import Program

STARTUP_TIMEOUT = 60.0
JOIN_TIMEOUT = 120.0
DELIVERY_TIMEOUT = 20.0

MAX_CONCURRENT_CONNECTS = 10
"""ngIRCd's listen backlog does not allow more pending connections than this."""

RPL_ENDOFNAMES = b" 366 "
"""The last reply to a JOIN."""

COLUMNS = {
    "clients": "Clients",
    "join_time_s": "Time to join (s)",
    "expected_deliveries": "Expected deliveries",
    "lost": "Lost",
    "p50_ms": "p50 (ms)",
    "p99_ms": "p99 (ms)",
    "peak_mib_after_join": "Peak memory after joining (MiB)",
    "peak_mib": "Peak memory (MiB)",
}

NGIRCD = shutil.which("ngircd") or shutil.which("/usr/sbin/ngircd")
NGIRCD_CONFIG = """
[Global]
Name = irc.bench
Info = bench
Listen = 127.0.0.1
Ports = {port}
[Limits]
MaxConnectionsIP = 0
MaxPenaltyTime = 0
[Options]
DNS = no
Ident = no
PAM = no
"""


class ClientPool:
    """A set of IRC clients that records the latency of every message they receive."""

    def __init__(self, port: int, rooms: int) -> None:
        self.latencies: list[float] = []
        self._port = port
        self._rooms = rooms
        self._writers: list[asyncio.StreamWriter] = []
        self._reader_tasks: set[asyncio.Task[None]] = set()
        self._send_times: dict[bytes, float] = {}
        self._expected_deliveries: int | None = None
        self._all_delivered = asyncio.Event()

    async def connect(self, clients: int) -> None:
        """Connect the clients, and wait until each one has joined its room."""
        for first in range(0, clients, MAX_CONCURRENT_CONNECTS):
            numbers = range(first, min(first + MAX_CONCURRENT_CONNECTS, clients))
            self._writers += await asyncio.gather(*map(self._connect_client, numbers))

    async def send_messages(self, rate: float, seconds: float, rng: Random) -> int:
        """Send messages, wait for them and return the expected number of deliveries."""
        started_at = time.monotonic()
        sent = 0
        expected = 0
        while time.monotonic() - started_at < seconds:
            sender = rng.randrange(len(self._writers))
            room = sender % self._rooms
            text = f"message {sent}"
            self._send_times[text.encode()] = time.monotonic()
            self._writers[sender].write(f"PRIVMSG #r{room} :{text}\r\n".encode())
            sent += 1
            room_size = len(range(room, len(self._writers), self._rooms))
            expected += room_size - 1
            await asyncio.sleep(max(0.0, started_at + sent / rate - time.monotonic()))

        self._expected_deliveries = expected
        if len(self.latencies) < expected:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._all_delivered.wait(), DELIVERY_TIMEOUT)
        return expected

    async def _connect_client(self, number: int) -> asyncio.StreamWriter:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
        registration = f"NICK u{number}\r\nUSER u{number} 0 * :u{number}\r\n"
        writer.write(f"{registration}JOIN #r{number % self._rooms}\r\n".encode())
        joined = asyncio.Event()
        self._reader_tasks.add(asyncio.create_task(self._read(reader, writer, joined)))
        await asyncio.wait_for(joined.wait(), JOIN_TIMEOUT)
        return writer

    async def _read(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        joined: asyncio.Event,
    ) -> None:
        async for line in reader:
            if b" PRIVMSG #" in line:
                self._record_delivery(line.rpartition(b" :")[2].strip())
            elif line.startswith(b"PING"):
                writer.write(b"PONG" + line.removeprefix(b"PING"))
            elif RPL_ENDOFNAMES in line:
                joined.set()

    def _record_delivery(self, text: bytes) -> None:
        if text not in self._send_times:
            return
        self.latencies.append(time.monotonic() - self._send_times[text])
        if len(self.latencies) == self._expected_deliveries:
            self._all_delivered.set()


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark against each server, print a table and save the results."""
    args = _parse_args(argv)
    results = {}
    for server in ("gossipchat", "ngircd") if NGIRCD else ("gossipchat",):
        with open_lab() as lab:
            process, port = _start_server(lab, server)
            results[server] = asyncio.run(_measure(port, process, args))
    table = format_table(results)
    save_results("irc_load", results, table)
    print(table)


def format_table(results: dict[str, dict[str, float]]) -> str:
    """Format one row for each server."""
    rows = [
        [server, *(str(metrics[column]) for column in COLUMNS)]
        for server, metrics in results.items()
    ]
    return markdown_table(["Server", *COLUMNS.values()], rows)


async def _measure(port: int, server: Program, args: Namespace) -> dict[str, float]:
    pool = ClientPool(port, args.rooms)
    started_at = time.monotonic()
    await pool.connect(args.clients)
    join_time = time.monotonic() - started_at
    peak_after_join = server.peak_memory() >> 20

    expected = await pool.send_messages(args.rate, args.seconds, Random(args.seed))
    latencies = sorted(pool.latencies)
    if not latencies:
        sys.exit("no messages were delivered")
    return {
        "clients": args.clients,
        "join_time_s": round(join_time, 1),
        "expected_deliveries": expected,
        "lost": expected - len(latencies),
        "p50_ms": round(latencies[len(latencies) // 2] * 1000),
        "p99_ms": round(latencies[len(latencies) * 99 // 100] * 1000),
        "peak_mib_after_join": peak_after_join,
        "peak_mib": server.peak_memory() >> 20,
    }


def _start_server(lab: Lab, server: str) -> tuple[Program, int]:
    """Start a server, and return its process and port once it accepts connections."""
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        port = placeholder.getsockname()[1]
    if server == "ngircd":
        config = lab.home / "ngircd.conf"
        config.write_text(NGIRCD_CONFIG.format(port=port))
        command = [str(NGIRCD), "--nodaemon", "--config", str(config)]
    else:
        command = [GOSSIPCHAT.executable("gossipchat"), "node"]
        command += ["--data", str(lab.home / "node"), "--listen", "127.0.0.1:0"]
        command += ["--irc", f"tcp:{port}", "--irc-guests", "--web", "none"]
    process = Program(lab, server, command)
    process.launch()

    def is_listening() -> bool:
        process.check_running()
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    lab.wait_for(is_listening, f"{server} has started", STARTUP_TIMEOUT)
    return process, port


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    default = " (default: %(default)s)"
    parser.add_argument(
        "--clients", type=int, default=500, help="number of clients" + default
    )
    parser.add_argument(
        "--rooms", type=int, default=50, help="number of rooms" + default
    )
    parser.add_argument(
        "--rate", type=float, default=100.0, help="total messages per second" + default
    )
    parser.add_argument(
        "--seconds", type=float, default=60.0, help="how long to send" + default
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="random seed for choosing the senders"
    )
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
