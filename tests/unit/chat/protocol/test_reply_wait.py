"""Test how long chat lets storage hold replies whose parents are missing."""

import pytest

from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.delivery.news import CHECK_INTERVAL
from gossipchat.chat.protocol.delivery.reply_wait import BACKFILL_WAIT, MAX_REPLY_WAIT
from gossipchat.chat.protocol.machine import REVEAL_RETRY_DELAY
from gossipchat.cluster.log.feed import Author
from tests.multinode.room_nodes import Node
from tests.unit.chat.protocol.builders import (
    BOB,
    CARL,
    chat_node,
    is_idle,
    key_of,
    lobby_entry,
    of_type,
)


def node_with_held_reply() -> Node:
    node = chat_node()
    parent = Reference(EntryId(key_of(CARL), 1, 1), order_key=1)
    reply = lobby_entry(Say(text="answer", reply_to=parent))
    node.receive_together(Author(BOB, 1).compose([reply]))
    assert node.delivered == []
    return node


def run_until_wait_ends(node: Node, *, is_backfilling: bool = False) -> float:
    """Fire timers until the node stops waiting for parents, and return the time."""
    while node.now < 2 * MAX_REPLY_WAIT:
        if is_backfilling:
            node.replication.state.backfill.last_arrival_at = min(node.timers.values())
        for request in of_type(events.Reveal, node.fire_next_timer()):
            assert request.ends_reply_wait
            return node.now
    raise AssertionError("the node never stopped waiting")


def test_idle_node_releases_a_held_reply_when_the_reply_wait_expires() -> None:
    node = node_with_held_reply()

    assert run_until_wait_ends(node) == 4
    assert node.delivered_texts() == ["answer"]
    node.advance(CHECK_INTERVAL)
    assert is_idle(node)


@pytest.mark.parametrize(
    "step",
    [
        events.RereadDone(messages=(), has_held_replies=True),
        events.MessagesOpened(has_held_replies=True),
    ],
    ids=["private room", "direct"],
)
def test_reply_stays_held_while_stored_messages_are_being_decrypted(
    step: events.StorageResponse,
) -> None:
    node = node_with_held_reply()

    node.advance(1.5)
    node.feed(step)

    assert run_until_wait_ends(node) == 5.5


@pytest.mark.promise("replies")
def test_endless_backfill_does_not_hold_a_reply_forever() -> None:
    node = node_with_held_reply()

    assert run_until_wait_ends(node, is_backfilling=True) == MAX_REPLY_WAIT


def test_timeout_for_held_replies_starts_again_after_a_restart() -> None:
    node = node_with_held_reply()
    node.start()

    assert run_until_wait_ends(node) == BACKFILL_WAIT


def test_release_of_held_replies_is_retried_after_a_disk_error() -> None:
    node = node_with_held_reply()
    node.runs_reveals = False
    failed_at = run_until_wait_ends(node)

    node.feed(events.Revealed(messages=(), failed=True))

    assert run_until_wait_ends(node) == failed_at + REVEAL_RETRY_DELAY
