"""
Open a cluster member, connect its parts, and drain, leave and close it.

``RunningMember`` knows nothing about chat. The library (``gossipchat.library``) embeds
one in an application, ``daemon.service`` runs one as a process, and ``ChatNode`` builds
on one.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from gossipchat.base.errors import PermanentRefusalError, RefusedError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.status import CheckStatus
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.effects import LeaveRequest, Started
from gossipchat.cluster.handover.events import OVERDUE_COUNTER, TakeWork
from gossipchat.cluster.handover.holding import HANDLERS_SHARE
from gossipchat.cluster.member import data_dir
from gossipchat.cluster.member.admission import record_first_homes
from gossipchat.cluster.member.async_utils import Signal, Watchers, deferred
from gossipchat.cluster.member.bootstrap import make_peer
from gossipchat.cluster.member.cluster_keys import ClusterKeys
from gossipchat.cluster.member.config.settings import MemberSettings, is_in_team
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.handover import HandoverService
from gossipchat.cluster.member.health import Health
from gossipchat.cluster.member.joining import Joining
from gossipchat.cluster.member.key_value import KeyValueService
from gossipchat.cluster.member.local_address import LocalAddress
from gossipchat.cluster.member.members import KnownMembers
from gossipchat.cluster.member.monitoring.log_events import LogOutput
from gossipchat.cluster.member.monitoring.outage_recorder import OutageRecorder
from gossipchat.cluster.member.monitoring.status_watch import StatusWatch
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.member.net.config import NetConfig
from gossipchat.cluster.member.net.connections import ClockOffsetMeasured
from gossipchat.cluster.member.net.proxy import Proxy
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Event, Peer
from gossipchat.cluster.member.protection import (
    Protection,
    record_protection,
    require_protection,
)
from gossipchat.cluster.member.queries import QueryService
from gossipchat.cluster.member.requests import RequestService
from gossipchat.cluster.member.resources import Resources
from gossipchat.cluster.member.saved_state import MemberStorage, Remembered
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import PushPull

log = Logger()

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
        members: Reads, watches and changes the member list.
        joining: Finds the cluster. It and the next five exist once the member is open.
        queries: Sends and receives user events and queries.
        requests: Sends and serves requests.
        handover: Hands the keys that a program follows to their next owners.
        cluster_keys: Lists and rotates the encryption keys of all members.
        health: Reports the status and the metrics.
        status_watch: Calls watchers when the status changes.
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
    transport: Transport
    peer: Peer
    driver: Driver
    health: Health

    def __init__(
        self,
        settings: MemberSettings,
        reactor: INodeReactor,
        storage: MemberStorage,
        open_team: Callable[[MemberSettings, Ed25519PrivateKey], TeamMembership],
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
        self.members = KnownMembers(self)
        self.status_watch = StatusWatch(reactor, lambda: self.health.status())
        self.outages = OutageRecorder(self.members, reactor, self.files, wall_ms)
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
        interval = self.settings.config_for(MembershipConfig).persist_interval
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
            has_company=self.members.has_company,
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
        self.handover = HandoverService(self)
        self.joining.restrict_admission(self.files, stored.members)
        self.joining.schedule_joins(stored.members, self.team_device)
        self.joining.schedule_discovery(self.keyring, self.team_device)
        self.joining.schedule_address_checks()

    def start(self) -> None:
        """Start the protocol and look for other members, once the reactor runs."""
        self.driver.feed(Started())
        self.handover.starting.notify(None)
        self.outages.start(self.members.all())
        self.resources.on_close(self.outages.stop)
        self.resources.add_job(self.outages.keep_heartbeat)
        self.resources.start_jobs()
        self.warnings.start()
        self.resources.on_close(self.warnings.stop)
        if not self.settings.is_library:
            # A library member waits a little longer, and tells the handover itself.
            self.joined.wait().addCallback(lambda _: self.handover.submit([TakeWork()]))
        self.joining.check_joined()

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
        if unfinished := await self.requests.finish_serving(for_handlers):
            self.driver.counts[OVERDUE_COUNTER] += 1
            log.warn(
                "this member is leaving with {count} unfinished requests, because its"
                " grace is up",
                count=unfinished,
            )
        await self.handover.finish(deadline)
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

    # --- Properties -------------------------------------------------------------------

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

    @property
    def bound(self) -> Address:
        """The address that this member listens on."""
        return self._local.bound

    @property
    def address(self) -> Address:
        """The address that this member advertises."""
        return self._local.advertised.address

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
            config=settings.config_for(NetConfig),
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
        membership = self.peer.membership
        self.queries = QueryService(membership, self.driver, self.observers.notify)
        self.cluster_keys = ClusterKeys(
            membership, self.driver, is_encrypted=self.keyring is not None
        )
        self.requests = RequestService(self.peer, self.driver, self.transport)
        self.memory_sources.append(self.requests.buffer_usage)
        self.warnings.add_source(self.requests.problems)
        self.warnings.add_source(self.transport.shortage.problems)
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
            event = self.joining.explain_failure(event)
        elif isinstance(event, MembersChanged):
            # The log and the watchers read the record.
            self.outages.handle(event.changes, self.name)
        for handle in self._event_handlers:
            handle(event)
        self.status_watch.refresh()
        match event:
            case MembersChanged():
                self.members.handle(event)
            case events.UserEventReceived():
                self.queries.receive_event(event)
            case events.LeaveDone():
                self.left.fire(None)
        self.observers.notify(event)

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

    def _address_changed(self, address: Address) -> None:
        log.info("now advertising {address}", address=address)
        self.driver.feed(events.AddressChanged(address))
