"""
A node's validated settings, from its command line and configuration file.

To add a node option, add a field to ``NodeSettings`` and declare the option in
``gossipchat.tap``. To add a setting for one of the packages in ``TABLES``, add a field
to the dataclass in that package's ``config`` module.
"""

import ipaddress
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple, Self

from gossipchat.errors import ConfigError, RefusedError, UsageError
from gossipchat.identity.handles import validate_handle
from gossipchat.membership.identity import MAX_NAME_BYTES, RESERVED_TAGS
from gossipchat.net.config import ProxyConfig
from gossipchat.routing.events import Reachable
from gossipchat.system.platforms import API_FILE_NAME, IS_WINDOWS
from gossipchat.types import DEFAULT_PORT, escape_invisible

ALL_INTERFACES = "0.0.0.0"  # noqa: S104
MAX_LABEL_BYTES = 255

SAVED_OPTIONS_FILE = "options.json"
"""The file in the data directory where creating or joining a team saves options."""

TEAM_DIRECTORY = "team"
"""The directory in the data directory whose presence makes a node part of a team."""

HostPort = tuple[str, int]
"""A host name or IP address, and a port."""

TABLES = ("membership", "replication", "chat", "store", "files", "net")
"""The configuration file's tables of tunable settings, each named after a package.
Users can set the fields of that package's config class that declare a minimum value.
The other fields exist for tests and benchmarks."""

EVENT_TYPES = (
    "member-join",
    "member-leave",
    "member-failed",
    "member-update",
    "member-reap",
    "user",
    "query",
    "*",
)

_TYPE_DESCRIPTIONS = {bool: "true or false", int: "an integer", float: "a number"}


def is_event_type(name: str) -> bool:
    """Return whether a name, such as ``user:deploy``, is valid in an event filter."""
    return name in EVENT_TYPES or name.startswith(("user:", "query:"))


def matches_event(types: Iterable[str], kind: str, name: str) -> bool:
    """Return whether an event filter selects an event of the given type and name."""
    return not {"*", kind, f"{kind}:", f"{kind}:{name}"}.isdisjoint(types)


class EventHandler(NamedTuple):
    """A shell command, and the types of event that it runs for."""

    types: tuple[str, ...]
    command: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """
        Parse Serf's ``[TYPE,...=]COMMAND`` syntax.

        Raises:
            UsageError: An event type is unknown, or the command is invalid.
        """
        if "=" in text:
            type_list, _, command = text.partition("=")
        else:
            type_list = "*"
            command = text
        types = tuple(name.strip() or "*" for name in type_list.split(","))
        for name in types:
            if not is_event_type(name):
                raise UsageError(
                    f"--event-handler: unknown event type {name!r}; expected one of"
                    f" user:NAME, query:NAME, {', '.join(EVENT_TYPES)}. If the command"
                    " contains '=', put a type in front of it, such as '*='"
                )
        if not command.strip() or "\0" in command:
            raise UsageError(f"--event-handler {text!r}: expected [TYPE=]COMMAND")
        return cls(types=types, command=command)

    def matches(self, kind: str, name: str) -> bool:
        """Return whether this handler runs for an event of the given type and name."""
        return matches_event(self.types, kind, name)

    def __str__(self) -> str:
        return f"{','.join(self.types)}={self.command}"


