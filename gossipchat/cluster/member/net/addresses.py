"""Resolve host names, list the local interfaces and choose an address to advertise."""

import ipaddress
import os
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from threading import Thread

import ifaddr
from msgspec import Struct
from twisted.internet.defer import Deferred, execute, fail
from twisted.internet.interfaces import IReactorFromThreads

from gossipchat.base.errors import AddressUnavailableError, UsageError
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.daemon_thread import call_in_daemon_thread

DOCUMENTATION_ADDRESSES = {4: "192.0.2.1", 6: "2001:db8::1"}
"""An address reserved for documentation in each IP version (RFC 5737, RFC 3849). No
real network uses these, so looking up the route to one finds the default route."""

VIRTUAL_INTERFACE_PREFIXES = (
    *("docker", "br-", "podman", "virbr", "lxcbr", "lxdbr"),  # Linux
    *("bridge1", "vmnet"),  # macOS
    *("vEthernet (WSL", "vEthernet (Default Switch)"),  # Windows
)
"""Name prefixes of the bridges that lead only to this host's containers and VMs."""

ANY_ADDRESS = Address("::", 0)
"""The wildcard that covers every interface in both IP versions."""

DISCARD_PORT = 9
"""Placeholder port for route lookups, which never send a packet."""

LOOKUP_TIMEOUT = 2.0
"""Maximum seconds that startup waits for the seeds' host names to resolve. Seeds that
take longer are still retried once the node is running."""

Resolver = Callable[[str, int], Sequence[Address]]

# Constants from the Linux headers that the socket module does not provide.
SIOCGIFFLAGS = 0x8913
IFF_RUNNING = 0x40


class NetworkInterface(Struct, frozen=True):
    """A network interface, together with one of its IP addresses."""

    index: int
    name: str
    host: str


# --- Parsing and resolving ------------------------------------------------------------


def canonical_ip(host: str) -> str | None:
    """
    Return the canonical form of an IP literal, or None if the host is a DNS name.

    An IPv4-mapped IPv6 address is converted to IPv4. memberlist compares addresses byte
    by byte, so it would treat the two forms as different addresses.
    """
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return str(address.ipv4_mapped)
    return str(address)


def canonical_address(host: str, port: int) -> Address:
    """Convert an address reported by a socket to the form used in the member list."""
    # This runs for every packet, and IPv4 addresses are already canonical.
    if ":" in host:
        host = canonical_ip(host) or host
    return Address(host, port)


def is_on_lan(host: str) -> bool:
    """Return whether a host is a private IP address other than loopback."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return address.is_private and not address.is_loopback


def udp_socket(host: str) -> socket.socket:
    """Create an unbound UDP socket in the address family of the given IP address."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.socket(family, socket.SOCK_DGRAM)


def resolve(
    reactor: IReactorFromThreads, host: str, port: int
) -> Deferred[tuple[Address, ...]]:
    """
    Resolve a host name without blocking the reactor. See ``resolve_blocking``.

    A lookup can take 30 seconds or more if the DNS server does not respond, so each one
    gets its own thread. To keep the number of threads bounded, wait for the result
    before resolving the same name again.
    """
    if canonical_ip(host):
        return execute(resolve_blocking, host, port)
    try:
        return call_in_daemon_thread(reactor, resolve_blocking, host, port)
    except RuntimeError:
        return fail(UsageError(f"cannot resolve {host!r}: unable to start a thread"))


def resolve_blocking(host: str, port: int) -> tuple[Address, ...]:
    """
    Resolve a host name or IP literal. Only a host name causes a blocking lookup.

    Returns:
        The addresses in the resolver's order, without duplicates. Link-local IPv6
        addresses are omitted.

    Raises:
        UsageError: The host is a link-local IPv6 literal.
        AddressUnavailableError: The name does not resolve to a usable address.
    """
    literal = canonical_ip(host)
    if literal is None:
        return tuple(Address(ip, port) for ip in _look_up(host, port))
    if _is_ipv6_link_local(literal):
        raise UsageError(
            f"{literal} is link-local, so other members cannot use it (it needs an"
            " interface name that they do not know); use another address of that host,"
            " or assign it one from fd00::/8"
        )
    return (Address(literal, port),)


