"""
The events that the chat state machine handles and the effects that it returns.

All of them are frozen values. Those that chat shares with replication and membership
are defined in ``gossipchat.cluster.effects``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple

from msgspec import Struct, field, msgpack

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.types import AuthorKey, EntryId, FeedId, NodeName, PersonId
from gossipchat.chat.model.bodies import SendableBody
from gossipchat.chat.model.conversation import Conversation, PrivateRoom
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import PeopleEdited, SessionsChanged
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.model.rules import RuleKey, RuleValue
from gossipchat.chat.protocol.core.encryption import Envelope, MessageCipher, RoomKey
from gossipchat.chat.protocol.core.room_roster import Standing
from gossipchat.chat.protocol.core.shared_items import (
    HeldItem,
    ReadPage,
    SharedItem,
    SharedRoomKeys,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.identity.statements import (
    NameStatement,
    PersistPeople,
    PersonRecord,
)
from gossipchat.chat.team.person import OWNER, AccountId
from gossipchat.chat.team.roster.admins import Admins
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster import effects
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import ValidRanges
from gossipchat.cluster.log.ranges import Ranges
from gossipchat.cluster.membership.events import MemberSilent, PersistCounter
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    SendDatagram,
    SendIndirectly,
)

NO_GRANT = b""
"""The grant under which ``RoomSource`` files the statements that found a room, and the
snapshots that this node can decrypt. Their publisher counts as their creator."""

UNKNOWN_GRANT = b"unknown"
"""The grant under which ``RoomSource`` files the statements that have a valid
signature, but were unreadable when they arrived."""


RECORD_KINDS = (EntryKind.ROOM_CHANGE, EntryKind.ROOM_KEY, EntryKind.ROOM_SNAPSHOT)
"""The kinds of entry that are stored as ``RoomRecord``."""

MAX_ROOM_NAMES = 4096
"""Maximum number of names that are remembered as taken. Further rooms get a suffix that
is long enough to be unique."""


# --- Values that frontends show -------------------------------------------------------


class Broadcast(Struct, frozen=True, kw_only=True):
    """A payload that a program sent to every member with ``Cluster.broadcast``."""

    id: BroadcastId
    order_key: int
    wall_ms: int
    """The time of sending, according to the author's clock."""
    topic: str
    payload: bytes


class PrivateRoomChanged(Struct, frozen=True):
    """A notification that a private room's members or their states may have changed."""

    room: RoomName


class PreferencesChanged(Struct, frozen=True):
    """A notification that a local person's read sets or devices have changed."""

    person: PersonId
    pages: tuple[ReadPage, ...] | None = None
    """The pages that have been merged on disk, or None if the devices changed."""


class ChoicesShared(Struct, frozen=True):
    """
    A notification of the choices in log entries that a local person's devices wrote.

    Storage does not save choices. For a remote entry, this therefore comes before the
    ``Persist``: if the node crashes before it has saved them, it fetches the entry
    again.
    """

    person: PersonId
    items: tuple[HeldItem, ...]


class HostedDeviceErased(Struct, frozen=True):
    """A notification that the database has nothing left of a removed hosted device."""

    device: AuthorKey


class MessagesDiscarded(Struct, frozen=True):
    """A notification that a removal or a loss of authority has voided messages."""

    messages: tuple[ChatMessage, ...]
    """The messages, each with a ``Void`` body in place of its content."""


class RuleChanged(Struct, frozen=True):
    """A notification that a room's flag or a person's membership may have changed."""

    key: RuleKey


class PersonTyping(Struct, frozen=True):
    """A notification that a person is typing in a conversation."""

    person: PersonId
    conversation: Conversation


class RemoteInput(Struct, frozen=True):
    """A notification that a person is active in a conversation, on another device."""

    person: PersonId
    conversation: Conversation


class Receipt(Struct, frozen=True):
    """The nodes that report having an entry on disk."""

    have: tuple[NodeName, ...]
    waiting: tuple[AuthorKey, ...]
    """The counted nodes that have not confirmed the entry."""
    members: int
    """The number of nodes that should get the entry. A team's nodes count even if they
    have left the cluster."""
    room: RoomName | None = None
    """If set, only the nodes in this private room are counted."""
    holders: frozenset[AuthorKey] = frozenset()
    """The keys of the nodes that have the entry, whether they are counted or not."""

    @property
    def of(self) -> int:
        """The number of counted nodes. In a large cluster, they are a sample."""
        return len(self.have) + len(self.waiting)


