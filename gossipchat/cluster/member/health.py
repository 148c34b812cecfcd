"""Watch a running member's events, and report its status and metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from twisted.internet.task import deferLater

from gossipchat.base import warnings
from gossipchat.base.errors import RefusedError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.status import CheckStatus, MemoryStatus, NodeStatus
from gossipchat.base.system.directories import command_for
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import say_that
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.joining import Joining
from gossipchat.cluster.member.key_value import WARNING_SUBJECT
from gossipchat.cluster.member.members import KnownMembers
from gossipchat.cluster.member.monitoring.clocks import ClockWarnings
from gossipchat.cluster.member.monitoring.delivery import (
    failing_storage,
    stuck_messages,
)
from gossipchat.cluster.member.monitoring.inbound import (
    InboundMonitor,
    UndecodablePackets,
)
from gossipchat.cluster.member.monitoring.limits import (
    local_network_warnings,
    memory_warnings,
    name_contributor,
)
from gossipchat.cluster.member.monitoring.log_events import EventLog
from gossipchat.cluster.member.monitoring.outage_recorder import OutageRecorder
from gossipchat.cluster.member.monitoring.warning_list import WarningChange, WarningList
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import KV, Peer
from gossipchat.cluster.member.saved_state import MemberStorage
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.diagnosis import OVERLOAD_PERIOD
from gossipchat.cluster.membership.identity import STORAGE_TAG
from gossipchat.cluster.membership.member_list import MembersChanged

JOIN_POLL_INTERVAL = 0.02
"""Seconds between checks of whether the outcome of a join is known."""

NO_RELAY_WARNING = (
    "this node cannot accept connections, so it reaches only members on its own LAN"
)

OVERLOAD_WARNING = (
    "packets have been arriving faster than it reads them, so it may miss events and"
    " queries, and other members may suspect it"
)


class ObservedMember(Protocol):
    """The parts of ``RunningMember`` that ``Health`` looks at."""

    settings: MemberSettings
    transport: Transport
    peer: Peer
    team_device: TeamMembership | None
    driver: Driver
    warnings: WarningList
    outages: OutageRecorder
    memory_sources: list[Callable[[], MemoryUsage]]
    clock_offsets: dict[AuthorKey, float]
    frontends: dict[str, str]
    checks: dict[str, CheckStatus]
    is_leaving: bool

    @property
    def members(self) -> KnownMembers:
        """The member list."""

    @property
    def key(self) -> AuthorKey:
        """The member's identity."""

    @property
    def address(self) -> Address:
        """The address that the member advertises."""

    def handle_event(self, event: object) -> None:
        """Handle an event, and pass it to the member's observers."""