def resolve_seeds(
    seeds: Sequence[tuple[str, int]], resolve: Resolver = resolve_blocking
) -> list[list[str]]:
    """
    Resolve each seed to IP addresses, blocking for up to ``LOOKUP_TIMEOUT``.

    A lookup that fails or takes longer yields no addresses.
    """
    results: dict[tuple[str, int], list[str]] = {}

    def look_up(seed: tuple[str, int]) -> None:
        with suppress(UsageError):
            results[seed] = [address.host for address in resolve(*seed)]

    # A lookup cannot be interrupted. Daemon threads can be abandoned without delaying
    # the process's exit.
    threads = [Thread(target=look_up, args=(seed,), daemon=True) for seed in seeds]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + LOOKUP_TIMEOUT
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return [results.get(seed, []) for seed in seeds]


def _look_up(host: str, port: int) -> list[str]:
    usable = []
    # Malformed names raise several types of exception, not only OSError.
    with suppress(Exception):
        for *_, sockaddr in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            ip = canonical_ip(str(sockaddr[0]))
            if ip and not _is_ipv6_link_local(ip):
                usable.append(ip)
    if not usable:
        raise AddressUnavailableError(
            f"cannot resolve {host!r}: check the spelling and your DNS settings, or use"
            " an IP address"
        )
    return list(dict.fromkeys(usable))


def _is_ipv6_link_local(host: str) -> bool:
    # IPv4 link-local addresses (169.254.0.0/16) need no scope ID, so they are usable.
    return ":" in host and ipaddress.ip_address(host).is_link_local


# --- Local addresses ------------------------------------------------------------------


def not_local_error(host: str) -> AddressUnavailableError:
    """Build the error for listening on an address that this host does not have."""
    return AddressUnavailableError(
        f"{host} is not an address of this host: choose a local listen address, or"
        " 0.0.0.0 for all interfaces",
        option="listen",
    )


def is_local_address(host: str) -> bool:
    """Return whether an IP address is currently assigned to this host."""
    with suppress(OSError), udp_socket(host) as probe:
        probe.bind((host, 0))
        return True
    return False


def leads_to_this_host(host: str) -> bool:
    """Return whether a connection to an IP address would stay on this host."""
    address = ipaddress.ip_address(host)
    return address.is_loopback or address.is_unspecified or host in own_hosts()


def own_hosts() -> frozenset[str]:
    """
    Return the IP addresses of this host's interfaces.

    Unlike ``is_local_address``, this tells other hosts from this one everywhere. A host
    with ``ip_nonlocal_bind``, such as a load balancer, can bind any address.
    """
    with suppress(OSError, ValueError):
        return frozenset(
            address.ip if isinstance(address.ip, str) else address.ip[0]
            for adapter in ifaddr.get_adapters()
            for address in adapter.ips
        )
    return frozenset()


def bridge_hosts() -> frozenset[str]:
    """Return this host's addresses on the networks of its own containers and VMs."""
    with suppress(OSError, ValueError):
        return frozenset(
            interface.host
            for interface in _running_interfaces()
            if interface.name.startswith(VIRTUAL_INTERFACE_PREFIXES)
        )
    return frozenset()


def interface_hosts(name: str) -> list[str]:
    """Return an interface's IP addresses, IPv4 first, except the link-local ones."""
    hosts = [
        address.ip if isinstance(address.ip, str) else address.ip[0]
        for adapter in ifaddr.get_adapters()
        for address in adapter.ips
        if address.nice_name == name
    ]
    usable = [host for host in hosts if not ipaddress.ip_address(host).is_link_local]
    return sorted(usable, key=lambda host: ":" in host)


