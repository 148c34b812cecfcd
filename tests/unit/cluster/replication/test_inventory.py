"""Tests for the inventory: limits, retention floors, forks and the digest."""

from collections.abc import Iterable
from copy import copy
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.types import EntryId, FeedId
from gossipchat.cluster.effects import (
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    Gap,
    Notify,
    Rename,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import (
    MAX_BRANCHES,
    MAX_SEGMENTS,
    Feed,
    Segment,
    branch_of,
)
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import FloorRaised, ForkSeen, Load, Loaded
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.frames import Digest, FeedRanges, Have, Lack
from testbed.member_list import ManualMemberList
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    batches_frame,
    have,
    key,
    make_batches,
    next_batch,
    want,
)

BATCHES = make_batches(1, 5)
ONE_PER_AUTHOR = [next_batch(author(number)) for number in range(1, 6)]


def node_with(batches: Iterable[Batch], **settings: Any) -> ReplicationHarness:
    """Start a node that has received the given batches over link 1."""
    node = ReplicationHarness(1, **settings)
    node.receive_batches(1, *batches)
    return node


def digest(node: ReplicationHarness) -> bytes:
    return node.core.state.inventory.digest()


@given(st.permutations(BATCHES + ONE_PER_AUTHOR[1:]), st.integers(0, 9))
def test_digest_does_not_depend_on_how_the_stored_batches_arrived(
    batches: list[Batch], persisted_count: int
) -> None:
    node = node_with(batches)
    digest_of_all = digest(node)
    persisted = batches[:persisted_count]

    node.handle(BatchesPersisted(tuple(persisted)))
    node.handle(BatchesNotPersisted(tuple(batches)))

    feeds: dict[FeedId, Feed] = {}
    for batch in persisted:
        feeds.setdefault(batch.feed, Feed(batch.feed)).add(Segment.of(batch))
    restarted_node = ReplicationHarness(feeds=feeds.values())
    assert digest(node) == digest(restarted_node)
    assert node.core.inventory.entries == persisted_count
    assert (digest(node) == digest_of_all) == (persisted_count == len(batches))


@pytest.mark.full
@pytest.mark.promise("limits")
@pytest.mark.parametrize(
    ("batches", "settings", "reason"),
    [
        pytest.param(ONE_PER_AUTHOR, {"max_feeds": 2}, "refused", id="authors"),
        pytest.param(BATCHES, {"max_pending_bytes": 10_000}, "busy", id="pending"),
        pytest.param(
            make_batches(1, 2 * (MAX_SEGMENTS + 3))[::2], {}, "scattered", id="segments"
        ),
    ],
)
def test_batches_that_exceed_an_inventory_limit_are_dropped_and_counted(
    batches: list[Batch], settings: dict[str, Any], reason: str
) -> None:
    node = ReplicationHarness(1, **settings)

    node.receive_singly(1, *batches)

    assert node.core.inventory.entries == len(batches) - 3
    assert node.effects.count(Count(f"dropped.{reason}")) == 3
    assert bool(node.core.inventory.refusals()) == (reason != "busy")
    # Only batches that were dropped because of a busy disk are requested at once.
    assert bool(node.core.log.behind()) == (reason == "busy")


def test_entries_deleted_by_retention_are_neither_served_nor_fetched() -> None:
    """The node also advertises the floor to its neighbors."""
    node = node_with(BATCHES)
    node.handle(
        FloorRaised(
            FEED,
            floor=3,
            tip=BATCHES[2].tip,
            order_key=BATCHES[2].entries()[-1].order_key,
        )
    )
    assert node.drain_all() == [(1, Have((FeedRanges.of(FEED, ((4, 5),), floor=3),)))]

    node.receive(1, have(1, 5))
    node.receive_batches(1, *BATCHES[:3])
    assert node.drain_all() == []
    assert node.core.inventory.entries == 2
    assert node.core.log.behind() == {}
    assert node.core.log.holds(EntryId(FEED.author, FEED.epoch, seq=1))

    node.receive(1, want(1, 5))
    responses = [frame for _link, frame in node.drain_all()]
    order_key = BATCHES[2].entries()[-1].order_key
    expired = FeedRanges.of(FEED, ((1, 3),), floor=3, floor_order_key=order_key)
    assert responses == [Lack((expired,)), batches_frame(*BATCHES[3:])]

    # Deleted entries do not change the digest, but entries that never arrived do.
    assert digest(node) == digest(node_with(BATCHES))
    assert digest(node) != digest(node_with(BATCHES[3:]))


def test_entries_that_a_neighbor_has_deleted_are_not_requested_from_it() -> None:
    node = node_with([])
    before_retention = FeedRanges.of(FEED, ((1, 4),))
    after_retention = FeedRanges.of(FEED, ((4, 4),), floor=3)

    node.receive(1, Have((before_retention, after_retention)))

    assert node.frames_sent(1) == [want(4, 4)]


# --- Forks ----------------------------------------------------------------------------


