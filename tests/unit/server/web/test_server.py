"""Tests for the web UI's server: access control, static files and the WebSocket."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing, suppress
from hashlib import sha256
from pathlib import Path
from ssl import SSLSocket
from typing import Any
from urllib.parse import urlsplit

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import quoteStringArgument
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs, formatEvent

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.member.net.addresses import source_address_for
from gossipchat.server.irc.server import IrcFrontend
from gossipchat.server.tls import watch_endpoint_certificate
from gossipchat.server.web.server import WEB_LIMITS
from gossipchat.server.web.site import INVALID_ORIGIN, load_static_files
from gossipchat.server.web.user_agent import describe_browser
from gossipchat.server.web.websocket import MAX_TABS_PER_ACCOUNT
from testbed.tls import self_signed_pem
from tests.reactors import reactor
from tests.unit.server.web.builders import WebServer
from tests.unit.server.web.clients import WebSocketClient, fetch, with_websocket


@pytest_twisted.async_yield_fixture
async def web(tmp_path: Path) -> AsyncIterator[WebServer]:
    """A web frontend that listens on a free port."""
    server = WebServer(tmp_path)
    server.token = await server.create_token(server.node.people.owner)
    server.frontend.startService()
    yield server
    await server.frontend.stopService()


# --- Access control -------------------------------------------------------------------


@pytest.mark.promise("clients")
@pytest.mark.parametrize("host", ["rebound.example", "localhost.evil.example", ""])
async def test_non_local_host_header_is_rejected_on_every_path(
    web: WebServer, host: str
) -> None:
    """This is the defense against DNS rebinding."""
    for path in ("/", "/socket", "/missing"):
        response, _ = await fetch(web.port, path, host=host)
        assert response.status == 403


@pytest.mark.parametrize("host", ["127.0.0.1:1234", "[::1]", "[::1]:80"])
async def test_local_host_header_is_accepted_with_any_port(
    web: WebServer, host: str
) -> None:
    """The browser sees a different port if it connects through an SSH tunnel."""
    response, _ = await fetch(web.port, host=host)

    assert response.status == 200


@pytest.mark.promise("clients")
async def test_page_is_not_served_under_the_name_localhost(web: WebServer) -> None:
    """Another user who listens on [::1] would share that origin, and its session."""
    for path in ("/", "/index.html"):
        response, _ = await fetch(web.port, path, host="localhost:1234")

        assert response.status == 307
        assert response.getheader("location") == "http://127.0.0.1:1234/"


async def test_page_is_not_served_under_the_name_localhost_behind_a_proxy(
    web: WebServer,
) -> None:
    proxied = web.make_frontend("tcp:0", public_url="https://chat.example.com/")
    proxied.startService()
    response, _ = await fetch(web.port, host="localhost:1234")
    await proxied.stopService()

    assert response.status == 307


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
        port, WebSocketClient.receive, host="localhost:9999", token=web.token
    )
    assert greeting["nick"] == "alice"


@pytest.mark.promise("sessions")
@pytest.mark.parametrize(
    "first_message",
    [
        '{"v":1,"id":1,"do":"status"}',
        "{}",
        '{"token":"wrong"}',
        '{"token":1}',
        "[" * 999,
    ],
    ids=["request", "empty", "wrong token", "wrong type", "not JSON"],
)
async def test_local_client_gets_no_response_until_it_has_signed_in(
    web: WebServer, first_message: str
) -> None:
    """The client runs as the node's own OS user, and gets only one try."""

    def try_twice(client: WebSocketClient) -> list[Any]:
        client.send(first_message)
        return [client.sign_in(token=web.token), client.receive()]

    messages = await with_websocket(web.port, try_twice)

    assert messages == [{"refused": "sign_in_required"}, None]


@pytest.mark.promise("sessions")
async def test_sign_in_link_works_only_once(web: WebServer) -> None:
    carl = web.node.people.create_bot("carl")
    link = web.node.accounts.create_sign_in_link(carl.id)

    def sign_in(**secrets: str) -> Deferred[Any]:
        return with_websocket(web.port, lambda client: client.sign_in(**secrets))

    token = (await sign_in(link=link))["token"]

    assert await sign_in(link=link) == {"refused": "invalid_link"}
    # The browser that used the link can open it again from its history.
    greeting = await sign_in(link=link, token=token)
    assert greeting["person"] == carl.id
    assert not greeting["is_owner"]


