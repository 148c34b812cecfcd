"""Find the API's stable requests and results, and describe their form in JSON."""

import json
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache

import msgspec
from msgspec import inspect

from gossipchat.api import schema
from gossipchat.apps.cli.commands import load_commands
from gossipchat.apps.cli.group import CATALOG, CatalogEntry
from gossipchat.base.stability import is_stable, stable_fields

NamedType = type[msgspec.Struct] | type[Enum]

SCALARS = {
    inspect.BoolType: "boolean",
    inspect.BytesType: "base64",
    inspect.FloatType: "number",
    inspect.IntType: "integer",
    inspect.NoneType: "null",
    inspect.StrType: "string",
}


def stable_requests() -> list[type[schema.Request]]:
    """Return the stable requests, sorted by module and then by name."""
    requests = filter(is_stable, schema.REQUESTS.values())
    return sorted(requests, key=lambda each: (each.__module__, each.wire_name()))


def stable_commands() -> list[CatalogEntry]:
    """Return the stable commands, sorted by name."""
    load_commands()
    commands = [entry for entry in CATALOG if entry.is_stable]
    return sorted(commands, key=lambda entry: entry.path)


def stable_results(*, with_commands: bool = True) -> list[NamedType]:
    """Return the types that stable requests and commands lead to, sorted by name."""
    unvisited: list[NamedType] = [schema.Greeting]
    if with_commands:
        unvisited += [entry.prints for entry in stable_commands() if entry.prints]
    for request in stable_requests():
        unvisited += [request.result_type(), *_types_of_fields(request)]
    found: dict[str, NamedType] = {}
    while unvisited:
        cls = unvisited.pop()
        if cls.__name__ in found:
            assert found[cls.__name__] is cls, f"two types are named {cls.__name__}"
            continue
        found[cls.__name__] = cls
        if issubclass(cls, msgspec.Struct):
            unvisited += _types_of_fields(cls)
    return [found[name] for name in sorted(found)]


@cache
def json_fields(struct: type[msgspec.Struct]) -> list[inspect.Field]:
    """Return a struct's stable fields."""
    info = inspect.type_info(struct)
    assert isinstance(info, inspect.StructType)
    marked = stable_fields(struct)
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


def _types_of_fields(struct: type[msgspec.Struct]) -> Iterator[NamedType]:
    for field in json_fields(struct):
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