def source_address_for(host: str) -> str | None:
    """
    Return the local address from which packets to an IP address would be sent.

    Connecting a UDP socket only consults the routing table, so no packet is sent. The
    result is None if there is no route, or if the source is a link-local IPv6 address.
    """
    with suppress(OSError), udp_socket(host) as probe:
        probe.connect((host, DISCARD_PORT))
        source = probe.getsockname()[0]
        if not _is_ipv6_link_local(source):
            return canonical_ip(source)
    return None


def interfaces_for(bound: str) -> list[NetworkInterface]:
    """
    Return the running interfaces through which a listening socket can be reached.

    Args:
        bound: The IP address that the socket is bound to.

    Returns:
        For a specific address, the interface that has it. For a wildcard address, the
        first address of each interface in each IP version that the socket accepts,
        excluding loopback and link-local IPv6 addresses.
    """
    bound_ip = ipaddress.ip_address(bound)
    interfaces: dict[tuple[int, int], NetworkInterface] = {}
    # ifaddr raises ValueError for a netmask that is not a prefix.
    with suppress(OSError, ValueError):
        for interface in _running_interfaces():
            ip = ipaddress.ip_address(interface.host)
            if ip == bound_ip or (ip.is_loopback and bound_ip.is_loopback):
                return [
                    NetworkInterface(
                        index=interface.index, name=interface.name, host=bound
                    )
                ]
            is_usable = not ip.is_loopback and not _is_ipv6_link_local(interface.host)
            # A socket bound to "::" accepts IPv4 as well.
            is_accepted = bound_ip.is_unspecified and ip.version <= bound_ip.version
            if is_accepted and is_usable:
                interfaces.setdefault((interface.index, ip.version), interface)
    return list(interfaces.values())


def share_interface(first: str, second: str) -> bool:
    """Return whether two IP addresses of this host belong to the same interface."""
    indexes = {each.index for host in (first, second) for each in interfaces_for(host)}
    return len(indexes) == 1


def external_addresses(bound: Address) -> list[Address]:
    """Return the addresses at which other hosts can reach a listening socket."""
    return [
        Address(interface.host, bound.port)
        for interface in interfaces_for(bound.host)
        if not interface.name.startswith(VIRTUAL_INTERFACE_PREFIXES)
    ]


def is_ipv6_only() -> bool:
    """Return whether this host is on a network, but can use only IPv6 there."""
    ips = [ipaddress.ip_address(each.host) for each in external_addresses(ANY_ADDRESS)]
    # Some systems assign themselves a link-local address if there is no DHCP server.
    return {ip.version for ip in ips if not ip.is_link_local} == {6}


def has_dual_stack() -> bool:
    """Return whether IPv6 is on, and a socket on ``::`` accepts IPv4 by default."""
    with suppress(OSError), udp_socket(ANY_ADDRESS.host) as probe:
        refuses_ipv4 = probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
        return not refuses_ipv4 and is_local_address("::1")
    return False


def _running_interfaces() -> Iterator[NetworkInterface]:
    """
    Yield every address that is ready for use on a running interface.

    Raises:
        OSError: The operating system cannot list the interfaces.
    """
    for adapter in ifaddr.get_adapters():
        if adapter.index is None or not _has_carrier(adapter.name):
            continue
        for address in adapter.ips:
            host = address.ip if isinstance(address.ip, str) else address.ip[0]
            # An address cannot be bound while it is being checked for duplicates.
            # Windows leaves the addresses of a disconnected adapter in that state.
            if is_local_address(host):
                yield NetworkInterface(
                    index=adapter.index, name=address.nice_name, host=host
                )


def _has_carrier(name: str) -> bool:
    """
    Return whether an interface is up and connected. See netdevice(7).

    On Linux, a disconnected interface often keeps its address. On other systems, this
    always returns True.
    """
    if sys.platform == "linux":
        import fcntl

        request = struct.pack("40s", os.fsencode(name))
        try:
            with udp_socket("0.0.0.0") as any_socket:  # noqa: S104
                response = fcntl.ioctl(any_socket, SIOCGIFFLAGS, request)
        except OSError:  # The interface has just been removed.
            return False
        (flags,) = struct.unpack_from("=16xH", response)
        return bool(flags & IFF_RUNNING)
    return True


