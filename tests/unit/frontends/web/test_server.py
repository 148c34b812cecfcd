"""Tests for the web UI's server: access control, static files and the WebSocket."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.protocol import Protocol
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs, formatEvent

from gossipchat.api.requests import OWNER_WEB_REQUESTS, WEB_REQUESTS
from gossipchat.errors import RefusedError
from gossipchat.frontends.web.server import WEB_LIMITS, IrcHandoff, WebFrontend
from gossipchat.frontends.web.site import INVALID_ORIGIN
from gossipchat.frontends.web.websocket import (
    INVALID_LINK,
    SIGN_IN_REQUIRED,
    TOO_MANY_TABS,
)
from gossipchat.net.addresses import source_address_for
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient
from tests.unit.frontends.web.clients import WebSocketClient, fetch, with_websocket

TOKEN_PROMPT = {"key": "wanted", "text": SIGN_IN_REQUIRED}


class WebServer:
    """A fake node with a web frontend that serves a minimal set of files."""

    def __init__(self, data_dir: Path) -> None:
        self.node = FakeNode()
        self.data_dir = data_dir
        self._static_dir = data_dir / "static"
        self._static_dir.mkdir()
        (self._static_dir / "index.html").write_text("<!doctype html><title>Hi</title>")
        (self._static_dir / "notes.txt").write_text("not part of the web UI")
        self.frontend = self.make_frontend("tcp:0")

    def make_frontend(
        self, endpoint: str | None, irc: IrcHandoff | None = None
    ) -> WebFrontend:
        """Create an additional frontend for the node, without starting it."""
        return WebFrontend(
            node=self.node,
            endpoint=endpoint,
            data_dir=self.data_dir,
            reactor=reactor,
            wall_ms=lambda: self.node.wall_ms,
            static=self._static_dir,
            irc=irc,
        )

    @property
    def port(self) -> int:
        """The port of the frontend that was started most recently."""
        return int(self.node.frontends["web"].strip("/").rpartition(":")[2])

    async def follow_messages(self) -> WebSocketClient:
        """Connect a client, and wait until it is subscribed to new messages."""
        client = await deferToThread(WebSocketClient, self.port)
        await deferToThread(client.receive)
        await deferToThread(client.send, '{"v":1,"id":1,"do":"tail","follow":true}')
        while self.node.watchers == 0:
            await deferLater(reactor, 0.01)
        return client


@pytest_twisted.async_yield_fixture
async def web(tmp_path: Path) -> AsyncIterator[WebServer]:
    """A web frontend that listens on a free port."""
    server = WebServer(tmp_path)
    server.frontend.startService()
    yield server
    await server.frontend.stopService()


# --- Access control -------------------------------------------------------------------


@pytest.mark.parametrize("host", ["rebound.example", "localhost.evil.example", ""])
async def test_non_local_host_header_is_rejected_on_every_path(
    web: WebServer, host: str
) -> None:
    """This is the defense against DNS rebinding."""
    for path in ("/", "/socket", "/missing"):
        response, _ = await fetch(web.port, path, host=host)
        assert response.status == 403


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1:1234", "[::1]", "[::1]:80"])
async def test_local_host_header_is_accepted_with_any_port(
    web: WebServer, host: str
) -> None:
    """The browser sees a different port if it connects through an SSH tunnel."""
    response, _ = await fetch(web.port, host=host)

    assert response.status == 200


async def test_websocket_requires_an_origin_that_matches_the_host(
    web: WebServer,
) -> None:
    """A different port, a different scheme and a missing Origin are all rejected."""
    port = web.port
    for origin in ("http://localhost:1", f"https://127.0.0.1:{port}", "null", ""):
        rejection = await with_websocket(
            port, lambda client: client.rejection, origin=origin
        )
        assert rejection == f"403 {INVALID_ORIGIN}"

    greeting = await with_websocket(
        port, WebSocketClient.receive, host="localhost:9999"
    )
    assert greeting["nick"] == "alice"


SIGN_IN_AS_NOBODY = """
import encodings.idna, json, os, sys
from tests.unit.frontends.web.clients import WebSocketClient

os.setuid(65534)
for token in ("wrong", sys.argv[2]):
    client = WebSocketClient(int(sys.argv[1]))
    prompt = client.receive()
    client.send(json.dumps({"v": 1, "id": 1, "do": "status"}))
    client.send(json.dumps({"key": token}))
    print(json.dumps([prompt, client.receive()]))
