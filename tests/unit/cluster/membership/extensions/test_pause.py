"""Tests for telling a paused process from a dead one."""

import pytest

from gossipchat.cluster.effects import Stalled
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import (
    OpenStream,
    Status,
    StreamFailed,
    StreamResponseReceived,
)
from gossipchat.cluster.wire.frames import ClaimKind, Claims
from gossipchat.cluster.wire.memberlist import Ack, Dead, Err, Message
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Harness, dead, suspect

OTHERS = (EVE, "ann", "joe")
EVES_KEY = b.key_of(EVE)

BOB_IS_PAUSED = (ClaimKind.PAUSED, BOB, 1)

SUSPICION_TO_VERDICT = 9.5
"""The pause limit, less the half second that a probe takes to fail."""

bob_as_node_or_agent = pytest.mark.parametrize(
    "is_agent", [False, True], ids=["node", "agent"]
)


def pause_report(by: str = EVE, incarnation: int = 1) -> Claims:
    return b.short_claims(ClaimKind.PAUSED, BOB, incarnation=incarnation, by=by)


def node_that_suspects_bob(
    *, is_agent: bool = False, config: MembershipConfig = b.LAN_CONFIG
) -> Harness:
    """
    Start a node that suspects Bob, and advance until its TCP ping to Bob times out.
    """
    node = Harness(b.quiet_config(config), auto_ack=True)
    node.start().add_nodes(*OTHERS).link_to(EVE, "ann")
    node.unresponsive.add(b.address_of(BOB))
    node.receive(b.alive(BOB) if is_agent else b.signed_alive(BOB))
    node.receive(*(suspect(BOB, by=name) for name in OTHERS))
    node.advance(1.499)
    return node


def fail_tcp_pings(node: Harness, *, silent: bool) -> None:
    for opened in node.effects.of(OpenStream):
        node.handle(StreamFailed(opened.stream, "timed out", silent=silent))


def node_whose_probe_of_bob_failed(*, silent: bool) -> Harness:
    """Start a node, and advance until its own probe makes it suspect Bob."""
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(*OTHERS, BOB)
    node.unresponsive.add(b.address_of(BOB))
    while node.status(BOB) is Status.ALIVE:
        node.advance(0.1)
    fail_tcp_pings(node, silent=silent)
    return node


@bob_as_node_or_agent
def test_accepted_but_unanswered_tcp_ping_delays_death_and_is_reported_as_a_pause(
    is_agent: bool,
) -> None:
    """
    The suspect's host accepts the connection but nothing answers the ping, which
    suggests that the process is paused rather than dead.
    """
    node = node_that_suspects_bob(is_agent=is_agent)

    fail_tcp_pings(node, silent=True)

    assert node.advance(0).flooded(to=EVE) == [BOB_IS_PAUSED]
    assert node.status_after(SUSPICION_TO_VERDICT - 1.6, BOB) is Status.SUSPECT
    assert node.status_after(0.5, BOB) is Status.DEAD


@pytest.mark.parametrize(("is_agent", "seconds"), [(False, 0.2), (True, 2.6)])
def test_tcp_ping_that_fails_without_signs_of_a_pause_does_not_delay_death(
    is_agent: bool, seconds: float
) -> None:
    node = node_that_suspects_bob(is_agent=is_agent)

    fail_tcp_pings(node, silent=False)

    assert node.status_after(seconds, BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("probe_was_accepted", "status"), [(True, Status.SUSPECT), (False, Status.DEAD)]
)
def test_pause_detected_by_a_probe_delays_death_even_if_the_next_tcp_ping_is_lost(
    probe_was_accepted: bool, status: Status
) -> None:
    node = node_whose_probe_of_bob_failed(silent=probe_was_accepted)
    node.receive(*(suspect(BOB, by=name) for name in OTHERS))

    (verification,) = node.advance(1.3).of(OpenStream)
    node.handle(StreamFailed(verification.stream, "timed out"))

    assert node.status_after(2, BOB) is status


def test_pause_detected_by_a_probe_is_forgotten_once_the_member_refutes() -> None:
    node = node_whose_probe_of_bob_failed(silent=True)
    node.receive(b.signed_alive(BOB, incarnation=2))
    node.receive(*(suspect(BOB, incarnation=2, by=name) for name in OTHERS))

    for opened in node.advance(1.3).of(OpenStream):
        node.handle(StreamFailed(opened.stream, "timed out"))

    assert node.status_after(2, BOB) is Status.DEAD


