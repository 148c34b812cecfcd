"""
IRC over WebSocket (RFC 6455; IRCv3 websocket): a message is a line without its end.

``WebSocket`` is bytes in, lines out; ``server`` has the connection.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from hashlib import sha1
from typing import NamedTuple

from gossipchat.errors import DecodeError

GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

MAX_HEAD_BYTES = 8192
MAX_MESSAGE_BYTES = 8192

PROTOCOLS = ("text.ircv3.net", "binary.ircv3.net")

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA


class Welcome(NamedTuple):
    """What a client is answered that wants to speak WebSocket."""

    answer: bytes
    is_text: bool
    """Its messages are text, which must be UTF-8."""


def welcome(head: bytes, origins: Sequence[str]) -> Welcome:
    """
    The answer to the HTTP request *head*. Raises DecodeError when it is no request for
    a WebSocket, or comes from a page of a site that is none of *origins*.
    """
    first, *rows = head.decode("latin-1").split("\r\n")
    fields: dict[str, str] = {}
    for row in rows:
        name, _, value = row.partition(":")
        name = name.strip().lower()
        joined = (fields[name], value.strip()) if name in fields else (value.strip(),)
        fields[name] = ", ".join(joined)
    key = fields.get("sec-websocket-key", "")
    if (
        not first.startswith("GET ")
        or "websocket" not in fields.get("upgrade", "").lower()
    ):
        raise DecodeError("websocket", first, "a request for a WebSocket")
    if not key or fields.get("sec-websocket-version") != "13":
        raise DecodeError("websocket", key, "a key, and version 13")
    origin = fields.get("origin")
    if origin is not None and origin not in origins:
        raise DecodeError("origin", origin, "a site of `origins` in [irc]")
    offered = [
        one.strip() for one in fields.get("sec-websocket-protocol", "").split(",")
    ]
    chosen = next((one for one in offered if one in PROTOCOLS), None)
    accept = b64encode(sha1(key.encode() + GUID).digest()).decode()  # noqa: S324
    answer = [
        "HTTP/1.1 101 Switching Protocols",
        "Upgrade: websocket",
        "Connection: Upgrade",
        f"Sec-WebSocket-Accept: {accept}",
        *([f"Sec-WebSocket-Protocol: {chosen}"] if chosen else []),
        "\r\n",
    ]
    return Welcome("\r\n".join(answer).encode(), chosen != "binary.ircv3.net")


REFUSED = b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"


class WebSocket:
    """The server's end of one connection, after the ``welcome``."""

    def __init__(self, is_text: bool) -> None:
        self._kind = TEXT if is_text else BINARY
        self._buffer = b""
        self._message = b""
        self.answers = b""
        """What is to be sent for its own sake; whoever sends it empties it."""
        self.is_closed = False

    def received(self, data: bytes) -> list[bytes]:
        """
        The messages that *data* completes. Raises DecodeError when the client does what
        no client may; the connection is of no use then.
        """
        self._buffer += data
        messages = []
        while not self.is_closed:
            frame = self._frame()
            if frame is None:
                break
            is_last, kind, payload = frame
            if kind == PING:
                self.answers += framed(PONG, payload)
            elif kind == CLOSE:
                self.answers += framed(CLOSE, payload[:2])
                self.is_closed = True
            elif kind in (CONTINUATION, TEXT, BINARY):
                self._message += payload
                if len(self._message) > MAX_MESSAGE_BYTES:
                    raise DecodeError("websocket", len(self._message), "a line")
                if is_last:
                    messages.append(self._message)
                    self._message = b""
        return messages

    def _frame(self) -> tuple[bool, int, bytes] | None:
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        size, at = buffer[1] & 0x7F, 2
        if not buffer[1] & 0x80:
            raise DecodeError("websocket", buffer[:2], "masked frames")
        if size >= 126:
            width = 2 if size == 126 else 8
            if len(buffer) < at + width:
                return None
            size, at = int.from_bytes(buffer[at : at + width]), at + width
        if size > MAX_MESSAGE_BYTES:
            raise DecodeError("websocket", size, f"{MAX_MESSAGE_BYTES} bytes at most")
        if len(buffer) < at + 4 + size:
            return None
        mask, payload = buffer[at : at + 4], buffer[at + 4 : at + 4 + size]
        self._buffer = buffer[at + 4 + size :]
        masks = (mask * (size // 4 + 1))[:size]
        plain = int.from_bytes(payload) ^ int.from_bytes(masks)
        return bool(buffer[0] & 0x80), buffer[0] & 0x0F, plain.to_bytes(size)

    def line(self, line: bytes) -> bytes:
        """*line*, with or without its end, as a message."""
        return framed(self._kind, line.rstrip(b"\r\n"))


def framed(kind: int, payload: bytes) -> bytes:
    """One whole frame of the server."""
    size = len(payload)
    if size < 126:
        head = bytes((0x80 | kind, size))
    elif size < 65536:
        head = bytes((0x80 | kind, 126)) + size.to_bytes(2)
    else:
        head = bytes((0x80 | kind, 127)) + size.to_bytes(8)
    return head + payload
