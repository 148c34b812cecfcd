"""
Measure the resources that a member uses when no messages are being sent.

By default, clusters of complete gossipchat nodes are simulated, and the benchmark
reports the datagrams, bytes and links per member for each cluster size.

With --real, each member is a process in its own network namespace, which requires root,
ip and nft. After the cluster has settled, the benchmark measures CPU time, memory and
network traffic including all headers. Without namespaces, the members run on loopback,
where traffic is not counted.

With --with serf, half of the members are Serf agents, unless --separate gives each
system its own cluster. kinship and other versions of gossipchat always run separately.

Examples:
    python bench/idle.py --sizes 16,64,256 --minutes 1
    sudo python bench/idle.py --real --members 16 --minutes 2 --separate --with serf
"""

import json
from argparse import Namespace
from collections.abc import Sequence

from bench import scale
from bench.harness import options
from bench.harness.charts import draw_scaling
from bench.harness.protocols import FULL_STACK
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.sweep import sweep
from bench.real import idle as real

METRIC_LABELS = {
    "datagrams": "Datagrams/s",
    "bytes": "Bytes/s",
    "link_bytes": "Bytes/s over links",
    "links": "Links",
}
"""The column heading for each reported field of ``scale.Cost``."""


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    if args.real:
        real.run(args)
    else:
        _run_simulated(args)


def medians_by_size(results: scale.Results) -> dict[int, dict[str, float]]:
    """Return the median of each metric over the runs of each cluster size."""
    return {
        size: {
            metric: percentile([getattr(cost, metric) for _, cost in group], 0.5)
            for metric in METRIC_LABELS
        }
        for size, group in group_by(results, lambda pair: pair[0].size).items()
    }


def _run_simulated(args: Namespace) -> None:
    jobs = [
        scale.Job(protocol=FULL_STACK, size=size, seed=seed, seconds=60 * args.minutes)
        for size in args.sizes
        for seed in options.selected_seeds(args)
    ]
    costs = sweep(scale.simulate, jobs, args.workers, args.dask)
    medians = medians_by_size(list(zip(jobs, costs, strict=True)))

    rows = [
        [f"{size} members, simulated", *(f"{value:.4g}" for value in metrics.values())]
        for size, metrics in medians.items()
    ]
    table = markdown_table(["Median per member", *METRIC_LABELS.values()], rows)
    save_results("idle", {"by_size": medians}, table)
    curves = {
        label: [(size, metrics[metric]) for size, metrics in medians.items()]
        for metric, label in METRIC_LABELS.items()
        # Omit metrics that stay close to zero, which a logarithmic axis cannot show.
        if any(metrics[metric] >= 1 for metrics in medians.values())
    }
    draw_scaling("idle", title="Cost of an idle member (simulated)", curves=curves)
    print(json.dumps(medians) if args.json else table)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_mode(parser)
    parser.add_argument(
        "--minutes",
        type=options.number(0.01),
        default=2.0,
        help="how long to measure (default: %(default)s)",
    )
    parser.add_argument(
        "--sizes",
        type=options.list_of(options.integer(3)),
        default="16,64",
        help="simulated cluster sizes (default: %(default)s)",
    )
    options.add_sweep(parser, default_seeds=2)
    parser.add_argument(
        "--members",
        type=options.list_of(options.integer(2)),
        default="16",
        help="real cluster sizes, separated by commas (default: %(default)s)",
    )
    parser.add_argument(
        "--settle",
        type=options.number(),
        default=30.0,
        help="seconds to wait before measuring real members (default: %(default)s)",
    )
    parser.add_argument(
        "--separate", action="store_true", help="run each system in its own cluster"
    )
    parser.add_argument(
        "--encrypt", action="store_true", help="give the real members a cluster key"
    )
    options.add_systems(parser)
    options.add_network(parser)
    options.add_json(parser)
    args = options.parse(parser, argv)
    options.require_real(parser, args, "--separate", is_given=args.separate)
    options.require_real(parser, args, "--encrypt", is_given=args.encrypt)
    return args


if __name__ == "__main__":
    main()
