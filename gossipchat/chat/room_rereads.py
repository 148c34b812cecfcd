"""
Keep track of the stored messages that have to be decoded again.

A message of a private room can decode differently once its key arrives, or once its
author's invitation or removal does. The store then *rereads* that part of the feed, one
step at a time.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.chat.events import Reread
from gossipchat.chat.message import ChatMessage
from gossipchat.chat.room_decryption import (
    CutoffCheck,
    ReadableKey,
    SenderOf,
    decrypt_batch,
)
from gossipchat.log.batch import Batch
from gossipchat.log.chains import Anchor, HashLookup
from gossipchat.log.feed import Feed
from gossipchat.types import EntryId, FeedId


class _StaleFeed(Struct, kw_only=True):
    """
    The pending work of decoding one feed's private room messages again.

    ``keys`` identifies the room keys that those messages were encrypted with.
    """

    keys: set[int] = field(default_factory=set)
    next_step: Reread | None = None
    """The step to resume at, or None to start from the first key."""


class _RemovedFeed(Struct, kw_only=True):
    """A feed of a member who was removed from a private room."""

    keys: set[int] = field(default_factory=set)
    """The keys of the removed member, by sequence number."""
    last: int = 0
    """The sequence number of the last entry that stays valid after the removal."""


class RereadQueue:
    """
    The feeds whose stored messages have to be decoded again (*reread*).

    The feeds take turns, one step each.

    Args:
        readable_keys: Returns the usable keys that were published with an ID.
        sender_of: Identifies the senders of the messages.
        feeds_of: Returns a signed feed and its branches.
    """

    def __init__(
        self,
        readable_keys: Callable[[EntryId], Sequence[ReadableKey]],
        sender_of: SenderOf,
        feeds_of: Callable[[FeedId], Sequence[Feed]],
    ) -> None:
        self._feeds_of = feeds_of
        self._readable_keys = readable_keys
        self._sender_of = sender_of
        self._stale: dict[FeedId, _StaleFeed] = {}
        self._removed: dict[FeedId, _RemovedFeed] = {}
        self._in_progress: tuple[FeedId, set[int]] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether all work of decoding stored messages again has finished."""
        return not self._stale and self._in_progress is None

    def add(self, key: EntryId, cutoff: Iterable[Anchor]) -> None:
        """
        Schedule a reread of the messages that were encrypted with a room key.

        ``cutoff`` has the feed's cutoff tips if the key's author has left the room, and
        is otherwise empty.
        """
        self._restart(key.feed, [key.seq])
        ends = [tip.seq for tip in cutoff]
        if ends:
            removed = self._removed.setdefault(key.feed, _RemovedFeed())
            removed.keys.add(key.seq)
            removed.last = max(removed.last, *ends)

    def forget_key(self, key: EntryId) -> None:
        """Stop decoding messages again for a room key that is no longer in memory."""
        for table in (self._removed, self._stale):
            if key.feed in table:
                table[key.feed].keys.discard(key.seq)
                if not table[key.feed].keys:
                    del table[key.feed]

    def clear(self) -> None:
        """
        Cancel the queued work of decoding stored messages again.

        Call this when the store is known to be up to date.
        """
        self._stale.clear()

    def may_validate_removed_messages(self, batch: Batch) -> bool:
        """
        Return whether a batch may prove that a removed member's messages are valid.
        """
        removed = self._removed.get(batch.signed)
        return removed is not None and batch.first <= removed.last

    def handle_write_done(self, batch: Batch) -> None:
        """
        Decode a feed's room messages again if a new batch could change their validity.
        """
        if self.may_validate_removed_messages(batch):
            self._restart(batch.signed, self._removed[batch.signed].keys)

    def next_step(self, wall_ms: int, reference_ms: int) -> Reread | None:
        """
        Return the next request to decode stored messages again, unless one is running.
        """
        if self._in_progress is not None or not self._stale:
            return None
        feed = next(iter(self._stale))
        stale = self._stale.pop(feed)
        self._in_progress = (feed, stale.keys)
        keys = {seq: self._readable_keys(feed.entry(seq)) for seq in sorted(stale.keys)}
        # The store calls ``read`` in its own thread, while the feeds keep changing.
        feeds = [copy(branch) for branch in self._feeds_of(feed)]

        def read(
            batches: Iterable[Batch], hash_of: HashLookup
        ) -> Iterator[ChatMessage]:
            cutoffs = CutoffCheck(feeds, hash_of)
            for batch in batches:
                yield from decrypt_batch(
                    keys, self._sender_of, reference_ms, batch, cutoffs
                )

        if stale.next_step is not None:
            return replace(stale.next_step, read=read, wall_ms=wall_ms)
        return Reread(feed=feed, first=min(stale.keys), read=read, wall_ms=wall_ms)

    def handle_step_done(self, remaining: Reread | None) -> None:
        """
        Handle the store's response to a ``Reread``, and queue the rest of that feed.
        """
        if self._in_progress is not None and remaining is not None:
            feed, keys = self._in_progress
            if feed in self._stale:
                self._restart(feed, keys)  # The feed became stale again meanwhile.
            else:
                self._stale[feed] = _StaleFeed(keys=keys, next_step=remaining)
        self._in_progress = None

    def _restart(self, feed: FeedId, keys: Iterable[int]) -> None:
        stale = self._stale.setdefault(feed, _StaleFeed())
        stale.keys.update(keys)
        stale.next_step = None
