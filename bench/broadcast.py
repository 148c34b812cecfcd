"""
Measure how quickly a message reaches every member, and with how many duplicates.

One member sends messages until its broadcast tree has formed. Then some members are
killed, and it sends 40 more messages at ten per second. For the surviving members, the
benchmark reports:

    p50, p99         the time from sending a message to its delivery
    last receiver    the time until the last member has the message
    duplicates       the number of duplicate batches received per new batch
    delivered        the percentage of deliveries that happened within 30 s

By default, the clusters are simulated, and gossipchat's broadcast trees are compared
with flooding over the same links. The network has a one-way delay of 2 ± 1 ms, and
streams retransmit lost packets after 0.2 s.

With --real, each member is a process in its own network namespace. This requires root,
ip and nft, and can include Serf's user events in the same run. Without namespaces, the
members run on loopback, and the scenarios with packet loss are skipped.

Examples:
    python bench/broadcast.py --sizes 16,32 --seeds 3
    sudo python bench/broadcast.py --real --sizes 16 --seeds 2 --with serf
"""

import statistics
from argparse import Namespace
from collections.abc import Hashable, Sequence
from dataclasses import asdict, dataclass

from bench.harness import options
from bench.harness.charts import draw_lines
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by, percentile
from bench.harness.sweep import sweep
from bench.harness.systems import SERF
from bench.real import broadcast as real
from bench.real.broadcast import MESSAGE_COUNT, MESSAGES_PER_SECOND, Scenario
from gossipchat.chat.core.events import Deliver
from gossipchat.peer import Effect
from gossipchat.wire.frames import Frame, Prune
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.experiments import LAB_NETWORK
from testbed.simulator.network import NetworkConditions

TREES = "broadcast trees"
FLOODING = "flooding"

DELIVERY_TIMEOUT = 30.0
"""Simulated seconds to wait for deliveries after the last message is sent."""


@dataclass(frozen=True)
class Job:
    """The parameters of one simulated run."""

    strategy: str
    size: int
    scenario: Scenario
    seed: int


@dataclass(frozen=True)
class Outcome:
    """The measurements from one simulated run. Times are in seconds."""

    latencies: list[float]
    last_latencies: list[float]
    """The latency of each message at its last receiver."""
    duplicate_ratio: float
    delivered_fraction: float


Results = Sequence[tuple[Job, Outcome]]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    scenarios = [Scenario(loss=percent / 100) for percent in args.losses]
    scenarios += [Scenario(killed=percent / 100) for percent in args.killed if percent]
    if args.real:
        real.run(args, scenarios)
    else:
        _run_simulated(args, scenarios)


def simulate(job: Job) -> Outcome:
    """Simulate one run."""
    cluster, sender, survivors = _prepare_cluster(job)
    send_times: dict[str, float] = {}
    latencies: dict[str, list[float]] = {}

    def record_deliveries(node: SimulatedNode, effect: Effect) -> None:
        if not isinstance(effect, Deliver) or node.name == sender:
            return
        for message in effect.messages:
            if message.text in send_times:
                latency = cluster.scheduler.now - send_times[message.text]
                latencies[message.text].append(latency)

    cluster.on_effect = record_deliveries
    for node in survivors:
        node.counters.clear()
    for number in range(MESSAGE_COUNT):
        text = f"message {number}"
        send_times[text] = cluster.scheduler.now
        latencies[text] = []
        cluster.say(sender, text)
        cluster.run(1 / MESSAGES_PER_SECOND)
    cluster.run(DELIVERY_TIMEOUT)

    new_batches = sum(node.counters["batches.accepted"] for node in survivors)
    duplicates = sum(node.counters["batches.duplicate"] for node in survivors)
    all_latencies = [latency for times in latencies.values() for latency in times]
    return Outcome(
        latencies=all_latencies,
        last_latencies=[
            max(times, default=DELIVERY_TIMEOUT) for times in latencies.values()
        ],
        duplicate_ratio=duplicates / new_batches,
        delivered_fraction=len(all_latencies) / (len(survivors) * MESSAGE_COUNT),
    )


