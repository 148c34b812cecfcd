"""Tests for the first entries of a node that continues its feed after a restart."""

from gossipchat.chat.model.entries import EntryKind
from gossipchat.log.feed import Author, FeedEnd
from tests.unit.chat.builders import ANN, WALL, ChatHarness, next_batch, say

EARLIER = next_batch(Author(ANN, 7), "before the restart")


def restarted_node(epoch: int = 8, **stored: int) -> ChatHarness:
    """Start a node whose log lacks its owner's name, which it must therefore write."""
    author = Author(ANN, epoch, resume=FeedEnd.of(EARLIER))
    return ChatHarness(author=author, stored=stored).start()


def test_automatic_entries_wait_five_seconds_for_a_neighbor() -> None:
    node = restarted_node()

    node.feed(after=4.9)
    assert not node.published
    node.feed(after=0.2)

    (batch,) = node.published
    assert (batch.feed, batch.first, batch.prev) == (EARLIER.feed, 2, EARLIER.tip)
    assert [entry.kind for entry in batch.entries()] == [EntryKind.PERSON]


def test_automatic_entries_are_written_once_a_neighbor_has_compared_logs() -> None:
    node = restarted_node()
    node.log.has_compared_logs = True
    node.feed(after=0.3)
    assert node.published


def test_message_is_written_immediately_after_a_restart() -> None:
    node = restarted_node()
    node.feed(say("hello"))
    assert [message.text for message in node.messages] == ["hello"]


def test_two_starts_from_one_snapshot_give_their_messages_different_timestamps() -> (
    None
):
    """Another member's clock is an hour ahead, so wall time does not separate them."""
    ahead = (WALL + 3_600_000) << 16
    nodes = [restarted_node(epoch, highest_order_key=ahead) for epoch in (8, 9)]
    for node in nodes:
        node.feed(say("hello"))

    (first,), (second,) = (node.messages for node in nodes)
    assert first.id == second.id
    assert first.order_key != second.order_key
