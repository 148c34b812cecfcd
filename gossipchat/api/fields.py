"""
Validate the fields of a request and convert them to Python values.

The parameters of each request handler are annotated with the types defined here. Every
type carries a parser in its ``Annotated`` metadata. ``parse_arguments`` applies those
parsers, so a handler receives only valid values.

A parser rejects a value by raising ``ValueError`` with a phrase that completes the
sentence "FIELD must be ...", or ``UsageError`` with a complete error message.
"""

from __future__ import annotations

import functools
import inspect
from base64 import b64decode
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, get_args, get_type_hints

from gossipchat.node.api import EntryId, NodeName, UsageError, conversation_name

MAX_NUMBER = 2**53
"""Largest integer in a request. JavaScript cannot represent larger ones exactly."""

MAX_SECONDS = 3600
"""Longest timeout that a request can specify."""

KEY_SIZES = (16, 24, 32)
"""Valid sizes of a cluster key in bytes, for AES-128, AES-192 and AES-256."""


def parse_arguments(
    handler: Callable[..., Any], request: dict[str, Any]
) -> dict[str, Any]:
    """
    Convert the fields of a request to keyword arguments for its handler.

    Unknown fields are ignored, and a null field is treated as missing.

    Raises:
        UsageError: A field is invalid, or a required field is missing.
    """
    arguments = {}
    for name, field in _fields_of(handler).items():
        value = request.get(name)
        if value is not None:
            try:
                arguments[name] = field.parse(value)
            except ValueError as expected:
                raise UsageError(f"{name} must be {expected}") from None
        elif field.required:
            raise UsageError(f"{name} is missing")
    return arguments


def is_integer(value: Any) -> bool:
    """Return whether a decoded JSON value is an integer. Booleans do not count."""
    return isinstance(value, int) and not isinstance(value, bool)


def integer_between(minimum: int, maximum: int) -> Callable[[Any], int]:
    """Return a parser that accepts integers in the given inclusive range."""

    def parse(value: Any) -> int:
        if not is_integer(value) or not minimum <= value <= maximum:
            raise ValueError(f"an integer from {minimum} to {maximum}")
        return int(value)

    return parse


class _Field(NamedTuple):
    parse: Callable[[Any], Any]
    required: bool


@functools.cache
def _fields_of(handler: Callable[..., Any]) -> dict[str, _Field]:
    """Derive the fields of a request from its handler's signature."""
    hints = get_type_hints(handler, include_extras=True)
    fields = {}
    for name, parameter in inspect.signature(handler).parameters.items():
        if name == "self":
            continue
        # The annotated type is either the hint itself or part of ``X | None``.
        candidates = (hints[name], *get_args(hints[name]))
        annotated = next(hint for hint in candidates if hasattr(hint, "__metadata__"))
        fields[name] = _Field(
            parse=annotated.__metadata__[0],
            required=parameter.default is parameter.empty,
        )
    return fields


def _parse_flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")
    return value


def _parse_seconds(value: Any) -> float:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if not is_number or not 0 < value <= MAX_SECONDS:
        raise ValueError(f"a positive number of seconds, at most {MAX_SECONDS}")
    return float(value)


def _parse_text(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("a string")
    try:
        value.encode()
    except UnicodeEncodeError:  # JSON escapes can produce lone surrogates.
        raise ValueError("valid Unicode") from None
    return value


def _parse_text_list(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise ValueError("a list of strings")
    return tuple(map(_parse_text, value))


def _parse_text_map(value: Any) -> dict[str, str]:
    if not isinstance(value, dict):
        raise ValueError("an object with string values")
    return {_parse_text(key): _parse_text(text) for key, text in value.items()}


def _parse_member_name(value: Any) -> NodeName:
    if not isinstance(value, str) or not value:
        raise ValueError("a member name")
    return NodeName(value)


def _parse_member_names(value: Any) -> tuple[NodeName, ...]:
    if not isinstance(value, list):
        raise ValueError("a list of member names")
    return tuple(map(_parse_member_name, value))


def _parse_payload(value: Any) -> bytes:
    try:
        return b64decode(_parse_text(value), validate=True)
    except ValueError:
        raise ValueError("base64") from None


def _parse_key(value: Any) -> bytes:
    try:
        key = b64decode(_parse_text(value).strip(), validate=True)
    except ValueError:
        key = b""
    if len(key) not in KEY_SIZES:
        raise ValueError(
            "16, 24 or 32 bytes in base64, as printed by `gossipchat keygen`"
        )
    return key


Text = Annotated[str, _parse_text]
TextList = Annotated[tuple[str, ...], _parse_text_list]
TextMap = Annotated[dict[str, str], _parse_text_map]
Flag = Annotated[bool, _parse_flag]
Seconds = Annotated[float, _parse_seconds]
Number = Annotated[int, integer_between(0, MAX_NUMBER)]
MessageId = Annotated[EntryId, lambda value: EntryId.parse(_parse_text(value))]

Payload = Annotated[bytes, _parse_payload]
"""Arbitrary bytes, encoded in base64."""

Key = Annotated[bytes, _parse_key]
"""A cluster key, encoded in base64."""

ConversationName = Annotated[str, lambda value: conversation_name(_parse_text(value))]
"""A room name or ``@nick``, converted to its canonical form."""

MemberName = Annotated[NodeName, _parse_member_name]
"""A member name. It need not be valid Unicode, because Serf allows arbitrary bytes."""

MemberNames = Annotated[tuple[NodeName, ...], _parse_member_names]
