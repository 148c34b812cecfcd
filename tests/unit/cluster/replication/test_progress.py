"""Tests for the progress of backfill."""

from msgspec.structs import astuple

from gossipchat.cluster.replication.events import LinkEnded
from gossipchat.cluster.replication.progress import STALL_TIMEOUT
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    have,
    make_batches,
)

BATCHES = make_batches(1, 100, entries=10)
OTHER_BATCHES = make_batches(2, 10, entries=100)
OTHER_FEED = OTHER_BATCHES[0].feed
HONEST = 1
LIAR = 2


def progress_of(node: ReplicationHarness) -> tuple[int, ...] | None:
    remaining = node.core.log.backfill_remaining(
        node.core.log.offered_feeds(), node.now
    )
    progress = node.core.log.backfill_progress(remaining)
    return None if progress is None else astuple(progress)


def deliver(node: ReplicationHarness, link: int, start: int, stop: int) -> None:
    """Let the node make its requests, and respond with a slice of ``BATCHES``."""
    for batch in BATCHES[start:stop]:
        node.drain_all()
        node.receive_batches(link, batch)


def node_with_newest_entries() -> ReplicationHarness:
    """
    Start a node that has received the last 70 of an honest neighbor's 1,000 entries.
    """
    node = ReplicationHarness(HONEST, LIAR)
    node.receive(HONEST, have(1, 1000))
    deliver(node, HONEST, 93, 100)
    return node


def test_backfill_progress_advances_as_entries_arrive() -> None:
    node = node_with_newest_entries()
    assert progress_of(node) == (70, 930, 7)

    deliver(node, HONEST, 0, 50)
    deliver(node, HONEST, 0, 5)  # Duplicates
    assert progress_of(node) == (570, 430, 57)

    deliver(node, HONEST, 50, 93)
    assert progress_of(node) is None


def test_backfill_progress_ignores_entries_offered_by_a_peer_that_delivers_none() -> (
    None
):
    node = node_with_newest_entries()

    node.receive(LIAR, have(1, 10**9))
    deliver(node, LIAR, 99, 100)  # Replaying a batch does not earn any trust.

    assert sum(node.core.log.behind().values()) == 10**9 - 70
    assert progress_of(node) == (70, 930, 7)


def test_backfill_progress_slows_down_but_does_not_fall_when_more_is_offered() -> None:
    node = node_with_newest_entries()
    deliver(node, HONEST, 0, 43)
    assert progress_of(node) == (500, 500, 50)

    node.receive(HONEST, have(1, 1000, feed=OTHER_FEED))
    assert progress_of(node) == (500, 1500, 50)

    deliver(node, HONEST, 43, 73)
    assert progress_of(node) == (800, 1200, 60)


def test_backfill_progress_continues_after_its_only_source_was_away() -> None:
    node = node_with_newest_entries()
    assert progress_of(node) == (70, 930, 7)

    node.handle(LinkEnded(HONEST, reason=None))
    node.now += 10 * STALL_TIMEOUT
    assert progress_of(node) is None

    node.open_link(3)
    node.receive(3, have(1, 1000))
    deliver(node, 3, 0, 1)
    assert progress_of(node) == (80, 920, 8)


def test_progress_of_a_later_backfill_starts_from_zero() -> None:
    node = node_with_newest_entries()
    deliver(node, HONEST, 0, 90)
    assert progress_of(node) == (970, 30, 97)
    deliver(node, HONEST, 90, 93)
    node.drain_all()

    node.now += STALL_TIMEOUT + 1
    node.receive(HONEST, have(1, 1000, feed=OTHER_FEED))
    node.receive_batches(HONEST, OTHER_BATCHES[-1])

    assert progress_of(node) == (100, 900, 10)
