"""
Let the database's writer thread sign and store a busy sender's broadcasts by itself.

A broadcast then passes from its sender to the writer and back, without waking the
reactor. It is stored like any other, and acknowledged after the same sync. The state
machines learn of the batches just before their next event, which is usually the push.
Nothing that they do or tell other members can therefore miss an acknowledged broadcast.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from threading import Lock
from typing import NamedTuple, Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import StorageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.protocol.core.events import (
    BorrowFeed,
    BroadcastsAppended,
    News,
    ReturnFeed,
    StoredBatch,
)
from gossipchat.chat.protocol.delivery.lease import FeedLease, broadcast_ids
from gossipchat.chat.storage.writing.batch_writer import write_broadcasts
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.effects import Moment
from gossipchat.cluster.member.running import RunningMember


class BroadcastSource(Protocol):
    """A queue of broadcasts that the writer thread can use."""

    @property
    def has_calls(self) -> bool:
        """Whether any broadcasts are waiting."""

    def peek(self) -> Sequence[tuple[str, bytes]]:
        """Return the topics and payloads for the next batch."""

    def needs_reactor(self, count: int) -> bool:
        """Return whether only the reactor may acknowledge the oldest few broadcasts."""

    def acknowledge(self, ids: list[BroadcastId]) -> None:
        """Remove the oldest broadcasts, which are on disk under these IDs."""


class _Written(NamedTuple):
    stored: StoredBatch
    news: News
    started_at: float


class _Turn:
    """The time for which one source has the feed."""

    def __init__(self, lease: FeedLease, source: BroadcastSource) -> None:
        self.lease = lease
        self.source = source
        self.ended: Deferred[None] = Deferred()
        self.is_over = False
        self.job_slot = Lock()
        """Held from queueing a job until its result. Nobody ever waits for it."""

    @property
    def can_write(self) -> bool:
        return not self.is_over and self.lease.is_valid


class Appender:
    """
    Borrows the local feed, and appends broadcasts to it on the writer thread.

    Args:
        member: The running member.
        storage: Its storage.
        has_subscribers: Returns whether this member's own subscribers are waiting. The
            reactor is then told of each batch at once.

    Attributes:
        last_position: The position of the last broadcast that has been appended, or 0.
    """

    def __init__(
        self,
        member: RunningMember,
        storage: ChatStorage,
        has_subscribers: Callable[[], bool],
    ) -> None:
        self.last_position = 0
        self._member = member
        self._reactor = member.reactor
        self._storage = storage
        self._has_subscribers = has_subscribers
        self._turn: _Turn | None = None
        self._unreported: deque[_Written] = deque()
        member.driver.take_unreported = self._take_unreported

    # --- On the reactor ---------------------------------------------------------------

    def serve(self, source: BroadcastSource) -> Deferred[None]:
        """
        Write a source's broadcasts until the next push, unless none is being delayed.

        Returns:
            A Deferred that fires once the source is no longer in use. That is early if
            a write fails. The broadcasts then stay in the source, so that an ordinary
            request can retry them, and report the error.
        """
        borrowing = self._member.driver.request(BorrowFeed(request_id=object()))
        return borrowing.addCallback(self._begin, source)

    def _begin(
        self, lease: FeedLease | None, source: BroadcastSource
    ) -> Deferred[None] | None:
        if lease is None:
            return None
        turn = _Turn(lease, source)
        self._turn = turn
        self._member.transport.call_later(lease.seconds, self._end, turn)
        if source.has_calls:
            self.wake()
        return turn.ended

    def _end(self, turn: _Turn) -> None:
        if turn.is_over:
            return
        turn.is_over = True
        self._turn = None
        # A batch may be on its way to the disk.
        self._storage.database.when_written(
            lambda _: self._reactor.callFromThread(self._return_feed, turn)
        )

    def _return_feed(self, turn: _Turn) -> None:
        self._member.driver.feed(ReturnFeed())
        turn.ended.callback(None)

    def _take_unreported(self) -> Sequence[BroadcastsAppended]:
        if not self._unreported:
            return ()
        written = [self._unreported.popleft() for _ in range(len(self._unreported))]
        last_broadcast = max(each.news.last_broadcast for each in written)
        return [
            BroadcastsAppended(
                batches=tuple(each.stored.batch for each in written),
                news=replace(written[-1].news, last_broadcast=last_broadcast),
            )
        ]

    # --- On any thread ----------------------------------------------------------------

    def wake(self) -> None:
        """Have the broadcasts of the current source written, without blocking."""
        turn = self._turn
        if turn is not None and turn.job_slot.acquire(blocking=False):
            self._storage.database.try_write(
                partial(self._write, turn), partial(self._handle_written, turn)
            )

    # --- On the writer thread ---------------------------------------------------------

    def _write(self, turn: _Turn, tables: LogTables) -> _Written | None:
        """Store the next batch. This runs again if another job fails its commit."""
        messages = turn.source.peek() if turn.can_write else ()
        if not messages:
            return None
        moment = Moment(self._reactor.seconds(), wall_ms())
        stored = turn.lease.sign(messages, moment)
        news = write_broadcasts(tables, stored, moment.wall_ms)
        return _Written(stored=stored, news=news, started_at=moment.now)

    def _handle_written(
        self, turn: _Turn, result: _Written | StorageError | None
    ) -> None:
        if result is None and turn.can_write:
            self._continue(turn)  # The previous job has taken this job's call too.
            return
        if not isinstance(result, _Written):
            # The slot stays taken, so that no further job is queued.
            self._reactor.callFromThread(self._end, turn)
            return
        # All of this must be visible to a sender that has its acknowledgment.
        turn.lease.append(result.stored.batch)
        self.last_position = max(self.last_position, result.news.last_broadcast)
        self._unreported.append(result)
        self._storage.effects.record_commit(result.started_at)

        ids = broadcast_ids(result.stored)
        if turn.source.needs_reactor(len(ids)):
            self._reactor.callFromThread(self._acknowledge, turn, ids)
        else:
            self._acknowledge(turn, ids)
        if self._has_subscribers():
            self._reactor.callFromThread(self._member.driver.feed_unreported)

    def _acknowledge(self, turn: _Turn, ids: list[BroadcastId]) -> None:
        turn.source.acknowledge(ids)
        self._continue(turn)

    def _continue(self, turn: _Turn) -> None:
        # Release the slot first, or a call that arrives in between would be missed.
        turn.job_slot.release()
        if turn.source.has_calls:
            self.wake()
