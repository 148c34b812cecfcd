"""What all parts of chat share: who we are, the clocks, timers, and what was seen."""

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
from gossipchat.types import AuthorKey, BoundedDict, EntryId, FeedId, NodeName, RoomName

MAX_ROOMS = 10_000
"""Of so many the newest entries, and the rules, are remembered."""

TimerCallback = Callable[..., list[Effect]]


class ChatTimer(NamedTuple):
    """When it is due, *then* is called with what it is *about*."""

    callback: TimerCallback
    args: tuple[Hashable, ...] = ()


class LogView(Protocol):
    """What chat asks of the log, which replication keeps."""

    def holds(self, entry: EntryId) -> bool:
        """Whether *entry* is on disk, or on its way there."""

    def contiguous_end(self, feed: FeedId) -> int:
        """Up to which entry *feed* is held (or on its way to disk) without a gap."""

    def with_current_feed(self, run: Batch) -> Batch:
        """*run*, on its way to disk, with the feed that it belongs to by now."""

    def feeds_of(self, signed: FeedId) -> Sequence[Feed]:
        """What is held of the feed *signed*, and of its branches."""

    def registers_of(self, author: AuthorKey) -> Sequence[Batch]:
        """The last run of each register of *author*."""


class ChatState:
    """*author*: this process's feed, in a fresh epoch; *opening*: its first entry."""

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
        """As ``ClocksCompared`` has told; None: there was nobody to compare with."""
        self.clock = HybridClock(stored.highest_hlc, stored.highest_local_hlc)
        self.timers: set[ChatTimer] = set()
        self.heads = Heads(stored.rooms)
        self.rules = Rules(MAX_ROOMS, stored.rules)
        self.directory = Directory(stored)
        self.directory.record_introduction(
            self.local_key, introduction, self.clock.value
        )

    def call_later(
        self, delay: float, callback: TimerCallback, *about: Hashable
    ) -> list[Effect]:
        """Have *then* called in *delay* seconds, unless the same call waits already."""
        if (timer := ChatTimer(callback, about)) in self.timers or delay == inf:
            return []
        self.timers.add(timer)
        return [StartTimer(timer, delay)]

    def tick(self) -> int:
        """A hybrid time that is later than all before."""
        return self.clock.tick(self.wall_ms)

    @property
    def reference_ms(self) -> int:
        """What our wall clock and the neighbours' say together."""
        return self.wall_ms + (self.ahead_ms or 0)

    def correct_clock(self) -> None:
        """
        Before something is said: what a wrong clock said before counts no more. With
        nobody to compare with, ours is believed unless it has lost the time altogether.
        """
        if self.ahead_ms is not None or self.wall_ms >= MIN_PLAUSIBLE_WALL_MS:
            self.clock.correct(self.reference_ms)


class Heads:
    """
    Of each room: the entries that no other one known here comes after. An entry names
    up to four (`after`), so that no node shows it before them, whatever the clocks say.
    """

    def __init__(self, newest: Mapping[RoomName, list[OrderKey]]) -> None:
        self._heads = BoundedDict[RoomName, list[OrderKey]](MAX_ROOMS)
        """Each list is sorted; the room that was spoken in last comes last."""
        for room in newest:
            for place in newest[room]:
                self.add(room, place, ())

    def has_newer(self, line: ChatMessage) -> bool:
        """Whether *line* sorts before one that is known in its room."""
        heads = self._heads.get(line.room) if line.room else None
        return heads is not None and (line.hlc, *line.id) < heads[-1]

    def dependencies_for(self, feed: FeedId, room: RoomName) -> tuple[EntryId, ...]:
        """What *feed* names as `after` now; its own entries the chain names already."""
        ids = {place.id for place in self._heads.get(room, ())}
        return tuple(sorted(id for id in ids if id.feed != feed))

    def add(self, room: RoomName, place: OrderKey, after: Sequence[EntryId]) -> None:
        """*place* is known here now; it supersedes *after* and its own feed's."""
        known, heads = self._heads.get(room, []), []
        self._heads.put(room, known)
        if len(known) == MAX_AFTER and place < known[0]:
            return  # of the past: it is older than all that would be named
        for head in known:
            if head.epoch == place.epoch and head.author == place.author:
                place = head if head.seq > place.seq else place
            elif not after or head.id not in after:
                heads.append(head)
        self._heads[room] = sorted([*heads, place])[-MAX_AFTER:]

    def rename(self, old: FeedId, new: FeedId, first: int) -> None:
        """What was called *old* from entry *first* on is called *new* now."""
        for heads in self._heads.values():
            for at, head in enumerate(heads):
                if (head.author, head.epoch) == old and head.seq >= first:
                    heads[at] = head._replace(epoch=new.epoch)
