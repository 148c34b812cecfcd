"""
Spread the work that clients cause over turns of the reactor.

A client can pipeline thousands of requests, and a single request can have thousands of
results. The reactor also has to answer probes, so a frontend does such work in small
steps, and asks its ``Pacer`` before each one.
"""

from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

log = Logger()

TURN_BUDGET = 0.004
"""Seconds of each reactor turn that the clients of one frontend can use together."""

INPUT_SLICE_BYTES = 1024
"""Size of the slices that ``PacedInput`` parses. A slice can contain 170 WebSocket
frames, which take a few milliseconds."""


class Pacer:
    """
    A time budget for each reactor turn, shared by all the connections of a frontend.

    Work that does not fit into a turn resumes in later turns, round-robin.

    Args:
        clock: The reactor.
        timer: Returns the time in seconds. Unlike a fake reactor's time, it has to
            advance during a turn.
    """

    def __init__(
        self, clock: IReactorTime, timer: Callable[[], float] = perf_counter
    ) -> None:
        self._clock = clock
        self._timer = timer
        self._deadline: float | None = None
        """When this turn's budget runs out, or None if none of it has been used."""
        self._waiting: deque[Deferred[None]] = deque()
        self._next_turn: IDelayedCall | None = None
        self._owes_step = False
        """Whether a waiter has been resumed but has not taken a step yet. That step is
        allowed even if the time budget has run out meanwhile, so that work always
        progresses."""

    def has_time(self) -> bool:
        """
        Return whether this reactor turn's time budget allows another step of work.
        """
        if self._owes_step:
            self._owes_step = False
            return True
        if self._deadline is None:
            self._start_budget()
            return True
        return self._timer() < self._deadline

    def wait(self) -> Deferred[None]:
        """Wait for a later reactor turn that has time for at least one step of work."""
        if self._deadline is None:
            self._start_budget()
        waiter: Deferred[None] = Deferred()
        self._waiting.append(waiter)
        return waiter

    async def step(self) -> None:
        """Wait for a later reactor turn if this turn's time budget is used up."""
        while not self.has_time():
            await self.wait()

    def cancel(self) -> None:
        """Abandon the waiting work, because the frontend is stopping."""
        self._waiting.clear()
        self._deadline = None
        if self._next_turn is not None and self._next_turn.active():
            self._next_turn.cancel()

    def _start_budget(self) -> None:
        self._deadline = self._timer() + TURN_BUDGET
        self._next_turn = self._clock.callLater(0, self._start_next_turn)

    def _start_next_turn(self) -> None:
        self._deadline = None
        for _ in range(len(self._waiting)):
            if not self._waiting or not self.has_time():
                break
            self._owes_step = True
            self._waiting.popleft().callback(None)
            self._owes_step = False


class PacedInput:
    """
    Pass a connection's input to a parser in slices, as fast as a ``Pacer`` allows.

    The transport is paused while input is waiting, so at most one read is buffered.

    Args:
        transport: The transport that the input comes from.
        pacer: The pacer to use. It can be replaced when the client authenticates.
        parse: Called with each slice.
    """

    def __init__(
        self, transport: Any, pacer: Pacer, parse: Callable[[bytes], None]
    ) -> None:
        self._transport = transport
        self.pacer = pacer
        self._parse = parse
        self._buffer = bytearray()
        self._is_paused = False
        self._is_transport_paused = False
        self._is_busy = False
        """Whether a slice is being parsed, or is waiting for a later turn."""

    def feed(self, data: bytes) -> None:
        """
        Parse data until this reactor turn's time budget runs out; buffer the rest.
        """
        self._buffer += data
        self._continue()

    def pause(self) -> None:
        """Pause the transport and stop parsing input until ``resume`` is called."""
        self._is_paused = True
        self._update_transport()

    def resume(self) -> None:
        """Resume parsing and reading input after a call to ``pause``."""
        if self._is_paused:
            self._is_paused = False
            self._continue()

    def discard(self) -> None:
        """Drop the buffered input, because the connection is closing."""
        self._buffer.clear()

    def _continue(self) -> None:
        if not self._is_busy:
            self._is_busy = True
            Deferred.fromCoroutine(self._parse_buffer()).addErrback(self._abort)

    async def _parse_buffer(self) -> None:
        while self._buffer and not self._is_paused:
            if not self.pacer.has_time():
                self._update_transport()
                await self.pacer.wait()
                continue
            data = bytes(self._buffer[:INPUT_SLICE_BYTES])
            del self._buffer[:INPUT_SLICE_BYTES]
            self._parse(data)
        self._is_busy = False
        self._update_transport()

    def _update_transport(self) -> None:
        should_pause = self._is_paused or bool(self._buffer)
        if should_pause == self._is_transport_paused:
            return
        self._is_transport_paused = should_pause
        if should_pause:
            self._transport.pauseProducing()
        else:
            self._transport.resumeProducing()

    def _abort(self, failure: Failure) -> None:
        log.failure("unexpected error while parsing a client's input", failure)
        self._transport.abortConnection()