def make_fork(trunk_length: int, *branch_lengths: int) -> list[list[Batch]]:
    """
    Return the batches before a fork in FEED, followed by the batches of each branch.

    Each batch of the trunk has one entry, and each batch of a branch has two.
    """
    writer = author(1)
    trunk = [next_batch(writer) for _ in range(trunk_length)]
    branches = []
    for index, length in enumerate(branch_lengths):
        clone = copy(writer)
        # A different body size gives each branch different hashes.
        branches.append([next_batch(clone, 2, size=index) for _ in range(length)])
    return [trunk, *branches]


def branch_id(first_batch: Batch) -> FeedId:
    return branch_of(FEED, first_batch.first, first_batch.tip)


@pytest.mark.full
@given(st.data())
def test_branch_ids_do_not_depend_on_the_order_of_arrival(data: st.DataObject) -> None:
    """Batches are delivered repeatedly, as they would be after digest exchanges."""
    branch_lengths = data.draw(st.lists(st.integers(1, 3), min_size=2, max_size=4))
    trunk, *branches = make_fork(data.draw(st.integers(0, 3)), *branch_lengths)
    batches = [batch for part in (trunk, *branches) for batch in part]
    node = node_with([])

    for _ in range(len(batches) + 2):
        node.receive_batches(1, *data.draw(st.permutations(batches)))

    for branch in branches:
        feeds = {node.core.log.with_current_feed(batch).feed for batch in branch}
        assert feeds == {branch_id(branch[0])}
    assert node.core.state.inventory[FEED].ranges.prefix == len(trunk)
    assert digest(node) == digest(node_with(batches))


@pytest.mark.parametrize("is_fork", [False, True])
def test_batch_that_overlaps_uncached_entries_is_compared_with_the_copy_on_disk(
    is_fork: bool,
) -> None:
    trunk, ours, theirs = make_fork(2, 3, 1)
    stored = ours[0]
    node = node_with(trunk + ours, cache_bytes=1)
    node.handle(BatchesPersisted((*trunk, *ours)))

    node.receive_batches(1, theirs[0] if is_fork else stored)
    (load,) = node.effects_of(Load)
    node.handle(Loaded(load.link, load.feed, load.first, load.last, batches=(stored,)))

    moved = Segment(first=3, last=8, prev=stored.prev, tip=ours[-1].tip)
    rename = Rename(FEED, branch_id(stored), moved, first_hash=stored.tip)
    assert node.effects_of(Rename) == ([rename] if is_fork else [])
    assert node.effects_of(Notify) == ([Notify(ForkSeen(FEED, 3))] if is_fork else [])
    assert node.core.inventory.entries == (10 if is_fork else 8)


def test_fork_that_starts_before_the_stored_entries_is_reported_once() -> None:
    conflicting = next_batch(author(1), entries=6)

    node = node_with([BATCHES[2], BATCHES[4], conflicting, conflicting])

    assert node.effects_of(Notify) == [Notify(ForkSeen(FEED, seq=6))]
    assert node.core.inventory.entries == 8


def test_last_entry_is_requested_if_a_neighbor_has_a_different_hash_for_it() -> None:
    trunk, ours, theirs = make_fork(2, 2, 2)
    node = node_with(trunk + ours)

    node.receive(1, Have((FeedRanges.of(FEED, ((1, 6),), tip=ours[-1].tip[:8]),)))
    assert node.frames_sent(1) == []

    node.receive(1, Have((FeedRanges.of(FEED, ((1, 6),), tip=theirs[-1].tip[:8]),)))
    assert node.frames_sent(1) == [want(6, 6)]


def test_feed_with_too_many_branches_gets_no_new_ones_but_everything_else_flows() -> (
    None
):
    _trunk, *branches = make_fork(0, *[2] * (MAX_BRANCHES + 1))
    node = ReplicationHarness(1, 2)
    node.receive_batches(1, *(first for first, _second in branches))
    node.drain_all()
    assert node.core.inventory.entries == 2 * MAX_BRANCHES

    later = [branches[0][1], next_batch(author(1, epoch=2))]
    node.receive_batches(1, *later)

    assert node.batches_sent(2) == later


@pytest.mark.full
@pytest.mark.promise("restores")
def test_device_that_forks_in_each_of_its_feeds_loses_nothing() -> None:
    """A snapshot is restored every month for ten years, and the user writes offline."""
    batches = []
    for epoch in range(120):
        writer = author(1, epoch)
        batches.append(next_batch(writer))
        batches += [next_batch(copy(writer), size=size) for size in (1, 2)]

    node = node_with(batches)

    assert node.core.inventory.entries == len(batches)


def test_newest_entries_of_a_feed_with_a_weekly_gap_for_ten_years_are_replicated() -> (
    None
):
    *earlier, newest = make_batches(1, 2 * 520 + 1)[::2]
    sender = ReplicationHarness(feeds=[Feed(FEED, map(Segment.of, earlier))])
    sender.open_link(1)
    sender.receive_batches(1, newest)
    sender.open_link(2)
    sender.drain_all()
    receiver = ReplicationHarness(1, feeds=[Feed(FEED, map(Segment.of, earlier))])

    sender.receive(2, Digest(bytes(16)))
    for frame in sender.frames_sent(2):
        receiver.receive(1, frame)

    assert receiver.core.log.gaps() == [Gap(FEED, first=newest.first, last=newest.last)]


