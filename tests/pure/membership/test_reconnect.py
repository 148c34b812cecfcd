"""
The dead are still contacted.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from gossipchat.effects import MemberForgotten, Started
from gossipchat.membership.config import DAY, MembershipConfig
from gossipchat.membership.events import (
    Effect,
    ForgetAsked,
    OpenStream,
    Remembered,
    RememberMember,
    SendPacket,
    StreamAnswered,
    StreamFailed,
)
from gossipchat.membership.heal import REPEAT_AFTER
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import Ack, NodeState, Ping, PushPull, State, Suspect
from gossipchat.wire.serf import LeaveIntent
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    EVE,
    LEFT,
    ME,
    MY_ADDRESS,
    Driven,
    address_of,
    alive,
    dead,
    key_of,
    notified,
    of_kind,
    plainly_detecting,
    proven,
    quiet,
    secret_of,
    sent,
    sent_to,
    serf,
    suspect,
)

CONTACT = replace(quiet(plainly_detecting()), reconnect_pings=1.5)
HEALS = replace(CONTACT, heal=True)


BY_ADDRESS = {address_of(name): name for name in (BOB, "carl")}


def pinged(effects: object) -> list[str]:
    """Whom the pings are for; those that name nobody, by where they go."""
    told = sent_to(effects)  # type: ignore[arg-type]
    return [
        message.node or BY_ADDRESS[to]
        for to, message in told
        if isinstance(message, Ping)
    ]


def answer(node: Driven, seconds: float) -> list[Effect]:
    """Who is tried within so many seconds answers, and when it is asked by name."""
    effects: list[Effect] = []
    tried = {to: m for to, m in sent_to(node.advance(seconds)) if isinstance(m, Ping)}
    for to, first in tried.items():
        asked = sent_to(node.hear(Ack(first.seq_no), source=to))
        (again,) = [message for _, message in asked if isinstance(message, Ping)]
        assert again.node == BY_ADDRESS[to]
        effects += node.hear(Ack(again.seq_no), source=to)
    return effects


def alone_with_dead(config: MembershipConfig, *names: str) -> Driven:
    node = Driven(config).start(*names)
    node.hear(*(dead(name) for name in names))
    assert all(node.status(name) is DEAD for name in names)
    return node


def test_each_period_one_of_the_dead_is_pinged() -> None:
    """With nobody else alive the probability is one."""
    node = alone_with_dead(CONTACT, BOB)
    assert pinged(node.advance(5)) == [BOB] * 5


def test_the_living_share_the_tries() -> None:
    """tries / alive each: 15 of 16 members make about 1.5 together."""
    others = [f"n{number}" for number in range(14)]
    node = Driven(CONTACT, answered=True).start(BOB, *others)
    node.hear(dead(BOB))
    node.silent.add(address_of(BOB))
    tries = pinged(node.advance(400)).count(BOB)
    assert 20 <= tries <= 65  # 40 expected


HEADERS = 14 + 20 + 8 + 45
"""Bytes: Ethernet, IPv4, UDP, and a packet's encryption."""


def test_contact_costs_at_most_ten_bytes_a_second_whatever_the_name() -> None:
    """15 of 16 live, the dead one has the longest name; with a key, all counted."""
    long = "b" * 128
    tries = replace(quiet(), reconnect_pings=MembershipConfig.lan().reconnect_pings)
    node = Driven(tries, answered=True).start(long, *(f"n{n}" for n in range(14)))
    node.hear(dead(long))
    node.silent.add(address_of(long))
    node.advance(60)  # gossip to the lately dead ends
    seconds = 2000
    packets = [
        packet
        for packet in of_kind(node.advance(seconds), SendPacket)
        if packet.to == address_of(long)
    ]
    assert len(packets) > seconds / 20
    told = sum(HEADERS + sum(map(len, packet.parts)) for packet in packets)
    assert told / seconds <= 10


def test_who_answers_a_try_is_asked_by_name() -> None:
    """Another node may live there by now; it keeps silent, and nothing begins."""
    node = alone_with_dead(HEALS, BOB)
    (first,) = [m for _, m in sent_to(node.advance(1)) if isinstance(m, Ping)]
    effects = node.hear(Ack(first.seq_no), source=address_of(BOB))
    ((to, again),) = sent_to(effects)
    assert first.node == "" and to == address_of(BOB)
    assert isinstance(again, Ping) and again.node == BOB
    assert node.incarnation("me") == 1


def test_off_means_never() -> None:
    """Nobody but the living is pinged."""
    node = alone_with_dead(replace(CONTACT, reconnect_pings=0.0), BOB)
    assert pinged(node.advance(20)) == []


def test_they_are_contacted_long_after_they_are_listed_no_more() -> None:
    """30 days, where Serf's list ends after one; ``forget`` ends it at once."""
    config = replace(CONTACT, dead_timeout=60.0, reap_interval=15.0)
    node = alone_with_dead(config, BOB)
    node.advance(120)
    assert node.status(BOB) is None
    assert BOB in pinged(node.advance(10))
    node.feed(ForgetAsked(BOB))
    assert BOB not in pinged(node.advance(10))


