"""What a node takes and holds: bounds, floors, forks, and the digest over it."""

from collections.abc import Iterable
from copy import copy
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import (
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    Notify,
    Rename,
)
from gossipchat.log.batch import Batch
from gossipchat.log.feed import MAX_BRANCHES, Feed, Segment, branch_of
from gossipchat.replication import events
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import FloorRaised, ForkSeen, Load, Loaded
from gossipchat.replication.machine import Replication
from gossipchat.types import EntryId, FeedId
from gossipchat.wire.frames import Batches, Digest, FeedRanges, Have
from tests.unit.replication import builders as b
from tests.unit.replication.builders import (
    ReplicationHarness,
    have,
    key,
    make_batches,
    next_batch,
    want,
)

RUNS = make_batches(1, 5)
FEED = RUNS[0].feed
AUTHORS = [next_batch(b.author(number)) for number in range(1, 6)]
EPOCHS = [next_batch(b.author(1, epoch)) for epoch in range(5)]


def given_runs(runs: Iterable[Batch], **settings: Any) -> ReplicationHarness:
    machine = ReplicationHarness(1, **settings)
    machine.receive_batches(1, *runs)
    return machine


def digest(machine: ReplicationHarness) -> bytes:
    return machine.core.state.inventory.digest()


@given(st.permutations(RUNS + AUTHORS[1:]), st.integers(0, 9))
def test_the_digest_is_over_what_is_held_however_that_came(
    runs: list[Batch], cut: int
) -> None:
    machine, feeds = given_runs(runs), dict[FeedId, Feed]()
    of_all = digest(machine)
    machine.handle(BatchesPersisted(tuple(runs[:cut])))
    machine.handle(BatchesNotPersisted(tuple(runs)))
    for run in runs[:cut]:
        feeds.setdefault(run.feed, Feed(run.feed)).add(Segment.of(run))
    assert digest(machine) == digest(ReplicationHarness(feeds=feeds.values()))
    assert machine.core.entries == cut
    assert (digest(machine) == of_all) == (cut == 9)


@pytest.mark.parametrize(
    ("runs", "settings", "why"),
    [
        (AUTHORS, {"max_authors": 2}, "feed_limit"),
        (EPOCHS, {"max_epochs": 2}, "feed_limit"),
        (EPOCHS, {"max_authors": 2, "max_feeds": 2}, "feed_limit"),
        (RUNS, {"max_pending_bytes": 300}, "busy"),
        (make_batches(1, 22)[::2], {}, "scattered"),
    ],
)
def test_authors_epochs_and_feeds_are_bounded(
    runs: list[Batch], settings: dict[str, int], why: str
) -> None:
    """So are gaps, and what waits for the disk."""
    machine = given_runs(runs, **settings)
    assert machine.core.entries == len(runs) - 3
    assert Count(f"dropped.{why}", 3) in machine.effects
    assert machine.core.limit_reached == (why == "feed_limit")
    assert bool(machine.core.behind()) == (why == "busy")


def test_members_have_room_that_strangers_can_not_take() -> None:
    machine = given_runs(AUTHORS, max_unknown_authors=2)
    machine.up(AUTHORS[4].feed.author)
    machine.receive_batches(1, *AUTHORS)
    assert [machine.core.contiguous_end(run.feed) for run in AUTHORS] == [1, 1, 0, 0, 1]


def test_a_floor_is_told_and_what_is_below_it_is_neither_served_nor_missed() -> None:
    machine = given_runs(RUNS)
    machine.handle(FloorRaised(FEED, 3, RUNS[2].tip))
    assert machine.flush() == [(1, Have((FeedRanges.of(FEED, ((4, 5),), 3),)))]
    machine.receive(1, have(1, 5))
    machine.receive_batches(1, *RUNS[:3])
    assert (machine.flush(), machine.core.entries, machine.core.behind()) == ([], 2, {})
    assert machine.core.holds(EntryId(*FEED, 1))
    machine.receive(1, want(1, 5))
    rest = Batches((RUNS[3].encoded, RUNS[4].encoded))
    assert machine.flush() == [(1, Have((FeedRanges.of(FEED, (), 3),))), (1, rest)]
    assert digest(machine) == digest(given_runs(RUNS)) != digest(given_runs(RUNS[3:]))


def test_nobody_is_asked_for_what_is_below_its_floor() -> None:
    machine = given_runs([])
    machine.receive(1, Have((*have(1, 4).feeds, FeedRanges.of(FEED, ((4, 4),), 3))))
    assert machine.sent(1) == [want(4, 4)]


def tails(trunk: int, *lengths: int) -> list[list[Batch]]:
    """The runs of a trunk, and of branches of it of these lengths."""
    pen = b.author(1)
    written = [[next_batch(pen) for _ in range(trunk)]]
    for size, length in enumerate(lengths):
        twin = copy(pen)
        written.append([next_batch(twin, 2, size) for _ in range(length)])
    return written


def name(root: Batch) -> FeedId:
    return branch_of(FEED, root.first, root.tip)


