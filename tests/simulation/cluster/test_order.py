"""Test message delivery and ordering with unreliable networks and wrong clocks."""

from functools import partial
from itertools import pairwise
from operator import attrgetter

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core import events as chat
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.config import ReplicationConfig
from testbed.simulator.cluster import EPOCH_MS, SimulatedNode
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    DEAD,
    all_delivered,
    delivered_texts,
    members_reported_as,
    no_duplicate_deliveries,
    seeds,
    send_messages,
    start_cluster,
)

REORDERING = NetworkConditions(latency=0.05, jitter=0.25, loss=0.05, duplication=0.1)

HOUR_MS = 3600 * 1000


def has_delivered(node: SimulatedNode, text: str) -> bool:
    return text in delivered_texts(node)


@pytest.mark.full
@pytest.mark.promise("replies")
@seeds(2)
def test_reply_is_delivered_after_its_parent_or_flagged_as_missing_context(
    seed: int,
) -> None:
    """Random nodes extend a chain of replies while high jitter reorders delivery."""
    cluster = start_cluster(seed, size=7, timeout=60, conditions=REORDERING)
    rng = cluster.scheduler.rng
    thread = [f"message {number}" for number in range(25)]

    cluster.say("n0", thread[0])
    for parent, reply in pairwise(thread):
        sender = rng.choice(cluster.running_nodes)
        assert cluster.run_until(partial(has_delivered, sender, parent), timeout=30)
        (shown,) = (each for each in sender.delivered if each.text == parent)
        body = Say(text=reply, reply_to=Reference(shown.id, shown.order_key))
        sender.send(shown.conversation, body, request_id=reply)
        cluster.run(rng.uniform(0, 0.05))
    assert cluster.run_until(lambda: all_delivered(cluster, len(thread)), timeout=60)

    for node in cluster.running_nodes:
        flagged = {message.text for message in node.delivered if message.gap}
        texts = delivered_texts(node)
        for parent, reply in pairwise(thread):
            if reply not in flagged:
                assert texts.index(parent) < texts.index(reply)


@pytest.mark.full
@pytest.mark.promise("replies")
@pytest.mark.parametrize("restarts", [False, True])
def test_backfill_delivers_every_reply_after_its_parent(restarts: bool) -> None:
    """
    Two nodes extend a thread, replying to each other and to themselves. A new node
    then fetches the newest replies first, over a link so slow that their parents arrive
    long after the usual wait for a parent.
    """
    config = ReplicationConfig(flush_bytes=2048, page_entries=4)
    cluster = start_cluster(1, size=2, replication_config=config)
    thread = [f"message {number}".ljust(900, ".") for number in range(40)]
    cluster.say("n0", thread[0])
    for number, (parent_text, text) in enumerate(pairwise(thread)):
        sender = cluster.running_nodes[number // 2 % 2]
        assert cluster.run_until(partial(has_delivered, sender, parent_text), timeout=9)
        parent = sender.delivered[-1]
        reply = Say(text=text, reply_to=Reference(parent.id, parent.order_key))
        sender.send(parent.conversation, reply, request_id=text)
    cluster.run(15)

    cluster.links.bandwidth_limits["joiner"] = 4000
    joiner = cluster.start("joiner", seeds=["n0"])
    assert cluster.run_until(lambda: bool(joiner.disk.held_replies), timeout=60)
    if restarts:
        cluster.crash("joiner")
        cluster.start("joiner", seeds=["n0"])
    assert cluster.run_until(partial(has_delivered, joiner, thread[-1]), timeout=120)

    assert [message.text for message in joiner.disk.messages] == thread


@pytest.mark.full
@pytest.mark.promise("clocks")
@pytest.mark.parametrize("error_hours", [-48, 50 * 365 * 24])
def test_conversation_keeps_its_order_while_most_clocks_are_wrong_and_afterward(
    error_hours: int,
) -> None:
    """Each speaker has just restarted. Only the clock of n0 is right at first."""
    cluster = start_cluster(3, size=3)
    texts: list[str] = []
    for offset_ms in (error_hours * HOUR_MS, 0):
        for node in cluster.running_nodes[1:]:
            node.clock_offset_ms = offset_ms
        for name in ("n0", "n1", "n2", "n0"):
            cluster.crash(name)
            cluster.start(name)
            cluster.run(5)
            texts.append(f"message {len(texts)}")
            cluster.say(name, texts[-1])
            cluster.run(2)

    for node in cluster.running_nodes:
        assert sorted(node.disk.messages, key=attrgetter("position")) == (
            node.disk.messages
        )
        assert [message.text for message in node.disk.messages] == texts
    shown = cluster.nodes["n0"].disk.messages
    assert all(0 < message.wall_ms - EPOCH_MS < HOUR_MS for message in shown)
    flagged = [message.text for message in shown if message.claimed_ms]
    assert flagged == ["message 1", "message 2"]


def test_entry_of_an_unknown_kind_is_stored_and_forwarded_but_not_shown() -> None:
    """Nodes must replicate entries from newer versions, even to late joiners."""
    cluster = start_cluster(2, size=3)
    author = Author(Ed25519PrivateKey.from_private_bytes(bytes(32)), 7)
    entry = Entry(order_key=1 << 16, wall_ms=1, kind="poll", body=b"\xc1 not msgpack")
    batch = author.compose([entry])
    stored = chat.StoredBatch(batch, messages=())

    def all_nodes_have_entry() -> bool:
        entry_id = EntryId(*batch.feed, 1)
        return all(node.disk.holds(entry_id) for node in cluster.running_nodes)

    cluster.crash("n0")
    write = chat.Persist(number=1, batches=(stored,), is_local=False, arrived_ms=0)
    cluster.nodes["n0"].disk.commit(write)
    cluster.start("n0", seeds=["n1"])
    assert cluster.run_until(all_nodes_have_entry, timeout=60)

    cluster.crash("n0")
    cluster.crash("n1")
    cluster.start("n3", seeds=["n2"])
    assert cluster.run_until(all_nodes_have_entry, timeout=60)
    assert all(delivered_texts(node) == [] for node in cluster.nodes.values())


@pytest.mark.full
@pytest.mark.promise("detection")
@seeds(2)
def test_packet_loss_and_reordering_cause_no_lost_messages_or_false_positives(
    seed: int,
) -> None:
    unreliable = NetworkConditions(latency=0.01, jitter=0.02, loss=0.1, duplication=0.1)
    cluster = start_cluster(seed, timeout=60, conditions=unreliable)

    send_messages(cluster, cluster.nodes, 4, interval=1)

    assert cluster.run_until(cluster.histories_match, timeout=10)
    assert len(cluster.nodes["n0"].history()) == 32
    assert not members_reported_as(cluster, DEAD)
    assert no_duplicate_deliveries(cluster)
