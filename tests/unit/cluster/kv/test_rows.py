"""Test that rows merge to the same result in any order, and which writes are valid."""

from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.cluster.kv.rows import checked_write, merge
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import FOREVER, Row, Rows, read_array
from tests.unit.cluster.kv.builders import row


@st.composite
def rows(draw: st.DrawFn) -> Row:
    """Draw from few versions and times, so that ties are common."""
    value = draw(st.sampled_from([None, b"", b"a", b"b"]))
    times = st.sampled_from([10, 20, FOREVER])
    expires_ms = 0 if value is None else draw(times)
    return Row(
        key="key",
        value=value,
        order_key=draw(st.integers(1, 2)),
        run=draw(st.integers(1, 2)),
        expires_ms=expires_ms,
        horizon_ms=max(expires_ms, draw(times)),
        writer=draw(st.sampled_from("ab")),
        written_ms=draw(st.integers(1, 2)),
        is_owned=draw(st.booleans()),
        extension=draw(st.sampled_from([b"", b"x"])),
    )


@given(rows(), rows(), rows())
def test_merging_is_commutative_associative_and_idempotent(
    a: Row, b: Row, c: Row
) -> None:
    assert merge(a, b) == merge(b, a)
    assert merge(merge(a, b), c) == merge(a, merge(b, c))
    assert merge(a, a) == a
    assert merge(a, b).is_valid()


@given(st.lists(rows(), min_size=1, max_size=5))
def test_table_depends_only_on_the_merge_and_not_on_the_history(
    history: list[Row],
) -> None:
    stepwise = Table()
    for each in history:
        stepwise.store(merge(stepwise.get("key"), each))
    direct = Table()
    direct.store(reduce(merge, history))

    assert stepwise.hashes == direct.hashes
    assert (stepwise.size, stepwise.live_size) == (direct.size, direct.live_size)
    assert stepwise.counted_size == direct.counted_size
    assert stepwise.live == direct.live


def test_row_that_loses_still_raises_the_horizon_of_the_winner() -> None:
    brief = row(value=b"brief", order_key=2, expires_ms=10)

    assert merge(brief, row(order_key=1)) == replace(brief, horizon_ms=FOREVER)


@pytest.mark.parametrize(
    ("key", "size", "ttl", "message"),
    [
        ("", 0, None, "must not be empty"),
        ("é" * 257, 0, None, "514 bytes"),
        ("\ud800", 0, None, "valid Unicode"),
        ("key", 30_001, None, "30,001 bytes"),
        ("key", 0, 0, "ttl is 0"),
        ("key", 0, -1, "ttl is -1"),
        ("key", 0, 1e300, "at most 100 years"),
        ("key", 0, float("nan"), "ttl is nan"),
    ],
)
def test_invalid_write_is_explained(
    key: str, size: int, ttl: float | None, message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        checked_write(key, bytes(size), ttl)


def test_largest_key_and_value_are_valid() -> None:
    checked_write("é" * 256, bytes(30_000), 0.001)


@pytest.mark.parametrize(
    "fields",
    [
        ("\udc80", b"", 1, 1, 5, 5),
        ("é" * 257, b"", 1, 1, 5, 5),
        ("key", bytes(30_001), 1, 1, 5, 5),
        ("key", None, 1, 1, 5, 5),
        ("key", b"", 1, 1, 0, 5),
        ("key", b"", 1, 1, 6, 5),
        ("key", b"", 1, 1, 5, FOREVER + 1),
        ("key", b"", 1, 1, 5, 5, "\udc80"),
        ("key", b"", 1, 1, 5, 5, "anna", 1, False, bytes(1025)),
    ],
    ids=range(9),
)
def test_frame_with_an_impossible_row_is_rejected(fields: tuple[object, ...]) -> None:
    read_array((82, 1, (("key", b"", 1, 1, 5, 5),), 0), Rows)
    with pytest.raises(DecodeError):
        read_array((82, 1, (fields,), 0), Rows)
