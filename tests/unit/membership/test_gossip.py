"""Gossip: what is told to whom, how often, and in how many bytes."""

from collections import Counter

import pytest

from gossipchat.membership.broadcasts import BroadcastQueue, Broadcasts
from gossipchat.membership.events import SendPacket
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Alive
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect

NO_PROBES = b.quiet(probe_interval=9000.0)


def test_a_node_ticks_only_while_it_has_news_and_a_listener() -> None:
    node = Driven(NO_PROBES).start()
    assert node.advance(10) == []
    node.hear(alive())
    assert {claim.node for claim in node.advance(1).sent(Alive)} == {ME, BOB}
    assert node.advance(10) == []


def test_each_tick_tells_three_members_what_was_told_least() -> None:
    node = Driven(NO_PROBES, budget=1200).start(*b.crowd(60))
    one, two, three = packets = node.advance(0.2).of(SendPacket)
    assert len({one.to, two.to, three.to}) == 3 and not {*one.parts} & {*two.parts}
    assert all(each.crc and 1100 < cost(each.parts) <= 1200 for each in packets)


@pytest.mark.parametrize(("size", "quota"), [(2, 4), (9, 4), (10, 8), (100, 12)])
def test_a_claim_is_sent_more_often_in_a_larger_cluster(size: int, quota: int) -> None:
    node = Driven(NO_PROBES).start(BOB, *b.crowd(size - 2))
    assert node.advance(20).sent(Alive).count(alive()) == quota


def test_suspects_and_the_lately_dead_get_gossip_too_but_not_who_has_left() -> None:
    node = Driven(NO_PROBES).start(BOB, EVE, "joe")
    node.hear(suspect(BOB), dead(EVE, by=BOB), dead("joe", by="joe"))
    for names in ([BOB, EVE], [BOB]):
        told = {to for to, _ in node.advance(31).sent_to()}
        assert told == {*map(b.address_of, names)}
        node.hear(suspect(BOB, 2))


@pytest.mark.parametrize("size", [5, 40, 200])
def test_a_choice_of_members_is_fair_and_takes_only_who_fits(size: int) -> None:
    """Small lists are looked through, large ones drawn from."""
    members = Driven().start(*b.crowd(size)).membership.state.members
    hits = Counter(one for _ in range(300) for one in set(members.choose_alive(3)))
    assert hits.total() == 900 and max(hits.values()) < 2 * 900 / size + 8
    chosen = members.choose(5, lambda one: one.name in (ME, "n0", "n2"))
    assert sorted(one.name for one in chosen) == ["n0", "n2"]


def take(queue: BroadcastQueue, room: int = 10_000) -> list[bytes]:
    return queue.take(room, max_messages=127, max_transmits=3)


def test_the_least_sent_goes_first_then_the_longest_then_the_newest() -> None:
    queue = BroadcastQueue(100)
    queue.put(b"sent before")
    take(queue)
    for body in (b"old", b"longest", b"new"):
        queue.put(body)
    assert take(queue) == [b"longest", b"new", b"old", b"sent before"]
    assert [len(take(queue)) for _ in range(3)] == [4, 3, 0]


def test_what_does_not_fit_lets_shorter_ones_pass() -> None:
    """Repeatedly the longest that still fits; 2 bytes a message for its length."""
    queue = BroadcastQueue(100)
    for length in (50, 40, 30, 6):
        queue.put(bytes(length))
    assert [len(body) for body in take(queue, room=51)] == [40, 6]


def test_news_about_a_member_replaces_older_news() -> None:
    """Even when it is shorter, or the older was half told."""
    queue = BroadcastQueue(100)
    queue.put(b"suspect, at length", NodeName("bob"))
    take(queue)
    queue.put(b"dead", NodeName("bob"))
    queue.put(b"of another", NodeName("joe"))
    assert len(queue) == 2
    assert take(queue) == [b"of another", b"dead"]


def test_a_full_queue_gives_up_what_was_sent_most() -> None:
    """The bound holds, and the news gets through."""
    queue = BroadcastQueue(2)
    for body in (b"old", b"older news"):
        queue.put(body)
        take(queue)
    queue.put(b"news")
    assert len(queue) == 2
    assert take(queue)[0] == b"news"


def cost(parts: tuple[bytes, ...]) -> int:
    """A compound's bytes."""
    return 2 + sum(2 + len(part) for part in parts)


def broadcasts() -> Broadcasts:
    return Driven().membership.state.broadcasts


def test_claims_go_before_intents_queries_and_events() -> None:
    queues = broadcasts()
    queues.events.put(b"event, the longest")
    queues.queries.put(b"query")
    queues.intents.put(b"intent")
    queues.claims.put(b"c")
    assert queues.fill() == (b"c", b"intent", b"query", b"event, the longest")


@pytest.mark.parametrize(
    ("first", "waiting", "taken"),
    [
        ([], [696, 698], [698, 696]),  # 1400 = 2 + (2 + 696) + (2 + 698)
        ([], [696, 699], [699]),
        ([696], [698, 699], [698]),
        ([], [1396, 1397], [1396]),
        ([3], [3] * 300, [3] * 126),  # memberlist up to 0.2.3 misreads more parts
    ],
)
def test_a_packet_is_filled_to_the_byte(
    first: list[int], waiting: list[int], taken: list[int]
) -> None:
    """What never fits is not kept."""
    queues = broadcasts()
    for length in waiting:
        assert bool(queues.put(queues.events, bytes(length))) == (length <= 1396)
    assert list(map(len, queues.fill(*map(bytes, first)))) == first + taken
