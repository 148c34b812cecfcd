"""Tests for the demo's web server."""

import json
from collections.abc import AsyncIterator
from io import BytesIO
from urllib.parse import urlsplit

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.web.client import Agent, FileBodyProducer, readBody
from twisted.web.http_headers import Headers

from gossipchat.demo.web import DemoWebServer
from tests.unit.frontends.web import clients

# readBody() warns because Agent hides the transport behind a proxy.
pytestmark = pytest.mark.filterwarnings("ignore:Using readBody")

KILL_ALICE = {"key": "k", "node": "alice"}


@pytest_twisted.async_yield_fixture()
async def server() -> AsyncIterator[DemoWebServer]:
    server = DemoWebServer(reactor)
    server.state = {"hint": "Press h to heal the partition."}
    yield server
    await server.stop()


async def fetch(
    server: DemoWebServer, path: str, *, token: str, body: object = None
) -> tuple[int, bytes]:
    """Send a GET, or a POST if there is a body. Return the status and the content."""
    url = server.url.partition("#")[0] + path
    method = b"GET"
    producer = None
    if body is not None:
        method = b"POST"
        producer = FileBodyProducer(BytesIO(json.dumps(body).encode()))
    headers = Headers({"X-Demo-Token": [token]})
    response = await Agent(reactor).request(method, url.encode(), headers, producer)
    return response.code, await readBody(response)


async def test_browser_with_token_can_read_state_and_press_keys(
    server: DemoWebServer,
) -> None:
    _, html = await fetch(server, "", token="")
    assert b"<title>gossipchat demo</title>" in html

    _, state = await fetch(server, "state", token=server.token)
    assert json.loads(state) == server.state

    status, _ = await fetch(server, "press", token=server.token, body=KILL_ALICE)
    assert status == 204
    assert list(server.presses) == [("k", "alice")]


@pytest.mark.parametrize(("path", "body"), [("state", None), ("press", KILL_ALICE)])
async def test_request_with_wrong_token_is_forbidden(
    server: DemoWebServer, path: str, body: object
) -> None:
    status, _ = await fetch(server, path, token="wrong", body=body)

    assert status == 403
    assert not server.presses


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(7, id="number"),
        pytest.param({}, id="empty-object"),
        pytest.param({"key": "k"}, id="missing-node"),
        pytest.param(["k", "alice"], id="array"),
    ],
)
async def test_malformed_key_press_is_rejected(
    server: DemoWebServer, body: object
) -> None:
    status, _ = await fetch(server, "press", token=server.token, body=body)

    assert status == 400
    assert not server.presses


async def test_request_with_a_foreign_host_header_is_forbidden(
    server: DemoWebServer,
) -> None:
    """This is the defense against DNS rebinding."""
    port = urlsplit(server.url).port
    assert port is not None

    response, _ = await clients.fetch(port, host="rebound.example")

    assert response.status == 403
