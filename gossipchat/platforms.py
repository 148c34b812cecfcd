"""
Hide the differences between Linux, macOS and Windows from the rest of the package.

docs/reference/platforms.md describes the differences that users can see. Every command
imports this module, so anything that is slow to load is imported where it is needed.

mypy understands only literal comparisons with ``sys.platform``. Use one of those
instead of ``IS_WINDOWS`` to guard a name that does not exist everywhere.
"""

import errno
import os
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

IS_WINDOWS = sys.platform == "win32"

SHARING_TIMEOUT = 1.0
"""Seconds to wait on Windows for another program to close a file that we rename."""

SHARING_RETRY_INTERVAL = 0.005


# --- Files ----------------------------------------------------------------------------


def open_private(path: str | Path, flags: int) -> int:
    """
    Open a file in binary mode, and return its descriptor.

    A new file is accessible only to its owner. On Windows, it inherits that from its
    directory. This function can be the ``opener`` of the built-in ``open``.
    """
    if sys.platform == "win32":
        flags |= os.O_BINARY
    return os.open(path, flags, 0o600)


def open_unless_symlink(path: str | Path, flags: int) -> int:
    """Open a file like ``open_private``, but raise ``OSError`` for a symbolic link."""
    if sys.platform != "win32":
        flags |= os.O_NOFOLLOW
    elif os.path.islink(path):
        raise OSError(0, "the file is a symbolic link", os.fspath(path))
    return open_private(path, flags)


def restrict_to_owner(path: Path) -> None:
    """
    Make a secret file private, in case it was copied here with loose permissions.

    A symlink's target, or a file that we may not change, is managed by someone else
    and is left as it is. On Windows, a copy gets the permissions of its new directory.
    """
    is_loose = path.stat().st_mode & 0o077
    if is_loose and not IS_WINDOWS and not path.is_symlink():
        with suppress(OSError):
            path.chmod(0o600)


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    """Read like ``os.pread``. Only one thread may use the descriptor at a time."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)
    return os.pread(descriptor, length, offset)


def write_at(descriptor: int, data: bytes, offset: int) -> int:
    """Write like ``os.pwrite``. Only one thread may use the descriptor at a time."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)
    return os.pwrite(descriptor, data, offset)


def move_file(source: str | Path, destination: str | Path) -> None:
    """
    Atomically rename a file or a directory, replacing any file at the destination.

    Windows refuses while either file is open, so the caller must close its own
    descriptors first. Other programs, such as virus scanners, get a moment to do so.
    """
    deadline = time.monotonic() + SHARING_TIMEOUT
    while True:
        try:
            return os.replace(source, destination)
        except PermissionError:
            if not IS_WINDOWS or time.monotonic() >= deadline:
                raise
        time.sleep(SHARING_RETRY_INTERVAL)


def sync_directory(path: Path) -> None:
    """
    Fsync a directory, so that files created or renamed in it survive a power failure.

    Windows has no documented equivalent. NTFS journals these changes in order, and
    commits them no later than the next sync of a file.
    """
    if IS_WINDOWS:
        return
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_file(descriptor: int) -> None:
    """
    Make a file's contents survive a power failure.

    On macOS, ``fsync`` only hands the data to the drive, which may keep it in a cache.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as exc:
            # Some file systems, such as network shares, support only fsync.
            if exc.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)


# --- Clocks ---------------------------------------------------------------------------


def suspend_aware_clock() -> Callable[[], float]:
    """Return a monotonic clock, in seconds, that keeps running during suspend."""
    if sys.platform == "win32":
        # Before Python 3.13, time.monotonic advances in steps of 16 ms here.
        return time.perf_counter
    elif sys.platform == "linux":
        return partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    else:
        # On macOS, this clock counts sleep, whereas time.monotonic does not.
        return partial(time.clock_gettime, time.CLOCK_MONOTONIC)


# --- Socket limits and credentials ----------------------------------------------------

MAX_SOCKET_PATH_BYTES = 107 if sys.platform == "linux" else 103
"""Maximum length of a Unix socket's path, excluding the terminating NUL."""

MAX_WATCHED_SOCKETS = {"darwin": 1024, "win32": 512}.get(sys.platform)
"""Capacity of ``select`` on the systems where Twisted uses it, and otherwise None."""


def raise_descriptor_limit() -> None:
    """
    Let this process open as many descriptors as the reactor can watch.

    macOS starts processes with a limit of 256, which anonymous clients could use up
    without exceeding the node's own limits.
    """
    if sys.platform == "darwin" and MAX_WATCHED_SOCKETS is not None:
        import resource

        soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = min(MAX_WATCHED_SOCKETS, hard_limit)
        if soft_limit < wanted:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))


def peer_user_id(connection: socket.socket) -> int | None:
    """Return the user at the other end of a Unix socket, or None if that is unknown."""
    user_id: int | None = None
    if sys.platform == "linux":
        # struct ucred: the process, user and group IDs.
        ucred = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        (user_id,) = struct.unpack_from("=4xI", ucred)
    elif sys.platform == "darwin":
        # struct xucred: a version, the user ID and the groups. See unix(4).
        sol_local = 0
        xucred = connection.getsockopt(sol_local, socket.LOCAL_PEERCRED, 76)
        (user_id,) = struct.unpack_from("=4xI", xucred)
    return user_id
