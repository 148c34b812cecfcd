"""Find the API's public requests and results, and describe their form in JSON."""

import json
from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import cache

import msgspec
from msgspec import inspect

from gossipchat.api import schema
from gossipchat.apps.cli.commands import load_commands
from gossipchat.apps.cli.group import CATALOG, CatalogEntry
from gossipchat.base.stability import (
    documented_fields,
    is_documented,
    is_stable,
    stable_fields,
)

NamedType = type[msgspec.Struct] | type[Enum]

SCALARS = {
    inspect.BoolType: "boolean",
    inspect.BytesType: "base64",
    inspect.FloatType: "number",
    inspect.IntType: "integer",
    inspect.NoneType: "null",
    inspect.StrType: "string",
}


class Scope(Enum):
    """Which marked declarations a function returns."""

    STABLE = auto()
    DOCUMENTED = auto()
    """The stable and the provisional ones."""


def requests_in(scope: Scope) -> list[type[schema.Request]]:
    """Return the requests, sorted by module and then by name."""
    is_included = is_stable if scope is Scope.STABLE else is_documented
    requests = filter(is_included, schema.REQUESTS.values())
    return sorted(requests, key=lambda each: (each.__module__, each.wire_name()))


def commands_in(scope: Scope) -> list[CatalogEntry]:
    """Return the commands, sorted by name."""
    load_commands()
    commands = [each for each in CATALOG if each.is_stable or scope is Scope.DOCUMENTED]
    return sorted(commands, key=lambda entry: entry.path)


def results_in(scope: Scope, *, with_commands: bool = True) -> list[NamedType]:
    """Return the types that the requests and commands lead to, sorted by name."""
    unvisited: list[NamedType] = [schema.Greeting]
    if with_commands:
        unvisited += [entry.prints for entry in commands_in(scope) if entry.prints]
    for request in requests_in(scope):
        unvisited += [request.result_type(), *_types_of_fields(request, scope)]
    found: dict[str, NamedType] = {}
    while unvisited:
        cls = unvisited.pop()
        if cls.__name__ in found:
            assert found[cls.__name__] is cls, f"two types are named {cls.__name__}"
            continue
        found[cls.__name__] = cls
        if issubclass(cls, msgspec.Struct):
            unvisited += _types_of_fields(cls, scope)
    return [found[name] for name in sorted(found)]


@cache
def json_fields(struct: type[msgspec.Struct], scope: Scope) -> list[inspect.Field]:
    """Return a struct's fields."""
    info = inspect.type_info(struct)
    assert isinstance(info, inspect.StructType)
    find_marked = stable_fields if scope is Scope.STABLE else documented_fields
    marked = find_marked(struct)
    return [field for field in info.fields if field.name in marked]


def describe_field(
    struct: type[msgspec.Struct],
    field: inspect.Field,
    name_of: Callable[[NamedType], str],
) -> str:
    """Describe a field's type, and its default if the JSON can leave it out."""
    description = _describe_type(field.type, name_of)
    if field.required or not struct.__struct_config__.omit_defaults:
        return description
    if field.default is None:
        return description.removesuffix(" or null") + ", optional"
    has_factory = field.default is msgspec.NODEFAULT
    default = field.default_factory() if has_factory else field.default
    return f"{description}, default `{json.dumps(msgspec.to_builtins(default))}`"


def _describe_type(info: inspect.Type, name_of: Callable[[NamedType], str]) -> str:
    match info:
        case inspect.StructType() | inspect.EnumType():
            return name_of(info.cls)
        case inspect.UnionType():
            return " or ".join(_describe_type(each, name_of) for each in info.types)
        case inspect.CollectionType():
            return f"list of {_describe_type(info.item_type, name_of)}"
        case inspect.DictType():
            return f"object of {_describe_type(info.value_type, name_of)}"
    return SCALARS[type(info)]


def _types_of_fields(struct: type[msgspec.Struct], scope: Scope) -> Iterator[NamedType]:
    for field in json_fields(struct, scope):
        yield from _named_types_in(field.type)


def _named_types_in(info: inspect.Type) -> Iterator[NamedType]:
    match info:
        case inspect.StructType() | inspect.EnumType():
            yield info.cls
        case inspect.UnionType():
            for option in info.types:
                yield from _named_types_in(option)
        case inspect.CollectionType():
            yield from _named_types_in(info.item_type)
        case inspect.DictType():
            yield from _named_types_in(info.value_type)