class Health:
    """
    The log lines, warnings, status and metrics of an open member.

    Args:
        member: The member.
        joining: The member's attempts to join.
        storage: Reports on the member's log.
    """

    def __init__(
        self, member: ObservedMember, joining: Joining, storage: MemberStorage
    ) -> None:
        self._member = member
        self._joining = joining
        self._storage = storage
        self._peer = member.peer
        self._team = member.team_device
        self._transport = member.transport
        self._reactor = member.transport.reactor
        self._event_log = EventLog(
            self._reactor.seconds,
            self._transport.call_later,
            self._peer.name_of,
            is_seed=joining.seeds.is_seed,
            absence_of=member.outages.tracker.latest,
        )
        probe_interval = member.settings.config_for(MembershipConfig).probe_interval
        self._inbound = InboundMonitor(self._reactor.seconds, probe_interval)
        self._clock_warnings = ClockWarnings(
            local_name=self._peer.membership.name,
            name_of=self._peer.name_of,
            on_warning=member.handle_event,
            offsets=member.clock_offsets,
            # The chat services, which know the servers' names, replace it later.
            label_of=lambda name: self._member.warnings.label_of(name),
        )
        self._undecodable = UndecodablePackets(self._reactor.seconds)
        self._overloaded_until = float("-inf")
        member.warnings.add_source(self._problems)
        member.warnings.add_source(storage.problems)
        member.outages.changes.add(self._event_log.write_absence)
        member.warnings.changes.add(self._event_log.write)
        member.warnings.changes.add(self._announce_storage_failure)
        self._tagged: dict[NodeName, events.Member] = {}
        """The live members that have announced that they cannot store."""
        self._opened_at = self._reactor.seconds()
        self._started_ms = wall_ms()

    # --- Events -----------------------------------------------------------------------

    def handle_network_event(self, event: object) -> None:
        """Look for signs of trouble in an event from the transport."""
        self._inbound.handle_network_event(event, self._peer.membership.name)
        match event:
            case events.FellBehind():
                self._overloaded_until = self._reactor.seconds() + OVERLOAD_PERIOD
                self._member.warnings.check_soon()
            case events.PacketRejected():
                self._member.driver.counts["dropped.undecodable"] += 1
                # A team has no key or label to get wrong, so its users are not warned
                # of what port scanners send. An unknown key is normal after a rotation.
                if self._team is None:
                    self._undecodable.record(event)
                    self._member.handle_event(event)
                elif not event.unknown_key:
                    self._event_log.write(event)

    def handle_event(self, event: object) -> None:
        """Log a state machine's event, and update the warnings and counters."""
        if not self._joining.is_expected_failure(event):
            self._event_log.write(event)
        self._clock_warnings.handle_event(event)
        self._member.warnings.handle_event(event)
        if isinstance(event, MembersChanged):
            self._members_changed(event)

    def _members_changed(self, report: MembersChanged) -> None:
        self._inbound.set_has_peers(self._member.members.has_company())
        for change in report.updates:
            self._track_storage_tag(change.member)
            if change.is_new_status:
                self._member.driver.counts[f"members.{change.member.status.value}"] += 1

    # --- Reports ----------------------------------------------------------------------

    @deferred
    async def status(self) -> NodeStatus:
        """Return the member's health and its view of the cluster."""
        await self._wait_for_first_contact()
        stored = await self._storage.report()
        member = self._member
        membership = self._peer.membership
        replication = self._peer.replication
        routing = self._peer.routing
        linked = list(filter(None, map(self._peer.name_of, replication.links())))
        memory = self._memory_usage()
        counts_by_status = membership.count_by_status()
        status = NodeStatus(
            name=membership.name,
            refused_name=membership.state.names.preferred_name,
            id=member.key.hex(),
            members={each.value: count for each, count in counts_by_status.items()},
            is_leaving=member.is_leaving,
            unreachable=tuple(membership.dead_names()),
            relayed=routing.is_relayed,
            relays=routing.relay_names(),
            relay_clients=routing.client_count(),
            proxy=self._proxy_in_use(),
            links=len(linked),
            linked=tuple(sorted(linked)),
            entries=replication.inventory.entries,
            behind={key.hex(): missing for key, missing in stored.behind.items()},
            backfill=stored.backfill,
            storage=stored.storage,
            files=stored.files,
            memory={usage.name: MemoryStatus.of(usage) for usage in memory},
            frontends=dict(member.frontends),
            checks=dict(member.checks),
            started_ms=self._started_ms,
            uptime_s=round(self._reactor.seconds() - self._opened_at, 3),
            counts=dict(sorted({**member.driver.counts, **stored.counts}.items())),
            team=self._team.status() if self._team else None,
        )
        return status.with_warnings(member.warnings.list())

    async def metrics(self) -> str:
        """Return the member's metrics in Prometheus's text format."""
        # Importing prometheus_client takes about 0.1 s, and most nodes never need it.
        from gossipchat.cluster.member.monitoring.metrics import (
            KeyValueUsage,
            NodeMetrics,
        )

        status = await self.status()
        state = self._peer.membership.state
        key_value = None
        store: KeyValue | None = self._peer.machines.get(KV)
        if store is not None:
            key_value = KeyValueUsage(
                keys=len(store.table.live),
                size_bytes=store.table.counted_size,
                limit_bytes=store.config.max_bytes,
            )
        metrics = NodeMetrics(
            status=status,
            health_score=state.health_score,
            traffic=self._transport.counters,
            probe_durations=state.probing.durations,
            commit_durations=self._storage.commit_durations,
            key_value=key_value,
        )
        return metrics.to_text()

    async def first_join_problems(self, max_wait: float) -> list[str]:
        """Wait for the first attempt to join, and describe what went wrong with it."""
        errors = await self._joining.seeds.first_attempt_errors(max_wait)
        if errors:
            data_dir = self._member.settings.data
            return [
                *errors,
                "the node is running and will keep trying to join; check on it with"
                f" `{command_for(data_dir, 'status')}`, or stop it with"
                f" `{command_for(data_dir, 'stop')}`",
            ]
        await self._wait_for_first_contact()
        await self._wait_for_name_check()
        unreachable = [problem.detail for problem in self._reachability_problems()]
        return [*self._name_warnings(), *unreachable]

    def _problems(self) -> Iterator[Problem]:
        if self._team is not None:
            yield from self._team.problems()
        yield from local_network_warnings(
            is_lan_unroutable=self._transport.is_lan_unroutable
        )
        yield from memory_warnings(self._memory_usage())
        yield from self._undecodable.problems()
        yield from self._transport.trust.problems()
        if self._reactor.seconds() < self._overloaded_until:
            yield warnings.OVERLOADED.problem(OVERLOAD_WARNING)
        if self._member.is_leaving:
            return
        for problem in self._joining.seeds.warnings():
            if problem.kind is not warnings.NOT_JOINED or not self._is_alone_in_team():
                yield problem
        if not self._is_alone_in_team():
            yield from self._reachability_problems()
        yield from self._dead_members()
        yield from self._delivery_problems()

    def _is_alone_in_team(self) -> bool:
        """
        Return whether this node has met its team, and finds all of it offline.

        That happens every morning. A missing server has a warning of its own.
        """
        if self._team is None or self._member.members.has_company():
            return False
        return self._peer.membership.state.members.count > 1

    def _delivery_problems(self) -> Iterator[Problem]:
        health = self._peer.replication.health
        blockages = health.blockages()
        tagged = {each.key: each.name for each in self._tagged.values() if each.key}
        # The tag is missing if the member's other tags have left no room for it.
        untagged = {each.peer: each.name for each in blockages if not each.can_store}
        failing = tagged | untagged
        yield from stuck_messages(
            [each for each in blockages if each.peer not in failing],
            wall_ms(),
            self._member.warnings.label_of,
        )
        # A server's tag leads to a warning of its own.
        for server in health.servers & tagged.keys():
            del failing[server]
        yield from failing_storage(failing)

    def _track_storage_tag(self, member: events.Member) -> None:
        is_live = member.status in (events.Status.ALIVE, events.Status.SUSPECT)
        is_affected = (
            self._peer.replication.state.has_log and member.key != self._member.key
        )
        if is_live and is_affected and STORAGE_TAG in member.tags:
            self._tagged[member.name] = member
        else:
            self._tagged.pop(member.name, None)

    def _announce_storage_failure(self, change: WarningChange) -> None:
        """Tell the other members with a tag, which needs no disk and no link."""
        # The tag is about messages. The key-value store's warning has a subject.
        is_about_kv = change.warning.id.endswith(f"/{WARNING_SUBJECT}")
        if change.warning.code == warnings.STORAGE_FAILING.code and not is_about_kv:
            tags = {} if change.has_ended else {STORAGE_TAG: "failing"}
            request = events.TagsRequest(
                request_id=object(), put=tags, drop=(STORAGE_TAG,)
            )
            announced = self._member.driver.request(request)
            announced.addErrback(lambda failure: failure.trap(RefusedError))

    def _dead_members(self) -> Iterator[Problem]:
        dead = self._peer.membership.dead_names()
        if dead and self._team is None:
            yield warnings.MEMBERS_DEAD.problem(
                "", summary=say_that(dead, "offline"), members=tuple(dead)
            )

    async def _wait_for_first_contact(self) -> None:
        """Right after a join, wait to find out whether members can reach this node."""
        while (
            self._inbound.is_awaiting_first_contact and not self._transport.is_stopped
        ):
            await deferLater(self._reactor, JOIN_POLL_INTERVAL)

    async def _wait_for_name_check(self) -> None:
        """Wait to find out whether another node that claims our name is running."""
        membership = self._peer.membership
        while not self._transport.is_stopped and any(
            name == membership.name for name, _ in membership.state.names.checks
        ):
            await deferLater(self._reactor, JOIN_POLL_INTERVAL)

    def _name_warnings(self) -> list[str]:
        membership = self._peer.membership
        refused_name = membership.state.names.preferred_name
        if refused_name is None:
            return []
        return [
            f"another member is named {refused_name}, so this node continues as"
            f" {membership.name}; to choose a name, restart it with --name NAME"
        ]

    def _reachability_problems(self) -> Iterator[Problem]:
        routing = self._peer.routing
        if routing.is_confined and not routing.relay_names():
            is_library = self._member.settings.is_library
            option = (
                'listen="0.0.0.0:0" and a keyring'
                if is_library
                else "--listen 0.0.0.0 and a key"
            )
            yield warnings.NO_RELAY.problem(
                "this member listens only on loopback and has no relay, so members on"
                " other hosts cannot reach it; start a node that listens on the"
                f" network, or restart this member with {option}",
                # A relay that has only just gone is usually replaced at once.
                delay=None if routing.is_relayed else 0,
            )
        elif routing.is_relayed:
            if not routing.relay_names():
                yield warnings.NO_RELAY.problem(NO_RELAY_WARNING)
        elif not self._inbound.is_reachable:
            # Silence usually means that the others have just gone, or that a laptop has
            # moved, and is about to find a relay.
            is_certain = self._team is None and not self._inbound.has_been_reached
            yield warnings.NOT_REACHABLE.problem(
                f"other members are not reaching this node at {self._member.address}"
                " and may consider it dead",
                delay=0 if is_certain else None,
            )

    def _memory_usage(self) -> tuple[MemoryUsage, ...]:
        tables = [*self._peer.memory_usage()]
        for source in self._member.memory_sources:
            tables.append(source())
        return tuple(name_contributor(usage, self._peer.name_of) for usage in tables)

    def _proxy_in_use(self) -> str | None:
        proxy = self._transport.proxy
        return str(proxy.config) if proxy is not None and proxy.is_needed else None
