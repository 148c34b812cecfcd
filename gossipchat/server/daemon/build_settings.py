"""Merge a node's command line, configuration files and saved options into settings."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from twisted.python import usage

from gossipchat.base.errors import RefusedError, StorageError, UsageError
from gossipchat.base.system.directories import DATA_DIR_ENV_VAR, default_data_dir
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.system.sockets import MAX_SOCKET_PATH_BYTES
from gossipchat.cluster.member.config.options import NodeOption, OptionGroup, parse_path
from gossipchat.cluster.member.config.settings import ALL_INTERFACES
from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.cluster.member.state_files import read_file
from gossipchat.server.config.checks import parse_check
from gossipchat.server.config.settings import (
    KEYED_OPTIONS,
    OPTIONS,
    TABLES,
    NodeSettings,
)
from gossipchat.server.data_files import SAVED_OPTIONS_FILE

CONFIG_OPTION = NodeOption(
    "config",
    OptionGroup.GENERAL,
    help="Read options and tunable settings from a TOML"
    " [file](#the-configuration-file), or a Serf agent's configuration from a JSON"
    " file or a directory. The command line takes precedence.",
    argument="FILE",
    parse=parse_path,
    is_repeatable=True,
)

COMMAND_LINE_OPTIONS = (
    *OPTIONS.values(),
    CONFIG_OPTION,
    NodeOption("version", OptionGroup.GENERAL, help="Print the version and exit."),
    NodeOption("help", OptionGroup.GENERAL, help="Show this help and exit."),
)

OPTIONS_BY_NAME = {option.name: option for option in (*OPTIONS.values(), CONFIG_OPTION)}
PATH_OPTIONS = [
    option.name for option in OPTIONS.values() if option.parse is parse_path
]

INVITE_OPTIONS = ("name",)
"""The options that ``gossipchat invite`` and ``accept`` save in the data directory."""

SERVER_OPTIONS = tuple(
    option.name
    for option in OPTIONS_BY_NAME.values()
    if (option is CONFIG_OPTION or not (option.is_secret or option.is_repeatable))
    and option.name not in ("data", "rpc-addr")
)
"""The options that a server saves in the data directory. The RPC port is left out,
because it would open again without its secret token."""

OPPOSITE_OPTIONS = (("no-certificate", "accept-terms"),)
"""A flag cannot be turned off, so one of a pair makes a server forget the other."""


class ConfigFileError(usage.UsageError, RefusedError):
    """A configuration file is invalid, although the command line itself is valid."""


def build_settings(
    command_line: Mapping[str, Any], config_file: Mapping[str, Any]
) -> NodeSettings:
    """
    Combine all sources of options into a node's settings.

    The command line overrides the configuration file, which overrides the options that
    an invite or a server saved in the data directory. Tags and checks are merged
    individually.

    Args:
        command_line: The options from the command line, by name.
        config_file: The contents of the configuration file.

    Raises:
        UsageError: An option is invalid.
    """
    options = {**config_file, **command_line}
    data_dir: Any = default_data_dir()
    if "data" in options:
        data_dir = OPTIONS_BY_NAME["data"].convert(options["data"])
    saved = _read_saved_options(data_dir, overridden=options)
    options |= saved
    server_options = {}
    if options.get("server") is True:
        given = {**saved, **command_line}
        server_options = {name: given[name] for name in SERVER_OPTIONS if name in given}
        options = _server_defaults() | options

    is_overridden = bool(os.environ.get(DATA_DIR_ENV_VAR))
    values: dict[str, Any] = {
        "data_dir": data_dir,
        "is_main_node": data_dir == default_data_dir() and not is_overridden,
        "proxy": ProxyConfig.from_environment(os.environ),
    }
    for field_name, option in OPTIONS.items():
        if option.name in options and option.name not in KEYED_OPTIONS:
            values[field_name] = option.convert(options[option.name])
    checks = _merge_keyed("check", command_line, config_file)
    settings = NodeSettings(
        tags=_merge_keyed("tag", command_line, config_file),
        checks={key: parse_check(key, value) for key, value in checks.items()},
        overrides={name: config_file[name] for name in TABLES if name in config_file},
        server_options=server_options,
        command_line=tuple(_format_options(command_line)),
        auto_listen="listen" not in options,
        **values,
    )
    if settings.nick is not None:
        # A node without chat loads nothing of it.
        from gossipchat.chat.team.identity.handles import validate_handle

        validate_handle(settings.nick)

    path_length = len(os.fsencode(settings.socket))
    if not IS_WINDOWS and path_length > MAX_SOCKET_PATH_BYTES:
        raise UsageError(
            f"the socket path {settings.socket} is {path_length} bytes long, but the"
            f" limit is {MAX_SOCKET_PATH_BYTES}; choose a shorter --data DIR"
        )
    return settings


def _merge_keyed(
    name: str, command_line: Mapping[str, Any], config_file: Mapping[str, Any]
) -> dict[str, Any]:
    pairs: Any = OPTIONS_BY_NAME[name].convert(command_line.get(name, []))
    return {**config_file.get(name, {}), **dict(pairs)}


def as_list(value: str | list[str]) -> list[str]:
    """Return the values of an option that may have been repeated."""
    return value if isinstance(value, list) else [value]


def _format_options(command_line: Mapping[str, Any]) -> Iterator[str]:
    for name, value in command_line.items():
        if (name, value) == ("log-format", "plain"):
            continue  # Its lines have no date, and nobody would read its greeting.
        option = OPTIONS_BY_NAME[name]
        if option.is_flag:
            yield f"--{name}"
        elif option.is_repeatable:
            yield from (f"--{name}={each}" for each in as_list(value))
        elif name not in PATH_OPTIONS:
            yield f"--{name}={value}"
        elif name != "data":
            yield f"--{name}={parse_path(name, value)}"


def _server_defaults() -> dict[str, Any]:
    # The import is deferred so that --help and usage errors are fast.
    from gossipchat.cluster.member.net.addresses import has_dual_stack, is_ipv6_only

    listen = "[::]" if has_dual_stack() or is_ipv6_only() else ALL_INTERFACES
    return {"listen": listen, "irc": "none"}


def _read_saved_options(
    data_dir: Path, overridden: Mapping[str, Any]
) -> dict[str, Any]:
    """Read and validate the saved options, skipping overridden ones."""
    path = data_dir / SAVED_OPTIONS_FILE
    if not os.access(path, os.R_OK):
        return {}  # If the directory is inaccessible, the node reports that properly.
    try:
        saved = read_file(data_dir, SAVED_OPTIONS_FILE, dict) or {}
    except StorageError as exc:
        raise ConfigFileError(str(exc)) from None
    skipped = set(overridden)
    for pair in OPPOSITE_OPTIONS:
        if not skipped.isdisjoint(pair):
            skipped.update(pair)
    is_server = "server" in saved or "server" in overridden
    options = {
        name: saved[name]
        for name in (SERVER_OPTIONS if is_server else INVITE_OPTIONS)
        if name in saved and name not in skipped
    }
    try:
        for name, value in options.items():
            OPTIONS_BY_NAME[name].convert(value)
    except UsageError as exc:
        raise ConfigFileError(f"{path}: {exc}") from None
    return options
