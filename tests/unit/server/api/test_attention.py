"""Tests for typing indicators, the list of mentions and notification levels."""

import pytest

from gossipchat.chat.protocol.delivery.typing_hints import MAX_RECIPIENTS
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, items


def watch_typing(client: InMemoryClient) -> InMemoryClient:
    client.request(1, "watch_typing")
    return client


def typing_seen_by(watcher: InMemoryClient) -> list[tuple[str, str]]:
    return [(hint["conversation"], hint["person"]) for hint in items(watcher.receive())]


def test_typing_indicator_in_a_public_room_is_shown_unless_the_person_is_muted() -> (
    None
):
    node = FakeNode()
    bob = node.add_user("bob", "desk", "lobby")
    alice = InMemoryClient(node)
    alice.call("join", room="lobby")
    alice.call("login")
    watcher = watch_typing(InMemoryClient(node))

    def type_on_both_nodes() -> None:
        for each in (node, bob.node):
            each.clock.advance(2)
        InMemoryClient(bob.node).call("typing", room="lobby")
        alice.call("typing", room="lobby")

    type_on_both_nodes()
    assert typing_seen_by(watcher) == [("#lobby", bob.id)]

    alice.call("mute", room="@bob")
    type_on_both_nodes()
    assert typing_seen_by(watcher) == []


@pytest.mark.full
def test_typing_indicator_is_not_sent_to_a_room_with_too_many_devices() -> None:
    node = FakeNode()
    others = [node.add_user(f"u{n}", f"n{n}", "big") for n in range(MAX_RECIPIENTS + 1)]
    watcher = watch_typing(InMemoryClient(others[0].node))
    alice = InMemoryClient(node)
    alice.call("join", room="big")
    alice.call("login")
    node.clock.advance(2)

    alice.call("typing", room="big")
    assert typing_seen_by(watcher) == []

    others[-1].go_offline()
    for each in (others[-1].node, node):
        each.clock.advance(2)
    alice.call("typing", room="big")
    assert typing_seen_by(watcher) == [("#big", node.people.owner)]


@pytest.mark.promise("private-text")
def test_typing_indicator_in_a_private_conversation_is_shown_only_to_its_members() -> (
    None
):
    """
    Bob and Ivan have accounts on the same node, but only Bob may see Alice typing.
    """
    node = FakeNode()
    bob = node.remote("bob", "desk")
    ivan = node.remote("ivan", "desk")
    alice = InMemoryClient(node)
    alice.call("create_room", room="club", private=True)
    alice.call("invite_to", room="&club", user="bob")
    bobs_watcher = watch_typing(InMemoryClient(bob.node, person=bob.id))
    ivans_watcher = watch_typing(InMemoryClient(ivan.node, person=ivan.id))

    def seen_by_bob(room: str) -> list[str]:
        for each in (node, bob.node):
            each.clock.advance(2)
        alice.call("typing", room=room)
        assert typing_seen_by(ivans_watcher) == []
        return [conversation[0] for conversation, _ in typing_seen_by(bobs_watcher)]

    assert seen_by_bob("&club") == ["&"]
    assert seen_by_bob("@bob") == ["@"]
    alice.call("kick", room="&club", user="bob")
    assert seen_by_bob("&club") == []


def test_mention_list_includes_mentions_and_replies_in_rooms_whether_read_or_not() -> (
    None
):
    node = FakeNode()
    bob = InMemoryClient(node.remote("bob").node)
    alice = InMemoryClient(node)

    def say(text: str, room: str = "lobby") -> str:
        return str(bob.call("say", room=room, text=text)["id"])

    say("@alice read")
    alice.call("read", room="lobby", n=1000)
    say("@here in another room", "ops")
    bob.call(
        "reply", target=alice.call("say", room="ops", text="@here")["id"], text="re"
    )
    bob.call("edit", target=say("typo"), text="@alice added")
    bob.call("edit", target=say("@alice withdrawn"), text="never mind")
    bob.call("redact", target=say("@alice deleted"))
    say("@alice direct", "@alice")
    say("no mention")

    def listed(**fields: object) -> list[str]:
        return [message["text"] for message in alice.items_of("mentions", **fields)]

    assert listed() == ["@alice read", "@here in another room", "re", "@alice added"]
    assert listed(limit=1) == ["@alice added"]
    alice.call("mute", room="@bob")
    assert listed() == []


def test_new_notification_level_reaches_other_clients_and_keeps_unread_counts() -> None:
    node = FakeNode()
    node.receive_message("ops", "bob", "@alice look")
    follower = InMemoryClient(node)
    _lobby, before = items(follower.request(1, "conversations", follow=True))

    InMemoryClient(node).call("set_notifications", room="ops", level="none")

    assert before["notify"] == "mentions"
    assert items(follower.receive()) == [before | {"notify": "none"}]
