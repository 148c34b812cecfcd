"""
Decode batches from other nodes and put them in causal order.

A message that arrives before a message it depends on waits in the ``CausalBuffer``, for
two seconds by default. ``decode_batch`` then turns each entry into a ``ChatMessage``
for the store, and marks it if it is late or is dated too far ahead to be shown yet.
"""

from base64 import b64encode
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.chat import messages
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.encryption import NodeCipher
from gossipchat.chat.events import (
    LATE_MS,
    ChatMessage,
    OrderKey,
    RoomRecord,
    StoredBatch,
)
from gossipchat.chat.messages import (
    BROADCAST,
    PRIVATE,
    ROOM_MESSAGE,
    VOID,
    MessageBody,
    try_decode,
)
from gossipchat.chat.private_rooms import PrivateRooms, records_in
from gossipchat.chat.state import ChatState, LogView
from gossipchat.errors import UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.clock import MAX_FUTURE_MS, SKEW_MARGIN_MS, milliseconds
from gossipchat.log.entry import Entry
from gossipchat.log.feed import NEWEST_FIRST_ENTRIES
from gossipchat.memory import MIB, Budget
from gossipchat.types import (
    AuthorKey,
    BoundedDict,
    EntryId,
    FeedId,
    conversation_name,
    room_name,
)

MAX_HELD_BYTES = 3 * MIB
"""Memory for the held batches. They also count toward replication's limit on data that
is not yet persisted, so this is well below that limit."""

MAX_RELEASED_ENTRIES = 256
"""Number of entries after which further held batches are left for the next reactor
turn. One late batch can release a long chain of others."""

MAX_FAILED_BATCHES_PER_FEED = 16
"""Maximum number of failed writes remembered per feed. The earliest batches are
kept."""

MAX_CLOCK_ADVANCE_MS = MAX_FUTURE_MS - SKEW_MARGIN_MS
"""How far ahead a message can be dated and still advance our clock. The limit for
showing it is ``MAX_FUTURE_MS``."""

EntryPredicate = Callable[[EntryId], bool]


class IncomingBatch(Struct, eq=False):
    """A batch from another node that is waiting to be persisted."""

    batch: Batch
    is_recent: bool
    """Whether its missing dependencies are likely to be in transit, and worth waiting
    for."""
    records: tuple[RoomRecord, ...]
    missing: set[EntryId] = field(default_factory=set)
    """Its missing dependencies. After release, those that did not arrive in time."""


def dependencies_of(batch: Batch, seq: int) -> tuple[EntryId, ...]:
    """Return an entry's causal references, plus its predecessor if in another batch."""
    after = batch.entries()[seq - batch.first].after
    return (EntryId(*batch.feed, seq - 1), *after) if 1 < seq == batch.first else after


