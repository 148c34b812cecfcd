#!/usr/bin/env python3
"""
Measure the latency of a message between two nodes, and the speed of backfill.

The workloads are:

    latency     One node sends 10 messages per second, which is as fast as it signs them
                without delay. Each is timed from the request on the sender's API socket
                to its delivery on the other node's socket.
    backfill    A new node joins one that has a generated history, in which 20 authors
                have signed batches of eight messages. The clock runs from when the
                new node has stored its first message until it has stored them all.

The nodes run on the loopback interface. With --with, the versions take turns in sending
each message, so that other load on the machine affects them equally.

Examples:
    bench/message_path.py
    bench/message_path.py --workloads latency --with ../other-checkout
"""

import sqlite3
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, dataclass, field

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.cluster import ProcessCluster
from bench.harness.history import write_history
from bench.harness.labs import open_lab
from bench.harness.members import Member
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import percentile
from bench.harness.systems import System
from bench.harness.workload import MESSAGE_BYTES, NO_RATE_LIMIT
from testbed.lab import wait_until
from testbed.network.config import NetworkConfig

WORKLOADS = ("latency", "backfill")

SEND_INTERVAL = 0.1

WARM_UP_MESSAGES = 10
"""Messages that are not timed. The first ones wait for the link and fill caches."""

POLL_INTERVAL = 0.05
"""Seconds between two requests to a node that is starting or backfilling."""

TIMEOUT = 120.0


@dataclass
class Latencies:
    """The measurements of the latency workload for one version, in seconds."""

    acknowledged: list[float] = field(default_factory=list)
    delivered: list[float] = field(default_factory=list)


@dataclass(frozen=True)
class Backfill:
    """The measurements of the backfill workload for one version."""

    messages_per_second: float
    sender_cpu_us: float
    """The CPU time per message on the node that has the history."""
    receiver_cpu_us: float


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the tables and save the results."""
    args = _parse_args(argv)
    versions = options.selected_systems(args)
    data = {}
    tables = []
    if "latency" in args.workloads:
        latencies = measure_latencies(versions, args.messages)
        data["latency"] = {name: asdict(each) for name, each in latencies.items()}
        tables.append(_format_latencies(latencies))
    if "backfill" in args.workloads:
        backfills = {
            each.name: measure_backfill(each, args.history) for each in versions
        }
        data["backfill"] = {name: asdict(each) for name, each in backfills.items()}
        tables.append(_format_backfills(backfills, args.history))
    report = "\n".join(tables)
    save_results("message_path", data, report)
    print(report, end="")


def measure_latencies(versions: Sequence[System], count: int) -> dict[str, Latencies]:
    """Time ``count`` messages between two nodes of each version."""
    results = {version.name: Latencies() for version in versions}
    with ExitStack() as stack:
        pairs = [stack.enter_context(_new_pair(version)) for version in versions]
        for number in range(WARM_UP_MESSAGES + count):
            for pair in pairs:
                acknowledged, delivered = _time_message(pair, number)
                if number >= WARM_UP_MESSAGES:
                    results[pair.system.name].acknowledged.append(acknowledged)
                    results[pair.system.name].delivered.append(delivered)
                pair.watch(SEND_INTERVAL / len(pairs))
    return results


def measure_backfill(version: System, count: int) -> Backfill:
    """Time how fast a new node fetches a history of ``count`` messages."""
    with open_lab() as lab:
        sender = Member(lab, "sender", version)
        receiver = Member(lab, "receiver", version)
        write_history(version, sender.data_dir, count)
        sender.launch()
        _wait_for_arrival(sender, count)
        receiver.launch(sender.address)

        already_fetched = _wait_for_arrival(receiver, 1)
        started_at = time.monotonic()
        sender_before = sender.usage()
        receiver_before = receiver.usage()
        fetched = _wait_for_arrival(receiver, count) - already_fetched
        elapsed = time.monotonic() - started_at
        sender_cpu = sender.usage().since(sender_before).cpu_s
        receiver_cpu = receiver.usage().since(receiver_before).cpu_s
    return Backfill(
        messages_per_second=fetched / elapsed,
        sender_cpu_us=1e6 * sender_cpu / fetched,
        receiver_cpu_us=1e6 * receiver_cpu / fetched,
    )


def _new_pair(version: System) -> ProcessCluster:
    """Return a cluster of two nodes, the first of which reports its deliveries."""
    return ProcessCluster(
        version,
        size=2,
        listeners=1,
        settings=NO_RATE_LIMIT,
        network=NetworkConfig(loopback=True),
    )


def _time_message(pair: ProcessCluster, number: int) -> tuple[float, float]:
    """Send a message, and return the seconds until it is acknowledged and delivered."""
    _, sender = pair.members
    pair.send_results.clear()
    pair.deliveries.clear()
    sent_at = time.monotonic()
    pair.send_message(sender, number, f"message {number} ".ljust(MESSAGE_BYTES, "."))
    pair.watch(TIMEOUT, until=lambda: bool(pair.send_results))
    acknowledged_at = time.monotonic()
    if not pair.watch(TIMEOUT, until=lambda: bool(pair.deliveries)):
        raise RuntimeError(f"message {number} was not delivered: {pair.send_results}")
    return acknowledged_at - sent_at, pair.deliveries[0].time - sent_at


def _wait_for_arrival(node: Member, minimum: int) -> int:
    """
    Wait until a node has stored at least ``minimum`` messages.

    Return the latest arrival number. A node numbers messages as they arrive.
    """
    uri = f"{(node.data_dir / 'gossipchat.db').as_uri()}?mode=ro"

    def latest_arrival() -> int | None:
        # The node may still be starting.
        with (
            suppress(sqlite3.Error),
            closing(sqlite3.connect(uri, uri=True)) as database,
        ):
            (latest,) = database.execute("SELECT max(n) FROM entries").fetchone()
            if latest is not None and latest >= minimum:
                return int(latest)
        return None

    description = f"{node.name} has {minimum} messages"
    return wait_until(latest_arrival, description, TIMEOUT, interval=POLL_INTERVAL)


def _format_latencies(results: dict[str, Latencies]) -> str:
    header = ["Latency (ms)", "Acknowledged, p50", "Delivered, p50", "Delivered, p90"]
    rows = [
        [
            name,
            f"{1000 * percentile(result.acknowledged, 0.5):.2f}",
            f"{1000 * percentile(result.delivered, 0.5):.2f}",
            f"{1000 * percentile(result.delivered, 0.9):.2f}",
        ]
        for name, result in results.items()
    ]
    return markdown_table(header, rows)


def _format_backfills(results: dict[str, Backfill], count: int) -> str:
    header = [
        f"Backfill of {count:,} messages",
        "Messages per second",
        "Sender's CPU per message (µs)",
        "Receiver's CPU per message (µs)",
    ]
    rows = [
        [
            name,
            f"{result.messages_per_second:,.0f}",
            f"{result.sender_cpu_us:.0f}",
            f"{result.receiver_cpu_us:.0f}",
        ]
        for name, result in results.items()
    ]
    return markdown_table(header, rows)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_list(parser, "--workloads", WORKLOADS, "workloads to run")
    parser.add_argument(
        "--messages",
        type=options.integer(),
        default=100,
        help="number of messages in the 'latency' workload (default: %(default)s)",
    )
    parser.add_argument(
        "--history",
        type=options.integer(20_000),
        default=60_000,
        help="number of messages in the 'backfill' workload (default: %(default)s)",
    )
    options.add_systems(parser, [])
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
