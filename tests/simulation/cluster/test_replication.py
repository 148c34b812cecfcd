"""How what is said reaches everybody once: trees, late joiners, slow lines, liars."""

from collections.abc import Callable

import pytest

from gossipchat.effects import BackfillRequest, LinkLost
from gossipchat.replication.config import ReplicationConfig
from gossipchat.types import EntryId
from gossipchat.wire.frames import Batches, FeedRanges, Frame, Have
from simulator.cluster import SimulatedCluster
from simulator.network import NetworkConditions
from tests.simulation.builders import (
    delivered_texts,
    duplicate_ratio,
    seeds,
    send_messages,
    start_cluster,
)


def all_have(world: SimulatedCluster, *names: str) -> Callable[[], bool]:
    """Whether all of *names* have all that was said, as a condition to wait for."""

    def holds() -> bool:
        said = {id for node in world.nodes.values() for id in node.sent_ids.values()}
        return all(said <= dict(world.nodes[name].history()).keys() for name in names)

    return holds


@pytest.mark.parametrize("size", [5, 16, 32])
def test_once_trees_have_grown_hardly_anything_comes_twice(size: int) -> None:
    """Below 0.05 duplicates a delivery, all speaking, delays as they come."""
    world = SimulatedCluster(1)
    names = world.start_converged(size)
    world.run(5)
    send_messages(world, names, 3)
    world.run(1)
    for node in world.running_nodes:
        node.counters.clear()
    send_messages(world, names, 100 // size)
    assert world.run_until(all_have(world, *names), 1)
    assert duplicate_ratio(world.running_nodes) < 0.05


@seeds(2)
def test_a_broken_branch_mends_within_the_graft_timer(seed: int) -> None:
    """Whom a run doesn't reach hears of it from others, and asks for it: once."""
    world = start_cluster(
        seed, size=5, conditions=NetworkConditions(latency=0.004, jitter=0.0)
    )
    send_messages(world, ["n0"], 5, interval=0.3)

    def swallow(source: str, target: str, frame: Frame) -> Frame | None:
        lost = (source, target) == ("n0", "n1") and isinstance(frame, Batches)
        return None if lost else frame

    world.links.tamper = swallow
    for limit in (1.5, 0.1):
        world.say("n0", f"within {limit} s")
        world.run(limit)
        assert f"within {limit} s" in delivered_texts(world.nodes["n1"])
        world.run(1)


@pytest.mark.parametrize("size", [5, 12])
@seeds(4)
def test_what_one_neighbour_got_of_a_crashed_author_reaches_all(
    seed: int, size: int
) -> None:
    """Whoever has it passes it on at once; nobody needs to ask the author."""
    world = start_cluster(seed, size)
    world.run(3)
    author, *others = world.running_nodes
    links = author.running_peer.replication.links()
    lucky = next(node for node in others if node.key in links)
    world.partition(["n0"], [node.hostname for node in others if node is not lucky])
    world.say("n0", "my last words")
    assert world.run_until(lambda: bool(lucky.history()), 1)
    world.crash("n0")
    assert world.run_until(all_have(world, *(node.hostname for node in others)), 1)


@seeds(2)
def test_a_late_joiner_gets_the_history_about_once(seed: int) -> None:
    """It pulls each range from one link; its neighbours don't push what is past."""
    small = ReplicationConfig(cache_bytes=20_000, max_wanted_bytes=40_000)
    world = start_cluster(seed, size=4, replication_config=small if seed % 2 else None)
    send_messages(world, world.nodes, 60, interval=0.002)
    world.run(3)
    joiner = world.start("joiner", ["n0"])
    assert world.run_until(all_have(world, "joiner"), 10)
    assert duplicate_ratio([joiner]) < 0.1


@seeds(2)
def test_a_page_that_somebody_waits_for_comes_before_the_rest(seed: int) -> None:
    """Below what is read, over a slow line."""
    config = ReplicationConfig(flush_bytes=8192, newest_first=32)
    world = start_cluster(seed, size=2, replication_config=config)
    send_messages(world, ["n0", "n1"], 400, interval=0.002, length=150)
    world.run(3)
    world.links.bandwidth_limits["joiner"] = 30_000
    joiner = world.start("joiner", ["n0"])
    world.run(3)
    logs = joiner.running_peer.replication
    holes = logs.gaps()
    assert len(holes) == 2, "the newest is here, and some of the beginning"
    joiner.handle(BackfillRequest(tuple(holes)))
    wanted = [
        EntryId(*hole.feed, seq)
        for hole in holes
        for seq in range(hole.last - 31, hole.last + 1)
    ]
    assert not any(map(logs.holds, wanted))
    world.run(2)
    assert all(map(logs.holds, wanted))
    assert logs.gaps(), "more is still to come"
    assert world.run_until(all_have(world, "joiner"), 120)


@seeds(2)
def test_a_slow_line_delays_nobody_else(seed: int) -> None:
    """Its owner has all in the end."""
    world = start_cluster(seed, size=5)
    world.links.bandwidth_limits["n4"] = 20_000
    send_messages(world, ["n1"], 300, interval=0.01, length=2000)
    assert world.run_until(all_have(world, "n0", "n1", "n2", "n3"), 0.5)
    assert not all_have(world, "n4")()
    world.run(60)
    assert all_have(world, "n4")()


@seeds(2)
def test_a_flood_slows_its_author_alone(seed: int) -> None:
    """Two authors behind one slow line: the quiet one is heard within a batch or so."""
    rate = 100_000
    world = start_cluster(seed, size=4)
    world.partition(["n0", "n1"], ["n3"])
    world.run(15)
    world.links.bandwidth_limits["n3"] = rate
    began, far = world.scheduler.now, world.nodes["n3"].running_peer
    for number in range(250):
        world.say("n0", "x" * 4000, request_id=object())
        if number % 10 == 0:
            world.say("n1", f"line {number}")
        world.run(0.02)
    quiet = list(world.nodes["n1"].sent_ids.values())
    world.run(3 * ReplicationConfig().flush_bytes / rate)
    assert all(map(far.replication.holds, quiet))
    assert not all_have(world, "n3")()
    assert world.run_until(all_have(world, "n3"), 15)
    assert world.scheduler.now - began > 250 * 4000 / rate


@seeds(4)
def test_a_lying_neighbour_only_delays(seed: int) -> None:
    """What it claims and does not send is asked of another after a while."""
    world = start_cluster(seed, size=3)
    send_messages(world, world.nodes, 15)
    world.run(2)
    feeds = world.nodes["n0"].disk.feeds().values()
    claims = tuple(
        FeedRanges.of(feed.id, ((1, feed.segments[-1].last),)) for feed in feeds
    )

    def lie(source: str, target: str, frame: Frame) -> Frame | None:
        if "liar" in (source, target) and isinstance(frame, Batches):
            return None
        told = source == "liar" and isinstance(frame, Have)
        return Have(claims) if told else frame

    world.links.tamper = lie
    world.start("liar", ["n0"])
    world.run(2)
    world.partition(["joiner"], ["n0", "n1", "n2"])
    joiner = world.start("joiner", ["liar"])
    world.run(3)
    assert joiner.running_peer.replication.links() == (world.nodes["liar"].key,)
    assert sum(joiner.running_peer.replication.behind().values()) >= 45
    world.heal()
    assert world.run_until(all_have(world, "joiner"), 20)


@seeds(4)
def test_corrupted_runs_end_the_link_and_nothing_else(seed: int) -> None:
    """A run whose seal fails is not kept; the link is made anew, all arrives."""
    world = start_cluster(seed, size=5)
    world.run(3)
    spoilt: list[bytes] = []

    def spoil(source: str, target: str, frame: Frame) -> Frame:
        wanted = (source, target) == ("n0", "n1") and not spoilt
        if not wanted or not isinstance(frame, Batches):
            return frame
        bad = bytearray(frame.batches[0])
        bad[world.scheduler.rng.randrange(len(bad))] ^= 1
        spoilt.append(bytes(bad))
        return Batches((bytes(bad), *frame.batches[1:]))

    world.links.tamper = spoil
    send_messages(world, ["n0", "n3"], 10)
    world.run(20)
    assert spoilt
    assert all_have(world, *world.nodes)()
    sender, victim = world.nodes["n0"], world.nodes["n1"]
    told = [(name, what) for _, name, what in world.notifications]
    assert ("n1", LinkLost(sender.key, "bad run")) in told
    assert ("n0", LinkLost(victim.key, "bad run")) in told
    assert sender.key in victim.running_peer.replication.links()


@seeds(3)
def test_a_one_way_firewall_keeps_nobody_apart(seed: int) -> None:
    """The successor that can't be dialled is asked, through a third, to dial back."""
    world = SimulatedCluster(seed)
    world.start("n0")
    world.run(0.1)
    for number in range(1, 12):
        world.start(f"n{number}", ["n0"])
    ring = sorted(world.nodes.values(), key=lambda node: node.key)
    walled = list(zip(ring, [*ring[1:], ring[0]], strict=True))[::2]
    for source, target in walled:
        world.network.add_stateful_firewall(source.hostname, target.hostname)
    assert world.run_until(world.membership_converged, 30)
    world.run(30)
    assert all(
        other.key in one.running_peer.replication.links() for one, other in walled
    )


@seeds(2)
def test_what_links_have_lost_is_found_out_by_digests(seed: int) -> None:
    """Few links, and those between two parts carry nothing that is said meanwhile."""
    sparse = ReplicationConfig(full_mesh_size=1, min_links=1)
    world = start_cluster(seed, replication_config=sparse)
    world.run(5)
    here = {"n0", "n1", "n2", "n3"}

    def part(source: str, target: str, frame: Frame) -> Frame | None:
        across = (source in here) != (target in here)
        return None if across and isinstance(frame, Batches | Have) else frame

    world.links.tamper = part
    world.say("n1", "heard by half")
    world.run(1)
    assert not world.histories_match()
    world.links.tamper = None
    assert world.run_until(world.histories_match, 90)
