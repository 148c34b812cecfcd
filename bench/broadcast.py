"""
How fast, and at what price, a message gets to everybody.

Whole peers in virtual time, as they ship and with every link eager (flooding). One
author speaks until its tree has grown; then a share of the members is killed at once,
and it says 40 lines more, ten a second. The network: 2 ± 1 ms one way, and a share of
all packets lost, which streams repeat after 0.2 s. Measured over the survivors:

    p50, p99     virtual seconds until a line that was said is shown elsewhere
    last         the same until the last one shows it, p50
    copies       runs that came and were known, for each that was new
    there        the share of deliveries that came within 30 s

    python bench/broadcast.py --sizes 16,32 --seeds 3

With --real the same is asked of processes on machines of their own, alone or beside
Serf's user events. Where there can be none (or with --loopback) they are in one network
on loopback: without loss.

    sudo python bench/broadcast.py --real --sizes 16 --seeds 2 --with serf
"""

import argparse
from collections.abc import Hashable, Sequence
from dataclasses import asdict, dataclass

from lab import asked, real_broadcast, sweep
from lab.chances import percentile
from lab.paper import table, write
from lab.pictures import draw_curves
from lab.real_broadcast import Task

from gossipchat.chat.events import Deliver
from gossipchat.peer import Effect
from gossipchat.wire.frames import Frame, Prune
from simulator.cluster import SimulatedCluster, SimulatedNode
from simulator.experiments import LAB_NETWORK
from simulator.network import NetworkConditions

OURS, FLOODING = KINDS = ("gossipchat", "gossipchat, all links eager")
LINES, PAUSE, PATIENCE = 40, 0.1, 30.0


@dataclass(frozen=True)
class Spread:
    """One run."""

    delays: list[float]
    """Of each delivery, seconds."""
    lasts: list[float]
    """Of each line, until its last delivery."""
    copies: float
    there: float


def play(task: Task) -> Spread:
    """One run."""
    weather = NetworkConditions.uniform(
        LAB_NETWORK.latency, LAB_NETWORK.spread, task.loss
    )
    world = SimulatedCluster(task.seed, weather)
    if task.kind == FLOODING:
        world.links.tamper = _no_prunes
    author, *others = world.start_converged(task.size)
    world.run(5)  # links grow
    for number in range(10):
        world.say(author, f"so that a tree grows: {number}")
        world.run(0.3)
    for victim in world.scheduler.rng.sample(others, round(task.crashed * len(others))):
        world.crash(victim)
        others.remove(victim)
    said, delays = dict[str, float](), dict[str, list[float]]()

    def listen(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, Deliver) and node.name != author:
            for text in (line.text for line in effect.messages if line.text in said):
                delays[text].append(world.scheduler.now - said[text])

    world.on_effect = listen
    nodes = [world.nodes[name] for name in others]
    for node in nodes:
        node.counters.clear()
    for number in range(LINES):
        text = f"line {number}"
        said[text], delays[text] = world.scheduler.now, []
        world.say(author, text)
        world.run(PAUSE)
    world.run(PATIENCE)
    taken, known = (
        sum(node.counters[what] for node in nodes)
        for what in ("batches.accepted", "batches.duplicate")
    )
    every = [delay for some in delays.values() for delay in some]
    lasts = [max(some, default=PATIENCE) for some in delays.values()]
    return Spread(every, lasts, known / taken, len(every) / (len(others) * LINES))


def _no_prunes(source: Hashable, target: Hashable, frame: Frame) -> Frame | None:
    return None if isinstance(frame, Prune) else frame


def main() -> None:
    """Run, print, write bench/results/broadcast.*."""
    options = _options()
    losses = [one / 100 for one in options.losses]
    shares = [one / 100 for one in options.crashed]
    weathers = [(loss, 0.0) for loss in losses] + [
        (0.0, share) for share in shares if share
    ]
    sizes = options.sizes
    if options.real:
        how = (options.seeds, options.beside, asked.distance(options))
        real_broadcast.play_all(sizes, weathers, *how)
        return
    tasks = [
        Task(kind, size, loss, share, options.first_seed + number)
        for size in sizes
        for loss, share in weathers
        for kind in KINDS
        for number in range(options.seeds)
    ]
    found = sweep.sweep(play, tasks, options.workers, options.dask)
    played = list(zip(tasks, found, strict=True))
    rows, outcomes = [], []
    curves: dict[str, list[tuple[float, float]]] = {}
    for key, runs in _grouped(played).items():
        kind, size, loss, share = key
        row = _figures(runs)
        rows.append([f"{kind}, n = {size}, {runs[0][0].weather}", *row])
        outcomes += [asdict(task) | _brief(one) for task, one in runs]
        if not loss:
            last = percentile([at for _, one in runs for at in one.lasts], 0.5)
            curve = curves.setdefault(f"{kind}, n = {size}", [])
            curve.append((100 * share, 1000 * last))
    head = ["", "p50, ms", "p99, ms", "last, ms", "copies", "there"]
    text = table(head, rows)
    write("broadcast", {"outcomes": outcomes}, text)
    draw_curves(
        "broadcast",
        "Until the last survivor has a message",
        curves,
        "% killed at once, just before",
        "ms, median",
    )
    print(text, end="")


Played = Sequence[tuple[Task, Spread]]
Key = tuple[str, int, float, float]


def _grouped(played: Played) -> dict[Key, list[tuple[Task, Spread]]]:
    groups: dict[Key, list[tuple[Task, Spread]]] = {}
    for task, spread in played:
        key = task.kind, task.size, task.loss, task.crashed
        groups.setdefault(key, []).append((task, spread))
    return groups


def _figures(runs: Played) -> list[str]:
    delays = [delay for _, one in runs for delay in one.delays]
    lasts = [last for _, one in runs for last in one.lasts]
    copies = sum(one.copies for _, one in runs) / len(runs)
    there = sum(one.there for _, one in runs) / len(runs)
    each = [f"{1000 * percentile(delays, share):.1f}" for share in (0.5, 0.99)]
    last = f"{1000 * percentile(lasts, 0.5):.1f}"
    return [*each, last, f"{copies:.2f}", f"{100 * there:.5g} %"]


def _brief(one: Spread) -> dict[str, float]:
    return {
        "p50": percentile(one.delays, 0.5),
        "p99": percentile(one.delays, 0.99),
        "last": percentile(one.lasts, 0.5),
        "copies": one.copies,
        "there": one.there,
    }


def _options() -> argparse.Namespace:
    parser = asked.parser(__doc__)
    asked.add_sim(parser, otherwise=True)
    real_broadcast.add_options(parser)
    sizes = asked.several(asked.count(2))
    shares = asked.several(asked.amount(0, 90))
    parser.add_argument(
        "--sizes", type=sizes, default="16,32", help="members, comma separated"
    )
    parser.add_argument(
        "--losses", type=shares, default="0,1,5", help="per cent of packets"
    )
    parser.add_argument(
        "--crashed", type=shares, default="0,25,50", help="per cent of members"
    )
    asked.add_sweep(parser, seeds=3)
    return asked.read(parser)


if __name__ == "__main__":
    main()
