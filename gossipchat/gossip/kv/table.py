"""
One member's copy of the rows, with the hashes by which two copies are compared.

A row's *fingerprint* is a hash of all its fields. The keys are divided into buckets,
and a bucket's hash is the XOR of its fingerprints, so a write updates it at once.
"""

from collections.abc import Iterator, Mapping
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from zlib import crc32

import msgspec

from gossipchat.gossip.kv.rows import size_of
from gossipchat.gossip.wire.frames import FOREVER, ROW_BUCKETS, ROW_HASH_BYTES, Row

MAX_EXPIRIES_PER_STEP = 1024
"""Number of rows that expire in one step, which takes a few milliseconds."""


class Table:
    """
    The rows of one member, including tombstones and values that have expired.

    Attributes:
        live: The rows whose values can be read, by key. The object is never replaced,
            so that other threads can look up a key in it.
        hashes: The hash of each bucket, which is 0 for an empty one.
        size: The bytes that all rows count toward the limit.
        live_size: The part of ``size`` that belongs to the rows in ``live``.
    """

    def __init__(self) -> None:
        self.live: dict[str, Row] = {}
        self.hashes = [0] * ROW_BUCKETS
        self.size = 0
        self.live_size = 0
        self._rows: dict[str, Row] = {}
        self._buckets: list[dict[str, int]] = [{} for _ in range(ROW_BUCKETS)]
        self._expiries = _Deadlines()
        self._horizons = _Deadlines()
        self._wall_ms = 0
        self._changed: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Row]:
        return iter(self._rows.values())

    def get(self, key: str) -> Row | None:
        """Return a key's row, or None if it has none."""
        return self._rows.get(key)

    def value(self, key: str) -> bytes | None:
        """Return a key's value, unless it has expired. ``live`` may lag behind that."""
        row = self._rows.get(key)
        return row.value if row and row.expires_ms > self._wall_ms else None

    def fingerprints(self, bucket: int) -> Mapping[str, int]:
        """Return the fingerprint of each row in a bucket, by key."""
        return self._buckets[bucket]

    def store(self, row: Row) -> None:
        """Make a row the one for its key. The caller must have merged it."""
        self._unindex(row.key)
        bucket = bucket_of(row.key)
        fingerprint = _fingerprint(row)
        self._buckets[bucket][row.key] = fingerprint
        self.hashes[bucket] ^= fingerprint
        self.size += size_of(row)
        self._rows[row.key] = row
        self._horizons.set(row.key, row.horizon_ms)
        self._show_or_hide(row)

    def take_changed(self) -> tuple[str, ...]:
        """Return the keys whose readable value has changed since the last call."""
        changed = tuple(self._changed)
        self._changed.clear()
        return changed

    # --- Expiry -----------------------------------------------------------------------

    @property
    def next_expiry_ms(self) -> int:
        """The wall time by which ``expire`` should be called, or ``FOREVER``."""
        return self._expiries.earliest

    @property
    def next_horizon_ms(self) -> int:
        """The wall time by which ``purge`` should be called, or ``FOREVER``."""
        return self._horizons.earliest

    def expire(self, wall_ms: int) -> None:
        """Hide the values that have expired by a time. Their rows stay."""
        previous_ms = self._wall_ms
        self._wall_ms = max(0, wall_ms)
        if self._wall_ms < previous_ms:
            # The clock was set back, so some values were hidden too early.
            for row in self:
                if self._wall_ms < row.expires_ms <= previous_ms:
                    self._show_or_hide(row)
        for key in self._expiries.take_due(wall_ms):
            self._hide(key)

    def purge(self, until_ms: int) -> list[Row]:
        """Remove the rows whose horizon has passed by a time, and return them."""
        purged = []
        for key in self._horizons.take_due(until_ms):
            self._hide(key)
            self._unindex(key)
            purged.append(self._rows.pop(key))
        return purged

    def _unindex(self, key: str) -> None:
        row = self._rows.get(key)
        if row is not None:
            bucket = bucket_of(key)
            self.hashes[bucket] ^= self._buckets[bucket].pop(key)
            self.size -= size_of(row)

    def _show_or_hide(self, row: Row) -> None:
        if row.expires_ms <= self._wall_ms:
            self._hide(row.key)
            return
        shown = self.live.get(row.key)
        self.live[row.key] = row
        self.live_size += size_of(row) - size_of(shown)
        self._expiries.set(row.key, row.expires_ms)
        if shown is None or shown.value != row.value:
            self._changed[row.key] = None

    def _hide(self, key: str) -> None:
        shown = self.live.pop(key, None)
        if shown is not None:
            self.live_size -= size_of(shown)
            self._expiries.set(key, FOREVER)
            self._changed[key] = None


def bucket_of(key: str) -> int:
    """Return the index of the bucket that a key belongs to."""
    return crc32(key.encode()) % ROW_BUCKETS


def _fingerprint(row: Row) -> int:
    encoded = msgspec.msgpack.encode(row)
    digest = blake2b(encoded, digest_size=ROW_HASH_BYTES).digest()
    return int.from_bytes(digest)


class _Deadlines:
    """A priority queue of keys, in which each key has at most one time."""

    def __init__(self) -> None:
        self._times: dict[str, int] = {}
        self._heap: list[tuple[int, str]] = []
        """Also has outdated entries, because a heap cannot remove them cheaply."""

    @property
    def earliest(self) -> int:
        """A time before which no key is due."""
        return self._heap[0][0] if self._heap else FOREVER

    def set(self, key: str, time_ms: int) -> None:
        """Set or replace a key's time. ``FOREVER`` removes the key."""
        if time_ms == FOREVER:
            self._times.pop(key, None)
        elif self._times.get(key) != time_ms:
            self._times[key] = time_ms
            heappush(self._heap, (time_ms, key))
        # Otherwise a key with a long ttl would cost more with every renewal.
        if len(self._heap) > 2 * len(self._times):
            self._heap = [(each, name) for name, each in self._times.items()]
            heapify(self._heap)

    def take_due(self, now_ms: int) -> list[str]:
        """Remove and return up to ``MAX_EXPIRIES_PER_STEP`` keys that are due."""
        due: list[str] = []
        while self._heap and self.earliest <= now_ms:
            time_ms, key = heappop(self._heap)
            if self._times.get(key) == time_ms:
                del self._times[key]
                due.append(key)
            if len(due) == MAX_EXPIRIES_PER_STEP:
                break
        return due
