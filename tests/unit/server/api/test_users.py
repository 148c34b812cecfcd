"""Tests for logging in, presence, receipts, read marks and status updates."""

from gossipchat.cluster.membership.events import Status
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, items, node_with_messages

NOW = "2023-11-14T22:13:20.000Z"


def presence(node: FakeNode) -> list[tuple[str, tuple[str, ...], str | None]]:
    """Return the nick, rooms and away message of each user who is online."""
    users = InMemoryClient(node).items_of("people", online=True)
    return [(user["nick"], tuple(user["rooms"]), user["away"]) for user in users]


def test_logged_in_user_is_online_until_the_connection_closes() -> None:
    node = FakeNode()
    client = InMemoryClient(node)

    assert client.call("login", nick="zoe")["kind"] == "bot"
    client.call("join", room="lobby")
    client.call("join", room="garden")
    client.call("part", room="#Lobby")
    client.call("away", text="tea")
    assert presence(node) == [("zoe", ("#garden",), "tea")]

    client.call("away")
    client.call("nick", nick="zora")
    assert presence(node) == [("zora", ("#garden",), None)]

    client.disconnect()
    assert presence(node) == []


def test_presence_lists_the_rooms_joined_by_any_of_a_persons_clients() -> None:
    node = FakeNode()
    other_client = InMemoryClient(node)
    other_client.call("join", room="lobby")
    node.receive_message("ops", "bob", "a mention is not a join, @alice")

    InMemoryClient(node).call("login")
    assert presence(node) == [("alice", ("#lobby",), None)]

    other_client.call("join", room="garden")
    other_client.call("part", room="lobby")
    assert presence(node) == [("alice", ("#garden",), None)]


def test_users_request_reports_profiles_and_changes_in_presence() -> None:
    node = FakeNode()
    follower = InMemoryClient(node)
    follower.request(1, "people", online=True, follow=True)
    zoe = InMemoryClient(node)
    zoe.call("login", nick="zoe")
    zoe.call("nick", name="Zoe Lee")
    zoe.call("join", room="lobby")

    (listed,) = zoe.items_of("people", online=True)
    assert (listed["name"], listed["since"]) == ("Zoe Lee", NOW)

    zoe.call("part", room="lobby")
    zoe.disconnect()
    *_, parted, gone = items(follower.receive())
    assert (parted["online"], parted["rooms"]) == (True, [])
    assert not gone["online"]


def test_people_stream_includes_offline_people_and_reports_renaming_and_muting() -> (
    None
):
    node = FakeNode()
    bob = node.remote("bob")
    follower = InMemoryClient(node)
    listed = items(follower.request(1, "people", follow=True))
    assert [(row["nick"], row["online"]) for row in listed] == [
        ("alice", False),
        ("bob", False),
    ]

    InMemoryClient(node).call("mute", room="@bob")
    bob.rename("robert")

    changes = items(follower.receive())
    assert [(row["nick"], row["is_muted"]) for row in changes] == [
        ("bob", True),
        ("robert", True),
    ]


def test_default_sender_is_the_logged_in_user_or_else_the_node_owner() -> None:
    node = FakeNode(nick="alice")
    client = InMemoryClient(node)

    client.request(1, "say", room="lobby", text="hi")
    client.request(2, "login", nick="zoe")
    client.request(3, "say", room="lobby", text="hi")
    client.request(4, "say", room="lobby", text="hi", nick="bot")
    client.request(5, "say", room="lobby", text="hi")

    senders = [message["nick"] for message in client.items_of("tail")]
    assert senders == ["alice", "zoe", "bot", "zoe"]


def test_away_request_is_refused_before_login() -> None:
    assert "log in first" in InMemoryClient(FakeNode()).error("away", text="tea")


def test_second_person_cannot_log_in_on_the_same_connection() -> None:
    client = InMemoryClient(FakeNode())
    client.call("login", nick="zoe")

    assert "open another one" in client.error("login", nick="yan")


def test_slow_reader_receives_only_the_latest_state_of_each_user() -> None:
    node = FakeNode()
    bob = node.add_user("bob", "b", "lobby")
    client = InMemoryClient(node)
    (listed,) = items(client.request(1, "people", online=True, follow=True))
    assert (listed["nick"], listed["node"], listed["rooms"]) == ("bob", "b", ["#lobby"])

    client.pause_reading()
    bob.set_presence("garden")
    bob.go_offline()

    (change,) = items(client.resume_reading())
    assert change["online"] is False


def test_slow_reader_receives_only_the_latest_receipt_for_each_message() -> None:
    node = FakeNode()
    others = [node.remote(nick).node for nick in ("bob", "cara")]
    client = InMemoryClient(node)
    client.request(1, "receipts")
    client.pause_reading()

    message_id = InMemoryClient(node).call("say", room="lobby", text="hi")["id"]
    for each in (*others, node):
        each.clock.advance(1)

    (receipt,) = items(client.resume_reading())
    assert (receipt["id"], receipt["have"]) == (message_id, ["alice", "bob", "cara"])


def test_direct_message_is_delivered_only_once_its_recipient_has_it() -> None:
    node = FakeNode()
    bob, cara = (node.remote(nick).node for nick in ("bob", "cara"))
    sender = InMemoryClient(node)
    sender.call("say", room="lobby", text="The next receipts wait for a second.")
    client = InMemoryClient(node)
    client.request(1, "receipts")
    sender.call("say", room="@bob", text="hi")

    for reporter, state in ((cara, "sent"), (bob, "delivered")):
        reporter.clock.advance(1)
        assert items(client.receive())[-1]["state"] == state


def test_muting_a_room_does_not_mark_its_senders_as_muted() -> None:
    node = FakeNode()
    for nick in ("bob", "cara"):
        node.receive_message("#lobby", nick, "hi")
    client = InMemoryClient(node)
    client.call("mute", room="#lobby")
    client.call("mute", room="@cara")

    history = client.items_of("history", room="#lobby")

    assert [each.get("is_sender_muted") for each in history] == [None, True]


def test_read_markers_are_shared_between_clients_and_never_move_back() -> None:
    node = node_with_messages("one", "two", "three")
    _, second, third = (message.n for message in node.stored_messages)
    terminal = InMemoryClient(node)
    browser = InMemoryClient(node)
    other_user = InMemoryClient(node)
    other_user.call("login", nick="zoe")
    (lobby,) = items(browser.request(1, "conversations", follow=True))
    assert (lobby["read"], lobby["unread"], lobby["newest"]) == (0, 3, third)
    assert other_user.request(2, "conversations", follow=True) != []

    terminal.call("read", room="Lobby", n=second)
    terminal.call("read", room="lobby", n=second - 1)

    (lobby,) = items(browser.receive())
    assert (lobby["read"], lobby["unread"]) == (second, 1)
    assert other_user.receive() == []


def test_status_stream_skips_intermediate_updates_for_a_slow_reader() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    (initial,) = items(client.request(1, "watch_status"))
    assert initial["healthy"] is True
    assert initial["linked"] == []

    client.pause_reading()
    node.update_member(FakeNode.make_member("bob"))
    node.update_member(FakeNode.make_member("bob", Status.DEAD))

    (latest,) = items(client.resume_reading())
    assert latest["unreachable"] == ["bob"]
