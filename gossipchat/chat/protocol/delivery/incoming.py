"""
Decode the batches that arrive from other nodes.

The ``BatchDecoder`` turns their entries into values for storage. Batches arrive in
any order, and none waits for another. Storage holds back only replies.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from operator import attrgetter

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import MarkedUp, Notice, Redaction, Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import AuthorIntroduction, EntryKind, try_decode
from gossipchat.chat.model.markup import may_have_markup
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.decoding import (
    build_direct_message,
    build_message,
    decode_broadcasts,
    decode_payload,
)
from gossipchat.chat.protocol.core.events import RoomRecord, StoredBatch, records_in
from gossipchat.chat.protocol.core.shared_items import (
    HeldItem,
    SharedRoomKeys,
    read_handover,
    read_room_keys,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.identity.statements import DeviceVersion, NameStatement
from gossipchat.chat.team.person import OWNER, AccountId
from gossipchat.cluster.effects import HandlingFailed
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry

MICROSECONDS_PER_TURN = 4000
"""Estimated CPU time after which further entries are left for the next reactor turn.
The time is estimated, not measured, so that a simulation can be replayed."""

TURNS_PER_WRITE = 8
"""Number of reactor turns for which decoded batches are collected while more are
queued. Each write has a fixed cost of dozens of SQL statements."""

BATCH_MICROSECONDS = 20
"""Estimated CPU time for a batch, in addition to its entries."""

ENTRY_MICROSECONDS = 8
"""Estimated CPU time for decoding an entry."""

ENVELOPE_MICROSECONDS = 150
"""Estimated CPU time for decrypting an entry."""

ITEM_MICROSECONDS = 5
"""Estimated CPU time for checking a key or preference from a linked device."""

STATEMENT_MICROSECONDS = 250
"""Estimated CPU time for applying a name statement."""

MARK_MICROSECONDS = 15
"""Estimated CPU time for applying one of an alert's marks."""

ATTACHMENT_MICROSECONDS = 100
"""Estimated CPU time for sanitizing an attachment's name."""

MARKUP_MICROSECONDS = 150
MARKUP_MICROSECONDS_PER_CHARACTER = 10
"""Estimated CPU time per character for parsing a text with markup, in addition to the
fixed cost ``MARKUP_MICROSECONDS``."""

PLAIN_CHARACTERS_PER_MICROSECOND = 50
"""Estimated number of characters without markup that are processed per microsecond."""


class IncomingBatch(Struct, frozen=True, kw_only=True):
    """A batch from another node that is waiting to be decoded."""

    batch: Batch
    is_live: bool
    """Whether the batch was broadcast, rather than backfilled."""
    records: tuple[RoomRecord, ...]
    first_order_key: int


class _PartialBatch(Struct):
    """A partly decoded batch. Decoding resumes at entry ``next_seq``."""

    incoming: IncomingBatch
    next_seq: int
    messages: list[ChatMessage] = field(default_factory=list)
    broadcasts: dict[int, int] = field(default_factory=dict)
    shared: list[HeldItem] = field(default_factory=list)
    account: AccountId = OWNER
    room_keys: list[SharedRoomKeys] = field(default_factory=list)

    @property
    def is_complete(self) -> bool:
        return self.next_seq > self.incoming.batch.last

    def finish(self) -> StoredBatch:
        return StoredBatch(
            batch=self.incoming.batch,
            messages=tuple(self.messages),
            records=self.incoming.records,
            broadcasts=self.broadcasts,
            shared=tuple(self.shared),
            account=self.account,
            room_keys=tuple(self.room_keys),
        )


