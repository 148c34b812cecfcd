"""
Hide the differences between Linux, macOS and Windows from the rest of the package.

docs/reference/platforms.md describes the differences that users can see. Every command
imports this module, so anything that is slow to load is imported where it is needed.

mypy understands only literal comparisons with ``sys.platform``. Use one of those
instead of ``IS_WINDOWS`` to guard a name that does not exist everywhere.
"""

import errno
import getpass
import os
import select
import shlex
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

IS_WINDOWS = sys.platform == "win32"

API_FILE_NAME = "api.json" if IS_WINDOWS else "api.sock"
"""The file in the data directory through which clients reach the node: a Unix socket,
or the port and secret that ``api.handshake`` describes."""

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

GOSSIPCHAT = (sys.executable, "-P", "-m", "gossipchat.apps.cli")
"""The command that runs this installation, whether or not it is on the PATH."""

INTERRUPT_CHECK_INTERVAL = 0.2
"""Maximum seconds to block in one system call. Signal handlers run only after it, and
it is not interrupted by a signal that came just before it, or by Ctrl-C on Windows."""

SHARING_TIMEOUT = 1.0
"""Seconds to wait on Windows for another program to close a file that we rename."""

SHARING_RETRY_INTERVAL = 0.005


# --- Directories ----------------------------------------------------------------------


DATA_DIR_ENV_VAR = "GOSSIPCHAT_DATA"
"""The environment variable that provides the default for ``--data``."""


def default_data_dir() -> Path:
    """
    Return the data directory to use when ``--data`` is not given.

    This is ``$GOSSIPCHAT_DATA`` if it is set, or else the system's standard location.
    """
    if configured := os.environ.get(DATA_DIR_ENV_VAR):
        return Path(os.path.expanduser(configured)).absolute()
    return user_data_dir()


def user_data_dir() -> Path:
    """Return the directory in which this system expects gossipchat to store data."""
    if sys.platform == "win32":
        import platformdirs

        return platformdirs.user_data_path("gossipchat", appauthor=False)
    if sys.platform == "darwin":
        # platformdirs would honor XDG_DATA_HOME. A shell may set that, but launchd does
        # not, so commands would not find the node that starts at login.
        support = os.path.expanduser("~/Library/Application Support")
        return Path(support) / "gossipchat"
    # Unlike platformdirs, this works for a container's user who has no home directory.
    xdg_data_home = os.environ.get("XDG_DATA_HOME", "")
    if xdg_data_home.startswith("/"):  # The specification ignores relative paths.
        return Path(xdg_data_home) / "gossipchat"
    try:
        home = Path.home()
    except RuntimeError:
        home = Path("/")
    return home / ".local" / "share" / "gossipchat"


