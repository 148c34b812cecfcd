"""
The replication state machine, which delivers every log entry to every connected node.

Each author writes a signed, append-only log (``gossipchat.cluster.log``). This module
dispatches events to the parts of the protocol:

- ``receiving`` and ``sending`` handle incoming frames and assemble outgoing ones.
- ``overlay`` decides which members to link to.
- ``intake`` verifies incoming batches and inserts them into their feeds.
- ``comparison`` and ``forks`` handle batches that overlap or contradict stored entries.
- ``push`` broadcasts live batches, and ``push_rate`` limits how often we push our own.
- ``pull`` requests missing entries.
- ``digests`` finds the differences between two nodes.
- ``catch_up`` finds out whether this node has what its neighbors have.
- ``expiry`` and ``floors`` deal with the entries that retention has deleted.
- ``health`` finds the members with which messages are stuck.
- ``removals`` replicates the valid history of a team's former devices.
- ``log_view`` answers other components' questions about the logs.

The design is explained in docs/explanation/replication.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from gossipchat.base.memory import MIB, MemoryCap, MemoryUsage
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import (
    Count,
    DeviceRoster,
    DevicesChanged,
)
from gossipchat.cluster.log.feed import Author, Feed
from gossipchat.cluster.membership.member_list import (
    MemberList,
    MembersChanged,
    NodeChange,
)
from gossipchat.cluster.replication import events, expiry, intake, pull, push, sending
from gossipchat.cluster.replication.catch_up import CatchUp
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import Effect, Event, Link
from gossipchat.cluster.replication.floors import LearnedFloors
from gossipchat.cluster.replication.health import CHECK_INTERVAL, DeliveryHealth
from gossipchat.cluster.replication.history import MIN_RESTART_TIME, History
from gossipchat.cluster.replication.intake import FROM_DISK
from gossipchat.cluster.replication.inventory import EncodedBatch, Inventory
from gossipchat.cluster.replication.log_view import ReplicatedLog
from gossipchat.cluster.replication.overlay import Overlay, RedialDue
from gossipchat.cluster.replication.push_rate import PushPacer
from gossipchat.cluster.replication.receiving import FrameReceiver
from gossipchat.cluster.replication.removals import FOR_TRACING, Removals
from gossipchat.cluster.replication.restricted import RestrictedLogs
from gossipchat.cluster.replication.state import ReplicationState, TimerKey
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    DialBack,
)

REQUEST_CHECK_INTERVAL = 1.0
"""Seconds between checks for requests that have timed out."""

DIGEST_INTERVAL = 15.0
"""Average seconds between rounds of anti-entropy."""

MIN_LINK_STATE_BYTES = 10 * MIB
LINK_STATE_BYTES_PER_RANGE = 640
"""Bytes of memory allowed for the state of all links together, per range in
``max_link_ranges``. A minimum total applies. Above the limit, the link that uses the
most memory is closed."""


class Replication:
    """
    One node's side of the replication protocol, without any I/O.

    A batch counts as present as soon as it has been verified, even before it is on
    disk. The frames for a link are built only when its transport has drained the
    previous ones. Frames that are written together are called a *flush*.

    Attributes:
        local_key: This node's identity.
        state: The protocol state. Other components must treat it as read-only.
        inventory: The stored feeds, and the limits on them. It is read-only too.
        log: Answers questions about the entries that this node has and lacks.
        overlay: The links, and how well they connect this node. It is read-only too.
        health: Whether messages get through. It is read-only too.
        catch_up: Whether this node has what its neighbors have.
        wall_ms: A recent wall time, which only rules out impossible order keys.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        config: ReplicationConfig,
        rng: Random,
        feeds: Mapping[FeedId, Feed],
        author: Author | None = None,
        has_log: bool = True,
        *,
        members: MemberList,
        roster: DeviceRoster | None = None,
        received: Mapping[AuthorKey, int] | None = None,
        history: Mapping[FeedId, int] | None = None,
        learned_floors: tuple[shared.ExpiredEntries, ...] = (),
    ) -> None:
        """
        Create the state machine.

        Args:
            local_key: This node's identity.
            config: The replication settings.
            rng: The source of all randomness.
            feeds: The feeds on disk. The state machine takes ownership of them.
            author: The writer of the local feed. It is switched to a new epoch if
                another process turns out to be writing the same feed.
            has_log: Whether this node stores logs. If not, its links carry only the
                frames of other state machines.
            members: The member list.
            roster: The team's roster, or None outside a team.
            received: The cost of the batches that each author has had stored so far.
            history: The last sequence number of each feed's history.
            learned_floors: What earlier runs have learned of expiries elsewhere.
        """
        self.local_key = local_key
        self.wall_ms = 0
        restricted = None
        if roster is not None:
            limits = roster.limits_for(local_key)
            restricted = RestrictedLogs(limits, buffer_bytes=config.max_wanted_bytes)
        self.inventory = Inventory(
            local_key, config, members, feeds, restricted, received
        )
        if roster is not None:
            self.inventory.allowances.follow(roster)
        link_state_bytes = max(
            MIN_LINK_STATE_BYTES, LINK_STATE_BYTES_PER_RANGE * config.max_link_ranges
        )
        has_met_others = any(feed.author != local_key for feed in feeds)
        self.state = ReplicationState(
            local_key=local_key,
            config=config,
            rng=rng,
            author=author,
            has_log=has_log,
            members=members,
            inventory=self.inventory,
            history=History(
                history or {},
                is_new=not (has_met_others or learned_floors),
                max_feeds=config.max_feeds,
            ),
            learned_floors=LearnedFloors(self.inventory, learned_floors),
            pacer=PushPacer(burst=config.push_burst, interval=config.push_interval),
            link_memory=MemoryCap("link_state", link_state_bytes),
        )
        self.log = ReplicatedLog(self.state)
        self.overlay = Overlay(self.state, is_team=roster is not None)
        self.catch_up = CatchUp(self.state, self.overlay)
        self.health = DeliveryHealth(self.state, self.overlay)
        if roster is not None:
            self.health.servers = frozenset(roster.servers)
        self._removals = (
            None if restricted is None else Removals(self.state, restricted)
        )
        self._receiver = FrameReceiver(
            self.state, self.log, self.overlay, self.catch_up, self._removals
        )

    def handle(self, event: Event, now: float) -> list[Effect]:
        """
        Handle an event and return its effects.

        Effects that send frames come before effects that write to disk, unless entries
        have moved to a branch. A flush may then read them under their new ID.
        """
        self.state.comparison_work = 0
        effects = self._dispatch(event, now)
        if self._removals is not None:
            effects += self._removals.update()
        # Almost any event can produce output for any neighbor, so check all of them.
        sends: list[Effect] = []
        for neighbor in self.state.neighbors:
            if not neighbor.busy and neighbor.may_have_output():
                sends += sending.flush(self.state, self.catch_up, neighbor, now)
            if neighbor.requests or neighbor.has_offers():
                sends += self.state.start_timer(TimerKey.WANTS, REQUEST_CHECK_INTERVAL)
        if sends and any(isinstance(effect, shared.Rename) for effect in effects):
            return effects + sends
        return sends + effects

    # --- Queries ----------------------------------------------------------------------

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of each of replication's tables."""
        return [*self.inventory.memory_usage(), self.state.link_memory.usage()]

    def links(self) -> tuple[AuthorKey, ...]:
        """Return the keys of all linked peers, starting with the oldest link."""
        return tuple(neighbor.peer for neighbor in self.state.links.values())

    def parent_for(self, author: AuthorKey) -> AuthorKey | None:
        """Return our parent in an author's broadcast tree, if we have one."""
        parent = self.state.parents.get(author)
        return parent.neighbor.peer if parent else None

    def peer_on(self, link: Link) -> AuthorKey | None:
        """Return the peer at the other end of a link, or None if it has closed."""
        neighbor = self.state.links.get(link)
        return neighbor.peer if neighbor else None

    # --- Events -----------------------------------------------------------------------

    def _dispatch(self, event: Event, now: float) -> list[Effect]:
        if isinstance(event, events.NetworkInput):
            return self._handle_network_input(event, now)
        if isinstance(event, events.LinkEvent):
            return self._handle_link_event(event, now)
        if isinstance(event, events.ChatEvent):
            return self._handle_chat_event(event, now)
        if isinstance(event, events.MembershipEvent):
            return self._handle_membership_event(event, now)
        if isinstance(event, events.RoutingEvent):
            return self.overlay.handle_routing_event(event, now)
        if isinstance(event, events.StorageEvent):
            return self._handle_storage_event(event, now)
        if isinstance(event, events.LimitEvent):
            return self._handle_limit_event(event)
        if isinstance(event, DevicesChanged):
            return self._handle_roster_changed(event, now)
        if isinstance(event, events.AlertHostsChanged | events.RelayingChanged):
            self.health.configure(event)
            return []
        return self._handle_driver_event(event, now)

    def _handle_limit_event(self, event: events.LimitEvent) -> list[Effect]:
        match event:
            case events.UptimeCounted(seconds):
                self.inventory.allowances.uptime = seconds
            case shared.PauseFetching():
                for neighbor in self.state.neighbors:
                    if neighbor.peer == event.peer:
                        neighbor.is_paused = event.is_paused
        pull.resume_fetching(self.state)
        return []

    def _handle_roster_changed(
        self, change: DevicesChanged, now: float
    ) -> list[Effect]:
        if self._removals is None:
            return []
        self.inventory.allowances.follow(change.roster)
        self.health.servers = frozenset(change.roster.servers)
        pull.resume_fetching(self.state)
        effects = self._removals.follow(change.roster.limits_for(self.local_key))
        return effects + expiry.withdraw_floors(self.state)

    def _handle_link_event(self, event: events.LinkEvent, now: float) -> list[Effect]:
        links = self.state.links
        match event:
            case events.Drained(link) if link in links:
                links[link].busy = False
            case events.LinkOpened():
                self.health.link_opened(event.peer)
                return self.overlay.link_opened(event, now)
            case events.LinkSilent(link) if link in links:
                self.health.link_silent(links[link].peer)
                return self.overlay.link_silent(links[link], now)
            case events.LinkEnded(link, reason) if link in links:
                return self.overlay.link_ended(
                    links[link], reason, now, has_hung_up=event.has_hung_up
                )
            case events.DialFailed(peer):
                self.health.dial_failed(event)
                return [Count("dials.failed"), *self.overlay.dial_failed(peer)]
        return []

    def _handle_chat_event(self, event: events.ChatEvent, now: float) -> list[Effect]:
        state = self.state
        match event:
            case shared.BatchesPersisted(batches):
                for batch in batches:
                    self.inventory.cache.mark_persisted(batch.encoded)
                state.backfill_pauses = 0
                state.backfill_paused_until = 0.0
                pull.recheck_offers(state)
            case shared.Publish(batch, preceding):
                return intake.publish(state, [*preceding, batch], now)
            case shared.BatchesNotPersisted(batches):
                failed = map(self.log.with_current_feed, batches)
                pull.handle_write_failure(state, failed, now)
            case shared.BackfillRequest(gaps):
                pull.request_urgently(state, gaps, now)
            case shared.ExpiryQuery(feed, seq):
                pull.ask_for_floor(state, feed, seq)
        return []

    def _handle_membership_event(
        self, event: events.MembershipEvent, now: float
    ) -> list[Effect]:
        match event:
            case shared.RoundTrip(peer, seconds) if self.overlay.is_live(peer):
                self.state.round_trips[peer] = seconds
            case MembersChanged(nodes=nodes) if nodes:
                return self._update_members(nodes, now)
            case events.JoinReported():
                self.state.history.record_join(now)
            case shared.WantLink(peer, address):
                return self.overlay.ensure_working_link(peer, address, now)
            case shared.SendOverLinks(frame, to):
                # These frames are sent immediately, even over busy links.
                return [
                    neighbor.send((frame,), now)
                    for neighbor in self.state.links.values()
                    if not to or neighbor.peer in to
                ]
        return []

    def _update_members(self, nodes: Sequence[NodeChange], now: float) -> list[Effect]:
        state = self.state
        if any(node.is_live for node in nodes):
            state.history.record_join(now)
            if self.catch_up.is_trying_seeds():
                state.history.record_member_from_seed(now)
        for node in nodes:
            self.inventory.member_changed(node.key, is_live=node.is_live)
            self.health.member_changed(node)
            if not node.is_live:
                state.round_trips.pop(node.key, None)
            elif not (node.was_live and self.overlay.is_live(node.key)):
                state.recent_joins.add(node.key, now)
        return self.overlay.members_changed(nodes)

    def _handle_driver_event(
        self, event: events.DriverEvent, now: float
    ) -> list[Effect]:
        match event:
            case shared.TimerFired(TimerKey.HEALTH):
                return self.health.check(now) + self._schedule_health_check()
            case shared.TimerFired(key):
                return self._handle_timer(key, now)
            case shared.Started():
                self.state.recent_joins.start(now)
                self.state.learned_floors.start(now - MIN_RESTART_TIME)
                return [
                    *self._schedule(TimerKey.DIGEST),
                    *self._schedule_health_check(),
                    *expiry.withdraw_floors(self.state),
                    *expiry.report_saved_floors(self.state, self.log, now),
                ]
            case shared.Stalled():
                for neighbor in self.state.links.values():
                    neighbor.restart_timeouts(now)
            case shared.LeaveRequest():
                return self._leave(now)
            case events.CompareLogs(since):
                for neighbor in self.state.neighbors:
                    if neighbor.digests.asked_at < since:
                        neighbor.digests.ask(now)
        return []

    def _leave(self, now: float) -> list[Effect]:
        """Push the batches that are still held, and close the links."""
        effects: list[Effect] = []
        if self.state.pacer.held:
            effects += push.release_held(self.state, now)
            for neighbor in self.state.neighbors:
                effects += sending.flush(self.state, self.catch_up, neighbor, now)
        return effects + self.overlay.leave(now)

    # --- Frames and datagrams ---------------------------------------------------------

    def _handle_network_input(
        self, event: events.NetworkInput, now: float
    ) -> list[Effect]:
        match event:
            case events.FramesReceived():
                effects = self._receiver.receive_all(event.frames, now, self.wall_ms)
                return intake.coalesce(self.log, effects)
            case events.FrameReceived():
                effects = self._receiver.receive(event, now, self.wall_ms)
                return intake.coalesce(self.log, effects)
            case DatagramMessage(sender, DeliveryQuestion() as question):
                return self.health.receive_question(sender, question)
            case DatagramMessage(sender, DeliveryAnswer() as answer):
                return self.health.receive_answer(sender, answer)
            case DatagramMessage(sender, DialBack() as request):
                return self.overlay.receive_dial_back(sender, request)
        return []

    # --- Events from storage ----------------------------------------------------------

    def _handle_storage_event(
        self, event: events.StorageEvent, now: float
    ) -> list[Effect]:
        links = self.state.links
        match event:
            case events.Loaded(link) if link == FROM_DISK:
                effects = intake.finish_load(self.state, event, now)
                return intake.coalesce(self.log, effects)
            case events.Loaded(link) if link == FOR_TRACING and self._removals:
                return self._removals.finish_load(event)
            case events.Loaded(link, feed, first, last, batches) if link in links:
                loaded = [EncodedBatch.of(batch) for batch in batches]
                links[link].outbox.finish_load(feed, first, last, loaded)
            case events.CorruptionFound(feed, segment):
                pull.refetch_corrupt_batch(self.state, feed, segment)
            case events.FloorRaised():
                for raised in self.inventory.current_floors(event):
                    expiry.raise_floor(self.state, raised)
            case events.BatchesErased(originals):
                for encoded in originals:
                    self.inventory.cache.invalidate(encoded)
            case events.Salvaged():
                effects = intake.salvage(self.state, event.batches, now)
                return intake.coalesce(self.log, effects)
        return []

    # --- Timers -----------------------------------------------------------------------

    def _handle_timer(self, key: object, now: float) -> list[Effect]:
        self.state.timers.discard(key)
        match key:
            case (
                TimerKey.PUSH | TimerKey.ANNOUNCE | TimerKey.NEW_FEEDS | TimerKey.GRAFT
            ):
                return push.handle_timer(self.state, key, now)
            case TimerKey.WANTS:
                pull.expire_requests(self.state, now)
                return self.overlay.close_stalled_links(now)
            case TimerKey.COMPARE:
                effects = intake.resume_comparisons(self.state, now)
                return intake.coalesce(self.log, effects)
            case TimerKey.DIGEST:
                return self._maintain_links(now)
            case TimerKey.DIAL:
                pull.look_for_dropped_registers(self.state)
                return self.overlay.dial_timer_fired()
            case TimerKey.REPLACE_LINKS:
                return self.overlay.replace_failed_links()
            case RedialDue(peer, serial):
                return self.overlay.end_backoff(peer, serial)
        return []

    def _maintain_links(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for neighbor in list(self.state.neighbors):
            neighbor.digests.tick()
            # Retry the direct link for the neighbor's own batches. If it was pruned for
            # being slow, it may have become the fastest path since.
            neighbor.graft(neighbor.peer)
            neighbor.tell_floors()
            effects += self.overlay.enforce_limit(neighbor, now)
        return [
            *effects,
            *self.overlay.close_stalled_links(now),
            *self._schedule(TimerKey.DIGEST),
            *self.overlay.close_spare_link(now),
            *self.overlay.close_excess_link(now),
        ]

    def _schedule_health_check(self) -> list[Effect]:
        if not self.state.has_log:
            return []
        return [shared.StartTimer(key=TimerKey.HEALTH, delay=CHECK_INTERVAL)]

    def _schedule(self, key: TimerKey) -> list[Effect]:
        return self.state.start_timer(key, DIGEST_INTERVAL, jitter=0.2)
