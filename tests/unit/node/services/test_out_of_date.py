"""Tests for the wait before a removal, with a real replication state machine."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from gossipchat.gossip.wire.frames import Digest
from gossipchat.node.services.durable_log.out_of_date import CATCH_UP_TIMEOUT, catch_up
from tests.unit.gossip.replication.builders import (
    ReplicationHarness,
    author,
    have,
    key,
    make_batches,
)

DEPARTING = 5
NEIGHBOR = 1


@pytest.mark.parametrize(
    ("offered_author", "is_delivered", "expected"),
    [
        pytest.param(
            DEPARTING, False, "still fetching up to 2 messages", id="withheld"
        ),
        pytest.param(DEPARTING, True, "", id="delivered"),
        pytest.param(DEPARTING + 1, False, "", id="someone-else"),
    ],
)
def test_removal_waits_only_for_the_entries_of_the_departing_device(
    offered_author: int, is_delivered: bool, expected: str
) -> None:
    node = ReplicationHarness()
    node.open_link(NEIGHBOR)
    clock = Clock()
    member: Any = SimpleNamespace(
        key=node.core.local_key,
        reactor=clock,
        peer=SimpleNamespace(replication=node.core),
        driver=SimpleNamespace(feed=node.handle),
        team=SimpleNamespace(roster=SimpleNamespace(nodes=[key(NEIGHBOR)], hosts={})),
    )
    batches = make_batches(offered_author, 2)
    warnings: list[str] = []

    waiting = Deferred.fromCoroutine(catch_up(member, {author(DEPARTING).feed.author}))
    waiting.addCallback(warnings.append)
    node.receive(NEIGHBOR, have(1, 2, feed=batches[0].feed))
    node.receive(NEIGHBOR, Digest(bytes(16)))
    clock.advance(1)
    if is_delivered:
        node.receive_batches(NEIGHBOR, *batches)
    clock.advance(CATCH_UP_TIMEOUT)

    (warning,) = warnings
    assert expected in warning
    assert bool(warning) == bool(expected)
