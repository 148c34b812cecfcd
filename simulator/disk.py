"""Disks of simulated machines: what survives a crash, and what a power cut."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

from msgspec.structs import replace

from gossipchat.chat.events import (
    RECENT_MESSAGES_PER_ROOM,
    ChatMessage,
    OrderKey,
    Persist,
    Persisted,
    Reveal,
    Revealed,
    StoredBatch,
)
from gossipchat.chat.incoming import messages_of
from gossipchat.chat.messages import AuthorIntroduction, decode_introduction
from gossipchat.chat.rules import RULE_KINDS
from gossipchat.effects import Rename
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Feed, Segment
from gossipchat.membership.events import ForgetMember, PersistCounter, PersistMember
from gossipchat.replication.events import CorruptionFound, FloorRaised
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName

MembershipWrite = PersistMember | ForgetMember | PersistCounter


COMMIT_LATENCY = 0.001
"""Seconds that a commit takes, on a disk that is well."""

REVEAL_RETRY_MS = 60_000
"""In trouble, what is due is looked for again after so long (``node.driver``)."""


class SimulatedDisk:
    """
    One node's disk. It may be full: then nothing can be written. It may fail: then
    nothing can be read, either, while its node runs.
    """

    def __init__(self) -> None:
        self.is_full = False
        self.is_failing = False
        self.latency = COMMIT_LATENCY
        """Seconds for whatever it is asked: a slow disk takes long."""
        self.messages: list[ChatMessage] = []
        self.members: dict[NodeName, PersistMember] = {}
        self.counters: dict[str, int] = {}
        self.newest: dict[RoomName, list[OrderKey]] = {}
        self.highest_hlc = 0
        self.future_messages: dict[EntryId, ChatMessage] = {}
        self._next_n = 1
        self._overdue: list[Rename] = []
        self.corrupt_batches: set[Batch] = set()
        self._nicks: dict[AuthorKey, dict[str, None]] = {}
        self._batches: dict[FeedId, dict[int, Batch]] = {}
        self._feeds: dict[FeedId, Feed] = {}

    @property
    def write_error(self) -> str:
        """Why nothing can be written; empty: it can."""
        if self.is_failing:
            return "the disk fails"
        return "the disk is full" if self.is_full else ""

    def commit(self, batch: Persist) -> Persisted | None:
        """Keep *batch*; where it stands, None when there is some trouble."""
        if self.write_error:
            return None
        while self._overdue:
            self._rename(self._overdue.pop(0))
        if any(map(self._is_taken, batch.batches)):
            return None
        first_n = self._next_n
        again: list[int] = []
        for place, stored in enumerate(batch.batches):
            run = stored.batch
            feed = self._feeds.setdefault(run.feed, Feed(run.feed, signed=run.signed))
            if run in self.corrupt_batches and feed.holds(run.first):
                self.corrupt_batches.remove(run)
                again.append(place)
            else:
                assert run.last > feed.floor and not feed.holds(run.first)
                assert not feed.contradicts(run)
                feed.add(Segment.of(run))
                self._batches.setdefault(run.feed, {})[run.first] = run
                self.messages += messages_of(stored, self._next_n, batch.arrived_ms)
            self._next_n += run.count
            for line in stored.messages:
                id = EntryId(*run.feed, line.id.seq)
                if line.due_ms is None:
                    self._place(id, line)
                else:
                    self.future_messages[id] = line
        return Persisted(batch.number, first_n, tuple(again))

    def rename(self, wish: Rename) -> None:
        """Keep under another name what *wish* is about."""
        self._overdue.append(wish)
        if not self.write_error:
            self._rename(self._overdue.pop())

    def _rename(self, wish: Rename) -> None:
        runs = self._batches.get(wish.old, {})
        run = runs.get(wish.first)
        if run is None or run.prev != wish.prev or wish.tip not in (None, run.tip):
            return
        new = self._feeds.setdefault(wish.new, Feed(wish.new, signed=run.signed))
        moved = self._feeds[wish.old].move(wish.first, wish.prev, new)
        for first in [n for n in sorted(runs) if n in moved]:
            self._batches.setdefault(new.id, {})[first] = runs.pop(first).with_feed(
                new.id
            )
        for place, line in enumerate(self.messages):
            if line.id.feed == wish.old and line.id.seq in moved:
                id = EntryId(*new.id, line.id.seq)
                self.messages[place] = replace(line, id=id, fork=new.id != new.signed)

    def _is_taken(self, stored: StoredBatch) -> bool:
        """Whether another branch is kept in its place."""
        run = stored.batch
        held = self._batches.get(run.feed, {}).get(run.first)
        return self.holds(EntryId(*run.feed, run.first)) and held != run

    def reveal(self, wish: Reveal) -> Revealed:
        """Show what is due by now, under new arrival numbers; later, if in trouble."""
        if self.write_error:
            return Revealed((), wish.now_ms + REVEAL_RETRY_MS)
        revealed = []
        for id, line in sorted(
            self.future_messages.items(), key=lambda one: one[1].due_ms or 0
        ):
            if line.due_ms is not None and line.due_ms <= wish.now_ms:
                shown = replace(line.with_arrival(self._next_n, wish.wall_ms), id=id)
                self._next_n += 1
                self.messages.append(shown)
                revealed.append(shown)
                self._place(id, line)
                del self.future_messages[id]
        return Revealed(tuple(revealed), self.next_due_ms)

    @property
    def next_due_ms(self) -> int | None:
        """When the first entry that is not shown yet may be."""
        return min(
            (line.due_ms or 0 for line in self.future_messages.values()), default=None
        )

    @property
    def rules(self) -> list[ChatMessage]:
        """What was said about the rules of rooms."""
        return [x for x in self.messages if x.kind in RULE_KINDS and x.room is not None]

    def introductions(self) -> list[tuple[AuthorKey, AuthorIntroduction | None, int]]:
        """Whom the disk knows, for a peer that starts."""
        openings = {}
        for feed, runs in self._batches.items():
            if 1 in runs:
                entry = runs[1].entries()[0]
                openings[feed.author] = decode_introduction(entry.body), entry.hlc
        return [(author, *opening) for author, opening in openings.items()]

    def users(self) -> list[tuple[AuthorKey, str]]:
        return [(by, nick) for by, nicks in self._nicks.items() for nick in nicks]

    def _place(self, id: EntryId, line: ChatMessage) -> None:
        self.highest_hlc = max(self.highest_hlc, line.hlc)
        if line.room is not None:
            places = [*self.newest.get(line.room, ()), OrderKey(line.hlc, *id)]
            self.newest[line.room] = sorted(places, reverse=True)[
                :RECENT_MESSAGES_PER_ROOM
            ]
            self._nicks.setdefault(id.author, {})[line.nick] = None

    def remember(self, fact: MembershipWrite) -> None:
        """Keep a small fact, if that can be."""
        if self.is_failing:
            return
        match fact:
            case PersistMember(name):
                self.members[name] = fact
            case ForgetMember(name):
                self.members.pop(name, None)
            case PersistCounter(what, value):
                self.counters[what] = value

    def stored_members(self) -> list[PersistMember]:
        """Members, those last alive first."""
        return sorted(self.members.values(), key=lambda one: (-one.wall_ms, one.name))

    def corrupt_random_batch(self, chance: Random) -> CorruptionFound:
        """One run turns out to be damaged; it keeps its place, and its lines."""
        self.corrupt_batches.add(run := chance.choice(self.batches()))
        return CorruptionFound(run.feed, Segment.of(run))

    def trim_random_feed(self, chance: Random) -> FloorRaised:
        """Retention lets go of the lower part of some feed."""
        highest = chance.choice(self.batches())
        feed, floor, tip = highest.feed, highest.last, highest.tip
        self._feeds[feed].raise_floor(floor, tip)
        self._batches[feed] = {
            n: run for n, run in self._batches[feed].items() if n > floor
        }
        self.messages = [
            x for x in self.messages if x.id.feed != feed or x.id.seq > floor
        ]
        return FloorRaised(feed, floor, tip)

    def load(
        self, feed: FeedId, first: int, last: int, max_bytes: int
    ) -> tuple[Batch, ...]:
        """Runs that overlap *first* to *last*, ascending: one at least, if it can."""
        if self.is_failing:
            return ()
        found: list[Batch] = []
        runs = self._batches.get(feed, {})
        for start in sorted(runs):
            run = runs[start]
            if run.last < first or run.first > last or run in self.corrupt_batches:
                continue
            max_bytes -= len(run.encoded)
            if found and max_bytes < 0:
                break
            found.append(run)
        return tuple(found)

    def holds(self, id: EntryId) -> bool:
        """Whether the entry *id* is kept."""
        feed = self._feeds.get(id.feed)
        return feed is not None and feed.holds(id.seq)

    def batches(self) -> list[Batch]:
        kept = [run for runs in self._batches.values() for run in runs.values()]
        return [run for run in kept if run not in self.corrupt_batches]

    def entries(self) -> list[tuple[int, EntryId, bytes]]:
        """All that is kept, in the one order: (hlc, id, content) of each entry."""
        entries = [
            (run.entries()[seq - run.first].hlc, EntryId(*run.feed, seq), content)
            for run in self.batches()
            for seq, content in enumerate(run.contents, run.first)
        ]
        return sorted(entries)

    def feeds(self) -> dict[FeedId, Feed]:
        """What is held, for a peer that starts; later commits don't change it."""
        return {
            id: Feed(id, feed.segments, feed.floor, feed.signed)
            for id, feed in self._feeds.items()
        }

    def last_entry_by(self, author: AuthorKey) -> tuple[int, int, bytes] | None:
        """(epoch, seq, hash) of the last entry that *author* knows of itself."""
        for id, feed in reversed(self._feeds.items()):
            if id.author == author and feed.segments:
                return id.epoch, feed.segments[-1].last, feed.segments[-1].tip
        return None


