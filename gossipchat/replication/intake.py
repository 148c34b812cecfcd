"""
Runs that come in: read, checked, and put where they belong.

A neighbour's word is worth nothing: every seal is checked, once. A run that is held
already is recognised by its bytes and dropped before that.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct, field

from gossipchat.effects import Rename
from gossipchat.errors import DecodeError
from gossipchat.log.feed import PAGES, Feed, RunStatus, branch_of
from gossipchat.log.run import Run, check, hashes
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import ForkSeen, Link, Load, Loaded
from gossipchat.replication.holdings import Holdings, Root, Sealed
from gossipchat.types import FeedId

FROM_DISK: Link = -1
"""Stands for a link where runs are read from disk to be compared."""

MAX_COMPARED = 64
"""Places where runs wait to be compared with what is on disk, and runs at each."""

MAX_COMPARED_BYTES = 8 << 20
"""Of all of these together."""


class CheckedRun(Struct, frozen=True):
    """A run whose seal was checked, and how it came."""

    run: Run
    tip: bytes
    link: Link | None
    """None: it is our own, and on disk."""


class IntakeResult(Struct):
    """What one frame, or one look at the disk, brought."""

    seen: list[Sealed] = field(default_factory=list)
    """Every whole run, whatever became of it: its sender has these."""
    known: list[Sealed] = field(default_factory=list)
    """Those that were held before."""
    fresh: list[CheckedRun] = field(default_factory=list)
    """Those taken."""
    pages: list[Run] = field(default_factory=list)
    """Those of pages that chat is to hear of."""
    unfit: list[Sealed] = field(default_factory=list)
    """Those that what we hold of their feed keeps from being taken."""
    below: list[CheckedRun] = field(default_factory=list)
    """Those of a branch that parts from what we hold further below."""
    branches: list[FeedId] = field(default_factory=list)
    """Those that were not known before."""
    renames: list[Rename] = field(default_factory=list)
    loads: list[Load] = field(default_factory=list)
    forks: list[ForkSeen] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    bad: DecodeError | None = None
    """Why the rest of the frame was not looked at: its sender has not checked it."""

    def repeated(self, known: Sealed) -> None:
        """It was held before."""
        self.seen.append(known)
        self.known.append(known)
        self.counts["runs.duplicate"] += 1

    def refuse(self, run: Run, why: str) -> None:
        """*run* can't be taken as things are."""
        sealed = Sealed.of(run)
        self.seen.append(sealed)
        self.unfit.append(sealed)
        self.counts[why] += 1

    def parts_below(self, came: CheckedRun) -> None:
        """*came* is of a branch that parts from what we hold further below."""
        self.below.append(came)
        self.refuse(came.run, "dropped.fork")


