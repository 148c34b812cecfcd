"""How the dead are looked for, and come back."""

from dataclasses import replace

import pytest

from gossipchat.effects import LinkMade, SendOverLinks, Started, WantLink
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    FrameHeard,
    OpenStream,
    StreamAnswered,
    StreamFailed,
)
from gossipchat.membership.heal import GATHERING, NAMED_FOR, REPEAT_AFTER, brief
from gossipchat.membership.members import MemberRecord
from gossipchat.types import NodeName
from gossipchat.wire.frames import Claims, ClaimsWanted, Heal, Told
from gossipchat.wire.memberlist import (
    Ack,
    Alive,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    encode,
)
from gossipchat.wire.serf import LeaveIntent
from tests.pure.membership.builders import (
    ALIVE,
    BOB,
    DEAD,
    EVE,
    LAN,
    LEFT,
    ME,
    MY_ADDRESS,
    Driven,
    address_of,
    alive,
    counted,
    crowd,
    dead,
    framed,
    key_of,
    listed,
    of_kind,
    proven,
    pushed,
    quiet,
    secret_of,
    sent,
    sent_to,
    serf,
    suspect,
)

HEALS = replace(quiet(), reconnect_pings=LAN.reconnect_pings, heal=True)
BOBS_KEY = key_of(secret_of(BOB))
PEER = key_of(secret_of("peer"))


def tagged(*names: str) -> Driven:
    return Driven(HEALS).start().meet(*names)


def without_bob(*others: str, config: MembershipConfig = HEALS) -> Driven:
    """Bob is dead and silent, the *others* answer."""
    node = Driven(config, answered=True).start().meet(BOB, *others)
    node.silent.add(address_of(BOB))
    node.hear(dead())
    return node


def ping_of(name: NodeName, at: str = "") -> Ping:
    return Ping(7, ME, address_of(at or name), name)


@pytest.mark.parametrize(("others", "least", "most"), [(0, 600, 600), (14, 30, 70)])
def test_the_living_share_short_pings_to_the_dead(
    others: int, least: int, most: int
) -> None:
    pings = sent(without_bob(*crowd(others)).advance(600), Ping, to=BOB)
    assert least <= len(pings) <= most
    assert max(len(encode(ping)) for ping in pings) <= 20


@pytest.mark.parametrize("here", [True, False])
def test_they_are_pinged_long_after_they_are_listed_no_more(here: bool) -> None:
    node = without_bob(config=replace(HEALS, dead_timeout=60.0, reap_interval=15.0))
    node.advance(120)
    assert node.status(BOB) is None and sent(node.advance(10), Ping)
    pruned = serf(LeaveIntent(3, BOB, prune=True))
    node.feed(events.ForgetAsked(BOB)) if here else node.hear(pruned)
    assert not sent(node.advance(10), Ping)


def test_who_answers_is_asked_by_name_and_then_greeted() -> None:
    """Another node may live there by now. Our incarnation rises once for each cut."""
    node = without_bob()
    for _ in range(2):
        first = sent(node.advance(2), Ping)[-1]
        (again,) = sent(node.hear(Ack(first.seq_no)), Ping)
        assert (first.node, again.node) == ("", BOB)
        greeting = sent(node.hear(Ack(again.seq_no)), object, to=BOB)
        assert list(map(type, greeting)) == [Ping, Suspect, Alive]
        assert node.incarnation(ME) == 2
    late = sent(node.advance(2), Ping)[-1]
    node.hear(alive(BOB, 2, proven(BOB)))
    (again,) = sent(node.hear(Ack(late.seq_no)), Ping)  # it may not know us
    assert again.source_node == ME and node.hear(Ack(again.seq_no)) == []


@pytest.mark.parametrize(("count", "within"), [(5, 5), (40, 80)])
def test_the_dead_are_pinged_in_turn(count: int, within: int) -> None:
    node = tagged(*crowd(count))
    node.hear(*(dead(name, by=ME) for name in crowd(count)))
    effects = node.advance(within)
    assert all(sent(effects, Ping, to=name) for name in crowd(count))


def test_the_dead_that_ping_from_elsewhere_hear_that_they_are_suspected() -> None:
    """Once in a while; but no agent, which could not show that it has moved."""
    node = without_bob()
    node.hear(alive(EVE), dead(EVE, by=ME))
    for _ in range(2):
        effects = node.hear(*(ping_of(name, at="carl") for name in (BOB, BOB, EVE)))
        assert sent(effects, Suspect, to="carl") == [suspect(by=ME)]
        assert not sent(effects, Ping)
        node.now += REPEAT_AFTER


