"""
Act on all of a process's member threads when it forks, is told to stop, or exits.

A child process inherits a member's sockets but not its thread. If the child kept those
sockets open, a crash of the parent would look like a pause, and the parent could not be
restarted on the same port.
"""

import atexit
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Event, RLock, Thread, main_thread
from threading import enumerate as all_threads
from typing import Protocol

from gossipchat.library.threads.exit_status import is_multiprocessing_worker
from gossipchat.library.threads.futures import LockFreeFuture

EXIT_TIMEOUT = 7.5
"""Maximum seconds beyond its ``grace`` that the program's exit waits for a member."""

MIN_EXIT_TIMEOUT = 15.0
"""Lower bound of that whole wait. A frozen child is killed sooner than this, so that it
does not outlive its program."""


class RegisteredThread(Protocol):
    """A ``MemberThread``, as a fork or an exit sees it."""

    drain: Callable[[], object]
    end_waits: Callable[[], object]
    await_own_readers: Callable[[], LockFreeFuture[object] | None]
    request_leave: Callable[[], object]
    grace: float

    def pause(self, resume: Event) -> None:
        """Hold the thread between two reactor turns until an event is set."""

    def release_inherited_files(self) -> None:
        """In a forked child, drop its copies of the member's sockets and locks."""

    def join(self, timeout: float) -> None:
        """Wait up to the given number of seconds for the thread to end."""


class _Registry:
    """This process's running member threads, which its fork and exit hooks act on."""

    def __init__(self) -> None:
        self.lock = RLock()
        self.threads: set[RegisteredThread] = set()
        self.is_draining = False
        self._fork_done = Event()
        self._exit_watcher: Thread | None = None
        self._is_leaving = False

    def drain_all(self, *, ends_waits: bool) -> None:
        """Make every member drain, including those that start later."""
        self.is_draining = True
        for thread in self.running():
            thread.drain()
            if ends_waits:
                thread.end_waits()

    def await_own_readers(self) -> LockFreeFuture[object] | None:
        """Return the first member's wait for the readers on the caller's thread."""
        waits = (thread.await_own_readers() for thread in self.running())
        return next(filter(None, waits), None)

    def longest_grace(self) -> float:
        """Return the longest ``grace`` among the running members."""
        return max((thread.grace for thread in self.running()), default=0)

    def leave_before_interrupted_exit(self) -> None:
        """If the exit has reached its last wait, make the members leave, and wait."""
        is_worker = self._exit_watcher is not None
        if self._is_leaving or (is_worker and not main_thread().is_alive()):
            self.leave_all()

    def before_fork(self) -> None:
        # In the middle of a turn, a thread could have a socket that is not yet known.
        self.lock.acquire()
        self._fork_done = Event()
        for thread in self.threads:
            thread.pause(self._fork_done)

    def after_fork_in_parent(self) -> None:
        self._fork_done.set()
        self.lock.release()

    def after_fork_in_child(self) -> None:
        inherited = self.threads
        self.threads = set()
        self.is_draining = False
        self._is_leaving = False
        self.lock = RLock()
        self._exit_watcher = None
        for thread in inherited:
            with suppress(OSError):
                thread.release_inherited_files()

    def running(self) -> list[RegisteredThread]:
        with self.lock:
            return list(self.threads)

    def leave_all(self) -> None:
        self._is_leaving = True
        threads = self.running()
        for thread in threads:
            thread.request_leave()
        for thread in threads:
            thread.join(max(thread.grace + EXIT_TIMEOUT, MIN_EXIT_TIMEOUT))

    def watch_worker_exit(self) -> None:
        """
        In a ``multiprocessing`` worker, make the members leave when the worker ends.

        A forked worker skips the ``atexit`` handlers, but it waits for its threads.
        """
        if is_multiprocessing_worker() and self._exit_watcher is None:
            self._exit_watcher = Thread(
                target=self._leave_after_other_threads,
                name="gossipchat-exit",
                daemon=False,
            )
            self._exit_watcher.start()

    def _leave_after_other_threads(self) -> None:
        main_thread().join()
        while others := self._threads_that_delay_the_exit():
            others[0].join()
        self.leave_all()

    def _threads_that_delay_the_exit(self) -> list[Thread]:
        return [
            thread
            for thread in all_threads()
            if not thread.daemon
            and thread.is_alive()
            and thread is not self._exit_watcher
        ]


registry = _Registry()
atexit.register(registry.leave_all)
if sys.platform != "win32":
    os.register_at_fork(
        before=registry.before_fork,
        after_in_parent=registry.after_fork_in_parent,
        after_in_child=registry.after_fork_in_child,
    )
