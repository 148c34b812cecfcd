#!/usr/bin/env python3
"""
Count how often healthy members are declared dead.

By default, the clusters are simulated. The scenarios are:

    stall N     N members repeatedly stall for 16 s and then run for 1 ms. This is the
                "interval" experiment of the Lifeguard paper.
    pause S     One member at a time pauses for S seconds.
    loss P      P% of all packets are lost for a minute.
    inbound P   A quarter of the members lose P% of their incoming packets.
    slow P      A quarter of the members run for only P ms out of every 100.
    outbound P  Two members lose P% of the packets that they send.
    deaf S      Two members alternately receive nothing and everything for S seconds.

A member is healthy if it is not one of the stalled or slow members and has run without
a pause for the last ten seconds. Declaring a healthy member dead is a false positive.
The last two scenarios are the gray failures of the Rapid paper. They count only what
the other members report about each other.

With --real, each member is a process in its own network namespace. This requires root,
ip and nft, and can include Serf or kinship in the same run. The faults are:

    none        Nothing fails. Use this with --satellite or --delay.
    frozen      A quarter of the members are stopped for 3 s out of every 5.
    frozen8     A quarter of the members are stopped for 8 s out of every 10.
    slow        A quarter of the members run for only 20 ms out of every 100.
    lossP       P% of all packets are lost.
    inboundP    A quarter of the members lose P% of their incoming packets.

Without namespaces, the members run on loopback, where no packets can be lost.

With --partial, the network is instead cut so that some members reach each other only
through a third, in the simulator or with --real. The shapes are:

    link        Two members cannot reach each other.
    one-way     One member's packets to another are lost.
    bridge      Two halves reach each other only through one member.
    spur        One member reaches only one other.
    sites       Four sites reach each other only through one member.
    star        Every member reaches only the same one.
    mesh        Most pairs are cut, and each member keeps different neighbors.

Examples:
    bench/false_positives.py
    bench/false_positives.py --members 128 --seeds 3 --scenarios stall,loss
    bench/false_positives.py --real --members 16 --seconds 60 --with serf
    bench/false_positives.py --real --faults none --satellite all
    bench/false_positives.py --real --members 25 --partial bridge,spur --seconds 90
"""

from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, dataclass

if not __package__:
    from _launcher import prepare

    prepare()

from bench.harness import options
from bench.harness.results import markdown_table, save_results
from bench.harness.stats import group_by
from bench.harness.sweep import sweep
from bench.real import false_positives as real
from bench.real import partial_partitions
from bench.real.partial_partitions import PartialResult
from testbed.simulator.experiments import (
    Alarms,
    measure_gray_failure,
    measure_lifeguard_intervals,
    measure_packet_loss,
    measure_partial_partition,
    measure_pauses,
)
from testbed.simulator.shapes import SHAPES

SCENARIO_LEVELS = {
    "stall": (1, 8, 16, 32),
    "pause": (1, 3, 8, 12),
    "loss": (10, 25, 40),
    "inbound": (25, 40),
    "slow": (20, 5),
    "outbound": (80,),
    "deaf": (20,),
}
"""The values of N, S or P with which each scenario is run."""

SCENARIO_LABELS = {
    "stall": "{} of the members stall together",
    "pause": "One member pauses for {} s",
    "loss": "{}% of all packets are lost",
    "inbound": "A quarter of the members lose {}% of incoming packets",
    "slow": "A quarter of the members run {}% of the time",
    "outbound": "Two members lose {}% of outgoing packets",
    "deaf": "Two members are deaf for {} s at a time",
}

# These are the settings from the Lifeguard paper with which stalls do the most harm.
STALL_SECONDS = 16.384
RUN_SECONDS = 0.001

SLOW_CYCLE_SECONDS = 0.1


@dataclass(frozen=True)
class Job:
    """The parameters of one simulated run."""

    size: int
    scenario: str
    level: int
    seed: int
    seconds: float
    """The duration of the stall scenario or of a partial partition."""

    @property
    def label(self) -> str:
        """A description of the scenario and its severity."""
        return SCENARIO_LABELS[self.scenario].format(self.level)


