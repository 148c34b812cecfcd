"""
How what is said reaches everybody once: trees, late joiners, slow lines, liars.

``GOSSIPCHAT_SEED=17 pytest …`` replays one seed.
"""

from collections.abc import Callable, Hashable, Iterable

import pytest

from gossipchat.effects import LinkLost
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import HolesWanted
from gossipchat.types import EntryId
from gossipchat.wire.frames import Frame, Have, Holding, Runs
from tests.sim.network import Weather
from tests.sim.world import Node, World
from tests.simulated.builders import cluster
from tests.simulated.seeds import seeds


def talk(
    world: World, names: Iterable[str], lines: int, pause: float = 0.02, length: int = 0
) -> None:
    """Each of *names* says so many lines, in turns, of *length* characters at least."""
    names = list(names)
    for number in range(lines):
        for name in names:
            text = f"{number} of {name}".ljust(length, ".")
            world.say(name, text, ask=object())
            world.run(pause)


def all_have(world: World, *names: str) -> Callable[[], bool]:
    """Whether all of *names* have all that was said, as a condition to wait for."""

    def holds() -> bool:
        said = {id for node in world.nodes.values() for id in node.answers.values()}
        return all(
            {id for id, _ in world.nodes[name].history()} >= said for name in names
        )

    return holds


def duplicates(nodes: Iterable[Node]) -> float:
    """Runs that came and were known, for each one that was not."""
    counts = [node.counts for node in nodes]
    taken = sum(count["runs.taken"] for count in counts)
    return sum(count["runs.duplicate"] for count in counts) / taken


