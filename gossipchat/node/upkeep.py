"""
What a node does beside its work: three jobs on its database, and a look at clocks.

``check_database``, ``trim_database`` and ``take_over_damaged`` run from the start on, a
little at a time, until they are done or cancelled. ``ClockWarnings`` compares the
clocks of those we are connected with.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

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
    Look once at every run up to the arrival number *last_n*, and fetch damaged ones;
    what came since the start was checked then. *feed* takes what the peer must know,
    *told* what a person should.
    """
    next_n: int | None = 0
    await deferLater(reactor, FIRST_CHECK)
    while next_n is not None and next_n < last_n:
        check = partial(check_runs, after_n=next_n, most=CHECKED_RUNS)
        found = await _answer(reactor, store.ask, check)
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
        trimmed = await _answer(reactor, store.trim, config, wall_ms())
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

    *read* is ``salvage`` of that file; *feed* takes the runs that the peer lacks.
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
            found = await _answer(reactor, store.ask, partial(step, next_n))
            if isinstance(found, GossipChatError):
                return
            ids = {run: EntryId._make((*run.signed, run.first)) for run in found.runs}
            if lacking := tuple(run.encoded for run in ids if not holds(ids[run])):
                all_held = False
                feed(Salvaged(lacking))
            next_n = found.last_n
            if next_n is not None:
                await deferLater(reactor, TAKE_PAUSE)
        if all_held:
            break
        await deferLater(reactor, ROUND_PAUSE)
    store.end_salvage()


def _answer(reactor: IReactorTime, ask: Callable[..., None], *of: Any) -> Deferred[Any]:
    """What the store answers to *ask* on a thread of its own, in the reactor's."""
    fires: Deferred[Any] = Deferred()
    ask(*of, partial(IReactorFromThreads(reactor).callFromThread, fires.callback))
    return fires


CLOCK = "clock"
"""The kind of these warnings."""

MAX_CLOCK_ERROR = 10.0
"""Seconds beside the median from which on a clock is named: as late as a line may be
before it is marked as late. Machines that ask a time server are within one."""

UNITS = (("days", 86_400.0), ("hours", 3_600.0), ("minutes", 60.0))


@dataclass
class ClockWarnings:
    """
    Says whose clock is wrong: each clock is compared with the median of all of those we
    are connected with.

    A wrong clock loses nothing (the order of what is said doesn't rest on it), but
    lines show wrong times, and what a clock far ahead dates is held back for a day.
    """

    me: NodeName
    name_of: Callable[[AuthorKey], NodeName | None]
    feed: Callable[[ClocksCompared], None]
    told: Callable[[Warned | WarningOver], None]
    _ahead: dict[AuthorKey, float] = field(default_factory=dict)
    _warned: set[NodeName] = field(default_factory=set)
    _median_ms: int | None = None
    """As chat was told; None: nothing, while nobody knows whose clock is right."""

    def note(self, happening: object) -> None:
        """A clock was read, or the connection with its node has ended."""
        match happening:
            case ClockRead(peer, ahead):
                self._ahead[peer] = ahead
                self._compare()
            case LinkLost(peer) if peer in self._ahead:
                del self._ahead[peer]
                self._compare()

    def _compare(self) -> None:
        clocks = sorted([0.0, *self._ahead.values()])
        # of two in the middle the one nearer to ours: a single peer must not move it
        median = min(clocks[(len(clocks) - 1) // 2], clocks[len(clocks) // 2], key=abs)
        off = {self.name_of(key): ahead - median for key, ahead in self._ahead.items()}
        off[self.me] = -median
        wrong = {
            who: by for who, by in off.items() if who and abs(by) > MAX_CLOCK_ERROR
        }
        # two clocks that don't agree say nothing about the time
        is_pair = len(clocks) == 2
        agree = is_pair and clocks[1] - clocks[0] <= MAX_CLOCK_ERROR
        if agree or len(clocks) > 2 or self._median_ms is not None:
            before, self._median_ms = self._median_ms, round(median * 1000)
            if before != self._median_ms:
                self.feed(ClocksCompared(self._median_ms))
        warned, self._warned = self._warned, set(wrong)
        for name in sorted(warned - self._warned):
            self.told(WarningOver(name, CLOCK))
        for name in sorted(self._warned - warned):
            whose = "this machine's" if name == self.me else "its"
            way = "ahead of" if wrong[name] > 0 else "behind"
            cure = "most members' clocks: set it"
            if is_pair:
                cure = "this machine's: set the one that is wrong"
            what = f"{whose} clock is {in_words(abs(wrong[name]))} {way} {cure}"
            self.told(Warned(name, what, CLOCK))


def in_words(seconds: float) -> str:
    """A span of time as people say it, in its largest unit."""
    for unit, length in UNITS:
        if round(seconds) >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"