def login_name() -> str:
    """Return the user's login name, or an empty string if the user has none."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return ""


def shell_command(arguments: Sequence[str]) -> str:
    """Join and quote arguments, so that a user can paste them into their shell."""
    if IS_WINDOWS:
        import subprocess

        return subprocess.list2cmdline(arguments)
    return shlex.join(arguments)


def command_for(data_dir: Path, command: str) -> str:
    """Return the shell command that runs a subcommand on the node in ``data_dir``."""
    option = [] if data_dir == default_data_dir() else ["--data", str(data_dir)]
    return shell_command(["gossipchat", *command.split(), *option])


def create_private_directory(path: Path) -> None:
    """
    Create a directory that only this user can access, along with any missing parents.

    Nothing happens if the path exists, even if it is not a directory. In that case, the
    caller gets a clearer error later, when it tries to open a file under the path.
    """
    with suppress(FileExistsError):
        if sys.platform == "win32":
            from gossipchat.base.system import win32

            # Older versions of Python ignore the mode here.
            if not path.exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                win32.create_private_directory(path)
        else:
            path.mkdir(mode=0o700, parents=True)


def describe_exposure(path: Path) -> str | None:
    """
    Explain how other users could tamper with a data directory, or return None.

    Such a user could replace the node's files and impersonate it. Root and the groups
    of this process are trusted, because that is how containers get access to volumes.
    On Windows, files inherit the directory's ACL, so even read access by other users is
    reported.
    """
    if sys.platform == "win32":
        from gossipchat.base.system import win32

        accounts = win32.other_accounts_with_access(path)
        if not accounts:
            return None
        return (
            f"{path} is accessible to other users ({', '.join(accounts)}), who could"
            " read this node's keys and messages; remove them in the directory's"
            " security settings, or let the node create a new data directory"
        )
    stat = path.stat()
    if stat.st_uid not in (0, os.geteuid()):
        return (
            f"{path} belongs to another user (uid {stat.st_uid}), who could read this"
            " node's messages; run the node as that user, take ownership with `chown`,"
            " or choose another data directory"
        )
    is_our_group = stat.st_gid in (os.getegid(), *os.getgroups())
    forbidden_bits = 0o002 if is_our_group else 0o022
    if stat.st_mode & forbidden_bits:
        return (
            f"{path} is writable by other users, who could read this node's messages;"
            f" run `chmod go-w {path}` or choose another data directory"
        )
    return None


def allow_long_paths(directory: Path) -> Path:
    """On Windows, add the prefix that exempts a path from the 260-character limit."""
    if not IS_WINDOWS:
        return directory
    text = os.path.abspath(directory)
    if text.startswith("\\\\?\\"):
        return Path(text)
    if text.startswith("\\\\"):
        return Path(rf"\\?\UNC{text[1:]}")
    return Path(rf"\\?\{text}")


def free_bytes(directory: Path, *, include_reserved: bool = False) -> int:
    """
    Return the free space on a directory's disk.

    Args:
        directory: Any directory on the disk.
        include_reserved: Whether root may count the space that is reserved for it.
    """
    if sys.platform == "win32":
        import shutil

        return shutil.disk_usage(directory).free
    file_system = os.statvfs(directory)
    if not file_system.f_blocks:
        return 2**62  # Some virtual file systems do not report a size.
    if include_reserved and os.geteuid() == 0:
        return file_system.f_bfree * file_system.f_frsize
    return file_system.f_bavail * file_system.f_frsize


def lacks_inodes(directory: Path, needed: int) -> bool:
    """Return whether a disk is known to have no room for a number of new files."""
    if sys.platform == "win32":
        return False
    try:
        file_system = os.statvfs(directory)
    except OSError:
        return False
    # A file system without a limit reports a total of 0.
    return file_system.f_files > 0 and file_system.f_favail < needed


# --- Files ----------------------------------------------------------------------------


def path_exists(path: Path) -> bool:
    """
    Return whether a path exists, after following symbolic links.

    Since Python 3.14, ``Path.exists`` returns False after any error. Use this function
    wherever a missing file is replaced, or means that a default applies.

    Raises:
        OSError: The answer is unknown, for example because the disk is failing.
    """
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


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
    descriptors first. The rename is retried briefly, in case another program such as a
    virus scanner has a file open.
    """
    deadline = time.monotonic() + SHARING_TIMEOUT
    while True:
        try:
            return os.replace(source, destination)
        except PermissionError:
            if not IS_WINDOWS or time.monotonic() >= deadline:
                raise
        time.sleep(SHARING_RETRY_INTERVAL)


def try_lock_file(descriptor: int, *, is_shared: bool = False) -> bool:
    """
    Lock an open file until it is closed, or return False if a process has locked it.

    A shared lock conflicts only with an exclusive one. On Windows, all are exclusive.

    Raises:
        OSError: The file system does not support locks.
    """
    if sys.platform == "win32":
        import filelock

        return filelock.lock_descriptor(descriptor, blocking=False)
    # filelock has no shared flock, and importing it would slow down every command.
    import fcntl

    mode = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock_file(descriptor: int) -> None:
    """Release the lock that ``try_lock_file`` has taken."""
    if sys.platform == "win32":
        import filelock

        filelock.unlock_descriptor(descriptor)
    else:
        import fcntl

        fcntl.flock(descriptor, fcntl.LOCK_UN)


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

LINUX_TCP_NOTSENT_LOWAT = 25
"""The number of this socket option in Linux's headers."""

_WANTED_DESCRIPTORS = 8192


def raise_descriptor_limit() -> None:
    """
    Let this process open as many descriptors as its connection limits allow.

    macOS starts processes with a limit of 256, which anonymous clients could use up
    without exceeding the node's own limits. Linux has 1,024, which is too few for a
    server's phones and members.
    """
    if sys.platform != "win32":
        import resource

        soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = min(MAX_WATCHED_SOCKETS or _WANTED_DESCRIPTORS, hard_limit)
        if soft_limit < wanted:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))


def limit_unsent_bytes(tcp: socket.socket, limit: int) -> None:
    """
    Limit the data that waits in a TCP socket's send buffer, if the system allows it.

    A limit of 0 restores the system's default.
    """
    # Builds of Python that use old Linux headers, such as conda-forge's, lack the name.
    fallback = LINUX_TCP_NOTSENT_LOWAT if sys.platform == "linux" else None
    option = getattr(socket, "TCP_NOTSENT_LOWAT", fallback)
    if option is not None:
        with suppress(OSError):
            tcp.setsockopt(socket.IPPROTO_TCP, option, limit)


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


# --- Standard streams -----------------------------------------------------------------


