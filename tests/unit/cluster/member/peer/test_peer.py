"""Tests for how ``Peer`` routes events and effects, using fake state machines."""

from collections.abc import Callable, Sequence
from typing import Any, cast

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.chat.node.machines import chat_part
from gossipchat.chat.protocol.machine import Chat
from gossipchat.cluster.effects import BatchesArrived, Count, Moment, Notify
from gossipchat.cluster.kv.events import FlushRequest
from gossipchat.cluster.member.peer import Peer
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import (
    Member,
    MemberForgotten,
    PacketReceived,
    SendPacket,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication.events import FrameReceived, FramesReceived
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryQuestion,
    SendDatagram,
)
from gossipchat.cluster.wire.frames import Claims, Digest, UnknownFrame
from gossipchat.cluster.wire.memberlist import Ack, encode
from testbed.member_list import ManualMemberList

LOCAL_KEY, BENS_KEY, EVES_KEY = (AuthorKey(bytes([number]) * 32) for number in range(3))
ADDRESS = Address("127.0.0.1", 7946)
OTHER_ADDRESS = Address("127.0.0.2", 7946)
DIGEST = DeliveryQuestion(session=1, serial=1, digest=b"d" * 32)
BEN = Member(NodeName("ben"), ADDRESS, Status.ALIVE, incarnation=1, key=BENS_KEY)
NOW = Moment(now=0.0, wall_ms=0)


class FakeStateMachine:
    """
    Stand in for membership, replication or chat.

    Attributes:
        received: The events that were delivered.
        respond: Returns the effects of an event.
    """

    EVENTS = Chat.EVENTS

    def __init__(self) -> None:
        self.received: list[object] = []
        self.respond: Callable[[Any], Sequence[object]] = lambda event: []
        # The attributes that Peer reads from the real state machines.
        self.name = NodeName("local")
        self.local_key = LOCAL_KEY
        self.member_list = ManualMemberList(LOCAL_KEY)
        self.view = self.member_list.view

    def handle(self, event: object, now: object) -> Sequence[object]:
        self.received.append(event)
        return self.respond(event)

    def memory_usage(self) -> list[object]:
        return []

    def peer_on(self, link: int) -> AuthorKey:
        return BENS_KEY


class PeerHarness:
    """A ``Peer`` together with its three fake state machines."""

    def __init__(self) -> None:
        self.membership = FakeStateMachine()
        self.replication = FakeStateMachine()
        self.chat = FakeStateMachine()
        self.peer = Peer(
            membership=cast(Any, self.membership),
            replication=cast(Any, self.replication),
            parts=[chat_part(cast(Any, self.chat))],
        )

    def report(self, *changes: Member | MemberForgotten) -> None:
        """Make membership report that members have changed or have been forgotten."""
        notifications = [Notify(self.membership.member_list.apply(*changes))]
        self.membership.respond = lambda event: notifications
        # Any event for membership will do as the trigger.
        self.peer.handle(events.JoinClusterRequest(ADDRESS), NOW)
        self.membership.respond = lambda event: []


@pytest.mark.parametrize(
    ("changes", "is_sent"),
    [
        pytest.param(
            [BEN, replace(BEN, address=OTHER_ADDRESS, status=Status.DEAD)],
            True,
            id="moved-and-dead",
        ),
        pytest.param([BEN, replace(BEN, key=None)], False, id="no-longer-has-the-key"),
        pytest.param([BEN, MemberForgotten(BEN.name)], False, id="forgotten"),
        pytest.param([], False, id="never-known"),
    ],
)
def test_datagram_is_sent_to_the_current_address_of_a_known_member(
    changes: list[Member | MemberForgotten], is_sent: bool
) -> None:
    node = PeerHarness()
    node.report(*changes)
    node.replication.respond = lambda event: [SendDatagram(BENS_KEY, DIGEST)]

    (effect,) = node.peer.handle(FrameReceived(1, UnknownFrame(99)), NOW)

    packet = SendPacket(OTHER_ADDRESS, (encode(DatagramMessage(LOCAL_KEY, DIGEST)),))
    assert effect == (packet if is_sent else Count("datagrams.unaddressed"))


@pytest.mark.parametrize(
    "event",
    [
        pytest.param("nonsense", id="not-an-event"),
        pytest.param(events.AnnounceLeaveRequest, id="class-in-place-of-an-instance"),
        pytest.param(Count("effect"), id="effect"),
        pytest.param(FlushRequest(), id="for-a-missing-state-machine"),
    ],
)
def test_event_that_no_state_machine_receives_is_an_error(event: Any) -> None:
    node = PeerHarness()

    with pytest.raises(TypeError, match="no state machine receives"):
        node.peer.handle(event, NOW)

    assert node.membership.received == []


def test_packet_is_split_among_state_machines_and_unknown_parts_are_counted() -> None:
    node = PeerHarness()
    node.report(BEN)
    valid = DatagramMessage(BENS_KEY, DIGEST)
    unknown_sender = DatagramMessage(EVES_KEY, DIGEST)
    unknown_type = DatagramMessage(BENS_KEY, UnknownFrame(9))
    packet = PacketReceived(ADDRESS, (Ack(1), valid, unknown_sender, unknown_type))

    effects = node.peer.handle(packet, NOW)

    assert effects == [
        Count("dropped.datagram_unknown_sender"),
        Count("dropped.datagram_unknown_type"),
    ]
    assert node.membership.received[-1] == PacketReceived(ADDRESS, (Ack(1),))
    assert node.replication.received[1:] == [valid]


def test_each_state_machine_gets_one_report_of_all_changes() -> None:
    node = PeerHarness()
    eve = replace(BEN, name=NodeName("eve"), key=EVES_KEY)

    node.report(BEN, eve, replace(BEN, status=Status.SUSPECT))

    (report,) = node.chat.received
    assert node.replication.received == [report]
    assert isinstance(report, MembersChanged)
    assert [each.member.name for each in report.updates] == ["ben", "eve", "ben"]


def test_exception_from_one_frame_is_reported_and_other_effects_survive() -> None:
    good = FrameReceived(1, Claims())
    bad = FrameReceived(1, Claims(wanted=(BEN.name,)))
    for_replication = FrameReceived(2, Digest(bytes(32)))
    arrived = BatchesArrived(())

    def fail(event: object) -> list[object]:
        raise RuntimeError("simulated bug")

    def fail_on_bad_frame(event: Any) -> list[object]:
        return fail(event) if event.frame == bad.frame else [Count("healed")]

    node = PeerHarness()
    node.membership.respond = fail_on_bad_frame
    node.replication.respond = lambda event: [Count("before"), arrived, Count("after")]
    node.chat.respond = fail

    effects = node.peer.handle(FramesReceived((good, bad, good, for_replication)), NOW)

    failures: Any = [effect.event for effect in effects if isinstance(effect, Notify)]
    assert [failure.item for failure in failures] == [bad, arrived]
    counters = [effect.name for effect in effects if isinstance(effect, Count)]
    assert counters == ["healed", "healed", "before", "after"]
