"""
Run a member on its own thread, with a reactor that nothing else uses.

A program's event loop or request handlers can then block without making the member
miss its probes.
"""

import os
import time
from collections.abc import Callable, Iterable
from functools import partial
from threading import Event, RLock, Thread, current_thread, local
from threading import enumerate as all_threads
from typing import Any, cast

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import ForkedError, GossipChatError, UsageError
from gossipchat.library.public_errors import STOPPED
from gossipchat.library.threads.forks_and_exits import registry
from gossipchat.library.threads.futures import LockFreeFuture
from gossipchat.library.threads.private_reactor import PrivateReactor

log = Logger()

PAUSE_TIMEOUT = 2.0
"""Maximum seconds that a fork waits for a member's thread to finish its turn."""

END_TIMEOUT = 2.0
"""Maximum seconds to wait for the threads of a member that has stopped. They may
need a lock that the caller holds, such as a log handler's."""

END_POLL_INTERVAL = 0.001
"""Seconds between checks whether the system has removed a thread."""


class MemberThread:
    """
    The thread and reactor of one member.

    Args:
        drain: Makes the member give up its keys. It is called in a signal handler.
        end_waits: Then ends the program's iterators, and its waits in ``gone``.
        await_own_readers: Returns a future for the end of the ownership subscriptions
            that the caller's thread reads, or None if there are none.
        request_leave: Makes the member begin to leave, and then call ``finish``. It is
            called if the member is still running when the program exits.
        open_files: Returns the member's descriptors, other than sockets, that a child
            process must not keep.
        grace: The member's argument of that name.
    """

    def __init__(
        self,
        drain: Callable[[], object],
        end_waits: Callable[[], object],
        await_own_readers: Callable[[], LockFreeFuture[object] | None],
        request_leave: Callable[[], object],
        open_files: Callable[[], Iterable[int]],
        grace: float,
    ) -> None:
        self.reactor: PrivateReactor | None = None
        """The reactor, or None before ``start``."""
        self.drain = drain
        self.end_waits = end_waits
        self.await_own_readers = await_own_readers
        self.request_leave = request_leave
        self.grace = grace
        self._open_files = open_files
        self._thread: Thread | None = None
        self._pid: int | None = None
        # The lock is reentrant because a signal handler may call ``submit``.
        self._lock = RLock()
        self._submitting = _Submitting()
        self._is_running = False
        self._is_finishing = False
        self._pending: set[LockFreeFuture[Any]] = set()
        self._threads_at_stop: list[Thread] = []

    def start(self) -> None:
        """Start the thread, unless it has already been started or finished."""
        self.check_process()
        with registry.lock, self._lock:
            if self._thread is not None or self._is_finishing:
                return
            self.reactor = PrivateReactor()
            run = partial(self._run, self.reactor)
            thread = _ReactorThread(target=run, name="gossipchat", daemon=True)
            thread.start()
            self._thread = thread
            self._pid = os.getpid()
            self._is_running = True
            registry.threads.add(self)
            registry.watch_worker_exit()
        if registry.is_draining:
            self.drain()
            self.end_waits()

    def finish(self) -> None:
        """End the thread after the current reactor turn. Call this on the thread."""
        self._is_finishing = True
        if self.reactor is not None:
            self.reactor.wakeUp()

    def note_threads(self) -> None:
        """Record which threads exist, before the member ends those that are its own."""
        self._threads_at_stop += all_threads()

    def wait_if_finished(self) -> None:
        """
        If the member has stopped, wait for the moment that its threads take to end.

        An exiting thread holds one of OpenSSL's locks, which a child that was forked at
        that moment would wait for forever.
        """
        if not self._is_finishing or self.is_inherited or is_member_thread():
            return
        if self.is_submitting:
            # In this signal handler, the caller holds a lock that the thread needs.
            return
        deadline = time.monotonic() + END_TIMEOUT
        self.join(END_TIMEOUT)
        while any(map(_is_exiting, self._threads_at_stop)):
            if time.monotonic() > deadline:
                break
            time.sleep(END_POLL_INTERVAL)
        self._threads_at_stop = []

    @property
    def is_submitting(self) -> bool:
        """Whether the caller is a signal handler that has interrupted ``submit``."""
        return self._submitting.is_active

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child of the process that started the thread."""
        return self._pid is not None and self._pid != os.getpid()

    def check_process(self) -> None:
        """Raise ``ForkedError`` if the thread was started by another process."""
        if self.is_inherited:
            raise ForkedError(
                f"this Cluster was started in process {self._pid}, and cannot be used"
                f" in its forked child {os.getpid()}: call start() after the fork, for"
                " example in gunicorn's post_worker_init hook"
            )

    def submit(self, function: Callable[..., Any], *args: Any) -> LockFreeFuture[Any]:
        """
        Call a function on the member's thread, or directly if it is not running.

        Returns:
            A future for the function's result. If the function returns a Deferred, the
            future has that Deferred's result, and canceling the future cancels it.
        """
        self.check_process()
        future: LockFreeFuture[Any] = LockFreeFuture()
        call = partial(self._call, future, partial(function, *args))
        was_submitting = self._submitting.is_active
        try:
            self._submitting.is_active = True
            self._dispatch(call)
        finally:
            self._submitting.is_active = was_submitting
        return future

    def _dispatch(self, call: Callable[[], None]) -> None:
        with self._lock:
            # A finishing thread waits for this lock, so it could not serve a signal
            # handler that has interrupted another ``submit``.
            is_serving = self._is_running and not self._is_finishing
            if is_serving and current_thread() is not self._thread:
                self._call_on_thread(call)
            else:
                call()

    def _call_on_thread(self, function: Callable[[], object]) -> None:
        if self.reactor is not None:
            self.reactor.callFromThread(function)

    # --- Forks and exits --------------------------------------------------------------

    def pause(self, resume: Event) -> None:
        """Hold the thread between two reactor turns until an event is set."""
        if not self._is_running or current_thread() is self._thread:
            return
        paused = Event()

        def hold() -> None:
            paused.set()
            resume.wait()

        self._call_on_thread(hold)
        paused.wait(PAUSE_TIMEOUT)

    def release_inherited_files(self) -> None:
        """In a forked child, drop its copies of the member's sockets and locks."""
        # The inherited objects still know these numbers, and may close them later.
        # Redirecting them to the null device keeps the numbers from being reused.
        null = os.open(os.devnull, os.O_RDWR)
        sockets = self.reactor.descriptors() if self.reactor is not None else []
        for descriptor in (*sockets, *self._open_files()):
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)

    def join(self, timeout: float) -> None:
        """Wait up to the given number of seconds for the thread to end."""
        if self._thread is not None:
            self._thread.join(timeout)

    # --- On the thread ----------------------------------------------------------------

    def _run(self, reactor: PrivateReactor) -> None:
        reactor.fireSystemEvent("startup")
        # A member needs a worker to close its database, and Python 3.12 cannot start
        # one while the program is exiting. The workers inherit the daemon flag.
        reactor.getThreadPool().adjustPoolsize(minthreads=1)
        while not self._is_finishing:
            with log.failuresHandled("unexpected error in the member's reactor"):
                reactor.run_turn()

        with self._lock:
            self._is_running = False
            reactor.runUntilCurrent()
            # These were waiting for a timer or a DNS lookup.
            for future in list(self._pending):
                future.set_exception(UsageError(STOPPED))
        self.note_threads()
        reactor.close()
        with registry.lock:
            registry.threads.discard(self)

    def _call(self, future: LockFreeFuture[Any], function: Callable[[], Any]) -> None:
        result: Deferred[Any] = maybeDeferred(function)

        def copy_result(value: object) -> None:
            self._pending.discard(future)
            if isinstance(value, Failure):
                error = cast(BaseException, value.value)
                if isinstance(error, GossipChatError):
                    error.__traceback__ = None  # Its frames refer to the future.
                future.set_exception(error)
            else:
                future.set_result(value)

        def forward_cancellation() -> None:
            if future.cancelled():
                self._call_on_thread(result.cancel)

        self._pending.add(future)
        result.addBoth(copy_result)
        future.when_done(forward_cancellation)


