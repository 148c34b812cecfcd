"""Blocking HTTP and WebSocket clients that stand in for a browser."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread
from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    CloseConnection,
    Event,
    RejectConnection,
    RejectData,
    Request,
    TextMessage,
)

from testbed.tls import unverified_context

T = TypeVar("T")


def fetch(
    port: int,
    path: str = "/",
    method: str = "GET",
    address: str = "127.0.0.1",
    **headers: str,
) -> Deferred[tuple[HTTPResponse, str]]:
    """
    Make an HTTP request in a thread, and return the response and its body.

    Underscores in header names are replaced with hyphens.
    """
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}

    def request() -> tuple[HTTPResponse, str]:
        with closing(HTTPConnection(address, port, timeout=20)) as connection:
            connection.request(method, path, headers=http_headers)
            response = connection.getresponse()
            return response, response.read().decode("utf-8", "replace")

    return deferToThread(request)


class WebSocketClient:
    """
    A connection to the web UI's WebSocket. Its methods block, so use it in a thread.

    Args:
        port: The port of the web UI.
        origin: The ``Origin`` header. It matches the host by default, and is omitted if
            it is empty.
        host: The ``Host`` header, which defaults to the address and port.
        address: The IP address to connect to.
        tls: Whether to use HTTPS, without verifying the certificate.
        token: A session token to sign in with. The response is left to be received.
        headers: Further headers for the handshake.
    """

    def __init__(
        self,
        port: int,
        origin: str | None = None,
        host: str | None = None,
        address: str = "127.0.0.1",
        tls: bool = False,
        token: str | None = None,
        headers: Sequence[tuple[bytes, bytes]] = (),
    ) -> None:
        host = host or f"{address}:{port}"
        if origin is None:
            origin = f"https://{host}" if tls else f"http://{host}"
        headers = [(b"Origin", origin.encode()), *headers] if origin else [*headers]
        self.socket = socket.create_connection((address, port), timeout=20)
        if tls:
            # A default context would load the system's certificates, which is slow.
            self.socket = unverified_context().wrap_socket(self.socket)
        self._connection = WSConnection(ConnectionType.CLIENT)
        self._events: list[Event] = []
        self.rejection = ""
        """The status code and body of the response, if the handshake was rejected."""

        self._send_event(Request(host, "/socket", extra_headers=headers))
        response = self._next_event()
        if isinstance(response, RejectConnection):
            body = self._next_event()
            assert isinstance(body, RejectData)
            self.rejection = f"{response.status_code} {body.data.decode()}".strip()
        else:
            assert isinstance(response, AcceptConnection)
            if token is not None:
                self.send(json.dumps({"token": token}))

    def sign_in(self, **secrets: str) -> Any:
        """Send a link's secret or a token, and return the next message."""
        self.send(json.dumps(secrets))
        return self.receive()

    def send(self, text: str) -> None:
        """Send a text message."""
        self._send_event(TextMessage(text))

    def receive(self) -> Any:
        """Return the next message as parsed JSON, or None if the node has closed."""
        text = ""
        while True:
            event = self._next_event()
            if event is None or isinstance(event, CloseConnection):
                return None
            assert isinstance(event, TextMessage)
            text += event.data
            if event.message_finished:
                return json.loads(text)

    def request(self, do: str, request_id: int = 1, **fields: object) -> Any:
        """Send an API request, and return the next message."""
        self.send(json.dumps({"v": 1, "id": request_id, "do": do, **fields}))
        return self.receive()

    def close(self) -> None:
        """Close the TCP connection without a Close frame."""
        self.socket.close()

    def _send_event(self, event: Event) -> None:
        self.socket.sendall(self._connection.send(event))

    def _next_event(self) -> Event | None:
        while not self._events:
            data = self.socket.recv(65536)
            if not data:
                return None
            self._connection.receive_data(data)
            self._events += self._connection.events()
        return self._events.pop(0)


def with_websocket(
    port: int, function: Callable[[WebSocketClient], T], **options: Any
) -> Deferred[T]:
    """Connect a client in a thread, call a function with it and return the result."""

    def run() -> T:
        with closing(WebSocketClient(port, **options)) as client:
            return function(client)

    return deferToThread(run)
