"""
Gossip ticks.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import TimerFired
from gossipchat.membership.broadcasts import MAX_PARTS, Broadcasts, Queue
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import SendPacket
from gossipchat.membership.gossip import GossipDue
from gossipchat.membership.members import MemberRecord, Members
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Alive, Message, Ping, State
from tests.pure.membership.builders import (
    BOB,
    DEAD,
    EVE,
    ME,
    MY_ADDRESS,
    Driven,
    address_of,
    alive,
    dead,
    of_kind,
    quiet,
    sent,
    sent_to,
    suspect,
)


def gossip(effects: list[object]) -> list[SendPacket]:
    """The packets that carry no ping."""
    packets = [effect for effect in effects if isinstance(effect, SendPacket)]
    return [packet for packet in packets if not sent([packet], Ping)]


def test_an_idle_node_does_not_tick() -> None:
    """No timer below the probe's when there is nothing to tell."""
    node = Driven(quiet(), answered=True).start(BOB, EVE)
    node.advance(10)
    fired = [key for _, _, key in node._timers if isinstance(key, GossipDue)]
    assert fired == []
    assert gossip([*node.advance(10)]) == []


def test_a_node_alone_does_not_tick_though_it_has_something_to_say() -> None:
    """Its own start is news to nobody yet; whoever comes first is told."""
    node = Driven(quiet()).start()
    assert not [key for _, _, key in node._timers if isinstance(key, GossipDue)]
    node.hear(alive())
    names = {claim.node for claim in sent(node.advance(1), Alive)}
    assert names == {"me", "bob"}


def test_each_tick_tells_three_members_each_its_own_packet() -> None:
    """gossip_nodes; with a checksum for those that know it."""
    names = [f"m{number}" for number in range(8)]
    node = Driven(quiet(), answered=True).start(*names)
    node.advance(6.0)
    node.hear(alive("new"))
    start = node.now
    packets: list[SendPacket] = []
    while not packets:
        packets = gossip([*node.advance(0.001)])
    assert node.now - start <= 0.2 + 1e-6
    assert len({packet.to for packet in packets}) == 3
    assert all(packet.crc for packet in packets)


def test_each_claim_is_sent_its_quota() -> None:
    """n = 1..9: four times, by ticks and by what rides on other packets."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.advance(6.0)
    node.hear(alive(EVE))
    told = [claim for claim in sent(node.advance(10), Alive) if claim.node == EVE]
    assert len(told) == 4


def listeners(node: Driven) -> set[object]:
    """Whom it gossips to in the next two seconds."""
    node.hear(alive("news", incarnation=int(node.now * 10)))
    return {packet.to for packet in gossip([*node.advance(2)])}


def test_suspects_and_the_lately_dead_get_gossip_too() -> None:
    """So that they can refute: dead for gossip_to_the_dead at most."""
    node = Driven(quiet(), answered=True).start(BOB, EVE)
    node.hear(suspect(BOB), dead(EVE, by=BOB))
    assert {address_of(BOB), address_of(EVE)} <= listeners(node)
    assert node.status(EVE) is DEAD
    node.advance(31)
    assert address_of(EVE) not in listeners(node)


def test_who_has_left_gets_none() -> None:
    """It is gone by its own will."""
    node = Driven(quiet(), answered=True).start(BOB, EVE)
    node.hear(dead(BOB, by=BOB))
    assert address_of(BOB) not in listeners(node)


def test_a_spurious_tick_is_harmless() -> None:
    """Nothing to tell: no packet, no new tick."""
    node = Driven(quiet(), answered=True).start(BOB)
    node.advance(10)
    assert node.feed(TimerFired(GossipDue())) == []


def test_packets_stay_within_the_budget() -> None:
    """As encoded: two bytes a compound, two a part, 1400 in all."""
    node = Driven(quiet(MembershipConfig(gossip_interval=0.05)), budget=1200).start()
    node.hear(*(alive(f"member-with-a-long-name-{number}") for number in range(200)))
    effects = node.advance(3)
    sizes = [
        2 + sum(2 + len(part) for part in packet.parts)
        for packet in of_kind(effects, SendPacket)
        if len(packet.parts) > 1
    ]
    assert max(sizes) <= 1200
    assert max(sizes) > 1100


def test_news_is_fresh_for_each_listener() -> None:
    """The least told goes first, so two listeners may hear different things."""
    node = Driven(quiet()).start(*(f"m{number}" for number in range(60)))
    first: list[tuple[object, Message]] = []
    while not first:
        first = [*sent_to(gossip([*node.advance(0.001)]))]
    by_listener: dict[object, set[object]] = {}
    for to, message in first:
        assert isinstance(message, Alive)
        by_listener.setdefault(to, set()).add(message.node)
    told = list(by_listener.values())
    assert len(told) == 3
    assert not told[0] & told[1]


# --- What is told, how often, and in how many bytes.


PLENTY = 10_000


def take(queue: Queue, room: int = PLENTY, quota: int = 3) -> list[bytes]:
    return queue.take(room, MAX_PARTS, quota)


def broadcasts(size: int = 1, budget: int = 1400) -> Broadcasts:
    """What a node tells that knows *size* members, itself included."""
    members = Members(MemberRecord(ME, MY_ADDRESS, state=State.ALIVE), Random(0))
    for number in range(size - 1):
        members.list_anew(MemberRecord(NodeName(f"m{number}"), MY_ADDRESS))
    return Broadcasts(MembershipConfig.lan(), members, budget)


def test_the_longest_goes_first_then_the_newest() -> None:
    """Among messages that were sent equally often."""
    queue = Queue(100)
    for body in (b"old", b"longest", b"new"):
        queue.put(body)
    assert take(queue) == [b"longest", b"new", b"old"]


def test_the_least_sent_goes_first() -> None:
    """A newcomer overtakes all that was sent before."""
    queue = Queue(100)
    queue.put(b"sent before, and longer")
    take(queue)
    queue.put(b"new")
    assert take(queue) == [b"new", b"sent before, and longer"]


def test_a_message_is_sent_its_quota_and_once_a_packet() -> None:
    """Each selection is one transmit; then it's done."""
    queue = Queue(100)
    queue.put(b"news")
    for sends in range(3):
        assert queue, sends
        assert take(queue) == [b"news"]
    assert not queue
    assert take(queue) == []


