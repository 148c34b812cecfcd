"""
What goes into chat and what comes out of it: frozen values.

What it says to replication, and hears from the others, is in ``gossipchat.effects``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat.messages import (
    AuthorIntroduction,
    MessageBody,
    clean_nick,
    clean_text,
)
from gossipchat.chat.room_members import HashChain, HeldSpan
from gossipchat.chat.users import UserId
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, Reference, RoomName
from gossipchat.wire.datagrams import DatagramMessage, SendDatagram

LATE_MS = 10_000
"""A line that is older, and belongs above shown ones, is marked late."""
RECENT_MESSAGES_PER_ROOM = 16
"""Of each room, among which a start finds what the next line answers."""
MAX_JOINED_ROOMS = 128
"""Rooms that one user can be in."""

# --- what people see ----------------------------------------------------------


class ChatMessage(Struct, frozen=True):
    """One entry as faces show it."""

    n: int
    """This node's arrival number; 0 on the way to the disk, like *arrived_ms*."""
    id: EntryId
    room: RoomName | None
    """None for entries outside any room (``open``)."""
    nick: str
    kind: str
    text: str
    wall_ms: int
    """When its author's machine said it was."""
    arrived_ms: int
    late: bool
    """Sorts before a line already shown here, and came over 10 s after its time."""
    target: Reference | None = None
    """The entry that an ``edit``, ``redact`` or ``react`` is about."""
    gap: bool = False
    """Shown though something that it answers had not come within two seconds."""
    peer: AuthorKey | None = None
    """Of a private message: the node at the other end of the conversation."""
    edited: str | None = None
    """What its author has put in the place of *text*; None: nothing."""
    redacted: bool = False
    """Its author has taken it back; *text* is empty then."""
    reactions: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Each emoji with the nicks that answered with it, in the one order."""
    fork: bool = False
    """Said in one branch of a feed that has forked (docs/protocol.md, "Forks")."""
    hlc: int = 0
    """Its hybrid time, which references to it tell along."""
    to: str = ""
    """Of a private message: the user, or node, that it was written to."""
    tags: str = ""
    """What an IRC client said along, as its client-only tags have it."""
    token: str | None = None
    """On the way to the disk only: see ``SayRequest``."""
    due_ms: int | None = None
    """On the way to the disk only: it is not shown before the clocks say this."""

    @classmethod
    def from_entry(
        cls,
        id: EntryId,
        entry: Entry,
        room: RoomName | None,
        kind: str,
        said: MessageBody,
    ) -> ChatMessage:
        """What was *said* in *entry*, without what can't be shown in a line."""
        nick, text = clean_nick(said.nick), clean_text(said.text)
        tags = said.tags if said.tags.isprintable() else ""
        target = said.target and Reference(EntryId._make(said.target), said.of)
        shown = room, nick, kind, text, entry.wall_ms, 0, False, target
        return cls(0, id, *shown, hlc=entry.hlc, tags=tags, token=said.token)

    def with_arrival(self, n: int, wall_ms: int) -> ChatMessage:
        """This line as it is shown once it is on disk, under the number *n*."""
        return replace(self, n=n, arrived_ms=wall_ms, token=None, due_ms=None)


class Profile(Struct, frozen=True, omit_defaults=True):
    """A user as one session has them, or their node: the body of an entry ``user``."""

    account: str
    nick: str = ""
    """Empty: they are logged in no longer."""
    rooms: Annotated[tuple[RoomName, ...], Meta(max_length=MAX_JOINED_ROOMS)] = ()
    away: str | None = None
    """Why they are away; None: they are not."""
    real: str = ""
    """Their real name, if they have told it."""
    bot: bool = False
    modes: str = ""
    """As on IRC: ``i`` is invisible to searches, ``o`` their node's operator."""
    since_ms: Annotated[int, Meta(ge=0, le=2**53)] = 0
    """Wall time at which they logged in, by their node's clock."""
    claimed: Annotated[int, Meta(ge=0)] = 0
    """When this user first went by this nick (hybrid clock): the earliest keeps it."""
    reason: str | None = None
    """What they said when they last left a room, or all."""

    def without_room(self, room: str) -> Profile:
        return replace(self, rooms=tuple(one for one in self.rooms if one != room))


class User(Profile, frozen=True, kw_only=True):
    """
    Somebody who is logged in at some node, as people see them: as ``nick~abcd`` where
    an earlier claim keeps the nick, and without *claimed*. In ``Notify`` when they
    come, change or go; only the change by which they left has the *reason*.
    """

    author: AuthorKey
    node: NodeName
    reachable: bool = True
    """Their node lives, as seen from here."""
    here: bool = True
    """In a change: false when they are listed no more."""


