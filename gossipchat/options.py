"""
The options of a node, and the service that `twistd gossipchat` makes of them.

To add an option, add a row to ``Options.optParameters`` and one to ``READERS``; the
configuration file knows it then, too. To add a face, add it to ``makeService``.

twistd parses the options, asks ``makeService`` for a service, forks, and only then
starts it: so nothing here opens or binds anything.
"""

from __future__ import annotations

import getpass
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.application.service import IService
from twisted.python import usage

from gossipchat import __version__
from gossipchat.chat.messages import clean_nick
from gossipchat.cli.node import light_imports
from gossipchat.errors import Refused, UsageError
from gossipchat.faces.socket.client import DATA_VARIABLE, default_data
from gossipchat.node.data_dir import NETWORK, kept_json
from gossipchat.node.face_port import ENDPOINTS
from gossipchat.node.settings import TABLES, EventHandler, NodeSettings
from gossipchat.types import log_level, split_host_port

if TYPE_CHECKING:
    from gossipchat.faces.irc.server import IrcFace
    from gossipchat.node.api import IChatNode

SETTING_OF = {"seed": "seeds", "event-handler": "event_handlers"}
"""Settings whose options have another name, dashes aside."""


def makeService(options: Options) -> IService:
    """
    The node of *options*, not started.

    Raises SystemExit with the sentence when it would be refused anyway.
    """
    with light_imports():
        from twisted.internet import reactor

        from gossipchat.faces.irc.config import irc_settings
        from gossipchat.faces.socket.server import SocketFace
        from gossipchat.node.process import steady_clock, use_clock
        from gossipchat.node.service import NodeService

    use_clock(reactor, steady_clock())
    settings = options.settings
    try:
        settings.require_key()
        irc = irc_settings(settings.faces.get("irc", {}))
    except UsageError as refusal:
        raise SystemExit(f"gossipchat: {refusal}") from None

    def socket_face(node: IChatNode) -> IService:
        return SocketFace(node, settings.socket, reactor, group=settings.socket_group)

    irc_faces: list[IrcFace] = []

    def irc_face(node: IChatNode) -> IService:
        from gossipchat.faces.irc.server import IrcFace

        irc_faces.append(IrcFace(node, settings.irc, irc, settings.data, reactor))
        return irc_faces[0]

    def web_face(node: IChatNode) -> IService:
        from gossipchat.faces.web.server import WebFace

        take_over = irc_faces[0].take_over if irc_faces else None
        return WebFace(node, settings.web, settings.data, reactor, irc=take_over)

    def metrics_face(node: IChatNode) -> IService:
        from gossipchat.faces.metrics import MetricsFace

        return MetricsFace(node, settings.metrics, settings.data, reactor)

    faces: list[Callable[[IChatNode], IService]] = [socket_face]
    if settings.irc != "none" and not settings.no_chat:
        faces.append(irc_face)
    if settings.web != "none" and not settings.no_chat:
        faces.append(web_face)
    if settings.metrics != "none":
        faces.append(metrics_face)
    return NodeService(settings, reactor, faces, options.read, options.parent)


FACES = ("irc",)
"""Faces that have settings of their own."""


