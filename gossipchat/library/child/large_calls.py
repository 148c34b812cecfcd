"""
Keep large requests in the program until their targets could have room for them.

The child needs its own copy of each payload that it has been given, whereas a request
that waits here only refers to the caller's. Each handler on each target has a queue, so
a slow target holds up no other.
"""

import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from gossipchat.base.errors import GossipChatError
from gossipchat.base.memory import MIB
from gossipchat.cluster.requests.calling import MAX_REMAINING_SECONDS
from gossipchat.cluster.requests.events import Call, Tags
from gossipchat.library.child.messages import Answer, Ask, SendCall
from gossipchat.library.keys.member_view import ProgramView
from gossipchat.library.threads.futures import LockFreeFuture

MAX_BYTES_PER_TARGET = 32 * MIB
"""Size of one handler's unanswered requests that the child is given. A target lets in
no more than this, so the limit costs no concurrency."""

_Future = LockFreeFuture[Answer]


class _Destination(NamedTuple):
    name: str
    member: str | None
    tags: Tags = ()
    """Selects the candidates if there is no ``member``."""


@dataclass
class _Queue:
    waiting: OrderedDict[_Future, tuple[Ask, int]] = field(default_factory=OrderedDict)
    sent_bytes: int = 0


class LargeCalls:
    """The unanswered requests that have large payloads. It belongs on the reactor."""

    def __init__(
        self, reactor: Any, view: ProgramView, on_change: Callable[[], None]
    ) -> None:
        self._reactor = reactor
        self._view = view
        self._on_change = on_change
        self._queues: dict[_Destination, _Queue] = defaultdict(_Queue)

    def add(self, ask: Ask, question: SendCall, future: _Future) -> None:
        """Queue a request, until it is taken or its future is done."""
        size = len(question.call.payload)
        destination = self._destination_of(question.call)
        queue = self._queues[destination]
        queue.waiting[future] = (ask, size)

        def expire() -> None:
            if future in queue.waiting:  # Otherwise, only the child knows its fate.
                future.set_exception(question.expired_error())

        def remove() -> None:
            if timer.active():
                timer.cancel()
            if queue.waiting.pop(future, None) is None:
                queue.sent_bytes -= size
            if not (queue.waiting or queue.sent_bytes):
                del self._queues[destination]
            self._on_change()

        timeout = min(question.call.timeout, MAX_REMAINING_SECONDS)
        remaining = max(0.0, question.asked_at + timeout - time.monotonic())
        timer = self._reactor.callLater(remaining, expire)
        future.when_done(partial(self._reactor.callFromThread, remove))
        self._on_change()

    def take(self) -> tuple[Ask, _Future] | None:
        """Return a request whose turn has come, from each destination in rotation."""
        for destination, queue in self._queues.items():
            for future, (ask, size) in queue.waiting.items():
                if future.done():
                    continue  # It is about to be removed.
                if not self._has_room(destination, queue.sent_bytes + size):
                    break
                del queue.waiting[future]
                queue.sent_bytes += size
                self._queues[destination] = self._queues.pop(destination)
                return ask, future
        return None

    def fail_waiting(self, error: Callable[[], Exception]) -> None:
        """Fail the requests that the child has never seen."""
        for queue in self._queues.values():
            for future in queue.waiting:
                future.set_exception(error())

    def _destination_of(self, call: Call) -> _Destination:
        if call.key is not None:
            with suppress(GossipChatError):  # The child reports a missing owner.
                owner = self._view.owner(call.key, dict(call.tags))
                return _Destination(call.name, owner)
        return _Destination(call.name, call.member, call.tags)

    def _has_room(self, destination: _Destination, size: int) -> bool:
        if size <= MAX_BYTES_PER_TARGET or destination.member is not None:
            return size <= MAX_BYTES_PER_TARGET
        wanted = set(destination.tags)
        live = self._view.live_tags().values()
        candidates = sum(wanted <= tags.items() for tags in live)
        return size <= candidates * MAX_BYTES_PER_TARGET
