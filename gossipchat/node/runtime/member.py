"""
A running cluster member: its lifecycle, and its membership and Serf operations.

``RunningMember`` has two users. The library (``gossipchat.cluster``) embeds it in an
application. A standalone node extends it with chat (``chat_node``) and runs it as a
service (``service``).
"""

import ipaddress
import os
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, execute, maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.admission.events import BeaconReceived
from gossipchat.chat.model.message import ChatMessage
from gossipchat.effects import (
    LeaveRequest,
    MemberForgotten,
    Started,
    WarningCleared,
    WarningRaised,
)
from gossipchat.errors import (
    AddressUnavailableError,
    GossipChatError,
    RefusedError,
    UsageError,
)
from gossipchat.files.config import FileUsage
from gossipchat.identity.roster.events import RosterChanged
from gossipchat.membership import events
from gossipchat.membership.events import KeysResult, Member, QueryReply, Status
from gossipchat.membership.identity import KIND_TAG
from gossipchat.membership.serf.queries import MAX_RESPONSE_BYTES
from gossipchat.membership.serf.serf import coordinate_of, estimate_rtt
from gossipchat.memory import MemoryUsage
from gossipchat.net.addresses import (
    choose_advertise_address,
    is_local_address,
    resolve,
    source_address_for,
)
from gossipchat.net.connections import ClockOffsetMeasured, team_key, wall_ms
from gossipchat.net.discovery import Discovery
from gossipchat.net.proxy import Proxy
from gossipchat.net.transport import Transport
from gossipchat.node.async_utils import (
    Signal,
    Unsubscribe,
    Watchers,
    call_in_worker,
    deferred,
    public_api,
)
from gossipchat.node.config.settings import NodeSettings, check_tags, is_loopback
from gossipchat.node.datadir import data_dir
from gossipchat.node.datadir.starting_point import read_first_contacts
from gossipchat.node.datadir.team_files import TeamFile
from gossipchat.node.monitoring.log_events import EventLog
from gossipchat.node.monitoring.status import (
    OLDER_VERSION_KIND,
    REMOVED_WARNING,
    ActiveWarnings,
    ClockWarnings,
    InboundMonitor,
    NodeStatus,
    StatusWarning,
    StatusWatch,
    TeamStatus,
    file_warnings,
    limit_warnings,
    local_network_warnings,
    memory_warnings,
    name_contributor,
    refusal_warnings,
    removed_author_warnings,
    retention_warnings,
    team_warnings,
)
from gossipchat.node.runtime.bootstrap import make_peer, make_team
from gossipchat.node.runtime.driver import Driver
from gossipchat.node.runtime.seeds import AdvertisedAddress, Seeds, watch_bound_address
from gossipchat.node.runtime.team_worker import TeamWorker
from gossipchat.peer import Event
from gossipchat.replication.allowance import (
    UPTIME_COUNTER,
    RefusedAuthor,
    device_owners,
)
from gossipchat.replication.events import FloorRaised, LinkOpened
from gossipchat.replication.progress import BackfillProgress
from gossipchat.routing.events import Route
from gossipchat.store.reader import Reader
from gossipchat.store.startup import StoredState
from gossipchat.system.platforms import shell_command
from gossipchat.team.admission_mode import AdmissionMode
from gossipchat.team.machine import TeamMachine
from gossipchat.types import Address, AuthorKey, NodeName, split_host_port
from gossipchat.wire.go_codec import MAX_NAME_BYTES
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import PushPull
from gossipchat.wire.serf import Coordinate, QueryResponse, encode_serf
from gossipchat.wire.streams import KEY_REQUIRED

log = Logger()

T = TypeVar("T")

LIVE_STATUSES = (Status.ALIVE, Status.SUSPECT)

LEAVE_TIMEOUT = 4.0
"""Maximum seconds spent announcing a leave, so that shutdown takes at most 5 s."""

JOIN_GRACE = 0.5
"""Seconds that a leave waits for joins in progress. Otherwise a seed that is just
adding this node would miss the leave, and later declare the node dead."""

FIRST_CONTACT_POLL_INTERVAL = 0.02
"""Seconds between checks for the first incoming packet after a join."""

MAX_EVENTS = 128
"""Number of recent user events that are retained. Each fits in one packet."""

FEEDS_PER_TURN = 256
"""Number of feeds that ``status`` examines per reactor turn, at most 4 ms of work."""

NO_RELAY_WARNING = (
    "this node cannot accept connections and has no relay, so it reaches only members"
    " on its own LAN; check its internet connection, and that a member with a public"
    " address or a forwarded port is running"
)

RELAY_WITHOUT_CHAT_WARNING = (
    "this node's relays run with --no-chat, so its messages do not leave its own LAN;"
    " run a reachable member with chat"
)

OLDER_VERSION_WARNING = (
    "is running gossipchat 1.0.0rc1 or earlier, whose log format is incompatible, so no"
    " messages are exchanged with it; upgrade it and give it a new data directory"
)


class UserEvent(Struct, frozen=True):
    """A Serf user event from any member, including this one."""

    ltime: int
    """The event's Lamport time. It is higher than that of every event that the sender
    had seen."""
    name: str
    payload: bytes
    received_ms: int
    """The time at which this member received the event, in Unix milliseconds."""
    coalesce: bool = True
    """Whether a Serf agent may skip the event for a newer one with the same name."""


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


