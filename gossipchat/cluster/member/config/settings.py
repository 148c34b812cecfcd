"""
A member's validated settings, from a program's arguments or a node's options.

An option is a field of ``MemberSettings`` with a ``NodeOption``. A tunable setting is a
field of one of the classes in ``MEMBER_TABLES``.
"""

import ipaddress
import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, TypeVar, get_type_hints

from gossipchat.base.errors import ConfigError, UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.system.data_files import HAD_KEY_FILE, KEYRING_FILE, TEAM_DIRECTORY
from gossipchat.base.system.files import path_exists
from gossipchat.base.types import DEFAULT_PORT
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.member.config.options import (
    HostPort,
    NodeOption,
    OptionGroup,
    parse_address,
    parse_pair,
    parse_path,
    parse_proxy,
    parse_seconds,
    parse_yes_no,
)
from gossipchat.cluster.member.net.config import NetConfig, ProxyConfig
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.identity import MAX_NAME_BYTES, is_reserved_tag
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.routing.events import Reachable

ALL_INTERFACES = "0.0.0.0"  # noqa: S104
MAX_LABEL_BYTES = 255

DEFAULT_GRACE = 8.0
"""With the shutdown that follows, this fits the 10 s that ``docker stop`` allows."""

MAX_GRACE = 86_400


DEFAULT_TAG_VALUE = "ok"
"""The value of a checked tag to which ``--tag`` gives none."""

MEMBER_TABLES: Mapping[str, type] = {
    "membership": MembershipConfig,
    "replication": ReplicationConfig,
    "kv": KvConfig,
    "net": NetConfig,
}
"""The tables of tunable settings, and the class of each, which is named after it. Users
can set the fields that declare a minimum value. The others exist for tests and
benchmarks."""

Config = TypeVar("Config")

_TYPE_DESCRIPTIONS = {bool: "true or false", int: "an integer", float: "a number"}


