"""
The process that a standalone node runs in: startup reports, signals and exit statuses.

Left to itself, twistd would report a startup error as a traceback in the log, and die
from the signal on SIGTERM. A node makes simpler promises to users and scripts:

- If it cannot start, it prints one line and exits with status 1, even as a daemon.
- Once it is ready, it prints one line that begins with ``gossipchat up:``. A daemon
  also prints its startup warnings, since the user does not see its log. If the output
  is a terminal, the next commands and a sign-in link for the web UI follow. A new
  server prints its code.
- On the first signal it leaves the cluster and exits with status 0. On the second
  signal it exits immediately. See ``gossipchat.base.system.signals``.
"""

import atexit
import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from twisted.logger import Logger

from gossipchat.api.launch import AWAIT_TEAM_VARIABLE, IDLE_TIMEOUT_VARIABLE
from gossipchat.base.system.garbage_collection import end_node_startup
from gossipchat.base.system.processes import restart_process
from gossipchat.base.system.signals import (
    STOP_SIGNALS,
    block_harmless_signals,
    catch_signals,
)
from gossipchat.base.system.streams import has_terminal
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.server.daemon.pid_file import lock_pid_file

log = Logger()

STDOUT_FD = 1
STDERR_FD = 2

Line = tuple[int, str]
"""A file descriptor, and the text to print there."""

CRASH_MESSAGE = (
    "the node is shutting down because of a bug in gossipchat; all acknowledged"
    " messages are safe on disk"
)


class ProcessControl:
    """
    The operations of a node that affect its whole process.

    They are separate from ``MemberService`` so that the service can run inside a test.
    Create this object before twistd forks.

    Args:
        reactor: The reactor that the node runs on.
        pid_path: The PID file that twistd will write, if any.

    Attributes:
        is_attended: Whether a user or a client is waiting for the node to start.
        prints_to_terminal: Whether the startup message goes to a terminal. Anything
            else may be a log, which must not receive secrets.
        idle_timeout: Seconds without a user after which the node should exit, or None.
        awaits_team: Whether the node stays off the network until it has a team or a
            cluster key.
    """

    def __init__(self, reactor: INodeReactor, pid_path: Path | None = None) -> None:
        idle_timeout = os.environ.get(IDLE_TIMEOUT_VARIABLE)
        self.is_attended = has_terminal() or idle_timeout is not None
        self.prints_to_terminal = os.isatty(STDOUT_FD)
        self.idle_timeout: int | None = None
        if idle_timeout is not None and idle_timeout.isdecimal():
            self.idle_timeout = int(idle_timeout)
        self.awaits_team = AWAIT_TEAM_VARIABLE in os.environ
        self._reactor = reactor
        self._signals = catch_signals()
        self._pid_path = pid_path
        self._owns_pid_file = False
        self._reporter = StartupReporter()
        self._daemon_lines: list[Line] = []

    @property
    def is_daemon(self) -> bool:
        """Whether twistd has daemonized, leaving its parent to wait for a report."""
        return self._reporter.has_forked

    @property
    def is_stop_requested(self) -> bool:
        """Whether a signal has requested a stop, possibly during startup."""
        return self._signals.is_stop_requested

    def take_over(self) -> None:
        """Install signal handlers and lock the PID file, after twistd has forked."""
        self._signals.install()
        if self._pid_path is not None:
            lock_pid_file(self._pid_path)
            self._owns_pid_file = True

    def startup_failed(self, error: str) -> SystemExit:
        """Show an error to the user, and return the exception that ends the process."""
        self._remove_pid_file()
        return self._reporter.failed(error)

    def startup_canceled(self) -> SystemExit:
        """Return the exception that ends a process that was stopped while starting."""
        self._remove_pid_file()
        return SystemExit(0)

    def handle_signals(
        self, stop: Callable[[], None], reload: Callable[[], object]
    ) -> None:
        """
        Call ``stop`` or ``reload`` when a signal arrives.

        Signals that were received during startup are handled too. The reactor must be
        running.
        """
        in_reactor = self._reactor.callFromThread
        self._signals.deliver_to(partial(in_reactor, stop), partial(in_reactor, reload))

    def ready(self, node_description: str, endpoints: str) -> None:
        """
        Tell the user and systemd that the node has started.

        Args:
            node_description: The node's name and address.
            endpoints: The addresses of the frontends.
        """
        up_line = f"gossipchat up: {node_description} {endpoints}"
        write_line(STDOUT_FD, up_line)
        if self.is_daemon:
            self._daemon_lines.append((STDOUT_FD, up_line))
        else:
            self._reporter.succeeded()
        notify_systemd(f"READY=1\nSTATUS={endpoints}")
        watchdog_timeout = _watchdog_timeout()
        if watchdog_timeout:
            self._ping_watchdog(interval=watchdog_timeout / 3)
        end_node_startup()

    def show_on_terminal(self, line: str) -> None:
        """Show a line that contains a secret, unless it could end up in a log."""
        if self.prints_to_terminal:
            self.show(line)

    def show(self, line: str) -> None:
        """Show a line after the startup message, wherever that goes."""
        if self.is_daemon:
            self._daemon_lines.append((STDOUT_FD, line))
        else:
            write_line(STDOUT_FD, line)

    def show_failed_join(self, problems: Sequence[str]) -> None:
        """Show why the node has not joined, ahead of whatever is not yet printed."""
        lines = _warning_lines(problems)
        if self.is_daemon:
            self._daemon_lines = lines + self._daemon_lines
        else:
            for fd, line in lines:
                write_line(fd, line)

    def release_parent(self, warnings: Sequence[str]) -> None:
        """
        Make a daemon's parent print the startup message and any warnings, and exit.

        The user does not see a daemon's log, so this is the only chance to warn them.
        The call has no effect in the foreground, or if it is repeated.
        """
        self._reporter.succeeded(self._daemon_lines + _warning_lines(warnings))

    def exit(self) -> None:
        """Stop the reactor, which first stops the service."""
        self._reactor.callLater(0, self._reactor.stop)

    def keep_lock_until_exit(self, descriptor: int) -> None:
        """Hold a file's lock until this process exits or is re-executed."""
        os.dup(descriptor)

    def restart_on_exit(self, *, awaits_team: bool = False) -> None:
        """Re-execute the process when it exits, keeping its PID for supervisors."""
        if awaits_team:
            os.environ[AWAIT_TEAM_VARIABLE] = "1"
        atexit.register(self._restart_unless_stopped)

    def fail_on_exit(self) -> None:
        """Report a crash, and make the process's exit status 1."""
        log.critical(CRASH_MESSAGE)
        self._reactor.addSystemEventTrigger(
            "after", "shutdown", _exit_with_error, CRASH_MESSAGE
        )

    def _restart_unless_stopped(self) -> None:
        block_harmless_signals()
        if not self.is_stop_requested:
            restart_process()

    def _remove_pid_file(self) -> None:
        # twistd does not remove the file if startup ends with ``SystemExit``.
        if self._pid_path is not None and self._owns_pid_file:
            with suppress(OSError):
                self._pid_path.unlink()

    def _ping_watchdog(self, interval: float) -> None:
        notify_systemd("WATCHDOG=1")
        self._reactor.callLater(interval, self._ping_watchdog, interval)


