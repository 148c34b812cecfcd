"""Tests for the estimate of backfill's progress, with honest and lying neighbors."""

from gossipchat.log.feed import NEWEST_FIRST_ENTRIES
from gossipchat.replication.progress import STALL_TIMEOUT
from tests.unit.replication.builders import ReplicationHarness, have, make_batches

BATCHES = make_batches(1, 100, entries=10)
HONEST = 1
LIAR = 2
INVENTED_LENGTH = 10**9


def progress_of(node: ReplicationHarness) -> tuple[int, int]:
    """Return the numbers of received and remaining entries."""
    remaining = node.core.backfill_remaining(node.core.offered_feeds(), node.now)
    return node.core.backfilled_entries, remaining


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
    assert progress_of(node) == (70, 930)

    deliver(node, HONEST, 0, 50)
    deliver(node, HONEST, 0, 5)  # Duplicates
    assert progress_of(node) == (570, 430)

    deliver(node, HONEST, 50, 93)
    assert progress_of(node) == (1000, 0)


def test_backfill_progress_ignores_entries_offered_by_a_peer_that_delivers_none() -> (
    None
):
    node = node_with_newest_entries()

    node.receive(LIAR, have(1, INVENTED_LENGTH))
    deliver(node, LIAR, 99, 100)  # Replaying a batch does not earn any trust.

    assert sum(node.core.behind().values()) == INVENTED_LENGTH - 70
    assert progress_of(node) == (70, 930)


def test_backfill_estimate_includes_only_a_limited_number_of_unverified_entries() -> (
    None
):
    """
    A lying neighbor delivers real entries, so that the estimate trusts it. It then
    advertises a huge range beyond the highest entry that the node has verified.
    """
    node = ReplicationHarness(LIAR)
    node.receive(LIAR, have(1, 1000))
    deliver(node, LIAR, 93, 100)

    node.receive(LIAR, have(1, INVENTED_LENGTH))

    assert progress_of(node) == (70, 930 + NEWEST_FIRST_ENTRIES)


def test_progress_is_hidden_when_backfill_stalls_and_then_restarts_from_zero() -> None:
    node = node_with_newest_entries()

    node.now += STALL_TIMEOUT + 1
    assert progress_of(node)[1] == 0

    deliver(node, HONEST, 0, 1)
    assert progress_of(node) == (10, 920)
