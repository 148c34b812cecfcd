"""
Measure how costs grow with the size of the cluster.

By default, the benchmark simulates clusters that have already converged:

  - Complete gossipchat nodes stay idle. The benchmark reports the datagrams, bytes and
    links per member, and the CPU time needed to simulate a minute.
  - The membership layer without links stays idle on a network with 2 ± 1 ms of one-way
    delay and 1% packet loss. Then one host vanishes, and the benchmark also reports the
    detection time.

Simulated byte counts exclude IP, UDP, TCP and TLS overhead.

With --real, each member is a process in its own network namespace. This requires root,
ip and nft, and can include Serf or kinship in the same run. All members start together
from one seed, settle and then idle, and finally one host vanishes. Byte counts include
all headers. Without namespaces, the members run on loopback, where traffic is not
counted and the member is killed instead.

Examples:
    python bench/scale.py --sizes 16,128
    sudo python bench/scale.py --real --members 4,16 --with serf --with kinship
"""

import time
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import inf

from bench.harness import options
from bench.harness.charts import Curves, draw_scaling
from bench.harness.protocols import FULL_STACK, MEMBERSHIP_ONLY, PROTOCOLS
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.sweep import sweep
from bench.real import scale as real
from simulator.cluster import SimulatedCluster
from simulator.experiments import LAB_NETWORK, Harness

DEFAULT_SIZES = [16, 64, 256]

COLUMNS = {
    "datagrams": ("Datagrams/s", ".2f"),
    "bytes": ("Bytes/s", ".0f"),
    "link_bytes": ("Bytes/s over links", ".0f"),
    "links": ("Links", ".1f"),
    "first_detection": ("First detection (s)", ".1f"),
    "last_detection": ("Detected by all (s)", ".2f"),
    "cpu_per_minute": ("CPU, all members (s/min)", ".1f"),
    "startup_cpu": ("Startup CPU, all members (s)", ".1f"),
}
"""The heading and number format for each field of ``Cost``."""

CHARTED_METRICS = (
    (FULL_STACK, "datagrams"),
    (FULL_STACK, "bytes"),
    (MEMBERSHIP_ONLY, "last_detection"),
    (FULL_STACK, "cpu_per_minute"),
)


@dataclass(frozen=True)
class Job:
    """The parameters of one simulated run."""

    protocol: str
    size: int
    seed: int
    seconds: float


@dataclass(frozen=True)
class Cost:
    """The measurements from one simulated run. A field is None if it does not apply."""

    startup_cpu: float | None = None
    """CPU seconds to start all members."""
    cpu_per_minute: float | None = None
    """CPU seconds for all members per simulated minute."""
    datagrams: float | None = None
    """Datagrams sent per member and second."""
    bytes: float | None = None
    """Bytes sent per member and second, in datagrams, streams and links."""
    link_bytes: float | None = None
    """The part of ``bytes`` that was sent over links."""
    links: float | None = None
    """The average number of links per member."""
    first_detection: float | None = None
    """Seconds from a failure until the first member detected it."""
    last_detection: float | None = None
    """Seconds from a failure until the last member detected it."""


Results = Sequence[tuple[Job, Cost]]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    if args.real:
        real.run(args)
    else:
        _run_simulated(args)


def simulate(job: Job) -> Cost:
    """Simulate one cluster."""
    if job.protocol == FULL_STACK:
        return _simulate_full_stack(job)
    return _simulate_membership(job)


def _simulate_full_stack(job: Job) -> Cost:
    cpu_at_start = time.process_time()
    cluster = SimulatedCluster(job.seed)
    cluster.start_converged(job.size)
    cluster.run(5)  # Let the links open.
    cpu_after_startup = time.process_time()

    traffic_before = cluster.traffic()
    cluster.run(job.seconds)
    idle_cpu = time.process_time() - cpu_after_startup
    traffic = cluster.traffic().since(traffic_before)

    member_seconds = job.size * job.seconds
    total_bytes = traffic.packet_bytes + traffic.stream_bytes + traffic.link_bytes
    link_count = sum(
        len(node.peer.replication.links())
        for node in cluster.running_nodes
        if node.peer
    )
    return Cost(
        startup_cpu=cpu_after_startup - cpu_at_start,
        cpu_per_minute=idle_cpu * 60 / job.seconds,
        datagrams=traffic.packets / member_seconds,
        bytes=total_bytes / member_seconds,
        link_bytes=traffic.link_bytes / member_seconds,
        links=link_count / job.size,
    )


