"""Tests for logging in, presence, receipts, read marks and status updates."""

from msgspec.structs import replace

from gossipchat.chat.events import Receipt, ReceiptChanged
from gossipchat.membership.events import Status
from gossipchat.types import EntryId, NodeName
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient, items, node_with_messages

NOW = "2023-11-14T22:13:20.000Z"


def presence(node: FakeNode) -> list[tuple[str, tuple[str, ...], str | None]]:
    """Return the nick, rooms and away message of each user who is online."""
    return [(user.nick, user.rooms, user.away) for user in node.users()]


def test_logged_in_user_is_online_until_the_connection_closes() -> None:
    node = FakeNode()
    client = InMemoryClient(node)

    assert client.request(1, "login", nick="zoe") == [{"id": 1, "ok": {"nick": "zoe"}}]
    client.request(2, "join", room="lobby")
    client.request(3, "join", room="garden")
    client.request(4, "part", room="#Lobby")
    client.request(5, "away", text="tea")
    assert presence(node) == [("zoe", ("#garden",), "tea")]

    client.request(6, "away")
    client.request(7, "login", nick="zora")
    assert presence(node) == [("zora", ("#garden",), None)]

    client.disconnect()
    assert presence(node) == []


def test_users_request_reports_profiles_and_reasons_for_leaving() -> None:
    node = FakeNode()
    follower = InMemoryClient(node)
    follower.request(1, "users", follow=True)
    zoe = InMemoryClient(node)
    zoe.request(1, "login", nick="zoe", real_name="Zoe Lee")
    zoe.request(2, "join", room="lobby")
    zoe.request(3, "login", bot=True)

    (listed,) = items(zoe.request(4, "users"))
    assert listed["real_name"] == "Zoe Lee"
    assert listed["bot"] is True
    assert listed["since"] == NOW
    assert "reason" not in listed

    zoe.request(5, "part", room="lobby", text="too loud")
    zoe.request(6, "logout", text="good night")
    *_, parted, logged_out = items(follower.receive())
    assert (parted["online"], parted["reason"]) == (True, "too loud")
    assert (logged_out["online"], logged_out["reason"]) == (False, "good night")


def test_default_sender_is_the_logged_in_user_or_else_the_node_owner() -> None:
    node = FakeNode(nick="alice")
    client = InMemoryClient(node)

    client.request(1, "say", room="lobby", text="hi")
    client.request(2, "login", nick="zoe")
    client.request(3, "say", room="lobby", text="hi")
    client.request(4, "say", room="lobby", text="hi", nick="bot")
    client.request(5, "logout")
    client.request(6, "say", room="lobby", text="hi")

    senders = [message.nick for message in node.stored_messages]
    assert senders == ["alice", "zoe", "bot", "alice"]


def test_join_part_and_away_are_refused_before_login() -> None:
    client = InMemoryClient(FakeNode())

    for request_id, request_name in enumerate(("join", "part", "away")):
        (response,) = client.request(request_id, request_name, room="lobby")
        assert response["error"]["kind"] == "refused"


def test_second_account_cannot_log_in_on_the_same_connection() -> None:
    client = InMemoryClient(FakeNode())
    client.request(1, "login", nick="zoe", account="z")

    (response,) = client.request(2, "login", nick="yan", account="y")

    assert "log out first" in response["error"]["text"]


def test_slow_reader_receives_only_the_latest_state_of_each_user() -> None:
    node = FakeNode()
    bob = node.add_user("bob", "b", "lobby")
    client = InMemoryClient(node)
    (listed,) = items(client.request(1, "users", follow=True))
    assert (listed["nick"], listed["node"], listed["rooms"]) == ("bob", "b", ["#lobby"])
    assert "time" not in listed

    client.pause_reading()
    node.add_user("bob", "b", "garden")
    node.update_user(replace(bob, here=False))

    (change,) = items(client.resume_reading())
    assert (change["online"], change["time"]) == (False, NOW)
    client.disconnect()
    assert node.watchers == 0


def test_slow_reader_receives_only_the_latest_receipt_for_each_message() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "receipts")
    client.pause_reading()

    message_id = EntryId(node.key, 7, 1)
    for names in (("a",), ("a", "b")):
        receipt = Receipt(have=tuple(map(NodeName, names)), of=3, members=3)
        node.receipt_watchers.notify(ReceiptChanged(message_id, receipt))

    assert items(client.resume_reading()) == [
        {"id": str(message_id), "have": ["a", "b"], "of": 3, "members": 3}
    ]


def test_history_includes_the_display_nick_only_on_request() -> None:
    """
    History must be identical on every node, but display nicks can differ.

    The ``tail`` stream always includes the display nick.
    """
    node = FakeNode()
    author = node.receive_message("lobby", "bob", "hi").id.author
    node.ambiguous_nicks.add((author, "bob"))
    client = InMemoryClient(node)
    display_nick = f"bob~{author.hex()[:4]}"

    (from_tail,) = items(client.request(1, "tail"))
    (by_default,) = items(client.request(2, "history", room="lobby"))
    (on_request,) = items(client.request(3, "history", room="lobby", display=True))

    assert (from_tail["nick"], from_tail["display_nick"]) == ("bob", display_nick)
    assert "display_nick" not in by_default
    assert on_request["display_nick"] == display_nick


def test_read_marks_are_shared_between_clients_and_never_move_back() -> None:
    node = node_with_messages("one", "two", "three")
    terminal = InMemoryClient(node)
    browser = InMemoryClient(node)
    other_user = InMemoryClient(node)
    other_user.request(1, "login", nick="zoe")
    marks = items(browser.request(1, "marks", follow=True))
    assert marks == [{"room": "#lobby", "n": 0, "unread": 3, "newest": 3}]
    assert other_user.request(2, "marks", follow=True) != []

    (forward,) = terminal.request(1, "read", room="Lobby", n=2)
    (backward,) = terminal.request(2, "read", room="lobby", n=1)

    assert forward["ok"] == {"room": "#lobby", "n": 2}
    assert backward["ok"]["n"] == 2
    assert items(browser.receive()) == [{"room": "#lobby", "n": 2}]
    assert other_user.receive() == []
    assert items(browser.request(2, "marks"))[0]["unread"] == 1


def test_status_stream_skips_intermediate_updates_for_a_slow_reader() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    (initial,) = items(client.request(1, "status", follow=True))
    assert initial["healthy"] is True
    assert initial["linked"] == []

    client.pause_reading()
    node.update_member(FakeNode.member("bob"))
    node.update_member(FakeNode.member("bob", Status.DEAD))

    (latest,) = items(client.resume_reading())
    assert latest["unreachable"] == ["bob"]
