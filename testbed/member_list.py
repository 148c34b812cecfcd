"""A real member list that a test fills by hand, without the membership protocol."""

from random import Random

from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.membership.core.members import LocalNode, MemberRecord, Members
from gossipchat.cluster.membership.events import (
    ListChange,
    Member,
    MemberChanged,
    MemberForgotten,
    Status,
)
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.memberlist import State

ADDRESS = Address("127.0.0.1", 7946)

_STATES = {
    Status.ALIVE: State.ALIVE,
    Status.SUSPECT: State.SUSPECT,
    Status.DEAD: State.DEAD,
    Status.LEFT: State.LEFT,
}


def listed(
    name: str,
    key: AuthorKey | None,
    status: Status = Status.ALIVE,
    *,
    address: Address = ADDRESS,
    has_log: bool = True,
) -> Member:
    """Describe a member for ``ManualMemberList.apply``."""
    tags = {} if has_log else {KIND_TAG: MEMBER_KIND}
    return Member(NodeName(name), address, status, incarnation=1, key=key, tags=tags)


class ManualMemberList:
    """
    The member list of a node that runs only some of the other state machines.

    Attributes:
        view: What those state machines read.
    """

    def __init__(self, key: AuthorKey, name: str = "local") -> None:
        local = LocalNode(name=NodeName(name), address=ADDRESS, key=key)
        self._members = Members(
            MemberRecord.from_local_node(local), Random(0), max_members=10_000
        )
        self.view = self._members.view

    def apply(
        self, *changes: Member | MemberForgotten, now: float = 0.0
    ) -> MembersChanged:
        """Add, update or remove members, and return the report of those changes."""
        applied: list[ListChange] = [
            self._put(each, now)
            if isinstance(each, Member)
            else self._forget(each.name)
            for each in changes
        ]
        return self.view.report(applied)

    def restore(self, name: str, key: AuthorKey) -> None:
        """Add a dead member as a restart does, without a report."""
        self._members.restore([MemberRecord(NodeName(name), ADDRESS, key=key)])

    def _put(self, member: Member, now: float) -> MemberChanged:
        record = self._members.get(member.name)
        previous = None if record is None else record.as_member()
        if record is None:
            record = MemberRecord(member.name, member.address)
        claim = replace(record.as_alive(), address=member.address)
        self._members.set_record(record, claim, key=member.key, tags=member.tags)
        self._members.set_state(record, member.incarnation, _STATES[member.status], now)
        return record.changed_from(previous)

    def _forget(self, name: NodeName) -> MemberForgotten:
        record = self._members.get(name)
        self._members.forget(name)
        return MemberForgotten(name, None if record is None else record.as_member())
