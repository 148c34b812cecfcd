"""A lab that gives each node a host of its own, on a network that can be split."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path

from gossipchat.cluster.wire.keyring import format_keyring_file
from testbed.lab import NO_FRONTENDS, Lab, NodeProcess
from testbed.network.config import DEFAULT_NETWORK, NetworkConfig
from testbed.network.interfaces import HOST_INTERFACE, ip
from testbed.network.namespaces import DEFAULT_SUBNET, NamespaceHost, NamespaceNetwork

OPEN = ("--open",)
"""Disables encryption. A node on a non-loopback address needs this option or a key."""


class NamespaceLab(Lab):
    """
    A lab with one namespace per node. Start the nodes with ``OPEN`` or a key.

    Args:
        record_timing: Receives the time that each wait took.
        subnet: The first three bytes of the hosts' addresses.
        config: The network's delay and loss, and which hosts are behind NAT.
        home: An empty directory to use, and to remove, instead of a new one.
    """

    def __init__(
        self,
        record_timing: Callable[[str, float], None],
        subnet: str = DEFAULT_SUBNET,
        *,
        config: NetworkConfig = DEFAULT_NETWORK,
        home: Path | None = None,
    ) -> None:
        super().__init__(record_timing, home=home)
        self._cleanup = ExitStack()
        self.network = self._cleanup.enter_context(NamespaceNetwork(config, subnet))
        self._hosts: dict[str, NamespaceHost] = {}

    def host_of(self, name: str) -> str:
        """Return the named node's IP address, creating its host on first use."""
        return self.network_host(name).ip_address

    def namespace_of(self, name: str) -> str:
        """Return the named node's namespace, creating its host on first use."""
        return self.network_host(name).name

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
        namespace = self.namespace_of(name)
        ip("-n", namespace, "route", "add", "default", "dev", HOST_INTERFACE)

    def partition(self, *groups: Iterable[str]) -> None:
        """Drop all traffic between the groups of nodes until ``heal`` is called."""
        addresses = [list(map(self.host_of, group)) for group in groups]
        self.network.packet_filter.partition(addresses)

    def heal(self) -> None:
        """Remove all partitions."""
        self.network.packet_filter.clear()

    def close(self) -> None:
        """Close the lab and delete its namespaces."""
        with self._cleanup:
            super().close()

    def network_host(self, name: str) -> NamespaceHost:
        """Return the named node's host, creating it on first use."""
        if name not in self._hosts:
            self._hosts[name] = self._create_host()
        return self._hosts[name]

    def _create_host(self) -> NamespaceHost:
        return self.network.add_host()