async def test_new_sign_in_link_does_not_add_a_session_for_a_signed_in_browser(
    web: WebServer,
) -> None:
    accounts = web.node.accounts
    link = accounts.create_sign_in_link(web.node.people.owner)

    await with_websocket(
        web.port, lambda client: client.sign_in(link=link, token=web.token)
    )

    assert len(accounts.sessions()) == 1
    assert accounts.redeem_link(link) is None


@pytest.mark.promise("sessions")
async def test_what_a_browser_created_ends_with_its_session(web: WebServer) -> None:
    accounts = web.node.accounts
    web.node.open_irc_port = lambda: None
    web.node.member.frontends["irc"] = "127.0.0.1:6667"
    (phone,) = accounts.sessions()
    unrelated = accounts.create_sign_in_link(web.node.people.owner)

    def create(client: WebSocketClient) -> list[str]:
        client.receive()
        client.request("irc_settings", 3, new_password=True)
        urls = [client.request("link", id)["ok"]["url"] for id in (4, 5)]
        return [url.partition("#")[2] for url in urls]

    used, unused = await with_websocket(web.port, create, token=web.token)
    await with_websocket(web.port, lambda client: client.sign_in(link=used))
    assert len(accounts.credentials()) == 5

    await accounts.revoke(phone.id)

    assert accounts.redeem_link(unused) is None
    assert accounts.redeem_link(unrelated) is not None
    assert accounts.credentials() == {}


@pytest.mark.parametrize("browser", ["local", "proxied", "invited by a phone"])
async def test_only_a_browser_on_the_nodes_computer_gets_lasting_powers(
    web: WebServer, browser: str
) -> None:
    accounts = web.node.accounts
    proxy = web.make_frontend("tcp:0", public_url="https://chat.example.com/")
    proxy.startService()
    (phone,) = accounts.sessions()
    creator = phone.id if browser == "invited by a phone" else None
    link = accounts.create_sign_in_link(web.node.people.owner, creator=creator)
    options = {"origin": "https://chat.example.com"} if browser == "proxied" else {}

    def invite(client: WebSocketClient) -> Any:
        client.sign_in(link=link)
        assert bool(client.receive()["start_command"]) == (browser == "local")
        return [
            client.request("invite", 1, device=True),
            client.request("recovery_key", 2),
            client.request("autostart", 3),
        ]

    response = await with_websocket(web.port, invite, **options)
    await proxy.stopService()

    refusals = str(response).count("only from the computer that runs gossipchat")
    assert refusals == (0 if browser == "local" else 3)


@pytest.mark.promise("sessions")
@pytest.mark.parametrize(
    "options",
    [
        {"origin": "https://chat.example.com"},
        {"headers": [(b"X-Forwarded-For", b"192.0.2.1")]},
    ],
    ids=["public origin", "forged origin"],
)
async def test_local_browsers_token_is_refused_from_elsewhere(
    web: WebServer, options: dict[str, Any]
) -> None:
    proxy = web.make_frontend("tcp:0", public_url="https://chat.example.com/")
    proxy.startService()
    owner = web.node.people.owner
    token = await web.node.accounts.create_browser_token(owner, "", is_local=True)

    copy = await with_websocket(
        web.port, WebSocketClient.receive, token=token, **options
    )
    original = await with_websocket(web.port, WebSocketClient.receive, token=token)
    await proxy.stopService()

    assert copy == {"refused": "sign_in_required"}
    assert original["start_command"]


@pytest.mark.promise("sessions")
@pytest.mark.parametrize("how", ["revoke", "remove"])
async def test_ending_a_session_disconnects_the_tab_and_drops_its_queued_requests(
    web: WebServer, how: str
) -> None:
    accounts = web.node.accounts
    carl = web.node.people.create_bot("carl")
    token = await web.create_token(carl.id)
    client = await web.follow_messages(token)
    (session,) = accounts.sessions(carl.id)

    # The reactor does not run between this request and the end of the session.
    client.send('{"v":1,"id":3,"do":"say","room":"lobby","text":"still here"}')
    ending = (
        accounts.revoke(session.id) if how == "revoke" else accounts.remove_bot(carl.id)
    )
    web.node.receive_message("lobby", "bob", "not for carl")
    await ending

    assert await deferToThread(client.receive) == {"refused": "signed_out"}
    assert await deferToThread(client.receive) is None
    client.close()
    assert carl.id not in {message.sender for message in web.node.stored_messages}
    response = await with_websocket(web.port, WebSocketClient.receive, token=token)
    assert response == {"refused": "sign_in_required"}