@dataclass(frozen=True)
class MemberSettings:
    """
    The settings of one member.

    Paths must be absolute.

    Raises:
        UsageError: A setting is invalid.
    """

    data_dir: Path | None = field(
        metadata=NodeOption(
            "data",
            OptionGroup.IDENTITY,
            help="The directory for the node's identity, messages and API socket.",
            argument="DIR",
            parse=parse_path,
            default="`$GOSSIPCHAT_DATA`, or [the system's usual"
            " place](../how-to/install.md#uninstall)",
            details="Its absolute path can be at most 98 bytes long (94 on macOS).",
        ).as_metadata(),
    )
    """None for a member that is embedded in an application and stores nothing."""
    seeds: tuple[HostPort, ...] = field(
        default=(),
        metadata=NodeOption(
            "seed",
            OptionGroup.JOINING,
            help="Join the cluster through the member at this address.",
            argument="HOST[:PORT]",
            parse=parse_address,
            details="The node keeps retrying until the seed responds.",
            short="s",
            is_repeatable=True,
        ).as_metadata(),
    )
    listen: HostPort = field(
        default=("127.0.0.1", DEFAULT_PORT),
        metadata=NodeOption(
            "listen",
            OptionGroup.JOINING,
            help="The address for cluster traffic, both UDP and TCP. Port 0 picks a"
            " free port.",
            argument="HOST[:PORT]",
            parse=parse_address,
            default="`127.0.0.1:7946`, or `0.0.0.0:7946` if a seed is on another host."
            " With a seed, [a free port](#the-default-listen-address) is used"
            " if 7946 is taken. A host that is its own seed uses the seed's port",
            short="l",
        ).as_metadata(),
    )
    advertise: HostPort | None = field(
        default=None,
        metadata=NodeOption(
            "advertise",
            OptionGroup.JOINING,
            help="The address at which other members contact this node. Set it if a"
            " port is forwarded to the node, or if members are on several networks.",
            argument="HOST[:PORT]",
            parse=parse_address,
            default="[derived](#the-advertised-address) from the listen address",
        ).as_metadata(),
    )
    reachable: str = field(
        default="auto",
        metadata=NodeOption(
            "reachable",
            OptionGroup.JOINING,
            help="Whether other members can connect to this node. If they cannot, it"
            " uses two of them as [relays](../explanation/networks.md). With"
            " `auto`, the node tests this when it joins and when its network"
            " changes.",
            choices=("auto", "yes", "no"),
            default="`auto`, which means `yes` if `--advertise` is set",
        ).as_metadata(),
    )
    proxy: ProxyConfig | None = field(
        default=None,
        metadata=NodeOption(
            "proxy",
            OptionGroup.JOINING,
            help="An HTTP [proxy](#proxies) for members that cannot be reached"
            " directly, as `http://[USER:PASSWORD@]HOST:PORT`, or `none`.",
            argument="URL",
            parse=parse_proxy,
            default="`$HTTPS_PROXY`",
            is_secret=True,
        ).as_metadata(),
    )
    discover: bool | None = field(
        default=None,
        metadata=NodeOption(
            "discover",
            OptionGroup.JOINING,
            help="Find members with the same key on the LAN, without a seed.",
            argument="yes|no",
            parse=parse_yes_no,
            default="`yes` if the node has a key and listens on the network, unless"
            " `--open` is set",
        ).as_metadata(),
    )
    label: str = field(
        default="",
        metadata=NodeOption(
            "label",
            OptionGroup.JOINING,
            help="A memberlist label of up to 255 bytes. Nodes with different labels"
            " ignore each other, which prevents clusters from merging by accident.",
            argument="TEXT",
        ).as_metadata(),
    )
    profile: str = field(
        default="lan",
        metadata=NodeOption(
            "profile",
            OptionGroup.JOINING,
            help="Serf's timing profile for probes and gossip.",
            choices=("lan", "wan", "local"),
            default="`lan`",
            details="Use the same one as any Serf agents in the cluster. Timeouts"
            " adapt to slow paths in every profile.",
        ).as_metadata(),
    )
    grace: float = field(
        default=DEFAULT_GRACE,
        metadata=NodeOption(
            "grace",
            OptionGroup.JOINING,
            help="How long a node that is stopping waits for running requests, and for"
            " another member to store its latest writes.",
            argument="SECONDS",
            parse=parse_seconds,
            default=f"`{DEFAULT_GRACE:g}`",
            details="Requests get three quarters of it. Give the service manager two"
            " seconds more. This option is provisional.",
        ).as_metadata(),
    )
    keyring: Path | None = field(
        default=None,
        metadata=NodeOption(
            "keyring",
            OptionGroup.ENCRYPTION,
            help="The cluster's keys, in the format of Serf's keyring file: a JSON"
            " array of base64 keys.",
            argument="FILE",
            parse=parse_path,
            default="`keyring.json` in the data directory, if it exists",
        ).as_metadata(),
    )
    open: bool = field(
        default=False,
        metadata=NodeOption(
            "open",
            OptionGroup.ENCRYPTION,
            help="Run without a key, and trust every address. Anyone who can reach the"
            " port, even from the internet, can then join, read and write public rooms,"
            " and change the key-value store.",
            details="A node without a key needs this for [public"
            " addresses](#a-node-without-a-key), for a `--listen` on the network, to"
            " admit other users on loopback, and if it had a key before.",
        ).as_metadata(),
    )
    name: str | None = field(
        default=None,
        metadata=NodeOption(
            "name",
            OptionGroup.IDENTITY,
            help="The node's name, which must be unique in the cluster.",
            argument="NAME",
            default="the host name and four hex digits",
            details="It must consist of 1 to 128 bytes of visible characters and"
            " single spaces.",
        ).as_metadata(),
    )
    tags: Mapping[str, str] = field(
        default_factory=dict,
        metadata=NodeOption(
            "tag",
            OptionGroup.SERF,
            help="Set a tag that other members can see and filter by.",
            argument="KEY=VALUE",
            parse=parse_pair,
            is_repeatable=True,
        ).as_metadata(),
    )
    replay: bool = field(
        default=False,
        metadata=NodeOption(
            "replay",
            OptionGroup.SERF,
            help="Also run event handlers for recent user events that were sent before"
            " the node joined, or while it was down.",
        ).as_metadata(),
    )

    # The remaining fields are not options.
    server: bool = False
    """Whether the member is a team's server, or is waiting to become one."""
    initial_key: bytes | None = field(default=None, repr=False)
    """A Serf agent's ``encrypt_key``, from which a missing keyring is created."""
    tags_file: Path | None = None
    """A Serf agent's ``tags_file``, in which changes to ``tags`` are saved."""
    replaces_agent: bool = False
    """Whether the settings come from a Serf agent's configuration."""
    is_library: bool = False
    """Whether a program embeds the member, so that advice must name its arguments."""
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Settings that override the profile's defaults, by table and then by name."""
    other_tables: Callable[[], Mapping[str, type]] = field(
        default=dict, compare=False, repr=False
    )
    """Loads the tables of the higher layers, if ``overrides`` has any of those."""

    def __post_init__(self) -> None:
        for setting in fields(self):
            if setting.metadata:
                _check_option(setting.metadata["option"], getattr(self, setting.name))
        if self.name is not None:
            _check_name(self.name)
        _check_label(self.label)
        if not 0 <= self.grace <= MAX_GRACE:
            requirement = f"must be from 0 to {MAX_GRACE:,} seconds"
            raise ConfigError("grace", self.grace, requirement)
        check_tags(self.all_tags)
        for table in self.overrides:
            self.config_for(MEMBER_TABLES.get(table) or self._other_table(table))

    def _other_table(self, table: str) -> type:
        tables = {**MEMBER_TABLES, **self.other_tables()}
        if table not in tables:
            raise UsageError(
                f"unknown table [{table}]; expected one of {', '.join(tables)}"
            )
        return tables[table]

    def config_for(self, config_class: type[Config]) -> Config:
        """
        Build a table's config object from the profile's defaults and the overrides.

        Raises:
            UsageError: An override is unknown, has the wrong type or is out of range.
        """
        table = config_class.__name__.removesuffix("Config").lower()
        overrides = self.overrides.get(table, {})
        for name, value in overrides.items():
            _check_override(config_class, table, name, value)
        # A config class has a constructor for each profile that changes its defaults.
        make_defaults: Any = getattr(config_class, self.profile, config_class)
        config: Config = replace(make_defaults(), **overrides)
        return config

    @property
    def checked_tags(self) -> Collection[str]:
        """The tags that are withheld until the node has run their checks."""
        return ()

    @property
    def all_tags(self) -> dict[str, str]:
        """The tags that the member has while all of its checks pass."""
        return {**dict.fromkeys(self.checked_tags, DEFAULT_TAG_VALUE), **self.tags}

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
    def keyring_file(self) -> Path | None:
        """
        The configured keyring file, or else the one in the data directory, if any.
        """
        if self.keyring is not None or self.data_dir is None:
            return self.keyring
        default = self.data / KEYRING_FILE
        try:
            return default if path_exists(default) else None
        except OSError:
            # The directory is inaccessible. Opening the file will report that properly.
            return default

    @property
    def was_protected(self) -> bool:
        """Whether the data directory last ran with a shared key or in a team."""
        return self.data_dir is not None and os.path.lexists(self.data / HAD_KEY_FILE)

    @property
    def uses_discovery(self) -> bool:
        """Whether the node looks for members on the LAN, provided that it has a key."""
        if self.discover is None:
            return not (self.open or is_loopback(self.listen[0]))
        return self.discover

    @property
    def is_keyless(self) -> bool:
        """Whether the node would run with neither a key nor ``--open``."""
        if self.was_protected:
            return False  # It would not start. See ``member.protection``.
        is_team = self.data_dir and is_in_team(self.data_dir)
        has_key = self.keyring_file or self.initial_key or is_team or self.server
        return not (self.open or has_key)

    @property
    def lacks_key(self) -> bool:
        """Whether the node would listen on the network without a key or ``--open``."""
        return self.is_keyless and not is_loopback(self.listen[0])


