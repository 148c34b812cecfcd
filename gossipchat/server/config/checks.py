"""The declaration of a check, from ``--check`` or the table ``[check]``."""

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from gossipchat.base.errors import UsageError

_Seconds = Annotated[float, Meta(ge=0.1, le=86_400)]


class TagCheck(Struct, frozen=True, forbid_unknown_fields=True):
    """A shell command that must succeed for the node to advertise a tag."""

    command: str
    interval: _Seconds = 1.0
    """Seconds from the start of one run to that of the next. Runs never overlap."""
    timeout: _Seconds = 2.0
    """Seconds after which the command is killed, and has failed."""


def parse_check(key: str, value: Any) -> TagCheck:
    """Convert a command, or a table with the fields of ``TagCheck``."""
    try:
        check = msgspec.convert(
            {"command": value} if isinstance(value, str) else value, TagCheck
        )
    except msgspec.ValidationError as exc:
        raise UsageError(
            f"check {key!r}: {exc}; expected a command in quotes, or a table with"
            " command, interval and timeout"
        ) from None
    # A shell succeeds at an empty command, which an unset variable could produce.
    if not check.command.strip() or "\0" in check.command:
        raise UsageError(f"check {key!r}: expected a command, as in KEY=COMMAND")
    return check
