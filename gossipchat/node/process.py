"""
The process around a node: how a failed start is told, how signals end it, its clock.

twistd forks between making and starting a service, logs what goes wrong, and
ends with 143 on SIGTERM. What people and scripts are promised is simpler: one
sentence and exit status 1 when a start fails (as a daemon too), one line when
the node is up, a graceful end with status 0 on the first signal, and an end at
once on the second.
"""

from __future__ import annotations

import atexit
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

from twisted.internet.interfaces import IReactorCore, IReactorTime
from twisted.internet.task import LoopingCall

ENDS_UNUSED = "GOSSIPCHAT_ENDS_UNUSED"
"""In the environment: after so many seconds without a user this node ends. A terminal
that starts a node says so, and waits for what becomes of the start."""

LOOK_EVERY = 1.0

ENDING_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""SIGHUP: the terminal is gone that the node was started in, where there was one."""


def has_terminal() -> bool:
    """Whether this process belongs to a terminal: somebody started it by hand."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


class Launch:
    """
    Tells whoever started twistd how the start went.

    Make it before twistd forks. Without a fork (``-n``) a failure is printed by
    ``failed`` itself; with one, the waiting parent prints it and exits with 1.
    """

    def __init__(self) -> None:
        self.is_watched = has_terminal() or ENDS_UNUSED in os.environ
        """Somebody waits for what becomes of the start."""
        self._maker = os.getpid()
        self._may_fork = True
        self._pipe: tuple[int, int] | None = None
        os.register_at_fork(
            before=self._before_fork, after_in_parent=self._wait_in_parent
        )

    def started(self) -> None:
        """The service starts: who forks from now on is not twistd."""
        self._may_fork = False

    def failed(self, why: str) -> SystemExit:
        """The start failed; *why* is the last line that its starter reads. Raise it."""
        sys.stdout.flush()
        if self._in_daemon:
            self._report(_bytes(why))
        else:
            os.write(2, _bytes(why) + b"\n")
        return SystemExit(1)

    def succeeded(self) -> None:
        """The node is up; a waiting parent may go."""
        if self._in_daemon:
            self._report(b"")

    @property
    def _in_daemon(self) -> bool:
        return os.getpid() != self._maker and self._pipe is not None

    def _report(self, text: bytes) -> None:
        if self._pipe is not None:
            os.write(self._pipe[1], b"%d " % bool(text) + text)
            os.close(self._pipe[1])
            self._pipe = None

    def _before_fork(self) -> None:
        if self._may_fork and os.getpid() == self._maker:
            self._pipe = os.pipe()

    def _wait_in_parent(self) -> None:
        """In the process that twistd was started as: wait for the daemon's word."""
        if os.getpid() != self._maker or self._pipe is None:
            return
        reading, writing = self._pipe
        os.close(writing)
        report = b""
        while piece := os.read(reading, 4096):
            report += piece
        os.close(reading)
        self._pipe = None
        if report == b"0 ":
            return
        os.write(2, (report[2:] or b"the node ended while it started") + b"\n")
        os._exit(1)


def say_up(line: str) -> None:
    """Print *line* bare on file descriptor 1, past twistd's log."""
    sys.stdout.flush()
    with suppress(OSError):  # a closed pipe must not stop a node
        os.write(1, _bytes(line) + b"\n")


def notify_systemd(*lines: str) -> None:
    """Tell systemd *lines* (sd_notify(3)), if it has started this process."""
    if not (where := os.environ.get("NOTIFY_SOCKET")):
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.sendto(_bytes("\n".join(lines)), socket.MSG_DONTWAIT, address)


def feed_watchdog(reactor: IReactorTime) -> None:
    """Keep telling systemd that *reactor* runs, if the unit has a ``WatchdogSec``."""
    limit, own = os.environ.get("WATCHDOG_USEC", ""), str(os.getpid())
    if limit.isdecimal() and int(limit) and os.environ.get("WATCHDOG_PID", own) == own:
        feeding = LoopingCall(notify_systemd, "WATCHDOG=1")
        feeding.clock = reactor
        feeding.start(int(limit) / 1e6 / 3)


def end_badly(why: str) -> None:
    """End the process at once with status 1; *why* is the last line that it prints."""
    sys.stdout.flush()
    with suppress(OSError):
        os.write(2, _bytes(why) + b"\n")
    os._exit(1)


def end_on_signals(
    reactor: IReactorCore,
    leave: Callable[[], None],
    reread: Callable[[], None] | None = None,
) -> None:
    """
    Call *leave* on the first SIGTERM, SIGINT or SIGHUP, end at once on the second.

    With *reread* that is called on SIGHUP, each time. Without, a SIGHUP that is
    ignored, as under ``nohup``, stays so. Call it while the reactor runs: Twisted
    installs its own when it starts.
    """
    signals = 0

    def on_signal(number: int, frame: FrameType | None) -> None:
        nonlocal signals
        signals += 1
        if signals > 1:
            os._exit(128 + number)
        reactor.callFromThread(leave)  # type: ignore[attr-defined]

    def on_hangup(number: int, frame: FrameType | None) -> None:
        reactor.callFromThread(reread)  # type: ignore[attr-defined]

    for number in ENDING_SIGNALS:
        if number == signal.SIGHUP and reread is not None:
            signal.signal(number, on_hangup)
        elif number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, on_signal)


def start_again() -> None:
    """
    When this process ends, begin it anew as it was started: what it printed into and
    who watches it stay the same.
    """

    def begin() -> None:
        sys.stdout.flush()
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606

    atexit.register(begin)


def end_unused(
    reactor: IReactorTime, is_used: Callable[[], bool], leave: Callable[[], None]
) -> None:
    """
    Call *leave* when nobody has used the node for as many seconds as ``ENDS_UNUSED``
    says; if it says nothing, never.
    """
    seconds = os.environ.get(ENDS_UNUSED, "")
    if not (seconds.isascii() and seconds.isdigit()):
        return
    used = reactor.seconds()

    def look() -> None:
        nonlocal used
        if is_used():
            used = reactor.seconds()
        elif reactor.seconds() - used >= int(seconds):
            looking.stop()
            leave()

    looking = LoopingCall(look)
    looking.clock = reactor
    looking.start(LOOK_EVERY, now=False)


def _bytes(text: str) -> bytes:
    """*text* with the paths in it as they are, even those that are no UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def steady_clock() -> Callable[[], float]:
    """
    Seconds on a clock that nobody can set, with no zero point.

    Where there is such a one it counts what a suspended machine slept, too, so that a
    laptop that wakes knows that it has stalled.
    """
    boot = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic if boot is None else partial(time.clock_gettime, boot)


def use_clock(reactor: Any, clock: Callable[[], float]) -> None:
    """
    Let *reactor* time its calls by *clock*, those that wait already included.

    Twisted goes by the machine's clock of the day. Set back by an hour, by a time
    server or by hand, every call would wait for an hour, and a node would neither probe
    nor gossip meanwhile; set ahead, all would be due at once.
    """
    ahead = clock() - reactor.seconds()
    reactor.seconds = clock
    for call in reactor.getDelayedCalls():
        call.time += ahead
        call.seconds = clock
