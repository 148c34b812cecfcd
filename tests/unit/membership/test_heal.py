"""How the dead are looked for, and come back."""

from dataclasses import replace

import pytest

from gossipchat.effects import LinkMade, SendOverLinks, WantLink
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import MembershipFrameReceived, StreamResponseReceived
from gossipchat.membership.heal import FLOOD_INTERVAL, HEAL_REQUEST_TTL, RETRY_INTERVAL
from gossipchat.types import NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.frames import Claims, Heal
from gossipchat.wire.memberlist import Ack, Ping, PushPull, State, Suspect, encode
from gossipchat.wire.serf import LeaveIntent
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect

HEALS = b.quiet(reconnect_pings=b.LAN.reconnect_pings, heal=True)
BOBS_KEY = b.key_of(b.secret_of(BOB))
PEER = b.key_of(b.secret_of("peer"))


def tagged(*names: str) -> Driven:
    return Driven(HEALS).start().meet(*names)


def without_bob(*others: str, config: MembershipConfig = HEALS) -> Driven:
    """Bob is dead and silent, the *others* answer."""
    node = Driven(config, answered=True).start().meet(BOB, *others)
    node.silent.add(b.address_of(BOB))
    node.hear(dead())
    return node


def ping_of(name: NodeName, at: str = "") -> Ping:
    return Ping(7, ME, b.address_of(at or name), name)


@pytest.mark.parametrize(("others", "least", "most"), [(0, 600, 600), (14, 30, 70)])
def test_the_living_share_short_pings_to_the_dead(
    others: int, least: int, most: int
) -> None:
    pings = without_bob(*b.crowd(others)).advance(600).sent(Ping, to=BOB)
    assert least <= len(pings) <= most
    assert max(len(encode(ping)) for ping in pings) <= 20


@pytest.mark.parametrize("here", [True, False])
def test_they_are_pinged_long_after_they_are_listed_no_more(here: bool) -> None:
    node = without_bob(config=replace(HEALS, dead_timeout=60.0, reap_interval=15.0))
    assert node.status_after(120) is None and node.advance(10).sent(Ping)
    pruned = b.serf(LeaveIntent(3, BOB, prune=True))
    node.feed(events.ForgetMemberRequest(BOB)) if here else node.hear(pruned)
    assert not node.advance(10).sent(Ping)


def test_who_came_back_and_has_left_since_is_not_looked_for() -> None:
    soon = replace(HEALS, dead_timeout=60.0, left_timeout=60.0, reap_interval=15.0)
    node = without_bob(config=soon)
    node.advance(120)
    node.hear(alive(BOB, 2, b.proven(BOB)), dead(BOB, 2, by=BOB))
    assert node.status_after(120) is None and not node.advance(10).sent(Ping)


def test_who_answers_is_asked_by_name_and_then_greeted() -> None:
    """Another node may live there by now. Our incarnation rises once for each cut."""
    node = without_bob()
    for _ in range(2):
        first = node.advance(2).sent(Ping)[-1]
        (again,) = node.hear(Ack(first.seq_no)).sent(Ping)
        assert (first.node, again.node) == ("", BOB)
        greeting = node.hear(Ack(again.seq_no)).sent(object, to=BOB)
        assert list(map(type, greeting)) == [Ping, Suspect, memberlist.Alive]
        assert node.incarnation(ME) == 2
    late = node.advance(2).sent(Ping)[-1]
    node.hear(alive(BOB, 2, b.proven(BOB)))
    (again,) = node.hear(Ack(late.seq_no)).sent(Ping)  # it may not know us
    assert again.source_node == ME and node.hear(Ack(again.seq_no)) == []


@pytest.mark.parametrize(("count", "within"), [(5, 5), (40, 80)])
def test_the_dead_are_pinged_in_turn(count: int, within: int) -> None:
    node = tagged(*b.crowd(count))
    node.hear(*(dead(name, by=ME) for name in b.crowd(count)))
    effects = node.advance(within)
    assert all(effects.sent(Ping, to=name) for name in b.crowd(count))


def test_the_dead_that_ping_from_elsewhere_hear_that_they_are_suspected() -> None:
    """Once in a while; but no agent, which could not show that it has moved."""
    node = without_bob()
    node.hear(alive(EVE), dead(EVE, by=ME))
    for _ in range(2):
        effects = node.hear(*(ping_of(name, at="carl") for name in (BOB, BOB, EVE)))
        assert effects.sent(Suspect, to="carl") == [suspect(by=ME)]
        assert not effects.sent(Ping)
        node.now += RETRY_INTERVAL


