"""Whatever a peer that reads nothing says: at some size nothing grows any more."""

import gc
from collections.abc import Callable
from typing import Any

import pytest

from gossipchat.log.feed import REGISTERS
from gossipchat.log.ranges import span
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire import frames
from gossipchat.wire.frames import Batches, FeedRanges, Frame, Have, Want
from tests.unit.replication import builders as b
from tests.unit.replication.builders import (
    ReplicationHarness,
    author,
    have,
    make_batches,
    next_batch,
)

SMALL: dict[str, Any] = {"max_authors": 4, "max_unknown_authors": 3, "max_feeds": 8}
SMALL |= {"max_link_ranges": 32, "max_register_bytes": 2048, "max_pending_bytes": 2000}
RUNS = make_batches(1, 3)
FLOOD = 400
"""Above the small bounds, and below those that are fixed: they are 4,096 at most."""

COUNTED = (dict, list, tuple, set, frozenset)


def things_in(whole: object) -> int:
    """How many things the containers that belong to *whole* hold, at any depth."""
    seen: dict[int, object] = {}
    count, waiting = 0, [whole]
    while waiting:
        one = waiting.pop()
        if id(one) not in seen and not callable(one):
            seen[id(one)] = one
            count += len(one) if isinstance(one, COUNTED) else 0
            waiting += gc.get_referents(one)
    return count


def stranger(number: int) -> AuthorKey:
    return AuthorKey(number.to_bytes(32))


def some(number: int) -> FeedRanges:
    return FeedRanges.of(
        FeedId(stranger(number), number), ((1, 3),), 0, b"", number + 1
    )


FLOODS: dict[str, Callable[[int], Frame]] = {
    "wants of nothing": lambda n: Want((FeedRanges(stranger(n), n, 0, ()),)),
    "wants": lambda n: Want((some(n),)),
    "haves": lambda n: Have((some(n),)),
    "announcements": lambda n: Have((some(n),), fresh=True),
    "gaps": lambda n: have(2 * n, 2 * n),
    "grafts": lambda n: frames.Graft((stranger(n),)),
    "prunes": lambda n: frames.Prune((stranger(n),)),
    "runs": lambda n: Batches((next_batch(author(1 + n % 200, epoch=n)).encoded,)),
    "registers": lambda n: Batches(
        (next_batch(author(n % 199, REGISTERS[n % 64])).encoded,)
    ),
    "haves of registers": lambda n: have(1, n, feed=FeedId(stranger(n), 2**62)),
    "digests": lambda n: frames.Digest(n.to_bytes(16), True),
}


@pytest.mark.parametrize("kind", FLOODS)
def test_what_a_peer_says_is_remembered_up_to_a_bound(kind: str) -> None:
    """It is linked, says it again and again, always of others, and reads nothing."""
    machine = ReplicationHarness(1, 2, **SMALL)
    machine.receive_batches(2, *RUNS)
    grown = []
    for flood in range(3):
        for number in range(flood * FLOOD + 1, (flood + 1) * FLOOD + 1):
            machine.receive(1, FLOODS[kind](number))
        grown.append(things_in(machine.core))
    assert grown[2] <= grown[1] + 20, grown


@pytest.mark.parametrize("kind", ["haves", "announcements", "wants"])
def test_many_links_are_remembered_no_more_than_few(kind: str) -> None:
    """All of them together have one bound: links are cheap for who invents members."""
    grown = []
    for links in (4, 16):
        machine = ReplicationHarness(*range(1, links + 1), **SMALL)
        idle = things_in(machine.core)
        for link in range(1, links + 1):
            for number in range(FLOOD):
                machine.receive(link, FLOODS[kind](number))
        grown.append(things_in(machine.core) - idle)
    assert grown[1] <= grown[0] + 300, grown


def test_of_what_a_link_claims_the_invented_is_forgotten_first() -> None:
    """What it has of members and of authors who have spoken here may be needed."""
    machine = ReplicationHarness(1, **SMALL)
    machine.up(2)
    machine.receive(1, have(1, 9, feed=b.feed_of(2)))
    for number in range(FLOOD):
        machine.receive(1, FLOODS["haves"](number))
    near = machine.core.state.links[1]
    assert near.known_ranges(b.feed_of(2)) == span(1, 9)
    assert near.known_range_count <= SMALL["max_link_ranges"]


def test_members_that_come_and_go_are_remembered_up_to_a_bound() -> None:
    """Whoever has the cluster key can make up as many as they like."""
    machine = ReplicationHarness(**SMALL)
    for number in range(2 * FLOOD):
        machine.up(stranger(number // 2), is_live=number % 2 == 0)
    assert things_in(machine.core) < FLOOD
