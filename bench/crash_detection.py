#!/usr/bin/env python3
"""
Measure how long a cluster takes to detect that one member has failed.

The faults are:

    killed     the process gets SIGKILL, and its host refuses connections to it
    vanished   the host is disconnected, so nothing responds at its address
    frozen     the process gets SIGSTOP, and its host still accepts connections
    rejected   a firewall blocks two members from each other, but not from the rest
    fenced     a firewall blocks one member from all others but one (--real only)
    saturated  a host vanishes while other work leaves each member at most 1.4% of a
               CPU (--real only; use with --members 6)

The benchmark reports the time until the first suspicion, the first detection and the
last detection, and counts false positives. In the two firewall scenarios, no member
has failed, so none should be declared dead.

By default, the clusters are simulated, with 2 ± 1 ms of one-way delay and 1% packet
loss.

With --real, each member is a process in its own network namespace. This requires root,
ip and nft, and can include Serf or kinship in the same run. Without namespaces, the
members run on loopback, where they can only be killed or frozen. A single member can be
put behind a slow link with --satellite one. That member is never made to fail, and the
failures that it detects are ignored.

Examples:
    bench/crash_detection.py --sizes 16,128 --seeds 10
    bench/crash_detection.py --real --with serf --with kinship
"""

from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import inf

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.charts import draw_cdf
from bench.harness.results import format_finite, markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.sweep import sweep
from bench.real import crash_detection as real
from testbed.simulator.experiments import (
    Detection,
    measure_crash_detection,
    measure_firewall,
)


@dataclass(frozen=True)
class Job:
    """The parameters of one simulated run."""

    size: int
    fault: str
    seed: int


Results = Sequence[tuple[Job, Detection]]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    if args.real:
        real.run(args)
    else:
        _run_simulated(args)


def simulate(job: Job) -> Detection:
    """Simulate one fault."""
    if job.fault == "rejected":
        return measure_firewall(job.size, job.seed)
    return measure_crash_detection(job.size, job.seed, job.fault)


def _run_simulated(args: Namespace) -> None:
    jobs = [
        Job(size=size, fault=fault, seed=seed)
        for size in args.sizes
        for fault in args.faults
        for seed in options.selected_seeds(args)
    ]
    outcomes = sweep(simulate, jobs, args.workers, args.dask)
    results = list(zip(jobs, outcomes, strict=True))

    name = "crash_detection" + options.name_suffix(args)
    table = _format_table(results)
    runs = [asdict(job) | asdict(detection) for job, detection in results]
    save_results(name, {"runs": runs}, table)
    _draw_chart(name, results)
    print(table, end="")


def _format_table(results: Results) -> str:
    header = [
        "Fault and size",
        "First suspicion",
        "First detection",
        "Detected by all",
        "False positives",
    ]
    rows = []
    for label, group in group_by(results, lambda pair: _row_label(pair[0])).items():
        runs = [detection for _, detection in group]
        rows.append(
            [
                label,
                _p50_and_p99([run.suspected for run in runs]),
                _p50_and_p99([run.first for run in runs]),
                _p50_and_p99([run.last for run in runs]),
                str(sum(run.false_positives for run in runs)),
            ]
        )
    return markdown_table(header, rows) + "\nTimes are p50 / p99 in seconds.\n"


def _row_label(job: Job) -> str:
    return f"{job.fault}, {job.size} members"


def _p50_and_p99(times: Sequence[float | None]) -> str:
    values = [inf if time is None else time for time in times]
    p50 = format_finite(percentile(values, 0.5), ".1f")
    p99 = format_finite(percentile(values, 0.99), ".1f")
    return f"{p50} / {p99}"


def _draw_chart(name: str, results: Results) -> None:
    """Draw each fault's distribution of detection times at the last cluster size."""
    size = results[-1][0].size
    samples: dict[str, list[float]] = {}
    for job, detection in results:
        if job.size == size and detection.last is not None:
            samples.setdefault(job.fault, []).append(detection.last)
    if samples:
        draw_cdf(
            name,
            title=f"Time until all {size} members detect a failure (simulated)",
            samples=samples,
            x_label="Seconds after the failure",
        )


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_mode(parser)
    options.add_list(
        parser, "--faults", real.FAULTS, "faults to inject", default=real.DEFAULT_FAULTS
    )
    parser.add_argument(
        "--sizes",
        type=options.list_of(options.integer(3)),
        default="16,32",
        help="simulated cluster sizes (default: %(default)s)",
    )
    options.add_sweep(parser)
    options.add_name(parser)
    parser.add_argument(
        "--members",
        type=options.integer(3),
        default=16,
        help="real cluster size (default: %(default)s)",
    )
    options.add_systems(parser, allow_only=True)
    options.add_network(parser)
    args = options.parse(parser, argv)
    for fault in ("fenced", "saturated"):
        is_given = fault in args.faults
        options.require_real(parser, args, f"--faults {fault}", is_given=is_given)
    return args


if __name__ == "__main__":
    main()
