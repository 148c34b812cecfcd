"""
How a node option is declared, and the parsers for the values of options.

Each option is a field of ``MemberSettings`` or of a subclass. The command line,
``--help``, the keys of the configuration file and the reference page are all derived
from those fields.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from gossipchat.base.errors import UsageError
from gossipchat.base.types import split_host_port
from gossipchat.cluster.member.net.config import ProxyConfig

HostPort = tuple[str, int]
"""A host name or IP address, and a port."""


class OptionGroup(Enum):
    """The headings of ``--help`` and of the reference page, in order."""

    JOINING = "Joining a cluster"
    ENCRYPTION = "Encryption"
    IDENTITY = "Identity and storage"
    CLIENTS = "Connecting clients"
    SERVER = "Running a team's server"
    SERF = "Using the node like a Serf agent"
    MONITORING = "Logging and monitoring"
    GENERAL = "General"


@dataclass(frozen=True)
class NodeOption:
    """The declaration of an option. Its texts are Markdown."""

    name: str
    """The name on the command line and in the configuration file, without dashes."""
    group: OptionGroup
    help: str
    argument: str = ""
    """The placeholder for the value. Without this or ``choices``, it is a flag."""
    choices: tuple[str, ...] = ()
    """The valid values, if there are only a few."""
    parse: Callable[[str, str], object] | None = None
    """Converts the value, given the option's name, or raises ``UsageError``."""
    default: str = ""
    """A description of the default, if there is one."""
    details: str = ""
    """Further sentences, which only the reference page shows."""
    short: str | None = None
    """A letter that can stand for the name."""
    is_repeatable: bool = False
    """Whether the option can be given several times. Its value is then a tuple."""
    is_secret: bool = False
    """Whether error messages must leave the value out."""

    @property
    def is_flag(self) -> bool:
        """Whether the option takes no value on the command line."""
        return not (self.argument or self.choices)

    @property
    def syntax(self) -> str:
        """The option as it is written, such as ``--name NAME``."""
        return f"--{self.name} {self.argument or '|'.join(self.choices)}".rstrip()

    @property
    def summary(self) -> str:
        """The description that ``--help`` and the reference page begin with."""
        return f"{self.help} Can be repeated." if self.is_repeatable else self.help

    def as_metadata(self) -> dict[str, "NodeOption"]:
        """Return the metadata that attaches this option to a dataclass field."""
        return {"option": self}

    def convert(self, value: object) -> object:
        """Convert a value from the command line or a file, or raise ``UsageError``."""
        if self.is_repeatable:
            values = value if isinstance(value, list) else [value]
            return tuple(self._convert_one(item) for item in values)
        return self._convert_one(value)

    def _convert_one(self, value: object) -> object:
        if isinstance(value, bool) and (self.is_flag or self.parse is parse_yes_no):
            return value
        if self.is_flag:
            raise UsageError(f"{self.name} = {value!r}: expected true or false")
        if self.parse is parse_seconds:
            value = str(value)  # A configuration file has a number.
        if not isinstance(value, str):
            shown = self.name if self.is_secret else f"{self.name} = {value!r}"
            raise UsageError(f"{shown}: expected a string")
        return self.parse(self.name, value) if self.parse else value


def parse_address(name: str, text: str) -> HostPort:
    """Parse ``HOST[:PORT]``."""
    try:
        return split_host_port(text)
    except UsageError as exc:
        raise UsageError(f"--{name} {exc}") from None


def parse_path(name: str, text: str) -> Path:
    """Make a path absolute."""
    # An unset shell variable must not silently select the working directory.
    if not text:
        raise UsageError(f"--{name} is empty; expected a path")
    return Path(os.path.abspath(os.path.expanduser(text)))


def parse_proxy(name: str, text: str) -> ProxyConfig | None:
    """Parse a proxy's URL, or ``none``."""
    return None if text == "none" else ProxyConfig.parse(text, os.environ)


def parse_yes_no(name: str, text: str) -> bool:
    """Parse ``yes`` or ``no``. A configuration file may have a boolean instead."""
    if text not in ("yes", "no"):
        raise UsageError(f"--{name} {text}: expected yes or no")
    return text == "yes"


def parse_seconds(name: str, text: str) -> float:
    """Parse a number of seconds."""
    try:
        return float(text)
    except ValueError:
        raise UsageError(f"--{name} {text}: expected a number of seconds") from None


def parse_pair(name: str, text: str) -> tuple[str, str]:
    """Parse ``KEY=VALUE``."""
    key, separator, value = text.partition("=")
    if not key or not separator:
        raise UsageError(f"--{name} {text}: expected KEY=VALUE")
    return key, value
