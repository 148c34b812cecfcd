"""
What each rule of membership brings: all of them, none, and each left out.

Whole peers in virtual time (2 ± 1 ms one way, 1 % lost), the same seeds for all
variants: a process is killed, a machine vanishes, 40 % of all packets are lost for a
minute, processes stand still for 2 s, and the network is cut for some seconds and for
half a minute. With --alone, membership without links, where verdicts travel by gossip.

    python bench/ablation.py --size 16 --seeds 3
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import inf

from lab import asked, sweep
from lab.chances import percentile
from lab.contestants import RULES
from lab.paper import table, write
from lab.pictures import draw_bars

from gossipchat.membership.config import MembershipConfig
from simulator.experiments import (
    GossipchatProtocol,
    measure_crash_detection,
    measure_packet_loss,
    measure_partition_recovery,
    measure_pauses,
)

VARIANTS = {"all rules": lambda lan: lan, **RULES}
TIMED = {
    "killed": "killed: last knows",
    "vanished": "vanished: last knows",
    "short": "after a short cut",
    "long": "after 30 s",
}
COUNTED = {"loss": "at 40 % loss", "pause": "of 10 pauses"}
WHAT = TIMED | COUNTED
SHAPES = ("half", "one", "three")


@dataclass(frozen=True)
class Run:
    """What is to be played."""

    variant: str
    what: str
    """One of WHAT."""
    size: int
    seed: int
    alone: bool


@dataclass(frozen=True)
class Outcome:
    """What came of it."""

    took: float
    """Virtual seconds until all see all, or all know; infinite: too long."""
    wrong: int
    """Verdicts about members that were well; of pauses, those that led to a death."""


def play(run: Run) -> Outcome:
    """One run."""
    config = VARIANTS[run.variant](MembershipConfig())
    team, size, seed = (
        GossipchatProtocol(config, full_stack=not run.alone),
        run.size,
        run.seed,
    )
    match run.what:
        case "killed" | "vanished":
            death = measure_crash_detection(team, size, seed, run.what)
            return Outcome(inf if death.last is None else death.last, death.wrong)
        case "loss":
            return Outcome(0.0, measure_packet_loss(team, size, seed, 0.4).verdicts)
        case "pause":
            return Outcome(0.0, measure_pauses(team, size, seed, 2.0).called_dead)
        case _:
            cut = 30.0 if run.what == "long" else 2.5 + 8 * ((seed * 0.618) % 1)
            heal = measure_partition_recovery(
                team, size, seed, SHAPES[seed % len(SHAPES)], cut
            )
            return Outcome(heal.all_see, heal.wrong)


def main() -> None:
    """Play, print, write bench/results/rules-SIZE*.{json,md,svg}."""
    parser = asked.parser(__doc__)
    asked.add_sim(parser)
    parser.add_argument("--size", type=asked.count(4), default=16, help="members")
    parser.add_argument("--alone", action="store_true", help="membership without links")
    parser.add_argument(
        "--only", nargs="+", choices=WHAT, default=list(WHAT), help="what is played"
    )
    parser.add_argument(
        "--rules", nargs="+", choices=RULES, default=list(RULES), help="left out"
    )
    asked.add_sweep(parser)
    options = asked.read(parser)
    variants = ["all rules", *options.rules]
    runs = [
        Run(variant, what, options.size, options.first_seed + seed, options.alone)
        for variant in variants
        for what in options.only
        for seed in range(options.seeds)
    ]
    found = sweep.sweep(play, runs, options.workers, options.dask)
    played = list(zip(runs, found, strict=True))
    head = ["median / most, s; wrong verdicts", *(WHAT[what] for what in options.only)]
    rows = [
        [variant, *(_cell(_runs(played, variant, what)) for what in options.only)]
        for variant in variants
    ]
    text = table(head, rows)
    name = f"rules-{options.size}" + ("-alone" if options.alone else "")
    outcomes = [asdict(run) | asdict(outcome) for run, outcome in played]
    write(name, {"outcomes": outcomes}, text)
    bars = {
        words: [
            max(min(60.0, one.took) for one in _runs(played, variant, what))
            for variant in variants
        ]
        for what, words in TIMED.items()
        if what in options.only
    }
    if bars:
        draw_bars(name, "The slowest run, rule by rule", variants, bars, "seconds")
    print(text, end="")


def _runs(
    played: Sequence[tuple[Run, Outcome]], variant: str, what: str
) -> list[Outcome]:
    return [one for run, one in played if (run.variant, run.what) == (variant, what)]


def _cell(runs: Sequence[Outcome]) -> str:
    wrong = sum(one.wrong for one in runs)
    times = [one.took for one in runs]
    if not any(times):
        return str(wrong)
    middle, most = percentile(times, 0.5), max(times)
    return f"{middle:.1f} / {most:.1f}; {wrong}".replace("inf", "never")


if __name__ == "__main__":
    main()
