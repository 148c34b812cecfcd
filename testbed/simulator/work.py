"""
Classify the work that a node does, and say what each kind costs in CPU time.

The costs are fixed numbers rather than measurements of the simulator, so that a seed
replays. They were fitted to traces of 128 real nodes on two cores, where an idle node
uses 2.7 ms per second, and one that sends 20 datagrams a second and receives 8 uses up
its share of 15 ms. A process that has just been scheduled has cold caches, so the costs
are several times what a tight loop would measure.
"""

from collections.abc import Iterator
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import astuple

from gossipchat.chat.protocol.core import events as chat
from gossipchat.chat.team.identity.statements import PersistPeople
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.member.peer import Effect, Event
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.routing.events import SendIfRoom


class Work(Enum):
    """A kind of work that is counted and takes CPU time."""

    WAKEUP = auto()
    """The process gets the CPU."""
    EVENT = auto()
    """The state machines handle an event, including a timer."""
    RECORD = auto()
    """A message, or a row within a message, is decoded and looked up."""
    DATAGRAM_SENT = auto()
    DATAGRAM_RECEIVED = auto()
    DATAGRAM_DISCARDED = auto()
    LINK_WRITE = auto()
    LINK_READ = auto()
    STREAM = auto()
    """One end of a short TCP connection, for a ping or a push/pull."""
    HANDSHAKE = auto()
    """One end of a TLS handshake."""
    MEMBER_CHANGE = auto()
    """A member's change is reported to the other state machines and to clients."""
    DATABASE_WRITE = auto()
    BATCH = auto()
    """A log batch is verified, decoded and stored."""


CPU_SECONDS = {
    Work.WAKEUP: 150e-6,
    Work.EVENT: 120e-6,
    Work.RECORD: 30e-6,
    Work.DATAGRAM_SENT: 150e-6,
    Work.DATAGRAM_RECEIVED: 100e-6,
    Work.DATAGRAM_DISCARDED: 10e-6,
    Work.LINK_WRITE: 200e-6,
    Work.LINK_READ: 150e-6,
    Work.STREAM: 900e-6,
    Work.HANDSHAKE: 3000e-6,
    Work.MEMBER_CHANGE: 300e-6,
    Work.DATABASE_WRITE: 300e-6,
    Work.BATCH: 500e-6,
}

Amounts = Iterator[tuple[Work, int]]


def work_for_event(event: Event) -> Amounts:
    """Yield the work that it takes to receive and handle an event."""
    yield Work.EVENT, 1
    match event:
        case membership.PacketReceived(messages=messages):
            yield Work.DATAGRAM_RECEIVED, 1
            yield Work.RECORD, sum(map(_count_records, messages))
        case membership.StreamReceived(message=message):
            yield Work.STREAM, 1
            yield Work.RECORD, _count_records(message)
        case membership.StreamResponseReceived(message=message):
            yield Work.RECORD, _count_records(message)
        case replication.FrameReceived(frame=frame):
            yield Work.LINK_READ, 1
            yield Work.RECORD, _count_records(frame)
        case replication.FramesReceived(frames=frames):
            yield Work.LINK_READ, 1
            yield Work.RECORD, sum(_count_records(each.frame) for each in frames)
        case replication.LinkOpened() | membership.IdentityChecked(found=True):
            yield Work.HANDSHAKE, 1


def work_for_effect(effect: Effect) -> Amounts:
    """Yield the work that it takes to perform an effect."""
    match effect:
        case membership.SendPacket():
            yield Work.DATAGRAM_SENT, 1
        case replication.SendFrames() | SendIfRoom():
            yield Work.LINK_WRITE, 1
        case membership.OpenStream():
            yield Work.STREAM, 1
        case Notify(MembersChanged(updates=updates)):
            yield Work.MEMBER_CHANGE, len(updates)
        case chat.Persist(batches=batches):
            yield Work.DATABASE_WRITE, 1
            yield Work.BATCH, len(batches)
        case (
            membership.PersistMember()
            | membership.ForgetMember()
            | membership.PersistCounter()
            | PersistPeople()
        ):
            yield Work.DATABASE_WRITE, 1


def _count_records(message: object) -> int:
    """Count a message or frame, and each item of the lists in it."""
    fields = astuple(message) if isinstance(message, Struct) else ()
    return 1 + sum(len(field) for field in fields if isinstance(field, tuple))
