"""Test a program through a network partition, in one process and without privileges."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.firewall import FIREWALL, Partition
from gossipchat.library.base import BaseCluster

__all__ = ["partition"]


@contextmanager
def partition(*groups: BaseCluster | Iterable[BaseCluster]) -> Iterator[None]:
    """
    Keep the members of different groups from reaching each other, within a ``with``.

    A member that is in no group reaches all the others, so leaving one out cuts only
    some links. Nothing crosses the partition once the block has begun, but the members
    take a few seconds to notice that. Partitions can be nested.

    Args:
        *groups: Each is a member or several, all of them running in this process. A
            member that later starts at the address of one of them takes its place.

    Raises:
        UsageError: There are fewer than two groups, or a member is in two of them, is
            not running, or has ``process=True``.
    """
    if len(groups) < 2:
        raise UsageError(
            "a partition needs at least two groups, as in partition([a, b], [c])"
        )
    sides = [set(_addresses_of(group)) for group in groups]
    if len(set().union(*sides)) < sum(map(len, sides)):
        raise UsageError("a member can be in only one group of a partition")

    cut = Partition(sides)
    try:
        FIREWALL.change(add=[cut])
        yield
    finally:
        FIREWALL.change(remove=[cut])


def _addresses_of(group: BaseCluster | Iterable[BaseCluster]) -> Iterator[Address]:
    for cluster in group if isinstance(group, Iterable) else [group]:
        if not isinstance(cluster, BaseCluster):
            raise UsageError(
                "a partition's groups consist of Cluster, AsyncCluster or"
                f" TwistedCluster objects, not {type(cluster).__name__}"
            )
        member = cluster._running()
        yield member.bound
        yield member.address
