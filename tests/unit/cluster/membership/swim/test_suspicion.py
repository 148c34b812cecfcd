"""Tests for the timeout after which a suspect is declared dead."""

import pytest

from gossipchat.cluster.effects import Stalled, StartTimer
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.wire.memberlist import Suspect
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, ME, Harness, alive, suspect


@pytest.mark.parametrize(
    ("config", "cluster_size", "accusers", "expected_seconds"),
    [
        (b.LAN_CONFIG, 3, "a", 4),  # The cluster is too small for confirmations.
        (b.LAN_CONFIG, 4, "aa", 24),
        (b.LAN_CONFIG, 4, "abb", 11.381),  # A real Serf agent took 11.40 seconds.
        (b.LAN_CONFIG, 10, "abcde", 4),
        (b.LAN_CONFIG, 11, "a", 24.984),
        (b.LAN_CONFIG, 16, "abc", 4.816),
        (b.LAN_CONFIG, 1000, "abc", 12),
        (MembershipConfig.wan(), 6, "a", 180),
        (MembershipConfig.wan(), 6, "abcde", 30),
    ],
)
def test_serf_agent_is_declared_dead_after_the_same_timeout_as_in_memberlist(
    config: MembershipConfig, cluster_size: int, accusers: str, expected_seconds: float
) -> None:
    """Each letter of ``accusers`` is the name of a member that suspects Bob."""
    others = b.numbered_names(cluster_size - 2)
    node = Harness(b.quiet_config(config), auto_ack=True).start(BOB, *others)

    node.receive(*(suspect(BOB, by=accuser) for accuser in accusers))

    elapsed = node.advance_until(BOB, Status.DEAD, limit=200)
    assert elapsed == pytest.approx(expected_seconds)
    assert "declared by me" in node.effects.notified(events.MemberChanged)[-1].reason


def test_suspicion_expires_if_a_confirmation_moves_its_deadline_into_the_past() -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, EVE, "joe")
    node.receive(suspect(BOB, by=EVE))
    assert node.status_after(15.0, BOB) is Status.SUSPECT

    node.receive(suspect(BOB, by="joe"))

    assert node.status_after(0.0, BOB) is Status.DEAD


def test_timer_of_a_refuted_suspicion_does_not_shorten_a_later_suspicion() -> None:
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB, EVE, "joe")
    node.receive(suspect(BOB, by=EVE))
    node.advance(10)
    node.receive(alive(BOB, incarnation=2))
    node.advance(10)

    node.receive(suspect(BOB, incarnation=2, by=EVE))

    assert node.status(BOB) is Status.SUSPECT
    assert node.advance_until(BOB, Status.DEAD, limit=60.0) > 20


def test_repeated_suspicion_from_the_same_accuser_is_not_gossiped_again() -> None:
    """Joe's confirmation replaces Eve's suspicion in the queue, and stays there."""
    node = Harness(b.quiet_config()).start(BOB, EVE, "joe", "ann")

    node.receive(suspect(BOB, by=EVE), suspect(BOB, by="joe"), suspect(BOB, by=EVE))

    gossiped = node.advance(0.2).sent(Suspect)
    assert {claim.by for claim in gossiped if claim.node == BOB} <= {"joe", ME}


def test_stall_postpones_suspicion_timeouts_without_starting_new_timers() -> None:
    """Starting timers for thousands of suspects could cause another stall."""
    node = Harness(b.quiet_config(), auto_ack=True).start(BOB)
    node.receive(suspect(BOB, by=EVE))
    node.advance(3.9)

    assert node.handle(Stalled(2.0)) == []

    assert node.status_after(2.0, BOB) is Status.SUSPECT
    assert node.status_after(0.2, BOB) is not Status.SUSPECT


def test_suspects_share_one_timer_and_each_still_expires_at_its_own_deadline() -> None:
    names = b.numbered_names(9)
    node = Harness(b.quiet_config(), auto_ack=True).start(*names)
    timeout = 24.0

    timers = []
    for name in names[:3]:
        timers += node.receive(suspect(name, by=names[-1])).of(StartTimer)
        node.advance(1)
    node.receive(alive(names[1], incarnation=2))

    assert sum(timer.delay == pytest.approx(timeout) for timer in timers) == 1
    assert node.advance_until(names[0], Status.DEAD, limit=30) == pytest.approx(21)
    assert node.advance_until(names[2], Status.DEAD, limit=30) == pytest.approx(2)
    assert node.status(names[1]) is Status.ALIVE
