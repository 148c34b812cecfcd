"""Who is logged in over a connection, and who hears of users and receipts."""

from msgspec.structs import replace

from gossipchat.chat.events import Receipt, ReceiptChanged
from gossipchat.membership.events import Status
from gossipchat.types import EntryId, NodeName
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient, Message


def users(node: FakeNode) -> list[tuple[str, tuple[str, ...], str | None]]:
    return [(user.nick, user.rooms, user.away) for user in node.users()]


def items(messages: list[Message]) -> list[Message]:
    return [message["item"] for message in messages if "item" in message]


def test_who_logs_in_is_there_until_the_connection_ends() -> None:
    """In rooms, and away, as they say."""
    node = FakeNode()
    talker = InMemoryClient(node)
    assert talker.request(1, "login", nick="zoe") == [{"id": 1, "ok": {"nick": "zoe"}}]
    talker.request(2, "join", room="lobby")
    talker.request(3, "join", room="garden")
    talker.request(4, "part", room="#Lobby")
    talker.request(5, "away", text="tea")
    assert users(node) == [("zoe", ("#garden",), "tea")]
    talker.request(6, "away")
    talker.request(7, "login", nick="zora")
    assert users(node) == [("zora", ("#garden",), None)]
    talker.disconnect()
    assert users(node) == []


def test_people_tell_of_themselves_and_why_they_leave() -> None:
    """Whoever follows hears it; who reads the list sees no reasons."""
    node = FakeNode()
    talker, reader = InMemoryClient(node), InMemoryClient(node)
    reader.request(1, "users", follow=True)
    talker.request(1, "login", nick="zoe", real_name="Zoe Lee")
    talker.request(2, "join", room="lobby")
    talker.request(3, "login", bot=True)
    (listed,) = items(talker.request(6, "users"))
    told = {"real_name": "Zoe Lee", "bot": True, "since": "2023-11-14T22:13:20.000Z"}
    assert told.items() <= listed.items()
    assert "reason" not in listed
    talker.request(4, "part", room="lobby", text="too loud")
    talker.request(5, "logout", text="good night")
    changes = items(reader.receive())
    assert [(one["online"], one["reason"]) for one in changes[-2:]] == [
        (True, "too loud"),
        (False, "good night"),
    ]


def test_who_is_logged_in_speaks_when_nobody_is_named() -> None:
    """Whom the request names comes first."""
    node = FakeNode(nick="alice")
    talker = InMemoryClient(node)
    talker.request(1, "say", room="lobby", text="hi")
    talker.request(2, "login", nick="zoe")
    talker.request(3, "say", room="lobby", text="hi")
    talker.request(4, "say", room="lobby", text="hi", nick="bot")
    talker.request(5, "logout")
    talker.request(6, "say", room="lobby", text="hi")
    assert [line.nick for line in node.stored_messages] == [
        "alice",
        "zoe",
        "bot",
        "alice",
    ]


def test_who_is_not_logged_in_can_be_nowhere() -> None:
    """A sentence says what to do; of two accounts one has to go first."""
    talker = InMemoryClient(FakeNode())
    for number, do in enumerate(("join", "part", "away")):
        (answer,) = talker.request(number, do, room="lobby")
        assert answer["error"]["kind"] == "refused"
    talker.request(5, "login", nick="zoe", account="z")
    (answer,) = talker.request(6, "login", nick="yan", account="y")
    assert "log out first" in answer["error"]["text"]


def test_users_are_listed_and_then_followed() -> None:
    """With time and whether they are here; who does not read gets the latest."""
    node = FakeNode()
    bob = node.add_user("bob", "b", "lobby")
    talker = InMemoryClient(node)
    (listed,) = items(talker.request(1, "users", follow=True))
    assert (listed["nick"], listed["node"], listed["rooms"]) == ("bob", "b", ["#lobby"])
    assert "time" not in listed
    talker.pause_reading()
    node.add_user("bob", "b", "garden")
    node.update_user(replace(bob, here=False))
    (change,) = items(talker.resume_reading())
    assert (change["online"], change["time"]) == (False, "2023-11-14T22:13:20.000Z")
    talker.disconnect()
    assert node.watchers == 0


def test_receipts_are_told_as_they_come() -> None:
    """The latest of each line."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "receipts")
    id = EntryId(node.key, 7, 1)
    talker.pause_reading()
    for names in (("a",), ("a", "b")):
        receipt = Receipt(tuple(map(NodeName, names)), 3, 3)
        node.receipt_watchers.notify(ReceiptChanged(id, receipt))
    assert items(talker.resume_reading()) == [
        {"id": str(id), "have": ["a", "b"], "of": 3, "members": 3}
    ]


def test_lines_say_how_a_nick_is_shown_where_that_differs() -> None:
    """A history says so only if it is asked to: it is alike on all nodes."""
    node = FakeNode()
    line = node.receive_message("lobby", "bob", "hi")
    node.ambiguous_nicks.add((line.id.author, "bob"))
    talker = InMemoryClient(node)
    shown = f"bob~{line.id.author.hex()[:4]}"
    (tailed,) = items(talker.request(1, "tail"))
    (plain,) = items(talker.request(2, "history", room="lobby"))
    (asked,) = items(talker.request(3, "history", room="lobby", display=True))
    assert (tailed["nick"], tailed["display_nick"]) == ("bob", shown)
    assert "display_nick" not in plain
    assert asked["display_nick"] == shown


def test_all_programs_of_a_user_agree_on_what_was_read() -> None:
    """A mark never goes back, and is of nobody else's concern."""
    node = FakeNode()
    for text in ("one", "two", "three"):
        node.receive_message("lobby", "bob", text)
    terminal, page, other = (
        InMemoryClient(node),
        InMemoryClient(node),
        InMemoryClient(node),
    )
    other.request(1, "login", nick="zoe")
    listed = items(page.request(1, "marks", follow=True))
    assert listed == [{"room": "#lobby", "n": 0, "unread": 3, "newest": 3}]
    assert other.request(2, "marks", follow=True) != []
    assert terminal.request(1, "read", room="Lobby", n=2)[0]["ok"] == {
        "room": "#lobby",
        "n": 2,
    }
    assert terminal.request(2, "read", room="lobby", n=1)[0]["ok"]["n"] == 2
    assert items(page.receive()) == [{"room": "#lobby", "n": 2}]
    assert other.receive() == []
    assert items(page.request(2, "marks"))[0]["unread"] == 1


def test_status_can_be_followed() -> None:
    """As it is now, then as it becomes; who does not read gets the latest."""
    node = FakeNode()
    talker = InMemoryClient(node)
    (first,) = items(talker.request(1, "status", follow=True))
    assert (first["healthy"], first["linked"]) == (True, [])
    talker.pause_reading()
    node.update_member(FakeNode.member("bob"))
    node.update_member(FakeNode.member("bob", Status.DEAD))
    (later,) = items(talker.resume_reading())
    assert later["unreachable"] == ["bob"]
