"""Names to addresses, which of its own a machine tells others, and who uses one."""

import fcntl
import ipaddress
import os
import socket
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from threading import Thread

from msgspec import Struct
from twisted.internet.defer import Deferred, execute, fail
from twisted.internet.interfaces import IReactorFromThreads

from gossipchat.errors import AddressUnavailableError, UsageError
from gossipchat.types import Address

DOCUMENTATION_ADDRESSES = {4: "192.0.2.1", 6: "2001:db8::1"}
"""Addresses of nobody (RFC 5737, RFC 3849): by which way would they be reached?"""

VIRTUAL_INTERFACE_PREFIXES = ("docker", "br-", "podman", "virbr", "lxcbr", "lxdbr")
"""How the names of those begin that lead to this machine's own guests only."""


def canonical_ip(host: str) -> str | None:
    """
    The canonical text of an IP literal; None when *host* is a name.

    A v4-mapped address becomes IPv4: two spellings of one address would be two
    members' addresses to memberlist, which compares bytes.
    """
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    return str(getattr(address, "ipv4_mapped", None) or address)


def canonical_address(host: str, port: int) -> Address:
    """What a socket says of its peer, in the spelling that members use."""
    return Address((canonical_ip(host) or host) if ":" in host else host, port)


def udp_socket(host: str) -> socket.socket:
    """A new one of the family of *host*."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.socket(family, socket.SOCK_DGRAM)


def resolve(
    reactor: IReactorFromThreads, host: str, port: int
) -> Deferred[tuple[Address, ...]]:
    """
    Like ``resolve_blocking``, without holding up the reactor.

    A name service that is silent takes half a minute and more to give up, and nothing
    can call it back. In the reactor's pool such look-ups would hold up all else that
    needs a thread, and the end of the process. So each has a thread of its own that
    dies with the process; don't ask for the same name again before it has answered.
    """
    if canonical_ip(host):
        return execute(resolve_blocking, host, port)
    fires: Deferred[tuple[Address, ...]] = Deferred()

    def work() -> None:
        found = execute(resolve_blocking, host, port)
        reactor.callFromThread(found.chainDeferred, fires)

    try:
        Thread(target=work, name="look-up", daemon=True).start()
    except RuntimeError:  # the system has no thread for us now
        return fail(UsageError(f"{host!r} can't be looked up: there is no thread"))
    return fires


def resolve_blocking(host: str, port: int) -> tuple[Address, ...]:
    """
    The addresses of *host*, in the system's order, without repeats. Blocks, unless it
    is an IP literal. Raises UsageError when it has none that others could reach.
    """
    literal = canonical_ip(host)
    if literal and _is_link_local(literal):
        raise UsageError(
            f"{literal} is link-local: it counts only with the name of a network card,"
            " which members can't tell each other; take another address of that"
            " machine, or give it one of fd00::/8"
        )
    if literal:
        return (Address(literal, port),)
    with suppress(Exception):  # whatever is wrong with the name, it leads nowhere
        known = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        found = (canonical_ip(str(where[0])) for *_, where in known)
        if hosts := [one for one in found if one and not _is_link_local(one)]:
            return tuple(Address(one, port) for one in dict.fromkeys(hosts))
    raise AddressUnavailableError(
        f"no address is known for {host!r}: check the spelling and the name service,"
        " or write an IP address"
    )


def _is_link_local(host: str) -> bool:
    """Of IPv6. Those of IPv4 (169.254.0.0/16) need no card's name, and will do."""
    return ":" in host and ipaddress.ip_address(host).is_link_local


def not_local_error(host: str) -> AddressUnavailableError:
    """What a person reads who wants to listen on *host*, which is not here."""
    return AddressUnavailableError(
        f"{host} is not an address of this machine: choose one that is with --listen"
        " HOST:PORT, or 0.0.0.0 for all"
    )


def is_local_address(host: str) -> bool:
    """Whether *host*, an IP address, is one of this machine's now."""
    with suppress(OSError), udp_socket(host) as probe:
        probe.bind((host, 0))
        return True
    return False


def source_address_for(host: str) -> str | None:
    """The own address from which the system would reach *host*; nothing is sent."""
    with suppress(OSError), udp_socket(host) as probe:
        probe.connect((host, 9))
        if not _is_link_local(own := probe.getsockname()[0]):
            return canonical_ip(own)
    return None


class NetworkInterface(Struct, frozen=True):
    """A network card, by the system's number and name, and one address of it."""

    index: int
    name: str
    host: str


def interfaces_for(bound: str) -> list[NetworkInterface]:
    """
    The cards that are up and lead to who listens on *bound*. If that is all addresses:
    the first address of each card in each family, but for loopback and link-local ones.
    None where the system does not tell, as only Linux does.
    """
    address = ipaddress.ip_address(bound)
    found: dict[tuple[int, int], NetworkInterface] = {}
    with suppress(OSError):
        for card in _own_addresses():
            own = ipaddress.ip_address(card.host)
            if own == address or (own.is_loopback and address.is_loopback):
                return [NetworkInterface(card.index, card.name, bound)]
            is_local = own.is_loopback or _is_link_local(card.host)
            is_heard = address.is_unspecified and own.version <= address.version
            if is_heard and not is_local:
                found.setdefault((card.index, own.version), card)
    return list(found.values())


