"""Tests for IRC over WebSocket: the handshake, the framing and the limits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from wsproto.frame_protocol import Opcode

from gossipchat.frontends.irc.connection import MAX_UNSENT_BYTES
from gossipchat.frontends.irc.server import IRC_LIMITS
from gossipchat.frontends.irc.websocket import (
    MAX_INCOMPLETE_BYTES,
    MAX_MESSAGE_BYTES,
    MAX_REQUEST_BYTES,
)
from tests.unit.frontends.irc.builders import Server

MASK = b"\x01\x02\x03\x04"

SHARED_SERVER = Server()
"""Serves all examples of the property tests, because a node is slow to create."""


def upgrade_request(*extra_headers: bytes) -> bytes:
    """Build a handshake request with the sample key from RFC 6455, section 1.3."""
    lines = [
        b"GET / HTTP/1.1",
        b"Host: localhost",
        b"Upgrade: websocket",
        b"Connection: Upgrade",
        b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        b"Sec-WebSocket-Version: 13",
        *extra_headers,
    ]
    return b"\r\n".join(lines) + b"\r\n\r\n"


def client_frame(
    payload: bytes, opcode: Opcode = Opcode.TEXT, *, is_final: bool = True
) -> bytes:
    """Build a masked frame with a payload of less than 64 KiB."""
    size = len(payload)
    first_byte = (0x80 if is_final else 0) | opcode
    length = bytes([0x80 | size]) if size < 126 else b"\xfe" + size.to_bytes(2)
    masked = bytes(byte ^ MASK[index % 4] for index, byte in enumerate(payload))
    return bytes([first_byte]) + length + MASK + masked


def pong_frame(token: bytes, opcode: Opcode = Opcode.TEXT) -> bytes:
    """Build the frame that the server sends in response to a short IRC PING."""
    line = b":irc.test PONG irc.test " + token
    return bytes([0x80 | opcode, len(line)]) + line


class Browser:
    """A connection to the server that exchanges raw bytes."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.connection, self.transport = server.connect()

    @classmethod
    def upgraded(cls, server: Server) -> "Browser":
        """Connect and complete the WebSocket handshake."""
        browser = cls(server)
        assert browser.send(upgrade_request()).startswith(b"HTTP/1.1 101")
        return browser

    def send(self, data: bytes) -> bytes:
        """Send bytes, and return the bytes that the server writes in response."""
        self.connection.dataReceived(data)
        self._server.advance()
        response: bytes = self.transport.value()
        self.transport.clear()
        return response


def test_handshake_response_matches_the_example_in_the_rfc(server: Server) -> None:
    response = Browser(server).send(upgrade_request())

    assert b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" in response
    assert b"Sec-WebSocket-Protocol" not in response


@pytest.mark.parametrize(
    ("offered", "chosen", "opcode"),
    [
        (b"text.ircv3.net", b"text.ircv3.net", Opcode.TEXT),
        (b"chat, binary.ircv3.net, text.ircv3.net", b"binary.ircv3.net", Opcode.BINARY),
    ],
)
def test_first_supported_subprotocol_is_confirmed_and_sets_the_frame_type(
    server: Server, offered: bytes, chosen: bytes, opcode: Opcode
) -> None:
    browser = Browser(server)

    response = browser.send(upgrade_request(b"Sec-WebSocket-Protocol: " + offered))

    assert response.endswith(b"\r\nSec-WebSocket-Protocol: " + chosen + b"\r\n\r\n")
    assert browser.send(client_frame(b"PING x", opcode)) == pong_frame(b"x", opcode)


@pytest.mark.parametrize(
    ("origin", "status"),
    [(b"https://chat.example", b"101"), (b"https://other.example", b"403")],
)
def test_only_configured_origins_may_connect(origin: bytes, status: bytes) -> None:
    browser = Browser(Server(origins=("https://chat.example",)))

    response = browser.send(upgrade_request(b"Origin: " + origin))

    assert response.startswith(b"HTTP/1.1 " + status)
    assert browser.transport.disconnecting == (status == b"403")


