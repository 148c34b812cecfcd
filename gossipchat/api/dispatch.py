"""Check a request against the request table, parse it and call its handler."""

from typing import Any

import msgspec

from gossipchat.api import schema
from gossipchat.api.caller import Caller, Handlers
from gossipchat.api.handlers import (
    cluster,
    conversations,
    files,
    invites,
    messages,
    people,
    team,
)
from gossipchat.api.protocol import JsonObject
from gossipchat.api.slash import typed_input
from gossipchat.errors import RefusedError, UnsupportedError, UsageError, short_repr

HANDLERS: Handlers = {
    **cluster.HANDLERS,
    **conversations.HANDLERS,
    **files.HANDLERS,
    **invites.HANDLERS,
    **messages.HANDLERS,
    **people.HANDLERS,
    **team.HANDLERS,
    **typed_input.HANDLERS,
}

_MEMBER_NAME_FIELDS = {"forget": {"name"}, "rtt": {"a", "b"}, "query": {"nodes"}}
"""The fields that need not be valid Unicode. Serf allows any bytes in a member name."""


def dispatch(caller: Caller, name: str, fields: JsonObject) -> Any:
    """
    Carry out a request, and return what its handler returns.

    Raises:
        UsageError: The request is unknown, invalid or not allowed.
    """
    spec = schema.REQUESTS.get(name)
    if spec is None:
        raise UnsupportedError(
            f"unknown request {short_repr(name)}; the node may be older than this"
            " client"
        )
    caller.require(spec.access, f"send the request {name!r}")
    if spec.needs_chat and not caller.node.has_chat:
        raise RefusedError(
            "chat is disabled because this node was started with --no-chat; use"
            " another node, or restart this one without that option"
        )
    return HANDLERS[spec.request_type](caller, _parse(spec, fields))


def _parse(spec: schema.RequestSpec, fields: JsonObject) -> schema.Request:
    """Convert JSON to a request. Unknown fields and null fields are ignored."""
    known = {
        name: fields[name]
        for name in spec.request_type.__struct_fields__
        if fields.get(name) is not None
    }
    exempt = _MEMBER_NAME_FIELDS.get(spec.name, ())
    for name, value in known.items():
        if name not in exempt and not _is_valid_unicode(value):
            raise UsageError(f"{name} must be valid Unicode")
    try:
        return msgspec.convert(known, spec.request_type)
    except (msgspec.ValidationError, UnicodeEncodeError) as exc:
        raise UsageError(f"invalid {spec.name!r} request: {exc}") from None


def _is_valid_unicode(value: object) -> bool:
    """Return whether a field is free of the lone surrogates that JSON can express."""
    texts: list[object] = [value]
    if isinstance(value, list):
        texts = value
    elif isinstance(value, dict):
        texts = [*value, *value.values()]
    try:
        for text in texts:
            if isinstance(text, str):
                text.encode()
    except UnicodeEncodeError:
        return False
    return True