class Change(Struct, frozen=True):
    """A change to the member list."""

    kind: ChangeKind
    member: Member
    """The member as it is after the change."""


class MemberReaped(Struct, frozen=True):
    """An event reporting that a known member was removed from the member list."""

    member: Member


class RunningMember:
    """
    A cluster member with real sockets, timers and storage.

    Call ``open`` and ``start`` to run the member, and ``leave`` and ``close`` to stop
    it. Its Deferreds fail with a ``GossipChatError`` whose message can be shown to the
    user. After a ``UsageError``, including ``RefusedError``, nothing has changed.

    Args:
        settings: The member's settings.
        reactor: The reactor to run on.
        on_event: Called with every event and chat message, after it has been logged.
        on_crash: Called if the member can no longer work. The caller must ``close`` it.
        keyring: The cluster's keys, if they do not come from a file. Changes to these
            keys are not persisted.

    Attributes:
        keyring: The keys in use, or None if the cluster is not encrypted.
        bound: The address that the member listens on, once it is open.
        joined: Fires when the member first knows another live member and has merged
            the member lists of the seeds that responded, or has no seed but itself.
        left: Fires when the leave has been announced, or the member has stopped.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        on_event: Callable[[object], None],
        on_crash: Callable[[], None],
        keyring: KeyRing | None = None,
    ) -> None:
        self.settings = settings
        self.keyring = keyring
        self.has_chat = not settings.no_chat
        self.joined: Signal[None] = Signal()
        self.left: Signal[None] = Signal()
        self._other_seeds = set(settings.seeds)
        self._reactor = reactor
        self._on_event = on_event
        self._on_crash = on_crash
        # One cleanup function per open resource. ``close`` runs them in reverse order.
        self._closers: list[Callable[[], Any]] = []
        self._started: Signal[None] = Signal()
        self._jobs: list[Deferred[None]] = []
        self.lock_descriptor: int | None = None
        """The open file that locks the data directory."""
        self._is_leaving = False
        self._event_log = EventLog(reactor.seconds, self._is_offline)
        self._warnings = ActiveWarnings(reactor.seconds)
        self.memory_sources: list[Callable[[], MemoryUsage]] = []
        """The ``usage`` method of each table outside the state machines."""
        self.warning_sources: list[Callable[[], list[str]]] = []
        """Functions that return further warnings, which only the node's owner sees."""
        self._inbound = InboundMonitor(
            reactor.seconds, settings.config_for("membership").probe_interval
        )
        self._status_watch = StatusWatch(reactor, self.status)
        self._member_watchers: Watchers[Member] = Watchers()
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._recent_events: deque[UserEvent] = deque(maxlen=MAX_EVENTS)
        self._last_changes: dict[NodeName, Change] = {}

    # --- Lifecycle --------------------------------------------------------------------

    def lock_data_dir(self) -> None:
        """
        Lock the data directory against other nodes until ``close`` is called.

        Calling this is optional, because ``open`` takes the lock if necessary.

        Raises:
            StoreError: The directory is in use or unusable.
        """
        if self.settings.data_dir is not None and self.lock_descriptor is None:
            self.lock_descriptor = data_dir.lock_data_dir(self.settings.data)
            self._closers.append(self._unlock_data_dir)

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
        settings = self.settings
        self.lock_data_dir()
        identity = data_dir.read_identity(settings.data_dir)
        team = make_team(settings, identity)
        if team is not None:
            if self.keyring is not None:
                raise RefusedError(
                    f"{settings.data} belongs to a team, which manages its own keys;"
                    " do not pass a keyring"
                )
            self.keyring = KeyRing(team.keys)
        keyring_file = settings.keyring_file if self.keyring is None else None
        if keyring_file is not None:
            is_ours = settings.keyring is None
            self.keyring = data_dir.read_keyring(keyring_file, is_ours=is_ours)

        self.transport = Transport(
            reactor=self._reactor,
            config=settings.config_for("net"),
            on_event=self._handle_network_event,
            identity=identity,
            keyring=self.keyring,
            label=settings.label.encode(),
            has_log=self.has_chat,
            proxy=Proxy(self._reactor, settings.proxy) if settings.proxy else None,
            team_id=team.roster.team.id if team else None,
        )
        self.key = self.transport.key
        self.memory_sources += [
            self.transport.stream_bytes_quota.memory_usage,
            self.transport.links.buffers.usage,
            self.transport.transfers.buffers.usage,
        ]
        storage, stored = self._open_storage()
        self.bound = self._bind(listen, allow_other_port)
        self._closers.append(self.transport.stop)
        self._seed_ips = seed_ips
        self._advertised = self._choose_address(advertise, allow_offline)

        self.peer = make_peer(settings, self.transport, self.address, stored, team)
        self.transport.name = self.name
        keys = data_dir.KeyringManager(
            ring=self.keyring,
            path=keyring_file,
            in_thread=self.transport.in_thread,
            on_change=self.transport.links.keys_changed,
        )
        self.team_worker: TeamWorker | None = None
        if team is not None and self.keyring is not None:
            team_file = TeamFile(settings.data)
            if self.has_chat:
                self.store.before_commit = team_file.flush
            self.team_worker = TeamWorker(
                team_file, self.keyring, self.transport.in_thread
            )
            self._closers.append(self.team_worker.close)
        self.driver = Driver(
            peer=self.peer,
            transport=self.transport,
            store=storage,
            keys=keys,
            on_event=self._handle_event,
            on_crash=self._fail,
            team_worker=self.team_worker,
        )
        # Acquiring the lock waits for any write to the keyring to finish.
        self._closers += [keys.lock.acquire, self.driver.stop, self._cancel_jobs]
        self._clock_warnings = ClockWarnings(
            local_name=self.name,
            name_of=self.peer.name_of,
            on_warning=self._handle_event,
        )
        self._opened_at = self._reactor.seconds()
        self.started_ms = wall_ms()

        self._schedule_joins(stored)
        self._schedule_discovery()
        self._schedule_address_checks()
        if self.has_chat:
            self._open_chat(stored)

    def start(self) -> None:
        """Start the protocol and look for other members, once the reactor runs."""
        self.driver.feed(Started())
        self._started.fire(None)
        self._check_joined()

    @deferred
    async def join_any(self, seeds: Sequence[str]) -> int:
        """
        Make one attempt to join through each of the given ``HOST:PORT`` seeds.

        Returns:
            The number of addresses at which the join succeeded.

        Raises:
            UsageError: A seed is not a valid address.
            RefusedError: No join succeeded.
        """
        parsed_seeds = [split_host_port(seed) for seed in seeds]
        addresses: list[Address] = []
        errors = []
        for host, port in parsed_seeds:
            try:
                addresses += await self._resolve_seed(host, port)
            except AddressUnavailableError as exc:
                errors.append(str(exc))

        joins = [self._seeds.join(address) for address in dict.fromkeys(addresses)]
        joined_count = 0
        for join in joins:
            error = await join
            if error is None:
                joined_count += 1
            else:
                errors.append(error)
        if not joined_count:
            raise RefusedError(f"could not join the cluster: {'; '.join(errors)}")
        return joined_count

    def seed_problems(self) -> list[str]:
        """Describe the problem with each seed that has not responded."""
        return self._seeds.problems()

    async def first_join_problems(self, max_wait: float) -> list[str]:
        """Wait for the first attempt to join, and describe what went wrong with it."""
        errors = await self._seeds.first_attempt_errors(max_wait)
        if errors:
            option = shell_command(["--data", str(self.settings.data)])
            return [
                *errors,
                "the node is running and will keep trying to join; check on it with"
                f" `gossipchat status {option}`, or stop it with `gossipchat stop"
                f" {option}`",
            ]
        await self._wait_for_first_contact()
        return self._reachability_warnings()

    def leave(self) -> Deferred[None]:
        """
        Announce that this member is leaving. A standalone node then exits.

        Returns:
            A Deferred that fires once the announcement has been sent, or after
            ``LEAVE_TIMEOUT``.
        """
        if not self._is_leaving:
            self._is_leaving = True
            self._cancel_jobs()
            call_later = self.transport.call_later
            joins_finished = self._seeds.stop(JOIN_GRACE)
            call_later(LEAVE_TIMEOUT, self.left.fire, None)
            joins_finished.addBoth(
                lambda _: call_later(0, self.driver.feed, LeaveRequest())
            )
        return self.left.wait()

    async def close(self) -> None:
        """Release all resources. A failure is logged and does not stop the cleanup."""
        while self._closers:
            with log.failuresHandled("error while closing the node"):
                await maybeDeferred(self._closers.pop())
        self.left.fire(None)

    # --- Members ----------------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """
        This member's name, or a substitute while another member has the same name.
        """
        return self.peer.membership.name

    @property
    def team(self) -> TeamMachine:
        """The team state machine. Outside a team, this raises ``RefusedError``."""
        if self.peer.team is None:
            raise RefusedError("this node is not in a team")
        return self.peer.team

    @property
    def admission_mode(self) -> AdmissionMode:
        """Whether this member is in a team, in a shared-key cluster or in neither."""
        if self.peer.team is not None:
            return AdmissionMode.TEAM
        settings = self.settings
        if self.keyring is not None or settings.open or settings.seeds:
            return AdmissionMode.SHARED_KEY
        if self.knows_other_members():
            return AdmissionMode.SHARED_KEY
        return AdmissionMode.ALONE

    def knows_other_members(self) -> bool:
        """Return whether the member list has another node that has not left."""
        return any(
            member.key != self.key and member.status is not Status.LEFT
            for member in self.peer.membership.state.members.others()
        )

    @property
    def is_leaving(self) -> bool:
        """Whether ``leave`` has been called."""
        return self._is_leaving

    @property
    def address(self) -> Address:
        """The address that this member advertises."""
        return self._advertised.address

    @property
    def tags(self) -> dict[str, str]:
        """This member's current tags."""
        local = self.member_named(self.name)
        return local.tags if local else {}

    def members(self) -> list[Member]:
        """Return all known members, including this one, sorted by name."""
        return self.peer.membership.members()

    def names(self) -> list[NodeName]:
        """Return the sorted member names. This is much cheaper than ``members``."""
        return self.peer.membership.names()

    @public_api
    def member_named(self, name: str) -> Member | None:
        """Return the member with the given name, or None if there is none."""
        return self.peer.membership.member(NodeName(name))

    @public_api
    def watch_members(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        """Call a watcher with each member whose status, address or tags change."""
        return self._member_watchers.add(watcher)

    def route_to(self, member: Member) -> Route:
        """Describe how this member's packets reach another one."""
        return self.peer.routing.route_to(member, self._reactor.seconds())

    def changed_ms(self, member: Member) -> int:
        """Return the time of a member's last status change, in Unix milliseconds."""
        age = self._reactor.seconds() - member.changed_at
        return wall_ms() - int(age * 1000)

    @public_api
    @deferred
    async def forget(self, name: str) -> None:
        """
        Remove a member that is dead or has left from every node's member list.

        Raises:
            RefusedError: The member is unknown or still alive.
        """
        member = self.member_named(name)
        if name == self.name:
            raise RefusedError(
                "a node cannot forget itself; use `gossipchat stop` instead"
            )
        if member is None:
            raise RefusedError(f"no member named {name}; see `gossipchat members`")
        if member.status in LIVE_STATUSES:
            raise RefusedError(
                f"{name} is {member.status.value}; only dead members can be forgotten"
            )
        self.driver.feed(events.ForgetMemberRequest(member.name))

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

    @public_api
    @deferred
    async def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> dict[str, str]:
        """
        Change this member's tags until it restarts.

        Args:
            put: The tags to add or update.
            drop: The names of the tags to remove.

        Returns:
            All of the member's tags after the change.
        """
        check_tags(put)
        request = events.TagsRequest(
            request_id=object(), put=dict(put), drop=tuple(drop)
        )
        tags: dict[str, str] = await self.driver.request(request)
        return tags

    @public_api
    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        """
        Estimate the round-trip time between two members, in seconds.

        Args:
            name: The name of one member.
            other: The name of the other member. The default is this member.
        """
        state = self.peer.membership.state
        return execute(estimate_rtt, state, name, other or self.name)

    @public_api
    def reachability(self) -> Deferred[events.Reachability]:
        """
        Request an ack from every member, and report the live ones that do not reply.
        """
        return self.driver.request(events.ReachabilityRequest(request_id=object()))

    # --- Events, queries and keys -----------------------------------------------------

    @public_api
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
            A Deferred that fires with the event once it has been queued for gossip.
        """
        request = events.UserEventRequest(
            request_id=object(), name=name, payload=payload, coalesce=coalesce
        )
        queued = self.driver.request(request)
        sent_ms = wall_ms()
        return queued.addCallback(
            lambda ltime: UserEvent(
                ltime=ltime,
                name=name,
                payload=payload,
                received_ms=sent_ms,
                coalesce=coalesce,
            )
        )

    def recent_events(self) -> list[UserEvent]:
        """Return the most recently received user events, oldest first."""
        return list(self._recent_events)

    @public_api
    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        """Call a watcher with each user event, including those sent by this member."""
        return self._event_watchers.add(watcher)

    @public_api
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
        Send a Serf query and collect replies until it times out.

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
            A Deferred that fires when the timeout has passed.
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
        limit = _max_response_payload(query, self.name)
        if len(payload) > limit:
            raise UsageError(f"a query response can be at most {limit} bytes")
        self.driver.feed(events.LocalQueryResponse(query=query.query, payload=payload))

    @public_api
    @deferred
    async def keys(self, operation: str, key: bytes | None = None) -> KeysResult:
        """
        List or change the encryption keys of all members.

        Args:
            operation: One of ``list``, ``install``, ``use`` and ``remove``.
            key: The key to operate on, or None for ``list``.

        Returns:
            The result once all members have responded or the operation has timed out.
            It includes the keys that the members have afterward.

        Raises:
            RefusedError: The cluster is not encrypted.
        """
        if self.keyring is None:
            raise RefusedError(
                "this node has no keys, so its cluster is not encrypted; to encrypt it,"
                " give every node the same keyring (`gossipchat keygen --write`) and"
                " restart them all"
            )
        request = events.KeysRequest(request_id=object(), operation=operation, key=key)
        result: KeysResult = await self.driver.request(request)
        if operation == "list":
            return result
        try:
            listing = await self.keys("list")
        except RefusedError:
            return result  # The change was made, even though the listing failed.
        return replace(result, primary=listing.primary, keys=listing.keys)

    # --- Status -----------------------------------------------------------------------

    @public_api
    @deferred
    async def status(self) -> NodeStatus:
        """Return this member's health and its view of the cluster."""
        await self._wait_for_first_contact()
        behind: dict[AuthorKey, int] = {}
        backfill = None
        store_ok = True
        store_bytes = 0
        counts = dict(self.driver.counts)
        if self.has_chat:
            counts |= {f"store.{name}": n for name, n in self.store.counts.items()}
            behind, backfill = await self._count_missing_entries()
            try:
                store_bytes = await self._read(lambda reader: reader.bytes_on_disk())
                store_ok = self.store.ok
            except GossipChatError:
                store_ok = False

        membership = self.peer.membership
        replication = self.peer.replication
        linked = [self.peer.name_of(key) for key in replication.links()]
        memory = self._memory_usage()
        team = self.peer.team
        for_owner = tuple(
            StatusWarning(member=None, text=text, is_for_owner=True)
            for source in self.warning_sources
            for text in source()
        )
        refusals = tuple(
            StatusWarning(member=None, text=text, is_refusal=True)
            for text in self._refusals()
        )
        return NodeStatus(
            members=membership.count_by_status(),
            unreachable=tuple(membership.dead_names()),
            linked=tuple(sorted(name for name in linked if name)),
            warnings=refusals
            + tuple(memory_warnings(memory))
            + self._warnings.list(
                *team_warnings(team),
                *local_network_warnings(
                    is_lan_unroutable=self.transport.is_lan_unroutable
                ),
                *self._reachability_warnings(),
                *self._storage_warnings(),
                *file_warnings(self._file_usage()),
                *(self.peer.chat.people.warnings() if self.has_chat else ()),
            )
            + for_owner,
            uptime_s=self._reactor.seconds() - self._opened_at,
            counts=dict(sorted(counts.items())),
            entries=replication.entries,
            behind=behind,
            backfill=backfill,
            store_ok=store_ok,
            store_bytes=store_bytes,
            files=self._file_usage(),
            memory=memory,
            refused_name=membership.state.names.preferred_name,
            is_leaving=self._is_leaving,
            silent_seeds=tuple(sorted(self._seeds.unreached)),
            is_reachable=self._inbound.is_reachable,
            is_relayed=self.peer.routing.is_relayed,
            relays=self.peer.routing.relay_names(),
            proxy=self._proxy_in_use(),
            relay_clients=self.peer.routing.client_count(),
            team=TeamStatus.of(team) if team else None,
        )

    @deferred
    async def metrics(self) -> str:
        """Return this member's metrics in Prometheus's text format."""
        # Importing prometheus_client takes about 0.1 s, and most nodes never need it.
        from gossipchat.node.monitoring.metrics import NodeMetrics

        status = await self.status()
        state = self.peer.membership.state
        metrics = NodeMetrics(
            status=status,
            has_chat=self.has_chat,
            started_ms=self.started_ms,
            health_score=state.health_score,
            traffic=self.transport.counters,
            probe_durations=state.probing.durations,
            commit_durations=self.driver.commit_durations,
        )
        return metrics.to_text()

    def add_warning(self, kind: str, text: str) -> None:
        """Show a warning in the status, replacing any earlier one of the same kind."""
        self._warnings.local[kind] = text

    def watch_status(self, watcher: Callable[[NodeStatus], None]) -> Unsubscribe:
        """
        Call a watcher with the current status, and again whenever it changes.

        Changes that affect only counters are not reported.
        """
        return self._status_watch.add(watcher)

    async def _wait_for_first_contact(self) -> None:
        """Right after a join, wait to find out whether members can reach this node."""
        while self._inbound.is_awaiting_first_contact and self._closers:
            await deferLater(self._reactor, FIRST_CONTACT_POLL_INTERVAL)

    def _reachability_warnings(self) -> list[str]:
        if self._is_leaving or (self.peer.team and self.peer.team.is_removed):
            return []
        if self.peer.routing.is_relayed:
            return self._relay_warnings()
        if self._inbound.is_reachable:
            return []
        return [
            f"other members are not reaching this node at {self.address} and may"
            " consider it dead; if they are running, allow UDP and TCP to that port, or"
            " restart the node with a --listen or --advertise address they can reach"
        ]

    def _relay_warnings(self) -> list[str]:
        relays = [self.member_named(name) for name in self.peer.routing.relay_names()]
        if not relays:
            return [NO_RELAY_WARNING]
        if self.has_chat and all(relay and KIND_TAG in relay.tags for relay in relays):
            return [RELAY_WITHOUT_CHAT_WARNING]
        return []

    async def _count_missing_entries(
        self,
    ) -> tuple[dict[AuthorKey, int], BackfillProgress | None]:
        """
        Return each author's count of missing log entries, and the backfill progress.
        """
        replication = self.peer.replication
        missing: Counter[AuthorKey] = Counter()
        remaining = 0
        # Right after a join there can be thousands of feeds, so yield between chunks.
        feeds = replication.offered_feeds()
        for start in range(0, len(feeds), FEEDS_PER_TURN):
            if start:
                await deferLater(self._reactor, 0)
            chunk = feeds[start : start + FEEDS_PER_TURN]
            missing.update(replication.behind(chunk))
            remaining += replication.backfill_remaining(chunk, self._reactor.seconds())
        return dict(missing), replication.backfill_progress(remaining)

    def _file_usage(self) -> FileUsage:
        """
        Return the disk usage of attachments, which is zero unless the node has chat.
        """
        return FileUsage()

    def _memory_usage(self) -> tuple[MemoryUsage, ...]:
        tables = [*self.peer.memory_usage()]
        for source in self.memory_sources:
            tables.append(source())
        return tuple(name_contributor(usage, self.peer.name_of) for usage in tables)

    def _storage_warnings(self) -> list[str]:
        if not self.has_chat:
            return []
        replication = self.peer.replication
        warnings = retention_warnings(
            is_nearly_full=self.store.is_nearly_full,
            excess_bytes=self.store.excess_bytes,
        ) + limit_warnings(
            feed_limit_used=replication.feed_limit_used,
            own_allowance_used=replication.own_allowance_used,
        )
        if self.store.corruption and not self.store.failure:
            warnings.append(self.store.corruption)
        return warnings + removed_author_warnings(
            self._refused_authors(is_admitted=False), self._name_author
        )

    def _refusals(self) -> Iterator[str]:
        """Describe every reason for which the node is refusing messages."""
        if not self.has_chat:
            return
        if self.store.failure:
            yield (
                f"{self.store.failure}; until this is fixed, the node cannot send or"
                " store messages"
            )
        if self.store.refusal:
            yield f"incoming messages are paused, because {self.store.refusal}"
        yield from refusal_warnings(
            self._refused_authors(is_admitted=True), self._name_author
        )

    def _refused_authors(self, *, is_admitted: bool) -> list[RefusedAuthor]:
        return [
            refusal
            for refusal in self.peer.replication.refusals()
            if self.peer.chat.people.is_admitted(refusal.author) == is_admitted
        ]

    def _name_author(self, author: AuthorKey) -> str:
        """Return the nick of a device's owner, or else the best name for the device."""
        people = self.peer.chat.people
        person = people.person_on(author)
        if person in people:
            return people.get(person).nick
        return self.peer.name_of(author) or f"node {author.hex()[:8]}"

    # --- Opening ----------------------------------------------------------------------

    def _open_storage(self) -> tuple[Any, StoredState]:
        """Open the database, or the member file if chat is off, and load its state."""
        if not self.has_chat:
            member_file = data_dir.MemberFile(self._reactor, self.settings.data_dir)
            members, counters = member_file.open()
            self._closers.append(member_file.flush)
            stored = StoredState(feeds={}, members=members, counters=counters, last_n=0)
            return member_file, stored

        # A member without chat never loads the store.
        from gossipchat.store.store import Store

        self.store = Store(
            self.settings.data / "gossipchat.db",
            on_crash=partial(self._reactor.callFromThread, self._store_crashed),
        )
        stored = self.store.open(wall_ms(), local_author=self.key)
        self._closers.append(partial(self.transport.in_thread, self.store.close))
        return self.store, stored

    def _bind(self, listen: Address, allow_other_port: bool) -> Address:
        try:
            return self.transport.start(listen)
        except UsageError:
            if not allow_other_port:
                raise
        # If the port was not the problem, this raises the same error again.
        return self.transport.start(Address(listen.host, 0))

    def _choose_address(
        self, advertise: Address | None, allow_offline: bool
    ) -> AdvertisedAddress:
        bound = self.bound
        try:
            if advertise is None:
                address = self._guess_address()
            else:
                address = choose_advertise_address(bound, advertise)
        except AddressUnavailableError as exc:
            if not allow_offline:
                raise
            log.warn("starting offline: {error}", error=str(exc))
            address = Address("127.0.0.1", bound.port)
        return AdvertisedAddress(
            address=address,
            is_settled=advertise is not None or address == bound,
            route_to=self._route_to,
            on_change=self._address_changed,
        )

    def _guess_address(self) -> Address:
        for seed_ip in self._seed_ips:
            local_ip = self._route_to(seed_ip)
            if local_ip is not None and not is_loopback(local_ip):
                return Address(local_ip, self.bound.port)
        return choose_advertise_address(self.bound)

    def _route_to(self, host: str) -> str | None:
        """Return the local IP that routes to a host, or None if none is usable."""
        # A seed's name may resolve to IPv6 as well, which an IPv4 socket cannot serve.
        if ":" in host and ":" not in self.bound.host:
            return None
        return source_address_for(host)

    async def _resolve_seed(self, host: str, port: int) -> Sequence[Address]:
        addresses = await resolve(self._reactor, host, port)
        if self.transport.proxy is not None:
            self.transport.proxy.record_name(host, addresses)
        return addresses

    def _proxy_in_use(self) -> str | None:
        proxy = self.transport.proxy
        return str(proxy.config) if proxy is not None and proxy.is_needed else None

    def _schedule_joins(self, stored: StoredState) -> None:
        self._seeds = Seeds(
            reactor=self._reactor,
            resolve=self._resolve_seed,
            request_join=self._request_join,
            is_live_at=self._has_live_member_at,
            warnings=self._warnings.local,
            has_peers=self._has_live_peers,
            is_own_address=self._is_own_address,
            on_own_seed=self._own_seed_found,
        )
        self._closers.append(self._seeds.stop)
        for host, port in self.settings.seeds:
            self._add_job(self._seeds.keep_trying, host, port)
        remembered = [
            member.address
            for member in stored.members
            if member.name != self.name and not member.address.is_relayed
        ]
        if self.settings.data_dir is not None:
            remembered += read_first_contacts(self.settings.data_dir)
        self._add_job(self._seeds.try_remembered, remembered)

    def _is_own_address(self, address: Address) -> bool:
        if address in (self.address, self.bound):
            return True
        bound_ip = ipaddress.ip_address(self.bound.host)
        if address.port != self.bound.port or not bound_ip.is_unspecified:
            return False
        is_served = bound_ip.version == 6 or ":" not in address.host
        return is_served and is_local_address(address.host)

    def _own_seed_found(self, seed: tuple[str, int]) -> None:
        self._other_seeds.discard(seed)
        self._check_joined()

    def _check_joined(self, *, has_member_list: bool = False) -> None:
        """
        Fire ``self.joined`` if this node has found a peer or has no seed to join.

        While a join is in progress, the signal waits for the seed's member list.
        """
        if self.joined.has_fired:
            return
        is_complete = has_member_list or not self._seeds.is_joining
        if not self._other_seeds or (self._has_live_peers() and is_complete):
            # Let the owner receive the remaining events of this turn first.
            self.transport.call_later(0, self.joined.fire, None)

    def _has_live_peers(self) -> bool:
        return self.peer.membership.state.members.live_count > 1

    def _has_live_member_at(self, address: Address) -> bool:
        if self.peer.membership.has_live_member_at(address):
            return True
        return self.peer.routing.has_live_member_at(address, self._reactor.seconds())

    def _is_offline(self) -> bool:
        """Return whether this node seems to have lost its own network connection."""
        if self.peer.membership.state.isolated:
            return True
        return self.peer.routing.is_cut_off(self._reactor.seconds())

    def _schedule_discovery(self) -> None:
        if self.keyring is not None and self.settings.uses_discovery:
            keyring = self.keyring
            join: Callable[[Address], object] = self._seeds.join
            if self.transport.team_id is not None:
                # Derive the beacon key from the team's ID, because a device that has
                # been offline may not have the current cluster key.
                keyring = KeyRing([team_key(self.transport.team_id, b"beacon")])
                join = self._respond_to_beacon
            discovery = Discovery(
                net=self.transport,
                keyring=keyring,
                bound=self.bound,
                advertise=self.address if self._advertised.is_settled else None,
                live_keys=self.peer.membership.live_keys,
                join=join,
            )
            self._add_job(discovery.run)
        elif self.settings.discover:
            raise RefusedError(
                "members cannot discover each other without a shared key; create one"
                " with `gossipchat keygen --write` and copy it to every node"
            )

    def _schedule_address_checks(self) -> None:
        bound = self.bound
        if not self._advertised.is_settled:
            self._add_job(self._advertised.watch, self._reactor, self._guess_address)
        elif not is_loopback(bound.host):
            self._add_job(
                watch_bound_address, self._reactor, self.name, bound, self._handle_event
            )

    def _open_chat(self, stored: StoredState) -> None:
        """
        Perform chat-specific setup during ``open``. ``ChatNode`` extends this hook.
        """
        # A member without chat never loads the store.
        from gossipchat.node.runtime.maintenance import StoreMaintenance

        if stored.recovery_notice:
            self._warnings.local["recovery"] = stored.recovery_notice
            log.error("{notice}", notice=stored.recovery_notice)
        maintenance = StoreMaintenance(
            reactor=self._reactor,
            store=self.store,
            feed=self.driver.feed,
            warnings=self._warnings.local,
        )
        self.store.reader.on_corruption = maintenance.report_corruption
        store_config = self.settings.config_for("store")
        self.store.on_erased = self.driver.feed_from_thread
        self.store.on_paused = self.driver.feed_from_thread
        if self.peer.team is not None:
            self.store.set_owners(device_owners(self.peer.team.roster))
        self.store.enforce(store_config, on_floor=self._floor_raised)
        self._add_job(maintenance.trim, store_config)
        self._add_job(maintenance.count_uptime, stored.counters.get(UPTIME_COUNTER, 0))
        self._add_job(maintenance.limit_log, self.settings.data / "node.log")
        if stored.salvage_from is not None:
            holds = self.peer.replication.holds
            self._add_job(maintenance.salvage, stored.salvage_from, holds)

    def _floor_raised(self, floor: FloorRaised) -> None:
        """
        Report that retention has deleted old entries. This runs on the writer thread.
        """
        self.driver.feed_from_thread(floor)
        self._reactor.callFromThread(self._history_trimmed)

    def _history_trimmed(self) -> None:
        """React to the deletion of old messages. ``ChatNode`` overrides this hook."""

    def _add_job(
        self, job: Callable[..., Coroutine[Any, Any, None]], *args: Any
    ) -> None:
        """Run a background job from ``start`` until the member leaves or closes."""
        running = self._started.wait().addCallback(lambda _: deferred(job)(*args))
        self._jobs.append(running.addErrback(_log_job_failure))

    def _cancel_jobs(self) -> None:
        for job in self._jobs:
            job.cancel()

    # --- Handling events --------------------------------------------------------------

    def _handle_network_event(self, event: Event | ClockOffsetMeasured) -> None:
        """Inspect an event from the transport, and pass it on to the peer."""
        self._inbound.handle_network_event(event, self.name)
        match event:
            case ClockOffsetMeasured():
                self._handle_event(event)
                return
            case LinkOpened():
                self._check_peer_version(event)
            case events.PacketRejected():
                self.driver.counts["dropped.undecodable"] += 1
                # In a team, a packet with an unknown key is normal after a key
                # rotation. The nodes exchange the new key over a link.
                if self.peer.team is None or not event.unknown_key:
                    self._handle_event(event)
            case events.StreamReceived(message=PushPull()):
                # Do this first, so that our response advertises the right address.
                self._advertised.member_contacted(event.source.host)
        self.driver.feed(event)

    def _check_peer_version(self, link: LinkOpened) -> None:
        name = self.peer.name_of(link.peer)
        if not name:
            return
        if link.is_older:
            self._handle_event(
                WarningRaised(
                    member=name, message=OLDER_VERSION_WARNING, kind=OLDER_VERSION_KIND
                )
            )
        else:
            self._handle_event(WarningCleared(member=name, kind=OLDER_VERSION_KIND))

    def _handle_event(self, event: object) -> None:
        """Log a state machine's event, handle it, and pass it to ``on_event``."""
        if isinstance(event, events.JoinFailed):
            event = self._explain_missing_key(event)
        # Chat messages can arrive by the thousand, so they skip the bookkeeping.
        if not isinstance(event, ChatMessage):
            self._event_log.write(event)
            self._clock_warnings.handle_event(event)
            self._warnings.handle_event(event)
            self._status_watch.refresh()
            self._dispatch(event)
        self._on_event(event)

    def _explain_missing_key(self, failure: events.JoinFailed) -> events.JoinFailed:
        """Add advice to the error of a join that failed for lack of a cluster key."""
        if KEY_REQUIRED not in failure.reason or self.settings.data_dir is None:
            return failure
        reason = (
            "the cluster is encrypted and this node has no key; copy keyring.json from"
            f" a member to {self.settings.data / 'keyring.json'} or pass --keyring"
            " FILE, then restart this node. For a Serf cluster, the file must contain"
            ' the agents\' -encrypt key as ["KEY"]. To join a team, ask for an'
            " invite instead"
        )
        return replace(failure, reason=reason)

    def _dispatch(self, event: object) -> None:
        match event:
            case events.MemberChanged():
                self._member_changed(event.member, event.previous_status)
            case MemberForgotten(name):
                self._member_forgotten(name)
            case events.UserEventReceived():
                self._user_event_received(event)
            case events.Joined(address):
                self._advertised.member_contacted(address.host)
                self._seeds.join_finished(address, None)
                self._check_joined(has_member_list=True)
            case events.JoinFailed(address, reason):
                self._seeds.join_finished(address, reason)
                self._check_joined()
            case events.NameChanged(name):
                self.transport.name = name
            case RosterChanged():
                self._log_own_admission(event)
                if self.has_chat:
                    self.store.set_owners(device_owners(event.roster))
            case events.LeaveDone():
                self.left.fire(None)

    def _log_own_admission(self, change: RosterChanged) -> None:
        is_on_roster = self.key in change.roster.devices
        if is_on_roster == (self.key in change.previous.devices):
            return
        if is_on_roster:
            log.info("this device is part of the team again")
        else:
            log.warn(REMOVED_WARNING)

    def _member_changed(self, member: Member, previous_status: Status | None) -> None:
        if member.status is not previous_status:
            self.driver.counts[f"members.{member.status.value}"] += 1
        if member.status is Status.ALIVE and member.name != self.name:
            self._seeds.unreached.clear()
            self._check_joined()
        self._update_has_peers()
        self._member_watchers.notify(member)

        kind = classify_change(member, self._last_changes.get(member.name))
        if kind is not None:
            change = Change(kind=kind, member=member)
            self._last_changes[member.name] = change
            self._on_event(change)

    def _member_forgotten(self, name: NodeName) -> None:
        self._update_has_peers()
        last_change = self._last_changes.pop(name, None)
        if last_change is None:
            return
        member = last_change.member
        if member.status in LIVE_STATUSES:
            # A live member is forgotten when it gives up its fallback name.
            departed = replace(member, status=Status.LEFT)
            self._on_event(Change(kind=ChangeKind.LEFT, member=departed))
        self._on_event(MemberReaped(member))

    def _update_has_peers(self) -> None:
        self._inbound.set_has_peers(self._has_live_peers())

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
        self._on_event(event)

    def _address_changed(self, address: Address) -> None:
        log.info("now advertising {address}", address=address)
        self.driver.feed(events.AddressChanged(address))

    def _request_join(self, address: Address) -> None:
        self._advertised.before_join(address.host)
        self.driver.feed(events.JoinClusterRequest(address))

    def _respond_to_beacon(self, address: Address) -> None:
        self._advertised.before_join(address.host)
        self.driver.feed(BeaconReceived(address))

    def _store_crashed(self, exc: BaseException) -> None:
        log.failure("the database stopped working", Failure(exc))
        self._fail()

    def _fail(self) -> None:
        self._on_crash()
        self.left.fire(None)

    def _read(self, query: Callable[[Reader], T]) -> Deferred[T]:
        """Run a database query in the store's reader thread."""
        return call_in_worker(self._reactor, self.store.read, query)


def classify_change(member: Member, last: Change | None) -> ChangeKind | None:
    """
    Decide how to report an update to a member, following Serf's member events.

    Args:
        member: The member after the update.
        last: The last change that was reported for this member, if any.

    Returns:
        The kind of change, or None if there is nothing new to report.
    """
    if member.status not in LIVE_STATUSES:
        kind = ChangeKind.LEFT if member.status is Status.LEFT else ChangeKind.FAILED
        return kind if last is not None and last.kind is not kind else None
    if last is None or last.member.status not in LIVE_STATUSES:
        return ChangeKind.JOINED
    if member.tags != last.member.tags or member.address != last.member.address:
        return ChangeKind.UPDATED
    return None


def _max_response_payload(query: events.QueryReceived, sender: NodeName) -> int:
    """Return the largest payload that fits in a response to the given query."""
    # The sample is long enough to need the same length prefix as the largest payload.
    sample_payload = bytes(256)
    ltime, query_id = query.query
    sample = QueryResponse(
        ltime=ltime, id=query_id, sender=sender, flags=0, payload=sample_payload
    )
    overhead = len(encode_serf(sample)) - len(sample_payload)
    return MAX_RESPONSE_BYTES - overhead


def _log_job_failure(failure: Failure) -> None:
    if not failure.check(CancelledError):
        log.failure("a background job failed", failure=failure)