@dataclass(frozen=True)
class NodeSettings:
    """
    The settings of one node.

    Most fields correspond to the command-line option of the same name, which is
    described in docs/reference/node-options.md. Paths must be absolute.

    Raises:
        UsageError: A setting is invalid.
    """

    data_dir: Path | None
    """The ``--data`` option, or None for a member that is embedded in an application
    and stores nothing on disk."""
    listen: HostPort = ("127.0.0.1", DEFAULT_PORT)
    auto_listen: bool = field(default=False, compare=False)
    """Whether ``listen`` is only the default, which the service may replace. See
    ``gossipchat.node.datadir.auto_listen``."""
    advertise: HostPort | None = None
    reachable: str = "auto"
    proxy: ProxyConfig | None = None
    name: str | None = None
    seeds: tuple[HostPort, ...] = ()
    discover: bool | None = None
    keyring: Path | None = None
    initial_key: bytes | None = field(default=None, repr=False)
    """A Serf agent's ``encrypt_key``, from which a missing keyring is created."""
    no_chat: bool = False
    open: bool = False
    label: str = ""
    profile: str = "lan"
    tags: Mapping[str, str] = field(default_factory=dict)
    nick: str | None = None
    """The owner's handle, or None to keep the current one."""
    is_main_node: bool = False
    """Whether the node uses the user's standard data directory."""
    irc: str | None = None
    web: str | None = None
    web_url: str | None = None
    metrics: str = "none"
    rpc_addr: HostPort | None = None
    rpc_auth: str | None = field(default=None, repr=False)
    socket_group: str | None = None
    event_handlers: tuple[EventHandler, ...] = ()
    replay: bool = False
    log_level: str = "info"
    log_format: str = "text"
    unsupported_keys: tuple[str, ...] = field(default=(), compare=False)
    """The keys of a Serf agent's configuration that have been ignored."""
    irc_config: Mapping[str, object] = field(default_factory=dict)
    """The configuration file's ``[irc]`` table, which the IRC frontend validates."""
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Settings that override the profile's defaults, by table and then by name."""

    def __post_init__(self) -> None:
        _check_path("data", self.data_dir)
        _check_path("keyring", self.keyring)
        if self.profile not in ("lan", "wan", "local"):
            raise ConfigError("profile", self.profile, "must be lan, wan or local")
        if self.reachable not in ("auto", "yes", "no"):
            raise ConfigError("reachable", self.reachable, "must be auto, yes or no")
        if self.log_format not in ("text", "json"):
            raise ConfigError("log-format", self.log_format, "must be text or json")
        if self.name is not None:
            _check_name(self.name)
        _check_label(self.label)
        if IS_WINDOWS:
            self._check_windows_support()
        if self.nick is not None:
            validate_handle(self.nick)
        check_tags(self.tags)
        for tag in RESERVED_TAGS:
            if tag in self.tags:
                raise UsageError(
                    f"the tag {tag!r} is reserved by gossipchat; choose another name"
                )
        for table in self.overrides:
            self.config_for(table)

    def _check_windows_support(self) -> None:
        if self.event_handlers:
            raise UsageError("event handlers are not supported on Windows")
        if self.socket_group is not None:
            raise UsageError("--socket-group is not supported on Windows")

    def config_for(self, table: str) -> Any:
        """
        Build a package's config object from the profile's defaults and the overrides.

        Args:
            table: One of ``TABLES``.

        Raises:
            UsageError: An override is unknown, has the wrong type or is out of range.
        """
        config_class = table_config(table)
        overrides = self.overrides.get(table, {})
        for name, value in overrides.items():
            _check_override(config_class, table, name, value)
        # A config class has a constructor for each profile that changes its defaults.
        make_defaults = getattr(config_class, self.profile, config_class)
        return replace(make_defaults(), **overrides)

    @property
    def data(self) -> Path:
        """The data directory, for code that cannot work without one."""
        if self.data_dir is None:
            raise UsageError("this member has no data directory")
        return self.data_dir

    @property
    def reachability(self) -> Reachable:
        """
        The ``--reachable`` option. ``auto`` means ``yes`` if ``--advertise`` is set.
        """
        if self.reachable == "auto" and self.advertise is not None:
            return Reachable.YES
        return Reachable(self.reachable)

    @property
    def socket(self) -> Path:
        """The path of the Unix socket that serves the client API."""
        return self.data / API_FILE_NAME

    @property
    def keyring_file(self) -> Path | None:
        """
        The configured keyring file, or else the one in the data directory, if any.
        """
        if self.keyring is not None or self.data_dir is None:
            return self.keyring
        default = self.data / "keyring.json"
        try:
            return default if default.exists() else None
        except OSError:
            # The directory is inaccessible. Opening the file will report that properly.
            return default

    @property
    def uses_discovery(self) -> bool:
        """Whether the node looks for members on the LAN, provided that it has a key."""
        if self.discover is None:
            return not (self.open or is_loopback(self.listen[0]))
        return self.discover

    @property
    def lacks_key(self) -> bool:
        """Whether the node would listen on the network without a key or ``--open``."""
        is_team = self.data_dir and is_in_team(self.data_dir)
        has_key = self.keyring_file or self.initial_key or is_team
        return not (self.open or is_loopback(self.listen[0]) or has_key)

    def require_key(self) -> None:
        """Raise ``RefusedError`` if the node must not start without a key."""
        if self.lacks_key:
            raise RefusedError(
                f"refusing to listen on {self.listen[0]} without a key, because other"
                " hosts could connect; create one with `gossipchat keygen --write"
                f" --data {self.data}` and copy {self.data}/keyring.json to every node,"
                " or pass --open to run without encryption"
            )


