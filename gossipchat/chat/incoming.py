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
from gossipchat.chat.events import LATE_MS, Line, OrderKey, RoomRecord, StoredRun
from gossipchat.chat.messages import CAST, PRIVATE, ROOM_LINE, VOID, Said, decoded
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.state import ChatState, HeldLog
from gossipchat.errors import UsageError
from gossipchat.log.clock import AHEAD_MS, SKEW_MS, milliseconds
from gossipchat.log.entry import Entry
from gossipchat.log.feed import NEWEST_FIRST
from gossipchat.log.run import Run
from gossipchat.types import BoundedDict, EntryId, FeedId, place_name, room_name

MAX_HELD_BYTES = 4 << 20
"""Of all runs that wait: far below what may wait for the disk."""

MAX_LOST = 16
"""Runs of one feed that are remembered as not written: the lowest."""

FOLLOWED_AHEAD_MS = AHEAD_MS - SKEW_MS
"""How far ahead a line may be dated to move our clock; to be shown, ``AHEAD_MS``."""

Holds = Callable[[EntryId], bool]


class ArrivedRun(Struct, eq=False):
    """A run of somebody else, on its way to the disk."""

    run: Run
    live: bool
    """What it lacks may be on its way, as when it was said just now."""
    records: tuple[RoomRecord, ...]
    missing: set[EntryId] = field(default_factory=set)
    """What it lacks; once it goes on, what had not come by then."""


def causes(run: Run, seq: int) -> tuple[EntryId, ...]:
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

    def __init__(self, config: ChatConfig, holds: Holds) -> None:
        self._wait, self._most = config.after_wait, config.max_held_runs
        self._holds = holds
        self._held: OrderedDict[ArrivedRun, float] = OrderedDict()
        """Those that wait, and until when."""
        self._bytes = 0
        self._feeds: dict[FeedId, list[ArrivedRun]] = {}
        """The same, and those that have come and were not looked at yet."""
        self._wanted: dict[EntryId, list[ArrivedRun]] = {}
        self._lost = BoundedDict[FeedId, list[EntryId]](self._most)
        """Of each feed the ends of runs that the disk has failed at. They come again,
        in any order, so what follows one waits however old it looks."""

    @property
    def deadline(self) -> float:
        """When the first of those that wait goes on without; infinite: none waits."""
        return next(iter(self._held.values()), inf)

    def waiting(self, feed: FeedId) -> list[Run]:
        """The runs of *feed* that are held back."""
        return [one.run for one in self._feeds.get(feed, ())]

    def admit(self, came: Sequence[ArrivedRun], now: float) -> Iterator[ArrivedRun]:
        """Of *came* and of those that wait: what goes on now, in this order."""
        for one in came:  # what lies further back is not here yet
            self._feeds.setdefault(one.run.feed, []).append(one)
        for one in came:
            failed = self._lost.pop(one.run.feed, ())
            if lost := [id for id in failed if not self._holds(id)]:
                self._lost[one.run.feed] = lost
                one.live |= lost[0].seq < one.run.first
            self._want(one, partial(self._lacks, one))
            waits = one.live or any(map(self._holds_back, one.missing))
            if one.missing and waits and self._wait > 0:
                self._held[one] = now + self._wait
                self._bytes += len(one.run.encoded)
            else:
                yield from self._release(one)
        while self.deadline <= now or self._is_full():
            yield from self._release(next(iter(self._held)))

    def not_written(self, runs: tuple[Run, ...]) -> None:
        """*runs* went on and could not be written: those that answer them wait on."""
        for run in runs:
            lost = {*self._lost.get(run.feed, ()), EntryId(*run.feed, run.last)}
            self._lost.put(run.feed, sorted(lost)[:MAX_LOST])
        for one in self._held:
            self._want(one, partial(_is_in, runs))

    def _want(self, one: ArrivedRun, is_missing: Holds) -> None:
        run = one.run
        after = {id for entry in run.entries() for id in entry.after}
        for id in filter(is_missing, {*causes(run, run.first), *after} - one.missing):
            one.missing.add(id)
            self._wanted.setdefault(id, []).append(one)

    def _lacks(self, one: ArrivedRun, id: EntryId) -> bool:
        if id.feed != one.run.feed:
            return self._holds_back(id) or not self._holds(id)
        # the past is fetched newest first: there a gap before a run is the rule
        is_gap = self._holds_back(id) or (one.live and not self._holds(id))
        return is_gap and id.seq == one.run.first - 1

    def _holds_back(self, id: EntryId) -> bool:
        held = self._feeds.get(id.feed, ())
        return any(one.run.first <= id.seq <= one.run.last for one in held)

    def _release(self, first: ArrivedRun) -> list[ArrivedRun]:
        """*first*, and all that waited for it alone; they wait no longer."""
        going = [first]
        for one in going:  # grows while it is walked
            run = one.run
            if self._held.pop(one, None) is not None:
                self._bytes -= len(run.encoded)
            _unlist(self._feeds, run.feed, one)
            for id in one.missing:
                _unlist(self._wanted, id, one)
            for seq in range(run.first, run.last + 1) if self._wanted else ():
                for waiting in self._wanted.pop(id := EntryId(*run.feed, seq), ()):
                    waiting.missing.remove(id)
                    if not waiting.missing:
                        going.append(waiting)
        return going

    def _is_full(self) -> bool:
        return len(self._held) > self._most or self._bytes > MAX_HELD_BYTES


