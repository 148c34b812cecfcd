#!/usr/bin/env python3
"""
Measure how a node's costs change as its team gets older.

A team lives through working days in compressed time, as in the aging test. At each age,
two of its devices are copied and started as real nodes. One of them is then restarted
several times, and the table gives the medians. It has missed nothing when it
reconnects, so the traffic is the fixed cost of a reconnection, in both directions and
including TLS. Counting it needs ``ss`` from iproute2.

The rooms are opened as soon as the node is up. A young team's rooms have only a few
messages, so at every age the same full page is written on top of their history.

Examples:
    bench/aging.py
    bench/aging.py --people 5 --days 5,50
    bench/aging.py --people 5 --interval 5 --messages 5 --histories /tmp/aged
"""

import json
import re
import shutil
import statistics
import subprocess
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict, astuple, dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.history import add_histories_option
from bench.harness.results import markdown_table, save_results
from bench.harness.usage import cpu_seconds
from testbed.aging.real_nodes import new_fast_directory
from testbed.aging.team import DAYS_PER_YEAR, FOUNDERS, AgingTeam, Habits
from testbed.lab import Lab, NodeProcess
from testbed.lab.waiting import DEFAULT_TIMEOUT, wait_until

CHECKED_PEOPLE = 3

PUBLIC_ROOM = "#lobby"
PAGE_SIZE = 50

SEND_INTERVAL = 0.2
"""Seconds between messages, which keeps a person within the default rate limit."""

START_POLL_INTERVAL = 0.005

RECONNECT_SECONDS = 5.0
"""Seconds after a restart for which the traffic is counted."""

IDLE_POLL_INTERVAL = 2.0
IDLE_READ_BYTES = 100_000
"""The bytes per poll below which a node has finished checking and indexing its copy."""


@dataclass
class Age:
    """Copies of two devices on one day, and what the team has done until then."""

    day: int
    counts: dict[str, int]
    directories: list[str]
    private_room: str
    """A room that the second device can read."""


@dataclass
class Costs:
    """What one restart of a node costs."""

    start_s: float
    start_cpu_s: float
    memory_mb: float
    reconnect_kb: float
    public_room_ms: float
    private_room_ms: float


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the table and save the results."""
    args = _parse_args(argv)
    with TemporaryDirectory() as scratch:
        ages = _load_ages(args, args.histories or Path(scratch))
        results = list(zip(ages, measure(ages, args.restarts), strict=True))
    rows = [_format_row(age, costs) for age, costs in results]
    data = {f"day {age.day}": asdict(costs) | age.counts for age, costs in results}
    header = [
        f"Working days of {args.people} people",
        "Restarts",
        "Messages",
        "Start (s)",
        "Start, CPU (s)",
        "Memory (MB)",
        "Reconnect (kB)",
        "Open a public room (ms)",
        "Open a private room (ms)",
    ]
    report = markdown_table(header, rows)
    save_results("aging", data, report)
    print(report, end="")


def measure(ages: Sequence[Age], restarts: int) -> list[Costs]:
    """Return the median costs of restarting one of the team's devices, at each age."""
    with ExitStack() as stack:
        nodes = []
        for age in ages:
            lab = Lab(record_timing=lambda description, seconds: None)
            stack.enter_context(closing(lab))
            nodes.append(_start_copies(lab, age))
        # Taking turns keeps the machine's condition the same for each age.
        samples: list[list[Costs]] = [[] for _ in ages]
        for _ in range(restarts):
            for age, node, costs in zip(ages, nodes, samples, strict=True):
                costs.append(_restart(node, age.private_room))
    return [_median(costs) for costs in samples]


def _load_ages(args: Namespace, cache: Path) -> list[Age]:
    """Return the copies of a team at each age, which are generated only once."""
    days = sorted(args.days)
    size = (args.people, args.interval, args.messages, *days)
    parent = cache.absolute() / "-".join(map(str, ("aging", *size)))
    # This file is written last, so an interrupted run leaves nothing that is reused.
    index = parent / "ages.json"
    if not index.exists():
        shutil.rmtree(parent, ignore_errors=True)
        home = new_fast_directory()
        try:
            team = AgingTeam(
                home,
                people=args.people,
                days=days[-1],
                checked=CHECKED_PEOPLE,
                habits=Habits(
                    days_between_visits=args.interval, messages_per_visit=args.messages
                ),
            )
            ages = [_copy_at(team, day, parent / f"day{day}") for day in days]
        finally:
            shutil.rmtree(home)
        index.write_text(json.dumps([asdict(age) for age in ages]), encoding="utf-8")
    return [Age(**fields) for fields in json.loads(index.read_text(encoding="utf-8"))]


