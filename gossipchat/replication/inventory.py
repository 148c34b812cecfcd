"""What this node holds: feeds and their branches, registers, the newest runs."""

from __future__ import annotations

import struct
from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct

from gossipchat.log.batch import Batch
from gossipchat.log.feed import MAX_BRANCHES, REGISTERS, Feed, Segment
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.digests import Buckets
from gossipchat.types import AuthorKey, BoundedDict, FeedId
from gossipchat.wire.frames import FeedRanges

_SEGMENT = struct.Struct(">QQ32s")
_FIRST = attrgetter("first")

MIN_ENTRY_BYTES = 256
"""An entry of a register counts as so many at least: what is read of it takes more."""


class Root(NamedTuple):
    """Where a branch begins, and the hash that it chains to."""

    first: int
    prev: bytes


class Inventory:
    """All feeds that are held, including runs that are still on their way to disk."""

    def __init__(
        self, me: AuthorKey, config: ReplicationConfig, feeds: Mapping[FeedId, Feed]
    ) -> None:
        self._me = me
        self._config = config
        self.feeds = dict(feeds)
        self.buckets = Buckets()
        self.cache = BatchCache(config.cache_bytes)
        self.entries = sum(feed.ranges.size for feed in feeds.values())
        """How many, without those of registers."""
        self.authors = Counter(feed.author for feed in feeds)
        """How many feeds each has, whoever was first heard of first."""
        self.members = BoundedDict[AuthorKey, None](config.max_authors)
        """Authors that were seen as members, the last ``max_authors`` of them."""
        self.limit_reached = False
        """Something was not taken because its author, or its feed, is one too many."""
        self.roots: dict[AuthorKey, dict[FeedId, Root]] = {}
        """The branches of authors that have any, and where each begins."""
        self._forked: set[FeedId] = set()
        self.hints = BoundedDict[FeedId, FeedId](config.max_feeds)
        """What others say is a branch, and of which feed; who holds it knows."""
        self._register_room = config.max_register_bytes
        self._registers: dict[FeedId, int] = {}
        """How much of that room each takes; ours take none."""
        self._register_bytes = {me: 0}
        """The same by author."""
        self.lacks_registers = False
        """Whether one was not taken, or had to make room, since the start."""
        self._living = {me}
        self._absent: dict[AuthorKey, None] = {}
        """Who has registers and is no living member; who is so for longest first."""
        for feed in feeds.values():
            self._hash(feed)
            if feed.signed != feed.id and feed.segments:
                root = Root(feed.segments[0].first, feed.segments[0].prev)
                self.begin_branch(feed.id, feed.signed, root)

    def __getitem__(self, feed: FeedId) -> Feed:
        """What is held of *feed*, which may be nothing; to be read only."""
        return self.feeds.get(feed) or Feed(feed, signed=self.hints.get(feed))

    def describe(self, feed: FeedId, ranges: Ranges) -> FeedRanges:
        """How others are told that *ranges* of *feed* are held."""
        held = self[feed]
        tip = held.tip_at(ranges.highest) or b""
        signed = None if held.signed == feed else held.signed.epoch
        return FeedRanges.of(feed, ranges, held.floor, tip[:8], signed)

    def digest(self) -> bytes:
        """32 bytes that are equal where feeds, ranges and hashes are."""
        return self.buckets.hashes(2)

    def missing(self, feed: FeedId, claimed: Ranges) -> Ranges:
        """What of *claimed* this node would like to have."""
        held = self.feeds.get(feed)
        missing = claimed.minus(held.ranges) if held else claimed
        if not missing or not self.has_room_for(feed):
            return NO_RANGES
        if feed.epoch in REGISTERS:
            return span(missing.highest, missing.highest)
        if held is None:  # of a branch the first run shows where it belongs
            return missing.take(1) if feed in self.hints else missing
        if self.branches(held.signed) and self.is_blocked(feed.author):
            return NO_RANGES
        # where a feed parts it ends: what others claim beyond is of a branch
        ends = [
            first - 1
            for branch, (first, prev) in self.roots.get(feed.author, {}).items()
            if branch != feed and self[branch].signed == held.signed
            if (first > 1 or feed == held.signed) and held.tip_at(first - 1) == prev
        ]
        return missing.within(held.floor + 1, min(ends, default=missing.highest))

    def has_room_for(self, feed: FeedId) -> bool:
        """Whether *feed* is known, or may become so."""
        if feed in self.feeds:
            return True
        if feed.epoch in REGISTERS:
            fits = self._register_room >= MIN_ENTRY_BYTES or feed.author in self._living
            self.lacks_registers |= not fits
            return fits
        config, epochs = self._config, self.authors[feed.author]
        most = config.max_authors
        if feed.author not in self.members and feed.author != self._me:
            most = min(most, config.max_unknown_authors)
        fits = epochs < config.max_epochs if epochs else len(self.authors) < most
        fits &= len(self.feeds) - len(self._registers) < config.max_feeds
        self.limit_reached |= not fits
        return fits

    def member_up(self, member: AuthorKey) -> None:
        """*member* lives: authors of whom others tell don't crowd it out."""
        self._living.add(member)
        self._absent.pop(member, None)
        self.members.put(member, None)

    def member_down(self, member: AuthorKey) -> None:
        self._living.discard(member)
        if member in self._register_bytes:
            self._absent[member] = None

    def add(self, run: Batch) -> EncodedBatch:
        """Hold *run*, which is new or was damaged, and is on its way to disk."""
        held = self._open(run.feed, run.signed)
        if held.corrupt:
            held.remove(Segment.of(run))
        held.add(Segment.of(run))
        self.entries += run.count
        self._hash(held)
        return self.cache.add(run)

    def drop(self, run: Batch) -> None:
        """*run* could not be written: it is held no more."""
        if run.encoded in self.cache.pending:
            self.cache.remove(run.encoded)
            with self.losing(run.feed, run.first, run.last) as held:
                held.remove(Segment.of(run))

    @contextmanager
    def losing(self, feed: FeedId, first: int, last: int) -> Iterator[Feed]:
        """*feed*, to take *first* to *last* from it; count, cache and digest follow."""
        held = self[feed]
        before = held.ranges.size
        yield held
        self.entries -= before - held.ranges.size
        self.cache.lose(feed, first, last)
        self._hash(held)

    def _open(self, feed: FeedId, signed: FeedId) -> Feed:
        if feed not in self.feeds:
            self.feeds[feed] = Feed(feed, signed=signed)
            self.authors[feed.author] += 1
        return self.feeds[feed]

    def _hash(self, held: Feed) -> None:
        """Let digests tell of *held* as it is now, unless it is relayed no more."""
        content = b""
        parts = (*held.segments, *held.corrupt)
        for segment in () if self.is_blocked(held.id.author) else parts:
            # who keeps less has nothing to ask of who keeps more, nor the other way
            first = 1 if segment.first == held.floor + 1 else segment.first
            content += _SEGMENT.pack(first, segment.last, segment.tip)
        self.buckets.put(held.id, content)

    # --- registers --------------------------------------------------------------------

    def registers_of(self, author: AuthorKey) -> list[EncodedBatch]:
        epochs = REGISTERS if author in self._register_bytes else ()
        found = (self.cache.find(FeedId(author, epoch), 1) for epoch in epochs)
        return [run for run in found if run]

    def set_register(self, run: Batch) -> tuple[EncodedBatch | None, list[FeedId]]:
        """
        Hold *run* in the place of all before it. Returns it, if there was room, and the
        registers that have made room. They do so for living members only: first those
        of the absent, then of who has most, if that one still has more afterwards.
        """
        feed, author, held = run.feed, run.feed.author, self._register_bytes
        size = sum(max(len(content), MIN_ENTRY_BYTES) for content in run.contents)
        more = 0 if author == self._me else size - self._registers.get(feed, 0)
        self.lacks_registers |= more > self._register_room
        dropped = []
        while (lacking := more - self._register_room) > 0 and author in self._living:
            other = next(iter(self._absent), None) or max(held, key=held.__getitem__)
            if not self._absent and held[other] - lacking <= held.get(author, 0) + more:
                break
            dropped.append(self._drop_register_of(other))
        if lacking > 0:
            return None, dropped
        if before := self.cache.find(feed, 1):
            self.cache.remove(before.encoded)
        self._registers[feed] = self._registers.get(feed, 0) + more
        held[author] = held.get(author, 0) + more
        self._register_room -= more
        if author not in self._living:
            self._absent[author] = None
        self.feeds[feed] = Feed(feed, [Segment(1, run.last, run.prev, run.tip)])
        self._hash(self.feeds[feed])
        return self.cache.add(run), dropped

    def _drop_register_of(self, author: AuthorKey) -> FeedId:
        *others, run = self.registers_of(author)
        self.cache.remove(run.encoded)
        self.buckets.put(run.feed, b"")
        del self.feeds[run.feed]
        self._register_room += (size := self._registers.pop(run.feed))
        self._register_bytes[author] -= size
        if not others:
            del self._register_bytes[author]
            self._absent.pop(author, None)
        return run.feed

    # --- forks ------------------------------------------------------------------------

    def branches(self, signed: FeedId) -> list[Feed]:
        """*signed* and its branches; nothing if it has not forked, as nearly always."""
        if signed not in self._forked:
            return []
        feeds = [self.feeds[feed] for feed in (signed, *self.roots[signed.author])]
        return [feed for feed in feeds if feed.signed == signed]

    def has_forked(self, feed: FeedId) -> bool:
        """Whether *feed* is a branch, or has any."""
        return bool(self._forked) and self[feed].signed in self._forked

    def branches_at(self, signed: FeedId, root: Root) -> list[FeedId]:
        """Those that leave *signed*, or a branch of it, at *root*."""
        roots = self.roots.get(signed.author, {})
        return [one.id for one in self.branches(signed) if roots.get(one.id) == root]

    def is_blocked(self, author: AuthorKey) -> bool:
        """Whether *author* has more branches than anybody relays."""
        return len(self.roots.get(author, ())) > MAX_BRANCHES

    def may_branch(self, name: FeedId, signed: FeedId, part: Segment) -> bool:
        """Whether *part* may become the branch *name*: authors can make names clash."""
        held = self.feeds.get(name) or Feed(name, signed=signed)
        clashes = held.holds(part.first) or held.contradicts(part)
        return held.signed == signed and not (clashes or self.is_blocked(name.author))

    def begin_branch(self, name: FeedId, signed: FeedId, root: Root) -> None:
        self._open(name, signed)
        self._forked.add(self._open(signed, signed).id)
        self.roots.setdefault(name.author, {}).setdefault(name, root)
        for feed in self.feeds.values() if self.is_blocked(name.author) else ():
            if feed.id.author == name.author:
                self._hash(feed)

    def move(self, old: Feed, new: FeedId, root: Root) -> None:
        """What is held of *old* from *root* on, up to the next gap, is *new* now."""
        self.cache.rename(old.id, new, old.move(*root, self._open(new, old.signed)))
        self._hash(old)
        self._hash(self[new])
        if not old.segments:  # it has turned out to be the rest of another branch
            self.roots.get(new.author, {}).pop(old.id, None)


