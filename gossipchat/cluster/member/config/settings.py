"""
A node's validated settings, from its command line and configuration file.

A node option is a field of ``NodeSettings`` with a ``NodeOption``. A setting for one of
the packages in ``TABLES`` is a field of the dataclass in that package's ``config``.
"""

import ipaddress
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple, Self, get_type_hints

from gossipchat.base.errors import ConfigError, RefusedError, UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.log_levels import log_level
from gossipchat.base.system.data_files import HAD_KEY_FILE, KEYRING_FILE, TEAM_DIRECTORY
from gossipchat.base.system.directories import API_FILE_NAME, command_for
from gossipchat.base.system.files import path_exists
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.types import DEFAULT_PORT
from gossipchat.cluster.member.config.checks import DEFAULT_TAG_VALUE, TagCheck
from gossipchat.cluster.member.config.options import (
    HostPort,
    NodeOption,
    OptionGroup,
    parse_address,
    parse_domain,
    parse_endpoint,
    parse_https_url,
    parse_pair,
    parse_path,
    parse_proxy,
    parse_rpc_address,
    parse_seconds,
    parse_token,
    parse_web_url,
    parse_yes_no,
)
from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.cluster.membership.identity import MAX_NAME_BYTES, is_reserved_tag
from gossipchat.cluster.routing.events import Reachable

ALL_INTERFACES = "0.0.0.0"  # noqa: S104
MAX_LABEL_BYTES = 255

DEFAULT_GRACE = 8.0
"""With the shutdown that follows, this fits the 10 s that ``docker stop`` allows."""

MAX_GRACE = 86_400

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"


TABLES = {
    "membership": "gossipchat.cluster.membership",
    "replication": "gossipchat.cluster.replication",
    "kv": "gossipchat.cluster.kv",
    "chat": "gossipchat.chat.protocol",
    "retention": "gossipchat.chat.storage",
    "files": "gossipchat.chat.files",
    "net": "gossipchat.cluster.member.net",
}
"""The configuration file's tables of tunable settings, and the package of each.
Users can set the fields of that package's config class that declare a minimum value.
The other fields exist for tests and benchmarks."""

KEYED_OPTIONS = ("tag", "check")
"""The options of the form ``KEY=VALUE``, which are tables in the configuration file."""

