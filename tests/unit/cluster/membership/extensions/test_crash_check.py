"""Tests for confirming a crash with witnesses."""

from collections.abc import Sequence

import pytest

from gossipchat.cluster.effects import LinkLost, LinkMade, SendOverLinks
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.state import GROUP_SIZE
from gossipchat.cluster.membership.events import (
    OpenStream,
    Status,
    StreamFailed,
    StreamResponseReceived,
)
from gossipchat.cluster.wire.frames import ClaimKind, Verified, Verify
from gossipchat.cluster.wire.memberlist import Ack, IndirectPing, Ping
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
from tests.unit.cluster.membership.extensions.verifier import (
    OTHERS,
    Verifier,
)

NONCE = b"12345678"
BOB_CRASHED = b.short_claims(ClaimKind.CRASHED, BOB)


def node_linked_to_bob_and(*others: str) -> Harness:
    """
    Start a node that has links to Bob and to the other given members.

    The node also has a dead record with Bob's key under an earlier name.
    """
    node = Harness(b.quiet_config()).start()
    old_meta = b.signed_meta("before", b.private_key_of(BOB))
    node.receive(alive("before", meta=old_meta), dead("before", by=ME))
    for name in (BOB, *others):
        node.add_nodes(name)
        node.handle(LinkMade(b.key_of(name)))
    return node


def break_link_to_bob(
    node: Harness, reports: Sequence[str] = ("gone",) * 3, refused: bool = True
) -> None:
    """
    Break the link to Bob, fail the resulting TCP ping and deliver witness reports.

    Args:
        node: The node under test.
        reports: One of "gone", "running" and "no response" for each of ``OTHERS``.
        refused: Whether the TCP ping is refused, as opposed to failing in another way.
    """
    (tcp_ping,) = node.handle(LinkLost(b.key_of(BOB))).of(OpenStream)
    assert tcp_ping.to == b.address_of(BOB)
    effects = node.handle(StreamFailed(tcp_ping.stream, "failed", refused=refused))
    for request in effects.frames(Verify):
        for name, report in zip(OTHERS, reports, strict=False):
            if report != "no response":
                response = Verified(request.nonce, gone=report == "gone")
                node.receive_frame(b.key_of(name), response)


@pytest.mark.parametrize(
    ("reports", "expected_seconds"),
    [
        (["gone", "gone", "gone"], 0.15),
        (["gone"], 0.15),
        (["gone", "gone", "no response"], 0.5),
    ],
)
def test_crash_confirmed_by_peers_is_announced_over_the_links(
    reports: list[str], expected_seconds: float
) -> None:
    node = node_linked_to_bob_and(*OTHERS[: len(reports)])

    break_link_to_bob(node, reports)

    elapsed = node.advance_until(BOB, Status.DEAD, limit=1)
    assert elapsed == pytest.approx(expected_seconds)
    assert node.member(BOB).crash_confirmed
    assert (ClaimKind.CRASHED, BOB, 1) in node.effects.flooded(to=EVE)


@pytest.mark.parametrize(
    ("reports", "refused"),
    [
        pytest.param(["gone", "running", "gone"], True, id="witness-disagrees"),
        pytest.param(
            ["gone", "no response", "no response"], True, id="too-few-respond"
        ),
        pytest.param([], True, id="no-witnesses"),
        pytest.param(["gone", "gone", "gone"], False, id="connection-not-refused"),
    ],
)
def test_crash_is_not_confirmed_unless_tcp_is_refused_and_other_peers_agree(
    reports: list[str], refused: bool
) -> None:
    node = node_linked_to_bob_and(*OTHERS[: len(reports)])

    break_link_to_bob(node, reports, refused=refused)

    assert node.status_after(0.9, BOB) is Status.ALIVE