class CausalBuffer:
    """
    Hold back batches until the entries that they depend on have arrived.

    Batches wait before they are persisted, so that arrival numbers follow the causal
    order too. Forwarding is not delayed, because replication has already done it.

    Args:
        config: Limits how long batches wait and how many can wait.
        holds: Returns whether an entry is on disk or waiting to be written.
    """

    def __init__(self, config: ChatConfig, holds: EntryPredicate) -> None:
        self._wait, self._max_held = config.causal_wait, config.max_held_batches
        self._holds = holds
        self._held: OrderedDict[IncomingBatch, float] = OrderedDict()
        """The deadline of each held batch."""
        # A batch that is evicted is not lost. It is shown without waiting any longer.
        self.budget = Budget[AuthorKey, IncomingBatch](
            "held_batches", MAX_HELD_BYTES, is_cache=True
        )
        self._entries_left = 0
        """How many more entries the current call of ``admit`` may release."""
        self._feeds: dict[FeedId, list[IncomingBatch]] = {}
        """By feed, the held batches and those that ``admit`` has yet to examine."""
        self._waiters: dict[EntryId, list[IncomingBatch]] = {}
        self._failed_writes = BoundedDict[FeedId, list[EntryId]](self._max_held)
        """By feed, the last entries of batches that could not be written. Those batches
        will arrive again in any order, so their successors wait even if they are
        old."""

    @property
    def deadline(self) -> float:
        """
        The time at which the oldest held batch is released, or infinity if none is.
        """
        return next(iter(self._held.values()), inf)

    def waiting(self, feed: FeedId) -> list[Batch]:
        """Return the held batches of a feed."""
        return [incoming.batch for incoming in self._feeds.get(feed, ())]

    def admit(
        self, arrivals: Sequence[IncomingBatch], now: float
    ) -> Iterator[IncomingBatch]:
        """
        Add new batches, and yield the batches that are now ready, in causal order.

        If too many are ready, the others stay held with a deadline in the past.
        """
        self._entries_left = MAX_RELEASED_ENTRIES
        # Register them all first, so that a batch waits for a dependency later in the
        # list.
        for incoming in arrivals:
            self._feeds.setdefault(incoming.batch.feed, []).append(incoming)
        for incoming in arrivals:
            failed = self._failed_writes.pop(incoming.batch.feed, ())
            if unwritten := [id for id in failed if not self._holds(id)]:
                self._failed_writes[incoming.batch.feed] = unwritten
                incoming.is_recent |= unwritten[0].seq < incoming.batch.first
            self._add_dependencies(incoming, partial(self._is_missing, incoming))
            should_wait = incoming.is_recent or any(
                map(self._is_held_back, incoming.missing)
            )
            if incoming.missing and should_wait and self._wait > 0:
                self._held[incoming] = now + self._wait
                batch = incoming.batch
                self.budget.charge(batch.feed.author, incoming, batch.footprint)
            else:
                yield from self._release(incoming)
        for _, evicted in self.budget.evict():
            yield from self._release(evicted)
        while len(self._held) > self._max_held or (
            self.deadline <= now and self._entries_left > 0
        ):
            due = next(iter(self._held))
            self._entries_left -= due.batch.count
            yield from self._release(due)

    def handle_write_failed(self, batches: tuple[Batch, ...]) -> None:
        """Make held batches wait again for released batches that failed to persist."""
        for batch in batches:
            unwritten = {
                *self._failed_writes.get(batch.feed, ()),
                EntryId(*batch.feed, batch.last),
            }
            self._failed_writes.put(
                batch.feed, sorted(unwritten)[:MAX_FAILED_BATCHES_PER_FEED]
            )
        for incoming in self._held:
            self._add_dependencies(incoming, partial(_batches_contain, batches))

    def _add_dependencies(
        self, incoming: IncomingBatch, is_missing: EntryPredicate
    ) -> None:
        batch = incoming.batch
        after = {id for entry in batch.entries() for id in entry.after}
        for id in filter(
            is_missing,
            {*dependencies_of(batch, batch.first), *after} - incoming.missing,
        ):
            incoming.missing.add(id)
            self._waiters.setdefault(id, []).append(incoming)

    def _is_missing(self, incoming: IncomingBatch, id: EntryId) -> bool:
        if id.feed != incoming.batch.feed:
            return self._is_held_back(id) or not self._holds(id)
        # History is backfilled newest first, so a gap before an old batch is normal.
        is_gap = self._is_held_back(id) or (incoming.is_recent and not self._holds(id))
        return is_gap and id.seq == incoming.batch.first - 1

    def _is_held_back(self, id: EntryId) -> bool:
        batches = self._feeds.get(id.feed, ())
        return any(
            incoming.batch.first <= id.seq <= incoming.batch.last
            for incoming in batches
        )

    def _release(self, first: IncomingBatch) -> list[IncomingBatch]:
        """Release a batch, followed by the batches that were waiting only for it."""
        released = [first]
        for incoming in released:  # The list grows during the loop.
            batch = incoming.batch
            if self._held.pop(incoming, None) is not None:
                self.budget.release(batch.feed.author, incoming)
            _remove_from(self._feeds, batch.feed, incoming)
            for id in incoming.missing:
                _remove_from(self._waiters, id, incoming)
            for seq in range(batch.first, batch.last + 1) if self._waiters else ():
                for waiting in self._waiters.pop(id := EntryId(*batch.feed, seq), ()):
                    waiting.missing.remove(id)
                    if not waiting.missing:
                        self._make_ready(waiting, released)
        return released

    def _make_ready(
        self, incoming: IncomingBatch, released: list[IncomingBatch]
    ) -> None:
        """Add a batch to those being released, or make it the next one to be due."""
        if self._entries_left > 0:
            self._entries_left -= incoming.batch.count
            released.append(incoming)
        else:
            self._held[incoming] = -inf
            self._held.move_to_end(incoming, last=False)


def _batches_contain(batches: Iterable[Batch], id: EntryId) -> bool:
    return any(
        batch.first <= id.seq <= batch.last and batch.feed == id.feed
        for batch in batches
    )


def _remove_from(
    lists: dict[Any, list[IncomingBatch]], key: object, incoming: IncomingBatch
) -> None:
    lists[key].remove(incoming)
    if not lists[key]:
        del lists[key]


def receive_batch(state: ChatState, rooms: PrivateRooms, batch: Batch) -> IncomingBatch:
    """Take in a batch's private room records, and determine whether it is recent."""
    behind_ms = milliseconds(state.clock.highest_seen) - milliseconds(
        batch.entries()[-1].hlc
    )
    is_recent = behind_ms < LATE_MS or _arrived_out_of_order(state.log, batch)
    return IncomingBatch(batch, is_recent, rooms.add_records(records_in(batch)))