RTM_NEWADDR, RTM_GETADDR, NLM_F_REQUEST_DUMP = 20, 22, 0x301
IFA_ADDRESS, IFA_LOCAL, IFA_F_TENTATIVE = 1, 2, 0x40
SIOCGIFFLAGS, IFF_RUNNING = 0x8913, 0x40


def _own_addresses() -> Iterator[NetworkInterface]:
    """What ``ip address`` lists of cards that run (rtnetlink(7)). Raises OSError."""
    if not hasattr(socket, "AF_NETLINK"):
        return
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW) as kernel:
        kernel.send(struct.pack("=IHH16x", 24, RTM_GETADDR, NLM_F_REQUEST_DUMP))
        while True:
            for kind, message in _records(kernel.recv(32768), "=IH10x"):
                if kind != RTM_NEWADDR:  # the end, or an error
                    return
                flags, number = struct.unpack_from("=2xBxI", message)
                told = dict(_records(message[8:], "=HH"))
                packed = told.get(IFA_LOCAL) or told.get(IFA_ADDRESS, b"")
                is_ready = len(packed) in (4, 16) and not flags & IFA_F_TENTATIVE
                if is_ready and _runs(kernel, name := socket.if_indextoname(number)):
                    yield NetworkInterface(
                        number, name, str(ipaddress.ip_address(packed))
                    )


def _records(data: bytes, head: str) -> Iterator[tuple[int, bytes]]:
    """Kind and body of netlink's messages or attributes, which begin with *head*."""
    while data:
        length, kind = struct.unpack_from(head, data)
        yield kind, data[struct.calcsize(head) : length]
        data = data[length + -length % 4 :]


def _runs(kernel: socket.socket, card: str) -> bool:
    """Whether *card* is up, and its cable plugged in (netdevice(7))."""
    request = struct.pack("40s", os.fsencode(card))
    (flags,) = struct.unpack_from("=16xH", fcntl.ioctl(kernel, SIOCGIFFLAGS, request))
    return bool(flags & IFF_RUNNING)


def choose_advertise_address(
    bound: Address,
    requested: Address | None = None,
    route: Callable[[str], str | None] = source_address_for,
    interfaces: Callable[[str], Sequence[NetworkInterface]] = interfaces_for,
) -> Address:
    """
    The address to tell others.

    *wanted* if given (its port 0 means the bound one); else *bound*, unless that is
    all addresses (``0.0.0.0``, ``::``): then the one by which this machine reaches
    the outside or, on a network without a router, the only one that it has. Raises
    AddressUnavailableError when there is no such.
    """
    if requested is not None:
        host, port = requested.host, requested.port or bound.port
        if ipaddress.ip_address(host).is_unspecified:
            raise UsageError(
                f"--advertise {requested}: others can't reach {host}:"
                " name the one address by which they reach this machine"
            )
        return Address(host, port)
    if not ipaddress.ip_address(bound.host).is_unspecified:
        return bound
    for version in (6, 4) if ":" in bound.host else (4,):
        own = route(DOCUMENTATION_ADDRESSES[version])
        if own is not None and not ipaddress.ip_address(own).is_loopback:
            return Address(own, bound.port)
    outer: dict[int, str] = {}
    for card in interfaces(bound.host):
        if not card.name.startswith(VIRTUAL_INTERFACE_PREFIXES):
            outer.setdefault(card.index, card.host)
    if len(hosts := list(outer.values())) == 1:
        return Address(hosts[0], bound.port)
    if not hosts:
        raise AddressUnavailableError(
            f"listening on {bound}, but this machine has no address that others can"
            " reach (link-local IPv6 won't do): connect it, or name one with"
            f" --advertise HOST:{bound.port}"
        )
    raise AddressUnavailableError(
        f"listening on {bound}, and it is not obvious whether others reach"
        f" {' or '.join(hosts)}: say which with --advertise HOST:{bound.port}"
    )


def resolve_local_addresses(
    listen: tuple[str, int], advertise: tuple[str, int] | None
) -> tuple[Address, Address | None]:
    """
    Both as addresses, for the start. Raises AddressUnavailableError when this machine does not have
    them (yet), UsageError when others could never reach them.
    """
    bound, wanted = (
        resolve_blocking(*listen)[0],
        advertise and resolve_blocking(*advertise)[0],
    )
    if not is_local_address(bound.host):
        raise not_local_error(bound.host)
    choose_advertise_address(bound, wanted)
    return bound, wanted


NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
ANY, TCP_LISTEN = -1, 10


def connection_uid(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """
    The user id behind the end *client* of a connection with *server*, looked up in
    the kernel (sock_diag(7)): that takes a tenth of a millisecond, and no rights.

    None: *client* is no address of loopback, the client has closed, or the kernel
    does not say (in a container, the client is outside of it).
    """
    # A client that speaks IPv4 is listed so, though the server takes both.
    one = ipaddress.ip_address(canonical_address(*client).host)
    other = ipaddress.ip_address(canonical_address(*server).host)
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
