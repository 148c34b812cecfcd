"""Tests for the questions with which a node finds out whether it has caught up."""

from gossipchat.cluster.effects import BatchesPersisted, Publish
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.events import CompareLogs, DialFailed, LinkEnded
from gossipchat.cluster.replication.state import INTERRUPTED_OFFER_LIFETIME
from gossipchat.cluster.wire.frames import Digest, FeedRanges, Have
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    have,
    key,
    make_batches,
)

ASKER = 1
SOURCE = 2

MISMATCH = bytes(16)


def ask(node: ReplicationHarness) -> list[object]:
    """Send the node a question, and return the frames with which it responds."""
    node.drain_all()
    node.receive(ASKER, Digest(MISMATCH, wants_reply=True, question=7))
    return [frame for link, frame in node.drain_all() if link == ASKER]


def says_it_is_fetching(node: ReplicationHarness) -> bool:
    answer = ask(node)[-1]
    assert isinstance(answer, Digest)
    assert answer.answer == 7
    return answer.is_fetching


def answer(node: ReplicationHarness, link: int, *, is_fetching: bool = False) -> None:
    """Answer the first question that the node has asked on a link."""
    node.drain_all()
    node.receive(link, Digest(MISMATCH, answer=1, is_fetching=is_fetching))


def test_node_is_fetching_until_it_has_what_its_other_neighbors_have() -> None:
    node = ReplicationHarness(ASKER, SOURCE)
    assert says_it_is_fetching(node)

    node.receive(SOURCE, have(1, 2))
    answer(node, SOURCE, is_fetching=True)
    assert says_it_is_fetching(node)

    node.receive_batches(SOURCE, *make_batches(1, 2))
    assert not says_it_is_fetching(node)


def test_what_only_the_asker_offers_does_not_count_as_fetching() -> None:
    node = ReplicationHarness(ASKER)
    node.receive(ASKER, have(1, 2))

    assert not says_it_is_fetching(node)


def test_node_that_lost_its_source_counts_as_fetching_for_a_while() -> None:
    node = ReplicationHarness(ASKER, SOURCE)
    node.receive(SOURCE, have(1, 2))

    node.handle(LinkEnded(SOURCE, reason=None))

    assert says_it_is_fetching(node)
    assert node.core.catch_up.outstanding(node.now) == {FEED: span(1, 2)}
    node.now += INTERRUPTED_OFFER_LIFETIME
    assert not says_it_is_fetching(node)


def test_new_node_that_cannot_link_to_a_live_member_counts_as_fetching() -> None:
    node = ReplicationHarness()
    node.update_members(ASKER, SOURCE)
    node.open_link(ASKER)
    assert says_it_is_fetching(node)

    node.handle(DialFailed(key(SOURCE), "timed out"))
    assert says_it_is_fetching(node)

    node.update_members(SOURCE, is_live=False)
    assert not says_it_is_fetching(node)


def test_unreachable_newcomer_does_not_make_an_established_node_unsure() -> None:
    node = ReplicationHarness()
    node.update_members(ASKER)
    node.open_link(ASKER)
    node.update_members(SOURCE)

    node.handle(DialFailed(key(SOURCE), "timed out"))

    assert not says_it_is_fetching(node)


def test_answer_includes_the_entries_that_are_about_to_be_pushed() -> None:
    node = ReplicationHarness(ASKER, push_burst=1)
    for batch in make_batches(1, 3):
        node.handle(Publish(batch))

    assert have(1, 3) in ask(node)


def test_only_the_answer_of_a_neighbor_that_is_not_fetching_is_conclusive() -> None:
    node = ReplicationHarness(ASKER, SOURCE)
    catch_up = node.core.catch_up
    node.handle(CompareLogs(since=node.now))
    node.receive(SOURCE, Digest(node.core.state.inventory.digest()))
    answer(node, ASKER, is_fetching=True)
    assert catch_up.unanswered(node.now) == [key(SOURCE)]
    assert not catch_up.is_conclusive(node.now)

    answer(node, SOURCE)

    assert catch_up.is_conclusive(node.now)
    assert not catch_up.is_conclusive(node.now + 1)


def test_entries_are_outstanding_until_they_are_on_disk_or_have_expired() -> None:
    node = ReplicationHarness(SOURCE)
    catch_up = node.core.catch_up
    node.receive(SOURCE, have(1, 2))
    outstanding = catch_up.outstanding(node.now)
    _, second = make_batches(1, 2)

    node.receive(SOURCE, Have((FeedRanges.of(FEED, span(2, 2), floor=1),)))
    node.receive_batches(SOURCE, second)
    catch_up.discard_stored(outstanding)
    assert outstanding

    node.handle(BatchesPersisted((second,)))
    catch_up.discard_stored(outstanding)
    assert not outstanding