class BatchDecoder:
    """
    Decode batches in order, a limited amount in each reactor turn.

    Parsing one message can take milliseconds, so a single batch may need many turns.
    The queue needs no limit of its own, because replication limits the batches that
    have arrived but are not yet persisted.
    """

    def __init__(self, state: ChatState, rooms: PrivateRooms) -> None:
        self._state = state
        self._rooms = rooms
        self._queue: deque[_PartialBatch] = deque()
        self._decoded: list[StoredBatch] = []
        self._turns = 0
        self._microseconds_left = 0

    @property
    def is_idle(self) -> bool:
        """Whether every batch has been decoded."""
        return not self._queue

    @property
    def has_decoded_entries(self) -> bool:
        """Whether any entries have been decoded that ``step`` has yet to return."""
        return bool(self._decoded) or self._is_mid_batch

    @property
    def _is_mid_batch(self) -> bool:
        if not self._queue:
            return False
        current = self._queue[0]
        return current.next_seq > current.incoming.batch.first

    def waiting(self) -> list[Batch]:
        """Return the batches that ``step`` has yet to return."""
        decoded = [stored.batch for stored in self._decoded]
        return decoded + [queued.incoming.batch for queued in self._queue]

    def add(self, arrivals: Iterable[IncomingBatch]) -> None:
        """Queue batches that have arrived together, so that few messages are late."""
        for incoming in sorted(arrivals, key=attrgetter("first_order_key")):
            self._queue.append(_PartialBatch(incoming, next_seq=incoming.batch.first))

    def step(self) -> tuple[list[StoredBatch], list[HandlingFailed]]:
        """
        Decode for one reactor turn, and return the batches to write and any failures.

        A write is due when the queue is empty, or after ``TURNS_PER_WRITE`` turns. From
        then on, decoding stops at the end of the current batch. Even under constant
        load, there are therefore regular moments without decoded entries, which
        ``Chat._reread`` waits for.
        """
        self._microseconds_left = MICROSECONDS_PER_TURN
        self._turns += 1
        is_write_due = self._turns >= TURNS_PER_WRITE
        failures = []
        while self._queue and self._microseconds_left > 0:
            current = self._queue.popleft()
            try:
                self._advance(current)
            except Exception as exc:  # A bug must not affect the other batches.
                failures.append(HandlingFailed(current.incoming, exc))
                continue
            if current.is_complete:
                self._microseconds_left -= BATCH_MICROSECONDS
                self._decoded.append(current.finish())
            else:
                self._queue.appendleft(current)
            if is_write_due:
                break

        if self._queue and not is_write_due:
            return [], failures
        if not self._is_mid_batch:
            self._turns = 0
        decoded = self._decoded
        self._decoded = []
        return decoded, failures

    def _advance(self, current: _PartialBatch) -> None:
        batch = current.incoming.batch
        for entry in batch.entries()[current.next_seq - batch.first :]:
            self._decode_entry(current, batch.feed.entry(current.next_seq), entry)
            current.next_seq += 1
            if self._microseconds_left <= 0:
                return

    def _decode_entry(self, current: _PartialBatch, id: EntryId, entry: Entry) -> None:
        """
        Decode an entry as a message, a broadcast, shared keys or a name statement.
        """
        self._microseconds_left -= ENTRY_MICROSECONDS
        if entry.is_erased:
            return
        if self._state.discarded.has_entry(id):
            # This entry was accepted before the removal. Its message is stored without
            # being shown, in case the removal is invalidated.
            if message := self._decode_message(current.incoming, id, entry):
                self._microseconds_left -= _markup_microseconds(message)
                # A deletion erases its target regardless. It is therefore shown, so
                # that clients drop the text, and then discarded as on any other node.
                erases = entry.deletes and isinstance(message.body, Redaction)
                current.messages.append(replace(message, is_withheld=not erases))
        else:
            self._decode_counting_entry(current, id, entry)

    def _decode_counting_entry(
        self, current: _PartialBatch, id: EntryId, entry: Entry
    ) -> None:
        if message := self._decode_message(current.incoming, id, entry):
            self._microseconds_left -= _markup_microseconds(message)
            current.messages.append(message)
        elif entry.kind == EntryKind.BROADCAST:
            if broadcasts := decode_broadcasts(entry):
                current.broadcasts[id.seq] = len(broadcasts)
                self._microseconds_left -= len(broadcasts)  # Each takes under 1 µs.
        elif entry.kind == EntryKind.HANDOVER:
            self._decode_handover(current, id, entry)
        elif entry.kind == EntryKind.ROOM_HISTORY:
            self._microseconds_left -= ENVELOPE_MICROSECONDS
            current.room_keys += read_room_keys(
                self._state.people, self._state.devices, id.author, entry
            )
        elif entry.kind == EntryKind.PERSON:
            self._microseconds_left -= STATEMENT_MICROSECONDS
            if statement := NameStatement.decode(entry.body):
                self._state.people.apply(statement, id)
        elif entry.kind == EntryKind.INTRODUCTION:
            self._microseconds_left -= STATEMENT_MICROSECONDS
            self._learn_device(id, entry)

    def _learn_device(self, id: EntryId, entry: Entry) -> None:
        """Learn a team device's name and version, even if we never see it online."""
        devices = self._state.people.devices
        introduction = try_decode(entry.body, AuthorIntroduction)
        if introduction is None:
            return
        if devices.name_of(id.author) is None:
            devices.set_name(id.author, introduction.name)
        known = devices.version_of(id.author)
        if known is None or known.order_key < entry.order_key:
            devices.set_version(
                DeviceVersion(
                    version=introduction.program, entry=id, order_key=entry.order_key
                )
            )

    def _decode_message(
        self, incoming: IncomingBatch, id: EntryId, entry: Entry
    ) -> ChatMessage | None:
        message = self._decode_by_kind(incoming.batch, id, entry)
        if message is None:
            return None
        state = self._state
        if incoming.is_live:
            message = replace(message, was_broadcast=True)
        # Backfill that arrives after its request has timed out looks live too.
        is_new = incoming.is_live and state.clock.is_recent(entry.order_key)
        return message.with_displayed_time(state.wall_ms, is_new=is_new)

    def _decode_by_kind(
        self, batch: Batch, id: EntryId, entry: Entry
    ) -> ChatMessage | None:
        match entry.kind:
            case EntryKind.MESSAGE:
                return self._decode_public_message(id, entry)
            case EntryKind.DIRECT_MESSAGE:
                return self._decode_direct_message(id, entry)
            case EntryKind.ROOM_MESSAGE:
                return self._rooms.keys.decrypt(batch, id.seq)
        return None

    def _decode_public_message(self, id: EntryId, entry: Entry) -> ChatMessage | None:
        payload = decode_payload(entry.body)
        if payload is None:
            return None
        try:
            room = PublicRoom(room_name(payload.room))
        except UsageError:
            return None
        people = self._state.people
        sender = people.devices.sender_of(id.author, payload.account, payload.person)
        if sender is None:
            return None
        return build_message(
            id, entry, payload, conversation=room, sender=sender, senders=people.devices
        )

    def _decode_direct_message(self, id: EntryId, entry: Entry) -> ChatMessage | None:
        self._microseconds_left -= ENVELOPE_MICROSECONDS
        plaintext = self._state.devices.decrypt(id.author, entry.body)
        return build_direct_message(id, entry, plaintext, self._state.people.devices)

    def _decode_handover(
        self, current: _PartialBatch, id: EntryId, entry: Entry
    ) -> None:
        state = self._state
        people = state.people
        device = state.devices.writer_for(people.devices.person_on(id.author))
        if current.shared and device.account != current.account:
            return  # The roster has changed in the middle of the batch.
        items = read_handover(
            people, device.person, device.cipher, id.author, entry, state.clock.ceiling
        )
        current.shared += items
        current.account = device.account
        item_microseconds = ITEM_MICROSECONDS * len(items)
        self._microseconds_left -= ENVELOPE_MICROSECONDS + item_microseconds


