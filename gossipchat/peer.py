"""
One whole member without I/O: membership, replication and chat as one machine.

(Elsewhere a *peer* is the node at the other end of a link.)

Nothing else knows all three. An event from outside goes to the one that it is for; what
that one says to another is handed on at once; the rest is for the driver to carry out.
This is how a message gets from ``say`` on one node to the screens of another:

    event           is handled by   which
    SayAsked        chat            signs it, and wants it on disk: Persist
    Persisted       chat            answers who said it, and lets it travel: Publish
    Publish         replication     sends it to its neighbours: SendFrames
    FrameReceived   replication     (on the other node) checks it: RunsArrived
    RunsArrived     chat            reads it, and wants it on disk: Persist
    Persisted       chat            shows it: Deliver; and says that it is Kept
    Kept            replication     may forget it, and asks for more
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from gossipchat.chat import events as chat
from gossipchat.effects import (
    Count,
    EntryWanted,
    Kept,
    LeaveAsked,
    LinkLost,
    LinkMade,
    MemberForgotten,
    MemberNamed,
    Moment,
    Notify,
    NotKept,
    PageArrived,
    Publish,
    Rename,
    RoundTrip,
    RunsArrived,
    SendOverLinks,
    Stalled,
    Started,
    StartTimer,
    TimerFired,
    WantLink,
    guarded,
)
from gossipchat.membership import events as membership
from gossipchat.membership.events import Member, PacketReceived, SendPacket, Status
from gossipchat.membership.identity import KIND_TAG
from gossipchat.membership.machine import Membership
from gossipchat.replication import events as replication
from gossipchat.replication.events import FrameReceived, FramesReceived
from gossipchat.replication.machine import Replication
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.datagrams import (
    DatagramReceived,
    DialBack,
    DigestTold,
    HasAsked,
    HasUpTo,
    OwnDatagram,
    SendDatagram,
)
from gossipchat.wire.frames import MembershipFrame
from gossipchat.wire.memberlist import encode

if TYPE_CHECKING:
    from gossipchat.chat.machine import Chat

Event = membership.Event | replication.Event | chat.Event
Effect = membership.Effect | replication.Effect | chat.Effect
ChatEvent = chat.Event

MEMBERSHIP, REPLICATION, CHAT = "membership", "replication", "chat"


class MachineTimer(NamedTuple):
    """The timer *key* of one of the three."""

    machine: str
    key: Hashable


class Peer:
    """One whole member, without I/O. Queries go to the three machines themselves."""

    def __init__(
        self, membership: Membership, replication: Replication, chat: Chat | None
    ) -> None:
        """*chat* None: it is a member only, and *replication* keeps no logs."""
        self.membership = membership
        self.replication = replication
        self._chat = chat
        self._nodes = KnownNodes(replication.me)
        self._tell = {
            MEMBERSHIP: self._tell_membership,
            REPLICATION: self._tell_replication,
            CHAT: self._tell_chat,
        }

    @property
    def chat(self) -> Chat:
        """What is said. Only for those who know that this member has chat."""
        if self._chat is None:
            raise RuntimeError("this member has no chat")
        return self._chat

    def name_of(self, key: AuthorKey) -> NodeName | None:
        """The member that has *key*, this one included; None: nobody is known to."""
        if key == self._nodes.me:
            return self.membership.name
        member = self._nodes.get(key)
        return member.name if member is not None else None

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """What follows from *event*, in the order in which it is to be done."""
        match event:
            case PacketReceived(_, messages) if OwnDatagram in map(type, messages):
                return self._read_datagrams(event, moment)
            case PacketReceived():
                return self._tell_membership(event, moment)
            case FrameReceived(link, frame) if isinstance(frame, MembershipFrame):
                peer = self.replication.peer_on(link)
                if peer is None:
                    return []  # the link has ended meanwhile
                return self._tell_membership(membership.FrameHeard(peer, frame), moment)
            case FramesReceived():
                return self._read_frames(event, moment)
            case TimerFired(MachineTimer(machine, key)):
                return self._tell[machine](TimerFired(key), moment)
            case Started():
                return [
                    *self._tell_membership(event, moment),
                    *self._tell_replication(event, moment),
                    *self._tell_chat(event, moment),
                    *self._tell_of_the_dead(moment),
                ]
            case Stalled():
                return [
                    *self._tell_membership(event, moment),
                    *self._tell_replication(event, moment),
                ]
            case LeaveAsked():
                # replication hears of it when all others have: see ``_hand_on``
                return [
                    *self._tell_chat(event, moment),
                    *self._tell_membership(event, moment),
                ]
            case _ if isinstance(event, replication.Event):
                return self._tell_replication(event, moment)
            case _ if isinstance(event, chat.Event):
                return self._tell_chat(event, moment)
            case _:
                return self._tell_membership(event, moment)

    def _hand_on(self, machine: str, effect: Effect, moment: Moment) -> list[Effect]:
        """*effect* of *machine*; or what follows, if it is meant for another one."""
        match effect:
            case StartTimer(key, delay):
                return [StartTimer(MachineTimer(machine, key), delay)]
            case SendDatagram(to, datagram):
                member = self._nodes.get(to)
                if member is None:
                    return [Count("datagrams.unaddressed")]
                own = OwnDatagram(self._nodes.me, datagram)
                return [SendPacket(member.address, (encode(own),))]
            case Publish() | Kept() | NotKept():
                return self._tell_replication(effect, moment)
            case EntryWanted(id):
                hole = replication.Hole(id.feed, id.seq, id.seq)
                return self._tell_replication(replication.PageWanted((hole,)), moment)
            case RunsArrived() | PageArrived():
                return self._tell_chat(effect, moment)
            case Rename():
                return [effect, *self._tell_chat(effect, moment)]
            case WantLink() | SendOverLinks() | RoundTrip():
                return self._tell_replication(effect, moment)
            case Notify(LinkMade() | LinkLost() as changed):
                return [effect, *self._tell_membership(changed, moment)]
            case Notify(membership.NameChanged(name)):
                me = self.membership.me
                named = MemberNamed(name, me.key, me.address)
                return [effect, *self._tell_chat(named, moment)]
            case Notify(membership.MemberChanged(member)):
                return [effect, *self._tell_of_member(member, moment)]
            case Notify(MemberForgotten(name) as forgotten):
                self._nodes.forget(name)
                return [effect, *self._tell_chat(forgotten, moment)]
            case Notify(membership.LeaveDone()):
                # links last: what was said just before leaving still travels
                return [*self._tell_replication(LeaveAsked(), moment), effect]
            case _:
                return [effect]

    def _tell_membership(self, event: membership.Event, moment: Moment) -> list[Effect]:
        told = self.membership.handle(event, moment.now)
        return [e for one in told for e in self._hand_on(MEMBERSHIP, one, moment)]

    def _tell_replication(
        self, event: replication.Event, moment: Moment
    ) -> list[Effect]:
        told = self.replication.handle(event, moment.now)
        return [e for one in told for e in self._hand_on(REPLICATION, one, moment)]

    def _tell_chat(self, event: ChatEvent, moment: Moment) -> list[Effect]:
        if self._chat is None:
            return []
        told = self._chat.handle(event, moment)
        return [e for one in told for e in self._hand_on(CHAT, one, moment)]

    def _tell_of_member(self, member: Member, moment: Moment) -> list[Effect]:
        """Chat and replication hear of members that have a key: gossipchat's nodes."""
        if member.name == self.membership.name:
            return []
        before = self._nodes.key_of(member.name)
        holder = self._nodes.changed(member)
        effects: list[Effect] = []
        if before not in (None, member.key) and self._nodes.get(before) is None:
            gone = MemberNamed(member.name, before, member.address, False, True)
            effects += self._tell_chat(gone, moment)
            effects += self._tell_replication(gone, moment)
        if holder.key in (None, self._nodes.me):
            return effects  # our name of before, or a copy
        reachable, left = holder.status in REACHABLE, holder.status is Status.LEFT
        has_log = KIND_TAG not in holder.tags
        named = MemberNamed(
            holder.name, holder.key, holder.address, reachable, left, has_log
        )
        # chat knows only members that have chat, and forgets one that has it no more
        who = named if has_log else MemberForgotten(holder.name)
        return [
            *effects,
            *self._tell_chat(who, moment),
            *self._tell_replication(named, moment),
        ]

    def _tell_of_the_dead(self, moment: Moment) -> list[Effect]:
        """
        Members that are known from the disk alone lack what is said from now on, and
        are counted for that. The disk does not tell who of them has chat; what they
        have said does.
        """
        if self._chat is None:
            return []
        knows = self._chat.directory.has_chat
        dead = [
            member
            for member in self.membership.members()
            if member.status is Status.DEAD and member.key and knows(member.key)
        ]
        dead.sort(key=lambda member: member.changed)  # the last name of a key counts
        return [e for member in dead for e in self._tell_of_member(member, moment)]

    def _read_frames(self, event: FramesReceived, moment: Moment) -> list[Effect]:
        """
        Frames for membership one by one, for replication together. What follows from
        one is not lost when another one breaks a machine.
        """
        effects: list[Effect] = []
        others: list[FrameReceived] = []
        for each in event.frames:
            if isinstance(each.frame, MembershipFrame):
                effects += guarded(each, partial(self.handle, each, moment))
            else:
                others.append(each)
        together = FramesReceived(tuple(others))
        for effect in self.replication.handle(together, moment.now):
            follow = partial(self._hand_on, REPLICATION, effect, moment)
            effects += guarded(effect, follow)
        return effects

    def _read_datagrams(self, packet: PacketReceived, moment: Moment) -> list[Effect]:
        """
        Some of *packet* is of gossipchat's own. Membership hears the rest first, so
        that it is known who is who.
        """
        own = [each for each in packet.messages if isinstance(each, OwnDatagram)]
        rest = tuple(
            each for each in packet.messages if not isinstance(each, OwnDatagram)
        )
        effects = self._tell_membership(PacketReceived(packet.source, rest), moment)
        for each in own:
            machine = MACHINE_OF.get(type(each.datagram))
            if machine is None:
                effects.append(Count("dropped.datagram_of_unknown_kind"))
            elif self._nodes.get(each.sender) is None:
                effects.append(Count("dropped.datagram_of_unknown_sender"))
            else:
                came = DatagramReceived(each.sender, packet.source, each.datagram)
                tell = self._tell_chat if machine == CHAT else self._tell_replication
                effects += tell(came, moment)
        return effects


