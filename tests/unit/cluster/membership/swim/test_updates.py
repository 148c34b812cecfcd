"""Tests for applying and gossiping alive, suspect and dead messages."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import LeaveRequest
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import DAY, MembershipConfig
from gossipchat.cluster.membership.core.members import MAX_INCARNATION, digest_term
from gossipchat.cluster.membership.events import MemberForgotten, Status
from gossipchat.cluster.wire.memberlist import Alive, Dead, Message, State, Suspect
from gossipchat.cluster.wire.serf import JoinIntent, LeaveIntent, encode_tags
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    signed_alive,
    suspect,
)


def claim_about_bob(state: State, incarnation: int) -> Alive | Suspect | Dead:
    match state:
        case State.ALIVE:
            return alive(BOB, incarnation)
        case State.SUSPECT:
            return suspect(BOB, incarnation)
        case State.DEAD:
            return dead(BOB, incarnation)
        case State.LEFT:
            return dead(BOB, incarnation, by=BOB)


@pytest.mark.parametrize("current", State)
@pytest.mark.parametrize("claimed", State)
def test_update_with_the_higher_incarnation_or_worse_state_wins(
    current: State, claimed: State
) -> None:
    """The exception is that a suspicion never revives a dead or departed member."""
    for incarnation in (4, 5, 6, MAX_INCARNATION):
        node = Harness().start()
        node.receive(alive(BOB, 5), claim_about_bob(current, 5))

        node.receive(claim_about_bob(claimed, incarnation))

        would_revive = claimed is State.SUSPECT and current >= State.DEAD
        winner = (5, current)
        if not would_revive:
            winner = max(winner, (incarnation, claimed))
        expected_incarnation, expected_state = winner
        assert node.incarnation(BOB) == expected_incarnation
        assert node.status(BOB) is Status[expected_state.name]


@pytest.mark.parametrize("current", State)
@pytest.mark.parametrize("incarnation", [1, 5, 6])
@pytest.mark.parametrize("host", ["10.9.9.9", f"::ffff:{b.address_of(BOB).host}"])
def test_update_with_a_new_address_waits_until_the_old_address_has_been_checked(
    current: State, incarnation: int, host: str
) -> None:
    """The IPv4-mapped form of Bob's address counts as a different address."""
    node = Harness().start()
    node.receive(alive(BOB, 5), claim_about_bob(current, 5))
    new_address = Address(host, 7946)

    effects = node.receive(alive(BOB, incarnation, address=new_address))

    assert effects.counters() == ["name_checks.started"]
    assert not node.membership.has_live_member_at(new_address)


@pytest.mark.parametrize(
    ("incarnation", "is_accepted"),
    [(0, False), (1, True), (5_000_000, True)],
)
def test_new_member_needs_a_positive_incarnation(
    incarnation: int, is_accepted: bool
) -> None:
    node = Harness().start()

    node.receive(alive(BOB, incarnation))

    assert node.incarnation(BOB) == (incarnation if is_accepted else None)


@given(st.lists(st.tuples(st.sampled_from(State), st.integers(1, 5))), st.randoms())
def test_member_updates_converge_in_any_order_if_each_is_delivered_twice(
    history: list[tuple[State, int]], rng: Random
) -> None:
    """One delivery is not enough, because a suspicion of a dead member is dropped."""
    claims = [claim_about_bob(state, incarnation) for state, incarnation in history]
    claims += [alive(BOB, incarnation) for _, incarnation in history]
    node = Harness().start(BOB)

    node.receive(*rng.sample(claims, len(claims)), *rng.sample(claims, len(claims)))

    versions = [(incarnation, state) for state, incarnation in history]
    expected_incarnation, expected_state = max([(1, State.ALIVE), *versions])
    assert node.incarnation(BOB) == expected_incarnation
    assert node.status(BOB) is Status[expected_state.name]


