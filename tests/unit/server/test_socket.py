"""Tests for the API socket: permissions, lifetime, shutdown and connection limits."""

import json
import os
import socket
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.client.connection import connect
from gossipchat.server.api.chat_api import ChatApi
from gossipchat.server.socket import (
    MAX_CONNECTIONS,
    MAX_OVERFLOW_CONNECTIONS,
    SocketFrontend,
)
from tests.fakes import FakeNode
from tests.reactors import reactor
from tests.unit.server.builders import permissions
from tests.unit.server.conftest import ServedNode


def raw_connection(path: Path) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(20)
    sock.connect(str(path))
    return sock


def read_until_closed(sock: socket.socket) -> list[dict[str, object]]:
    with sock, sock.makefile("rb") as lines:
        return [json.loads(line) for line in lines]


async def round_trip(served: ServedNode) -> None:
    """Give the node time to handle earlier input, by waiting for a dummy request."""

    def request_version() -> None:
        with connect(served.data_dir) as client:
            client.request(schema.VersionRequest())

    await deferToThread(request_version)


async def test_socket_has_mode_0600_regardless_of_the_umask(served: ServedNode) -> None:
    assert permissions(served.path) == 0o600
    await served.frontend.stopService()

    previous_umask = os.umask(0)
    try:
        served.frontend.startService()
        assert os.umask(0) == 0, "the umask was not restored"
    finally:
        os.umask(previous_umask)

    assert permissions(served.path) == 0o600


async def test_socket_is_removed_when_the_service_stops(served: ServedNode) -> None:
    await served.frontend.stopService()

    assert not served.path.exists()


async def test_service_stops_cleanly_if_the_socket_was_deleted(
    served: ServedNode,
) -> None:
    served.path.unlink()

    await served.frontend.stopService()

    assert not served.path.exists()


@pytest.mark.promise("restarts")
async def test_deleted_socket_is_recreated_and_existing_clients_stay_connected(
    served: ServedNode,
) -> None:
    old_client = await deferToThread(connect, served.data_dir)

    served.path.unlink()
    while not served.path.is_socket():
        await deferLater(reactor, 0.05)

    assert permissions(served.path) == 0o600
    new_client = await deferToThread(connect, served.data_dir)
    for client in (old_client, new_client):
        with client:
            assert await deferToThread(client.request, schema.VersionRequest())


async def test_stale_socket_from_a_killed_node_is_replaced(served: ServedNode) -> None:
    await served.frontend.stopService()
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(served.path))

    served.frontend.startService()

    with await deferToThread(connect, served.data_dir) as client:
        assert client.hello.name == "alice"


async def test_empty_socket_file_left_by_an_interrupted_shutdown_is_replaced(
    served: ServedNode,
) -> None:
    await served.frontend.stopService()
    served.path.touch()

    served.frontend.startService()

    assert served.path.is_socket()


def test_regular_file_at_the_socket_path_is_not_removed(tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    path.write_text("precious", encoding="ascii")

    with pytest.raises(StorageError, match=r"api\.sock.*not a socket"):
        SocketFrontend(ChatApi(FakeNode()), path, reactor).startService()

    assert path.read_text(encoding="ascii") == "precious"


def test_missing_directory_raises_an_error_that_names_the_path(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match=r"nowhere/api\.sock"):
        SocketFrontend(
            ChatApi(FakeNode()), tmp_path / "nowhere" / "api.sock", reactor
        ).startService()


async def test_response_to_a_leave_request_is_delivered_before_the_service_stops(
    served: ServedNode,
) -> None:
    stopping: list[Deferred[None]] = []

    def leave_and_stop() -> Deferred[None]:
        deferLater(reactor, 0, lambda: stopping.append(served.frontend.stopService()))
        return succeed(None)

    def request_leave() -> list[dict[str, object]]:
        sock = raw_connection(served.path)
        sock.sendall(b'{"v":1,"id":1,"do":"leave"}\n')
        return read_until_closed(sock)

    served.node.member.leave = leave_and_stop  # type: ignore[assignment]

    _greeting, *responses = await deferToThread(request_leave)

    await stopping[0]
    left = {
        "has_only_copy": False,
        "has_unconfirmed_writes": False,
        "is_removed": False,
    }
    assert responses == [{"id": 1, "ok": left}]


@pytest.mark.full
async def test_stopping_aborts_a_client_that_is_not_reading(served: ServedNode) -> None:
    stuck = raw_connection(served.path)
    stuck.sendall(b'{"v":1,"id":1,"do":"tail","since":0}\n')
    await round_trip(served)
    for _ in range(100):
        served.node.receive_message("lobby", "bob", "x" * 20_000)
    await deferToThread(
        stuck.sendall, b'{"v":1,"id":2,"do":"tail","since":0,"follow":true}\n'
    )
    await round_trip(served)

    await served.frontend.stopService()

    stuck.close()
    assert served.node.watchers == 0


@pytest.mark.full
async def test_half_closed_client_receives_all_responses_before_the_node_closes(
    served: ServedNode,
) -> None:
    """This is what ``echo REQUEST | nc -U api.sock`` relies on."""

    def send_and_half_close() -> list[dict[str, object]]:
        sock = raw_connection(served.path)
        sock.sendall(b'{"v":1,"id":1,"do":"tail","since":0}\n')
        sock.sendall(b'{"v":1,"id":2,"do":"tail","follow":true}\n')
        sock.shutdown(socket.SHUT_WR)
        return read_until_closed(sock)

    for _ in range(200):
        served.node.receive_message("lobby", "bob", "x" * 5000)

    _greeting, *messages, end = await deferToThread(send_and_half_close)

    assert [response["id"] for response in messages] == [1] * 200
    assert end == {"id": 1, "end": True}
    assert served.node.watchers == 0


async def test_status_request_succeeds_at_the_connection_limit(
    served: ServedNode,
) -> None:
    """
    A few extra connections are accepted beyond the limit, because a failed health
    check would cause a working node to be restarted. Once those are in use too, new
    clients are refused.
    """
    sockets: list[socket.socket] = []

    def open_connections(count: int) -> None:
        for _ in range(count):
            sockets.append(raw_connection(served.path))
            assert sockets[-1].recv(1)

    def exceed_limits() -> str:
        open_connections(MAX_CONNECTIONS)
        with connect(served.data_dir) as client:
            assert client.request(schema.StatusRequest())
            open_connections(MAX_OVERFLOW_CONNECTIONS - 1)
            with pytest.raises(RefusedError) as refusal:
                connect(served.data_dir)
        return str(refusal.value)

    error_text = await deferToThread(exceed_limits)

    for sock in sockets:
        sock.close()
    assert "the node is running, but has reached its limit of 128 clients" in error_text


@pytest.mark.full
async def test_streaming_client_sees_no_gaps_or_duplicates_while_messages_arrive(
    served: ServedNode,
) -> None:
    for number in range(250):
        served.node.receive_message("lobby", "bob", f"{number}")

    def follow() -> list[int]:
        with connect(served.data_dir) as client:
            numbers = []
            for message in client.stream(schema.TailRequest(since=100, follow=True)):
                numbers.append(message.n)
                if message.n == 400:
                    return numbers
                client.send(schema.SayRequest(room="lobby", text="more"))
        raise AssertionError("the stream ended early")

    assert await deferToThread(follow) == list(range(101, 401))
