"""
The local addresses at which a node without a key belongs, which are its *homes*.

A café's network is as private as an office's, so a caller's address cannot tell them
apart. The node's own address can: it has another one at the café, at which it has never
met its cluster.
"""

from collections.abc import Callable, Iterable

from gossipchat.cluster.member.net.addresses import own_hosts, source_address_for

MAX_FORMER_HOMES = 8
"""Number of homes that are kept while this host does not have their addresses. Each is
one more chance that a strange network hands out the same address."""


class Homes:
    """
    The homes of one node.

    Args:
        addresses: The homes so far, oldest first.
        route: Returns the local address that routes to a host, if there is one.
        list_own_hosts: Returns the addresses of this host's interfaces.

    Attributes:
        on_change: Called after a home has been added.
    """

    def __init__(
        self,
        addresses: Iterable[str],
        route: Callable[[str], str | None] = source_address_for,
        list_own_hosts: Callable[[], frozenset[str]] = own_hosts,
    ) -> None:
        self.addresses = list(addresses)
        self.route = route
        self.on_change: Callable[[], None] = lambda: None
        self._list_own_hosts = list_own_hosts

    def add_current(self) -> None:
        """Add every address that this host has now."""
        self._add(sorted(self._list_own_hosts()))

    def add_route_to(self, host: str) -> None:
        """Add the local address from which another host is reached."""
        local = self.route(host)
        if local is not None:
            self._add([local])

    def _add(self, addresses: Iterable[str]) -> None:
        new = [each for each in addresses if each not in self.addresses]
        if not new:
            return
        current = self._list_own_hosts()
        former = [each for each in self.addresses if each not in current]
        forgotten = former[:-MAX_FORMER_HOMES]
        kept = [each for each in self.addresses if each not in forgotten]
        self.addresses = [*kept, *new]
        self.on_change()