def test_who_is_said_to_have_left_and_pings_us_is_told_to_refute() -> None:
    """An old disk may remember a goodbye of long ago, and tell it to others."""
    node = without_bob()
    node.hear(serf(LeaveIntent(3, BOB)))
    assert node.status(BOB) is LEFT
    assert sent(node.hear(ping_of(BOB)), Suspect, to=BOB) == [suspect(by=ME)]


def test_who_knows_nobody_joins_by_whoever_pings_it() -> None:
    assert len(pushed(tagged().hear(ping_of(BOB), ping_of(EVE)))) == 1
    assert not pushed(tagged(EVE).hear(ping_of(BOB)))


def test_who_was_where_we_are_now_is_not_contacted() -> None:
    """A node that was killed and came back under another name would ask itself."""
    node = Driven(HEALS).start()
    node.hear(alive("before", address=MY_ADDRESS), dead("before"))
    assert node.status("before") is DEAD
    assert not sent(node.advance(60), Ping)


@pytest.mark.parametrize(
    ("others", "by", "least", "most"),
    [(0, EVE, 50, 50), (9, EVE, 1, 12), (0, BOB, 0, 0)],
)
def test_the_dead_are_tried_as_serf_does(
    others: int, by: str, least: int, most: int
) -> None:
    """By a join every 30 s, with probability dead / living; nobody who has left."""
    node = without_bob(*crowd(others), config=replace(quiet(), reconnect_interval=30))
    node.hear(dead(by=by))
    tries = pushed(node.advance(1500))
    assert least <= len(tries) <= most
    answer = PushPull(True, (listed(BOB, meta=proven(BOB)),))
    for dial, told in tries:
        node.feed(StreamAnswered(dial.stream, answer))
        assert (dial.to, told.join, node.status(BOB)) == (address_of(BOB), True, ALIVE)


def old(name: str, silent_for: float = 60.0, left: bool = False) -> events.Remembered:
    return events.Remembered(NodeName(name), address_of(name), None, silent_for, left)


def test_after_a_start_all_that_are_remembered_are_tried_in_turn() -> None:
    """In random order, one at a time, until one answers."""
    names = ["a", "b", "c"]
    node = Driven(quiet(), remembered=tuple(old(name) for name in names))
    tried = of_kind(node.feed(Started()), OpenStream)
    for number in (1, 2, 3):
        assert len(tried) == number
        tried += of_kind(node.feed(StreamFailed(tried[-1].stream, "")), OpenStream)
    assert sorted(stream.to for stream in tried) == sorted(map(address_of, names))


def test_nobody_is_tried_once_somebody_is_there() -> None:
    """The seeds were faster."""
    node = Driven(quiet(), remembered=(old("a"), old("b")))
    (first,) = of_kind(node.feed(Started()), OpenStream)
    node.hear(alive("c"))
    assert not of_kind(node.feed(StreamFailed(first.stream, "")), OpenStream)


def test_what_the_disk_knew_is_listed_as_dead_until_heard_of() -> None:
    """With its key; and that it left, if it did."""
    key = key_of(secret_of(BOB))
    bob = events.Remembered(BOB, address_of(BOB), key, 60.0)
    node = Driven(quiet(), remembered=(bob, old(EVE, left=True))).start()
    assert (node.status(BOB), node.status(EVE)) == (DEAD, LEFT)
    member = node.member(BOB)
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


@pytest.mark.parametrize(
    ("theirs", "named"),
    [
        ([listed(BOB), listed(EVE, State.DEAD, 3)], {BOB: 1, EVE: 3}),
        ([listed(BOB, incarnation=5)], {BOB: 1, EVE: 1}),
        ([listed(BOB), listed(EVE, State.DEAD, 2**32 - 1)], {BOB: 1}),
        ([listed(EVE, State.LEFT)], {EVE: 1}),
        ([listed(BOB, State.DEAD), listed(EVE)], {}),
    ],
)
def test_who_differs_is_named_to_all(theirs: list[NodeState], named: object) -> None:
    """With the incarnation to beat. We list only the living, and ask for a link."""
    node = without_bob(EVE)
    ((dial, ours),) = pushed(node.hear(ping_of(BOB)))
    assert {one.name for one in ours.nodes} == {ME, EVE}
    assert WantLink(BOBS_KEY, address_of(BOB)) in node.effects
    node.advance(GATHERING)
    told = node.feed(StreamAnswered(dial.stream, PushPull(False, tuple(theirs))))
    for effects in (told, node.feed(LinkMade(BOBS_KEY))):
        assert dict(row for one in framed(effects, Heal) for row in one.named) == named


