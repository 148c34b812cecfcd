"""The page's server: who is answered, and what can be asked. Rules: ``web.site``."""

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
from twisted.internet.task import Clock, deferLater
from twisted.internet.threads import deferToThread
from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from zope.interface import implementer

from gossipchat.api.requests import OWNER_WEB_REQUESTS, WEB_REQUESTS
from gossipchat.errors import RefusedError
from gossipchat.frontends.web.server import WebFrontend
from gossipchat.frontends.web.site import (
    KEY_WANTED,
    MAX_SOCKETS,
    MAX_WRONG_KEYS,
    OTHER_SITE,
    TOO_MANY_KEYS,
    WRONG_KEY,
    WRONG_KEYS_WITHIN,
    KeyCheck,
)
from gossipchat.net.addresses import source_address_for
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient
from tests.unit.frontends.web.pages import WebSocketClient, answer, with_websocket


class Shown:
    """A node in memory that shows its page."""

    def __init__(self, folder: Path) -> None:
        self.node = FakeNode()
        self.folder = folder
        self.files = folder / "files"
        self.files.mkdir()
        (self.files / "index.html").write_text("<!doctype html><title>Hi</title>")
        (self.files / "notes.txt").write_text("is no part of the page")
        self.face = self.another("tcp:0")

    def another(self, endpoint: str | None) -> WebFrontend:
        """One more page of the same node."""
        wall_ms = lambda: self.node.wall_ms  # noqa: E731
        where = self.node, endpoint, self.folder, reactor, wall_ms, self.files
        return WebFrontend(*where)

    @property
    def port(self) -> int:
        return int(self.node.frontends["web"].strip("/").rpartition(":")[2])


@pytest_twisted.async_yield_fixture
async def shown(tmp_path: Path) -> AsyncIterator[Shown]:
    """From start to end of a test."""
    made = Shown(tmp_path)
    made.face.startService()
    yield made
    await made.face.stopService()


async def test_the_page_speaks_the_lines_of_the_socket(shown: Shown) -> None:
    """One message is one line: a greeting, then what is asked, several at once."""

    def talk(page: WebSocketClient) -> list[Any]:
        page.send('{"v": 1, "id": 1, "do": "tail",\n "follow": true}')
        hello = page.line()
        first = page.ask("say", 2, room="a", text="hé")
        return [hello, *sorted([first, page.line()], key=lambda line: line["id"])]

    hello, item, said = await with_websocket(shown.port, talk)
    assert (hello["name"], hello["v"]) == ("alice", 1)
    assert (item["item"]["text"], item["item"]["id"]) == ("hé", said["ok"]["id"])


async def test_what_only_commands_may_do_is_refused_to_a_page(shown: Shown) -> None:
    """Whatever comes later, too: what a page may ask is a list."""
    for do in ("keys", "leave", "tags", "event", "query", "link"):
        assert do not in WEB_REQUESTS | OWNER_WEB_REQUESTS

        def ask(page: WebSocketClient, do: str = do) -> Any:
            page.line()
            return page.ask(do)

        refused = await with_websocket(shown.port, ask)
        assert refused["error"]["kind"] == "refused"
    assert not shown.node.has_left


@pytest.mark.parametrize("host", ["rebound.example", "localhost.evil.example", ""])
async def test_a_strangers_name_for_this_machine_is_refused(
    shown: Shown, host: str
) -> None:
    """Before anything else: DNS rebinding."""
    for path in ("/", "/socket", "/nothing"):
        response, _ = await answer(shown.port, path, host=host)
        assert response.status == 403


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1:1234", "[::1]", "[::1]:80"])
async def test_this_machines_names_are_answered_on_any_port(
    shown: Shown, host: str
) -> None:
    """ssh -L may lead here."""
    response, _ = await answer(shown.port, host=host)
    assert response.status == 200


