"""Tests for parsing and encoding IRC lines."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import DecodeError
from gossipchat.server.irc.protocol import (
    MAX_LINE_BYTES,
    Capability,
    IrcRequest,
    Reply,
    format_tags,
    parse_line,
    parse_tags,
    split_text,
)

TAG_CAPABILITIES = frozenset(Capability)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (b"PING x", IrcRequest("PING", ("x",))),
        (b"privmsg #a :two words", IrcRequest("PRIVMSG", ("#a", "two words"))),
        (b":me!a@b  JOIN   #a ", IrcRequest("JOIN", ("#a",))),
        (b"TOPIC #a :", IrcRequest("TOPIC", ("#a", ""))),
        (b"PRIVMSG #a ::)", IrcRequest("PRIVMSG", ("#a", ":)"))),
        (
            rb"@label=1;+a=x\sy\:\\ TAGMSG b",
            IrcRequest("TAGMSG", ("b",), {"label": "1", "+a": "x y;\\"}),
        ),
        (b"", None),
        (b"   ", None),
        (b"@a=b", None),
    ],
)
def test_line_is_parsed_into_command_parameters_and_tags(
    line: bytes, expected: IrcRequest | None
) -> None:
    assert parse_line(line) == expected


@given(st.binary(max_size=600) | st.text(max_size=200).map(str.encode))
def test_arbitrary_input_either_parses_or_raises_decode_error(line: bytes) -> None:
    try:
        request = parse_line(line.replace(b"\n", b""))
    except DecodeError as exc:
        assert exc.where in ("tags", "length", "text")
    else:
        assert request is None or request.command


@pytest.mark.full
@given(st.dictionaries(st.from_regex(r"\A\+?[a-z]{1,8}\Z"), st.text(max_size=20)))
def test_tags_survive_a_round_trip(tags: dict[str, str]) -> None:
    assert parse_tags(format_tags(tags)) == tags


@given(st.text(max_size=300), st.integers(min_value=4, max_value=80))
def test_split_text_respects_the_size_limit_and_loses_nothing(
    text: str, max_bytes: int
) -> None:
    pieces = split_text(text, max_bytes)

    assert "".join(pieces) == text
    assert all(len(piece.encode()) <= max_bytes for piece in pieces)


@given(st.text(), st.text())
def test_irc_server_reply_always_encodes_to_one_line_within_the_length_limit(
    nick: str, text: str
) -> None:
    reply = Reply("PRIVMSG", [nick, text], "anna!a@b", {"time": "x"})

    line = reply.encode(TAG_CAPABILITIES).removeprefix(b"@time=x ")

    assert line.endswith(b"\r\n")
    assert len(line) <= MAX_LINE_BYTES
    assert set(line[:-2]).isdisjoint(b"\r\n\0")


def test_irc_server_reply_includes_only_the_tags_that_the_client_negotiated() -> None:
    reply = Reply("TAGMSG", ["#a"], "", {"time": "x", "msgid": "7", "+a": "b"})

    assert reply.encode(frozenset()) == b"TAGMSG #a\r\n"
    assert reply.encode(frozenset({Capability.SERVER_TIME})) == b"@time=x TAGMSG #a\r\n"
    assert reply.encode(TAG_CAPABILITIES) == b"@time=x;msgid=7;+a=b TAGMSG #a\r\n"
