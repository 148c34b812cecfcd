#!/usr/bin/env python3
"""
Measure one real member among thousands of stand-ins, over the real protocol.

The member joins, idles, looks up the owners of 100 keys, serves as the seed of many
simultaneous newcomers, and then sees the processes of half of the stand-ins die.

Positions:
    serf         a real Serf agent, among stand-ins that look like Serf agents
    member       a library member without chat, among the same stand-ins
    chat         a whole node with chat, among the same stand-ins
    signed       a library member, among stand-ins with gossipchat's signed identities
    chat-signed  a whole node, among those stand-ins (only on request)

The stand-ins answer pings and push/pulls on loopback, and gossip at a real cluster's
rate. They are not a cluster. They do not talk to each other, forward or merge anything,
encrypt, accept links, hold a store or chat, and the newcomers do not decode their
lists. The figures show what one member pays, and not how fast a cluster converges. In
particular, a signed member's death is accepted at once only from a link. Here the real
member verifies each one itself, and gets through only a few of them.

A join's CPU time starts at its request. The idle period follows the join, so it often
includes the first periodic push/pull, which then recurs only every few minutes.

Examples:
    bench/crowd.py
    bench/crowd.py --members 5000 --positions member,serf
"""

import re
import shutil
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.crowd_subjects import (
    NAME,
    PATIENCE,
    ChatNode,
    LibraryMember,
    SerfAgent,
    Subject,
)
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.usage import cpu_seconds
from testbed.lab.stand_ins import StandIns

POSITIONS: dict[str, tuple[type[Subject], bool]] = {
    "serf": (SerfAgent, False),
    "member": (LibraryMember, False),
    "chat": (ChatNode, False),
    "signed": (LibraryMember, True),
    "chat-signed": (ChatNode, True),
}
"""The kind of process in each position, and whether the stand-ins are signed."""

ROWS = {
    "listed": ("Listed after `joined()`", ",.0f"),
    "join_cpu_s": ("Join, CPU time (s)", ".2f"),
    "join_mb": ("Join, peak memory (MB)", ".0f"),
    "idle_percent": ("Idle (% of a core)", ".2f"),
    "owns_ms": ("100 `owns()` (ms)", ".1f"),
    "owner_first_ms": ("100 `owner()`, new keys (ms)", ".1f"),
    "owner_ms": ("100 `owner()` again (ms)", ".1f"),
    "owns_after_join_ms": ("100 `owns()` after a join (ms)", ".1f"),
    "owner_after_join_ms": ("100 `owner()` after a join (ms)", ".1f"),
    "served": ("Seed, newcomers served", ".0f"),
    "retries": ("Seed, their retries", ".0f"),
    "seed_s": ("Seed, time for all (s)", ".1f"),
    "seed_cpu_s": ("Seed, CPU time (s)", ".2f"),
    "seed_mb": ("Seed, peak memory (MB)", ".0f"),
    "seed_ack_s": ("Seed, slowest ack (s)", ".2f"),
    "dead": ("Half die, listed as dead at the end", ",.0f"),
    "deaths_cpu_s": ("Half die, CPU time (s)", ".2f"),
    "deaths_ack_s": ("Half die, slowest ack (s)", ".2f"),
}
"""The label and the format of each figure."""

BUSY_PING_INTERVAL = 0.05
"""Seconds between pings while the slowest ack is being measured."""

SETTLING_TIME = 3.0
"""Seconds for a member to follow up on its join, or on the last report of a death."""

Figures = dict[str, float]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print and save a table for each size."""
    args = _parse_args(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the processes too.
    results = {
        str(size): measure(size, args.positions, args.newcomers, args.idle)
        for size in args.members
    }
    report = "\n".join(_table(int(size), each) for size, each in results.items())
    print_report(report)
    save_results(f"crowd{options.name_suffix(args)}", {"results": results}, report)


def measure(
    size: int, positions: Sequence[str], newcomers: int, idle_seconds: float
) -> dict[str, Figures]:
    """Return each position's figures. They idle together, and otherwise take turns."""
    with ExitStack() as stack:
        trials = {}
        for position in positions:
            print(f"{position} among {size}: joining", file=sys.stderr)
            trials[position] = Trial(stack, position, size)
            trials[position].join()
        time.sleep(SETTLING_TIME)
        with ThreadPoolExecutor(len(trials)) as pool:
            list(pool.map(lambda trial: trial.idle(idle_seconds), trials.values()))
        for position, trial in trials.items():
            print(f"{position} among {size}: newcomers and deaths", file=sys.stderr)
            trial.look_up_owners()
            trial.serve_newcomers(newcomers)
            trial.lose_half()
            trial.close()
        return {position: trial.figures for position, trial in trials.items()}


