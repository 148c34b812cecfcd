"""The program's end of the sockets to its member's process."""

import socket
import struct
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred

from gossipchat.base.errors import WaitTimeoutError
from gossipchat.cluster.requests.messages import MAX_INLINE_BYTES
from gossipchat.library.child.large_calls import LargeCalls
from gossipchat.library.child.messages import (
    MAX_COPIED_BYTES,
    Answer,
    Ask,
    AwaitReports,
    FirstPayloads,
    Invoke,
    LoadStore,
    MessageDecoder,
    Question,
    SendCall,
    StopWaiting,
    ToChild,
    ToProgram,
    WriteBroadcasts,
    encode_message,
)
from gossipchat.library.child.sockets import (
    MAX_DATAGRAM_BYTES,
    MSG_DONTWAIT,
    NUMBER,
    PrivateStream,
    try_datagram,
)
from gossipchat.library.keys.member_view import ProgramView
from gossipchat.library.threads.futures import (
    INTERRUPT_CHECK_INTERVAL,
    LockFreeFuture,
    wait_for_result,
)

PAYLOADS_PER_MESSAGE = 512
"""The child would miss pings while it decoded a call of any size in one piece."""

SILENCE_TIMEOUT = 2.0
"""Seconds for which the child may be silent once a call has run out of time."""

_decoder: MessageDecoder[ToProgram] = MessageDecoder(ToProgram)