def is_in_team(data: Path) -> bool:
    """Return whether a data directory belongs to a device of a team."""
    return os.path.lexists(data / TEAM_DIRECTORY)


def check_tags(tags: Mapping[str, str], removed: Sequence[str] = ()) -> None:
    """Raise ``UsageError`` unless a user may set some tags, and remove others."""
    if not all(is_valid_unicode(text) for text in [*tags, *tags.values()]):
        raise UsageError("tag names and values must be valid UTF-8")
    if "" in tags:
        raise UsageError("a tag name cannot be empty")
    reserved = [name for name in [*tags, *removed] if is_reserved_tag(name)]
    if reserved:
        raise UsageError(
            f"the tag {reserved[0]!r} is reserved by gossipchat; choose a name that is"
            " not 'gc' and does not start with 'gc-'"
        )


def is_valid_unicode(text: str) -> bool:
    """Return whether a string is free of surrogates and can be encoded as UTF-8."""
    return not re.search("[\ud800-\udfff]", text)


def is_loopback(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback IP address."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    # A socket that accepts both IP versions reports an IPv4 peer as ::ffff:127.0.0.1.
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped.is_loopback
    return address.is_loopback


def _check_option(option: NodeOption, value: Any) -> None:
    """Check what a declaration implies. The library's values skip the parsers."""
    if option.choices and value not in option.choices:
        *others, last = option.choices
        raise ConfigError(option.name, value, f"must be {', '.join(others)} or {last}")
    if isinstance(value, Path) and (not value.is_absolute() or "\0" in str(value)):
        raise ConfigError(option.name, str(value), "must be an absolute path")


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
    expected_type = get_type_hints(config_class)[name]
    accepted_types = (int, float) if expected_type is float else (expected_type,)
    if type(value) not in accepted_types:
        description = _TYPE_DESCRIPTIONS[expected_type]
        raise ConfigError(full_name, value, f"must be {description}")
    if not minimums[name] <= value < 2**63:
        raise ConfigError(full_name, value, f"must be from {minimums[name]} to 2^63")
