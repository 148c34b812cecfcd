"""Run the ``gossipchat`` command in a subprocess without blocking the reactor."""

import json
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.threads import deferToThread
from twisted.python.failure import Failure

from testbed.lab.forking import run_forked
from tests.reactors import reactor
from tests.unit.server.conftest import ServedNode

GOSSIPCHAT = (sys.executable, "-m", "gossipchat.apps.cli")
ENVIRONMENT = {**os.environ, "LANG": "C.UTF-8", "TZ": "UTC", "HOME": "/nonexistent"}


class Command(ProcessProtocol):
    """A running or finished subprocess, with the output that it has produced."""

    transport: Any

    def __init__(self) -> None:
        self.output = b""
        self.errors = b""
        self.status: int | None = None
        self.ended: Deferred[int] = Deferred()
        """Fires with the exit status, or with -1 if the process was killed."""
        self._waiters: list[tuple[Callable[[], bool], Deferred[None]]] = []

    @property
    def lines(self) -> list[str]:
        """The complete lines of standard output so far."""
        return self.output.rpartition(b"\n")[0].decode().splitlines()

    @property
    def rows(self) -> list[dict[str, Any]]:
        """The lines of standard output, parsed as JSON."""
        return [json.loads(line) for line in self.lines]

    @property
    def error_line(self) -> str:
        """Standard error, which must consist of exactly one line."""
        text = self.errors.decode()
        assert text.count("\n") == 1, text
        return text.rstrip("\n")

    def write(self, text: str) -> None:
        """Write to the process's standard input."""
        self.transport.write(text.encode())

    def until(self, condition: Callable[[], bool]) -> "Deferred[None]":
        """Wait for a condition, which is checked whenever there is new output."""
        waiter: Deferred[None] = Deferred()
        self._waiters.append((condition, waiter))
        self._check_waiters()
        return waiter

    def wait_for_lines(self, count: int) -> "Deferred[None]":
        """Wait until the process has printed at least this many lines."""
        return self.until(lambda: len(self.lines) >= count)

    def interrupt(self) -> Deferred[int]:
        """Send SIGINT, as Ctrl-C does, and wait for the exit status."""
        self.transport.signalProcess("INT")
        return self.ended

    def outReceived(self, data: bytes) -> None:
        self.output += data
        self._check_waiters()

    def errReceived(self, data: bytes) -> None:
        self.errors += data
        self._check_waiters()

    def processEnded(self, reason: Failure) -> None:
        self.status = getattr(reason.value, "exitCode", None)
        self._check_waiters()
        unsatisfied = self._waiters
        self._waiters = []
        for _, waiter in unsatisfied:
            waiter.errback(
                AssertionError(f"the process exited: {self.output!r} {self.errors!r}")
            )
        self.ended.callback(-1 if self.status is None else self.status)

    def _check_waiters(self) -> None:
        waiters = self._waiters
        self._waiters = []
        for condition, waiter in waiters:
            if condition():
                waiter.callback(None)
            else:
                self._waiters.append((condition, waiter))


def start(*args: str, program: tuple[str, ...] = GOSSIPCHAT) -> Command:
    """Start ``gossipchat``, or another program, with the given arguments."""
    command = Command()
    argv = [*program, *args]
    reactor.spawnProcess(command, argv[0], argv, ENVIRONMENT)
    return command


async def run(*args: str, stdin: str | None = None) -> Command:
    """Run ``gossipchat`` with the given arguments and wait for it to exit."""
    if sys.platform == "linux":
        return await _run_forked(args, stdin or "")
    command = start(*args)
    if stdin is not None:
        command.write(stdin)
    command.transport.closeStdin()
    await command.ended
    return command


async def _run_forked(args: Sequence[str], stdin: str) -> Command:
    """Skip the imports, which are nine tenths of what a command costs."""
    result = await deferToThread(
        run_forked,
        ["gossipchat", *args],
        stdin=stdin,
        directory=Path.cwd(),
        environment=ENVIRONMENT,
    )
    command = Command()
    command.output = result.stdout.encode()
    command.errors = result.stderr.encode()
    command.status = result.returncode
    return command


def start_on(
    served: ServedNode, *args: str, program: tuple[str, ...] = GOSSIPCHAT
) -> Command:
    """Start a command against the given node."""
    return start(*args, "--data", str(served.data_dir), program=program)


async def run_on(served: ServedNode, *args: str, stdin: str | None = None) -> Command:
    """Run a command against the given node and wait for it to exit."""
    return await run(*args, "--data", str(served.data_dir), stdin=stdin)
