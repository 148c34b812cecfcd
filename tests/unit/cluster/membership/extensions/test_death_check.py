"""Tests for checking other nodes' reports that a member is dead."""

import pytest

from gossipchat.cluster.membership.core.state import GROUP_SIZE
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.death_check import (
    DEATH_CHECKS,
    PROMPTS,
    REFUTATION_WAIT,
)
from gossipchat.cluster.membership.extensions.verdicts import VERDICT_GOSSIP_TIME
from gossipchat.cluster.wire.frames import ClaimKind
from gossipchat.cluster.wire.memberlist import Ack, Dead, Ping, State, Suspect
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    Harness,
    alive,
    dead,
    signed_alive,
    suspect,
)
from tests.unit.cluster.membership.extensions.verifier import (
    OTHERS,
    VERIFIER_CONFIG,
    Verifier,
)


def non_verifier(*names: str) -> Harness:
    """Start a node in a cluster so large that other members verify the suspicions."""
    bystanders = b.numbered_names(100)
    return Harness(VERIFIER_CONFIG).start().add_nodes(*names, *OTHERS, *bystanders)


def test_death_report_is_accepted_and_passed_on_only_after_a_check() -> None:
    """The check takes 150 ms. Its last two pings are sent just before the end."""
    node = non_verifier(BOB)

    effects = node.receive(dead(BOB))
    assert effects.sent(Suspect, to=BOB)

    assert len(node.advance(0.14).sent(Ping, to=BOB)) == 1
    assert len(node.advance(0.009).sent(Ping, to=BOB)) == 2
    assert node.status(BOB) is Status.SUSPECT
    assert not node.effects.sent(Dead)
    assert node.status_after(0.002, BOB) is Status.DEAD
    assert node.advance(0.2).sent(Dead)


@pytest.mark.parametrize(("age", "status"), [(0.0, Status.SUSPECT), (1.5, Status.DEAD)])
def test_flooded_verdict_is_checked_only_if_it_arrives_along_with_the_suspicion(
    age: float, status: Status
) -> None:
    """If so, both may have been waiting in a link for a partition to end."""
    node = non_verifier(BOB)
    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.SUSPECT, BOB))
    node.advance(age)

    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.DEAD, BOB))

    assert node.status(BOB) is status


def test_flooded_verdict_is_checked_if_its_accuser_has_just_been_suspected() -> None:
    node = non_verifier(BOB)
    node.receive(suspect(EVE, by="ann"), signed_alive(EVE, incarnation=2))
    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.SUSPECT, BOB))
    node.advance(1.5)

    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.DEAD, BOB))

    assert node.status(BOB) is Status.SUSPECT
    assert node.status_after(0.2, BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("size", "is_one_refuted", "status"),
    [(100, True, Status.SUSPECT), (100, False, Status.DEAD), (20, True, Status.DEAD)],
)
def test_flooded_verdict_waits_while_a_large_clusters_other_suspects_refute(
    size: int, is_one_refuted: bool, status: Status
) -> None:
    """Some member joins the two sides, and Bob's refutation may be on its way too."""
    names = b.numbered_names(size)
    node = Harness(VERIFIER_CONFIG, auto_ack=True).start()
    node.add_nodes(BOB, *OTHERS, *names)
    group = [BOB, *names[:GROUP_SIZE]]
    node.unresponsive = {b.address_of(name) for name in group}
    for name in reversed(group):
        node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.SUSPECT, name))
    node.advance(1.1)
    if is_one_refuted:
        node.receive(signed_alive(group[1], incarnation=2))

    node.receive_frame(b.key_of(EVE), b.short_claims(ClaimKind.DEAD, BOB))

    assert node.status_after(REFUTATION_WAIT - 0.1, BOB) is status
    assert node.status_after(0.2, BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("is_one_refuted", "delay"), [(True, REFUTATION_WAIT), (False, 0.0)]
)
def test_own_verdict_waits_while_a_large_clusters_other_suspects_refute(
    is_one_refuted: bool, delay: float
) -> None:
    names = b.numbered_names(100)
    group = names[: GROUP_SIZE + 1]
    me = b.local_node().name
    node = Verifier(accuser=me, others=[*OTHERS, *names], unresponsive=group)
    node.receive(*map(suspect, group))
    if is_one_refuted:
        node.receive(signed_alive(group[0], incarnation=2))

    waited = node.advance_until(BOB, Status.DEAD, limit=10)

    assert waited - VERIFIER_CONFIG.verification_window == pytest.approx(delay, abs=0.3)


