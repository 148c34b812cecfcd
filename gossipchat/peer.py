"""
One whole member without I/O: membership, replication and chat as one machine.

(Elsewhere a *peer* is the node at the other end of a link.)

Nothing else knows all three. An event from outside goes to the one that it is for; what
that one says to another is handed on at once; the rest is for the driver to carry out.
This is how a message gets from ``say`` on one node to the screens of another:

    event           is handled by   which
    SayRequest        chat            signs it, and wants it on disk: Persist
    Persisted       chat            answers who said it, and lets it travel: Publish
    Publish         replication     sends it to its neighbours: SendFrames
    FrameReceived   replication     (on the other node) checks it: BatchesArrived
    BatchesArrived     chat            reads it, and wants it on disk: Persist
    Persisted       chat            shows it: Deliver; and says that it is Kept
    Kept            replication     may forget it, and asks for more
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from gossipchat import effects
from gossipchat.chat import events as chat
from gossipchat.effects import Count, MemberIdentified, Moment, Notify, guarded
from gossipchat.membership import events as membership
from gossipchat.membership.events import Member, PacketReceived, SendPacket, Status
from gossipchat.membership.identity import KIND_TAG
from gossipchat.membership.machine import Membership
from gossipchat.replication import events as replication
from gossipchat.replication.events import FrameReceived, FramesReceived
from gossipchat.replication.machine import Replication
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire import datagrams
from gossipchat.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.wire.frames import MembershipFrame
from gossipchat.wire.memberlist import encode

if TYPE_CHECKING:
    from gossipchat.chat.machine import Chat

Event = membership.Event | replication.Event | chat.Event
Effect = membership.Effect | replication.Effect | chat.Effect

MEMBERSHIP, REPLICATION, CHAT = "membership", "replication", "chat"

_OF_CHAT = (
    effects.Publish,
    effects.BatchesPersisted,
    effects.BatchesNotPersisted,
    effects.BackfillRequest,
)
_OF_MEMBERSHIP = effects.WantLink, effects.SendOverLinks, effects.RoundTrip
ROUTES: dict[type, str] = {
    **dict.fromkeys([*_OF_CHAT, *_OF_MEMBERSHIP], REPLICATION),
    **dict.fromkeys([effects.BatchesArrived, effects.RegisterChanged], CHAT),
    **dict.fromkeys([datagrams.DigestDatagram, datagrams.DialBack], REPLICATION),
    **dict.fromkeys([datagrams.ReceiptDatagram, datagrams.ReceiptQueryDatagram], CHAT),
}
"""Who gets what one machine says to another, and each datagram of gossipchat's own."""

REACHABLE = {Status.ALIVE: 0, Status.SUSPECT: 1}
"""Whom messages may reach, the likelier first."""