@pytest.mark.parametrize("size", [5, 16, 32])
def test_once_trees_have_grown_hardly_anything_comes_twice(size: int) -> None:
    """Below 0.05 duplicates a delivery, all speaking, delays as they come."""
    world = World(1)
    names = world.start_settled(size)
    world.run(5)
    talk(world, names, 3)
    world.run(1)
    for node in world.living:
        node.counts.clear()
    talk(world, names, 100 // size)
    assert world.wait(all_have(world, *names), 1)
    assert duplicates(world.living) < 0.05


@pytest.mark.parametrize("seed", seeds(2))
def test_a_broken_branch_mends_within_the_graft_timer(seed: int) -> None:
    """Whom a run doesn't reach hears of it from others, and asks for it: once."""
    world = cluster(seed, size=5, weather=Weather(latency=0.004, jitter=0.0))
    talk(world, ["n0"], 5, pause=0.3)

    def swallow(source: Hashable, target: Hashable, frame: Frame) -> Frame | None:
        lost = (source, target) == ("n0", "n1") and isinstance(frame, Runs)
        return None if lost else frame

    world.cables.tamper = swallow
    for limit in (1.5, 0.1):
        world.say("n0", f"within {limit} s")
        assert world.wait(lambda: len(world.nodes["n0"].answers) > 5, 1)
        assert world.wait(all_have(world, "n1"), limit)
        world.run(1)


@pytest.mark.parametrize("size", [5, 12])
@pytest.mark.parametrize("seed", seeds(4))
def test_what_one_neighbour_got_of_a_crashed_author_reaches_all(
    seed: int, size: int
) -> None:
    """Whoever has it passes it on at once; nobody needs to ask the author."""
    world = cluster(seed, size)
    world.run(3)
    author, *others = world.living
    assert author.peer is not None
    links = author.peer.replication.links()
    lucky = next(node for node in others if node.key in links)
    world.cut(["n0"], [node.place for node in others if node is not lucky])
    world.say("n0", "my last words")
    assert world.wait(lambda: bool(lucky.history()), 1)
    world.crash("n0")
    assert world.wait(all_have(world, *(node.place for node in others)), 1)


@pytest.mark.parametrize("seed", seeds(2))
def test_a_late_joiner_gets_the_history_about_once(seed: int) -> None:
    """It pulls each range from one link; its neighbours don't push what is past."""
    small = ReplicationConfig(cache_bytes=20_000, max_wanted_bytes=40_000)
    world = cluster(seed, size=4, replication_config=small if seed % 2 else None)
    talk(world, list(world.nodes), 60, pause=0.002)
    world.run(3)
    joiner = world.start("joiner", ["n0"])
    assert world.wait(all_have(world, "joiner"), 10)
    assert duplicates([joiner]) < 0.1


@pytest.mark.parametrize("seed", seeds(2))
def test_a_page_that_somebody_waits_for_comes_before_the_rest(seed: int) -> None:
    """Below what is read, over a slow line."""
    config = ReplicationConfig(batch_bytes=8192, newest_first=32)
    world = cluster(seed, size=2, replication_config=config)
    talk(world, ["n0", "n1"], 400, pause=0.002, length=150)
    world.run(3)
    world.cables.slow["joiner"] = 30_000
    joiner = world.start("joiner", ["n0"])
    world.run(3)
    assert joiner.peer is not None
    logs = joiner.peer.replication
    holes = logs.holes()
    assert len(holes) == 2, "the newest is here, and some of the beginning"
    joiner.feed(HolesWanted(tuple(holes)))
    wanted = [
        EntryId(*hole.feed, seq)
        for hole in holes
        for seq in range(hole.last - 31, hole.last + 1)
    ]
    assert not any(map(logs.holds, wanted))
    world.run(2)
    assert all(map(logs.holds, wanted))
    assert logs.holes(), "more is still to come"
    assert world.wait(all_have(world, "joiner"), 120)


@pytest.mark.parametrize("seed", seeds(2))
def test_a_slow_line_delays_nobody_else(seed: int) -> None:
    """Its owner has all in the end."""
    world = cluster(seed, size=5)
    world.cables.slow["n4"] = 20_000
    for _ in range(300):
        world.say("n1", "x" * 2000, ask=object())
        world.run(0.01)
    assert world.wait(all_have(world, "n0", "n1", "n2", "n3"), 0.5)
    assert not all_have(world, "n4")()
    world.run(60)
    assert all_have(world, "n4")()


@pytest.mark.parametrize("seed", seeds(2))
def test_a_flood_slows_its_author_alone(seed: int) -> None:
    """Two authors behind one slow line: the quiet one is heard within a batch or so."""
    rate = 100_000
    world = cluster(seed, size=4)
    world.cut(["n0", "n1"], ["n3"])
    world.run(15)
    world.cables.slow["n3"] = rate
    began, far = world.heap.now, world.nodes["n3"].peer
    for number in range(250):
        world.say("n0", "x" * 4000, ask=object())
        if number % 10 == 0:
            world.say("n1", f"line {number}")
        world.run(0.02)
    assert far is not None
    quiet = list(world.nodes["n1"].answers.values())
    world.run(3 * ReplicationConfig().batch_bytes / rate)
    assert all(map(far.replication.holds, quiet))
    assert not all_have(world, "n3")()
    assert world.wait(all_have(world, "n3"), 15)
    assert world.heap.now - began > 250 * 4000 / rate


@pytest.mark.parametrize("seed", seeds(4))
def test_a_lying_neighbour_only_delays(seed: int) -> None:
    """What it claims and does not send is asked of another after a while."""
    world = cluster(seed, size=3)
    talk(world, list(world.nodes), 15)
    world.run(2)
    feeds = world.nodes["n0"].disk.feeds().values()
    claims = tuple(
        Holding.of(feed.id, ((1, feed.segments[-1].last),)) for feed in feeds
    )

    def lie(source: Hashable, target: Hashable, frame: Frame) -> Frame | None:
        if "liar" in (source, target) and isinstance(frame, Runs):
            return None
        told = source == "liar" and isinstance(frame, Have)
        return Have(claims) if told else frame

    world.cables.tamper = lie
    world.start("liar", ["n0"])
    world.run(2)
    world.cut(["joiner"], ["n0", "n1", "n2"])
    joiner = world.start("joiner", ["liar"])
    world.run(3)
    assert joiner.peer is not None
    assert joiner.peer.replication.links() == (world.nodes["liar"].key,)
    assert sum(joiner.peer.replication.behind().values()) >= 45
    world.heal()
    assert world.wait(all_have(world, "joiner"), 20)


@pytest.mark.parametrize("seed", seeds(4))
def test_corrupted_runs_end_the_link_and_nothing_else(seed: int) -> None:
    """A run whose seal fails is not kept; the link is made anew, all arrives."""
    world = cluster(seed, size=5)
    world.run(3)
    spoilt: list[bytes] = []

    def spoil(source: Hashable, target: Hashable, frame: Frame) -> Frame:
        wanted = (source, target) == ("n0", "n1") and not spoilt
        if not wanted or not isinstance(frame, Runs):
            return frame
        bad = bytearray(frame.runs[0])
        bad[world.heap.chance.randrange(len(bad))] ^= 1
        spoilt.append(bytes(bad))
        return Runs((bytes(bad), *frame.runs[1:]))

    world.cables.tamper = spoil
    talk(world, ["n0", "n3"], 10)
    world.run(20)
    assert spoilt
    assert all_have(world, *world.nodes)()
    sender, victim = world.nodes["n0"], world.nodes["n1"]
    told = [(name, what) for _, name, what in world.happenings]
    assert ("n1", LinkLost(sender.key, "bad run")) in told
    assert ("n0", LinkLost(victim.key, "bad run")) in told
    assert victim.peer is not None
    assert sender.key in victim.peer.replication.links()
