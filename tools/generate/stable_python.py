"""List the stable Python names and signatures, for ``stable_names``."""

import inspect
from collections.abc import Callable, Iterator
from enum import Enum
from types import NoneType, UnionType
from typing import Any, NewType, Union, get_args, get_origin, get_type_hints

from msgspec import Struct

import gossipchat
from gossipchat import client
from gossipchat.base.stability import is_stable, may_grow, stable_fields

PROTOCOL_METHODS = (
    *("__enter__", "__exit__", "__aenter__", "__aexit__", "__await__"),
    *("__iter__", "__next__", "__aiter__", "__anext__"),
)

INTERNAL_PARAMETERS = ("allow_new_identity", "is_expected", "unordered")
"""The keyword arguments of the Python client that only our own commands pass."""

PROVISIONAL_PARAMETERS = ("concurrency", "force", "grace", "min_members", "process")

PROVISIONAL_NAMES = (
    "gossipchat.AsyncCluster.kv",
    "gossipchat.AsyncCluster.ownership",
    "gossipchat.AsyncCluster.request",
    "gossipchat.AsyncCluster.request_all",
    "gossipchat.AsyncCluster.subscribe_ownership",
    "gossipchat.AsyncKeyValueStore",
    "gossipchat.Cluster.kv",
    "gossipchat.Cluster.ownership",
    "gossipchat.Cluster.request",
    "gossipchat.Cluster.request_all",
    "gossipchat.Cluster.subscribe_ownership",
    "gossipchat.KeyChange",
    "gossipchat.KeyValueStore",
    "gossipchat.OwnershipChange",
    "gossipchat.RemoteError",
    "gossipchat.RequestLostError",
    "gossipchat.TwistedCluster.kv",
    "gossipchat.TwistedCluster.ownership",
    "gossipchat.TwistedCluster.request",
    "gossipchat.TwistedCluster.request_all",
    "gossipchat.TwistedCluster.subscribe_ownership",
    "gossipchat.TwistedKeyValueStore",
    "gossipchat.WriteLostError",
)
"""The exports and methods that a 1.x release may still change. See stability.md."""


def python_lines() -> Iterator[str]:
    """Yield a line for each stable fact about the library and the Python client."""
    for package in (gossipchat, client):
        for name in package.__all__:
            path = f"{package.__name__}.{name}"
            if path not in PROVISIONAL_NAMES:
                yield from _export(path, getattr(package, name))


def enumeration_lines(
    label: str, enumeration: type[Enum], describe: Callable[[Enum], str]
) -> Iterator[str]:
    """Describe an enumeration, so that only a value that 1.x may add is a new line."""
    values = sorted(map(describe, enumeration))
    if may_grow(enumeration):
        yield f"{label}: 1.x may add values"
        yield from (f"{label} value {value}" for value in values)
    else:
        yield f"{label}: 1.x adds no values to {', '.join(values)}"


def _export(path: str, value: Any) -> Iterator[str]:
    if isinstance(value, NewType):
        yield f"python {path}: {_name_of(value.__supertype__)}"
    elif not isinstance(value, type):
        yield from _function(path, value)
    elif issubclass(value, Enum):
        yield from enumeration_lines(
            f"python {path}", value, lambda member: f"{member.name}={member.value}"
        )
    elif issubclass(value, Exception):
        yield from _exception(path, value)
    else:
        yield from _class(path, value)


def _exception(path: str, error: type[Exception]) -> Iterator[str]:
    for base in error.__mro__[1:]:
        is_public = base.__name__ in gossipchat.__all__ or base.__module__ == "builtins"
        if is_public and issubclass(base, Exception):
            yield f"python {path} is a {base.__name__}"
    hints = get_type_hints(error)
    for name in stable_fields(error):
        yield f"python {path}.{name}: {_name_of(hints[name])}"


def _class(path: str, cls: type) -> Iterator[str]:
    yield f"python {path}"
    # The other classes exist only for programs, so they have no internal methods.
    needs_marks = issubclass(cls, Struct | tuple | client.Client)
    if needs_marks:
        hints = get_type_hints(cls)
        for name in stable_fields(cls):
            yield f"python {path}.{name}: {_name_of(hints[name])}"
    for name, member in _our_members(cls).items():
        if f"{path}.{name}" in PROVISIONAL_NAMES:
            continue
        function: Any = member.fget if isinstance(member, property) else member
        function = getattr(function, "__func__", function)
        is_public = not name.startswith("_") and inspect.isfunction(function)
        if name in PROTOCOL_METHODS:
            yield f"python {path}.{name}"
        elif not is_public or (needs_marks and not is_stable(function)):
            continue
        elif isinstance(member, property):
            yield f"python {path}.{name}: {_result_of(function)}"
        else:
            yield from _function(f"{path}.{name}", function)
    if cls in (
        gossipchat.Cluster,
        gossipchat.AsyncCluster,
        gossipchat.TwistedCluster,
        gossipchat.ClusterService,
    ):
        yield from _function(path, vars(_owner_of(cls, "__init__"))["__init__"])


def _owner_of(cls: type, name: str) -> type:
    return next(base for base in cls.__mro__ if name in vars(base))


def _our_members(cls: type) -> dict[str, Any]:
    """Return the attributes of a class that our own code defines."""
    return {
        name: vars(owner)[name]
        for name in dir(cls)
        if (owner := _owner_of(cls, name)).__module__.startswith("gossipchat.")
    }


def _function(path: str, function: Callable[..., Any]) -> Iterator[str]:
    """Describe a function, so that only a new optional parameter is a new line."""
    hints = get_type_hints(inspect.unwrap(function))
    parameters = [
        parameter
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name not in ("self", "cls", *INTERNAL_PARAMETERS)
        if parameter.name not in PROVISIONAL_PARAMETERS
    ]
    required = [each.name for each in parameters if each.default is each.empty]
    yield f"python {path}({', '.join(required)}) -> {_result_of(function)}"
    for position, parameter in enumerate(parameters, 1):
        place = parameter.kind.description
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            place = f"position {position}"
        line = f"{parameter.name} ({place}): {_name_of(hints[parameter.name])}"
        if parameter.default is not parameter.empty:
            line += f" = {parameter.default!r}"
        yield f"python {path} parameter {line}"


def _result_of(function: Callable[..., Any]) -> str:
    original = inspect.unwrap(function)
    result = _name_of(get_type_hints(original)["return"])
    return f"coroutine of {result}" if inspect.iscoroutinefunction(original) else result


def _name_of(hint: Any) -> str:
    """Format a type without its module, and alike in every version of Python."""
    origin = get_origin(hint)
    arguments = [_name_of(argument) for argument in get_args(hint)]
    if origin in (Union, UnionType):
        # Equal unions share a cache entry in `typing`, so their order is arbitrary.
        return " | ".join(sorted(arguments, key=lambda name: (name == "None", name)))
    if origin is not None:
        return f"{_name_of(origin)}[{', '.join(arguments)}]"
    if isinstance(hint, list):
        return f"[{', '.join(map(_name_of, hint))}]"
    if hint is Ellipsis:
        return "..."
    if hint in (None, NoneType):
        return "None"
    if isinstance(hint, str):  # This is one of a Literal's choices.
        return repr(hint)
    name: str = hint.__name__
    return name
