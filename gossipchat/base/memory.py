"""
Limit the memory that remote input can make a node use.

History lives on disk, and an ``LruCache`` holds copies of its recently used parts.
Buffers and tables of current state have a ``MemoryCap``. Both kinds are listed in
docs/reference/limits.md.

The module performs no I/O, and its choices do not depend on hash order.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from functools import wraps
from typing import Generic, NamedTuple, ParamSpec, TypeVar

Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")
Params = ParamSpec("Params")
Result = TypeVar("Result")

KIB = 1024
MIB = 1024 * KIB

MEMBER_CACHE_BYTES = 6 * MIB
"""Memory for one ``cache_per_member``, which is enough for 5,000 ordinary records."""

CACHE_ENTRY_BYTES = 450
"""Approximate memory for an entry of such a cache, without its variable parts."""

MISSES_PER_RENEWAL = 4
"""A full cache starts again after this many misses for each of its entries."""


def text_size(text: str) -> int:
    """Return an upper bound on the memory used by a string's characters, in bytes."""
    # A single emoji makes Python use four bytes for every character.
    return len(text) if text.isascii() else 4 * len(text)


def cache_per_member(
    size_of: Callable[..., int], max_bytes: int = MEMBER_CACHE_BYTES
) -> Callable[[Callable[Params, Result]], Callable[Params, Result]]:
    """
    Return a decorator that caches a function that is called for every member in turn.

    With one member too many, an LRU cache would evict each result just before it is
    needed. This cache keeps what it has when it is full, so only the excess misses.

    Args:
        size_of: Takes the function's arguments, which must be positional, and returns
            their size. The result is assumed to be as large.
        max_bytes: The approximate limit on the cache's memory.
    """

    def decorate(function: Callable[..., Result]) -> Callable[..., Result]:
        results: dict[object, Result] = {}
        used = 0
        misses = 0

        # Threads can race here, which at worst miscounts an entry.
        @wraps(function)
        def call(*args: object) -> Result:
            nonlocal used, misses
            try:
                return results[args]
            except KeyError:
                pass
            result = function(*args)
            if used < max_bytes:
                results[args] = result
                used += CACHE_ENTRY_BYTES + 2 * size_of(*args)
            elif misses < MISSES_PER_RENEWAL * len(results):
                misses += 1
            else:
                # The entries may describe members that have changed or gone.
                results.clear()
                used = 0
                misses = 0
            return result

        return call

    return decorate


class MemoryUsage(NamedTuple):
    """A snapshot of one cache or cap, for the status and the metrics."""

    name: str
    used: int
    """The estimated bytes in use."""
    limit: int
    overflows: int = 0
    """The number of items that have been evicted or refused since startup."""
    largest: Hashable | None = None
    """The author or host that was last refused for using too much, if any."""
    is_cache: bool = False
    is_loss_lasting: bool = False
    """Whether refused data is not fetched again, so that a full table is critical."""

    @property
    def is_exhausted(self) -> bool:
        """Whether the limit has caused data to be dropped, and usage is still high."""
        is_high = self.used > self.limit // 4
        return self.overflows > 0 and is_high and not self.is_cache


