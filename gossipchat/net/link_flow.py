"""
Flow control of links: how much is read and written at a time.

``ReadBuffer`` makes frames of the bytes that one link brings, ``ReadScheduler`` lets
all links of a node take turns at that, and ``WriteWindow`` says when a link may be
given more to write.
"""

from __future__ import annotations

from collections.abc import Callable
from math import exp

from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from gossipchat.errors import DecodeError
from gossipchat.net.connections import DelayedCalls
from gossipchat.wire.frames import (
    MAX_FIRST_FRAME_BYTES,
    MAX_FRAME_BYTES,
    Frame,
    Runs,
    take_frame,
)

MAX_UNDECODED = 16_384
"""While more bytes than these wait for their turn, nothing more is read."""


class ReadBuffer:
    """
    The bytes of one link in, its frames out, one at a time.

    While much waits here the connection is paused: a peer that sends faster than we
    take is slowed down by TCP, and costs at most two reads of the socket and one frame.

    Args:
        received: takes each frame, in order.
        undecodable: is called when what came is no frame; nothing follows.
        pause: pauses the connection (True), or resumes it.
    """

    def __init__(
        self,
        scheduler: ReadScheduler,
        received: Callable[[Frame], None],
        undecodable: Callable[[DecodeError], None],
        pause: Callable[[bool], None],
    ) -> None:
        self._scheduler = scheduler
        self._received = received
        self._undecodable = undecodable
        self._pause = pause
        self._limit = MAX_FIRST_FRAME_BYTES
        self._bytes = bytearray()
        self._may_have_frame = False
        self._is_paused = False
        self._waits_for_turn = False
        """Paused with all other links."""
        self._closed = False
        self._when_empty: Callable[[], None] | None = None

    @property
    def has_more(self) -> bool:
        """Whether another turn is needed."""
        return bool(self._may_have_frame or self._when_empty) and not self._closed

    def feed(self, data: bytes) -> None:
        """
        Take in *data*; its frames are passed on in later turns. But the proof, the
        first frame of all, is at once: what the peer may send depends on it.
        """
        if self._closed:
            return
        self._bytes += data
        self._may_have_frame = True
        if self._limit == MAX_FIRST_FRAME_BYTES:
            self.deliver()
        if self.has_more:
            self._pause_or_resume()
            self._scheduler.wants_turn(self)

    def open_up(self) -> None:
        """The peer has proven itself: frames may have their full size from now on."""
        self._limit = MAX_FRAME_BYTES
        self._scheduler.add(self)

    def close(self) -> None:
        """Forget what waits, and all that still comes."""
        self._closed = True
        self._waits_for_turn = False
        self._bytes.clear()
        self._may_have_frame = False
        self._when_empty = None
        self._scheduler.remove(self)
        self._pause_or_resume()

    def pause(self, on: bool) -> None:
        """Read nothing from the network, or go on."""
        self._waits_for_turn = on and not self._closed
        self._pause_or_resume()

    def finish(self, when_empty: Callable[[], None]) -> None:
        """Nothing more will come: call *when_empty* after the last frame."""
        self._when_empty = when_empty
        self._scheduler.wants_turn(self)

    def deliver(self) -> Frame | None:
        """Pass the next frame on; what it was, if there was one."""
        if self._closed:
            return None
        try:
            frame = take_frame(self._bytes, self._limit)
        except DecodeError as problem:
            self.close()
            self._undecodable(problem)
            return None
        self._may_have_frame = frame is not None and bool(self._bytes)
        if frame is not None:
            self._received(frame)
        self._pause_or_resume()
        if self._when_empty and not self._may_have_frame:
            when_empty, self._when_empty = self._when_empty, None
            when_empty()
        return frame

    def _pause_or_resume(self) -> None:
        much_waits = self._may_have_frame and len(self._bytes) > MAX_UNDECODED
        on = self._waits_for_turn or much_waits
        if on != self._is_paused:
            self._is_paused = on
            self._pause(on)


COST_A_TURN = 16
"""Signatures to check, or other frames, in one turn: a few milliseconds of work. The
reactor has other things to do between two turns (pings above all)."""

BYTES_PER_COST = 2048
"""Of runs, however few signatures are on them: some 100 small entries, which take
0.6 ms to read and to check."""

BUSY_RATE = 32.0
"""Signatures a second above which reading pauses after each turn. Frames that only tell
of runs don't count: calm talk makes more of these than of signatures."""

READ_PAUSE = 0.05
"""Seconds of such a pause. Longer saves more of the processor, and makes what is said
fast come later by half of it at each hop."""

RATE_WINDOW = 1.0
"""Seconds over which the rate is averaged."""


