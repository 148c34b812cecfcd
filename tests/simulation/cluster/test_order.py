"""
What people read comes in an order that makes sense, on every node, whatever the
network and the clocks do.
"""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.chat import events as chat
from gossipchat.chat.incoming import decode_message
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.types import EntryId
from simulator.cluster import EPOCH_MS
from simulator.network import NetworkConditions
from tests.simulation.builders import (
    DEAD,
    delivered_texts,
    members_reported_as,
    no_duplicate_deliveries,
    seeds,
    send_messages,
    start_cluster,
)

REORDERING = NetworkConditions(latency=0.05, jitter=0.25, loss=0.05, duplication=0.1)


@seeds(2)
def test_an_answer_is_never_shown_before_its_question(seed: int) -> None:
    """Each line answers the one before it, from another node; links race."""
    world = start_cluster(seed, 7, timeout=60, conditions=REORDERING)
    names, chance = list(world.nodes), world.scheduler.rng
    thread = ["line 0"]
    world.say("n0", thread[0])
    while len(thread) < 25:
        name = chance.choice(names)
        node = world.nodes[name]
        assert world.run_until(lambda: thread[-1] in delivered_texts(node), 30)  # noqa: B023
        thread.append(f"line {len(thread)}")
        world.say(name, thread[-1])
        world.run(chance.uniform(0, 0.05))
    assert world.run_until(
        lambda: all(len(delivered_texts(n)) == 25 for n in world.running_nodes), 60
    )
    for node in world.running_nodes:
        marked = {line.text for line in node.delivered if line.gap}
        texts = delivered_texts(node)
        for number, line in enumerate(thread[1:], 1):
            if line not in marked:
                assert thread[number - 1] in texts[: texts.index(line)]


def test_what_is_dated_two_days_ahead_is_shown_when_its_time_has_come() -> None:
    """On all nodes, a restart in between; nobody's clock follows it."""
    world = start_cluster(3, 3)
    world.nodes["n0"].clock_offset_ms = 24 * 3600 * 1000 + 90_000
    world.say("n0", "from tomorrow")
    world.run(5)
    assert [delivered_texts(world.nodes[name]) for name in ("n1", "n2")] == [[], []]
    world.say("n1", "today")
    world.crash("n2")
    world.run(1)
    world.start("n2")
    assert world.run_until(lambda: delivered_texts(world.nodes["n2"]) == ["today"], 60)
    (today,) = [line for line in world.nodes["n1"].delivered if line.text == "today"]
    assert today.wall_ms < EPOCH_MS + 60_000
    for node in world.nodes.values():
        node.clock_offset_ms += 3600 * 1000
    world.run(200)
    for name in ("n1", "n2"):
        assert delivered_texts(world.nodes[name]) == ["today", "from tomorrow"]


def test_what_a_newer_program_says_is_kept_and_passed_on() -> None:
    """By nodes that don't know its kind, to one that starts later; it shows nothing."""
    world = start_cluster(2, 3)
    names = list(world.nodes)
    newer = Author(Ed25519PrivateKey.from_private_bytes(bytes(32)), 7)
    run = newer.compose([Entry(1 << 16, 1, (), "poll", b"\xc1 no map at all")])
    row = decode_message(run.feed, 1, run.entries()[0], None)
    batch = chat.Persist(1, (chat.StoredBatch(run, (row,)),), False, 0)
    world.crash("n0")
    world.nodes["n0"].disk.commit(batch)
    world.start("n0", ["n1"])

    def all_hold_it() -> bool:
        return all(
            node.disk.holds(EntryId(*run.feed, 1)) for node in world.running_nodes
        )

    assert world.run_until(all_hold_it, 60)
    world.crash("n0")
    world.crash("n1")
    world.start("n3", ["n2"])
    assert world.run_until(all_hold_it, 60)
    assert all(delivered_texts(world.nodes[name]) == [] for name in (*names, "n3"))


@seeds(2)
def test_a_bad_network_loses_nothing_and_buries_nobody(seed: int) -> None:
    """10 % of packets lost, 10 % doubled, all overtaking each other."""
    bad = NetworkConditions(latency=0.01, jitter=0.02, loss=0.1, duplication=0.1)
    world = start_cluster(seed, timeout=60, conditions=bad)
    send_messages(world, world.nodes, 4, interval=1)
    assert world.run_until(world.histories_match, 10)
    assert len(world.nodes["n0"].history()) == 32
    assert not members_reported_as(world, DEAD)
    assert no_duplicate_deliveries(world)