def _arrived_out_of_order(log: LogView, batch: Batch) -> bool:
    """Return whether the gap before a batch was probably requested on another link."""
    contiguous_end = log.contiguous_end(batch.feed)
    beyond = EntryId(*batch.feed, contiguous_end + NEWEST_FIRST_ENTRIES + 1)
    return contiguous_end < batch.first < beyond.seq and not log.holds(beyond)


def decode_batch(
    state: ChatState, rooms: PrivateRooms, incoming: IncomingBatch
) -> StoredBatch:
    """Decode each entry of a batch for the store, and advance the hybrid clock."""
    batch, decoded, now_ms = incoming.batch, [], state.reference_ms
    for seq, entry in enumerate(batch.entries(), batch.first):
        decrypted = entry.kind == ROOM_MESSAGE and rooms.decrypt_message(batch, seq)
        message = decrypted or decode_message(batch.feed, seq, entry, rooms.cipher)
        sent_ms = milliseconds(entry.hlc)
        if sent_ms - now_ms > MAX_FUTURE_MS:
            message = replace(message, due_ms=sent_ms - MAX_CLOCK_ADVANCE_MS)
        elif sent_ms - now_ms <= MAX_CLOCK_ADVANCE_MS:
            state.clock.witness(entry.hlc)
        if state.wall_ms - entry.wall_ms > LATE_MS and state.heads.has_newer(message):
            message = replace(message, late=True)
        if incoming.missing and incoming.missing.intersection(
            dependencies_of(batch, seq)
        ):
            message = replace(message, gap=True)
        decoded.append(message)
    return StoredBatch(batch, tuple(decoded), incoming.records)


def index_batch(state: ChatState, stored: StoredBatch) -> None:
    """Add a persisted batch to the directory and to the heads of its rooms."""
    author, epoch = stored.batch.feed
    nicks: dict[str, None] = {}
    for message, entry in zip(stored.messages, stored.batch.entries(), strict=True):
        if message.kind == "open" and (
            introduction := messages.decode_introduction(entry.body)
        ):
            state.directory.record_introduction(author, introduction, entry.hlc)
        elif (
            message.room is not None and message.due_ms is None and message.kind != VOID
        ):
            position = OrderKey(message.hlc, author, epoch, message.id.seq)
            state.heads.add(message.room, position, entry.after)
            nicks[message.nick] = None
    for nick in nicks:
        state.directory.record_nick(author, nick)


def decode_message(
    feed: FeedId, seq: int, entry: Entry, cipher: NodeCipher | None
) -> ChatMessage:
    """Decode an entry without using the keys of private rooms. This never raises."""
    id, kind, body = EntryId(*feed, seq), entry.kind, entry.body
    if kind not in ("open", BROADCAST, PRIVATE, VOID, *messages.PRIVATE_ROOM_KINDS):
        content = try_decode(body, MessageBody) or MessageBody()
        try:
            return ChatMessage.from_entry(
                id, entry, room_name(content.room), kind, content
            )
        except UsageError:
            return ChatMessage.from_entry(id, entry, None, kind, content)
    empty = ChatMessage.from_entry(id, entry, None, kind, MessageBody())
    if kind == "open" and (introduction := messages.decode_introduction(body)):
        return replace(empty, nick=messages.clean_nick(introduction.name))
    if kind == BROADCAST and (broadcast := try_decode(body, messages.BroadcastBody)):
        return replace(
            empty, nick=broadcast.topic, text=b64encode(broadcast.payload).decode()
        )
    if kind == PRIVATE and cipher:
        peer, plaintext = cipher.decrypt(feed.author, body)
        if decrypted := try_decode(plaintext, MessageBody):
            nick, to = map(messages.clean_nick, (decrypted.nick, decrypted.peer))
            kind = (
                decrypted.kind
                if decrypted.kind in messages.DIRECT_MESSAGE_KINDS
                else kind
            )
            with suppress(UsageError):
                room = conversation_name(
                    "@" + (to if feed.author == cipher.local_key else nick)
                )
                return replace(
                    ChatMessage.from_entry(id, entry, room, kind, decrypted),
                    peer=peer,
                    to=to,
                )
    return empty


def messages_of(
    stored: StoredBatch, first_n: int, arrived_ms: int
) -> list[ChatMessage]:
    """
    Return a batch's visible messages, with arrival numbers starting at ``first_n``.
    """
    feed, signed = stored.batch.feed, stored.batch.signed
    visible = [
        message.with_arrival(n, arrived_ms)
        for n, message in enumerate(stored.messages, first_n)
        if message.due_ms is None
    ]
    if feed == signed == stored.messages[0].id.feed:
        return visible
    fork = feed != signed  # The feed may have forked since the batch was decoded.
    return [
        replace(message, id=EntryId(*feed, message.id.seq), fork=fork)
        for message in visible
    ]
