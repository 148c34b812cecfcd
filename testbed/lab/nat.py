"""
A lab that models the internet: public hosts, and homes behind masquerading routers.

The nodes get no options that describe their network. Each listens on all interfaces and
has the cluster key.
"""

import shutil
from collections.abc import Callable, Sequence
from unittest import SkipTest

from gossipchat.base.types import DEFAULT_PORT
from testbed.lab import NO_FRONTENDS, MemberProcess, NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.serf import SerfAgent
from testbed.network.interfaces import HOST_INTERFACE, ip
from testbed.network.namespaces import (
    BRIDGE,
    NamespaceHost,
    namespaces_unavailable_reason,
)
from testbed.network.packet_filter import nft
from testbed.network.routers import HOME_NETWORK, Router

PUBLIC_NETWORK = "203.0.113"
"""Reserved for documentation (RFC 5737). Nodes treat these addresses as public."""

GATEWAY = f"{PUBLIC_NETWORK}.254"
"""The default route of public hosts. It drops all packets for private addresses."""

CLUSTER_KEY = "cg8StVXbQJ0gPvMd9o7yrg=="

HTTPS_PORT = 443

PROXY_PORT = 3128
PROXY_USER = "employee"
PROXY_PASSWORD = "correct-horse"


def nat_unavailable_reason() -> str | None:
    """Return why a ``NatLab`` cannot be used, or None if it can."""
    if shutil.which("conntrack") is None:
        return "not installed: conntrack"
    return namespaces_unavailable_reason()


class NatLab(NamespaceLab):
    """
    A test network in which hosts are public unless ``place`` puts them behind NAT.
    """

    def __init__(self, record_timing: Callable[[str, float], None]) -> None:
        super().__init__(record_timing, subnet=PUBLIC_NETWORK)
        ip("-n", self.network.name, "address", "add", f"{GATEWAY}/24", "dev", BRIDGE)
        self._private_addresses: dict[str, str] = {}
        self._private_namespaces: dict[str, str] = {}

    def add_router(self, name: str, network: str = HOME_NETWORK) -> Router:
        """Create a router with a public address, which ``host_of(name)`` returns."""
        return Router(self.namespace_of(name), HOST_INTERFACE, network)

    def place(self, name: str, router: Router) -> None:
        """Create the named host behind a router, or move it there if it exists."""
        if name in self._hosts or name in self._private_namespaces:
            ip("-n", self.namespace_of(name), "link", "delete", HOST_INTERFACE)
        else:
            self._private_namespaces[name] = self.network.add_namespace()
        address = router.attach(self.namespace_of(name), HOST_INTERFACE)
        self._private_addresses[name] = address

    def unplug(self, name: str) -> None:
        """Take away a host's network and its routes, until ``place`` is called."""
        ip("-n", self.namespace_of(name), "address", "flush", "dev", HOST_INTERFACE)

    def host_of(self, name: str) -> str:
        """Return the named host's own IP address, creating a public host if needed."""
        return self._private_addresses.get(name) or super().host_of(name)

    def namespace_of(self, name: str) -> str:
        """Return the named host's namespace, creating a public host if needed."""
        return self._private_namespaces.get(name) or super().namespace_of(name)

    def launch(
        self,
        name: str,
        *options: str,
        seeds: Sequence[MemberProcess] = (),
        port: int = DEFAULT_PORT,
    ) -> NodeProcess:
        """Start a node that has the cluster key, without waiting for it."""
        self.install_key(CLUSTER_KEY, name)
        seed_options = [f"--seed={seed.address}" for seed in seeds]
        node = NodeProcess(self, name, (*NO_FRONTENDS, *seed_options, *options))
        node.listen = f"0.0.0.0:{port}"
        self.nodes.append(node)
        node.launch()
        return node

    def start_agent(self, name: str, seed: MemberProcess) -> SerfAgent:
        """Start a Serf agent on a new public host, and wait until it is up."""
        options = (f"-encrypt={CLUSTER_KEY}", f"-join={seed.address}")
        address = f"{self.host_of(name)}:{DEFAULT_PORT}"
        return SerfAgent(self, name, *options, address=address)

    def start_proxy(self, name: str) -> str:
        """
        Start tinyproxy on a new public host, and return its ``HOST:PORT``.

        Like a typical office proxy, it requires a password and allows only port 443.
        """
        if shutil.which("tinyproxy") is None:
            raise SkipTest("tinyproxy isn't installed: apt-get install tinyproxy-bin")
        address = f"{self.host_of(name)}:{PROXY_PORT}"
        config = self.home / f"{name}.conf"
        config.write_text(
            f"Port {PROXY_PORT}\nTimeout 600\nConnectPort {HTTPS_PORT}\n"
            f"BasicAuth {PROXY_USER} {PROXY_PASSWORD}\n"
        )
        log = self.home / f"{name}.log"
        with log.open("wb") as output:
            command = (*self.command_prefix(name), "tinyproxy", "-d", "-c", str(config))
            self.spawn(*command, output=output)
        self.wait_for(lambda: "Accepting connections" in log.read_text())
        return address

    def set_https_proxy(self, name: str, url: str) -> None:
        """Set ``HTTPS_PROXY`` for the commands that run on the named host."""
        self.command_prefixes[name] = ("env", f"HTTPS_PROXY={url}")

    def start_behind(
        self, router: Router, name: str, *options: str, seed: MemberProcess
    ) -> NodeProcess:
        """Start a node on a new host behind a router, and wait until it is up."""
        self.place(name, router)
        return self.start(name, *options, seeds=[seed])

    def silence(self, name: str) -> None:
        """Drop all of a host's traffic, as if it had lost power or gone to sleep."""
        chains = [
            f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}"
            for hook in ("input", "output")
        ]
        script = "\n".join(["table inet silence {", *chains, "}"])
        nft(self.namespace_of(name), script)

    def unsilence(self, name: str) -> None:
        """Let a host's traffic through again after ``silence`` has blocked it."""
        nft(self.namespace_of(name), "delete table inet silence")

    def _create_host(self) -> NamespaceHost:
        host = super()._create_host()
        ip("-n", host.name, "route", "add", "default", "via", GATEWAY)
        return host
