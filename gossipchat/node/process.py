"""
The process that a standalone node runs in: startup reports, signals and exit statuses.

Left to itself, twistd would report a startup error as a traceback in the log, and die
from the signal on SIGTERM. A node makes simpler promises to users and scripts:

- If it cannot start, it prints one line and exits with status 1, even as a daemon.
- Once it is ready, it prints one line that begins with ``gossipchat up:``. A daemon
  also prints its startup warnings, since the user does not see its log.
- On the first signal it leaves the cluster and exits with status 0. On the second
  signal it exits immediately.
"""

import atexit
import gc
import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from twisted.logger import Logger

log = Logger()

STDOUT_FD = 1
STDERR_FD = 2

IDLE_TIMEOUT_VARIABLE = "GOSSIPCHAT_IDLE_TIMEOUT"
"""Environment variable that makes a node exit after this many seconds without a user.
``gossipchat chat`` sets it for a node that it starts."""

CRASH_MESSAGE = (
    "the node is shutting down because of a bug in gossipchat; all acknowledged"
    " messages are safe on disk"
)


class ProcessControl:
    """
    The operations of a node that affect its whole process.

    They are separate from ``NodeService`` so that the service can run inside a test.
    Create this object before twistd forks.

    Attributes:
        is_attended: Whether a user or a client is waiting for the node to start.
        idle_timeout: Seconds without a user after which the node should exit, or None.
    """

    def __init__(self, reactor: Any) -> None:
        idle_timeout = os.environ.get(IDLE_TIMEOUT_VARIABLE)
        self.is_attended = _has_terminal() or idle_timeout is not None
        self.idle_timeout: int | None = None
        if idle_timeout is not None and idle_timeout.isdecimal():
            self.idle_timeout = int(idle_timeout)
        self._reactor = reactor
        self._reporter = StartupReporter()
        self._up_line = ""

    @property
    def is_daemon(self) -> bool:
        """Whether twistd has daemonized, leaving its parent to wait for a report."""
        return self._reporter.has_forked

    def startup_failed(self, error: str) -> SystemExit:
        """Show an error to the user, and return the exception that ends the process."""
        return self._reporter.failed(error)

    def handle_signals(
        self, stop: Callable[[], None], reload: Callable[[], object]
    ) -> None:
        """Install the signal handlers. The reactor must already be running."""
        # For a process with a terminal, SIGHUP means that the terminal was closed.
        on_hangup = None if _has_terminal() else reload
        install_signal_handlers(self._reactor, stop, on_hangup)

    def ready(self, node_description: str, endpoints: str) -> None:
        """
        Tell the user and systemd that the node has started.

        Args:
            node_description: The node's name and address.
            endpoints: The addresses of the frontends.
        """
        self._up_line = f"gossipchat up: {node_description} {endpoints}"
        write_line(STDOUT_FD, self._up_line)
        if not self.is_daemon:
            self._reporter.succeeded()
        notify_systemd(f"READY=1\nSTATUS={endpoints}")
        watchdog_timeout = _watchdog_timeout()
        if watchdog_timeout:
            self._ping_watchdog(interval=watchdog_timeout / 3)
        # Most objects created during startup live until exit. Scanning them would add
        # about 40 ms to every full garbage collection.
        gc.freeze()

    def release_parent(self, warnings: Sequence[str]) -> None:
        """
        Make a daemon's parent print the startup message and any warnings, and exit.

        The user does not see a daemon's log, so this is the only chance to warn them.
        The call has no effect in the foreground, or if it is repeated.
        """
        self._reporter.succeeded(
            stdout=[self._up_line],
            stderr=[f"gossipchat: warning: {warning}" for warning in warnings],
        )

    def exit(self) -> None:
        """Stop the reactor, which first stops the service."""
        self._reactor.callLater(0, self._reactor.stop)

    def restart_on_exit(self) -> None:
        """Re-execute the process when it exits, keeping its PID for supervisors."""
        atexit.register(os.execv, sys.executable, [sys.executable, *sys.orig_argv[1:]])

    def fail_on_exit(self) -> None:
        """Report a crash, and make the process's exit status 1."""
        log.critical(CRASH_MESSAGE)
        self._reactor.addSystemEventTrigger(
            "after", "shutdown", _exit_with_error, CRASH_MESSAGE
        )

    def _ping_watchdog(self, interval: float) -> None:
        notify_systemd("WATCHDOG=1")
        self._reactor.callLater(interval, self._ping_watchdog, interval)