def test_who_is_said_to_have_left_and_pings_us_is_told_to_refute() -> None:
    """An old disk may remember a goodbye of long ago, and tell it to others."""
    node = without_bob()
    node.hear(b.serf(LeaveIntent(3, BOB)))
    assert node.status(BOB) is b.LEFT
    assert node.hear(ping_of(BOB)).sent(Suspect, to=BOB) == [suspect(by=ME)]


def test_who_is_dead_and_makes_a_link_is_pinged_at_once() -> None:
    (ping,) = without_bob().feed(LinkMade(BOBS_KEY)).sent(Ping)
    assert ping.node == BOB and not without_bob().feed(LinkMade(PEER))


def test_who_knows_nobody_joins_by_whoever_pings_it() -> None:
    assert len(tagged().hear(ping_of(BOB), ping_of(EVE)).pushed()) == 1
    assert not tagged(EVE).hear(ping_of(BOB)).pushed()


def test_who_was_where_we_are_now_is_not_contacted() -> None:
    """A node that was killed and came back under another name would ask itself."""
    node = Driven(HEALS).start()
    node.hear(alive("before", address=b.MY_ADDRESS), dead("before"))
    assert node.status("before") is b.DEAD
    assert not node.advance(60).sent(Ping)


@pytest.mark.parametrize(
    ("others", "by", "least", "most"),
    [(0, EVE, 50, 50), (9, EVE, 1, 12), (0, BOB, 0, 0)],
)
def test_the_dead_are_tried_as_serf_does(
    others: int, by: str, least: int, most: int
) -> None:
    """By a join every 30 s, with probability dead / living; nobody who has left."""
    node = without_bob(*b.crowd(others), config=b.quiet(reconnect_interval=30))
    node.hear(dead(by=by))
    tries = node.advance(1500).pushed()
    assert least <= len(tries) <= most
    answer = PushPull(True, (b.listed(BOB, meta=b.proven(BOB)),))
    for dial, told in tries:
        node.feed(StreamResponseReceived(dial.stream, answer))
        assert (dial.to, told.join) == (b.address_of(BOB), True)
        assert node.status(BOB) is b.ALIVE


def old(name: str, left: bool = False) -> events.PersistMember:
    return events.PersistMember(NodeName(name), b.address_of(name), left=left)


def test_what_the_disk_knew_is_listed_as_dead_until_heard_of() -> None:
    """With its key; and that it left, if it did."""
    bob = events.PersistMember(BOB, b.address_of(BOB), BOBS_KEY)
    node = Driven(b.quiet(), remembered=(bob, old(EVE, left=True))).start()
    assert (node.status(BOB), node.status(EVE)) == (b.DEAD, b.LEFT)
    assert node.member(BOB).key == BOBS_KEY
    assert not node.membership.has_live_member_at(b.address_of(BOB))
    node.hear(alive(meta=b.proven(BOB, b.secret_of(EVE))))
    assert node.status(BOB) is b.DEAD
    node.hear(alive(meta=b.proven(BOB)))
    assert node.status(BOB) is b.ALIVE


def test_our_own_name_in_the_disk_is_not_another_member() -> None:
    """Nobody is looked for who is ourselves."""
    node = Driven(HEALS, remembered=(old("me"),)).start()
    assert not node.advance(10).sent(Ping)
    assert node.status("me") is b.ALIVE


def test_no_more_is_taken_from_the_disk_than_fits() -> None:
    """max_members, this node included: those that were alive last."""
    many = tuple(old(f"n{number}") for number in range(20))
    node = Driven(b.quiet(max_members=5), remembered=many).start()
    assert node.membership.names() == ["me", "n0", "n1", "n2", "n3"]


@pytest.mark.parametrize(
    ("theirs", "named"),
    [
        ([b.listed(BOB), b.listed(EVE, State.DEAD, 3)], {BOB: 1, EVE: 3}),
        ([b.listed(BOB, incarnation=5)], {BOB: 1, EVE: 1}),
        ([b.listed(BOB), b.listed(EVE, State.DEAD, 2**32 - 1)], {BOB: 1}),
        ([b.listed(EVE, State.LEFT)], {EVE: 1}),
        ([b.listed(BOB, State.DEAD), b.listed(EVE)], {}),
    ],
)
def test_who_differs_is_named_to_all(
    theirs: list[memberlist.NodeState], named: object
) -> None:
    """With the incarnation to beat. We list only the living, and ask for a link."""
    node = without_bob(EVE)
    ((dial, ours),) = node.hear(ping_of(BOB)).pushed()
    assert {one.name for one in ours.nodes} == {ME, EVE}
    assert WantLink(BOBS_KEY, b.address_of(BOB)) in node.effects
    node.advance(FLOOD_INTERVAL)
    told = node.feed(
        StreamResponseReceived(dial.stream, PushPull(False, tuple(theirs)))
    )
    for effects in (told, node.feed(LinkMade(BOBS_KEY))):
        assert dict(row for one in effects.framed(Heal) for row in one.members) == named


