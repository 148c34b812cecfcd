"""Tests for gossip and its queues: what is sent, to which members and how often."""

from collections import Counter

import pytest

from gossipchat.cluster.membership.core.broadcasts import BroadcastQueue, Broadcasts
from gossipchat.cluster.membership.events import SendPacket
from gossipchat.cluster.wire.memberlist import Alive
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    suspect,
)

NO_PROBES_CONFIG = b.quiet_config(probe_interval=9000.0)


def compound_size(parts: tuple[bytes, ...]) -> int:
    """Return the size of a compound message that holds the given parts."""
    return 2 + sum(2 + len(part) for part in parts)


def take(queue: BroadcastQueue, room: int = 10_000) -> list[bytes]:
    return queue.take(room, max_messages=127, max_transmits=3)


def empty_broadcasts() -> Broadcasts:
    return Harness().membership.state.broadcasts


def test_gossip_timer_runs_only_while_there_are_messages_and_recipients() -> None:
    node = Harness(NO_PROBES_CONFIG).start()
    assert node.advance(10) == []

    node.receive(alive(BOB))
    assert {claim.node for claim in node.advance(1).sent(Alive)} == {ME, BOB}

    assert node.advance(10) == []


def test_gossip_round_sends_a_different_full_packet_to_each_of_three_members() -> None:
    node = Harness(NO_PROBES_CONFIG, budget=1200).start(*b.numbered_names(60))

    packets = node.advance(0.2).of(SendPacket)

    first, second, third = packets
    assert len({first.to, second.to, third.to}) == 3
    assert set(first.parts).isdisjoint(second.parts)
    for packet in packets:
        assert packet.crc
        assert 1100 < compound_size(packet.parts) <= 1200


@pytest.mark.parametrize(
    ("cluster_size", "transmits"), [(2, 4), (9, 4), (10, 8), (100, 12)]
)
def test_alive_message_is_retransmitted_more_often_in_a_larger_cluster(
    cluster_size: int, transmits: int
) -> None:
    node = Harness(NO_PROBES_CONFIG).start(BOB, *b.numbered_names(cluster_size - 2))

    assert node.advance(20).sent(Alive).count(alive(BOB)) == transmits


def test_gossip_goes_to_suspects_but_not_to_dead_or_departed_members() -> None:
    node = Harness(NO_PROBES_CONFIG).start(BOB, EVE, "joe")
    node.receive(dead(EVE, by=BOB), suspect(BOB), dead("joe", by="joe"))

    assert set(node.advance(10).destinations()) == {b.address_of(BOB)}


@pytest.mark.parametrize("cluster_size", [5, 40, 200])
def test_random_choice_of_members_is_uniform_and_respects_the_filter(
    cluster_size: int,
) -> None:
    """Small and large member lists use different sampling methods."""
    members = Harness().start(*b.numbered_names(cluster_size)).membership.state.members

    hits = Counter(
        member for _ in range(300) for member in set(members.choose_alive(3))
    )
    assert hits.total() == 900
    assert max(hits.values()) < 2 * 900 / cluster_size + 8

    chosen = members.choose_alive(5, lambda member: member.name in (ME, "n0", "n2"))
    assert sorted(member.name for member in chosen) == ["n0", "n2"]


def test_gossip_queue_sends_the_least_transmitted_messages_first() -> None:
    """Ties go to the longest message, and then to the newest."""
    queue = BroadcastQueue(limit=100)
    queue.put(b"sent before")
    take(queue)
    for body in (b"old", b"longest", b"new"):
        queue.put(body)

    assert take(queue) == [b"longest", b"new", b"old", b"sent before"]
    # Each message leaves the queue after its third transmission.
    assert [len(take(queue)) for _ in range(3)] == [4, 3, 0]


def test_gossip_queue_skips_messages_that_are_too_long_for_the_rest_of_the_packet() -> (
    None
):
    """Each message also needs two bytes for its length."""
    queue = BroadcastQueue(limit=100)
    for length in (50, 40, 30, 6):
        queue.put(bytes(length))

    assert [len(body) for body in take(queue, room=51)] == [40, 6]


def test_new_message_about_a_member_replaces_the_queued_one() -> None:
    queue = BroadcastQueue(limit=100)
    queue.put(b"a long suspicion", about=BOB)
    take(queue)

    queue.put(b"dead", about=BOB)
    queue.put(b"about eve", about=EVE)

    assert len(queue) == 2
    assert take(queue) == [b"about eve", b"dead"]


def test_full_gossip_queue_drops_the_message_that_was_sent_most_often() -> None:
    queue = BroadcastQueue(limit=2)
    for body in (b"sent twice", b"sent only once"):
        queue.put(body)
        take(queue)

    queue.put(b"new")

    assert len(queue) == 2
    assert take(queue)[0] == b"new"


def test_packet_is_filled_from_the_queues_in_priority_order() -> None:
    """
    The order is alive, suspect and dead messages, then intents, queries and user
    events.
    """
    broadcasts = empty_broadcasts()
    broadcasts.events.put(b"event, the longest")
    broadcasts.queries.put(b"query")
    broadcasts.intents.put(b"intent")
    broadcasts.claims.put(b"c")

    assert broadcasts.fill() == (b"c", b"intent", b"query", b"event, the longest")


@pytest.mark.parametrize(
    ("first_lengths", "queued_lengths", "taken_lengths"),
    [
        ([], [696, 698], [698, 696]),  # 1400 = 2 + (2 + 696) + (2 + 698)
        ([], [696, 699], [699]),
        ([696], [698, 699], [698]),
        ([], [1396, 1397], [1396]),
        ([3], [3] * 300, [3] * 126),  # memberlist up to 0.2.3 misreads over 127 parts.
    ],
)
def test_gossip_packet_is_filled_exactly_up_to_its_size_limit(
    first_lengths: list[int], queued_lengths: list[int], taken_lengths: list[int]
) -> None:
    broadcasts = empty_broadcasts()
    for length in queued_lengths:
        # A message that could never fit in a packet is not queued.
        was_queued = bool(broadcasts.put(broadcasts.events, bytes(length)))
        assert was_queued == (length <= 1396)

    parts = broadcasts.fill(*map(bytes, first_lengths))

    assert [len(part) for part in parts] == first_lengths + taken_lengths


def test_backlog_of_claims_holds_up_no_other_kind_of_gossip() -> None:
    node = Harness(NO_PROBES_CONFIG).start(*b.numbered_names(200))
    broadcasts = node.membership.state.broadcasts
    intent, query, event = (letter * 1000 for letter in (b"i", b"q", b"e"))
    broadcasts.intents.put(intent)
    broadcasts.queries.put(query)
    broadcasts.events.put(event)

    packets = node.advance(0.4).of(SendPacket)

    sent = {part for packet in packets for part in packet.parts}
    assert sent > {intent, query, event}
