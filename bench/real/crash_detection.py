"""
Make one real member fail, and time how long the others take to notice.

Runs with the same system and fault share a cluster. Each run picks a random victim,
waits until all other members have declared it dead, and then brings it back.
"""

import math
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, replace
from functools import partial
from random import Random

from bench.harness import options
from bench.harness.charts import draw_bars
from bench.harness.cluster import ProcessCluster
from bench.harness.loopback import supported_scenarios
from bench.harness.members import Member
from bench.harness.progress import ProgressBar
from bench.harness.results import (
    format_finite,
    format_run_count,
    markdown_table,
    save_results,
)
from bench.harness.saturation import saturated
from bench.harness.stats import group_by
from bench.harness.systems import System
from testbed.network.config import NetworkConfig

FAULTS = ("killed", "vanished", "frozen", "rejected", "fenced", "saturated")
DEFAULT_FAULTS = ("killed", "vanished", "frozen", "rejected")
LOOPBACK_FAULTS = ("killed", "frozen")

FIREWALL_FAULTS = ("rejected", "fenced")
"""Faults in which no member fails, so that every reported death is a false positive."""

FIREWALL_DURATION = 20.0
SETTLE_TIME = 5.0

TIMEOUT = 60.0
"""Seconds to wait for the victim to be declared dead, and then for it to rejoin."""

Undo = Callable[[], None]


@dataclass(frozen=True)
class CrashResult:
    """The result of one run, in seconds since the fault. A timeout is infinity."""

    system: str
    fault: str
    size: int
    seed: int
    first_suspicion: float
    first_detection: float
    last_detection: float
    false_positives: int
    """How often a healthy member reported another healthy member as dead."""
    recovery_time: float = math.inf
    """Seconds from the end of the fault until all members saw each other as alive."""


def run(args: Namespace) -> None:
    """Run the benchmark, saving the results after each cluster, and print the table."""
    systems = options.selected_systems(args)
    network = options.selected_network(args)
    faults = supported_scenarios(
        args.faults, network, lambda fault: fault in LOOPBACK_FAULTS
    )
    name = f"crash_detection-real-{args.members}"
    if set(faults) != set(DEFAULT_FAULTS):
        name = "-".join([name, *faults])
    name += network.name_suffix + options.name_suffix(args)

    progress = ProgressBar(stages=len(systems) * len(faults) * args.seeds)
    results: list[CrashResult] = []
    for fault in faults:
        for system in systems:
            results += _measure_repeatedly(
                system, fault, args.members, args.seeds, network, progress
            )
            data = {"network": asdict(network), "runs": list(map(asdict, results))}
            save_results(name, data, format_table(results) + network.footnote)
    draw_chart(name, results)
    print(format_table(results) + network.footnote, end="")


def measure_fault(
    cluster: ProcessCluster, fault: str, seed: int
) -> tuple[CrashResult, Undo]:
    """
    Inject a fault into a random member, and wait for the others to react.

    Returns:
        The result without a recovery time, and a function that ends the fault.
    """
    rng = Random(seed)
    victim, peer = rng.sample(cluster.regular_members, 2)
    others = [member for member in cluster.regular_members if member is not victim]
    observers = {member.name for member in others}
    cluster.watch(rng.random())  # Start at a random point in the probe period.

    started_at = time.monotonic()
    undo = _inject(cluster, fault, victim, peer)
    if fault in FIREWALL_FAULTS:
        healthy = set(cluster.names)
        cluster.watch(FIREWALL_DURATION)
    else:
        healthy = set(cluster.names) - {victim.name}
        cluster.watch(TIMEOUT, lambda: cluster.all_report(others, [victim], "dead"))

    suspicion_times = []
    detection_times = {}
    for change in cluster.changes_since(started_at):
        if change.subject != victim.name or change.observer not in observers:
            continue
        if change.status in ("suspect", "dead"):
            suspicion_times.append(change.time - started_at)
        if change.status == "dead":
            detection_times[change.observer] = change.time - started_at

    all_detected = len(detection_times) == len(others)
    result = CrashResult(
        system=cluster.system.name,
        fault=fault,
        size=cluster.size,
        seed=seed,
        first_suspicion=min(suspicion_times, default=math.inf),
        first_detection=min(detection_times.values(), default=math.inf),
        last_detection=max(detection_times.values()) if all_detected else math.inf,
        false_positives=cluster.count_death_reports(started_at, among=healthy),
    )
    return result, undo