class RoomMember(Struct, frozen=True):
    """Somebody who can read a private room."""

    id: UserId
    nick: str
    node: NodeName
    founder: bool
    operator: bool
    joined: bool
    """They have taken the invitation; their node can read the room either way."""

    @property
    def qualified_nick(self) -> str:
        """A word that means this user and no other, wherever a nick is asked for."""
        return self.id.to_token(self.nick)


class PrivateRoom(Struct, frozen=True):
    """A private room as one user of this node sees it."""

    name: RoomName
    id: bytes
    state: str
    """``invited``, ``joined``, ``left`` or ``removed``."""
    invited_by: RoomMember
    members: tuple[RoomMember, ...] = ()
    """None are told to who is none."""
    not_invited: tuple[RoomMember, ...] = ()
    not_removed: tuple[RoomMember, ...] = ()
    """Of whom that was tried by somebody who had lost the right: it can be repeated."""


class PrivateRoomChanged(Struct, frozen=True):
    """In ``Notify``: the members of *room* may be others, or one has joined."""

    room: RoomName


class Receipt(Struct, frozen=True):
    """Who has an entry on disk, as the members say themselves."""

    have: tuple[NodeName, ...]
    of: int
    """Members that are counted: those that did not leave, 64 and the author at most."""
    members: int
    """All that did not leave."""
    room: RoomName | None = None
    """The private room whose members alone are counted."""


class Kicked(Struct, frozen=True):
    """In ``Notify``: *account*, of this node, was put out of *room*."""

    account: str
    room: RoomName


class ReceiptChanged(Struct, frozen=True):
    """In ``Notify``: the own entry *id*, the last of its batch, has got further."""

    id: EntryId
    receipt: Receipt


# --- what the store keeps -----------------------------------------------------


class OrderKey(NamedTuple):
    """Where an entry stands in the one order that all nodes share."""

    hlc: int
    author: AuthorKey
    epoch: int
    seq: int

    @property
    def id(self) -> EntryId:
        return EntryId(self.author, self.epoch, self.seq)


class RoomRecord(NamedTuple):
    """A change or a key of a private room: it is kept when its run is not."""

    id: EntryId
    """As it was signed, whatever branch it is in."""
    kind: str
    body: bytes


class StoredBatch(Struct, frozen=True):
    """A run with a line for each of its entries, in order."""

    batch: Batch
    messages: tuple[ChatMessage, ...]
    records: tuple[RoomRecord, ...] = ()


class StoredChat(Struct, frozen=True, kw_only=True):
    """What chat needs to know of the disk at the start."""

    rooms: Mapping[RoomName, list[OrderKey]] = field(default_factory=dict)
    """The ``RECENT_MESSAGES_PER_ROOM`` of each, newest first; the room spoken in last comes last."""
    highest_hlc: int = 0
    """Of all entries that others have said and that are shown here; 0: there are none.
    Of own ones, too, unless the newest is dated more than a day ahead."""
    highest_local_hlc: int = 0
    """Of own ones then: but for those dated more than a day ahead."""
    introductions: Sequence[tuple[AuthorKey, AuthorIntroduction | None, int]] = ()
    """The newest ``open`` of each author, and its hybrid time."""
    users: Sequence[tuple[AuthorKey, str]] = ()
    """The nicks that have spoken at each node."""
    direct_message_peers: Sequence[AuthorKey] = ()
    """Whom somebody here has written to privately."""
    next_due_ms: int | None = None
    """When the first entry that is not shown yet may be; None: all are shown."""
    rules: tuple[ChatMessage, ...] = ()
    """All that was said about the rules of rooms, in the one order."""
    records: tuple[RoomRecord, ...] = ()
    room_names: tuple[RememberRoom, ...] = ()
    needs_reread: bool = False
    """These three are what ``PrivateRooms`` begins with."""


# --- events -------------------------------------------------------------------


class SayRequest(Struct, frozen=True):
    """
    A local user says something. *ask* is answered with its id, once it is on disk.

    *room*: a room, or ``@NICK``, ``@NODE`` or ``@NICK@NODE`` for that user alone.
    *token*: is kept with it, so that whoever asks can find out if it was said.
    *target*: what an ``edit``, ``redact`` or ``react`` is about; whoever asks has
    made sure that it is there and may be treated so. *peer*: in a private
    conversation, the node at its other end, when it is known to whoever asks.
    *tags*: see ``Line``. *topic*: of a private room, for who is invited to it.
    *account*: of who speaks in one; chat fills that in.
    """

    request_id: Hashable
    kind: str
    room: str
    nick: str
    text: str
    token: str | None = None
    target: Reference | None = None
    peer: AuthorKey | None = None
    tags: str = ""
    topic: str = ""
    account: str = ""


