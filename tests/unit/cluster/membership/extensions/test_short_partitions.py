"""Tests for a large partition that ends while a node is still detecting it."""

import pytest

from gossipchat.base.containers import batched
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.claims import HEALS
from gossipchat.cluster.membership.extensions.flood import short_alive
from gossipchat.cluster.wire.frames import MAX_CLAIMS, ClaimKind, Claims
from gossipchat.cluster.wire.memberlist import Ack, Ping
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Effects, Harness

CONFIG = b.quiet_config(probe_interval=9000.0)
FAR_SIDE = b.numbered_names(40)


def report(node: Harness, kind: ClaimKind, *names: str) -> None:
    node.receive_frame(b.key_of(EVE), b.short_claims(kind, *names))


def detecting_node() -> Harness:
    """Start a node that has just been told to suspect the far side."""
    node = Harness(CONFIG).start().add_nodes(BOB, EVE, *FAR_SIDE)
    node.advance(60)
    node.link_to(BOB, EVE)
    report(node, ClaimKind.SUSPECT, *FAR_SIDE)
    return node


def receive_ping_from_far_side(node: Harness) -> Effects:
    source = b.address_of(FAR_SIDE[0])
    ping = Ping(
        seq_no=1, node=b.local_node().name, source=source, source_node=FAR_SIDE[0]
    )
    return node.receive(ping, source=source)


def test_accusations_are_not_passed_on_once_a_suspect_has_been_heard_from() -> None:
    assert detecting_node().advance(1).flooded(to=BOB)
    node = detecting_node()

    receive_ping_from_far_side(node)

    assert not node.advance(1).flooded(to=BOB)


def test_verdict_is_not_accepted_while_a_heal_is_expected() -> None:
    node = detecting_node()
    node.advance(2)
    receive_ping_from_far_side(node)

    report(node, ClaimKind.DEAD, FAR_SIDE[1])

    assert node.status_after(1, FAR_SIDE[1]) is Status.SUSPECT


def test_busy_node_checks_a_verdict_that_closely_follows_the_suspicion() -> None:
    """Both may have crossed the partition together, and been read far apart."""
    node = detecting_node()
    node.stall(0.7)

    report(node, ClaimKind.DEAD, FAR_SIDE[1])

    assert node.status_after(0.8, FAR_SIDE[1]) is Status.SUSPECT
    assert node.status_after(1.5, FAR_SIDE[1]) is Status.DEAD


def test_ping_from_a_dead_member_is_no_contact_until_the_member_acks() -> None:
    """The pings of one side keep arriving throughout a one-way partition."""
    node = detecting_node()
    node.advance(2)
    report(node, ClaimKind.DEAD, *FAR_SIDE)

    effects = receive_ping_from_far_side(node)

    assert "heals.contacts" not in effects.counters()
    [ping] = effects.sent(Ping, to=FAR_SIDE[0])
    assert "heals.contacts" in node.receive(Ack(ping.seq_no)).counters()


@pytest.mark.full
@pytest.mark.parametrize(("suspects", "is_forwarded"), [(6, True), (40, False)])
def test_large_cluster_does_not_take_a_few_failures_for_a_partition(
    suspects: int, is_forwarded: bool
) -> None:
    """A ping from one suspect must not hold up the detection of unrelated ones."""
    node = Harness(CONFIG).start().add_nodes(BOB, EVE, *b.numbered_names(1000))
    node.advance(60)
    node.link_to(BOB, EVE)
    report(node, ClaimKind.SUSPECT, *FAR_SIDE[:suspects])

    receive_ping_from_far_side(node)

    assert bool(node.advance(1).flooded(to=BOB)) == is_forwarded


@pytest.mark.full
def test_heal_is_forwarded_at_once_however_many_frames_it_takes() -> None:
    names = b.numbered_names((HEALS.burst + 1) * MAX_CLAIMS)
    node = Harness(CONFIG).start().add_nodes(BOB, EVE, *names).link_to(BOB, EVE)
    members = node.membership.state.members.named(names)

    for chunk in batched(members, MAX_CLAIMS):
        claims = tuple(short_alive(member, incarnation=2) for member in chunk)
        frame = Claims(short_claims=claims, is_heal=True)
        node.receive_frame(b.key_of(EVE), frame)

        assert [each for each in node.advance(0).frames(Claims) if each.is_heal] == [
            frame
        ]