async def test_only_the_page_itself_may_connect(shown: Shown) -> None:
    """Not another port of this machine, not another scheme, nobody without Origin."""
    port = shown.port
    for origin in ("http://localhost:1", f"https://127.0.0.1:{port}", "null", ""):
        refusal = await with_websocket(port, lambda page: page.refusal, origin=origin)
        assert refusal == f"403 {OTHER_SITE}"
    tunnel = {"host": "localhost:9999"}
    assert (await with_websocket(port, WebSocketClient.line, **tunnel))[
        "nick"
    ] == "alice"


AS_NOBODY = """
import encodings.idna, json, os, sys
from tests.unit.api.builders import Talker
from tests.unit.frontends.web.pages import PageClient
os.setuid(65534)
port, key = int(sys.argv[1]), sys.argv[2]
for given in ("wrong", key):
    page = PageClient(port)
    first = page.line()
    page.send(json.dumps({"v": 1, "id": 1, "do": "status"}))
    page.send(json.dumps({"key": given}))
    print(json.dumps([first, page.line()]))
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can be somebody else")
async def test_another_user_of_the_machine_needs_the_key(shown: Shown) -> None:
    """Until then nothing is said but how to get one."""

    def run() -> bytes:
        code = [sys.executable, "-c", AS_NOBODY, str(shown.port), shown.node.web_token]
        return subprocess.run(code, capture_output=True, check=True).stdout

    wrong, right = map(json.loads, (await deferToThread(run)).splitlines())
    assert wrong[0] == right[0] == {"key": "wanted", "text": KEY_WANTED}
    assert wrong[1]["error"]["text"] == WRONG_KEY
    assert right[1]["name"] == "alice"


async def test_who_comes_from_another_machine_needs_the_key(shown: Shown) -> None:
    """By any name; and the log warns that all can be read on the way."""
    address = source_address_for("192.0.2.1")
    if address is None:
        pytest.skip("this machine has no address but loopback")
    face = shown.another("tcp:0:interface=0.0.0.0")
    face.startService()
    assert shown.node.frontends["web"] == f"http://127.0.0.1:{shown.port}/"
    given = {"address": address, "host": "somewhere.example"}
    first = await with_websocket(shown.port, WebSocketClient.line, **given)
    assert first == {"key": "wanted", "text": KEY_WANTED}
    await face.stopService()


async def test_what_browsers_ask_for_stands_in_no_log(shown: Shown) -> None:
    """Neither paths nor keys, whatever came of it."""
    logged: list[str] = []

    @implementer(ILogObserver)
    def observe(event: LogEvent) -> None:
        logged.append(repr(event) + (formatEvent(event) or ""))

    globalLogPublisher.addObserver(observe)
    try:
        await answer(shown.port, "/a-secret-path")
        await answer(shown.port, "/socket?a-secret-path", upgrade="websocket")
        await with_websocket(
            shown.port, lambda page: page.send('{"key": "a-secret-path"}')
        )
        port = shown.port
        await with_websocket(
            port, lambda page: page.socket.sendall(b"\xffa-secret-path")
        )
    finally:
        globalLogPublisher.removeObserver(observe)
    assert not [entry for entry in logged if "a-secret-path" in entry]


def test_keys_can_not_be_tried_out() -> None:
    """After some wrong ones not even the right one is looked at, for a minute."""
    clock = Clock()
    keys = KeyCheck("right", clock)
    assert keys.problem("right") is None
    assert keys.problem("\ud800") == WRONG_KEY
    clock.advance(WRONG_KEYS_WITHIN)
    assert {keys.problem("of yesterday") for _ in range(100)} == {WRONG_KEY}
    assert keys.problem("right") is None, "one tab may try the same for ever"
    assert {keys.problem(f"{n}") for n in range(1, MAX_WRONG_KEYS)} == {WRONG_KEY}
    assert keys.problem("right") == TOO_MANY_KEYS
    clock.advance(WRONG_KEYS_WITHIN)
    assert keys.problem("right") is None


async def test_getting_changes_nothing_and_nothing_else_is_answered(
    shown: Shown,
) -> None:
    """No body is kept, however long."""
    for method in ("POST", "PUT", "DELETE", "OPTIONS"):
        response, _ = await answer(shown.port, method=method)
        assert (response.status, response.headers["allow"]) == (405, "GET, HEAD")
    response, body = await answer(shown.port, method="HEAD")
    assert (response.status, body) == (200, "")
    assert int(response.headers["content-length"]) > 10


async def test_every_answer_binds_the_browser(shown: Shown) -> None:
    """No script but ours, nobody's frame, no cookie, no word to other sites."""
    for path, host in (("/", "localhost"), ("/none", "localhost"), ("/", "evil")):
        response, _ = await answer(shown.port, path, host=host)
        headers = response.headers
        policy = headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'")
        assert "frame-ancestors 'none'" in policy and "unsafe" not in policy
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["referrer-policy"] == "no-referrer"
        assert headers["cross-origin-resource-policy"] == "same-origin"
        assert headers["cross-origin-opener-policy"] == "same-origin"
        unwanted = ("set-cookie", "access-control-allow-origin")
        assert not any(name in headers for name in unwanted)


