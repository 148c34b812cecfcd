"""
A lab that simulates a separate host for each node with a network namespace.

Each host has one network interface, which is connected to a bridge in a separate
namespace. The bridge counts traffic and can drop packets to simulate a partition.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from functools import cache
from random import SystemRandom
from typing import Any

from gossipchat.wire.keyring import format_keyring_file
from testbed.lab import NO_FRONTENDS, Lab, NodeProcess
from testbed.lab.lab import CONNECT_TIMEOUT

INTERFACE = "card0"
TABLE = "bridge gossipchat"
CHAIN = "partitions"

CONNECT_SCRIPT = """
import socket, sys
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
socket.send_fds(socket.socket(fileno=0), [b"."], [connection.fileno()])
"""
OPEN = ("--open",)
"""Disables encryption. A node on a non-loopback address needs this option or a key."""


@cache
def namespaces_unavailable_reason() -> str:
    """Return why network namespaces cannot be used, or an empty string if they can."""
    if os.geteuid() != 0:
        return "network namespaces require root; run `make test`"
    missing = [tool for tool in ("ip", "nft") if shutil.which(tool) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    name = random_namespace_name()
    try:
        build_bridge(name)
    except subprocess.CalledProcessError as exc:
        return f"cannot create a bridge: {exc.stderr.decode().strip()}"
    finally:
        subprocess.run(["ip", "netns", "delete", name], capture_output=True)
    return ""


class NamespaceLab(Lab):
    """
    A lab with one namespace per node. Start the nodes with ``OPEN`` or a key.

    Args:
        record_timing: Receives the time that each wait took.
        network: The first three bytes of the hosts' addresses. By default, a random
            private network is used.
    """

    def __init__(
        self, record_timing: Callable[[str, float], None], network: str = ""
    ) -> None:
        super().__init__(record_timing)
        self._bridge = random_namespace_name()
        self._net = network or f"10.{SystemRandom().randrange(64, 128)}.0"
        self._namespaces: list[str] = []
        self._hosts: list[str] = []
        build_bridge(self._bridge)

    def host_of(self, name: str) -> str:
        """Return the named node's IP address, creating its namespace on first use."""
        if name not in self._hosts:
            self._hosts.append(name)
            self._create_host(name)
        return f"{self._net}.{self._hosts.index(name) + 1}"

    def command_prefix(self, name: str) -> tuple[str, ...]:
        """Return the prefix that runs a command in the named node's namespace."""
        netns_exec = ("ip", "netns", "exec", self._namespace(name))
        return (*netns_exec, *super().command_prefix(name))

    def connect_locally(self, name: str, port: int) -> socket.socket:
        """Connect from inside the node's namespace, through a child that exits."""
        receiver, sender = socket.socketpair()
        with receiver, sender:
            script = (sys.executable, "-c", CONNECT_SCRIPT, str(port))
            command = ("ip", "netns", "exec", self._namespace(name), *script)
            subprocess.run(command, stdin=sender.fileno(), check=True)
            _, (descriptor,), _, _ = socket.recv_fds(receiver, 1, 1)
        connection = socket.socket(fileno=descriptor)
        connection.settimeout(CONNECT_TIMEOUT)
        return connection

    def start_with_key(
        self,
        name: str,
        *options: str,
        key: bytes = bytes(32),
        listen: str = "0.0.0.0:7946",
    ) -> NodeProcess:
        """
        Start a node that has the cluster key but no seeds, and wait until it is up.
        """
        node = NodeProcess(self, name, (*NO_FRONTENDS, *options))
        node.listen = listen
        node.data_dir.mkdir(mode=0o700)
        (node.data_dir / "keyring.json").write_text(format_keyring_file([key]))
        node.start()
        return node

    def add_default_route(self, name: str) -> None:
        """Add a default route through the named node's network interface."""
        self.host_of(name)
        namespace = self._namespace(name)
        ip("-n", namespace, "route", "add", "default", "dev", INTERFACE)

    def partition(self, *groups: Iterable[str]) -> None:
        """Drop all traffic between the groups of nodes until ``heal`` is called."""
        address_sets = [", ".join(map(self.host_of, group)) for group in groups]
        rules = [
            f"add rule {TABLE} {CHAIN} "
            f"ip saddr {{ {source} }} ip daddr {{ {destination} }} drop"
            for source in address_sets
            for destination in address_sets
            if source != destination
        ]
        self._nft("; ".join(rules))

    def heal(self) -> None:
        """Remove all partitions."""
        self._nft(f"flush chain {TABLE} {CHAIN}")

    def bytes_sent(self) -> dict[str, int]:
        """Return the number of bytes that each host has sent, including headers."""
        links_json = ip("-n", self._bridge, "-s", "-j", "link")
        ports: dict[str, dict[str, Any]] = {
            row["ifname"]: row["stats64"] for row in json.loads(links_json)
        }
        return {
            name: int(ports[self._port(name)]["rx"]["bytes"]) for name in self._hosts
        }

    def close(self) -> None:
        """Close the lab and delete its namespaces."""
        super().close()
        for namespace in self._namespaces:
            ip("netns", "delete", namespace)
        ip("netns", "delete", self._bridge)

    def _create_host(self, name: str) -> None:
        namespace = self._create_namespace(name)
        port = self._port(name)
        peer = ("type", "veth", "peer", "name", INTERFACE, "netns", namespace)
        ip("-n", self._bridge, "link", "add", port, *peer)
        ip("-n", self._bridge, "link", "set", port, "master", "bridge0", "up")
        ip("-n", namespace, "link", "set", INTERFACE, "up")
        address = f"{self.host_of(name)}/16"
        ip("-n", namespace, "address", "add", address, "dev", INTERFACE)

    def _create_namespace(self, name: str) -> str:
        namespace = self._namespace(name)
        ip("netns", "add", namespace)
        self._namespaces.append(namespace)
        ip("-n", namespace, "link", "set", "lo", "up")
        return namespace

    def _namespace(self, name: str) -> str:
        return f"{self._bridge}-{name}"

    def _port(self, name: str) -> str:
        return f"port{self._hosts.index(name)}"

    def _nft(self, script: str) -> None:
        ip("netns", "exec", self._bridge, "nft", script)


def random_namespace_name() -> str:
    """Return a namespace name that is unlikely to be in use."""
    return f"gclab-{SystemRandom().randrange(1 << 40):x}"


def build_bridge(name: str) -> None:
    """Create a namespace with a bridge and an empty nftables chain for partitions."""
    ip("netns", "add", name)
    ip("-n", name, "link", "add", "bridge0", "type", "bridge")
    ip("-n", name, "link", "set", "bridge0", "up")
    hook = "{ type filter hook forward priority 0; }"
    script = f"add table {TABLE}; add chain {TABLE} {CHAIN} {hook}"
    ip("netns", "exec", name, "nft", script)


def ip(*words: str) -> str:
    """Run ``ip`` and return its output, or raise CalledProcessError if it fails."""
    result = subprocess.run(["ip", *words], check=True, capture_output=True)
    return result.stdout.decode()
