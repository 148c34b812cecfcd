"""Membership as one machine: its settings, questions and counters; what it ignores."""

import pytest

from gossipchat.effects import LeaveRequest, Stalled, Started, TimerFired
from gossipchat.errors import UsageError
from gossipchat.membership import events
from gossipchat.membership.events import SendPacket, StreamFailed
from gossipchat.membership.members import LocalNode
from gossipchat.membership.pacing import Cooldowns
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Alive, Ping, PushPull
from gossipchat.wire.serf import JoinIntent
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, dead, suspect


@pytest.mark.parametrize(
    ("setting", "values"),
    [
        ("probe_interval", [1, 5, 1]),
        ("probe_timeout", [0.5, 3, 0.2]),
        ("indirect_checks", [3, 3, 1]),
        ("tcp_timeout", [10, 30, 1]),
        ("suspicion_mult", [4, 6, 3]),
        ("gossip_interval", [0.2, 0.5, 0.1]),
        ("gossip_nodes", [3, 4, 3]),
        ("gossip_to_the_dead", [30, 60, 15]),
        ("retransmit_mult", [4, 4, 2]),
        ("push_pull_interval", [30, 60, 15]),
    ],
)
def test_lan_wan_and_local_are_memberlists(setting: str, values: list[float]) -> None:
    """Mixed clusters must agree on their timing."""
    profiles = b.LAN, b.LAN.wan(), b.LAN.local()
    assert [getattr(one, setting) for one in profiles] == values


def test_members_are_listed_by_name_this_node_included() -> None:
    """What people are shown."""
    node = Driven().start("zoe", "ann")
    node.member(ME).tags["role"] = "changed in a copy"
    assert [member.name for member in node.membership.members()] == ["ann", "me", "zoe"]
    own = ME, b.MY_ADDRESS, b.ALIVE, 1, b.key_of(b.MY_SECRET)
    assert node.member(ME) == events.Member(*own, {"role": "test"}, changed_at=100.0)
    assert node.membership.member(NodeName("nobody")) is None


def test_suspects_still_live_where_they_are_and_the_dead_do_not() -> None:
    """So do we."""
    node = Driven().start("a", "b", "c")
    node.hear(suspect("a"), dead("b"))
    assert node.status("a") is b.SUSPECT
    here = node.membership.state.local_node.address
    lives = [
        node.membership.has_live_member_at(each) for each in map(b.address_of, "abc")
    ]
    assert [node.membership.has_live_member_at(here), *lives] == [
        True,
        True,
        False,
        True,
    ]


def test_a_fresh_node_begins_at_one_and_a_restarted_one_above_its_past() -> None:
    """Stored before use, raised at each start."""
    first = Driven(me=LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), {}, {}))
    counters = first.feed(Started()).of(events.PersistCounter)
    stored = {counter.what: counter.value for counter in counters}
    assert first.effects.changes() == [(ME, b.ALIVE)]
    assert stored == {"incarnation": 1, "clock": 65, "event-clock": 65}
    again = LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), {}, stored)
    second = Driven(me=again).start(BOB)
    assert (second.incarnation(ME), second.membership.stats()["member_time"]) == (2, 66)
    told = [claim for claim in second.advance(1).sent(Alive) if claim.node == ME]
    assert {claim.incarnation for claim in told} == {2}


def test_counters_are_written_before_what_uses_them() -> None:
    """Effects run in order; and only when they must be."""
    node = Driven(b.quiet()).start(BOB)
    ping = Ping(1, ME, b.address_of(BOB), BOB)
    effects = node.hear(ping, suspect(ME, 1), b.serf(JoinIntent(500, BOB)))
    before = effects[: effects.index(effects.of(SendPacket)[0])]
    assert events.PersistCounter("incarnation", 2) in before
    assert events.PersistCounter("clock", 565) in before
    assert effects.sent(Alive)[0].incarnation == 2
    assert not node.hear(b.serf(JoinIntent(501, EVE))).of(events.PersistCounter)


def test_late_and_unknown_events_are_harmless() -> None:
    """[] and no exception."""
    node = Driven(b.quiet(), answered=True).start(BOB)
    node.advance(10)
    late = (TimerFired("nobody's"), TimerFired(None), StreamFailed("s", "why"))
    assert [node.feed(event) for event in late] == [[], [], []]
    assert node.hear(PushPull(False, ())) == []
    assert node.hear() == []


@pytest.mark.parametrize("early", [LeaveRequest(), Stalled(2.0)])
def test_events_before_the_start_do_no_harm(early: LeaveRequest | Stalled) -> None:
    """The shell may be told to stop while it starts."""
    node = Driven()
    node.feed(early)
    node.feed(Started())


def test_tags_that_are_too_long_are_refused_before_the_start() -> None:
    with pytest.raises(UsageError, match="512"):
        Driven(me=LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), {"a": "x" * 600}))


def test_equal_seeds_give_equal_runs() -> None:
    """Chance comes from the Random alone, under any PYTHONHASHSEED."""
    one, other = (Driven(seed=5).start(*b.crowd(20)).advance(60) for _ in range(2))
    assert repr(one) == repr(other)


def test_only_the_last_things_are_remembered() -> None:
    """A flood of warnings must not fill the memory."""
    assert list(map(Cooldowns(2).allows, "aabcac")) == [1, 0, 1, 1, 1, 0]