class ReadScheduler:
    """
    Turns for all links of a node at passing on what they bring.

    A wake-up costs more than a frame: a process that was asleep has lost its place in
    the processor's caches. So frames of all links that can be read in one turn of the
    reactor are passed on together; and while much is said all links are paused between
    two such turns, so that what comes meanwhile waits in the kernel, wakes nobody, and
    is read, forwarded and written to disk as one batch.

    Args:
        seconds: a clock that only goes forward.
        turn_over: is called when all frames of one turn have been passed on.
    """

    def __init__(
        self,
        calls: DelayedCalls,
        seconds: Callable[[], float],
        turn_over: Callable[[], object],
    ) -> None:
        self._calls = calls
        self._seconds = seconds
        self._turn_over = turn_over
        self._buffers: dict[ReadBuffer, None] = {}
        self._waiting: dict[ReadBuffer, None] = {}
        self._has_turn = False
        self._cost = 0
        """Signatures, or other frames, since the last pause or chance of one."""
        self._signatures = 0
        """The signatures among them."""
        self._rate = 0.0
        """Of signatures lately, about as many a second."""
        self._rated_at = 0.0
        self._paused = False

    def add(self, buffer: ReadBuffer) -> None:
        """*buffer* is paused together with all others from now on."""
        self._buffers[buffer] = None
        if self._paused:
            buffer.pause(True)

    def remove(self, buffer: ReadBuffer) -> None:
        """*buffer* is closed."""
        self._buffers.pop(buffer, None)
        self._waiting.pop(buffer, None)

    def wants_turn(self, buffer: ReadBuffer) -> None:
        """Something has come for *buffer*."""
        self._waiting[buffer] = None
        self._next_turn()

    def _next_turn(self) -> None:
        if not self._has_turn:
            self._has_turn = True
            self._calls.soon(self._take_turn)

    def _take_turn(self) -> None:
        self._has_turn = False
        left = COST_A_TURN
        while self._waiting and left > 0:
            buffer = next(iter(self._waiting))
            del self._waiting[buffer]
            frame = buffer.deliver()
            signatures = len(frame.runs) if isinstance(frame, Runs) else 0
            self._signatures += signatures
            self._cost += max(1, signatures)
            left -= cost_of(frame)
            if buffer.has_more:
                self._waiting[buffer] = None  # behind the others
        self._turn_over()
        if self._waiting:
            self._next_turn()
        else:
            self._pause_if_busy()

    def _pause_if_busy(self) -> None:
        """Read nothing for a while, if much comes and this time brought little."""
        cost, self._cost = self._cost, 0
        signatures, self._signatures = self._signatures, 0
        now = self._seconds()
        # another program's reactor may go back; a long way back there is no such number
        faded = exp(min(0.0, self._rated_at - now) / RATE_WINDOW)
        self._rate = self._rate * faded + signatures / RATE_WINDOW
        self._rated_at = now
        if cost >= COST_A_TURN:
            return  # as when history comes: that was worth a wake-up
        if self._rate > BUSY_RATE and not self._paused:
            self._paused = True
            for buffer in self._buffers:
                buffer.pause(True)
            self._calls.later(READ_PAUSE, self._resume)

    def _resume(self) -> None:
        self._paused = False
        for buffer in list(self._buffers):
            buffer.pause(False)


def cost_of(frame: Frame | None) -> int:
    """What *frame* costs whoever takes it in, in signatures that are to be checked."""
    match frame:
        case Runs(runs):
            return max(1, len(runs), -(-sum(map(len, runs)) // BYTES_PER_COST))
    return 1


WRITE_INTERVAL = 0.01
"""Seconds from one small write to the next, where they would follow each other at
once: what comes meanwhile goes in one."""

LARGE_WRITE = 16 * 1024
"""A write of so many bytes need not wait for others."""


@implementer(IPushProducer)
class WriteWindow:
    """
    Says when a link may be given more to write.

    After a small write that is at once, unless the connection's buffer (64 KiB) is full
    or there was another write just before. Otherwise *drained* is called once for all
    that was written before, in a later turn: the next one after a large write, and
    when a full buffer has run empty. So a slow peer costs one buffer and what was
    written last.

    Small writes that follow each other quickly are WRITE_INTERVAL apart, since each
    costs both ends more than what is in it; after a quiet time one goes at once.
    """

    def __init__(
        self,
        calls: DelayedCalls,
        seconds: Callable[[], float],
        drained: Callable[[], None],
    ) -> None:
        self._calls = calls
        self._seconds = seconds
        self._drained = drained
        self._written_at = float("-inf")
        self.is_full = False
        """Whether the connection's buffer has more than it should."""
        self._owes_drained = False

    def wrote(self, size: int) -> bool:
        """So many bytes were written. True: there is room for more; else wait."""
        now = self._seconds()
        large, quick = size >= LARGE_WRITE, now - self._written_at < WRITE_INTERVAL
        self._written_at = now
        if not (large or quick or self._owes_drained or self.is_full):
            return True
        if not self._owes_drained:
            self._owes_drained = True
            if not self.is_full:
                self._calls.later(0 if large else WRITE_INTERVAL, self._tell)
        return False

    def close(self) -> None:
        """Call nobody any more."""
        self._owes_drained = False

    def pauseProducing(self) -> None:
        self.is_full = True

    def resumeProducing(self) -> None:
        self.is_full = False
        if self._owes_drained:
            self._calls.soon(self._tell)

    def stopProducing(self) -> None:
        """The connection is gone; its ``connectionLost`` follows."""

    def _tell(self) -> None:
        if self._owes_drained and not self.is_full:
            self._owes_drained = False
            self._drained()
