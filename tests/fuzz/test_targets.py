"""Run the fuzz targets on their seeds and on past findings, without atheris."""

from collections.abc import Iterable

import pytest

from tests.fuzz.costs import Parser, Shape, check_costs
from tests.fuzz.targets import TARGETS

LONG_KEY = b"\xf0\x9f\x94\xa5" * 40
LONG_FRAME = b"\0\xfe\xc0\0\0\0\0\0" + b"a" * 0xC000


@pytest.mark.full
@pytest.mark.parametrize("name", TARGETS)
def test_parser_handles_its_seeds(name: str) -> None:
    target = TARGETS[name]
    assert target.seeds
    for fuzzed in target.inputs():
        check_costs(target.run, fuzzed)


def stretched(before: bytes, part: bytes, after: bytes) -> bytes:
    """Return an input whose middle part is repeated, and arrives in tiny reads."""
    shape = Shape(
        start=len(before),
        length=len(part),
        repeats=15_000 // len(part),
        fragment_bytes=len(part),
    )
    return shape.encode(before + part + after)


@pytest.mark.full
@pytest.mark.promise("clients")
@pytest.mark.parametrize(
    ("name", "before", "part", "after"),
    [
        ("http", b"GET / HTTP/1.1\r\nA: ", b"\r", b"\r\n\r\n"),
        (
            "alert",
            b'\n{"attachments":[{"image_url":{"%b":[' % LONG_KEY,
            b"1,",
            b"1]}}]}",
        ),
        ("signed_in", LONG_FRAME, b"\0\x81\0\0\0\0a", b""),
    ],
    ids=["head in fragments", "array with a long key", "message in tiny frames"],
)
def test_past_finding_costs_little_more_than_its_size(
    name: str, before: bytes, part: bytes, after: bytes
) -> None:
    check_costs(TARGETS[name].run, stretched(before, part, after))


def copies_its_buffer(reads: Iterable[bytes]) -> bytes:
    buffer = b""
    for data in reads:
        buffer = b"".join([buffer, data])
    return b""


def expands(reads: Iterable[bytes]) -> bytes:
    return (b"".join(reads) * 200)[:1]


def amplifies(reads: Iterable[bytes]) -> bytes:
    return b"".join(reads) * 10


@pytest.mark.parametrize("parser", [copies_its_buffer, expands, amplifies])
def test_expensive_parser_is_caught(parser: Parser) -> None:
    with pytest.raises(AssertionError, match="15001 bytes in 258 reads"):
        check_costs(parser, stretched(b"", b"a", b""))
