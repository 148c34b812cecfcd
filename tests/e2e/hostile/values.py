"""
Generate text and protocol messages that are valid, but as costly as the limits allow.

Messages are generated from the type annotations of their classes, so a new frame or
datagram is covered as soon as it is defined.
"""

from random import Random
from typing import Any, TypeVar

from msgspec import inspect

MessageT = TypeVar("MessageT")

DEFAULT_MAX_LENGTH = 4096
"""The length that is used for a field whose type declares no limit."""

MAX_NESTED_ITEMS = 8
"""Maximum length of a list inside another list, which keeps a frame below its limit."""


def costly_text(rng: Random, size: int) -> str:
    """
    Return about ``size`` bytes of text that is expensive to parse, index or render.
    """
    match rng.randrange(5):
        case 0:
            # Distinct words make the search index larger than the text.
            return rng.randbytes(size * 3 // 7 + 1).hex(" ", 3)
        case 1:
            # IRC needs a separate line, with its own prefix, for each line of text.
            return "x\n" * (size // 2) + "x"
        case 2:
            # A single emoji makes Python store every character in four bytes.
            return "\N{BOMB}" + rng.randbytes(size // 2).hex()
        case 3:
            # JSON needs six bytes for each control character.
            return "x" + "\x01" * size
        case _:
            # Chinese is indexed by character, because it has no spaces between words.
            code_points = rng.choices(range(0x4E00, 0x9FA0), k=size // 3 + 1)
            return "".join(map(chr, code_points))


def extreme_message(rng: Random, cls: type[MessageT]) -> MessageT:
    """Return an instance of a struct whose fields are mostly at their limits."""
    message: MessageT = _extreme_value(rng, inspect.type_info(cls), is_nested=False)
    return message


def _extreme_value(rng: Random, info: inspect.Type, *, is_nested: bool) -> Any:
    match info:
        case inspect.StructType() | inspect.NamedTupleType():
            fields = {
                field.name: _extreme_value(rng, field.type, is_nested=is_nested)
                for field in info.fields
            }
            return info.cls(**fields)
        case inspect.VarTupleType():
            length = _extreme_length(rng, info)
            if is_nested:
                length = min(length, MAX_NESTED_ITEMS)
            return tuple(
                _extreme_value(rng, info.item_type, is_nested=True)
                for _ in range(length)
            )
        case inspect.TupleType():
            return tuple(
                _extreme_value(rng, item, is_nested=is_nested)
                for item in info.item_types
            )
        case inspect.UnionType():
            return _extreme_value(rng, rng.choice(info.types), is_nested=is_nested)
        case _:
            return _extreme_scalar(rng, info)


def _extreme_scalar(rng: Random, info: inspect.Type) -> object:
    match info:
        case inspect.IntType():
            lowest = info.ge or 0
            highest = info.le or (info.lt or 2**64) - 1
            return rng.choice([lowest, highest, rng.randint(lowest, highest)])
        case inspect.BytesType():
            return rng.randbytes(_extreme_length(rng, info))
        case inspect.StrType():
            length = _extreme_length(rng, info)
            return rng.randbytes(length).hex()[:length]
        case inspect.BoolType():
            return rng.random() < 0.5
        case inspect.EnumType():
            return rng.choice(list(info.cls))
        case inspect.NoneType():
            return None
    raise NotImplementedError(f"add a generator for {info} to {__name__}")


def _extreme_length(
    rng: Random, info: inspect.BytesType | inspect.StrType | inspect.VarTupleType
) -> int:
    shortest = info.min_length or 0
    longest = info.max_length or DEFAULT_MAX_LENGTH
    return rng.choice([shortest, longest, longest, rng.randint(shortest, longest)])