@pytest.fixture
def external_address() -> str:
    """
    Return a non-loopback address of this host, or skip the test.

    An async fixture cannot do this: after it has skipped one test, pytest-twisted fails
    every other test that uses it.
    """
    address = source_address_for("192.0.2.1")
    if address is None:
        pytest.skip("this host has only loopback addresses")
    return address


@pytest_twisted.async_yield_fixture
async def lan_address(web: WebServer, external_address: str) -> AsyncIterator[str]:
    """Serve the web UI on every interface, and return a non-loopback address."""
    frontend = web.make_frontend("tcp:0:interface=0.0.0.0")
    frontend.startService()
    yield external_address
    await frontend.stopService()


@pytest.mark.promise("sessions")
async def test_remote_client_is_redirected_to_https(
    web: WebServer, lan_address: str
) -> None:
    for path in ("/", "/socket"):
        response, _ = await fetch(web.port, path, address=lan_address, host="desk:8080")
        assert response.status == 307
        assert response.headers["location"] == "https://desk:8080/"


async def test_one_port_serves_http_locally_and_https_to_other_devices(
    web: WebServer, lan_address: str
) -> None:
    assert web.node.member.frontends["web"] == f"http://127.0.0.1:{web.port}/"
    assert web.node.web_url == f"https://{lan_address}:{web.port}/"
    assert (web.data_dir / "web.pem").stat().st_mode & 0o777 == 0o600

    remote = {"address": lan_address, "host": "desk.example", "tls": True}
    for options in ({}, remote):
        greeting = await with_websocket(
            web.port, WebSocketClient.receive, token=web.token, **options
        )
        assert greeting["nick"] == "alice"


@pytest.mark.promise("sessions")
async def test_network_access_to_the_web_ui_persists_across_restarts_until_disabled(
    web: WebServer, external_address: str
) -> None:
    assert not web.frontend.is_open

    web.frontend.open()
    url = web.node.web_url
    await web.frontend.stopService()
    web.frontend = web.make_frontend("tcp:0")
    web.frontend.startService()

    port = urlsplit(url or "").port or 0
    assert web.node.web_url == f"https://{external_address}:{port}/"
    response, _ = await fetch(port, address=external_address)
    assert response.status == 307
    phone = await deferToThread(
        WebSocketClient, port, address=external_address, tls=True, token=web.token
    )
    with closing(phone):
        assert (await deferToThread(phone.receive))["nick"] == "alice"
        assert isinstance(phone.socket, SSLSocket)
        certificate = phone.socket.getpeercert(binary_form=True) or b""
        assert web.frontend.fingerprint == sha256(certificate).digest().hex(":").upper()

        web.frontend.close()

        with suppress(ConnectionError):
            assert await deferToThread(phone.receive) is None
    await web.frontend.stopService()
    web.frontend = web.make_frontend("tcp:0")
    web.frontend.startService()
    assert not web.frontend.is_open
    assert web.node.web_url == web.node.member.frontends["web"]


async def test_web_ui_cannot_disable_network_access_that_the_web_option_enabled(
    web: WebServer, lan_address: str
) -> None:
    assert web.node.web_access is not None
    with pytest.raises(RefusedError, match="because --web"):
        await web.node.web_access.close()


