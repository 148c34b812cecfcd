"""
What a node does beside its work: three jobs on its database, and a look at clocks.

``check_database``, ``trim_database`` and ``take_over_damaged`` run from the start on, a
little at a time, until they are done or cancelled. ``ClockWarnings`` compares the
clocks of those we are connected with.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.internet.task import deferLater

from gossipchat.chat.events import ClocksCompared
from gossipchat.effects import LinkLost, Warned, WarningOver
from gossipchat.errors import GossipChatError
from gossipchat.net.connections import ClockRead
from gossipchat.replication.events import EntriesLost, FloorRaised, Salvaged
from gossipchat.store.config import StoreConfig
from gossipchat.store.reader import Reader
from gossipchat.store.repair import Salvage, check_runs
from gossipchat.types import AuthorKey, EntryId, NodeName

if TYPE_CHECKING:
    from gossipchat.store.store import Store

Outcome = TypeVar("Outcome")

FIRST_CHECK = 10.0
"""Seconds after the start at which the check begins, and at the latest a trim."""

STEP_PAUSE = 0.25
"""Seconds between two steps of either: about a thirtieth of one core."""

CHECKED_RUNS = 32
"""Looked at in one step: their signatures take a few milliseconds."""


class RunDamaged(Struct, frozen=True):
    """Entries *first* to *last* were damaged on disk; they are asked for again."""

    run: EntriesLost


class CheckFailed(Struct, frozen=True):
    """The database could not be read through; *why* is a sentence for people."""

    why: str


async def check_database(
    reactor: IReactorTime,
    store: Store,
    last_n: int,
    feed: Callable[[EntriesLost], None],
    told: Callable[[object], None],
) -> None:
    """
    Look once at every run that was kept before this start, and fetch damaged ones.

    Args:
        last_n: the last arrival number that the store had when it was opened. What
            came since was checked when it came.
        feed: takes what the peer must know.
        told: takes what a person should know.
    """
    next_n: int | None = 0
    await deferLater(reactor, FIRST_CHECK)
    while next_n is not None and next_n < last_n:
        check = partial(check_runs, after_n=next_n, most=CHECKED_RUNS)
        found = await _answer(reactor, partial(store.ask, check))
        if isinstance(found, GossipChatError):
            told(CheckFailed(str(found)))
            return
        for lost in found.damaged:
            told(RunDamaged(lost))
            feed(lost)
        next_n = found.last_n
        await deferLater(reactor, STEP_PAUSE)


GROWTH_CHECK = 5.0
"""Seconds between two looks at how much has come since the last trim: who joins a
long past can be brought all of it long before ``trim_interval`` is over."""

GROWTH = 8
"""When one part in so many of ``max_bytes`` has come, the database is trimmed."""


class SaidMuch(Struct, frozen=True):
    """
    Today (UTC) *said* bytes were said here, above the quota of *most* that nodes
    allow each author unless they are told otherwise; once more with 0 when it is over.
    """

    said: int
    most: int


async def trim_database(
    reactor: IReactorTime,
    store: Store,
    config: StoreConfig,
    wall_ms: Callable[[], int],
    feed: Callable[[FloorRaised], None],
    told: Callable[[SaidMuch], None],
) -> None:
    """Remove what is too old or too much, for ever; see ``check_database``."""
    most, quota = config.max_bytes, config.author_bytes_a_day
    delay = min(config.trim_interval, FIRST_CHECK)
    was_above = False
    while True:
        due = reactor.seconds() + delay
        while (left := due - reactor.seconds()) > 0:
            await deferLater(reactor, min(left, GROWTH_CHECK))
            if 0 < most < GROWTH * store.grown_bytes:
                break
        trimmed = await _answer(reactor, partial(store.trim, config, wall_ms()))
        is_above = 0 < quota < store.said_today
        if is_above or was_above:
            told(SaidMuch(store.said_today if is_above else 0, quota))
        was_above = is_above
        floors = () if isinstance(trimmed, GossipChatError) else trimmed
        for raised in floors:
            feed(raised)
        delay = STEP_PAUSE if floors else config.trim_interval


FIRST_TAKEN = 1.0
"""Seconds after the start at which a damaged database is read."""

TAKE_PAUSE = 0.1
"""Seconds between two steps: so a third of a megabyte a second."""

TAKEN_BYTES = 32 * 1024
"""Of runs, in one step: their signatures take a few milliseconds."""

ROUND_PAUSE = 15.0
"""Seconds until it is looked whether all of it was kept, and while the disk fails."""

MAX_ROUNDS = 5
"""What was not kept by then is something that would never be."""


async def take_over_damaged(
    reactor: IReactorTime,
    store: Store,
    read: Callable[[int, int], Salvage],
    holds: Callable[[EntryId], bool],
    feed: Callable[[Salvaged], None],
) -> None:
    """
    After a damaged database was moved aside: read through it until all that can be read
    is held, since nobody else may have it. What other members bring meanwhile is not
    taken again. Cancelled, it begins anew at the next start.

    Args:
        read: the next runs of that database, see ``salvage``.
        holds: whether an entry is held, be it on its way to disk.
        feed: takes the runs that are not.
    """

    def step(after_n: int, reader: Reader) -> Salvage:
        return read(after_n, TAKEN_BYTES)

    await deferLater(reactor, FIRST_TAKEN)
    for _ in range(MAX_ROUNDS):
        all_held = True
        next_n: int | None = 0
        while next_n is not None:
            while not store.ok:
                await deferLater(reactor, ROUND_PAUSE)
            found = await _answer(reactor, partial(store.ask, partial(step, next_n)))
            if isinstance(found, GossipChatError):
                return
            lacking = [
                run.encoded
                for run in found.runs
                if not holds(EntryId(run.signed.author, run.signed.epoch, run.first))
            ]
            if lacking:
                all_held = False
                feed(Salvaged(tuple(lacking)))
            next_n = found.last_n
            if next_n is not None:
                await deferLater(reactor, TAKE_PAUSE)
        if all_held:
            break
        await deferLater(reactor, ROUND_PAUSE)
    store.end_salvage()


def _answer(
    reactor: IReactorTime, ask: Callable[[Callable[[Outcome], None]], None]
) -> Deferred[Outcome]:
    """What the store answers to *ask* on a thread of its own, in the reactor's."""
    fires: Deferred[Outcome] = Deferred()
    threads = IReactorFromThreads(reactor)
    ask(partial(threads.callFromThread, fires.callback))
    return fires


