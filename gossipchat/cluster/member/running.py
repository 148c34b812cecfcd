"""
A running cluster member: its lifecycle, and its membership and Serf operations.

``RunningMember`` knows nothing about chat. The library (``gossipchat.library``) embeds
one in an application, ``daemon.service`` runs one as a process, and ``ChatNode`` builds
on one.
"""

from __future__ import annotations

import dataclasses
import math
import os
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList, execute
from twisted.logger import Logger

from gossipchat import __version__
from gossipchat.base.errors import (
    ConfirmationNeededError,
    PermanentRefusalError,
    RefusedError,
    UsageError,
)
from gossipchat.base.launch import hash_arguments
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.status import CheckStatus, NodeStatus
from gossipchat.base.system.platforms import cpu_architecture
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.effects import LeaveRequest, Started
from gossipchat.cluster.member import data_dir
from gossipchat.cluster.member.admission import record_first_homes
from gossipchat.cluster.member.async_utils import (
    Signal,
    Unsubscribe,
    Watchers,
    deferred,
)
from gossipchat.cluster.member.bootstrap import make_peer
from gossipchat.cluster.member.changes import ChangeTracker, UserEvent
from gossipchat.cluster.member.config.settings import (
    NodeSettings,
    check_tags,
    is_in_team,
)
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.health import Health
from gossipchat.cluster.member.joining import Joining
from gossipchat.cluster.member.key_value import KeyValueService
from gossipchat.cluster.member.local_address import LocalAddress
from gossipchat.cluster.member.monitoring.log_events import LogOutput
from gossipchat.cluster.member.monitoring.outage_recorder import OutageRecorder
from gossipchat.cluster.member.monitoring.status_watch import StatusWatch
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.member.net.connections import (
    TIMEOUT_PHRASES,
    ClockOffsetMeasured,
)
from gossipchat.cluster.member.net.proxy import Proxy
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.member.protection import (
    Protection,
    record_protection,
    require_protection,
)
from gossipchat.cluster.member.requests import RequestService
from gossipchat.cluster.member.resources import Resources
from gossipchat.cluster.member.saved_state import MemberStorage, Remembered
from gossipchat.cluster.member.seeds import TIMEOUT_ADVICE
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import KeysResult, Member, QueryReply, Status
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.membership.serf import lockouts
from gossipchat.cluster.membership.serf.serf import coordinate_of, estimate_rtt
from gossipchat.cluster.routing.events import Route
from gossipchat.cluster.wire.go_codec import MAX_NAME_BYTES
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import PushPull
from gossipchat.cluster.wire.serf import Coordinate, QueryResponse, encode_serf
from gossipchat.cluster.wire.streams import KEY_REQUIRED

log = Logger()

HANDLERS_SHARE = 0.75
"""The part of ``grace`` for running handlers. The rest is for storing their writes."""

LEAVE_TIMEOUT = 4.0
"""Maximum seconds for telling the other members that this one has left."""

LEAVE_OVERTIME = 0.25
"""Maximum seconds by which that may exceed ``grace``. The drain has told the others
already. Closing the link to a frozen member takes another second, and the interpreter
must still exit before a service manager kills it."""

MIN_LEAVE_TIME = 0.75
"""Seconds that stand in for a shorter ``grace``, so that the drain can be gossiped."""

JOIN_GRACE = 0.5
"""Seconds that a leave waits for joins in progress. Otherwise a seed that is just
adding this node would miss the leave, and later declare the node dead."""

MAX_EVENTS = 128
"""Number of recent user events that are retained. Each fits in one packet."""

MAX_LOST_PEERS = 500
"""Number of deaths that the warnings examine outside a team. They do so every few
seconds, and a cluster with chat has fewer members than this."""