def test_plain_http_request_is_rejected(server: Server) -> None:
    browser = Browser(server)

    response = browser.send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\nPING x\r\n")

    assert response.startswith(b"HTTP/1.1 403")
    assert b"PONG" not in response
    assert browser.transport.disconnecting


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"GET /" + b"x" * MAX_REQUEST_BYTES, id="endless-request-line"),
        pytest.param(
            upgrade_request(b"Content-Length: 1000000") + bytes(MAX_REQUEST_BYTES),
            id="large-body",
        ),
        pytest.param(
            upgrade_request(b"Content-Length: " + b"9" * 5000), id="huge-content-length"
        ),
    ],
)
def test_oversized_request_closes_the_connection(server: Server, data: bytes) -> None:
    browser = Browser(server)

    assert b"101" not in browser.send(data)
    assert browser.transport.disconnecting


def test_incomplete_request_is_subject_to_the_registration_timeout(
    server: Server,
) -> None:
    browser = Browser(server)
    browser.send(b"GET / HTTP/1.1\r\n")

    server.advance(IRC_LIMITS.deadline)

    assert browser.transport.disconnecting


@given(
    st.lists(st.from_regex(rb"\A[a-z]{1,90}\Z"), max_size=5),
    st.integers(min_value=1, max_value=300),
)
def test_messages_are_reassembled_however_the_stream_is_chunked(
    tokens: list[bytes], chunk_size: int
) -> None:
    """The padding makes some frames long enough to need the extended length field."""
    frames = [client_frame(b"PING " + token + b" " * len(token)) for token in tokens]
    stream = upgrade_request() + b"".join(frames)
    browser = Browser(SHARED_SERVER)

    output = b"".join(
        browser.send(stream[start : start + chunk_size])
        for start in range(0, len(stream), chunk_size)
    )

    assert output.partition(b"\r\n\r\n")[2] == b"".join(map(pong_frame, tokens))


def test_fragmented_message_may_be_interrupted_by_a_ping_frame(server: Server) -> None:
    frames = (
        client_frame(b"PING ", is_final=False)
        + client_frame(b"x", Opcode.PING)
        + client_frame(b"token", Opcode.CONTINUATION)
    )

    output = Browser.upgraded(server).send(frames)

    assert output == b"\x8a\x01x" + pong_frame(b"token")


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(client_frame(b"x" * (MAX_MESSAGE_BYTES + 1)), id="complete"),
        pytest.param(
            b"\x82\xff" + (1 << 40).to_bytes(8) + MASK + bytes(MAX_INCOMPLETE_BYTES),
            id="incomplete",
        ),
    ],
)
def test_oversized_message_closes_the_connection(server: Server, data: bytes) -> None:
    browser = Browser.upgraded(server)

    browser.send(data)

    assert browser.transport.disconnecting


def test_nothing_is_sent_after_the_close_handshake(server: Server) -> None:
    browser = Browser.upgraded(server)
    browser.send(client_frame(b"", Opcode.CLOSE))

    browser.connection.send_lines(b"PING :late\r\n")

    assert browser.transport.value() == b""
    assert browser.transport.disconnecting


def test_client_that_sends_pings_without_reading_is_disconnected(
    server: Server,
) -> None:
    """The empty message after each burst keeps the client within the input limit."""
    browser = Browser.upgraded(server)
    browser.connection.pauseProducing()
    burst = client_frame(bytes(125), Opcode.PING) * 100 + client_frame(b"")

    for _ in range(2 * MAX_UNSENT_BYTES // len(burst)):
        if not browser.transport.disconnecting:
            browser.connection.dataReceived(burst)
            server.advance()

    assert MAX_UNSENT_BYTES < len(browser.transport.value()) < 1.1 * MAX_UNSENT_BYTES
    assert browser.transport.disconnecting


@given(st.binary(max_size=200))
def test_arbitrary_bytes_after_the_handshake_never_raise(data: bytes) -> None:
    Browser.upgraded(SHARED_SERVER).send(data)
