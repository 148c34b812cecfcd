"""
Which runs are due to one link, and the next batch of them.

A link remembers ranges, not runs: when the transport takes more, the next runs come
from memory or, through ``Load``, from disk. So the slowest neighbour costs no more
memory than the fastest, one batch and one load.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from gossipchat.log.ranges import NONE, Ranges, common, span
from gossipchat.replication.config import MAX_PAIRS
from gossipchat.replication.holdings import RunCache, Sealed
from gossipchat.types import FeedId
from gossipchat.wire.frames import MAX_RUNS_BYTES, MAX_RUNS_IN_FRAME, Runs

TURNS_IN_BATCH = 4
"""A feed's turn is over when it has filled this part of a batch."""

LOOKED_AT = 64
"""Feeds that are tried in one round; as many as an honest peer asks for at a time."""


class Outbox:
    """
    What is urgent goes first. Feeds take turns, so a flood delays only itself. Within
    a feed the lowest goes first: what arrives then chains to what is there.
    """

    def __init__(self, cache: RunCache, batch_bytes: int) -> None:
        self._cache = cache
        self._batch_bytes = batch_bytes
        self.urgent: dict[FeedId, Ranges] = {}
        """What is due, in the order of turns; the same in *normal*."""
        self.normal: dict[FeedId, Ranges] = {}
        self._loading: tuple[FeedId, int, int] | None = None
        self._loaded: list[Sealed] = []

    def __bool__(self) -> bool:
        return bool(self.urgent or self.normal)

    def due(self, feed: FeedId) -> Ranges:
        """What will be sent of *feed*."""
        return self.urgent.get(feed, NONE).union(self.normal.get(feed, NONE))

    def add(self, feed: FeedId, ranges: Ranges, urgent: bool = False) -> None:
        """Let *ranges* be due. Of too many, the gaps between them are sent as well."""
        turns = self.urgent if urgent else self.normal
        due = turns.get(feed, NONE).union(ranges)
        if len(due.bounds) > MAX_PAIRS:
            due = span(due.lowest, due.highest)
        if due:
            turns[feed] = due

    def push(self, feed: FeedId, ranges: Ranges) -> None:
        """What is fresh is urgent, unless more of its feed is still waiting."""
        self.add(feed, ranges, feed not in self.urgent and feed not in self.normal)

    def remove(self, feed: FeedId, ranges: Ranges) -> None:
        """The peer has *ranges*, or they are gone here."""
        for turns in (self.urgent, self.normal):
            if feed in turns:
                turns[feed] = turns[feed].minus(ranges)
                if not turns[feed]:
                    del turns[feed]

    def next_batch(self) -> list[Sealed]:
        """What was loaded, and about a batch from memory; these are due no more."""
        batch = [run for run in self._loaded if common(run.span, self.due(run.feed))]
        self._loaded = []
        for run in batch:
            self.remove(run.feed, run.span)
        room = self._batch_bytes
        for turns in (self.urgent, self.normal):
            for run in self._in_turns(turns):
                batch.append(run)
                room -= len(run.encoded)
                if room <= 0:
                    return batch
        return batch

    def next_load(self) -> tuple[FeedId, int, int] | None:
        """What to read from disk now; None while a load is under way or unneeded."""
        if self._loading or self._loaded:
            return None
        for turns in (self.urgent, self.normal):
            for feed, due in islice(turns.items(), LOOKED_AT):
                first, last = due.bounds[0]
                if self._cache.find(feed, first) is None:
                    turns[feed] = turns.pop(feed)  # that is its turn
                    cached = self._cache.next_start(feed, first) or last + 1
                    self._loading = feed, first, min(last, cached - 1)
                    return self._loading
        return None

    def loaded(
        self, feed: FeedId, first: int, last: int, runs: Iterable[Sealed]
    ) -> None:
        """
        What the load of *first* to *last* brought.

        What it passed over is not on disk any more, so it is due no more.
        """
        if self._loading != (feed, first, last):
            return
        self._loading = None
        self._loaded = list(runs)
        start = self._loaded[0].first if self._loaded else last + 1
        if start > first and self._cache.find(feed, first) is None:
            end = min(start, self._cache.next_start(feed, first) or start)
            self.remove(feed, span(first, end - 1))

    def _in_turns(self, turns: dict[FeedId, Ranges]) -> Iterator[Sealed]:
        """Take out the runs that are in memory, round after round."""
        found = True
        while found:
            found = False
            for feed in list(islice(turns, LOOKED_AT)):
                share = self._batch_bytes / TURNS_IN_BATCH
                while share > 0 and feed in turns:
                    run = self._cache.find(feed, turns[feed].lowest)
                    if run is None:
                        break
                    found = True
                    share -= len(run.encoded)
                    turns[feed] = turns.pop(feed)  # behind the others
                    self.remove(feed, run.span)
                    yield run


def in_frames(runs: list[Sealed]) -> list[Runs]:
    """*runs* in as few frames as the wire allows."""
    frames: list[list[bytes]] = []
    room = 0
    for run in runs:
        if room < len(run.encoded) or len(frames[-1]) == MAX_RUNS_IN_FRAME:
            frames.append([])
            room = MAX_RUNS_BYTES
        frames[-1].append(run.encoded)
        room -= len(run.encoded)
    return [Runs(tuple(frame)) for frame in frames]
