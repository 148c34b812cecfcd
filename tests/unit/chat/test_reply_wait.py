"""Test how long chat lets the store hold replies whose parents are missing."""

import pytest

from gossipchat.chat.core import events
from gossipchat.chat.delivery.reply_wait import BACKFILL_WAIT, MAX_REPLY_WAIT
from gossipchat.chat.machine import REVEAL_RETRY_DELAY
from gossipchat.log.feed import Author
from tests.unit.chat.builders import BOB, ChatHarness, next_batch, of_type


def node_with_held_reply() -> ChatHarness:
    node = ChatHarness()
    write = node.begin_write(next_batch(Author(BOB, 1), "answer"))
    node.feed(events.Persisted(write.number, first_n=1, held=frozenset({1})))
    assert node.messages == []
    return node


def run_until_wait_ends(node: ChatHarness, *, is_backfilling: bool = False) -> float:
    """Fire timers until the node stops waiting for parents, and return the time."""
    while True:
        if is_backfilling:
            node.log.last_backfill_at = min(node.timers.values())
        for request in of_type(events.Reveal, node.fire_next_timer()):
            assert request.ends_reply_wait
            return node.now


def test_idle_node_releases_a_held_reply_when_the_reply_wait_expires() -> None:
    node = node_with_held_reply()

    assert run_until_wait_ends(node) == 4
    node.feed(events.Revealed(messages=()))
    assert not node.timers


def test_reply_stays_held_while_stored_messages_are_being_decrypted() -> None:
    node = node_with_held_reply()

    step = events.RereadDone(messages=(), has_held_replies=True)
    node.feed(step, after=1.5)

    assert run_until_wait_ends(node) == 5.5


@pytest.mark.promise("replies")
def test_endless_backfill_does_not_hold_a_reply_forever() -> None:
    node = node_with_held_reply()

    assert run_until_wait_ends(node, is_backfilling=True) == MAX_REPLY_WAIT


def test_timeout_for_held_replies_starts_again_after_a_restart() -> None:
    node = ChatHarness(stored={"has_held_replies": True}).start()

    assert run_until_wait_ends(node) == BACKFILL_WAIT


def test_release_of_held_replies_is_retried_after_a_disk_error() -> None:
    node = node_with_held_reply()
    failed_at = run_until_wait_ends(node)

    node.feed(events.Revealed(messages=(), failed=True))

    assert run_until_wait_ends(node) == failed_at + REVEAL_RETRY_DELAY
