#!/usr/bin/env python3
"""
Measure requests next to HTTP and NATS, and how they survive a worker's failure.

The parts are:

    rates     Round trips per second between two Python processes: each of the library's
              classes, httpx with uvicorn, and nats-py through nats-server. Only
              gossipchat encrypts. A peer that is not installed is skipped.
    failures  Steady requests with retry=True to five workers, one of which is killed,
              gets SIGTERM, freezes, or seems to vanish with its host. The last needs
              nft, and either root or user namespaces.
    flood     Requests of 4 MiB from 64 tasks to one worker: its peak memory, and how
              often either member suspects the other.

Every figure is the median of the runs, except that failures and suspicions are totals.

Examples:
    bench/requests.py
    bench/requests.py --parts rates --systems AsyncCluster,NATS --runs 1
"""

import asyncio
import json
import random
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack
from importlib.util import find_spec
from typing import Any, NamedTuple

if not __package__:
    from _launcher import prepare

    prepare(needs_namespaces=True)

from bench.harness import options, request_programs
from bench.harness.brokers import HOST, free_ports, read_line, retry, spawn
from bench.harness.request_programs import PROGRAMS, WORKER
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.usage import resident_bytes
from bench.harness.vanishing import vanished
from gossipchat import AsyncCluster, GossipChatError, Status
from testbed.network.cleanup import exit_on_termination_signals
from testbed.network.namespaces import namespaces_unavailable_reason

WORKLOADS = {
    "One at a time": (200, 1),
    "32 at a time": (200, 32),
    "256 kB each way": (256_000, 1),
}
"""The size of the payload and the number of requests in flight."""

SIGNALS = {
    "killed": signal.SIGKILL,
    "terminated": signal.SIGTERM,
    "frozen": signal.SIGSTOP,
}

FAULTS = (*SIGNALS, "vanished")

WORKERS = 5

CALL_INTERVAL = 0.005
"""Seconds between the steady requests, which do not wait for each other."""

SECONDS_AFTER_FAULT = 5.0

FLOOD_TASKS = 64

PROGRAM = (sys.executable, "-m", request_programs.__name__)


class Failover(NamedTuple):
    """What the caller saw of one worker's failure."""

    requests: int
    failed: int
    longest_wait: float


