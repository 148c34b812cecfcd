"""IRC over WebSocket: a message is a line, and pages of strangers stay outside."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import DecodeError
from gossipchat.frontends.irc.websocket import TEXT, WebSocket, welcome

HEAD = (
    b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
    b"Connection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13"
)
MASK = b"\x01\x02\x03\x04"


def sent(payload: bytes, kind: int = TEXT, last: bool = True) -> bytes:
    """A frame as clients send them."""
    size = len(payload)
    length = bytes((0x80 | size,)) if size < 126 else b"\xfe" + size.to_bytes(2)
    masked = bytes(byte ^ MASK[place % 4] for place, byte in enumerate(payload))
    return bytes(((0x80 if last else 0) | kind,)) + length + MASK + masked


def test_the_answer_is_that_of_the_standard() -> None:
    """The example of RFC 6455, 1.3."""
    answer, is_text = welcome(HEAD, ())
    assert b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" in answer
    assert is_text


def test_pages_come_in_only_from_sites_that_are_listed() -> None:
    page = HEAD + b"\r\nOrigin: https://chat.example"
    with pytest.raises(DecodeError, match="origin"):
        welcome(page, ("https://other.example",))
    assert welcome(page, ("https://chat.example",)).answer.startswith(b"HTTP/1.1 101")


@given(st.lists(st.binary(max_size=300), max_size=5), st.integers(1, 50))
def test_messages_come_whole_however_they_are_cut(
    messages: list[bytes], size: int
) -> None:
    stream = b"".join(map(sent, messages))
    socket = WebSocket(is_text=True)
    got = []
    for first in range(0, len(stream), size):
        got += socket.received(stream[first : first + size])
    assert got == messages


def test_a_message_may_come_in_several_frames_with_a_ping_between() -> None:
    socket = WebSocket(is_text=True)
    frames = sent(b"NICK ", last=False) + sent(b"x", 9) + sent(b"anna", 0)
    assert socket.received(frames) == [b"NICK anna"]
    assert socket.answers == b"\x8a\x01x"


@given(st.binary(max_size=200))
def test_nonsense_is_refused_and_nothing_else(data: bytes) -> None:
    with suppress(DecodeError):
        WebSocket(is_text=True).received(data)
