"""
What a node is told at its start: addresses, names, files, timings.

The command line and the file of ``--config`` both end up here, checked. A new setting
of the node is a field of ``NodeSettings`` and a row of ``options``; one of membership,
chat and so on is a field of that folder's ``config.py``: see ``TABLES``.
"""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple, Self

from gossipchat.chat.messages import validate_nick
from gossipchat.errors import ConfigError, RefusedError, UsageError
from gossipchat.membership.identity import MAX_NAME_BYTES, RESERVED_TAGS
from gossipchat.types import escape_invisible

DEFAULT_PORT = 7946
MAX_LABEL_BYTES = 255
NO_DATA_DIR = Path("/nonexistent")
"""The ``data`` of a member that keeps nothing on disk."""
NETWORK_FILE = "network.json"
"""In ``data``: the settings that an invitation has left."""

HostPort = tuple[str, int]

TABLES = ("membership", "replication", "chat", "store", "net")
"""The tables of the file, each named after a folder. Users may set those fields of its
``config.py`` that name their ``least`` value; only tests and benches vary the rest."""

_TYPE_WORDS = {bool: "true or false", int: "a whole number", float: "a number"}

EVENT_TYPES = (
    *("member-join", "member-leave", "member-failed", "member-update", "member-reap"),
    *("user", "query", "*"),
)


class EventHandler(NamedTuple):
    """A *command* for the shell, and the *types* of events that it is run for."""

    types: tuple[str, ...]
    command: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """``[TYPE,…=]COMMAND``, as Serf writes it. Raises UsageError."""
        before, equals, command = text.partition("=")
        if not equals:
            before, command = "*", text
        types = tuple(one.strip() or "*" for one in before.split(","))
        for one in types:
            if one not in EVENT_TYPES and not one.startswith(("user:", "query:")):
                raise UsageError(
                    f"--event-handler: {one!r} is no type of event; there are"
                    f" user:NAME, query:NAME, {', '.join(EVENT_TYPES)}. A command with"
                    " = in it needs a type before it, such as *="
                )
        if not command.strip() or "\0" in command:
            raise UsageError(f"--event-handler {text!r}: write it as [TYPE=]COMMAND")
        return cls(types, command)

    def wants(self, kind: str, name: str) -> bool:
        """Whether it is run for an event of *kind*, which may have a *name*."""
        return not {"*", kind, f"{kind}:", f"{kind}:{name}"}.isdisjoint(self.types)

    def __str__(self) -> str:
        return f"{','.join(self.types)}={self.command}"


