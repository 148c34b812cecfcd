"""Find rows by time, by prefix and by owner, without looking at all of them."""

from bisect import bisect_left, bisect_right, insort
from heapq import heapify, heappop, heappush
from operator import attrgetter

from gossipchat.cluster.wire.frames import FOREVER, MAX_KEY_BYTES, Row

MAX_KEYS_PER_STEP = 1024
"""Number of keys that an index hands out at once. They take milliseconds to handle."""

_HIGHEST_KEY = "\U0010ffff" * (MAX_KEY_BYTES // 4)

_key_of = attrgetter("key")


class Deadlines:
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
        """Remove and return up to ``MAX_KEYS_PER_STEP`` keys that are due."""
        due: list[str] = []
        while self._heap and self.earliest <= now_ms:
            time_ms, key = heappop(self._heap)
            if self._times.get(key) == time_ms:
                del self._times[key]
                due.append(key)
            if len(due) == MAX_KEYS_PER_STEP:
                break
        return due


class SortedRows:
    """Rows in the order of their keys. One thread writes, and any thread may read."""

    def __init__(self) -> None:
        self._rows: list[Row] = []
        self._shifts = 0
        """The number of completed insertions and removals."""

    def put(self, row: Row) -> None:
        """Add a row, or replace the one with its key."""
        index, is_present = self._find(row.key)
        if is_present:
            self._rows[index] = row
        else:
            self._rows.insert(index, row)
            self._shifts += 1

    def discard(self, key: str) -> None:
        """Remove a key's row, if there is one."""
        index, is_present = self._find(key)
        if is_present:
            del self._rows[index]
            self._shifts += 1

    def under(self, prefix: str) -> list[Row]:
        """Return the rows whose keys start with a prefix, as of one moment."""
        # A lock would make the reactor wait for the program's threads. Instead, a
        # reader starts again if the rows have shifted between its steps. The length
        # reveals a shift that the writer has yet to count.
        while True:
            shifts = self._shifts
            length = len(self._rows)
            start = bisect_left(self._rows, prefix, key=_key_of)
            end = bisect_right(self._rows, prefix + _HIGHEST_KEY, key=_key_of)
            found = self._rows[start:end]
            if len(self._rows) == length and self._shifts == shifts:
                return found

    def _find(self, key: str) -> tuple[int, bool]:
        index = bisect_left(self._rows, key, key=_key_of)
        return index, index < len(self._rows) and self._rows[index].key == key


class OwnedKeys:
    """The keys that each run owns, and a queue of those whose run has come or gone."""

    def __init__(self) -> None:
        self._keys: dict[int, list[str]] = {}
        """The lists are sorted. A dict would keep the memory of removed keys."""
        self._due_runs: dict[int, None] = {}
        self._due_keys: list[str] = []

    @property
    def has_due(self) -> bool:
        """Whether ``take_due`` should be called."""
        return bool(self._due_runs or self._due_keys)

    def add(self, row: Row) -> None:
        """Add an owned row."""
        insort(self._keys.setdefault(row.run, []), row.key)

    def remove(self, row: Row) -> None:
        """Remove a row that was added."""
        keys = self._keys[row.run]
        del keys[bisect_left(keys, row.key)]
        if not keys:
            del self._keys[row.run]

    def run_changed(self, run: int) -> None:
        """Make a run's keys due."""
        if run in self._keys:
            self._due_runs[run] = None

    def take_due(self) -> list[str]:
        """Remove and return up to ``MAX_KEYS_PER_STEP`` keys from the queue."""
        while self._due_runs and len(self._due_keys) < MAX_KEYS_PER_STEP:
            run = next(iter(self._due_runs))
            del self._due_runs[run]
            self._due_keys += self._keys.get(run, ())
        due = self._due_keys[:MAX_KEYS_PER_STEP]
        del self._due_keys[:MAX_KEYS_PER_STEP]
        return due
