"""Tests for the caches and caps that limit a node's memory."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.memory import (
    CACHE_ENTRY_BYTES,
    LruCache,
    MemoryCap,
    cache_per_member,
)


def test_full_cache_evicts_its_least_recently_used_values() -> None:
    cache = LruCache[str, int]("test", 300)
    for value, key in enumerate("abc"):
        assert cache.put(key, value, size=100) == []
    assert cache.get("a") == 0

    assert cache.put("d", 3, size=150) == [("b", 1), ("c", 2)]
    assert cache.items() == [("a", 0), ("d", 3)]


def test_cache_keeps_a_value_larger_than_its_limit_until_the_next_one() -> None:
    cache = LruCache[str, int]("test", 100)
    cache.put("large", 1, size=500)
    assert cache.get("large") == 1

    assert cache.put("small", 2, size=10) == [("large", 1)]


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 60)), max_size=80))
def test_cache_accounts_for_exactly_the_values_that_it_holds(
    operations: list[tuple[int, int]],
) -> None:
    cache = LruCache[int, int]("test", 200)
    for key, size in operations:
        if size:
            cache.put(key, size, size=size)
        else:
            cache.pop(key)
        assert cache.used == sum(size for _, size in cache.items()) <= 200


def test_exceeded_cap_evicts_its_largest_item_and_then_admits_more() -> None:
    cap = MemoryCap[str]("test", 100)
    cap.charge("quiet", 10)
    cap.charge("flooder", 90)
    assert not cap.admits(1)

    cap.charge("newcomer", 20)
    assert list(cap.evict_largest()) == ["flooder"]
    assert cap.admits(70)


def test_flood_from_one_author_leaves_half_of_a_cap_for_others() -> None:
    cap = MemoryCap[str]("test", 1000)
    while cap.admits_from("flooder", 10):
        cap.grow("flooder", 10)

    assert cap.admits_from("honest", 400)
    assert cap.admits_from("flooder", -10)


def test_cap_is_reported_as_exhausted_only_while_usage_stays_high() -> None:
    cap = MemoryCap[str]("test", 100)
    cap.charge("flooder", 90)
    assert not cap.usage().is_exhausted

    assert not cap.admits(20)
    assert cap.usage().is_exhausted

    cap.release("flooder")
    assert not cap.usage().is_exhausted


def test_full_member_cache_misses_only_the_excess_and_follows_a_new_list() -> None:
    computed: list[int] = []
    cached = cache_per_member(lambda _: 0, 100 * CACHE_ENTRY_BYTES)(computed.append)

    def misses(members: range) -> int:
        computed.clear()
        for member in members:
            cached(member)
        return len(computed)

    assert [misses(range(110)) for _ in range(3)] == [110, 10, 10]
    assert [misses(range(200, 300)) for _ in range(8)][-1] == 0
