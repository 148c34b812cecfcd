"""
The read-only view of the member list, and the report of its changes.

A member's status is stored once, in membership's record. The other state machines read
it through ``MemberList``, and keep only what is their own, such as a route or a
receipt. ``MembersChanged`` tells them when to look again.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Protocol, TypeVar

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.membership.events import (
    ListChange,
    Member,
    MemberChanged,
    MemberForgotten,
    Status,
)

MAX_PATH_CHECKS = 15
"""Maximum number of members whose direct paths are being checked, or that are marked as
indirect. Any others that are behind a detour are checked only by their probes."""


class ListedMember(Protocol):
    """A member's current record. Unlike a ``Member``, it changes with the list."""

    @property
    def name(self) -> NodeName:
        """The member's name."""

    @property
    def key(self) -> AuthorKey | None:
        """The member's identity key, or None for a Serf agent."""

    @property
    def address(self) -> Address:
        """The address that the member advertises."""

    @property
    def tags(self) -> Mapping[str, str]:
        """The member's tags."""

    @property
    def status(self) -> Status:
        """The status that users see."""

    @property
    def incarnation(self) -> int:
        """A number that the member raises whenever its record changes."""

    @property
    def crash_confirmed(self) -> bool:
        """Whether the member's process is known to have exited."""

    @property
    def changed_at(self) -> float:
        """When the status last changed."""

    @property
    def is_live(self) -> bool:
        """Whether the member is alive or suspect."""

    @property
    def is_leaving(self) -> bool:
        """Whether the member has sent a leave intent, but has not left yet."""

    @property
    def is_restored(self) -> bool:
        """Whether the member is known only from disk, without most of its tags."""

    @property
    def has_log(self) -> bool:
        """Whether the member stores logs, as far as its tags tell."""

    @property
    def answered_at(self) -> float:
        """When the member last acked a ping directly."""

    @property
    def helper(self) -> "ListedMember | None":
        """The member through which this one is reached, if its direct path fails."""

    @property
    def is_indirect(self) -> bool:
        """Whether a path check has confirmed that the direct path fails."""


Listed = TypeVar("Listed", bound=ListedMember)

_PRECEDENCE = {Status.ALIVE: 2, Status.SUSPECT: 1}


def preferred(members: Sequence[Listed]) -> Listed | None:
    """
    Choose among the members that share a key or an address.

    A node that was renamed is also listed under its old name, and an address can be
    reused. An alive member takes precedence over a suspect, and a suspect over any
    other member. Among equals, the one whose status changed last wins.
    """
    if len(members) <= 1:
        return members[0] if members else None
    return max(
        reversed(members),
        key=lambda member: (_PRECEDENCE.get(member.status, 0), member.changed_at),
    )


class NodeChange(Struct):
    """The overall effect of one input on another gossipchat node, under any name."""

    key: AuthorKey
    member: ListedMember | None
    """The node's record, or None if no member has the key anymore."""
    is_live: bool
    was_live: bool = False
    is_status_only: bool = True
    """Whether the node certainly has the same record, address and tags as before."""

    @property
    def has_appeared(self) -> bool:
        """Whether the node is live, and has joined, returned, moved or restarted."""
        return self.is_live and not (self.was_live and self.is_status_only)


class MembersChanged(Struct, frozen=True):
    """
    The changes that one input has made to the member list.

    This is membership's first effect, and the list already shows all of the changes.
    """

    changes: Sequence[ListChange]
    """Every change, in order."""
    updates: Sequence[MemberChanged]
    """Those of the changes that add or update a member."""
    nodes: Sequence[NodeChange]


class MemberList:
    """
    A read-only view of the member list.

    Attributes:
        local: This node's own record.
        agents: The Serf agents that are alive or suspect.
        detoured: The members that have a helper.
    """

    def __init__(
        self,
        local: ListedMember,
        *,
        by_name: Mapping[NodeName, ListedMember],
        by_key: Mapping[AuthorKey, Sequence[ListedMember]],
        by_address: Mapping[Address, Sequence[ListedMember]],
        agents: Collection[ListedMember],
        detoured: Collection[ListedMember],
    ) -> None:
        self.local = local
        self.agents = agents
        self.detoured = detoured
        self._by_name = by_name
        self._by_key = by_key
        self._by_address = by_address

    def __iter__(self) -> Iterator[ListedMember]:
        """Iterate over all members, including this node."""
        return iter(self._by_name.values())

    @property
    def count(self) -> int:
        """The number of members of any status, including this node."""
        return len(self._by_name)

    def named(self, name: NodeName) -> ListedMember | None:
        """Return the member with a name, which may be this node."""
        return self._by_name.get(name)

    def all_with_key(self, key: AuthorKey) -> Sequence[ListedMember]:
        """Return the members that have a key, except for this node's own record."""
        return self._by_key.get(key, ())

    def with_key(self, key: AuthorKey) -> ListedMember | None:
        """Return the ``preferred`` record of another node, or None if it has none."""
        # A member with our key is this node under an earlier name, or a clone of it.
        return None if key == self.local.key else preferred(self._by_key.get(key, ()))

    def all_at(self, address: Address) -> Sequence[ListedMember]:
        """Return the members that advertise an address, except for this node."""
        return self._by_address.get(address, ())

    def is_live(self, key: AuthorKey) -> bool:
        """Return whether another node is alive or suspect."""
        member = self.with_key(key)
        return member is not None and member.is_live

    def nodes(self) -> dict[AuthorKey, ListedMember]:
        """Return the records of the other gossipchat nodes, whatever their status."""
        return {key: member for key in self._by_key if (member := self.with_key(key))}

    def report(self, changes: Sequence[ListChange]) -> MembersChanged:
        """Describe changes that have just been applied to the list."""
        earlier: dict[NodeName, Member | None] = {}
        updates = []
        forgotten = set()
        for change in changes:
            if isinstance(change, MemberChanged):
                updates.append(change)
                earlier.setdefault(change.member.name, change.previous)
            elif isinstance(change, MemberForgotten):
                forgotten.add(change.name)
                earlier.setdefault(change.name, change.previous)

        nodes: dict[AuthorKey, NodeChange] = {}
        for name, before in earlier.items():
            after = self._by_name.get(name)
            # A member that was forgotten and added again has a new record.
            is_same = name not in forgotten and _has_same_identity(before, after)
            for member in (before,) if is_same else (before, after):
                if member is None or member.key is None or member.key == self.local.key:
                    continue
                node = nodes.get(member.key) or self._node_change(member.key, earlier)
                node.was_live |= member is before and member.is_live
                node.is_status_only &= is_same
                nodes[member.key] = node
        return MembersChanged(changes=changes, updates=updates, nodes=[*nodes.values()])

    def _node_change(
        self, key: AuthorKey, changed_names: Collection[NodeName]
    ) -> NodeChange:
        """Describe a node without regard to those of its names that have changed."""
        members = self.all_with_key(key)
        member = preferred(members)
        node = NodeChange(key, member, is_live=member is not None and member.is_live)
        for other in members:
            if other.name not in changed_names:
                node.was_live |= other.is_live
        # A change of status can give precedence to another of the node's names.
        node.is_status_only = len(members) == 1
        return node


def _has_same_identity(before: Member | None, after: ListedMember | None) -> bool:
    if before is None or after is None or before.key != after.key:
        return False
    return before.address == after.address and before.tags == after.tags
