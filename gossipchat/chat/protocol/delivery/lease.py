"""
Sign broadcasts outside the state machine, until the next push.

A busy sender's batches wait for the next push, so the state machines have nothing to do
for them until then. Chat therefore lends the end of its feed to whoever writes them to
disk, and signs nothing itself until ``ReturnFeed``. The borrower reports its batches
with ``BroadcastsAppended``, before the state machines handle any other event.
"""

from collections.abc import Sequence
from copy import copy

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.chat.protocol.core.events import StoredBatch
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.delivery.drafts import pack_broadcasts
from gossipchat.cluster.effects import Moment
from gossipchat.cluster.log.batch import Batch, sign_batch
from gossipchat.cluster.log.entry import BROADCAST_KIND, Entry
from gossipchat.cluster.replication.push_rate import work_for


class FeedLease:
    """
    The right to append broadcasts to the local feed.

    One other thread may use it. It changes nothing in the chat's state, and reads only
    the feed's ID and the clock's value from it.

    Attributes:
        seconds: The time from the start of the lease until the next push.
    """

    def __init__(self, state: ChatState) -> None:
        self.seconds = state.log.time_until_push(state.now)
        self._room = state.log.room_in_next_push
        self._author = state.author
        self._feed = state.author.feed
        self._next_seq = state.author.next_seq
        self._tip = state.author.tip
        self._shared_clock = state.clock
        self._clock = copy(state.clock)

    @property
    def is_valid(self) -> bool:
        """Whether the next push has room, and no fork has ended the feed."""
        return self._room > 0 and self._author.feed == self._feed

    def sign(
        self, messages: Sequence[tuple[str, bytes]], moment: Moment
    ) -> StoredBatch:
        """Return the next batch, which counts only once it is passed to ``append``."""
        clock = self._clock
        clock.advance(moment.now, moment.wall_ms)
        # A broadcast must sort after everything that its sender has received.
        clock.value = max(clock.value, self._shared_clock.value)
        contents = []
        counts = {}
        for seq, (body, count) in enumerate(pack_broadcasts(messages), self._next_seq):
            entry = Entry(
                order_key=clock.tick(),
                wall_ms=moment.wall_ms,
                kind=BROADCAST_KIND,
                body=body,
            )
            contents.append(entry.encode())
            counts[seq] = count
        key = self._author.signing_key
        batch = sign_batch(key, self._feed, self._next_seq, self._tip, contents)
        return StoredBatch(batch=batch, messages=(), broadcasts=counts)

    def append(self, batch: Batch) -> None:
        """Continue the feed after a batch that is on disk."""
        self._next_seq = batch.last + 1
        self._tip = batch.tip
        self._room -= work_for(batch)


def broadcast_ids(stored: StoredBatch) -> list[BroadcastId]:
    """Return the IDs of the broadcasts in a batch."""
    author, epoch = stored.batch.feed
    return [
        BroadcastId(author=author, epoch=epoch, seq=seq, index=index)
        for seq, count in stored.broadcasts.items()
        for index in range(count)
    ]