@pytest.mark.parametrize(
    ("days_left", "verb"), [(15, None), (13, "expires on"), (-1, "expired on")]
)
async def test_own_certificate_causes_a_warning_before_it_expires(
    web: WebServer, days_left: int, verb: str | None
) -> None:
    """The web UI, the IRC gateway and an ``ssl:`` endpoint each have their own."""
    member = web.node.member
    names = ("web.pem", "irc.pem", "end:point.pem")
    for name in names:
        path = member.settings.data / name
        path.write_bytes(self_signed_pem("127.0.0.1", days_left))
    everywhere = "tcp:0:interface=0.0.0.0"
    frontends = (
        web.make_frontend(everywhere),
        IrcFrontend(web.node, everywhere, reactor, web.addresses),
    )
    for frontend in frontends:
        frontend.startService()
    endpoint = f"ssl:0:privateKey={quoteStringArgument(str(path))}"
    watch_endpoint_certificate(member.warnings, endpoint)

    texts = str([each for each in member.warnings.list() if each.code == "certificate"])
    for frontend in frontends:
        await frontend.stopService()

    if verb is None:
        assert texts == "[]"
    else:
        assert all(f"{name} {verb}" in texts for name in names)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
async def test_certificate_that_was_saved_on_windows_is_served(
    web: WebServer, encoding: str
) -> None:
    text = "subject=Köln\n" + self_signed_pem("127.0.0.1", 300).decode()
    content = text.replace("\n", "\r\n").encode(encoding)
    (web.data_dir / "web.pem").write_bytes(content)
    frontend = web.make_frontend("tcp:0:interface=0.0.0.0")

    frontend.startService()
    await frontend.stopService()

    assert (web.data_dir / "web.pem").read_bytes() == content


async def test_invalid_certificate_is_reported_at_startup(web: WebServer) -> None:
    (web.data_dir / "web.pem").write_text("not a certificate")
    frontend = web.make_frontend("tcp:0:interface=0.0.0.0")

    with pytest.raises(RefusedError, match="cannot load the web UI's certificate"):
        frontend.startService()

    await frontend.stopService()


@pytest.mark.parametrize("host", ["chat.example", None])
async def test_reverse_proxy_may_pass_on_or_replace_the_host_header(
    web: WebServer, host: str | None
) -> None:
    frontend = web.make_frontend("tcp:0", public_url="https://chat.example/")
    frontend.startService()

    def rejection(origin: str) -> Deferred[str]:
        return with_websocket(
            web.port, lambda client: client.rejection, host=host, origin=origin
        )

    assert web.node.web_url == "https://chat.example/"
    assert await rejection("https://chat.example") == ""
    assert await rejection("https://evil.example") == f"403 {INVALID_ORIGIN}"
    await frontend.stopService()


@pytest.mark.parametrize(
    ("user_agent", "label"),
    [
        (b"Mozilla/5.0 (Linux; Android 15) Chrome/140 Safari/537", "Chrome on Android"),
        (b"Mozilla/5.0 (iPhone; like Mac OS X) Safari/604.1", "Safari on iPhone"),
        (b"\xff\x1b[2J", "Browser"),
    ],
)
def test_session_is_labeled_with_its_browser(user_agent: bytes, label: str) -> None:
    assert describe_browser(user_agent) == label


async def test_paths_and_tokens_are_never_logged(web: WebServer) -> None:
    port = web.port
    with capturedLogs() as events:
        await fetch(port, "/top-secret")
        await fetch(port, "/socket?top-secret", upgrade="websocket")
        await with_websocket(port, lambda client: client.send('{"link": "top-secret"}'))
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


def test_urls_of_static_files_change_when_their_contents_change(
    tmp_path: Path,
) -> None:
    (tmp_path / "index.html").write_text('<script src="{static}/main.js">')
    (tmp_path / "main.js").write_text("first")
    before = load_static_files(tmp_path)
    (tmp_path / "main.js").write_text("second")
    after = load_static_files(tmp_path)

    assert len(before) == len(after) == 3
    assert before.keys() & after.keys() == {b"/", b"/index.html"}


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

    greeting, event, response = await with_websocket(
        web.port, follow_and_send, token=web.token
    )

    assert greeting["name"] == "alice"
    assert greeting["v"] == 1
    assert event["item"]["text"] == "hé"
    assert event["item"]["id"] == response["ok"]["id"]


@pytest.mark.parametrize("name", ["keys", "leave", "tags", "event", "query"])
async def test_administrative_request_is_refused_over_the_websocket(
    web: WebServer, name: str
) -> None:
    def send_request(client: WebSocketClient) -> Any:
        client.receive()
        return client.request(name)

    response = await with_websocket(web.port, send_request, token=web.token)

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
        await with_websocket(web.port, send_huge_frame, token=web.token)


