"""Tests for accepting consecutive batches on the strength of one signature."""

import pytest

from gossipchat.cluster.effects import BatchesArrived, BatchesPersisted, Count
from gossipchat.cluster.log.batch import SIGNATURE_BYTES, Batch
from gossipchat.cluster.log.feed import Author, Segment
from gossipchat.cluster.replication.events import CorruptionFound, EndLink
from gossipchat.cluster.wire.frames import Batches
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    arrived_live,
    author,
    have,
    make_batches,
    next_batch,
)

BATCHES = make_batches(1, 5)


def without_signature(batch: Batch) -> Batch:
    return Batch.parse(batch.encoded.replace(batch.signature, bytes(SIGNATURE_BYTES)))


def next_unsigned_batch(writer: Author) -> Batch:
    """Act as a modified author, who chains to a batch with an invalid signature."""
    unsigned = without_signature(next_batch(writer))
    writer.tip = unsigned.tip
    return unsigned


def backfilling_node(entries: int) -> ReplicationHarness:
    """Start a node that has requested a feed's first entries over link 1."""
    node = ReplicationHarness(1)
    node.receive(1, have(1, entries))
    return node


def accepted_by(node: ReplicationHarness) -> list[Batch]:
    arrivals = node.effects_of(BatchesArrived)
    return [batch for arrived in arrivals for batch in arrived.batches]


@pytest.mark.parametrize("is_live", [False, True])
def test_last_signature_of_a_run_vouches_for_the_earlier_batches(is_live: bool) -> None:
    writer = author(1)
    run = [next_unsigned_batch(writer), next_unsigned_batch(writer), next_batch(writer)]
    node = ReplicationHarness(1) if is_live else backfilling_node(3)

    assert Count("batches.accepted", 3) in node.receive_batches(1, *run)

    assert accepted_by(node) == run


def test_run_in_which_no_batch_is_signed_is_dropped() -> None:
    writer = author(1)
    node = backfilling_node(2)

    node.receive_batches(1, next_unsigned_batch(writer), next_unsigned_batch(writer))

    assert accepted_by(node) == []


@pytest.mark.parametrize("position", range(len(BATCHES)))
@pytest.mark.parametrize("part", ["signature", "body"])
def test_batch_that_a_relay_has_altered_is_dropped_from_a_run(
    position: int, part: str
) -> None:
    original = BATCHES[position]
    encoded = [batch.encoded for batch in BATCHES]
    if part == "signature":
        encoded[position] = without_signature(original).encoded
    else:
        encoded[position] = original.encoded[:-1] + b"x"
    node = backfilling_node(len(BATCHES))

    effects = node.receive(1, Batches(tuple(encoded)))
    assert Count("dropped.invalid_batch") in effects
    node.receive(1, Batches((encoded[position],)))  # Now its successor is stored.

    assert accepted_by(node) == [batch for batch in BATCHES if batch != original]


def test_batch_that_its_author_did_not_sign_is_accepted_after_its_successor() -> None:
    """An honest relay accepted both batches together, and sends them separately."""
    writer = author(1)
    unsigned = next_unsigned_batch(writer)
    signed = next_batch(writer)
    node = backfilling_node(2)

    for batch in (unsigned, signed, unsigned):
        node.receive_batches(1, batch)

    assert accepted_by(node) == [signed, unsigned]
    assert not node.effects_of(EndLink)


def test_corrupt_copy_of_a_batch_that_its_author_did_not_sign_is_repaired() -> None:
    writer = author(1)
    run = (next_unsigned_batch(writer), next_batch(writer))
    node = backfilling_node(2)
    node.receive_batches(1, *run)
    node.handle(BatchesPersisted(run))
    node.handle(CorruptionFound(run[0].feed, Segment.of(run[0])))

    assert arrived_live(run[0]) in node.receive_batches(1, run[0])
