"""What the store knows about one link. A new link to the same peer starts afresh."""

from collections.abc import Iterator
from itertools import islice
from math import inf
from typing import NamedTuple

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.delivery import Unconfirmed
from gossipchat.cluster.kv.outbox import MAX_QUEUED_CHANGES, RowOutbox
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import Row, Rows, RowsAck, RowsKind, Summary

STALL_TIMEOUT = 5.0
"""Seconds without a response after which a neighbor no longer holds up the others."""


class RowsReceipt(NamedTuple):
    """A frame of rows that has arrived, and has yet to be acknowledged."""

    serial: int
    at: float


class KvNeighbor:
    """
    The member at the other end of a link.

    Attributes:
        peer: Its key.
        outbox: The rows that wait to be sent to it.
        summary: Its latest summary.
        unfetched: The buckets that we have yet to request, each with its hash if that
            is known. The ``fetching`` module maintains them.
        clock_base_ms: The time on its wall clock at which our monotonic clock was 0.
    """

    def __init__(self, peer: AuthorKey, table: Table) -> None:
        self.peer = peer
        self.outbox = RowOutbox(table)
        self.summary: Summary | None = None
        self.unfetched: dict[int, int | None] = {}
        self.clock_base_ms: float | None = None
        self._table = table
        self._is_answering = False
        self._responded_at = -inf
        """When we sent a request, or a part of the answer arrived."""
        self._fetched_summary: Summary | None = None
        self._receipt: RowsReceipt | None = None
        self._summary_due_at = -inf
        self._needs_own_writes = True
        """Whether to send it our writes that no neighbor has confirmed."""

    # --- What it has, and we may lack -------------------------------------------------

    @property
    def is_answering(self) -> bool:
        """Whether we are waiting for the end of the answer to a request."""
        return self._is_answering

    @property
    def has_more(self) -> bool:
        """Whether the neighbor's summary has shown rows that we may still lack."""
        return self._is_answering or bool(self.unfetched)

    @property
    def is_fetched(self) -> bool:
        """Whether we have all that the neighbor had at some time since it linked."""
        return self._fetched_summary is not None

    def is_stalled(self, now: float) -> bool:
        """Return whether the next part of an answer is overdue."""
        return self._is_answering and now - self._responded_at >= STALL_TIMEOUT

    def take_fetched_summary(self) -> Summary | None:
        """Return the latest summary once, when all of its rows have arrived."""
        if self.has_more or self._fetched_summary is self.summary:
            return None
        self._fetched_summary = self.summary
        return self.summary

    def summary_received(self, summary: Summary, now: float) -> None:
        """Note that the neighbor has said what it has."""
        self.summary = summary
        self._read_clock(summary.wall_ms, now)
        # It may be able to store what it could not before.
        self._needs_own_writes = True

    def request_sent(self, now: float) -> None:
        """Start waiting for an answer."""
        self._is_answering = True
        self._responded_at = now

    def rows_received(self, frame: Rows, now: float) -> None:
        """Note that a frame needs an ack, and whether it ends an answer."""
        self._receipt = RowsReceipt(serial=frame.serial, at=now)
        if frame.kind is not RowsKind.CHANGED:
            self._responded_at = now
            self._is_answering = frame.kind is RowsKind.REQUESTED

    def take_receipt(self) -> RowsReceipt | None:
        """Return the latest frame of rows once, so that the caller acknowledges it."""
        receipt = self._receipt
        self._receipt = None
        return receipt

    # --- What we have, and it may lack ------------------------------------------------

    def announce(self, *, by: float = -inf) -> None:
        """Plan to send a summary, at once or by a time if our fetching goes on."""
        self._summary_due_at = min(self._summary_due_at, by)

    def hasten_summary(self) -> None:
        """Make a summary that is planned for later due at once."""
        if self._summary_due_at < inf:
            self.announce()

    def take_summary_turn(self, now: float) -> bool:
        """Return whether to send a summary now, and assume that it will be sent."""
        has_missed_changes = self.outbox.has_overflowed and self.outbox.is_idle
        if now < self._summary_due_at and not has_missed_changes:
            return False
        self._summary_due_at = inf
        self._needs_own_writes |= self.outbox.take_overflow()
        return True

    def take_frames(self, own_writes: Unconfirmed, now: float) -> Iterator[Rows]:
        """Yield the frames of rows that the link has room for."""
        yield from self.outbox.take_frames(now)
        if self._needs_own_writes and not self.outbox.has_changes:
            self._push_own_writes(own_writes)
            yield from self.outbox.take_frames(now)

    def ack_received(self, ack: RowsAck, now: float) -> list[Row]:
        """Return the rows that an ack covers."""
        self._read_clock(ack.wall_ms, now)
        if not ack.is_stored:
            self._needs_own_writes = False
        return self.outbox.handle_ack(ack, now)

    def _push_own_writes(self, own_writes: Unconfirmed) -> None:
        # Only a row that we send is acknowledged, even if the neighbor has it.
        on_the_way = self.outbox.unacked_rows()
        due = (key for key in own_writes if self._table.get(key) not in on_the_way)
        keys = list(islice(due, MAX_QUEUED_CHANGES))
        self._needs_own_writes = len(keys) == MAX_QUEUED_CHANGES
        for key in keys:
            self.outbox.push(key)

    def _read_clock(self, wall_ms: int, now: float) -> None:
        self.clock_base_ms = wall_ms - now * 1000
