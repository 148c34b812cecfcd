"""Streams that end: all items, in order, and no faster than they are read."""

import pytest

from gossipchat.api.connection import ITEMS_PER_TURN
from gossipchat.api.streams import PAGE_SIZE, Listing
from gossipchat.membership.events import Status
from tests.fakes import FakeNode
from tests.unit.api.builders import (
    InMemoryClient,
    node_with_messages,
    numbered_texts,
    texts,
)

LINE_FIELDS = ["n", "id", "author", "epoch", "seq", "room", "nick", "kind", "text"]
LINE_FIELDS += ["time", "arrived", "late", "order"]
MEMBER_FIELDS = ["name", "id", "address", "status", "incarnation", "rtt_ms", "tags"]
MEMBER_FIELDS += ["since", "cause"]


def test_tail_brings_the_last_20() -> None:
    """Without since; then the end."""
    *items, end = InMemoryClient(node_with_messages(*numbered_texts(30))).request(
        1, "tail"
    )
    assert texts(items) == numbered_texts(30)[10:]
    assert end == {"id": 1, "end": True}
    assert list(items[0]["item"]) == LINE_FIELDS


@pytest.mark.parametrize("count", [1, PAGE_SIZE, 3 * PAGE_SIZE + 1])
def test_tail_since_brings_all_that_came_after(count: int) -> None:
    """However many pages that takes."""
    got = InMemoryClient(node_with_messages(*numbered_texts(count + 2))).request(
        1, "tail", since=2
    )
    assert texts(got) == numbered_texts(count + 2)[2:]
    assert "end" in got[-1]


def test_a_page_is_put_into_objects_as_it_is_read() -> None:
    """A thousand at once would hold up the node for 20 milliseconds."""
    shown: list[int] = []

    def show(number: int) -> dict[str, object]:
        shown.append(number)
        return {"n": number}

    page = Listing(lambda: range(5), show)
    page.start(lambda: None)
    assert [page.take() for _ in range(3)] == [{"n": n} for n in range(3)]
    assert shown == [0, 1, 2]


def test_tail_of_one_room_has_no_other() -> None:
    """Live lines neither."""
    node = node_with_messages("here")
    node.receive_message("elsewhere", "bob", "there")
    talker = InMemoryClient(node)
    assert texts(talker.request(1, "tail", room="#Lobby", since=0, follow=True)) == [
        "here"
    ]
    node.receive_message("elsewhere", "bob", "there again")
    node.receive_message("lobby", "bob", "here again")
    assert texts(talker.receive()) == ["here again"]


def test_times_are_iso_8601_in_utc_with_milliseconds() -> None:
    """And a clock that is absurd breaks nothing."""
    node = FakeNode()
    for wall_ms in (1_700_000_000_007, -1, 2**63, -(2**63)):
        node.wall_ms = wall_ms
        node.receive_message("lobby", "bob", "x")
    times = [
        m["item"]["time"]
        for m in InMemoryClient(node).request(1, "tail")
        if "item" in m
    ]
    assert times == [
        "2023-11-14T22:13:20.007Z",
        "1969-12-31T23:59:59.999Z",
        "9999-12-31T23:59:59.999Z",
        "0001-01-01T00:00:00.000Z",
    ]


def test_history_comes_in_pages_before_an_id() -> None:
    """Kinds that carry text, unless all are wanted."""
    node = node_with_messages(*numbered_texts(5))
    node.receive_message("lobby", "bob", "+", kind="react")
    talker = InMemoryClient(node)
    assert texts(talker.request(1, "history", room="lobby")) == numbered_texts(5)
    assert texts(talker.request(2, "history", room="lobby", all=True))[-1] == "+"
    before = str(node.stored_messages[3].id)
    page = talker.request(3, "history", room="lobby", before=before, limit=2)
    assert texts(page) == ["line 1", "line 2"]


def test_rooms_have_their_fields() -> None:
    """Users, topic, and when something was last said."""
    node = node_with_messages("hello")
    node.receive_message("lobby", "amy", "news", kind="topic")
    (room, _end) = InMemoryClient(node).request(1, "rooms")
    assert room["item"] == {
        "room": "#lobby",
        "users": 2,
        "topic": "news",
        "last": "2023-11-14T22:13:20.000Z",
    }


def test_members_have_their_fields() -> None:
    """Round trips in milliseconds; null for what is unknown."""
    node = FakeNode()
    node.update_member(FakeNode.member("bob", Status.SUSPECT, role="web"))
    (_alice, bob, _end) = InMemoryClient(node).request(1, "members")
    assert list(bob["item"]) == MEMBER_FIELDS
    assert bob["item"]["status"] == "suspect"
    assert bob["item"]["rtt_ms"] == 12.5
    assert bob["item"]["tags"] == {"role": "web"}


def test_a_long_list_leaves_room_for_other_things() -> None:
    """64 items a turn of the reactor, or 10,000 members would hold it for half a
    second; what changes meanwhile is shown as it has become."""
    node = FakeNode("a")
    for number in range(2 * ITEMS_PER_TURN):
        node.update_member(FakeNode.member(f"n{number:03}"))
    talker = InMemoryClient(node)
    talker.feed(b'{"v":1,"id":1,"do":"members"}\n')
    assert [m["item"]["name"] for m in talker.receive_now()][
        -1
    ] == f"n{ITEMS_PER_TURN - 2:03}"
    last = f"n{2 * ITEMS_PER_TURN - 1:03}"
    node.update_member(FakeNode.member(last, Status.DEAD))
    *rest, end = talker.receive()
    assert rest[-1]["item"] | {"name": last, "status": "dead"} == rest[-1]["item"]
    assert (len(rest), end["end"]) == (ITEMS_PER_TURN + 1, True)
