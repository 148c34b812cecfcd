"""
Many IRC clients at one node: what is lost of their talk, and how late it is.

    python bench/irc_load.py     # 500 clients in 50 rooms; then the same at Debian's ngircd

All clients are in this process; each is in one room, and one of them at a time says
something there. ngircd, left out where it is not installed, keeps no log.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from random import Random

from lab import paper

UP_WITHIN = 60.0
ENTER_WITHIN = 120.0
ARRIVES_WITHIN = 20.0
"""Seconds."""

TOGETHER = 10
"""Clients that connect at the same time: ngircd lets no more wait."""

NGIRCD = shutil.which("ngircd") or shutil.which("/usr/sbin/ngircd")
NGIRCD_SETTINGS = """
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


class Crowd:
    """The clients, and when what they said was sent and came."""

    def __init__(self, host: str, port: int, rooms: int) -> None:
        self._where = host, port
        self._rooms = rooms
        self._writers: list[asyncio.StreamWriter] = []
        self._readers: set[asyncio.Task[None]] = set()
        self._sent: dict[bytes, float] = {}
        self.delays: list[float] = []
        self._wanted = -1
        self._is_read = asyncio.Event()

    async def enter(self, clients: int) -> None:
        """Connect them all, and have each in its room."""
        for first in range(0, clients, TOGETHER):
            last = min(first + TOGETHER, clients)
            joined = (self._connect(number) for number in range(first, last))
            self._writers += await asyncio.gather(*joined)

    async def _connect(self, number: int) -> asyncio.StreamWriter:
        reader, writer = await asyncio.open_connection(*self._where)
        words = f"NICK u{number}\r\nUSER u{number} 0 * :u{number}\r\n"
        writer.write(f"{words}JOIN #r{number % self._rooms}\r\n".encode())
        is_in = asyncio.Event()
        task = asyncio.create_task(self._read(reader, writer, is_in))
        self._readers.add(task)
        await asyncio.wait_for(is_in.wait(), ENTER_WITHIN)
        return writer

    async def _read(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        is_in: asyncio.Event,
    ) -> None:
        async for line in reader:
            if b" PRIVMSG #" in line:
                sent = self._sent.get(line.rpartition(b" :")[2].strip())
                if sent is not None:
                    self.delays.append(time.monotonic() - sent)
                    if len(self.delays) == self._wanted:
                        self._is_read.set()
            elif line.startswith(b"PING"):
                writer.write(b"PONG" + line[4:])
            elif b" 366 " in line:
                is_in.set()

    async def talk(self, rate: float, seconds: float, chance: Random) -> int:
        """So many lines a second; how often all of them should be read together."""
        began, said, wanted = time.monotonic(), 0, 0
        while time.monotonic() - began < seconds:
            number = chance.randrange(len(self._writers))
            text = f"line {said}"
            self._sent[text.encode()] = time.monotonic()
            room = number % self._rooms
            self._writers[number].write(f"PRIVMSG #r{room} :{text}\r\n".encode())
            said += 1
            wanted += len(range(room, len(self._writers), self._rooms)) - 1
            await asyncio.sleep(max(0.0, began + said / rate - time.monotonic()))
        self._wanted = wanted
        if len(self.delays) < wanted:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_read.wait(), ARRIVES_WITHIN)
        return wanted


async def measure(port: int, pid: int, given: argparse.Namespace) -> dict[str, object]:
    """What the clients saw of the server *pid*."""
    crowd = Crowd("127.0.0.1", port, given.rooms)
    began = time.monotonic()
    await crowd.enter(given.clients)
    entered = time.monotonic() - began
    before = most_memory(pid)
    wanted = await crowd.talk(given.rate, given.seconds, Random(given.seed))
    delays = sorted(crowd.delays) or [float("nan")]
    return {
        "clients": given.clients,
        "all_in_s": round(entered, 1),
        "lines_to_read": wanted,
        "lost": wanted - len(crowd.delays),
        "p50_ms": round(delays[len(delays) // 2] * 1000),
        "p99_ms": round(delays[len(delays) * 99 // 100] * 1000),
        "mib_before_talk": before,
        "mib_at_most": most_memory(pid),
    }


def most_memory(pid: int) -> int:
    """Mebibytes that were resident at once, so far."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) // 1024


def main() -> None:
    """One server after the other."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").strip().split("\n")[0])
    parser.add_argument("--clients", type=int, default=500)
    parser.add_argument("--rooms", type=int, default=50)
    parser.add_argument("--rate", type=float, default=100.0, help="lines a second")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    found = {}
    for name in ("gossipchat", "ngircd") if NGIRCD else ("gossipchat",):
        with tempfile.TemporaryDirectory(prefix="gc-irc-") as folder:
            server, port = start(name, Path(folder))
            try:
                found[name] = asyncio.run(measure(port, server.pid, given))
            finally:
                server.terminate()
                server.wait()
    head = ["server", *(name.replace("_", " ") for name in found["gossipchat"])]
    rows = [[name, *map(str, row.values())] for name, row in found.items()]
    print(text := paper.table(head, rows))
    paper.write("irc", found, text)


def start(name: str, folder: Path) -> tuple[subprocess.Popen[bytes], int]:
    """That server, and the port at which it listens by now."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    if name == "ngircd":
        (folder / "settings").write_text(NGIRCD_SETTINGS.format(port=port))
        command = [str(NGIRCD), "--nodaemon", "--config", str(folder / "settings")]
    else:
        words = ("-m", "gossipchat.cli", "node", "--data", str(folder / "node"))
        options = ("--listen", "127.0.0.1:0", "--irc", f"tcp:{port}", "--web", "none")
        command = [sys.executable, *words, *options]
    log = folder / "log"
    with log.open("wb") as output:
        server = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
    ends = time.monotonic() + UP_WITHIN
    while time.monotonic() < ends and server.poll() is None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return server, port
        time.sleep(0.1)
    server.kill()
    raise SystemExit(f"{name} did not start: {log.read_text()}")


if __name__ == "__main__":
    main()
