"""The member changes and user events that a member reports, as Serf defines them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.stability import Stable, stable_enum
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.membership.events import Member, Status


class UserEvent(Struct, frozen=True):
    """A Serf user event from any member, including this one."""

    ltime: Stable[int]
    """The event's Lamport time. It is higher than that of every event that the sender
    had seen."""
    name: Stable[str]
    payload: Stable[bytes]
    received_ms: Stable[int]
    """The time at which this member received the event, in Unix milliseconds."""
    coalesce: bool = True
    """Whether a Serf agent may skip the event for a newer one with the same name."""


@stable_enum(may_grow=True)
class ChangeKind(Enum):
    """The kinds of member event that Serf reports. Suspicions are not reported."""

    JOINED = "joined"
    """The member is new, or has come back."""
    FAILED = "failed"
    """The member was declared dead. It may come back."""
    LEFT = "left"
    """The member left gracefully, or was forced to leave."""
    UPDATED = "updated"
    """The member's tags or address changed."""
    DECLARED_DEAD = "declared-dead"
    """Others had declared the local member dead, and it is now back. Only the library
    reports this."""
    RENAMED = "renamed"
    """The local member took another name because of a conflict, or got its own name
    back. Only the library reports this."""


MEMBER_EVENTS = {
    ChangeKind.JOINED: "member-join",
    ChangeKind.LEFT: "member-leave",
    ChangeKind.FAILED: "member-failed",
    ChangeKind.UPDATED: "member-update",
}
"""Serf's name for each kind of change."""


class Change(Struct, frozen=True):
    """A change to the member list."""

    kind: Stable[ChangeKind]
    member: Stable[Member]
    """The member as it is after the change."""


class MemberReaped(Struct, frozen=True):
    """An event reporting that a known member was removed from the member list."""

    member: Member


class ChangeTracker:
    """Turns updates to the member list into changes, and reports each change once."""

    def __init__(self, report: Callable[[Change | MemberReaped], None]) -> None:
        self._report = report
        self._last_changes: dict[NodeName, Change] = {}
        self._live_names: Counter[AuthorKey] = Counter()
        """The number of names under which each key was last reported as live."""

    def member_updated(self, member: Member) -> None:
        """Report a member's new state, if it differs from the last reported one."""
        last = self._last_changes.get(member.name)
        if last is not None and self._has_vanished(last.member, successor=member):
            # The successor took the name before the failure was detected.
            self.member_updated(replace(last.member, status=Status.DEAD))
            last = self._last_changes[member.name]
        kind = _classify(member, last)
        if kind is not None:
            if last is not None:
                self._count_name(last.member, -1)
            self._count_name(member, +1)
            change = Change(kind=kind, member=member)
            self._last_changes[member.name] = change
            self._report(change)

    def member_forgotten(self, name: NodeName) -> None:
        """Report that a member has been removed from the member list."""
        last_change = self._last_changes.pop(name, None)
        if last_change is None:
            return
        member = last_change.member
        self._count_name(member, -1)
        if member.is_live:
            # A live member is forgotten when it gives up its fallback name.
            departed = replace(member, status=Status.LEFT)
            self._report(Change(kind=ChangeKind.LEFT, member=departed))
        self._report(MemberReaped(member))

    def _has_vanished(self, member: Member, *, successor: Member) -> bool:
        """Return whether a live member has lost its name, and has no other."""
        if not member.is_live or member.key == successor.key:
            return False
        # The loser of a name conflict goes on under its fallback name.
        return member.key is None or self._live_names[member.key] == 1

    def _count_name(self, member: Member, change: int) -> None:
        if member.key is None or not member.is_live:
            return
        self._live_names[member.key] += change
        if not self._live_names[member.key]:
            del self._live_names[member.key]


def _classify(member: Member, last: Change | None) -> ChangeKind | None:
    """
    Decide how to report an update to a member, following Serf's member events.

    Args:
        member: The member after the update.
        last: The last change that was reported for this member, if any.

    Returns:
        The kind of change, or None if there is nothing new to report.
    """
    if not member.is_live:
        kind = ChangeKind.LEFT if member.status is Status.LEFT else ChangeKind.FAILED
        return kind if last is not None and last.kind is not kind else None
    if last is None or not last.member.is_live:
        return ChangeKind.JOINED
    if member.key != last.member.key:
        return ChangeKind.JOINED
    if member.tags != last.member.tags or member.address != last.member.address:
        return ChangeKind.UPDATED
    return None