def test_branch_limit_applies_when_each_fork_starts_earlier_than_the_last() -> None:
    (trunk,) = make_fork(MAX_BRANCHES)
    node = node_with(trunk)
    conflicting = []
    for rival in reversed(trunk):
        clone = author(1)
        clone.next_seq = rival.first
        clone.tip = rival.prev
        conflicting.append(next_batch(clone, entries=2))

    node.receive_batches(1, *conflicting)

    _original, *branches = node.core.log.feeds_of(FEED)
    assert len(branches) == MAX_BRANCHES


@pytest.mark.parametrize("branch_index", [0, 1])
def test_feed_whose_id_collides_with_a_branch_id_is_not_merged_with_the_branch(
    branch_index: int,
) -> None:
    """A merge would produce an invalid Have frame, and peers would close the link."""
    _trunk, *branches = make_fork(0, 1, 1)
    first_batches = [branch[0] for branch in branches]
    contested_id = branch_id(first_batches[branch_index])
    colliding = next_batch(author(1, contested_id.epoch))

    node = node_with([colliding, *first_batches])

    assert node.core.state.inventory[contested_id].ranges == ((1, 1),)


def test_batch_that_retention_deleted_from_its_branch_is_dropped_as_a_duplicate() -> (
    None
):
    _trunk, (ours,), (theirs,) = make_fork(0, 1, 1)
    node = node_with([ours, theirs])
    node.handle(BatchesPersisted((ours, theirs)))

    node.handle(
        FloorRaised(
            branch_id(ours),
            floor=2,
            tip=ours.tip,
            order_key=ours.entries()[-1].order_key,
        )
    )

    assert Count("batches.duplicate") in node.receive_batches(1, ours)
    assert node.core.inventory.entries == 2


def test_forked_feed_is_listed_as_changed_until_its_last_branch_has_expired() -> None:
    """Delivery checks ask only about the feeds in that list."""
    _trunk, (ours,), (theirs,) = make_fork(0, 1, 1)
    node = node_with([ours, theirs])
    node.handle(BatchesPersisted((ours, theirs)))
    changes = node.core.state.inventory.changes

    node.handle(FloorRaised(branch_id(ours), floor=2, tip=ours.tip, order_key=0))
    assert list(changes) == [FEED]

    node.handle(FloorRaised(branch_id(theirs), floor=2, tip=theirs.tip, order_key=0))
    assert list(changes) == []


def test_node_starts_a_new_epoch_when_another_process_writes_to_its_feed() -> None:
    """The epoch changes even if the node has not written a conflicting entry yet."""
    writer = author(1)
    core = Replication(
        FEED.author,
        ReplicationConfig(),
        Random(1),
        {},
        author=writer,
        members=ManualMemberList(FEED.author).view,
    )
    core.handle(events.LinkOpened(1, peer=key(2), dialed=True), now=0.0)
    from_clone = next_batch(author(1))

    effects = core.handle(events.FrameReceived(1, batches_frame(from_clone)), now=0.0)

    assert Notify(ForkSeen(FEED, seq=1, is_local=True)) in effects
    assert writer.feed != FEED
    assert writer.feed.author == FEED.author
    assert writer.next_seq == 1


def test_node_keeps_its_feed_when_a_neighbor_repairs_one_of_its_own_batches() -> None:
    writer = author(1)
    batch = next_batch(writer)
    feeds = {FEED: Feed(FEED, [Segment.of(batch)])}
    core = Replication(
        FEED.author,
        ReplicationConfig(),
        Random(1),
        feeds,
        writer,
        members=ManualMemberList(FEED.author).view,
    )
    core.handle(events.LinkOpened(1, peer=key(2), dialed=True), now=0.0)
    core.handle(events.CorruptionFound(FEED, Segment.of(batch)), now=0.0)
    assert core.inventory.entries == 0

    core.handle(events.FrameReceived(1, batches_frame(batch)), now=0.0)

    assert core.inventory.entries == 1
    assert (writer.feed, writer.next_seq) == (FEED, 2)


def test_feed_counts_as_caught_up_only_while_no_neighbor_offers_more_of_it() -> None:
    node = ReplicationHarness()
    assert not node.core.log.is_caught_up(FEED, node.now + 60)

    node = ReplicationHarness(1)
    assert node.core.log.is_caught_up(FEED, node.now + 60)
    node.receive(1, have(1, 1))
    assert not node.core.log.is_caught_up(FEED, node.now + 60)


@pytest.mark.full
def test_new_node_fetches_every_range_of_a_feed_that_has_hundreds_of_gaps() -> None:
    stored = make_batches(1, 2 * 300)[::2]
    sender = node_with(stored)
    sender.open_link(2)
    receiver = ReplicationHarness(1)

    for _ in range(8):
        sender.receive(2, Digest(digest(receiver)))
        while frames := [frame for link, frame in sender.drain_all() if link == 2]:
            for frame in frames:
                receiver.receive(1, frame)
            for _, frame in receiver.drain_all():
                sender.receive(2, frame)

    assert receiver.core.inventory.entries == len(stored)
