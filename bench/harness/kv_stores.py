"""Run three nodes of a key-value store on loopback, with a program that uses each."""

import asyncio
import json
import shutil
import socket
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from bench.harness import kv_client
from bench.harness.brokers import (
    HOST,
    SERVERS,
    free_ports,
    nats_leader,
    retry,
    spawn,
    start_nats_servers,
)


class Client:
    """
    A ``kv_client`` process, which runs until the stack is closed.

    Attributes:
        greeting: What the process reported once its store could be used.
    """

    def __init__(self, stack: ExitStack, *args: object) -> None:
        self.process = spawn(stack, sys.executable, "-m", kv_client.__name__, *args)
        self.greeting = self._read()

    def call(self, command: str, *args: object) -> Any:
        """Run a method of ``kv_client.Commands``, and return its result."""
        print(json.dumps([command, *args]), file=self.process.stdin, flush=True)
        return self._read()

    def leave(self) -> None:
        """End the program, so that its member leaves the cluster."""
        self.process.communicate()

    def _read(self) -> Any:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError("a client has exited; its error is printed above")
        return json.loads(line)


class Node(NamedTuple):
    """One node of a store. For gossipchat, ``pid`` is the client's own process."""

    client: Client
    pid: int
    data_dir: Path


class Store(NamedTuple):
    """A key-value store, and the ways in which its client reads and writes."""

    name: str
    start: Callable[[Path, ExitStack], list[Node]]
    """Starts the nodes in a directory. The leader, if there is one, comes first."""
    reads: Mapping[str, str]
    """The label of each method that reads."""
    writes: Mapping[str, str]
    """The label of each method that writes."""
    guarantee: str
    """What the store has stored when it acknowledges a write, and what a read sees."""
    program: str = sys.executable
    client_module: str = "gossipchat"
    start_owner: Callable[[ExitStack, Node], Client] | None = None
    """Starts another program that uses a node, if keys can end with their writer."""

    @property
    def is_installed(self) -> bool:
        """Whether the server and its Python client are both available."""
        return bool(shutil.which(self.program) and find_spec(self.client_module))

    @contextmanager
    def running(self) -> Iterator[list[Node]]:
        """Start the nodes, and kill them and remove their files afterward."""
        with TemporaryDirectory() as home, ExitStack() as stack:
            yield self.start(Path(home), stack)


def start_member(stack: ExitStack, data_dir: Path, seed: Node | None = None) -> Node:
    """Start a gossipchat member, and wait until its store is loaded."""
    seeds = [] if seed is None else [seed.client.greeting["address"]]
    client = Client(stack, "gossipchat", data_dir, *seeds)
    return Node(client=client, pid=client.process.pid, data_dir=data_dir)


def _start_owning_member(stack: ExitStack, seed: Node) -> Client:
    data_dir = Path(stack.enter_context(TemporaryDirectory()))
    return start_member(stack, data_dir, seed).client


def _start_etcd_client(stack: ExitStack, server: Node) -> Client:
    return Client(stack, "etcd", server.client.greeting["port"])


def _start_members(home: Path, stack: ExitStack) -> list[Node]:
    first = start_member(stack, home / "0")
    others = [start_member(stack, home / str(n), first) for n in range(1, SERVERS)]
    return [first, *others]


def _start_etcd(home: Path, stack: ExitStack) -> list[Node]:
    import aetcd

    ports = free_ports(2 * SERVERS)
    peer_urls = {
        port: f"http://{HOST}:{peer_port}"
        for port, peer_port in zip(ports[:SERVERS], ports[SERVERS:], strict=True)
    }
    cluster = ",".join(f"{port}={url}" for port, url in peer_urls.items())
    pids = {}
    for port, peer_url in peer_urls.items():
        url = f"http://{HOST}:{port}"
        pids[port] = spawn(
            stack,
            *("etcd", "--name", port, "--data-dir", home / str(port)),
            *("--listen-client-urls", url, "--advertise-client-urls", url),
            *("--listen-peer-urls", peer_url, "--initial-cluster", cluster),
            *("--initial-advertise-peer-urls", peer_url),
            *("--logger", "zap", "--log-outputs", home / f"{port}.log"),
        ).pid

    async def find_leader() -> int:
        async with aetcd.Client(HOST, ports[0], timeout=5) as client:
            leader = (await client.status()).leader
        if leader is None:
            raise TimeoutError("etcd has not elected a leader")
        return int(leader.name)

    leader = retry(lambda: asyncio.run(find_leader()), aetcd.ClientError)
    return _connect_clients("etcd", pids, leader, home, stack)


def _start_nats(home: Path, stack: ExitStack) -> list[Node]:
    import nats

    pids = start_nats_servers(home, stack)
    port = next(iter(pids))

    async def create_bucket() -> int:
        socket.create_connection((HOST, port)).close()
        async with await nats.connect(f"nats://{HOST}:{port}") as connection:
            jetstream = connection.jetstream()
            bucket = await jetstream.create_key_value(
                bucket=kv_client.BUCKET, replicas=SERVERS, direct=True
            )
            return nats_leader((await bucket.status()).stream_info)

    leader = retry(lambda: asyncio.run(create_bucket()), nats.errors.Error)
    return _connect_clients("nats", pids, leader, home, stack)


def _connect_clients(
    kind: str, pids: Mapping[int, int], leader: int, home: Path, stack: ExitStack
) -> list[Node]:
    """Start a client for each server. Servers are identified by their client ports."""
    return [
        Node(
            client=Client(stack, kind, port), pid=pids[port], data_dir=home / str(port)
        )
        for port in sorted(pids, key=lambda port: port != leader)
    ]


GOSSIPCHAT = Store(
    name="gossipchat",
    start=_start_members,
    start_owner=_start_owning_member,
    reads={"get": "read"},
    writes={"put": "write", "put_and_flush": "write and flush"},
    guarantee=(
        "A write is synced to the writer's disk, and after a flush also to a second"
        " member's. A read is a lookup in the program's own memory, and may be stale."
    ),
)
ETCD = Store(
    name="etcd",
    start=_start_etcd,
    start_owner=_start_etcd_client,
    reads={"get": "linearizable read", "get_serializable": "serializable read"},
    writes={"put": "write"},
    guarantee=(
        "A write is synced to the disks of two of the three servers. A linearizable"
        " read sees every acknowledged write, and a serializable one may be stale."
    ),
    program="etcd",
    client_module="aetcd",
)
NATS = Store(
    name="nats",
    start=_start_nats,
    reads={"get": "read"},
    writes={"put": "write"},
    guarantee=(
        "Two of the three servers have a write, but need not have synced it to disk."
        " Any replica may answer a read, which may therefore be stale."
    ),
    program="nats-server",
    client_module="nats",
)

STORES = {store.name: store for store in (GOSSIPCHAT, ETCD, NATS)}
