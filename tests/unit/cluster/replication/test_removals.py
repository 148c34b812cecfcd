"""Tests for the limits and disk errors that affect the log of a removed device."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesPersisted,
    Count,
    ValidEntriesChanged,
)
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.feed import Author, Feed, Segment
from gossipchat.cluster.replication.events import CorruptionFound, Load, Loaded
from gossipchat.cluster.replication.removals import (
    FOR_TRACING,
    MAX_FAILED_LOADS,
    TRACE_DELAY,
)
from testbed.team_builder import TeamBuilder
from tests.unit.cluster.replication.builders import ReplicationHarness, next_batch

TEAM = TeamBuilder.of("anna", "bert")
BERT = Author(TEAM.identities["bert"], 1)
FIRST, LAST_VALID, STOLEN = (next_batch(BERT) for _ in range(3))
TEAM.remove(
    "bert", tips={TEAM.device("bert"): [CutoffTip(epoch=1, seq=2, hash=LAST_VALID.tip)]}
)


def test_removed_devices_batch_is_refused_only_while_the_disk_is_behind() -> None:
    node = ReplicationHarness(1, roster=TEAM.roster, max_pending_bytes=1)
    node.receive_batches(1, LAST_VALID)

    assert Count("dropped.busy") in node.receive_batches(1, FIRST)
    assert node.core.inventory.entries == 1

    node.handle(BatchesPersisted((LAST_VALID,)))
    node.receive_batches(1, FIRST)
    assert node.core.inventory.entries == 2


def test_removed_devices_batch_is_refused_at_the_limit_on_feeds() -> None:
    batch = next_batch(Author(TEAM.identities["anna"], 1))
    node = ReplicationHarness(
        1,
        feeds=[Feed(batch.feed, [Segment.of(batch)])],
        roster=TEAM.roster,
        max_feeds=1,
    )

    assert Count("dropped.refused") in node.receive_batches(1, LAST_VALID)
    assert not node.effects_of(BatchesArrived)


@pytest.mark.parametrize(
    ("failures", "is_verified"),
    [(MAX_FAILED_LOADS, True), (MAX_FAILED_LOADS + 1, False)],
)
def test_disk_read_of_a_cutoff_entry_is_retried_a_limited_number_of_times(
    failures: int, is_verified: bool
) -> None:
    """An entry that was never read is not offered, because it may be a thief's."""
    stored = Feed(BERT.feed, [Segment.of_run([FIRST, LAST_VALID, STOLEN])])
    node = ReplicationHarness(feeds=[stored], roster=TEAM.roster)
    # The first read was requested at startup.
    nothing = Loaded(FOR_TRACING, BERT.feed, 2, 2, batches=())

    for _ in range(failures):
        node.handle(nothing)
        node.advance(2 * TRACE_DELAY)
    node.handle(replace(nothing, batches=(LAST_VALID,)))

    assert len(node.effects_of(Load)) == MAX_FAILED_LOADS
    assert node.core.state.inventory.sendable(BERT.feed) == (
        ((1, 2),) if is_verified else ()
    )
    assert node.effects_of(ValidEntriesChanged)


def test_cutoff_entry_that_is_corrupt_on_disk_is_not_read_again() -> None:
    stored = Feed(BERT.feed, [Segment.of_run([FIRST, LAST_VALID, STOLEN])])
    node = ReplicationHarness(feeds=[stored], roster=TEAM.roster)

    node.handle(CorruptionFound(BERT.feed, Segment.of(LAST_VALID)))
    node.handle(Loaded(FOR_TRACING, BERT.feed, 2, 2, batches=()))
    node.advance(1)

    assert not node.effects_of(Load)
    assert node.effects_of(ValidEntriesChanged)