class ReceiptChanged(Struct, frozen=True):
    """A notification that more nodes have our entry ``id``, the last of its batch."""

    id: EntryId
    receipt: Receipt


# --- Values that storage persists -----------------------------------------------------


class RoomRecord(NamedTuple):
    """
    A log entry with a private room's membership change, key or invitation data.

    The record is stored separately, so it remains after retention deletes its batch.
    """

    id: EntryId
    """The ID that the entry was signed with, even if it is now in a branch."""
    kind: str
    body: bytes


def records_in(batch: Batch) -> tuple[RoomRecord, ...]:
    """
    Return a batch's private room records: membership changes, keys and invitation data.
    """
    # A record is permanent. If its author could erase it, a node that received it late
    # would compute different members.
    return tuple(
        RoomRecord(id=batch.signed.entry(seq), kind=entry.kind, body=entry.body)
        for seq, entry in enumerate(batch.entries(), batch.first)
        if entry.kind in RECORD_KINDS and not entry.is_erasable
    )


class RoomSender(NamedTuple):
    """A device that publishes keys in a private room on behalf of one member."""

    room: bytes
    grant: bytes
    """The ID of the statement that gave the member their role."""
    author: AuthorKey


class KeyOwner(NamedTuple):
    """Everything apart from the key that decides how a sender's messages decode."""

    room: PrivateRoom
    standing: Standing

    def digest(self) -> bytes:
        """Return a hash that changes whenever the messages may decode differently."""
        person, is_admin, cutoffs, is_complete, demotion = self.standing
        tips = [
            None if each is None else sorted(each.items())
            for each in (cutoffs, demotion)
        ]
        encoded = msgpack.encode([self.room.name, person, is_admin, tips, is_complete])
        return sha256(encoded).digest()


class StoredBatch(Struct, frozen=True):
    """A batch, together with the values that its entries decode to."""

    batch: Batch
    messages: tuple[ChatMessage, ...]
    """The chat messages that this node can read, in order. There may be none."""
    records: tuple[RoomRecord, ...] = ()
    broadcasts: Mapping[int, int] = {}
    """The number of broadcasts in each entry that has any, by sequence number."""
    shared: tuple[HeldItem, ...] = ()
    """The keys and preferences that the batch shares among its author's devices."""
    account: AccountId = OWNER
    """If the author's person has a hosted device on this node, its account."""
    room_keys: tuple[SharedRoomKeys, ...] = ()
    """The earlier keys of private rooms that the batch sends to this node."""
    may_erase: frozenset[AuthorKey] | None = None
    """The devices whose messages the batch may erase. None means that it may erase only
    the messages of its own author."""


class StoredName(NamedTuple):
    """
    A statement that sets a person's name, and the ID of the log entry that contains it.
    """

    entry: EntryId
    statement: NameStatement


class StoredRecord(NamedTuple):
    """A private room's record, as read from disk."""

    position: int
    """Orders the records by arrival."""
    record: RoomRecord
    secret: bytes
    """The key that another node has shared for the record, if any."""


class ChangedRoom(NamedTuple):
    """A change to a private room for which this node has been sent a snapshot."""

    id: bytes
    number: int
    """Increases with each change to any room."""
    has_only_keys: bool = False


class RoomsChecked(NamedTuple):
    """How far chat has checked the private rooms. See ``private_rooms``."""

    position: int = 0
    """The number of the last change whose consequences are on disk."""
    team: bytes = b""
    """A hash of the team's roster at the time."""


class CheckedRoom(Struct, frozen=True, kw_only=True):
    """The result of checking a private room, for storage to save."""

    id: bytes
    summary: PrivateRoomSummary | None
    owners: Mapping[RoomSender, KeyOwner] = field(default_factory=dict)
    """The owners of some senders' keys. If one differs from the stored digest, all of
    that sender's messages are decrypted again."""
    has_all_senders: bool = False
    """Whether the senders that are not in ``owners`` have lost their statements."""


