"""
Account for the memory that remote input can make a node use.

Every table that another node can grow by more than a few hundred kilobytes has a
``Budget``. The table charges each item to a *contributor*, such as the item's author,
and the budget limits the total. A limit per contributor would not be enough, because
identities cost nothing. The limits are listed in docs/explanation/memory.md.

A table enforces its budget in one of two ways:

- If items can be dropped, it calls ``charge`` and then deletes the items that
  ``evict`` yields. The largest contributor loses its oldest item first, so a flood
  displaces only the flooder's own data.
- If dropping an item would be unsafe, it calls ``admits`` before ``charge``. As the
  budget fills up, large contributors are refused first.

An attacker with thousands of identities can stay smaller than an honest contributor in
each of them. The contributors that have been present the longest are therefore
*established*: each has an allowance that is never evicted or refused.

The module performs no I/O, and its choices do not depend on hash order.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import lru_cache, wraps
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from typing import Generic, NamedTuple, ParamSpec, TypeVar

Contributor = TypeVar("Contributor", bound=Hashable)
Item = TypeVar("Item", bound=Hashable)
Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")
Params = ParamSpec("Params")
Result = TypeVar("Result")

KIB = 1024
MIB = 1024 * KIB

ACCOUNT_BYTES = 400
"""Approximate memory that a budget needs for each contributor."""

ESTABLISHED_COUNT = 64
"""Number of contributors to each budget that get an *allowance*, an amount of memory
that is never evicted or refused. Those present the longest get one."""

ALLOWANCE_DIVISOR = 4 * ESTABLISHED_COUNT
"""By default, a contributor's guaranteed memory is the budget's limit divided by this
number. The guarantees then add up to a quarter of the limit."""


def text_size(text: str) -> int:
    """Return an upper bound on the memory used by a string's characters, in bytes."""
    # A single emoji makes Python use four bytes for every character.
    return len(text) if text.isascii() else 4 * len(text)


def cache_small(
    max_entries: int, max_size: int, size_of: Callable[..., int]
) -> Callable[[Callable[Params, Result]], Callable[Params, Result]]:
    """
    Return a decorator like ``lru_cache`` that caches only calls with small arguments.

    A cache that is limited only by count can be filled with the largest valid input,
    which is often ten times the size of what honest nodes send.

    Args:
        max_entries: The number of results to keep.
        max_size: The largest size of the arguments for which a result is kept.
        size_of: Takes the function's arguments and returns their size.
    """

    def decorate(function: Callable[Params, Result]) -> Callable[Params, Result]:
        cached: Callable[..., Result] = lru_cache(max_entries)(function)

        @wraps(function)
        def call(*args: Params.args, **kwargs: Params.kwargs) -> Result:
            if size_of(*args, **kwargs) <= max_size:
                return cached(*args, **kwargs)
            return function(*args, **kwargs)

        return call

    return decorate


class MemoryUsage(NamedTuple):
    """A snapshot of one budget, for the status and the metrics."""

    name: str
    used: int
    """The estimated bytes in use."""
    limit: int
    overflows: int = 0
    """The number of items that have been evicted or refused since startup."""
    largest: Hashable | None = None
    """The contributor that used the most memory when an item was last evicted or
    refused, or None if that has never happened."""
    is_cache: bool = False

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

    Attributes:
        used: The total size of the items.
        largest: The author that ``admits_from`` has refused most recently, if any.
    """

    def __init__(self, name: str, limit: int) -> None:
        self.name = name
        self.limit = limit
        self.used = 0
        self._sizes: dict[Key, int] = {}
        self._overflows = 0
        self.largest: Key | None = None

    def size_of(self, key: Key) -> int:
        """Return the size of an item, which is zero if it is not charged."""
        return self._sizes.get(key, 0)

    def admits(self, growth: int) -> bool:
        """Return whether ``growth`` more bytes fit. A refusal counts as an overflow."""
        if self.used + growth <= self.limit:
            return True
        self._overflows += 1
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
        self._overflows += 1
        self.largest = author
        return False

    def charge(self, key: Key, size: int) -> None:
        """Set the estimated memory that an item keeps alive, even beyond the cap."""
        self.used += size - self.size_of(key)
        self._sizes[key] = size

    def grow(self, key: Key, growth: int) -> None:
        """Change the size of an item, and release it if its size is then zero."""
        self.charge(key, self.size_of(key) + growth)
        if not self._sizes[key]:
            self.release(key)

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
            self._overflows += 1
            yield largest

    def usage(self) -> MemoryUsage:
        """Return a snapshot for the status and the metrics."""
        return MemoryUsage(
            name=self.name,
            used=self.used,
            limit=self.limit,
            overflows=self._overflows,
            largest=self.largest,
        )


class _Account(Generic[Item]):
    """The items of one contributor, oldest first, with their sizes."""

    __slots__ = ("allowance", "items", "serial", "used")

    def __init__(self, serial: int) -> None:
        self.serial = serial
        self.used = 0
        self.allowance = 0
        self.items: dict[Item, int] = {}

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key that puts the largest account first, and the newest in a tie."""
        return self.allowance - self.used, -self.serial


