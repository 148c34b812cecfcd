"""Tests for managing webhooks, and for posting to them over HTTP."""

import gzip
import json
import socket
import zlib
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from dataclasses import replace
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs

from gossipchat.base.errors import NotPersistedError, UsageError
from gossipchat.chat.data_files import WEBHOOKS_FILE
from gossipchat.chat.model.alerts import Alert, Mark
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.chat.model.validation import validate_body
from gossipchat.chat.node.services.alerts.webhooks import (
    IS_MISSING,
    REFUSAL_UNHEALTHY_DURATION,
    REFUSAL_WARNING_DURATION,
)
from gossipchat.chat.warnings import WEBHOOK_REFUSING
from gossipchat.server.http import MAX_HEAD_BYTES
from gossipchat.server.web.request_bodies import MAX_POST_BYTES
from testbed.team_builder import TeamBuilder
from tests.fakes import CHAT_CONFIG, FakeNode
from tests.reactors import reactor
from tests.unit.server.api.builders import InMemoryClient, stall_requests
from tests.unit.server.web.builders import WebServer
from tests.unit.server.web.clients import fetch, with_websocket

BURST = 30


class Hooks(WebServer):
    """A web frontend with a client of the node's owner, and a webhook for #ops."""

    def __init__(self, data_dir: Path) -> None:
        super().__init__(data_dir)
        config = replace(CHAT_CONFIG, say_rate=5, alert_burst=BURST)
        self.node = FakeNode(config=config)
        self.frontend = self.make_frontend("tcp:0")
        self.frontend.startService()
        self.api = InMemoryClient(self.node)
        self.added = self.add("#ops")

    def add(self, room: str, **fields: object) -> Any:
        return self.api.call("add_webhook", room=room, nick="alerts", **fields)

    def post(
        self, body: Any, added: Any = None, headers: dict[str, str] | None = None
    ) -> Deferred[tuple[HTTPResponse, str]]:
        url = urlsplit((added or self.added)["url"])

        def request() -> tuple[HTTPResponse, str]:
            with closing(HTTPConnection(url.netloc, timeout=20)) as connection:
                connection.request("POST", url.path, body, headers or {})
                response = connection.getresponse()
                return response, response.read().decode()

        return deferToThread(request)

    async def status(self, body: Any = "hello", added: Any = None) -> int:
        response, _ = await self.post(body, added)
        return response.status

    def history(self, room: str = "#ops") -> list[Any]:
        return self.api.items_of("history", room=room)

    def members(self, room: str) -> dict[str, bool]:
        (info,) = self.api.items_of("private_rooms")
        assert info["room"] == room
        return {member["nick"]: member["joined"] for member in info["members"]}


@pytest_twisted.async_yield_fixture
async def hooks(tmp_path: Path) -> AsyncIterator[Hooks]:
    server = Hooks(tmp_path)
    yield server
    await server.frontend.stopService()


async def test_payload_can_mention_but_chooses_neither_room_nor_sender(
    hooks: Hooks,
) -> None:
    for text in ("<@alice> look", "login of alice failed"):
        payload = {"text": text, "channel": "#lobby", "username": "alice"}
        response, body = await hooks.post(json.dumps(payload))
        assert (response.status, body) == (200, "ok")

    mention, bare = hooks.history()
    assert (mention["nick"], mention["text"]) == ("alerts", "@alice look")
    assert mention["is_alert"] and mention["is_mention"]
    assert not bare.get("is_mention")
    assert hooks.history("#lobby") == []


@pytest.mark.promise("durability")
async def test_answer_waits_for_the_disk_and_a_failure_asks_for_a_retry(
    hooks: Hooks,
) -> None:
    writes = stall_requests(hooks.node)
    posting = hooks.post("hello")
    while not writes:
        await deferLater(reactor, 0.01)
    assert not posting.called

    writes[0].errback(NotPersistedError("the disk is full"))

    response, body = await posting
    assert (response.status, response.headers["retry-after"]) == (503, "5")
    assert "the disk is full" in body


async def test_posts_over_the_rate_limit_get_429_until_retry_after_has_passed(
    hooks: Hooks,
) -> None:
    assert await hooks.status("x" * 9_500) == 200  # This counts as about ten.
    statuses = [await hooks.status() for _ in range(BURST - 10)]
    assert set(statuses) == {200}

    response, _ = await hooks.post("one too many")

    assert response.status == 429
    hooks.api.call("say", room="#ops", text="people are not affected")
    hooks.node.clock.advance(int(response.headers["retry-after"]))
    assert await hooks.status() == 200
    assert "refused an alert" in str(hooks.history())
    assert "one too many" not in [each["text"] for each in hooks.history()]


