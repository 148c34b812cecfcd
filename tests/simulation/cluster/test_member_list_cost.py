"""
Test that the work for an event about one member does not depend on the cluster's size.

Work is measured in executed lines of Python, which is the same on every machine. Work
that is linear in the size would make the departure of half of a cluster quadratic.
"""

from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import LinkLost
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.wire.memberlist import (
    OUR_VSN,
    Alive,
    Dead,
    Message,
    Ping,
    Suspect,
)
from gossipchat.cluster.wire.serf import encode_tags
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.line_counts import count_lines

SMALL_SIZE = 70
LARGE_SIZE = 700

SUBJECTS = range(20, 30)
"""The numbers of the members that the measured events are about."""

MAX_GROWTH = 1.2
"""The factor by which the work may grow when the cluster is ten times as large."""


def name_of(number: int) -> NodeName:
    return NodeName(f"member-{number}")


def alive(number: int, incarnation: int = 1) -> Alive:
    key = Ed25519PrivateKey.from_private_bytes(number.to_bytes(32))
    return Alive(
        incarnation=incarnation,
        node=name_of(number),
        address=Address(f"198.18.{100 + number // 250}.{number % 250 + 1}", 7946),
        meta=encode_tags({IDENTITY_TAG: identity_tag(key, name_of(number), b"")}),
        vsn=OUR_VSN,
    )


def packet(*messages: Message) -> events.PacketReceived:
    return events.PacketReceived(alive(0).address, messages)


def measure_life_cycle(size: int) -> dict[str, int]:
    """
    Count the lines of code that a node executes for each kind of membership event.

    The members in ``SUBJECTS`` join, are suspected, refute, leave and so on.
    """
    cluster = SimulatedCluster(seed=1)
    node = cluster.start("local")
    for number in range(size):
        if number not in SUBJECTS:
            node.handle(packet(alive(number)))

    def leave(number: int, incarnation: int) -> events.Event:
        return packet(Dead(incarnation, node=name_of(number), by=name_of(number)))

    stages: list[tuple[str, Callable[[int], events.Event], Status | None]] = [
        ("joins", lambda number: packet(alive(number)), Status.ALIVE),
        (
            "is suspected",
            lambda number: packet(Suspect(1, node=name_of(number), by=name_of(0))),
            Status.SUSPECT,
        ),
        ("refutes", lambda number: packet(alive(number, 2)), Status.ALIVE),
        ("leaves", lambda number: leave(number, 2), Status.LEFT),
        ("returns", lambda number: packet(alive(number, 3)), Status.ALIVE),
        ("leaves again", lambda number: leave(number, 3), Status.LEFT),
        (
            "is forgotten",
            lambda number: events.ForgetMemberRequest(name_of(number)),
            None,
        ),
    ]
    work = {}
    for stage, build_event, status in stages:
        work[stage] = sum(
            measure_event(node, build_event(number)) for number in SUBJECTS
        )
        assert {node.status_of(name_of(number)) for number in SUBJECTS} == {status}

    # The ack carries a digest of the member list, which has just changed.
    ping = Ping(seq_no=1, node=node.name, source_node=name_of(0))
    work["pings"] = measure_event(node, packet(ping))

    member = node.member(name_of(size - 1))
    assert member is not None
    assert member.key is not None
    link_lost = LinkLost(member.key, reason=None)
    membership = node.running_peer.membership
    work["loses its link"] = count_lines(lambda: membership.handle(link_lost, now=0.0))
    node.handle(packet(Suspect(1, node=name_of(0), by=name_of(1))))
    ping = replace(ping, source=alive(0).address)
    work["pings as a suspect"] = measure_event(node, packet(ping))
    return work


def measure_event(node: SimulatedNode, event: events.Event) -> int:
    return count_lines(lambda: node.running_peer.handle(event, node.moment))


@pytest.mark.full
def test_cost_of_one_membership_event_does_not_grow_with_cluster_size() -> None:
    small = measure_life_cycle(SMALL_SIZE)
    large = measure_life_cycle(LARGE_SIZE)

    excessive = {
        stage: (small[stage], large[stage])
        for stage in small
        if large[stage] > MAX_GROWTH * small[stage]
    }
    assert not excessive