class RoomSource:
    """
    Chat's read-only view of the stored rule changes and records of private rooms.

    This class stands for a node that has none. ``storage.private_rooms.room_records``
    has the real queries, which raise ``StorageError`` if the disk cannot be read.
    """

    def rule_value(self, key: RuleKey) -> RuleValue | None:
        """Return a rule's current value, or None if it has never been changed."""
        return None

    def rooms_joined_by(self, person: PersonId) -> Iterable[RoomName]:
        """Return the public rooms whose ``MEMBER`` rule is set for a person."""
        return ()

    def next_change(self, after: int) -> ChangedRoom | None:
        """Return the room whose latest change is the first with a higher number."""
        return None

    def creators(
        self, room: bytes, kind: str, grant: bytes, among: Collection[AuthorKey] | None
    ) -> Sequence[AuthorKey]:
        """Return the devices that have made records under a grant, oldest first."""
        return ()

    def records(
        self, room: bytes, kind: str, grant: bytes, creator: AuthorKey, after: int = 0
    ) -> Iterable[StoredRecord]:
        """Return a device's records under a grant, without any keys it has replaced."""
        return ()

    def key_grants(self, room: bytes, creator: AuthorKey, limit: int) -> list[bytes]:
        """Return the IDs of up to ``limit`` grants that a device's keys refer to."""
        return []

    def statement_records(self, room: bytes, id: bytes) -> Sequence[StoredRecord]:
        """Return the records that carry a statement, in order of arrival."""
        return ()

    def rooms_founded_by(self, device: AuthorKey) -> Sequence[bytes]:
        """Return the IDs of the rooms that were created on a device."""
        return ()

    def has_changes_by(self, device: AuthorKey) -> bool:
        """Return whether a device has published statements or snapshots for us."""
        return False


class StoredChat(Struct, frozen=True, kw_only=True):
    """The state that chat loads from disk at startup."""

    highest_order_key: int = 0
    """The highest ``Persist.highest_order_key`` that has been stored."""
    people: Sequence[PersonRecord] = ()
    """Everyone that this node knows, in any order."""
    restricted_devices: tuple[AuthorKey, ...] = ()
    """The devices whose stored messages a removal may have discarded."""
    has_due_messages: bool = False
    """Whether any restored messages or released replies wait for a ``Reveal``."""
    has_held_replies: bool = False
    """Whether any stored reply is waiting for its parent."""
    private_rooms: tuple[PrivateRoomSummary, ...] = ()
    room_source: RoomSource = field(default_factory=RoomSource)
    rooms_checked: RoomsChecked = RoomsChecked()
    has_unchecked_rooms: bool = True
    room_names: tuple[RememberRoom, ...] = ()
    shared: Mapping[AccountId, Sequence[HeldItem]] = field(default_factory=dict)
    """The deletion secrets and completion markers that each local device has."""
    has_due_room_messages: bool = False
    """Whether stored messages are waiting for a ``Reread``."""
    has_due_actions: bool = False
    """Whether stored actions are waiting for a ``JudgeActions``."""
    has_waiting_news: bool = False
    """Whether stored entries are waiting for a ``ReleaseNews``."""
    history: Mapping[FeedId, int] = field(default_factory=dict)
    """The last sequence number of each feed's history."""
    is_fetching_history: bool = False
    counters: dict[str, int] = field(default_factory=dict)
    """The most recent value of each ``PersistCounter``."""


# --- Events ---------------------------------------------------------------------------


class SendRequest(Struct, frozen=True):
    """
    A local person's request to send a message.

    The request completes with the message's ID once the message is on disk. If the body
    refers to another message, as an edit does, the caller must have checked that this
    message exists and that the sender may amend it.
    """

    request_id: Hashable
    sender: PersonId
    conversation: Conversation
    body: SendableBody
    """The body. Chat fills in its mentions."""
    token: str | None = None
    """Stored with the message, so that a client can check whether it was sent."""
    target_lock: bytes | None = None
    """The hash of the key that erases the message being edited or deleted, if it is
    known."""
    room_topic: str = ""
    """For an invitation to a private room, the room's topic. The invitee may be unable
    to read it from the history."""
    waited_ms: int | None = None
    """See ``ChatMessage.waited_ms``."""
    out_of_date: bool = False
    """For a removal from a private room, whether to go ahead without catching up."""


class SharePreferences(Struct, frozen=True):
    """A request to send changed preferences to a local person's other devices."""

    person: PersonId
    pages: Sequence[ReadPage] = ()
    """What is still unshared. These replace any earlier pages that are not sent yet."""
    choices: tuple[SharedItem, ...] = ()
    is_backlog: bool = False
    """Whether more pages will follow, as after a link, so that none should wait."""


class AddHostedDevice(Struct, frozen=True):
    """New keys, already on disk, for a person who has no device on this node."""

    keys: HostedKeys


class LocalTyping(Struct, frozen=True):
    """A request to tell a conversation's participants that a local person is typing."""

    person: PersonId
    conversation: Conversation


