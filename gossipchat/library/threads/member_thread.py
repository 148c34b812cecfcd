"""
Run a member on its own thread, with a reactor that nothing else uses.

A program's event loop or request handlers can then block without making the member
miss its probes. The reactor is never installed, and leaves signal handlers alone.

This module also handles forks. A child process inherits the member's sockets but not
its thread. If the child kept those sockets open, a crash of the parent would look like
a pause, and the parent could not be restarted on the same port.
"""

import atexit
import math
import os
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from threading import Event, RLock, Thread, current_thread, local, main_thread
from threading import enumerate as all_threads
from typing import Any, TypeVar, cast
from weakref import WeakSet

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import ForkedError, UsageError
from gossipchat.cluster.member.driver import use_monotonic_clock
from gossipchat.library.public_errors import STOPPED
from gossipchat.library.threads.exit_status import is_multiprocessing_worker
from gossipchat.library.threads.futures import LockFreeFuture

# Unlike epoll, these two keep no state in the kernel that a fork would share. Twisted
# does not support poll on macOS.
if sys.platform == "darwin" or sys.platform == "win32":
    from twisted.internet.selectreactor import SelectReactor as BaseReactor
else:
    from twisted.internet.pollreactor import PollReactor as BaseReactor

log = Logger()

T = TypeVar("T")

EXIT_TIMEOUT = 7.5
"""Maximum seconds beyond its ``grace`` that the program's exit waits for a member."""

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
        leave: Makes the member leave, and then calls ``finish``. It is called on the
            thread if the member is still running when the program exits.
        open_files: Returns the member's descriptors, other than sockets, that a child
            process must not keep.
        grace: The member's argument of that name.
    """

    def __init__(
        self,
        drain: Callable[[], object],
        end_waits: Callable[[], object],
        leave: Callable[[], object],
        open_files: Callable[[], Iterable[int]],
        grace: float,
    ) -> None:
        self.reactor: PrivateReactor | None = None
        """The reactor, or None before ``start``."""
        self.drain = drain
        self.end_waits = end_waits
        self.grace = grace
        self._leave = leave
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
        with _registry.lock, self._lock:
            if self._thread is not None or self._is_finishing:
                return
            self.reactor = PrivateReactor()
            run = partial(self._run, self.reactor)
            thread = _ReactorThread(target=run, name="gossipchat", daemon=True)
            thread.start()
            self._thread = thread
            self._pid = os.getpid()
            self._is_running = True
            _registry.threads.add(self)
            _registry.watch_worker_exit()
        if _registry.is_draining:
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
        if self._submitting.is_active:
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

    def to_deferred(self, future: Future[T]) -> Deferred[T | None]:
        """
        Wrap a future in a Deferred that fires on the member's thread.

        The Deferred fires with None if the future is canceled.
        """
        result: Deferred[T | None] = Deferred()

        def copy_result() -> None:
            if future.cancelled():
                result.callback(None)
            elif (error := future.exception()) is not None:
                result.errback(error)
            else:
                result.callback(future.result())

        future.add_done_callback(lambda _: self._call_on_thread(copy_result))
        return result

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

    def request_leave(self) -> None:
        """Make the member begin to leave the cluster."""
        self.submit(self._leave)

    def join(self, timeout: float) -> None:
        """Wait up to the given number of seconds for the thread to end."""
        if self._thread is not None:
            self._thread.join(timeout)

    # --- On the thread ----------------------------------------------------------------

    def _run(self, reactor: "PrivateReactor") -> None:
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
        with _registry.lock:
            _registry.threads.discard(self)

    def _call(self, future: LockFreeFuture[Any], function: Callable[[], Any]) -> None:
        result: Deferred[Any] = maybeDeferred(function)

        def copy_result(value: object) -> None:
            self._pending.discard(future)
            if isinstance(value, Failure):
                future.set_exception(cast(BaseException, value.value))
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


def drain_all(*, ends_waits: bool) -> None:
    """Make every member of this process drain, including those that start later."""
    _registry.is_draining = True
    for thread in _registry.running():
        thread.drain()
        if ends_waits:
            thread.end_waits()


def longest_grace() -> float:
    """Return the longest ``grace`` among this process's running members."""
    return max((thread.grace for thread in _registry.running()), default=0)


def leave_before_interrupted_exit() -> None:
    """If the program is already exiting, make the members leave, and wait for them."""
    if _registry.is_exiting:
        _registry.leave_all()


