"""Tests for sending replies, and for the quotes and alerts that clients receive."""

import json

import pytest

from gossipchat.api.protocol import JsonObject
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.events import SendRequest
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, apply, items


def quotes(client: InMemoryClient, room: str = "lobby") -> list[str | None]:
    history = client.items_of("history", room=room)
    return [message.get("quote", {}).get("text") for message in history]


def mention_count(client: InMemoryClient) -> int:
    (lobby,) = [
        row for row in client.items_of("conversations") if row["id"] == "#lobby"
    ]
    return int(lobby.get("mentions", 0))


@pytest.mark.parametrize("room", ["#lobby", "@bob", "&family"])
def test_quote_in_a_reply_reflects_changes_to_the_original_in_history_and_in_tail(
    room: str,
) -> None:
    node = FakeNode()
    node.add_user("bob", "bob", "lobby")
    alice = InMemoryClient(node)
    alice.call("create_room", room="&family", private=True)
    follower = InMemoryClient(node)
    follower.request(1, "tail", follow=True, room=room, unordered=True)
    timeline: dict[str, JsonObject] = {}

    def quote_after(do: str, **fields: object) -> object:
        alice.call(do, **fields)
        apply(timeline, items(follower.receive()))
        reply = alice.items_of("history", room=room)[-1]
        assert timeline[reply["id"]] == reply
        assert (reply["reply_to"], reply["text"]) == (target, "answer")
        return reply["quote"]

    target = alice.call("say", room=room, text="**hunter2**")["id"]
    assert quote_after("reply", target=target, text="answer") == {
        "state": "present",
        "text": "alice: hunter2",
        "sender": node.people.owner,
        "excerpt": "hunter2",
    }
    assert quote_after("edit", target=target, text="hunter3") == {
        "state": "edited",
        "text": "alice (edited, may have read differently): hunter3",
        "sender": node.people.owner,
        "excerpt": "hunter3",
    }
    assert quote_after("redact", target=target) == {
        "state": "deleted",
        "text": "a deleted message from alice",
        "sender": node.people.owner,
        "excerpt": "",
    }
    assert "hunter" not in json.dumps([timeline, alice.items_of("tail", since=0)])


def test_reply_alerts_only_the_sender_of_its_parent() -> None:
    """
    Bob replies to Alice. Vera has an account on Alice's node, but must not be alerted.
    """
    node = FakeNode()
    alice = InMemoryClient(node)
    vera = InMemoryClient(node, person=node.people.create_bot("vera").id)
    bob = InMemoryClient(node.remote("bob").node)
    target = alice.call("say", room="lobby", text="question")["id"]
    alice.call("reply", target=target, text="my own reply")
    follower = InMemoryClient(node)
    follower.request(1, "tail", follow=True)

    reply = bob.call("reply", target=target, text="answer")["id"]

    assert items(follower.receive())[-1]["is_mention"]
    assert "is_mention" not in vera.items_of("history", room="lobby")[-1]
    assert (mention_count(alice), mention_count(vera)) == (1, 0)
    bob.call("edit", target=reply, text="better answer")
    assert mention_count(alice) == 1
    alice.call("mute", room="@bob")
    assert mention_count(alice) == 0
    alice.call("unmute", room="@bob")
    bob.call("redact", target=reply)
    assert mention_count(alice) == 0
    assert "reply_to" not in alice.items_of("history", room="lobby")[-1]


def test_quote_in_a_reply_hides_the_text_of_a_muted_person() -> None:
    node = FakeNode()
    spam = node.receive_message("lobby", "bob", "spam")
    alice = InMemoryClient(node)
    alice.call("reply", target=str(spam.id), text="stop")

    alice.call("mute", room="@bob")

    assert quotes(alice) == [None, "a muted message from bob"]
    assert alice.items_of("history", room="lobby")[-1]["quote"]["excerpt"] == ""


def test_forged_reply_to_another_conversation_shows_its_parent_as_missing() -> None:
    """Bob quotes a direct message in the lobby, to a reader who can read both."""
    node = FakeNode()
    alice = InMemoryClient(node)
    lobby = node.receive_message("lobby", "bob", "hello").conversation
    alice.call("say", room="@bob", text="secret")
    secret = node.stored_messages[-1]
    bob = node.remote("bob").node

    for id in (secret.id, secret.id._replace(seq=999)):
        body = Say(text="look", reply_to=Reference(id, secret.order_key))
        request = SendRequest(object(), bob.people.owner, lobby, body)
        bob.driver.request(request)
    node.clock.advance(5)

    _, forged, missing = alice.items_of("history", room="lobby")
    assert forged["quote"] == missing["quote"]
    assert forged["quote"]["state"] == "unavailable"
    assert "is_mention" not in forged
    assert mention_count(alice) == 0


def test_delayed_message_includes_its_own_quote_so_earlier_replies_can_be_updated() -> (
    None
):
    """The quote is in the ``as_quote`` field."""
    node = FakeNode()
    first = node.receive_message("lobby", "bob", "first")
    node.wall_ms += 2000
    follower = InMemoryClient(node)
    follower.request(1, "tail", follow=True)

    node.receive_message("lobby", "bob", "punctual")
    node.receive_late_message("#lobby", "bob", "delayed", after=first)

    *_, punctual, delayed = items(follower.receive())
    assert delayed["as_quote"] == {
        "state": "present",
        "text": "bob: delayed",
        "sender": delayed["sender"],
        "excerpt": "delayed",
    }
    assert "as_quote" not in punctual


@pytest.mark.parametrize("text", ["psst", "/me whispers", "/say psst"])
def test_typed_reply_is_sent_only_if_its_parent_is_in_the_open_conversation(
    text: str,
) -> None:
    node = FakeNode()
    public = str(node.receive_message("lobby", "bob", "public").id)
    direct = str(node.receive_message("@alice", "bob", "direct").id)
    alice = InMemoryClient(node)

    for room, parent in (("@bob", public), ("#lobby", direct)):
        error = alice.error("input", room=room, text=text, reply_to=parent)
        assert "another conversation" in error
    alice.call("input", room="@bob", text=text, reply_to=direct)

    assert quotes(alice, "#lobby") == [None]
    assert quotes(alice, "@bob") == [None, "bob: direct"]


def test_reply_command_answers_the_last_message_of_a_person_in_the_room() -> None:
    node = FakeNode()
    node.receive_message("lobby", "bob", "first")
    node.receive_message("lobby", "bob", "second")
    node.receive_message("@alice", "bob", "elsewhere")
    alice = InMemoryClient(node)

    assert "usage" in alice.error("input", room="#lobby", text="/reply bob")
    alice.call("input", room="#lobby", text="/reply bob yes")

    assert quotes(alice) == [None, None, "bob: second"]


def test_reply_to_an_edit_quotes_the_original_and_reply_to_a_reaction_is_refused() -> (
    None
):
    alice = InMemoryClient(FakeNode())
    target = alice.call("say", room="lobby", text="helo")["id"]
    edit = alice.call("edit", target=target, text="hello")["id"]
    reaction = alice.call("react", target=target, text="+")["id"]
    unknown = str(EntryId.parse(target)._replace(seq=999))

    assert "cannot reply" in alice.error("reply", target=reaction, text="no")
    assert "not found" in alice.error("reply", target=unknown, text="no")
    sent = alice.call("reply", target=edit, text="yes", token="t")

    assert alice.call("reply", target=edit, text="yes", token="t") == sent
    assert quotes(alice) == [None, "alice (edited, may have read differently): hello"]
