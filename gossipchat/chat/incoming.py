"""
What others said: read, and put in the order in which it can be understood.

A line that comes before the one it answers waits for it, two seconds at most
(``CausalBuffer``). Then ``RunReader`` makes of each entry a ``Line``, which the store
keeps, and knows whether it is late, or dated so far ahead that it can't be shown yet.
``OrderKey`` is the order in which all nodes show the same lines; ``Heads`` are the
newest ones of each room, which whoever speaks there names as seen.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from itertools import product
from typing import NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Directory
from gossipchat.chat.events import Line, RoomRecord, StoredRun
from gossipchat.chat.messages import (
    PRIVATE,
    ROOM_LINE,
    VOID,
    meaning,
    private_meaning,
    read_opening,
)
from gossipchat.chat.private import PrivateCipher
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.effects import Moment
from gossipchat.errors import UsageError
from gossipchat.log.clock import SKEW_MS, WRITTEN_MS, HybridClock, milliseconds
from gossipchat.log.entry import MAX_AFTER, Entry
from gossipchat.log.run import Run
from gossipchat.types import AuthorKey, EntryId, FeedId, RoomName, private_name

MAX_HELD_BYTES = 4 << 20
"""Of all runs that wait: far below what may wait for the disk."""

Holds = Callable[[EntryId], bool]


class ArrivedRun(Struct, eq=False):
    """A run of somebody else with its entries, on its way to the disk."""

    run: Run
    tip: bytes
    entries: tuple[Entry, ...]
    live: bool = True
    """It was said just now: what it lacks may be on its way."""
    records: tuple[RoomRecord, ...] = ()
    deadline: float = 0.0
    missing: dict[EntryId, None] = field(default_factory=dict)
    """What it lacks; once it goes on, what had not come by then."""

    @property
    def after(self) -> dict[EntryId, None]:
        """What its entries come after, each once."""
        return dict.fromkeys(id for entry in self.entries for id in entry.after)


class CausalBuffer:
    """
    Holds runs back whose entries answer what is not here, *wait* seconds at most, and
    *most* of them at once.

    They wait before they go to the disk, so that arrival numbers have them in the right
    order too. They are handed on to other nodes without waiting, before they come here.
    """

    def __init__(self, wait: float, most: int) -> None:
        self._wait = wait
        self._most = most
        self._held: OrderedDict[int, ArrivedRun] = OrderedDict()
        self._feeds: dict[FeedId, list[ArrivedRun]] = {}
        """Those that wait, and those that have come and were not looked at yet."""
        self._wanted: dict[EntryId, list[ArrivedRun]] = {}
        self._bytes = 0
        self._lost: dict[FeedId, EntryId] = {}
        """Of each feed the entry that the disk has failed at last. It comes again, so
        what follows it waits however old it looks."""

    def __bool__(self) -> bool:
        return bool(self._held)

    @property
    def deadline(self) -> float:
        """When the first of those that wait goes on without; there must be one."""
        return next(iter(self._held.values())).deadline

    def lowest(self, feed: FeedId) -> int | None:
        """The first entry of *feed* that waits here, if any does."""
        return min((one.run.first for one in self._feeds.get(feed, ())), default=None)

    def admit(
        self, came: Iterable[ArrivedRun], holds: Holds, now: float
    ) -> list[ArrivedRun]:
        """
        Of *came* and of those that wait: what goes on now, in this order.

        *holds*: whether an entry is on disk, on its way there, or held here.
        """
        ready: list[ArrivedRun] = []
        came = list(came)
        for one in came:  # what lies further back is not here yet
            self._feeds.setdefault(one.run.feed, []).append(one)
        for one in came:
            self._leave_feed(one)
            lost = self._lost.pop(one.run.feed, None)
            if lost and not holds(lost):
                self._lost[one.run.feed] = lost
                one.live |= lost.seq < one.run.first
            one.missing = self._missing(one, holds)
            waits = one.live or any(map(self._holds_back, one.missing))
            if one.missing and waits and self._wait > 0:
                self._hold(one, now)
            else:
                self._go_on(one, ready)
        while self._held and (self._is_full() or self.deadline <= now):
            _, oldest = self._held.popitem(last=False)
            self._forget(oldest)
            self._go_on(oldest, ready)
        return ready

    def not_written(self, runs: tuple[Run, ...]) -> None:
        """*runs* went on and could not be written: those that answer them wait on."""
        self._lost |= {run.feed: EntryId(*run.feed, run.last) for run in runs}
        for run, one in product(runs, self._held.values()):
            for id in (EntryId(*one.run.feed, one.run.first - 1), *one.after):
                lost = id.feed == run.feed and run.first <= id.seq <= run.last
                if lost and id not in one.missing:
                    one.missing[id] = None
                    self._wanted.setdefault(id, []).append(one)

    def _missing(self, one: ArrivedRun, holds: Holds) -> dict[EntryId, None]:
        own = one.run.feed
        missing = {
            id: None
            for id in one.after
            if id.feed != own and (self._holds_back(id) or not holds(id))
        }
        before = EntryId(*own, one.run.first - 1)
        lacks = one.live and before.seq > 0 and not holds(before)
        if lacks or self._holds_back(before):
            missing[before] = None
        return missing

    def _holds_back(self, id: EntryId) -> bool:
        held = self._feeds.get(id.feed, ())
        return any(one.run.first <= id.seq <= one.run.last for one in held)

    def _hold(self, one: ArrivedRun, now: float) -> None:
        one.deadline = now + self._wait
        self._held[id(one)] = one
        self._feeds.setdefault(one.run.feed, []).append(one)
        self._bytes += len(one.run.encoded)
        for wanted in one.missing:
            self._wanted.setdefault(wanted, []).append(one)

    def _go_on(self, first: ArrivedRun, ready: list[ArrivedRun]) -> None:
        """*first*, and all that waited for it alone."""
        going = [first]
        for one in going:  # grows while it is walked
            ready.append(one)
            going += self._complete_with(one.run) if self._wanted else []

    def _complete_with(self, run: Run) -> list[ArrivedRun]:
        """What waited for nothing but entries of *run*; it waits no longer."""
        complete = []
        for seq in range(run.first, run.last + 1):
            came = EntryId(*run.feed, seq)
            for waiting in self._wanted.pop(came, ()):
                waiting.missing.pop(came, None)
                if not waiting.missing:
                    del self._held[id(waiting)]
                    self._forget(waiting)
                    complete.append(waiting)
        return complete

    def _forget(self, one: ArrivedRun) -> None:
        """*one* waits no longer."""
        self._bytes -= len(one.run.encoded)
        self._leave_feed(one)
        for wanted in one.missing:
            waiting = self._wanted[wanted]
            waiting.remove(one)
            if not waiting:
                del self._wanted[wanted]

    def _leave_feed(self, one: ArrivedRun) -> None:
        feed = self._feeds[one.run.feed]
        feed.remove(one)
        if not feed:
            del self._feeds[one.run.feed]

    def _is_full(self) -> bool:
        return len(self._held) > self._most or self._bytes > MAX_HELD_BYTES


class RunReader:
    """
    Reads the runs of others, and moves the clock by them.

    *cipher* None: no private message can be opened.
    """

    def __init__(
        self,
        config: ChatConfig,
        clock: HybridClock,
        heads: Heads,
        directory: Directory,
        cipher: PrivateCipher | None,
        rooms: PrivateRooms,
    ) -> None:
        self._rooms = rooms
        self._config = config
        self._clock = clock
        self._heads = heads
        self._directory = directory
        self._cipher = cipher
        self._shown_ms = int(config.future_limit * 1000)
        """How far ahead what is shown at once may be dated."""
        self._followed_ms = self._shown_ms - min(SKEW_MS, self._shown_ms // 2)
        """The same for what moves our clock."""
        self.ahead_ms: int | None = None
        """By how much the median of the linked nodes' clocks is ahead of ours; None:
        there was nobody to compare with."""

    def decode(self, run: Run, tip: bytes) -> ArrivedRun:
        """*run* with its entries; live if it is of about the time that we know."""
        entries = run.entries()
        behind_ms = milliseconds(self._clock.read) - milliseconds(entries[-1].hlc)
        live = behind_ms < self._config.late_after * 1000
        return ArrivedRun(run, tip, entries, live, self._rooms.take(run))

    def read(self, came: ArrivedRun, moment: Moment) -> StoredRun:
        """*came* with a line for each entry, as the store keeps it."""
        lines = [
            self._line(came, seq, entry, moment)
            for seq, entry in enumerate(came.entries, came.run.first)
        ]
        return StoredRun(came.run, came.tip, tuple(lines), came.records)

    def _line(self, came: ArrivedRun, seq: int, entry: Entry, moment: Moment) -> Line:
        is_sealed = entry.kind == ROOM_LINE
        opened = self._rooms.read(came.run, came.tip, seq, entry) if is_sealed else None
        line = opened or read_line(came.run.feed, seq, entry, self._cipher)
        due = None
        sent_ms = milliseconds(entry.hlc)
        ahead_ms = sent_ms - self.reference_ms(moment.wall_ms)
        if ahead_ms > self._shown_ms:
            due = sent_ms - self._followed_ms
        elif ahead_ms <= self._followed_ms:
            self._clock.witness(entry.hlc)
        late = gap = False
        newest = None if line.room is None else self._heads.newest(line.room)
        if newest is not None and OrderKey(entry.hlc, *came.run.feed, seq) < newest:
            age_ms = moment.wall_ms - entry.wall_ms
            late = age_ms > self._config.late_after * 1000
        if came.missing:
            before = EntryId(*came.run.feed, seq - 1)
            gap = any(id in came.missing for id in (before, *entry.after))
        if not late and not gap and due is None:
            return line  # as nearly always, and a copy costs as much as all of this
        return replace(line, late=late, gap=gap, due_ms=due)

    def place(self, stored: StoredRun) -> None:
        """*stored* is on disk: it counts as seen from now on."""
        author, epoch = stored.run.feed
        for line, entry in zip(stored.lines, stored.run.entries(), strict=True):
            if line.kind == "open":
                opening = read_opening(entry.body)
                if opening is not None:
                    self._directory.introduce(author, opening, entry.hlc)
            elif line.room is not None and line.due_ms is None and line.kind != VOID:
                place = OrderKey(line.hlc, author, epoch, line.id.seq)
                self._heads.add(line.room, place, entry.after)
                self._directory.met(author, line.nick)

    def reveal(self, line: Line) -> None:
        """*line*, which was dated ahead, counts as seen, and moves the clock."""
        self._clock.witness(line.hlc)
        if line.room is not None and line.kind != VOID:
            self._heads.add(line.room, OrderKey(line.hlc, *line.id), ())

    def reference_ms(self, wall_ms: int) -> int:
        """What our clock, which says *wall_ms*, and the neighbours' say together."""
        return wall_ms + (self.ahead_ms or 0)

    def set_clock_right(self, wall_ms: int) -> None:
        """
        Before something is said: what a wrong clock said before counts no more. While
        there is nobody to compare with, our clock is believed, unless it has lost the
        time altogether.
        """
        if self.ahead_ms is not None or wall_ms >= WRITTEN_MS:
            self._clock.set_right(self.reference_ms(wall_ms))


