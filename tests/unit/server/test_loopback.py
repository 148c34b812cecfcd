"""Tests for the API over loopback TCP, which Windows uses instead of a Unix socket."""

import json
import os
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path
from typing import cast

import msgspec
import pytest
import pytest_twisted
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.internet.threads import deferToThread

from gossipchat.api import schema
from gossipchat.api.handshake import (
    LOOPBACK_HOST,
    NONCE_BYTES,
    PROOF_BYTES,
    SECRET_BYTES,
    ApiEndpoint,
)
from gossipchat.client.connection import Client
from gossipchat.client.loopback import connect_over_loopback
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.server.api.chat_api import ChatApi
from gossipchat.server.preauth_limits import (
    CLUSTER_SOCKET_RESERVE,
    GUARANTEED_CONNECTIONS,
)
from gossipchat.server.socket import (
    MAX_HANDSHAKES,
    MAX_OVERFLOW_CONNECTIONS,
    OVERFLOW_TIMEOUT,
    LoopbackFrontend,
)
from tests.fakes import FakeNode
from tests.integration.support import read_until_closed
from tests.reactors import reactor
from tests.unit.server.builders import permissions

TIMEOUT = 30.0


class FakeTcpTransport(StringTransport):
    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]

    def setTcpNoDelay(self, enabled: bool) -> None:
        pass


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest_twisted.async_yield_fixture()
async def api_file(tmp_path: Path, node: FakeNode) -> AsyncIterator[Path]:
    """Serve a node in a directory that has a stale API file from a crashed node."""
    path = tmp_path / "api.json"
    path.write_text("stale")
    frontend = LoopbackFrontend(ChatApi(node), path, reactor)
    frontend.startService()
    yield path
    await frontend.stopService()
    assert not path.exists()


def dial(api_file: Path) -> socket.socket:
    port = json.loads(api_file.read_bytes())["port"]
    return socket.create_connection((LOOPBACK_HOST, port), TIMEOUT)


def say_hello(api_file: Path) -> schema.Sent:
    with Client(connect_over_loopback(api_file, TIMEOUT), api_file.parent) as client:
        client.read_greeting()
        return client.request(schema.SayRequest(room="lobby", text="hello"))


async def test_api_secret_file_is_private_and_a_client_that_can_read_it_is_served(
    api_file: Path,
) -> None:
    assert permissions(api_file) == 0o600
    assert (await deferToThread(say_hello, api_file)).id


@pytest.mark.full
async def test_half_closed_client_receives_all_responses(
    api_file: Path, node: FakeNode
) -> None:
    def send_and_half_close() -> bytes:
        with connect_over_loopback(api_file, TIMEOUT) as sock:
            sock.settimeout(TIMEOUT)
            sock.sendall(b'{"v":1,"id":1,"do":"tail","since":0}\n')
            sock.shutdown(socket.SHUT_WR)
            return read_until_closed(sock)

    for _ in range(200):
        node.receive_message("lobby", "bob", "x" * 5000)

    lines = (await deferToThread(send_and_half_close)).splitlines()

    _greeting, *messages, end = map(json.loads, lines)
    assert len(messages) == 200
    assert end == {"id": 1, "end": True}


async def test_client_that_echoes_the_handshake_proof_back_to_the_node_is_disconnected(
    api_file: Path,
) -> None:
    def reflect() -> bytes:
        with dial(api_file) as sock:
            sock.sendall(os.urandom(NONCE_BYTES))
            challenge = sock.recv(NONCE_BYTES + PROOF_BYTES)
            assert len(challenge) == NONCE_BYTES + PROOF_BYTES
            sock.sendall(challenge[NONCE_BYTES:] + b'{"v":1,"id":1,"do":"status"}\n')
            return read_until_closed(sock)

    assert await deferToThread(reflect) == b""


async def test_idle_connections_are_evicted_and_do_not_lock_the_owner_out(
    api_file: Path,
) -> None:
    def connect_during_flood() -> None:
        with ExitStack() as cleanup:
            idle = [
                cleanup.enter_context(dial(api_file)) for _ in range(MAX_HANDSHAKES)
            ]
            assert say_hello(api_file).id
            idle[0].setblocking(False)
            assert read_until_closed(idle[0]) == b""

    await deferToThread(connect_during_flood)


def test_api_connections_are_limited_to_reserve_sockets_for_the_cluster(
    tmp_path: Path, node: FakeNode
) -> None:
    busy_reactor = MemoryReactorClock()
    busy_reactor.addReader(StringTransport())
    frontend = LoopbackFrontend(
        ChatApi(node),
        tmp_path / "api.json",
        cast(INodeReactor, busy_reactor),
        max_sockets=CLUSTER_SOCKET_RESERVE,
    )
    frontend.startService()
    ((_, factory, _, _),) = busy_reactor.tcpServers
    strangers: list[StringTransport] = [
        FakeTcpTransport() for _ in range(MAX_HANDSHAKES)
    ]
    clients = [StringTransport() for _ in range(MAX_HANDSHAKES)]

    for stranger, client in zip(strangers, clients, strict=True):
        handshake = factory.buildProtocol(stranger.getPeer())
        assert handshake is not None
        handshake.makeConnection(stranger)
        frontend.connect().makeConnection(client)

    def count_open(transports: list[StringTransport]) -> int:
        return sum(not transport.disconnecting for transport in transports)

    assert count_open(strangers) == GUARANTEED_CONNECTIONS
    assert count_open(clients) == GUARANTEED_CONNECTIONS + MAX_OVERFLOW_CONNECTIONS
    assert b"as many clients as this system allows" in clients[-1].value()
    busy_reactor.advance(OVERFLOW_TIMEOUT)
    assert count_open(clients) == GUARANTEED_CONNECTIONS


async def test_client_sends_only_its_nonce_to_an_impostor(tmp_path: Path) -> None:
    """After a crash, another user binds the port that the stale file names."""
    path = tmp_path / "api.json"

    def impersonate() -> bytes:
        sock, _ = listener.accept()
        with sock:
            sock.sendall(os.urandom(NONCE_BYTES + PROOF_BYTES))
            return read_until_closed(sock)

    with socket.create_server((LOOPBACK_HOST, 0)) as listener:
        port = listener.getsockname()[1]
        endpoint = ApiEndpoint(port=port, secret=os.urandom(SECRET_BYTES))
        path.write_bytes(msgspec.json.encode(endpoint))
        received = deferToThread(impersonate)
        with pytest.raises(ConnectionError, match="another program"):
            await deferToThread(connect_over_loopback, path, TIMEOUT)

        assert len(await received) == NONCE_BYTES