CLOCK = "clock"
"""The kind of these warnings."""

MAX_CLOCK_ERROR = 10.0
"""Seconds beside the median from which on a clock is named: as late as a line may be
before it is marked as late. Machines that ask a time server are within one."""

UNITS = (("days", 86_400.0), ("hours", 3_600.0), ("minutes", 60.0))


class ClockWarnings:
    """
    Says whose clock is wrong: each clock is compared with the median of all of those we
    are connected with.

    A wrong clock loses nothing (the order of what is said doesn't rest on it), but
    lines show wrong times, and what a clock far ahead dates is held back for a day.

    Args:
        me: this node.
        name_of: the name of the member that has a key.
        feed: takes the median, for chat.
        told: takes what a person should know: Warned and WarningOver.
    """

    def __init__(
        self,
        me: NodeName,
        name_of: Callable[[AuthorKey], NodeName | None],
        feed: Callable[[ClocksCompared], None],
        told: Callable[[object], None],
    ) -> None:
        self._me = me
        self._name_of = name_of
        self._feed = feed
        self._told = told
        self._ahead: dict[AuthorKey, float] = {}
        self._warned: dict[NodeName, None] = {}
        self._median_ms: int | None = None
        """As chat was told; None: nothing, while nobody knows whose clock is right."""

    def note(self, happening: object) -> None:
        """A clock was read, or the connection with its node has ended."""
        match happening:
            case ClockRead(peer, ahead):
                self._ahead[peer] = ahead
                self._compare()
            case LinkLost(peer) if peer in self._ahead:
                del self._ahead[peer]
                name = self._name_of(peer)
                if name is not None and name in self._warned:
                    self._end_warning(name)
                self._compare()

    def _compare(self) -> None:
        median = median_of(self._ahead.values())
        median_ms = round(median * 1000)
        known = self._median_ms is not None or self._is_known()
        if known and median_ms != self._median_ms:
            self._median_ms = median_ms
            self._feed(ClocksCompared(median_ms))
        for peer, ahead in self._ahead.items():
            name = self._name_of(peer)
            if name is not None:
                self._warn_if_wrong(name, ahead - median, "its clock")
        self._warn_if_wrong(self._me, -median, "this machine's clock")

    def _is_known(self) -> bool:
        """Two clocks that don't agree say nothing about the time."""
        clocks = self._ahead.values()
        return len(clocks) > 1 or any(abs(ahead) <= MAX_CLOCK_ERROR for ahead in clocks)

    def _warn_if_wrong(self, name: NodeName, ahead: float, whose: str) -> None:
        is_wrong, is_warned = abs(ahead) > MAX_CLOCK_ERROR, name in self._warned
        if is_wrong and not is_warned:
            self._warned[name] = None
            way = "ahead of" if ahead > 0 else "behind"
            off = f"{whose} is {in_words(abs(ahead))} {way}"
            if len(self._ahead) == 1:
                what = f"{off} this machine's: set the one that is wrong"
            else:
                what = f"{off} most members' clocks: set it"
            self._told(Warned(name, what, CLOCK))
        elif is_warned and not is_wrong:
            self._end_warning(name)

    def _end_warning(self, name: NodeName) -> None:
        del self._warned[name]
        self._told(WarningOver(name, CLOCK))


def median_of(ahead: Iterable[float]) -> float:
    """
    Of *ahead* and our own clock (0). Where two are in the middle, the one nearer to
    ours: a single peer must not move it at all.
    """
    ordered = sorted([0.0, *ahead])
    return min(ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2], key=abs)


def in_words(seconds: float) -> str:
    """A span of time as people say it, in its largest unit."""
    for unit, length in UNITS:
        if round(seconds) >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"
