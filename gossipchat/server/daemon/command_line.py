"""
Parse a node's command line, and describe it for ``--help``.

The options are declared in ``gossipchat.server.config.settings``.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
import textwrap
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from twisted.python import usage

from gossipchat import __version__
from gossipchat.base.errors import UsageError
from gossipchat.base.system.directories import (
    DATA_DIR_ENV_VAR,
    command_for,
    default_data_dir,
)
from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from gossipchat.base.types import Address
from gossipchat.cluster.member.config.options import NodeOption, OptionGroup, parse_path
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon import pid_file
from gossipchat.server.daemon.build_settings import (
    COMMAND_LINE_OPTIONS,
    OPTIONS_BY_NAME,
    PATH_OPTIONS,
    ConfigFileError,
    as_list,
    build_settings,
)

NODE_HELP = """\
Run a gossipchat node in the foreground. Press Ctrl-C to stop it.

  gossipchat node --seed HOST:PORT    join the cluster through that member"""

TWISTD_HELP = """\
Run a gossipchat node: cluster membership and peer-to-peer chat.

  twistd gossipchat --seed HOST:PORT       join a cluster, in the background
  twistd -n gossipchat --seed HOST:PORT    the same, in the foreground
  gossipchat members                       list the members
  gossipchat stop                          leave the cluster and stop the node

In the background, the node logs to twistd.log in the current directory.
twistd's own options, such as -n and --logfile, go before the word gossipchat."""

HELP_EPILOG = (
    "The default PORT is 7946."
    " An ENDPOINT is a Twisted server endpoint such as tcp:8080, or 'none' to turn the"
    " server off. It accepts only local connections unless it names an interface, as in"
    " tcp:8080:interface=0.0.0.0."
)

HELP_WIDTH = 80
HELP_INDENT = " " * 8


def _help_for(option: NodeOption) -> str:
    """Return an option's description as plain text."""
    default = f" Default: {option.default}." if option.default else ""
    without_links = re.sub(r"\[([^][]+)\]\([^)]+\)", r"\1", option.summary + default)
    return without_links.replace("`", "")