@dataclass(frozen=True)
class NodeSettings:
    """
    How one node shall run: what each option means is said in ``options.Options``. Paths
    are absolute. Raises UsageError with a sentence.
    """

    data: Path
    listen: HostPort = ("127.0.0.1", DEFAULT_PORT)
    advertise: HostPort | None = None
    name: str | None = None
    seeds: tuple[HostPort, ...] = ()
    discover: bool | None = None
    keyring: Path | None = None
    no_chat: bool = False
    open: bool = False
    label: str = ""
    profile: str = "lan"
    tags: Mapping[str, str] = field(default_factory=dict)
    nick: str = "user"
    irc: str | None = None
    web: str | None = None
    metrics: str = "none"
    socket_group: str | None = None
    event_handlers: tuple[EventHandler, ...] = ()
    log_level: str = "info"
    log_format: str = "text"
    irc_config: Mapping[str, object] = field(default_factory=dict)
    """The ``[irc]`` table of the configuration file."""
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Single settings by table and name, over those of *profile*."""

    def __post_init__(self) -> None:
        for where, given in (("data", self.data), ("keyring", self.keyring)):
            if given and (not given.is_absolute() or "\0" in str(given)):
                raise ConfigError(where, str(given), "must be an absolute path")
        if self.profile not in ("lan", "wan", "local"):
            raise ConfigError("profile", self.profile, "must be lan, wan or local")
        if self.log_format not in ("text", "json"):
            raise ConfigError("log-format", self.log_format, "must be text or json")
        if (name := self.name) is not None:
            is_plain = name == escape_invisible(name) == " ".join(name.split())
            if not (is_plain and 1 <= len(name.encode()) <= MAX_NAME_BYTES):
                rule = "no character that can't be seen but single spaces inside"
                needs = f"must have 1 to {MAX_NAME_BYTES} bytes, and {rule}"
                raise ConfigError("name", name, needs)
        if (
            not is_valid_unicode(self.label)
            or len(self.label.encode()) > MAX_LABEL_BYTES
        ):
            needs = f"must be text of {MAX_LABEL_BYTES} bytes at most"
            raise ConfigError("label", self.label, needs)
        validate_nick(self.nick)
        check_tags(self.tags)
        if own := [tag for tag in RESERVED_TAGS if tag in self.tags]:
            raise UsageError(f"tag {own[0]} is this program's own; choose another name")
        for table in self.overrides:
            self.config_for(table)

    def config_for(self, table: str) -> Any:
        """The settings of *table*: those of *profile*, with *overrides*."""
        config, changes = table_config(table), self.overrides.get(table, {})
        least = {f.name: f.metadata["least"] for f in fields(config) if f.metadata}
        for name, value in changes.items():
            where = f"{table}.{name}"
            if name not in least:
                raise UsageError(f"{where} is no setting; there are {', '.join(least)}")
            wanted = config.__annotations__[name]
            if type(value) not in ((int, float) if wanted is float else (wanted,)):
                raise ConfigError(where, value, f"must be {_TYPE_WORDS[wanted]}")
            if not least[name] <= value < 2**63:
                raise ConfigError(where, value, f"must be from {least[name]} to 2^63")
        return replace(getattr(config, self.profile, config)(), **changes)

    @property
    def socket(self) -> Path:
        """DIR/api.sock, where the CLI and scripts ask."""
        return self.data / "api.sock"

    @property
    def keyring_file(self) -> Path | None:
        """Where the cluster's keys are: the one given, DIR/keyring.json, or nowhere."""
        beside = self.data / "keyring.json"
        try:
            return self.keyring or (beside if beside.exists() else None)
        except OSError:  # as in another user's folder: who opens it will say so
            return beside

    @property
    def uses_discovery(self) -> bool:
        """Whether members are looked for on the LAN, if there is a key."""
        if self.discover is None:
            return not (self.open or is_loopback(self.listen[0]))
        return self.discover

    @property
    def lacks_key(self) -> bool:
        """Whether this node would be open to a network without having been told so."""
        return not (self.open or is_loopback(self.listen[0]) or self.keyring_file)

    def require_key(self) -> None:
        """Raises Refused with what to do if it ``lacks_key``."""
        if self.lacks_key:
            raise RefusedError(
                f"{self.listen[0]} can be reached from other machines, and there is no"
                f" key: make one with `gossipchat keygen --write --data {self.data}`"
                f" and copy {self.data}/keyring.json to every node, or run without one"
                " with --open"
            )


def check_tags(tags: Mapping[str, str]) -> None:
    """Raises UsageError unless *tags* can go over the wire."""
    if not all(map(is_valid_unicode, [*tags, *tags.values()])):
        raise UsageError("a tag is text in UTF-8")
    if "" in tags:
        raise UsageError("a tag needs a name")


def table_config(table: str) -> Any:
    """The dataclass of *table*'s settings. Raises UsageError when there is none."""
    if table not in TABLES:
        raise UsageError(f"[{table}] is no table; there are {', '.join(TABLES)}")
    module = import_module(f"gossipchat.{table}.config")
    return getattr(module, f"{table.capitalize()}Config")


def is_valid_unicode(text: str) -> bool:
    """Whether *text* is Unicode through and through."""
    return not re.search("[\ud800-\udfff]", text)


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach *host* (an address, or ``localhost``)."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