async def test_a_file_is_sent_again_when_it_has_changed(shown: Shown) -> None:
    """So an upgrade is seen at the next look."""
    response, _ = await answer(shown.port)
    assert response.headers["content-type"] == "text/html; charset=utf-8"
    assert response.headers["cache-control"] == "no-cache"
    tag = response.headers["etag"]
    same, body = await answer(shown.port, if_none_match=tag)
    assert (same.status, body) == (304, "")
    other, _ = await answer(shown.port, if_none_match='"old"')
    assert other.status == 200


async def test_a_link_opens_the_page_and_commands_alone_print_it(shown: Shown) -> None:
    """It holds the key, behind what browsers send."""
    (link,) = InMemoryClient(shown.node).request(1, "link")
    assert link["ok"]["url"] == f"http://127.0.0.1:{shown.port}/#{shown.node.web_token}"


async def test_irc_clients_in_browsers_are_handed_over(shown: Shown) -> None:
    """With all that they have said."""
    came: list[bytes] = []

    def take_over(transport: Any, first: bytes) -> None:
        came.append(first)
        transport.protocol = Protocol()
        transport.write(b"taken")
        transport.loseConnection()

    face = WebFrontend(shown.node, "tcp:0", shown.folder, reactor, irc=take_over)
    face.startService()

    def ask() -> bytes:
        with socket.create_connection(("127.0.0.1", shown.port), timeout=20) as client:
            client.sendall(b"GET /irc HTTP/1.1\r\n")
            return client.recv(9)

    assert await deferToThread(ask) == b"taken"
    assert came == [b"GET /irc HTTP/1.1\r\n"]
    await face.stopService()


async def test_nothing_beside_the_page_can_be_had(shown: Shown) -> None:
    """Paths are names of files that were found at the start."""
    for path in ("/../site.py", "/%2e%2e/site.py", "//etc/passwd", "/notes.txt", "*"):
        assert (await answer(shown.port, path))[0].status in (400, 404)


async def test_who_can_unpack_a_file_gets_it_packed(shown: Shown) -> None:
    """Over a tunnel that is quicker."""
    plain, text = await answer(shown.port)
    packed, _ = await answer(shown.port, accept_encoding="deflate, gzip;q=1.0")
    assert (plain.getheader("content-encoding"), text[:9]) == (None, "<!doctype")
    assert packed.getheader("content-encoding") == "gzip"


async def test_a_frame_without_end_is_cut_off(shown: Shown) -> None:
    """It announces a terabyte."""

    def flood(page: WebSocketClient) -> bool:
        page.line()
        page.socket.sendall(b"\x81\xff" + (1 << 40).to_bytes(8) + b"mask")
        try:
            for _ in range(1000):
                page.socket.sendall(bytes(65536))
        except OSError:
            return True
        return False

    assert await with_websocket(shown.port, flood)


