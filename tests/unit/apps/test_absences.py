"""Every client has the same word for a person who is not online."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.membership.events import Status
from tests.fakes import FakeNode
from tests.unit.apps.tui.session_driver import SessionDriver
from tests.unit.server.irc.builders import Server, texts

DEATHS = {
    "not in chat": (),
    "offline": ("bob-pc",),
    "unreachable": ("bob-pc", "cleo-pc"),
}


def node_with_bob() -> FakeNode:
    node = FakeNode()
    for nick in ("bob", "cleo"):
        node.update_member(node.make_member(f"{nick}-pc"))
        node.add_user(nick, f"{nick}-pc", "lobby")
    return node


def take_bob_away(node: FakeNode, word: str) -> None:
    """Close his client, and only then stop the nodes, which his stream omits."""
    node.remote("bob", "bob-pc").go_offline()
    for name in DEATHS[word]:
        node.update_member(replace(node.make_member(name, Status.DEAD), changed_at=1))


@pytest.mark.parametrize("word", DEATHS)
def test_terminal_and_slash_commands_agree(word: str) -> None:
    chat = SessionDriver(node_with_bob())

    take_bob_away(chat.node, word)
    chat.refresh()

    assert f"-- bob is {word}." in chat.type("/whois bob")
    assert f"{word.capitalize()}: bob" in str(chat.type("/who"))
    assert f"bob is {word} and will see" in str(chat.type("/msg bob hello"))
    (row,) = [line for line in chat.type("/people") if " bob " in line]
    assert word in row


@pytest.mark.parametrize("word", DEATHS)
def test_irc_shows_the_word_as_the_away_message(word: str) -> None:
    server = Server(node_with_bob())
    client = server.sign_in()
    server.node.remote("bob", "bob-pc").go_offline()
    client.receive()

    take_bob_away(server.node, word)
    client.receive()

    (away,) = texts(client.send("WHOIS bob"), "301")
    assert away.startswith(f"{word.capitalize()};")


def test_terminal_does_not_call_closing_a_client_going_offline() -> None:
    chat = SessionDriver(node_with_bob())

    take_bob_away(chat.node, "not in chat")

    assert chat.refresh() == ["-- bob is no longer in chat"]
