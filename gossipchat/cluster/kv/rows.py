"""
Create and merge rows, each of which is the latest known write of one key.

A row is a last-writer-wins register, paired with a *horizon* that only rises. Merging
is therefore commutative, associative and idempotent, so members that have received the
same rows agree, in whatever order those arrived. Source: Shapiro et al., "Conflict-free
Replicated Data Types" (2011).

The horizon is the time until which the row is kept. A deletion is a row without a
value, called a *tombstone*, and must outlive every value that it replaced. Otherwise a
member that was away could bring that value back. Since a value without a ``ttl`` could
live forever, so does whatever replaces it. That includes another run's owned value.
"""

from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.memory import text_size
from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.wire.frames import FOREVER, MAX_KEY_BYTES, MAX_VALUE_BYTES, Row

ROW_OVERHEAD = 700
"""Bytes that each row counts in addition to its contents, for its objects and its
places in the table. A tombstone takes less, and a value that keeps being renewed more,
but all stay within a factor of two."""

LEASE_MS = 3_600_000
"""The time after which an owned value expires, unless its owner extends it."""

MAX_TTL = 100 * 365 * 86_400
"""The longest ``ttl``, in seconds. It keeps times of expiry far below ``FOREVER``."""


def merge(ours: Row | None, theirs: Row) -> Row:
    """Return the row with the higher version, and give it the later horizon."""
    if ours is None:
        return theirs
    is_newer = theirs.order_key > ours.order_key
    winner = theirs if is_newer else max(ours, theirs, key=_rank)
    horizon_ms = max(ours.horizon_ms, theirs.horizon_ms)
    # The table's indexes refer to our key, and each would keep its own copy alive.
    return replace(winner, key=ours.key, horizon_ms=horizon_ms)


def supersede(ours: Row | None, theirs: Row) -> Row:
    """
    Merge two rows, and keep the result for good if it ends another run's ownership.

    An owner that is cut off goes on extending its lease, so the horizon that we know
    says nothing about how long its value can return. This is no part of ``merge``,
    because it depends on which rows meet. The longer horizon spreads like any other.
    """
    merged = merge(ours, theirs)
    if ours is None or not (ours.is_owned or theirs.is_owned):
        return merged
    loser = min(ours, theirs, key=_rank)
    # A restarted member registers its values again. If that made them permanent, every
    # deploy would leave a row for each user who was online.
    is_restart = merged.is_owned and merged.writer == loser.writer
    if loser.is_owned and loser.run != merged.run and not is_restart:
        return replace(merged, horizon_ms=FOREVER)
    return merged


def new_row(
    write: Write, *, writer: str, order_key: int, run: int, wall_ms: int
) -> Row:
    """Return the row for a write, or a tombstone if its value is None."""
    if write.value is None:
        expires_ms = 0
    elif write.is_owned:
        expires_ms = wall_ms + LEASE_MS
    elif write.ttl is None:
        expires_ms = FOREVER
    else:
        expires_ms = max(1, wall_ms + round(write.ttl * 1000))
    return Row(
        key=write.key,
        value=write.value,
        order_key=order_key,
        run=run,
        expires_ms=expires_ms,
        horizon_ms=expires_ms,
        # A deletion must never grow a row, or a full store would refuse it.
        writer="" if write.value is None else writer,
        written_ms=wall_ms,
        is_owned=write.is_owned,
    )


def size_of(row: Row | None) -> int:
    """Estimate the memory that a row takes."""
    if row is None:
        return 0
    texts = text_size(row.key) + text_size(row.writer)
    return ROW_OVERHEAD + texts + len(row.value or b"") + len(row.extension)


def check_key(key: str) -> None:
    """Raise ``UsageError`` unless a key is valid."""
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise UsageError("a key must be valid Unicode text") from None
    if size == 0:
        raise UsageError("a key must not be empty")
    if size > MAX_KEY_BYTES:
        raise UsageError(
            f"the key has {size:,} bytes in UTF-8, but can have at most {MAX_KEY_BYTES}"
        )


def checked_write(
    key: str, value: bytes | None, ttl: float | None = None, *, is_owned: bool = False
) -> Write:
    """Return a write, or raise ``UsageError`` if an argument is invalid."""
    check_key(key)
    if value is not None and len(value) > MAX_VALUE_BYTES:
        raise UsageError(
            f"the value has {len(value):,} bytes, but can have at most"
            f" {MAX_VALUE_BYTES:,}: split it, or store where to find it"
        )
    if ttl is not None and is_owned:
        raise UsageError(
            "an owned value lives as long as its member, so it cannot also have a ttl:"
            " omit one of the two"
        )
    if ttl is not None and not 0 < ttl <= MAX_TTL:
        raise UsageError(
            f"ttl is {ttl}, but must be more than 0 seconds and at most 100 years: omit"
            " it for a value that never expires"
        )
    return Write(key=key, value=value, ttl=ttl, is_owned=is_owned)


def _rank(row: Row) -> tuple[int | bytes | str, ...]:
    # An extended lease has the same version, and wins by its expiry. The other fields
    # decide between two copies of a process that was cloned with its memory.
    return (
        row.order_key,
        row.run,
        row.expires_ms,
        row.value or b"",
        row.writer,
        row.written_ms,
        row.is_owned,
        row.extension,
    )
