"""
The rows that wait to be sent to one neighbor.

Only keys are queued, and each row is read when its frame is built. A slow link
therefore skips the intermediate values of a key that keeps changing. The keys are the
table's own strings, and go when their rows go, so their length costs nothing here.

TCP would fill the queue of the slowest hop, and pings would wait in the same queue. The
unacknowledged bytes are therefore limited to a window, which shrinks when the round
trip grows, as in LEDBAT (RFC 6817).
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from math import inf
from typing import NamedTuple

from gossipchat.base.memory import KIB, MIB
from gossipchat.cluster.kv.rows import ROW_OVERHEAD, size_of
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import (
    MAX_ROWS_PER_FRAME,
    Row,
    Rows,
    RowsAck,
    RowsKind,
)

MAX_QUEUED_CHANGES = 4096
"""Number of changed keys that wait for one neighbor. It fetches any others itself."""

MIN_WINDOW = 4 * KIB
MAX_WINDOW = 256 * KIB
"""The range of the window, in bytes. One row may exceed it."""

MAX_UNACKED_MEMORY = MIB
"""The memory of the unacknowledged frames at which no more are sent. They keep rows
alive that the table has replaced, and a small row takes many times its encoded size."""

FRAMES_PER_WINDOW = 8
"""Frames of an answer that fill the window, so that acks keep the link busy."""

MAX_FRAME_BYTES = MAX_WINDOW // FRAMES_PER_WINDOW
"""The size at which any frame is full. Its last row may exceed it."""

TARGET_DELAY = 0.1
"""Seconds by which our rows may lengthen the round trip."""

FORWARDING_INTERVAL = 0.01
"""Seconds after a frame for which the rows that we only forward are collected. A frame
costs far more than a row, and most neighbors get these rows on another path too."""

ENCODING_OVERHEAD = 52
"""Approximate bytes that a row takes in a frame, apart from its texts and bytes."""


class _Sent(NamedTuple):
    frame: Rows
    size: int
    memory: int
    at: float


class RowOutbox:
    """
    Queue keys for a neighbor, and turn them into frames as fast as its link allows.

    Attributes:
        has_overflowed: Whether a change did not fit, so that the neighbor must be told
            to compare.
    """

    def __init__(self, table: Table) -> None:
        self.has_overflowed = False
        self._table = table
        self._changes: dict[str, None] = {}
        self._requested: dict[str, None] | None = None
        """The rest of the answer to a request, or None if no answer is due."""
        self._requested_count = 0
        self._unacked: deque[_Sent] = deque()
        self._unacked_bytes = 0
        self._unacked_memory = 0
        self._last_frame = Rows(serial=0, rows=(), kind=RowsKind.CHANGED)
        self._last_sent_at = -inf
        self._changes_due_at = inf
        """When the most urgent change must go. It takes the others with it."""
        self._window = MIN_WINDOW
        self._shortest_round_trip = inf

    @property
    def is_idle(self) -> bool:
        """Whether the neighbor has acknowledged every change that was queued."""
        return not self._changes and not self._unacked

    @property
    def has_changes(self) -> bool:
        """Whether changes are being collected, or waiting for room in the window."""
        return bool(self._changes)

    @property
    def requested_count(self) -> int:
        """The number of rows in the answer that is being sent, or 0."""
        # Those that have gone still count, because a dictionary does not shrink.
        return 0 if self._requested is None else self._requested_count

    def unacked_rows(self) -> set[Row]:
        """Return the rows that have been sent, and not acknowledged yet."""
        return {row for each in self._unacked for row in each.frame.rows}

    @property
    def held_until(self) -> float:
        """When to call ``take_frames`` for rows that are being collected, if any."""
        if self._changes and self._has_room:
            return self._changes_due_at
        return inf

    def push(self, key: str, *, by: float = -inf) -> None:
        """Queue a key that has changed, to be sent at once or by a time."""
        row = self._table.get(key)
        if row is None:
            return
        self._changes_due_at = min(self._changes_due_at, by)
        if key in self._changes or len(self._changes) < MAX_QUEUED_CHANGES:
            self._changes[row.key] = None
        else:
            self.has_overflowed = True

    def forward(self, key: str) -> None:
        """Queue a key that another neighbor has changed."""
        self.push(key, by=self._last_sent_at + FORWARDING_INTERVAL)

    def hasten(self) -> None:
        """Make the changes that are being collected due at once."""
        self._changes_due_at = -inf

    def take_overflow(self) -> bool:
        """Return ``has_overflowed``, and reset it."""
        has_overflowed = self.has_overflowed
        self.has_overflowed = False
        return has_overflowed

    def answer(self, keys: Iterable[str]) -> None:
        """Queue the answer to a request."""
        self._requested = dict.fromkeys(keys)
        self._requested_count = len(self._requested)

    def forget(self, key: str) -> None:
        """Drop a key whose row has been purged."""
        self._changes.pop(key, None)
        if self._requested is not None:
            self._requested.pop(key, None)

    def take_frames(self, now: float) -> Iterator[Rows]:
        """Yield the frames that fit in the window."""
        if self._requested is None and now < self._changes_due_at:
            return
        while self._changes or self._requested is not None:
            if not self._has_room:
                return
            frame = self._next_frame()
            size = ENCODING_OVERHEAD + sum(map(_encoded_size, frame.rows))
            memory = ROW_OVERHEAD + sum(map(size_of, frame.rows))
            self._last_frame = frame
            self._unacked.append(_Sent(frame=frame, size=size, memory=memory, at=now))
            self._unacked_bytes += size
            self._unacked_memory += memory
            self._last_sent_at = now
            yield frame
        self._changes_due_at = inf

    def handle_ack(self, ack: RowsAck, now: float) -> list[Row]:
        """Adjust the window, and return the rows that an ack covers."""
        acked: list[_Sent] = []
        while self._unacked and self._unacked[0].frame.serial <= ack.serial:
            acked.append(self._unacked.popleft())
        if not acked:
            return []
        size = sum(each.size for each in acked)
        # The time that the neighbor's disk has taken says nothing about the network.
        round_trip = max(0.0, now - acked[-1].at - ack.delay_ms / 1000)
        self._adjust_window(size, round_trip)
        self._unacked_bytes -= size
        self._unacked_memory -= sum(each.memory for each in acked)
        return [row for each in acked for row in each.frame.rows]

    @property
    def _has_room(self) -> bool:
        is_in_window = self._unacked_bytes < self._window
        return is_in_window and self._unacked_memory < MAX_UNACKED_MEMORY

    def _adjust_window(self, acked_bytes: int, round_trip: float) -> None:
        self._shortest_round_trip = min(self._shortest_round_trip, round_trip)
        if round_trip - self._shortest_round_trip > TARGET_DELAY:
            self._window = max(MIN_WINDOW, self._window - acked_bytes // 2)
        elif 2 * self._unacked_bytes >= self._window:
            # A window that is hardly used has not shown that the path can carry more.
            self._window = min(MAX_WINDOW, self._window + acked_bytes)

    def _next_frame(self) -> Rows:
        serial = self._last_frame.serial + 1
        # Changes and an answer take turns, so that neither can starve the other.
        is_turn_of_answer = self._last_frame.kind is RowsKind.CHANGED
        if self._requested is not None and (is_turn_of_answer or not self._changes):
            size = self._window // FRAMES_PER_WINDOW
            rows = self._fill_frame(reversed(self._requested), size)
            for _ in rows:
                self._requested.popitem()
            if self._requested:
                return Rows(serial=serial, rows=rows, kind=RowsKind.REQUESTED)
            self._requested = None
            return Rows(serial=serial, rows=rows, kind=RowsKind.LAST_REQUESTED)

        # On a fast link, the window grows to twice what is in flight, so the changes
        # that were collected together then stay in one frame.
        size = min(self._window // 2, MAX_FRAME_BYTES)
        rows = self._fill_frame(self._changes, size)
        for row in rows:
            del self._changes[row.key]
        return Rows(serial=serial, rows=rows, kind=RowsKind.CHANGED)

    def _fill_frame(self, keys: Iterable[str], free_bytes: int) -> tuple[Row, ...]:
        """Return the rows of as many of the keys as go into the next frame."""
        rows: list[Row] = []
        for key in islice(keys, MAX_ROWS_PER_FRAME):
            if free_bytes <= 0:
                break
            rows.append(self._table[key])
            free_bytes -= _encoded_size(rows[-1])
        return tuple(rows)


def _encoded_size(row: Row) -> int:
    texts = len(row.key.encode()) + len(row.writer.encode())
    return ENCODING_OVERHEAD + texts + len(row.value or b"") + len(row.extension)
