"""
What this node holds: its feeds, the digest over them, and the newest runs.
"""

from __future__ import annotations

import struct
from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.log.feed import (
    MAX_BRANCHES,
    PAGE_ENTRIES,
    PAGE_ENTRY_BYTES,
    PAGES,
    Feed,
    Segment,
)
from gossipchat.log.ranges import NONE, Ranges, covers, span
from gossipchat.log.run import Run
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.digests import Buckets
from gossipchat.replication.events import EntriesLost, FloorRaised
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire.frames import Holding

_FEED = struct.Struct(">32sQ")
_PAIR = struct.Struct(">QQ32s")
TIP_BYTES = 8


class Holdings:
    """All feeds that are held, including runs that are still on their way to disk."""

    def __init__(
        self,
        config: ReplicationConfig,
        feeds: Mapping[FeedId, Feed],
        me: AuthorKey | None = None,
    ) -> None:
        self.me = me
        self._pages: dict[FeedId, int] = {}
        """How many entries each has."""
        self._page_room = config.max_page_entries
        self._strangers: dict[FeedId, None] = {}
        """Pages whose authors were no members when they came."""
        self._config = config
        self._feeds = dict(feeds)
        self._ranges = {feed: held.ranges for feed, held in self._feeds.items()}
        self._hints: dict[FeedId, FeedId] = {}
        self.members: dict[AuthorKey, None] = {}
        """Authors that were seen as members, the last ``max_authors`` of them."""
        self._epochs = Counter(feed.author for feed in self._feeds)
        self.buckets = Buckets[FeedId]()
        self.cache = RunCache(config.cache_bytes)
        self.entries = sum(ranges.count for ranges in self._ranges.values())
        """How many entries."""
        self.turned_away = False
        """Something was not taken because its author, or its feed, is one too many."""
        for branch in feeds.values():
            self._open(branch.signed, branch.signed)
        self.branches = Branches(self._feeds.values())
        for held in self._feeds.values():
            self._hash(held)

    # --- questions --------------------------------------------------------------------

    def feed(self, feed: FeedId) -> Feed | None:
        """What is known of *feed*, if anything is."""
        return self._feeds.get(feed)

    def signed(self, feed: FeedId) -> FeedId:
        """What the runs of *feed* are sealed for: itself, unless it is a branch."""
        held = self._feeds.get(feed)
        return held.signed if held else self._hints.get(feed, feed)

    def hint(self, feed: FeedId, signed: FeedId) -> None:
        """Somebody says that *feed* is a branch of *signed*; who holds it knows."""
        if feed not in self._feeds:
            self._hints[feed] = signed
            if len(self._hints) > self._config.max_feeds:
                del self._hints[next(iter(self._hints))]

    def has_forked(self, feed: FeedId) -> bool:
        """Whether *feed* is a branch, or has any: its runs are taken in order."""
        return bool(self.branches.of(self.signed(feed)))

    def ranges(self, feed: FeedId) -> Ranges:
        """What is held of *feed*."""
        return self._ranges.get(feed, NONE)

    def floor(self, feed: FeedId) -> int:
        """Nothing at or below it is wanted of *feed*."""
        held = self._feeds.get(feed)
        return held.floor if held else 0

    def has_author(self, author: AuthorKey) -> bool:
        """Whether anything of *author* is known."""
        return author in self._epochs

    def knows(self, author: AuthorKey) -> bool:
        """Whether *author* has spoken here, or was seen as a member."""
        return author in self._epochs or author in self.members

    def authors(self) -> list[AuthorKey]:
        """Of whom anything is held, whoever was first heard of first."""
        return list(self._epochs)

    def reach(self, feed: FeedId) -> int:
        """The last entry before the first gap above the floor."""
        floor = self.floor(feed)
        for low, high in self.ranges(feed).bounds:
            return high if low <= floor + 1 else floor
        return floor

    def holds(self, entry: EntryId) -> bool:
        """
        Whether *entry* is held, under its name or another branch's; or is below
        the floor: it was here, and nobody need wait for it.
        """
        if entry.seq in self.ranges(entry.feed) or entry.seq <= self.floor(entry.feed):
            return True
        branches = self.branches.of(self.signed(entry.feed))
        return any(feed.holds(entry.seq) for feed in branches)

    def tip(self, feed: FeedId, seq: int) -> bytes:
        """How the hash of entry *seq* begins, if that is the end of a range."""
        held = self._feeds.get(feed)
        return ((held and held.tip_at(seq)) or b"")[:TIP_BYTES]

    def holding(self, feed: FeedId, ranges: Ranges) -> Holding:
        """How others are told that *ranges* of *feed* are held."""
        signed, tip = self.signed(feed), self.tip(feed, ranges.highest)
        epoch = None if signed == feed else signed.epoch
        return Holding(feed, ranges.bounds, self.floor(feed), tip, epoch)

    def digest(self) -> bytes:
        """32 bytes that are equal where feeds, ranges and hashes are."""
        return self.buckets.hashes(2)

    def lacking(self, feed: FeedId, claimed: Ranges) -> Ranges:
        """What of *claimed* this node would like to have."""
        held = self.ranges(feed)
        if covers(held, claimed):
            return NONE
        if feed.epoch in PAGES:
            fits = held or self._page_room > 0 or self._is_member(feed.author)
            return span(claimed.highest, claimed.highest) if fits else NONE
        missing = claimed.minus(held)
        if not missing or not self.has_room_for(feed):
            return NONE
        return missing.within(self.floor(feed) + 1, self._highest_wanted(feed, missing))

    def _highest_wanted(self, feed: FeedId, missing: Ranges) -> int:
        held = self._feeds.get(feed)
        if held is None and feed in self._hints:
            return missing.lowest  # its first run shows where it belongs
        if held is not None and self.branches.of(held.signed):
            if self.branches.is_full(feed.author):
                return 0
            ceiling = self.branches.ceiling(held)
            return missing.highest if ceiling is None else ceiling
        return missing.highest

    def has_room_for(self, feed: FeedId) -> bool:
        """Whether *feed* is known, or may become so."""
        if feed in self._feeds:
            return True
        fits = self._fits(feed)
        self.turned_away |= not fits
        return fits

    def _fits(self, feed: FeedId) -> bool:
        epochs = self._epochs.get(feed.author, 0)
        if len(self._feeds) - len(self._pages) >= self._config.max_feeds:
            return False
        if epochs:
            return epochs < self._config.max_epochs
        authors = len(self._epochs)
        if feed.author in self.members:
            return authors < self._config.max_authors
        return authors < min(self._config.max_vouched, self._config.max_authors)

    # --- changes ----------------------------------------------------------------------

    def admit(self, member: AuthorKey) -> None:
        """*member* was seen: authors of whom others tell don't crowd it out."""
        self.members.pop(member, None)
        self.members[member] = None
        if len(self.members) > self._config.max_authors:
            del self.members[next(iter(self.members))]

    def take(self, run: Run, tip: bytes, sealed: Sealed, kept: bool) -> None:
        """Hold *run*, which was judged NEW, as *sealed*; *kept*: it is on disk."""
        held = self._open(run.feed, run.signed)
        held.take(run, tip)
        self.cache.add(sealed, kept)
        self._change(held)

    def take_page(self, run: Run, tip: bytes) -> bool:
        """
        Hold *run* in the place of all before it, if there is room. Those who are no
        members make way for those who are; our own pages always fit.
        """
        feed, is_member = run.feed, self._is_member(run.feed.author)
        if run.count > PAGE_ENTRIES or max(map(len, run.contents)) > PAGE_ENTRY_BYTES:
            return False
        more = run.count - self._pages.get(feed, 0)
        while is_member and more > self._page_room and self._strangers:
            other, _ = self._strangers.popitem()
            if not self._is_member(other.author):
                self._drop_page(other)
        if more > max(self._page_room, 0) and feed.author != self.me:
            return False
        self._drop_page(feed)
        self._pages[feed] = run.count
        self._page_room -= run.count
        if not is_member:
            self._strangers[feed] = None
        held = self._feeds[feed] = Feed(feed, [Segment(1, run.last, run.prev, tip)])
        self._ranges[feed] = held.ranges
        self.cache.pin(Sealed.of(run))
        self._hash(held)
        return True

    def _drop_page(self, feed: FeedId) -> None:
        if feed in self._pages:
            self._page_room += self._pages.pop(feed)
            del self._feeds[feed], self._ranges[feed]
            self.cache.unpin(feed)
            self._hash(Feed(feed))

    def _is_member(self, author: AuthorKey) -> bool:
        return author in self.members or author == self.me

    def begin_branch(self, run: Run) -> None:
        """*run* is the first one of the branch ``run.feed``."""
        branch = self._open(run.feed, run.signed)
        if self.branches.root(branch.id) is None:
            self._found(branch, Root(run.first, run.prev))

    def part(self, feed: FeedId, name: FeedId, root: Root) -> Ranges:
        """*feed* parts at *root*: what it has from there on is the branch *name*."""
        moved = self.move(feed, name, root)
        if moved:
            self._found(self._feeds[name], root)
        if not self._feeds[feed].segments:
            self.branches.end(self._feeds[feed])
        return moved

    def _found(self, branch: Feed, root: Root) -> None:
        self.branches.trunk(self._open(branch.signed, branch.signed))
        self.branches.join(branch, root)
        if self.branches.is_full(branch.id.author):
            for held in self._feeds.values():
                if held.id.author == branch.id.author:
                    self._hash(held)

    def move(self, old: FeedId, new: FeedId, root: Root) -> Ranges:
        """
        What is held of *old* from *root* on, up to the next gap, is *new* from now
        on. Returns what has moved.
        """
        source = self._feeds[old]
        segment = source.cut(root.first, root.prev)
        if segment is None:
            return NONE
        target = self._open(new, source.signed)
        target.add(segment)
        moved = span(segment.first, segment.last)
        self.cache.rename(old, new, moved)
        self._change(source)
        self._change(target)
        return moved

    def raise_floor(self, raised: FloorRaised) -> None:
        """Retention has let go of the lower part of a feed."""
        held = self._feeds.get(raised.feed)
        if held is not None:
            held.raise_floor(raised.floor, raised.tip)
            self.cache.lose_below(raised.feed, raised.floor)
            self._change(held)

    def lose(self, lost: EntriesLost) -> None:
        """What was damaged on disk is held no more."""
        held = self._feeds.get(lost.feed)
        if held is not None and held.lose(lost.first, lost.last, lost.prev, lost.tip):
            self.cache.lose(lost.feed, lost.first)
            self._change(held)

    def drop(self, run: Run) -> FeedId:
        """
        *run* could not be written: it is held no more.

        Returns what it was held under, which may have changed since it was taken.
        """
        known = self.cache.get(run.encoded)
        feed = known.feed if known else run.feed
        held = self._feeds.get(feed)
        if held is not None and self.cache.forget(run.encoded):
            held.drop(run)
            self._change(held)
        return feed

    def named(self, run: Run) -> Run:
        """*run* under the name that it has now, while it is on its way to disk."""
        sealed = self.cache.get(run.encoded)
        return run.named(sealed.feed) if sealed else run

    def _open(self, feed: FeedId, signed: FeedId) -> Feed:
        held = self._feeds.get(feed)
        if held is None:
            held = self._feeds[feed] = Feed(feed, signed=signed)
            self._ranges[feed] = NONE
            self._epochs[feed.author] += 1
            self._hints.pop(feed, None)
        return held

    def _change(self, held: Feed) -> None:
        feed = held.id
        before = self.ranges(feed)
        after = self._ranges[feed] = held.ranges
        self.entries += after.count - before.count
        self._hash(held)

    def _hash(self, held: Feed) -> None:
        """Let digests tell of *held* as it is now, unless it is relayed no more."""
        content = b""
        for segment in () if self.branches.is_full(held.id.author) else held.segments:
            # who keeps less has nothing to ask of who keeps more, nor the other way
            first = 1 if segment.first == held.floor + 1 else segment.first
            content += _PAIR.pack(first, segment.last, segment.tip)
        self.buckets.put(held.id, _FEED.pack(*held.id), content)


