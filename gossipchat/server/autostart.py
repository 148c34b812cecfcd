"""
Start a node at login, with systemd, launchd or the Windows Task Scheduler.

Each data directory has its own *login item*, which runs the Python environment that
installed it. Installing or removing an item never disturbs a running node, so a node
can do both for itself. Methods that call the service manager block.
"""

import getpass
import os
import plistlib
import re
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from html import escape
from pathlib import Path
from tempfile import TemporaryFile

from gossipchat.api.launch import GOSSIPCHAT
from gossipchat.base.errors import NotMountedError, RefusedError
from gossipchat.base.system.data_files import IDENTITY_FILE
from gossipchat.base.system.directories import command_for, create_private_directory
from gossipchat.base.system.files import open_private
from gossipchat.base.system.locks import DATA_DIR_LOCK
from gossipchat.server.data_files import LOG_FILE, SCHEDULED_TASK_FILE

MANAGER_TIMEOUT = 100.0
"""Seconds to wait for the service manager. systemd gives a node 90 to start."""

INHERITED_VARIABLES = (
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "XDG_CONFIG_HOME",
    "XDG_DATA_HOME",
)
"""Variables that a shell's profile may set, which a service manager does not read."""

ICON = Path(__file__).parent / "web/static/icon.svg"

SYSTEMD_UNIT = """\
# Written by `gossipchat autostart on`.

[Unit]
Description=gossipchat node
# Keep restarting, however long the network or the data directory takes to appear.
StartLimitIntervalSec=0

[Service]
Type=notify
# A node that was started by hand may have survived the previous logout.
ExecCondition={condition}
ExecStart={command}
Environment=PYTHONFAULTHANDLER=1 {environment}
# This must be 2 s more than the node's grace.
TimeoutStopSec=10
Restart=on-failure
RestartSec=3
# A node that hangs logs a traceback and is restarted. A core dump would contain keys.
WatchdogSec=30
LimitCORE=0

# Only restrictions that work without namespaces, which some systems deny to users.
LockPersonality=yes
NoNewPrivileges=yes
# Netlink is used to list the host's addresses.
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
UMask=0077

[Install]
WantedBy=default.target
"""

IS_UNLOCKED = 'test ! -e "$1" || { "$0" --shared --nonblock "$1" true; test $? != 1; }'
"""A shell script that fails only if ``flock``, which is ``$0``, finds the file ``$1``
locked. systemd never retries after a failed condition, so a data directory that is not
mounted yet must pass, and must not get a lock file."""

DESKTOP_ENTRY = """\
[Desktop Entry]
Type=Application
Name=gossipchat
Comment=Chat that keeps working during an outage
Exec={command}
Icon={icon}
Categories=Network;Chat;
"""

# By default, a task stops on battery power and after three days, and has a low priority
# at which the node could answer pings late.
SCHEDULED_TASK = """\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>gossipchat node</Description></RegistrationInfo>
  <Triggers><LogonTrigger><UserId>{user}</UserId></LogonTrigger></Triggers>
  <Principals>
    <Principal id="User">
      <UserId>{user}</UserId>
      <LogonType>InteractiveToken</LogonType>
      <RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
    <Priority>4</Priority>
  </Settings>
  <Actions Context="User">
    <Exec><Command>"{program}"</Command><Arguments>{arguments}</Arguments></Exec>
  </Actions>
</Task>
"""


def login_item(data_dir: Path) -> "LoginItem":
    """Return this system's login item for a data directory, installed or not."""
    if sys.platform == "win32":
        return ScheduledTask(data_dir)
    if sys.platform == "darwin":
        return LaunchdAgent(data_dir)
    return SystemdUnit(data_dir)


def require_mounted(data_dir: Path) -> None:
    """
    Keep a node that starts at login from creating a new identity in an empty place.

    Raises:
        NotMountedError: The directory has a login item, but has never been used.
    """
    is_used = any(
        os.path.exists(data_dir / file) for file in (DATA_DIR_LOCK, IDENTITY_FILE)
    )
    if not is_used and os.path.exists(login_item(data_dir).path):
        raise NotMountedError(
            f"{data_dir} is missing or has no node, although autostart is on for it;"
            " mount its disk or, to start a new node there, run"
            f" `{command_for(data_dir, 'autostart off')}` first"
        )