def test_an_answer_brings_the_suspicion_and_our_own_claim() -> None:
    """Legal for any memberlist: ping, suspect, alive in one packet."""
    node = alone_with_dead(HEALS, BOB)
    before = node.incarnation("me") or 0
    effects = answer(node, 1)
    kinds = [type(m).__name__ for to, m in sent_to(effects) if to == address_of(BOB)]
    assert kinds[:3] == ["Ping", "Suspect", "Alive"]
    assert node.incarnation("me") == before + 1


def test_our_incarnation_rises_once_for_each_death() -> None:
    """A second answer of the same death raises nothing."""
    node = alone_with_dead(HEALS, BOB, "carl")
    for _ in range(2):
        answer(node, 6)
    assert node.incarnation("me") == 2


def test_a_ping_from_the_dead_is_contact() -> None:
    """Who pings us is there; only from where we know it."""
    node = alone_with_dead(HEALS, BOB)
    stranger = Ping(7, "me", address_of("carl"), BOB)  # type: ignore[arg-type]
    assert pinged(node.hear(stranger, source=address_of("carl"))) == []
    own = Ping(8, "me", address_of(BOB), BOB)  # type: ignore[arg-type]
    assert pinged(node.hear(own, source=address_of(BOB))) == [BOB]


def test_the_dead_that_ping_from_elsewhere_hear_that_they_are_suspected() -> None:
    """Once in a while; a copy of a folder may have died where its name was known."""
    node = tagged_and_dead()
    elsewhere = address_of("carl")
    stranger = Ping(7, "me", elsewhere, BOB)  # type: ignore[arg-type]
    for _ in range(2):
        told = suspicions(node.hear(stranger, source=elsewhere))
        assert told == [(elsewhere, suspect(by=ME))]
        assert suspicions(node.hear(stranger, source=elsewhere)) == []
        node.now += REPEAT_AFTER
    node.hear(alive(BOB, 2, meta=proven(BOB)))
    assert suspicions(node.hear(stranger, source=elsewhere)) == []


def test_members_without_an_identity_are_not_told_so() -> None:
    """Without an identity nobody could prove to have moved."""
    node = alone_with_dead(HEALS, BOB)
    stranger = Ping(7, "me", address_of("carl"), BOB)  # type: ignore[arg-type]
    assert suspicions(node.hear(stranger, source=address_of("carl"))) == []


def test_who_is_said_to_have_left_and_pings_us_is_told_to_refute() -> None:
    """An old disk may remember a goodbye of long ago, and tell it to others."""
    node = tagged_and_dead()
    node.hear(serf(LeaveIntent(3, BOB)))
    assert node.status(BOB) is LEFT
    told = suspicions(node.hear(Ping(7, ME, address_of(BOB), BOB)))
    assert told == [(address_of(BOB), suspect(by=ME))]


def tagged_and_dead() -> Driven:
    """A node that holds Bob dead, who has an identity."""
    node = Driven(HEALS).start()
    node.hear(alive(BOB, meta=proven(BOB)), dead(BOB))
    assert node.status(BOB) is DEAD
    return node


def suspicions(effects: list[Effect]) -> list[tuple[Address, Suspect]]:
    """Who is told that it is suspected."""
    return [(to, told) for to, told in sent_to(effects) if isinstance(told, Suspect)]


def test_who_lives_again_is_contacted_no_more() -> None:
    """An ack that comes after the news starts nothing."""
    node = alone_with_dead(HEALS, BOB)
    ping = next(m for _, m in sent_to(node.advance(1)) if isinstance(m, Ping))
    node.hear(alive(BOB, 2))
    assert pinged(node.hear(Ack(ping.seq_no), source=address_of(BOB))) == []


def test_who_was_where_we_are_now_is_not_contacted() -> None:
    """A node that was killed and came back under another name would ask itself."""
    node = Driven(HEALS).start()
    node.hear(alive("before", address=MY_ADDRESS), dead("before"))
    assert node.status("before") is DEAD
    assert not sent(node.advance(60), Ping)


# --- The dead: looked for, and forgotten in the end.


LOOKING = replace(quiet(), reconnect_interval=30.0)


def looked_for(node: Driven, seconds: float) -> list[OpenStream]:
    opened = of_kind(node.advance(seconds), OpenStream)
    return [stream for stream in opened if isinstance(stream.message, PushPull)]


def old(name: str, silent_for: float = 60.0, left: bool = False) -> Remembered:
    return Remembered(NodeName(name), address_of(name), None, silent_for, left)


def test_one_of_the_dead_is_tried_now_and_then() -> None:
    """Every 30 s with probability dead / living; the push/pull alone, as a join."""
    node = Driven(LOOKING).start()
    node.hear(alive(), dead())
    tries = looked_for(node, 301)
    assert len(tries) in (10, 11)
    assert {stream.to for stream in tries} == {address_of(BOB)}
    assert isinstance(tries[0].message, PushPull)
    assert tries[0].message.join


