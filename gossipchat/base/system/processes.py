"""Start, restart, limit and signal processes on every system."""

import os
import shlex
import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from gossipchat.base.system.platforms import IS_WINDOWS

if sys.platform == "win32":
    TERMINATION_SIGNALS = (signal.SIGTERM, signal.SIGBREAK)
    """The signals other than SIGINT that ask a command to end."""
    TIMEOUT_STATUS = 124
    """The exit status of a process that has exceeded the time in ``limit_process``."""
    DETACHED: dict[str, Any] = {"creationflags": 0x08000000 | 0x00000200}
    """The arguments for ``Popen`` that let a child outlive our terminal. The flags are
    CREATE_NO_WINDOW and CREATE_NEW_PROCESS_GROUP."""
else:
    TERMINATION_SIGNALS = (signal.SIGTERM, signal.SIGHUP)
    TIMEOUT_STATUS = -signal.SIGALRM
    DETACHED: dict[str, Any] = {"start_new_session": True}


def shell_command(arguments: Sequence[str]) -> str:
    """Join and quote arguments, so that a user can paste them into their shell."""
    if IS_WINDOWS:
        import subprocess

        return subprocess.list2cmdline(arguments)
    return shlex.join(arguments)


def set_signals_blocked(numbers: Iterable[int], *, is_blocked: bool) -> None:
    """Block or unblock signals in this thread. Windows cannot, so nothing happens."""
    if sys.platform != "win32":
        how = signal.SIG_BLOCK if is_blocked else signal.SIG_UNBLOCK
        signal.pthread_sigmask(how, numbers)


def restart_process() -> NoReturn:
    """
    Run this program again with the same arguments, under the same process ID.

    On Windows, ``exec`` starts an unrelated process, so a shell or a supervisor would
    think that the program had ended. This process instead stays as the parent of the
    new one, and passes on its exit status.
    """
    command = [sys.executable, *sys.orig_argv[1:]]
    if sys.platform == "win32":
        import subprocess

        from gossipchat.base.system import win32

        # Like exec, release every file. The C runtime allows 8,192 descriptors.
        os.closerange(3, 8192)
        with suppress(OSError):
            win32.kill_children_on_exit()
        os._exit(subprocess.call(command, stdin=0, stdout=1, stderr=2))  # noqa: S603
    os.execv(sys.executable, command)  # noqa: S606


@contextmanager
def limit_process(*, seconds: int, memory_bytes: int) -> Iterator[None]:
    """
    Limit this process's memory permanently, and set a timeout for the ``with`` block.

    When the time is up, the process exits with ``TIMEOUT_STATUS``. macOS does not
    support the memory limit.
    """
    if sys.platform == "win32":
        import threading

        from gossipchat.base.system import win32

        with suppress(OSError):
            win32.limit_memory(memory_bytes)
        timer = threading.Timer(seconds, os._exit, [TIMEOUT_STATUS])
        timer.daemon = True
        timer.start()
        yield
        timer.cancel()
    else:
        import resource

        os.nice(10)
        signal.alarm(seconds)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        with suppress(ValueError, OSError):  # An existing limit may be lower.
            resource.setrlimit(resource.RLIMIT_AS, (memory_bytes, memory_bytes))
        yield
        signal.alarm(0)
