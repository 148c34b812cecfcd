"""Tests for which neighbors may tell a new node what is history."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.effects import FloorLearned, HistoryFound
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.history import ASKING_TIME
from gossipchat.cluster.wire.frames import FeedRanges, Have
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    feed_of,
    have,
)

NEWCOMER = 1
LATE = 2


@pytest.mark.parametrize(
    ("is_seed", "end_at_join", "is_history"),
    [(True, 5, True), (True, 4, False), (False, 5, False)],
)
def test_only_a_late_seed_can_add_expired_entries_to_the_history(
    is_seed: bool, end_at_join: int, is_history: bool
) -> None:
    """Workers that start together can find each other before their seed answers."""
    node = ReplicationHarness(NEWCOMER)
    node.core.catch_up.is_trying_seeds = lambda: is_seed
    node.update_members(NEWCOMER)
    node.receive(NEWCOMER, have(1, 1, feed=feed_of(NEWCOMER)))
    node.now += 10 * ASKING_TIME

    node.update_members(LATE)
    node.open_link(LATE)
    offer = FeedRanges.of(FEED, span(6, 9), 5, floor_order_key=1)
    node.receive(LATE, Have(feeds=(replace(offer, history=end_at_join),), fresh=False))

    (learned,) = node.effects_of(FloorLearned)
    assert learned.floor.is_history is is_history
    assert node.effects_of(HistoryFound) == []
