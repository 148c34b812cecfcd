"""Tests for the questions with which members confirm that entries have arrived."""

from gossipchat.gossip.effects import BatchesPersisted
from gossipchat.gossip.log.feed import Feed, Segment
from gossipchat.gossip.replication.health import CHECK_INTERVAL
from gossipchat.gossip.wire.datagrams import (
    MAX_OFFERED_RANGES,
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    SendDatagram,
)
from gossipchat.gossip.wire.frames import FeedRanges
from tests.unit.gossip.replication.builders import (
    ReplicationHarness,
    author,
    key,
    next_batch,
)


def has_all(node: ReplicationHarness, *offers: FeedRanges, digest: bytes = b"") -> bool:
    """Return the node's answer to a question from member 1."""
    question = DeliveryQuestion(session=1, serial=1, digest=digest, offers=offers)
    node.handle(DatagramMessage(key(1), question))
    answer = node.effects_of(SendDatagram)[-1].datagram
    assert isinstance(answer, DeliveryAnswer)
    return answer.has_all


def last_question(node: ReplicationHarness) -> DeliveryQuestion:
    question = node.effects_of(SendDatagram)[-1].datagram
    assert isinstance(question, DeliveryQuestion)
    return question


def test_digest_is_confirmed_only_if_it_matches_and_all_entries_are_on_disk() -> None:
    node = ReplicationHarness(1)
    node.update_members(1)
    batch = next_batch(author(2))
    node.receive_batches(1, batch)
    digest = node.core.state.inventory.digest()
    assert not has_all(node, digest=digest)

    node.handle(BatchesPersisted((batch,)))

    assert not has_all(node, digest=bytes(len(digest)))
    assert has_all(node, digest=digest)


def test_entries_of_a_refused_author_do_not_count_as_stuck() -> None:
    node = ReplicationHarness(1, max_feeds=1)
    node.update_members(1)
    accepted = next_batch(author(2))
    node.receive_batches(1, accepted)
    offer = FeedRanges.of(accepted.feed, ((1, 5),))
    assert not has_all(node, offer)

    node.receive_batches(1, next_batch(author(2, epoch=1000)))

    assert has_all(node, offer)


def test_member_whose_digest_differs_is_asked_about_individual_feeds() -> None:
    batches = [
        next_batch(author(2, epoch)) for epoch in range(1000, 1001 + MAX_OFFERED_RANGES)
    ]
    node = ReplicationHarness(
        feeds=[Feed(batch.feed, [Segment.of(batch)]) for batch in batches]
    )
    node.update_members(1)
    node.advance(2 * CHECK_INTERVAL)
    question = last_question(node)
    assert question.digest

    answer = DeliveryAnswer(session=1, serial=question.serial, has_all=False)
    node.handle(DatagramMessage(key(1), answer))

    assert len(last_question(node).offers) == MAX_OFFERED_RANGES
