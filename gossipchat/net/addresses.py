"""
Names to addresses, and which of a machine's addresses to tell others.
"""

from __future__ import annotations

import fcntl
import ipaddress
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import Thread
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads

from gossipchat.errors import NoAddress, UsageError
from gossipchat.types import Address

NOWHERE = {4: "192.0.2.1", 6: "2001:db8::1"}
"""Addresses of nobody (RFC 5737, RFC 3849): by which way would they be reached?"""

INNER_INTERFACES = ("docker", "br-", "podman", "virbr", "lxcbr", "lxdbr")
"""How the names of those begin that lead to this machine's own guests only."""

SIOCGIFFLAGS, SIOCGIFADDR, IFF_LOOPBACK, IFF_RUNNING = 0x8913, 0x8915, 0x8, 0x40
"""See netdevice(7)."""

RouteTo = Callable[[str], str | None]
"""The own address from which the system would reach a host; None: no way there."""

LookUp = Callable[[str, int], Sequence[str]]
"""The addresses of a host, as text; raises OSError or UnicodeError. It may block."""


def ip_address(host: str) -> str | None:
    """
    The canonical text of an IP literal; None when *host* is a name.

    A v4-mapped address becomes IPv4: two spellings of one address would be two
    members' addresses to memberlist, which compares bytes.
    """
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        address = address.ipv4_mapped
    return str(address)


def getaddrinfo(host: str, port: int) -> list[str]:
    """What the system knows of *host*, in its order."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [str(where[0]) for *_, where in found]


def resolve(
    reactor: IReactorFromThreads, host: str, port: int, look_up: LookUp = getaddrinfo
) -> Deferred[tuple[Address, ...]]:
    """
    The addresses of *host*, in the system's order, without repeats; fails with
    UsageError when it has none. An IP literal needs no look-up.

    A name service that is silent takes half a minute and more to give up, and nothing
    can call it back. In the reactor's pool such look-ups would hold up all else that
    needs a thread, and the end of the process. So each has a thread of its own that
    dies with the process; don't ask for the same name again before it has answered.
    """
    literal = ip_address(host)
    if literal is not None:
        return succeed((Address(literal, port),))
    fires: Deferred[tuple[Address, ...]] = Deferred()

    def work() -> None:
        reactor.callFromThread(answer, _found(host, port, look_up))

    def answer(found: tuple[Address, ...]) -> None:
        if found:
            fires.callback(found)
        else:
            fires.errback(unknown_host(host))

    try:
        Thread(target=work, name="look-up", daemon=True).start()
    except RuntimeError:  # the system has no thread for us now
        return fail(UsageError(f"{host!r} can't be looked up: there is no thread"))
    return fires


def resolve_now(host: str, port: int) -> Address:
    """
    The first address of *host*, for the start, when there is no reactor to hold up.

    Raises UsageError when the name has none.
    """
    literal = ip_address(host)
    found = [Address(literal, port)] if literal else _found(host, port, getaddrinfo)
    if not found:
        raise unknown_host(host)
    return found[0]


def _found(host: str, port: int, look_up: LookUp) -> tuple[Address, ...]:
    try:
        texts = [ip_address(text) for text in look_up(host, port)]
    except Exception:  # unanswered, this name would never be looked up again
        return ()
    return tuple(dict.fromkeys(Address(text, port) for text in texts if text))


def unknown_host(host: str) -> NoAddress:
    """What a person reads of a name that leads nowhere."""
    return NoAddress(
        f"no address is known for {host!r}: check the spelling and the name service,"
        " or write an IP address"
    )


def foreign(host: str) -> NoAddress:
    """What a person reads who wants to listen on *host*, which is not here."""
    return NoAddress(
        f"{host} is not an address of this machine: choose one that is with --listen"
        " HOST:PORT, or 0.0.0.0 for all"
    )


def is_own(host: str) -> bool:
    """Whether *host*, an IP address, is one of this machine's now."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


def route_to(host: str) -> str | None:
    """The own address from which the system would reach *host*; nothing is sent."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            name: Sequence[Any] = probe.getsockname()
    except OSError:
        return None
    return ip_address(str(name[0]))


def interface_addresses() -> list[str]:
    """The IPv4 address of each interface that is connected to other machines."""
    found = []
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            request = struct.pack("40s", name.encode(errors="surrogateescape"))
            try:
                state = fcntl.ioctl(probe, SIOCGIFFLAGS, request)
                address = fcntl.ioctl(probe, SIOCGIFADDR, request)[20:24]
            except OSError:  # it has no address
                continue
            (flags,) = struct.unpack_from("H", state, 16)
            is_inner = flags & IFF_LOOPBACK or name.startswith(INNER_INTERFACES)
            if flags & IFF_RUNNING and not is_inner:
                found.append(socket.inet_ntoa(address))
    return found


def advertised(
    bound: Address,
    wanted: Address | None = None,
    route: RouteTo = route_to,
    interfaces: Callable[[], Sequence[str]] = interface_addresses,
) -> Address:
    """
    The address to tell others.

    *wanted* if given (its port 0 means the bound one); else *bound*, unless that is
    all addresses (``0.0.0.0``, ``::``): then the one by which this machine reaches
    the outside or, on a network without a router, the only one that it has. Raises
    NoAddress when there is no such.
    """
    if wanted is not None:
        host, port = wanted.host, wanted.port or bound.port
        if ipaddress.ip_address(host).is_unspecified:
            raise UsageError(
                f"--advertise {wanted}: others can't reach {host}:"
                " name the one address by which they reach this machine"
            )
        return Address(host, port)
    if not ipaddress.ip_address(bound.host).is_unspecified:
        return bound
    versions = (4,) if ipaddress.ip_address(bound.host).version == 4 else (6, 4)
    for version in versions:
        own = route(NOWHERE[version])
        if own is not None and not ipaddress.ip_address(own).is_loopback:
            return Address(own, bound.port)
    if len(hosts := interfaces()) == 1:
        return Address(hosts[0], bound.port)
    raise NoAddress(
        f"listening on {bound}, and which address others can reach is not obvious:"
        f" name it with --advertise HOST:{bound.port}"
    )


def find_own(
    listen: tuple[str, int], advertise: tuple[str, int] | None
) -> tuple[Address, Address | None]:
    """
    Both as addresses, for the start. Raises NoAddress when this machine does not have
    them (yet), UsageError when others could never reach them.
    """
    bound, wanted = resolve_now(*listen), advertise and resolve_now(*advertise)
    if not is_own(bound.host):
        raise foreign(bound.host)
    advertised(bound, wanted)
    return bound, wanted
