"""Lines of IRC: whatever a client sends is read or refused, and nothing else."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import DecodeError
from gossipchat.frontends.irc.message import (
    MAX_LINE,
    IrcRequest,
    Reply,
    parse,
    read_tags,
    split,
    tags_text,
)

EVERYTHING = frozenset({"message-tags", "server-time"})


@pytest.mark.parametrize(
    ("line", "meant"),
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
def test_a_line_is_read_as_clients_mean_it(
    line: bytes, meant: IrcRequest | None
) -> None:
    assert parse(line) == meant


@given(st.binary(max_size=600) | st.text(max_size=200).map(str.encode))
def test_any_bytes_are_read_or_refused(line: bytes) -> None:
    try:
        request = parse(line.replace(b"\n", b""))
    except DecodeError as mistake:
        assert mistake.where in ("tags", "length", "text")
    else:
        assert request is None or request.command


@given(st.dictionaries(st.from_regex(r"\A\+?[a-z]{1,8}\Z"), st.text(max_size=20)))
def test_tags_come_back_as_they_were_sent(tags: dict[str, str]) -> None:
    assert read_tags(tags_text(tags)) == tags


@given(st.text(max_size=300), st.integers(min_value=4, max_value=80))
def test_a_long_text_is_cut_without_loss(text: str, size: int) -> None:
    pieces = split(text, size)
    assert "".join(pieces) == text
    assert all(len(piece.encode()) <= size for piece in pieces)


@given(st.text(), st.text())
def test_what_is_sent_is_one_line_that_clients_can_hold(nick: str, text: str) -> None:
    line = Reply("anna!a@b", "PRIVMSG", [nick, text], {"time": "x"}).encoded(EVERYTHING)
    plain = line.removeprefix(b"@time=x ")
    assert plain.endswith(b"\r\n")
    assert len(plain) <= MAX_LINE
    assert not set(plain[:-2]) & set(b"\r\n\0")


def test_a_client_gets_the_tags_that_it_asked_for() -> None:
    reply = Reply("", "TAGMSG", ["#a"], {"time": "x", "msgid": "7", "+a": "b"})
    assert reply.encoded(frozenset()) == b"TAGMSG #a\r\n"
    assert reply.encoded(frozenset({"server-time"})) == b"@time=x TAGMSG #a\r\n"
    assert reply.encoded(EVERYTHING) == b"@time=x;msgid=7;+a=b TAGMSG #a\r\n"


def test_no_tag_of_another_node_becomes_a_line_of_somebody_else() -> None:
    tags = read_tags("+a :anna!a@b PRIVMSG #lobby :not mine;+c=d e")
    assert tags == {"+c": "d e"}
