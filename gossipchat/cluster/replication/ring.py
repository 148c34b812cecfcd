"""A group of members that the overlay keeps connected, in the order of their keys."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from random import Random

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.replication.config import ReplicationConfig

MAX_SCANNED = 256
"""Size of a ring above which ``choose`` tries random members before it scans them."""


class Ring:
    """
    The other live members of a group that accept connections.

    Iteration yields their keys in the order in which they were added.

    Attributes:
        needs_log: Whether the group consists only of the members that store logs.
        had_enough_links: Whether this node has ever had the links that it needs here.
    """

    def __init__(
        self, local_key: AuthorKey, config: ReplicationConfig, *, needs_log: bool
    ) -> None:
        self.needs_log = needs_log
        self.had_enough_links = False
        self._local_key = local_key
        self._config = config
        self._members: dict[AuthorKey, None] = {}
        self._sorted: list[AuthorKey] = []

    def __contains__(self, peer: AuthorKey) -> bool:
        return peer in self._members

    def __iter__(self) -> Iterator[AuthorKey]:
        return iter(self._members)

    def __len__(self) -> int:
        return len(self._members)

    def add(self, peer: AuthorKey) -> None:
        """Add a member, unless it is already in the ring."""
        if peer not in self._members:
            self._members[peer] = None
            insort(self._sorted, peer)

    def discard(self, peer: AuthorKey) -> None:
        """Remove a member, if it is in the ring."""
        if peer in self._members:
            del self._members[peer]
            del self._sorted[bisect_left(self._sorted, peer)]

    def choose(
        self, rng: Random, where: Callable[[AuthorKey], bool]
    ) -> AuthorKey | None:
        """Return a random member that passes a filter, or None if there is none."""
        if len(self) > MAX_SCANNED:
            for _ in range(MAX_SCANNED):
                peer = rng.choice(self._sorted)
                if where(peer):
                    return peer
        candidates = list(filter(where, self))
        return rng.choice(candidates) if candidates else None

    def successors(self) -> Iterator[AuthorKey]:
        """Iterate over the members, starting with the next larger key than ours."""
        first = bisect_right(self._sorted, self._local_key)
        # Starting from a negative index wraps around the end of the ring.
        return (self._sorted[index] for index in range(first - len(self), first))

    @property
    def is_full_mesh(self) -> bool:
        """Whether the group is so small that every member links to every other."""
        return len(self) + 1 <= self._config.full_mesh_size

    @property
    def target(self) -> int:
        """The number of links that this node wants within the group."""
        return self._config.links_for(len(self) + 1)

    @property
    def rank(self) -> int:
        """The number of members whose keys are smaller than this node's."""
        return bisect_left(self._sorted, self._local_key)