def _is_in(runs: Iterable[Run], id: EntryId) -> bool:
    return any(run.first <= id.seq <= run.last and run.feed == id.feed for run in runs)


def _unlist(lists: dict[Any, list[ArrivedRun]], key: object, one: ArrivedRun) -> None:
    lists[key].remove(one)
    if not lists[key]:
        del lists[key]


def take(state: ChatState, rooms: PrivateRooms, run: Run) -> ArrivedRun:
    """*run* has come; it is live if it is of about the time that we know."""
    behind_ms = milliseconds(state.clock.read) - milliseconds(run.entries()[-1].hlc)
    live = behind_ms < LATE_MS or _has_overtaken(state.log, run)
    return ArrivedRun(run, live, rooms.take(run))


def _has_overtaken(log: HeldLog, run: Run) -> bool:
    """Whether what is missing before *run* was asked for with it, of another link."""
    reach = log.reach(run.feed)
    beyond = EntryId(*run.feed, reach + NEWEST_FIRST + 1)
    return reach < run.first < beyond.seq and not log.holds(beyond)


def read(state: ChatState, rooms: PrivateRooms, came: ArrivedRun) -> StoredRun:
    """*came* with a line for each entry, as the store keeps it; moves the clock."""
    run, lines, now_ms = came.run, [], state.reference_ms
    for seq, entry in enumerate(run.entries(), run.first):
        opened = entry.kind == ROOM_LINE and rooms.read(run, seq)
        line = opened or read_line(run.feed, seq, entry, rooms.cipher)
        sent_ms = milliseconds(entry.hlc)
        if sent_ms - now_ms > AHEAD_MS:
            line = replace(line, due_ms=sent_ms - FOLLOWED_AHEAD_MS)
        elif sent_ms - now_ms <= FOLLOWED_AHEAD_MS:
            state.clock.witness(entry.hlc)
        if state.wall_ms - entry.wall_ms > LATE_MS and state.heads.has_newer(line):
            line = replace(line, late=True)
        if came.missing and came.missing.intersection(causes(run, seq)):
            line = replace(line, gap=True)
        lines.append(line)
    return StoredRun(run, tuple(lines), came.records)


def place(state: ChatState, stored: StoredRun) -> None:
    """*stored* is on disk: it counts as seen from now on."""
    author, epoch = stored.run.feed
    for line, entry in zip(stored.lines, stored.run.entries(), strict=True):
        if line.kind == "open" and (told := messages.read_opening(entry.body)):
            state.directory.introduce(author, told, entry.hlc)
        elif line.room is not None and line.due_ms is None and line.kind != VOID:
            place = OrderKey(line.hlc, author, epoch, line.id.seq)
            state.heads.add(line.room, place, entry.after)
            state.directory.met(author, line.nick)


def read_line(feed: FeedId, seq: int, entry: Entry, cipher: NodeCipher | None) -> Line:
    """What is shown of *entry*, as far as that is in the entry itself. Never raises."""
    id, kind, body = EntryId(*feed, seq), entry.kind, entry.body
    if kind not in ("open", CAST, PRIVATE, VOID, *messages.OF_PRIVATE_ROOMS):
        said = decoded(body, Said) or Said()
        try:
            return Line.of(id, entry, room_name(said.room), kind, said)
        except UsageError:
            return Line.of(id, entry, None, kind, said)
    empty = Line.of(id, entry, None, kind, Said())
    if kind == "open" and (told := messages.read_opening(body)):
        return replace(empty, nick=messages.clean_nick(told.name))
    if kind == CAST and (cast := decoded(body, messages.CastBody)):
        return replace(empty, nick=cast.topic, text=b64encode(cast.payload).decode())
    if kind == PRIVATE and cipher:
        peer, plain = cipher.decrypt(feed.author, body)
        if opened := decoded(plain, Said):
            nick, to = map(messages.clean_nick, (opened.nick, opened.peer))
            kind = opened.kind if opened.kind in messages.IN_PRIVATE_MESSAGES else kind
            with suppress(UsageError):
                room = place_name("@" + (to if feed.author == cipher.me else nick))
                return replace(Line.of(id, entry, room, kind, opened), peer=peer, to=to)
    return empty


def lines_of(stored: StoredRun, first_n: int, arrived_ms: int) -> list[Line]:
    """The lines to show of *stored*, whose first entry has the number *first_n*."""
    feed, signed = stored.run.feed, stored.run.signed
    lines = [
        line.arrived(n, arrived_ms)
        for n, line in enumerate(stored.lines, first_n)
        if line.due_ms is None
    ]
    if feed == signed == stored.lines[0].id.feed:
        return lines
    fork = feed != signed  # its feed may have forked since it was read
    return [replace(one, id=EntryId(*feed, one.id.seq), fork=fork) for one in lines]