def is_member_thread() -> bool:
    """Return whether the caller is running on a member's thread."""
    return isinstance(current_thread(), _ReactorThread)


def check_may_block() -> None:
    """
    Raise ``UsageError`` if the caller is running on a member's thread.

    A member that waited for itself would hang forever. So could two members that waited
    for each other, because a log observer runs on the thread of whichever member logs.
    """
    if is_member_thread():
        raise UsageError(
            "cannot wait for a Cluster on a member's own thread, for example in a log"
            " observer, because that would deadlock: make the call from another thread"
        )


def _is_exiting(thread: Thread) -> bool:
    """Return whether a thread runs none of the program's code, and is about to end."""
    if isinstance(thread, CallbackThread) and thread.is_done and thread.is_alive():
        return True
    # Before Python 3.13, ``join`` returns before a thread's native cleanup.
    is_listed = thread in all_threads()
    return not is_listed and os.path.exists(f"/proc/self/task/{thread.native_id}")


class CallbackThread(Thread):
    """A thread that calls one of the program's functions."""

    is_done = False
    """Whether the thread has been told to end, and has no call to finish first."""


class _ReactorThread(Thread):
    """A thread that runs a member's reactor, and therefore must never block."""


class _Submitting(local):
    """Whether the current thread is inside ``MemberThread.submit``."""

    is_active = False
