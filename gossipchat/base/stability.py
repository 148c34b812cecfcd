"""
Marks for the declarations that every 1.x release keeps. Anything unmarked is internal.

The references and docs/reference/stable-names.txt are generated from the marks, and the
Python client relies only on marked fields. A mark that has been released is permanent.
"""

from collections.abc import Callable
from enum import Enum
from typing import Annotated, TypeAlias, TypeVar, get_type_hints

T = TypeVar("T")
EnumT = TypeVar("EnumT", bound=type[Enum])

_FIELD_MARK = "stable"

Stable: TypeAlias = Annotated[T, _FIELD_MARK]
"""Marks a field, as in ``text: Stable[str]``."""

_stable_declarations: set[object] = set()
_may_grow: dict[type[Enum], bool] = {}


def stable(declaration: T) -> T:
    """Mark a request, a method or a property. Fields need marks of their own."""
    _stable_declarations.add(declaration)
    return declaration


def stable_enum(*, may_grow: bool) -> Callable[[EnumT], EnumT]:
    """Mark an enumeration's values, and say whether a 1.x release may add others."""

    def mark(enumeration: EnumT) -> EnumT:
        _may_grow[enumeration] = may_grow
        return enumeration

    return mark


def is_stable(declaration: object) -> bool:
    """Return whether something is marked with ``stable``."""
    return declaration in _stable_declarations


def may_grow(enumeration: type[Enum]) -> bool:
    """Return whether 1.x may add values, or raise ``KeyError`` if it has no mark."""
    return _may_grow[enumeration]


def stable_fields(owner: type) -> list[str]:
    """Return the names of a class's marked fields, including inherited ones."""
    hints = get_type_hints(owner, include_extras=True)
    return [
        name
        for name, hint in hints.items()
        if _FIELD_MARK in getattr(hint, "__metadata__", ())
    ]
