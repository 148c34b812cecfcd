"""
Measure how long a node blocks its reactor under packet floods and large tasks.

An iteration of the reactor should never take more than 10 ms, because pings have to
wait for it. This benchmark runs a complete node on 127.0.0.1, drives the reactor one
iteration at a time and measures the CPU time of each, so other programs do not affect
the result. The load is either a flood of small datagrams from a second process or one
of the tasks in harness/bulk_tasks.py.

Example:
    python bench/reactor_stalls.py --seconds 5
"""

import argparse
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from random import Random

from bench.harness import options
from bench.harness.bulk_tasks import BULK_TASKS, PrepareTask
from bench.harness.charts import draw_bars
from bench.harness.local_node import (
    NODE_NAME,
    STALL_THRESHOLD_MS,
    iterate,
    iterate_until,
    running_node,
    running_reactor,
)
from bench.harness.progress import ProgressBar
from bench.harness.results import markdown_table, save_results
from gossipchat.node.chat_node import ChatNode
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Alive,
    Message,
    Nack,
    Ping,
    Suspect,
    UserMessage,
    encode,
)
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.serf import UserEventMessage, encode_serf

DISTINCT_DATAGRAMS = 2_000
"""Number of different datagrams that a flood cycles through."""

SETTLE_TIME = 1.0
"""Seconds between preparing a task and starting it."""


@dataclass(frozen=True)
class IterationStats:
    """The CPU time per reactor iteration under one kind of load."""

    p50_ms: float
    p99_ms: float
    max_ms: float
    stalls: int
    """The number of iterations that took longer than ``STALL_THRESHOLD_MS``."""
    iterations: int
    datagram_rate: float | None
    """Datagrams read per CPU second, or None if the load was not a flood."""


def _unknown_member(rng: Random, number: int) -> Message:
    return Alive(
        incarnation=1,
        node=NodeName(f"ghost-{number}"),
        address=Address("127.0.0.1", 9),
        meta=b"",
        vsn=OUR_VSN,
    )


def _new_user_event(rng: Random, number: int) -> Message:
    event = UserEventMessage(
        ltime=number + 1, name=f"e{number}", payload=rng.randbytes(20), coalesce=False
    )
    return UserMessage(encode_serf(event))


def _suspicion_of_node(rng: Random, number: int) -> Message:
    accuser = NodeName(f"ghost-{number}")
    return Suspect(incarnation=number + 1, node=NODE_NAME, by=accuser)


MESSAGE_BUILDERS: dict[str, Callable[[Random, int], Message]] = {
    "nacks": lambda rng, number: Nack(seq_no=number),
    "pings": lambda rng, number: Ping(seq_no=number, node=NODE_NAME),
    "alive messages": _unknown_member,
    "user events": _new_user_event,
    "suspicions": _suspicion_of_node,
}
RANDOM_BYTES = "random bytes"
FLOODS = (RANDOM_BYTES, *MESSAGE_BUILDERS)


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    if args.flood:
        send_flood(args.flood, args.port)

    loads: dict[str, Callable[[], IterationStats]] = {
        f"flood of {flood}": partial(measure_flood, flood, args.seconds)
        for flood in FLOODS
    }
    loads["flood without the cluster key"] = partial(
        measure_flood, "nacks", args.seconds, encrypted=True
    )
    for label, prepare in BULK_TASKS.items():
        loads[label] = partial(measure_task, prepare)

    progress = ProgressBar(stages=len(loads))
    results = {}
    with running_reactor():
        for label, measure in loads.items():
            report_progress = progress.start_stage(label)
            results[label] = measure()
            report_progress(1, 1)

    table = _format_table(results)
    data = {label: asdict(stats) for label, stats in results.items()}
    save_results("reactor_stalls", {"seconds": args.seconds, "loads": data}, table)
    draw_bars(
        "reactor_stalls",
        title="CPU time per reactor iteration",
        groups=list(results),
        series={
            "p50": [stats.p50_ms for stats in results.values()],
            "p99": [stats.p99_ms for stats in results.values()],
            "maximum": [stats.max_ms for stats in results.values()],
        },
        x_label="Milliseconds",
    )
    print(table)


