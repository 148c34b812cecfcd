"""Values that Python allows, and that a careless library would trip over."""

import asyncio
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum, IntEnum
from fractions import Fraction
from pathlib import Path
from types import MappingProxyType
from typing import Any

from twisted.internet.defer import succeed

from gossipchat import RefusedError

SPECIAL_METHODS = """
    repr str format eq ne lt le gt ge hash bool len iter getitem contains add radd mul
    abs bytes getattr
""".split()  # noqa: SIM905


class BrokenError(Exception):
    """What the methods of a ``broken`` object raise."""


def _explode(*args: object) -> Any:
    raise BrokenError


def broken(base: type, *args: object, **overrides: object) -> Any:
    """Return an instance of a subclass in which nearly every method raises."""
    names = [f"__{name}__" for name in SPECIAL_METHODS]
    names += [name for name in dir(base) if not name.startswith("_")]
    return type("Broken", (base,), dict.fromkeys(names, _explode) | overrides)(*args)


def classless(base: type = object, *args: object) -> Any:
    """Return an object for which even ``isinstance`` can raise."""
    return broken(base, *args, __class__=property(_explode))


def posing_as(kind: type) -> Any:
    """Return a proxy that only claims to have a type."""
    return broken(object, __class__=kind)


def released_view() -> memoryview:
    with memoryview(b"gone") as view:
        return view


class Scalar:
    """A number like NumPy's, which derives from no builtin one."""

    def __init__(self, value: float) -> None:
        self._value = value

    def __float__(self) -> float:
        return float(self._value)

    def __index__(self) -> int:
        return int(self._value)


class OneShotMapping(Mapping[Any, Any]):
    """A mapping that fails if it is read again, as if it had been changed since."""

    def __init__(self, content: dict[Any, Any]) -> None:
        self._content = dict(content)

    def __getitem__(self, key: object) -> Any:
        return self._content.pop(key)

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._content))

    def __len__(self) -> int:
        return len(self._content)


def equivalents(value: Any) -> Iterator[Any]:
    """Yield the other forms of a valid argument, all of which must work too."""
    kind = type(value)
    if kind in (str, bytes, int, float):
        yield broken(kind, value)
        enum: Any = Enum
        yield enum("Choice", {"ONLY": value}, type=kind).ONLY
    if kind is bytes:
        yield bytearray(value)
        yield memoryview(bytes(byte for byte in value for _ in "12"))[::2]
        yield memoryview(value).cast("H")
    if kind is float:
        yield from (Decimal(value), Fraction(value), Scalar(value))
    if kind in (int, float):
        int_enum: Any = IntEnum
        yield from (Scalar(value), int_enum("Level", {"ONLY": int(value)}).ONLY)
    if kind is list:
        yield tuple(value)
        yield from ([each] for each in equivalents(value[0]))
    if kind is dict:
        ((key, item),) = value.items()
        yield from (MappingProxyType(value), OneShotMapping(value))
        yield {broken(str, key, __hash__=str.__hash__): item}
        yield from ({key: each} for each in equivalents(item))


def oddities(value: Any) -> Iterator[Any]:
    """Yield what a program might pass in place of a valid argument."""
    yield from (None, True, broken(object), classless(), released_view())
    yield from (posing_as(type(value)), (each for each in [value]))
    kind = type(value)
    if kind is str:
        # None of these is a host name that could be looked up.
        yield from ("\ud800" + value, "\udcff" + value, "\0" + value, "")
        yield "." * 70_000 + value
    if kind is bytes:
        yield bytes(5 << 20)
    if kind in (int, float):
        yield from (float("nan"), float("inf"), 1.7e308, 5e-324, Decimal("sNaN"), 1j)
        yield from (0, -1, 2**63 - 1, 2**64, 10**5000, -(10**5000), Fraction(10**400))
    if isinstance(value, Path):
        yield from (value / "\0", value / "\ud800")
    if kind is list:
        yield broken(list, value)
        yield from ([each] for each in oddities(value[0]))
    if kind is dict:
        ((key, item),) = value.items()
        yield broken(dict, value)
        yield from ({key: each} for each in oddities(item))
        for each in oddities(key):
            with suppress(Exception):  # Not every one can be hashed.
                yield {each: item}


def odd_results() -> Iterator[Any]:
    """Yield what a handler or a callback might return."""
    yield from oddities(b"ok")
    yield from ("text", 10**5000, ValueError("returned"), classless(bytes, b"ok"))
    yield from (broken(object, __await__=_explode), broken(object, __await__=id))
    yield broken(object, __repr__=lambda _: sys.exit())
    yield awaitable(classless)
    yield awaitable(lambda: succeed(b"ok"))
    loop = asyncio.new_event_loop()
    yield loop.create_future()
    loop.close()


def odd_errors() -> Iterator[BaseException]:
    """Yield what a handler or a callback might raise, other than an exit."""
    yield from (broken(Exception), broken(BaseException), broken(RefusedError))
    yield from (classless(Exception), classless(BaseException))
    yield broken(Exception, __str__=lambda _: broken(str, "text"))
    yield broken(Exception, __str__=lambda _: sys.exit())
    yield from (ValueError("\ud800"), ValueError(10**5000))
    yield from (GeneratorExit(), StopIteration(), asyncio.CancelledError())


def awaitable(get_result: Callable[[], object]) -> object:
    """Return an awaitable that needs no event loop, and need not be awaited."""

    def finish(_: object) -> Any:
        yield from ()
        return get_result()

    return broken(object, __await__=finish)
