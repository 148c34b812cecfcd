"""Tests for the state machine as a whole: settings, accessors, startup and counters."""

import pytest

from gossipchat.base.errors import UsageError
from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import LeaveRequest, Stalled, Started, TimerFired
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.core.workload import Cooldowns
from gossipchat.cluster.membership.events import (
    PersistCounter,
    SendPacket,
    Status,
    StreamFailed,
)
from gossipchat.cluster.wire.memberlist import Alive, Ping, PushPull
from gossipchat.cluster.wire.serf import JoinIntent
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, ME, Harness, dead, suspect


@pytest.mark.parametrize(
    ("setting", "lan", "wan", "local"),
    [
        ("probe_interval", 1, 5, 1),
        ("probe_timeout", 0.5, 3, 0.2),
        ("indirect_checks", 3, 3, 1),
        ("tcp_timeout", 10, 30, 1),
        ("suspicion_mult", 4, 6, 3),
        ("gossip_interval", 0.2, 0.5, 0.1),
        ("gossip_nodes", 3, 4, 3),
        ("gossip_to_the_dead", 30, 60, 15),
        ("retransmit_mult", 4, 4, 2),
        ("push_pull_interval", 30, 60, 15),
    ],
)
def test_lan_wan_and_local_profiles_match_memberlist(
    setting: str, lan: float, wan: float, local: float
) -> None:
    """In a mixed cluster, gossipchat nodes and Serf agents must agree on timing."""
    assert getattr(MembershipConfig(), setting) == lan
    assert getattr(MembershipConfig.wan(), setting) == wan
    assert getattr(MembershipConfig.local(), setting) == local


def test_members_are_returned_as_copies_sorted_by_name_including_this_node() -> None:
    node = Harness().start("zoe", "ann")
    node.member(ME).tags["role"] = "changed in a copy"

    assert [member.name for member in node.membership.members()] == ["ann", "me", "zoe"]
    assert node.member(ME) == events.Member(
        name=ME,
        address=b.MY_ADDRESS,
        status=Status.ALIVE,
        incarnation=1,
        key=b.MY_KEY,
        tags={"role": "test"},
        changed_at=100.0,
    )
    assert node.membership.member(NodeName("nobody")) is None


def test_lookup_of_live_members_by_address_includes_this_node_and_suspects() -> None:
    node = Harness().start("a", "b", "c")
    node.receive(suspect("a"), dead("b"))
    assert node.status("a") is Status.SUSPECT

    assert node.membership.has_live_member_at(b.MY_ADDRESS)
    assert node.membership.has_live_member_at(b.address_of("a"))
    assert not node.membership.has_live_member_at(b.address_of("b"))
    assert node.membership.has_live_member_at(b.address_of("c"))


def test_restarted_node_resumes_above_its_persisted_incarnation_and_clock() -> None:
    fresh = Harness(local=LocalNode(ME, b.MY_ADDRESS, b.MY_KEY))
    effects = fresh.handle(Started())
    counters = {counter.what: counter.value for counter in effects.of(PersistCounter)}
    assert effects.status_changes() == [(ME, Status.ALIVE)]
    assert counters == {"incarnation": 17, "clock": 65, "event-clock": 65}

    local = LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, counters=counters)
    restarted = Harness(local=local).start(BOB)

    assert restarted.incarnation(ME) == 18
    assert restarted.membership.stats()["member_time"] == 66
    claims = restarted.advance(1).sent(Alive)
    assert {claim.incarnation for claim in claims if claim.node == ME} == {18}


def test_incarnation_and_clocks_are_persisted_before_the_packets_that_use_them() -> (
    None
):
    node = Harness(b.quiet_config()).start(BOB)
    ping = Ping(seq_no=1, node=ME, source=b.address_of(BOB), source_node=BOB)

    effects = node.receive(ping, suspect(ME, 20), b.serf(JoinIntent(500, BOB)))

    first_packet = effects.of(SendPacket)[0]
    earlier_effects = effects[: effects.index(first_packet)]
    assert PersistCounter("incarnation", 37) in earlier_effects
    assert PersistCounter("clock", 565) in earlier_effects
    assert effects.sent(Alive)[0].incarnation == 21
    # The next Lamport time is already reserved on disk.
    assert not node.receive(b.serf(JoinIntent(501, EVE))).of(PersistCounter)


def test_unknown_timers_streams_and_messages_are_ignored() -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB)
    node.advance(10)

    assert node.handle(TimerFired("unknown")) == []
    assert node.handle(TimerFired(None)) == []
    assert node.handle(StreamFailed("unknown", "timed out")) == []
    assert node.receive(PushPull(join=False, nodes=())) == []
    assert node.receive() == []


@pytest.mark.parametrize("event", [LeaveRequest(), Stalled(2.0)])
def test_event_that_arrives_before_startup_does_not_raise(
    event: LeaveRequest | Stalled,
) -> None:
    """For example, the process can be asked to stop while it is still starting."""
    node = Harness()
    node.handle(event)
    node.handle(Started())


def test_oversized_tags_are_rejected_by_the_constructor() -> None:
    local = LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, tags={"a": "x" * 600})

    with pytest.raises(UsageError, match="512"):
        Harness(local=local)


def test_same_seed_produces_the_same_effects() -> None:
    first = Harness(seed=5).start(*b.numbered_names(20)).advance(60)
    second = Harness(seed=5).start(*b.numbered_names(20)).advance(60)

    assert repr(first) == repr(second)


def test_full_cooldown_table_evicts_its_oldest_entry() -> None:
    cooldowns = Cooldowns(2)

    allowed = [cooldowns.allows(action) for action in "aabcac"]

    assert allowed == [True, False, True, True, True, False]
