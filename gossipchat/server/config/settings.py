"""
A node's settings: those of its member, and the options for the chat and the servers.

A node without chat accepts the same options, so they are all declared here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.log_levels import log_level
from gossipchat.base.system.data_files import KEYRING_FILE
from gossipchat.base.system.directories import API_FILE_NAME, command_for
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.cluster.member.config.options import (
    HostPort,
    NodeOption,
    OptionGroup,
    parse_pair,
)
from gossipchat.cluster.member.config.settings import MEMBER_TABLES, MemberSettings
from gossipchat.server.config.checks import TagCheck
from gossipchat.server.config.event_filters import EventHandler
from gossipchat.server.config.parsers import (
    parse_domain,
    parse_endpoint,
    parse_https_url,
    parse_rpc_address,
    parse_token,
    parse_web_url,
)

if TYPE_CHECKING:
    from gossipchat.cluster.member.running import RunningMember

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"

KEYED_OPTIONS = ("tag", "check")
"""The options of the form ``KEY=VALUE``, which are tables in the configuration file."""

CHAT_TABLES = ("chat", "retention", "files")
"""The tables that a node without chat does not read."""

TABLES = (*MEMBER_TABLES, *CHAT_TABLES)
"""The configuration file's tables of tunable settings."""


def load_chat_tables() -> Mapping[str, type]:
    """Return the classes of ``CHAT_TABLES``."""
    from gossipchat.chat.settings import CONFIG_CLASSES

    return CONFIG_CLASSES


@dataclass(frozen=True)
class NodeSettings(MemberSettings):
    """The settings of a node that runs as a process of its own."""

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
    is_main_node: bool = False
    """Whether the node uses the user's standard data directory."""
    unsupported_keys: tuple[str, ...] = field(default=(), compare=False)
    """The keys of a Serf agent's configuration that have been ignored."""
    other_tables: Callable[[], Mapping[str, type]] = field(
        default=load_chat_tables, compare=False, repr=False
    )

    def __post_init__(self) -> None:
        super().__post_init__()
        self._check_server()
        if IS_WINDOWS:
            self._check_windows_support()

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

    @property
    def checked_tags(self) -> Collection[str]:
        """The tags that the node advertises only while their checks pass."""
        return self.checks.keys()

    @property
    def socket(self) -> Path:
        """The path of the Unix socket that serves the client API."""
        return self.data / API_FILE_NAME

    @property
    def wants_certificate(self) -> bool:
        """Whether the node is a server whose web UI should get its own certificate."""
        has_other_tls = self.web_url or (self.web or "").startswith("ssl:")
        is_declined = self.no_certificate or self.web == "none" or has_other_tls
        return self.server and not is_declined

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


def settings_of(member: RunningMember) -> NodeSettings:
    """Return the current settings of a node's member."""
    assert isinstance(member.settings, NodeSettings)  # noqa: S101
    return member.settings
