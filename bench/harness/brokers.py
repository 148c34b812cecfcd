"""Run the brokers that a program might use instead of broadcasts, on loopback."""

import asyncio
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")

HOST = "127.0.0.1"

SERVERS = 3

STREAM = "stream"

STARTUP_TIMEOUT = 60.0


class Broker(NamedTuple):
    """A broker with three servers, each of which stores every message."""

    name: str
    program: str
    client_module: str
    start: Callable[[Path, ExitStack], list[int]]
    """Starts the servers in a directory, and returns their ports with the leader's
    first. They run until the stack is closed."""

    @property
    def is_installed(self) -> bool:
        """Whether the server and its Python client are both available."""
        return bool(shutil.which(self.program) and find_spec(self.client_module))


def spawn(stack: ExitStack, *command: object) -> "subprocess.Popen[str]":
    """Start a process with pipes, which is killed when the stack is closed."""
    process = subprocess.Popen(
        [str(part) for part in command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def read_line(process: "subprocess.Popen[str]") -> str:
    """Return the next line of a process from ``spawn``, or raise if it has exited."""
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("a program has exited; its error is printed above")
    return line


def start_nats_servers(home: Path, stack: ExitStack) -> dict[int, int]:
    """Start a JetStream cluster, and return each server's process ID by client port."""
    ports = free_ports(2 * SERVERS)
    routes = [f"nats://{HOST}:{port}" for port in ports[SERVERS:]]
    pids = {}
    for port, route in zip(ports[:SERVERS], routes, strict=True):
        pids[port] = spawn(
            stack,
            *("nats-server", "--addr", HOST, "--port", port, "--name", f"n{port}"),
            *("--jetstream", "--store_dir", home / str(port)),
            *("--log", home / f"{port}.log", "--cluster_name", "bench"),
            *("--cluster", route, "--routes", ",".join(routes)),
        ).pid
    return pids


def nats_leader(stream_info: Any) -> int:
    """Return the client port of a stream's leader, or raise ``TimeoutError``."""
    if stream_info.cluster is None or not stream_info.cluster.leader:
        raise TimeoutError("NATS has not elected a leader")
    return int(stream_info.cluster.leader.removeprefix("n"))


def free_ports(count: int) -> list[int]:
    """Return distinct ports that were free a moment ago."""
    with ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)
        ]
        return [each.getsockname()[1] for each in sockets]


def retry(attempt: Callable[[], T], error: type[Exception]) -> T:
    """Call a function until the servers are ready for it, and return its result."""
    deadline = time.monotonic() + STARTUP_TIMEOUT
    while True:
        try:
            return attempt()
        except (OSError, error):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def _start_redis(home: Path, stack: ExitStack) -> list[int]:
    import redis

    primary, *replicas = free_ports(SERVERS)
    for port in (primary, *replicas):
        directory = home / str(port)
        directory.mkdir()
        role = [] if port == primary else ["--replicaof", HOST, primary]
        spawn(
            stack,
            *("redis-server", "--bind", HOST, "--port", port, "--dir", directory),
            *("--appendonly", "yes", "--appendfsync", "always", "--logfile", "log"),
            *("--repl-diskless-sync-delay", 0, *role),
        )

    def check_replicas() -> None:
        with redis.Redis(HOST, primary, protocol=2) as client:
            client.set("ready", 1)
            if client.wait(len(replicas), 1000) != len(replicas):
                raise TimeoutError("the replicas have not caught up")

    retry(check_replicas, redis.RedisError)
    return [primary, *replicas]


def _start_nats(home: Path, stack: ExitStack) -> list[int]:
    import nats

    ports = list(start_nats_servers(home, stack))

    async def create_stream() -> int:
        socket.create_connection((HOST, ports[0])).close()
        async with await nats.connect(f"nats://{HOST}:{ports[0]}") as connection:
            stream = await connection.jetstream().add_stream(
                name=STREAM, subjects=[STREAM], num_replicas=SERVERS
            )
        return nats_leader(stream)

    leader = retry(lambda: asyncio.run(create_stream()), nats.errors.Error)
    return sorted(ports, key=lambda port: port != leader)


BROKERS = (
    Broker(
        name="Redis Streams, synced",
        program="redis-server",
        client_module="redis",
        start=_start_redis,
    ),
    Broker(
        name="NATS JetStream, not synced",
        program="nats-server",
        client_module="nats",
        start=_start_nats,
    ),
)