class LocalInput(Struct, frozen=True):
    """A request to tell a local person's other devices where the person is active."""

    person: PersonId
    conversation: Conversation


class BroadcastRequest(Struct, frozen=True, kw_only=True):
    """
    A request to send broadcasts. It completes with their IDs, once they are on disk.

    They are written in one batch, so either all of them are stored or none is.
    """

    request_id: Hashable
    messages: tuple[tuple[str, bytes], ...]
    """The topic and the payload of each broadcast. There can be as many as
    ``MAX_BROADCASTS_PER_ENTRY``, with a total size of ``MAX_BATCH_BODY_BYTES``."""


class BorrowFeed(Struct, frozen=True, kw_only=True):
    """A request for a ``FeedLease``. It completes with None if there can be none."""

    request_id: Hashable


class ReturnFeed(Struct, frozen=True):
    """The ``FeedLease`` has ended, and all of its batches have been reported."""


class RevokeRequest(Struct, frozen=True, kw_only=True):
    """A request to write a ``Revocation``. It completes once the entry is on disk."""

    request_id: Hashable
    ids: tuple[str, ...]


class RevocationsFound(Struct, frozen=True):
    """Revocations have arrived: another device's, or our own from before a restore."""

    author: AuthorKey
    ids: tuple[str, ...]


class CreateRoomRequest(Struct, frozen=True):
    """A request to create a private room. It completes with its first entry's ID."""

    request_id: Hashable
    sender: PersonId
    name: str
    continues: bytes = b""
    """The ID of the stranded room that the new room continues, if any."""


class JoinRoomRequest(Struct, frozen=True):
    """A request to accept the invitation to a private room."""

    request_id: Hashable
    sender: PersonId
    room: PrivateRoom


class LeaveRoomRequest(Struct, frozen=True):
    """A request to give up membership of a private room."""

    request_id: Hashable
    sender: PersonId
    room: PrivateRoom


RoomRequest = CreateRoomRequest | JoinRoomRequest | LeaveRoomRequest
"""The requests, other than messages, that change the members of a private room."""

WriteRequest = SendRequest | BroadcastRequest | RevokeRequest | RoomRequest
"""The requests that append entries to the local feed."""


class AskForReceipts(Struct, frozen=True):
    """Ask another member now whether it has the local entries that need a receipt."""


class ReportExpired(Struct, frozen=True):
    """Tell the streams now what has expired, because every neighbor has been asked."""


class LossReported(Struct, frozen=True):
    """The program has been told that retention deleted unconfirmed local entries."""


class AcceptLoss(Struct, frozen=True):
    """Stop expecting receipts for the local entries that retention has deleted."""


class ReceiptRequest(Struct, frozen=True):
    """
    A request to find out which nodes have an entry. It completes with a ``Receipt``.
    """

    request_id: Hashable
    id: EntryId
    room: PrivateRoom | None = None
    """The entry's room if it is private. Only its members' nodes are then queried."""
    recipients: frozenset[AuthorKey] = frozenset()
    """The nodes of a direct message's recipient, which a sample could leave out."""


class NumberedMessage(NamedTuple):
    """A message's place in live streams. See the fields of ``ChatMessage``."""

    n: int
    news_number: int
    is_overtaken: bool


class News(Struct, frozen=True, kw_only=True):
    """What storage has just released to live streams."""

    messages: tuple[NumberedMessage, ...] = ()
    last_broadcast: int = 0
    """The highest position of a broadcast, or 0 if none was released."""
    has_waiting: bool = False
    """Whether any stored entry has yet to be released."""
    notice_number: int = 0
    """If news has expired before it could be released, the news number of the notice
    that says so. It comes before the ``messages``."""


class BroadcastsAppended(Struct, frozen=True, kw_only=True):
    """Consecutive batches of a ``FeedLease`` are on disk."""

    batches: tuple[Batch, ...]
    news: News


class NewsExpired(Struct, frozen=True):
    """Retention has deleted entries that live streams were still waiting for."""

    news: News


class WaitingFeed(Struct, frozen=True, kw_only=True):
    """A feed with stored entries that live streams cannot deliver yet."""

    feed: FeedId
    next_seq: int
    """The entry that the others are waiting for, or 0 if the feed has just forked."""
    last_seq: int
    """The last entry that is waiting."""
    missing: Ranges
    """The entries before ``last_seq`` that have not been stored."""

    @property
    def is_next_missing(self) -> bool:
        """Whether the awaited entry has yet to arrive, rather than to become ready."""
        return self.missing.covers(self.next_seq)


