"""
One member's copy of the rows, with the hashes by which two copies are compared.

A row's *fingerprint* is a hash of all its fields. The keys are divided into buckets,
and a bucket's hash is the XOR of its fingerprints, so a write updates it at once.
"""

from collections.abc import Callable, Iterator, Mapping, Set
from hashlib import blake2b
from zlib import crc32

import msgspec

from gossipchat.cluster.kv.indexes import Deadlines, OwnedKeys, SortedRows
from gossipchat.cluster.kv.rows import size_of
from gossipchat.cluster.wire.frames import FOREVER, ROW_BUCKETS, ROW_HASH_BYTES, Row


class Table:
    """
    The rows of one member, including tombstones and values that cannot be read.

    Other threads may call ``read`` and ``read_prefix``.

    Attributes:
        live: The rows whose values can be read, by key, as ``take_changed`` reports
            them. It follows the time and the runs in steps, so it may lag behind.
        hashes: The hash of each bucket, which is 0 for an empty one.
        size: The bytes that all rows take.
        counted_size: The part of ``size`` that counts toward ``max_bytes``. It leaves
            out the invisible rows that will expire.
        live_size: The part of ``counted_size`` that belongs to the rows in ``live``.
        on_row: Called with the key of each row that is stored or removed.
        on_runs: Called whenever ``runs`` changes.
    """

    def __init__(self) -> None:
        self.live: dict[str, Row] = {}
        self.hashes = [0] * ROW_BUCKETS
        self.size = 0
        self.counted_size = 0
        self.live_size = 0
        self.on_row: Callable[[str], None] = lambda key: None
        self.on_runs: Callable[[], None] = lambda: None
        self._rows: dict[str, Row] = {}
        self._buckets: list[dict[str, int]] = [{} for _ in range(ROW_BUCKETS)]
        self._expiries = Deadlines()
        self._horizons = Deadlines()
        """Has only the rows that are not in ``live``."""
        self._with_values = SortedRows()
        self._owned = OwnedKeys()
        self._runs: set[int] = set()
        self._wall_ms = 0
        self._changed: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def __getitem__(self, key: str) -> Row:
        return self._rows[key]

    def __iter__(self) -> Iterator[Row]:
        return iter(self._rows.values())

    def get(self, key: str) -> Row | None:
        """Return a key's row, or None if it has none."""
        return self._rows.get(key)

    def read(self, key: str, wall_ms: int) -> Row | None:
        """Return a key's row, if its value can be read at a time."""
        row = self._rows.get(key)
        return row if row is not None and self._is_readable_at(row, wall_ms) else None

    def read_prefix(self, prefix: str, wall_ms: int) -> list[Row]:
        """Return the rows under a prefix that can be read at a time, sorted by key."""
        rows = self._with_values.under(prefix)
        # This is ``_is_readable_at``, whose call would take most of the time.
        return [
            row
            for row in rows
            if row.expires_ms > wall_ms and (not row.is_owned or row.run in self._runs)
        ]

    def is_readable(self, row: Row) -> bool:
        """Return whether a row's value could be read at the last call of ``expire``."""
        return self._is_readable_at(row, self._wall_ms)

    def is_counted(self, row: Row | None) -> bool:
        """Return whether a row would add to ``counted_size``."""
        return row is not None and (row.horizon_ms == FOREVER or self.is_readable(row))

    def reported(self, key: str) -> Row | None:
        """Return a key's row in ``live``, unless it has expired."""
        row = self.live.get(key)
        return row if row is not None and row.expires_ms > self._wall_ms else None

    def keys_under(self, prefix: str) -> list[str]:
        """Return the keys under a prefix for which ``reported`` has a row, in order."""
        rows = self._with_values.under(prefix)
        return [row.key for row in rows if self.reported(row.key) is not None]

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
        self._rows[row.key] = row
        if row.value is None:
            self._with_values.discard(row.key)
        else:
            self._with_values.put(row)
        if row.is_owned:
            self._owned.add(row)
        self._show_or_hide(row)
        self._count(row, +1)
        self.on_row(row.key)

    def remove(self, key: str) -> None:
        """Remove a key's row, if it has one, because the table's original has."""
        if key in self._rows:
            self._pop(key)
            self._horizons.set(key, FOREVER)
            self._hide(key)

    def take_changed(self) -> tuple[str, ...]:
        """Return the keys whose readable value has changed since the last call."""
        changed = tuple(self._changed)
        self._changed.clear()
        return changed

    # --- Owners -----------------------------------------------------------------------

    @property
    def runs(self) -> Set[int]:
        """The runs whose owned values can be read."""
        return self._runs

    def add_run(self, run: int) -> None:
        """Let the values that a run owns be read."""
        if run not in self._runs:
            self._runs.add(run)
            self._owned.run_changed(run)
            self.on_runs()

    def remove_run(self, run: int) -> None:
        """Hide the values that a run owns. Their rows stay."""
        if run in self._runs:
            self._runs.remove(run)
            self._owned.run_changed(run)
            self.on_runs()

    # --- Expiry -----------------------------------------------------------------------

    @property
    def next_expiry_ms(self) -> int:
        """The wall time by which ``expire`` should be called, or ``FOREVER``."""
        return 0 if self._owned.has_due else self._expiries.earliest

    @property
    def next_horizon_ms(self) -> int:
        """The wall time by which ``purge`` should be called, or ``FOREVER``."""
        return self._horizons.earliest

    def expire(self, wall_ms: int) -> None:
        """Update ``live`` for a time, and for the runs that have come or gone."""
        previous_ms = self._wall_ms
        self._wall_ms = max(0, wall_ms)
        if self._wall_ms < previous_ms:
            # The clock was set back, so some values were hidden too early.
            for row in self:
                if self._wall_ms < row.expires_ms <= previous_ms:
                    self._review(row)
        for key in self._expiries.take_due(wall_ms) + self._owned.take_due():
            if key in self._rows:
                self._review(self._rows[key])

    def purge(self, until_ms: int) -> list[Row]:
        """Remove and return the invisible rows whose horizon has passed by a time."""
        return [self._pop(key) for key in self._horizons.take_due(until_ms)]

    def _pop(self, key: str) -> Row:
        self._unindex(key)
        self._with_values.discard(key)
        self.on_row(key)
        return self._rows.pop(key)

    def _unindex(self, key: str) -> None:
        row = self._rows.get(key)
        if row is not None:
            bucket = bucket_of(key)
            self.hashes[bucket] ^= self._buckets[bucket].pop(key)
            self._count(row, -1)
            if row.is_owned:
                self._owned.remove(row)

    def _count(self, row: Row, sign: int) -> None:
        """Add a key's current row to the three sizes, or subtract it from them."""
        size = sign * size_of(row)
        self.size += size
        is_live = row.key in self.live
        if is_live:
            self.live_size += size
        if is_live or row.horizon_ms == FOREVER:
            self.counted_size += size

    def _review(self, row: Row) -> None:
        self._count(row, -1)
        self._show_or_hide(row)
        self._count(row, +1)

    def _is_readable_at(self, row: Row, wall_ms: int) -> bool:
        if row.is_owned and row.run not in self._runs:
            return False
        return row.expires_ms > wall_ms

    def _show_or_hide(self, row: Row) -> None:
        if not self.is_readable(row):
            self._horizons.set(row.key, row.horizon_ms)
            self._hide(row.key)
            return
        shown = self.live.get(row.key)
        self.live[row.key] = row
        self._expiries.set(row.key, row.expires_ms)
        self._horizons.set(row.key, FOREVER)
        if shown is None or shown.value != row.value:
            self._changed[row.key] = None

    def _hide(self, key: str) -> None:
        if self.live.pop(key, None) is not None:
            self._expiries.set(key, FOREVER)
            self._changed[key] = None


def bucket_of(key: str) -> int:
    """Return the index of the bucket that a key belongs to."""
    return crc32(key.encode()) % ROW_BUCKETS


def _fingerprint(row: Row) -> int:
    encoded = msgspec.msgpack.encode(row)
    digest = blake2b(encoded, digest_size=ROW_HASH_BYTES).digest()
    return int.from_bytes(digest)