@pytest.mark.full
@pytest.mark.promise("clients")
async def test_bad_requests_get_an_error_and_no_secret_is_logged_or_stored(
    hooks: Hooks,
) -> None:
    url = hooks.added["url"]
    secret = url.rpartition("/")[2]
    chunks = iter([b"x" * 10_000] * 110)
    with capturedLogs() as events:
        assert await hooks.status(added={"url": url[:-1]}) == 404
        assert await hooks.status("") == 400
        assert await hooks.status("x" * 3 * MAX_POST_BYTES) == 413
        assert await hooks.status(chunks) == 413
        response, _ = await fetch(hooks.port, urlsplit(url).path)
        assert (response.status, response.headers["allow"]) == (405, "POST")
        assert await hooks.status(iter([b"x" * 10_000] * 100)) == 200

    assert sum(bool(each.get("is_alert")) for each in hooks.history()) == 1
    stored = (hooks.node.member.settings.data / WEBHOOKS_FILE).read_text()
    assert secret not in repr(events) + stored + repr(hooks.api.call("webhooks"))


@pytest.mark.promise("clients")
async def test_link_that_is_not_valid_unicode_does_not_stop_the_node(
    hooks: Hooks,
) -> None:
    url = "https://example.org/\ud800"
    mark = Mark(style="link", start=0, end=1, value=url)
    with pytest.raises(UsageError, match="not valid Unicode"):
        validate_body(Notice(text="x", alert=Alert(marks=(mark,))), MAX_TEXT_BYTES)

    assert await hooks.status(json.dumps({"text": f"<{url}|graph>"})) == 200
    assert [each["text"] for each in hooks.history()] == ["graph"]


async def test_refused_alerts_are_counted_and_their_room_is_told_once_a_minute(
    hooks: Hooks,
) -> None:
    """Senders such as Alertmanager only log such an answer, where nobody looks."""
    other = hooks.add("#dev")
    hooks.api.call("archive", room="#dev")
    for _ in range(3):
        assert await hooks.status("") == 400
        hooks.node.clock.advance(1)
    assert await hooks.status(added=other) == 403
    assert len(hooks.history()) == 1

    hooks.node.clock.pump([60, 60])
    hooks.api.call("archive", room="#dev", archived=False)
    hooks.node.clock.pump([60, 60])
    first, second = (each["text"] for each in hooks.history())
    assert "an alert: the request has no text" in first and "2 alerts" in second
    assert "is archived" in hooks.history("#dev")[-1]["text"]

    hooks.node.restart()
    empty, archived = InMemoryClient(hooks.node).call("webhooks")["webhooks"]
    assert (empty["refused"], archived["refused"]) == (3, 1)
    assert "is archived" in archived["problem"]
    assert len(hooks.node.webhooks.warnings()) == 2
    hooks.node.clock.advance(REFUSAL_WARNING_DURATION)
    assert hooks.node.webhooks.warnings() == []


async def test_refused_alert_makes_the_node_unhealthy_for_a_while(hooks: Hooks) -> None:
    assert hooks.api.call("status")["healthy"]

    assert await hooks.status("") == 400
    assert not hooks.api.call("status")["healthy"]

    hooks.node.clock.advance(REFUSAL_UNHEALTHY_DURATION)
    status = hooks.api.call("status")
    assert status["healthy"]
    assert "webhook_refused" in [each["code"] for each in status["warnings"]]


_HEAD = "POST {path} HTTP/1.1\r\nHost: localhost\r\n"


@pytest.mark.promise("durability")
@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (_HEAD + "Content-Length: 9\r\n\r\nhalf", "connection ended"),
        (_HEAD + "Content-Le", "connection ended"),
        (_HEAD + "no colon\r\n\r\n", "malformed"),
        (_HEAD + "Content-Length: x\r\n\r\n", "malformed"),
        (_HEAD + "Cookie: " + "x" * MAX_HEAD_BYTES + "\r\n\r\n", "malformed"),
        (_HEAD + "Transfer-Encoding: chunked\r\n\r\nx\r\n", "chunks are invalid"),
        (
            _HEAD + f"Transfer-Encoding: chunked\r\n\r\n0\r\nA:{' ' * 3000}\r\n\r\n",
            "chunks are invalid",
        ),
        (_HEAD.replace("localhost", "db1") + "\r\n", "Host header"),
        (_HEAD + "\r\nhello", "Content-Length"),
        (_HEAD.replace("POST", "PUT") + "\r\n", "must be POST"),
        ("GET {path}?text=down HTTP/1.1\r\nHost: localhost\r\n\r\n", "must be POST"),
    ],
    ids=range(11),
)
async def test_any_failed_request_with_a_valid_secret_is_counted_once(
    hooks: Hooks, sent: str, reason: str
) -> None:
    path = urlsplit(hooks.added["url"]).path
    await fetch(hooks.port, path)  # Opening the URL does not count.

    await deferToThread(_send_and_close, hooks.port, sent.format(path=path))

    (listed,) = hooks.api.call("webhooks")["webhooks"]
    assert listed["refused"] == 1
    assert reason in listed["problem"]