@pytest.mark.parametrize(
    ("meta", "expected_key", "expected_counters"),
    [
        pytest.param(encode_tags({"role": "web"}), None, [], id="serf-agent"),
        pytest.param(b.signed_meta(BOB), b.key_of(BOB), [], id="valid-identity"),
        pytest.param(
            b.signed_meta(EVE), None, ["dropped.identity"], id="copied-identity"
        ),
        pytest.param(b"\xff\x93", None, ["dropped.tags"], id="malformed-tags"),
    ],
)
def test_new_member_is_accepted_even_if_its_tags_are_invalid(
    meta: bytes, expected_key: AuthorKey | None, expected_counters: list[str]
) -> None:
    """
    The member is reported, persisted and gossiped. Port 0 in its alive message is
    replaced with this node's own port.
    """
    node = Harness(b.quiet_config()).start()
    address_without_port = b.address_of(BOB)._replace(port=0)

    effects = node.receive(alive(BOB, meta=meta, address=address_without_port))

    assert effects.status_changes() == [(BOB, Status.ALIVE)]
    assert effects.counters() == expected_counters
    assert len(effects.warnings()) == expected_counters.count("dropped.identity")
    assert events.PersistMember(BOB, b.address_of(BOB), expected_key) in effects
    assert alive(BOB, meta=meta) in node.advance(1).sent(Alive)


def test_member_changes_are_reported_and_persisted_only_when_necessary() -> None:
    """
    A new incarnation alone is not reported. Suspicions, refutations, deaths and tag
    changes are reported but not persisted.
    """
    node = Harness().start(BOB)
    steps: list[tuple[Message, list[tuple[Status, str]], int]] = [
        (alive(BOB, 2), [], 0),
        (suspect(BOB, 2), [(Status.SUSPECT, "suspected by eve")], 0),
        (alive(BOB, 3), [(Status.ALIVE, "refuted")], 0),
        (dead(BOB, 3), [(Status.DEAD, "declared by eve")], 0),
        (dead(BOB, 3, by=BOB), [(Status.LEFT, "")], 1),
        (alive(BOB, 4), [(Status.ALIVE, "returned")], 1),
        (alive(BOB, 5, encode_tags({"a": "b"})), [(Status.ALIVE, "updated")], 0),
    ]

    for claim, expected_reports, expected_writes in steps:
        effects = node.receive(claim)
        changes = effects.notified(events.MemberChanged)
        reports = [(change.member.status, change.reason) for change in changes]
        assert reports == expected_reports
        assert len(effects.of(events.PersistMember)) == expected_writes
    assert node.member(BOB).tags == {"a": "b"}


def test_member_with_two_records_for_one_incarnation_is_asked_to_refute() -> None:
    """It has changed its tags while another member vouched for it."""
    node = b.idle_node().add_nodes(BOB)
    tags = {**node.member(BOB).tags, "role": "web"}

    effects = node.receive(alive(BOB, meta=encode_tags(tags)))

    assert effects.sent(Suspect, to=BOB) == [suspect(BOB, by=ME)]
    assert node.status(BOB) is Status.ALIVE


def test_accuser_that_missed_a_verdict_is_sent_the_dead_message() -> None:
    node = b.idle_node().add_nodes(BOB, EVE)
    node.receive(dead(BOB, by=ME))
    node.advance(5)

    effects = node.receive(suspect(BOB, by=EVE))

    assert effects.sent(Dead, to=EVE) == [dead(BOB, by=ME)]


@pytest.mark.parametrize(
    "news",
    [
        [dead(BOB, by=BOB)],
        [b.serf(LeaveIntent(5, BOB)), dead(BOB, by=BOB)],
        [b.serf(LeaveIntent(5, BOB)), dead(BOB, by=ME)],
    ],
    ids=["leave message", "whole leave", "silent after its intent"],
)
@pytest.mark.parametrize("seconds", [0, 5])
def test_every_accuser_that_missed_a_leave_learns_of_it(
    news: list[Message], seconds: float
) -> None:
    node = b.idle_node().add_nodes(BOB, EVE, "ann")
    node.receive(*news)
    node.advance(seconds)

    for name in (EVE, "ann"):
        sent = node.receive(suspect(BOB, by=name)).all_sent()
        answer = [message for to, message in sent if to == b.address_of(name)]

        accuser = b.idle_node().add_nodes(BOB)
        accuser.receive(suspect(BOB, by=ME))
        effects = accuser.receive(*answer)
        assert effects.status_changes() == [(BOB, Status.LEFT)]


def test_node_that_has_left_takes_no_silence_for_a_death() -> None:
    """The others may have left a moment later, which nobody would tell it."""
    node = b.idle_node().add_nodes(BOB, EVE)
    node.handle(LeaveRequest())
    node.advance_until(ME, Status.LEFT, limit=3)

    effects = node.receive(dead(BOB, by=ME), dead(EVE, by=EVE))

    assert effects.status_changes() == [(EVE, Status.LEFT)]