def _prepare_cluster(job: Job) -> tuple[SimulatedCluster, str, list[SimulatedNode]]:
    """
    Start a cluster, let the sender's tree form and then kill some of the other nodes.

    Returns:
        The cluster, the sender's name and the surviving receivers.
    """
    conditions = NetworkConditions.uniform(
        LAB_NETWORK.latency, LAB_NETWORK.spread, job.scenario.loss
    )
    cluster = SimulatedCluster(job.seed, conditions)
    if job.strategy == FLOODING:
        cluster.links.tamper = _drop_prune_frames
    sender, *receivers = cluster.start_converged(job.size)
    cluster.run(5)  # Let the links open.
    for number in range(10):
        cluster.say(sender, f"warm-up message {number}")
        cluster.run(0.3)

    victim_count = round(job.scenario.killed * len(receivers))
    for victim in cluster.scheduler.rng.sample(receivers, victim_count):
        cluster.crash(victim)
        receivers.remove(victim)
    return cluster, sender, [cluster.nodes[name] for name in receivers]


def _drop_prune_frames(
    source: Hashable, target: Hashable, frame: Frame
) -> Frame | None:
    """Drop Prune frames, so that all links stay eager and every message is flooded."""
    return None if isinstance(frame, Prune) else frame


def _run_simulated(args: Namespace, scenarios: Sequence[Scenario]) -> None:
    jobs = [
        Job(strategy=strategy, size=size, scenario=scenario, seed=seed)
        for size in args.sizes
        for scenario in scenarios
        for strategy in (TREES, FLOODING)
        for seed in options.selected_seeds(args)
    ]
    outcomes = sweep(simulate, jobs, args.workers, args.dask)
    results = list(zip(jobs, outcomes, strict=True))

    table = _format_table(results)
    runs = [asdict(job) | _summarize(outcome) for job, outcome in results]
    save_results("broadcast", {"runs": runs}, table)
    _draw_chart(results)
    print(table, end="")


def _label(job: Job) -> str:
    return f"{job.strategy}, {job.size} members"


def _summarize(outcome: Outcome) -> dict[str, float]:
    return {
        "p50": percentile(outcome.latencies, 0.5),
        "p99": percentile(outcome.latencies, 0.99),
        "last_p50": percentile(outcome.last_latencies, 0.5),
        "duplicate_ratio": outcome.duplicate_ratio,
        "delivered_fraction": outcome.delivered_fraction,
    }


def _format_table(results: Results) -> str:
    rows = []
    groups = group_by(results, lambda pair: f"{_label(pair[0])}, {pair[0].scenario}")
    for label, group in groups.items():
        runs = [outcome for _, outcome in group]
        latencies = [latency for run in runs for latency in run.latencies]
        last_latencies = [latency for run in runs for latency in run.last_latencies]
        delivered = statistics.fmean(run.delivered_fraction for run in runs)
        rows.append(
            [
                label,
                f"{1000 * percentile(latencies, 0.5):.1f}",
                f"{1000 * percentile(latencies, 0.99):.1f}",
                f"{1000 * percentile(last_latencies, 0.5):.1f}",
                f"{statistics.fmean(run.duplicate_ratio for run in runs):.2f}",
                f"{100 * delivered:.5g}%",
            ]
        )
    return markdown_table(real.TABLE_HEADER, rows)


def _draw_chart(results: Results) -> None:
    lossless = [(job, outcome) for job, outcome in results if not job.scenario.loss]
    groups = group_by(lossless, lambda pair: (_label(pair[0]), pair[0].scenario.killed))
    curves: dict[str, list[tuple[float, float]]] = {}
    for (label, killed), group in groups.items():
        latencies = [latency for _, run in group for latency in run.last_latencies]
        point = (100 * killed, 1000 * percentile(latencies, 0.5))
        curves.setdefault(label, []).append(point)
    draw_lines(
        "broadcast",
        title="Time until a message reaches every surviving member (simulated)",
        curves=curves,
        x_label="Members killed just before sending (%)",
        y_label="Milliseconds (median)",
    )


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_mode(parser)
    parser.add_argument(
        "--sizes",
        type=options.list_of(options.integer(2)),
        default="16,32",
        help="cluster sizes (default: %(default)s)",
    )
    parser.add_argument(
        "--losses",
        type=options.list_of(options.number(0, 90)),
        default="0,1,5",
        help="percentages of packets to drop (default: %(default)s)",
    )
    parser.add_argument(
        "--killed",
        type=options.list_of(options.number(0, 90)),
        default="0,25,50",
        help="percentages of members to kill (default: %(default)s)",
    )
    options.add_sweep(parser, default_seeds=3)
    options.add_systems(parser, [SERF])
    options.add_network(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
