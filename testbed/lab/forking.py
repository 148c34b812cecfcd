"""Start nodes and commands quickly, through the server in ``fork_server``."""

import atexit
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from testbed.lab.fork_server import NO_CHAT
from testbed.lab.output import CommandResult
from testbed.lab.waiting import COMMAND_TIMEOUT

SERVER_SCRIPT = Path(__file__).with_name("fork_server.py")


class ForkedProcess:
    """
    A forked process, which can be controlled like a ``subprocess.Popen``.

    Args:
        argv: The command line, starting with the path of twistd or gossipchat.
        streams: The files for stdin, stdout and stderr.
        directory: The working directory.
        environment: The environment variables.
        namespace: The path of the network namespace to enter, if any.
    """

    def __init__(
        self,
        argv: Sequence[str],
        *,
        streams: Sequence[IO[bytes]],
        directory: Path,
        environment: Mapping[str, str],
        namespace: Path | None = None,
    ) -> None:
        request = {
            "argv": argv,
            "directory": str(directory),
            "environment": environment,
            "namespace": namespace and str(namespace),
        }
        read_end, write_end = os.pipe()
        descriptors = [*(stream.fileno() for stream in streams), write_end]
        server = _server(has_chat=NO_CHAT not in argv)
        socket.send_fds(server, [json.dumps(request).encode()], descriptors)
        os.close(write_end)
        self._reports = open(read_end, "rb", buffering=0)  # noqa: SIM115
        self._lock = threading.Lock()
        self.returncode: int | None = None
        first_report = self._reports.readline()
        assert first_report, "the fork server has exited; see its standard error"
        self.pid = int(first_report)

    def poll(self, timeout: float = 0) -> int | None:
        """Return the exit status, or None if the process does not exit in time."""
        with self._lock:
            if self.returncode is None and self._has_report(timeout):
                self._read_exit_status()
        return self.returncode

    def wait(self) -> int:
        """Wait for the process to exit, and return its exit status."""
        with self._lock:
            if self.returncode is None:
                return self._read_exit_status()
            return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _has_report(self, timeout: float) -> bool:
        poller = select.poll()
        poller.register(self._reports, select.POLLIN)
        return bool(poller.poll(timeout * 1000))

    def _read_exit_status(self) -> int:
        with self._reports:
            self.returncode = int(self._reports.readline())
        return self.returncode


def run_forked(
    argv: Sequence[str], *, stdin: str, directory: Path, environment: Mapping[str, str]
) -> CommandResult:
    """Run a forked command to completion, with files as its standard streams."""
    with TemporaryFile() as source, TemporaryFile() as out, TemporaryFile() as errors:
        source.write(stdin.encode())
        source.seek(0)
        process = ForkedProcess(
            argv,
            streams=(source, out, errors),
            directory=directory,
            environment=environment,
        )
        status = process.poll(COMMAND_TIMEOUT)
        if status is None:
            process.kill()
            process.wait()
            raise subprocess.TimeoutExpired(argv, COMMAND_TIMEOUT)
        out.seek(0)
        errors.seek(0)
        return CommandResult(status, out.read().decode(), errors.read().decode())


@cache
def _server(*, has_chat: bool) -> socket.socket:
    """Start a fork server for this process, and return the socket for its requests."""
    options = [] if has_chat else [NO_CHAT]
    requests, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with server_end:
        server = subprocess.Popen(
            [sys.executable, "-P", SERVER_SCRIPT, *options],
            stdin=server_end.fileno(),
            stdout=subprocess.DEVNULL,
            env={"LANG": "C.UTF-8"},
            start_new_session=True,
        )
    # Exit handlers run in reverse order, and closing the socket ends the server.
    atexit.register(server.wait)
    atexit.register(requests.close)
    return requests