"""


@pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root")
async def test_other_os_user_must_send_the_token(web: WebServer) -> None:
    """A request that is sent before the token gets no response."""
    command = [
        sys.executable,
        "-c",
        SIGN_IN_AS_NOBODY,
        str(web.port),
        web.node.web_token,
    ]

    output = await deferToThread(subprocess.check_output, command)

    with_wrong_token, with_right_token = map(json.loads, output.splitlines())
    assert with_wrong_token[0] == with_right_token[0] == TOKEN_PROMPT
    assert with_wrong_token[1]["error"]["text"] == INVALID_LINK
    assert with_right_token[1]["name"] == "alice"


async def test_remote_client_may_use_any_host_name_but_must_send_the_token(
    web: WebServer,
) -> None:
    address = source_address_for("192.0.2.1")
    if address is None:
        pytest.skip("this host has only loopback addresses")
    frontend = web.make_frontend("tcp:0:interface=0.0.0.0")
    frontend.startService()
    assert web.node.frontends["web"] == f"http://127.0.0.1:{web.port}/"

    first_message = await with_websocket(
        web.port, WebSocketClient.receive, address=address, host="somewhere.example"
    )

    assert first_message == TOKEN_PROMPT
    await frontend.stopService()


async def test_sign_in_link_has_the_token_in_its_fragment(web: WebServer) -> None:
    """Browsers do not include the fragment in HTTP requests."""
    (response,) = InMemoryClient(web.node).request(1, "link")

    assert response["ok"]["url"] == f"http://127.0.0.1:{web.port}/#{web.node.web_token}"


async def test_paths_and_tokens_are_never_logged(web: WebServer) -> None:
    port = web.port
    with capturedLogs() as events:
        await fetch(port, "/top-secret")
        await fetch(port, "/socket?top-secret", upgrade="websocket")
        await with_websocket(port, lambda client: client.send('{"key": "top-secret"}'))
        await with_websocket(
            port, lambda client: client.socket.sendall(b"\xfftop-secret")
        )

    logged = [repr(event) + formatEvent(event) for event in events]
    assert not [entry for entry in logged if "top-secret" in entry]


# --- Static files ---------------------------------------------------------------------


async def test_only_get_and_head_are_allowed(web: WebServer) -> None:
    for method in ("POST", "PUT", "DELETE", "OPTIONS"):
        response, _ = await fetch(web.port, method=method)
        assert response.status == 405
        assert response.headers["allow"] == "GET, HEAD"

    response, body = await fetch(web.port, method="HEAD")
    assert response.status == 200
    assert body == ""
    assert int(response.headers["content-length"]) > 10


async def test_every_response_has_the_security_headers(web: WebServer) -> None:
    for path, host in (("/", "localhost"), ("/missing", "localhost"), ("/", "evil")):
        response, _ = await fetch(web.port, path, host=host)

        headers = response.headers
        policy = headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'")
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["referrer-policy"] == "no-referrer"
        assert headers["cross-origin-resource-policy"] == "same-origin"
        assert headers["cross-origin-opener-policy"] == "same-origin"
        assert "set-cookie" not in headers
        assert "access-control-allow-origin" not in headers


async def test_file_is_sent_again_only_if_the_etag_differs(web: WebServer) -> None:
    response, _ = await fetch(web.port)
    assert response.headers["content-type"] == "text/html; charset=utf-8"
    assert response.headers["cache-control"] == "no-cache"

    unchanged, body = await fetch(web.port, if_none_match=response.headers["etag"])
    assert unchanged.status == 304
    assert body == ""

    changed, _ = await fetch(web.port, if_none_match='"old"')
    assert changed.status == 200


async def test_files_outside_the_web_ui_are_not_served(web: WebServer) -> None:
    for path in ("/../site.py", "/%2e%2e/site.py", "//etc/passwd", "/notes.txt", "*"):
        response, _ = await fetch(web.port, path)
        assert response.status in (400, 404)


async def test_file_is_compressed_only_if_the_client_accepts_gzip(
    web: WebServer,
) -> None:
    plain, body = await fetch(web.port)
    assert plain.getheader("content-encoding") is None
    assert body.startswith("<!doctype")

    compressed, _ = await fetch(web.port, accept_encoding="deflate, gzip;q=1.0")
    assert compressed.getheader("content-encoding") == "gzip"


# --- The WebSocket --------------------------------------------------------------------


async def test_websocket_carries_concurrent_api_requests(web: WebServer) -> None:
    """Each message is one request, even if it contains a line break."""

    def follow_and_send(client: WebSocketClient) -> list[Any]:
        client.send('{"v": 1, "id": 1, "do": "tail",\n "follow": true}')
        greeting = client.receive()
        messages = [client.request("say", 2, room="a", text="hé"), client.receive()]
        return [greeting, *sorted(messages, key=lambda message: message["id"])]

    greeting, event, response = await with_websocket(web.port, follow_and_send)

    assert greeting["name"] == "alice"
    assert greeting["v"] == 1
    assert event["item"]["text"] == "hé"
    assert event["item"]["id"] == response["ok"]["id"]


@pytest.mark.parametrize("name", ["keys", "leave", "tags", "event", "query", "link"])
async def test_administrative_request_is_refused_over_the_websocket(
    web: WebServer, name: str
) -> None:
    assert name not in WEB_REQUESTS | OWNER_WEB_REQUESTS

    def send_request(client: WebSocketClient) -> Any:
        client.receive()
        return client.request(name)

    response = await with_websocket(web.port, send_request)

    assert response["error"]["kind"] == "refused"
    assert not web.node.has_left


async def test_connection_is_aborted_partway_through_a_terabyte_frame(
    web: WebServer,
) -> None:
    def send_huge_frame(client: WebSocketClient) -> None:
        client.receive()
        client.socket.sendall(b"\x81\xff" + (1 << 40).to_bytes(8) + b"mask")
        for _ in range(1000):
            client.socket.sendall(bytes(65536))

    with pytest.raises(ConnectionError):
        await with_websocket(web.port, send_huge_frame)


async def test_invalid_frame_closes_only_its_own_connection(web: WebServer) -> None:
    def send_garbage(client: WebSocketClient) -> Any:
        client.receive()
        client.socket.sendall(b"\xff" * 100)
        return client.receive()

    assert await with_websocket(web.port, send_garbage) is None

    greeting = await with_websocket(web.port, WebSocketClient.receive)
    assert greeting["v"] == 1


async def test_no_event_is_sent_after_a_close_frame(web: WebServer) -> None:
    """A message arrives between the Close frame and the end of the TCP connection."""
    client = await web.follow_messages()
    (connection,) = web.frontend.factory.connections

    close_frame = b"\x88\x80mask"
    connection.dataReceived(close_frame)
    web.node.receive_message("lobby", "bob", "too late")

    assert await deferToThread(client.receive) is None
    client.close()


async def test_slow_client_uses_little_buffer_space_and_misses_no_messages(
    web: WebServer,
) -> None:
    count = 3000
    client = await web.follow_messages()
    (connection,) = web.frontend.factory.connections
    transport = connection.transport

    peak_buffered = 0
    for number in range(count):
        web.node.receive_message("lobby", "bob", f"{number} {'x' * 4000}")
        if number % 50 == 0:
            await deferLater(reactor, 0)
            # Twisted has no public API for the size of a transport's write buffer.
            chunks = [transport.dataBuffer, *transport._tempDataBuffer]
            peak_buffered = max(peak_buffered, sum(map(len, chunks)))
    assert 0 < peak_buffered < 400_000

    def read_numbers() -> list[int]:
        return [int(client.receive()["item"]["text"].split()[0]) for _ in range(count)]

    assert await deferToThread(read_numbers) == list(range(count))
    client.close()


async def test_tab_beyond_the_limit_is_told_to_close_another(web: WebServer) -> None:
    def exceed_limit() -> list[Any]:
        count = WEB_LIMITS.authenticated + 1
        clients = [WebSocketClient(web.port) for _ in range(count)]
        first_messages = [client.receive() for client in clients]
        for client in clients:
            client.close()
        return first_messages

    *greetings, refusal = await deferToThread(exceed_limit)

    assert all(greeting["name"] == "alice" for greeting in greetings)
    assert refusal["error"]["text"] == TOO_MANY_TABS


async def test_request_for_irc_path_is_handed_off_with_the_bytes_already_read(
    web: WebServer,
) -> None:
    handed_off: list[bytes] = []

    def take_over(transport: Any, received: bytes) -> Protocol:
        handed_off.append(received)
        transport.write(b"taken")
        transport.loseConnection()
        return Protocol()

    def request_irc() -> bytes:
        with socket.create_connection(("127.0.0.1", web.port), timeout=20) as client:
            client.sendall(b"GET /irc HTTP/1.1\r\n")
            return client.recv(9)

    frontend = web.make_frontend("tcp:0", irc=take_over)
    frontend.startService()

    assert await deferToThread(request_irc) == b"taken"
    assert handed_off == [b"GET /irc HTTP/1.1\r\n"]
    await frontend.stopService()


# --- Startup --------------------------------------------------------------------------


async def test_startup_fails_if_the_configured_port_is_in_use(web: WebServer) -> None:
    endpoint = f"tcp:{web.port}"

    with pytest.raises(RefusedError, match=f"--web {endpoint}: Address already in"):
        web.make_frontend(endpoint).startService()


async def test_fallback_port_is_remembered_when_the_default_port_is_in_use(
    web: WebServer,
) -> None:
    urls = []
    with socket.create_server(("127.0.0.1", 0)) as blocker:
        busy_port = blocker.getsockname()[1]
        (web.data_dir / "web-port.json").write_text(str(busy_port))
        for _ in range(2):
            frontend = web.make_frontend(endpoint=None)
            frontend.startService()
            urls.append(web.node.frontends["web"])
            await frontend.stopService()

    assert urls[0] == urls[1] != f"http://127.0.0.1:{busy_port}/"


@pytest.mark.parametrize("endpoint", ["8080", "tcp:x", "udp:1", "tcp:1:interface=no"])
async def test_invalid_endpoint_raises_an_error_that_names_the_option(
    web: WebServer, endpoint: str
) -> None:
    with pytest.raises(RefusedError, match=f"--web {endpoint}: "):
        web.make_frontend(endpoint).startService()


def test_importing_the_service_does_not_import_twisted_web() -> None:
    """Importing twisted.web takes 6 MB, and most nodes never serve the web UI."""
    script = (
        "import sys, gossipchat.frontends.web.server\n"
        "print('twisted.web' in sys.modules)"
    )

    assert subprocess.check_output([sys.executable, "-c", script]) == b"False\n"
