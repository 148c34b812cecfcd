#!/usr/bin/env python3
"""
Measure the key-value store, next to etcd and NATS's key-value store.

Each store has three nodes on loopback, with its default settings and its files under
$TMPDIR, which should be on a real disk. One asyncio program uses each node. It contains
the gossipchat member, or is a client of its server (aetcd or nats-py). Reads and writes
go to the leader, which is the best case for etcd and NATS. Values are 100 bytes long.
A store whose server or client is not installed is skipped.

The parts are:

    reads     One task reads 1,000 keys in turn.
    writes    One or more tasks write those keys, and wait for each acknowledgment.
              The rate includes the time until a second node has the last write.
    watch     The time from the start of a write until the watchers on all three nodes
              have it. There are 50 ms between writes.
    owners    The time from a program's failure until the watchers on all three nodes
              have seen its key go. The program is a fourth member with an owned value,
              or a client with etcd's shortest lease. It is killed, or its host seems to
              vanish. The latter needs nft, and either root or user namespaces.
    cutoff    Two nodes are frozen, so that the third hears nothing from them, as in a
              partition. Its program then tries each kind of call.
    load      The time from a new member's start until its store is loaded, before and
              after many changes to the same keys. It excludes starting Python.
    churn     Memory and disk use while new keys with a ttl of one second come and go.
    idle      The busiest member's CPU use, without and with 1,000 idle owned keys.

The first three parts are repeated on new clusters, and their tables have the medians.
The last three parts measure only gossipchat. Making the million changes takes minutes,
so lower --changes for a quicker run.

Examples:
    bench/key_value.py
    bench/key_value.py --parts reads,writes --stores gossipchat,etcd --seconds 10
    bench/key_value.py --parts churn --churn-keys 1000000
"""

import json
import os
import random
import signal
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

if not __package__:
    from _launcher import prepare

    prepare(needs_namespaces=True)

from bench.harness import options
from bench.harness.kv_client import TIMEOUT, WORKING_SET
from bench.harness.kv_stores import GOSSIPCHAT, STORES, Node, Store, start_member
from bench.harness.progress import ProgressBar
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.stats import group_by, median_row, percentile
from bench.harness.usage import cpu_seconds, resident_bytes
from bench.harness.vanishing import vanished
from testbed.lab.waiting import wait_until
from testbed.network.cleanup import exit_on_termination_signals
from testbed.network.namespaces import namespaces_unavailable_reason

WATCH_PAUSE = 0.05
"""Seconds between watched writes, so that each is a lone write."""

IDLE_KEYS = 1000

CHURN_RATE = 2000
"""Most keys per second in the ``churn`` part."""

CHURN_TTL = 1.0

CHURN_SAMPLES = 5

Row = dict[str, Any]
"""One line of a table, as it is stored in the JSON result file."""