@pytest.mark.parametrize("acked", ["first", "second", "indirect", "tcp"])
def test_ack_to_any_ping_cancels_a_crash_check(acked: str) -> None:
    node = node_linked_to_bob_and(*OTHERS).add_nodes("emma")
    break_link_to_bob(node)
    node.advance(0.1)
    first, second = node.effects.sent(Ping, to=BOB)
    (indirect,) = node.effects.sent(IndirectPing, to="emma")
    seq_nos = {
        "first": first.seq_no,
        "second": second.seq_no,
        "indirect": indirect.seq_no,
    }

    if acked == "tcp":
        tcp_ping = node.effects.of(OpenStream)[0]
        node.handle(StreamResponseReceived(tcp_ping.stream, Ack(1)))
    else:
        node.receive(Ack(seq_nos[acked]))

    assert node.status_after(0.8, BOB) is Status.ALIVE


def test_witness_that_starts_its_own_check_gives_the_others_time_to_disagree() -> None:
    """The check that it ran as a witness is about to time out."""
    node = node_linked_to_bob_and(*OTHERS)
    effects = node.receive_frame(b.key_of(EVE), Verify(NONCE, BOB, 1))
    (tcp_ping,) = effects.of(OpenStream)
    node.handle(StreamFailed(tcp_ping.stream, "failed", refused=True))
    node.advance(0.49)

    for tcp_ping in node.handle(LinkLost(b.key_of(BOB))).of(OpenStream):
        node.handle(StreamFailed(tcp_ping.stream, "failed", refused=True))
    (request,) = node.effects.frames(Verify)
    *firewalled, unblocked = map(b.key_of, OTHERS)
    for witness in firewalled:
        node.receive_frame(witness, Verified(request.nonce, gone=True))
    node.advance(0.05)
    node.receive_frame(unblocked, Verified(request.nonce, gone=False))

    assert node.status_after(0.6, BOB) is Status.ALIVE


def test_crash_check_is_discarded_if_the_member_restarts_in_the_meantime() -> None:
    node = node_linked_to_bob_and(*OTHERS)
    break_link_to_bob(node)

    node.receive(signed_alive(BOB, incarnation=2))

    assert node.status_after(0.9, BOB) is Status.ALIVE


@pytest.mark.parametrize(
    ("has_hung_up", "refused", "returns", "is_confirmed"),
    [
        pytest.param(True, True, False, True, id="killed"),
        pytest.param(False, True, False, False, id="firewall"),
        pytest.param(True, False, False, False, id="not refused"),
        pytest.param(True, True, True, False, id="restarted in between"),
    ],
)
def test_death_without_witnesses_is_a_crash_only_after_a_hang_up_and_a_refusal(
    has_hung_up: bool, refused: bool, returns: bool, is_confirmed: bool
) -> None:
    node = node_linked_to_bob_and()
    node.advance(1)
    node.handle(LinkLost(b.key_of(BOB), has_hung_up=has_hung_up))
    if returns:
        node.receive(signed_alive(BOB, incarnation=2))

    node.effects.clear()
    node.receive(suspect(BOB, incarnation=2 if returns else 1, by=ME))
    while node.status(BOB) is not Status.DEAD:
        tcp_pings = node.effects.of(OpenStream)
        node.effects.clear()
        for tcp_ping in tcp_pings:
            node.handle(StreamFailed(tcp_ping.stream, "failed", refused=refused))
        node.fire_next_timer()

    assert node.member(BOB).crash_confirmed is is_confirmed


def test_crash_checks_are_deduplicated_and_limited_in_number() -> None:
    """
    Bob asks the node to check each of 20 members twice. The checks of the last four
    members exceed the limit.
    """
    names = b.numbered_names(20)
    node = node_linked_to_bob_and().add_nodes(*names)

    for name in sorted(names * 2):
        node.receive_frame(b.key_of(BOB), Verify(NONCE, name, incarnation=1))

    assert len(node.effects.of(OpenStream)) == 16
    assert node.effects.frames(Verified) == [Verified(NONCE, gone=False)] * 8


def test_link_that_times_out_during_a_partition_starts_no_crash_check() -> None:
    far_side = b.numbered_names(GROUP_SIZE)
    node = Verifier(others=[*OTHERS, *far_side], unresponsive=far_side)
    node.link_to(BOB)
    node.receive(*(suspect(name) for name in far_side))

    assert node.handle(LinkLost(b.key_of(BOB))) == []


