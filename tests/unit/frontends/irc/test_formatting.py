"""Tests for the text that IRC clients receive: formatting, mentions and CTCP."""

import pytest

from gossipchat.chat.model.bodies import Emote, Notice, Say
from tests.unit.frontends.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    result_of,
    texts,
)


@pytest.fixture
def anna(server: Server) -> FakeClient:
    """A client in #lobby, which Bert on another node has joined too."""
    server.node.add_user("bert", "bert", "lobby")
    client = server.sign_in("anna")
    client.send("JOIN #lobby")
    return client


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a **bold** word", ["a \x02bold\x0f word"]),
        ("*one* ~~two~~", ["\x1d*one*\x0f \x1etwo\x0f"]),
        ("**bold _both_**", ["\x02bold \x0f\x02\x1dboth\x0f"]),
        ("2. **a**\n5) b", ["2. \x02a\x0f", "5) b"]),
        ("**a** `*b*`", ["\x02a\x0f `*b*`"]),
        ("[docs](https://example.org/)", ["docs <https://example.org/>"]),
        ("> **a**\n> b\n\nc", ["> \x02a\x0f", "> b", "c"]),
        ("1. **a**\n   - b\n2. c", ["1. \x02a\x0f", "   - b", "2. c"]),
        (
            "**See**\n```py\nif a:\n    **b** = _c_\n```\nend",
            ["\x02See\x0f", "```py", "if a:", "    **b** = _c_", "```", "end"],
        ),
    ],
)
def test_markdown_is_rendered_with_irc_codes(
    server: Server, anna: FakeClient, text: str, expected: list[str]
) -> None:
    server.receive_remote("bert", text)

    assert texts(anna.receive()) == expected


@pytest.mark.parametrize(
    "text",
    [
        "\x02bold\x02 \x1ditalic\x1d \x1funderlined\x0f \x1estruck",
        "\x034,12red on blue\x03 \x0352extended \x04FF8800hex \x16reverse \x11mono",
        "  \x02spaced\x02   out  ",
        "\x02anna\x02: see https://example.org/a_b_c or www.example.org, @ANNA",
        "\x02\x02 **not bold**",
        "- \x02not\x02 a list",
        "> \x1dquoted\x1d",
        "\x02shrug\x02 ¯\\_(ツ)_/¯ &amp; 2 * 3 * 4",
    ],
)
def test_text_with_irc_formatting_and_no_markdown_reaches_other_clients_unchanged(
    server: Server, anna: FakeClient, text: str
) -> None:
    carl = server.register("carl")

    carl.send("JOIN #lobby", f"PRIVMSG #lobby :{text} .")

    assert texts(anna.receive()) == [f"{text} ."]


def test_mention_shows_the_current_nick(server: Server, anna: FakeClient) -> None:
    server.receive_remote("bert", "ask @anna")
    server.receive_remote("bert", "\x034@anna\x0f,5")
    anna.send("NICK annie", "CAP REQ draft/chathistory")

    assert texts(anna.send("CHATHISTORY LATEST #lobby * 2")) == [
        "ask @annie",
        "\x0304@annie\x0f,5",
    ]


@pytest.mark.parametrize(
    "text",
    [
        "\x01VERSION\x01",
        "hello\n\x01DCC SEND file 2130706433 1 1\x01",
        "x" * 440 + " \x01PING 1\x01" * 20,
        "&#1;VERSION&#1; **a**",
        "```\n\x01VERSION\x01\n```",
        "waves\x01\x01VERSION",
    ],
)
def test_ctcp_in_a_stored_message_never_reaches_a_client(
    server: Server, anna: FakeClient, text: str
) -> None:
    """The text is sent as every kind of message, and is then replayed as history."""
    bert = server.node.remote("bert")
    for conversation in (LOBBY, server.account("anna").direct(bert.id)):
        for body in (Notice(text=text), Emote(text=text), Say(text=text)):
            message = bert.send(conversation, body)
        result_of(bert.view.edit(message.id, text))

    lines = anna.send() + server.sign_in("anna", device="phone").welcome

    assert len(texts(lines)) >= 10
    for line in lines:
        _, _, action = line.partition(" :\x01ACTION ")
        assert "\x01" not in (action.removesuffix("\x01") or line)


def test_ctcp_from_a_client_is_refused_and_not_stored(
    server: Server, anna: FakeClient
) -> None:
    replies = anna.send(
        "PRIVMSG #lobby,bert :\x01VERSION\x01", "NOTICE bert :\x01VERSION irssi\x01"
    )

    assert commands(replies) == ["404", "531"]
    assert server.stored_texts == []


@pytest.mark.parametrize("intro", ["See", "**See**"])
def test_code_block_keeps_its_indentation_and_blank_lines_in_any_client(
    server: Server, anna: FakeClient, intro: str
) -> None:
    modern = server.sign_in("cleo", "batch", "draft/multiline", "message-tags")
    modern.send("JOIN #lobby")
    anna.receive()

    server.receive_remote("bert", f"{intro}\n```\nall:\n\tcc\ta.c\n\nend:\n```")

    assert texts(anna.receive())[2:-1] == ["all:", "    cc  a.c", " ", "end:"]
    batch = [line for line in modern.receive() if " PRIVMSG " in line]
    assert texts(batch)[2:-1] == ["all:", "\tcc\ta.c", "", "end:"]


def test_long_code_block_is_not_truncated_to_make_room_for_its_indentation(
    server: Server, anna: FakeClient
) -> None:
    code = "\t\t\t\t\tcount += 1\n" * 1700

    server.receive_remote("bert", f"```\n{code}done()\n```")

    assert "done()" in "".join(texts(anna.receive()))
