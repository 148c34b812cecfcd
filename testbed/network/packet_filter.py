"""
Drop packets between hosts to create partitions and packet loss.

Packets are dropped as the bridge forwards them, so the sender gets no feedback, as if a
router had failed. Dropping them in the sender's namespace would make its system calls
return errors. This requires ``nft`` with support for the bridge family.
"""

import subprocess
from collections.abc import Sequence

TABLE = "bridge bench"
CHAIN = f"{TABLE} faults"
PERMANENT_CHAIN = f"{TABLE} links"


class PacketFilter:
    """The nftables rules of one bridge. Initially, all packets are forwarded."""

    def __init__(self, bridge_namespace: str) -> None:
        self._namespace = bridge_namespace
        hook = "{ type filter hook forward priority 0; }"
        nft(self._namespace, f"add table {TABLE}")
        for chain in (CHAIN, PERMANENT_CHAIN):
            nft(self._namespace, f"add chain {chain} {hook}")

    def partition(self, groups: Sequence[Sequence[str]]) -> None:
        """Drop all packets between different groups of IP addresses."""
        for group in groups:
            others = [ip for other in groups if other is not group for ip in other]
            self._drop(f"ip saddr {_nft_set(group)} ip daddr {_nft_set(others)}")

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

    def _drop(self, condition: str) -> None:
        nft(self._namespace, f"add rule {CHAIN} {condition} drop")


def nft(namespace: str, command: str) -> None:
    """Run an nft command in a namespace, and raise ``CalledProcessError`` on error."""
    subprocess.run(
        ["ip", "netns", "exec", namespace, "nft", command],
        check=True,
        capture_output=True,
    )


def _at_random(fraction: float) -> str:
    return f"numgen random mod 1000 < {fraction * 1000:.0f}"


def _nft_set(addresses: Sequence[str]) -> str:
    return "{ " + ", ".join(addresses) + " }"