def _send_and_close(port: int, request: str) -> None:
    with socket.create_connection(("127.0.0.1", port), 20) as sender, suppress(OSError):
        sender.sendall(request.encode())
        sender.shutdown(socket.SHUT_WR)
        while sender.recv(4096):
            pass


async def test_alert_that_is_lost_to_a_bug_is_counted(hooks: Hooks) -> None:
    writes = stall_requests(hooks.node)
    posting = hooks.post("hello")
    while not writes:
        await deferLater(reactor, 0.01)

    with capturedLogs() as events:
        writes[0].errback(ZeroDivisionError())
        response, _ = await posting
    (logged,) = (event for event in events if "log_failure" in event)
    logged["expected"] = True

    assert response.status == 500
    (listed,) = hooks.api.call("webhooks")["webhooks"]
    assert listed["refused"] == 1 and "internal error" in listed["problem"]


@pytest.mark.promise("durability")
async def test_announced_webhook_that_the_node_has_lost_is_reported_until_it_is_removed(
    hooks: Hooks,
) -> None:
    """The lost webhook has the same bot and room as one that remains."""
    node = hooks.node
    file = node.member.settings.data / WEBHOOKS_FILE
    backup = file.read_bytes()
    lost = hooks.add("#ops")
    removed = hooks.add("#dev")
    hooks.api.call("remove_webhook", webhook=removed["id"])
    node.clock.advance(0)
    assert node.webhooks.warnings() == []

    for _ in range(2):
        node.stop()
        file.write_bytes(backup)
        node.restart()
        (problem,) = node.webhooks.warnings()
        assert (problem.kind, problem.rooms) == (WEBHOOK_REFUSING, ("#ops",))
    api = InMemoryClient(node)
    listed = {each["id"]: each["problem"] for each in api.call("webhooks")["webhooks"]}
    assert listed == {hooks.added["id"]: "", lost["id"]: IS_MISSING}

    api.call("remove_webhook", webhook=lost["id"])
    node.restart()
    assert node.webhooks.warnings() == []


async def test_webhook_is_reported_and_none_is_added_while_the_web_ui_is_off(
    hooks: Hooks,
) -> None:
    hooks.node.member.frontends["web"] = "none"

    (problem,) = hooks.node.webhooks.warnings()
    assert "the web UI is off" in problem.detail
    assert "web UI is off" in hooks.api.error("add_webhook", room="#ops", nick="ci")


async def test_wrong_secret_is_refused_before_the_body_is_sent(hooks: Hooks) -> None:
    response, _ = await fetch(hooks.port, "/hooks/wrong", "POST", content_length="9")

    assert response.status == 404


async def test_webhook_that_is_removed_while_its_body_arrives_posts_nothing(
    hooks: Hooks,
) -> None:
    hooks.add("#dev")  # This keeps the bot.
    path = urlsplit(hooks.added["url"]).path
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n"
    with socket.create_connection(("127.0.0.1", hooks.port), 20) as sender:
        sender.sendall(f"{head}Expect: 100-continue\r\n\r\n".encode())
        assert b" 100 " in await deferToThread(sender.recv, 100)
        hooks.api.call("remove_webhook", webhook=hooks.added["id"])
        sender.sendall(b"hi")
        assert b" 404 " in await deferToThread(sender.recv, 100)

    assert hooks.history() == []


async def test_removed_webhook_is_refused_and_the_others_remain(hooks: Hooks) -> None:
    other = hooks.add("#dev")

    hooks.api.call("remove_webhook", webhook=hooks.added["id"])

    assert await hooks.status() == 404
    assert await hooks.status(added=other) == 200
    (listed,) = hooks.api.call("webhooks")["webhooks"]
    assert (listed["room"], listed["nick"]) == ("#dev", "alerts")
    assert "no webhook" in hooks.api.error("remove_webhook", webhook=hooks.added["id"])


@pytest.mark.promise("private-rooms")
async def test_webhook_is_a_member_of_its_private_room_without_history(
    hooks: Hooks,
) -> None:
    hooks.api.call("create_room", room="board", private=True)
    hooks.api.call("say", room="&board", text="before")
    warning = hooks.api.error("add_webhook", room="&board", nick="alerts")
    assert "whoever controls alice can read" in warning
    assert hooks.members("&board") == {"alice": True}

    first = hooks.add("&board", confirm=True)
    second = hooks.add("&board", confirm=True)

    assert hooks.members("&board") == {"alice": True, "alerts": True}
    assert await hooks.status("alert", first) == 200
    bot = InMemoryClient(
        hooks.node, person=hooks.node.people.table.nicks.resolve("alerts").id
    )
    assert [each["text"] for each in bot.items_of("history", room="&board")] == [
        "alert"
    ]

    hooks.api.call("remove_webhook", webhook=first["id"])
    assert await hooks.status(added=second) == 200
    hooks.api.call("remove_webhook", webhook=second["id"])
    assert hooks.members("&board") == {"alice": True}