class NewsReleased(Struct, frozen=True, kw_only=True):
    """The response to ``ReleaseNews``."""

    news: News = News()
    waiting: tuple[WaitingFeed, ...] = ()
    missed: tuple[effects.ExpiredEntries, ...] = ()
    """The part of ``ReleaseNews.expired`` that has caused a notice."""
    partly_expired: frozenset[FeedId] = frozenset()
    """The feeds in ``ReleaseNews.expired`` that must be reported again, because some
    of their expired entries follow one that had yet to be released."""
    has_more: bool = False
    failed: bool = False


class Persisted(Struct, frozen=True):
    """The response to ``Persist``: the write with this number is on disk."""

    number: int
    first_n: int
    """The arrival number of the first entry. The others are numbered consecutively."""
    already_stored: tuple[int, ...] = ()
    """The indexes of the batches that were already on disk, and so were already
    shown."""
    erased: frozenset[int] = frozenset()
    """The arrival numbers of the messages that had been deleted before they arrived.
    Their content was not written, and must not be shown."""
    has_new_keys: bool = False
    """Whether the write stored new keys with which ``OpenMessages`` can decrypt
    messages."""
    has_due_room_messages: bool = False
    """Whether the write has left messages of private rooms for a ``Reread``."""
    changed_rooms: tuple[ChangedRoom, ...] = ()
    has_due_actions: bool = False
    """Whether the write has left actions for a ``JudgeActions``. A remote action is not
    shown until it has been judged, and then gets a new arrival number."""
    held: frozenset[int] = frozenset()
    """The arrival numbers of the replies that must not be shown yet, because their
    parents are not visible. ``Reveal`` later gives them new numbers."""
    has_due_replies: bool = False
    """Whether the write stored the parent of a held reply, which is now due."""
    late: frozenset[int] = frozenset()
    """The arrival numbers of the messages that sort before one that was shown."""
    news: News = News()


class PersistFailed(Struct, frozen=True):
    """The response to a ``Persist`` that wrote nothing. Users see the reason."""

    number: int
    reason: str


class Revealed(Struct, frozen=True):
    """
    The response to ``Reveal``: stored messages that have become visible.

    The messages have new arrival numbers.
    """

    messages: tuple[ChatMessage, ...] = ()
    has_due_messages: bool = False
    """Whether another ``Reveal`` is needed."""
    has_held_replies: bool = False
    """Whether any stored reply is waiting for its parent."""
    failed: bool = False


class RereadDone(Struct, frozen=True):
    """The response to ``Reread``."""

    messages: tuple[ChatMessage, ...] = ()
    """The messages that now decode differently, with new arrival numbers."""
    ciphers: tuple[MessageCipher, ...] = ()
    """The keys that storage has used."""
    has_more: bool = False
    needed_room: bytes | None = None
    """The room of the next due message, if it was missing from ``Reread.owners``."""
    has_due_actions: bool = False
    """Whether the step has left actions for a ``JudgeActions``."""
    has_due_messages: bool = False
    """Whether any stored message waits for a ``Reveal``."""
    has_held_replies: bool = False
    """Whether any stored reply is waiting for its parent."""
    failed: bool = False


class RemovalApplied(Struct, frozen=True, kw_only=True):
    """
    Storage's result for one step of applying a device's removal to its messages.

    This is the response to ``ApplyRemoval``.
    """

    discarded: tuple[ChatMessage, ...] = ()
    """The messages that this step has discarded, without their content."""
    resume_from: int | None = None
    """The position for the next step, or None if this step was the last."""
    has_due_messages: bool = False
    """Whether any stored message, such as a restored one, waits for a ``Reveal``."""
    names: tuple[StoredName, ...] = ()
    """The latest name statements of the requested devices that remain valid. Only the
    last step returns them."""
    branch_records: frozenset[bytes] = frozenset()
    """The digests of the device's private room records that remain valid but are stored
    in a branch of a forked feed. Only the last step returns them."""
    failed: bool = False


class ActionsJudged(Struct, frozen=True, kw_only=True):
    """The response to ``JudgeActions``."""

    changed: tuple[ChatMessage, ...] = ()
    """The actions that have begun or ceased to count."""
    shown: tuple[ChatMessage, ...] = ()
    """The actions that have become visible, with new arrival numbers."""
    retracted: tuple[ChatMessage, ...] = ()
    """The actions that no longer count, each with a ``Void`` body."""
    has_more: bool = False
    failed: bool = False


