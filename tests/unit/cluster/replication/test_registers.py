"""Tests for registers, which are feeds in which only the latest batch matters."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    RegisterChanged,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import REGISTERS
from gossipchat.cluster.replication.inventory import register_size
from gossipchat.cluster.wire.frames import Digest, Want
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    author,
    batches_frame,
    have,
    next_batch,
    want,
)


def register_value(number: int, first: int, entries: int = 1, size: int = 20) -> Batch:
    """
    Build a batch for the first register (presence feed) of the author with this number.
    """
    return next_batch(author(number).for_register(REGISTERS[0], first), entries, size)


OLD_VALUES = [register_value(1, first=2), register_value(1, first=3, entries=2)]
TIED_VALUES = [register_value(1, first=90), register_value(1, first=89, entries=2)]
FEED = OLD_VALUES[0].feed
ENTRY_BYTES = register_size(OLD_VALUES[0])


@given(st.permutations(OLD_VALUES + TIED_VALUES))
def test_latest_presence_value_wins_regardless_of_arrival_order(
    values: list[Batch],
) -> None:
    """Register values are kept only in memory and are not written to disk."""
    latest = max(TIED_VALUES, key=lambda batch: batch.tip)
    node = ReplicationHarness(1, cache_bytes=1)

    node.receive_batches(1, *values)

    assert node.core.log.registers_of(FEED.author) == [latest]
    assert node.effects_of(RegisterChanged)[-1].batch == latest
    assert node.effects_of(BatchesArrived) == []
    assert node.core.inventory.entries == 0

    node.receive(1, want(2, 2, feed=FEED))
    assert node.frames_sent(1) == [batches_frame(latest)]


def test_presence_is_requested_once_per_neighbor_even_while_the_disk_is_full() -> None:
    node = ReplicationHarness(1, 2)
    node.handle(BatchesNotPersisted(()))

    for link in (1, 2):
        node.receive(link, have(1, 90, feed=FEED))
    assert node.drain_all() == [(1, want(90, 90, urgent=True, feed=FEED))]
    assert node.core.log.behind() == {}
    assert node.core.log.gaps() == []

    # A neighbor that does not respond may have evicted the register, so the node tries
    # the other one and then gives up.
    for expected_links in ([2], []):
        node.advance(6)
        links = [link for link, frame in node.drain_all() if isinstance(frame, Want)]
        assert links == expected_links


def test_only_members_can_cause_presence_data_to_be_evicted() -> None:
    """A member's register can displace a non-member's, but not vice versa."""
    member, stranger, other_stranger, third_stranger = 1, 2, 3, 4
    node = ReplicationHarness(1, max_register_bytes=4 * ENTRY_BYTES)
    node.update_members(FEED.author)

    def is_accepted(value: Batch) -> bool:
        return RegisterChanged(value.feed, value) in node.receive_batches(1, value)

    assert not is_accepted(register_value(stranger, first=2, size=3000))
    assert not is_accepted(register_value(stranger, first=2, size=600))
    assert is_accepted(register_value(stranger, first=2, entries=2))
    assert is_accepted(register_value(other_stranger, first=2, entries=2))
    # The space is now full, so only a replacement of the same size fits.
    assert not is_accepted(register_value(third_stranger, first=2))
    assert not is_accepted(register_value(stranger, first=5, entries=3))
    assert is_accepted(register_value(stranger, first=9, entries=2))

    assert is_accepted(register_value(member, first=2))
    assert node.core.log.registers_of(author(stranger).feed.author) == []


def test_member_appears_online_after_another_has_flooded_its_registers() -> None:
    node = ReplicationHarness(1, max_register_bytes=10 * ENTRY_BYTES)
    node.update_members(1, 2)
    for epoch in REGISTERS:
        node.receive_batches(1, next_batch(author(2).for_register(epoch, 2), 1, 20))

    value = register_value(1, first=2)

    assert RegisterChanged(value.feed, value) in node.receive_batches(1, value)


def test_presence_of_dead_members_is_evicted_before_that_of_live_members() -> None:
    node = ReplicationHarness(1, max_register_bytes=4 * ENTRY_BYTES)
    small = register_value(1, first=2)
    large = register_value(2, first=2, entries=2)

    def evicted_by(value: Batch) -> list[FeedId]:
        """
        Deliver a live member's presence, and return the presence feeds that it evicts.
        """
        node.drain_all()
        node.update_members(value.feed.author)
        node.receive_batches(1, value)
        changes = node.effects_of(RegisterChanged)
        return [change.feed for change in changes if change.batch is None]

    assert evicted_by(small) == []
    assert evicted_by(large) == []
    node.update_members(small.feed.author, is_live=False)
    assert evicted_by(register_value(3, first=2, entries=2)) == [small.feed]

    # A live member's presence is never displaced.
    assert evicted_by(register_value(4, first=2)) == []
    assert node.effects_of(RegisterChanged) == []

    # When the dead member returns, the node sends a digest to recover its register.
    node.advance(1)
    node.drain_all()
    node.update_members(small.feed.author)
    node.advance(1)
    assert any(isinstance(frame, Digest) for frame in node.frames_sent(1))


updates = st.tuples(
    st.integers(0, 3), st.sampled_from(REGISTERS[:4]), st.integers(1, 4), st.booleans()
)


@given(st.lists(updates, max_size=30))
def test_presence_notifications_match_the_stored_values_within_the_size_limit(
    steps: list[tuple[int, int, int, bool]],
) -> None:
    node = ReplicationHarness(1, max_register_bytes=6 * ENTRY_BYTES)

    for seq, (author_number, epoch, entries, is_live) in enumerate(steps, start=2):
        value = next_batch(author(author_number).for_register(epoch, seq), entries)
        node.update_members(value.feed.author, is_live=is_live)
        node.receive_batches(1, value)

    latest = {change.feed: change.batch for change in node.effects_of(RegisterChanged)}
    stored = {
        value for feed in latest for value in node.core.log.registers_of(feed.author)
    }
    assert stored == set(latest.values()) - {None}
    assert sum(value.count for value in stored) <= 6


def test_number_of_registers_requested_from_one_neighbor_is_limited() -> None:
    node = ReplicationHarness(1, max_wanted_feeds=2)

    for number in range(1, 7):
        node.receive(1, have(2, 2, feed=register_value(number, first=2).feed))

    wants = [frame for _, frame in node.drain_all() if isinstance(frame, Want)]
    assert sum(len(frame.feeds) for frame in wants) == 4
