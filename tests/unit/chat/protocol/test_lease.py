"""Tests for signing broadcasts outside the chat state machine."""

from types import SimpleNamespace
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.chat.protocol.delivery.lease import FeedLease
from gossipchat.cluster.effects import Moment
from gossipchat.cluster.log.clock import COUNTER_BITS, OrderClock
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.push_rate import MAX_HELD_WORK

MOMENT = Moment(now=0.0, wall_ms=1_790_000_000_000)

MESSAGES = [("topic", b"payload")]


def make_state(room: int = MAX_HELD_WORK) -> Any:
    return SimpleNamespace(
        now=0.0,
        log=SimpleNamespace(time_until_push=lambda now: 0.1, room_in_next_push=room),
        author=Author(Ed25519PrivateKey.from_private_bytes(bytes(32)), epoch=1),
        clock=OrderClock(),
    )


def test_only_a_batch_that_was_appended_is_chained_to() -> None:
    lease = FeedLease(make_state())
    lease.sign(MESSAGES, MOMENT)

    first = lease.sign(MESSAGES, MOMENT).batch
    lease.append(first)
    second = lease.sign(MESSAGES, MOMENT).batch

    assert (first.first, second.first, second.prev) == (1, 2, first.tip)
    assert second.entries()[0].order_key > first.entries()[0].order_key


def test_broadcast_sorts_after_an_entry_that_arrived_during_the_lease() -> None:
    state = make_state()
    lease = FeedLease(state)
    next_day = (MOMENT.wall_ms + 86_400_000) << COUNTER_BITS

    state.clock.adopt(next_day)

    assert lease.sign(MESSAGES, MOMENT).batch.entries()[0].order_key > next_day


def test_lease_ends_when_the_push_is_full() -> None:
    lease = FeedLease(make_state(room=1))
    validity = [lease.is_valid]

    lease.append(lease.sign(MESSAGES, MOMENT).batch)

    assert [*validity, lease.is_valid] == [True, False]


def test_fork_ends_the_lease_and_its_batches_do_not_advance_the_new_feed() -> None:
    state = make_state()
    lease = FeedLease(state)
    batch = lease.sign(MESSAGES, MOMENT).batch

    state.author.start_new_epoch(other_tip=bytes(32))
    state.author.continue_after(batch)

    assert not lease.is_valid
    assert state.author.next_seq == 1
