"""Tests for replicating batches in which bodies have been erased."""

from hashlib import sha256

import pytest

from gossipchat.cluster.effects import BatchesArrived, BatchesPersisted, Notify
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry, lock_of
from gossipchat.cluster.replication.events import BatchesErased, EndLink, Load, Loaded
from gossipchat.cluster.wire.frames import Batches
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    have,
    want,
)

KEY = b"k" * 16
ENTRY = Entry(
    order_key=1,
    wall_ms=0,
    kind="message",
    body=b"the password is correct horse 42",
    lock=lock_of(KEY),
    salt=b"s" * 16,
)
INTACT = author(1).compose([ENTRY])
ERASED = INTACT.erase({lock_of(KEY): KEY})


def accepted_batches(node: ReplicationHarness) -> list[Batch]:
    arrivals = node.effects_of(BatchesArrived)
    return [batch for arrival in arrivals for batch in arrival.batches]


@pytest.mark.parametrize(("first", "second"), [(INTACT, ERASED), (ERASED, INTACT)])
def test_erased_and_intact_copies_of_a_batch_are_treated_as_duplicates_not_a_fork(
    first: Batch, second: Batch
) -> None:
    node = ReplicationHarness(1, 2)

    node.receive_batches(1, first)
    node.receive_batches(2, second)

    assert accepted_batches(node) == [first]
    assert not node.effects_of(Notify)
    assert not node.effects_of(EndLink)


@pytest.mark.promise("erasure")
def test_peer_that_omits_a_message_body_is_disconnected_and_another_supplies_it() -> (
    None
):
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 1))
    node.receive(2, have(1, 1))
    assert (1, want(1, 1)) in node.drain_all()
    guessed_key = sha256(b"guess").digest()[:16]
    withheld = ERASED.encoded.replace(KEY, guessed_key)
    assert Batch.parse(withheld).tip == INTACT.tip

    node.receive(1, Batches((withheld,)))

    assert [end.link for end in node.effects_of(EndLink)] == [1]
    assert accepted_batches(node) == []
    node.advance(5)
    assert (2, want(1, 1)) in node.drain_all()
    node.receive_batches(2, INTACT)
    assert accepted_batches(node) == [INTACT]


@pytest.mark.parametrize("is_still_pending", [False, True])
def test_cached_batch_is_not_served_after_storage_has_erased_its_body(
    is_still_pending: bool,
) -> None:
    node = ReplicationHarness(1)
    node.receive_batches(1, INTACT)
    persisted = BatchesPersisted((INTACT,))
    erased = BatchesErased((INTACT.encoded,))
    for event in (erased, persisted) if is_still_pending else (persisted, erased):
        node.handle(event)
    node.open_link(2)
    node.drain_all()

    node.receive(2, want(1, 1))
    assert node.effects_of(Load)
    node.handle(Loaded(link=2, feed=FEED, first=1, last=1, batches=(ERASED,)))

    assert node.batches_sent(2) == [ERASED]