CHAT_TABLES = ("chat", "retention", "files")
"""The tables that a node without chat does not read."""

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
    nick: str | None = field(
        default=None,
        metadata=NodeOption(
            "nick",
            OptionGroup.IDENTITY,
            help="Your nick in the chat.",
            argument="NICK",
            default="your current nick; [at first](../explanation/people.md"
            "#the-default-nick) the node's name, or in a team your login name",
            details="It must consist of 1 to 32 visible characters, cannot contain a"
            " space, a comma or any of `! @ * ? ~`, and cannot start with any"
            " of `# & :`. The option takes effect only if its value differs"
            " from the one at the previous start, so a restart does not undo a"
            " change of nick.",
        ).as_metadata(),
    )
    irc: str | None = field(
        default=None,
        metadata=NodeOption(
            "irc",
            OptionGroup.CLIENTS,
            help="Where to serve [IRC clients](../how-to/use-irc.md).",
            argument="ENDPOINT",
            parse=parse_endpoint,
            default="closed until an IRC password exists, and then `tcp:6667`, or a"
            " free port if that is in use",
        ).as_metadata(),
    )
    web: str | None = field(
        default=None,
        metadata=NodeOption(
            "web",
            OptionGroup.CLIENTS,
            help="Where to serve the [web UI](../how-to/use-the-web-ui.md). Browsers on"
            " other devices get HTTPS with a self-signed certificate.",
            argument="ENDPOINT",
            parse=parse_endpoint,
            default="the same port as before. At first `tcp:8080`, or a free port if"
            " that is in use",
        ).as_metadata(),
    )
    web_url: str | None = field(
        default=None,
        metadata=NodeOption(
            "web-url",
            OptionGroup.CLIENTS,
            help="The public HTTPS address of the web UI behind a reverse"
            " [proxy](../how-to/sign-in-from-other-devices.md#use-a-real-certificate)."
            " Sign-in links use it.",
            argument="URL",
            parse=parse_web_url,
        ).as_metadata(),
    )
    allow_private_push: bool = field(
        default=False,
        metadata=NodeOption(
            "allow-private-push",
            OptionGroup.CLIENTS,
            help="Send [notifications](../how-to/get-notifications.md) to push services"
            " at private addresses too. Anyone who can sign in can then make the node"
            " send HTTPS requests into its own network.",
        ).as_metadata(),
    )
    socket_group: str | None = field(
        default=None,
        metadata=NodeOption(
            "socket-group",
            OptionGroup.CLIENTS,
            help="Give this Unix group access to the API socket. Its members can run"
            " every command, so they can also read the cluster key and direct"
            " messages.",
            argument="GROUP",
        ).as_metadata(),
    )
    server: bool = field(
        default=False,
        metadata=NodeOption(
            "server",
            OptionGroup.SERVER,
            help="Run as a team's [server](../how-to/add-a-server.md), as `gossipchat"
            " server run` does. A server remembers its command-line options.",
            details="It does not remember `--data`, `--rpc-addr`, secrets and options"
            " that can be repeated, except `--config`. To forget the others, delete"
            " `options.json` in the data directory. The defaults change to `--listen"
            " [::]:7946 --irc none` (`0.0.0.0` if one socket cannot serve both IP"
            " versions), and the web UI is served on port 443, or on a free port if"
            " that one cannot be used.",
        ).as_metadata(),
    )
    domain: str | None = field(
        default=None,
        metadata=NodeOption(
            "domain",
            OptionGroup.SERVER,
            help="The server's DNS name, for its links and its"
            " [certificate](../how-to/add-a-server.md#get-a-certificate).",
            argument="NAME",
            parse=parse_domain,
            default="none, so that the advertised IP address is used",
        ).as_metadata(),
    )
    accept_terms: bool = field(
        default=False,
        metadata=NodeOption(
            "accept-terms",
            OptionGroup.SERVER,
            help="Agree to the certificate authority's terms of service. Without this,"
            " `gossipchat server run` asks on a terminal, and otherwise requests no"
            " certificate.",
        ).as_metadata(),
    )
    acme_directory: str = field(
        default=LETS_ENCRYPT,
        metadata=NodeOption(
            "acme-directory",
            OptionGroup.SERVER,
            help="The ACME directory of the certificate authority. If this host does"
            " not trust its HTTPS certificate, set `$REQUESTS_CA_BUNDLE`.",
            argument="URL",
            parse=parse_https_url,
            default="that of Let's Encrypt",
        ).as_metadata(),
    )
    no_certificate: bool = field(
        default=False,
        metadata=NodeOption(
            "no-certificate",
            OptionGroup.SERVER,
            help="Do not request a certificate, and do not warn about that. The web UI"
            " then uses `web.pem` in the data directory, which is self-signed unless"
            " you replace it.",
        ).as_metadata(),
    )
    no_chat: bool = field(
        default=False,
        metadata=NodeOption(
            "no-chat",
            OptionGroup.SERF,
            help="Take part in the cluster, but not in the chat. The node stores no"
            " messages or files, forwards no messages, not even as a relay, and rejects"
            " chat commands. In a team, each restart cancels its open invites.",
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
    checks: Mapping[str, TagCheck] = field(
        default_factory=dict,
        metadata=NodeOption(
            "check",
            OptionGroup.SERF,
            help="Advertise the tag KEY only [while a command succeeds](#checks).",
            argument="KEY=COMMAND",
            parse=parse_pair,
            is_repeatable=True,
        ).as_metadata(),
    )
    event_handlers: tuple[EventHandler, ...] = field(
        default=(),
        metadata=NodeOption(
            "event-handler",
            OptionGroup.SERF,
            help="Run a shell command on [cluster events or queries](#event-handlers).",
            argument="[TYPE=]COMMAND",
            parse=lambda _, text: EventHandler.parse(text),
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
    rpc_addr: HostPort | None = field(
        default=None,
        metadata=NodeOption(
            "rpc-addr",
            OptionGroup.SERF,
            help="Serve Serf's"
            " [RPC](../how-to/migrate-from-serf.md#keep-your-configuration-and-scripts)"
            " protocol at this address, for the `serf` command and its client"
            " libraries. The default port is 7373.",
            argument="HOST:PORT",
            parse=parse_rpc_address,
            details="The connection is not encrypted. A client can read the cluster"
            " key, send events and stop the node, but cannot use the chat.",
        ).as_metadata(),
    )
    rpc_auth: str | None = field(
        default=None,
        repr=False,
        metadata=NodeOption(
            "rpc-auth",
            OptionGroup.SERF,
            help="The token that RPC clients must present. Set it in the configuration"
            " file to keep it out of the process list.",
            argument="TOKEN",
            parse=parse_token,
            details="It is required unless `--rpc-addr` is a loopback address. Without"
            " it, other users of this computer are admitted, unless the node [belongs"
            " to its user](#on-loopback-it-belongs-to-its-user).",
            is_secret=True,
        ).as_metadata(),
    )
    log_level: str = field(
        default="info",
        metadata=NodeOption(
            "log-level",
            OptionGroup.MONITORING,
            help="The least severe level to log: `debug`, `info`, `warn` or `error`.",
            argument="LEVEL",
            parse=lambda _, text: log_level(text),
            default="`info`",
        ).as_metadata(),
    )
    log_format: str = field(
        default="text",
        metadata=NodeOption(
            "log-format",
            OptionGroup.MONITORING,
            help="The format of log lines.",
            choices=("text", "json", "plain"),
            default="`text`",
            details="With `json`, each line is an object with the fields `time`,"
            " `level` and `message`. `plain` is for a person, as in `make run`: it says"
            " how to start chatting, and leaves out Twisted's routine messages.",
        ).as_metadata(),
    )
    metrics: str = field(
        default="none",
        metadata=NodeOption(
            "metrics",
            OptionGroup.MONITORING,
            help="Where to serve [metrics](../how-to/monitor.md) and health probes"
            " (`/metrics`, `/livez` and `/readyz`), for example `tcp:9746`.",
            argument="ENDPOINT",
            parse=parse_endpoint,
            default="`none`",
        ).as_metadata(),
    )

    # The remaining fields are not options.
    auto_listen: bool = field(default=False, compare=False)
    """Whether ``listen`` is only the default, which the service may replace. See
    ``gossipchat.server.daemon.auto_listen``."""
    server_options: Mapping[str, Any] = field(default_factory=dict, compare=False)
    """The options that a server saves for its next start, as they were written."""
    command_line: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """The options other than ``--data`` that start this node from any directory."""
    initial_key: bytes | None = field(default=None, repr=False)
    """A Serf agent's ``encrypt_key``, from which a missing keyring is created."""
    tags_file: Path | None = None
    """A Serf agent's ``tags_file``, in which changes to ``tags`` are saved."""
    replaces_agent: bool = False
    """Whether the settings come from a Serf agent's configuration."""
    is_main_node: bool = False
    """Whether the node uses the user's standard data directory."""
    is_library: bool = False
    """Whether a program embeds the member, so that advice must name its arguments."""
    unsupported_keys: tuple[str, ...] = field(default=(), compare=False)
    """The keys of a Serf agent's configuration that have been ignored."""
    overrides: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Settings that override the profile's defaults, by table and then by name."""

    def __post_init__(self) -> None:
        for field_name, option in OPTIONS.items():
            _check_option(option, getattr(self, field_name))
        if self.name is not None:
            _check_name(self.name)
        _check_label(self.label)
        if not 0 <= self.grace <= MAX_GRACE:
            requirement = f"must be from 0 to {MAX_GRACE:,} seconds"
            raise ConfigError("grace", self.grace, requirement)
        self._check_server()
        if IS_WINDOWS:
            self._check_windows_support()
        check_tags(self.all_tags)
        for table in self.overrides:
            self.config_for(table)

    def _check_server(self) -> None:
        conflicts = (self.no_chat, self.open, self.keyring, self.initial_key, self.nick)
        if self.server and any(conflicts):
            raise UsageError(
                "a server stores a team's chat, uses the team's keys and has no nick,"
                " so it cannot have --no-chat, --open, --keyring or --nick"
            )

    def _check_windows_support(self) -> None:
        if self.event_handlers:
            raise UsageError("event handlers are not supported on Windows")
        if self.checks:
            raise UsageError("checks are not supported on Windows")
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
    def all_tags(self) -> dict[str, str]:
        """The tags that the node has while all of its checks pass."""
        return {**dict.fromkeys(self.checks, DEFAULT_TAG_VALUE), **self.tags}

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
    def wants_certificate(self) -> bool:
        """Whether the node is a server whose web UI should get its own certificate."""
        has_other_tls = self.web_url or (self.web or "").startswith("ssl:")
        is_declined = self.no_certificate or self.web == "none" or has_other_tls
        return self.server and not is_declined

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

    def ignored_settings(self) -> list[str]:
        """Return a warning for each setting that another one makes ineffective."""
        web = {"--web-url": self.web_url}
        chat = {
            "--nick": self.nick,
            "--irc": self.irc not in (None, "none"),
            "--web": self.web not in (None, "none"),
            **{f"[{table}]": self.overrides.get(table) for table in CHAT_TABLES},
        }
        acme = {
            "--accept-terms": self.accept_terms,
            "--acme-directory": self.acme_directory != LETS_ENCRYPT,
        }
        server = {"--domain": self.domain, "--no-certificate": self.no_certificate}
        rules: list[tuple[str, bool, Mapping[str, object]]] = [
            ("with --no-chat", self.no_chat, {**chat, **web}),
            ("with --web none", self.web == "none", web),
            ("except on a server", not self.server, {**server, **acme}),
            (
                "with --no-certificate, --web-url, --web none or --web ssl:",
                self.server and not self.wants_certificate,
                acme,
            ),
            ("without --rpc-addr", not self.rpc_addr, {"--rpc-auth": self.rpc_auth}),
        ]
        return [
            f"{name} has no effect {condition}"
            for condition, applies, values in rules
            for name, value in values.items()
            if applies and value
        ]

    def require_key(self) -> None:
        """Raise ``RefusedError`` if the listen address needs a key that is missing."""
        if not self.lacks_key:
            return
        keygen = command_for(self.data, "keygen --write")
        raise RefusedError(
            f"refusing to listen on {self.listen[0]} without a key, because other hosts"
            f" could connect; create one with `{keygen}` and copy"
            f" {self.data / KEYRING_FILE} to every node's data directory, or pass"
            " --open to run without encryption"
        )


OPTIONS: dict[str, NodeOption] = {
    setting.name: setting.metadata["option"]
    for setting in fields(NodeSettings)
    if setting.metadata
}
"""Every node option, by the name of its field."""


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


def table_config(table: str) -> Any:
    """Return the config class for one of ``TABLES``, or raise ``UsageError``."""
    if table not in TABLES:
        raise UsageError(
            f"unknown table [{table}]; expected one of {', '.join(TABLES)}"
        )
    module = import_module(f"{TABLES[table]}.config")
    return getattr(module, f"{table.capitalize()}Config")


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