class StartupReporter:
    """
    Report the result of startup to the user, even if twistd has daemonized.

    twistd has a status pipe of its own, but it truncates errors to 100 bytes and prints
    them as a Python repr. This class opens a second pipe when twistd forks. The parent
    waits for the daemon's report and prints it. On failure it exits with status 1.
    """

    def __init__(self) -> None:
        self._parent_pid: int | None = os.getpid()
        self._pipe: tuple[int, int] | None = None
        os.register_at_fork(
            before=self._open_pipe, after_in_parent=self._wait_for_daemon
        )

    @property
    def has_forked(self) -> bool:
        """Whether a parent process is waiting for the report."""
        return self._pipe is not None

    def succeeded(self, stdout: Sequence[str] = (), stderr: Sequence[str] = ()) -> None:
        """Report that the node has started, with lines for the parent to print."""
        self._send_report(ok=True, stdout=stdout, stderr=stderr)

    def failed(self, error: str) -> SystemExit:
        """Report an error, and return the exception that ends the process."""
        if not self.has_forked:
            write_line(STDERR_FD, error)
        self._send_report(ok=False, stdout=[], stderr=[error])
        return SystemExit(1)

    def _send_report(
        self, *, ok: bool, stdout: Sequence[str], stderr: Sequence[str]
    ) -> None:
        self._parent_pid = None  # Any later fork is not twistd daemonizing.
        if self._pipe is not None:
            _, write_fd = self._pipe
            self._pipe = None
            report = {"ok": ok, "stdout": stdout, "stderr": stderr}
            write_line(write_fd, json.dumps(report))
            os.close(write_fd)

    def _open_pipe(self) -> None:
        if os.getpid() == self._parent_pid:
            self._pipe = os.pipe()

    def _wait_for_daemon(self) -> None:
        if os.getpid() != self._parent_pid or self._pipe is None:
            return
        read_fd, write_fd = self._pipe
        os.close(write_fd)
        with open(read_fd, "rb") as pipe:
            encoded = pipe.read()
        if not encoded:
            _exit_with_error("the node exited during startup")
        report = json.loads(encoded)
        for line in report["stdout"]:
            write_line(STDOUT_FD, line)
        for line in report["stderr"]:
            write_line(STDERR_FD, line)
        if not report["ok"]:
            os._exit(1)


def install_signal_handlers(
    reactor: Any, stop: Callable[[], None], reload: Callable[[], object] | None = None
) -> None:
    """
    Stop gracefully on the first SIGTERM or SIGINT, and exit immediately on the second.

    Call this while the reactor is running, because the reactor installs its own
    handlers when it starts.

    Args:
        reactor: The reactor in whose thread the callbacks run.
        stop: Begins a graceful shutdown.
        reload: Called on every SIGHUP. If this is None, SIGHUP acts like SIGTERM unless
            it is being ignored, as it is under ``nohup``.
    """
    is_stopping = False

    def handle_stop_signal(number: int, frame: object) -> None:
        nonlocal is_stopping
        if is_stopping:
            os._exit(128 + number)
        is_stopping = True
        reactor.callFromThread(stop)

    signal.signal(signal.SIGTERM, handle_stop_signal)
    signal.signal(signal.SIGINT, handle_stop_signal)
    if reload is not None:
        signal.signal(signal.SIGHUP, lambda *_: reactor.callFromThread(reload))
    elif signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, handle_stop_signal)


def notify_systemd(state: str) -> None:
    """Send an sd_notify(3) message, if this process was started by systemd."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):  # This denotes the abstract socket namespace.
        address = "\0" + address[1:]
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(state.encode(errors="replace"), socket.MSG_DONTWAIT, address)


def write_line(fd: int, line: str) -> None:
    """
    Write a line directly to a file descriptor.

    This bypasses twistd's redirection of ``sys.stdout`` to the log, and preserves paths
    that are not valid UTF-8.
    """
    sys.stdout.flush()
    with suppress(OSError):  # A closed pipe must not stop the node.
        os.write(fd, line.encode(errors="surrogateescape") + b"\n")


def _watchdog_timeout() -> float | None:
    """Return systemd's watchdog timeout in seconds, if it applies to this process."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    pid = str(os.getpid())
    if microseconds.isdecimal() and os.environ.get("WATCHDOG_PID", pid) == pid:
        return int(microseconds) / 1e6
    return None


def _exit_with_error(error: str) -> None:
    write_line(STDERR_FD, error)
    os._exit(1)


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
