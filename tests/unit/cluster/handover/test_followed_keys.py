"""Test the bookkeeping behind ``ownership()`` against ``owns()``, and what it costs."""

from random import Random

from gossipchat import NodeName
from gossipchat.cluster.handover.followed_keys import FollowedKeys
from gossipchat.library.keys.owners import Owners

KEYS = [b"job-%d" % number for number in range(1000)]
WORKER = {"role": "worker"}
NAMES = [NodeName(f"m{number}") for number in range(50)]


def test_keys_follow_owns_through_joins_departures_tags_and_renames() -> None:
    rng = Random(0)
    names = NAMES[:6]
    keys = KEYS[:12]
    tag_sets = [None, {}, WORKER, WORKER, {**WORKER, "zone": "1"}]
    for min_members in (1, 3):
        owners = Owners()
        followed = FollowedKeys(keys, WORKER, min_members)
        own_name: NodeName | None = None
        before: set[bytes] = set()
        for _ in range(300):
            changed = rng.sample(names, rng.randrange(4))
            members = {name: rng.choice(tag_sets) for name in changed}
            for name, tags in members.items():
                if tags is None:
                    owners.remove(name)
                else:
                    owners.put(name, tags)
            if rng.random() < 0.1:
                own_name = rng.choice([None, *names])

            gained, lost = followed.update(own_name, members)

            after = {
                key
                for key in keys
                if own_name and owners.is_owner(own_name, key, WORKER, min_members)
            }
            assert (gained, lost) == (after - before, before - after)
            before = after


def among_workers() -> FollowedKeys:
    followed = FollowedKeys(KEYS, WORKER, min_members=1)
    followed.update(NAMES[0], dict.fromkeys(NAMES, WORKER))
    followed.comparisons = 0
    return followed


def test_change_that_cannot_move_a_key_hashes_nothing() -> None:
    followed = among_workers()

    followed.update(NAMES[0], {name: {**WORKER, "load": "3"} for name in NAMES})
    followed.update(NAMES[0], {NodeName("seed"): {}})
    followed.update(NAMES[0], {NodeName("seed"): None})

    assert followed.comparisons == 0


def test_new_candidate_is_compared_only_for_the_owned_keys() -> None:
    followed = among_workers()
    owned = len(followed.owned)

    followed.update(NAMES[0], {NodeName("newcomer"): WORKER})

    assert followed.comparisons == owned


def test_departure_of_the_oldest_candidates_does_not_search_for_most_keys() -> None:
    followed = among_workers()

    for name in NAMES[1:6]:
        followed.comparisons = 0
        followed.update(NAMES[0], {name: None})
        assert followed.comparisons < len(KEYS) / 2