class ChildLink:
    """
    Sends messages to the child, and matches its answers to their questions.

    Any thread or signal handler may call ``send``, ``ask`` and ``wait``, which never
    wait for a lock, for the reasons given in ``LockFreeFuture``. Whatever is sent
    before the child exists is queued. The link is also the stream's producer, which
    Twisted pauses while the child lags.

    Args:
        stopped_error: Returns the error for a question after ``close``.

    Attributes:
        handlers: The function for each type of message. They run on the reactor.
        view: The program's member list, which must be set before ``connect``.
    """

    view: ProgramView

    def __init__(self, stopped_error: Callable[[], Exception]) -> None:
        self.handlers: dict[type, Callable[[Any], object]] = {Answer: self._finish}
        self._stopped_error = stopped_error
        self._numbers = count()
        self._unanswered: dict[int, LockFreeFuture[Answer]] = {}
        self._time_limits: dict[int, tuple[float, float]] = {}
        """When each question with a timeout was asked, and that timeout."""
        self._outbox: deque[bytes | ToChild] = deque()
        """A message that is not small waits unencoded, and so shares its payload."""
        self._large_calls: LargeCalls | None = None
        self._is_paused = False
        self._written = 0
        self._is_flush_due = False
        self._is_closed = False
        self._direct: _DirectSocket | None = None
        self._reactor: Any = None

    # --- On the reactor ---------------------------------------------------------------

    def connect(
        self,
        reactor: Any,
        start_child: Callable[[int, int], None],
        on_closed: Callable[[], None],
    ) -> None:
        """Create the sockets, and pass the child's ends to a function."""
        direct = _DirectSocket()
        own_end, child_end = socket.socketpair()
        with own_end, child_end:
            start_child(child_end.fileno(), direct.child_end.fileno())
            self._stream = PrivateStream(self._receive, on_closed)
            self._stream.adopt(reactor, own_end)
        self._stream.transport.registerProducer(self, True)
        self._direct = direct
        self._reactor = reactor
        self._large_calls = LargeCalls(reactor, self.view, self._flush)
        self._flush()

    def enforce_timeouts(self) -> None:
        """
        From now on, fail the calls that are overdue because the child is frozen.

        A child that runs times its calls itself, and can say what they were waiting
        for. One timer for all calls keeps the reactor out of each request's path.
        """
        if self._is_closed:
            return
        now = time.monotonic()
        overdue = [
            number
            for number, (asked_at, seconds) in self._time_limits.copy().items()
            if now - asked_at >= seconds
        ]
        probe = self.ask(AwaitReports()) if overdue else None

        def check() -> None:
            if probe is not None and not probe.done():
                probe.cancel()
                for number in overdue:
                    self._time_out(number)
            self.enforce_timeouts()

        self._reactor.callLater(SILENCE_TIMEOUT, check)

    def _time_out(self, number: int) -> None:
        if future := self._unanswered.get(number):
            self.send(StopWaiting(number))
            problem = "the time is up, and the member's process is not responding"
            future.set_exception(WaitTimeoutError(problem))

    def disconnect(self) -> None:
        """Close the stream, which ends the child."""
        self._stream.transport.abortConnection()

    def close(self, unanswered_error: Callable[[], Exception]) -> None:
        """Fail the questions that have no answer, and any later ones."""
        self._is_closed = True
        self._direct = None
        self._outbox.clear()
        if self._large_calls is not None:
            self._large_calls.fail_waiting(self._stopped_error)
        for future in self._unanswered.copy().values():
            future.set_exception(unanswered_error())

    def descriptors(self) -> list[int]:
        """Return the descriptors that the reactor does not know."""
        direct = self._direct
        return [direct.own_end.fileno(), direct.child_end.fileno()] if direct else []

    def ask_on_reactor(
        self, question: Question, value_type: Any = Any
    ) -> Deferred[Any]:
        """Like ``ask``, but return the answer's result."""
        future = self.ask(question)
        done: Deferred[None] = Deferred(lambda _: future.cancel())

        def finish() -> None:
            if not future.cancelled():  # That Deferred fails by itself.
                done.callback(None)

        future.when_done(finish)
        return done.addCallback(lambda _: future.result().result(value_type))

    # --- On any thread ----------------------------------------------------------------

    def send(self, message: ToChild, *, is_in_burst: bool = False) -> None:
        """Send a message. Those of a burst share their system calls."""
        data = encode_message(message)
        if self._is_closed:
            return
        direct = self._direct
        is_next = not (is_in_burst or self._outbox)
        if is_next and direct is not None and direct.send(self._written, data):
            return
        self._outbox.append(data if len(data) <= MAX_COPIED_BYTES else message)
        # A signal handler may have interrupted the call that was about to wake it.
        if self._reactor is not None and not (is_in_burst and self._is_flush_due):
            self._is_flush_due = True
            self._reactor.callFromThread(self._flush)

    def ask(self, question: Question) -> LockFreeFuture[Answer]:
        """Send a question, whose answer arrives after all the earlier reports."""
        future: LockFreeFuture[Answer] = LockFreeFuture()
        self._ask(future, question, is_in_burst=len(self._unanswered) > 1)
        return future

    def wait(self, question: Question) -> Answer:
        """Send a question, and block until its answer, which may overtake reports."""
        future: LockFreeFuture[Answer] = LockFreeFuture()
        direct = self._direct
        try:
            if direct is not None:
                # An interrupt could leave a lock taken, but cannot skip the removal.
                try:
                    direct.readers.append(future)
                    if direct.readers[0] is future:
                        number = self._ask(future, question, is_direct=True)
                        return direct.wait_for(number, future)
                finally:
                    direct.readers.remove(future)
            self._ask(future, question)
            return wait_for_result(future)
        finally:
            future.cancel()

    def _ask(
        self,
        future: LockFreeFuture[Answer],
        question: Question,
        *,
        is_direct: bool = False,
        is_in_burst: bool = False,
    ) -> int:
        number = next(self._numbers)
        future.when_done(partial(self._forget, number, future))
        if (seconds := _timeout_of(question)) is not None:
            self._time_limits[number] = (time.monotonic(), seconds)
        self._unanswered[number] = future
        # This follows the entry, so that ``close`` cannot miss the question.
        if self._is_closed:
            future.set_exception(self._stopped_error())
            return number
        if isinstance(question, WriteBroadcasts):
            question = self._send_first_payloads(number, question)
        ask = Ask(number, question, is_direct)
        if self._large_calls is not None and _must_take_turns(question):
            self._reactor.callFromThread(self._large_calls.add, ask, question, future)
        else:
            self.send(ask, is_in_burst=is_in_burst)
        return number

    def _send_first_payloads(
        self, number: int, call: WriteBroadcasts
    ) -> WriteBroadcasts:
        """Send all but the last part of a call, and return that."""
        start = 0
        while len(call.payloads) - start > PAYLOADS_PER_MESSAGE:
            part = call.payloads[start : start + PAYLOADS_PER_MESSAGE]
            self.send(FirstPayloads(number, part), is_in_burst=True)
            start += PAYLOADS_PER_MESSAGE
        return WriteBroadcasts(call.topic, call.payloads[start:]) if start else call

    def _forget(self, number: int, future: LockFreeFuture[Answer]) -> None:
        self._unanswered.pop(number, None)
        self._time_limits.pop(number, None)
        if future.cancelled():
            self.send(StopWaiting(number))

    # --- The stream -------------------------------------------------------------------

    def pauseProducing(self) -> None:
        """Stop copying messages into the stream's buffer."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Write the next messages, because the stream's buffer is empty."""
        self._is_paused = False
        self._flush()

    def stopProducing(self) -> None:
        """Do nothing, because ``close`` follows."""

    def _flush(self) -> None:
        # Clear the flag first, or a message that follows the loop would be missed.
        self._is_flush_due = False
        if not self._is_paused:
            self._send_large_call()
        while self._outbox and not (self._is_closed or self._is_paused):
            # A message stays in the outbox until it is counted, or a datagram could
            # overtake it.
            item = self._outbox[0]
            self._stream.send(item if isinstance(item, bytes) else encode_message(item))
            self._written += 1
            self._outbox.popleft()

    def _send_large_call(self) -> None:
        """Send one at most, so that others can pass. That schedules another flush."""
        if self._large_calls is not None and (taken := self._large_calls.take()):
            ask, future = taken
            self.send(ask, is_in_burst=True)
            if future.cancelled():  # Another thread's cancellation may have come first.
                self.send(StopWaiting(ask.number))

    def _receive(self, messages: list[bytes]) -> None:
        for message in map(_decoder.decode, messages):
            self.handlers[type(message)](message)

    def _finish(self, answer: Answer) -> None:
        future = self._unanswered.get(answer.number)
        if future is not None:
            future.set_result(answer)