def test_death_report_is_rejected_if_the_member_acks_or_refutes() -> None:
    node = non_verifier(BOB)
    ping = node.receive(dead(BOB)).sent(Ping)[-1]

    node.receive(dead(BOB, by="ann"), Ack(ping.seq_no))
    assert node.status_after(5, BOB) is Status.SUSPECT

    # A later report starts a new check.
    assert node.receive(dead(BOB)).sent(Ping)
    node.receive(signed_alive(BOB, incarnation=2), dead(BOB))
    assert node.status_after(5, BOB) is Status.ALIVE


def test_death_check_is_skipped_for_leaves_and_for_serf_agents() -> None:
    node = non_verifier(BOB)

    node.receive(dead(BOB, by=BOB), alive("agent"), dead("agent"))

    assert node.status(BOB) is Status.LEFT
    assert node.status("agent") is Status.DEAD


def test_death_reports_beyond_the_limit_on_checks_are_verified_instead() -> None:
    names = b.numbered_names(DEATH_CHECKS.burst + 3)
    node = Verifier(others=[*OTHERS, *names], unresponsive=names)
    node.receive(*map(b.suspect, names))
    node.advance(1.1)

    effects = node.receive(*map(dead, names))
    assert effects.counters().count("death_checks.started") == DEATH_CHECKS.burst
    assert not node.membership.dead_names()

    node.advance(2)
    assert set(node.membership.dead_names()) >= set(names)


def test_death_report_from_a_dead_or_recently_returned_member_is_ignored() -> None:
    """Eve's reports probably describe what she saw from the far side of a partition."""
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, EVE)
    node.receive(suspect(EVE, by=BOB))
    node.receive(dead(EVE, by=BOB))

    effects = node.receive(dead(BOB, by=EVE))
    assert node.status(BOB) is Status.ALIVE
    assert "dropped.untrusted_accuser" in effects.counters()

    node.receive(alive(EVE, incarnation=2))
    node.receive(dead(BOB, by=EVE), dead(BOB, by=EVE))
    assert node.status(BOB) is Status.ALIVE

    node.advance(31)
    node.receive(dead(BOB, by=EVE))
    assert node.status(BOB) is Status.DEAD


def test_death_report_from_a_member_restored_from_disk_is_trusted() -> None:
    """Eve was listed as dead only because this node restarted."""
    node = Harness(b.quiet_config(), stored_members=(b.stored(EVE),)).start(BOB, EVE)

    node.receive(dead(BOB, by=EVE))

    assert node.status(BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("incarnation", "expected_count"),
    [(7, PROMPTS.burst), (1, PROMPTS.burst), (0, 0)],
)
def test_member_listed_as_dead_in_a_push_pull_is_only_prompted_to_refute(
    incarnation: int, expected_count: int
) -> None:
    """
    The node rate-limits these prompts, and sends none if the member has already
    refuted.
    """
    names = b.numbered_names(30)
    node = Harness(b.quiet_config()).start(*names)

    for name in sorted(names * 2):
        node.receive_push_pull(b.listed(name, State.DEAD, incarnation))

    suspicions = node.effects.sent(Suspect)
    assert len(suspicions) == len(set(suspicions)) == expected_count
    assert all(suspicion.incarnation == incarnation for suspicion in suspicions)
    assert not node.effects.status_changes()


@pytest.mark.parametrize(
    ("incarnation", "response"),
    [(1, dead(BOB, by=b.ME)), (2, suspect(BOB, incarnation=2, by=b.ME))],
    ids=["missed verdict", "outdated verdict"],
)
def test_late_accuser_of_a_dead_member_is_sent_the_verdict_or_a_confirmation(
    incarnation: int, response: Dead | Suspect
) -> None:
    """
    Eve has slept through the verdict, so nobody else will confirm her suspicion. If Bob
    has been alive since the verdict, it can only serve as a second accusation.
    """
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(BOB, EVE)
    node.unresponsive.add(b.address_of(BOB))
    node.receive(dead(BOB))
    node.advance_until(BOB, Status.DEAD, limit=30)
    node.advance(VERDICT_GOSSIP_TIME + 1)

    effects = node.receive(suspect(BOB, incarnation), source=b.address_of(EVE))

    assert effects.sent(type(response), to=EVE) == [response]
