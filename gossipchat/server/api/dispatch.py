"""Find a request's handler, check the caller's rights, and parse the request."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeVar, get_type_hints

import msgspec

from gossipchat.api.protocol import JsonObject
from gossipchat.api.requests.base import Access, Request
from gossipchat.base.errors import UnsupportedError, UsageError, short_repr
from gossipchat.cluster.member.config.settings import is_valid_unicode

Handler = Callable[[Any, Any], Any]
HandlerT = TypeVar("HandlerT", bound=Handler)


class HasRights(Protocol):
    """A caller whose rights can be checked."""

    def require(self, access: Access, action: str) -> None:
        """Raise ``RefusedError`` unless the caller has the rights for an action."""


class RequestDispatcher(Protocol):
    """Something that carries out requests, like ``Handlers``."""

    def dispatch(self, caller: HasRights, name: str, fields: JsonObject) -> Any:
        """Carry out a request, and return what its handler returns."""


class Handlers:
    """
    A set of requests, each with the function that carries it out.

    Args:
        parts: Other sets to include.
    """

    def __init__(self, *parts: Handlers) -> None:
        self._by_name: dict[str, tuple[type[Request], Handler]] = {}
        for part in parts:
            for request_type, handler in part._by_name.values():
                self._add(request_type, handler)

    def __contains__(self, name: str) -> bool:
        """Return whether the set has a request with the given name."""
        return name in self._by_name

    @property
    def names(self) -> set[str]:
        """The names of the requests."""
        return set(self._by_name)

    def register(self, handler: HandlerT) -> HandlerT:
        """Make a function the handler for the type of its ``request`` parameter."""
        self._add(get_type_hints(handler)["request"], handler)
        return handler

    def dispatch(self, caller: HasRights, name: str, fields: JsonObject) -> Any:
        """
        Carry out a request, given its own fields, and return what its handler returns.

        Raises:
            UnsupportedError: The request or one of its fields is unknown.
            UsageError: The request is invalid or not allowed.
        """
        if name not in self._by_name:
            raise UnsupportedError(
                f"unknown request {short_repr(name)}; the node may be older than this"
                " client"
            )
        request_type, handler = self._by_name[name]
        caller.require(request_type.access, f"send the request {name!r}")
        return handler(caller, _parse(request_type, fields))

    def run(self, caller: HasRights, request: Request) -> Any:
        """Do the same as ``dispatch``, for a request that this process has built."""
        name = request.wire_name()
        _, handler = self._by_name[name]
        caller.require(request.access, f"send the request {name!r}")
        return handler(caller, request)

    def _add(self, request_type: type[Request], handler: Handler) -> None:
        name = request_type.wire_name()
        if name in self._by_name:
            raise TypeError(f"the request {name!r} already has a handler")
        if not hasattr(request_type, "access"):
            raise TypeError(f"{request_type.__name__} must declare its access level")
        self._by_name[name] = (request_type, handler)


def _parse(request_type: type[Request], fields: JsonObject) -> Request:
    """Convert JSON to a request. A null field counts as left out."""
    request_name = request_type.wire_name()
    for name in fields:
        # An unknown field may be the one that makes the request safe, like `dry_run`.
        if name not in request_type.__struct_fields__:
            raise UnsupportedError(
                f"the request {request_name!r} has no field {short_repr(name)}; check"
                " the spelling, or upgrade the node if it is older than this client"
            )
    known = {name: value for name, value in fields.items() if value is not None}
    exempt = request_type.member_name_fields
    for name, value in known.items():
        if name not in exempt and not _is_valid_unicode(value):
            raise UsageError(f"{name} must be valid Unicode")
    try:
        return msgspec.convert(known, request_type)
    except (msgspec.ValidationError, UnicodeEncodeError) as exc:
        raise UsageError(f"invalid {request_name!r} request: {exc}") from None


def _is_valid_unicode(value: object) -> bool:
    """Return whether a field is free of the lone surrogates that JSON can express."""
    texts: list[object] = [value]
    if isinstance(value, list):
        texts = value
    elif isinstance(value, dict):
        texts = [*value, *value.values()]
    return all(is_valid_unicode(text) for text in texts if isinstance(text, str))