class Options(usage.Options):
    """The options of a node, each with the sentence that ``--help`` prints."""

    synopsis = "[options]"
    longdesc = "Runs a gossipchat node: chat and cluster membership without a server."

    optFlags = [  # noqa: RUF012
        ["open", None, "Run beyond loopback without a key."],
        [
            "no-chat",
            None,
            "Be a member only: keep and pass on nothing that people say.",
        ],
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
         f" [default: {default_data()}]"],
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

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._seeds: list[str] = []
        self._tags: dict[str, str] = {}
        self._handlers: list[str] = []

    def opt_seed(self, where: str) -> None:
        """HOST:PORT of any member to join by. May be repeated."""
        self._seeds.append(where)

    opt_s = opt_seed

    def opt_tag(self, pair: str) -> None:
        """KEY=VALUE for others to see, as Serf's. May be repeated."""
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise usage.UsageError(f"--tag {pair}: write it as KEY=VALUE")
        self._tags[key] = value

    def opt_event_handler(self, handler: str) -> None:
        """[TYPE=]COMMAND to run at events and queries, as Serf's. May be repeated."""
        self._handlers.append(handler)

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
        with our sentence; UnfitFile when the file is to blame.
        """
        given, tags, config = self._given(), self._tags, self["config"]
        try:
            settings = settings_of(given, tags, None)
        except UsageError as mistake:
            raise usage.UsageError(str(mistake)) from None
        if not config:
            return settings
        try:
            return settings_of(given, tags, config)
        except UsageError as mistake:
            where = f"--config {config}"
            what = str(mistake).removeprefix(where).lstrip(": ")
            raise UnfitFile(f"{where}: {what}") from None

    def _given(self) -> dict[str, object]:
        """What was typed, by the names that the file has, too."""
        typed = {
            name: self[name] for name in READERS if isinstance(self.get(name), str)
        }
        if self._seeds:
            typed["seed"] = self._seeds
        if self._handlers:
            typed["event-handler"] = self._handlers
        if os.environ.get(DATA_VARIABLE):  # before the file: commands ask there, too
            typed.setdefault("data", str(default_data()))
        typed |= {flag: True for flag in ("open", "no-chat") if self[flag]}
        return typed


class UnfitFile(usage.UsageError, Refused):
    """What was typed is right, what the file of ``--config`` says is not."""


def settings_of(
    given: Mapping[str, Any], tags: Mapping[str, str], config: str | None
) -> NodeSettings:
    """
    The settings that the command line (*given* by name, and *tags*) and the
    configuration file at *config*, if there is one, give together.

    Relative paths count from where the command is run, those in the file from
    where the file is. Raises UsageError with a sentence.
    """
    told = configured(Path(config)) if config else {}
    merged = {**_agreed(given, told), **told, **given}
    known = {
        SETTING_OF.get(name, name.replace("-", "_")): read(name, merged[name])
        for name, read in READERS.items()
        if name in merged
    }
    known.setdefault("data", default_data())
    known.setdefault("nick", login_name())
    overrides = {table: told[table] for table in TABLES if table in told}
    all_tags = {**told.get("tag", {}), **tags}
    faces = told.get("faces", {})
    return NodeSettings(tags=all_tags, overrides=overrides, faces=faces, **known)


def _agreed(given: Mapping[str, Any], told: Mapping[str, Any]) -> dict[str, Any]:
    """What an invitation has left in the data directory (``node.invitations``)."""
    data = given.get("data") or told.get("data")
    folder = default_data() if data is None else _path("data", data)
    kept = kept_json(folder / NETWORK)
    names = ("listen", "seed", "label")
    return {one: kept[one] for one in names if one in kept} if kept else {}


def login_name() -> str:
    """Who is logged in, as far as it can serve as a nick."""
    try:
        name = getpass.getuser()
    except (KeyError, OSError):
        name = ""
    return clean_nick(name).lstrip("#:~?") or "user"


def configured(path: Path) -> dict[str, Any]:
    """What the TOML file *path* says, with its paths made absolute."""
    import tomllib  # 6 ms, and most nodes have no file

    try:
        told = tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as problem:
        raise UsageError(f"--config {path}: {problem.strerror}") from None
    except ValueError as problem:
        raise UsageError(f"--config {path} is no TOML: {problem}") from None
    known = {*READERS, "tag", "faces", *TABLES}
    for name, value in told.items():
        if name not in known:
            raise UsageError(
                f"--config {path}: {name} is no setting; there are"
                f" {', '.join(sorted(known))}"
            )
        if name in ("tag", "faces", *TABLES) and not isinstance(value, dict):
            raise UsageError(f"--config {path}: {name} is a table, [{name}]")
    for name, value in told.get("faces", {}).items():
        if name not in FACES or not isinstance(value, dict):
            tables = " and ".join(f"[faces.{one}]" for one in FACES)
            raise UsageError(f"--config {path}: faces has the tables {tables}")
    if not all(isinstance(value, str) for value in told.get("tag", {}).values()):
        raise UsageError(f"--config {path}: a tag's value is text, in quotes")
    for name in ("data", "keyring"):
        if isinstance(told.get(name), str):
            told[name] = str(path.absolute().parent / told[name])
    return told


def _text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise UsageError(f"{name} = {value!r}: want text")
    return value


def _flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise UsageError(f"{name} = {value!r}: want true or false")
    return value


def _yes_or_no(name: str, value: object) -> bool:
    if not isinstance(value, bool) and value not in ("yes", "no"):
        raise UsageError(f"--{name} {value}: write yes or no")
    return value in ("yes", True)


def _address(name: str, value: object) -> tuple[str, int]:
    text = _text(name, value)
    try:
        return split_host_port(text)
    except UsageError as mistake:
        raise UsageError(f"--{name} {mistake}") from None


def _addresses(name: str, value: object) -> tuple[tuple[str, int], ...]:
    several = value if isinstance(value, list) else [value]
    return tuple(_address(name, one) for one in several)


def _handlers(name: str, value: object) -> tuple[EventHandler, ...]:
    several = value if isinstance(value, list) else [value]
    return tuple(EventHandler.parse(_text(name, one)) for one in several)


def _path(name: str, value: object) -> Path:
    text = _text(name, value)
    if not text:  # as from a variable that is not set
        raise UsageError(f"--{name} is empty: name a path")
    return Path(os.path.abspath(os.path.expanduser(text)))


def _endpoint(name: str, value: object) -> str:
    text = _text(name, value)
    if text != "none" and not text.startswith(ENDPOINTS):
        raise UsageError(f"--{name} {text}: write it as tcp:8080, or none")
    return text


READERS: Mapping[str, Callable[[str, object], Any]] = {
    "seed": _addresses,
    "listen": _address,
    "advertise": _address,
    "discover": _yes_or_no,
    "name": _text,
    "data": _path,
    "keyring": _path,
    "open": _flag,
    "no-chat": _flag,
    "label": _text,
    "profile": _text,
    "nick": _text,
    "irc": _endpoint,
    "web": _endpoint,
    "metrics": _endpoint,
    "socket-group": _text,
    "event-handler": _handlers,
    "log-level": lambda name, value: log_level(_text(name, value)),
    "log-format": _text,
}
"""How each setting is read, from the command line and from the file."""