def is_in_team(data: Path) -> bool:
    """Return whether a data directory belongs to a device of a team."""
    return os.path.lexists(data / TEAM_DIRECTORY)


def check_tags(tags: Mapping[str, str]) -> None:
    """Raise ``UsageError`` if the tags cannot be sent to other members."""
    if not all(is_valid_unicode(text) for text in [*tags, *tags.values()]):
        raise UsageError("tag names and values must be valid UTF-8")
    if "" in tags:
        raise UsageError("a tag name cannot be empty")


def table_config(table: str) -> Any:
    """Return the config class for one of ``TABLES``, or raise ``UsageError``."""
    if table not in TABLES:
        raise UsageError(
            f"unknown table [{table}]; expected one of {', '.join(TABLES)}"
        )
    module = import_module(f"gossipchat.{table}.config")
    return getattr(module, f"{table.capitalize()}Config")


def is_valid_unicode(text: str) -> bool:
    """Return whether a string is free of surrogates and can be encoded as UTF-8."""
    return not re.search("[\ud800-\udfff]", text)


def is_loopback(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback IP address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _check_path(option: str, path: Path | None) -> None:
    if path is not None and (not path.is_absolute() or "\0" in str(path)):
        raise ConfigError(option, str(path), "must be an absolute path")


def _check_name(name: str) -> None:
    is_printable = name == escape_invisible(name) and name == " ".join(name.split())
    if not (is_printable and 1 <= len(name.encode()) <= MAX_NAME_BYTES):
        raise ConfigError(
            "name",
            name,
            f"must be 1 to {MAX_NAME_BYTES} bytes of visible characters, with only"
            " single spaces between words",
        )


def _check_label(label: str) -> None:
    if not is_valid_unicode(label) or len(label.encode()) > MAX_LABEL_BYTES:
        raise ConfigError(
            "label", label, f"must be UTF-8 text of at most {MAX_LABEL_BYTES} bytes"
        )


def _check_override(config_class: Any, table: str, name: str, value: Any) -> None:
    minimums = {
        setting.name: setting.metadata["least"]
        for setting in fields(config_class)
        if setting.metadata
    }
    full_name = f"{table}.{name}"
    if name not in minimums:
        raise UsageError(
            f"unknown setting {full_name}; expected one of {', '.join(minimums)}"
        )
    expected_type = config_class.__annotations__[name]
    accepted_types = (int, float) if expected_type is float else (expected_type,)
    if type(value) not in accepted_types:
        description = _TYPE_DESCRIPTIONS[expected_type]
        raise ConfigError(full_name, value, f"must be {description}")
    if not minimums[name] <= value < 2**63:
        raise ConfigError(full_name, value, f"must be from {minimums[name]} to 2^63")