class OwnerRenamed(Struct, frozen=True):
    """The user who runs this node is called *nick*."""

    nick: str


class SessionsChanged(Struct, frozen=True):
    """
    The local user *account* is logged in through *sessions*, or through none any more.
    Whoever tells has made sure that they may (``Presence.check``).
    """

    account: str
    sessions: Sequence[Profile] = ()
    nick: str = ""
    """Empty: as before."""
    reason: str | None = None
    """What they say if they leave a room by this, or all."""


class ReceiptRequest(Struct, frozen=True):
    """Who has the entry *id*? *ask* is answered with a ``Receipt``."""

    request_id: Hashable
    id: EntryId
    room: RoomName | None = None
    """Where it stands: in a private room, members alone are asked."""


class ClocksCompared(Struct, frozen=True):
    """The median of our clock and the linked neighbours' is so far ahead of ours."""

    ahead_ms: int


class Persisted(Struct, frozen=True):
    """Answers ``Persist``: batch *number* is on disk."""

    number: int
    first_n: int
    """The arrival number of its first entry; the others follow it."""
    already_stored: tuple[int, ...] = ()
    """Which of its runs were on disk before: what they say was shown then."""


class PersistFailed(Struct, frozen=True):
    """Nothing of batch *number* is on disk; *why* is a sentence for people."""

    number: int
    reason: str


class Revealed(Struct, frozen=True):
    """Answers ``Reveal``: lines under new arrival numbers, and when more are due."""

    messages: tuple[ChatMessage, ...]
    next_due_ms: int | None


class RereadDone(Struct, frozen=True):
    """Answers ``Reread``."""

    messages: tuple[ChatMessage, ...]
    """Those that are others than before, under new arrival numbers."""
    remaining: Reread | None
    """What is left to do."""
    rules: tuple[tuple[RoomName, list[ChatMessage]], ...] = ()
    """All rules of the rooms in which some count no more."""
    failed: bool = False


_FromUsers = SayRequest | SessionsChanged | ReceiptRequest | OwnerRenamed
_FromNode = effects.Started | effects.LeaveRequest | effects.TimerFired
_FromStore = Persisted | PersistFailed | Revealed | RereadDone
_FromPeers = effects.MemberIdentified | effects.MemberForgotten | ClocksCompared
_FromLogs = effects.BatchesArrived | effects.RegisterChanged | effects.Rename
Event = _FromUsers | _FromNode | _FromStore | _FromPeers | _FromLogs | DatagramMessage

# --- effects ------------------------------------------------------------------


class Persist(Struct, frozen=True):
    """
    Write a batch, whole or not at all; answered in the order of the numbers.

    *own*: it holds what was said here, so it is fsynced before the answer.
    """

    number: int
    batches: tuple[StoredBatch, ...]
    is_local: bool
    arrived_ms: int
    needs_reread: bool = False
    """Lines may have to be read again for it: the disk notes that until ``Settled``."""


class Reread(Struct, frozen=True):
    """
    Let the store *read* some runs that were signed for *feed*, from entry *first* on,
    and keep the lines that it gets; ``RereadDone`` follows.

    *read* is given a run, its last hash, and the chain of each of *spans*.
    """

    feed: FeedId
    first: int
    spans: tuple[HeldSpan, ...]
    read: Callable[[Batch, bytes, Mapping[HeldSpan, HashChain]], Iterable[ChatMessage]]
    wall_ms: int
    last: int | None = None
    chains: Mapping[HeldSpan, HashChain] | None = None
    """The store finds both out in the first step."""


class RereadsFinished(Struct, frozen=True):
    """Nothing is left to be read again."""


class RememberRoom(Struct, frozen=True):
    """The private room *id* is called *name* on this node."""

    id: bytes
    name: RoomName


class Deliver(Struct, frozen=True):
    """Show these, in this order; they are on disk."""

    messages: tuple[ChatMessage, ...]


class Reveal(Struct, frozen=True):
    """
    Let the store show what is due at *now_ms*, by the clock of all, as come at
    *wall_ms*, by our own; ``Revealed`` follows.
    """

    now_ms: int
    wall_ms: int


_ToUsers = effects.RequestCompleted | effects.RequestRejected | Deliver
_ToNode = effects.StartTimer | effects.Notify
_ToStore = Persist | Reveal | Reread | RereadsFinished | RememberRoom
_ToPeers = effects.Publish | SendDatagram
_ToLogs = (
    effects.BatchesPersisted | effects.BatchesNotPersisted | effects.BackfillRequest
)
Effect = _ToUsers | _ToNode | _ToStore | _ToPeers | _ToLogs