def _simulate_membership(job: Job) -> Cost:
    cpu_at_start = time.process_time()
    harness = Harness(job.seed, PROTOCOLS[MEMBERSHIP_ONLY], job.size, LAB_NETWORK)
    cpu_after_startup = time.process_time()

    traffic_before = harness.traffic()
    harness.run(job.seconds)
    idle_cpu = time.process_time() - cpu_after_startup
    traffic = harness.traffic().since(traffic_before)
    detection = harness.measure_detection(harness.rng.choice(harness.names), "vanished")

    member_seconds = job.size * job.seconds
    return Cost(
        startup_cpu=cpu_after_startup - cpu_at_start,
        cpu_per_minute=idle_cpu * 60 / job.seconds,
        datagrams=traffic.packets / member_seconds,
        bytes=(traffic.packet_bytes + traffic.stream_bytes) / member_seconds,
        first_detection=detection.first or inf,
        last_detection=detection.last or inf,
    )


def _run_simulated(args: Namespace) -> None:
    sizes = args.sizes or DEFAULT_SIZES
    sizes_by_protocol = {
        FULL_STACK: args.full_stack_sizes or sizes,
        MEMBERSHIP_ONLY: sizes,
    }
    jobs = [
        Job(protocol=protocol, size=size, seed=seed, seconds=args.seconds)
        for protocol, protocol_sizes in sizes_by_protocol.items()
        for size in sorted(protocol_sizes)
        for seed in options.selected_seeds(args)
    ]
    costs = sweep(simulate, jobs, args.workers, args.dask)
    results = list(zip(jobs, costs, strict=True))

    name = "scale" + options.name_suffix(args)
    table = _format_table(results)
    runs = [asdict(job) | asdict(cost) for job, cost in results]
    save_results(name, {"runs": runs}, table)
    draw_scaling(name, title="Scaling with simulated members", curves=_curves(results))
    print(table, end="")


def _group_results(results: Results) -> dict[tuple[str, int], list[tuple[Job, Cost]]]:
    return group_by(results, lambda pair: (pair[0].protocol, pair[0].size))


def _median(results: Results, metric: str) -> float | None:
    values = [getattr(cost, metric) for _, cost in results]
    measured = [value for value in values if value is not None]
    return percentile(measured, 0.5) if measured else None


def _format_table(results: Results) -> str:
    rows = []
    for (protocol, size), group in _group_results(results).items():
        row = [f"{protocol}, {size} members"]
        for metric, (_, number_format) in COLUMNS.items():
            value = _median(group, metric)
            row.append("" if value is None else format(value, number_format))
        rows.append(row)
    headings = [heading for heading, _ in COLUMNS.values()]
    return markdown_table(["Median per member", *headings], rows)


def _curves(results: Results) -> Curves:
    curves: dict[str, list[tuple[float, float]]] = {}
    for (protocol, size), group in _group_results(results).items():
        for charted_protocol, metric in CHARTED_METRICS:
            value = _median(group, metric)
            if protocol == charted_protocol and value is not None and value < inf:
                heading, _ = COLUMNS[metric]
                curves.setdefault(f"{protocol}: {heading}", []).append((size, value))
    return curves


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_mode(parser)
    size_list = options.list_of(options.integer(3))
    parser.add_argument(
        "--seconds",
        type=options.number(1),
        default=60.0,
        help="how long the members stay idle (default: %(default)s)",
    )
    parser.add_argument(
        "--sizes",
        type=size_list,
        help=f"simulated cluster sizes (default: {','.join(map(str, DEFAULT_SIZES))})",
    )
    parser.add_argument(
        "--full-stack-sizes",
        type=size_list,
        help="simulated cluster sizes for complete nodes (default: same as --sizes)",
    )
    options.add_sweep(parser, default_seeds=None)
    options.add_name(parser)
    parser.add_argument(
        "--members",
        type=size_list,
        help=f"real cluster sizes (default: {','.join(map(str, real.DEFAULT_SIZES))})",
    )
    parser.add_argument(
        "--settle",
        type=options.number(),
        help="seconds to wait before measuring real members"
        f" (default: {real.DEFAULT_SETTLE_TIME:g})",
    )
    options.add_systems(parser)
    options.add_network(parser)

    args = options.parse(parser, argv)
    options.require_real(parser, args, "--members", is_given=args.members is not None)
    options.require_real(parser, args, "--settle", is_given=args.settle is not None)
    if args.real and (args.sizes or args.full_stack_sizes):
        parser.error("--sizes and --full-stack-sizes cannot be used with --real")
    if args.seeds is None:
        args.seeds = 1 if args.real else 3
    return args


if __name__ == "__main__":
    main()
