"""Serf's syntax for selecting events, as in ``--event-handler``."""

from collections.abc import Iterable
from typing import NamedTuple, Self

from gossipchat.base.errors import UsageError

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