def test_paused_member_is_declared_dead_without_delay_if_the_pause_limit_is_zero() -> (
    None
):
    node = node_that_suspects_bob(config=b.quiet_config(pause_limit=0.0))

    fail_tcp_pings(node, silent=True)

    assert node.status_after(0.2, BOB) is Status.DEAD


@bob_as_node_or_agent
def test_death_report_about_a_paused_member_is_ignored_but_a_leave_is_not(
    is_agent: bool,
) -> None:
    node = node_that_suspects_bob(is_agent=is_agent)
    node.receive_frame(EVES_KEY, pause_report())

    assert not node.receive(dead(BOB, by="agent")).sent(Dead)
    assert node.status_after(5, BOB) is Status.SUSPECT

    node.receive(dead(BOB, by=BOB))
    assert node.status(BOB) is Status.LEFT


def test_pause_report_cancels_a_death_check_in_progress() -> None:
    """This node's connection attempt was lost, but another verifier's got through."""
    node = node_that_suspects_bob()
    fail_tcp_pings(node, silent=False)
    assert "death_checks.started" in node.advance(0.01).counters()

    node.receive_frame(EVES_KEY, pause_report())

    assert node.advance(0).flooded(to="ann") == [BOB_IS_PAUSED]
    assert node.status_after(5, BOB) is Status.SUSPECT


@pytest.mark.promise("key-holders")
def test_repeated_pause_reports_are_not_forwarded_and_do_not_extend_the_limit() -> None:
    node = node_that_suspects_bob()

    for _ in range(9):
        node.receive_frame(EVES_KEY, pause_report())
        node.advance(1)

    assert node.status(BOB) is Status.DEAD
    assert node.effects.flooded(to="ann").count(BOB_IS_PAUSED) == 1


def test_pause_report_about_a_refuted_suspicion_is_ignored() -> None:
    node = node_that_suspects_bob()
    node.receive(b.signed_alive(BOB, incarnation=2))

    assert node.receive_frame(EVES_KEY, pause_report()) == []


@pytest.mark.parametrize(("gap", "seconds_left"), [(1.0, 9.0), (3600.0, 10.0)])
def test_local_stall_extends_the_wait_for_a_paused_member_up_to_the_pause_limit(
    gap: float, seconds_left: float
) -> None:
    node = node_that_suspects_bob()
    fail_tcp_pings(node, silent=True)

    node.handle(Stalled(gap))

    elapsed = node.advance_until(BOB, Status.DEAD, limit=11)
    assert elapsed == pytest.approx(seconds_left, abs=0.2)


def test_member_that_acks_at_the_pause_limit_is_not_declared_dead() -> None:
    """Bob has resumed, but this node has missed his refutation."""
    node = node_that_suspects_bob()
    fail_tcp_pings(node, silent=True)

    node.unresponsive.clear()

    assert node.status_after(30, BOB) is Status.SUSPECT


def test_number_of_concurrent_tcp_pings_to_suspected_agents_is_limited() -> None:
    agents = b.numbered_names(3)
    node = Harness(b.quiet_config(max_verifications=2)).start(*agents)

    effects = node.receive(*(suspect(name) for name in agents))
    assert len(effects.of(OpenStream)) == 2

    fail_tcp_pings(node, silent=False)
    assert node.receive(suspect(agents[-1], by="joe")).of(OpenStream)


@pytest.mark.parametrize(
    "response", [Ack(0), Err("unknown node")], ids=["ack", "error"]
)
def test_any_response_to_a_tcp_ping_makes_room_for_the_next_suspected_agent(
    response: Message,
) -> None:
    node = Harness(b.quiet_config(max_verifications=1)).start(BOB, "ann")
    (opened,) = node.receive(suspect(BOB)).of(OpenStream)

    node.handle(StreamResponseReceived(opened.stream, response))

    assert node.receive(suspect("ann")).of(OpenStream)


def test_suspected_agent_that_is_too_old_for_tcp_pings_gets_none() -> None:
    node = Harness(b.quiet_config()).start()
    node.receive(b.alive(BOB, vsn=b.versions("122255")))

    assert not node.receive(suspect(BOB)).of(OpenStream)
    assert node.status(BOB) is Status.SUSPECT