class Trial:
    """One real process among its own stand-ins. Each step adds to ``figures``."""

    def __init__(self, stack: ExitStack, position: str, size: int) -> None:
        kind, is_signed = POSITIONS[position]
        resources = stack.enter_context(ExitStack())
        self.close = resources.close
        self.figures: Figures = {}
        self._size = size
        self._cpu_at_requests: list[float] = []
        self._crowd = StandIns(size, is_signed=is_signed)
        self._crowd.on_push_pull = lambda: self._cpu_at_requests.append(self._cpu())
        directory = Path(resources.enter_context(TemporaryDirectory()))
        self._subject = kind(self._crowd.seed, directory)
        resources.enter_context(closing(self._subject))
        resources.enter_context(self._crowd)

    def join(self) -> None:
        """Wait for the process to join."""
        self._crowd.watch(NAME, self._subject.address)
        listed = self._subject.wait_for_join(self._size)
        self.figures["join_cpu_s"] = self._cpu() - self._cpu_at_requests[0]
        self.figures["join_mb"] = self._peak_megabytes()
        if listed is not None:
            self.figures["listed"] = listed

    def idle(self, seconds: float) -> None:
        """Leave the process alone, except for one ping a second."""
        cpu_before = self._cpu()
        time.sleep(seconds)
        self.figures["idle_percent"] = 100 * (self._cpu() - cpu_before) / seconds

    def look_up_owners(self) -> None:
        """Time a library member's lookups, before and after one more member joins."""
        member = self._subject
        if not isinstance(member, LibraryMember):
            return
        self.figures["owns_ms"] = 1000 * member.ask("owns")
        self.figures["owner_first_ms"] = 1000 * member.ask("owner")
        self.figures["owner_ms"] = 1000 * member.ask("owner")
        # Each function gets a join of its own, so neither does the other's work.
        for joins, function in enumerate(("owns", "owner"), start=1):
            (newcomer,) = self._crowd.add_newcomers(1)
            newcomer.join(member.address, PATIENCE)
            member.wait_for("alive", 1 + self._size + joins)
            self.figures[f"{function}_after_join_ms"] = 1000 * member.ask(function)

    def serve_newcomers(self, number: int) -> None:
        """Let many newcomers ask for the member list at once."""
        seed = self._subject.address
        alive = self._subject.count("alive")
        newcomers = self._crowd.add_newcomers(number)
        self._start_measuring()
        with ThreadPoolExecutor(number) as pool:
            served = sum(pool.map(lambda each: each.join(seed, PATIENCE), newcomers))
        self._stop_measuring("seed")
        self._subject.wait_for("alive", alive + served)
        self.figures["served"] = served
        self.figures["retries"] = sum(each.attempts - 1 for each in newcomers)
        self.figures["seed_mb"] = self._peak_megabytes()

    def lose_half(self) -> None:
        """Kill half of the stand-ins, and wait until their deaths are gossiped."""
        reported = self._crowd.kill_half()
        self._start_measuring()
        reported.wait(PATIENCE)
        time.sleep(SETTLING_TIME)
        self._stop_measuring("deaths")
        self.figures["dead"] = self._subject.count("dead")

    def _start_measuring(self) -> None:
        self._crowd.ping_interval = BUSY_PING_INTERVAL
        self._crowd.take_slowest_ack()
        self._started_at = time.monotonic()
        self._cpu_before = self._cpu()

    def _stop_measuring(self, step: str) -> None:
        self.figures[f"{step}_s"] = time.monotonic() - self._started_at
        self.figures[f"{step}_cpu_s"] = self._cpu() - self._cpu_before
        self.figures[f"{step}_ack_s"] = self._crowd.take_slowest_ack()

    def _cpu(self) -> float:
        return cpu_seconds(self._subject.process.pid)

    def _peak_megabytes(self) -> float:
        status = Path(f"/proc/{self._subject.process.pid}/status").read_bytes()
        (kibibytes,) = re.findall(rb"VmHWM:\s*(\d+)", status)
        return int(kibibytes) * 1024 / 1e6


def _table(size: int, results: dict[str, Figures]) -> str:
    rows = []
    for key, (label, spec) in ROWS.items():
        cells = [
            format(each[key], spec) if key in each else "-" for each in results.values()
        ]
        rows.append([label, *cells])
    return markdown_table([f"Among {size:,} stand-ins", *results], rows)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--members",
        type=options.list_of(options.integer(2, 9000)),
        default=[1000, 5000],
        help="comma-separated numbers of stand-ins (default: 1000,5000)",
    )
    parser.add_argument(
        "--newcomers",
        type=options.integer(1, 900),
        default=100,
        help="number of simultaneous newcomers (default: %(default)s)",
    )
    parser.add_argument(
        "--idle",
        type=options.number(0.1),
        default=30.0,
        metavar="SECONDS",
        help="length of the idle period (default: %(default)s)",
    )
    has_serf = shutil.which("serf") is not None
    default = ["serf"] if has_serf else []
    default += ["member", "chat", "signed"]
    options.add_list(parser, "--positions", POSITIONS, "what to measure", default)
    options.add_name(parser)
    args = parser.parse_args(argv)
    if "serf" in args.positions and not has_serf:
        parser.error("serf is not installed; run 'apt install serf'")
    return args


if __name__ == "__main__":
    main()