MACHINE_OF: dict[type, str] = {
    DigestTold: REPLICATION,
    DialBack: REPLICATION,
    HasUpTo: CHAT,
    HasAsked: CHAT,
}
"""For whom each datagram of gossipchat's own is."""

REACHABLE = (Status.ALIVE, Status.SUSPECT)
"""Whom messages may reach."""


class KnownNodes:
    """
    Which member has which key, dead ones included: a datagram may reach them.

    A member without a key does not run gossipchat, and is told nothing of its own. A
    node that was given another name is a dead member under the one of before: of those
    with the same key the one counts that lives, or was heard of last.
    """

    def __init__(self, me: AuthorKey) -> None:
        self.me = me
        self._members: dict[AuthorKey, dict[NodeName, Member]] = {}
        """Of each key, the one heard of last at the end."""
        self._keys: dict[NodeName, AuthorKey] = {}

    def get(self, key: AuthorKey) -> Member | None:
        """The member that has *key*; never this one."""
        named = reversed(self._members.get(key, {}).values())
        return min(named, key=_rank, default=None)

    def key_of(self, name: NodeName) -> AuthorKey | None:
        """Which key the member *name* has, as far as is known."""
        return self._keys.get(name)

    def changed(self, member: Member) -> Member:
        """Returns who counts for the key of *member* now."""
        self.forget(member.name)
        if member.key is None or member.key == self.me:
            return member  # our name of before, or a copy: nothing is sent there
        self._keys[member.name] = member.key
        self._members.setdefault(member.key, {})[member.name] = member
        return self.get(member.key) or member

    def forget(self, name: NodeName) -> None:
        """That member is remembered no more."""
        key = self._keys.pop(name, None)
        if key is not None:
            del self._members[key][name]
            if not self._members[key]:
                del self._members[key]


def _rank(member: Member) -> int:
    """0 for the living, 1 for suspects, 2 for all others."""
    return [*REACHABLE, member.status].index(member.status)
