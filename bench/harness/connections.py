"""
Connections through which the harness observes a member and makes it send messages.

Each system has its own protocol for this, and each connection class translates that
protocol into the same events. This module speaks gossipchat's socket API directly
instead of using the client library, so that it also works with other versions.
"""

import json
import os
import socket
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgpack

READ_SIZE = 1 << 16

REQUEST_TIMEOUT = 120.0

MEMBERS_REQUEST_ID = 1
TAIL_REQUEST_ID = 2
WATCH_REQUEST_ID = 3
FIRST_SEND_REQUEST_ID = 1000
"""The request that sends message number n has this ID plus n."""

SERF_LOG_STATUSES = {
    "EventMemberJoin:": "alive",
    "EventMemberFailed:": "dead",
    "EventMemberLeave:": "left",
}
"""Markers of status changes in a Serf agent's log. The log is used because the agent
coalesces member events, which delays its event stream by seconds."""


class StatusReported(NamedTuple):
    """The member reported that ``subject`` is alive, suspect, dead or has left."""

    subject: str
    status: str


class SuspicionRaised(NamedTuple):
    """A Serf agent suspects ``subject``. Agents do not log when a suspicion ends."""

    subject: str


class MessageDelivered(NamedTuple):
    """The member delivered a message, which may be one of its own."""

    text: str


class SendCompleted(NamedTuple):
    """The member responded to a send request. ``error`` is None on success."""

    number: int
    error: str | None


class KeyChanged(NamedTuple):
    """A key in the member's key-value store has a new value, or None if it has none."""

    key: str
    value: str | None


Event = StatusReported | SuspicionRaised | MessageDelivered | SendCompleted | KeyChanged


class Connection(Protocol):
    """A connection to one member."""

    def fileno(self) -> int:
        """Return the file descriptor to wait on."""

    def read(self) -> list[Event] | None:
        """Return the events that have arrived, or None if the member disconnected."""

    def send_message(self, number: int, text: str) -> None:
        """
        Make the member send a message.

        The resulting ``SendCompleted`` event carries the same message number.
        """

    def close(self) -> None:
        """Close the connection."""


class NodeConnection:
    """
    A connection to the ``api.sock`` of a gossipchat node.

    Raises:
        OSError: The node is not listening yet.
    """

    def __init__(self, data_dir: Path, *, follow_messages: bool = False) -> None:
        self._socket = _connect_to_node(data_dir)
        self._writer = _NonBlockingWriter(self._socket)
        self._partial_line = b""
        self._request(MEMBERS_REQUEST_ID, do="members", follow=True)
        if follow_messages:
            self._request(TAIL_REQUEST_ID, do="tail", follow=True)

    def fileno(self) -> int:
        """Return the file descriptor to wait on."""
        return self._socket.fileno()

    def send_message(self, number: int, text: str) -> None:
        """Make the node send a message to the lobby."""
        self._request(FIRST_SEND_REQUEST_ID + number, do="say", room="lobby", text=text)

    def watch_keys(self) -> None:
        """Report the contents of the key-value store, and then its changes."""
        self._request(WATCH_REQUEST_ID, do="kv_watch")

    def read(self) -> list[Event] | None:
        """Return the events that have arrived, or None if the node disconnected."""
        data = _receive(self._socket)
        if not data:
            return None
        self._writer.flush()
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        return [event for line in lines for event in _node_events(json.loads(line))]

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def _request(self, request_id: int, **fields: object) -> None:
        self._writer.write(_encode_request(request_id, fields))


class NodeEventConnection(NodeConnection):
    """A connection to a gossipchat node that sends and follows user events."""

    def __init__(self, data_dir: Path) -> None:
        super().__init__(data_dir)
        self._request(TAIL_REQUEST_ID, do="events", follow=True)

    def send_message(self, number: int, text: str) -> None:
        """Make the node broadcast a user event with the text as its payload."""
        payload = b64encode(text.encode()).decode()
        request_id = FIRST_SEND_REQUEST_ID + number
        self._request(request_id, do="event", name="say", payload=payload)


class SerfConnection:
    """
    An RPC connection to a Serf agent, which streams the agent's log and user events.

    The protocol is a sequence of msgpack maps. Each request or response is a header
    with a ``Seq`` field, optionally followed by a body.
    """

    def __init__(self, sock: socket.socket, *, follow_messages: bool = False) -> None:
        self._socket = sock
        self._writer = _NonBlockingWriter(self._socket)
        self._unpacker = msgpack.Unpacker(raw=False, unicode_errors="replace")
        self._request("handshake", seq=0, body={"Version": 1})
        self._request("monitor", seq=1, body={"LogLevel": "INFO"})
        if follow_messages:
            self._request("stream", seq=2, body={"Type": "user"})

    def fileno(self) -> int:
        """Return the file descriptor to wait on."""
        return self._socket.fileno()

    def send_message(self, number: int, text: str) -> None:
        """Make the agent broadcast a user event with the text as its payload."""
        event = {"Name": "say", "Payload": text.encode(), "Coalesce": False}
        self._request("event", seq=FIRST_SEND_REQUEST_ID + number, body=event)

    def read(self) -> list[Event] | None:
        """Return the events that have arrived, or None if the agent disconnected."""
        data = _receive(self._socket)
        if not data:
            return None
        self._writer.flush()
        self._unpacker.feed(data)
        return [event for fields in self._unpacker for event in _serf_events(fields)]

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def _request(self, command: str, seq: int, body: dict[str, Any]) -> None:
        header = {"Command": command, "Seq": seq}
        self._writer.write(msgpack.packb(header) + msgpack.packb(body))


