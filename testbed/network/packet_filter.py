"""
Drop packets between hosts to create partitions and packet loss.

Packets are dropped as the bridge forwards them, so the sender gets no feedback, as if a
router had failed. Dropping them in the sender's namespace would make its system calls
return errors. This requires ``nft`` with support for the bridge family.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import permutations

from testbed.network.interfaces import ip

TABLE = "bridge gossipchat"
CHAIN = f"{TABLE} faults"
PERMANENT_CHAIN = f"{TABLE} links"


class PacketFilter:
    """The nftables rules of one bridge. Initially, all packets are forwarded."""

    def __init__(self, bridge_namespace: str) -> None:
        self._namespace = bridge_namespace
        hook = "{ type filter hook forward priority 0; }"
        chains = [f"add chain {chain} {hook}" for chain in (CHAIN, PERMANENT_CHAIN)]
        nft(self._namespace, f"add table {TABLE}", *chains)

    def partition(self, groups: Sequence[Sequence[str]]) -> None:
        """Drop all packets between different groups of IP addresses."""
        self._drop(
            *(
                f"ip saddr {_nft_set(source)} ip daddr {_nft_set(destination)}"
                for source, destination in permutations(groups, 2)
            )
        )

    def block(self, routes: Iterable[tuple[str, str]]) -> None:
        """Drop all packets from the first IP address of each pair to the second."""
        targets = defaultdict[str, list[str]](list)
        for source, target in routes:
            targets[source].append(target)
        self._drop(
            *(
                f"ip saddr {source} ip daddr {_nft_set(addresses)}"
                for source, addresses in targets.items()
            )
        )

    def drop_matching(self, address: str, condition: str) -> None:
        """Drop the packets from and to an address that match an nftables condition."""
        self._drop(f"ip saddr {address} {condition}", f"ip daddr {address} {condition}")

    def drop_randomly(self, fraction: float, destinations: Sequence[str] = ()) -> None:
        """Drop a fraction of all IP packets, or of those sent to certain addresses."""
        if destinations:
            selector = f"ip daddr {_nft_set(destinations)}"
        else:
            selector = "meta protocol ip"
        self._drop(f"{selector} {_at_random(fraction)}")

    def make_lossy(self, fraction: float, field: str, address: str) -> None:
        """
        Drop a fraction of the packets from or to an address, even after ``clear``.

        ``field`` is ``saddr`` to match the source or ``daddr`` to match the
        destination.
        """
        condition = f"ip {field} {address} {_at_random(fraction)}"
        nft(self._namespace, f"add rule {PERMANENT_CHAIN} {condition} drop")

    def clear(self) -> None:
        """
        End all partitions and packet loss, except the loss added by ``make_lossy``.
        """
        nft(self._namespace, f"flush chain {CHAIN}")

    def _drop(self, *conditions: str) -> None:
        rules = [f"add rule {CHAIN} {condition} drop" for condition in conditions]
        nft(self._namespace, *rules)


def nft(namespace: str, *commands: str) -> None:
    """Run nft commands in a namespace, as one transaction."""
    ip("netns", "exec", namespace, "nft", "; ".join(commands))


def _at_random(fraction: float) -> str:
    return f"numgen random mod 1000 < {fraction * 1000:.0f}"


def _nft_set(addresses: Sequence[str]) -> str:
    return "{ " + ", ".join(addresses) + " }"