@given(st.data())
def test_names_do_not_depend_on_the_order_of_arrival(data: st.DataObject) -> None:
    """Given again and again, as neighbours would."""
    lengths = data.draw(st.lists(st.integers(1, 3), min_size=2, max_size=4))
    trunk, *branches = tails(data.draw(st.integers(0, 3)), *lengths)
    runs, machine = [run for part in (trunk, *branches) for run in part], given_runs([])
    for _ in range(len(runs) + 2):
        machine.receive_batches(1, *data.draw(st.permutations(runs)))
    for part in branches:
        assert {machine.core.with_current_feed(run).feed for run in part} == {
            name(part[0])
        }
    assert machine.core.contiguous_end(FEED) == len(trunk)
    assert digest(machine) == digest(given_runs(runs))


@pytest.mark.parametrize("forks", [False, True])
def test_a_run_inside_a_segment_is_compared_with_what_the_disk_has(forks: bool) -> None:
    trunk, ours, theirs = tails(2, 3, 1)
    machine = given_runs(trunk + ours, cache_bytes=1)
    machine.handle(BatchesPersisted((*trunk, *ours)))
    machine.receive_batches(1, theirs[0] if forks else ours[0])
    (load,) = machine.effects_of(Load)
    machine.handle(Loaded(load.link, load.feed, load.first, load.last, (ours[0],)))
    renamed = Rename(FEED, name(ours[0]), 3, ours[0].prev, ours[0].tip)
    assert machine.effects_of(Rename) == [renamed] * forks
    assert machine.effects_of(Notify) == [Notify(ForkSeen(FEED, 3))] * forks
    assert machine.core.entries == 8 + 2 * forks


def test_a_fork_is_told_once_though_it_begins_below_what_is_held() -> None:
    machine = given_runs([RUNS[2], RUNS[4], *[next_batch(b.author(1), 6)] * 2])
    assert machine.effects_of(Notify).count(Notify(ForkSeen(FEED, 3))) == 1
    assert machine.core.entries == 8


def test_equal_lengths_are_told_apart_by_the_hash_at_their_end() -> None:
    trunk, ours, theirs = tails(2, 2, 2)
    machine = given_runs(trunk + ours)
    for tail, wanted in ((ours, []), (theirs, [want(6, 6)])):
        machine.receive(1, Have((FeedRanges.of(FEED, ((1, 6),), 0, tail[-1].tip[:8]),)))
        assert machine.sent(1) == wanted


def test_an_author_with_too_many_branches_is_kept_but_not_relayed() -> None:
    """Whoever still speaks of it is sent the first run of each branch."""
    _, *branches = tails(0, *[1] * (MAX_BRANCHES + 3))
    machine = ReplicationHarness(1, 2)
    for branch in branches:
        machine.receive_batches(1, *branch)
        machine.drain(2)
        assert bool(machine.core.blocked_authors) == (
            machine.core.entries > 2 * MAX_BRANCHES
        )
    assert machine.core.blocked_authors == [FEED.author], "a person is to know"
    assert machine.core.entries == 2 * (MAX_BRANCHES + 1)
    relayed = machine.pushed(2)
    assert len(relayed) == MAX_BRANCHES
    machine.open(3)
    machine.receive(3, Digest(bytes(16)))
    machine.drain(3)
    assert machine.pushed(3) == []
    assert not any(isinstance(frame, Have) for frame in machine.sent(3))
    machine.receive(3, have(1, 2, fresh=True))
    machine.drain(3)
    assert len(machine.pushed(3)) == MAX_BRANCHES + 1


def test_forks_further_and_further_down_make_no_more_branches_either() -> None:
    machine = given_runs(tails(30)[0])
    machine.receive_batches(
        1, *[tails(trunk, 1)[1][0] for trunk in reversed(range(30))]
    )
    assert len(machine.core.feeds_of(FEED)) == 1 + MAX_BRANCHES + 1


@pytest.mark.parametrize("branch", [0, 1])
def test_a_feed_that_is_named_as_a_branch_does_not_mix_with_it(branch: int) -> None:
    """No Have could tell of both: each link would end at its first."""
    runs = [part[0] for part in tails(0, 1, 1)[1:]]
    machine = given_runs([next_batch(b.author(1, name(runs[branch]).epoch)), *runs])
    assert machine.core.state.inventory[name(runs[branch])].ranges == ((1, 1),)


def test_a_branch_is_not_taken_again_below_its_floor() -> None:
    _, (ours,), (theirs,) = tails(0, 1, 1)
    machine = given_runs([ours, theirs])
    machine.handle(BatchesPersisted((ours, theirs)))
    machine.handle(FloorRaised(name(ours), 2, ours.tip))
    assert machine.receive_batches(1, ours) == [Count("batches.duplicate")]


def test_an_own_feed_that_another_writes_is_left() -> None:
    """Not even the first entry of the twin must have met one of ours."""
    pen = b.author(1)
    core = Replication(FEED.author, ReplicationConfig(), Random(1), {}, pen)
    core.handle(events.LinkOpened(1, key(2), dialed=True), 0.0)
    heard = events.FrameReceived(1, Batches((tails(1)[0][0].encoded,)))
    assert Notify(ForkSeen(FEED, 1, is_local=True)) in core.handle(heard, 0.0)
    assert pen.feed != FEED
    assert (pen.feed.author, pen.next_seq) == (FEED.author, 1)
