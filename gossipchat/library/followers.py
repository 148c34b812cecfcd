"""
Notice when a draining program and its member wait for each other.

The member leaves when the program ends. A thread that *follows* the member, in ``gone``
or in a ``for`` loop over a subscription, ends when the member leaves. If a program has
no other work, those waits must be ended for it.
"""

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from threading import Thread, current_thread
from typing import Any, NamedTuple

from gossipchat.library.futures import LockFreeFuture


class FollowerWait(NamedTuple):
    """A thread's wait that may last for as long as a member runs."""

    future: LockFreeFuture[Any]
    stop: Callable[[], None] | None = None
    """Ends the wait, if that is possible while the member runs."""


_waits: dict[Thread, FollowerWait | None] = {}


@contextmanager
def following(wait: FollowerWait | None) -> Iterator[None]:
    """Mark the calling thread as waiting for a member or, with None, as working."""
    thread = current_thread()
    # A signal handler runs on top of the main thread's wait.
    interrupted = _waits.get(thread)
    try:
        _waits[thread] = wait
        yield
    finally:
        if interrupted is None:
            _waits.pop(thread, None)
        else:
            _waits[thread] = interrupted


def waits_that_block(threads: Iterable[Thread]) -> list[FollowerWait]:
    """Return the waits that hold up some threads, or nothing if any has other work."""
    waits = []
    for thread in threads:
        wait = _waits.get(_last_joined(thread))
        # A thread that has been woken has work, even if it has not run yet.
        if wait is None or wait.future.done():
            return []
        waits.append(wait)
    return waits


def _last_joined(thread: Thread) -> Thread:
    """Return the end of a chain of threads in which each joins the next."""
    seen = set()
    while thread not in seen:
        seen.add(thread)
        thread = _joined_by(thread) or thread
    return thread


def _joined_by(thread: Thread) -> Thread | None:
    """Return the thread for which a thread is waiting in ``Thread.join``, if any."""
    # Only the stack shows this. Despite its name, the function is documented.
    frame = sys._current_frames().get(thread.ident or 0)
    while frame is not None and frame.f_globals is vars(threading):
        if frame.f_code.co_qualname == "Thread.join":
            return frame.f_locals.get("self")
        frame = frame.f_back
    return None