# --- A disk that may lose power: what was not synced may be gone, from the last on.
#
# Of the store's promise (docs/protocol.md, "Disk"): an own batch is
# synced before it is answered, and all that was written before it with it.


Write = Callable[["WriteBackDisk"], object]


class WriteBackDisk(SimulatedDisk):
    """Remembers all that was ever written, in order: for short scripts."""

    def __init__(self) -> None:
        super().__init__()
        self._written: list[Write] = []
        self._synced = 0

    def commit(self, batch: Persist) -> Persisted | None:
        """As a disk; an own batch syncs it."""
        written = super().commit(batch)
        if written is not None:
            self._written.append(lambda disk: disk.commit(batch))
            if batch.is_local:
                self._synced = len(self._written)
        return written

    def rename(self, wish: Rename) -> None:
        super().rename(wish)
        self._written.append(lambda disk: disk.rename(wish))

    def reveal(self, wish: Reveal) -> Revealed:
        if not self.write_error:
            self._written.append(lambda disk: disk.reveal(wish))
        return super().reveal(wish)

    def remember(self, fact: MembershipWrite) -> None:
        super().remember(fact)
        if not self.is_failing:
            self._written.append(lambda disk: disk.remember(fact))

    def close(self) -> None:
        """As the store does when its node ends in good order: all is synced."""
        if not self.write_error:
            self._synced = len(self._written)

    def after_power_loss(self, chance: Random) -> WriteBackDisk:
        """
        What is found on it: all that was synced, and some of what came later.

        No arrival number is given twice, even so.
        """
        found, last = WriteBackDisk(), chance.randint(self._synced, len(self._written))
        for write in self._written[:last]:
            write(found)
        found._count_from(self._next_n)
        found._synced = len(found._written)
        found.is_full, found.is_failing, found.latency = (
            self.is_full,
            self.is_failing,
            self.latency,
        )
        return found

    def _count_from(self, number: int) -> None:
        self._next_n = number
        self._written.append(partial(WriteBackDisk._count_from, number=number))