class LruCache(Generic[Key, Value]):
    """
    A cache that evicts its least recently used values to stay within a size in bytes.

    Use it only for values that can be read or computed again. For a cache of small
    values, which can be limited by count, use ``BoundedDict``.

    Args:
        name: The name in the status and the metrics, such as ``batch_cache``.
        limit: The maximum total size in bytes.

    Attributes:
        used: The total size of the values.
    """

    def __init__(self, name: str, limit: int) -> None:
        self.name = name
        self.limit = limit
        self.used = 0
        self._entries: OrderedDict[Key, tuple[Value, int]] = OrderedDict()
        self._evictions = 0

    def __contains__(self, key: Key) -> bool:
        """Return whether a key is cached, without marking it as used."""
        return key in self._entries

    def __len__(self) -> int:
        """Return the number of cached values."""
        return len(self._entries)

    def items(self) -> list[tuple[Key, Value]]:
        """Return the keys and values, least recently used first."""
        return [(key, value) for key, (value, _) in self._entries.items()]

    def get(self, key: Key) -> Value | None:
        """Return a value and mark it as used, or return None if it is not cached."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def put(self, key: Key, value: Value, size: int) -> list[tuple[Key, Value]]:
        """
        Store a value, and return the keys and values that were evicted to make room.

        The new value is never evicted by its own call, even if it exceeds the limit, so
        a caller that has just loaded a value can always use it.

        Args:
            key: Any earlier value of this key is replaced.
            value: The value to cache.
            size: An estimate of the memory that the key and the value keep alive, in
                bytes, including about 200 bytes for the cache's own entry.
        """
        self.pop(key)
        self._entries[key] = (value, size)
        self.used += size
        evicted = []
        while self.used > self.limit and len(self._entries) > 1:
            old_key, (old_value, old_size) = self._entries.popitem(last=False)
            self.used -= old_size
            evicted.append((old_key, old_value))
        self._evictions += len(evicted)
        return evicted

    def pop(self, key: Key) -> Value | None:
        """Remove a value and return it, or return None if it is not cached."""
        entry = self._entries.pop(key, None)
        if entry is None:
            return None
        value, size = entry
        self.used -= size
        return value

    def usage(self) -> MemoryUsage:
        """Return a snapshot for the status and the metrics."""
        return MemoryUsage(
            name=self.name,
            used=self.used,
            limit=self.limit,
            overflows=self._evictions,
            is_cache=True,
        )


class MemoryCap(Generic[Key]):
    """
    A hard limit on the total size of a buffer or table, whose owner holds the items.

    The owner either calls ``admits`` before ``charge`` and refuses what does not fit,
    or calls ``evict_largest`` afterward and deletes the items that it yields.

    Args:
        name: The name in the status and the metrics, such as ``link_buffers``.
        limit: The maximum total size in bytes.
        is_loss_lasting: See ``MemoryUsage``.

    Attributes:
        used: The total size of the items.
        overflows: The number of items that have been refused or evicted.
        largest: The author that ``admits_from`` has refused most recently, if any.
    """

    def __init__(self, name: str, limit: int, *, is_loss_lasting: bool = False) -> None:
        self.name = name
        self.limit = limit
        self._is_loss_lasting = is_loss_lasting
        self.used = 0
        self._sizes: dict[Key, int] = {}
        self.overflows = 0
        self.largest: Key | None = None

    def size_of(self, key: Key) -> int:
        """Return the size of an item, which is zero if it is not charged."""
        return self._sizes.get(key, 0)

    def admits(self, growth: int) -> bool:
        """Return whether ``growth`` more bytes fit. A refusal counts as an overflow."""
        if self.used + growth <= self.limit:
            return True
        self.overflows += 1
        return False

    def admits_from(self, author: Key, growth: int) -> bool:
        """
        Like ``admits``, for a table whose items are the totals of its authors.

        An author may use only as much as remains free. A flood from one author thus
        stops at half of the limit, and leaves the rest for others. Network switches
        share their buffers in this way (Choudhury and Hahne, 1998).
        """
        if growth <= 0 or self.size_of(author) + growth <= self.limit - self.used:
            return True
        self.overflows += 1
        self.largest = author
        return False

    def charge(self, key: Key, size: int) -> None:
        """Set the estimated memory that an item keeps alive, even beyond the cap."""
        self.used += size - self.size_of(key)
        self._sizes[key] = size

    def grow(self, key: Key, growth: int) -> None:
        """Change the size of an item, and release it if its size is then zero."""
        self.used += growth
        size = self._sizes.get(key, 0) + growth
        if size:
            self._sizes[key] = size
        else:
            self._sizes.pop(key, None)

    def release(self, key: Key) -> None:
        """Stop counting an item. An item that is not charged is ignored."""
        self.used -= self._sizes.pop(key, 0)

    def evict_largest(self) -> Iterator[Key]:
        """
        Release and yield the largest items until the total is within the limit.

        Each eviction examines every item, so this suits tables of a few hundred items,
        such as one for each connection.
        """
        while self.used > self.limit:
            largest = max(self._sizes, key=self.size_of)
            self.release(largest)
            self.overflows += 1
            yield largest

    def usage(self) -> MemoryUsage:
        """Return a snapshot for the status and the metrics."""
        return MemoryUsage(
            name=self.name,
            used=self.used,
            limit=self.limit,
            overflows=self.overflows,
            largest=self.largest,
            is_loss_lasting=self._is_loss_lasting,
        )
