"""
A fallback network for systems on which namespaces are unavailable.

Each host is an address on the loopback interface. Processes can still be killed and
frozen, but there is no delay, packet loss, partitioning or traffic counting. Scenarios
that need those features are skipped with a notice.
"""

import os
import shutil
import socket
import sys
from collections.abc import Callable, Iterable
from random import SystemRandom
from typing import Self, TypeVar

from testbed.network.cleanup import (
    exit_on_termination_signals,
    new_network_name,
    remove_leftovers,
)
from testbed.network.config import LOOPBACK_NOTICE, NetworkConfig
from testbed.network.hosts import Host
from testbed.network.interfaces import delay_unavailable_reason
from testbed.network.namespaces import (
    NamespaceNetwork,
    enlarge_arp_table,
    namespaces_unavailable_reason,
)

T = TypeVar("T")

SKIPPED_EXIT_STATUS = int(os.environ.get("BENCH_SKIPPED_STATUS", "1"))
"""The exit status of a benchmark that cannot run any of the requested scenarios."""


class LoopbackHost(Host):
    """A host that is just an address on the loopback interface."""

    def __init__(self, name: str, ip_address: str) -> None:
        # If the benchmark is killed, there is no namespace in which the next one could
        # find this process. Have the kernel kill it together with its parent instead.
        prefix = ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()
        super().__init__(
            name=name,
            ip_address=ip_address,
            local_address=ip_address,
            command_prefix=prefix,
        )

    def connect(self, port: int) -> socket.socket:
        """Open a TCP connection to a port at the host's address."""
        return socket.create_connection((self.ip_address, port), timeout=5)


class LoopbackNetwork:
    """A set of loopback hosts, whose processes are killed when the context exits."""

    counts_traffic = False

    def __init__(self) -> None:
        self.name = new_network_name()
        self.hosts: list[LoopbackHost] = []
        # Pick a random address range, because other programs use loopback too.
        rng = SystemRandom()
        self._second_octet = rng.randint(1, 254)
        self._third_octet = rng.randint(0, 250)

    def __enter__(self) -> Self:
        """Install the signal handlers and remove leftovers of earlier benchmarks."""
        exit_on_termination_signals()
        remove_leftovers()
        return self

    def __exit__(self, *exc_info: object) -> None:
        """Kill the processes of all hosts."""
        for host in self.hosts:
            host.close()

    def add_host(self) -> LoopbackHost:
        """Create a host at the next unused address."""
        index = len(self.hosts)
        third_octet = self._third_octet + index // 250
        host = LoopbackHost(
            name=f"{self.name}-{index}",
            ip_address=f"127.{self._second_octet}.{third_octet}.{index % 250 + 1}",
        )
        self.hosts.append(host)
        return host


def create_network(config: NetworkConfig) -> NamespaceNetwork | LoopbackNetwork:
    """
    Return a network of the configured kind, to be used as a context manager.

    The program exits if this system cannot provide that kind of network.
    """
    if config.loopback:
        return LoopbackNetwork()
    if reason := namespaces_unavailable_reason():
        message = f"skipped: this benchmark requires network namespaces ({reason})"
        print(message, file=sys.stderr)
        sys.exit(SKIPPED_EXIT_STATUS)
    if config.delay_ms and (reason := delay_unavailable_reason()):
        sys.exit(f"--delay requires TAP devices: {reason}")
    exit_on_termination_signals()
    enlarge_arp_table()
    return NamespaceNetwork(config)


def should_use_loopback(*, requested: bool) -> bool:
    """
    Return whether to run on loopback instead of in network namespaces.

    Loopback is used if it was requested or if namespaces are unavailable. In either
    case, the reason is printed to stderr.
    """
    reason = "--loopback" if requested else namespaces_unavailable_reason()
    if reason:
        print(f"running members {LOOPBACK_NOTICE} ({reason})", file=sys.stderr)
    return reason is not None


def supported_scenarios(
    scenarios: Iterable[T],
    network: NetworkConfig,
    works_on_loopback: Callable[[T], bool],
) -> list[T]:
    """
    Return the scenarios that can run on the network, and report the skipped ones.

    The program exits if every scenario is skipped.
    """
    scenarios = list(scenarios)
    if not network.loopback:
        return scenarios
    skipped = [scenario for scenario in scenarios if not works_on_loopback(scenario)]
    if skipped:
        print(
            f"skipped: {', '.join(map(str, skipped))} (network namespaces require root"
            " or user namespaces; try tools/with-namespaces COMMAND)",
            file=sys.stderr,
        )
    if len(skipped) == len(scenarios):
        sys.exit(SKIPPED_EXIT_STATUS)
    return [scenario for scenario in scenarios if works_on_loopback(scenario)]
