"""What a browser does, by hand: requests, and the WebSocket of a page."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from http.client import HTTPConnection, HTTPResponse
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread
from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    CloseConnection,
    RejectConnection,
    RejectData,
    Request,
    TextMessage,
)

Found = TypeVar("Found")


def answer(
    port: int, path: str = "/", method: str = "GET", **headers: str
) -> Deferred[tuple[HTTPResponse, str]]:
    """What *path* is answered with; *headers* with ``_`` for ``-``."""

    def ask() -> tuple[HTTPResponse, str]:
        connection = HTTPConnection("127.0.0.1", port, timeout=20)
        given = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, headers=given)
        response = connection.getresponse()
        body = response.read().decode("utf-8", "replace")
        connection.close()
        return response, body

    return deferToThread(ask)


class WebSocketClient:
    """A page's WebSocket; blocks, so use it in a thread."""

    def __init__(
        self,
        port: int,
        origin: str | None = None,
        host: str | None = None,
        address: str = "127.0.0.1",
    ) -> None:
        host = host or f"{address}:{port}"
        origins = [] if origin == "" else [("Origin", origin or f"http://{host}")]
        self.socket = socket.create_connection((address, port), timeout=20)
        self._wire = WSConnection(ConnectionType.CLIENT)
        self._events: list[Any] = []
        headers = [(name.encode(), value.encode()) for name, value in origins]
        self._put(Request(host, "/socket", extra_headers=headers))
        first = self.event()
        self.refusal = ""
        """The status and sentence with which it was not let in."""
        if isinstance(first, RejectConnection):
            body = self.event()
            assert isinstance(body, RejectData)
            self.refusal = f"{first.status_code} {body.data.decode()}".strip()
        else:
            assert isinstance(first, AcceptConnection)

    def _put(self, event: Any) -> None:
        self.socket.sendall(self._wire.send(event))

    def event(self) -> Any:
        """The next thing that comes; None: the connection has ended."""
        while not self._events:
            data = self.socket.recv(65536)
            if not data:
                return None
            self._wire.receive_data(data)
            self._events += self._wire.events()
        return self._events.pop(0)

    def line(self) -> Any:
        """The next line, as an object; None: the node has closed."""
        text = ""
        while True:
            event = self.event()
            if event is None or isinstance(event, CloseConnection):
                return None
            assert isinstance(event, TextMessage)
            text += event.data
            if event.message_finished:
                return json.loads(text)

    def send(self, text: str) -> None:
        self._put(TextMessage(text))

    def ask(self, do: str, number: int = 1, **given: object) -> Any:
        """The next line after asking for *do*."""
        self.send(json.dumps({"v": 1, "id": number, "do": do, **given}))
        return self.line()

    def close(self) -> None:
        self.socket.close()


def with_websocket(
    port: int, work: Callable[[WebSocketClient], Found], **given: Any
) -> Deferred[Found]:
    """What *work* returns of a page that has connected to *port*."""

    def run() -> Found:
        page = WebSocketClient(port, **given)
        try:
            return work(page)
        finally:
            page.close()

    return deferToThread(run)
