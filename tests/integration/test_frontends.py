"""Tests for the IRC and metrics frontends on real sockets, with a fake node."""

import contextlib
import socket
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SkipTest, TestCase

from gossipchat.base.system.sockets import raise_descriptor_limit
from gossipchat.cluster.member.net.addresses import source_address_for
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.http import MAX_HEAD_BYTES
from gossipchat.server.irc.server import IrcFrontend
from gossipchat.server.metrics import METRICS_LIMITS, MetricsFrontend
from gossipchat.server.tls import generate_self_signed_pem
from gossipchat.server.web.server import WEB_LIMITS, WebFrontend
from testbed.greetings import FFDHE8192, client_hello
from testbed.tls import unverified_context
from tests.fakes import FakeNode
from tests.integration.support import read_until_closed
from tests.reactors import reactor
from tests.unit.server.web.clients import WebSocketClient, fetch

WEBSOCKET_REQUEST = (
    b"GET /socket HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
    b"Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)

# Twisted's own parser of ``ssl:`` endpoints uses types that pyOpenSSL has deprecated.
uses_twisted_ssl_endpoint = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL")


class FrontendTestCase(TestCase):
    """A fake node with a data directory, and helpers to connect to its frontends."""

    def setUp(self) -> None:
        # A standalone node does this at startup. The floods need more than the 256
        # descriptors that macOS starts a process with.
        raise_descriptor_limit()
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.data_dir = Path(directory.name)
        self.node = FakeNode()
        self.addresses = FrontendAddresses(self.node.member.files)

    def start(self, service: Any) -> None:
        """Start a frontend, and stop it at the end of the test."""
        service.startService()
        self.addCleanup(service.stopService)

    def port_of(self, frontend: str) -> int:
        location = self.node.member.frontends[frontend]
        port = urlsplit(location if "//" in location else f"//{location}").port
        assert port is not None
        return port

    def connect(self, frontend: str, host: str = "127.0.0.1") -> socket.socket:
        """Open a blocking connection to a running frontend."""
        return socket.create_connection((host, self.port_of(frontend)), timeout=20)

    def external_address(self) -> str:
        """
        Return a non-loopback address of this host, so that connections look remote.
        """
        address = source_address_for("192.0.2.1")
        if address is None:
            raise SkipTest("this host has only loopback addresses")
        return address


class IrcOverTlsTests(FrontendTestCase):
    def start_irc(self, endpoint: str) -> IrcFrontend:
        frontend = IrcFrontend(self.node, endpoint, reactor, self.addresses)
        self.start(frontend)
        return frontend

    def ssl_endpoint(self) -> str:
        pem_path = self.data_dir / "endpoint.pem"
        pem_path.write_bytes(generate_self_signed_pem())
        return f"ssl:0:privateKey={pem_path}"

    def quit_over_tls(self) -> Deferred[bytes]:
        """Send QUIT over TLS, and return the server's response to it."""
        context = unverified_context()

        def run() -> bytes:
            with context.wrap_socket(self.connect("irc")) as client:
                client.sendall(b"QUIT\r\n")
                return read_until_closed(client)

        return deferToThread(run)

    @uses_twisted_ssl_endpoint
    async def test_refused_handshakes_are_all_counted_but_logged_once(self) -> None:
        self.start_irc("tcp:0")
        self.start(WebFrontend(self.node, self.ssl_endpoint(), reactor, self.addresses))

        def greet(frontend: str) -> None:
            with self.connect(frontend) as client, contextlib.suppress(ConnectionError):
                client.sendall(client_hello(group=FFDHE8192))
                read_until_closed(client)

        with capturedLogs() as events:
            for frontend in ("irc", "irc", "web", "web"):
                await deferToThread(greet, frontend)

        assert self.node.member.driver.counts["dropped.tls_handshake"] == 4
        irc, web = [line for line in map(formatEvent, events) if "FFDHE-3072" in line]
        assert "the IRC gateway refused a TLS handshake from 127.0.0.1" in irc
        assert "web UI" in web

    async def test_tcp_endpoint_serves_irc_inside_tls(self) -> None:
        self.start_irc("tcp:0")

        assert await self.quit_over_tls() == b"ERROR :Quit\r\n"

    @uses_twisted_ssl_endpoint
    async def test_ssl_endpoint_serves_irc(self) -> None:
        self.start_irc(self.ssl_endpoint())

        assert await self.quit_over_tls() == b"ERROR :Quit\r\n"

    @uses_twisted_ssl_endpoint
    async def test_remote_client_on_ssl_endpoint_can_sign_in(self) -> None:
        address = self.external_address()
        self.start_irc(f"{self.ssl_endpoint()}:interface={address}")
        password = await self.node.accounts.create_irc_password(self.node.owner.id, "")
        lines = f"PASS {password}\r\nNICK a\r\nUSER a 0 * :a\r\nQUIT\r\n"

        def sign_in() -> bytes:
            with unverified_context().wrap_socket(
                self.connect("irc", address)
            ) as client:
                client.sendall(lines.encode())
                return read_until_closed(client)

        assert b" 001 " in await deferToThread(sign_in)

    @uses_twisted_ssl_endpoint
    async def test_web_ui_on_ssl_endpoint_accepts_its_own_https_origin(self) -> None:
        self.start(WebFrontend(self.node, self.ssl_endpoint(), reactor, self.addresses))
        request = WEBSOCKET_REQUEST.replace(
            b"Upgrade: ", b"Origin: https://localhost\r\nUpgrade: "
        )

        def upgrade() -> bytes:
            with unverified_context().wrap_socket(self.connect("web")) as client:
                client.sendall(request)
                return client.recv(4096)

        assert (await deferToThread(upgrade)).startswith(b"HTTP/1.1 101")

    @pytest.mark.promise("clients")
    async def test_irc_port_ignores_commands_in_an_http_or_https_post(self) -> None:
        """A path of 600 bytes makes the request line too long to be parsed as IRC."""
        self.start_irc("tcp:0")
        port = self.port_of("irc")
        body = "NICK a\r\nUSER a 0 * :a\r\nJOIN #a\r\nPRIVMSG #a :forged\r\nQUIT\r\n"

        def post(connection: HTTPConnection, path: str) -> bytes:
            with closing(connection):
                connection.request("POST", path, body)
                assert connection.sock is not None
                return read_until_closed(connection.sock)

        for path in ("/", "/" + "a" * 600):
            for connection in (
                HTTPConnection("127.0.0.1", port, timeout=20),
                HTTPSConnection(
                    "127.0.0.1", port, timeout=20, context=unverified_context()
                ),
            ):
                assert b" 001 " not in await deferToThread(post, connection, path)
        assert not self.node.stored_messages


class WebStrangerTests(FrontendTestCase):
    """Tests of anonymous web clients, which connect through a non-loopback address."""

    def setUp(self) -> None:
        super().setUp()
        self.address = self.external_address()
        endpoint = f"tcp:0:interface={self.address}"
        self.start(WebFrontend(self.node, endpoint, reactor, self.addresses))

    def open_socket(self) -> WebSocketClient:
        """Open a WebSocket without signing in. This blocks."""
        client = WebSocketClient(self.port_of("web"), address=self.address, tls=True)
        self.addCleanup(client.close)
        return client

    async def create_token(self) -> str:
        owner = self.node.people.owner
        return await self.node.accounts.create_browser_token(owner, "test")

    def sign_in(self, token: str) -> tuple[WebSocketClient, Any]:
        client = self.open_socket()
        return client, client.sign_in(token=token)

    def exchange(self, request: bytes) -> bytes:
        connection = self.connect("web", self.address)
        with unverified_context().wrap_socket(connection) as client:
            client.sendall(request)
            return read_until_closed(client)

    @pytest.mark.full
    @pytest.mark.promise("clients")
    async def test_anonymous_connections_neither_displace_nor_lock_out_a_signed_in_user(
        self,
    ) -> None:
        """The strangers share the user's address, hold sockets and guess tokens."""
        token = await self.create_token()

        def run() -> None:
            early_tab, _ = self.sign_in(token)
            for _ in range(WEB_LIMITS.anonymous + 10):
                self.open_socket()
            for number in range(30):
                assert "refused" in self.sign_in(f"guess{number}")[1]

            assert self.sign_in(token)[1]["name"] == "alice"
            assert "ok" in early_tab.request("version")

        await deferToThread(run)

    async def test_oversized_websocket_message_before_sign_in_closes_the_connection(
        self,
    ) -> None:
        token = await self.create_token()

        def run() -> None:
            client = self.open_socket()
            # Trial gives a module-level name `suppress` a meaning of its own.
            with contextlib.suppress(OSError):
                assert client.sign_in(token=token, link="x" * 10_000) is None

        await deferToThread(run)

    async def test_pipelined_requests_get_a_single_response(self) -> None:
        request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"

        response = await deferToThread(self.exchange, request * 100)

        assert response.count(b"HTTP/1.1 200 OK") == 1

    async def test_invalid_request_is_rejected_without_logging_an_error(self) -> None:
        """Trial fails a test that logs an error."""
        upgrade = b"Upgrade: websocket\r\nOrigin: https://a\r\n"
        for headers in (
            b"Host: a\r\nContent-Length: " + b"9" * 5000 + b"\r\n",
            b"Host: a\r\n" + upgrade,
            b"Host: \xff\r\n" + upgrade,
        ):
            request = b"GET /socket HTTP/1.1\r\n" + headers + b"\r\n"
            assert b" 101 " not in await deferToThread(self.exchange, request)


class MetricsTests(FrontendTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.start(MetricsFrontend(self.node.member, "tcp:0", reactor, self.addresses))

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

    @pytest.mark.promise("clients")
    async def test_request_that_uses_dns_rebinding_is_forbidden(self) -> None:
        response, _ = await fetch(
            self.port_of("metrics"), "/livez", host="evil.example"
        )

        assert response.status == 403

    async def test_oversized_headers_are_rejected_without_logging_an_error(
        self,
    ) -> None:
        for headers in (
            b"X-Padding: " + b"x" * MAX_HEAD_BYTES + b"\r\n",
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