class LoginItem(ABC):
    """A node's entry in the user's service manager. Failures raise ``RefusedError``."""

    manager: str

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir.absolute()
        digest = sha256(os.fsencode(data_dir.resolve())).hexdigest()
        self.name = f"gossipchat-{digest[:8]}"

    @property
    @abstractmethod
    def path(self) -> Path:
        """The file that defines the item."""

    @property
    @abstractmethod
    def log_hint(self) -> str:
        """What the user can do to find out why the node does not start."""

    @abstractmethod
    def files(self, options: Sequence[str]) -> dict[Path, bytes]:
        """Return the files to install for a node with some command-line options."""

    @abstractmethod
    def is_available(self) -> bool:
        """Return whether this user has the service manager."""

    @abstractmethod
    def start(self) -> None:
        """Have the service manager start the node now. It must not be running."""

    def is_on(self) -> bool:
        """Return whether the node will start at the next login."""
        return os.path.exists(self.path) and self._is_enabled()

    def turn_on(self, options: Sequence[str]) -> None:
        """Install or update the item. A failed installation leaves nothing behind."""
        if not self.is_available():
            raise RefusedError(
                f"cannot start the node at login, because {self.manager} is not running"
                " for this user; nothing was changed. Have your desktop or supervisor"
                " run `gossipchat node` instead"
            )
        is_new = not os.path.exists(self.path)
        try:
            if is_new:
                self._claim_data_dir()
            self._write_files(options)
            self._enable()
        except RefusedError:
            if is_new:
                with suppress(RefusedError):
                    self.turn_off()
            raise

    def turn_off(self) -> None:
        """Remove everything that ``turn_on`` has installed."""
        try:
            self._disable()
            for path in self.files(()):
                path.unlink(missing_ok=True)
        except OSError as exc:
            raise RefusedError(
                f"cannot delete {exc.filename}: {exc.strerror}"
            ) from None

    @abstractmethod
    def _is_enabled(self) -> bool: ...

    @abstractmethod
    def _enable(self) -> None: ...

    @abstractmethod
    def _disable(self) -> None: ...

    def _command(self, name: str, options: Sequence[str] = ()) -> list[str]:
        return [*GOSSIPCHAT, name, "--data", str(self._data_dir), *options]

    def _claim_data_dir(self) -> None:
        """Leave a lock file, by which ``require_mounted`` recognizes the directory."""
        try:
            create_private_directory(self._data_dir)
            (self._data_dir / DATA_DIR_LOCK).touch(mode=0o600)
        except OSError as exc:
            raise RefusedError(f"cannot use {self._data_dir}: {exc.strerror}") from None

    def _write_files(self, options: Sequence[str]) -> None:
        for path, content in self.files(options).items():
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                # The options and the environment can contain a proxy's password.
                with open(path, "wb", opener=open_private) as file:
                    file.write(content)
            except OSError as exc:
                raise RefusedError(f"cannot write {path}: {exc.strerror}") from None


class SystemdUnit(LoginItem):
    """A systemd user unit, and a desktop launcher that opens the web UI."""

    manager = "systemd"

    @property
    def path(self) -> Path:
        """The unit file."""
        config = _xdg_directory("XDG_CONFIG_HOME", "~/.config")
        return config / "systemd/user" / f"{self.name}.service"

    @property
    def log_hint(self) -> str:
        """A reference to the journal."""
        return f"run `journalctl --user -u {self.name}`"

    def files(self, options: Sequence[str]) -> dict[Path, bytes]:
        """Return the unit file and the desktop entry."""
        flock = shutil.which("flock")
        lock = str(self._data_dir / DATA_DIR_LOCK)
        condition = ["/bin/sh", "-c", IS_UNLOCKED, flock, lock] if flock else []
        variables = [f"{name}={value}" for name, value in _environment().items()]
        # The colon keeps systemd from expanding $ in the arguments.
        unit = SYSTEMD_UNIT.format(
            condition=f":{_quote_for_systemd(condition)}" if condition else "",
            command=f":{_quote_for_systemd(self._command('node', options))}",
            environment=_quote_for_systemd(variables),
        )
        entry = DESKTOP_ENTRY.format(
            command=_quote_for_desktop(self._command("web")), icon=ICON
        )
        shared = _xdg_directory("XDG_DATA_HOME", "~/.local/share")
        launcher = shared / "applications" / f"{self.name}.desktop"
        return {self.path: os.fsencode(unit), launcher: os.fsencode(entry)}

    def is_available(self) -> bool:
        """Return whether this user's instance of systemd responds."""
        return _succeeds("systemctl", "--user", "show-environment")

    def start(self) -> None:
        """Start the unit, and wait until the node is ready."""
        _run("systemctl", "--user", "start", self.path.name)

    def _is_enabled(self) -> bool:
        return _succeeds("systemctl", "--user", "is-enabled", self.path.name)

    def _enable(self) -> None:
        # With a full path, this works even if systemd has another XDG_CONFIG_HOME.
        _run("systemctl", "--user", "enable", str(self.path))

    def _disable(self) -> None:
        # Without its file, the unit cannot start even if systemd is unreachable now.
        _succeeds("systemctl", "--user", "disable", self.path.name)
        link = self.path.parent / "default.target.wants" / self.path.name
        link.unlink(missing_ok=True)
        self.path.unlink(missing_ok=True)
        _succeeds("systemctl", "--user", "daemon-reload")