def receive_batch(
    state: ChatState, rooms: PrivateRooms, batch: Batch, *, is_live: bool
) -> IncomingBatch:
    """
    Prepare a remote batch for decoding, and adopt its order keys.

    Any keys of private rooms in the batch are added to ``rooms``.
    """
    order_keys = [entry.order_key for entry in batch.entries()]
    state.clock.adopt_all(order_keys)
    return IncomingBatch(
        batch=batch,
        is_live=is_live,
        records=rooms.receive(records_in(batch)),
        first_order_key=order_keys[0],
    )


def messages_of(
    stored: StoredBatch, first_n: int, arrived_ms: int
) -> list[ChatMessage]:
    """Return a batch's visible messages, with arrival numbers from ``first_n`` on."""
    offset = first_n - stored.batch.first
    return [
        message.with_arrival(offset + message.id.seq, arrived_ms)
        for message in _in_current_feed(stored)
        if not message.is_withheld
    ]


def _in_current_feed(stored: StoredBatch) -> Sequence[ChatMessage]:
    """Return a batch's messages, with new IDs if its feed has forked meanwhile."""
    feed = stored.batch.feed
    is_branch = feed != stored.batch.signed
    messages = stored.messages
    if not messages or (not is_branch and messages[0].id.epoch == feed.epoch):
        return messages
    return [
        replace(message, id=feed.entry(message.id.seq), fork=is_branch)
        for message in messages
    ]


def _markup_microseconds(message: ChatMessage) -> int:
    body = message.body
    if not isinstance(body, MarkedUp):
        return 0
    cost = 0
    if isinstance(body, Say) and body.attachment is not None:
        cost += ATTACHMENT_MICROSECONDS
    elif isinstance(body, Notice) and body.alert is not None:
        cost += MARK_MICROSECONDS * len(body.alert.marks)
        cost += body.alert.value_bytes // PLAIN_CHARACTERS_PER_MICROSECOND
    if not may_have_markup(body.text):
        return cost + len(body.text) // PLAIN_CHARACTERS_PER_MICROSECOND
    return (
        cost + MARKUP_MICROSECONDS + MARKUP_MICROSECONDS_PER_CHARACTER * len(body.text)
    )