# --- forks: which feeds are branches of which -----------------------------------------


class Root(NamedTuple):
    """Where a branch begins, and the hash that it chains to."""

    first: int
    prev: bytes


class Branches:
    """
    The branches of each feed that has forked, and where they leave it.

    A feed without branches, as nearly all are, is not in here.
    """

    def __init__(self, feeds: Iterable[Feed]) -> None:
        self._members: dict[FeedId, list[Feed]] = {}
        self._roots: dict[FeedId, Root] = {}
        self._counts: Counter[AuthorKey] = Counter()
        held = list(feeds)
        for feed in held:
            if feed.signed != feed.id and feed.segments:
                lowest = feed.segments[0]
                self.join(feed, Root(lowest.first, lowest.prev))
        for feed in held:
            if feed.id in self._members:
                self._members[feed.id].insert(0, feed)

    def of(self, signed: FeedId) -> list[Feed]:
        """Those whose runs are sealed for *signed*; none when it has not forked."""
        return self._members.get(signed, [])

    def root(self, branch: FeedId) -> Root | None:
        """Where *branch* begins; None when it is no branch."""
        return self._roots.get(branch)

    def join(self, feed: Feed, root: Root) -> None:
        """*feed* is a branch from now on."""
        self._members.setdefault(feed.signed, []).append(feed)
        self._roots[feed.id] = root
        self._counts[feed.id.author] += 1

    def trunk(self, feed: Feed) -> None:
        """*feed* has branches from now on, and is one of them."""
        members = self._members.setdefault(feed.id, [])
        if feed not in members:
            members.insert(0, feed)

    def end(self, branch: Feed) -> None:
        """*branch* turned out to be the rest of another one."""
        if self._roots.pop(branch.id, None) is not None:
            self._members[branch.signed].remove(branch)
            self._counts[branch.id.author] -= 1

    def children(self, signed: FeedId, root: Root) -> list[Feed]:
        """The branches that leave *signed*, or a branch of it, at *root*."""
        return [feed for feed in self.of(signed) if self._roots.get(feed.id) == root]

    def ceiling(self, feed: Feed) -> int | None:
        """The last number of *feed* before it parts; None: it does not."""
        parts = [
            root.first - 1
            for other in self.of(feed.signed)
            if (root := self._roots.get(other.id))
            and other is not feed
            and (root.first > 1 or feed.id == feed.signed)
            and feed.tip_at(root.first - 1) == root.prev
        ]
        return min(parts, default=None)

    def is_full(self, author: AuthorKey) -> bool:
        """Whether *author* has more branches than anybody relays."""
        return self._counts[author] > MAX_BRANCHES

    def full(self) -> list[AuthorKey]:
        """All authors of whom that is so."""
        return [author for author in self._counts if self.is_full(author)]

    def roots_of(self, author: AuthorKey) -> list[tuple[FeedId, int]]:
        """Each branch of *author* with its first number."""
        return [
            (feed, root.first)
            for feed, root in self._roots.items()
            if feed.author == author
        ]


