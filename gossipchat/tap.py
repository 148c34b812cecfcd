"""
The options of a node, and the service that `twistd gossipchat` makes of them.

To add an option, add a row to ``Options.optParameters``, and a case to ``_read_one``
unless it is plain text; the configuration file knows it then, too. To add a face, add
it to ``makeService``.

twistd parses the options, asks ``makeService`` for a service, forks, and only then
starts it: so nothing here opens or binds anything.
"""

from __future__ import annotations

import getpass
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from twisted.application.service import IService
from twisted.python import usage

from gossipchat import __version__
from gossipchat.chat.messages import clean_nick
from gossipchat.cli.node import light_imports
from gossipchat.client.connection import DATA_DIR_ENV_VAR, default_data_dir
from gossipchat.errors import RefusedError, UsageError
from gossipchat.node.data_dir import read_json
from gossipchat.node.settings import NETWORK_FILE, TABLES, EventHandler, NodeSettings
from gossipchat.types import log_level, split_host_port

MAX_SOCKET_PATH_BYTES = 107
"""A Linux sockaddr_un has 108 bytes, one of them the end."""
SETTING_OF = {"seed": "seeds", "event-handler": "event_handlers"}
"""Options that may be repeated, and their settings."""
FLAGS = ("open", "no-chat")
ALL_TABLES = ("tag", *TABLES)


def makeService(options: Options) -> IService:
    """The node, not started. Raises SystemExit when it would be refused anyway."""
    with light_imports():
        from twisted.internet import reactor

        from gossipchat.frontends.irc.config import parse_irc_settings
        from gossipchat.frontends.socket import SocketFrontend
        from gossipchat.node.api import ChatNode
        from gossipchat.node.driver import use_monotonic_clock
        from gossipchat.node.service import NodeService

    use_monotonic_clock(reactor)
    settings = options.settings
    try:
        settings.require_key()
        irc = parse_irc_settings(settings.irc_config)
    except UsageError as refusal:
        raise SystemExit(f"gossipchat: {refusal}") from None

    def faces(node: ChatNode) -> Iterator[IService]:
        """What is off is not imported."""
        yield SocketFrontend(
            node, settings.socket, reactor, group=settings.socket_group
        )
        take_over = None
        if settings.irc != "none" and node.has_chat:
            from gossipchat.frontends.irc.server import IrcFrontend

            irc_face = IrcFrontend(node, settings.irc, irc, settings.data, reactor)
            take_over = irc_face.take_over
            yield irc_face
        if settings.web != "none" and node.has_chat:
            from gossipchat.frontends.web.server import WebFrontend

            yield WebFrontend(node, settings.web, settings.data, reactor, irc=take_over)
        if settings.metrics != "none":
            from gossipchat.frontends.metrics import MetricsFrontend

            yield MetricsFrontend(node, settings.metrics, settings.data, reactor)

    return NodeService(settings, reactor, faces, options.read, options.parent)


