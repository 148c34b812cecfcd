"""Tests for the first entries of a node that continues its feed after a restart."""

from gossipchat.chat.model.entries import EntryKind
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.events import LinkOpened
from gossipchat.cluster.replication.log_view import COMPARISON_TIME
from tests.multinode.room_nodes import WALL, Node
from tests.unit.chat.protocol.builders import BOB, chat_node, key_of, next_batch, say


def restarted_node() -> Node:
    """Restart a node, which then has a new name of its owner to publish."""
    node = chat_node()
    node.start()
    node.rename(node.owner, "anna")
    return node


def test_automatic_entries_wait_five_seconds_for_a_neighbor() -> None:
    node = restarted_node()

    node.advance(4.9)
    assert len(node.batches()) == 1
    node.advance(0.2)

    earlier, batch = node.batches()
    assert (batch.feed, batch.first, batch.prev) == (earlier.feed, 3, earlier.tip)
    assert [entry.kind for entry in batch.entries()] == [EntryKind.PERSON]


def test_automatic_entries_are_written_once_a_neighbor_has_compared_logs() -> None:
    node = restarted_node()
    node.replication.handle(LinkOpened(1, peer=key_of(BOB), dialed=True), node.now)
    node.advance(COMPARISON_TIME + 0.3)
    assert len(node.batches()) == 2


def test_message_is_written_immediately_after_a_restart() -> None:
    node = restarted_node()
    node.feed(say("hello"))
    assert node.delivered_texts() == ["hello"]


def test_two_starts_from_one_snapshot_give_their_messages_different_timestamps() -> (
    None
):
    """Another member's clock is an hour ahead, so wall time does not separate them."""
    ahead = next_batch(Author(BOB, 1), "hi", wall_ms=WALL + 3_600_000)
    original = chat_node()
    clone = chat_node()
    for node in (original, clone):
        node.receive([ahead])
    original.database.backup(clone.database)
    clone.tables.row_ids.clear()

    for node in (original, clone):
        node.start()
        node.feed(say("hello"))

    first = original.delivered[-1]
    second = clone.delivered[-1]
    assert first.id == second.id
    assert first.order_key != second.order_key