class SelectableInput:
    """
    A terminal, pipe or file that ``wait_for_io`` can wait for together with sockets.

    Windows can wait only for sockets, so a thread copies the input to a socket. That
    thread also converts console input to UTF-8.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        if IS_WINDOWS:
            import threading

            self._receiver, self._sender = socket.socketpair()
            threading.Thread(target=self._copy, name="input", daemon=True).start()

    def fileno(self) -> int:
        """Return the descriptor to wait for before calling ``read``."""
        return self._receiver.fileno() if IS_WINDOWS else self._descriptor

    def read(self, size: int) -> bytes:
        """Read up to ``size`` bytes. The result is empty at the end of the input."""
        if IS_WINDOWS:
            return self._receiver.recv(size)
        return os.read(self._descriptor, size)

    def _copy(self) -> None:
        with (
            self._sender,
            suppress(OSError),
            open(self._descriptor, "rb", buffering=0, closefd=False) as source,
        ):
            while chunk := source.read(16 * 1024):
                self._sender.sendall(chunk)


def wait_for_io(
    readers: Collection[int],
    writers: Collection[int] = (),
    timeout: float | None = None,
    output: int | None = None,
) -> tuple[set[int], set[int]]:
    """
    Wait until any socket or ``SelectableInput`` is ready.

    Args:
        readers: The descriptors to read from. One that has failed counts as readable.
        writers: The descriptors to write to.
        timeout: Maximum seconds to wait, or None for no limit.
        output: A descriptor that the caller will write its results to.

    Returns:
        The readable and the writable descriptors. Both are empty after a timeout.

    Raises:
        BrokenPipeError: The program that reads ``output`` has exited. Only Linux
            reports this before the next write.
    """
    deadline = float("inf") if timeout is None else time.monotonic() + timeout
    while True:
        step = min(max(0.0, deadline - time.monotonic()), INTERRUPT_CHECK_INTERVAL)
        readable, writable = _poll(readers, writers, step, output)
        if readable or writable or time.monotonic() >= deadline:
            return readable, writable


def _poll(
    readers: Collection[int],
    writers: Collection[int],
    timeout: float,
    output: int | None,
) -> tuple[set[int], set[int]]:
    if sys.platform != "linux":
        # Windows has no poll, and that of macOS does not work for terminals.
        return _select(readers, writers, timeout)

    masks = dict.fromkeys(readers, select.POLLIN)
    for descriptor in writers:
        masks[descriptor] = masks.get(descriptor, 0) | select.POLLOUT
    poll = select.poll()
    for descriptor, mask in masks.items():
        poll.register(descriptor, mask)
    if output is not None:
        poll.register(output, 0)  # Errors and hangups are always reported.
    ready = dict(poll.poll(timeout * 1000))
    if list(ready) == [output]:
        raise BrokenPipeError
    readable = {each for each in readers if ready.get(each, 0) & ~select.POLLOUT}
    writable = {each for each in writers if ready.get(each, 0) & select.POLLOUT}
    return readable, writable


def _select(
    readers: Collection[int], writers: Collection[int], timeout: float
) -> tuple[set[int], set[int]]:
    if not readers and not writers:
        time.sleep(timeout)  # Windows rejects a select without any socket.
        return set(), set()
    readable, writable, _ = select.select(readers, writers, (), timeout)
    return set(readable), set(writable)


def use_utf8_output() -> None:
    """On Windows, write UTF-8 to pipes and files instead of a legacy code page."""
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if IS_WINDOWS and reconfigure is not None:
            reconfigure(encoding="utf-8", errors=stream.errors)


def is_broken_pipe(exc: OSError) -> bool:
    """Return whether a write has failed because the pipe's reader has exited."""
    # Windows reports a broken pipe as EINVAL, like many unrelated errors, so the pipes
    # have to be tested.
    if sys.platform == "win32" and exc.errno == errno.EINVAL and exc.filename is None:
        from gossipchat.base.system import win32

        return any(win32.is_pipe_closed(descriptor) for descriptor in (1, 2))
    return isinstance(exc, BrokenPipeError)


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal or a console."""
    try:
        if sys.platform == "win32":
            os.close(os.open("CONOUT$", os.O_WRONLY))
        else:
            os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


@contextmanager
def single_key_input(descriptor: int) -> Iterator[None]:
    """Make a Unix terminal deliver each key immediately and without an echo."""
    if sys.platform == "win32":
        yield
        return
    import termios
    import tty

    saved_settings = termios.tcgetattr(descriptor)
    # The default, TCSAFLUSH, would discard anything that was typed ahead.
    tty.setcbreak(descriptor, termios.TCSADRAIN)
    try:
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, saved_settings)


# --- The desktop ----------------------------------------------------------------------

URL_OPENER = "open" if sys.platform == "darwin" else "xdg-open"
"""The program that opens a URL in the user's browser, except on Windows."""


def has_display() -> bool:
    """Return whether this process can show a browser window."""
    if sys.platform in ("darwin", "win32"):
        return True
    return bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))


# --- Processes ------------------------------------------------------------------------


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


def cpu_architecture() -> str:
    """Return the system's name for the type of CPU, such as ``x86_64``."""
    if sys.platform == "win32":
        # The platform module would run a shell command to find out more than this.
        return os.environ.get("PROCESSOR_ARCHITECTURE", "unknown")
    return os.uname().machine
