#!/usr/bin/env python3
"""
Count the user events that were accepted and never arrived, next to Serf if installed.

The members take turns in sending small events. In the paced workload, they send at a
steady rate. In the other, the same events are sent in bursts of 1,000, each by one
member, with a pause that gives the same average rate. Deliveries are counted until all
have arrived, or none has for longer than two periodic push/pulls.

The members are processes on loopback, without packet loss.

Examples:
    bench/events.py
    bench/events.py --events 1000 --rate 50
"""

import shutil
import time
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.cluster import ProcessCluster
from bench.harness.labs import LOOPBACK
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.stats import percentile
from bench.harness.systems import SERF, WITHOUT_CHAT, System

BURST_SIZES = {"paced": 1, "bursts": 1000}

SETTLE_TIME = 3.0

PATIENCE = 65.0
"""Seconds without any delivery after which the remaining events count as missing."""

NODES = replace(WITHOUT_CHAT, name="gossipchat", sends_events=True)

TABLE_HEADER = [
    "System and workload",
    "Accepted",
    "Missing deliveries",
    "Duplicates",
    "p50 (s)",
    "Slowest (s)",
]


@dataclass(frozen=True)
class Result:
    """The outcome of one workload. Latencies include the wait to be accepted."""

    label: str
    accepted: int
    missing: int
    duplicates: int
    median_latency: float
    max_latency: float


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    systems = [NODES, SERF] if shutil.which("serf") else [NODES]
    results = [
        measure(system, workload, args.members, args.events, args.rate)
        for system in systems
        for workload in args.workloads
    ]
    report = markdown_table(TABLE_HEADER, [_format(result) for result in results])
    save_results("events", {"runs": [asdict(result) for result in results]}, report)
    print_report(report)


def measure(
    system: System, workload: str, members: int, count: int, rate: float
) -> Result:
    """Send ``count`` events through a new cluster, at an average rate per second."""
    with ProcessCluster(
        system, members, listeners=members, network=LOOPBACK
    ) as cluster:
        cluster.watch(SETTLE_TIME)
        sent_at = _send(cluster, count, rate, BURST_SIZES[workload])
        _wait_for_deliveries(cluster, count * members)

    accepted = {sent.number for sent in cluster.send_results if sent.error is None}
    arrived = {(each.receiver, int(each.text)) for each in cluster.deliveries}
    expected = {(name, number) for name in cluster.names for number in accepted}
    latencies = [each.time - sent_at[int(each.text)] for each in cluster.deliveries]
    return Result(
        label=f"{system.name}, {workload}",
        accepted=len(accepted),
        missing=len(expected - arrived),
        duplicates=len(cluster.deliveries) - len(arrived),
        median_latency=percentile(latencies, 0.5),
        max_latency=max(latencies),
    )


def _send(
    cluster: ProcessCluster, count: int, rate: float, burst_size: int
) -> list[float]:
    """Send the events, and return the time at which each one was requested."""
    sent_at = []
    started_at = time.monotonic()
    for number in range(count):
        burst = number // burst_size
        due = started_at + burst * burst_size / rate
        # Read in a burst too, because Serf drops events for a client that falls behind.
        cluster.watch(max(due - time.monotonic(), 0.0001))
        sent_at.append(time.monotonic())
        cluster.send_message(cluster.members[burst % cluster.size], number, str(number))
    return sent_at


def _wait_for_deliveries(cluster: ProcessCluster, expected: int) -> None:
    def has_progressed() -> bool:
        return len(cluster.deliveries) > delivered

    delivered = len(cluster.deliveries)
    while delivered < expected and cluster.watch(PATIENCE, until=has_progressed):
        delivered = len(cluster.deliveries)
    cluster.watch(SETTLE_TIME)


def _format(result: Result) -> list[str]:
    return [
        result.label,
        f"{result.accepted:,}",
        f"{result.missing:,}",
        f"{result.duplicates:,}",
        f"{result.median_latency:.2f}",
        f"{result.max_latency:.1f}",
    ]


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    parser.add_argument(
        "--members",
        type=options.integer(2),
        default=8,
        help="cluster size (default: %(default)s)",
    )
    parser.add_argument(
        "--events",
        type=options.integer(),
        default=10_000,
        help="number of events in each workload (default: %(default)s)",
    )
    parser.add_argument(
        "--rate",
        type=options.number(1),
        default=100.0,
        help="average number of events per second (default: %(default)s)",
    )
    options.add_list(parser, "--workloads", tuple(BURST_SIZES), "workloads to run")
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
