"""Translate a Serf agent's JSON configuration into a node's options."""

import json
import re
import socket
from typing import Any, NamedTuple

from gossipchat.base.errors import UsageError
from gossipchat.gossip.wire.keyring import parse_key
from gossipchat.member.config.settings import ALL_INTERFACES

RENAMED_KEYS = {
    "node_name": "name",
    "bind": "listen",
    "advertise": "advertise",
    "keyring_file": "keyring",
    "log_level": "log-level",
    "rpc_addr": "rpc-addr",
    "rpc_auth": "rpc-auth",
    "replay_on_join": "replay",
    "event_handlers": "event-handler",
    "profile": "profile",
}
"""The keys that differ from one of the node's options only in name."""

DURATION_KEYS = {
    "reconnect_interval": "reconnect_interval",
    "reconnect_timeout": "dead_timeout",
    "tombstone_timeout": "left_timeout",
}
"""The Serf configuration keys that hold a duration, each mapped to the equivalent
setting in the ``membership`` table."""

BUILT_IN_KEYS = {"snapshot_path", "rejoin_after_leave", "leave_on_terminate"}
"""The Serf configuration keys that enable a feature which is always on in a node."""

_TYPE_DESCRIPTIONS: dict[type, str] = {
    list: "an array",
    dict: "an object",
    str: "a string",
}
_SECONDS_PER_UNIT = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART = re.compile(r"(\d+(?:\.\d*)?)(ns|us|ms|s|m|h)")


class SerfConfig(NamedTuple):
    """A Serf agent's configuration file, translated into options for a node."""

    options: dict[str, Any]
    """The node's options, in the form that they have in a TOML file."""
    key: bytes | None
    """The value of ``encrypt_key``."""
    unsupported: tuple[str, ...]
    """The keys that have no effect on a node."""


def parse_serf_config(text: str) -> SerfConfig:
    """
    Translate the contents of a file that ``serf agent -config-file`` accepts.

    Raises:
        UsageError: The text is not a JSON object, or a value is invalid.
    """
    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as exc:
        raise UsageError(f"invalid JSON: {exc}") from None
    if not isinstance(document, dict):
        raise UsageError("expected a JSON object with a Serf agent's configuration")
    # An agent treats an empty value like a missing key.
    agent = {name: value for name, value in document.items() if value not in (None, "")}

    options: dict[str, Any] = {"name": socket.gethostname(), "listen": ALL_INTERFACES}
    for name, option in RENAMED_KEYS.items():
        if name in agent:
            options[option] = agent.pop(name)
    options["seed"] = [
        *_take(agent, "start_join", list),
        *_take(agent, "retry_join", list),
    ]
    options["tag"] = _take(agent, "tags", dict)
    if "role" in agent:
        options["tag"]["role"] = agent.pop("role")
    options["membership"] = {
        setting: _parse_duration(name, _take(agent, name, str))
        for name, setting in DURATION_KEYS.items()
        if name in agent
    }
    key = (
        parse_key(_take(agent, "encrypt_key", str)) if "encrypt_key" in agent else None
    )
    if key is not None and "keyring" in options:
        raise UsageError("encrypt_key and keyring_file cannot be used together")

    unsupported = [
        name for name, value in agent.items() if not (name in BUILT_IN_KEYS and value)
    ]
    return SerfConfig(options=options, key=key, unsupported=tuple(sorted(unsupported)))


def _take(agent: dict[str, Any], name: str, expected: type) -> Any:
    value = agent.pop(name, expected())
    if not isinstance(value, expected):
        description = _TYPE_DESCRIPTIONS[expected]
        raise UsageError(f"{name} must be {description}")
    return value


def _parse_duration(name: str, text: str) -> float:
    """Convert a duration in Go's syntax, such as ``1h30m``, to seconds."""
    if _DURATION_PART.sub("", text):
        raise UsageError(f"{name} = {text!r}: expected a duration such as 30s or 24h")
    parts = _DURATION_PART.findall(text)
    return sum(float(amount) * _SECONDS_PER_UNIT[unit] for amount, unit in parts)
