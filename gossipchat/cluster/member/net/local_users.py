"""
Keep the other users of this host out of a node that has no key and listens on loopback.

File permissions protect such a node's data directory and its client API, but any user
can connect to a loopback port. The node therefore asks the kernel whose socket is at
the other end.
"""

import os
import sys
from collections.abc import Callable, Iterable
from typing import Self

from gossipchat.base.system.socket_owners import SocketOwners
from gossipchat.base.types import Address

ROOT = 0


class LocalUsers:
    """
    The users that a node trusts: its own, root, and those who run its seeds.

    Args:
        owners: Identifies the users. This object takes it over.
        bound: The address that the node listens on.
        seeds: Returns the addresses of the node's seeds on this host.

    Attributes:
        admits_anyone: While this is set, every user who turns up becomes trusted.
    """

    def __init__(
        self,
        owners: SocketOwners,
        bound: Address,
        seeds: Callable[[], Iterable[Address]],
    ) -> None:
        self.owners = owners
        self.bound = bound
        self.admits_anyone = False
        self._seeds = seeds
        self._trusted = {ROOT}

    @classmethod
    def open(
        cls, bound: Address, seeds: Callable[[], Iterable[Address]]
    ) -> Self | None:
        """Return None unless the system tells who owns the node's own two sockets."""
        try:
            owners = SocketOwners()
        except OSError:
            return None
        # Sandboxes and small kernels may lack the interface for one protocol or both.
        if None in (owners.of_listener(bound), owners.of_udp(bound, bound)):
            owners.close()
            return None
        return cls(owners, bound, seeds)

    def trusts(self, user: int | None) -> bool:
        """Return whether a socket's owner is trusted. An unknown owner never is."""
        if user is None:
            return False
        # A program can change its user after it has started its member.
        if user in self._trusted or (sys.platform != "win32" and user == os.geteuid()):
            return True
        # A seed's connections come from other ports, and its user's other members
        # already have everything that it has.
        if self.admits_anyone or user in map(self.owners.of_listener, self._seeds()):
            self._trusted.add(user)
        return user in self._trusted
