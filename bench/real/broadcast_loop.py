"""Time senders that wait for each acknowledgment, on three nodes and on brokers."""

import json
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import library_member
from bench.harness.brokers import BROKERS, SERVERS, Broker, spawn
from bench.harness.library_member import run_loops
from bench.harness.results import markdown_table
from bench.harness.stats import percentile
from bench.harness.systems import System

SETTLE_TIME = 3.0
"""Seconds before each loop, in which links open and earlier activity dies down."""

TABLE_HEADER = [
    "System and workload",
    "Calls per second",
    "Call, p50 (ms)",
    "Call, p99 (ms)",
    "Drain time (s)",
    "Listener's CPU per message (µs)",
]


@dataclass
class LoopResult:
    """The measurements of one loop."""

    system: str
    workload: str
    rate: float
    p50_ms: float
    p99_ms: float
    drain_time: float | None = None
    """Seconds from the last acknowledgment until both listeners had every message."""
    listener_cpu_us: float | None = None


@dataclass(frozen=True)
class Loop:
    """A number of senders, each of which has one call in flight."""

    senders: int
    is_pipelined: bool = False
    """Whether they share one thread and one connection, instead of having their own."""

    @property
    def label(self) -> str:
        """The name of the workload in the table."""
        if self.is_pipelined:
            return f"{self.senders} in flight"
        return "1 sender" if self.senders == 1 else f"{self.senders} senders"


def measure_loops(
    systems: Sequence[System], loops: Sequence[Loop], seconds: float
) -> Iterator[LoopResult]:
    """Measure some versions of gossipchat, and the brokers that are installed."""
    for system in systems:
        if system.is_gossipchat:
            yield from _measure_library(system, loops, seconds)
    for broker in BROKERS:
        if broker.is_installed:
            yield from _measure_broker(broker, loops, seconds)


def format_loops(results: Sequence[LoopResult]) -> str:
    """Format a table of the loops, and name the brokers that were skipped."""
    report = markdown_table(TABLE_HEADER, [_format_row(each) for each in results])
    for broker in BROKERS:
        if not broker.is_installed:
            report += f"\nSkipped: {broker.program} or its Python client is missing.\n"
    return report


def _measure_library(
    system: System, loops: Sequence[Loop], seconds: float
) -> Iterator[LoopResult]:
    with TemporaryDirectory() as home, ExitStack() as stack:
        program = (system.executable("python"), library_member.__file__)
        sender = spawn(stack, *program, Path(home, "sender"), "send")
        address = _read(sender)
        listeners = [
            spawn(stack, *program, Path(home, str(number)), "listen", address)
            for number in range(SERVERS - 1)
        ]
        for listener in listeners:
            _read(listener)
        # An empty loop keeps the cost of starting out of the listeners' CPU time.
        for process in (_command(sender, "threads 1 0"), *listeners):
            _read(process)

        for loop in loops:
            time.sleep(SETTLE_TIME)
            kind = "tasks" if loop.is_pipelined else "threads"
            durations = _read(_command(sender, f"{kind} {loop.senders} {seconds}"))
            finished_at = time.monotonic()
            received = [_read(listener) for listener in listeners]
            result = _summarize(system.name, loop.label, durations, loop.senders)
            result.drain_time = time.monotonic() - finished_at
            assert all(each["count"] == len(durations) for each in received), received
            cpu_s = max(each["cpu_s"] for each in received)
            result.listener_cpu_us = 1e6 * cpu_s / len(durations)
            yield result

        durations = _read(_command(sender, f"ask {seconds}"))
        yield _summarize(system.name, "asking an owner", durations, callers=1)


def _measure_broker(
    broker: Broker, loops: Sequence[Loop], seconds: float
) -> Iterator[LoopResult]:
    with TemporaryDirectory() as home, ExitStack() as stack:
        client = broker.start(Path(home), stack)
        for loop in loops:
            time.sleep(SETTLE_TIME)
            if loop.is_pipelined:
                durations = client.pipeline(loop.senders, seconds)
            else:
                durations = run_loops(client.connect, loop.senders, seconds)
            yield _summarize(broker.name, loop.label, durations, loop.senders)


def _command(process: "subprocess.Popen[str]", line: str) -> "subprocess.Popen[str]":
    print(line, file=process.stdin, flush=True)
    return process


def _read(process: "subprocess.Popen[str]") -> Any:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("a member has exited; its error is printed above")
    return json.loads(line)


def _summarize(
    system: str, workload: str, durations: Sequence[float], callers: int
) -> LoopResult:
    return LoopResult(
        system=system,
        workload=workload,
        rate=len(durations) / (sum(durations) / callers),
        p50_ms=1000 * percentile(durations, 0.5),
        p99_ms=1000 * percentile(durations, 0.99),
    )


def _format_row(result: LoopResult) -> list[str]:
    return [
        f"{result.system}: {result.workload}",
        f"{result.rate:.1f}" if result.rate < 10 else f"{result.rate:.0f}",
        f"{result.p50_ms:.1f}",
        f"{result.p99_ms:.1f}",
        "-" if result.drain_time is None else f"{result.drain_time:.2f}",
        "-" if result.listener_cpu_us is None else f"{result.listener_cpu_us:.0f}",
    ]
