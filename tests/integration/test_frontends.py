"""Tests for the IRC and metrics frontends on real sockets, with a fake node."""

import socket
import ssl
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from gossipchat.frontends.http import MAX_HTTP_REQUEST_BYTES
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.server import IrcFrontend
from gossipchat.frontends.irc.tls import load_tls_options
from gossipchat.frontends.metrics import (
    METRICS_LIMITS,
    MetricsFrontend,
)
from gossipchat.frontends.web.server import WebFrontend
from tests.fakes import FakeNode

WEBSOCKET_REQUEST = (
    b"GET /irc HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
    b"Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)

QUIT_FRAME = b"\x81\x84\0\0\0\0QUIT"
"""A text frame with an all-zero mask."""


def read_until_closed(client: socket.socket) -> bytes:
    """Read everything that the server sends, treating a reset as the end."""
    received = b""
    try:
        while data := client.recv(4096):
            received += data
    except ConnectionResetError:
        pass
    return received


class FrontendTestCase(TestCase):
    """A fake node with a data directory, and helpers to connect to its frontends."""

    def setUp(self) -> None:
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.data_dir = Path(directory.name)
        self.node = FakeNode()

    def start(self, service: Any) -> None:
        """Start a frontend, and stop it at the end of the test."""
        service.startService()
        self.addCleanup(service.stopService)

    def connect(self, frontend: str) -> socket.socket:
        """Open a blocking connection to a running frontend."""
        location = self.node.frontends[frontend]
        port = urlsplit(location if "//" in location else f"//{location}").port
        return socket.create_connection(("127.0.0.1", port), timeout=20)


class IrcOverTlsTests(FrontendTestCase):
    def start_irc(self, endpoint: str) -> IrcFrontend:
        frontend = IrcFrontend(
            self.node, endpoint, IrcSettings(), self.data_dir, reactor
        )
        self.start(frontend)
        return frontend

    def ssl_endpoint(self) -> str:
        pem_path = self.data_dir / "endpoint.pem"
        load_tls_options(pem_path)
        return f"ssl:0:privateKey={pem_path}"

    def quit_over_tls(self, frontend: str, *, use_websocket: bool) -> Deferred[bytes]:
        """Send QUIT over TLS, and return the server's response to it."""
        context = ssl.create_default_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE

        def run() -> bytes:
            with context.wrap_socket(self.connect(frontend)) as client:
                if use_websocket:
                    client.sendall(WEBSOCKET_REQUEST)
                    assert client.recv(4096).startswith(b"HTTP/1.1 101")
                client.sendall(QUIT_FRAME if use_websocket else b"QUIT\r\n")
                return read_until_closed(client)

        return deferToThread(run)

    async def test_tcp_endpoint_serves_websocket_inside_tls(self) -> None:
        self.start_irc("tcp:0")

        response = await self.quit_over_tls("irc", use_websocket=True)

        assert response == b"\x81\x0bERROR :Quit"

    async def test_ssl_endpoint_serves_irc(self) -> None:
        self.start_irc(self.ssl_endpoint())

        response = await self.quit_over_tls("irc", use_websocket=False)

        assert response == b"ERROR :Quit\r\n"

    async def test_web_frontend_on_ssl_endpoint_hands_websocket_to_irc(self) -> None:
        irc = self.start_irc("tcp:0")
        endpoint = self.ssl_endpoint()
        self.start(
            WebFrontend(self.node, endpoint, self.data_dir, reactor, irc=irc.take_over)
        )

        response = await self.quit_over_tls("web", use_websocket=True)

        assert response == b"\x81\x0bERROR :Quit"


class MetricsTests(FrontendTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.start(MetricsFrontend(self.node, "tcp:0", self.data_dir, reactor))

    def exchange(self, request: bytes) -> bytes:
        """Send raw bytes, and return the response. This blocks."""
        with self.connect("metrics") as client:
            client.sendall(request)
            return read_until_closed(client)

    async def test_connection_is_closed_after_one_response(self) -> None:
        request = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n"

        response = await deferToThread(self.exchange, request * 2)

        assert response.startswith(b"HTTP/1.1 200 OK\r\n")
        assert response.endswith(b"\r\n\r\nok\n")
        assert response.count(b"HTTP/1.1") == 1

    async def test_oversized_headers_are_rejected_without_logging_an_error(
        self,
    ) -> None:
        for headers in (
            b"X-Padding: " + b"x" * MAX_HTTP_REQUEST_BYTES + b"\r\n",
            b"X-Padding: %b\r\n" % (b"x" * 1000) * 17,
            b"Content-Length: " + b"9" * 5000 + b"\r\n",
        ):
            request = b"GET /livez HTTP/1.1\r\n" + headers + b"\r\n"
            assert b"200" not in await deferToThread(self.exchange, request)

    async def test_new_connection_evicts_the_oldest_when_the_limit_is_reached(
        self,
    ) -> None:
        def probe_while_full() -> None:
            with ExitStack() as stack:
                idle = [
                    stack.enter_context(self.connect("metrics"))
                    for _ in range(METRICS_LIMITS.anonymous)
                ]
                assert self.exchange(b"GET /livez HTTP/1.0\r\n\r\n").endswith(b"ok\n")
                assert read_until_closed(idle[0]) == b""

        await deferToThread(probe_while_full)