async def test_bytes_that_are_no_websocket_end_the_connection(shown: Shown) -> None:
    """And nothing else."""

    def babble(page: WebSocketClient) -> Any:
        page.line()
        page.socket.sendall(b"\xff" * 100)
        return page.line()

    assert await with_websocket(shown.port, babble) is None
    assert (await with_websocket(shown.port, WebSocketClient.line))["v"] == 1


async def test_nothing_is_sent_to_a_tab_that_has_said_goodbye(shown: Shown) -> None:
    """Its connection lasts a moment longer, and something may happen meanwhile."""
    page = await deferToThread(WebSocketClient, shown.port)
    await deferToThread(page.line)
    await deferToThread(page.send, '{"v":1,"id":1,"do":"tail","follow":true}')
    while shown.node.watchers == 0:
        await deferLater(reactor, 0.01)
    (browser,) = shown.face.browsers.open
    browser.dataReceived(b"\x88\x80mask")  # a Close frame
    shown.node.receive_message("lobby", "bob", "too late")
    assert await deferToThread(page.line) is None
    page.close()


async def test_a_tab_that_does_not_read_costs_little(shown: Shown) -> None:
    """Little waits for it in the node; it gets all when it reads again."""
    page = await deferToThread(WebSocketClient, shown.port)
    await deferToThread(page.line)
    await deferToThread(page.send, '{"v":1,"id":1,"do":"tail","follow":true}')
    while shown.node.watchers == 0:
        await deferLater(reactor, 0.01)
    waits = most = 0
    for n in range(3000):
        shown.node.receive_message("lobby", "bob", f"{n} {'x' * 4000}")
        if n % 50 == 0:
            await deferLater(reactor, 0)
            (browser,) = shown.face.browsers.open
            waits = len(browser.transport.dataBuffer)
            waits += sum(map(len, browser.transport._tempDataBuffer))
            most = max(most, waits)
    assert 0 < most < 400_000

    def read_all() -> list[str]:
        return [page.line()["item"]["text"].split()[0] for _ in range(3000)]

    assert await deferToThread(read_all) == [str(n) for n in range(3000)]
    page.close()


async def test_no_more_pages_than_a_node_takes(shown: Shown) -> None:
    """Who comes then is told so."""

    def open_all() -> str:
        pages = [WebSocketClient(shown.port) for _ in range(MAX_SOCKETS + 1)]
        for page in pages:
            page.close()
        return pages[-1].refusal

    assert (await deferToThread(open_all)).startswith("503 ")


async def test_a_usual_port_that_is_taken_is_no_trouble(shown: Shown) -> None:
    """A free one is found, and found again; one that was asked for must be free."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        number = taken.getsockname()[1]
        with pytest.raises(
            RefusedError, match=f"--web tcp:{number}: Address already in"
        ):
            shown.another(f"tcp:{number}").startService()
        (shown.folder / "web-port.json").write_text(str(number))
        places = []
        for _ in range(2):
            other = shown.another(None)
            other.startService()
            places.append(shown.node.frontends["web"])
            await other.stopService()
    assert places[0] == places[1] != f"http://127.0.0.1:{number}/"


@pytest.mark.parametrize("endpoint", ["8080", "tcp:x", "udp:1", "tcp:1:interface=no"])
async def test_what_is_no_endpoint_is_told(shown: Shown, endpoint: str) -> None:
    """In a sentence."""
    with pytest.raises(RefusedError, match=f"--web {endpoint}: "):
        shown.another(endpoint).startService()


def test_a_node_that_shows_no_page_does_not_load_it() -> None:
    """It would cost each 6 MB."""
    code = "import sys, gossipchat.frontends.web.server; print('twisted.web' in sys.modules)"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert ran.stdout == b"False\n"