class RunningMember:
    """
    A cluster member with real sockets, timers and storage.

    Call ``open`` and ``start`` to run the member, and ``leave`` and ``close`` to stop
    it. Its Deferreds fail with a ``GossipChatError`` whose message can be shown to the
    user. After a ``UsageError`` or a ``RefusedError``, nothing has changed, unless it
    is an ``UnfinishedRequestError``.

    Args:
        settings: The member's settings.
        reactor: The reactor to run on.
        storage: What the member keeps between runs.
        open_team: Called if the data directory belongs to a team.
        on_crash: Called if the member can no longer work. The caller must ``close`` it.
        keyring: The cluster's keys, if they do not come from a file. Changes to these
            keys are not persisted.

    Attributes:
        keyring: The keys in use, or None if the cluster is not encrypted.
        joined: Fires when the member first knows another live member and has merged
            the member lists of the seeds that responded, or has no seed but itself.
            It also fires if the member is a seed, and the other seeds are down.
        left: Fires when the leave has been announced, or the member has stopped.
        is_leaving: Whether ``leave`` has been called.
        has_failed: Whether ``fail`` has been called.
        has_only_copy: Whether it has left with messages that no member had confirmed.
        observers: Called with every event, after it has been logged. This includes each
            ``Change``, ``UserEvent`` and query.
        requests: Sends and serves requests, once the member is open.
        resources: The background jobs, and what ``close`` releases.
        files: Reads and writes the small files of the data directory.
        team_device: The member's place in its team, or None outside a team.
        lock_descriptor: The open file that locks the data directory.
        warnings: The list of warnings, to which components add their problems.
        outages: The record of the members that have gone missing.
        memory_sources: The ``usage`` method of each table outside the state machines.
        frontends: The address of each frontend by name, or ``none`` if it is off.
        checks: The state of each of a standalone node's checks, by tag.
        log: The process's log. Only a standalone node has one.
    """

    log: LogOutput

    def __init__(
        self,
        settings: NodeSettings,
        reactor: INodeReactor,
        storage: MemberStorage,
        open_team: Callable[[NodeSettings, Ed25519PrivateKey], TeamMembership],
        on_crash: Callable[[], None],
        keyring: KeyRing | None = None,
    ) -> None:
        self.settings = settings
        self.reactor = reactor
        self.keyring = keyring
        self.joined: Signal[None] = Signal()
        self.left: Signal[None] = Signal()
        self.is_leaving = False
        self.has_failed = False
        self.has_only_copy = False
        self.observers: Watchers[object] = Watchers()
        self.resources = Resources()
        self.files = StateFiles(settings.data_dir, reactor, self._in_thread)
        self.team_device: TeamMembership | None = None
        self.lock_descriptor: int | None = None
        self.warnings = WarningList(reactor, wall_ms)
        self.warnings.add_source(self.files.warnings)
        self.outages = OutageRecorder(self, reactor, self.files, wall_ms)
        self.memory_sources: list[Callable[[], MemoryUsage]] = []
        self.clock_offsets: dict[AuthorKey, float] = {}
        """The seconds by which each neighbor's clock is ahead of the local clock."""
        self.frontends = {"irc": "none", "web": "none"}
        self.checks: dict[str, CheckStatus] = {}
        self._storage = storage
        self._open_team = open_team
        self._kv: KeyValueService | None = None
        self._drained_at = math.inf
        self._on_crash = on_crash
        self._status_watch = StatusWatch(reactor, self.status)
        self._changes = ChangeTracker(self.observers.notify)
        self._member_watchers: Watchers[Member] = Watchers()
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._recent_events: deque[UserEvent] = deque(maxlen=MAX_EVENTS)
        self._event_handlers: list[Callable[[object], None]] = []

    # --- Lifecycle --------------------------------------------------------------------

    def lock_data_dir(self) -> None:
        """
        Lock the data directory against other nodes until ``close`` is called.

        Calling this is optional, because ``open`` takes the lock if necessary.

        Raises:
            StorageError: The directory is in use or unusable.
        """
        if self.settings.data_dir is not None and self.lock_descriptor is None:
            self.lock_descriptor = data_dir.lock_data_dir(self.settings.data)
            self.resources.on_close(self._unlock_data_dir, self.files.close)

    def _unlock_data_dir(self) -> None:
        if self.lock_descriptor is not None:
            os.close(self.lock_descriptor)
            self.lock_descriptor = None

    def open(
        self,
        listen: Address,
        advertise: Address | None,
        *,
        allow_offline: bool = False,
        allow_other_port: bool = False,
        seed_ips: Sequence[str] = (),
    ) -> None:
        """
        Open the data directory and bind the sockets. This blocks briefly.

        Other members do not learn about this one until ``start`` is called.

        Args:
            listen: The address to bind.
            advertise: The address to advertise, or None to determine it automatically.
            allow_offline: Whether to start even if this host has no network address.
            allow_other_port: Whether to use a free port if the given one is taken.
            seed_ips: If the member listens on all interfaces, it prefers to advertise
                the local address that routes to one of these.

        Raises:
            GossipChatError: The member cannot run. The caller must still ``close`` it.
        """
        self.lock_data_dir()
        require_protection(self.settings, has_key=self.keyring is not None)
        if self.keyring is None:
            record_first_homes(self.settings)
        identity = data_dir.read_identity(self.settings.data_dir)
        keyring_file = self._load_keys(identity)
        self._create_transport(identity)
        stored = self._storage.open(self.transport, self.files)
        self.resources.on_close(self._storage.close)
        interval = self.settings.config_for("membership").persist_interval
        stored = stored._replace(members=self.outages.open(stored.members, interval))
        # This follows the storage, which may refuse a newer release's directory.
        record_protection(self.settings, self._protection())
        self._local = LocalAddress(
            self.transport,
            listen,
            allow_other_port=allow_other_port,
            seed_ips=seed_ips,
            settings=self.settings,
        )
        self.resources.on_close(self.transport.stop)
        self._local.advertise(
            advertise, self._address_changed, allow_offline=allow_offline
        )
        self._create_driver(stored, keyring_file)

        self.joining = Joining(
            settings=self.settings,
            transport=self.transport,
            peer=self.peer,
            driver=self.driver,
            local=self._local,
            resources=self.resources,
            on_warning=self.handle_event,
            joined=self.joined,
        )
        self.health = Health(self, self.joining, self._storage)
        self._event_handlers += [self.health.handle_event, self.joining.handle_event]
        if self.team_device is None:
            self._kv = KeyValueService(self, self._storage, stored)
            # The file closes last, when nothing can start another save.
            self.resources.on_close(
                self._kv.close, self.driver.stop, self.resources.cancel_jobs
            )
        self.joining.restrict_admission(self.files, stored.members)
        self.joining.schedule_joins(stored.members, self.team_device)
        self.joining.schedule_discovery(self.keyring, self.team_device)
        self.joining.schedule_address_checks()

    def start(self) -> None:
        """Start the protocol and look for other members, once the reactor runs."""
        self.driver.feed(Started())
        self.outages.start(self.members())
        self.resources.on_close(self.outages.stop)
        self.resources.add_job(self.outages.keep_heartbeat)
        self.resources.start_jobs()
        self.warnings.start()
        self.resources.on_close(self.warnings.stop)
        self.joining.check_joined()

    @deferred
    async def join_any(self, seeds: Sequence[str]) -> int:
        """Make one attempt to join through each seed. See ``Joining.join_any``."""
        return await self.joining.join_any(seeds)

    def drain(self) -> None:
        """Have the other members take over this one's keys, and start its ``grace``."""
        self._drained_at = min(self._drained_at, self.reactor.seconds())
        self.driver.feed(events.AnnounceLeaveRequest())

    def leave(
        self, would_lose_writes: Callable[[], bool] = lambda: False
    ) -> Deferred[None]:
        """
        Drain, finish this member's work, and leave. A standalone node then exits.

        Args:
            would_lose_writes: While this returns true, the member waits for a neighbor
                even if none is in sight.

        Returns:
            A Deferred that fires once the other members have been told, or the time for
            that is up.
        """
        if not self.is_leaving:
            self.is_leaving = True
            self.warnings.stop()
            self.drain()
            grace = self.settings.grace
            # A program may drain for longer than its grace, and write until the end.
            seconds = max(self._time_left(grace), (1 - HANDLERS_SHARE) * grace)
            time_limit = max(seconds, MIN_LEAVE_TIME) + LEAVE_OVERTIME
            self.transport.call_later(time_limit, self.left.fire, None)
            waits = [
                self._wait_for_delivery(seconds),
                self._finish_work(self.reactor.seconds() + seconds, would_lose_writes),
            ]
            DeferredList(waits, consumeErrors=True).addCallback(self._depart)
        return self.left.wait()

    def _time_left(self, seconds: float) -> float:
        """Return what remains of a period that began with the drain."""
        return self._drained_at + seconds - self.reactor.seconds()

    @deferred
    async def _wait_for_delivery(self, seconds: float) -> None:
        self.has_only_copy = True  # The leave may run out of time before the answer.
        self.has_only_copy = not await self._storage.wait_for_delivery(seconds)

    @deferred
    async def _finish_work(
        self, deadline: float, would_lose_writes: Callable[[], bool]
    ) -> None:
        for_handlers = self._time_left(HANDLERS_SHARE * self.settings.grace)
        await self.requests.finish_serving(for_handlers)
        if self._kv is not None:
            await self._kv.hand_over(deadline, would_lose_writes)

    def _depart(self, _: object) -> None:
        if self.transport.is_stopped:
            return
        # Until now, the jobs may have had to find a neighbor for the last writes.
        self.resources.cancel_jobs()
        call_later = self.transport.call_later
        call_later(LEAVE_TIMEOUT, self.left.fire, None)
        joins_finished = self.joining.seeds.stop(JOIN_GRACE)
        joins_finished.addBoth(
            lambda _: call_later(0, self.driver.feed, LeaveRequest())
        )

    def fail(self) -> None:
        """Report that the member can no longer work, because of a bug."""
        self.has_failed = True
        self._on_crash()
        self.left.fire(None)

    async def close(self) -> None:
        """Release all resources. A failure is logged and does not stop the cleanup."""
        await self.resources.close()
        self.left.fire(None)

    # --- Members ----------------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """
        This member's name, or a substitute while another member has the same name.
        """
        return self.peer.membership.name

    @property
    def kv(self) -> KeyValueService:
        """The key-value store. In a team, this raises ``RefusedError``."""
        if self._kv is None:
            raise PermanentRefusalError(
                "a team has no key-value store, because its writes are not signed: use"
                " a cluster with a shared key"
            )
        return self._kv

    @property
    def has_live_keys(self) -> bool:
        """Whether any key of the key-value store has a value."""
        return self._kv is not None and bool(self._kv.machine.table.live)

    @property
    def has_unconfirmed_writes(self) -> bool:
        """Whether this member has written keys that no other member has stored."""
        if self._kv is None:
            return False
        return not self._kv.machine.is_handed_over(self._kv.machine.last_write)

    def knows_other_members(self) -> bool:
        """Return whether the member list has another node that has not left."""
        return any(
            member.key != self.key and member.status is not Status.LEFT
            for member in self.peer.membership.state.members.others()
        )

    @property
    def bound(self) -> Address:
        """The address that this member listens on."""
        return self._local.bound

    @property
    def address(self) -> Address:
        """The address that this member advertises."""
        return self._local.advertised.address

    @property
    def tags(self) -> dict[str, str]:
        """This member's current tags."""
        local = self.member_named(self.name)
        return local.tags if local else {}

    def members(self) -> list[Member]:
        """Return all known members, including this one, sorted by name."""
        return self.peer.membership.members()

    def lost_peers(self) -> dict[AuthorKey, Member]:
        """
        Return the other gossipchat nodes that are dead or have left.

        Outside a team, no roster bounds their number, and nobody expects a node that
        has left. The result then has only the ``MAX_LOST_PEERS`` latest deaths.
        """
        membership = self.peer.membership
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

    def live_peers(self) -> Iterator[Member]:
        """Iterate over the other gossipchat nodes that are alive or suspect."""
        for each in self.peer.membership.state.members.live():
            if each.key not in (None, self.key):
                yield each.as_member()

    def member_with_key(self, key: AuthorKey) -> Member | None:
        """Return the member with an identity key, which may be this one."""
        members = self.peer.membership.view
        record = members.local if key == self.key else members.with_key(key)
        return None if record is None else self.member_named(record.name)

    def names(self) -> list[NodeName]:
        """Return the sorted member names. This is much cheaper than ``members``."""
        return self.peer.membership.names()

    def member_named(self, name: str) -> Member | None:
        """Return the member with the given name, or None if there is none."""
        return self.peer.membership.member(NodeName(name))

    def watch_members(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        """Call a watcher with each member that is added or changes."""
        return self._member_watchers.add(watcher)

    def route_to(self, member: Member) -> Route:
        """Describe how this member's packets reach another one."""
        return self.peer.routing.route_to(member, self.reactor.seconds())

    def parent_for(self, member: Member) -> NodeName | None:
        """Return the neighbor through which this member gets another one's entries."""
        parent = self.peer.replication.parent_for(member.key) if member.key else None
        return self.peer.name_of(parent) if parent else None

    def changed_ms(self, member: Member) -> int:
        """Return the time of a member's last status change, in Unix milliseconds."""
        age = self.reactor.seconds() - member.changed_at
        return wall_ms() - int(age * 1000)

    def has_seen_go(self, member: Member) -> bool:
        """
        Return whether this node was running and awake when a member went.

        Otherwise ``member.changed_at`` tells only when the node noticed the absence.
        """
        return self.peer.membership.state.has_seen_go(member.name)

    def has_company(self) -> bool:
        """Return whether any other member is alive or suspect."""
        return self.joining.has_live_peers()

    def answered_at(self, name: NodeName) -> float:
        """Return when a member last acked a probe, on the reactor's clock."""
        record = self.peer.membership.state.members.get(name)
        return float("-inf") if record is None else record.acked_at

    @deferred
    async def forget(self, name: str) -> None:
        """
        Remove a member that is dead or has left from every node's member list.

        Raises:
            RefusedError: The member is unknown or still alive.
        """
        member = self.member_named(name)
        if name == self.name:
            raise PermanentRefusalError(
                "a node cannot forget itself; use `gossipchat stop` instead"
            )
        if member is None and not self.peer.membership.state.is_reaped(NodeName(name)):
            raise RefusedError(f"no member named {name} (see `gossipchat members`)")
        if member is not None and member.is_live:
            raise RefusedError(
                f"{name} is {member.status.value}; only dead members can be forgotten"
            )
        self.driver.feed(events.ForgetMemberRequest(NodeName(name)))

    def force_leave(self, name: str, *, prune: bool) -> None:
        """
        Mark a dead member as having left. ``prune`` also removes it from the list.

        As in Serf, this has no lasting effect on a live or unknown member.

        Raises:
            UsageError: The name is empty or too long.
        """
        if not 0 < len(name.encode(errors="surrogateescape")) <= MAX_NAME_BYTES:
            raise UsageError(f"a member's name must have 1 to {MAX_NAME_BYTES} bytes")
        self.driver.feed(events.ForceLeaveRequest(name=NodeName(name), prune=prune))

    def coordinate_of(self, name: str) -> Coordinate | None:
        """Return a member's network coordinate, or None if it is not known yet."""
        try:
            return coordinate_of(self.peer.membership.state, name)
        except RefusedError:
            return None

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
        for name in drop:
            if name in self.settings.checks and name not in put:
                raise UsageError(
                    f"the tag {name!r} follows a check; to withdraw it, make the check"
                    " fail, or take the check out of the configuration"
                )
        request = events.TagsRequest(
            request_id=object(), put=dict(put), drop=tuple(drop)
        )
        tags: dict[str, str] = await self.driver.request(request)
        path = self.settings.tags_file
        if path is not None:
            kept = {k: v for k, v in self.settings.tags.items() if k not in drop}
            self.settings = dataclasses.replace(self.settings, tags={**kept, **put})
            await self.files.run(data_dir.write_tags_file, path, self.settings.tags)
        return tags

    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        """
        Estimate the round-trip time between two members, in seconds.

        Args:
            name: The name of one member.
            other: The name of the other member. The default is this member.
        """
        state = self.peer.membership.state
        return execute(estimate_rtt, state, name, other or self.name)

    def reachability(self) -> Deferred[events.Reachability]:
        """
        Request an ack from every member, and report the live ones that do not reply.
        """
        return self.driver.request(events.ReachabilityRequest(request_id=object()))

    # --- Events, queries and keys -----------------------------------------------------

    def event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """
        Broadcast a user event to all members.

        Args:
            name: The event's name.
            payload: The event's content.
            coalesce: Whether a Serf agent may skip this event in favor of a newer one
                with the same name.

        Returns:
            A Deferred that fires with the event once it has been queued for gossip. In
            a burst, that waits until the cluster has spread the earlier events.
        """
        request = events.UserEventRequest(
            request_id=object(), name=name, payload=payload, coalesce=coalesce
        )
        return self.driver.request(request).addCallback(
            lambda ltime: UserEvent(
                ltime=ltime,
                name=name,
                payload=payload,
                received_ms=wall_ms(),
                coalesce=coalesce,
            )
        )

    def recent_events(self) -> list[UserEvent]:
        """Return the most recently received user events, oldest first."""
        return list(self._recent_events)

    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        """Call a watcher with each user event, including those sent by this member."""
        return self._event_watchers.add(watcher)

    def query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        *,
        acks: bool = True,
        relay_factor: int = 0,
    ) -> Deferred[events.QueryResult]:
        """
        Send a Serf query and collect the replies.

        Args:
            name: The query's name.
            payload: The query's content.
            timeout: Seconds to wait, or None for Serf's default for this cluster size.
            on_reply: Called with each ack and each response.
            names: If not empty, only the members with these names are queried.
            tags: If given, only members whose tags match all of these regular
                expressions (in Go's syntax) are queried.
            acks: Whether members acknowledge the query as soon as they receive it.
            relay_factor: The number of other members that also relay each reply.

        Returns:
            A Deferred that fires when every member in ``names`` has responded, or else
            when the timeout has passed.
        """
        request = events.QueryRequest(
            request_id=object(),
            name=name,
            payload=payload,
            timeout=timeout,
            names=tuple(NodeName(member_name) for member_name in names),
            tags=tuple((tags or {}).items()),
            acks=acks,
            relay_factor=relay_factor,
        )
        return self.driver.request(request, on_reply)

    def respond(self, query: events.QueryReceived, payload: bytes) -> None:
        """Respond to a query, or raise ``UsageError`` if the payload is too large."""
        config = self.peer.membership.state.config
        limit = config.query_response_size_limit - _response_overhead(query, self.name)
        if len(payload) > limit:
            raise UsageError(f"a query response can be at most {limit} bytes")
        self.driver.feed(events.LocalQueryResponse(query=query.query, payload=payload))

    @deferred
    async def keys(
        self, operation: str, key: bytes | None = None, *, force: bool = False
    ) -> KeysResult:
        """
        List or change the encryption keys of all members.

        Args:
            operation: One of ``list``, ``install``, ``use`` and ``remove``.
            key: The key to operate on, or None for ``list``.
            force: Whether to go ahead even if that could lock a member out.

        Returns:
            The result once all members have responded or the operation has timed out.
            It includes the keys that the members have afterward.

        Raises:
            ConfirmationNeededError: The change needs ``force``.
            RefusedError: The cluster is not encrypted.
        """
        if self.keyring is None:
            raise PermanentRefusalError(
                "this node has no keys, so its cluster is not encrypted; to encrypt it,"
                " give every node the same keyring (`gossipchat keygen --write`) and"
                " restart them all"
            )
        request = events.KeysRequest(request_id=object(), operation=operation, key=key)
        if operation in ("use", "remove") and not force:
            found: events.Lockouts = await self.driver.request(
                replace(request, is_check=True)
            )
            if found.absent or found.behind:
                reason = lockouts.describe(found, operation, self.name)
                raise ConfirmationNeededError(reason)
        result: KeysResult = await self.driver.request(request)
        if operation == "list":
            return result
        try:
            listing = await self.keys("list")
        except RefusedError:
            return result  # The change was made, even though the listing failed.
        return replace(
            result, primary=listing.primary, keys=listing.keys, absent=listing.absent
        )

    # --- Status -----------------------------------------------------------------------

    @deferred
    async def status(self) -> NodeStatus:
        """Return this member's health and its view of the cluster."""
        return await self.health.status()

    def watch_status(
        self,
        watcher: Callable[[NodeStatus], None],
        as_seen: Callable[[NodeStatus], NodeStatus] = lambda status: status,
    ) -> Unsubscribe:
        """
        Call a watcher with the current status, and again whenever it changes.

        Changes that affect only counters are not reported.

        Args:
            watcher: Receives the status.
            as_seen: Adapts the status to the watcher before changes are looked for,
                because people can have warnings that the node's operator lacks.
        """
        return self._status_watch.add(watcher, as_seen)

    def info(self) -> dict[str, Any]:
        """Describe the node's configuration in the sections used by ``serf info``."""
        settings = self.settings
        return {
            "agent": {
                "name": self.name,
                "address": str(self.address),
                "version": __version__,
                "data": str(settings.data),
                "chat": self._storage.has_log,
                "profile": settings.profile,
                "grace": settings.grace,
                "log_level": settings.log_level,
            },
            "event_handlers": [str(handler) for handler in settings.event_handlers],
            "runtime": {
                "os": sys.platform,
                "arch": cpu_architecture(),
                "version": f"python{sys.version.split()[0]}",
                "pid": os.getpid(),
                "arguments_hash": hash_arguments(sys.argv[1:]),
            },
            "serf": {
                "encrypted": self.keyring is not None,
                **self.peer.membership.stats(),
            },
            "tags": self.tags,
        }

    # --- Opening ----------------------------------------------------------------------

    def _load_keys(self, identity: Ed25519PrivateKey) -> Path | None:
        """Load the team or the keyring, and return the keyring's file if it has one."""
        settings = self.settings
        if settings.data_dir is not None and is_in_team(settings.data_dir):
            self.team_device = self._open_team(settings, identity)
            if self.keyring is not None:
                raise RefusedError(
                    f"{settings.data} belongs to a team, which manages its own keys;"
                    " do not pass a keyring"
                )
            self.keyring = self.team_device.keyring
            self.outages.tracker.is_team = True
        keyring_file = settings.keyring_file if self.keyring is None else None
        if keyring_file is not None:
            is_ours = settings.keyring is None
            self.keyring = data_dir.read_keyring(keyring_file, is_ours=is_ours)
        return keyring_file

    def _protection(self) -> Protection:
        if self.team_device is not None:
            return Protection.TEAM
        # A server without a team has a throwaway key, which no later run can supply.
        if self.keyring is None or self.settings.server:
            return Protection.NONE
        return Protection.SHARED_KEY

    def _in_thread(self, function: Callable[..., Any], *args: object) -> Deferred[Any]:
        return self.transport.in_thread(function, *args)

    def _create_transport(self, identity: Ed25519PrivateKey) -> None:
        settings = self.settings
        team = self.team_device
        self.transport = Transport(
            reactor=self.reactor,
            config=settings.config_for("net"),
            on_event=self._handle_network_event,
            identity=identity,
            keyring=self.keyring,
            label=settings.label.encode(),
            has_log=self._storage.has_log,
            proxy=Proxy(self.reactor, settings.proxy) if settings.proxy else None,
            team_id=team.id if team else None,
        )
        self.key = self.transport.key
        self.memory_sources += [
            self.transport.stream_bytes_quota.memory_usage,
            self.transport.links.buffers.usage,
        ]

    def _create_driver(self, stored: Remembered, keyring_file: Path | None) -> None:
        team = self.team_device
        self.peer = make_peer(
            self.settings, self.transport, self.address, self._storage, stored, team
        )
        self.transport.name = self.name
        keys = data_dir.KeyringManager(
            ring=self.keyring,
            path=keyring_file,
            in_thread=self.files.run,
            on_change=self.transport.links.keys_changed,
        )
        self.driver = Driver(
            peer=self.peer,
            transport=self.transport,
            remember=self._storage.remember,
            keys=keys,
            on_event=self.handle_event,
            on_crash=self.fail,
        )
        self.requests = RequestService(self.peer, self.driver, self.transport)
        self.memory_sources.append(self.requests.buffer_usage)
        self.resources.on_close(self.requests.close)
        if team is not None:
            team.connect(self.driver, self.transport)
            self._event_handlers.append(team.handle_event)
            self.resources.on_close(team.close)
        # Acquiring the lock waits for any write to the keyring to finish.
        self.resources.on_close(
            keys.lock.acquire, self.driver.stop, self.resources.cancel_jobs
        )

    # --- Handling events --------------------------------------------------------------

    def handle_event(self, event: object) -> None:
        """Log a state machine's event, handle it, and pass it to the observers."""
        if isinstance(event, events.JoinFailed):
            event = self._explain_failed_join(event)
        elif isinstance(event, MembersChanged):
            # The log and the watchers read the record.
            self.outages.handle(event.changes, self.name)
        for handle in self._event_handlers:
            handle(event)
        self._status_watch.refresh()
        match event:
            case MembersChanged():
                self._members_changed(event)
            case events.UserEventReceived():
                self._user_event_received(event)
            case events.LeaveDone():
                self.left.fire(None)
        self.observers.notify(event)

    def _members_changed(self, report: MembersChanged) -> None:
        for change in report.changes:
            match change:
                case events.MemberChanged(member):
                    self._member_watchers.notify(member)
                    self._changes.member_updated(member)
                case events.MemberForgotten(name):
                    self._changes.member_forgotten(name)
                case events.NameChanged(name):
                    self.transport.name = name

    def _handle_network_event(self, event: Event | ClockOffsetMeasured) -> None:
        """Inspect an event from the transport, and pass it on to the peer."""
        self.health.handle_network_event(event)
        match event:
            case ClockOffsetMeasured():
                self.handle_event(event)
                return
            case events.StreamReceived(message=PushPull()):
                # Do this first, so that our response advertises the right address.
                self._local.advertised.member_contacted(event.source.host)
        self.driver.feed(event)

    def _explain_failed_join(self, failure: events.JoinFailed) -> events.JoinFailed:
        """Add advice to the error of a join that timed out, or that needs a key."""
        if any(phrase in failure.reason for phrase in TIMEOUT_PHRASES):
            return replace(failure, reason=f"{failure.reason}; {TIMEOUT_ADVICE}")
        if KEY_REQUIRED not in failure.reason:
            return failure
        if self.settings.data_dir is None:
            advice = (
                "if the cluster has a shared key, pass it as keyring=. A team has none:"
                " to join one, accept an invite in a data directory, and pass that as"
                " data="
            )
        else:
            advice = (
                "copy keyring.json from a member to"
                f" {self.settings.data / 'keyring.json'}, then restart this node. For a"
                " Serf cluster, the file must contain the agents' -encrypt key as"
                ' ["KEY"]. To join a team, ask for an invite instead'
            )
        reason = f"the cluster is encrypted and this node has no key; {advice}"
        return replace(failure, reason=reason)

    def _user_event_received(self, received: events.UserEventReceived) -> None:
        event = UserEvent(
            ltime=received.ltime,
            name=received.name,
            payload=received.payload,
            received_ms=wall_ms(),
            coalesce=received.coalesce,
        )
        self._recent_events.append(event)
        self._event_watchers.notify(event)
        self.observers.notify(event)

    def _address_changed(self, address: Address) -> None:
        log.info("now advertising {address}", address=address)
        self.driver.feed(events.AddressChanged(address))


def _response_overhead(query: events.QueryReceived, sender: NodeName) -> int:
    """Return the bytes that a response to the given query needs beside its payload."""
    # The sample is long enough to need the same length prefix as the largest payload.
    sample_payload = bytes(256)
    ltime, query_id = query.query
    sample = QueryResponse(
        ltime=ltime, id=query_id, sender=sender, flags=0, payload=sample_payload
    )
    return len(encode_serf(sample)) - len(sample_payload)
