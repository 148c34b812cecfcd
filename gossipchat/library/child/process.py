"""Start the member's process, notice if it freezes, and find out why it has ended."""

import logging
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import IO, cast

from gossipchat.base.errors import GossipChatError, UsageError
from gossipchat.library.threads.python_logging import LOGGER_NAME

IGNORED_SIGNALS = ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
"""A terminal or a service manager sends these to every process of the program. Only the
program decides when its member leaves."""

EXIT_WAIT = 2.0
"""Seconds that the child gets to exit after its socket has closed."""

_SCRIPT = """
import sys
sys.path[:] = [{root!a}]
import gossipchat
sys.path[:] = {path!a}
import contextlib, os, threading, time
def send_heartbeats():
    with contextlib.suppress(OSError):
        while os.write(1, b"."):
            time.sleep(0.5)
threading.Thread(target=send_heartbeats, daemon=True).start()
from {package}.entry_point import main
main()
"""
"""What the child reads from its standard input. ``PYTHONPATH`` would not do: its size
and characters are limited, and it would run any ``sitecustomize`` on the path.

The heartbeats have their own thread, which starts before the imports, so that a child
that waits for a slow disk does not count as frozen."""


def check_can_start_child() -> None:
    """Raise ``UsageError`` unless this program can start a Python interpreter."""
    interpreter = Path(sys.executable or "").name
    if os.name != "posix":
        problem = "is not available on Windows"
    elif getattr(sys, "frozen", False):
        problem = "needs a Python interpreter, which a frozen executable does not have"
    elif not interpreter.lower().startswith(("python", "pypy", "platform-python")):
        # A server that embeds Python, such as uWSGI, would start itself again.
        problem = f"needs a Python interpreter, but sys.executable is {interpreter!r}"
    else:
        return
    raise UsageError(f"process=True {problem}")


def start_child(stream: int, direct: int) -> "subprocess.Popen[bytes]":
    """Start the child with its ends of the sockets. It runs none of the program."""
    if sys.platform == "win32":
        raise NotImplementedError  # ``check_can_start_child`` has refused.
    is_verbose = logging.getLogger(LOGGER_NAME).isEnabledFor(logging.DEBUG)
    arguments = [str(stream), str(direct), "debug" if is_verbose else "info"]
    root = str(Path(__file__).parents[3])
    script = _SCRIPT.format(root=root, path=_import_path(root), package=__package__)
    # The child inherits the mask, which protects it until it ignores the signals.
    signals = [signal.Signals[name] for name in IGNORED_SIGNALS]
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    try:
        child = subprocess.Popen(  # noqa: S603
            # The package's name tells the readers of a process list what this is.
            [sys.executable, *_interpreter_options(), "-", __package__, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=(stream, direct),
        )
    except OSError as exc:
        raise GossipChatError(f"cannot start the member's process: {exc}") from None
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
    os.set_blocking(heartbeat_pipe(child).fileno(), False)
    # If the child has ended already, its socket says so.
    with suppress(OSError), cast(IO[bytes], child.stdin) as stdin:
        stdin.write(script.encode())
    return child


def heartbeat_pipe(child: "subprocess.Popen[bytes]") -> IO[bytes]:
    """Return the pipe to which a child keeps writing. Reading it never blocks."""
    return cast(IO[bytes], child.stdout)


def _interpreter_options() -> list[str]:
    """Return the options with which the child starts no differently than this one."""
    options = {
        "-E": sys.flags.ignore_environment,
        "-s": sys.flags.no_user_site,
        "-S": sys.flags.no_site,
        "-B": sys.dont_write_bytecode,
    }
    return [option for option, is_set in options.items() if is_set]


def _import_path(root: str) -> list[str]:
    """
    Return a path on which the child finds the modules that the program has imported.

    Since then, the program may have added a directory whose files have the names of
    standard modules, or changed the directory to which relative entries refer.
    """

    def is_standard(entry: str) -> bool:
        is_for_extensions = os.path.basename(entry) == "lib-dynload"
        return is_for_extensions or entry == os.path.dirname(subprocess.__file__)

    entries = [str.__str__(each) for each in sys.path if isinstance(each, str)]
    absolute = list(filter(os.path.isabs, entries))
    relative = [each for each in entries if not os.path.isabs(each)]
    return [
        *dict.fromkeys([*filter(is_standard, absolute), *absolute, root, *relative])
    ]


def reap_child(child: "subprocess.Popen[bytes]") -> str:
    """Wait for a child whose socket has closed, and say how it ended."""
    try:
        status = child.wait(EXIT_WAIT)
    except subprocess.TimeoutExpired:
        child.kill()
        status = -9
        # A process that is stuck in the kernel, or held by a debugger, outlasts this.
        with suppress(subprocess.TimeoutExpired):
            child.wait(EXIT_WAIT)
    heartbeat_pipe(child).close()
    if status < 0:
        ending = f"was killed by signal {-status}"
    elif status > 0:
        ending = f"exited with status {status}"
    else:
        ending = "has ended"  # The program may have collected the status itself.
    return f"the member's process ({child.pid}) {ending}"
