"""
State shared by all parts of chat: identity, clocks, timers and the heads of rooms.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from math import inf
from typing import NamedTuple, Protocol

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Directory
from gossipchat.chat.events import ChatMessage, Effect, OrderKey, StoredChat
from gossipchat.chat.messages import AuthorIntroduction
from gossipchat.chat.rules import Rules
from gossipchat.effects import StartTimer
from gossipchat.log.batch import Batch
from gossipchat.log.clock import MIN_PLAUSIBLE_WALL_MS, HybridClock
from gossipchat.log.entry import MAX_AFTER
from gossipchat.log.feed import Author, Feed
from gossipchat.memory import MIB, Budget
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName

MAX_HEAD_BYTES = 2 * MIB
"""Memory for the heads of all rooms."""

HEAD_BYTES = 800
"""Approximate memory for one head and its share of the room."""

TimerCallback = Callable[..., list[Effect]]


class ChatTimer(NamedTuple):
    """A timer key. When the timer fires, ``callback`` is called with ``args``."""

    callback: TimerCallback
    args: tuple[Hashable, ...] = ()


class LogView(Protocol):
    """Chat's read-only view of the log, which replication maintains."""

    def holds(self, entry: EntryId) -> bool:
        """Return whether an entry is on disk or waiting to be written."""

    def contiguous_end(self, feed: FeedId) -> int:
        """Return how far a feed is complete, including entries not yet persisted."""

    def with_current_feed(self, batch: Batch) -> Batch:
        """Return a batch that is not yet persisted, labeled with its current feed."""

    def feeds_of(self, signed: FeedId) -> Sequence[Feed]:
        """Return the feed that was signed with this ID, and its branches."""

    def feeds_by(self, author: AuthorKey) -> Sequence[Feed]:
        """Return an author's feeds, ending with the one that changed most recently."""

    def registers_of(self, author: AuthorKey) -> Sequence[Batch]:
        """Return the latest batch of each of an author's registers."""


class ChatState:
    """
    The state that the parts of the chat state machine share.

    Args:
        author: Writes the feed of this process, in a new epoch.
        introduction: The body of that feed's first entry.
        config: The chat settings.
        stored: The state that was loaded from disk.
        log: The view of the replicated log.
    """

    def __init__(
        self,
        author: Author,
        introduction: AuthorIntroduction,
        config: ChatConfig,
        stored: StoredChat,
        log: LogView,
    ) -> None:
        self.author, self.introduction, self.config, self.log = (
            author,
            introduction,
            config,
            log,
        )
        self.local_key, self.name = author.feed.author, NodeName(introduction.name)
        self.now, self.wall_ms = 0.0, 0
        """The ``Moment`` of the event that is being handled."""
        self.ahead_ms: int | None = None
        """The offset from the last ``ClocksCompared``, or None if there has been
        none."""
        self.clock = HybridClock(stored.highest_hlc, stored.highest_local_hlc)
        self.timers: set[ChatTimer] = set()
        self.heads = Heads(stored.rooms)
        self.rules = Rules(stored.rules)
        self.directory = Directory(stored)
        self.directory.record_introduction(
            self.local_key, introduction, self.clock.value
        )

    def call_later(
        self, delay: float, callback: TimerCallback, *args: Hashable
    ) -> list[Effect]:
        """Start a timer, unless it is already running or the delay is infinite."""
        if (timer := ChatTimer(callback, args)) in self.timers or delay == inf:
            return []
        self.timers.add(timer)
        return [StartTimer(timer, delay)]

    def tick(self) -> int:
        """Return a hybrid timestamp that is later than all previous ones."""
        return self.clock.tick(self.wall_ms)

    @property
    def reference_ms(self) -> int:
        """
        The wall time, adjusted to the median of our clock and our neighbors' clocks.
        """
        return self.wall_ms + (self.ahead_ms or 0)

    def correct_clock(self) -> None:
        """
        Undo the effect of a wall clock that was far ahead. Call this before signing.

        If there are no neighbors to compare with, the local clock is trusted unless it
        is implausibly far in the past.
        """
        if self.ahead_ms is not None or self.wall_ms >= MIN_PLAUSIBLE_WALL_MS:
            self.clock.correct(self.reference_ms)


class Heads:
    """
    The *heads* of each room: the entries that no other known entry depends on.

    A new entry lists up to four heads in its ``after`` field, so that other nodes show
    those entries first, regardless of their clocks.
    """

    def __init__(self, newest: Mapping[RoomName, list[OrderKey]]) -> None:
        self._heads: dict[RoomName, list[OrderKey]] = {}
        """Each list is sorted."""
        # Without its heads, a room's messages are still ordered by their timestamps.
        self.budget = Budget[AuthorKey, tuple[RoomName, int]](
            "room_heads", MAX_HEAD_BYTES, is_cache=True
        )
        """Charges each head, identified by its room and epoch, to its author."""
        for room in newest:
            for position in newest[room]:
                self.add(room, position, ())

    def has_newer(self, message: ChatMessage) -> bool:
        """Return whether the message's room has a known message that sorts after it."""
        heads = self._heads.get(message.room) if message.room else None
        return heads is not None and (message.hlc, *message.id) < heads[-1]

    def dependencies_for(self, feed: FeedId, room: RoomName) -> tuple[EntryId, ...]:
        """
        Return the heads to reference, omitting the feed's own, which its chain implies.
        """
        ids = {position.id for position in self._heads.get(room, ())}
        return tuple(sorted(id for id in ids if id.feed != feed))

    def add(self, room: RoomName, position: OrderKey, after: Sequence[EntryId]) -> None:
        """
        Add a head, which replaces those in ``after`` and earlier ones from its feed.
        """
        known = self._heads.get(room, [])
        if len(known) == MAX_AFTER and position < known[0]:
            return  # A backfilled entry that is older than all of the current heads.
        heads = []
        is_charged = False
        for head in known:
            if head.epoch == position.epoch and head.author == position.author:
                is_charged = True
                position = head if head.seq > position.seq else position
            elif after and head.id in after:
                self.budget.release(head.author, (room, head.epoch))
            else:
                heads.append(head)
        heads.append(position)
        heads.sort()
        self._heads[room] = heads
        if is_charged:
            return
        self.budget.charge(position.author, (room, position.epoch), HEAD_BYTES)
        if len(heads) > MAX_AFTER:
            oldest = heads.pop(0)
            self.budget.release(oldest.author, (room, oldest.epoch))
        for author, (evicted_room, epoch) in self.budget.evict():
            self._remove(evicted_room, FeedId(author, epoch))

    def rename(self, old: FeedId, new: FeedId, moved: range) -> None:
        """Update the heads after some of a feed's entries have moved to a branch."""
        items = self.budget.items_of(old.author)
        for room in [room for room, epoch in items if epoch == old.epoch]:
            for head in self._heads[room]:
                if (head.author, head.epoch) == old and head.seq in moved:
                    self._remove(room, old)
                    self.add(room, head._replace(epoch=new.epoch), ())

    def _remove(self, room: RoomName, feed: FeedId) -> None:
        self.budget.release(feed.author, (room, feed.epoch))
        heads = self._heads.pop(room)
        remaining = [head for head in heads if (head.author, head.epoch) != feed]
        if remaining:
            self._heads[room] = remaining