class Part(NamedTuple):
    """A part of the benchmark, and the layout of its table."""

    measure: Callable[[Store, Sequence[Node], Namespace], Iterator[Row]]
    subject: str
    """The heading of the first column, which has each row's store and label."""
    columns: dict[str, str]
    """The other headings, each with a template that is filled in from the row."""
    is_comparison: bool = True
    is_repeated: bool = False
    """Whether it runs several times, and its table has the medians."""


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print its tables and save the results."""
    args = parse_args(argv)
    exit_on_termination_signals()
    rows = list(measure(args))
    report = format_report(rows, [STORES[name] for name in args.stores])
    name = "key_value"
    if args.parts != list(PARTS):
        name = "-".join([name, *args.parts])
    save_results(name, {"options": vars(args), "runs": rows}, report)
    if args.json:
        print(json.dumps(rows))
    else:
        print_report(f"\n{report}")


def measure(args: Namespace) -> Iterator[Row]:
    """Run the selected parts on each of the selected stores that is installed."""
    stores = [STORES[name] for name in args.stores if STORES[name].is_installed]
    parts = [name for name in PARTS if name in args.parts]
    comparisons = [name for name in parts if PARTS[name].is_comparison]
    # The comparisons share a cluster, and the other parts each need an empty store.
    clusters = [(store, comparisons) for store in stores if comparisons]
    # The stores take turns, because the machine's speed drifts.
    repeated = [name for name in parts if PARTS[name].is_repeated]
    clusters += [(store, repeated) for store in stores if repeated] * (args.runs - 1)
    if GOSSIPCHAT in stores:
        clusters += [(GOSSIPCHAT, [name]) for name in parts if name not in comparisons]

    progress = ProgressBar(stages=sum(len(names) for _, names in clusters))
    for store, names in clusters:
        with store.running() as nodes:
            if names[0] in comparisons:
                nodes[0].client.call("fill", WORKING_SET, WORKING_SET)
            for name in names:
                report_progress = progress.start_stage(f"{store.name} {name}")
                time.sleep(args.settle)
                for row in PARTS[name].measure(store, nodes, args):
                    yield {"part": name, "store": store.name, **row}
                report_progress(1, 1)


def format_report(rows: Sequence[Row], stores: Sequence[Store]) -> str:
    """Format a table for each part, and say what each store guarantees."""
    sections = []
    for name, group in group_by(rows, lambda row: row["part"]).items():
        part = PARTS[name]
        templates = ["{store}: {label}", *part.columns.values()]
        runs = group_by(group, lambda row: (row["store"], row["label"]))
        cells = [
            [template.format_map(row) for template in templates]
            for row in map(median_row, runs.values())
        ]
        sections.append(markdown_table([part.subject, *part.columns], cells))
    for store in stores:
        if store.is_installed:
            sections.append(f"{store.name}: {store.guarantee}\n")
        else:
            missing = f"{store.program} or its Python client is missing"
            sections.append(f"Skipped: {missing}.\n")
    return "\n".join(sections)


# --- The parts ------------------------------------------------------------------------


def _reads(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    for method, label in store.reads.items():
        timings = nodes[0].client.call("time_reads", method, args.seconds)
        yield {"label": label, **timings}


def _writes(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    for method, label in store.writes.items():
        for writers in args.writers:
            timings = nodes[0].client.call("time_writes", method, writers, args.seconds)
            yield {"label": f"{label}, {writers} at a time", **timings}


def _watch(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    writes = max(1, round(args.seconds / WATCH_PAUSE))
    for node in nodes:
        node.client.call("start_watching", writes)
    started_at = nodes[0].client.call("write_watched", writes, WATCH_PAUSE)
    # All processes share the monotonic clock.
    arrivals = [node.client.call("arrivals") for node in nodes]
    delays = [
        max(arrived_at[key] for arrived_at in arrivals) - started_at[key]
        for key in started_at
    ]
    yield {
        "label": f"{writes} writes",
        "p50_ms": 1000 * percentile(delays, 0.5),
        "p99_ms": 1000 * percentile(delays, 0.99),
    }


def _owners(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    if store.start_owner is None:
        return
    for fault in args.faults:
        if fault == "vanished" and (reason := namespaces_unavailable_reason()):
            print(f"Skipped the vanished owner: {reason}", file=sys.stderr)
            continue
        times = []
        for number in range(args.owners):
            key = f"{fault}.{number}"
            with ExitStack() as stack:
                owner = store.start_owner(stack, nodes[0])
                kind = owner.call("own", [key])
                _wait_for_key(nodes, key)
                for node in nodes:
                    node.client.call("watch_removal", key)
                # The fault must come at any phase of the probes and the renewals.
                time.sleep(args.settle * random.uniform(2, 6))
                failed_at = time.monotonic()
                if fault == "killed":
                    owner.process.kill()
                else:
                    stack.enter_context(vanished(owner.process.pid))
                gone_at = max(node.client.call("arrivals")[key] for node in nodes)
            times.append(gone_at - failed_at)
        yield {
            "label": f"{kind}, {fault}",
            "median_s": statistics.median(times),
            "max_s": max(times),
        }


def _cutoff(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    survivor, *majority = nodes
    with _frozen(majority):
        time.sleep(args.outage)
        outcomes = survivor.client.call(
            "try_calls", list(store.reads), list(store.writes), args.seconds
        )
    for method, label in {**store.reads, **store.writes}.items():
        outcome = outcomes[method]
        if method in store.writes and outcome == "succeeds":
            # The write's key is the name of its method.
            _wait_for_key(majority, method)
            outcome += ", and reaches the others afterward"
        yield {"label": label, "outcome": outcome}


def _load(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    seed = nodes[0]
    stages = {"no changes": args.keys, f"{args.changes:,} changes": args.changes}
    for stage, (label, writes) in enumerate(stages.items()):
        seed.client.call("fill", args.keys, writes)
        times = []
        for number in range(args.newcomers):
            time.sleep(args.settle)
            with ExitStack() as stack:
                data_dir = seed.data_dir.with_name(f"newcomer-{stage}-{number}")
                newcomer = start_member(stack, data_dir, seed).client
                newcomer.leave()
            assert newcomer.greeting["keys"] == args.keys, newcomer.greeting
            times.append(newcomer.greeting["load_time"])
        yield {
            "label": f"{args.keys:,} keys, {label}",
            "median_s": statistics.median(times),
            "max_s": max(times),
            **_footprint(nodes),
        }


def _churn(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    keys = args.churn_keys // CHURN_SAMPLES
    for sample in range(1, CHURN_SAMPLES + 1):
        nodes[0].client.call("churn", keys, CHURN_RATE, CHURN_TTL)
        yield {"label": f"after {sample * keys:,} keys", **_footprint(nodes)}


def _idle(store: Store, nodes: Sequence[Node], args: Namespace) -> Iterator[Row]:
    yield {"label": "no keys", "cpu": _highest_cpu_share(nodes, args.idle)}
    keys = [f"owned.{number}" for number in range(IDLE_KEYS)]
    nodes[0].client.call("own", keys)
    _wait_for_key(nodes, keys[-1])
    time.sleep(args.settle)
    label = f"{IDLE_KEYS:,} owned keys"
    yield {"label": label, "cpu": _highest_cpu_share(nodes, args.idle)}


def _highest_cpu_share(nodes: Sequence[Node], seconds: float) -> float:
    before = {node.pid: cpu_seconds(node.pid) for node in nodes}
    time.sleep(seconds)
    return max(cpu_seconds(pid) - used for pid, used in before.items()) / seconds


@contextmanager
def _frozen(nodes: Sequence[Node]) -> Iterator[None]:
    with ExitStack() as stack:
        for node in nodes:
            os.kill(node.pid, signal.SIGSTOP)
            stack.callback(os.kill, node.pid, signal.SIGCONT)
        yield


def _wait_for_key(nodes: Sequence[Node], key: str) -> None:
    wait_until(
        lambda: all(node.client.call("has", key) for node in nodes),
        "the acknowledged write reaches the other nodes",
        TIMEOUT,
    )


def _footprint(nodes: Sequence[Node]) -> Row:
    """Return the most memory and the most disk space that any of the nodes uses."""
    memory = max(resident_bytes(node.pid) for node in nodes)
    disk = max(
        sum(path.stat().st_size for path in node.data_dir.rglob("*")) for node in nodes
    )
    return {"memory_mb": memory / 1e6, "disk_mb": disk / 1e6}


_FOOTPRINT_COLUMNS = {"Memory (MB)": "{memory_mb:.1f}", "Disk (MB)": "{disk_mb:.1f}"}
_LATENCY_COLUMNS = {"p50 (ms)": "{p50_ms:.2f}", "p99 (ms)": "{p99_ms:.2f}"}

PARTS = {
    "reads": Part(
        measure=_reads,
        is_repeated=True,
        subject="Reads",
        columns={
            "Per second": "{rate:,.0f}",
            "p50 (ms)": "{p50_ms:.4f}",
            "p99 (ms)": "{p99_ms:.4f}",
        },
    ),
    "writes": Part(
        measure=_writes,
        is_repeated=True,
        subject="Writes",
        columns={"Per second": "{rate:,.0f}", **_LATENCY_COLUMNS},
    ),
    "watch": Part(
        measure=_watch,
        is_repeated=True,
        subject="Until every watcher has a write",
        columns=_LATENCY_COLUMNS,
    ),
    "owners": Part(
        measure=_owners,
        subject="Until a failed program's key is gone everywhere",
        columns={"Median (s)": "{median_s:.2f}", "Slowest (s)": "{max_s:.2f}"},
    ),
    "cutoff": Part(
        measure=_cutoff,
        subject="Cut off from the majority",
        columns={"Outcome": "{outcome}"},
    ),
    "load": Part(
        measure=_load,
        subject="A newcomer loads the store",
        columns={
            "Median (s)": "{median_s:.2f}",
            "Slowest (s)": "{max_s:.2f}",
            **_FOOTPRINT_COLUMNS,
        },
        is_comparison=False,
    ),
    "churn": Part(
        measure=_churn,
        subject="Keys with a ttl come and go",
        columns=_FOOTPRINT_COLUMNS,
        is_comparison=False,
    ),
    "idle": Part(
        measure=_idle,
        subject="An idle member",
        columns={"Share of a core": "{cpu:.2%}"},
        is_comparison=False,
    ),
}


def parse_args(argv: Sequence[str] | None) -> Namespace:
    """Parse the command line."""
    parser = options.new_parser(__doc__)
    options.add_only_mode(parser, "--real")
    options.add_list(parser, "--parts", PARTS, "parts to run")
    options.add_list(parser, "--stores", STORES, "stores to measure")
    parser.add_argument(
        "--seconds",
        type=options.number(0.1),
        default=2.0,
        help="duration of each loop, and the time limit of a call in the 'cutoff' part"
        " (default: %(default)s)",
    )
    parser.add_argument(
        "--settle",
        type=options.number(),
        default=0.5,
        help="seconds in which earlier activity dies down before each part or newcomer"
        " (default: %(default)s)",
    )
    parser.add_argument(
        "--writers",
        type=options.list_of(options.integer()),
        default="1,32",
        help="numbers of tasks in the 'writes' part (default: %(default)s)",
    )
    parser.add_argument(
        "--outage",
        type=options.number(),
        default=10.0,
        help="seconds without the majority before the calls of the 'cutoff' part"
        " (default: %(default)s)",
    )
    options.add_list(parser, "--faults", ("killed", "vanished"), "faults of an owner")
    parser.add_argument(
        "--idle",
        type=options.number(0.1),
        default=15.0,
        help="seconds of each measurement in the 'idle' part (default: %(default)s)",
    )
    for flag, default, description in (
        ("--runs", 3, "runs of the 'reads', 'writes' and 'watch' parts"),
        ("--owners", 5, "programs that fail in each way, one after another"),
        ("--keys", 10_000, "keys in the 'load' part"),
        ("--changes", 1_000_000, "changes in the 'load' part"),
        ("--newcomers", 3, "members that load the store, one after another"),
        ("--churn-keys", 50_000, f"keys in the 'churn' part, at {CHURN_RATE} a second"),
    ):
        parser.add_argument(
            flag,
            type=options.integer(),
            default=default,
            help=f"number of {description} (default: %(default)s)",
        )
    options.add_json(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