def _copy_at(team: AgingTeam, day: int, parent: Path) -> Age:
    """Let a team live until the given day, and copy a device of each founder."""
    team.live_until(day)
    team.settle()
    team.switch_off()
    devices = [person.devices[0] for person in team.staff[:FOUNDERS]]
    for device in devices:
        shutil.copytree(device.directory, parent / device.name)
        team.builder.install(device.name, parent / device.name)
    team.switch_on()
    return Age(
        day=day,
        counts=dict(team.counts),
        directories=[str(parent / device.name) for device in devices],
        private_room=team.ledger.rooms_of(devices[-1].nick)[0].name,
    )


def _start_copies(lab: Lab, age: Age) -> NodeProcess:
    """Start copies of the devices, and return the one that is to be restarted."""
    directories = [Path(directory) for directory in age.directories]
    for directory in directories:
        shutil.copytree(directory, lab.home / directory.name)
    nodes = lab.cluster(*(directory.name for directory in directories))
    for room in (PUBLIC_ROOM, age.private_room):
        for number in range(PAGE_SIZE):
            nodes[-1].say(f"message {number} of the latest page", room)
            time.sleep(SEND_INTERVAL)
    for node in nodes:
        _wait_until_idle(node)
    return nodes[-1]


def _restart(node: NodeProcess, private_room: str) -> Costs:
    node.stop()
    node.listen = node.address
    started_at = time.monotonic()
    node.launch()
    wait_until(
        node.is_up, "the node is up", DEFAULT_TIMEOUT, interval=START_POLL_INTERVAL
    )
    start_s = time.monotonic() - started_at
    start_cpu_s = cpu_seconds(node.pid)
    public_room_ms = _open_room(node, PUBLIC_ROOM)
    private_room_ms = _open_room(node, private_room)
    node.lab.wait_for(node.links)
    time.sleep(RECONNECT_SECONDS)
    return Costs(
        start_s=start_s,
        start_cpu_s=start_cpu_s,
        memory_mb=node.memory() / 1e6,
        reconnect_kb=_tcp_bytes(node) / 1e3,
        public_room_ms=public_room_ms,
        private_room_ms=private_room_ms,
    )


def _open_room(node: NodeProcess, room: str) -> float:
    """Return the milliseconds that it takes to get a room's latest page."""
    with node.connect() as client:
        started_at = time.monotonic()
        list(client.stream("history", room=room, limit=PAGE_SIZE))
        return (time.monotonic() - started_at) * 1000


def _tcp_bytes(node: NodeProcess) -> int:
    """Return the bytes sent and received on a node's open TCP connections."""
    command = ["ss", "--tcp", "--info", "--processes", "--oneline"]
    lines = subprocess.check_output(command, text=True).splitlines()
    own = " ".join(line for line in lines if f"pid={node.pid}," in line)
    return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", own)))


def _wait_until_idle(node: NodeProcess) -> None:
    def bytes_read() -> int:
        return int(Path(f"/proc/{node.pid}/io").read_text("ascii").split()[1])

    while True:
        before = bytes_read()
        time.sleep(IDLE_POLL_INTERVAL)
        if bytes_read() - before < IDLE_READ_BYTES:
            return


def _median(samples: Sequence[Costs]) -> Costs:
    columns = zip(*map(astuple, samples), strict=True)
    return Costs(*map(statistics.median, columns))


def _format_row(age: Age, costs: Costs) -> list[str]:
    return [
        str(age.day),
        f"{age.counts['starts']:,}",
        f"{age.counts['messages']:,}",
        f"{costs.start_s:.2f}",
        f"{costs.start_cpu_s:.2f}",
        f"{costs.memory_mb:.0f}",
        f"{costs.reconnect_kb:.1f}",
        f"{costs.public_room_ms:.0f}",
        f"{costs.private_room_ms:.0f}",
    ]


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--people",
        type=options.integer(4),
        default=10,
        help="number of people in the team (default: %(default)s)",
    )
    parser.add_argument(
        "--days",
        type=options.list_of(options.integer(2)),
        default=[5, DAYS_PER_YEAR, 3 * DAYS_PER_YEAR],
        help="the ages to measure, in working days (default: a week, 1 and 3 years)",
    )
    parser.add_argument(
        "--messages",
        type=options.integer(),
        default=1,
        help="number of messages per device and visit (default: %(default)s)",
    )
    parser.add_argument(
        "--interval",
        type=options.integer(),
        default=1,
        metavar="DAYS",
        help="days between a device's visits online. It restarts daily regardless"
        " (default: %(default)s)",
    )
    parser.add_argument(
        "--restarts",
        type=options.integer(),
        default=9,
        help="number of restarts that are measured at each age (default: %(default)s)",
    )
    add_histories_option(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
