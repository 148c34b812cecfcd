#!/usr/bin/env python3
"""
Measure how long a stranger's greetings stall a server, and how much memory they take.

A stranger sends the same greeting to one port on many connections, and completes all of
them at once. That is repeated for every port and every greeting. Meanwhile, a phone
that is signed in sends one request after another. The stall is the phone's longest
wait. The processor time that the server uses during a wait depends less on other load.

The setups are a team's server that is ordering a certificate (acme), one with `ssl:`
endpoints (ssl), and a server that has not joined a team (new). That one has no phone,
so its local API is asked instead.

Examples:
    bench/strangers.py
    bench/strangers.py --setups ssl --megabytes 1
"""

import os
import socket
import ssl
import threading
import time
from argparse import Namespace
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import cast

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.labs import open_lab
from bench.harness.results import markdown_table, print_report, save_results
from testbed.greetings import COSTLY_HELLOS, ENDLESS_GREETINGS, Greeting, client_hello
from testbed.lab.exposed_server import SETUPS, ExposedServer, exposed_server
from testbed.lab.namespaces import NamespaceLab
from testbed.network.config import NetworkConfig

CONNECTIONS = 250
"""Connections that are completed at once. No port admits many more strangers."""

PATIENCE = 0.5
"""Seconds after which the stranger gives up on a port that neither reads nor closes."""

PHONE_INTERVAL = 0.01

MEMBER_LIST = Greeting(
    "member list", b"\x0a" + (5_000_000).to_bytes(4) + bytes(5_000_000)
)
"""An encrypted push/pull, which has to arrive in full before it can be refused."""

TABLE_HEADER = [
    "Setup",
    "Port",
    "Worst greeting",
    "Stall (s)",
    "CPU (s)",
    "Memory (MB)",
]


@dataclass(frozen=True, kw_only=True)
class Result:
    """What one greeting did to one port."""

    setup: str
    port: int
    greeting: str
    stall: float
    stall_cpu: float
    """The most processor time that the server used during one wait, in seconds."""
    memory: int
    """Bytes by which the server's peak memory exceeded that before any greeting."""


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    results = []
    for setup in args.setups:
        results += measure(setup, int(args.megabytes * 1e6), args.connections)
    report = markdown_table(TABLE_HEADER, _worst_rows(results))
    save_results("strangers", {"runs": [asdict(each) for each in results]}, report)
    print_report(report)


def measure(setup: str, size: int, connections: int) -> list[Result]:
    """Send ``size`` bytes of each greeting to each port, on at most ``connections``."""
    results = []
    with (
        open_lab(NetworkConfig()) as lab,
        exposed_server(cast(NamespaceLab, lab), setup) as server,
    ):
        baseline = server.process.memory()
        for address in server.ports("tcp"):
            greetings = [MEMBER_LIST, *ENDLESS_GREETINGS]
            if server.answers_with_tls(address, client_hello()):
                greetings += COSTLY_HELLOS
            else:
                greetings = [each for each in greetings if not each.is_inside_tls]
            for greeting in greetings:
                count = min(connections, -(-size // len(greeting.data)))
                stall, stall_cpu = _attack(server, address, greeting, count)
                result = Result(
                    setup=setup,
                    port=address[1],
                    greeting=greeting.name,
                    stall=stall,
                    stall_cpu=stall_cpu,
                    memory=server.process.peak_memory() - baseline,
                )
                results.append(result)
    return results


def _attack(
    server: ExposedServer, address: tuple[str, int], greeting: Greeting, count: int
) -> tuple[float, float]:
    """Send a greeting many times, and return the longest wait and processor time."""
    is_over = threading.Event()
    with ThreadPoolExecutor(max_workers=1) as pool:
        waits = pool.submit(_keep_asking, server, is_over)
        try:
            for sent in range(0, count, CONNECTIONS):
                _send_together(
                    server, address, greeting, min(CONNECTIONS, count - sent)
                )
        finally:
            is_over.set()
        return waits.result()


def _send_together(
    server: ExposedServer, address: tuple[str, int], greeting: Greeting, count: int
) -> None:
    with ExitStack() as cleanup:
        streams: list[socket.socket] = []
        for connection in server.new_sockets(address, count):
            cleanup.enter_context(connection)
            with suppress(ConnectionError, TimeoutError, ssl.SSLError):
                stream = cleanup.enter_context(
                    server.begin(connection, address, greeting)
                )
                stream.settimeout(PATIENCE)
                stream.sendall(greeting.data[:-1])
                streams.append(stream)
        _wait_until_idle(server)
        for stream in streams:
            with suppress(OSError):
                stream.sendall(greeting.data[-1:])
        _wait_until_idle(server)


def _keep_asking(
    server: ExposedServer, is_over: threading.Event
) -> tuple[float, float]:
    stall = 0.0
    stall_cpu = 0.0
    while True:
        started = time.monotonic()
        used = _processor_time(server)
        server.ask()
        stall = max(stall, time.monotonic() - started)
        stall_cpu = max(stall_cpu, _processor_time(server) - used)
        if is_over.wait(PHONE_INTERVAL):
            return stall, stall_cpu


def _wait_until_idle(server: ExposedServer) -> None:
    """Wait until answering the phone is most of what the server does."""
    interval = 0.1
    while True:
        used = _processor_time(server)
        time.sleep(interval)
        if _processor_time(server) - used < interval / 3:
            return


def _processor_time(server: ExposedServer) -> float:
    fields = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2]
    user, system = map(int, fields.split()[11:13])
    return (user + system) / os.sysconf("SC_CLK_TCK")


def _worst_rows(results: Sequence[Result]) -> list[list[str]]:
    by_port: dict[tuple[str, int], list[Result]] = {}
    for result in results:
        by_port.setdefault((result.setup, result.port), []).append(result)
    return [
        [
            setup,
            str(port),
            max(group, key=lambda each: each.stall_cpu).greeting,
            f"{max(each.stall for each in group):.2f}",
            f"{max(each.stall_cpu for each in group):.2f}",
            f"{max(each.memory for each in group) / 1e6:.0f}",
        ]
        for (setup, port), group in by_port.items()
    ]


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--megabytes",
        type=options.number(0.001),
        default=10.0,
        help="amount of each greeting that each port gets (default: %(default)s)",
    )
    parser.add_argument(
        "--connections",
        type=options.integer(),
        default=100_000,
        help="most connections for one greeting and port (default: %(default)s)",
    )
    options.add_list(parser, "--setups", SETUPS, "servers to attack")
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