def test_in_a_large_cluster_each_tries_rarely() -> None:
    """One dead among ten living: together about one try an interval."""
    names = [f"m{number}" for number in range(9)]
    node = Driven(LOOKING, answered=True).start(*names)
    node.hear(alive(), dead())
    tries = looked_for(node, 100 * 30)
    assert 3 <= len(tries) <= 20


def test_nobody_is_looked_for_who_left() -> None:
    """It is gone by its own will."""
    node = Driven(LOOKING).start()
    node.hear(alive(), serf(LeaveIntent(3, BOB)), dead(by=BOB))
    assert not looked_for(node, 300)


def test_who_is_found_is_alive_again() -> None:
    """Its refutation comes with its answer, though SWIM had forgotten it."""
    node = Driven(LOOKING).start()
    node.hear(alive(incarnation=4), dead(incarnation=4))
    stream = looked_for(node, 61)[0]
    found = NodeState(
        BOB, address_of(BOB), b"", 5, State.ALIVE, node.membership.state.members.us.vsn
    )
    node.feed(StreamAnswered(stream.stream, PushPull(True, (found,))))
    assert node.status(BOB) is ALIVE


def test_after_a_start_all_that_are_remembered_are_tried_in_turn() -> None:
    """In random order, one at a time, until one answers."""
    names = ["a", "b", "c"]
    node = Driven(quiet(), remembered=tuple(old(name) for name in names))
    tried = of_kind(node.feed(Started()), OpenStream)
    assert len(tried) == 1
    for number in range(2):
        failed = StreamFailed(tried[-1].stream, "refused", refused=True)
        tried += of_kind(node.feed(failed), OpenStream)
        assert len(tried) == number + 2
    assert sorted(stream.to for stream in tried) == sorted(map(address_of, names))
    last = StreamFailed(tried[-1].stream, "refused", refused=True)
    assert not of_kind(node.feed(last), OpenStream)


def test_nobody_is_tried_once_somebody_is_there() -> None:
    """The seeds were faster."""
    node = Driven(quiet(), remembered=(old("a"), old("b")))
    (first,) = of_kind(node.feed(Started()), OpenStream)
    node.hear(alive("c"))
    assert not of_kind(node.feed(StreamFailed(first.stream, "")), OpenStream)


def test_what_the_disk_knew_is_listed_as_dead_until_heard_of() -> None:
    """With its key; and that it left, if it did."""
    key = key_of(secret_of(BOB))
    bob = Remembered(BOB, address_of(BOB), key, 60.0)
    node = Driven(quiet(), remembered=(bob, old(EVE, left=True))).start()
    assert (node.status(BOB), node.status(EVE)) == (DEAD, LEFT)
    member = node.membership.member(BOB)
    assert member is not None
    assert member.key == key
    assert not node.membership.lives_at(address_of(BOB))
    node.hear(alive(meta=proven(BOB, secret_of(EVE))))
    assert node.status(BOB) is DEAD
    node.hear(alive(meta=proven(BOB)))
    assert node.status(BOB) is ALIVE


def test_our_own_name_in_the_disk_is_not_another_member() -> None:
    """Nobody is looked for who is ourselves."""
    node = Driven(quiet(), remembered=(old("me"),))
    assert not of_kind(node.feed(Started()), OpenStream)
    assert node.status("me") is ALIVE


def test_no_more_is_taken_from_the_disk_than_fits() -> None:
    """max_members, this node included: those that were alive last."""
    many = tuple(old(f"n{number}", silent_for=number) for number in range(20))
    node = Driven(replace(quiet(), max_members=5), remembered=many).start()
    names = [member.name for member in node.membership.members()]
    assert names == ["me", "n0", "n1", "n2", "n3"]


@pytest.mark.parametrize(("how", "seconds"), [("dead", 100), ("left", 200)])
def test_after_their_time_the_gone_are_forgotten(how: str, seconds: float) -> None:
    """dead_timeout and left_timeout: a day each, unless set."""
    assert MembershipConfig().dead_timeout == MembershipConfig().left_timeout == DAY
    config = replace(quiet(), dead_timeout=100.0, left_timeout=200.0, reap_interval=5.0)
    node = Driven(config).start()
    node.hear(alive())
    node.hear(dead(by=BOB if how == "left" else EVE))
    node.advance(seconds - 1)
    assert node.status(BOB) is (LEFT if how == "left" else DEAD)
    effects = node.advance(7)
    assert notified(effects, MemberForgotten) == [MemberForgotten(BOB)]
    assert node.status(BOB) is None


def test_the_disk_hears_now_and_then_who_lives() -> None:
    """remember_interval; or it would take a long life for a long silence."""
    config = replace(quiet(), reap_interval=15.0, remember_interval=100.0)
    node = Driven(config, answered=True).start(BOB)
    told = of_kind(node.advance(1000), RememberMember)
    assert 8 <= len(told) <= 10
    node.hear(dead())
    node.effects.clear()
    assert not of_kind(node.advance(1000), RememberMember)
