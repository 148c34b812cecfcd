"""Tests that API messages have everything that a client needs to display them."""

import pytest

from gossipchat.api.protocol import JsonObject
from gossipchat.base.system.iso_times import parse_iso_time
from tests.fakes import FakeNode
from tests.unit.server.api.builders import (
    InMemoryClient,
    apply,
    items,
    node_with_messages,
    numbered_texts,
)


def test_client_timeline_built_from_the_tail_stream_always_equals_the_history() -> None:
    node = FakeNode()
    bob = InMemoryClient(node.remote("bob").node)
    alice = InMemoryClient(node)
    follower = InMemoryClient(node)
    follower.request(1, "tail", follow=True, unordered=True)
    timeline: dict[str, JsonObject] = {}

    def change(client: InMemoryClient, do: str, **fields: object) -> JsonObject:
        """
        Send a request, check that the tail matches history, and return Bob's message.
        """
        client.call(do, **fields)
        apply(timeline, items(follower.receive()))
        (message,) = alice.items_of("history", room="lobby")
        assert timeline == {message["id"]: message}
        return message

    target = change(bob, "say", room="lobby", text="helo")["id"]
    edited = change(bob, "edit", target=target, text="hello @alice")
    assert (edited["text"], edited["is_mention"]) == ("hello @alice", True)
    change(alice, "react", target=target, text="+")
    (reaction,) = change(bob, "react", target=target, text="+")["reactions"]
    assert (reaction["nicks"], reaction["is_own"]) == (["alice", "bob"], True)
    (reaction,) = change(alice, "unreact", target=target, text="+")["reactions"]
    assert (reaction["nicks"], reaction["is_own"]) == (["bob"], False)
    assert "reactions" not in change(bob, "unreact", target=target, text="+")
    deleted = change(bob, "redact", target=target)
    assert (deleted["text"], deleted["redacted"]) == ("", True)
    assert "is_mention" not in deleted


def test_messages_and_mentions_show_current_nicks() -> None:
    node = FakeNode()
    node.receive_message("lobby", "bob", "hi @alice")
    node.receive_message("@alice", "bob", "psst")
    client = InMemoryClient(node)

    node.remote("bob").rename("robert")
    client.call("nick", nick="anna")

    public, direct = client.items_of("tail")
    assert public["nick"] == "robert"
    assert public["spans"][-1] == {
        "type": "mention",
        "person": node.people.owner,
        "text": "@anna",
    }
    assert direct["room"] == "@robert"


def test_room_changes_include_a_human_readable_summary() -> None:
    node = FakeNode()
    node.remote("bob")
    client = InMemoryClient(node)

    client.call("create_room", room="garden", topic="roses")
    client.call("invite_to", room="garden", user="bob")

    assert [message["summary"] for message in client.items_of("tail")] == [
        "alice changed the topic to: roses",
        "alice added bob to the room",
    ]


@pytest.mark.parametrize("oldest", [False, True])
def test_history_can_include_the_changes_to_a_private_rooms_members(
    oldest: bool,
) -> None:
    node = FakeNode()
    node.people.create_bot("bob")
    client = InMemoryClient(node)
    client.call("create_room", room="&plans", private=True)
    client.call("invite_to", room="&plans", user="bob")
    client.call("set_room_admin", room="&plans", user="bob", admin=True)
    client.call("kick", room="&plans", user="bob")

    page = client.items_of("history", room="&plans", oldest=oldest, room_changes=True)

    assert [message["summary"] for message in page] == [
        "alice invited bob",
        "alice made bob an admin of the room",
        "alice removed bob",
    ]
    assert client.items_of("history", room="&plans", oldest=oldest) == []


@pytest.mark.parametrize("cursor", ["id", "sort_key"])
def test_paging_from_the_oldest_message_returns_all_of_history(cursor: str) -> None:
    client = InMemoryClient(node_with_messages(*numbered_texts(7)))

    page = client.items_of("history", room="lobby", oldest=True, limit=3)
    messages = page
    while page:
        page = client.items_of("history", room="lobby", after=page[-1][cursor], limit=3)
        messages = messages + page

    assert [message["text"] for message in messages] == numbered_texts(7)
    assert messages == sorted(messages, key=lambda message: message["sort_key"])


def test_search_by_date_uses_the_clients_time_zone_and_ignores_edit_times() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.call("login", time_zone="Asia/Tokyo")
    node.wall_ms = parse_iso_time("2030-03-01T23:59:00+09:00")
    first = client.call("say", room="lobby", text="disk ful")["id"]
    node.wall_ms += 120_000
    client.call("say", room="lobby", text="disk fixed")
    client.call("edit", target=first, text="disk full")

    def found(words: str) -> list[str]:
        return [each["text"] for each in client.items_of("search", words=words)]

    assert found("on:2030-03-01") == found("disk before:2030-03-02") == ["disk full"]
    assert found("on:2030-03-02") == found("disk after:2030-03-01") == ["disk fixed"]
    assert "not a date" in client.error("search", words="on:friday")