Results = Sequence[tuple[Job, Alarms]]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the tables and save the results."""
    args = _parse_args(argv)
    if args.partial and args.real:
        partial_partitions.run(args)
    elif args.partial:
        _run_partial(args)
    elif args.real:
        real.run(args)
    else:
        _run_simulated(args)


def simulate(job: Job) -> Alarms:
    """Simulate one scenario."""
    cluster = (job.size, job.seed)
    match job.scenario:
        case "stall":
            return measure_lifeguard_intervals(
                *cluster,
                faulty_count=job.level,
                paused=STALL_SECONDS,
                awake=RUN_SECONDS,
                duration=job.seconds,
            )
        case "pause":
            return measure_pauses(*cluster, paused=job.level)
        case "loss":
            return measure_packet_loss(*cluster, loss=job.level / 100)
        case "inbound":
            return measure_packet_loss(
                *cluster, loss=job.level / 100, one_way=job.size // 4
            )
        case "slow":
            running = SLOW_CYCLE_SECONDS * job.level / 100
            return measure_lifeguard_intervals(
                *cluster,
                faulty_count=job.size // 4,
                paused=SLOW_CYCLE_SECONDS - running,
                awake=running,
                duration=60.0,
            )
        case "outbound":
            return measure_gray_failure(*cluster, outbound_loss=job.level / 100)
        case "deaf":
            return measure_gray_failure(*cluster, deaf_seconds=job.level, duration=80.0)
        case _:
            raise ValueError(f"unknown scenario {job.scenario!r}")


def simulate_partial(job: Job) -> PartialResult:
    """Simulate a partial partition, whose shape is the job's scenario."""
    times = measure_partial_partition(job.size, job.seed, job.scenario, job.seconds)
    return PartialResult("gossipchat", job.scenario, job.size, job.seed, times)


def format_tables(results: Results) -> str:
    """Format tables of false positives and of pauses, with totals of all seeds."""
    false_positives = []
    pauses = []
    for label, group in group_by(results, lambda pair: pair[0].label).items():
        runs = [alarms for _, alarms in group]
        counts = [
            sum(run.deaths for run in runs),
            sum(run.raised_by_healthy for run in runs),
            sum(run.verdicts for run in runs),
            len(runs),
        ]
        false_positives.append([label, *map(str, counts)])
        if group[0][0].scenario == "pause":
            counts = [
                sum(run.pauses for run in runs),
                sum(run.pauses_suspected for run in runs),
                sum(run.pauses_declared_dead for run in runs),
            ]
            pauses.append([label, *map(str, counts)])

    header = [
        "Scenario",
        "False positives",
        "Raised by healthy members",
        "Reports by all members",
        "Seeds",
    ]
    tables = [markdown_table(header, false_positives)]
    if pauses:
        header = ["Scenario", "Pauses", "Led to a suspicion", "Led to a death"]
        tables.append(markdown_table(header, pauses))
    return "\n".join(tables)


def _run_simulated(args: Namespace) -> None:
    jobs = [job for scenario in args.scenarios for job in _jobs_for(scenario, args)]
    outcomes = sweep(simulate, jobs, args.workers, args.dask)
    results = list(zip(jobs, outcomes, strict=True))

    name = f"false_positives-{args.members}" + options.name_suffix(args)
    tables = format_tables(results)
    runs = [asdict(job) | asdict(outcome) for job, outcome in results]
    save_results(name, {"runs": runs}, tables)
    print(tables, end="")


def _run_partial(args: Namespace) -> None:
    jobs = [
        Job(size=args.members, scenario=shape, level=0, seed=seed, seconds=args.seconds)
        for shape in args.partial
        for seed in options.selected_seeds(args)
    ]
    results = sweep(simulate_partial, jobs, args.workers, args.dask)
    partial_partitions.save(args, results)
    print(partial_partitions.format_table(results, args.seconds), end="")


def _jobs_for(scenario: str, args: Namespace) -> list[Job]:
    levels = list(SCENARIO_LEVELS[scenario])
    if scenario == "stall":
        levels = [count for count in levels if count <= args.members // 4]
    return [
        Job(
            size=args.members,
            scenario=scenario,
            level=level,
            seed=seed,
            seconds=args.seconds,
        )
        for level in levels
        for seed in options.selected_seeds(args)
    ]


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_mode(parser)
    parser.add_argument(
        "--members",
        type=options.integer(4),
        default=32,
        help="cluster size (default: %(default)s)",
    )
    parser.add_argument(
        "--seconds",
        type=options.number(1),
        default=49.0,
        help="duration of each stall, cut or real fault (default: %(default)s)",
    )
    options.add_list(parser, "--scenarios", SCENARIO_LEVELS, "scenarios to simulate")
    options.add_list(
        parser, "--partial", SHAPES, "partial partitions to try instead", default=[]
    )
    options.add_sweep(parser, default_seeds=2)
    options.add_name(parser)
    options.add_list(parser, "--faults", real.FAULTS, "faults for real members")
    options.add_systems(parser, allow_only=True)
    options.add_network(parser)
    args = options.parse(parser, argv)
    if args.partial and args.real and options.selected_network(args).loopback:
        parser.error("--partial needs network namespaces for real members")
    return args


if __name__ == "__main__":
    main()
