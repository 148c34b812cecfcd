"""Count how often running members are reported as dead in a partial partition."""

import sys
import time
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from random import Random

from bench.harness import options
from bench.harness.cluster import ProcessCluster, ip_addresses
from bench.harness.progress import ProgressBar
from bench.harness.results import format_run_count, markdown_table, save_results
from bench.harness.stats import group_by
from bench.harness.systems import System
from testbed.network.config import NetworkConfig
from testbed.simulator.partial_scenarios import SEARCH_TIME
from testbed.simulator.shapes import blocked_routes

SETTLE_TIME = 5.0


@dataclass(frozen=True)
class PartialResult:
    """The result of one real or simulated run."""

    system: str
    shape: str
    size: int
    seed: int
    report_times: list[float]
    """The seconds from the cut until each report of a death, by any member."""


def run(args: Namespace) -> None:
    """Run the benchmark, saving the results after each run, and print the table."""
    network = options.selected_network(args)
    plan = [
        (shape, system, seed)
        for shape in args.partial
        for system in options.selected_systems(args)
        for seed in range(args.seeds)
    ]
    progress = ProgressBar(stages=len(plan))
    results: list[PartialResult] = []
    for shape, system, seed in plan:
        report_progress = progress.start_stage(f"{system.name} {shape}")
        try:
            result = measure(system, shape, args.members, seed, args.seconds, network)
        except RuntimeError as exc:
            print(f"\n{exc}", file=sys.stderr)
            continue
        results.append(result)
        report_progress(1, 1)
        save(args, results, network.footnote)
    print(format_table(results, args.seconds) + network.footnote, end="")


def measure(
    system: System,
    shape: str,
    size: int,
    seed: int,
    seconds: float,
    network: NetworkConfig,
) -> PartialResult:
    """
    Start a cluster, cut it in one of the ``SHAPES``, and watch it for some seconds.

    Raises:
        RuntimeError: The cluster did not start.
    """
    rng = Random(seed)
    with ProcessCluster(system, size, network=network) as cluster:
        cluster.watch(SETTLE_TIME)
        addresses = ip_addresses(rng.sample(cluster.members, size))
        cut_at = time.monotonic()
        cluster.packet_filter.block(blocked_routes(shape, addresses, rng))
        cluster.watch(seconds)
    report_times = [
        change.time - cut_at
        for change in cluster.changes_since(cut_at)
        if change.status == "dead" and change.observer != change.subject
    ]
    return PartialResult(system.name, shape, size, seed, report_times)


def save(args: Namespace, results: Sequence[PartialResult], footnote: str = "") -> None:
    """Write the table and the raw data to the results directory."""
    mode = "real" if args.real else "simulated"
    name = f"false_positives-{mode}-{args.members}-partial" + options.name_suffix(args)
    table = format_table(results, args.seconds) + footnote
    save_results(name, {"runs": list(map(asdict, results))}, table)


def format_table(results: Sequence[PartialResult], seconds: float) -> str:
    """Format one row for each shape and system, with totals over all runs."""
    header = [
        "Shape and system",
        f"Reports in the first {SEARCH_TIME:g} s",
        "Later reports",
        "Last report (s)",
    ]
    rows = []
    groups = group_by(results, lambda run: (run.shape, run.system))
    for (shape, system), runs in groups.items():
        times = [time for run in runs for time in run.report_times]
        early = sum(time <= SEARCH_TIME for time in times)
        run_count = format_run_count(len(runs))
        rows.append(
            [
                f"{shape}: {system}, {runs[0].size} members, {run_count}",
                str(early),
                str(len(times) - early),
                f"{max(times):.0f}" if times else "none",
            ]
        )
    note = (
        f"\nEach cut lasted {seconds:g} s, and no member failed. A report is one member"
        "\nlisting another as dead.\n"
    )
    return markdown_table(header, rows) + note