# --- the newest runs in memory: what links that keep up are served from ---------------


class Sealed(Struct, frozen=True):
    """A run as it travels: where it stands, and its bytes."""

    feed: FeedId
    first: int
    last: int
    encoded: bytes
    span: Ranges
    """*first* to *last*."""

    def named(self, feed: FeedId) -> Sealed:
        """The same run as one of *feed*."""
        return replace(self, feed=feed)

    @classmethod
    def of(cls, run: Run) -> Sealed:
        """The last run of a page stands for all that is below its floor, too."""
        first, last = 1 if run.feed.epoch in PAGES else run.first, run.last
        return cls(run.feed, first, last, run.encoded, span(first, last))


class RunCache:
    """
    Runs by feed and by their bytes; the oldest comers leave when it is full.

    Runs that are not on disk yet stay whatever their size: nobody else could
    serve them. Whoever adds them bounds them (see ``unkept_bytes``).
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._kept: dict[bytes, Sealed] = {}
        self._unkept: dict[bytes, Sealed] = {}
        self._pinned: dict[bytes, Sealed] = {}
        self._by_feed: dict[FeedId, list[Sealed]] = {}
        self.kept_bytes = 0
        self.unkept_bytes = 0

    def __contains__(self, encoded: bytes) -> bool:
        return encoded in self._kept or encoded in self._unkept

    def get(self, encoded: bytes) -> Sealed | None:
        """The run of these very bytes."""
        return (
            self._kept.get(encoded)
            or self._unkept.get(encoded)
            or self._pinned.get(encoded)
        )

    def pin(self, page: Sealed) -> None:
        """No disk will have *page*: it stays until ``unpin``."""
        self._pinned[page.encoded] = page
        self._by_feed[page.feed] = [page]

    def unpin(self, feed: FeedId) -> None:
        del self._pinned[self._by_feed.pop(feed)[0].encoded]

    def add(self, sealed: Sealed, kept: bool) -> None:
        """Remember *sealed*; *kept*: it is on disk, so it may be forgotten."""
        if sealed.encoded in self:
            return
        insort(self._by_feed.setdefault(sealed.feed, []), sealed, key=_first)
        if kept:
            self._keep(sealed)
        else:
            self._unkept[sealed.encoded] = sealed
            self.unkept_bytes += len(sealed.encoded)

    def kept(self, encoded: bytes) -> None:
        """It is on disk now."""
        sealed = self._unkept.pop(encoded, None)
        if sealed is not None:
            self.unkept_bytes -= len(encoded)
            self._keep(sealed)

    def forget(self, encoded: bytes) -> bool:
        """It could not be written. False when it is not waiting for the disk."""
        sealed = self._unkept.pop(encoded, None)
        if sealed is None:
            return False
        self.unkept_bytes -= len(encoded)
        self._unlist(sealed)
        return True

    def lose(self, feed: FeedId, first: int) -> None:
        """The run that begins there is gone from disk: it may come again."""
        sealed = self.find(feed, first)
        if sealed is not None and sealed.encoded in self._kept:
            del self._kept[sealed.encoded]
            self.kept_bytes -= len(sealed.encoded)
            self._unlist(sealed)

    def lose_below(self, feed: FeedId, floor: int) -> None:
        """What ends at or below *floor* is gone from disk, and not wanted."""
        for sealed in list(self._by_feed.get(feed, ())):
            if sealed.last <= floor:
                self.lose(feed, sealed.first)

    def rename(self, old: FeedId, new: FeedId, moved: Ranges) -> None:
        """What is here of *old* in *moved* is *new* from now on."""
        for sealed in self._by_feed.pop(old, []):
            if sealed.first in moved:
                sealed = sealed.named(new)
                where = self._kept if sealed.encoded in self._kept else self._unkept
                where[sealed.encoded] = sealed
            insort(self._by_feed.setdefault(sealed.feed, []), sealed, key=_first)

    def find(self, feed: FeedId, seq: int) -> Sealed | None:
        """The run that holds number *seq* of *feed*, if it is here."""
        runs = self._by_feed.get(feed, [])
        place = bisect_right(runs, seq, key=_first)
        if place and runs[place - 1].last >= seq:
            return runs[place - 1]
        return None

    def next_start(self, feed: FeedId, seq: int) -> int | None:
        """Where the first run behind number *seq* begins, of those that are here."""
        runs = self._by_feed.get(feed, [])
        place = bisect_right(runs, seq, key=_first)
        return runs[place].first if place < len(runs) else None

    def _keep(self, sealed: Sealed) -> None:
        self._kept[sealed.encoded] = sealed
        self.kept_bytes += len(sealed.encoded)
        while self.kept_bytes > self._max_bytes:
            oldest = next(iter(self._kept.values()))
            del self._kept[oldest.encoded]
            self.kept_bytes -= len(oldest.encoded)
            self._unlist(oldest)

    def _unlist(self, sealed: Sealed) -> None:
        runs = self._by_feed[sealed.feed]
        del runs[bisect_right(runs, sealed.first, key=_first) - 1]
        if not runs:
            del self._by_feed[sealed.feed]


def _first(sealed: Sealed) -> int:
    return sealed.first
