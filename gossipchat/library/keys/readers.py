"""
Keep track of which thread, task or coroutine is working on an ownership item.

The member waits for that reader. A call that the reader itself makes must therefore not
wait for the member in turn.
"""

import asyncio
from contextvars import ContextVar
from threading import current_thread

from gossipchat.base.errors import RefusedError, short_repr
from gossipchat.cluster.requests.events import Call, Tags
from gossipchat.library.public_errors import from_library
from gossipchat.library.threads.futures import LockFreeFuture, running_loop

_turns: ContextVar[tuple["Turn", ...]] = ContextVar("turns", default=())
"""The caller's turns. Threads, asyncio and Twisted's coroutines all keep a context."""


class Turn:
    """
    One reader's wait for an item, and its work on it. Creating it marks the caller.

    Args:
        member: Identifies the member whose item it is.
        tags: The tags of the subscription.

    Attributes:
        keys: The keys in the item, or None until the reader has it.
        waiter: The reader's latest wait for the item.
        is_over: Whether the reader has finished, or the subscription has ended.
    """

    def __init__(self, member: object, tags: Tags) -> None:
        self.member = member
        self.tags = tags
        self.keys: frozenset[bytes] | None = None
        self.waiter: LockFreeFuture[None] | None = None
        self.is_over = False
        self.thread = current_thread()
        self._task = asyncio.current_task() if running_loop() else None
        _turns.set((*(each for each in _turns.get() if not each.is_over), self))

    @property
    def is_callers(self) -> bool:
        """Whether the caller is the reader, or was started by it during this turn."""
        return self in _turns.get()

    @property
    def is_abandoned(self) -> bool:
        """Whether the reader has ended, or has stopped waiting."""
        if self.waiter is not None and self.waiter.cancelled() and self.keys is None:
            return True
        task = self._task
        if task is not None and (task.done() or not task.get_loop().is_running()):
            return True
        return not self.thread.is_alive()


def check_not_own_key(member: object, call: Call) -> None:
    """Raise ``RefusedError`` if a call would wait for the item of its own caller."""
    for turn in _turns.get():
        is_open = turn.member is member and not turn.is_over
        if is_open and turn.tags == call.tags and call.key in (turn.keys or ()):
            problem = (
                f"request {call.name!r} was not run: its key {short_repr(call.key)}"
                " waits until its caller has finished with the ownership change"
            )
            raise from_library(RefusedError(problem))