def brief_of(name: str, incarnation: int) -> Claims:
    entry = MemberRecord(NodeName(name), address_of(name), proven(name))
    entry.incarnation = incarnation
    return Claims((brief(entry),))


def test_who_is_named_raises_its_incarnation_and_passes_it_on_once() -> None:
    node, heal = tagged(BOB), Heal(((ME, 5),))
    assert SendOverLinks(heal, but=PEER) in node.feed(FrameHeard(PEER, heal))
    (claims,) = framed(node.advance(GATHERING), Claims)
    assert [(one.name, one.incarnation) for one in claims.briefs] == [(ME, 6)]
    assert node.feed(FrameHeard(PEER, heal)) == []


def test_many_heals_that_name_the_same_go_on_as_one() -> None:
    """Hundreds may make contact in one moment. A later cut names them anew."""
    names = [NodeName(f"m{number}") for number in range(100)]
    node = tagged(*names)
    for _ in range(2):
        node.effects.clear()
        for first in range(len(names)):
            named = tuple((name, 1) for name in names[first : first + 10])
            node.feed(FrameHeard(PEER, Heal(named)))
        node.advance(NAMED_FOR)
        heals = framed(node.effects, Heal)
        assert [name for heal in heals for name, _ in heal.named] == names
        assert [len(heal.named) for heal in heals] == [10, 64, 26]


def test_made_up_names_and_leaps_go_nowhere() -> None:
    heal = Heal(((NodeName("nobody"), 1), (ME, 2_000_000)))
    assert tagged(BOB).feed(FrameHeard(PEER, heal)) == []


def test_a_heal_drops_the_deaths_that_wait() -> None:
    """Else they would be told to the other side, which is well."""
    node = tagged(BOB, "carl")
    node.hear(dead(BOB))
    node.feed(FrameHeard(PEER, Heal(((ME, 1),))))
    told = [message for _, message in sent_to(node.advance(3))]
    assert dead(BOB) not in told


def test_the_still_dead_are_looked_for() -> None:
    """The only one alive is lowest in any hash."""
    node = tagged(BOB, "carl")
    node.hear(dead(BOB), dead("carl"))
    node.feed(FrameHeard(PEER, Heal(((ME, 1),))))
    sought = {to for to, m in sent_to(node.advance(0.4)) if isinstance(m, Ping)}
    assert sought >= {address_of(BOB), address_of("carl")}


def test_claims_of_one_moment_are_flooded_together() -> None:
    """Who knows that a named one has risen says so at once; others follow in 10 ms."""
    node = tagged(BOB, *crowd(20))
    node.feed(FrameHeard(PEER, Heal(((BOB, 0),))))
    for name in crowd(20):
        node.feed(FrameHeard(PEER, brief_of(name, 7)))
    assert framed(node.effects, Claims) == [brief_of(BOB, 1)]
    rest = Claims(tuple(brief_of(name, 7).briefs[0] for name in crowd(20)))
    assert SendOverLinks(rest, but=PEER) in node.advance(GATHERING)
    assert not framed(node.advance(0.1), Claims)


@pytest.mark.parametrize(
    ("dead_for", "incarnation", "status"), [(0, 2, ALIVE), (0, 1, DEAD), (90, 1, ALIVE)]
)
def test_a_brief_claim_is_enough(
    dead_for: int, incarnation: int, status: object
) -> None:
    """At any incarnation, once SWIM has forgotten the member."""
    node = without_bob()
    node.advance(dead_for)
    node.feed(FrameHeard(PEER, brief_of(BOB, incarnation)))
    assert node.status(BOB) is status


def test_the_whole_claim_of_a_stranger_is_asked_for_once_and_told() -> None:
    node, heard = tagged(BOB), FrameHeard(PEER, brief_of(EVE, 1))
    (asked,) = framed(node.feed(heard) + node.feed(heard), ClaimsWanted)
    (whole,) = framed(tagged(EVE).feed(FrameHeard(PEER, asked)), Told)
    effects = node.feed(FrameHeard(PEER, Told((b"\xff\xff", *whole.messages))))
    assert (node.status(EVE), counted(effects)) == (ALIVE, ["dropped.told"])