class Intake:
    """Takes runs into *holdings*."""

    def __init__(self, config: ReplicationConfig, holdings: Holdings) -> None:
        self._config = config
        self._holdings = holdings
        self._waiting: dict[tuple[FeedId, int], list[CheckedRun]] = {}
        """Runs to be compared with the one that is on disk at that place."""
        self._waiting_bytes = 0

    def read(self, runs: tuple[bytes, ...], link: Link) -> IntakeResult:
        """Take what is new of *runs*, up to the first bad one."""
        result = IntakeResult()
        for encoded in runs:
            known = self._holdings.cache.get(encoded)
            if known is not None:  # the very bytes: its seal was checked before
                result.repeated(known)
                continue
            try:
                self._read_one(Run.parse(encoded), link, result)
            except DecodeError as problem:
                result.counts["dropped.run"] += 1
                result.bad = problem
                break
        return result

    def publish(self, run: Run, tip: bytes) -> IntakeResult:
        """Take an own run, which is on disk."""
        result = IntakeResult()
        self._place(CheckedRun(run, tip, None), result)
        return result

    def compare(self, loaded: Loaded) -> IntakeResult:
        """Go on with what waited for *loaded*, our own run at that place."""
        result = IntakeResult()
        waited = self._waiting.pop((loaded.feed, loaded.first), [])
        self._waiting_bytes -= sum(len(came.run.encoded) for came in waited)
        for came in waited:
            self._place(came, result, loaded)
        return result

    def _read_one(self, run: Run, link: Link, result: IntakeResult) -> None:
        if run.feed.epoch in PAGES:
            self._place(CheckedRun(run, check(run), link), result)
        elif not self._holdings.has_room_for(run.feed):
            result.counts["dropped.feed_limit"] += 1
        elif self._holdings.cache.unkept_bytes > self._config.max_unkept_bytes:
            result.seen.append(Sealed.of(run))
            result.counts["dropped.busy"] += 1
        else:
            self._place(CheckedRun(run, check(run), link), result)

    def _place(
        self, came: CheckedRun, result: IntakeResult, loaded: Loaded | None = None
    ) -> None:
        """
        Put *came* into the feed that it is sealed for, or into a branch of that.

        Which one is told from what the run chains to, never from what a neighbour
        calls it, so all nodes that hold the same runs name them alike.
        """
        run, tip = came.run, came.tip
        if run.feed.epoch in PAGES:
            return self._replace(came, result)
        branches = self._holdings.branches.of(run.signed)
        feeds = branches or [self._holdings.feed(run.signed) or Feed(run.signed)]
        followed = next((feed for feed in feeds if _follows(run, feed)), None)
        holders = [feed for feed in feeds if feed.holds(run.first)]
        if not branches and feeds[0].signed != run.signed:
            return result.repeated(Sealed.of(run))  # a name drawn to clash
        root = Root(run.first, run.prev)
        if branches and (
            siblings := self._holdings.branches.children(run.signed, root)
        ):
            name = branch_of(run.signed, run.first, tip)
            if any(feed.id == name and feed in holders for feed in siblings):
                return result.repeated(Sealed.of(run).named(name))
            if run.first == 1 or followed:
                return self._begin_branch(came, name, result)
        if holders and not followed:
            return self._look_closer(came, holders, result, loaded)
        if branches and not followed:  # only what comes before it can show its branch
            return result.refuse(run, "dropped.scattered")
        return self._add(came, followed or feeds[0], result)

    def _replace(self, came: CheckedRun, result: IntakeResult) -> None:
        """Of a page the run with the highest number counts; of two such, one hash."""
        run, held = came.run, self._holdings.feed(came.run.feed)
        end = held and held.segments[-1]
        is_old = end and (run.last, came.tip) <= (end.last, end.tip)
        if is_old:
            result.repeated(Sealed.of(run))
        elif self._holdings.take_page(run, came.tip):
            result.seen.append(Sealed.of(run))
            result.fresh.append(came)
            result.counts["runs.taken"] += came.link is not None
        else:
            return result.refuse(run, "dropped.page_limit")
        is_own = run.feed.author == self._holdings.me
        if came.link is not None and (is_own or not is_old):
            result.pages.append(run)
        return None

    def _add(self, came: CheckedRun, feed: Feed, result: IntakeResult) -> None:
        """*came* belongs to *feed*, which holds nothing where it begins."""
        match feed.status_of(came.run, came.tip):
            case RunStatus.NEW:
                self._take(came, feed.id, result)
            case RunStatus.KNOWN:
                result.repeated(Sealed.of(came.run).named(feed.id))
            case RunStatus.TOO_SCATTERED:
                result.refuse(came.run, "dropped.scattered")
            case RunStatus.FORKED if _follows(came.run, feed):
                self._evict(feed.id, came.run.first, result)
                self._take(came, feed.id, result)
            case RunStatus.FORKED:
                result.parts_below(came)

    def _take(self, came: CheckedRun, feed: FeedId, result: IntakeResult) -> None:
        run = came.run.named(feed)
        sealed = Sealed.of(run)
        self._holdings.take(run, came.tip, sealed, kept=came.link is None)
        result.seen.append(sealed)
        result.fresh.append(came)
        result.counts["runs.taken"] += came.link is not None
        if came.link is None and feed != run.signed:
            renamed = Rename(run.signed, feed, run.first, run.prev, came.tip)
            result.renames.append(renamed)
        self._join(run, result)

    # --- forks ------------------------------------------------------------------------

    def _look_closer(
        self,
        came: CheckedRun,
        holders: list[Feed],
        result: IntakeResult,
        loaded: Loaded | None = None,
    ) -> None:
        """Compare *came* with what *holders* have there, in memory or on disk."""
        run, tip = came.run, came.tip
        for feed in holders:
            if feed.status_of(run, tip) is RunStatus.KNOWN and feed.proves(run, tip):
                return result.repeated(Sealed.of(run).named(feed.id))
        result.seen.append(Sealed.of(run))
        if loaded and any(feed.id == loaded.feed for feed in holders):
            held = loaded.runs[0] if loaded.runs else None
            return self._compare(came, holders, loaded.feed, held, result)
        for feed in holders:
            if cached := self._holdings.cache.find(feed.id, run.first):
                held = Run.parse(cached.encoded).named(feed.id)
                return self._compare(came, holders, feed.id, held, result)
        return self._load(came, holders[0].id, result)

    def _load(self, came: CheckedRun, feed: FeedId, result: IntakeResult) -> None:
        """Let *came* wait until what *feed* has at its place is read from disk."""
        size = len(came.run.encoded)
        if len(self._waiting) >= MAX_COMPARED or (
            self._waiting_bytes + size > MAX_COMPARED_BYTES
        ):
            result.counts["dropped.not_compared"] += 1
            return
        where = feed, came.run.first
        waiting = self._waiting.setdefault(where, [])
        if not waiting:
            result.loads.append(Load(FROM_DISK, *where, came.run.first, 1))
        if len(waiting) < MAX_COMPARED:
            waiting.append(came)
            self._waiting_bytes += size

    def _compare(
        self,
        came: CheckedRun,
        holders: list[Feed],
        feed: FeedId,
        held: Run | None,
        result: IntakeResult,
    ) -> None:
        """*held* is what *feed* has at the place of *came*."""
        run = came.run
        if held is None:  # renamed or gone meanwhile; whoever has it will say so again
            result.counts["dropped.not_compared"] += 1
        elif (held.first, held.prev) == (run.first, run.prev):
            tip = hashes(held)[-1]
            if held.last == run.last and tip == came.tip:
                result.repeated(Sealed.of(run).named(feed))
            else:
                self._part(came, feed, Root(held.first, held.prev), tip, result)
        elif others := [other for other in holders if other.id != feed]:
            self._look_closer(came, others, result)
        else:
            result.parts_below(came)

    def _part(
        self,
        came: CheckedRun,
        feed: FeedId,
        root: Root,
        tip: bytes,
        result: IntakeResult,
    ) -> None:
        """Two runs follow the same entry, ours up to *tip*: two branches from here."""
        run = came.run
        name = branch_of(run.signed, root.first, tip)
        if name != feed:
            self._holdings.part(feed, name, root)
            result.renames.append(Rename(feed, name, *root, tip))
        result.forks.append(ForkSeen(run.signed, run.first))
        result.branches.append(name)
        self._begin_branch(came, branch_of(run.signed, run.first, came.tip), result)

    def _begin_branch(
        self, came: CheckedRun, name: FeedId, result: IntakeResult
    ) -> None:
        """*came* is the first run of the branch *name*."""
        if self._holdings.branches.is_full(name.author):
            result.counts["dropped.branches"] += 1
            return
        self._holdings.begin_branch(came.run.named(name))
        result.branches.append(name)
        self._take(came, name, result)

    def _evict(self, feed: FeedId, first: int, result: IntakeResult) -> None:
        """What is held of *feed* above *first* belongs to a branch not yet known."""
        held = self._holdings.feed(feed)
        above = [each for each in held.segments if each.first >= first] if held else []
        if held and above:
            root = Root(above[0].first, above[0].prev)
            name = branch_of(held.signed, *root)
            self._holdings.part(feed, name, root)
            result.renames.append(Rename(feed, name, *root))
            result.forks.append(ForkSeen(held.signed, root.first))

    def _join(self, run: Run, result: IntakeResult) -> None:
        """What waited under a name of its own and chains to *run* is one with it."""
        feed = self._holdings.feed(run.feed)
        branches = self._holdings.branches
        if feed is None or not branches.of(run.signed):
            return
        end = next(s for s in feed.segments if s.first <= run.last <= s.last)
        root = Root(end.last + 1, end.tip)
        parts = branches.children(run.signed, root)
        trunk = self._holdings.feed(run.signed)
        segments = trunk.segments if trunk and trunk is not feed else ()
        if not parts and any((each.first, each.prev) == root for each in segments):
            parts = [trunk] if trunk else []
        if len(parts) == 1 and parts[0] is not feed:
            self._holdings.move(parts[0].id, feed.id, root)
            branches.end(parts[0])
            result.renames.append(Rename(parts[0].id, feed.id, *root))


def _follows(run: Run, feed: Feed) -> bool:
    """Whether *run* chains to a segment of *feed*, and nothing else does."""
    if run.first == 1:
        return feed.id == run.signed and not feed.holds(1)
    return feed.tip_at(run.first - 1) == run.prev and not feed.holds(run.first)