class Options(usage.Options):
    """The options of a node, each with the sentence that ``--help`` prints."""

    synopsis = "[options]"
    longdesc = "Runs a gossipchat node: chat and cluster membership without a server."

    optFlags = [  # noqa: RUF012
        ["open", None, "Run beyond loopback without a key."],
        ["no-chat", None, "Be a member only: keep and pass on nothing people say."],
    ]

    optParameters = [  # noqa: RUF012
        ["listen", "l", None, "HOST:PORT of the cluster, UDP and TCP, port 0 for any"
         " free one. [default: 127.0.0.1:7946]"],
        ["advertise", None, None, "HOST:PORT that others are told. [default: what"
         " --listen says]"],
        ["discover", None, None, "yes or no: find members of the same key on the LAN."
         " [default: yes with a key beyond loopback]"],
        ["name", None, None, "The member's name, unique in the cluster."
         " [default: HOST-xxxx]"],
        ["data", None, None, "Directory of identity, log and sockets."
         f" [default: {default_data_dir()}]"],
        ["keyring", None, None, "The cluster's keys, as Serf's keyring file."
         " [default: keyring.json in --data, if it is there]"],
        ["label", None, None, "memberlist's label: keeps clusters apart that meet by"
         " accident."],
        ["profile", None, None, "Timings: lan, wan or local. [default: lan]"],
        ["nick", None, None, "Who speaks when nobody is named. [default: your login"
         " name]"],
        ["irc", None, None, "Where IRC clients connect, or none. [default: tcp:6667,"
         " or a free port, on this machine alone]"],
        ["web", None, None, "Where browsers find the page, or none. [default: tcp:8080,"
         " or a free port, on this machine alone]"],
        ["metrics", None, None, "Where /metrics, /livez and /readyz are served, such as"
         " tcp:9746. [default: none]"],
        ["socket-group", None, None, "A group whose members may use this node as its"
         " own user does."],
        ["log-level", None, None, "debug, info, warn or error. [default: info]"],
        ["log-format", None, None, "text or json. [default: text]"],
        ["config", None, None, "TOML file with these names and every setting; the"
         " command line wins."],
    ]  # fmt: skip

    settings: NodeSettings
    """What the options mean; there once they are parsed."""

    def opt_seed(self, where: str) -> None:
        """HOST:PORT of any member to join by. May be repeated."""
        self.setdefault("seed", []).append(where)

    opt_s = opt_seed

    def opt_tag(self, pair: str) -> None:
        """KEY=VALUE for others to see, as Serf's. May be repeated."""
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise usage.UsageError(f"--tag {pair}: write it as KEY=VALUE")
        self.setdefault("tag", {})[key] = value

    def opt_event_handler(self, handler: str) -> None:
        """[TYPE=]COMMAND to run at events and queries, as Serf's. May be repeated."""
        self.setdefault("event-handler", []).append(handler)

    def opt_version(self) -> None:
        """Display the version and exit."""
        print(f"gossipchat {__version__}")
        raise SystemExit(0)

    def getSynopsis(self) -> str:  # noqa: N802
        """The first line of ``--help``."""
        return "Usage: gossipchat node [options]    (or: twistd gossipchat [options])"

    def parseArgs(self, *rest: str) -> None:
        """What is no option has no meaning here. Raises twisted's UsageError."""
        if rest:
            raise usage.UsageError(
                f"{' '.join(rest)}: no option asks for that; a value stands right"
                " behind its option, as in --seed HOST:PORT"
            )

    def postOptions(self) -> None:
        """Check everything; raises as ``read``."""
        self.settings = self.read()

    def read(self) -> NodeSettings:
        """
        What the options mean, with the file as it is now. Raises twisted's UsageError,
        with our sentence; InvalidConfigFile when the file is to blame.
        """
        typed = {name: value for name, value in self.items() if value not in (None, 0)}
        typed |= {flag: True for flag in FLAGS if flag in typed}
        config = typed.pop("config", None)
        if os.environ.get(DATA_DIR_ENV_VAR):  # before the file: commands ask there, too
            typed.setdefault("data", str(default_data_dir()))
        try:
            settings = build_settings(typed, {})
        except InvalidConfigFile:
            raise
        except UsageError as mistake:
            raise usage.UsageError(str(mistake)) from None
        try:
            return (
                build_settings(typed, _configured(Path(config))) if config else settings
            )
        except UsageError as mistake:
            raise InvalidConfigFile(f"--config {config}: {mistake}") from None


class InvalidConfigFile(usage.UsageError, RefusedError):
    """What was typed is right, what a file says is not."""


