"""Tell the key-value store what membership and replication know of the others."""

from collections.abc import Callable

from gossipchat.base.types import AuthorKey
from gossipchat.gossip.membership.events import Status
from gossipchat.gossip.membership.machine import Membership
from gossipchat.gossip.replication.machine import Replication


class MemberListView:
    """
    The ``ClusterView`` of a node. Serf agents have no key, and are left out.

    Args:
        membership: The node's membership state machine.
        replication: The state machine that maintains the node's links.
        is_trying_seeds: Returns whether a seed has yet to answer or fail.
        has_joined: Returns whether the node has joined, or has no seed but itself.
    """

    def __init__(
        self,
        membership: Membership,
        replication: Replication,
        *,
        is_trying_seeds: Callable[[], bool],
        has_joined: Callable[[], bool],
    ) -> None:
        self._membership = membership
        self._overlay = replication.overlay
        self._local_key = replication.local_key
        self._is_trying_seeds = is_trying_seeds
        self._has_joined = has_joined

    @property
    def is_connecting(self) -> bool:
        """Whether a seed or a new link has yet to answer or fail."""
        is_linking = self._overlay.is_linking(self._overlay.whole_ring)
        return is_linking or self._is_trying_seeds()

    @property
    def has_had_enough_links(self) -> bool:
        """Whether this member has had the links that it needs at some time."""
        return self._overlay.has_had_enough_links(self._overlay.whole_ring)

    @property
    def is_alone(self) -> bool:
        """Whether this member has joined, and knows no other that has not left."""
        return self._has_joined() and not any(
            self._is_other(member.key) and member.status is not Status.LEFT
            for member in self._membership.state.members.others()
        )

    def live_members(self) -> list[AuthorKey]:
        """Return the other members that are alive or suspect."""
        keys = self._membership.live_keys()
        return [key for key in keys if key is not None and self._is_other(key)]

    def _is_other(self, key: AuthorKey | None) -> bool:
        # A node that was renamed is also listed under its old name.
        return key is not None and key != self._local_key