def _is_exiting(thread: Thread) -> bool:
    """Return whether a thread runs none of the program's code, and is about to end."""
    if isinstance(thread, CallbackThread) and thread.is_done and thread.is_alive():
        return True
    # Before Python 3.13, ``join`` returns before a thread's native cleanup.
    is_listed = thread in all_threads()
    return not is_listed and os.path.exists(f"/proc/self/task/{thread.native_id}")


class PrivateReactor(BaseReactor):
    """
    A reactor that its owner runs one turn at a time.

    ``reactor.run`` is unsuitable, because it registers the calling thread as the
    process's one reactor thread, which would confuse a program that also uses Twisted.
    """

    def __init__(self) -> None:
        self._known_sockets: WeakSet[Any] = WeakSet()
        self._shared_waker: _SharedWaker | None = None
        super().__init__()  # type: ignore[no-untyped-call, unused-ignore]
        self._shared_waker = _SharedWaker(self.waker)
        use_monotonic_clock(self)

    def run_turn(self) -> None:
        """Run the calls that are due, then wait for I/O or the next timer."""
        self.runUntilCurrent()
        timeout = self.timeout()
        if timeout:
            # Twisted rounds the timeout for poll down to milliseconds, and would spin
            # for the remainder.
            timeout = (math.ceil(timeout * 1000) + 0.5) / 1000
        self.doIteration(timeout)  # type: ignore[no-untyped-call, unused-ignore]

    def close(self) -> None:
        """Release the reactor's descriptors and worker threads."""
        self.fireSystemEvent("shutdown")
        self._known_sockets.clear()
        self._shared_waker = None

    def descriptors(self) -> list[int]:
        """Return the descriptors of all open sockets, including the paused ones."""
        descriptors = [selectable.fileno() for selectable in self._known_sockets]
        return [descriptor for descriptor in descriptors if descriptor >= 0]

    def addReader(self, reader: Any) -> None:  # noqa: N802
        """Start reading from a socket, and remember it for ``descriptors``."""
        self._known_sockets.add(reader)
        super().addReader(reader)  # type: ignore[no-untyped-call, unused-ignore]

    def connectTCP(self, *args: Any, **kwargs: Any) -> Any:  # noqa: N802
        """Open a connection, and remember its socket before it has connected."""
        connector: Any = super().connectTCP(*args, **kwargs)
        if connector.transport is not None:
            self._known_sockets.add(connector.transport)
        return connector

    def wakeUp(self) -> None:  # noqa: N802
        """Wake the reactor, unless it is closed. A DNS lookup can outlive it."""
        waker = self._shared_waker
        if waker is not None:
            waker.wake_up()


class CallbackThread(Thread):
    """A thread that calls one of the program's functions."""

    is_done = False
    """Whether the thread has been told to end, and has no call to finish first."""


class _ReactorThread(Thread):
    """A thread that runs a member's reactor, and therefore must never block."""


class _Submitting(local):
    """Whether the current thread is inside ``MemberThread.submit``."""

    is_active = False


class _SharedWaker:
    """
    Close a reactor's waker once no thread refers to this object.

    A thread must not write to the waker's descriptor after it has been closed and
    reused. A lock would also prevent that, but it would deadlock if a signal handler
    waited for the member while the interrupted code held the lock.
    """

    def __init__(self, waker: Any) -> None:
        self._waker = waker

    def __del__(self) -> None:
        self._waker.connectionLost(None)

    def wake_up(self) -> None:
        self._waker.wakeUp()


class _Registry:
    """This process's running member threads, which its fork and exit hooks act on."""

    def __init__(self) -> None:
        self.lock = RLock()
        self.threads: set[MemberThread] = set()
        self.is_draining = False
        self._fork_done = Event()
        self._exit_watcher: Thread | None = None
        self._is_leaving = False

    @property
    def is_exiting(self) -> bool:
        """Whether the exit has reached the last wait in which members can leave."""
        is_worker = self._exit_watcher is not None
        return self._is_leaving or (is_worker and not main_thread().is_alive())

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

    def running(self) -> list[MemberThread]:
        with self.lock:
            return list(self.threads)

    def leave_all(self) -> None:
        self._is_leaving = True
        threads = self.running()
        for thread in threads:
            thread.request_leave()
        for thread in threads:
            thread.join(thread.grace + EXIT_TIMEOUT)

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


_registry = _Registry()
atexit.register(_registry.leave_all)
if sys.platform != "win32":
    os.register_at_fork(
        before=_registry.before_fork,
        after_in_parent=_registry.after_fork_in_parent,
        after_in_child=_registry.after_fork_in_child,
    )
