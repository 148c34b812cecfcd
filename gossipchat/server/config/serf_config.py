"""
Translate a Serf agent's JSON configuration into a node's settings.

The keys, their types and the way that files are merged follow Serf's
``cmd/serf/command/agent/config.go``. What an agent makes of them follows ``command.go``
and ``agent.go`` beside it.
"""

import json
import math
import os
import socket
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from gossipchat.base.durations import parse_duration
from gossipchat.base.errors import UsageError, short_repr
from gossipchat.base.system.text_input import check_nesting, read_text_file
from gossipchat.base.types import DEFAULT_PORT
from gossipchat.cluster.member.config.options import HostPort, parse_address, parse_path
from gossipchat.cluster.member.config.settings import ALL_INTERFACES
from gossipchat.cluster.member.net.addresses import interface_hosts, resolve_blocking
from gossipchat.cluster.wire.keyring import parse_key
from gossipchat.server.config.event_filters import EventHandler
from gossipchat.server.config.settings import NodeSettings

_Strings = list[str | None]
_Tags = dict[str, str | None]

RENAMED_KEYS = {
    "node_name": "name",
    "bind": "listen",
    "advertise": "advertise",
    "keyring_file": "keyring",
    "log_level": "log-level",
    "rpc_addr": "rpc-addr",
    "rpc_auth": "rpc-auth",
    "replay_on_join": "replay",
    "profile": "profile",
    "tags": "tag",
}
"""The keys that differ from one of the node's options only in name."""

DURATION_KEYS = {
    "reconnect_interval": "reconnect_interval",
    "reconnect_timeout": "dead_timeout",
    "tombstone_timeout": "left_timeout",
}
"""The keys that hold a duration, and their settings in the ``membership`` table."""

SIZE_KEYS = ("query_size_limit", "query_response_size_limit")
"""The keys that have the same name in the ``membership`` table."""

IGNORED_KEYS: dict[str, tuple[Any, object]] = {
    "broadcast_timeout": (str, None),
    "disable_coordinates": (bool, False),
    "disable_name_resolution": (bool, False),
    "discover": (str, None),
    "enable_compression": (bool, False),
    "enable_syslog": (bool, False),
    "leave_on_terminate": (bool, True),
    "mdns": (dict, None),
    "msgpackusenewtimeformat": (bool, False),
    "protocol": (float, 5),
    "rejoin_after_leave": (bool, True),
    "retry_interval": (str, None),
    "retry_max_attempts": (float, 0),
    "skip_leave_on_interrupt": (bool, False),
    "statsd_addr": (str, None),
    "statsite_addr": (str, None),
    "syslog_facility": (str, None),
    "user_event_size_limit": (float, None),
    "validate_node_names": (bool, False),
}
"""The keys that have no effect, with the type of each and the value, if any, that
describes what a node does anyway. None of them may restrict access."""

KEY_TYPES: dict[str, Any] = {
    **dict.fromkeys([*RENAMED_KEYS, *DURATION_KEYS], str),
    **dict.fromkeys(SIZE_KEYS, float),
    **dict.fromkeys(["encrypt_key", "interface", "role"], str),
    **dict.fromkeys(["snapshot_path", "tags_file"], str),
    **dict.fromkeys(["event_handlers", "retry_join", "start_join"], _Strings),
    **{name: value_type for name, (value_type, _) in IGNORED_KEYS.items()},
    "replay_on_join": bool,
    "tags": _Tags,
}
"""Every key that an agent accepts."""

_TYPE_DESCRIPTIONS = {
    bool: "true or false",
    dict: "an object",
    float: "a number",
    str: "a string",
    _Strings: "an array of strings",
    _Tags: "an object whose values are strings",
}


