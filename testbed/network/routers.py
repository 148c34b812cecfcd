"""A home router, made of a network namespace and the kernel's own NAT."""

from itertools import count

from testbed.network.interfaces import ip

HOME_NETWORK = "192.168.1"
"""The first three bytes of the addresses that most home routers assign."""

LAN_BRIDGE = "lan0"

RULES = """
table ip router {{
    chain translate {{
        type nat hook postrouting priority srcnat
        oifname {uplink} masquerade
    }}
    chain inbound {{
        type filter hook input priority filter
        iifname {uplink} drop
    }}
    chain firewall {{
        type filter hook forward priority filter
        ct state invalid drop
        iifname {uplink} ct state new drop
    }}
    chain outage {{
        type filter hook forward priority filter
    }}
}}
"""
"""Like most routers, this one ignores unexpected packets instead of rejecting them."""


class Router:
    """
    A masquerading router with a LAN behind it.

    Args:
        namespace: An existing namespace, which becomes the router.
        uplink: The namespace's interface that has the public address.
        network: The first three bytes of the LAN's addresses.
    """

    def __init__(
        self, namespace: str, uplink: str, network: str = HOME_NETWORK
    ) -> None:
        self._namespace = namespace
        self._uplink = uplink
        self._network = network
        self._gateway = f"{network}.1"
        self._host_numbers = count(10)

        ip("-n", namespace, "link", "add", LAN_BRIDGE, "up", "type", "bridge")
        ip("-n", namespace, "address", "add", f"{self._gateway}/24", "dev", LAN_BRIDGE)
        self._run("nft", RULES.format(uplink=uplink))
        self._set_sysctl("ipv4/ip_forward", 1)
        # By default, Linux adopts a TCP connection for which it has no mapping.
        self._set_sysctl("netfilter/nf_conntrack_tcp_loose", 0)

    def attach(self, namespace: str, interface: str) -> str:
        """
        Connect a host to the LAN through a new interface, and return its IP address.

        The first host of every router gets the same address, which ends in 10.
        """
        number = next(self._host_numbers)
        address = f"{self._network}.{number}"
        port = f"port{number}"
        peer = ("type", "veth", "peer", "name", interface, "netns", namespace)
        ip("-n", self._namespace, "link", "add", port, "master", LAN_BRIDGE, *peer)
        ip("-n", self._namespace, "link", "set", port, "up")
        ip("-n", namespace, "link", "set", interface, "up")
        ip("-n", namespace, "address", "add", f"{address}/24", "dev", interface)
        ip("-n", namespace, "route", "add", "default", "via", self._gateway)
        return address

    def allow_only_tcp(self, port: int) -> None:
        """Drop all outbound traffic, except for TCP to the given port."""
        outbound = f"add rule ip router firewall oifname {self._uplink}"
        self._run("nft", f"{outbound} tcp dport {port} accept; {outbound} drop")

    def go_offline(self) -> None:
        """Silently drop all traffic on the uplink. The LAN keeps working."""
        rule = "add rule ip router outage"
        uplink = self._uplink
        self._run("nft", f"{rule} iifname {uplink} drop; {rule} oifname {uplink} drop")

    def go_online(self) -> None:
        """End the outage that ``go_offline`` started."""
        self._run("nft", "flush chain ip router outage")

    def forget_mappings(self) -> None:
        """Forget all connections, as after a reboot, without notifying either end."""
        self._run("conntrack", "--flush")

    def _set_sysctl(self, name: str, value: int) -> None:
        self._run("sh", "-c", f"echo {value} > /proc/sys/net/{name}")

    def _run(self, *command: str) -> None:
        ip("netns", "exec", self._namespace, *command)