def test_member_update_that_changes_nothing_is_not_gossiped() -> None:
    node = Harness(b.quiet_config()).start(BOB, EVE)
    # Wait until the initial alive messages have been fully gossiped.
    node.advance(5.2)

    node.receive(alive(BOB), suspect(EVE, incarnation=0, by=BOB), dead("nobody", 5))

    effects = node.advance(0.35)
    assert not effects.sent(Alive)
    assert not effects.sent(Dead)


COMPATIBLE_VERSIONS = ["152255", "152254", "155255", "222555"]
INCOMPATIBLE_VERSIONS = [
    "052255",
    "102255",
    "322255",
    "156255",
    "166255",
    "152000",
    "152244",
    "152250",
]


@pytest.mark.parametrize("vsn", COMPATIBLE_VERSIONS + INCOMPATIBLE_VERSIONS)
def test_member_with_incompatible_protocol_versions_is_ignored_with_one_warning(
    vsn: str,
) -> None:
    node = Harness().start()
    claim = alive(BOB, vsn=b.versions(vsn))

    effects = node.receive(claim, claim)

    if vsn in COMPATIBLE_VERSIONS:
        assert node.status(BOB) is Status.ALIVE
        assert not effects.warnings()
    else:
        assert node.status(BOB) is None
        assert len(effects.warnings()) == 1


def test_full_member_list_evicts_the_longest_dead_member_first() -> None:
    node = Harness(b.quiet_config(max_members=4), auto_ack=True).start("a", "b", "c")
    assert node.receive(alive("d")).counters() == ["dropped.member_limit"]
    for message in (dead("c", by="c"), dead("b")):
        node.receive(message)
        node.advance(0.5)

    effects = node.receive(alive("d"), alive("e"), alive("f"))

    assert [event.name for event in effects.notified(MemberForgotten)] == ["c", "b"]
    assert node.membership.names() == ["a", "d", "e", "me"]


@pytest.mark.parametrize("name", [BOB, "new", "old1"])
def test_member_list_at_its_memory_limit_evicts_until_a_record_fits(name: str) -> None:
    """The record is a live member's, a new member's or the longest dead member's."""
    node = Harness(b.quiet_config()).start(BOB, "old1", "old2", "old3", "old4", "old5")
    node.receive(*(dead(f"old{number}") for number in range(1, 6)))
    memory = node.membership.state.members.memory
    memory.limit = memory.used
    tags = {f"t{number}": "" for number in range(20)}

    node.receive(alive(name, 2, meta=encode_tags(tags)))

    assert node.member(name).tags == tags
    assert node.status("old2") is None
    assert node.status("old5") is Status.DEAD
    assert not memory.usage().is_exhausted


def test_member_list_that_is_full_of_live_members_refuses_and_warns() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    memory = node.membership.state.members.memory
    memory.limit = memory.used
    meta = encode_tags({"big": "x" * 400})

    for claim in (alive(BOB, 2, meta=meta), alive("new", meta=meta)):
        assert node.receive(claim).counters() == ["dropped.member_limit"]

    assert node.membership.names() == [BOB, ME]
    assert node.incarnation(BOB) == 1
    assert memory.usage().is_exhausted


def test_forgetting_a_dead_member_frees_its_name_for_a_different_key() -> None:
    node = Harness().start()
    node.receive(signed_alive(BOB), dead(BOB, by=ME))

    effects = node.handle(events.ForgetMemberRequest(BOB))
    assert effects.of(events.ForgetMember) == [events.ForgetMember(BOB)]
    assert effects.forgotten() == [BOB]
    # A name that is not in the member list may still be on disk.
    assert events.ForgetMember(EVE) in node.handle(events.ForgetMemberRequest(EVE))

    node.receive(alive(BOB, meta=b.signed_meta(BOB, b.private_key_of(EVE))))
    assert node.status(BOB) is Status.ALIVE


def test_request_to_forget_a_live_member_is_refused_with_a_warning() -> None:
    node = Harness().start(BOB)

    effects = node.handle(events.ForgetMemberRequest(BOB))
    effects += node.handle(events.ForgetMemberRequest(ME))

    assert effects.of(events.ForgetMember) == []
    assert len(effects.warnings()) == 2
    assert node.status(BOB) is Status.ALIVE


@pytest.mark.parametrize(
    ("declared_by", "status", "timeout"),
    [(EVE, Status.DEAD, 100), (BOB, Status.LEFT, 200)],
)
def test_dead_and_departed_members_are_reaped_after_their_respective_timeouts(
    declared_by: str, status: Status, timeout: float
) -> None:
    assert MembershipConfig().dead_timeout == MembershipConfig().left_timeout == DAY
    config = b.quiet_config(dead_timeout=100.0, left_timeout=200.0, reap_interval=5.0)
    node = Harness(config).start(BOB)
    node.receive(dead(BOB, by=declared_by))
    assert node.status_after(timeout - 1, BOB) is status

    effects = node.advance(7)

    assert effects.forgotten() == [BOB]
    assert node.status(BOB) is None


