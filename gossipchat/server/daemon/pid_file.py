"""
Tell a stale twistd PID file from one that is in use.

twistd refuses to start if its PID file names any existing process or has no number in
it. After a crash or a power cut, that would keep a daemon from coming back. A running
node therefore holds a lock on the file, which the kernel releases however it ends.
"""

import os
import stat
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from gossipchat.base.system.locks import try_lock

MAX_STALE_BYTES = 256
"""Size of the largest file that is removed. A larger file was never a PID file, and was
probably named by mistake."""


def lock_pid_file(path: Path) -> None:
    """Lock the PID file that twistd has just written, until this process ends."""
    # Some file systems have no locks, and the node must start on them too.
    with suppress(OSError):
        try_lock(os.open(path, os.O_RDWR))


def remove_if_stale(path: Path) -> None:
    """
    Remove a PID file that no running node has locked.

    The file is left alone if its PID belongs to another twistd application. If the file
    cannot be removed, twistd reports the problem.
    """
    with suppress(OSError):
        details = path.lstat()
        if not stat.S_ISREG(details.st_mode) or details.st_size > MAX_STALE_BYTES:
            return
        if not _is_other_application(path.read_bytes().strip()):
            path.unlink()


def _is_other_application(pid: bytes) -> bool:
    """Return whether a process is a twistd that runs something other than a node."""
    if not pid.isdigit():
        return False
    arguments = _command_line(int(pid))
    is_twistd = any(os.path.basename(argument) == b"twistd" for argument in arguments)
    return is_twistd and b"gossipchat" not in arguments


def _command_line(pid: int) -> list[bytes]:
    """Return a process's arguments, or an empty list if they cannot be read."""
    with suppress(OSError):
        if sys.platform == "linux":
            return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        # This also splits arguments at spaces, which does not affect the caller.
        command = ["/bin/ps", "-ww", "-o", "command=", "-p", str(pid)]
        ps = subprocess.run(command, capture_output=True, check=False)  # noqa: S603
        return ps.stdout.split()
    return []