def _describe_option(option: NodeOption, width: int) -> str:
    short_name = f"-{option.short}, " if option.short else ""
    description = textwrap.fill(
        _help_for(option),
        width,
        initial_indent=HELP_INDENT,
        subsequent_indent=HELP_INDENT,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return f"  {short_name}{option.syntax}\n{description}"


class NodeOptions(usage.Options):
    """
    The command-line options of a node.

    Attributes:
        settings: The resulting settings, available once the options have been parsed.
    """

    synopsis = "gossipchat node"
    longdesc = NODE_HELP

    optFlags = [  # noqa: RUF012
        [option.name, option.short, _help_for(option)]
        for option in OPTIONS_BY_NAME.values()
        if option.is_flag
    ]
    optParameters = [  # noqa: RUF012
        [option.name, option.short, None, _help_for(option)]
        for option in OPTIONS_BY_NAME.values()
        if not option.is_flag
    ]

    settings: NodeSettings

    def __setitem__(self, name: str, value: Any) -> None:
        """Store a value. Twisted itself keeps only the last of a repeated option."""
        if OPTIONS_BY_NAME[name].is_repeatable:
            value = [*(self[name] or ()), value]
        super().__setitem__(name, value)

    def opt_help(self) -> None:
        """Print the help and exit."""
        # ``print`` writes the final newline separately, by when `head` may have exited.
        sys.stdout.write(f"{self}\n")
        raise SystemExit(0)

    def opt_version(self) -> None:
        """Print the version and exit."""
        print(f"gossipchat {__version__}")
        raise SystemExit(0)

    def getSynopsis(self) -> str:  # noqa: N802
        """Return the usage line at the top of ``--help``."""
        return f"Usage: {self.synopsis} [OPTIONS]\n"

    def getUsage(self, width: int | None = None) -> str:  # noqa: N802
        """Return the body of ``--help``, with the options grouped by task."""
        width = width or HELP_WIDTH
        sections = [self.longdesc]
        for group in OptionGroup:
            entries = [
                _describe_option(option, width)
                for option in COMMAND_LINE_OPTIONS
                if option.group is group
            ]
            sections.append("\n".join([f"{group.value}:", *entries]))
        sections.append(textwrap.fill(HELP_EPILOG, width))
        sections.append(f"The default data directory is {default_data_dir()}")
        return "\n\n".join(sections)

    def parseArgs(self, *args: str) -> None:
        """Reject positional arguments."""
        if args:
            raise usage.UsageError(
                f"unexpected argument {' '.join(args)!r}; a value must directly follow"
                " its option, as in --seed HOST:PORT"
            )

    def postOptions(self) -> None:
        """Validate the options and build ``settings``."""
        # A reload reads the options again, after twistd's --rundir has taken effect.
        self._directory = Path(os.curdir)
        with suppress(OSError):  # The working directory may have been deleted.
            self._directory = Path.cwd()
        self.settings = self.read()
        for name in PATH_OPTIONS:
            if self[name]:
                self[name] = str(parse_path(name, self[name]))
        super().__setitem__("config", _absolute_paths(self["config"] or ()))
        if self.pid_path is not None:
            self._check_pid_file(self.pid_path)

    @property
    def pid_path(self) -> Path | None:
        """The path of twistd's PID file, if it writes one."""
        path = self.parent.get("pidfile") if self.parent else None
        return Path(path).absolute() if path else None

    def read(self) -> NodeSettings:
        """
        Build the settings from the command line and the current configuration file.

        Raises:
            ConfigFileError: A configuration file is invalid.
            twisted.python.usage.UsageError: The command line is invalid.
        """
        # Twisted stores None for a parameter that was not given, and 0 or 1 for a flag.
        command_line: dict[str, Any] = {
            name: True if OPTIONS_BY_NAME[name].is_flag else value
            for name, value in self.items()
            if value not in (None, 0)
        }
        paths = [path for path in command_line.pop("config", ()) if path]
        if paths:
            # A server remembers the files, and may next start in another directory.
            absolute = _absolute_paths(paths)
            command_line["config"] = absolute if len(paths) > 1 else absolute[0]
        # The environment overrides the file, because clients do not read the file and
        # must still find the node's socket.
        if os.environ.get(DATA_DIR_ENV_VAR):
            command_line.setdefault("data", str(default_data_dir()))

        # Check the command line by itself first, so that errors name the right source.
        try:
            settings = build_settings(command_line, {})
        except UsageError as exc:
            raise usage.UsageError(str(exc)) from None
        config = paths or settings.server_options.get("config")
        if not config:
            return settings

        # Most nodes have no configuration file, and start sooner without the parsers.
        from gossipchat.server.config.files import read_config_files

        files = [Path(os.path.expanduser(path)) for path in as_list(config)]
        build = partial(build_settings, command_line)
        try:
            return read_config_files(files, self._directory, build)
        except UsageError as exc:
            raise ConfigFileError(str(exc)) from None

    def _check_pid_file(self, path: Path) -> None:
        """
        Remove a stale PID file, or exit with instructions if another node is using it.

        twistd checks the file right after this. It would complain only about the file,
        and the user might then get a second error about the data directory.
        """
        data_dir = self.settings.data
        if not is_locked(path):
            pid_file.remove_if_stale(path)
            return
        if not is_locked(data_dir / DATA_DIR_LOCK):
            raise SystemExit(
                f"gossipchat: another node is using {path}; give this one its own"
                " files, as in `twistd --pidfile=node2.pid --logfile=node2.log"
                " gossipchat ...`"
            )
        seeds = [str(Address(host, port)) for host, port in self.settings.seeds]
        second_node = ["twistd", "--pidfile=node2.pid", "--logfile=node2.log"]
        second_node += ["gossipchat", f"--data={data_dir}-2"]
        second_node += [f"--seed={seed}" for seed in seeds]
        lines = [f"gossipchat: a node is already running in {data_dir}."]
        stop = command_for(data_dir, "stop")
        lines += ["To replace it, stop it and try again:", f"    {stop}"]
        lines += ["To run a second node:", f"    {shlex.join(second_node)}"]
        raise SystemExit("\n".join(lines))


def _absolute_paths(paths: Sequence[str]) -> list[str]:
    return [str(parse_path("config", path)) for path in paths if path]