class StartupReporter:
    """
    Report the result of startup to the user, even if twistd has daemonized.

    twistd has a status pipe of its own, but it truncates errors to 100 bytes and prints
    them as a Python repr. This class opens a second pipe when twistd forks. The parent
    waits for the daemon's report and prints it. On failure it waits for the daemon to
    exit, so that the data directory and the ports are free, and exits with status 1.
    """

    def __init__(self) -> None:
        self._parent_pid: int | None = os.getpid()
        self._pipe: tuple[int, int] | None = None
        if sys.platform != "win32":
            os.register_at_fork(
                before=self._open_pipe, after_in_parent=self._wait_for_daemon
            )

    @property
    def has_forked(self) -> bool:
        """Whether twistd has forked, and its parent awaits the startup report."""
        return self._pipe is not None

    def succeeded(self, lines: Sequence[Line] = ()) -> None:
        """Report that the node has started, with lines for the parent to print."""
        self._send_report(ok=True, lines=lines)

    def failed(self, error: str) -> SystemExit:
        """Report an error, and return the exception that ends the process."""
        if not self.has_forked:
            write_line(STDERR_FD, error)
        self._send_report(ok=False, lines=[(STDERR_FD, error)])
        return SystemExit(1)

    def _send_report(self, *, ok: bool, lines: Sequence[Line]) -> None:
        self._parent_pid = None  # Any later fork is not twistd daemonizing.
        if self._pipe is not None:
            _, write_fd = self._pipe
            self._pipe = None
            report = {"ok": ok, "lines": lines}
            write_line(write_fd, json.dumps(report))
            # After a failure, the end of this process closes the pipe.
            if ok:
                os.close(write_fd)

    def _open_pipe(self) -> None:
        if os.getpid() == self._parent_pid:
            self._pipe = os.pipe()

    def _wait_for_daemon(self) -> None:
        if os.getpid() != self._parent_pid or self._pipe is None:
            return
        # The parent is not the node, so nothing would act on a request to stop.
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        read_fd, write_fd = self._pipe
        os.close(write_fd)
        with open(read_fd, "rb") as pipe:
            encoded = pipe.read()
        if not encoded:
            _exit_with_error("the node exited during startup")
        report = json.loads(encoded)
        for fd, line in report["lines"]:
            write_line(fd, line)
        if not report["ok"]:
            os._exit(1)


def notify_systemd(state: str) -> None:
    """Send an sd_notify(3) message, if this process was started by systemd."""
    address = os.environ.get("NOTIFY_SOCKET")
    if sys.platform == "win32" or not address:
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
    with suppress(OSError):  # A closed pipe must not stop the node.
        sys.stdout.flush()
    # Unlike ``os.write``, a file object converts UTF-8 for a Windows console.
    with suppress(OSError), open(fd, "wb", closefd=False) as file:
        file.write(line.encode(errors="surrogateescape") + b"\n")


def _warning_lines(warnings: Sequence[str]) -> list[Line]:
    return [(STDERR_FD, f"gossipchat: warning: {warning}") for warning in warnings]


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
