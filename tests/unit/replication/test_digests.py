"""How two nodes find out where they differ, and what that costs."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import TimerFired
from gossipchat.log.feed import Feed, Segment
from gossipchat.replication.digests import FULL_REPORT_INTERVAL
from gossipchat.replication.events import LinkOpened
from gossipchat.replication.state import TimerKey
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire.frames import Digest, Frame, Have, Want, encode_frame
from tests.unit.replication.builders import (
    ReplicationHarness,
    feed_of,
    key,
    make_batches,
)

OTHER = Digest(bytes(16), wants_reply=True)


def holder(lengths: dict[FeedId, int]) -> ReplicationHarness:
    """A machine that has started with feeds of these lengths."""
    whole = {n: [Segment(1, n, bytes(32), bytes([n]) * 32)] for n in lengths.values()}
    return ReplicationHarness(
        feeds=[Feed(feed, whole[last]) for feed, last in lengths.items()]
    )


def meet(one: ReplicationHarness, other: ReplicationHarness) -> list[Frame]:
    """Link the two, and let them talk."""
    for machine in (one, other):
        machine.handle(LinkOpened(1, key(1), dialed=machine is one))
    return talk(one, other)


def talk(one: ReplicationHarness, other: ReplicationHarness) -> list[Frame]:
    """All that the two say until they are silent; what they ask for is lost."""
    said: list[Frame] = []
    while one.sent(1) or other.sent(1):
        frames = [frame for frame in one.sent(1) if not isinstance(frame, Want)]
        one.effects.clear()
        one.drain(1)
        for frame in frames:
            other.receive(1, frame)
        said += frames
        one, other = other, one
    return said


def listed(frames: list[Frame]) -> set[FeedId]:
    haves = [frame for frame in frames if isinstance(frame, Have)]
    return {holding.feed for have in haves for holding in have.feeds}


lengths = st.dictionaries(st.integers(0, 60).map(feed_of), st.integers(1, 3))


@given(lengths, lengths, lengths)
def test_each_hears_of_all_that_it_lacks(
    both: dict[FeedId, int], ours: dict[FeedId, int], theirs: dict[FeedId, int]
) -> None:
    ours, theirs = both | ours, both | theirs
    one, other = holder(ours), holder(theirs)
    meet(one, other)
    for machine, has, may_have in ((one, ours, theirs), (other, theirs, ours)):
        lacks = {f.author: last - has.get(f, 0) for f, last in may_have.items()}
        assert machine.core.behind() == {who: n for who, n in lacks.items() if n > 0}


@pytest.mark.parametrize("differences", [0, 1, 50])
def test_among_11000_feeds_only_differences_cost(differences: int) -> None:
    """To list them all would take 1.3 MB."""
    chance = Random(7)
    keys = [AuthorKey(chance.randbytes(32)) for _ in range(1000)]
    feeds = [FeedId(who, chance.getrandbits(64)) for who in keys + keys[:1] * 10_000]
    ours = dict.fromkeys(feeds, 3)
    one = holder(ours)
    said = meet(one, holder(ours | dict.fromkeys(chance.sample(feeds, differences), 4)))
    assert sum(one.core.behind().values()) == differences
    assert sum(len(encode_frame(frame)) for frame in said) < 8500 + 7000 * differences


def test_a_newcomer_is_told_everything_in_parts() -> None:
    newcomer = ReplicationHarness()
    said = meet(newcomer, holder({feed_of(1, epoch): 3 for epoch in range(2000)}))
    assert newcomer.core.behind() == {key(1): 6000}
    assert all(map(encode_frame, said))


def test_what_a_link_has_lost_is_found_at_the_next_tick_and_then_all_is_quiet() -> None:
    """Even though the two still differ."""
    one, other = ReplicationHarness(9), ReplicationHarness()
    meet(one, other)
    one.receive_batches(9, *make_batches(1, 2))
    one.drain(1)
    one.effects.clear()
    one.handle(TimerFired(TimerKey.DIGEST))
    talk(one, other)
    assert sum(other.core.behind().values()) == 2
    for machine in (one, other):
        machine.handle(TimerFired(TimerKey.DIGEST))
    assert talk(one, other) == []


def test_a_difference_that_stays_is_told_in_full_now_and_then() -> None:
    """While things change, and once more when they have stopped to."""
    machine = holder({feed_of(7): 3})
    machine.open(1)

    def is_told_in_full() -> bool:
        machine.drain(1)
        machine.effects.clear()
        machine.receive(1, OTHER)
        return feed_of(7) in listed(machine.sent(1))

    for number, run in enumerate(make_batches(1, FULL_REPORT_INTERVAL + 2)):
        machine.receive_batches(1, run)
        assert is_told_in_full() == (number % FULL_REPORT_INTERVAL == 0)
    machine.drain(1)
    machine.effects.clear()
    machine.handle(TimerFired(TimerKey.DIGEST))
    assert [type(frame) for frame in machine.sent(1)] == [Digest]
    assert is_told_in_full()


def test_what_is_on_its_way_to_the_peer_is_not_listed() -> None:
    """Or it would be asked for as well."""
    machine = ReplicationHarness(1, 2)
    first, second = make_batches(1, 1) + make_batches(2, 1)
    machine.receive_batches(2, first)
    machine.receive_batches(2, second)  # waits, for the link is busy
    machine.receive(1, OTHER)
    machine.drain(1)
    assert listed(machine.sent(1)) == {first.feed}