class SerfConfig:
    """
    The configuration of one agent, which may consist of several files.

    Args:
        directory: The working directory, against which an agent resolves paths.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._keys: dict[str, Any] = {}

    def add_file(self, text: str, path: Path) -> dict[str, Any]:
        """
        Merge a file into the configuration.

        Returns:
            The options that the file sets, in the form that they have in a TOML file.
            ``complete_options`` and ``apply`` add what depends on other files too.

        Raises:
            UsageError: An agent would refuse the file.
        """
        keys = _parse_keys(text)
        for name, value in keys.items():
            is_list = isinstance(value, list)
            self._keys[name] = self._keys.get(name, []) + value if is_list else value

        options = {
            RENAMED_KEYS[name]: keys[name] for name in keys & RENAMED_KEYS.keys()
        }
        for name in options.keys() & {"listen", "rpc-addr"}:
            if options[name].startswith(":") and options[name][1:].isdigit():
                options[name] = ALL_INTERFACES + options[name]
        if "keyring" in options:
            options["keyring"] = str(self._find_keyring(options["keyring"], path))
        options["membership"] = {
            setting: seconds
            for name, setting in DURATION_KEYS.items()
            if (seconds := _parse_seconds(name, keys.get(name, "0")))
        }
        for name in filter(keys.get, SIZE_KEYS):
            options["membership"][name] = int(keys[name])
        return options

    def complete_options(self, options: dict[str, Any]) -> dict[str, Any]:
        """Add an agent's defaults and its role to the merged options of all files."""
        options = {"name": socket.gethostname(), "listen": ALL_INTERFACES, **options}
        if "role" in self._keys:
            options["tag"] = {**options.get("tag", {}), "role": self._keys["role"]}
        return options

    def apply(self, settings: NodeSettings) -> NodeSettings:
        """
        Add the keys that have no option, or that an agent adds to its command line.

        This blocks while a name in ``bind`` is resolved.

        Raises:
            UsageError: The keys are invalid, or conflict with each other.
        """
        keys = self._keys
        if "encrypt_key" in keys and "keyring_file" in keys:
            raise UsageError("encrypt_key and keyring_file cannot be used together")
        host, port = settings.listen
        joins = [*keys.get("start_join", ()), *keys.get("retry_join", ())]
        seeds = [*(_parse_seed(text, port) for text in joins), *settings.seeds]
        if "discover" in keys and not seeds and settings.discover is None:
            raise UsageError(
                "discover needs mDNS, which a node does not have, so it would stay"
                " alone; name a member with --seed or retry_join"
            )
        handlers = map(EventHandler.parse, keys.get("event_handlers", ()))
        return replace(
            self._load_tags(settings),
            listen=(_choose_bind_host(host, keys.get("interface")), port),
            seeds=tuple(dict.fromkeys(seeds)),
            # Two clusters of agents can share a key and a LAN, and still stay apart.
            discover=bool(settings.discover),
            event_handlers=(*handlers, *settings.event_handlers),
            initial_key=parse_key(keys["encrypt_key"])
            if "encrypt_key" in keys
            else None,
            replaces_agent=True,
            unsupported_keys=self._unsupported_keys(has_seeds=bool(seeds)),
        )

    def _find_keyring(self, name: str, config_file: Path) -> Path:
        """Look where an agent does, or else beside the file, as for a TOML file."""
        path = parse_path("keyring", str(self._directory / name))
        beside = parse_path(
            "keyring", str(config_file.parent / os.path.expanduser(name))
        )
        with suppress(OSError):
            if not path.exists() and beside.exists():
                return beside
        return path

    def _load_tags(self, settings: NodeSettings) -> NodeSettings:
        if "tags_file" not in self._keys:
            return settings
        if settings.tags:
            raise UsageError("tags_file cannot be used with tags, role or --tag")
        path = self._directory / self._keys["tags_file"]
        try:
            document = _parse_json(read_text_file(path), str(path))
        except FileNotFoundError:
            document = None  # The first change of tags creates the file.
        except OSError as exc:
            raise UsageError(f"cannot read tags_file {path}: {exc.strerror}") from None
        except ValueError:
            raise UsageError("tags_file is not a valid path") from None
        tags = {} if document is None else _convert(str(path), document, _Tags)
        return replace(settings, tags=tags, tags_file=path)

    def _unsupported_keys(self, *, has_seeds: bool) -> tuple[str, ...]:
        names = [
            name
            for name, (_, usual) in IGNORED_KEYS.items()
            if self._keys.get(name, usual) != usual
        ]
        # A node remembers members too, but not those that the agent has remembered.
        if "snapshot_path" in self._keys and not has_seeds:
            names.append("snapshot_path")
        return tuple(sorted(names))


def _parse_keys(text: str) -> dict[str, Any]:
    """Return a file's keys in lower case, without those that have no value."""
    document = _parse_json(text, "the file")
    if not isinstance(document, dict):
        raise UsageError("expected a JSON object with a Serf agent's configuration")
    keys: dict[str, Any] = {}
    for spelling, value in document.items():
        name = spelling.lower()
        # As in Serf, this is an error. It may be a misspelled encrypt_key or rpc_auth.
        if name not in KEY_TYPES:
            raise UsageError(f"a Serf agent has no key {short_repr(spelling)}")
        if name in keys:
            raise UsageError(f"the key {name} appears twice")
        keys[name] = None if value is None else _convert(name, value, KEY_TYPES[name])
    # A later file can turn this on, but not off.
    if not keys.get("replay_on_join"):
        keys["replay_on_join"] = None
    return {name: value for name, value in keys.items() if value not in (None, "")}


def _parse_json(text: str, source: str) -> object:
    check_nesting(text, source)
    try:
        return json.loads(text, parse_float=_parse_finite, parse_constant=_parse_finite)
    except ValueError as exc:
        raise UsageError(f"{source} has invalid JSON: {exc}") from None


def _parse_finite(text: str) -> float:
    """Refuse the numbers that Python's parser accepts and Go's does not."""
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{short_repr(text)} is not a finite number")
    return number


def _convert(name: str, value: object, value_type: Any) -> Any:
    """Check a value's type. Go reads a null inside it as an empty string."""
    try:
        converted = msgspec.convert(value, value_type)
    except ValueError:
        raise UsageError(f"{name} must be {_TYPE_DESCRIPTIONS[value_type]}") from None
    if value_type == _Tags:
        return {key: text or "" for key, text in converted.items()}
    if value_type == _Strings:
        return [text for text in converted if text]
    return converted


def _parse_seconds(name: str, text: str) -> float:
    seconds = parse_duration(text)
    if seconds is None:
        raise UsageError(
            f"{name} = {short_repr(text)}: expected a duration such as 30s or 24h"
        )
    return seconds


def _parse_seed(text: str, own_port: int) -> HostPort:
    """Parse ``[NAME/]HOST[:PORT]``. memberlist's default is the agent's own port."""
    address = text.split("/", 1)[-1]
    host, port = parse_address("seed", address)
    has_port = address not in (host, f"[{host}]")
    return host, port if has_port else own_port or DEFAULT_PORT


def _choose_bind_host(host: str, interface: str | None) -> str:
    # A name that does not resolve yet is tried again when the node starts.
    with suppress(UsageError):
        # Go prefers IPv4 if a name has both versions.
        host = min(resolve_blocking(host, 0), key=lambda each: ":" in each.host).host
    if interface is None:
        return host
    hosts = interface_hosts(interface)
    if not hosts:
        raise UsageError(
            f"the interface {short_repr(interface)} does not exist, or has no usable"
            " address"
        )
    if host == ALL_INTERFACES:
        return hosts[0]
    if host not in hosts:
        raise UsageError(
            f"the interface {short_repr(interface)} does not have the address {host}"
        )
    return host
