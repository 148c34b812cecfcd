"""One author twice: a machine that is cloned in memory, a folder that is copied."""

from collections.abc import Callable
from copy import copy, deepcopy
from pathlib import Path

import pytest

from gossipchat.chat import events as chat
from gossipchat.replication.events import ForkSeen
from gossipchat.types import Reference
from simulator.cluster import SimulatedCluster, SimulatedNode
from simulator.scenarios import LOSSY_NETWORK
from tests.simulation.builders import (
    no_duplicate_deliveries,
    owns_its_name,
    seeds,
    start_cluster,
    stored_texts,
)
from tests.unit.store.builders import open_store


def speak(world: SimulatedCluster, name: str, texts: list[str]) -> None:
    for text in texts:
        world.say(name, text)
        world.run(world.scheduler.rng.choice((0.0, 0.3)))


def clone(
    world: SimulatedCluster,
    trunk: int,
    ours: int,
    theirs: int,
    heard: Callable[[SimulatedNode], None] = lambda by: None,
) -> None:
    """
    n0 says *trunk* lines, is cloned with all its memory, and the two speak on,
    one heard by n1 alone, the other by n2 and n3; *heard* may let these do
    something about it. Then all meet.
    """
    speak(world, "n0", [f"both {number}" for number in range(trunk)])
    assert world.run_until(world.histories_match, 10)
    world.run(1)
    node = world.nodes["n0"]
    disk, twin = deepcopy(node.disk), copy(node.author)
    world.partition(["n0", "n1"], ["n2", "n3"])
    world.run(15)
    speak(world, "n0", [f"ours {number}" for number in range(ours)])
    world.run(5)
    heard(world.nodes["n1"])
    world.run(1)
    world.crash("n0")
    node.disk, node.cloned_author = disk, twin
    world.heal()
    world.partition(["n1"], ["n0", "n2", "n3"])
    world.start("n0")
    world.run(15)
    speak(world, "n0", [f"theirs {number}" for number in range(theirs)])
    world.run(5)
    heard(world.nodes["n2"])
    world.run(1)
    world.heal()
    assert world.run_until(
        lambda: world.histories_match() and world.membership_converged(), 120
    )


@seeds(2)
@pytest.mark.parametrize("lengths", [(0, 25, 25), (3, 4, 19), (2, 5, 3), (1, 330, 300)])
def test_both_branches_are_read_by_all_under_the_same_names(
    seed: int, lengths: tuple[int, int, int]
) -> None:
    """However long each is: the way down to a fork is walked in strides of 256."""
    world = start_cluster(seed, 4)
    clone(world, *lengths)
    parts = zip(("both", "ours", "theirs"), lengths, strict=True)
    said = sorted(f"{what} {n}" for what, count in parts for n in range(count))
    world.say("n0", "alone again")  # in an epoch of its own, and unmarked
    world.run(5)
    for node in world.running_nodes:
        assert stored_texts(node) == ["alone again", *said]
        assert len(dict(node.history())) == 1 + len(said), "each has its own id"
        marked = [line for line in node.disk.messages if line.fork and line.room]
        assert {line.text.split()[0] for line in marked} == {"ours", "theirs"}
        assert len({line.id.feed for line in marked}) == 2
    assert {who for _, who, _ in world.notifications_of(ForkSeen)} == set(world.nodes)

    before = world.nodes["n1"].history()
    for name in world.nodes:  # names are derived from what is on disk alone
        world.crash(name)
        world.run(1)
        world.start(name)
        world.run(1)
    newcomer = world.start("n4", ["n2"])
    assert world.run_until(
        lambda: world.histories_match() and world.membership_converged(), 120
    )
    assert newcomer.history() == before


def react(node: SimulatedNode) -> None:
    """*node* answers the last line it has shown, by the name that has there."""
    line = [line for line in node.delivered if line.kind == "say"][-1]
    told = f"{node.name} to {line.text}".replace(" ", "-")
    target = Reference(line.id, line.hlc)
    node.handle(chat.SayRequest(told, "react", "lobby", node.name, told, target=target))


def reactions(node: SimulatedNode, folder: Path) -> dict[str, list[str]]:
    """What people on *node* would see, by line: its disk as a store would have it."""
    with open_store(folder / f"{node.name}.db") as store:
        for feed in node.disk.feeds():
            store.put(*node.disk.load(feed, 1, 1 << 62, 1 << 30))
        lines = store.reader.history(None, None, None, 1000, False, ["say"])
    return {x.text: [emoji for emoji, _ in x.reactions] for x in lines if x.reactions}


@seeds(2)
def test_what_is_about_a_line_follows_it_to_its_new_name(
    seed: int, tmp_path: Path
) -> None:
    """Each side's reaction stays with its line though both lines had one id."""
    world = start_cluster(seed, 4)
    clone(world, 2, 3, 3, heard=react)
    for node in world.running_nodes:
        assert reactions(node, tmp_path) == {
            "ours 2": ["n1-to-ours-2"],
            "theirs 2": ["n2-to-theirs-2"],
        }
    world.say("n1", "we are four again")
    world.run(5)
    (line,) = [
        line for line in world.nodes["n3"].delivered if line.text.startswith("we ")
    ]
    feed, seq = line.id.feed, line.id.seq
    (run,) = world.nodes["n3"].disk.load(feed, seq, seq, 1 << 20)
    after = run.entries()[seq - run.first].after
    assert after and all(map(world.nodes["n3"].disk.holds, after)), "names of now"


@seeds(2)
def test_what_both_copies_of_a_folder_say_is_read_once_by_all(seed: int) -> None:
    """Each writes under an epoch of its own; when one has ended, all is well again."""
    world = start_cluster(seed, 4)
    world.say("n0", "one and only")
    assert world.run_until(
        lambda: world.histories_match() and bool(stored_texts(world.nodes["n3"])), 5
    )
    world.start_clone("n0", "twin")
    expected = ["one and only"]
    for number in range(5):
        for name in ("n0", "twin", "n1"):
            world.say(name, f"{name} {number}")
            expected = sorted([*expected, f"{name} {number}"])
        world.run(2)
    others = [world.nodes[name] for name in ("n1", "n2", "n3")]
    assert world.run_until(
        lambda: all(stored_texts(node) == expected for node in others), 60
    )
    world.crash("twin")
    assert world.run_until(world.membership_converged, 60)
    assert world.run_until(world.histories_match, 60)
    assert sorted(dict(others[0].history()).values()) == expected
    assert no_duplicate_deliveries(world)


@pytest.mark.parametrize("seed", [3, 9, 11, 13])
def test_when_one_copy_dies_the_other_is_known_in_its_place(seed: int) -> None:
    """Others knew the name where the copy was; the seeds once took 5 to 13 s."""
    world = start_cluster(seed, 5, conditions=LOSSY_NETWORK)
    world.run(3)
    world.start_clone("n2", "twin")
    world.run(10 + seed)
    world.crash("twin")
    world.run(2)
    assert world.membership_converged()
    assert owns_its_name(world.nodes["n2"])
