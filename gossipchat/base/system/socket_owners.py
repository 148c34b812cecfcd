"""Ask Linux which user owns a TCP or UDP socket on this host. See sock_diag(7)."""

import socket
import struct
import sys
from contextlib import suppress

from gossipchat.base.types import Address

# Constants from the Linux headers that the socket module does not provide.
NETLINK_SOCK_DIAG = 4
SOCK_DIAG_BY_FAMILY = 20
NLM_F_REQUEST = 1
LOOPBACK_IFINDEX = 1
ALL_STATES = 0xFFFFFFFF
NO_COOKIE = b"\xff" * 8

_HEADER = struct.Struct("=IHH8x")
"""``struct nlmsghdr``: the length, the type and the flags."""

_REQUEST = struct.Struct("=BB2xI2s2s16s16sI8s")
"""``struct inet_diag_req_v2``: the family, the protocol, the states, the source and
destination ports, the two addresses, the interface and the cookie."""

_RESPONSE = struct.Struct("=6xH56xII")
"""``struct inet_diag_msg``: the destination port, the user and the inode."""


class SocketOwners:
    """
    Looks up single sockets, which takes microseconds however many there are.

    A lookup returns a user ID, or None if no process has such a socket.

    Raises:
        OSError: This system has no such interface.
    """

    def __init__(self) -> None:
        self._netlink: socket.socket
        if sys.platform == "linux":
            # The kernel responds before ``send`` returns.
            kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
            self._netlink = socket.socket(socket.AF_NETLINK, kind, NETLINK_SOCK_DIAG)
        else:
            raise OSError("only Linux reports the owners of sockets")

    def close(self) -> None:
        """Release the connection to the kernel."""
        self._netlink.close()

    def of_udp(self, address: Address, peer: Address) -> int | None:
        """Return the owner of the socket that gets a peer's datagrams to an address."""
        # For UDP, the kernel takes the addresses from the peer's point of view.
        found = self._look_up(socket.IPPROTO_UDP, peer, address)
        return None if found is None else found[0]

    def of_listener(self, address: Address) -> int | None:
        """Return the owner of the TCP socket that listens at an address."""
        return self.of_connection(address, Address(address.host, 0))

    def of_connection(self, address: Address, peer: Address) -> int | None:
        """Return the owner of the end of a TCP connection that is at an address."""
        found = self._look_up(socket.IPPROTO_TCP, address, peer)
        # If the connection is gone, the kernel reports any listener at its address.
        return found[0] if found is not None and found[1] == peer.port else None

    def _look_up(
        self, protocol: int, source: Address, destination: Address
    ) -> tuple[int, int] | None:
        """Return a socket's user and its peer's port."""
        request = _REQUEST.pack(
            socket.AF_INET6 if ":" in source.host else socket.AF_INET,
            protocol,
            ALL_STATES,
            source.port.to_bytes(2),
            destination.port.to_bytes(2),
            source.packed,
            destination.packed,
            LOOPBACK_IFINDEX,  # Otherwise a socket that is bound to it is not found.
            NO_COOKIE,
        )
        size = _HEADER.size + len(request)
        header = _HEADER.pack(size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST)
        with suppress(OSError):
            self._netlink.send(header + request)
            response = self._netlink.recv(_HEADER.size + _RESPONSE.size)
            if _HEADER.unpack_from(response)[1] == SOCK_DIAG_BY_FAMILY:
                port, user, inode = _RESPONSE.unpack_from(response, _HEADER.size)
                # A socket that has been closed has no inode, and seems to be root's.
                return (user, socket.ntohs(port)) if inode else None
        return None
