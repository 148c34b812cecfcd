"""Read, watch and change a running member's list of members."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred, execute

from gossipchat.base.errors import PermanentRefusalError, RefusedError, UsageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.member import data_dir
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers, deferred
from gossipchat.cluster.member.changes import ChangeTracker
from gossipchat.cluster.member.config.settings import MemberSettings, check_tags
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Peer
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Member, Status
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.membership.serf.serf import coordinate_of, estimate_rtt
from gossipchat.cluster.routing.events import Route
from gossipchat.cluster.wire.go_codec import MAX_NAME_BYTES
from gossipchat.cluster.wire.serf import Coordinate

MAX_LOST_PEERS = 500
"""Number of deaths that the warnings examine outside a team. They do so every few
seconds, and a cluster with chat has fewer members than this."""


class ListOwner(Protocol):
    """The parts of ``RunningMember`` that ``KnownMembers`` uses."""

    settings: MemberSettings
    reactor: INodeReactor
    files: StateFiles
    observers: Watchers[object]
    transport: Transport
    key: AuthorKey
    peer: Peer
    driver: Driver


class KnownMembers:
    """The members that one member knows. Only ``watch`` works before it is open."""

    def __init__(self, owner: ListOwner) -> None:
        self._owner = owner
        self._watchers: Watchers[Member] = Watchers()
        self._changes = ChangeTracker(owner.observers.notify)

    @property
    def _membership(self) -> Membership:
        return self._owner.peer.membership

    # --- Reading the list -------------------------------------------------------------

    def all(self) -> list[Member]:
        """Return all known members, including this one, sorted by name."""
        return self._membership.members()

    def names(self) -> list[NodeName]:
        """Return the sorted member names. This is much cheaper than ``all``."""
        return self._membership.names()

    def named(self, name: str) -> Member | None:
        """Return the member with the given name, or None if there is none."""
        return self._membership.member(NodeName(name))

    def with_key(self, key: AuthorKey) -> Member | None:
        """Return the member with an identity key, which may be this one."""
        members = self._membership.view
        record = members.local if key == self._owner.key else members.with_key(key)
        return None if record is None else self.named(record.name)

    def live_peers(self) -> Iterator[Member]:
        """Iterate over the other gossipchat nodes that are alive or suspect."""
        for each in self._membership.state.members.live():
            if each.key not in (None, self._owner.key):
                yield each.as_member()

    def stats(self) -> dict[str, int]:
        """Return the counts and clocks that ``serf info`` shows."""
        return self._membership.stats()

    def lost_peers(self) -> dict[AuthorKey, Member]:
        """
        Return the other gossipchat nodes that are dead or have left.

        Outside a team, no roster bounds their number, and nobody expects a node that
        has left. The result then has only the ``MAX_LOST_PEERS`` latest deaths.
        """
        membership = self._membership
        members = membership.state.members
        if membership.state.devices is None:
            lost = [*members.dead.values()][-MAX_LOST_PEERS:]
        else:
            lost = [*members.dead.values(), *members.left.values()]
        return {
            each.key: each.as_member()
            for each in lost
            if each.key is not None
            # A node that was restarted under another name is listed twice.
            if membership.view.with_key(each.key) is each
        }

    def has_company(self) -> bool:
        """Return whether any other member is alive or suspect."""
        return self._membership.state.members.live_count > 1

    def knows_others(self) -> bool:
        """Return whether the member list has another node that has not left."""
        return any(
            member.key != self._owner.key and member.status is not Status.LEFT
            for member in self._membership.state.members.others()
        )

    def watch(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        """Call a watcher with each member that is added or changes."""
        return self._watchers.add(watcher)

    @property
    def local_tags(self) -> dict[str, str]:
        """This member's current tags."""
        local = self.named(self._membership.name)
        return local.tags if local else {}

    # --- What is known about a member -------------------------------------------------

    def changed_ms(self, member: Member) -> int:
        """Return the time of a member's last status change, in Unix milliseconds."""
        age = self._owner.reactor.seconds() - member.changed_at
        return wall_ms() - int(age * 1000)

    def has_seen_go(self, member: Member) -> bool:
        """
        Return whether this node was running and awake when a member went.

        Otherwise ``member.changed_at`` tells only when the node noticed the absence.
        """
        return self._membership.state.has_seen_go(member.name)

    def answered_at(self, name: NodeName) -> float:
        """Return when a member last acked a probe, on the reactor's clock."""
        record = self._membership.state.members.get(name)
        return float("-inf") if record is None else record.acked_at

    def route_to(self, member: Member) -> Route:
        """Describe how this member's packets reach another one."""
        return self._owner.peer.routing.route_to(member, self._owner.reactor.seconds())

    def parent_for(self, member: Member) -> NodeName | None:
        """Return the neighbor through which this member gets another one's entries."""
        peer = self._owner.peer
        parent = peer.replication.parent_for(member.key) if member.key else None
        return peer.name_of(parent) if parent else None

    def coordinate_of(self, name: str) -> Coordinate | None:
        """Return a member's network coordinate, or None if it is not known yet."""
        try:
            return coordinate_of(self._membership.state, name)
        except RefusedError:
            return None

    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        """
        Estimate the round-trip time between two members, in seconds.

        Args:
            name: The name of one member.
            other: The name of the other member. The default is this member.
        """
        state = self._membership.state
        return execute(estimate_rtt, state, name, other or self._membership.name)

    def reachability(self) -> Deferred[events.Reachability]:
        """
        Request an ack from every member, and report the live ones that do not reply.
        """
        request = events.ReachabilityRequest(request_id=object())
        return self._owner.driver.request(request)

    # --- Changing the list ------------------------------------------------------------

    @deferred
    async def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> dict[str, str]:
        """
        Change this member's tags until it restarts, or for good with a ``tags_file``.

        Args:
            put: The tags to add or update.
            drop: The names of the tags to remove.

        Returns:
            All of the member's tags after the change.
        """
        check_tags(put, drop)
        owner = self._owner
        for name in drop:
            if name in owner.settings.checked_tags and name not in put:
                raise UsageError(
                    f"the tag {name!r} follows a check; to withdraw it, make the check"
                    " fail, or take the check out of the configuration"
                )
        request = events.TagsRequest(
            request_id=object(), put=dict(put), drop=tuple(drop)
        )
        tags: dict[str, str] = await owner.driver.request(request)
        path = owner.settings.tags_file
        if path is not None:
            kept = {k: v for k, v in owner.settings.tags.items() if k not in drop}
            owner.settings = dataclasses.replace(owner.settings, tags={**kept, **put})
            await owner.files.run(data_dir.write_tags_file, path, owner.settings.tags)
        return tags

    @deferred
    async def forget(self, name: str) -> None:
        """
        Remove a member that is dead or has left from every node's member list.

        Raises:
            RefusedError: The member is unknown or still alive.
        """
        member = self.named(name)
        if name == self._membership.name:
            raise PermanentRefusalError(
                "a node cannot forget itself; use `gossipchat stop` instead"
            )
        if member is None and not self._membership.state.is_reaped(NodeName(name)):
            raise RefusedError(f"no member named {name} (see `gossipchat members`)")
        if member is not None and member.is_live:
            raise RefusedError(
                f"{name} is {member.status.value}; only dead members can be forgotten"
            )
        self._owner.driver.feed(events.ForgetMemberRequest(NodeName(name)))

    def force_leave(self, name: str, *, prune: bool) -> None:
        """
        Mark a dead member as having left. ``prune`` also removes it from the list.

        As in Serf, this has no lasting effect on a live or unknown member.

        Raises:
            UsageError: The name is empty or too long.
        """
        if not 0 < len(name.encode(errors="surrogateescape")) <= MAX_NAME_BYTES:
            raise UsageError(f"a member's name must have 1 to {MAX_NAME_BYTES} bytes")
        self._owner.driver.feed(
            events.ForceLeaveRequest(name=NodeName(name), prune=prune)
        )

    def handle(self, report: MembersChanged) -> None:
        """Pass changes to the watchers, and as Serf reports them to the observers."""
        for change in report.changes:
            match change:
                case events.MemberChanged(member):
                    self._watchers.notify(member)
                    self._changes.member_updated(member)
                case events.MemberForgotten(name):
                    self._changes.member_forgotten(name)
                case events.NameChanged(name):
                    self._owner.transport.name = name
