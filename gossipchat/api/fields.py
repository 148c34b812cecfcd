"""
The fields of a request: how each is read, and what is said of one that is wrong.

The parameters of a request's function are annotated with these types. ``arguments``
reads what a client has sent into them, so that nothing is checked again later.
"""

from __future__ import annotations

import functools
import inspect
from base64 import b64decode
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, get_args, get_type_hints

from gossipchat.node.api import EntryId, NodeName, UsageError, conversation_name

MAX_NUMBER = 2**53
"""Above it, JSON numbers are not exact in every language."""

MAX_SECONDS = 3600
"""The longest that a request may wish to wait."""

KEY_SIZES = (16, 24, 32)


def parse_arguments(
    request: Callable[..., Any], given: dict[str, Any]
) -> dict[str, Any]:
    """
    The arguments for *request* in the fields *given*. Those that it doesn't know are
    skipped, null is as good as left out. Raises UsageError with the one that is wrong.
    """
    found = {}
    for name, field in _fields(request).items():
        value = given.get(name)
        if value is not None:
            try:
                found[name] = field.read(value)
            except ValueError as wanted:
                raise UsageError(f"{name} must be {wanted}") from None
        elif field.needed:
            raise UsageError(f"{name} is missing")
    return found


class _Field(NamedTuple):
    read: Callable[[Any], Any]
    """Raises ValueError with what was wanted, or a UsageError with a sentence."""
    needed: bool


@functools.cache
def _fields(request: Callable[..., Any]) -> dict[str, _Field]:
    """The parameters of *request*, each with the function in its annotation."""
    hints = get_type_hints(request, include_extras=True)
    fields = {}
    for name, parameter in inspect.signature(request).parameters.items():
        if name == "self":
            continue
        kinds = (hints[name], *get_args(hints[name]))  # Text, or Text | None
        read = next(k.__metadata__[0] for k in kinds if hasattr(k, "__metadata__"))
        fields[name] = _Field(read, parameter.default is parameter.empty)
    return fields


def is_integer(value: Any) -> bool:
    """Whether *value* is a JSON number without fraction."""
    return isinstance(value, int) and not isinstance(value, bool)


def integer_between(least: int, most: int) -> Callable[[Any], int]:
    """Reads a whole number in *least* to *most*."""

    def read(value: Any) -> int:
        if not is_integer(value) or not least <= value <= most:
            raise ValueError(f"a whole number in {least}..{most}")
        return int(value)

    return read


def _flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")
    return value


def _seconds(value: Any) -> float:
    number = isinstance(value, int | float) and not isinstance(value, bool)
    if not number or not 0 < value <= MAX_SECONDS:
        raise ValueError(f"a number of seconds above 0, at most {MAX_SECONDS}")
    return float(value)


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("text")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ValueError("proper Unicode") from None
    return value


def _texts(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise ValueError("a list of texts")
    return tuple(map(_text, value))


def _pairs(value: Any) -> dict[str, str]:
    if not isinstance(value, dict):
        raise ValueError("an object of texts")
    return {_text(name): _text(its) for name, its in value.items()}


def _member(value: Any) -> NodeName:
    if not isinstance(value, str) or not value:
        raise ValueError("a member's name")
    return NodeName(value)


def _members(value: Any) -> tuple[NodeName, ...]:
    if not isinstance(value, list):
        raise ValueError("a list of members' names")
    return tuple(map(_member, value))


def _payload(value: Any) -> bytes:
    try:
        return b64decode(_text(value), validate=True)
    except ValueError:
        raise ValueError("base64") from None


def _key(value: Any) -> bytes:
    try:
        key = b64decode(_text(value).strip(), validate=True)
    except ValueError:
        key = b""
    if len(key) not in KEY_SIZES:
        raise ValueError(
            "base64 of 16, 24 or 32 bytes, as `gossipchat keygen` prints it"
        )
    return key


Text = Annotated[str, _text]
TextList = Annotated[tuple[str, ...], _texts]
TextMap = Annotated[dict[str, str], _pairs]
Flag = Annotated[bool, _flag]
Seconds = Annotated[float, _seconds]
Number = Annotated[int, integer_between(0, MAX_NUMBER)]
Payload = Annotated[bytes, _payload]
"""Any bytes, in base64."""
Key = Annotated[bytes, _key]
"""One of the cluster's keys."""
ConversationName = Annotated[str, lambda value: conversation_name(_text(value))]
"""A room, or ``@`` and a user; read into its canonical name."""
MessageId = Annotated[EntryId, lambda value: EntryId.parse(_text(value))]
"""The id of a line."""
MemberName = Annotated[NodeName, _member]
"""Any text: a member's name may hold any bytes."""
MemberNames = Annotated[tuple[NodeName, ...], _members]