def told(incarnation: int, *names: str) -> Claims:
    return Claims(
        tuple(encode(alive(name, incarnation, b.proven(name))) for name in names)
    )


def test_who_is_named_raises_its_incarnation_and_passes_it_on_once() -> None:
    node, heal = tagged(BOB), Heal(((ME, 5),))
    assert SendOverLinks(heal, exclude=PEER) in node.feed(
        MembershipFrameReceived(PEER, heal)
    )
    (claims,) = node.advance(FLOOD_INTERVAL).framed(Claims)
    assert (len(claims.messages), node.incarnation(ME)) == (1, 6)
    assert node.feed(MembershipFrameReceived(PEER, heal)) == []


def test_many_heals_that_name_the_same_go_on_as_one() -> None:
    """Hundreds may make contact in one moment. A later cut names them anew."""
    names = [NodeName(f"m{number}") for number in range(100)]
    node = tagged(*names)
    for _ in range(2):
        node.effects.clear()
        for first in range(len(names)):
            named = tuple((name, 1) for name in names[first : first + 10])
            node.feed(MembershipFrameReceived(PEER, Heal(named)))
        node.advance(HEAL_REQUEST_TTL)
        heals = node.effects.framed(Heal)
        assert [name for heal in heals for name, _ in heal.members] == names
        assert [len(heal.members) for heal in heals] == [10, 64, 26]


def test_made_up_names_and_leaps_go_nowhere() -> None:
    heal = Heal(((NodeName("nobody"), 1), (ME, 2_000_000)))
    assert tagged(BOB).feed(MembershipFrameReceived(PEER, heal)) == []


def test_a_heal_drops_the_deaths_that_wait() -> None:
    """Else they would be told to the other side, which is well."""
    node = tagged(BOB, "carl")
    node.hear(dead(BOB))
    node.feed(MembershipFrameReceived(PEER, Heal(((ME, 1),))))
    told = [message for _, message in node.advance(3).sent_to()]
    assert dead(BOB) not in told


def test_the_still_dead_are_looked_for() -> None:
    """The only one alive is lowest in any hash."""
    node = tagged(BOB, "carl")
    node.hear(dead(BOB), dead("carl"))
    node.feed(MembershipFrameReceived(PEER, Heal(((ME, 1),))))
    sought = {to for to, m in node.advance(0.4).sent_to() if isinstance(m, Ping)}
    assert sought >= {b.address_of(BOB), b.address_of("carl")}


def test_claims_of_one_moment_are_flooded_together() -> None:
    """Who knows that a named one has risen says so at once; others follow in 10 ms."""
    node = tagged(BOB, *b.crowd(20))
    node.feed(MembershipFrameReceived(PEER, Heal(((BOB, 0),))))
    for name in b.crowd(20):
        node.feed(MembershipFrameReceived(PEER, told(7, name)))
    assert node.effects.framed(Claims) == [told(1, BOB)]
    assert SendOverLinks(told(7, *b.crowd(20)), exclude=PEER) in node.advance(
        FLOOD_INTERVAL
    )
    assert not node.advance(0.1).framed(Claims)


@pytest.mark.parametrize(
    ("dead_for", "incarnation", "status"),
    [(0, 2, b.ALIVE), (0, 1, b.DEAD), (90, 1, b.ALIVE)],
)
def test_a_claim_over_a_link_counts(
    dead_for: int, incarnation: int, status: object
) -> None:
    """At any incarnation, once SWIM has forgotten the member."""
    node = without_bob()
    node.advance(dead_for)
    node.feed(MembershipFrameReceived(PEER, told(incarnation, BOB)))
    assert node.status(BOB) is status


def test_rubbish_among_claims_is_skipped() -> None:
    node, whole = tagged(BOB), told(1, EVE)
    effects = node.feed(
        MembershipFrameReceived(PEER, Claims((b"\xff\xff", *whole.messages)))
    )
    assert (node.status(EVE), effects.counted()) == (
        b.ALIVE,
        ["dropped.malformed_claim"],
    )