def build_settings(
    command_line: Mapping[str, Any], config_file: Mapping[str, Any]
) -> NodeSettings:
    """
    What was *typed*, over what the configuration file says, over what an invitation has
    left in the data directory. Raises UsageError with a sentence.
    """
    config_file = dict(config_file)
    irc_config = {}
    if isinstance(config_file.get("irc"), dict):
        irc_config = dict(config_file.pop("irc"))
        if "listen" in irc_config:
            config_file["irc"] = irc_config.pop("listen")
    given = {**config_file, **command_line}
    data = _read("data", given["data"]) if "data" in given else default_data_dir()
    agreed = read_json(data / NETWORK_FILE, dict)
    if agreed is None and os.access(data / NETWORK_FILE, os.R_OK):
        cure = "delete it, and repeat `gossipchat invite` or `accept`"
        raise InvalidConfigFile(f"{data / NETWORK_FILE} is damaged: {cure}")
    for name in ("listen", "seed", "label", "name", "nick"):
        if agreed and name in agreed and name not in given:
            try:
                _read(name, given.setdefault(name, agreed[name]))
            except UsageError as mistake:
                raise InvalidConfigFile(f"{data / NETWORK_FILE}: {mistake}") from None
    plain: dict[str, Any] = {"data": data, "nick": _login_name()} | {
        SETTING_OF.get(name, name.replace("-", "_")): _read(name, value)
        for name, value in given.items()
        if name not in ALL_TABLES
    }
    settings = NodeSettings(
        tags={**config_file.get("tag", {}), **command_line.get("tag", {})},
        overrides={
            table: config_file[table] for table in TABLES if table in config_file
        },
        irc_config=irc_config,
        **plain,
    )
    if (size := len(os.fsencode(settings.socket))) > MAX_SOCKET_PATH_BYTES:
        raise UsageError(
            f"{settings.socket} has {size} bytes, and a socket's path ends at"
            f" {MAX_SOCKET_PATH_BYTES}: choose a shorter --data DIR"
        )
    return settings


def _login_name() -> str:
    try:
        return clean_nick(getpass.getuser()).lstrip("#:~?") or "user"
    except (KeyError, OSError):
        return "user"


def _configured(path: Path) -> dict[str, Any]:
    """What the TOML file *path* says; its paths count from where it is."""
    import tomllib  # 6 ms, and most nodes have no file

    try:
        told = tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as problem:
        raise UsageError(problem.strerror) from None
    except ValueError as problem:
        raise UsageError(f"is no TOML: {problem}") from None
    options = {str(row[0]) for row in Options.optParameters} - {"config"}
    known = sorted({*options, *FLAGS, *SETTING_OF, *ALL_TABLES})
    for name, value in told.items():
        if name not in known:
            raise UsageError(f"{name} is no setting; there are {', '.join(known)}")
        if name in ALL_TABLES and not isinstance(value, dict):
            raise UsageError(f"{name} is a table, [{name}]")
        if name in ("data", "keyring") and value and isinstance(value, str):
            told[name] = str(path.absolute().parent / os.path.expanduser(value))
    if not all(isinstance(value, str) for value in told.get("tag", {}).values()):
        raise UsageError("a tag's value is text, in quotes")
    return told


def _read(name: str, value: object) -> Any:
    """The setting that the option *name* means with *value*, typed or in the file."""
    if name in SETTING_OF:
        several = value if isinstance(value, list) else [value]
        return tuple(_read_one(name, one) for one in several)
    return _read_one(name, value)


def _read_one(name: str, value: object) -> object:
    match name, value:
        case "open" | "no-chat" | "discover", bool():
            return value
        case "open" | "no-chat", _:
            raise UsageError(f"{name} = {value!r}: want true or false")
        case "discover", _:
            if value not in ("yes", "no"):
                raise UsageError(f"--{name} {value}: write yes or no")
            return value == "yes"
        case "seed" | "listen" | "advertise", str(text):
            try:
                return split_host_port(text)
            except UsageError as mistake:
                raise UsageError(f"--{name} {mistake}") from None
        case "data" | "keyring", "":  # as from a variable that is not set
            raise UsageError(f"--{name} is empty: name a path")
        case "data" | "keyring", str(text):
            return Path(os.path.abspath(os.path.expanduser(text)))
        case "irc" | "web" | "metrics", str(text):
            if text != "none" and not text.startswith(("tcp:", "ssl:")):
                raise UsageError(f"--{name} {text}: write it as tcp:8080, or none")
            return text
        case "event-handler", str(text):
            return EventHandler.parse(text)
        case "log-level", str(text):
            return log_level(text)
        case _, str(text):
            return text
    raise UsageError(f"{name} = {value!r}: want text")