class Peer:
    """One whole member, without I/O. Queries go to the three machines themselves."""

    def __init__(
        self, membership: Membership, replication: Replication, chat: Chat | None
    ) -> None:
        """*chat* None: it is a member only, and *replication* keeps no logs."""
        self.membership = membership
        self.replication = replication
        self._chat = chat
        self._keys: dict[NodeName, AuthorKey] = {}
        """Of the other members that run gossipchat, dead ones included."""
        self._nodes: dict[AuthorKey, dict[NodeName, Member]] = {}
        """The same by their keys; who was heard of last is last."""

    @property
    def chat(self) -> Chat:
        """What is said. Only for those who know that this member has chat."""
        if self._chat is None:
            raise RuntimeError("this member has no chat")
        return self._chat

    def name_of(self, key: AuthorKey) -> NodeName | None:
        """The member that has *key*, this one included; None: nobody is known to."""
        if key == self.replication.local_key:
            return self.membership.name
        member = self._node(key)
        return member.name if member is not None else None

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """What follows from *event*, in the order in which it is to be done."""
        match event:
            case PacketReceived(_, messages) if DatagramMessage in map(type, messages):
                return self._read_datagrams(event, moment)
            case PacketReceived():
                return self._tell(event, moment, MEMBERSHIP)
            case FrameReceived(link, frame) if isinstance(frame, MembershipFrame):
                peer = self.replication.peer_on(link)
                if peer is None:
                    return []  # the link has ended meanwhile
                heard = membership.MembershipFrameReceived(peer, frame)
                return self._tell(heard, moment, MEMBERSHIP)
            case FramesReceived():
                return self._read_frames(event, moment)
            case effects.TimerFired((str(machine), key)):
                return self._tell(effects.TimerFired(key), moment, machine)
            case effects.Started():
                begun = self._tell(event, moment, MEMBERSHIP, REPLICATION, CHAT)
                return begun + self._tell_of_the_dead(moment)
            case effects.Stalled():
                return self._tell(event, moment, MEMBERSHIP, REPLICATION)
            case effects.LeaveRequest():  # replication hears of it last: see ``_hand_on``
                return self._tell(event, moment, CHAT, MEMBERSHIP)
        if isinstance(event, replication.Event):
            return self._tell(event, moment, REPLICATION)
        is_chat = isinstance(event, chat.Event)
        return self._tell(event, moment, CHAT if is_chat else MEMBERSHIP)

    def _tell(self, event: Any, moment: Moment, *machines: str) -> list[Effect]:
        """What follows when *machines* hear of *event*, one after the other."""
        follows: list[Effect] = []
        told: Sequence[Effect]
        for machine in machines:
            if machine == MEMBERSHIP:
                told = self.membership.handle(event, moment.now)
            elif machine == REPLICATION:
                told = self.replication.handle(event, moment.now)
            else:
                told = self._chat.handle(event, moment) if self._chat else []
            for effect in told:
                follows += self._hand_on(machine, effect, moment)
        return follows

    def _hand_on(self, machine: str, effect: Effect, moment: Moment) -> list[Effect]:
        """*effect* of *machine*; or what follows, if it is meant for another one."""
        if other := ROUTES.get(type(effect)):
            return self._tell(effect, moment, other)
        match effect:
            case effects.StartTimer(key, delay):
                return [effects.StartTimer((machine, key), delay)]
            case SendDatagram(to, datagram):
                member = self._node(to)
                if member is None:
                    return [Count("datagrams.unaddressed")]
                own = DatagramMessage(self.replication.local_key, datagram)
                return [SendPacket(member.address, (encode(own),))]
            case effects.Rename():
                return [effect, *self._tell(effect, moment, CHAT)]
            case Notify(effects.LinkMade() | effects.LinkLost() as changed):
                return [effect, *self._tell(changed, moment, MEMBERSHIP)]
            case Notify(membership.NameChanged(name)):
                me = self.membership.state.local_node
                named = MemberIdentified(name, me.key, me.address)
                return [effect, *self._tell(named, moment, CHAT)]
            case Notify(membership.MemberChanged(member)):
                return [effect, *self._tell_of_member(member, moment)]
            case Notify(effects.MemberForgotten(name) as forgotten):
                self._forget(name)
                return [effect, *self._tell(forgotten, moment, CHAT)]
            case Notify(membership.LeaveDone()):
                # links last: what was said just before leaving still travels
                return [
                    *self._tell(effects.LeaveRequest(), moment, REPLICATION),
                    effect,
                ]
        return [effect]

    def _read_frames(self, event: FramesReceived, moment: Moment) -> list[Effect]:
        """
        Frames for membership one by one, for replication together. What follows from
        one is not lost when another one breaks a machine.
        """
        follows: list[Effect] = []
        rest: list[FrameReceived] = []
        for each in event.frames:
            if isinstance(each.frame, MembershipFrame):
                follows += guarded(each, partial(self.handle, each, moment))
            else:
                rest.append(each)
        for told in self.replication.handle(FramesReceived(tuple(rest)), moment.now):
            follows += guarded(told, partial(self._hand_on, REPLICATION, told, moment))
        return follows

    def _read_datagrams(self, packet: PacketReceived, moment: Moment) -> list[Effect]:
        """Membership hears its part first, so that it is known who is who."""
        rest = tuple(
            one for one in packet.messages if not isinstance(one, DatagramMessage)
        )
        follows = self._tell(PacketReceived(packet.source, rest), moment, MEMBERSHIP)
        for own in (one for one in packet.messages if isinstance(one, DatagramMessage)):
            if type(own.datagram) not in ROUTES:
                follows.append(Count("dropped.datagram_of_unknown_kind"))
            elif own.sender not in self._nodes:
                follows.append(Count("dropped.datagram_of_unknown_sender"))
            else:
                follows += self._tell(own, moment, ROUTES[type(own.datagram)])
        return follows

    # --- membership knows names, replication and chat know keys ---------------------

    def _tell_of_member(self, member: Member, moment: Moment) -> list[Effect]:
        if member.name == self.membership.name:
            return []
        follows, key, before = [], member.key, self._forget(member.name)
        if before and before != key and before not in self._nodes:
            gone = MemberIdentified(member.name, before, member.address, False, True)
            follows = self._tell(gone, moment, CHAT, REPLICATION)
        if key is None or key == self.replication.local_key:
            return follows  # no node of gossipchat; or our name of before, or a copy
        self._keys[member.name] = key
        self._nodes.setdefault(key, {})[member.name] = member
        node = self._node(key) or member
        reachable, left = node.status in REACHABLE, node.status is Status.LEFT
        has_log = KIND_TAG not in node.tags
        named = MemberIdentified(node.name, key, node.address, reachable, left, has_log)
        # chat knows only members that have chat, and forgets one that has it no more
        who = named if has_log else effects.MemberForgotten(node.name)
        follows += self._tell(who, moment, CHAT)
        return follows + self._tell(named, moment, REPLICATION)

    def _tell_of_the_dead(self, moment: Moment) -> list[Effect]:
        """
        Members that are known from the disk alone lack what is said from now on, and
        are counted for that. What they have said tells who of them has chat.
        """
        follows: list[Effect] = []
        members = self.membership.members() if self._chat else []
        dead = (member for member in members if member.status is Status.DEAD)
        for member in sorted(
            dead, key=lambda one: one.changed_at
        ):  # the last name counts
            if member.key and self.chat.directory.has_chat(member.key):
                follows += self._tell_of_member(member, moment)
        return follows

    def _node(self, key: AuthorKey) -> Member | None:
        """
        The other member that has *key*. A node that was renamed is a dead member under
        its name of before: the one counts that lives, or was heard of last.
        """
        named = reversed(self._nodes.get(key, {}).values())
        return min(named, key=lambda one: REACHABLE.get(one.status, 2), default=None)

    def _forget(self, name: NodeName) -> AuthorKey | None:
        """Returns the key that the member had."""
        if key := self._keys.pop(name, None):
            del self._nodes[key][name]
            if not self._nodes[key]:
                del self._nodes[key]
        return key
