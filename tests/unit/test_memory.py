"""Tests for the budgets that limit a node's memory."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.memory import (
    ACCOUNT_BYTES,
    ALLOWANCE_DIVISOR,
    Budget,
    LruCache,
    MemoryCap,
)

LIMIT = 256_000
ALLOWANCE = LIMIT // ALLOWANCE_DIVISOR

steps = st.tuples(st.integers(0, 5), st.integers(0, 5), st.integers(0, 60))


@given(st.lists(steps, max_size=80))
def test_full_memory_budget_evicts_the_oldest_item_of_its_largest_user(
    operations: list[tuple[int, int, int]],
) -> None:
    budget = Budget[int, int]("test", 4 * ACCOUNT_BYTES + 200, allowance=1)
    table: dict[tuple[int, int], int] = {}

    for contributor, item, size in operations:
        table.pop((contributor, item), None)
        if size:
            table[contributor, item] = size
            budget.charge(contributor, item, size)
        else:
            budget.release(contributor, item)
        for victim in budget.evict():
            totals: Counter[int] = Counter()
            for (owner, _), owned in table.items():
                totals[owner] += owned
            assert totals[victim[0]] == max(totals.values())
            assert victim == next(key for key in table if key[0] == victim[0])
            del table[victim]
        overhead = ACCOUNT_BYTES * len({owner for owner, _ in table})
        assert budget.used == sum(table.values()) + overhead <= budget.limit


def test_newcomers_cannot_evict_a_small_early_contributor_from_a_memory_budget() -> (
    None
):
    budget = Budget[str, int]("test", LIMIT)
    budget.charge("honest", 0, ALLOWANCE)

    for number in range(5000):
        budget.charge(f"invented-{number}", 0, 100)
        assert ("honest", 0) not in list(budget.evict())

    assert budget.usage().overflows > 0


def test_memory_budget_refuses_heavy_contributors_before_newcomers_as_it_fills_up() -> (
    None
):
    """A known contributor that stays within its allowance is still admitted."""
    budget = Budget[str, int]("test", LIMIT)
    budget.charge("honest", 0, 100)

    def fill(contributors: list[str]) -> None:
        for item, contributor in enumerate(contributors):
            if budget.admits(contributor, 100):
                budget.charge(contributor, item, 100)

    fill(["flooder"] * 5000)
    assert LIMIT // 2 - 100 < budget.used <= LIMIT // 2
    assert budget.admits("newcomer", 100)

    fill([f"invented-{number}" for number in range(5000)])
    assert not budget.admits("newcomer", 100)
    assert budget.admits("honest", ALLOWANCE - 100)
    assert budget.usage().largest == "flooder"


def test_memory_budget_is_reported_as_exhausted_only_while_usage_stays_high() -> None:
    budget = Budget[str, int]("test", LIMIT)
    budget.charge("flooder", 0, LIMIT * 2 // 3)
    assert not budget.usage().is_exhausted

    budget.charge("flooder", 1, LIMIT * 2 // 3)
    assert list(budget.evict()) == [("flooder", 0)]
    assert budget.usage().is_exhausted

    budget.release("flooder", 1)
    assert not budget.usage().is_exhausted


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