async def test_invalid_frame_closes_only_its_own_connection(web: WebServer) -> None:
    def send_garbage(client: WebSocketClient) -> Any:
        client.receive()
        client.socket.sendall(b"\xff" * 100)
        return client.receive()

    assert await with_websocket(web.port, send_garbage, token=web.token) is None

    greeting = await with_websocket(web.port, WebSocketClient.receive, token=web.token)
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


@pytest.mark.full
async def test_slow_client_uses_little_buffer_space_and_misses_no_messages(
    web: WebServer,
) -> None:
    count = 3000
    client = await web.follow_messages()
    (connection,) = web.frontend.factory.connections
    transport = connection.transport
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        # On a busy host, the client may read nothing for longer than this allows.
        transport.getHandle().setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)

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


@pytest.mark.parametrize("is_owner", [True, False])
async def test_tab_beyond_the_connection_limit_is_told_to_close_another_tab(
    web: WebServer, is_owner: bool
) -> None:
    """An account has a lower limit, so that it cannot lock the owner out."""
    carl = web.node.people.create_bot("carl")
    token = web.token if is_owner else await web.create_token(carl.id)
    limit = WEB_LIMITS.authenticated if is_owner else MAX_TABS_PER_ACCOUNT

    def exceed_limit() -> list[Any]:
        with ExitStack() as tabs:
            return [
                tabs.enter_context(closing(WebSocketClient(web.port))).sign_in(
                    token=token
                )
                for _ in range(limit + 1)
            ]

    *greetings, refusal = await deferToThread(exceed_limit)

    assert all(greeting["name"] == "alice" for greeting in greetings)
    assert refusal == {"refused": "too_many_tabs"}


async def test_idle_tab_is_probed_so_that_a_vanished_phone_frees_its_place(
    web: WebServer,
) -> None:
    with closing(await web.follow_messages()):
        (connection,) = web.frontend.factory.connections
        tcp = connection.transport.socket

        assert tcp.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


# --- Startup --------------------------------------------------------------------------


async def test_startup_fails_if_the_configured_port_is_in_use(web: WebServer) -> None:
    endpoint = f"tcp:{web.port}"

    with pytest.raises(RefusedError, match=f"--web {endpoint}: Address already in"):
        web.make_frontend(endpoint).startService()


async def test_port_clash_causes_a_warning_and_does_not_change_the_usual_port(
    web: WebServer,
) -> None:
    frontend = web.make_frontend(endpoint=None)
    taken = web.port
    addresses = web.addresses
    addresses.update(ports={"web": taken}, lan_port=taken)

    frontend.startService()
    warnings = [each.text for each in web.node.member.warnings.list()]
    await frontend.stopService()

    assert [f"port {taken} is in use" in text for text in warnings] == [True, True]
    assert addresses.saved.ports == {"web": taken}
    assert addresses.saved.lan_port == taken


async def test_changed_address_causes_a_warning_for_one_run(web: WebServer) -> None:
    (await web.follow_messages()).close()
    addresses = web.addresses
    addresses.update(web_url="https://old.example/")
    for is_expected in (True, False):
        addresses.update(ports={})
        frontend = web.make_frontend(endpoint=None)
        frontend.startService()
        warnings = str(web.node.member.warnings.list())
        await frontend.stopService()

        assert ("moved from https://old.example/" in warnings) == is_expected


@pytest.mark.parametrize("endpoint", ["8080", "tcp:x", "udp:1", "tcp:1:interface=no"])
async def test_invalid_endpoint_raises_an_error_that_names_the_option(
    web: WebServer, endpoint: str
) -> None:
    with pytest.raises(RefusedError, match=f"--web {endpoint}: "):
        web.make_frontend(endpoint).startService()


@pytest.mark.full
def test_importing_the_service_does_not_import_twisted_web() -> None:
    """Importing twisted.web takes 6 MB, and most nodes never serve the web UI."""
    script = (
        "import sys, gossipchat.server.web.server\nprint('twisted.web' in sys.modules)"
    )

    assert subprocess.check_output([sys.executable, "-c", script]) == b"False\n"
