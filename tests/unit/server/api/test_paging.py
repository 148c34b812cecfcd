"""Tests that search results, mentions and threads can be read to their ends."""

import pytest

from gossipchat.api.protocol import JsonObject
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


@pytest.mark.parametrize(
    ("do", "fields", "cursor"),
    [
        ("mentions", {}, "n"),
        ("search", {"words": "alarm"}, "sort_key"),
        ("search", {"words": "From:Bob In:#lobby"}, "sort_key"),
        ("search", {"words": "On:Today"}, "sort_key"),
    ],
)
def test_pages_have_each_message_once_although_old_ones_were_edited(
    do: str, fields: JsonObject, cursor: str
) -> None:
    node = FakeNode()
    bob = InMemoryClient(node.remote("bob").node)
    alice = InMemoryClient(node)
    ids = [bob.call("say", room="lobby", text="@alice alarm")["id"] for _ in range(7)]
    for target in (ids[3], ids[0], ids[1], ids[0]):
        bob.call("edit", target=target, text="@alice alarm, edited")

    listed = alice.items_of(do, limit=2, **fields)
    while page := alice.items_of(do, limit=2, before=listed[0][cursor], **fields):
        listed = page + listed

    assert [message["id"] for message in listed] == ids


def test_later_pages_of_threads_continue_the_first() -> None:
    alice = InMemoryClient(FakeNode())
    for _ in range(3):
        first = alice.call("say", room="lobby", text="first")["id"]
        alice.call("reply", target=first, text="reply", thread=True)

    pages = [alice.items_of("threads", limit=2, skip=skip) for skip in (0, 2)]

    assert [len(page) for page in pages] == [2, 1]
    assert pages[0] + pages[1] == alice.items_of("threads")
