"""Tell the key-value store what membership and replication know of the others."""

from collections.abc import Callable

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.replication.machine import Replication


class MemberListView:
    """
    The ``ClusterView`` of a node. Serf agents have no key, and are left out.

    Args:
        membership: The node's membership state machine.
        replication: The state machine that maintains the node's links.
        is_trying_seeds: Returns whether a seed has yet to answer or fail.
        is_seed: Returns whether an address is that of a seed.
        has_joined: Returns whether the node has joined, or has no seed but itself.
    """

    def __init__(
        self,
        membership: Membership,
        replication: Replication,
        *,
        is_trying_seeds: Callable[[], bool],
        is_seed: Callable[[Address], bool],
        has_joined: Callable[[], bool],
    ) -> None:
        self.members = membership.view
        self._overlay = replication.overlay
        self.local_key = replication.local_key
        self._is_trying_seeds = is_trying_seeds
        self._is_seed = is_seed
        self._has_joined = has_joined

    @property
    def is_connecting(self) -> bool:
        """Whether a seed or a new link has yet to answer or fail."""
        return self.is_linking or self.is_trying_seeds

    @property
    def is_trying_seeds(self) -> bool:
        """Whether a seed has yet to answer or fail."""
        return self._is_trying_seeds()

    @property
    def is_linking(self) -> bool:
        """Whether this member wants more links, and has yet to try."""
        return self._overlay.is_linking(self._overlay.whole_ring)

    @property
    def has_joined(self) -> bool:
        """Whether this member has joined, or has no seed but itself."""
        return self._has_joined()

    @property
    def is_alone(self) -> bool:
        """Whether this member has joined, and knows no other that has not left."""
        return self._has_joined() and not any(
            member.key not in (None, self.local_key)
            and member.status is not Status.LEFT
            for member in self.members
        )

    def live_members(self) -> list[AuthorKey]:
        """Return the other members that are alive or suspect."""
        return [key for key, member in self.members.nodes().items() if member.is_live]

    def live_seeds(self) -> list[AuthorKey]:
        """Return those of them that have the address of one of this member's seeds."""
        overlay = self._overlay
        return [
            key for key in overlay.whole_ring if self._is_seed(overlay.address_of(key))
        ]