class EncodedBatch(Struct):
    """A run as it travels: where it stands, and its bytes."""

    feed: FeedId
    """It changes when the run turns out to be of a branch."""
    first: int
    last: int
    encoded: bytes
    span: Ranges

    @classmethod
    def of(cls, run: Batch) -> EncodedBatch:
        """The last run of a register stands for all numbers below it, too."""
        first, last = 1 if run.feed.epoch in REGISTERS else run.first, run.last
        return cls(run.feed, first, last, run.encoded, span(first, last))


class BatchCache:
    """
    The runs in memory, from which links that keep up are served.

    Of those that are on disk the oldest comers leave above *max_bytes*. All others
    stay, since nothing else could serve them: whoever adds them bounds them.
    """

    def __init__(self, max_bytes: int) -> None:
        self.batches: dict[bytes, EncodedBatch] = {}
        self.pending: dict[bytes, int] = {}
        """Those on their way to disk, with their sizes."""
        self.pending_bytes = 0
        self._kept: dict[bytes, int] = {}
        self._room = max_bytes
        self._by_feed: dict[FeedId, list[EncodedBatch]] = {}

    def find(self, feed: FeedId, seq: int) -> EncodedBatch | None:
        """The run that holds number *seq* of *feed*, if it is here."""
        runs = self._by_feed.get(feed, [])
        place = bisect_right(runs, seq, key=_FIRST)
        return runs[place - 1] if place and runs[place - 1].last >= seq else None

    def gap_end(self, feed: FeedId, first: int, last: int) -> int:
        """*last*, or less if a run that is here begins between *first* and it."""
        runs = self._by_feed.get(feed, [])
        place = bisect_right(runs, first, key=_FIRST)
        return min(last, runs[place].first - 1) if place < len(runs) else last

    def add(self, run: Batch) -> EncodedBatch:
        self.remove(run.encoded)
        sealed = self.batches[run.encoded] = EncodedBatch.of(run)
        insort(self._by_feed.setdefault(run.feed, []), sealed, key=_FIRST)
        if run.feed.epoch not in REGISTERS:
            self.pending[run.encoded] = len(run.encoded)
            self.pending_bytes += len(run.encoded)
        return sealed

    def mark_persisted(self, encoded: bytes) -> None:
        """It is on disk now."""
        if size := self.pending.pop(encoded, 0):
            self._kept[encoded] = size
            self.pending_bytes -= size
            self._room -= size
        while self._room < 0:
            self.remove(next(iter(self._kept)))

    def remove(self, encoded: bytes) -> None:
        if run := self.batches.pop(encoded, None):
            self.pending_bytes -= self.pending.pop(encoded, 0)
            self._room += self._kept.pop(encoded, 0)
            runs = self._by_feed[run.feed]
            del runs[bisect_right(runs, run.first, key=_FIRST) - 1]
            if not runs:
                del self._by_feed[run.feed]

    def lose(self, feed: FeedId, first: int, last: int) -> None:
        """*first* to *last* are gone from disk."""
        runs = self._by_feed.get(feed, [])
        start, end = (bisect_right(runs, seq, key=_FIRST) for seq in (first - 1, last))
        for run in runs[start:end]:
            if run.last <= last and run.encoded in self._kept:
                self.remove(run.encoded)

    def rename(self, old: FeedId, new: FeedId, numbers: range) -> None:
        for run in self._by_feed.pop(old, []):
            run.feed = new if run.first in numbers else old
            insort(self._by_feed.setdefault(run.feed, []), run, key=_FIRST)
