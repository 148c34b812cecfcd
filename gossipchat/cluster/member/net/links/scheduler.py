"""Share the reactor's time fairly among the links that have input."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import ceil, exp

from gossipchat.cluster.log.batch import claimed_author
from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.member.net.links.link import Link
from gossipchat.cluster.replication import events
from gossipchat.cluster.wire.frames import (
    Batches,
    Clock,
    Close,
    Graft,
    Have,
    LinkAck,
    Prune,
    Want,
)

MAX_UNREAD_BYTES = 16_384
"""Size of a link's backlog of unprocessed input above which its socket is paused, so
that TCP flow control slows the sender down."""

MAX_COST_PER_TURN = 16
"""Budget for processing frames in one reactor turn, which amounts to a few
milliseconds. Each signature to verify costs 1, and so does a frame without any."""

BYTES_PER_COST = 2048
"""Bytes of a frame that cost 1 toward ``MAX_COST_PER_TURN``, however few signatures the
frame has. This is about 100 small entries, or 0.6 ms of work."""

MAX_SECONDS_PER_TURN = 0.025
"""Seconds after which a turn ends, whatever is left of ``MAX_COST_PER_TURN``."""

GROUPED_FRAMES = (Batches, Have, Want, Graft, Prune)
"""The frames that are cheaper to handle together, and whose size predicts their cost.
The clock is checked after any other, because a few bytes can ask for a long search."""

_HANDLED_BY_LINK = Clock | Close | LinkAck | None

BUSY_RATE = 32.0
"""Number of incoming pushes per second above which reading pauses after each turn. An
author's batches in one frame count as one push. Frames that only announce batches are
not counted, because even light traffic produces many of them."""

READ_PAUSE = 0.05
"""Seconds for which a busy node pauses reading. A longer pause would save more CPU
time, but each hop delays a message by half the pause on average."""


class ReadScheduler:
    """
    Read frames from the open links in round-robin order, and emit them as events.

    Waking up costs more than processing a frame, because a process that has been asleep
    starts with cold CPU caches. Consecutive ``GROUPED_FRAMES`` are therefore emitted
    as a single event. Under heavy traffic, the scheduler also pauses all links briefly
    after each turn. Whatever arrives during the pause is then read, forwarded and
    written to disk together.

    Args:
        net: The transport that the links belong to.
        links: A live view of the open links.
        emit: Receives the events.
    """

    def __init__(
        self,
        net: NetContext,
        links: Iterable[Link],
        emit: Callable[[events.Event], None],
    ) -> None:
        self._emit = emit
        self._net = net
        self._links = links
        self._queue: dict[Link, None] = {}
        self._is_turn_scheduled = False
        self._is_paused = False
        # The total cost of the frames read since the queue was last empty.
        self._cost = 0
        # Pushes per second, as an exponential moving average over about one second.
        self._push_rate = 0.0
        self._push_rate_updated_at = 0.0

    def request_turn(self, link: Link) -> None:
        """Queue a link for reading if it has input."""
        if not link.has_input:
            return
        self._queue[link] = None
        self.update_flow_control(link)
        if not self._is_turn_scheduled:
            self._schedule_turn()

    def update_flow_control(self, link: Link) -> None:
        """
        Pause a link's socket if it has a backlog or traffic is heavy, else resume it.
        """
        has_backlog = link in self._queue and len(link.unread) > MAX_UNREAD_BYTES
        link.set_paused(self._is_paused or has_backlog)

    def _schedule_turn(self) -> None:
        self._is_turn_scheduled = True
        self._net.call_later(0, self._take_turn)

    def _take_turn(self) -> None:
        self._is_turn_scheduled = False
        self._decay_push_rate()
        cost_limit = self._cost + MAX_COST_PER_TURN
        deadline = self._net.reactor.seconds() + MAX_SECONDS_PER_TURN
        while received := self._read_frames(cost_limit):
            if len(received) == 1:
                self._emit(received[0])
            else:
                self._emit(events.FramesReceived(frames=tuple(received)))
            if self._net.reactor.seconds() >= deadline:
                break

        if self._queue:
            self._schedule_turn()
            return
        # A wakeup that did a full turn of work, as during backfill, is already
        # efficient, and pausing would only reduce throughput.
        was_light = self._cost < MAX_COST_PER_TURN
        self._cost = 0
        if was_light and self._push_rate > BUSY_RATE and not self._is_paused:
            self._set_paused(True)
            self._net.call_later(READ_PAUSE, self._set_paused, False)

    def _decay_push_rate(self) -> None:
        now = self._net.reactor.seconds()
        # The clock can go backward when the library runs on an application's reactor.
        elapsed = max(0.0, now - self._push_rate_updated_at)
        self._push_rate *= exp(-elapsed)
        self._push_rate_updated_at = now

    def _read_frames(self, cost_limit: int) -> list[events.FrameReceived]:
        """Read the frames of one event, taking one from each queued link in turn."""
        received = []
        while self._queue and self._cost < cost_limit:
            link = next(iter(self._queue))
            del self._queue[link]
            unread_bytes = len(link.unread)
            frame = link.read() if link.has_input else None
            link.charge_buffers()

            batches = frame.batches if isinstance(frame, Batches) else ()
            size = unread_bytes - len(link.unread)
            self._cost += max(1, len(batches), ceil(size / BYTES_PER_COST))
            self._push_rate += len(set(map(claimed_author, batches)))

            if frame is not None and link.has_input:
                self._queue[link] = None  # Go to the back of the queue.
            self.update_flow_control(link)
            if not isinstance(frame, _HANDLED_BY_LINK):
                received.append(events.FrameReceived(link=link.number, frame=frame))
                if not isinstance(frame, GROUPED_FRAMES):
                    break
        return received

    def _set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused
        for link in self._links:
            self.update_flow_control(link)
