"""Tests for uploading and serving files over HTTP."""

import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from random import Random
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from gossipchat.server.web.attachments import MAX_TRANSFERS_PER_PERSON
from tests.unit.server.web.builders import WebServer
from tests.unit.server.web.clients import WebSocketClient

CONTENT = Random(1).randbytes(1_200_000)


class Tab:
    """A signed-in browser. Its methods block, so use it in a thread."""

    def __init__(self, web: WebServer) -> None:
        self.port = web.port
        self.api = WebSocketClient(web.port, token=web.token)
        self.api.receive()

    def start_upload(self, size: int, name: str = "a.bin") -> str:
        response = self.api.request("upload", room="lobby", name=name, size=size)
        return str(response["ok"]["upload"])

    def share(self, content: bytes, name: str = "a.bin") -> Any:
        upload = self.start_upload(len(content), name)
        assert self.http(f"uploads/{upload}", "PUT", content)[0].status == 204
        sent = self.api.request("send_file", upload=upload)["ok"]
        return self.api.request("file", target=sent["id"])["ok"]

    def http(
        self, path: str, method: str = "GET", body: bytes | None = None, **headers: str
    ) -> tuple[HTTPResponse, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=20)) as connection:
            connection.request(method, f"/{path}", body, headers)
            response = connection.getresponse()
            return response, response.read()

    def send_head(self, request: str, *headers: str) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=20)
        lines = [f"{request} HTTP/1.1", "Host: localhost", *headers, "", ""]
        connection.sendall("\r\n".join(lines).encode())
        return connection

    def status_without_body(self, request: str, *headers: str) -> int:
        with self.send_head(request, *headers) as connection:
            return int(connection.recv(4096).split()[1])


@pytest_twisted.async_yield_fixture
async def tab(tmp_path: Path) -> AsyncIterator[Tab]:
    web = WebServer(tmp_path)
    web.token = await web.create_token(web.node.people.owner)
    web.frontend.startService()
    tab = await deferToThread(Tab, web)
    yield tab
    tab.api.close()
    await web.frontend.stopService()


@pytest.mark.promise("files")
async def test_invalid_upload_is_refused_before_its_body_is_read(tab: Tab) -> None:
    def check() -> None:
        too_large = tab.api.request("upload", room="lobby", name="a", size=5 << 30)
        assert "too large" in too_large["error"]["text"]
        put = f"PUT /uploads/{tab.start_upload(10)}"
        assert tab.status_without_body("PUT /uploads/x", "Content-Length: 10") == 404
        assert tab.status_without_body("PUT /", "Content-Length: 10") == 405
        assert tab.status_without_body(put, "Content-Length: 9999999999") == 400
        assert tab.status_without_body(put, "Transfer-Encoding: chunked") == 400

    await deferToThread(check)


async def test_upload_url_works_only_once_and_an_interrupted_upload_cannot_be_shared(
    tab: Tab,
) -> None:
    def check() -> None:
        upload = tab.start_upload(0)
        assert tab.http(f"uploads/{upload}", "PUT", b"")[0].status == 204
        assert tab.http(f"uploads/{upload}", "PUT", b"")[0].status == 409

        upload = tab.start_upload(10)
        with tab.send_head(f"PUT /uploads/{upload}", "Content-Length: 10") as partial:
            partial.sendall(b"12345")
            partial.shutdown(socket.SHUT_WR)
            assert partial.recv(4096) == b""
        error = tab.api.request("send_file", upload=upload)["error"]
        assert "interrupted" in error["text"]
        assert tab.api.request("files") == {"id": 1, "end": True}

    await deferToThread(check)


async def test_file_is_served_whole_or_in_ranges_as_a_sandboxed_download(
    tab: Tab,
) -> None:
    def check() -> None:
        url = tab.share(CONTENT, name='a"; é.png')["attachment"]["url"]
        response, body = tab.http(url)
        assert body == CONTENT
        assert response.headers["content-type"] == "application/octet-stream"
        assert response.headers["x-content-type-options"] == "nosniff"
        assert response.headers["content-security-policy"].startswith("sandbox;")
        assert response.headers["content-disposition"] == (
            "attachment; filename*=UTF-8''a%22%3B%20%C3%A9.png"
        )
        assert tab.http(url, "HEAD")[0].headers["content-length"] == "1200000"

        for wanted, status, expected in [
            ("65530-600000", 206, CONTENT[65530:600001]),
            ("1199990-", 206, CONTENT[-10:]),
            ("-5", 206, CONTENT[-5:]),
            ("1199999-9999999", 206, CONTENT[-1:]),
            ("0-1,5-6", 200, CONTENT),
        ]:
            response, body = tab.http(url, Range=f"bytes={wanted}")
            assert (response.status, body == expected) == (status, True), wanted
        response, _ = tab.http(url, Range="bytes=1200000-")
        assert response.status == 416
        assert response.headers["content-range"] == "bytes */1200000"

    await deferToThread(check)


@pytest.mark.parametrize("ending", ["deletion", "sign-out"])
async def test_file_link_is_unforgeable_and_expires_with_its_message_or_session(
    tab: Tab, ending: str
) -> None:
    def check() -> None:
        message = tab.share(b"secret")
        url = message["attachment"]["url"]
        for position in (7, 40, 110):
            other = "B" if url[position] == "A" else "A"
            assert (
                tab.http(url[:position] + other + url[position + 1 :])[0].status == 404
            )
        assert tab.http("files/A/x")[0].status == 404
        assert tab.http(url)[1] == b"secret"

        if ending == "deletion":
            tab.api.request("redact", target=message["id"])
        else:
            session = tab.api.request("sessions")["item"]["id"]
            tab.api.receive()
            tab.api.request("revoke_session", session=session)
        assert tab.http(url)[0].status == 404

    await deferToThread(check)


@pytest.mark.full
async def test_stalled_downloads_count_toward_the_limit_on_concurrent_transfers(
    tab: Tab,
) -> None:
    """
    Without backpressure, the node would buffer each file in memory and end the
    transfer, so the limit would never be reached.
    """

    def check() -> None:
        url = tab.share(CONTENT * 12)["attachment"]["url"]
        with ExitStack() as stalled:
            for _ in range(MAX_TRANSFERS_PER_PERSON):
                connection = stalled.enter_context(tab.send_head(f"GET /{url}"))
                assert connection.recv(12) == b"HTTP/1.1 200"
            assert tab.http(url, "HEAD")[0].status == 429

    await deferToThread(check)
