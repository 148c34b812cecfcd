"""Bind a member's port, and choose the address that it advertises."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Sequence
from contextlib import suppress

from twisted.logger import Logger

from gossipchat.base.errors import AddressUnavailableError, UsageError
from gossipchat.base.types import Address
from gossipchat.cluster.member.config.settings import (
    ALL_INTERFACES,
    MemberSettings,
    is_loopback,
)
from gossipchat.cluster.member.net.addresses import (
    ANY_ADDRESS,
    canonical_ip,
    choose_advertise_address,
    external_addresses,
    is_ipv6_only,
    leads_to_this_host,
    source_address_for,
)
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.net.trust import is_private
from gossipchat.cluster.member.seeds import AdvertisedAddress

log = Logger()


class LocalAddress:
    """
    The address that a member listens on, and the one that it advertises.

    Args:
        transport: The transport, which this object starts.
        listen: The address to bind.
        allow_other_port: Whether to use a free port if the given one is taken.
        seed_ips: If the member listens on all interfaces, it prefers to advertise the
            local address that routes to one of these.
        settings: The member's settings.

    Attributes:
        bound: The address that the member listens on.
        advertised: The advertised address, once ``advertise`` has been called.

    Raises:
        UsageError: The address cannot be bound.
    """

    def __init__(
        self,
        transport: Transport,
        listen: Address,
        *,
        allow_other_port: bool,
        seed_ips: Sequence[str],
        settings: MemberSettings,
    ) -> None:
        self._settings = settings
        self._seed_ips = seed_ips
        try:
            self.bound = transport.start(listen)
        except UsageError:
            if not allow_other_port:
                raise
            # If the port was not the problem, this raises the same error again.
            self.bound = transport.start(Address(listen.host, 0))

    def advertise(
        self,
        requested: Address | None,
        on_change: Callable[[Address], None],
        *,
        allow_offline: bool,
    ) -> None:
        """
        Choose the address to advertise.

        Args:
            requested: The configured address, or None to determine it automatically.
            on_change: Called whenever an automatic address changes.
            allow_offline: Whether to use loopback if this host has no network address.

        Raises:
            UsageError: There is no address at which other members could connect.
        """
        bound = self.bound
        try:
            if requested is None:
                address = self.guess()
            else:
                address = choose_advertise_address(bound, requested)
        except AddressUnavailableError as exc:
            if not allow_offline:
                raise
            log.warn("starting offline: {error}", error=str(exc))
            address = Address("127.0.0.1", bound.port)
        self.advertised = AdvertisedAddress(
            address=address,
            is_settled=requested is not None or address == bound,
            route_to=self._route_to,
            on_change=on_change,
        )

    def is_own(self, address: Address) -> bool:
        """Return whether a connection to an address would reach this member."""
        if address in (self.advertised.address, self.bound):
            return True
        bound_ip = ipaddress.ip_address(self.bound.host)
        if address.port != self.bound.port or not bound_ip.is_unspecified:
            return False
        is_served = bound_ip.version == 6 or ":" not in address.host
        return is_served and leads_to_this_host(address.host)

    def guess(self) -> Address:
        """Return the best address to advertise now, or raise ``UsageError``."""
        for seed_ip in self._seed_ips:
            local_ip = self._route_to(seed_ip)
            if local_ip is not None and not is_loopback(local_ip):
                return Address(local_ip, self.bound.port)
        return guess_address(self._settings, self._advertisable())

    def _advertisable(self) -> Address:
        """Return the bound address, narrowed to the IP version that is preferred."""
        has_both_versions = self.bound.host == ANY_ADDRESS.host
        # Every laptop must reach a server, and many networks have only IPv4.
        if self._settings.server and has_both_versions and not is_ipv6_only():
            return Address(ALL_INTERFACES, self.bound.port)
        return self.bound

    def _route_to(self, host: str) -> str | None:
        """Return the local IP that routes to a host, or None if none is usable."""
        # A seed's name may resolve to IPv6 as well, which an IPv4 socket cannot serve.
        if ":" in host and ":" not in self._advertisable().host:
            return None
        return source_address_for(host)


def guess_address(settings: MemberSettings, bound: Address) -> Address:
    """
    Return the address to advertise until contact with a member shows a better one.

    Raises:
        AddressUnavailableError: This host has no address, or has several and nothing
            would ever tell which of them is right.
    """
    if settings.replaces_agent and bound.host == ALL_INTERFACES:
        # An agent prefers a private address even to that of the default route.
        host = private_host(bound.host)
        if host is not None:
            return Address(host, bound.port)
    try:
        return choose_advertise_address(bound)
    except AddressUnavailableError:
        candidates = external_addresses(bound)
        if not (candidates and settings.seeds):
            raise
    # Joining a seed that has a name corrects the guess, once the name has resolved.
    routed = {source_address_for(ip) for ip, _ in settings.seeds if canonical_ip(ip)}
    return next((each for each in candidates if each.host in routed), candidates[0])


def private_host(listen_host: str) -> str | None:
    """
    Return a private address of this host, preferably that of its default route.

    A node without a key advertises it, because others would ignore a public address.
    """
    bound = Address(listen_host, 0)
    candidates = external_addresses(bound)
    with suppress(UsageError):  # The host is offline, or has no default route.
        candidates.insert(0, choose_advertise_address(bound))
    return next((each.host for each in candidates if is_private(each.host)), None)