def test_what_does_not_fit_lets_shorter_ones_pass() -> None:
    """Repeatedly the longest that still fits; 2 bytes a message for its length."""
    queue = Queue(100)
    for length in (50, 40, 30, 6):
        queue.put(bytes(length))
    assert [len(body) for body in take(queue, room=51)] == [40, 6]


def test_the_room_counts_to_the_byte() -> None:
    """A message of n bytes needs n + 2."""
    queue = Queue(100)
    queue.put(bytes(10))
    assert take(queue, room=11) == []
    assert take(queue, room=12) == [bytes(10)]


def test_news_about_a_member_replaces_older_news() -> None:
    """Even when it is shorter, or the older was half told."""
    queue = Queue(100)
    queue.put(b"suspect, at length", NodeName("bob"))
    take(queue)
    queue.put(b"dead", NodeName("bob"))
    queue.put(b"of another", NodeName("joe"))
    assert len(queue) == 2
    assert take(queue) == [b"of another", b"dead"]


def test_a_full_queue_gives_up_what_was_sent_most() -> None:
    """The bound holds, and the news gets through."""
    queue = Queue(2)
    for body in (b"old", b"older news"):
        queue.put(body)
        take(queue)
    queue.put(b"news")
    assert len(queue) == 2
    assert take(queue)[0] == b"news"


@pytest.mark.parametrize(
    ("size", "quota"), [(1, 4), (2, 4), (9, 4), (10, 8), (99, 8), (100, 12), (999, 12)]
)
def test_the_quota_grows_with_the_cluster(size: int, quota: int) -> None:
    """RetransmitMult * ceil(log10(n + 1))."""
    assert broadcasts(size).quota == quota


def test_claims_go_before_intents_queries_and_events() -> None:
    """memberlist's first, then Serf's three, sharing what is left."""
    queues = broadcasts()
    queues.events.put(b"event, the longest")
    queues.queries.put(b"query")
    queues.intents.put(b"intent")
    queues.claim(NodeName("bob"), b"c")
    assert queues.batch() == (b"c", b"intent", b"query", b"event, the longest")


def cost(parts: tuple[bytes, ...]) -> int:
    """A compound's bytes."""
    return 2 + sum(2 + len(part) for part in parts)


@given(
    st.lists(st.integers(1, 900), max_size=60),
    st.integers(1, 900),
    st.integers(1100, 1400),
)
def test_no_packet_is_longer_than_its_budget(
    lengths: list[int], primary: int, budget: int
) -> None:
    """Bare gossip and what rides on an ack: to the byte."""
    queues = broadcasts(budget=budget)
    for number, length in enumerate(lengths):
        queues.claim(NodeName(str(number)), bytes(length))
        queues.events.put(bytes(length))
    assert cost(queues.batch()) <= budget
    riding = queues.riding_on(bytes(primary))
    assert riding[0] == bytes(primary)
    assert cost(riding) <= budget


def test_a_packet_can_be_filled_to_the_last_byte() -> None:
    """1400 = 2 + (2 + 696) + (2 + 698)."""
    queues = broadcasts()
    queues.claim(NodeName("bob"), bytes(696))
    queues.claim(NodeName("joe"), bytes(699))
    assert [len(part) for part in queues.batch()] == [699]
    queues.claim(NodeName("joe"), bytes(698))
    assert cost(queues.batch()) == 1400


def test_what_never_fits_is_not_kept() -> None:
    """memberlist keeps it in the queue for ever; 1396 bytes is the most."""
    queues = broadcasts()
    assert queues.fits(bytes(1396))
    assert not queues.fits(bytes(1397))
    queues.claim(NodeName("bob"), bytes(1397))
    assert not queues


def test_a_compound_has_no_more_parts_than_old_peers_read() -> None:
    """128 and more are garbage to memberlist up to 0.2.3."""
    queues = broadcasts()
    for number in range(300):
        queues.claim(NodeName(str(number)), b"abc")
    assert len(queues.batch()) == 127
    assert len(queues.riding_on(b"ack")) == 127


@given(st.lists(st.sampled_from(["bob", "joe", "", "take"]), max_size=40))
def test_the_queue_ends_empty_whatever_happens(steps: list[str]) -> None:
    """Everything is sent its quota at most, and nothing is lost from the count."""
    queue, told = Queue(5), 0
    for number, step in enumerate(steps):
        if step == "take":
            told += len(take(queue, room=40))
        else:
            queue.put(bytes(number % 7 + 1), NodeName(step) if step else None)
        assert len(queue) <= 5
    for _ in range(20):
        told += len(take(queue))
    assert len(queue) == 0
    assert told <= 3 * len(steps)
