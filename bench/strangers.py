#!/usr/bin/env python3
"""
Measure how long a stranger's greetings stall a server, and how much memory they take.

A stranger sends the same greeting to one port on many connections, and completes all of
them at once. That is repeated for every port and every greeting. Meanwhile, a phone
that is signed in sends one request after another. The stall is the phone's longest
wait. The processor time that the server uses during a wait depends less on other load.

Greetings include costly certificates. The server is also made to call the stranger, as
a link's peer, a push service and a certificate authority, and gets them in response.
Finally, a newcomer joins the team while costly certificates keep arriving.

The setups are a team's server that is ordering a certificate (acme), one with `ssl:`
endpoints (ssl), and a server that has not joined a team (new). That one has no phone,
so its local API is asked instead.

Examples:
    bench/strangers.py
    bench/strangers.py --setups ssl --megabytes 1
"""

import socket
import ssl
import threading
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass
from typing import cast

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.labs import open_lab
from bench.harness.results import markdown_table, print_report, save_results
from testbed.costly_tls import Flight, costly_flights
from testbed.greetings import COSTLY_HELLOS, ENDLESS_GREETINGS, Greeting, client_hello
from testbed.lab.exposed_server import OUTGOING, SETUPS, ExposedServer, exposed_server
from testbed.lab.invites import start_alone
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.node import NodeProcess
from testbed.lab.servers import wait_for_server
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

FLIGHT_BYTES = 15_000
"""The size of the largest flights, from which their number is calculated."""

CLUSTER_PORT = 7946

TABLE_HEADER = [
    "Setup",
    "Port or call",
    "Worst greeting",
    "Stall (s)",
    "CPU (s)",
    "Memory (MB)",
]