class RoomKeysFound(Struct, frozen=True, kw_only=True):
    """The response to ``FindRoomKeys``."""

    keys: tuple[bytes, ...] = ()
    copies: tuple[RoomKey, ...] = ()
    """Copies of the keys' records that the recipient may be unable to fetch."""
    resume_after: int = 0
    is_finished: bool = False
    """Whether the search has reached the end and has no keys left to send."""
    failed: bool = False

    def __repr__(self) -> str:
        # The keys must not reach a log.
        return f"RoomKeysFound({len(self.keys)} keys)"


class UnsharedKeysFound(Struct, frozen=True, kw_only=True):
    """
    The direct message keys that a person's other devices lack, as found by storage.

    This is the response to ``FindUnsharedKeys``.
    """

    account: AccountId = OWNER
    devices: frozenset[AuthorKey] = frozenset()
    items: tuple[SharedItem, ...] = ()
    resume_after: int = 0
    is_finished: bool = False
    failed: bool = False


class MessagesOpened(Struct, frozen=True, kw_only=True):
    """
    The direct messages that storage decrypted with keys from a linked device.

    This is the response to ``OpenMessages``. The messages have new arrival numbers.
    """

    messages: tuple[ChatMessage, ...] = ()
    has_more: bool = False
    has_due_messages: bool = False
    """Whether any stored message waits for a ``Reveal``."""
    has_held_replies: bool = False
    """Whether any stored reply is waiting for its parent."""
    failed: bool = False


class PrivateDataErased(Struct, frozen=True, kw_only=True):
    """The response to ``ErasePrivateData``."""

    has_more: bool = False
    failed: bool = False


StorageResponse = (
    Revealed
    | NewsReleased
    | RemovalApplied
    | ActionsJudged
    | RereadDone
    | RoomKeysFound
    | UnsharedKeysFound
    | MessagesOpened
    | PrivateDataErased
)
"""The responses to a ``StorageRequest``."""

_FromUsers = (
    WriteRequest
    | LocalTyping
    | LocalInput
    | SessionsChanged
    | ReceiptRequest
    | PeopleEdited
)
_FromNode = effects.Started | effects.LeaveRequest | effects.TimerFired | RosterChanged
_FromStorage = Persisted | PersistFailed | NewsExpired | StorageResponse
_FromLogs = effects.BatchesArrived | effects.RegisterChanged | effects.Rename
Event = (
    _FromUsers
    | AskForReceipts
    | ReportExpired
    | LossReported
    | AcceptLoss
    | BorrowFeed
    | BroadcastsAppended
    | ReturnFeed
    | SharePreferences
    | AddHostedDevice
    | effects.ValidEntriesChanged
    | effects.HistoryFound
    | effects.ExpiredElsewhere
    | effects.FloorLearned
    | _FromNode
    | _FromStorage
    | MembersChanged
    | _FromLogs
    | DatagramMessage
)

# --- Effects --------------------------------------------------------------------------


class Persist(Struct, frozen=True):
    """
    Write batches atomically. Responses must arrive in the order of ``number``.

    If ``is_local`` is true, this node wrote the batch, and it must be fsynced before
    the response.
    """

    number: int
    batches: tuple[StoredBatch, ...]
    is_local: bool
    arrived_ms: int
    highest_order_key: int = 0
    """The value of the node's ``OrderClock``, from which a restart continues."""
    discarded_parents: frozenset[EntryId] = frozenset()
    """The parents that replies must not wait for, because the removal of their device
    has invalidated them."""
    history: tuple[effects.HistoryEnd, ...] = ()
    """Where history ends, for the feeds for which no write has recorded that yet."""


class Reread(Struct, frozen=True, kw_only=True):
    """
    Ask storage to decrypt the next few room messages that may now decode differently.

    Storage first saves the results of checking rooms, which can make messages due.
    It calls the functions from its own thread, stores the resulting messages and
    responds with ``RereadDone``.
    """

    checked_rooms: tuple[CheckedRoom, ...]
    checked: RoomsChecked
    owners: Mapping[bytes, Callable[[RoomSender], KeyOwner | None]]
    """``KnownRoom.owner_of`` for each room that is loaded."""
    unwrap: Callable[[AuthorKey, RoomKey], bytes]
    """Returns the key that an author published, or empty bytes if it is not for us."""
    read: Callable[
        [KeyOwner, MessageCipher, Batch, int, bool | None], ChatMessage | None
    ]
    """Decrypts an entry of a batch. See ``room_decryption.decrypt_entry``."""
    wall_ms: int