async def test_webhook_that_cannot_post_says_why(hooks: Hooks) -> None:
    hooks.api.call("create_room", room="board", private=True)
    private = hooks.add("&board", confirm=True)

    hooks.api.call("kick", room="&board", user="alerts")
    hooks.api.call("archive", room="#ops")

    for added, reason in ((private, "not a member"), (hooks.added, "is archived")):
        response, body = await hooks.post("hello", added)
        assert response.status == 403 and reason in body
    _, warning = hooks.node.webhooks.warnings()
    assert f"{private['id']} for a private room refuses" in warning.detail


@pytest.mark.promise("sessions")
async def test_webhook_cannot_pose_as_a_person_or_be_added_by_a_phone(
    hooks: Hooks,
) -> None:
    hooks.node.remote("bob")
    assert "is a person" in hooks.api.error("add_webhook", room="#ops", nick="alice")
    assert "is already taken" in hooks.api.error("add_webhook", room="#ops", nick="bob")

    def add(phone: Any) -> Any:
        phone.receive()
        return phone.request("add_webhook", room="#ops", nick="thief")

    token = await hooks.create_token(hooks.node.people.owner)
    response = await with_websocket(hooks.port, add, token=token)
    assert "only from the computer" in response["error"]["text"]


def test_only_an_admin_of_a_team_can_add_a_webhook() -> None:
    node = FakeNode("bert", nick=None, team=TeamBuilder.of("anna", "bert"))
    node.member.frontends["web"] = "http://127.0.0.1:8080/"
    api = InMemoryClient(node)

    assert "admin" in api.error("add_webhook", room="#ops", nick="alerts")
    assert api.call("webhooks")["webhooks"] == []


async def test_search_finds_an_alerts_fields_and_can_leave_alerts_out(
    hooks: Hooks,
) -> None:
    hooks.api.call("say", room="#ops", text="who owns db1?")
    fields = [{"title": "Host", "value": "db1"}]
    await hooks.post(json.dumps({"attachments": [{"fields": fields}]}))

    def senders(words: str) -> list[str]:
        return [each["nick"] for each in hooks.api.items_of("search", words=words)]

    assert senders("db1") == ["alice", "alerts"]
    assert senders("db1 -from:alerts") == senders("-from:@alerts") == ["alice"]


ALERT = b'{"text": "disk full"}'


@pytest.mark.parametrize(
    ("coding", "body", "status"),
    [
        ("gzip", gzip.compress(ALERT), 200),
        ("X-Gzip", gzip.compress(ALERT[:9]) + gzip.compress(ALERT[9:]), 200),
        ("deflate, gzip", gzip.compress(zlib.compress(ALERT)), 200),
        ("identity", ALERT, 200),
        ("gzip", ALERT, 400),
        ("gzip", gzip.compress(ALERT)[:-4], 400),
        ("deflate", zlib.compress(ALERT)[:-4], 400),
        ("gzip", gzip.compress(b" " * 2 * MAX_POST_BYTES), 413),
        ("deflate", zlib.compress(b" " * 2 * MAX_POST_BYTES), 413),
        ("br", ALERT, 415),
    ],
    ids=range(10),
)
async def test_compressed_body_is_read_or_refused_with_the_right_status(
    hooks: Hooks, coding: str, body: bytes, status: int
) -> None:
    response, _ = await hooks.post(body, headers={"Content-Encoding": coding})

    assert response.status == status
    assert ("accept-encoding" in response.headers) == (status == 415)
    alerts = [each["text"] for each in hooks.history() if each.get("is_alert")]
    assert alerts == (["disk full"] if status == 200 else [])


async def test_unknown_transfer_coding_gets_501(hooks: Hooks) -> None:
    response, _ = await hooks.post(None, headers={"Transfer-Encoding": "gzip, chunked"})

    assert response.status == 501


async def test_container_can_post_under_its_name_for_the_host_and_reach_nothing_else(
    hooks: Hooks,
) -> None:
    for host, status in (
        ("host.docker.internal:8080", 200),
        ("host.containers.internal", 200),
        ("host.docker.internal.example.org", 403),
    ):
        response, _ = await hooks.post("hello", headers={"Host": host})
        assert response.status == status

    for path in ("/", "/socket"):
        response, _ = await fetch(hooks.port, path, host="host.docker.internal")
        assert response.status == 403
