"""Tests for the blocking API client and its error messages."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from gossipchat.api import schema
from gossipchat.base.errors import (
    NodeNotRunningError,
    RefusedError,
    StorageError,
    UnsupportedError,
    UsageError,
)
from gossipchat.base.system.directories import command_for, default_data_dir
from gossipchat.chat.model.spans import Text
from gossipchat.client.connection import Client, connect
from tests.privileges import requires_other_users
from tests.reactors import reactor
from tests.unit.server.conftest import ServedNode

NOBODY_UID = 65534


@contextmanager
def scripted_server(data_dir: Path, output: bytes) -> Iterator[None]:
    """Listen on the API socket, send fixed output to one client and disconnect it."""

    def serve() -> None:
        client_socket, _ = listener.accept()
        with client_socket:
            client_socket.sendall(output)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(data_dir / "api.sock"))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        yield
        thread.join()


@contextmanager
def socket_of_another_user(data_dir: Path) -> Iterator[None]:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(data_dir / "api.sock"))
        os.seteuid(NOBODY_UID)
        try:
            listener.listen()  # The kernel records the credentials at this point.
        finally:
            os.seteuid(0)
        yield


async def request(served: ServedNode, sent: schema.SingleRequest[Any]) -> Any:
    """Make a request from a thread, so that the reactor can serve it."""

    def blocking_request() -> Any:
        with connect(served.data_dir) as client:
            return client.request(sent)

    return await deferToThread(blocking_request)


async def test_request_returns_only_the_result_field_of_the_response(
    served: ServedNode,
) -> None:
    result = await request(served, schema.SayRequest(room="lobby", text="grüße 🌍"))

    assert isinstance(result, schema.Sent)
    assert result.id == str(served.node.stored_messages[0].id)
    assert served.node.stored_messages[0].text == "grüße 🌍"


async def test_data_directory_may_be_a_string_that_starts_with_a_tilde(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(served.data_dir.parent))

    def say() -> None:
        with connect(f"~/{served.data_dir.name}") as client:
            client.request(schema.SayRequest(room="lobby", text="hello"))

    await deferToThread(say)

    assert served.node.stored_messages[0].text == "hello"


@pytest.mark.parametrize(
    ("sent", "error_class"),
    [
        (schema.SayRequest(room="a b", text="x"), UsageError),
        (schema.ForgetRequest(name="nobody"), RefusedError),
    ],
)
async def test_error_response_raises_the_matching_exception(
    served: ServedNode, sent: schema.SingleRequest[Any], error_class: type[Exception]
) -> None:
    with pytest.raises(error_class):
        await request(served, sent)


@pytest.mark.parametrize(
    ("response", "error_class", "expected_text"),
    [
        (b'{"id":1,"error":{"kind":"unknown","text":"old"}}', UnsupportedError, "old"),
        (b'{"id":1,"ok":{"v":"one"}}', RefusedError, "installed version"),
    ],
)
def test_response_from_another_api_version_raises_a_clear_error(
    tmp_path: Path, response: bytes, error_class: type[Exception], expected_text: str
) -> None:
    ours, theirs = socket.socketpair()
    with Client(ours, tmp_path) as client, theirs:
        theirs.sendall(response + b"\n")

        with pytest.raises(error_class, match=expected_text):
            client.request(schema.VersionRequest())


async def test_storage_failure_raises_storage_error_with_the_original_message(
    served: ServedNode,
) -> None:
    served.node.next_error = StorageError("the disk is full")

    with pytest.raises(StorageError, match="the disk is full"):
        await request(served, schema.SayRequest(room="lobby", text="x"))


async def test_closing_a_stream_early_stops_it_and_keeps_the_connection_usable(
    served: ServedNode,
) -> None:
    for _ in range(3):
        served.node.receive_message("lobby", "bob", "x")

    def read_one_message() -> None:
        with connect(served.data_dir) as client:
            stream = client.stream(schema.TailRequest(since=0, follow=True))
            assert next(stream).spans == (Text("x"),)
            stream.close()
            assert client.request(schema.VersionRequest()).v == 1

    await deferToThread(read_one_message)

    assert served.node.watchers == 0


async def test_responses_that_arrive_during_send_are_reported_as_buffered(
    served: ServedNode,
) -> None:
    """``select`` cannot report responses that were already read from the socket."""

    def count_missing_responses() -> int:
        with connect(served.data_dir) as client, DefaultSelector() as selector:
            selector.register(client, EVENT_READ)
            pending = 0
            while not client.has_buffered_responses:
                client.send(schema.VersionRequest())
                pending += 1
            while pending and (client.has_buffered_responses or selector.select(20)):
                pending -= len(client.receive())
            return pending

    assert await deferToThread(count_missing_responses) == 0


async def test_stream_raises_an_error_when_the_node_stops(served: ServedNode) -> None:
    stream_started: Deferred[None] = Deferred()

    def follow() -> None:
        with connect(served.data_dir) as client:
            members = client.stream(schema.MembersRequest(follow=True))
            next(members)
            reactor.callFromThread(stream_started.callback, None)
            for _ in members:
                client.send(schema.VersionRequest())

    following = deferToThread(follow)
    await stream_started

    await served.frontend.stopService()

    with pytest.raises(RefusedError, match="has stopped"):
        await following


def test_command_hint_includes_the_quoted_data_dir_unless_it_is_the_default() -> None:
    assert command_for(default_data_dir(), "stop") == "gossipchat stop"
    assert command_for(Path("/my team"), "stop") == "gossipchat stop --data '/my team'"


def test_connecting_without_a_node_explains_how_to_start_one(tmp_path: Path) -> None:
    for data_dir in (tmp_path, tmp_path / "missing"):
        hint = f"gossipchat node --data {data_dir}"
        with pytest.raises(NodeNotRunningError, match=hint):
            connect(data_dir)


def test_overlong_socket_path_raises_an_error_that_states_the_limit(
    tmp_path: Path,
) -> None:
    with pytest.raises(UsageError, match="107"):
        connect(tmp_path / ("long" * 30))


@pytest.mark.parametrize(
    ("greeting", "expected_text"),
    [
        (b'{"gossipchat":"9.0.0","v":2}\n', "newer"),
        (b'{"gossipchat":"0.0.1","v":0}\n', "older"),
        (b"HTTP/1.1 400 Bad Request\n", "not a gossipchat node"),
        (b"[]\n", "not a gossipchat node"),
        (b"", "closed the connection immediately"),
    ],
)
def test_incompatible_greeting_is_rejected(
    tmp_path: Path, greeting: bytes, expected_text: str
) -> None:
    with (
        scripted_server(tmp_path, greeting),
        pytest.raises(RefusedError, match=expected_text),
    ):
        connect(tmp_path)


@pytest.mark.promise("strangers")
@requires_other_users
def test_socket_of_a_user_who_does_not_own_the_directory_is_rejected(
    tmp_path: Path,
) -> None:
    """Anyone who can write to the directory could impersonate the node."""
    with (
        socket_of_another_user(tmp_path),
        pytest.raises(RefusedError, match=f"belongs to user {NOBODY_UID}"),
    ):
        connect(tmp_path)


@requires_other_users
def test_reconnecting_also_rejects_the_socket_of_another_user(tmp_path: Path) -> None:
    """An impostor could take over the socket while the node is restarting."""
    with scripted_server(
        tmp_path, b'{"gossipchat":"0.1.0","v":1,"name":"a","id":"00"}\n'
    ):
        client = connect(tmp_path)
    (tmp_path / "api.sock").unlink()

    with (
        client,
        socket_of_another_user(tmp_path),
        pytest.raises(RefusedError, match=f"belongs to user {NOBODY_UID}"),
    ):
        client.reconnect()


def test_unknown_fields_in_the_greeting_are_ignored(tmp_path: Path) -> None:
    greeting = b'{"gossipchat":"0.2.0","v":1,"name":"a","id":"00","color":"blue"}\n'

    with scripted_server(tmp_path, greeting), connect(tmp_path) as client:
        assert isinstance(client, Client)


def test_default_data_dir_uses_xdg_data_home_only_if_it_is_absolute(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HOME", "/home/al")

    monkeypatch.setenv("XDG_DATA_HOME", "/data")
    assert default_data_dir() == Path("/data/gossipchat")

    monkeypatch.setenv("XDG_DATA_HOME", "data")
    assert default_data_dir() == Path("/home/al/.local/share/gossipchat")

    monkeypatch.delenv("XDG_DATA_HOME")
    assert default_data_dir() == Path("/home/al/.local/share/gossipchat")


def test_default_data_dir_works_for_a_user_without_a_home_directory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Users in containers often have no home, which must not break ``--data``."""

    def no_home() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    monkeypatch.setattr(Path, "home", no_home)

    assert default_data_dir() == Path("/.local/share/gossipchat")