class ApplyRemoval(Struct, frozen=True, kw_only=True):
    """
    Ask storage to update which of a device's messages are discarded.

    Removing a device from the team discards its messages, except for the entries that
    the removal lists as still valid. Each request processes a limited number of
    messages.

    Storage responds with ``RemovalApplied``.
    """

    device: AuthorKey
    valid: ValidRanges | None
    """The device's entries that remain valid, or None if all of them do."""
    is_all_valid: bool = False
    """Whether ``valid`` covers every stored entry, so that no branch has to be read."""
    position: int = 0
    """Where to resume: 0 at first, then the ``resume_from`` of the previous
    response."""
    name_sources: Mapping[AuthorKey, ValidRanges | None] = field(default_factory=dict)
    """The devices whose name statements storage reads in the last step. Each is
    mapped to its valid entries, or to None if all of its entries are valid."""


class JudgeActions(Struct, frozen=True, kw_only=True):
    """
    Ask storage to judge the next few actions whose verdicts may have changed.

    Storage responds with ``ActionsJudged``. See ``authority``.
    """

    admins: Admins | None
    """The team's admins, or None outside a team. If they differ from those of the
    previous request, all actions are judged again."""
    roster_label: bytes = b""
    """The same applies if this differs, because a removal may have been invalidated.
    ``devices`` would say so too, but does not survive a crash."""
    is_discarded: Callable[[EntryId], bool]
    """Returns whether a removal has discarded an entry. It must be thread-safe."""
    is_cut_off: Callable[[EntryId], bool]
    """Like ``is_discarded``, but false if the roster merely lacks the device."""
    devices: frozenset[AuthorKey] = frozenset()
    """The devices whose actions must all be judged again."""
    wall_ms: int


class KeyRecipient(Struct, frozen=True, kw_only=True):
    """The devices of one person that are entitled to a private room's earlier keys."""

    id: bytes
    """The name under which storage saves the progress of the transfer."""
    sender: AuthorKey
    """The local device that sends the keys. It sends only those that it was given
    itself, and not those that the node has for other people."""
    devices: frozenset[AuthorKey]
    readers: frozenset[AuthorKey]
    """The devices for which the keys are encrypted. If a local device is one of them,
    the node stores which devices have been sent each key."""
    since: int = 0
    """The order key of the earliest key that the person may have."""
    invitation: tuple[bytes, ...] | None = None
    """The invitation's tags, or None for the sender's own person."""
    snapshots: frozenset[bytes] = frozenset()
    """The hashes of the snapshots' keys that the person may have."""

    def needs(self, kind: str, room_key: RoomKey, *, is_late: bool) -> bool:
        """Return whether to send the key of a stored record."""
        if kind == EntryKind.ROOM_SNAPSHOT:
            return room_key.envelope.sum in self.snapshots
        if kind != EntryKind.ROOM_KEY or room_key.order_key < self.since:
            return False
        return not is_late or self.needs_late_key(room_key)

    def needs_late_key(self, room_key: RoomKey) -> bool:
        """Return whether to send a key that arrives after the transfer has begun."""
        # A creator who knew of the invitation has either encrypted the key for the
        # invitee, or knows of a removal that has yet to arrive here.
        return self.invitation is None or not room_key.may_follow(self.invitation)


class FindRoomKeys(Struct, frozen=True, kw_only=True):
    """
    Ask storage for the next few keys of a private room that a recipient lacks.

    Storage responds with ``RoomKeysFound``.
    """

    room: bytes
    recipient: KeyRecipient
    after: int | None
    """The ``resume_after`` of the previous response, once its keys have been sent.
    Storage persists this position, and resumes from it if a request passes None."""
    unwrap: Callable[[AuthorKey, RoomKey], bytes]
    """Like ``Reread.unwrap``, but only with the key of the recipient's ``sender``."""


class FindUnsharedKeys(Struct, frozen=True, kw_only=True):
    """
    Ask storage for the keys of direct messages that a person's other devices lack.

    Each request covers a limited number of messages. Storage responds with
    ``UnsharedKeysFound``.
    """

    person: PersonId
    account: AccountId
    """The account of the person's local device."""
    devices: frozenset[AuthorKey]
    after: int | None
    """The arrival number of the last message whose key has been sent to the devices.
    Storage persists this position, and resumes from it when a later request for the
    same devices passes None."""
    key_of: Callable[[AuthorKey, Envelope], bytes]
    """Returns the key of an author's envelope, or empty bytes if it is not for us."""


