"""
What others said: read, and put in the order in which it can be understood.

A line that comes before the one it answers waits for it, two seconds at most
(``CausalBuffer``). Then ``read`` makes of each entry a ``Line``, which the store
keeps, and knows whether it is late, or dated so far ahead that it can't be shown yet.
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
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.state import ChatState, LogView
from gossipchat.errors import UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.clock import MAX_FUTURE_MS, SKEW_MARGIN_MS, milliseconds
from gossipchat.log.entry import Entry
from gossipchat.log.feed import NEWEST_FIRST_ENTRIES
from gossipchat.types import BoundedDict, EntryId, FeedId, conversation_name, room_name

MAX_HELD_BYTES = 4 << 20
"""Of all runs that wait: far below what may wait for the disk."""

MAX_FAILED_BATCHES_PER_FEED = 16
"""Runs of one feed that are remembered as not written: the lowest."""

MAX_CLOCK_ADVANCE_MS = MAX_FUTURE_MS - SKEW_MARGIN_MS
"""How far ahead a line may be dated to move our clock; to be shown, ``MAX_FUTURE_MS``."""

EntryPredicate = Callable[[EntryId], bool]


class IncomingBatch(Struct, eq=False):
    """A run of somebody else, on its way to the disk."""

    batch: Batch
    is_recent: bool
    """What it lacks may be on its way, as when it was said just now."""
    records: tuple[RoomRecord, ...]
    missing: set[EntryId] = field(default_factory=set)
    """What it lacks; once it goes on, what had not come by then."""


def dependencies_of(run: Batch, seq: int) -> tuple[EntryId, ...]:
    """What entry *seq* of *run* comes after, outside of that run."""
    after = run.entries()[seq - run.first].after
    return (EntryId(*run.feed, seq - 1), *after) if 1 < seq == run.first else after


class CausalBuffer:
    """
    Holds runs back whose entries answer what is not here, as long and as many as
    *config* says. *holds*: whether an entry is on disk, or on its way there.

    They wait before they go to the disk, so that arrival numbers have them in the right
    order too. They are handed on to other nodes without waiting, before they come here.
    """

    def __init__(self, config: ChatConfig, holds: EntryPredicate) -> None:
        self._wait, self._max_held = config.causal_wait, config.max_held_batches
        self._holds = holds
        self._held: OrderedDict[IncomingBatch, float] = OrderedDict()
        """Those that wait, and until when."""
        self._bytes = 0
        self._feeds: dict[FeedId, list[IncomingBatch]] = {}
        """The same, and those that have come and were not looked at yet."""
        self._waiters: dict[EntryId, list[IncomingBatch]] = {}
        self._failed_writes = BoundedDict[FeedId, list[EntryId]](self._max_held)
        """Of each feed the ends of runs that the disk has failed at. They come again,
        in any order, so what follows one waits however old it looks."""

    @property
    def deadline(self) -> float:
        """When the first of those that wait goes on without; infinite: none waits."""
        return next(iter(self._held.values()), inf)

    def waiting(self, feed: FeedId) -> list[Batch]:
        """The runs of *feed* that are held back."""
        return [one.batch for one in self._feeds.get(feed, ())]

    def admit(
        self, came: Sequence[IncomingBatch], now: float
    ) -> Iterator[IncomingBatch]:
        """Of *came* and of those that wait: what goes on now, in this order."""
        for one in came:  # what lies further back is not here yet
            self._feeds.setdefault(one.batch.feed, []).append(one)
        for one in came:
            failed = self._failed_writes.pop(one.batch.feed, ())
            if lost := [id for id in failed if not self._holds(id)]:
                self._failed_writes[one.batch.feed] = lost
                one.is_recent |= lost[0].seq < one.batch.first
            self._add_dependencies(one, partial(self._is_missing, one))
            waits = one.is_recent or any(map(self._is_held_back, one.missing))
            if one.missing and waits and self._wait > 0:
                self._held[one] = now + self._wait
                self._bytes += len(one.batch.encoded)
            else:
                yield from self._release(one)
        while self.deadline <= now or self._is_full():
            yield from self._release(next(iter(self._held)))

    def handle_write_failed(self, runs: tuple[Batch, ...]) -> None:
        """*runs* went on and could not be written: those that answer them wait on."""
        for run in runs:
            lost = {
                *self._failed_writes.get(run.feed, ()),
                EntryId(*run.feed, run.last),
            }
            self._failed_writes.put(
                run.feed, sorted(lost)[:MAX_FAILED_BATCHES_PER_FEED]
            )
        for one in self._held:
            self._add_dependencies(one, partial(_batches_contain, runs))

    def _add_dependencies(self, one: IncomingBatch, is_missing: EntryPredicate) -> None:
        run = one.batch
        after = {id for entry in run.entries() for id in entry.after}
        for id in filter(
            is_missing, {*dependencies_of(run, run.first), *after} - one.missing
        ):
            one.missing.add(id)
            self._waiters.setdefault(id, []).append(one)

    def _is_missing(self, one: IncomingBatch, id: EntryId) -> bool:
        if id.feed != one.batch.feed:
            return self._is_held_back(id) or not self._holds(id)
        # the past is fetched newest first: there a gap before a run is the rule
        is_gap = self._is_held_back(id) or (one.is_recent and not self._holds(id))
        return is_gap and id.seq == one.batch.first - 1

    def _is_held_back(self, id: EntryId) -> bool:
        held = self._feeds.get(id.feed, ())
        return any(one.batch.first <= id.seq <= one.batch.last for one in held)

    def _release(self, first: IncomingBatch) -> list[IncomingBatch]:
        """*first*, and all that waited for it alone; they wait no longer."""
        going = [first]
        for one in going:  # grows while it is walked
            run = one.batch
            if self._held.pop(one, None) is not None:
                self._bytes -= len(run.encoded)
            _remove_from(self._feeds, run.feed, one)
            for id in one.missing:
                _remove_from(self._waiters, id, one)
            for seq in range(run.first, run.last + 1) if self._waiters else ():
                for waiting in self._waiters.pop(id := EntryId(*run.feed, seq), ()):
                    waiting.missing.remove(id)
                    if not waiting.missing:
                        going.append(waiting)
        return going

    def _is_full(self) -> bool:
        return len(self._held) > self._max_held or self._bytes > MAX_HELD_BYTES


def _batches_contain(runs: Iterable[Batch], id: EntryId) -> bool:
    return any(run.first <= id.seq <= run.last and run.feed == id.feed for run in runs)


def _remove_from(
    lists: dict[Any, list[IncomingBatch]], key: object, one: IncomingBatch
) -> None:
    lists[key].remove(one)
    if not lists[key]:
        del lists[key]


def receive_batch(state: ChatState, rooms: PrivateRooms, run: Batch) -> IncomingBatch:
    """*run* has come; it is live if it is of about the time that we know."""
    behind_ms = milliseconds(state.clock.highest_seen) - milliseconds(
        run.entries()[-1].hlc
    )
    live = behind_ms < LATE_MS or _arrived_out_of_order(state.log, run)
    return IncomingBatch(run, live, rooms.add_records(run))


def _arrived_out_of_order(log: LogView, run: Batch) -> bool:
    """Whether what is missing before *run* was asked for with it, of another link."""
    reach = log.contiguous_end(run.feed)
    beyond = EntryId(*run.feed, reach + NEWEST_FIRST_ENTRIES + 1)
    return reach < run.first < beyond.seq and not log.holds(beyond)


def decode_batch(
    state: ChatState, rooms: PrivateRooms, came: IncomingBatch
) -> StoredBatch:
    """*came* with a line for each entry, as the store keeps it; moves the clock."""
    run, lines, now_ms = came.batch, [], state.reference_ms
    for seq, entry in enumerate(run.entries(), run.first):
        opened = entry.kind == ROOM_MESSAGE and rooms.decrypt_message(run, seq)
        line = opened or decode_message(run.feed, seq, entry, rooms.cipher)
        sent_ms = milliseconds(entry.hlc)
        if sent_ms - now_ms > MAX_FUTURE_MS:
            line = replace(line, due_ms=sent_ms - MAX_CLOCK_ADVANCE_MS)
        elif sent_ms - now_ms <= MAX_CLOCK_ADVANCE_MS:
            state.clock.witness(entry.hlc)
        if state.wall_ms - entry.wall_ms > LATE_MS and state.heads.has_newer(line):
            line = replace(line, late=True)
        if came.missing and came.missing.intersection(dependencies_of(run, seq)):
            line = replace(line, gap=True)
        lines.append(line)
    return StoredBatch(run, tuple(lines), came.records)


def index_batch(state: ChatState, stored: StoredBatch) -> None:
    """*stored* is on disk: it counts as seen from now on."""
    author, epoch = stored.batch.feed
    for line, entry in zip(stored.messages, stored.batch.entries(), strict=True):
        if line.kind == "open" and (told := messages.decode_introduction(entry.body)):
            state.directory.record_introduction(author, told, entry.hlc)
        elif line.room is not None and line.due_ms is None and line.kind != VOID:
            place = OrderKey(line.hlc, author, epoch, line.id.seq)
            state.heads.add(line.room, place, entry.after)
            state.directory.record_nick(author, line.nick)


def decode_message(
    feed: FeedId, seq: int, entry: Entry, cipher: NodeCipher | None
) -> ChatMessage:
    """What is shown of *entry*, as far as that is in the entry itself. Never raises."""
    id, kind, body = EntryId(*feed, seq), entry.kind, entry.body
    if kind not in ("open", BROADCAST, PRIVATE, VOID, *messages.PRIVATE_ROOM_KINDS):
        said = try_decode(body, MessageBody) or MessageBody()
        try:
            return ChatMessage.from_entry(id, entry, room_name(said.room), kind, said)
        except UsageError:
            return ChatMessage.from_entry(id, entry, None, kind, said)
    empty = ChatMessage.from_entry(id, entry, None, kind, MessageBody())
    if kind == "open" and (told := messages.decode_introduction(body)):
        return replace(empty, nick=messages.clean_nick(told.name))
    if kind == BROADCAST and (cast := try_decode(body, messages.BroadcastBody)):
        return replace(empty, nick=cast.topic, text=b64encode(cast.payload).decode())
    if kind == PRIVATE and cipher:
        peer, plain = cipher.decrypt(feed.author, body)
        if opened := try_decode(plain, MessageBody):
            nick, to = map(messages.clean_nick, (opened.nick, opened.peer))
            kind = opened.kind if opened.kind in messages.DIRECT_MESSAGE_KINDS else kind
            with suppress(UsageError):
                room = conversation_name(
                    "@" + (to if feed.author == cipher.local_key else nick)
                )
                return replace(
                    ChatMessage.from_entry(id, entry, room, kind, opened),
                    peer=peer,
                    to=to,
                )
    return empty


def messages_of(
    stored: StoredBatch, first_n: int, arrived_ms: int
) -> list[ChatMessage]:
    """The lines to show of *stored*, whose first entry has the number *first_n*."""
    feed, signed = stored.batch.feed, stored.batch.signed
    lines = [
        line.with_arrival(n, arrived_ms)
        for n, line in enumerate(stored.messages, first_n)
        if line.due_ms is None
    ]
    if feed == signed == stored.messages[0].id.feed:
        return lines
    fork = feed != signed  # its feed may have forked since it was read
    return [replace(one, id=EntryId(*feed, one.id.seq), fork=fork) for one in lines]
