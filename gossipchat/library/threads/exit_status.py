"""
Keep a program that has lost a write from ending with status 0.

A program that has caught the ``WriteLostError`` chooses its own status. This module
covers the others: nothing can be raised at exit or in a drain, and an error that ends a
callback, a thread or a task does not end the program.
"""

import atexit
import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, NoReturn, Protocol

from twisted.logger import LogEvent, globalLogPublisher

from gossipchat.base.errors import WriteLostError

LOSS_STATUS = 1

MESSAGE = (
    "gossipchat: this program has failed, because no other member has stored its latest"
    " writes to the key-value store. Call the store's flush(), or pass data="
)

UNWIND_TIMEOUT = 1.0
"""Seconds that the exit waits to learn whether a daemon thread catches its error."""

FINALIZE_TIMEOUT = 60
"""Seconds for a fork to finish the exit. A C library may wait for a thread it lacks. A
fork that is only slow must not be cut off: it takes seconds to free a large heap."""


class Writer(Protocol):
    """A member, as the program's exit sees it."""

    @property
    def has_unreported_loss(self) -> bool:
        """Whether exiting now would lose writes without the program's knowledge."""


def watch(writer: Writer) -> None:
    """Check a member when the program exits."""
    _losses.writers.add(writer)


def ignore(writer: Writer) -> None:
    """Stop checking a member, because it has stopped and has lost nothing."""
    _losses.writers.discard(writer)


def note_raised(writer: Writer) -> None:
    """Leave a loss to the current thread, unless that fails to catch the error."""
    _losses.threads.add(threading.current_thread())
    ignore(writer)


@cache
def install_hooks() -> None:
    """After a loss, hook the places that would hide it. Other programs keep theirs."""
    sys.unraisablehook = partial(_chain_hook, sys.unraisablehook)
    threading.excepthook = partial(_chain_hook, threading.excepthook)
    logging.getLogger("asyncio").addFilter(_check_asyncio_record)
    observer: Any = _check_twisted_event
    globalLogPublisher.addObserver(observer)
    if is_multiprocessing_worker():
        # A forked worker ends with this call, and nothing else is told its status.
        os._exit = partial(_exit_worker, os._exit)


def is_multiprocessing_worker() -> bool:
    """Return whether ``multiprocessing`` has started this process."""
    multiprocessing = sys.modules.get("multiprocessing")
    return multiprocessing is not None and multiprocessing.parent_process() is not None


class _Losses:
    """What decides this process's status. A fork starts afresh."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.writers: set[Writer] = set()
        self.threads: set[threading.Thread] = set()
        """The threads on which a ``WriteLostError`` was raised."""
        self.has_uncaught_error = False

    def note_uncaught(self, error: BaseException | None) -> None:
        self.has_uncaught_error |= isinstance(error, WriteLostError)

    def must_fail(self) -> bool:
        # This comes first, because a daemon thread may be about to raise a loss.
        if any(writer.has_unreported_loss for writer in list(self.writers)):
            return True
        if self.threads:
            gc.collect()  # A task or a Deferred logs its error when it is collected.
        for thread in self.threads - {threading.current_thread()}:
            with suppress(RuntimeError, AssertionError):  # Python has not started it.
                thread.join(UNWIND_TIMEOUT)
        return self.has_uncaught_error


def _chain_hook(previous: Callable[[Any], object], details: Any) -> None:
    _losses.note_uncaught(details.exc_value)
    previous(details)


def _check_asyncio_record(record: logging.LogRecord) -> bool:
    _losses.note_uncaught(record.exc_info[1] if record.exc_info else None)
    return True


def _check_twisted_event(event: LogEvent) -> None:
    # A program that logs the error under its own name has caught it.
    is_program = not event.get("log_namespace", "").startswith(
        ("twisted", "gossipchat")
    )
    if not is_program and (failure := event.get("log_failure")):
        _losses.note_uncaught(failure.value)


def _exit_worker(exit_now: Callable[[int], NoReturn], status: int) -> NoReturn:
    if status == 0 and _losses.must_fail():
        _announce_failure()
        status = LOSS_STATUS
    exit_now(status)


class _LastExitHandler:
    """
    Acts when ``atexit`` releases it, which is after every exit handler has run.

    An ordinary handler would run before those that the program had registered earlier.
    """

    def __del__(self) -> None:
        if _losses.must_fail():
            _announce_failure()
            _finish_exit_and_fail()


def _announce_failure() -> None:
    with suppress(OSError, ValueError, AttributeError):  # It may be closed, or None.
        sys.stdout.flush()
    # Twisted's log may never have been started, or may have swallowed ``sys.stderr``.
    with suppress(OSError, ValueError):
        print(MESSAGE, file=sys.__stderr__, flush=True)


def _finish_exit_and_fail() -> None:
    """
    Let a fork finish the exit, and end with its status unless that is 0.

    Python neither reveals nor lets us change the status with which it is exiting, and
    ``os._exit`` alone would discard what the program's open files have buffered.
    """
    status = 0
    # Python 3.12.0 to 3.12.2 cannot fork here, and a signal handler may raise anything.
    with suppress(BaseException):
        if sys.platform != "win32":
            child = os.fork()
            if child == 0:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(FINALIZE_TIMEOUT)
                return
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if status < 0:
        status = 128 - status  # A shell reports a signal like this.
    os._exit(status or LOSS_STATUS)


_losses = _Losses()
atexit.register(id, _LastExitHandler())
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_losses.clear)