def read_line(
    feed: FeedId, seq: int, entry: Entry, cipher: PrivateCipher | None
) -> Line:
    """What is shown of *entry*, as far as that is in the entry itself."""
    if entry.kind == PRIVATE:
        return _private_line(feed, seq, entry, cipher)
    meant = meaning(entry.kind, entry.body)
    return Line.of(
        EntryId(*feed, seq),
        entry,
        meant.room,
        meant.nick,
        entry.kind,
        meant.text,
        token=meant.token,
        target=meant.target,
        tags=meant.tags,
    )


def _private_line(
    feed: FeedId, seq: int, entry: Entry, cipher: PrivateCipher | None
) -> Line:
    closed = Line.of(EntryId(*feed, seq), entry, None, "?", PRIVATE, "")
    opened = cipher and cipher.decrypt(feed.author, entry.body)
    if cipher is None or not opened:
        return closed
    meant = private_meaning(opened.plain)
    is_own = feed.author == cipher.me
    try:
        room = private_name("@" + (meant.peer if is_own else meant.nick))
    except UsageError:
        return closed
    return replace(
        closed,
        room=room,
        nick=meant.nick,
        kind=meant.kind,
        text=meant.text,
        token=meant.token,
        target=meant.target,
        peer=opened.to if is_own else feed.author,
        to=meant.peer,
        tags=meant.tags,
    )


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