def test_crash_check_starts_after_a_refused_tcp_ping_but_not_a_clean_close() -> None:
    node = node_linked_to_bob_and(*OTHERS)
    assert node.handle(LinkLost(b.key_of(BOB), reason="leaving")) == []

    while not node.effects.of(OpenStream):
        node.fire_next_timer()
    (tcp_ping,) = node.effects.of(OpenStream)
    effects = node.handle(StreamFailed(tcp_ping.stream, "refused", refused=True))
    assert effects.of(OpenStream)[0].to == tcp_ping.to


@pytest.mark.parametrize(("incarnation", "gone"), [(1, True), (2, False)])
def test_peer_confirms_a_crash_only_for_the_incarnation_that_it_knows(
    incarnation: int, gone: bool
) -> None:
    """A witness only reports its result. It does not declare the member dead itself."""
    node = node_linked_to_bob_and(*OTHERS)

    effects = node.receive_frame(b.key_of(EVE), Verify(NONCE, BOB, incarnation))
    for tcp_ping in effects.of(OpenStream):
        node.handle(StreamFailed(tcp_ping.stream, "refused", refused=True))

    assert node.status_after(0.2, BOB) is Status.ALIVE
    response = SendOverLinks(Verified(NONCE, gone=gone), to=(b.key_of(EVE),))
    assert response in node.effects


@pytest.mark.parametrize("refused", [True, False])
def test_witness_sends_a_tcp_ping_even_to_a_member_that_it_already_lists_as_dead(
    refused: bool,
) -> None:
    """The witness reports the result of the TCP ping, not its earlier verdict."""
    node = node_linked_to_bob_and(*OTHERS)
    node.receive(dead(BOB, by=ME))

    effects = node.receive_frame(b.key_of(EVE), Verify(NONCE, BOB, incarnation=1))
    (tcp_ping,) = effects.of(OpenStream)
    node.handle(StreamFailed(tcp_ping.stream, "failed", refused=refused))
    node.advance(0.2)

    assert node.effects.frames(Verified) == [Verified(NONCE, gone=refused)]


def test_witness_sends_no_tcp_ping_if_the_crash_is_already_confirmed() -> None:
    node = node_linked_to_bob_and(*OTHERS)
    node.receive(dead(BOB, by=ME))
    node.receive_frame(b.key_of("ann"), BOB_CRASHED)

    effects = node.receive_frame(b.key_of(EVE), Verify(NONCE, BOB, incarnation=1))

    assert effects.frames(Verified) == [Verified(NONCE, gone=True)]
    assert not effects.of(OpenStream)


def test_crash_confirmation_is_checked_while_our_own_link_to_the_member_is_open() -> (
    None
):
    node = node_linked_to_bob_and(*OTHERS)

    assert node.receive_frame(b.key_of(EVE), BOB_CRASHED).sent(Ping, to=BOB)
    assert node.status(BOB) is Status.SUSPECT

    node.handle(LinkLost(b.key_of(BOB)))
    node.receive_frame(b.key_of(EVE), BOB_CRASHED)
    assert node.member(BOB).crash_confirmed
    effects = node.advance(0)
    assert effects.flooded(to="ann") == [(ClaimKind.CRASHED, BOB, 1)]
    assert not effects.flooded(to=EVE)


def test_crash_confirmation_for_an_already_dead_member_is_reported_once() -> None:
    node = node_linked_to_bob_and(*OTHERS)
    node.receive(dead(BOB, by=ME))

    node.receive_frame(b.key_of(EVE), BOB_CRASHED)
    assert node.receive_frame(b.key_of("ann"), BOB_CRASHED) == []
    node.receive(signed_alive(BOB, incarnation=2))

    changes = node.effects.notified(events.MemberChanged)
    assert [change.member.crash_confirmed for change in changes] == [False, True, False]
