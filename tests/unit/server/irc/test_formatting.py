"""Tests for the text that IRC clients receive: formatting, mentions and CTCP."""

import pytest

from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.bodies import Emote, Notice, Say, Topic
from testbed.deferreds import result_of
from tests.unit.server.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    texts,
)


@pytest.fixture
def anna(server: Server) -> FakeClient:
    """A client in #lobby, which Bert on another node has joined too."""
    server.node.remote("bert")
    client = server.sign_in("anna", "server-time")
    client.send("JOIN #lobby")
    return client


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a **bold** word", ["a \x02bold\x0f word"]),
        ("*one* ~~two~~", ["\x1d*one*\x0f \x1etwo\x0f"]),
        ("**bold _both_**", ["\x02bold \x0f\x02\x1d_both_\x0f"]),
        ("2. **a**\n5) b", ["2. \x02a\x0f", "5) b"]),
        ("**a** `*b*`", ["\x02a\x0f `*b*`"]),
        ("[docs](https://example.org/)", ["docs <https://example.org/>"]),
        ("> **a**\n> b\n\nc", ["> \x02a\x0f", "> b", "c"]),
        ("1. **a**\n   - b\n2. c", ["1. \x02a\x0f", "   - b", "2. c"]),
        ("\x1b[31mfailed\x1b[0m", ["\x0304failed\x0f"]),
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
    carl = server.sign_in("carl")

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
    for conversation in (LOBBY, server.view_of("anna").names.direct(bert.id)):
        for body in (Notice(text=text), Emote(text=text), Say(text=text)):
            message = bert.send(conversation, body)
        result_of(bert.view.sending.edit(message.id, text))

    lines = anna.send("CHATHISTORY LATEST #lobby * 9", "CHATHISTORY LATEST bert * 9")

    assert len(texts(lines)) >= 10
    for line in lines:
        _, _, action = line.partition(" :\x01ACTION ")
        assert "\x01" not in (action.removesuffix("\x01") or line)


@pytest.mark.parametrize("control", "\x1b\x07\x85\x9b\u061c\u200f\u202e\u2066")
def test_controls_from_peers_and_webhooks_never_reach_a_client(
    server: Server, anna: FakeClient, control: str
) -> None:
    text = f"be{control}fore"
    bert = server.node.remote("bert")
    for body in (Say(text=text), Notice(text=text, alert=Alert()), Topic(text=text)):
        bert.send(LOBBY, body)
    bert.set_presence(away=text)

    output = "".join(anna.send("WHOIS bert", "LIST"))

    assert output.count("fore") == 5
    assert control not in output


@pytest.mark.promise("key-holders")
def test_message_of_line_breaks_expands_to_few_lines_and_loses_no_text(
    server: Server, anna: FakeClient
) -> None:
    server.receive_remote("bert", "a\n" * 14_000)

    lines = texts(anna.receive())

    assert len(lines) < 500
    assert "".join(lines).count("a") == 14_000


def test_ctcp_from_a_client_is_refused_and_not_stored(
    server: Server, anna: FakeClient
) -> None:
    replies = anna.send(
        "PRIVMSG #lobby,bert :\x01VERSION\x01", "NOTICE bert :\x01VERSION irssi\x01"
    )

    assert commands(replies) == ["404"] * 3
    assert server.stored_texts == []


@pytest.mark.parametrize("intro", ["See", "**See**"])
def test_code_block_keeps_its_indentation_and_blank_lines(
    server: Server, anna: FakeClient, intro: str
) -> None:
    server.receive_remote("bert", f"{intro}\n```\nall:\n\tcc\ta.c\n\nend:\n```")

    assert texts(anna.receive())[2:-1] == ["all:", "    cc  a.c", " ", "end:"]


def test_long_code_block_is_not_truncated_to_make_room_for_its_indentation(
    server: Server, anna: FakeClient
) -> None:
    code = "\t\t\t\t\tcount += 1\n" * 1700

    server.receive_remote("bert", f"```\n{code}done()\n```")

    assert "done()" in "".join(texts(anna.receive()))
