"""
Run a node that the demo can partition from other nodes.

Usage: ``python -m gossipchat.demo.node_process HOST PARENT_PID [NODE OPTIONS]``

Each line on standard input replaces the list of blocked IP addresses, and an empty line
clears it. The process attaches a BPF filter to each of its sockets, which makes the
kernel drop packets from those addresses. Unlike a firewall rule, this does not require
root. The filter only affects incoming packets, but the demo updates every node, so
traffic stops in both directions. The node itself is unaware of the filter.
"""

import ctypes
import os
import signal
import socket
import struct
import sys
from collections.abc import Sequence
from typing import Any

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.main import installReactor
from twisted.python.failure import Failure
from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]
from zope.interface import implementer

STDIN_FD = 0

# Linux constants that Python's standard library does not define.
SO_ATTACH_FILTER = 26
PR_SET_PDEATHSIG = 1
SKF_NET_OFF = 0xFFF0_0000  # A filter sees the IP header at this offset.

SOURCE_ADDRESS_OFFSET = SKF_NET_OFF + 12

# Classic BPF opcodes. See Documentation/networking/filter.rst in the Linux source.
LOAD_WORD = 0x20
JUMP_IF_EQUAL = 0x15
RETURN = 0x06

# A filter returns the number of bytes of the packet to keep.
ACCEPT = 0xFFFF_FFFF
DROP = 0

INSTRUCTION = struct.Struct("HBBI")
"""``struct sock_filter``: opcode, jump if true, jump if false, and operand."""


class FilteringReactor(EPollReactor):
    """
    A reactor whose sockets drop packets from blocked hosts.

    Args:
        local_host: The node's IP address.
    """

    def __init__(self, local_host: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._local_host = local_host
        self._blocked_hosts: Sequence[str] = ()

    def set_blocked_hosts(self, hosts: Sequence[str]) -> None:
        """Replace the list of IP addresses whose packets are dropped."""
        self._blocked_hosts = hosts
        attach_filter_to_all_sockets(hosts)

    def connectTCP(  # noqa: N802
        self,
        host: str,
        port: int,
        factory: Any,
        timeout: float = 30.0,
        bindAddress: Any = None,  # noqa: N803
    ) -> Any:
        """Connect from the node's own address, so that peers can filter by it."""
        source = (self._local_host, 0)
        connector = super().connectTCP(host, port, factory, timeout, source)
        # The socket exists now, but it does not connect until the reactor's next
        # iteration, so no packet can slip past the filter.
        attach_filter_to_all_sockets(self._blocked_hosts)
        return connector


@implementer(IReadDescriptor)
class BlocklistReader:
    """Read lists of blocked hosts from standard input and apply them to a reactor."""

    def __init__(self, reactor: FilteringReactor) -> None:
        self._reactor = reactor

    def fileno(self) -> int:
        """Return the file descriptor of standard input."""
        return STDIN_FD

    def logPrefix(self) -> str:
        """Return the name that Twisted uses for this reader in the log."""
        return "blocklist"

    def doRead(self) -> None:  # noqa: N802
        """Apply the most recent list, or stop reading at end-of-file."""
        *lines, _ = os.read(STDIN_FD, 65536).decode("ascii").split("\n")
        if lines:
            self._reactor.set_blocked_hosts(lines[-1].split())
        else:
            self._reactor.removeReader(self)  # type: ignore[no-untyped-call]

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing, so that the packet filter stays in place after stdin closes."""


def attach_filter_to_all_sockets(blocked_hosts: Sequence[str]) -> None:
    """
    Attach a packet filter to every IPv4 socket of this process.

    Connections that are accepted later inherit the filter of the listening socket.
    """
    program = build_filter(blocked_hosts)
    buffer = ctypes.create_string_buffer(program, len(program))
    instruction_count = len(program) // INSTRUCTION.size
    sock_fprog = struct.pack("HP", instruction_count, ctypes.addressof(buffer))
    for fd in os.listdir("/proc/self/fd"):
        try:
            sock = socket.socket(fileno=int(fd))
        except OSError:  # The descriptor is not a socket.
            continue
        if sock.family == socket.AF_INET:
            sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, sock_fprog)
        sock.detach()  # The descriptor belongs to the node and must stay open.


def build_filter(blocked_hosts: Sequence[str]) -> bytes:
    """Build a classic BPF program that drops packets from the given IPv4 addresses."""
    program = [INSTRUCTION.pack(LOAD_WORD, 0, 0, SOURCE_ADDRESS_OFFSET)]
    for index, host in enumerate(blocked_hosts):
        address = int.from_bytes(socket.inet_aton(host), "big")
        # On a match, skip the remaining comparisons and the ACCEPT instruction.
        distance_to_drop = len(blocked_hosts) - index
        program.append(INSTRUCTION.pack(JUMP_IF_EQUAL, distance_to_drop, 0, address))
    program.append(INSTRUCTION.pack(RETURN, 0, 0, ACCEPT))
    program.append(INSTRUCTION.pack(RETURN, 0, 0, DROP))
    return b"".join(program)


def exit_with_parent(parent_pid: int) -> None:
    """Ask the kernel to kill this process when its parent exits for any reason."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent_pid:  # The parent exited before the call above.
        os._exit(1)


def main() -> None:
    """Install the filtering reactor, and run the node on it with twistd."""
    host, parent_pid, *node_options = sys.argv[1:]
    exit_with_parent(int(parent_pid))

    reactor = FilteringReactor(host)
    installReactor(reactor)
    reader = BlocklistReader(reactor)
    reactor.addReader(reader)  # type: ignore[no-untyped-call]
    # A node that is restarted during a partition must apply the first list before it
    # contacts its seeds.
    reactor.callWhenRunning(reader.doRead)

    options = ServerOptions()
    options.parseOptions(["--nodaemon", "--pidfile=", "gossipchat", *node_options])
    runApp(options)


if __name__ == "__main__":
    main()
