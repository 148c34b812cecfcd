"""Tests that a slow consumer's buffer counts everything that a sender can enlarge."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.member.changes import Change, ChangeKind, UserEvent
from gossipchat.library.subscriptions import MAX_UNREAD_BYTES, Backlog
from tests.fakes import FakeNode

ITEM_SIZE = 8000
MANY_TAGS = {f"{number:02}": "ab" for number in range(85)}


@pytest.mark.full
@pytest.mark.parametrize(
    "item",
    [
        UserEvent(ltime=1, name="a" * ITEM_SIZE, payload=b"", received_ms=0),
        Change(ChangeKind.JOINED, replace(FakeNode.make_member("bob"), tags=MANY_TAGS)),
    ],
)
def test_names_and_tags_count_toward_the_limit(item: object) -> None:
    backlog = Backlog[object]()

    while backlog.add(item):
        pass

    assert len(backlog) <= MAX_UNREAD_BYTES // ITEM_SIZE
