"""
Cut the paths between members on one host, for ``gossipchat.testing`` and the demo.

Unlike the operating system's firewall, this one is portable and needs no privileges. It
applies to every transport in the process, and knows members by the addresses on which
they listen. Datagrams are dropped, and new connections wait for the partition to end.

Open connections are reset. On a real network they would time out, but here the kernel
would keep acknowledging their data. Only the end that has dialed knows the other's
address, so another process needs the same partition for it to hold in both directions.
"""

from collections.abc import Callable, Iterable
from threading import Lock

from gossipchat.base.types import Address

WILDCARD_HOSTS = ("0.0.0.0", "::")  # noqa: S104


class Partition:
    """Groups of addresses that cannot reach each other. Any other reaches them all."""

    def __init__(self, groups: Iterable[Iterable[Address]]) -> None:
        self._groups = {
            address: number for number, group in enumerate(groups) for address in group
        }

    def __contains__(self, address: Address) -> bool:
        """Return whether an address is in one of the groups."""
        return address in self._groups

    def separates(
        self, local: Address, remote: Address, is_own_host: Callable[[str], bool]
    ) -> bool:
        """Return whether a listening address and a peer's are in different groups."""
        ours = self._groups.get(local)
        candidates = [remote]
        if is_own_host(remote.host):
            candidates += [Address(host, remote.port) for host in WILDCARD_HOSTS]
        theirs = next((self._groups[each] for each in candidates if each in self), ours)
        return ours is not None and theirs != ours


class Firewall:
    """
    The partitions that are in force. Any thread may use it.

    Attributes:
        partitions: The partitions. The tuple is replaced, and never changed.
    """

    def __init__(self) -> None:
        self.partitions: tuple[Partition, ...] = ()
        self._lock = Lock()
        self._transports: dict[Callable[[], None], Address] = {}

    def register(self, address: Address, apply: Callable[[], None]) -> None:
        """Have a transport called when the paths from its listening address change."""
        with self._lock:
            self._transports[apply] = address

    def unregister(self, apply: Callable[[], None]) -> None:
        """Undo ``register``."""
        with self._lock:
            del self._transports[apply]

    def change(
        self, *, add: Iterable[Partition] = (), remove: Iterable[Partition] = ()
    ) -> None:
        """Start and end partitions, and return once the transports have followed."""
        added = tuple(add)
        removed = tuple(remove)
        with self._lock:
            kept = (each for each in self.partitions if each not in removed)
            self.partitions = (*kept, *added)
            transports = list(self._transports.items())
        affected = [
            apply
            for apply, address in transports
            if any(address in partition for partition in added + removed)
        ]
        # In the second pass, each reads the others' resets. The caller's next request
        # would otherwise be written to such a connection, and be lost.
        for apply in affected * 2:
            apply()


FIREWALL = Firewall()