class OpenMessages(Struct, frozen=True, kw_only=True):
    """
    Ask storage to decrypt direct messages with keys that a linked device has sent.

    Each request covers a limited number of messages. Storage responds with
    ``MessagesOpened``.
    """

    read: Callable[[Batch, int, bytes], ChatMessage | None]
    """Decrypts the entry with a sequence number in a batch, given its key."""
    wall_ms: int


class ErasePrivateData(Struct, frozen=True, kw_only=True):
    """
    Ask storage to delete the keys and plaintext that it had for one hosted device.

    The encrypted entries stay, as on any other node. Each request deletes a limited
    number of messages. Storage responds with ``PrivateDataErased``.
    """

    person: PersonId
    account: AccountId
    device: AuthorKey
    remaining: tuple[AuthorKey, ...]
    """The other local devices."""
    people: frozenset[PersonId]
    """The people who still use this node."""
    rooms: Mapping[RoomName, bytes]
    """The IDs of the private rooms that a local person may still read, by name."""


class RememberRoom(Struct, frozen=True):
    """Persist the name that a private room has on this node."""

    id: bytes
    name: RoomName


class Deliver(Struct, frozen=True):
    """Show these messages in the given order. They are already on disk."""

    messages: tuple[ChatMessage, ...]


class DeliverNews(Struct, frozen=True, kw_only=True):
    """Append the messages from a news number on to the live streams."""

    first_number: int
    messages: tuple[ChatMessage, ...] | None
    """The messages in order, or None if they have to be read from the database."""


class DeliverBroadcasts(Struct, frozen=True):
    """Tell the application that it can read broadcasts up to a position."""

    last_position: int


class ReleaseNews(Struct, frozen=True, kw_only=True):
    """
    Ask storage to release the next few waiting entries to live streams.

    Storage responds with ``NewsReleased``.
    """

    skip: Mapping[FeedId, int] = field(default_factory=dict)
    """For some feeds, the sequence number up to which to stop waiting."""
    expired: tuple[effects.ExpiredEntries, ...] = ()
    """What retention has deleted on every neighbor, so that it will not arrive."""
    learned_floors: tuple[effects.ExpiredEntries, ...] = ()
    """The floors to save for replication. They cause no notice by themselves."""
    order_key: int = 0
    """The current value of the order clock."""
    wall_ms: int = 0
    history_ends_at: int | None = None
    """The current order key, if the node has fetched all the history that it can."""


class Reveal(Struct, frozen=True):
    """
    Ask storage to show the restored messages and held replies that are now due.

    Storage responds with ``Revealed``.
    """

    wall_ms: int
    """The time to record as their arrival time."""
    ends_reply_wait: bool = False
    """Whether to also show the replies whose parents are still missing."""


StorageRequest = (
    Reveal
    | ReleaseNews
    | ApplyRemoval
    | JudgeActions
    | Reread
    | FindRoomKeys
    | FindUnsharedKeys
    | OpenMessages
    | ErasePrivateData
)
"""The requests for one step of background work. See ``Storage.execute``."""

_RESPONSE_TYPES: dict[type[StorageRequest], type[StorageResponse]] = {
    Reveal: Revealed,
    ReleaseNews: NewsReleased,
    ApplyRemoval: RemovalApplied,
    JudgeActions: ActionsJudged,
    Reread: RereadDone,
    FindRoomKeys: RoomKeysFound,
    OpenMessages: MessagesOpened,
    ErasePrivateData: PrivateDataErased,
}


def failure_of(request: StorageRequest) -> StorageResponse:
    """Return the response which says that storage could not carry out a request."""
    if isinstance(request, FindUnsharedKeys):
        return UnsharedKeysFound(account=request.account, failed=True)
    return _RESPONSE_TYPES[type(request)](failed=True)


_ToUsers = (
    effects.RequestCompleted
    | effects.RequestRejected
    | Deliver
    | DeliverNews
    | DeliverBroadcasts
)
_ToNode = effects.StartTimer | effects.Notify
_ToStorage = Persist | StorageRequest | RememberRoom | PersistPeople | PersistCounter
_ToPeers = effects.Publish | SendDatagram | SendIndirectly | MemberSilent
_ToLogs = (
    effects.BatchesPersisted
    | effects.BatchesNotPersisted
    | effects.BackfillRequest
    | effects.ExpiryQuery
)
Effect = _ToUsers | _ToNode | _ToStorage | _ToPeers | _ToLogs
