"""Set up the tests' process harness, ``testbed.lab``, for taking measurements."""

import shutil
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

from bench.harness.loopback import SKIPPED_EXIT_STATUS
from testbed.lab import Lab, loopback_host
from testbed.lab.lab import CONNECT_TIMEOUT
from testbed.lab.namespaces import NamespaceLab
from testbed.network.cleanup import (
    exit_on_termination_signals,
    new_work_dir,
    remove_leftovers,
)
from testbed.network.config import NetworkConfig
from testbed.network.interfaces import delay_unavailable_reason
from testbed.network.namespaces import enlarge_arp_table, namespaces_unavailable_reason

LOOPBACK = NetworkConfig(loopback=True)

HOSTS_PER_SUBNET = 250


class LoopbackLab(Lab):
    """A lab in which each process has a loopback address of its own."""

    def __init__(self) -> None:
        remove_leftovers()
        super().__init__(_ignore_timing, home=new_work_dir())
        self._addresses: dict[str, str] = {}
        self._reserved = [self.host]
        """The first address of each subnet, which reserves the others too."""

    def host_of(self, name: str) -> str:
        """Return the named process's IP address, assigning one on first use."""
        if name not in self._addresses:
            subnet, offset = divmod(len(self._addresses), HOSTS_PER_SUBNET)
            if subnet == len(self._reserved):
                self._reserved.append(loopback_host())
            prefix = self._reserved[subnet].rpartition(".")[0]
            self._addresses[name] = f"{prefix}.{offset + 1}"
        return self._addresses[name]

    def connect_locally(self, name: str, port: int) -> socket.socket:
        """Open a TCP connection to a port at the named process's address."""
        return socket.create_connection((self.host_of(name), port), CONNECT_TIMEOUT)

    def command_prefix(self, name: str) -> tuple[str, ...]:
        """Return the arguments that make a process exit with the benchmark."""
        # If the benchmark is killed, there is no namespace in which the next one could
        # find the process.
        prefix = ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()
        return (*prefix, *super().command_prefix(name))


@contextmanager
def open_lab(network: NetworkConfig = LOOPBACK) -> Iterator[Lab]:
    """
    Provide a lab whose processes start cold, and remove everything in it afterward.

    The program exits if this system cannot provide that kind of network.
    """
    exit_on_termination_signals()
    lab = LoopbackLab() if network.loopback else _new_namespace_lab(network)
    # With autogroups, Linux shares the CPU equally between sessions, and the priorities
    # that benchmarks set would have no effect. See sched(7).
    lab.starts_sessions = False
    with closing(lab):
        try:
            yield lab
        finally:
            # Waiting for each in turn is slow while hundreds of others are still busy.
            lab.signal_all(signal.SIGKILL)


def _new_namespace_lab(network: NetworkConfig) -> NamespaceLab:
    if reason := namespaces_unavailable_reason():
        message = f"skipped: this benchmark requires network namespaces ({reason})"
        print(message, file=sys.stderr)
        sys.exit(SKIPPED_EXIT_STATUS)
    if network.delay_ms and (reason := delay_unavailable_reason()):
        sys.exit(f"--delay requires TAP devices: {reason}")
    enlarge_arp_table()
    return NamespaceLab(_ignore_timing, config=network, home=new_work_dir())


def _ignore_timing(description: str, seconds: float) -> None:
    pass