@dataclass(frozen=True, kw_only=True)
class Result:
    """What one greeting did to one port, or to one kind of outgoing connection."""

    setup: str
    target: str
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
    """
    Send ``size`` bytes of each greeting to each port, on at most ``connections``.

    Raises:
        AssertionError: The newcomer's message has not reached the server.
    """
    with (
        open_lab(NetworkConfig()) as lab,
        exposed_server(cast(NamespaceLab, lab), setup) as server,
        server.costly_server() as costly,
    ):
        meter = _Meter(server, setup)
        for address in server.ports("tcp"):
            for greeting in _greetings_for(server, address):
                is_flight = isinstance(greeting, Flight)
                each = FLIGHT_BYTES if is_flight else len(cast(Greeting, greeting).data)
                count = min(connections, -(-size // each))
                with meter.measuring(str(address[1]), greeting.name):
                    for sent in range(0, count, CONNECTIONS):
                        together = min(CONNECTIONS, count - sent)
                        _send_together(server, address, greeting, together)
        for kind in OUTGOING[setup]:
            presented = costly.presented
            with (
                meter.measuring(f"{kind} (outgoing)", "costly chain"),
                server.calling(kind),
            ):
                lab.wait_for(lambda: costly.presented > presented)  # noqa: B023
                _wait_until_idle(server)
        if server.laptop is not None:
            with meter.measuring("a newcomer joins", "costly chain"):
                _join_under_attack(server, server.laptop)
    return meter.results


class _Meter:
    """Collects the results for one server."""

    def __init__(self, server: ExposedServer, setup: str) -> None:
        self.results: list[Result] = []
        self._server = server
        self._setup = setup
        self._baseline = server.process.memory()

    @contextmanager
    def measuring(self, target: str, greeting: str) -> Iterator[None]:
        """Add the result of the attack in the ``with`` block."""
        is_over = threading.Event()
        with ThreadPoolExecutor(max_workers=1) as pool:
            waits = pool.submit(_keep_asking, self._server, is_over)
            try:
                yield
            finally:
                is_over.set()
            stall, stall_cpu = waits.result()
        result = Result(
            setup=self._setup,
            target=target,
            greeting=greeting,
            stall=stall,
            stall_cpu=stall_cpu,
            memory=self._server.process.peak_memory() - self._baseline,
        )
        self.results.append(result)


def _greetings_for(
    server: ExposedServer, address: tuple[str, int]
) -> list[Greeting | Flight]:
    greetings = [MEMBER_LIST, *ENDLESS_GREETINGS]
    if server.answers_with_tls(address, client_hello()):
        return [*greetings, *COSTLY_HELLOS, *costly_flights()]
    return [each for each in greetings if not each.is_inside_tls]


def _join_under_attack(server: ExposedServer, laptop: NodeProcess) -> None:
    """Have a newcomer join, and get a message to the server over a link of its own."""
    lab = server.lab
    hub = cast(NodeProcess, server.process)
    address = (lab.host_of(hub.name), CLUSTER_PORT)
    _, chain, _ = costly_flights()
    has_joined = threading.Event()

    def attack() -> None:
        while not has_joined.is_set():
            _send_together(server, address, chain, CONNECTIONS, is_patient=False)

    with ThreadPoolExecutor(max_workers=1) as pool, server.calling("push"):
        attacked = pool.submit(attack)
        try:
            newcomer = start_alone(lab, "newcomer")
            newcomer.accept(laptop.request("invite")["code"])
            wait_for_server(newcomer, hub)
            laptop.stop()
            newcomer.say("I have joined")
            lab.wait_for(lambda: "I have joined" in hub.texts(), "the message arrives")
        finally:
            has_joined.set()
        attacked.result()


def _send_together(
    server: ExposedServer,
    address: tuple[str, int],
    greeting: Greeting | Flight,
    count: int,
    *,
    is_patient: bool = True,
) -> None:
    """Complete a greeting on many connections, once the server is idle if patient."""
    with ExitStack() as cleanup:
        endings: dict[socket.socket, bytes] = {}
        for connection in server.new_sockets(address, count):
            cleanup.enter_context(connection)
            with suppress(ConnectionError, TimeoutError, ssl.SSLError):
                if isinstance(greeting, Flight):
                    connection.connect(address)
                    endings[connection] = greeting.prepare(connection)
                    continue
                stream = cleanup.enter_context(
                    server.begin(connection, address, greeting)
                )
                stream.settimeout(PATIENCE)
                stream.sendall(greeting.data[:-1])
                endings[stream] = greeting.data[-1:]
        if is_patient:
            _wait_until_idle(server)
        for stream, ending in endings.items():
            with suppress(OSError):
                stream.sendall(ending)
        if is_patient:
            _wait_until_idle(server)


def _keep_asking(
    server: ExposedServer, is_over: threading.Event
) -> tuple[float, float]:
    stall = 0.0
    stall_cpu = 0.0
    while True:
        started = time.monotonic()
        used = server.process.processor_time()
        server.ask()
        stall = max(stall, time.monotonic() - started)
        stall_cpu = max(stall_cpu, server.process.processor_time() - used)
        if is_over.wait(PHONE_INTERVAL):
            return stall, stall_cpu


def _wait_until_idle(server: ExposedServer) -> None:
    """Wait until answering the phone is most of what the server does."""
    interval = 0.1
    while True:
        used = server.process.processor_time()
        time.sleep(interval)
        if server.process.processor_time() - used < interval / 3:
            return


def _worst_rows(results: Sequence[Result]) -> list[list[str]]:
    by_target: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        by_target.setdefault((result.setup, result.target), []).append(result)
    return [
        [
            setup,
            target,
            max(group, key=lambda each: each.stall_cpu).greeting,
            f"{max(each.stall for each in group):.2f}",
            f"{max(each.stall_cpu for each in group):.2f}",
            f"{max(each.memory for each in group) / 1e6:.0f}",
        ]
        for (setup, target), group in by_target.items()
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
        # Ten megabytes of a small greeting would take tens of thousands of handshakes.
        default=4 * CONNECTIONS,
        help="most connections for one greeting and port (default: %(default)s)",
    )
    options.add_list(parser, "--setups", SETUPS, "servers to attack")
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