@pytest.mark.full
def test_live_members_are_persisted_periodically_but_dead_members_are_not() -> None:
    """Otherwise, a long-running member would look long gone after a restart."""
    config = b.quiet_config(reap_interval=15.0, persist_interval=100.0)
    node = Harness(config, auto_ack=True).start(BOB)
    assert 8 <= len(node.advance(1000).of(events.PersistMember)) <= 10

    node.receive(dead(BOB))
    assert not node.advance(1000).of(events.PersistMember)


member_names = st.sampled_from(b.numbered_names(12))
small_numbers = st.integers(1, 5)
actions = st.one_of(
    st.builds(alive, member_names, small_numbers),
    st.builds(dead, member_names, small_numbers, st.sampled_from(["eve", "n1"])),
    st.builds(suspect, member_names, small_numbers),
    st.builds(LeaveIntent, small_numbers, member_names, st.booleans()).map(b.serf),
    st.builds(JoinIntent, small_numbers, member_names).map(b.serf),
    st.builds(events.ForgetMemberRequest, member_names),
    st.sampled_from([0.3, 2.0, 40.0]),
)
"""Messages to receive, requests to handle, and numbers of seconds to wait."""


@pytest.mark.full
@given(st.lists(actions, max_size=25))
def test_live_members_are_never_forgotten_and_cached_values_stay_correct(
    script: list[Any],
) -> None:
    config = MembershipConfig(max_members=6, dead_timeout=60.0, left_timeout=60.0)
    stored = tuple(map(b.stored, b.numbered_names(3)))
    node = Harness(config, stored_members=stored, auto_ack=True).start()
    state = node.membership.state

    for action in script:
        live_names = {member.name for member in state.members if member.is_live}
        if isinstance(action, float):
            # While time passes, a member can legitimately die and then be forgotten.
            node.advance(action)
        else:
            if isinstance(action, events.ForgetMemberRequest):
                node.handle(action)
            else:
                node.receive(action)
            assert live_names <= set(node.membership.names())

        assert state.members.count <= 6
        live_count = sum(member.is_live for member in state.members)
        assert state.members.live_count == live_count
        live_digest = 0
        dead_digest = 0
        for member in state.members:
            if member.is_live:
                record = (member.incarnation, member.name, member.checksum)
                live_digest ^= digest_term(
                    " ".join(map(str, (*record, int(member.is_leaving))))
                )
            elif member.status is Status.DEAD:
                dead_digest ^= digest_term(member.name)
        assert state.members.live_digest == live_digest
        assert state.members.dead_digest == dead_digest


# --- Telling a member that it was declared dead ---------------------------------------


def test_own_death_is_reported_once_even_if_a_suspicion_was_refuted_first() -> None:
    node = b.idle_node()
    incarnation = node.incarnation(ME) or 0
    suspected = node.receive(b.suspect(ME, incarnation))

    first = node.receive(b.dead(ME, incarnation))
    repeated = node.receive(b.dead(ME, incarnation, by=BOB))

    assert not suspected.notified(events.DeclaredDead)
    assert first.notified(events.DeclaredDead)
    assert not repeated.notified(events.DeclaredDead)


def test_death_of_the_previous_owner_of_our_name_is_not_reported() -> None:
    node = Harness(b.quiet_config()).start()
    incarnation = node.incarnation(ME) or 0

    from_member_list = node.receive(b.dead(ME, incarnation, by=ME))
    from_the_future = node.receive(b.dead(ME, incarnation + 5))

    assert not from_member_list.notified(events.DeclaredDead)
    assert not from_the_future.notified(events.DeclaredDead)


@pytest.mark.parametrize("judge", [ME, EVE])
def test_returning_member_is_told_of_its_death_only_by_the_node_that_declared_it(
    judge: str,
) -> None:
    node = b.idle_node().add_nodes(BOB)
    verdict = b.dead(BOB, by=judge)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(verdict)
    node.advance_until(BOB, Status.DEAD, limit=1)

    effects = node.receive(b.signed_alive(BOB, incarnation=2))

    assert (verdict in effects.sent(Dead, to=BOB)) == (judge == ME)
