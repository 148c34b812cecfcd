"""Measure broadcast among real members, under packet loss or after a mass failure."""

import statistics
import sys
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from random import Random
from typing import Any

from bench.harness import options
from bench.harness.charts import draw_lines
from bench.harness.cluster import ProcessCluster
from bench.harness.loopback import supported_scenarios
from bench.harness.progress import ProgressBar
from bench.harness.results import format_finite, markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.systems import System
from bench.harness.workload import WorkloadResult, run_workload, warm_up
from testbed.network.config import NetworkConfig

SETTLE_TIME = 5.0
MESSAGE_COUNT = 40
MESSAGES_PER_SECOND = 10.0

TABLE_HEADER = [
    "Configuration",
    "p50 (ms)",
    "p99 (ms)",
    "Last receiver, p50 (ms)",
    "Duplicates per batch",
    "Delivered",
]


@dataclass(frozen=True)
class Scenario:
    """The conditions of a run: the fractions of packets lost and of members killed."""

    loss: float = 0.0
    killed: float = 0.0

    def __str__(self) -> str:
        """Describe the scenario for a table."""
        if self.killed:
            return f"{self.killed:.0%} killed"
        return f"{self.loss:.0%} packet loss" if self.loss else "no faults"


@dataclass(frozen=True)
class Job:
    """The parameters of one run."""

    system: System
    size: int
    scenario: Scenario
    seed: int


Results = Sequence[tuple[Job, WorkloadResult]]


def run(args: Namespace, scenarios: Sequence[Scenario]) -> None:
    """Run the benchmark, saving the results after each run, and print the table."""
    network = options.selected_network(args)
    scenarios = supported_scenarios(scenarios, network, lambda case: not case.loss)
    jobs = [
        Job(system=system, size=size, scenario=scenario, seed=seed)
        for size in args.sizes
        for scenario in scenarios
        for system in options.selected_systems(args)
        for seed in range(args.seeds)
    ]
    name = f"broadcast-real{network.name_suffix}"
    progress = ProgressBar(stages=len(jobs))
    results: list[tuple[Job, WorkloadResult]] = []
    for job in jobs:
        report_progress = progress.start_stage(f"{job.system.name}, {job.scenario}")
        try:
            results.append((job, measure(job, network)))
        except RuntimeError as exc:
            print(f"\n{exc}", file=sys.stderr)
            continue
        report_progress(1, 1)
        data = {"network": asdict(network), "runs": _summarize(results)}
        save_results(name, data, _format_table(results) + network.footnote)
    _draw_chart(name, results)
    print(_format_table(results) + network.footnote, end="")


def measure(job: Job, network: NetworkConfig) -> WorkloadResult:
    """
    Start a cluster, apply the scenario and send messages from one member.

    Raises:
        RuntimeError: The cluster did not start.
    """
    rng = Random(job.seed)
    with ProcessCluster(
        job.system, job.size, listeners=job.size, network=network
    ) as cluster:
        cluster.watch(SETTLE_TIME)
        warm_up(cluster, rng)
        if job.scenario.loss:
            cluster.packet_filter.drop_randomly(job.scenario.loss)
        sender, *others = cluster.members
        for victim in rng.sample(others, round(job.scenario.killed * len(others))):
            victim.host.kill()
            cluster.members.remove(victim)
        return run_workload(
            cluster,
            rng,
            senders=[sender],
            rate=MESSAGES_PER_SECOND,
            seconds=MESSAGE_COUNT / MESSAGES_PER_SECOND,
        )


def _summarize(results: Results) -> list[dict[str, Any]]:
    return [
        {
            "system": job.system.name,
            "size": job.size,
            "scenario": str(job.scenario),
            "seed": job.seed,
            "p50_ms": 1000 * percentile(result.latencies, 0.5),
            "p99_ms": 1000 * percentile(result.latencies, 0.99),
            "last_p50_ms": 1000 * percentile(result.last_latencies, 0.5),
            "sent": result.sent,
            "lost": result.lost,
            "duplicate_ratio": result.duplicate_ratio,
        }
        for job, result in results
    ]


def _label(job: Job) -> str:
    return f"{job.system.name}, {job.size} members"


def _format_table(results: Results) -> str:
    groups = group_by(results, lambda pair: f"{_label(pair[0])}, {pair[0].scenario}")
    rows = [
        [label, *_format_cells([result for _, result in group])]
        for label, group in groups.items()
    ]
    return markdown_table(TABLE_HEADER, rows)


def _format_cells(runs: Sequence[WorkloadResult]) -> list[str]:
    latencies = [latency for run in runs for latency in run.latencies]
    last_latencies = [latency for run in runs for latency in run.last_latencies]
    expected = sum(run.sent * run.listeners for run in runs)
    delivered = 1 - sum(run.lost for run in runs) / max(1, expected)
    ratios = [run.duplicate_ratio for run in runs if run.duplicate_ratio is not None]
    return [
        f"{1000 * percentile(latencies, 0.5):.0f}",
        f"{1000 * percentile(latencies, 0.99):.0f}",
        format_finite(1000 * percentile(last_latencies, 0.5), ".0f"),
        f"{statistics.fmean(ratios):.2f}" if ratios else "",
        f"{100 * delivered:.5g}%",
    ]


def _draw_chart(name: str, results: Results) -> None:
    lossless = [(job, result) for job, result in results if not job.scenario.loss]
    groups = group_by(lossless, lambda pair: (_label(pair[0]), pair[0].scenario.killed))
    curves: dict[str, list[tuple[float, float]]] = {}
    for (label, killed), group in groups.items():
        latencies = [latency for _, run in group for latency in run.last_latencies]
        if latencies:
            point = (100 * killed, 1000 * percentile(latencies, 0.5))
            curves.setdefault(label, []).append(point)
    draw_lines(
        name,
        title="Time until a message reaches every surviving member (real processes)",
        curves=curves,
        x_label="Members killed just before sending (%)",
        y_label="Milliseconds (median)",
        log_y=True,
    )