# --- The advertise address ------------------------------------------------------------


def choose_advertise_address(
    bound: Address,
    requested: Address | None = None,
    route: Callable[[str], str | None] = source_address_for,
    interfaces: Callable[[str], Sequence[NetworkInterface]] = interfaces_for,
) -> Address:
    """
    Choose the address at which other members should contact this node.

    In order of preference, this is the requested address, the bound address unless it
    is a wildcard, the source address of the default route, or the address of the only
    external interface. The last case covers networks that have no router.

    Args:
        bound: The address that the node listens on.
        requested: The value of ``--advertise``, if any. Port 0 means the bound port.
        route: Returns the source address for a destination.
        interfaces: Returns the interfaces that lead to a bound address.

    Raises:
        UsageError: The requested address is a wildcard.
        AddressUnavailableError: There is no suitable address, or there are several.
    """
    if requested is not None:
        if ipaddress.ip_address(requested.host).is_unspecified:
            raise UsageError(
                f"cannot advertise {requested}: other members cannot connect to"
                f" {requested.host}; specify an address at which they can reach this"
                " host",
                option="advertise",
            )
        return Address(requested.host, requested.port or bound.port)
    if not ipaddress.ip_address(bound.host).is_unspecified:
        return bound

    ip_versions = (6, 4) if ":" in bound.host else (4,)
    for version in ip_versions:
        source = route(DOCUMENTATION_ADDRESSES[version])
        if source is not None and not ipaddress.ip_address(source).is_loopback:
            return Address(source, bound.port)
    return _only_external_address(bound, interfaces(bound.host))


def _only_external_address(
    bound: Address, interfaces: Sequence[NetworkInterface]
) -> Address:
    """Return the address of the only interface that leads to other hosts."""
    host_by_index: dict[int, str] = {}
    for interface in interfaces:
        if not interface.name.startswith(VIRTUAL_INTERFACE_PREFIXES):
            host_by_index.setdefault(interface.index, interface.host)
    hosts = list(host_by_index.values())
    if not hosts:
        raise AddressUnavailableError(
            f"listening on {bound}, but this host has no address that other members can"
            " reach (link-local IPv6 is not supported): connect it to a network, or"
            f" specify the address to advertise, as HOST:{bound.port}",
            option="advertise",
        )
    if len(hosts) > 1:
        raise AddressUnavailableError(
            f"listening on {bound}, but cannot tell whether to advertise"
            f" {' or '.join(hosts)}: specify one, as HOST:{bound.port}",
            option="advertise",
        )
    return Address(hosts[0], bound.port)


def resolve_local_addresses(
    listen: tuple[str, int],
    advertise: tuple[str, int] | None,
    guess: Callable[[Address], Address] = choose_advertise_address,
) -> tuple[Address, Address | None]:
    """
    Resolve and validate the listen and advertise addresses at startup. This blocks.

    Args:
        listen: The host and port to listen on.
        advertise: The host and port to advertise, if they are configured.
        guess: Chooses what to advertise otherwise, given the listen address.

    Raises:
        AddressUnavailableError: This host does not have the address, or does not have
            it yet, so a later attempt may succeed.
        UsageError: Other members could never connect to the address.
    """
    bound = resolve_blocking(*listen)[0]
    requested = None
    if advertise is not None:
        candidates = resolve_blocking(*advertise)
        # If a name has both IP versions, more members can reach the IPv4 address.
        if ":" not in bound.host or bound.host == ANY_ADDRESS.host:
            candidates = tuple(sorted(candidates, key=lambda each: ":" in each.host))
        requested = candidates[0]
    if not is_local_address(bound.host):
        raise not_local_error(bound.host)
    # Fail early if there is no address to advertise.
    if requested is None:
        guess(bound)
    else:
        choose_advertise_address(bound, requested)
    return bound, requested
