"""
Measure how startup, idle cost and failure detection scale with real members.

Each run uses a new cluster.
"""

import sys
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import inf

from bench.harness import options
from bench.harness.charts import Curves, draw_scaling
from bench.harness.cluster import ProcessCluster
from bench.harness.network_config import NetworkConfig
from bench.harness.progress import ProgressBar, ProgressCallback
from bench.harness.results import format_finite, markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.systems import System
from bench.real import idle
from bench.real.crash_detection import measure_fault

DEFAULT_SIZES = [4, 8, 16, 32]
DEFAULT_SETTLE_TIME = 30.0

IDLE_METRICS = ("cpu_s", "rss", "bytes_sent", "packets_sent")

STARTUP_TIME = "Startup (s)"
STARTUP_CPU = "Startup CPU, all members (s)"
FIRST_DETECTION = "First detection (s)"
LAST_DETECTION = "Detected by all (s)"

CHARTED_COLUMNS = (
    STARTUP_TIME,
    idle.METRIC_LABELS["cpu_s"],
    idle.METRIC_LABELS["bytes_sent"],
    LAST_DETECTION,
)


@dataclass(frozen=True)
class ScaleResult:
    """The result of one run. Times are in seconds, or infinite after a timeout."""

    system: str
    size: int
    seed: int
    startup_time: float
    """The time from the start of the first member until the cluster converged."""
    startup_cpu: float
    """The CPU time that all members used until the cluster converged."""
    idle_metrics: idle.Metrics
    """The median idle cost per member."""
    fault: str
    """How one member failed: ``vanished``, or ``killed`` on loopback."""
    first_detection: float
    last_detection: float
    false_positives: int


def run(args: Namespace) -> None:
    """Run the benchmark, saving the results after each run, and print the table."""
    sizes = args.members or DEFAULT_SIZES
    network = options.selected_network(args)
    settle_time = DEFAULT_SETTLE_TIME if args.settle is None else args.settle
    name = "-".join(["scale-real", *map(str, sizes)])
    name += network.name_suffix + options.name_suffix(args)

    plan = [
        (size, system, seed)
        for size in sizes
        for system in options.selected_systems(args)
        for seed in options.selected_seeds(args)
    ]
    progress = ProgressBar(stages=len(plan))
    results: list[ScaleResult] = []
    for size, system, seed in plan:
        try:
            result = measure(
                system,
                size=size,
                seed=seed,
                network=network,
                settle_time=settle_time,
                idle_time=args.seconds,
                report_progress=progress.start_stage(f"{system.name}, {size} members"),
            )
        except RuntimeError as exc:
            print(f"\n{exc}", file=sys.stderr)
            continue
        results.append(result)
        data = {
            "network": asdict(network),
            "settle": settle_time,
            "seconds": args.seconds,
            "runs": list(map(asdict, results)),
        }
        save_results(name, data, format_table(results) + network.footnote)
        draw_scaling(name, title="Scaling with real members", curves=curves(results))
    print(format_table(results) + network.footnote, end="")


def measure(
    system: System,
    *,
    size: int,
    seed: int,
    network: NetworkConfig,
    settle_time: float,
    idle_time: float,
    report_progress: ProgressCallback,
) -> ScaleResult:
    """
    Start a cluster, let it idle and then make one member fail.

    Raises:
        RuntimeError: The cluster did not start, or it lost a member while idle.
    """
    with ProcessCluster(system, size, network=network) as cluster:
        startup_cpu = sum(member.host.usage().cpu_s for member in cluster.members)
        cluster.watch(settle_time)
        usage = idle.measure_usage(
            cluster.members,
            idle_time,
            counts_traffic=cluster.network.counts_traffic,
            report_progress=report_progress,
            wait=cluster.watch,
        )
        if not cluster.is_converged():
            raise RuntimeError(
                f"{system.name}: an idle cluster of {size} lost a member"
            )
        fault = "killed" if network.loopback else "vanished"
        crash, _ = measure_fault(cluster, fault, seed)

    return ScaleResult(
        system=system.name,
        size=size,
        seed=seed,
        startup_time=cluster.startup_time,
        startup_cpu=startup_cpu,
        idle_metrics=idle.median_metrics(usage),
        fault=fault,
        first_detection=crash.first_detection,
        last_detection=crash.last_detection,
        false_positives=crash.false_positives,
    )


def format_table(results: Sequence[ScaleResult]) -> str:
    """Format one row for each system and size, with medians over the runs."""
    if not results:
        return ""
    rows = []
    for runs in _group_runs(results):
        cells = [format_finite(value, ".3g") for value in _medians(runs).values()]
        false_positives = sum(run.false_positives for run in runs)
        label = f"{runs[0].system}, {runs[0].size} members"
        rows.append([label, *cells, str(false_positives)])
    header = [
        f"System (fault: {results[0].fault})",
        *_columns(results[0]),
        "False positives",
    ]
    return markdown_table(header, rows)


def curves(results: Sequence[ScaleResult]) -> Curves:
    """Return the main metrics by cluster size, omitting missing and infinite values."""
    points: dict[str, list[tuple[float, float]]] = {}
    for column in CHARTED_COLUMNS:
        for runs in _group_runs(results):
            value = _medians(runs).get(column, 0.0)
            if 0 < value < inf:
                label = f"{runs[0].system}: {column}"
                points.setdefault(label, []).append((runs[0].size, value))
    return points


def _group_runs(results: Sequence[ScaleResult]) -> list[list[ScaleResult]]:
    """Group the runs by system and then by size."""
    return [
        runs
        for system_runs in group_by(results, lambda run: run.system).values()
        for runs in group_by(system_runs, lambda run: run.size).values()
    ]


def _columns(result: ScaleResult) -> dict[str, float]:
    """Return the measurements of one run, keyed by column heading."""
    columns = {STARTUP_TIME: result.startup_time, STARTUP_CPU: result.startup_cpu}
    for metric in IDLE_METRICS:
        if metric in result.idle_metrics:
            columns[idle.METRIC_LABELS[metric]] = result.idle_metrics[metric]
    columns[FIRST_DETECTION] = result.first_detection
    columns[LAST_DETECTION] = result.last_detection
    return columns


def _medians(runs: Sequence[ScaleResult]) -> dict[str, float]:
    rows = [_columns(run) for run in runs]
    return {name: percentile([row[name] for row in rows], 0.5) for name in rows[0]}