def format_table(results: Sequence[CrashResult]) -> str:
    """Format one row for each fault and system."""
    header = [
        "Fault and system",
        "First suspicion",
        "First detection",
        "Detected by all",
        "False positives",
        "Recovery after the fault",
    ]
    rows = []
    groups = group_by(results, lambda run: (run.fault, run.system))
    for (fault, system), runs in groups.items():
        run_count = format_run_count(len(runs))
        if fault in FIREWALL_FAULTS:
            detection_cells = ["-", "-"]
        else:
            detection_cells = [
                _median_and_range([run.first_detection for run in runs]),
                _median_and_range([run.last_detection for run in runs]),
            ]
        rows.append(
            [
                f"{fault}: {system}, {runs[0].size} members, {run_count}",
                _median_and_range([run.first_suspicion for run in runs]),
                *detection_cells,
                str(sum(run.false_positives for run in runs)),
                _median_and_range([run.recovery_time for run in runs]),
            ]
        )
    return markdown_table(header, rows) + "\nTimes are median [minimum - maximum].\n"


def draw_chart(name: str, results: Sequence[CrashResult]) -> None:
    """Draw the median time until all members have detected each kind of failure."""
    failures = [run for run in results if run.fault not in FIREWALL_FAULTS]
    if not failures:
        return
    faults = list(dict.fromkeys(run.fault for run in failures))
    series = {
        system: [_median_detection_time(runs, fault) for fault in faults]
        for system, runs in group_by(failures, lambda run: run.system).items()
    }
    draw_bars(
        name,
        title="Time until all members detect a failure",
        groups=faults,
        series=series,
        x_label="Seconds (median)",
    )


def _measure_repeatedly(
    system: System,
    fault: str,
    size: int,
    run_count: int,
    network: NetworkConfig,
    progress: ProgressBar,
) -> list[CrashResult]:
    """Measure a fault several times, replacing the cluster if it fails to recover."""
    results: list[CrashResult] = []
    try:
        while len(results) < run_count:
            with ProcessCluster(system, size, network=network) as cluster:
                for seed in range(len(results), run_count):
                    report_progress = progress.start_stage(f"{system.name} {fault}")
                    results.append(_measure_with_recovery(cluster, fault, seed))
                    report_progress(1, 1)
                    if math.isinf(results[-1].recovery_time):
                        break
    except RuntimeError as exc:
        print(f"\n{exc}", file=sys.stderr)
    return results


def _measure_with_recovery(
    cluster: ProcessCluster, fault: str, seed: int
) -> CrashResult:
    with saturated(cluster.members) if fault == "saturated" else nullcontext():
        started_at = time.monotonic()
        cluster.watch(SETTLE_TIME)
        earlier_deaths = cluster.count_death_reports(started_at, set(cluster.names))
        result, undo = measure_fault(cluster, fault, seed)
    if fault == "saturated":
        # The load alone must not get anyone declared dead either.
        false_positives = result.false_positives + earlier_deaths
        result = replace(result, false_positives=false_positives)
    ended_at = time.monotonic()
    undo()
    if not cluster.watch(TIMEOUT, until=cluster.is_converged):
        return result
    return replace(result, recovery_time=time.monotonic() - ended_at)


def _inject(cluster: ProcessCluster, fault: str, victim: Member, peer: Member) -> Undo:
    """
    Inject a fault, and return a function that ends it.

    Only the firewall faults use ``peer``.
    """
    match fault:
        case "killed":
            victim.kill()
            return partial(cluster.restart, victim)
        case "vanished" | "saturated":
            victim.host.unplug()
            return victim.host.plug_in
        case "frozen":
            victim.freeze()
            return victim.thaw
        case "rejected":
            return _put_firewall_between(victim, [peer])
        case "fenced":
            blocked = [
                other for other in cluster.members if other not in (victim, peer)
            ]
            return _put_firewall_between(victim, blocked)
    raise ValueError(f"unknown fault {fault!r}")


def _put_firewall_between(victim: Member, others: Sequence[Member]) -> Undo:
    for other in others:
        victim.host.reject(other.ip_address)
        other.host.reject(victim.ip_address)

    def remove_firewall() -> None:
        for member in (victim, *others):
            member.host.clear_firewall()

    return remove_firewall


def _median_detection_time(runs: Sequence[CrashResult], fault: str) -> float:
    times = [run.last_detection for run in runs if run.fault == fault]
    return min(statistics.median_high(times), TIMEOUT) if times else 0.0


def _median_and_range(times: Sequence[float]) -> str:
    median, minimum, maximum = (
        format_finite(value, ".2f", " s")
        for value in (statistics.median_high(times), min(times), max(times))
    )
    return f"{median} [{minimum} - {maximum}]"