def _must_take_turns(question: Question) -> bool:
    if not isinstance(question, SendCall):
        return False
    # The requests of the waiting handlers may be what fills the queue.
    is_recursive = question.call.name in question.call.callers
    return len(question.call.payload) > MAX_INLINE_BYTES and not is_recursive


def _timeout_of(question: Question) -> float | None:
    match question:
        case SendCall():
            return question.call.timeout
        case Invoke():
            return question.timeout
        case LoadStore():
            return question.seconds
    return None


class _DirectSocket:
    """
    Both ends of the direct socket, which are closed once no thread refers to them.

    Attributes:
        readers: The calls that would wait here. All but the first use the stream.
    """

    def __init__(self) -> None:
        self.readers: list[LockFreeFuture[Answer]] = []
        self._ends: tuple[socket.socket, ...] = ()
        self._ends = socket.socketpair(type=socket.SOCK_DGRAM)
        self.own_end, self.child_end = self._ends
        self.child_end.setblocking(False)
        # Python's own timeouts take a second system call, and so the GIL once more.
        self.own_end.setblocking(True)
        timeval = struct.pack("ll", 0, int(INTERRUPT_CHECK_INTERVAL * 1e6))
        self.own_end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval)

    def __del__(self) -> None:
        for end in self._ends:
            end.close()

    def send(self, stream_messages: int, data: bytes) -> bool:
        """Try to send a message that follows a number of the stream's messages."""
        return try_datagram(self.own_end, NUMBER.pack(stream_messages) + data)

    def wait_for(self, number: int, future: LockFreeFuture[Answer]) -> Answer:
        """Return a question's answer, from this socket or else from the future."""
        is_waiting = True
        # A large answer and the child's end are noticed by the reactor.
        future.when_done(lambda: is_waiting and try_datagram(self.child_end, b"\0"))
        while True:
            # An answer that was sent before the child ended still counts.
            flags = MSG_DONTWAIT if future.done() else 0
            try:
                data = self.own_end.recv(MAX_DATAGRAM_BYTES, flags)
            except BlockingIOError:
                if flags:
                    return future.result()
                continue
            answer = None if data == b"\0" else _decoder.decode(data)
            # Any other answer is for a caller that was interrupted.
            if isinstance(answer, Answer) and answer.number == number:
                is_waiting = False
                future.set_result(answer)
                return answer