class LaunchdAgent(LoginItem):
    """An agent in the directory that launchd loads at login."""

    manager = "launchd"

    @property
    def path(self) -> Path:
        """The property list, which is named after the agent's label."""
        return Path.home() / "Library/LaunchAgents" / f"local.{self.name}.plist"

    @property
    def log_hint(self) -> str:
        """A reference to the log file."""
        return f"read {self._data_dir / LOG_FILE}"

    def files(self, options: Sequence[str]) -> dict[Path, bytes]:
        """Return the property list."""
        log = str(self._data_dir / LOG_FILE)
        agent = {
            "Label": self.path.stem,
            "ProgramArguments": self._command("node", options),
            "EnvironmentVariables": _environment(),
            "StandardOutPath": log,
            "StandardErrorPath": log,
            "Umask": 0o077,
            "RunAtLoad": True,
            # Restart after a crash, but not after `gossipchat stop`.
            "KeepAlive": {"SuccessfulExit": False},
            "ExitTimeOut": 10,
            # A throttled node would answer pings late, and be suspected.
            "ProcessType": "Interactive",
        }
        return {self.path: plistlib.dumps(agent)}

    def is_available(self) -> bool:
        """Return whether this user is logged in at the desktop."""
        return _succeeds("launchctl", "print", self._domain)

    def start(self) -> None:
        """Load the agent, in place of any earlier version of it."""
        _succeeds("launchctl", "bootout", f"{self._domain}/{self.path.stem}")
        _run("launchctl", "bootstrap", self._domain, str(self.path))

    @property
    def _domain(self) -> str:
        return f"gui/{Path.home().stat().st_uid}"

    def _is_enabled(self) -> bool:
        return True

    def _enable(self) -> None:
        _run("launchctl", "enable", f"{self._domain}/{self.path.stem}")

    def _disable(self) -> None:
        """Leave the agent loaded until logout, because unloading it stops the node."""


class ScheduledTask(LoginItem):
    """A task that Windows runs at logon."""

    manager = "the Task Scheduler"
    log_hint = "run `gossipchat node` in a terminal"

    @property
    def path(self) -> Path:
        """The definition from which the task was registered."""
        return self._data_dir / SCHEDULED_TASK_FILE

    def files(self, options: Sequence[str]) -> dict[Path, bytes]:
        """Return the task's definition."""
        python, *arguments = self._command("node", options)
        domain = os.environ.get("USERDOMAIN", ".")
        task = SCHEDULED_TASK.format(
            user=escape(f"{domain}\\{getpass.getuser()}"),
            # pythonw opens no console window.
            program=escape(str(Path(python).with_name("pythonw.exe"))),
            arguments=escape(subprocess.list2cmdline(arguments)),
        )
        return {self.path: task.encode("utf-16")}

    def is_available(self) -> bool:
        """Return whether the Task Scheduler's command is installed."""
        return shutil.which("schtasks") is not None

    def start(self) -> None:
        """Run the task."""
        _run("schtasks", "/run", "/tn", self.name)

    def _is_enabled(self) -> bool:
        return _succeeds("schtasks", "/query", "/tn", self.name)

    def _enable(self) -> None:
        _run("schtasks", "/create", "/tn", self.name, "/xml", str(self.path), "/f")

    def _disable(self) -> None:
        if self._is_enabled():
            _run("schtasks", "/delete", "/tn", self.name, "/f")


def _run(*command: str) -> None:
    try:
        # A service that the command starts could inherit a pipe, and never close it.
        with TemporaryFile("w+", errors="replace") as errors:
            result = subprocess.run(  # noqa: S603
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                timeout=MANAGER_TIMEOUT,
                check=False,
                creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
            )
            errors.seek(0)
            message = errors.read()
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise RefusedError(f"cannot run {command[0]}: {exc}") from None
    if result.returncode:
        reason = " ".join(message.split()) or f"status {result.returncode}"
        raise RefusedError(f"{command[0]} failed: {reason}")


def _succeeds(*command: str) -> bool:
    try:
        _run(*command)
    except RefusedError:
        return False
    return True


def _environment() -> dict[str, str]:
    names = [name for name in os.environ if name.upper() in INHERITED_VARIABLES]
    return {name: os.environ[name] for name in names}


def _xdg_directory(variable: str, default: str) -> Path:
    value = os.environ.get(variable, "")
    return Path(value if value.startswith("/") else os.path.expanduser(default))


def _quote_for_systemd(words: Sequence[str]) -> str:
    """Join words as described in systemd.syntax(7)."""
    escaped = (re.sub(r'["\\]', r"\\\g<0>", word) for word in words)
    line = " ".join(f'"{word}"' for word in escaped)
    return line.replace("%", "%%").replace("\n", r"\n")


def _quote_for_desktop(words: Sequence[str]) -> str:
    """Join words for the Exec key of the Desktop Entry Specification."""
    escaped = (re.sub(r'["`$\\]', r"\\\g<0>", word) for word in words)
    line = " ".join(f'"{word}"' for word in escaped)
    return line.replace("\\", r"\\").replace("%", "%%").replace("\n", r"\n")