# --- The order of lines, and the newest ones of each room.
#
# An entry names up to four of them (`after`), so that no node shows an answer before
# what it answers, whatever the machines' clocks say.


class OrderKey(NamedTuple):
    """Where an entry stands in the one order that all nodes share."""

    hlc: int
    author: AuthorKey
    epoch: int
    seq: int

    @property
    def id(self) -> EntryId:
        return EntryId(self.author, self.epoch, self.seq)


class Heads:
    """Of each room: the entries that no other one known here comes after."""

    def __init__(self, max_rooms: int) -> None:
        self._max_rooms = max_rooms
        self._rooms: OrderedDict[RoomName, tuple[OrderKey, ...]] = OrderedDict()
        self._newest: dict[RoomName, OrderKey] = {}

    def newest(self, room: RoomName) -> OrderKey | None:
        """The entry of *room* that sorts last."""
        return self._newest.get(room)

    def seen_by(self, author: AuthorKey, epoch: int, room: RoomName) -> list[EntryId]:
        """
        What *author* names as `after` now.

        Its own feed's entries are left out: the chain says that already.
        """
        return sorted(
            place.id
            for place in self._rooms.get(room, ())
            if (place.author, place.epoch) != (author, epoch)
        )

    def add(self, room: RoomName, place: OrderKey, after: tuple[EntryId, ...]) -> None:
        """*place* is known here now; it supersedes *after* and its own feed's."""
        known = self._rooms.get(room, ())
        if len(known) == MAX_AFTER and place < known[0]:
            self._rooms.move_to_end(room)
            return  # of the past: it is older than all that would be named
        self._rooms[room] = _heads(known, place, after)
        self._rooms.move_to_end(room)
        self._newest[room] = max(self._newest.get(room, place), place)
        if len(self._rooms) > self._max_rooms:
            forgotten, _ = self._rooms.popitem(last=False)
            del self._newest[forgotten]

    def rename(self, old: FeedId, new: FeedId, first: int) -> None:
        """What was called *old* from entry *first* on is called *new* now."""

        def now(place: OrderKey) -> OrderKey:
            moved = place.id.feed == old and place.seq >= first
            return place._replace(epoch=new.epoch) if moved else place

        for room, heads in self._rooms.items():
            newest = self._newest[room]
            if all(one.epoch != old.epoch for one in (newest, *heads)):
                continue  # there may be 10,000 rooms
            self._rooms[room] = tuple(sorted(map(now, heads)))
            self._newest[room] = now(newest)


def _heads(
    known: tuple[OrderKey, ...], place: OrderKey, after: tuple[EntryId, ...]
) -> tuple[OrderKey, ...]:
    """What of *known* and *place* no other one comes after, at most MAX_AFTER."""
    if len(known) == 1 and known[0].seq < place.seq and _chained(known[0], place):
        return (place,)  # as nearly always while one author speaks
    heads = [h for h in known if h.id not in after and not _chained(h, place)]
    if not any(_chained(place, head) for head in known):
        heads.append(place)
    return tuple(sorted(heads))[-MAX_AFTER:]


def _chained(place: OrderKey, later: OrderKey) -> bool:
    """Whether the chain of their feed says that *later* comes after *place*."""
    return (
        place.seq <= later.seq
        and place.epoch == later.epoch
        and place.author == later.author
    )
