"""
Make Python on Linux behave as it does on macOS, as far as gossipchat can tell.

Python runs this module at startup if its directory is on ``PYTHONPATH``, so child
processes are affected too. It removes what macOS lacks, imposes macOS's limits, and
imitates the two macOS calls that gossipchat makes. With ``AS_MACOS_DENY_LAN=1``, it
also acts as if the Local Network permission had been denied.

The kernel and the file system are still Linux's. A test that passes here shows that the
code does not depend on the removed facilities, and not that it works on a Mac.
"""

import errno
import fcntl
import importlib
import os
import resource
import select
import socket
import struct
import sys
import sysconfig
import time
from typing import Any

LINUX_ONLY = {
    os: "O_PATH O_TMPFILE eventfd fdatasync memfd_create pidfd_open pipe2 posix_fadvise"
    " posix_fallocate sched_getaffinity sched_setaffinity splice",
    resource: "prlimit",
    select: "epoll EPOLLIN EPOLLOUT POLLRDHUP",
    socket: "AF_NETLINK MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK"
    " TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}

NEED_THE_REAL_PLATFORM = ("ctypes.util", "urllib.request", "uuid", "zoneinfo")
"""Standard modules that would look for macOS's native libraries when imported."""

IS_LAN_DENIED = bool(os.environ.get("AS_MACOS_DENY_LAN"))

DEFAULT_DESCRIPTOR_LIMIT = 256
MAX_SOCKET_PATH_BYTES = 103

# The values from macOS's headers.
F_FULLFSYNC = 51
SOL_LOCAL = 0
LOCAL_PEERCRED = 1

_SO_PEERCRED = socket.SO_PEERCRED
_linux_fcntl = fcntl.fcntl
_linux_getsockopt = socket.socket.getsockopt


def macos_fcntl(descriptor: Any, command: int, argument: Any = 0) -> Any:
    if command == F_FULLFSYNC:
        os.fsync(descriptor)
        return 0
    return _linux_fcntl(descriptor, command, argument)


def macos_getsockopt(self: socket.socket, level: int, option: int, *size: int) -> Any:
    if self.family == socket.AF_UNIX and (level, option) == (SOL_LOCAL, LOCAL_PEERCRED):
        ucred = _linux_getsockopt(self, socket.SOL_SOCKET, _SO_PEERCRED, 12)
        _, user_id, group_id = struct.unpack("=iII", ucred)
        return struct.pack("=IIh2xI60x", 0, user_id, 1, group_id)  # struct xucred
    return _linux_getsockopt(self, level, option, *size)


def enforce_limits(event: str, args: tuple[Any, ...]) -> None:
    """
    Act as an audit hook that raises an error for operations that would fail on macOS.
    """
    if event in ("open", "os.listdir", "os.scandir"):
        if str(args[0]).startswith(("/proc/", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), args[0])
    elif event in ("socket.bind", "socket.connect"):
        _check_address(*args)
    if event in ("socket.connect", "socket.sendto") and IS_LAN_DENIED:
        _deny_lan(*args)


def _check_address(sock: socket.socket, address: Any) -> None:
    if sock.family == socket.AF_UNIX:
        if len(os.fsencode(address)) > MAX_SOCKET_PATH_BYTES:
            raise OSError("AF_UNIX path too long")
    elif address[0].startswith("127.") and address[0] != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def _deny_lan(sock: socket.socket, address: Any) -> None:
    if sock.family == socket.AF_INET and address[0].startswith(("10.", "192.168.")):
        raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))


def install() -> None:
    for module, names in LINUX_ONLY.items():
        for name in names.split():
            vars(module).pop(name, None)
    # Before Python 3.14, importing socket has already made this module choose epoll.
    if "selectors" in sys.modules:
        importlib.reload(sys.modules["selectors"])

    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=macos_fcntl)
    vars(socket).update(LOCAL_PEERCRED=LOCAL_PEERCRED)
    socket.socket.getsockopt = macos_getsockopt  # type: ignore[assignment]

    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (DEFAULT_DESCRIPTOR_LIMIT, hard_limit))

    sysconfig.get_config_vars()  # These are cached, and found by the platform's name.
    for name in NEED_THE_REAL_PLATFORM:
        importlib.import_module(name)
    # Trio needs kqueue. It is installed only for Selenium, but urwid and Hypothesis
    # load it if they find it.
    sys.modules["trio"] = None  # type: ignore[assignment]
    os.environ["HYPOTHESIS_NO_PLUGINS"] = "1"
    sys.addaudithook(enforce_limits)
    sys.platform = "darwin"


install()
