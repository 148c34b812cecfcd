"""Test that ``Owners`` agrees with ``owner_of``, with far fewer hashes."""

from random import Random

import pytest

from gossipchat import NodeName, owner_of
from gossipchat.library.keys.owners import MAX_SEARCHES, Owners

KEYS = [b"job-%d" % number for number in range(100)]


def owners_among(size: int) -> Owners:
    owners = Owners()
    for number in range(size):
        owners.put(NodeName(f"m{number}"), {})
    return owners


def hashes_to_find(owners: Owners, keys: list[bytes]) -> int:
    before = owners.comparisons
    for key in keys:
        owners.owner(key, {})
    return owners.comparisons - before


def test_answers_follow_the_formula_through_joins_departures_and_new_tags() -> None:
    rng = Random(0)
    names = [NodeName(f"m{number}") for number in range(8)]
    tag_sets = [{}, {"role": "a"}, {"role": "b"}, {"role": "a", "zone": "1"}]
    owners = Owners()
    members: dict[NodeName, dict[str, str]] = {}
    for _ in range(3000):
        name = rng.choice(names)
        tags = rng.choice(tag_sets)
        key = rng.choice(KEYS[:2])
        eligible = {each for each in members if tags.items() <= members[each].items()}
        match rng.choice(["put", "remove", "owns", "owns", "owner", "owner"]):
            case "put":
                members[name] = tags
                owners.put(name, tags)
            case "remove":
                members.pop(name, None)
                owners.remove(name)
            case "owns":
                is_owner = bool(eligible) and owner_of(key, eligible) == name
                assert owners.is_owner(name, key, tags) == is_owner
            case "owner":
                without = rng.choice([None, names[0]])
                others = [each for each in eligible if each != without]
                expected = owner_of(key, others) if others else None
                assert owners.owner(key, tags, without=without) == expected


def test_member_sees_that_it_is_not_the_owner_after_a_few_hashes() -> None:
    owners = owners_among(5000)

    assert not any(owners.is_owner(NodeName("m0"), key, {}) for key in KEYS)

    assert owners.comparisons < 30 * len(KEYS)


def test_change_of_one_member_does_not_repeat_the_searches_for_other_keys() -> None:
    owners = owners_among(200)
    found = [owners.owner(key, {}) for key in KEYS]
    assert hashes_to_find(owners, KEYS) == 0

    assert found[0] is not None
    owners.remove(found[0])
    assert hashes_to_find(owners, KEYS) == 199 * found.count(found[0])

    owners.put(NodeName("newcomer"), {})
    assert hashes_to_find(owners, KEYS) == len(KEYS)


@pytest.mark.full
def test_loop_over_slightly_more_keys_than_are_kept_still_finds_most_of_them() -> None:
    owners = owners_among(1)
    keys = [b"%d" % number for number in range(MAX_SEARCHES + 500)]
    hashes_to_find(owners, keys)

    assert 500 <= hashes_to_find(owners, keys) < len(keys) / 5
