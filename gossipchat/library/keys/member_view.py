"""The member list as a program sees it, and the owners of keys that follow from it."""

from collections.abc import Container, Iterable, Mapping
from functools import partial
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, UsageError, short_repr
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.changes import (
    Change,
    ChangeKind,
    ChangeTracker,
    MemberReaped,
)
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import (
    DeclaredDead,
    LeaveIntentChanged,
    ListChange,
    Member,
    MemberChanged,
    MemberForgotten,
    NameChanged,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.requests.events import Tags, selector
from gossipchat.library.keys.owners import Owners
from gossipchat.library.lifecycle import Lifecycle
from gossipchat.library.public_errors import from_library
from gossipchat.library.stages import BaseLifecycle, LifeStage

CandidateUpdate = dict[NodeName, Mapping[str, str] | None]
"""The tags of each member that has changed, or None if it is not live."""


class Grants(Struct):
    """The keys that one subscription follows, and those that the member holds."""

    tags: Tags
    keys: Container[bytes]
    granted: frozenset[bytes] = frozenset()


class ProgramView:
    """
    The tables from which a program reads the member list.

    Any thread may call ``members``, ``owner`` and ``owns``, which never wait.

    Attributes:
        changes: Notified of each change, once those three methods reflect it.
        grants: The keys of each subscription to ownership, by its number.
        current_until: When the tables count as out of date, on the reactor's clock. A
            running member keeps raising this.
    """

    def __init__(self, lifecycle: BaseLifecycle[Any]) -> None:
        self.changes: Watchers[Change] = Watchers()
        self.grants: dict[int, Grants] = {}
        self.current_until = -inf
        self._lifecycle = lifecycle
        self._owners = Owners()
        self._members: dict[NodeName, Member] = {}
        """A snapshot of each member, which a change replaces as a whole."""

    def members(self) -> list[Member]:
        """Return all known members, sorted by name."""
        own_name = self._lifecycle.readable().name
        members = []
        for name, member in sorted(self._members.copy().items()):
            # After SIGTERM, the program can get here before the reactor has had a turn.
            has_left = name == own_name and self._lifecycle.is_draining
            status = Status.LEFT if has_left else member.status
            members.append(replace(member, status=status, tags=dict(member.tags)))
        return members

    def owner(self, key: bytes, tags: Mapping[str, str]) -> NodeName:
        """Return a key's owner, or raise ``RefusedError`` if it is not known."""
        local = self._lifecycle.readable()
        if not self._lifecycle.has_joined:
            problem = (
                "the owner is not known, because this member has not joined: wait for"
                " joined() first"
            )
            raise from_library(RefusedError(problem))
        # After SIGTERM, the program can get here before the reactor has had a turn.
        without = local.name if self._lifecycle.is_draining else None
        owner = self._owners.owner(key, tags, without=without)
        if owner is not None:
            return owner
        if tags:
            problem = f"no live member has the tags {short_repr(tags)}"
        else:
            problem = "this member is leaving, and knows no other live member"
        raise from_library(RefusedError(problem))

    def owns(self, key: bytes, tags: Mapping[str, str], min_members: int) -> bool:
        """Return whether the local member owns a key, and holds it if it follows it."""
        name = self._working_name()
        if name is None:
            if self._lifecycle.stage is LifeStage.NEW:
                raise UsageError("this Cluster has not been started")
            return False
        # After a pause, the program can get here before the reactor has had a turn.
        is_stale = self._lifecycle.reactor.seconds() >= self.current_until
        if is_stale and self._owners.count(tags) > 1:
            return False
        if not self._owners.is_owner(name, key, tags, min_members):
            return False
        return not self.grants or self._is_granted(key, selector(tags))

    def _is_granted(self, key: bytes, tags: Tags) -> bool:
        grants = self.grants.copy().values()
        following = [each for each in grants if each.tags == tags and key in each.keys]
        return not following or any(key in each.granted for each in following)

    def _working_name(self) -> NodeName | None:
        """Return the local member's name, or None while it takes no work."""
        lifecycle = self._lifecycle
        local = lifecycle.member
        takes_work = lifecycle.stage is LifeStage.JOINED and not lifecycle.is_draining
        return local.name if local is not None and takes_work else None

    def live_tags(self) -> Mapping[NodeName, Mapping[str, str]]:
        """Return the tags of every member that can own keys."""
        return self._owners.tags()

    def set_snapshot(self, name: NodeName, member: Member | None) -> None:
        """Replace what ``members`` shows for a name, or with None, remove it."""
        if member is None:
            self._members.pop(name, None)
        else:
            self._members[name] = member

    def set_candidate(self, name: NodeName, tags: Mapping[str, str] | None) -> None:
        """Let a member with these tags own keys, or with None, let it own none."""
        if tags is None:
            self._owners.remove(name)
        else:
            self._owners.put(name, tags)


class FollowingView(ProgramView):
    """
    Follows the list of a member of this process, and reports its changes.

    Attributes:
        snapshots: Notified with the arguments of each ``set_snapshot``.
        candidates: Notified with those of each ``set_candidate``, once per input.
    """

    _lifecycle: Lifecycle

    def __init__(self, lifecycle: Lifecycle) -> None:
        super().__init__(lifecycle)
        self.snapshots: Watchers[tuple[NodeName, Member | None]] = Watchers()
        self.candidates: Watchers[CandidateUpdate] = Watchers()
        self._tracker = ChangeTracker(self._handle_change)
        self._revised: set[NodeName] = set()
        """The members whose snapshots have an old incarnation or round-trip time."""
        self._new_changes: list[Change] = []
        """The changes of the report that is being applied."""
        self._candidate_update: CandidateUpdate = {}
        """What that report has changed in ``_owners``."""
        self._held_changes: list[Change] = []
        """Changes to other members that are reported once this member has joined."""
        lifecycle.opened.add(self._follow)
        lifecycle.announced.wait().addCallback(lambda _: self._handle_own_leave())

    def _follow(self, local: RunningMember) -> None:
        self._take_snapshot(local, local.name)
        local.peer.membership.watch_revisions(partial(self._note_revision, local))
        local.observers.add(self._handle_event)
        self._lifecycle.joined.wait().addBoth(lambda _: self._handle_joined(local))

    def _handle_event(self, event: object) -> None:
        if isinstance(event, MembersChanged):
            self._apply(event.changes)

    def _handle_own_leave(self) -> None:
        # A program that checks ``owns`` after every change must check it now.
        self._apply([LeaveIntentChanged(self._lifecycle.running().name)])

    def _apply(self, changes: Iterable[ListChange]) -> None:
        """Bring the tables up to date with all changes, and only then report them."""
        local = self._lifecycle.member
        if local is None:
            return
        if not self._lifecycle.started.has_fired:
            # The start lists the members of the last run, without reporting them.
            for name in local.members.names():
                self._take_snapshot(local, name)
        for change in changes:
            self._track(local, change)
        new_changes = self._new_changes
        self._new_changes = []
        update = self._candidate_update
        self._candidate_update = {}
        self.candidates.notify(update)
        self._report(new_changes)

    def _report(self, changes: Iterable[Change]) -> None:
        for change in changes:
            # A subscriber would react by using a member that is about to disappear.
            # It may have stopped the member itself, in response to the last change.
            if not self._lifecycle.is_stopping:
                self.changes.notify(change)

    def _track(self, local: RunningMember, change: ListChange) -> None:
        match change:
            case MemberChanged(member):
                self._take_snapshot(local, member.name)
                self._tracker.member_updated(self._as_seen(member))
            case LeaveIntentChanged(name) if listed := local.members.named(name):
                self._take_snapshot(local, name)
                self._tracker.member_updated(self._as_seen(listed))
            case MemberForgotten(name):
                self._take_snapshot(local, name)
                self._tracker.member_forgotten(name)
            case DeclaredDead():
                self._new_changes += self._own_change(local, ChangeKind.DECLARED_DEAD)
            case NameChanged(previous_name=previous_name):
                self._take_snapshot(local, local.name)
                self._take_snapshot(local, previous_name)
                # The member that has this name now, if any, is reported next.
                self._set_candidate(local.name, local.members.local_tags)
                self._set_candidate(previous_name, None)
                self._new_changes += self._own_change(local, ChangeKind.RENAMED)

    def _set_candidate(self, name: NodeName, tags: Mapping[str, str] | None) -> None:
        self._candidate_update[name] = tags
        self.set_candidate(name, tags)

    def _take_snapshot(self, local: RunningMember, name: NodeName) -> None:
        listed = local.members.named(name)
        member = None if listed is None else self._as_seen(listed)
        self.set_snapshot(name, member)
        self.snapshots.notify((name, member))

    def _note_revision(self, local: RunningMember, name: NodeName) -> None:
        if not self._revised:
            local.transport.call_later(0, self._take_revised_snapshots, local)
        self._revised.add(name)

    def _take_revised_snapshots(self, local: RunningMember) -> None:
        while self._revised and self._lifecycle.member is not None:
            self._take_snapshot(local, self._revised.pop())

    def _as_seen(self, member: Member) -> Member:
        """
        Count a member as having left once it has announced that it will.

        It takes no more work, and stays in the cluster only to finish what it has.
        """
        local = self._lifecycle.running()
        if member.name == local.name:
            is_leaving = self._lifecycle.is_draining
        else:
            is_leaving = local.peer.membership.is_leaving(member.name)
        return replace(member, status=Status.LEFT) if is_leaving else member

    def _handle_change(self, change: Change | MemberReaped) -> None:
        lifecycle = self._lifecycle
        if isinstance(change, MemberReaped):
            return
        member = change.member
        self._set_candidate(member.name, member.tags if member.is_live else None)
        if lifecycle.joined.has_fired or member.name == lifecycle.running().name:
            self._new_changes.append(change)
        else:
            # A subscriber that checked ``owns`` now would not be told to check again.
            self._held_changes.append(change)

    def _handle_joined(self, local: RunningMember) -> None:
        if self._lifecycle.is_stopping:
            return
        held = self._held_changes
        self._held_changes = []
        is_late = self._lifecycle.started.has_fired
        if is_late and not held and not self._lifecycle.is_draining:
            # This member has started the cluster, and now owns every key.
            held = self._own_change(local, ChangeKind.JOINED)
        self._report(held)

    def _own_change(self, local: RunningMember, kind: ChangeKind) -> list[Change]:
        member = local.members.named(local.name)
        return [Change(kind=kind, member=self._as_seen(member))] if member else []
