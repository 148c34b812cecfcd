"""
Whose a connection from this machine is, as the kernel says.

A Unix socket tells its peer's user by itself; over loopback TCP the client's own socket
is looked up by its two addresses (sock_diag(7)). That takes a tenth of a millisecond
and no rights, however many connections there are.
"""

import ipaddress
import socket
import struct

from gossipchat.net.addresses import source_of

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
ANY, TCP_LISTEN = -1, 10


def connection_user(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """
    The user id behind the end *client* of a connection with *server*.

    None: *client* is no address of loopback, the client has closed, or the kernel
    does not say (in a container, the client is outside of it).
    """
    # A client that speaks IPv4 is listed so, though the server takes both.
    one = ipaddress.ip_address(source_of(*client).host)
    other = ipaddress.ip_address(source_of(*server).host)
    if not (one.is_loopback and other.is_loopback and one.version == other.version):
        return None
    family = socket.AF_INET if one.version == 4 else socket.AF_INET6
    ends = struct.pack(">HH16s16s", client[1], server[1], one.packed, other.packed)
    # struct inet_diag_req_v2: in any state, with any cookie
    body = struct.pack("=BB2xi36s4xq", family, socket.IPPROTO_TCP, ANY, ends, ANY)
    head = struct.pack("=IHH8x", 16 + len(body), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST)
    try:
        raw = socket.SOCK_RAW | socket.SOCK_NONBLOCK
        with socket.socket(socket.AF_NETLINK, raw, NETLINK_SOCK_DIAG) as kernel:
            kernel.send(head + body)  # it answers before this returns
            # the kind in netlink's header, the rest in struct inet_diag_msg
            answer = kernel.recv(4096)
            kind, state, user, inode = struct.unpack_from("=4xH11xB62xII", answer)
    except (OSError, struct.error):
        return None
    # A socket that its process has closed is listed as root's, without an inode; and in
    # the place of one that is gone, whoever listens on its port.
    is_open = kind == SOCK_DIAG_BY_FAMILY and inode and state != TCP_LISTEN
    return int(user) if is_open else None