class KinshipConnection:
    """
    A connection to a ``kinship_member.py`` process, which accepts only one.

    Raises:
        OSError: The member is not listening yet.
    """

    def __init__(self, path: Path, *, follow_messages: bool = False) -> None:
        self._socket = _connect_to(path)
        self._follows_messages = follow_messages
        self._partial_line = b""

    def fileno(self) -> int:
        """Return the file descriptor to wait on."""
        return self._socket.fileno()

    def send_message(self, number: int, text: str) -> None:
        """Make the member broadcast a message. kinship reports no outcome."""
        self._socket.sendall(text.encode() + b"\n")

    def read(self) -> list[Event] | None:
        """Return the events that have arrived, or None if the process has exited."""
        data = _receive(self._socket)
        if not data:
            return None
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        events: list[Event] = []
        for fields in map(json.loads, lines):
            if "status" in fields:
                events.append(StatusReported(fields["name"], fields["status"]))
            elif self._follows_messages:
                events.append(MessageDelivered(fields["text"]))
        return events

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


def node_status(data_dir: Path) -> dict[str, Any]:
    """Return a gossipchat node's response to a ``status`` request."""
    status: dict[str, Any] = request_from_node(data_dir, do="status")[-1]["ok"]
    return status


def write_key(data_dir: Path, key: str, value: str | None) -> None:
    """Set a key in a gossipchat node's store, or delete it if the value is None."""
    if value is None:
        request_from_node(data_dir, do="kv_delete", key=key)
    else:
        encoded = b64encode(value.encode()).decode()
        request_from_node(data_dir, do="kv_put", key=key, value=encoded)


def request_from_node(data_dir: Path, **fields: object) -> list[dict[str, Any]]:
    """
    Send one request to a gossipchat node over a new connection.

    Returns:
        The streamed items, if any, followed by the final response.

    Raises:
        RuntimeError: The node returned an error or closed the connection.
    """
    request_id = 1
    responses = []
    with _connect_to_node(data_dir) as sock, sock.makefile("rb") as lines:
        sock.settimeout(REQUEST_TIMEOUT)
        sock.sendall(_encode_request(request_id, fields))
        for line in lines:
            response = json.loads(line)
            if "error" in response:
                raise RuntimeError(f"request {fields} failed: {response['error']}")
            if response.get("id") != request_id:
                continue  # This is the node's greeting.
            responses.append(response)
            if "item" not in response:
                return responses
    raise RuntimeError(f"the node closed the connection during request {fields}")


class _NonBlockingWriter:
    """
    Buffers the data that a socket cannot accept yet.

    A node with too many unread responses stops reading requests. A blocking write would
    then deadlock, because the same thread has to read those responses.
    """

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._buffer = bytearray()

    def write(self, data: bytes) -> None:
        self._buffer += data
        self.flush()

    def flush(self) -> None:
        try:
            while self._buffer:
                sent = self._socket.send(self._buffer, socket.MSG_DONTWAIT)
                del self._buffer[:sent]
        except BlockingIOError:
            pass  # The rest is sent on the next write or read.


def _connect_to_node(data_dir: Path) -> socket.socket:
    return _connect_to(data_dir / "api.sock")


def _connect_to(path: Path) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.connect(os.fspath(path))
    except OSError:
        sock.close()
        raise
    return sock


def _encode_request(request_id: int, fields: dict[str, object]) -> bytes:
    return json.dumps({"v": 1, "id": request_id, **fields}).encode() + b"\n"


def _node_events(response: dict[str, Any]) -> Iterator[Event]:
    match response:
        case {"id": request_id, "item": member} if request_id == MEMBERS_REQUEST_ID:
            yield StatusReported(member["name"], member["status"])
        case {"id": request_id, "item": change} if request_id == WATCH_REQUEST_ID:
            encoded = change.get("value")
            value = None if encoded is None else b64decode(encoded).decode()
            yield KeyChanged(change["key"], value)
        case {"item": {"ltime": _, "payload": payload}}:
            yield MessageDelivered(b64decode(payload).decode())
        case {"item": message}:
            yield MessageDelivered(message["text"])
        case {"id": int(request_id)} if request_id >= FIRST_SEND_REQUEST_ID:
            error = response["error"]["text"] if "error" in response else None
            yield SendCompleted(request_id - FIRST_SEND_REQUEST_ID, error)


def _serf_events(fields: dict[str, Any]) -> Iterator[Event]:
    match fields:
        case {"Seq": int(seq), "Error": error} if seq >= FIRST_SEND_REQUEST_ID:
            yield SendCompleted(seq - FIRST_SEND_REQUEST_ID, error or None)
        case {"Event": "user", "Payload": payload}:
            text = payload if isinstance(payload, str) else payload.decode()
            yield MessageDelivered(text)
        case {"Log": line}:
            words = line.split()
            for marker, status in SERF_LOG_STATUSES.items():
                if marker in words:
                    yield StatusReported(words[words.index(marker) + 1], status)
            # memberlist logs "Suspect NAME has failed, no acks received".
            if "Suspect" in words and "failed," in words:
                yield SuspicionRaised(words[words.index("Suspect") + 1])


def _receive(sock: socket.socket) -> bytes:
    try:
        return sock.recv(READ_SIZE)
    except ConnectionError:
        return b""