def send_flood(flood: str, port: int) -> None:
    """Send datagrams to a local port as fast as possible, until killed."""
    rng = Random(1)
    if flood == RANDOM_BYTES:
        datagrams = [rng.randbytes(40) for _ in range(DISTINCT_DATAGRAMS)]
    else:
        codec = PacketCodec()
        datagrams = [
            codec.pack([encode(MESSAGE_BUILDERS[flood](rng, number))])
            for number in range(DISTINCT_DATAGRAMS)
        ]
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.connect(("127.0.0.1", port))
    while True:
        for datagram in datagrams:
            try:
                sock.send(datagram)
            except OSError:
                time.sleep(0.001)


def measure_flood(
    flood: str, seconds: float, *, encrypted: bool = False
) -> IterationStats:
    """Flood a new node with unencrypted datagrams for a number of CPU seconds."""
    with running_node(encrypted=encrypted) as node:
        flood_options = ["--flood", flood, "--port", str(node.member.address.port)]
        flooder = subprocess.Popen([sys.executable, __file__, *flood_options])
        try:
            while _datagrams_received(node) < DISTINCT_DATAGRAMS:
                iterate()
            received_before = _datagrams_received(node)
            deadline = time.thread_time() + seconds
            durations = iterate_until(lambda: time.thread_time() >= deadline)
            received = _datagrams_received(node) - received_before
        finally:
            flooder.kill()
            flooder.wait()
    return _summarize(durations, datagram_rate=received / seconds)


def measure_task(prepare: PrepareTask) -> IterationStats:
    """Prepare a bulk task on a new node, let the node settle and measure the task."""
    with running_node() as node:
        start_task = prepare(node)
        settled_at = time.monotonic() + SETTLE_TIME
        iterate_until(lambda: time.monotonic() >= settled_at)
        is_finished = start_task()
        durations = iterate_until(is_finished)
    return _summarize(durations, datagram_rate=None)


def _datagrams_received(node: ChatNode) -> int:
    counters: dict[str, int] = node.member.transport.counters
    return counters["packets.received"]


def _summarize(
    durations: Sequence[float], datagram_rate: float | None
) -> IterationStats:
    milliseconds = sorted(1000 * duration for duration in durations)
    return IterationStats(
        p50_ms=milliseconds[len(milliseconds) // 2],
        p99_ms=milliseconds[len(milliseconds) * 99 // 100],
        max_ms=milliseconds[-1],
        stalls=sum(duration > STALL_THRESHOLD_MS for duration in milliseconds),
        iterations=len(milliseconds),
        datagram_rate=datagram_rate,
    )


def _format_table(results: dict[str, IterationStats]) -> str:
    header = [
        "Load",
        "Datagrams per CPU second",
        "p50 (ms)",
        "p99 (ms)",
        "Maximum (ms)",
        f"Iterations over {STALL_THRESHOLD_MS:g} ms",
    ]
    rows = [
        [
            label,
            f"{stats.datagram_rate:,.0f}" if stats.datagram_rate else "-",
            f"{stats.p50_ms:.2f}",
            f"{stats.p99_ms:.2f}",
            f"{stats.max_ms:.2f}",
            f"{stats.stalls} of {stats.iterations:,}",
        ]
        for label, stats in results.items()
    ]
    return markdown_table(header, rows)


def _parse_args(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = options.new_parser(__doc__)
    options.add_only_mode(parser, "--real")
    parser.add_argument(
        "--seconds",
        type=options.number(0.1),
        default=5.0,
        help="CPU time to measure for each flood (default: %(default)s)",
    )
    # The benchmark uses these options to run itself as the flooding process.
    parser.add_argument("--flood", choices=FLOODS, help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
