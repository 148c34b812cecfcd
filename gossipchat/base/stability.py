"""
Marks for the public declarations. Anything unmarked is internal.

Every 1.x release keeps what is *stable*, so that mark is permanent once it is released.
What is *provisional* is documented, but may still change. The references and
docs/reference/stable-names.txt are generated from the marks.
"""

from collections.abc import Callable
from enum import Enum
from typing import Annotated, TypeAlias, TypeVar, get_type_hints

T = TypeVar("T")
EnumT = TypeVar("EnumT", bound=type[Enum])

_STABLE = "stable"
_PROVISIONAL = "provisional"

Stable: TypeAlias = Annotated[T, _STABLE]
"""Marks a field, as in ``text: Stable[str]``."""

Provisional: TypeAlias = Annotated[T, _PROVISIONAL]
"""Marks a field that is documented, but not promised."""

_marks: dict[object, str] = {}
_may_grow: dict[type[Enum], bool] = {}


def stable(declaration: T) -> T:
    """Mark a request, a method or a property. Fields need marks of their own."""
    _marks[declaration] = _STABLE
    return declaration


def provisional(request: T) -> T:
    """Mark a request that is documented, but not promised."""
    _marks[request] = _PROVISIONAL
    return request


def stable_enum(*, may_grow: bool) -> Callable[[EnumT], EnumT]:
    """Mark an enumeration's values, and say whether a 1.x release may add others."""

    def mark(enumeration: EnumT) -> EnumT:
        _may_grow[enumeration] = may_grow
        return enumeration

    return mark


def is_stable(declaration: object) -> bool:
    """Return whether something is marked with ``stable``."""
    return _marks.get(declaration) == _STABLE


def is_documented(declaration: object) -> bool:
    """Return whether something is marked with ``stable`` or ``provisional``."""
    return declaration in _marks


def may_grow(enumeration: type[Enum]) -> bool:
    """Return whether 1.x may add values, or raise ``KeyError`` if it has no mark."""
    return _may_grow[enumeration]


def stable_fields(owner: type) -> list[str]:
    """Return the names of a class's stable fields, including inherited ones."""
    return _fields_with(owner, {_STABLE})


def documented_fields(owner: type) -> list[str]:
    """Return the names of a class's stable and provisional fields."""
    return _fields_with(owner, {_STABLE, _PROVISIONAL})


def _fields_with(owner: type, marks: set[str]) -> list[str]:
    hints = get_type_hints(owner, include_extras=True)
    return [
        name
        for name, hint in hints.items()
        if not marks.isdisjoint(getattr(hint, "__metadata__", ()))
    ]
