"""Tests for finite streams: their contents, paging and effect on the reactor."""

import pytest

from gossipchat.api import schema
from gossipchat.base.system.iso_times import iso_time
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.message_streams import PAGE_SIZE
from gossipchat.server.api.streams import Listing
from tests.fakes import FakeNode
from tests.unit.server.api.builders import (
    STEPS_PER_TURN,
    InMemoryClient,
    items,
    node_with_messages,
    numbered_texts,
    texts,
)

MESSAGE_FIELDS = (
    "id n conversation room sender nick kind text time arrived sort_key spans"
)
MEMBER_FIELDS = (
    "name id address relayed route via status is_responding incarnation rtt_ms tags"
    " since cause time"
    " is_server parent has_seen_go"
)


def test_tail_returns_the_last_20_messages_by_default() -> None:
    node = node_with_messages(*numbered_texts(30))

    *responses, end = InMemoryClient(node).request(1, "tail")

    assert texts(responses) == numbered_texts(30)[10:]
    assert list(responses[0]["item"]) == MESSAGE_FIELDS.split()
    assert end == {"id": 1, "end": True}


@pytest.mark.full
@pytest.mark.parametrize("count", [1, PAGE_SIZE, 2 * PAGE_SIZE + 1])
def test_tail_with_since_returns_all_later_messages_across_pages(count: int) -> None:
    sent = numbered_texts(count + 2)
    node = node_with_messages(*sent)

    responses = InMemoryClient(node).request(1, "tail", since=node.stored_messages[1].n)

    assert texts(responses) == sent[2:]
    assert "end" in responses[-1]


def test_streamed_list_renders_each_item_only_when_the_client_is_ready_for_it() -> None:
    """Rendering a thousand items in one go would block the reactor for 20 ms."""
    rendered: list[int] = []

    def render(number: int) -> schema.Result:
        rendered.append(number)
        return schema.SeedsJoined(joined=number)

    listing = Listing(lambda: range(5), render)
    listing.start(lambda: None)

    assert [listing.take() for _ in range(3)] == [
        schema.SeedsJoined(joined=number) for number in range(3)
    ]
    assert rendered == [0, 1, 2]


def test_tail_of_one_room_excludes_stored_and_new_messages_of_other_rooms() -> None:
    node = node_with_messages("here")
    node.receive_message("elsewhere", "bob", "there")
    client = InMemoryClient(node)

    stored = client.request(1, "tail", room="#Lobby", since=0, follow=True)
    assert texts(stored) == ["here"]

    node.receive_message("elsewhere", "bob", "there again")
    node.receive_message("lobby", "bob", "here again")
    assert texts(client.receive()) == ["here again"]


def test_timestamps_are_iso_8601_and_clamped_to_valid_years() -> None:
    times_ms = (1_700_000_000_007, -1, 2**63, -(2**63))

    assert [iso_time(wall_ms) for wall_ms in times_ms] == [
        "2023-11-14T22:13:20.007Z",
        "1969-12-31T23:59:59.999Z",
        "9999-12-31T23:59:59.999Z",
        "0001-01-01T00:00:00.000Z",
    ]


def test_history_omits_reactions_unless_all_kinds_are_requested() -> None:
    node = node_with_messages(*numbered_texts(5))
    client = InMemoryClient(node)
    client.call("react", target=str(node.stored_messages[0].id), text="+")

    assert texts(client.request(1, "history", room="lobby")) == numbered_texts(5)
    assert texts(client.request(2, "history", room="lobby", all=True))[-1] == "+"


def test_room_list_includes_user_count_topic_and_last_activity() -> None:
    node = node_with_messages("hello")
    node.receive_message("lobby", "amy", "news", kind="topic")
    node.add_user("bob", "bob", "lobby")
    node.add_user("amy", "amy", "lobby")

    lobby, _end = InMemoryClient(node).request(1, "rooms")

    assert lobby["item"] == {
        "room": "#lobby",
        "kind": "public",
        "is_archived": False,
        "users": 3,
        "topic": "news",
        "last": "2023-11-14T22:13:20.000Z",
    }


def test_member_list_includes_the_documented_fields() -> None:
    node = FakeNode()
    node.update_member(FakeNode.make_member("bob", Status.SUSPECT, role="web"))

    _alice, bob, _end = InMemoryClient(node).request(1, "members")

    assert list(bob["item"]) == MEMBER_FIELDS.split()
    assert bob["item"]["status"] == "suspect"
    assert bob["item"]["rtt_ms"] == 12.5
    assert bob["item"]["tags"] == {"role": "web"}


def test_long_member_list_is_sent_over_several_reactor_turns() -> None:
    """
    Sending 10,000 members in one turn would block the reactor for half a second. A
    member that changes before it has been sent is reported with its new state.
    """
    node = FakeNode("a")
    names = [f"n{number:03}" for number in range(2 * STEPS_PER_TURN)]
    for name in names:
        node.update_member(FakeNode.make_member(name))
    client = InMemoryClient(node)

    client.feed(b'{"v":1,"id":1,"do":"members"}\n')
    first_turn = [member["name"] for member in items(client.receive_now())]
    assert 0 < len(first_turn) <= STEPS_PER_TURN
    assert first_turn == ["a", *names][: len(first_turn)]

    node.update_member(FakeNode.make_member(names[-1], Status.DEAD))
    *remaining, end = client.receive()
    last_member = remaining[-1]["item"]
    assert (last_member["name"], last_member["status"]) == (names[-1], "dead")
    assert len(first_turn) + len(remaining) == len(names) + 1
    assert end["end"] is True


def test_stream_pauses_when_its_window_is_full_and_continues_on_resume() -> None:
    client = InMemoryClient(node_with_messages("one", "two"))

    first = client.request(1, "tail", since=0, window=1)
    assert (texts(first), first[-1]) == (["one"], {"id": 1, "paused": True})
    assert client.request(2, "version")[0]["id"] == 2
    assert texts(client.request(3, "resume", stream=1)) == ["two"]
    assert {"id": 1, "end": True} in client.request(4, "resume", stream=1)
    assert client.request(5, "resume", stream=1) == [{"id": 5, "ok": {}}]


def test_paused_stream_is_completed_once_the_client_can_no_longer_resume_it() -> None:
    client = InMemoryClient(node_with_messages("one", "two", "three"))
    client.request(1, "tail", since=0, window=1)

    client.connection.readConnectionLost()

    assert texts(client.receive()) == ["two", "three"]
    assert client.transport.disconnecting