class Budget(Generic[Contributor, Item]):
    """
    A limit on the total size of a table, with a record of who contributed what.

    The budget stores only keys and sizes. A size is the caller's estimate of all the
    memory that an item keeps alive, including about 100 bytes for the budget's own
    entry.

    Args:
        name: The name in the status and the metrics, such as ``room_rules``.
        limit: The maximum total size in bytes.
        allowance: The bytes reserved for each established contributor (see the module
            docstring), if that should be less than the default.
        is_cache: Whether the table is only a cache, so evictions need no warning.

    Attributes:
        used: The total size of all items, plus ``ACCOUNT_BYTES`` for each contributor.
    """

    def __init__(
        self, name: str, limit: int, *, allowance: int = 0, is_cache: bool = False
    ) -> None:
        self.name = name
        self.limit = limit
        self.used = 0
        self._allowance = min(allowance or limit, limit // ALLOWANCE_DIVISOR)
        self._is_cache = is_cache
        self._accounts: dict[Contributor, _Account[Item]] = {}
        self._serials = count()
        self._free_allowances = ESTABLISHED_COUNT
        self._overflows = 0
        self._largest: Contributor | None = None
        # The heap is built at the first overflow, so a budget with room costs little.
        # Its entries can be out of date, but never understate an account's size.
        self._heap: list[tuple[tuple[int, int], Contributor]] = []

    def charge(self, contributor: Contributor, item: Item, size: int) -> None:
        """
        Set the size of an item, and make it the contributor's newest.

        This can exceed the limit. Call ``admits`` before or ``evict`` afterward.
        """
        account = self._accounts.get(contributor) or self._open_account(contributor)
        growth = size - account.items.pop(item, 0)
        account.items[item] = size
        account.used += growth
        self.used += growth
        if self._heap and growth > 0:
            heappush(self._heap, (account.rank, contributor))
            if len(self._heap) > 2 * len(self._accounts) + ESTABLISHED_COUNT:
                self._heap.clear()

    def release(self, contributor: Contributor, item: Item) -> None:
        """Stop counting an item. An item that is not charged is ignored."""
        account = self._accounts.get(contributor)
        if account is None or item not in account.items:
            return
        size = account.items.pop(item)
        account.used -= size
        self.used -= size
        if not account.items:
            del self._accounts[contributor]
            self.used -= ACCOUNT_BYTES
            self._free_allowances += account.allowance > 0

    def evict(self) -> Iterator[tuple[Contributor, Item]]:
        """
        Release items until the total is within the limit, and yield each of them.

        The caller must delete each item from its table. While doing so, it may release
        other items too.
        """
        while self.used > self.limit:
            contributor = self._find_largest()
            self._largest = contributor
            self._overflows += 1
            item = next(iter(self._accounts[contributor].items))
            self.release(contributor, item)
            yield contributor, item

    def admits(self, contributor: Contributor, size: int) -> bool:
        """
        Return whether a new item may be added to a table that never evicts.

        Anyone may use the first half of the budget. The second half is only for
        contributors that stay within the allowance, and part of it is reserved for the
        established (longest-present) contributors. A refusal counts as an overflow.
        """
        total = self.total_with(contributor, size)
        if total <= self.limit // 2:
            return True
        account = self._accounts.get(contributor)
        is_established = account.allowance > 0 if account else self._free_allowances > 0
        reserved = 0 if is_established else ESTABLISHED_COUNT * self._allowance
        is_small = self.used_by(contributor) + size <= self._allowance
        if is_small and total <= self.limit - reserved:
            return True
        self.record_overflow()
        return False

    def total_with(self, contributor: Contributor, growth: int) -> int:
        """Return the total usage if a contributor were to add ``growth`` bytes."""
        is_new = contributor not in self._accounts
        return self.used + growth + (ACCOUNT_BYTES if is_new else 0)

    def used_by(self, contributor: Contributor) -> int:
        """Return the total size of a contributor's items."""
        account = self._accounts.get(contributor)
        return account.used if account else 0

    def items_of(self, contributor: Contributor) -> Mapping[Item, int]:
        """Return a live view of a contributor's items and their sizes, oldest first."""
        account = self._accounts.get(contributor)
        return account.items if account else {}

    def record_overflow(self) -> None:
        """Count an item that the caller has dropped for lack of room."""
        self._overflows += 1
        if self._accounts:
            self._largest = self._find_largest()

    def usage(self) -> MemoryUsage:
        """Return a snapshot for the status and the metrics."""
        return MemoryUsage(
            name=self.name,
            used=self.used,
            limit=self.limit,
            overflows=self._overflows,
            largest=self._largest,
            is_cache=self._is_cache,
        )

    def _open_account(self, contributor: Contributor) -> _Account[Item]:
        account: _Account[Item] = _Account(next(self._serials))
        if self._free_allowances and self._allowance:
            self._free_allowances -= 1
            account.allowance = self._allowance
        self._accounts[contributor] = account
        self.used += ACCOUNT_BYTES
        return account

    def _find_largest(self) -> Contributor:
        """Return the contributor that exceeds its allowance by the most bytes."""
        heap = self._heap
        while True:
            if not heap:
                heap += [(account.rank, key) for key, account in self._accounts.items()]
                heapify(heap)
            rank, contributor = heap[0]
            account = self._accounts.get(contributor)
            if account is None:
                heappop(heap)
            elif account.rank != rank:
                heapreplace(heap, (account.rank, contributor))
            else:
                return contributor
