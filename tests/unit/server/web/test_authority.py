"""Tests for how the failures of a certificate authority are read."""

import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from gossipchat.base.errors import RefusedError
from gossipchat.server.tls import generate_key_pem
from gossipchat.server.web.certificates.authority import Authority

pytestmark = pytest.mark.full


class FailingAuthority(HTTPServer):
    """An authority that gives one answer, at its directory or to every POST."""

    failure: tuple[int, str, bytes]
    has_directory = False
    resources: dict[str, object]
    """The answers to the POSTs that succeed, by path."""

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}/"


class Handler(BaseHTTPRequestHandler):
    server: FailingAuthority

    def do_GET(self) -> None:
        if not self.server.has_directory:
            self.answer(*self.server.failure)
            return
        names = ("newNonce", "newAccount", "newOrder")
        directory = {name: self.server.url + name for name in names}
        self.answer(200, "", json.dumps(directory).encode())

    def do_HEAD(self) -> None:
        self.answer(200, "", b"")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if resource := self.server.resources.get(self.path):
            self.answer(201, "100", json.dumps(resource).encode())
            return
        self.answer(*self.server.failure)

    def answer(self, status: int, retry_after: str, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Date", "Wed, 21 Oct 2015 07:00:00 GMT")
        self.send_header("Replay-Nonce", "AAAA")
        self.send_header("Retry-After", retry_after)
        self.send_header("Location", self.server.url + "resource")
        self.send_header("Link", f'<{self.server.url}authz>; rel="up"')
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def server() -> Iterator[FailingAuthority]:
    with FailingAuthority(("127.0.0.1", 0), Handler) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def problem(code: str) -> bytes:
    return json.dumps({"type": f"urn:ietf:params:acme:error:{code}"}).encode()


@pytest.mark.parametrize("has_directory", [False, True])
@pytest.mark.parametrize(
    ("failure", "advice", "wait"),
    [
        ((502, "", b"<h1>Bad Gateway</h1>"), "is failing", None),
        ((504, "soon", b'{"message": "timeout"}'), "is failing", None),
        ((503, "120", problem("rateLimited")), "is failing", 120),
        ((429, "86400", problem("rateLimited")), "rate limit", 86400),
        ((429, "Wed, 21 Oct 2015 08:00:00 GMT", b"Slow down"), "rate limit", 3600),
        ((400, "", problem("externalAccountRequired")), "external account", None),
        ((403, "", problem("userActionRequired")), "needs you to act", None),
        ((404, "", b"Not found"), "check --acme-directory", None),
    ],
)
def test_failure_gives_the_right_advice_and_the_time_to_wait(
    server: FailingAuthority,
    has_directory: bool,
    failure: tuple[int, str, bytes],
    advice: str,
    wait: float | None,
) -> None:
    server.failure = failure
    server.has_directory = has_directory
    server.resources = {}

    with pytest.raises(RefusedError, match=advice) as refusal:
        Authority(server.url, generate_key_pem()).order("chat.example", {})

    assert getattr(refusal.value, "retry_after", None) == wait


@pytest.mark.parametrize(
    ("error", "advice"),
    [(None, "taking too long"), (json.loads(problem("connection")), "port 80")],
)
def test_validation_that_stays_pending_reports_its_latest_error(
    server: FailingAuthority, error: object, advice: str
) -> None:
    name = {"type": "dns", "value": "chat.example"}
    url = server.url + "challenge"
    challenge: dict[str, object] = {"type": "http-01", "url": url, "token": "A" * 24}
    if error:
        challenge["error"] = error
    server.has_directory = True
    server.resources = {
        "/newAccount": {"status": "valid"},
        "/newOrder": {"identifiers": [name], "authorizations": [server.url + "authz"]},
        "/authz": {"identifier": name, "status": "pending", "challenges": [challenge]},
        "/challenge": challenge,
    }

    with pytest.raises(RefusedError, match=advice):
        Authority(server.url, generate_key_pem()).order("chat.example", {})