class Flood(NamedTuple):
    """The outcome of one flood."""

    rate: float
    failed: int
    suspicions: int
    growth_mib: float


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print its tables and save the results."""
    args = _parse_args(argv)
    exit_on_termination_signals()
    parts = {"rates": _rates, "failures": _failures, "flood": _flood}
    data: dict[str, Any] = {}
    tables = []
    for name in args.parts:
        data[name], table = parts[name](args)
        tables.append(table)
    report = "\n".join(tables)
    save_results("requests", data, report)
    print_report(report)


# --- Rates ----------------------------------------------------------------------------


def _rates(args: Namespace) -> tuple[object, str]:
    systems = [system for system in args.systems if _is_installed(system)]
    runs: dict[str, list[list[float]]] = {system: [] for system in systems}
    # The systems take turns, because the machine's speed drifts.
    for _ in range(args.runs):
        for system in systems:
            runs[system].append(measure_rates(system, args.seconds))
    rows = [
        [
            system,
            *(f"{statistics.median(each):,.0f}" for each in zip(*rates, strict=True)),
        ]
        for system, rates in runs.items()
    ]
    return runs, markdown_table(["Round trips per second", *WORKLOADS], rows)


def measure_rates(system: str, seconds: float) -> list[float]:
    """Return the round trips per second in each of the ``WORKLOADS``."""
    (port,) = free_ports(1)
    with ExitStack() as stack:
        if system == "NATS":
            spawn(stack, "nats-server", "-a", HOST, "-p", port, "-l", "/dev/null")
            retry(lambda: socket.create_connection((HOST, port)).close(), OSError)
        read_line(spawn(stack, *PROGRAM, "serve", system, port))
        client = spawn(stack, *PROGRAM, "call", system, port)
        rates = []
        for workload in WORKLOADS.values():
            # The first pass opens the connections.
            for duration in (0.2, seconds):
                print(json.dumps([*workload, duration]), file=client.stdin, flush=True)
                rate = float(read_line(client))
            rates.append(rate)
        return rates


def _is_installed(system: str) -> bool:
    is_installed = {
        "httpx": find_spec("httpx2") and find_spec("uvicorn"),
        "NATS": find_spec("nats") and shutil.which("nats-server"),
    }.get(system, True)
    if not is_installed:
        print(f"Skipped {system}, which is not installed", file=sys.stderr)
    return bool(is_installed)


# --- Failures -------------------------------------------------------------------------


def _failures(args: Namespace) -> tuple[object, str]:
    data = {}
    rows = []
    for fault in args.faults:
        if fault == "vanished" and (reason := namespaces_unavailable_reason()):
            print(f"Skipped the vanished worker: {reason}", file=sys.stderr)
            continue
        runs = [asyncio.run(measure_failover(fault)) for _ in range(args.runs)]
        data[fault] = [run._asdict() for run in runs]
        waits = [run.longest_wait for run in runs]
        rows.append(
            [
                fault,
                f"{sum(run.requests for run in runs):,}",
                f"{sum(run.failed for run in runs):,}",
                f"{statistics.median(waits):.2f} [{min(waits):.2f} - {max(waits):.2f}]",
            ]
        )
    header = ["A worker is", "Requests", "Failed", "Longest wait (s)"]
    return data, markdown_table(header, rows)


async def measure_failover(fault: str) -> Failover:
    """Make one of five workers fail under steady requests, half of them with keys."""
    waits: list[float] = []
    failures: list[GossipChatError] = []

    async def call(key: str | None) -> None:
        started_at = time.monotonic()
        try:
            await cluster.request("work", b"x", key=key, tags=WORKER, retry=True)
        except GossipChatError as error:
            failures.append(error)
        waits.append(time.monotonic() - started_at)

    async def keep_calling(seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            calls.create_task(call(random.choice([None, str(random.random())])))
            await asyncio.sleep(CALL_INTERVAL)

    with ExitStack() as stack:
        async with AsyncCluster() as cluster, asyncio.TaskGroup() as calls:
            victim, *_ = await _start_workers(stack, cluster, WORKERS)
            # The fault must come at any phase of the probes.
            await keep_calling(random.uniform(2, 4))
            if fault == "vanished":
                stack.enter_context(vanished(victim.pid))
            else:
                victim.send_signal(SIGNALS[fault])
            await keep_calling(SECONDS_AFTER_FAULT)
    return Failover(len(waits), len(failures), max(waits))


async def _start_workers(
    stack: ExitStack, seed: AsyncCluster, count: int
) -> "list[subprocess.Popen[str]]":
    workers = [
        spawn(stack, *PROGRAM, "serve", "AsyncCluster", port, seed.address.port)
        for port in free_ports(count)
    ]
    for worker in workers:
        await asyncio.to_thread(read_line, worker)
    while len(seed.members()) <= count:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return workers


# --- The flood ------------------------------------------------------------------------


def _flood(args: Namespace) -> tuple[object, str]:
    runs = [asyncio.run(measure_flood(4 * args.seconds)) for _ in range(args.runs)]
    row = [
        f"{FLOOD_TASKS} in flight",
        f"{statistics.median(run.rate for run in runs):,.0f}",
        f"{sum(run.failed for run in runs):,}",
        f"{sum(run.suspicions for run in runs):,}",
        f"{statistics.median(run.growth_mib for run in runs):,.0f}",
    ]
    header = ["4 MiB each way", "Per second", "Failed", "Suspicions", "Growth (MiB)"]
    return [run._asdict() for run in runs], markdown_table(header, [row])


async def measure_flood(seconds: float) -> Flood:
    """Send large requests to one worker as fast as it takes them."""
    payload = random.randbytes(4 << 20)
    outcomes: list[bool] = []
    sizes: list[int] = []
    statuses: list[Status] = []

    async def keep_calling() -> None:
        while time.monotonic() < started_at + seconds:
            try:
                reply = await cluster.request("work", payload, tags=WORKER, timeout=60)
            except GossipChatError:
                reply = b""
            outcomes.append(reply == payload)
            sizes.append(resident_bytes(worker.pid))

    with ExitStack() as stack:
        async with AsyncCluster() as cluster:
            (worker,) = await _start_workers(stack, cluster, 1)
            cluster.subscribe(lambda change: statuses.append(change.member.status))
            idle_size = resident_bytes(worker.pid)
            started_at = time.monotonic()
            await asyncio.gather(*(keep_calling() for _ in range(FLOOD_TASKS)))
            rate = sum(outcomes) / (time.monotonic() - started_at)
            # A member raises its incarnation to refute a suspicion.
            (local,) = (each for each in cluster.members() if each.name == cluster.name)
            suspicions = statuses.count(Status.SUSPECT) + local.incarnation - 1
    growth = (max(sizes) - idle_size) / 2**20
    return Flood(rate, outcomes.count(False), suspicions, growth)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_list(parser, "--parts", ("rates", "failures", "flood"), "parts to run")
    options.add_list(parser, "--systems", PROGRAMS, "systems in the 'rates' part")
    options.add_list(parser, "--faults", FAULTS, "faults of a worker")
    parser.add_argument(
        "--runs",
        type=options.integer(),
        default=7,
        help="runs of each measurement (default: %(default)s)",
    )
    parser.add_argument(
        "--seconds",
        type=options.number(0.1),
        default=1.5,
        help="duration of each rate's measurement (default: %(default)s)",
    )
    return parser.parse_args(argv)


if __name__ == "__main__":
    main()
