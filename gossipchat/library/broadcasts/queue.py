"""
Write the broadcasts that a program sends together with one request to the log.

One request is in progress at a time, and the calls that arrive meanwhile form the next.
They cost the member's thread no wakeup, and a failed write cannot leave a gap in the
middle of a call. A call finishes only when its broadcasts are in the log. After each
request, an ``Appender`` may take the place of the next ones, until the next push.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from threading import Lock

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import RefusedError, UnfinishedRequestError, UsageError
from gossipchat.chat.model.entries import MAX_BROADCASTS_PER_ENTRY
from gossipchat.chat.node.services.durable_log.appender import Appender
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.events import BroadcastRequest
from gossipchat.chat.protocol.delivery.drafts import check_broadcast_size
from gossipchat.chat.protocol.delivery.outgoing import (
    MAX_BATCH_BODY_BYTES,
    MAX_WAITING_BYTES,
)
from gossipchat.cluster.member.async_utils import take_all
from gossipchat.library.broadcasts.call import BroadcastCall, finish_calls
from gossipchat.library.public_errors import STOPPED

MAX_UNCOUNTED_CALLS = 512
"""Number of calls during one write beyond which the member's thread is woken after all,
so that the queue's limits also hold while the disk hangs. A large call wakes it too."""


class CallQueue:
    """
    The calls whose broadcasts are not all on disk yet.

    Any thread can call ``add``, which takes no lock, for the reasons given in
    ``LockFreeFuture``. The other methods belong on the reactor, except for those of
    ``BroadcastSource``.

    Args:
        config: The limits on a broadcast's size, and on the waiting calls.
        write: Passes a request to the log.
        on_new_calls: Called when the program has made further calls.

    Attributes:
        appender: Writes the calls between two pushes, once the member is open.
    """

    def __init__(
        self,
        config: ChatConfig,
        write: Callable[[BroadcastRequest], Deferred[list[BroadcastId]]],
        on_new_calls: Callable[[], None],
    ) -> None:
        self.appender: Appender | None = None
        self._config = config
        self._write = write
        self._on_new_calls = on_new_calls
        self._uncounted: deque[BroadcastCall] = deque()
        """The calls that the reactor has not seen yet."""
        self._waiting: deque[BroadcastCall] = deque()
        self._waiting_bytes = 0
        self._lock = Lock()
        """Guards ``_waiting``, which the reactor shares with the writer thread."""
        self._has_new_calls = False
        self._is_writing = False
        self._is_closed = False

    def add(self, call: BroadcastCall) -> bool:
        """
        Queue a call, or raise ``UsageError`` if any of its broadcasts is invalid.

        Returns:
            Whether the caller must have ``advance`` called on the reactor.
        """
        try:
            call.topic_bytes = len(call.topic.encode())
        except UnicodeError:
            raise UsageError("the topic must be valid Unicode") from None
        for payload in call.payloads:
            size = call.topic_bytes + len(payload)
            if not size:
                raise UsageError("a broadcast needs a payload or a topic")
            check_broadcast_size(size, self._config.max_text_bytes)
            call.total_bytes += size
        if not call.payloads:
            finish_calls([call])
            return False
        # The reactor clears the flag before it looks for calls, so it misses none.
        self._uncounted.append(call)
        if self.appender is not None:
            self.appender.wake()
        is_large = call.total_bytes > MAX_WAITING_BYTES // MAX_UNCOUNTED_CALLS
        must_count = is_large or len(self._uncounted) > MAX_UNCOUNTED_CALLS
        return must_count or not self._is_writing

    def advance(self) -> None:
        """Accept the new calls, and start the next write unless one is in progress."""
        if self._is_closed:
            finish_calls(take_all(self._uncounted), UsageError(STOPPED))
            return
        self._count_new_calls()
        if self._waiting and not self._is_writing:
            self._is_writing = True
            messages = tuple(self._next_messages())
            request = BroadcastRequest(request_id=object(), messages=messages)
            self._write(request).addBoth(self._handle_written)

    def checkpoint(self) -> Callable[[], bool]:
        """Return a function that tells whether the calls made so far have finished."""
        self.advance()
        with self._lock:
            if not self._waiting:
                return lambda: True
            last = self._waiting[-1]
        return lambda: last.is_finished

    def close(self) -> None:
        """Fail the remaining calls, and any later ones."""
        error_class = UnfinishedRequestError if self._is_writing else UsageError
        self._is_closed = True
        self._is_writing = False
        self._fail_all(error_class(STOPPED))

    @property
    def has_calls(self) -> bool:
        """Whether any broadcasts are waiting."""
        with self._lock:
            return not self._is_closed and bool(self._waiting or self._uncounted)

    def peek(self) -> tuple[tuple[str, bytes], ...]:
        """Return the topics and payloads for the next batch."""
        with self._lock:
            if not self._is_closed:
                self._accept_calls()
            return tuple(self._next_messages())

    def needs_reactor(self, count: int) -> bool:
        """Return whether only the reactor may acknowledge the oldest few broadcasts."""
        with self._lock:
            return any(call.is_on_reactor for call in islice(self._waiting, count))

    def acknowledge(self, ids: list[BroadcastId]) -> None:
        """Give IDs to the oldest broadcasts, and finish the calls that are complete."""
        with self._lock:
            complete = [] if self._is_closed else self._assign(ids)
        finish_calls(complete)

    @property
    def _is_full(self) -> bool:
        is_too_long = len(self._waiting) >= self._config.max_pending
        return is_too_long or self._waiting_bytes > MAX_WAITING_BYTES

    def _accept_calls(self) -> None:
        while self._uncounted and not self._is_full:
            call = self._uncounted.popleft()
            self._waiting.append(call)
            self._waiting_bytes += call.total_bytes
            self._has_new_calls = True

    def _count_new_calls(self) -> None:
        with self._lock:
            self._accept_calls()
            refused = take_all(self._uncounted) if self._is_full else []
            has_new_calls = self._has_new_calls
            self._has_new_calls = False
        if has_new_calls:
            self._on_new_calls()
        if refused:
            error = RefusedError(
                f"{len(self._waiting)} calls with {self._waiting_bytes} bytes are"
                " already waiting to be saved; try again later"
            )
            finish_calls(refused, error)

    def _next_messages(self) -> Iterator[tuple[str, bytes]]:
        """
        Yield the oldest broadcasts, as many as a batch could have chat messages.

        A link sends whole batches, so a larger one would hold up the other senders.
        """
        free_places = MAX_BROADCASTS_PER_ENTRY
        free_bytes = MAX_BATCH_BODY_BYTES
        for call in self._waiting:
            for index in range(len(call.ids), len(call.payloads)):
                payload = call.payloads[index]
                free_places -= 1
                free_bytes -= call.topic_bytes + len(payload)
                if free_places < 0 or free_bytes < 0:
                    return
                yield call.topic, payload

    def _handle_written(self, result: list[BroadcastId] | Failure) -> None:
        if self._is_closed:
            return
        if isinstance(result, Failure):
            # Writing the later broadcasts would put them ahead of a retry.
            self._fail_all(result.value)
            self._resume()
            return
        self.acknowledge(result)
        if self.appender is None:
            self._resume()
        else:
            self.appender.serve(self).addBoth(self._resume)

    def _resume(self, _: object = None) -> None:
        # A Twisted program's callbacks have run by now, so their calls go together.
        self._is_writing = False
        self.advance()

    def _assign(self, ids: list[BroadcastId]) -> list[BroadcastCall]:
        """Give IDs to the oldest calls, and dequeue the calls that are complete."""
        complete = []
        for id in ids:
            call = self._waiting[0]
            call.ids.append(id)
            if len(call.ids) == len(call.payloads):
                complete.append(self._waiting.popleft())
                self._waiting_bytes -= call.total_bytes
        return complete

    def _fail_all(self, error: BaseException | None) -> None:
        with self._lock:
            self._waiting_bytes = 0
            calls = take_all(self._waiting) + take_all(self._uncounted)
        finish_calls(calls, error)
