"""
The replication state machine, which delivers every log entry to every connected node.

Each author writes a signed, append-only log (``gossipchat.cluster.log``). This module
dispatches events to the parts of the protocol and assembles the outgoing frames:

- ``overlay`` decides which members to link to.
- ``intake`` verifies incoming batches and inserts them into their feeds.
- ``comparison`` and ``forks`` handle batches that overlap or contradict stored entries.
- ``push`` broadcasts live batches, and ``push_rate`` limits how often we push our own.
- ``pull`` requests missing entries.
- ``digests`` finds the differences between two nodes.
- ``catch_up`` finds out whether this node has what its neighbors have.
- ``floors`` remembers the entries that expired before this node could fetch them.
- ``health`` finds the members with which messages are stuck.
- ``removals`` replicates the valid history of a team's former devices.

The design is explained in docs/explanation/replication.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain, groupby, islice
from random import Random

from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.memory import MIB, MemoryCap, MemoryUsage
from gossipchat.base.status import BackfillProgress
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import (
    BatchesArrived,
    Count,
    DeviceRoster,
    DevicesChanged,
    Gap,
    guarded,
)
from gossipchat.cluster.log.batch import Batch, claimed_author
from gossipchat.cluster.log.chains import CutoffTip, cutoff_tips
from gossipchat.cluster.log.clock import ceiling_at
from gossipchat.cluster.log.feed import REGISTERS, Author, Feed, Segment
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.membership.member_list import (
    MemberList,
    MembersChanged,
    NodeChange,
)
from gossipchat.cluster.replication import events, intake, pull, push
from gossipchat.cluster.replication.allowance import RefusedAuthor
from gossipchat.cluster.replication.catch_up import CatchUp
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import Effect, Event, Link, Load
from gossipchat.cluster.replication.floors import LearnedFloors
from gossipchat.cluster.replication.health import CHECK_INTERVAL, DeliveryHealth
from gossipchat.cluster.replication.history import (
    MIN_RESTART_TIME,
    History,
    salvaged_history,
)
from gossipchat.cluster.replication.intake import FROM_DISK
from gossipchat.cluster.replication.inventory import (
    MAX_EMPTIED_FEEDS,
    EncodedBatch,
    Inventory,
)
from gossipchat.cluster.replication.overlay import Overlay, RedialDue
from gossipchat.cluster.replication.progress import STALL_TIMEOUT
from gossipchat.cluster.replication.push_rate import PushPacer
from gossipchat.cluster.replication.removals import FOR_TRACING, Removals
from gossipchat.cluster.replication.restricted import RestrictedLogs
from gossipchat.cluster.replication.state import Neighbor, ReplicationState, TimerKey
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    DialBack,
)

REQUEST_CHECK_INTERVAL = 1.0
"""Seconds between checks for requests that have timed out."""

COMPARISON_TIME = 1.0
"""Seconds after a link opens by which the neighbor has normally answered our digest."""

MAX_GAPS = 512
"""Maximum number of gaps that ``Replication.gaps`` returns. This limits a call to a few
milliseconds."""

DIGEST_INTERVAL = 15.0
"""Average seconds between rounds of anti-entropy."""

MIN_LINK_STATE_BYTES = 10 * MIB
LINK_STATE_BYTES_PER_RANGE = 640
"""Bytes of memory allowed for the state of all links together, per range in
``max_link_ranges``. A minimum total applies. Above the limit, the link that uses the
most memory is closed."""

MAX_UNSENT_HAVES = 1024
"""Number of feeds waiting to be advertised at which a neighbor's digests are ignored.
Each digest can otherwise cause a scan of the whole inventory."""

ETHERNET_MTU = 1500
"""A frame with more bytes than this has needed a packet of the full size."""

INVALID_BATCH_REASON = "bad run"
"""The reason in the ``Close`` frame that answers an invalid batch. The text is part of
the wire protocol."""


class Replication:
    """
    One node's side of the replication protocol, without any I/O.

    A batch counts as present as soon as it has been verified, even before it is on
    disk. The frames for a link are built only when its transport has drained the
    previous ones. Frames that are written together are called a *flush*.

    Attributes:
        local_key: This node's identity.
        state: The protocol state. Other components must treat it as read-only.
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
        self._inventory = Inventory(
            local_key, config, members, feeds, restricted, received
        )
        if roster is not None:
            self._inventory.allowances.follow(roster)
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
            inventory=self._inventory,
            history=History(
                history or {},
                is_new=not (has_met_others or learned_floors),
                max_feeds=config.max_feeds,
            ),
            learned_floors=LearnedFloors(self._inventory, learned_floors),
            pacer=PushPacer(burst=config.push_burst, interval=config.push_interval),
            link_memory=MemoryCap("link_state", link_state_bytes),
        )
        self.overlay = Overlay(self.state, is_team=roster is not None)
        self.catch_up = CatchUp(self.state, self.overlay)
        self.health = DeliveryHealth(self.state, self.overlay)
        if roster is not None:
            self.health.servers = frozenset(roster.servers)
        self._removals = (
            None if restricted is None else Removals(self.state, restricted)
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
                sends += self._flush(neighbor, now)
            if neighbor.requests or neighbor.has_offers():
                sends += self.state.start_timer(TimerKey.WANTS, REQUEST_CHECK_INTERVAL)
        if sends and any(isinstance(effect, shared.Rename) for effect in effects):
            return effects + sends
        return sends + effects

    # --- Queries ----------------------------------------------------------------------

    @property
    def entries(self) -> int:
        """The number of entries that this node has, excluding registers."""
        return self._inventory.entries

    @property
    def feed_limit_used(self) -> float:
        """The part of ``max_feeds`` that is in use."""
        return self._inventory.index_size / self.state.config.max_feeds

    @property
    def own_allowance_used(self) -> float:
        """The part of a new node's allowance that this node's person would use."""
        if not self._inventory.is_team:
            return 0.0
        return self._inventory.allowances.fraction_of_initial(self.local_key)

    def refusals(self) -> list[RefusedAuthor]:
        """Return the authors whose entries this node is refusing, with the reasons."""
        return self._inventory.refusals()

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of each of replication's tables."""
        return [*self._inventory.memory_usage(), self.state.link_memory.usage()]

    @property
    def last_backfill_at(self) -> float:
        """The monotonic time at which the latest backfilled entry arrived."""
        return self.state.backfill.last_arrival_at

    @property
    def room_in_next_push(self) -> int:
        """The work that local batches can add to the next push. See ``push_rate``."""
        return self.state.pacer.room

    def time_until_push(self, now: float) -> float:
        """Return the seconds for which a new local batch would wait to be pushed."""
        return self.state.pacer.time_until_push(now)

    def holds(self, entry: EntryId) -> bool:
        """
        Return whether an entry is stored in any branch or was deleted by retention.
        """
        return any(
            branch.holds(entry.seq) or entry.seq <= branch.floor
            for branch in self.feeds_of(entry.feed)
        )

    def contiguous_end(self, feed: FeedId) -> int:
        """Return the sequence number of the last entry before a feed's first gap."""
        known = NO_RANGES
        for branch in self.feeds_of(feed):
            known = known.union(branch.ranges).union(span(1, branch.floor))
        return known.prefix

    def persisted(self, feed: FeedId) -> Ranges:
        """Return the entries that are on disk, and not pending in any branch."""
        ranges = NO_RANGES
        for branch in self.feeds_of(feed):
            ranges = ranges.union(branch.ranges)
        signed = self.signed_feed(feed)
        pending = self._inventory.cache.pending_ranges([signed])
        return ranges.minus(pending.get(signed, NO_RANGES))

    def obtainable(self, feed: FeedId) -> Ranges:
        """Return the entries that have arrived or are on offer, in any branch."""
        ranges = NO_RANGES
        for id in self._branch_ids(feed):
            offered = self._missing(id, self.state.neighbors)
            ranges = ranges.union(self._inventory[id].ranges).union(offered)
        return ranges

    def has_expired_elsewhere(self, entry: EntryId) -> bool:
        """Return whether an entry is known to have expired on another member."""
        floors = map(self.state.floor_elsewhere, self._branch_ids(entry.feed))
        return entry.seq <= max(floors)

    def expired_elsewhere(
        self, feed: FeedId, now: float
    ) -> shared.ExpiredEntries | None:
        """
        Find the news that this node lacks, and that another's retention has deleted.

        Returns:
            None if there is no such news. Otherwise the result ends before the first
            of it that another neighbor offers, so its ``last`` can be 0.
        """
        state = self.state
        signed = self.signed_feed(feed)
        branches = self._branch_ids(feed)
        floors = [
            shared.ExpiredEntries(
                feed=signed,
                last=neighbor.floors[id],
                order_key=neighbor.floor_order_keys[id],
                source=neighbor.peer,
            )
            for neighbor in state.neighbors
            for id in branches
            if id in neighbor.floors
        ]
        learned = state.learned_floors.get(signed)
        if learned is not None:
            floors.append(learned)
        if not floors or self._inventory.is_restricted(signed.author):
            return None
        floor = max(floors, key=lambda each: each.last)
        lacking = state.learned_floors.lacking(signed, floor.last)
        lacking = lacking.minus(span(1, max(map(state.history.end_of, branches))))
        if not lacking:
            return None
        offered = self.obtainable(signed)
        if floor is learned:
            # Losing the link to a member that still has the entries is no expiry.
            for id in branches:
                offered = offered.union(state.interrupted_offer(id, now))
        if expected := lacking.intersection(offered):
            lacking = lacking.within(1, expected.lowest - 1)
        return replace(floor, last=lacking.highest)

    def segment_up_to(self, entry: EntryId) -> Segment | None:
        """Return the last range of a branch that starts at or before an entry."""
        return self._inventory[entry.feed].segment_up_to(entry.seq)

    def tip_at(self, entry: EntryId) -> bytes | None:
        """Return the hash of the batch that ends with an entry, if it is in memory."""
        cached = self._inventory.cache.find(entry.feed, entry.seq)
        if cached is not None and cached.last == entry.seq:
            return cached.tip
        return self._inventory[entry.feed].tip_at(entry.seq)

    def is_caught_up(self, feed: FeedId, now: float) -> bool:
        """Return whether a neighbor has compared logs, and none has more of a feed."""
        neighbors = self.state.neighbors
        has_compared = any(
            now >= each.opened_at + COMPARISON_TIME for each in neighbors
        )
        return has_compared and not any(
            self._missing(id, neighbors) for id in self._branch_ids(feed)
        )

    def compared_since(self, since: float) -> set[AuthorKey]:
        """Return the neighbors that have answered ``CompareLogs`` for a given time."""
        return {
            each.peer
            for each in self.state.neighbors
            if each.digests.has_answered(since) and not each.is_paused
        }

    def with_current_feed(self, batch: Batch) -> Batch:
        """
        Return a pending batch with its current feed ID.

        The ID can change while the batch is pending if a fork is discovered.
        """
        cached = self._inventory.cache.batches.get(batch.encoded)
        return batch.with_feed(cached.feed) if cached else batch

    def signed_feed(self, feed: FeedId) -> FeedId:
        """
        Return the ID of the original feed if ``feed`` is a branch, or else ``feed``.
        """
        stored = self._inventory.feeds.get(feed)
        return feed if stored is None else stored.signed

    def feeds_of(self, feed: FeedId) -> list[Feed]:
        """Return a feed and any branches of it. The caller must not modify them."""
        return self._inventory.feeds_of(self.signed_feed(feed))

    def _branch_ids(self, feed: FeedId) -> list[FeedId]:
        return [branch.id for branch in self.feeds_of(feed)] or [feed]

    def feeds_by(self, author: AuthorKey) -> list[Feed]:
        """Return an author's feeds, in the order in which they were added."""
        return self._inventory.feeds_by(author)

    def cutoff_tips(self, device: AuthorKey) -> list[CutoffTip]:
        """Return the cutoff tips that cover everything received from a device."""
        return cutoff_tips(self.feeds_by(device))

    def registers_of(self, author: AuthorKey) -> list[Batch]:
        """Return the current value of each of an author's registers."""
        values = self._inventory.registers_of(author)
        return [Batch.parse(value.encoded) for value in values]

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

    def behind(self, feeds: Collection[FeedId] | None = None) -> dict[AuthorKey, int]:
        """
        Count, per author, the entries that our neighbors have and we lack.

        The counts rely on what the neighbors claim, so a lying neighbor can make us
        appear to be behind for as long as it is linked.

        Args:
            feeds: The feeds to check, at about 7 µs each. The default is all feeds in
                ``offered_feeds``.
        """
        if feeds is None:
            feeds = self.offered_feeds()
        counts: Counter[AuthorKey] = Counter()
        for feed in feeds:
            counts[feed.author] += self._missing(feed, self.state.neighbors).size
        return {author: count for author, count in counts.items() if count}

    def backfill_remaining(self, feeds: Iterable[FeedId], now: float) -> int:
        """
        Count the entries of some feeds that backfill has yet to deliver.

        Unlike ``behind``, this ignores neighbors that advertise but do not deliver.
        """
        sources = [
            neighbor
            for neighbor in self.state.neighbors
            if now - neighbor.last_backfill_at <= STALL_TIMEOUT
        ]
        return sum(self._missing(feed, sources).size for feed in feeds)

    def backfill_progress(self, remaining: int) -> BackfillProgress | None:
        """Return the progress, given ``backfill_remaining`` for all offered feeds."""
        return self.state.backfill.report(remaining)

    def offered_feeds(self) -> list[FeedId]:
        """Return the feeds in which a neighbor may have entries that we lack."""
        offers = (neighbor.offers for neighbor in self.state.neighbors)
        return list(dict.fromkeys(chain.from_iterable(offers)))

    def gaps(self) -> list[Gap]:
        """
        Return up to ``MAX_GAPS`` ranges that we lack but a neighbor has, newest first.
        """
        neighbors = self.state.neighbors
        last_order_keys: dict[FeedId, int] = {}
        for neighbor in neighbors:
            for feed in neighbor.offers:
                reported = neighbor.last_order_keys.get(feed, 0)
                last_order_keys[feed] = max(reported, last_order_keys.get(feed, 0))
        gaps = (
            Gap(
                feed=feed,
                first=first,
                last=last,
                max_order_key=last_order_keys[feed] or None,
            )
            for feed in sorted(
                last_order_keys, key=last_order_keys.__getitem__, reverse=True
            )
            for first, last in self._missing(feed, neighbors)
        )
        return sorted(
            islice(gaps, MAX_GAPS), key=self._estimate_order_key, reverse=True
        )

    def _estimate_order_key(self, gap: Gap) -> float:
        estimate = self._inventory[gap.feed].estimate_order_key(gap.last)
        return (gap.max_order_key or 0) if estimate is None else estimate

    def _missing(self, feed: FeedId, sources: Iterable[Neighbor]) -> Ranges:
        offered = NO_RANGES
        for neighbor in sources:
            offered = offered.union(neighbor.offered_ranges(feed))
        return self._inventory.missing(feed, offered)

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
                self._inventory.allowances.uptime = seconds
            case shared.PauseFetching():
                for neighbor in self.state.neighbors:
                    if neighbor.peer == event.peer:
                        neighbor.is_paused = event.is_paused
        self._resume_fetching()
        return []

    def _handle_roster_changed(
        self, change: DevicesChanged, now: float
    ) -> list[Effect]:
        if self._removals is None:
            return []
        self._inventory.allowances.follow(change.roster)
        self.health.servers = frozenset(change.roster.servers)
        self._resume_fetching()
        effects = self._removals.follow(change.roster.limits_for(self.local_key))
        return effects + self._withdraw_floors()

    def _resume_fetching(self) -> None:
        """Request the entries that were refused for a reason that has now ended."""
        resumed = self._inventory.take_resumed()
        if not resumed:
            return
        for neighbor in self.state.neighbors:
            for feed in neighbor.known:
                if feed.author in resumed:
                    neighbor.offer(feed)
            # We may have forgotten some of what the neighbor has.
            neighbor.digests.force_next = True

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
                    self._inventory.cache.mark_persisted(batch.encoded)
                state.backfill_pauses = 0
                state.backfill_paused_until = 0.0
                pull.recheck_offers(state)
            case shared.Publish(batch, preceding):
                return intake.publish(state, [*preceding, batch], now)
            case shared.BatchesNotPersisted(batches):
                failed = map(self.with_current_feed, batches)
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
            case shared.SendOverLinks(frame, to, exclude):
                # These frames are sent immediately, even over busy links.
                return [
                    neighbor.send((frame,), now)
                    for neighbor in self.state.links.values()
                    if neighbor.peer != exclude and (not to or neighbor.peer in to)
                ]
        return []

    def _update_members(self, nodes: Sequence[NodeChange], now: float) -> list[Effect]:
        state = self.state
        if any(node.is_live for node in nodes):
            state.history.record_join(now)
            if self.catch_up.is_trying_seeds():
                state.history.record_member_from_seed(now)
        for node in nodes:
            self._inventory.member_changed(node.key, is_live=node.is_live)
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
                    *self._withdraw_floors(),
                    *self._report_saved_floors(now),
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
                effects += self._flush(neighbor, now)
        return effects + self.overlay.leave(now)

    # --- Frames and datagrams ---------------------------------------------------------

    def _handle_network_input(
        self, event: events.NetworkInput, now: float
    ) -> list[Effect]:
        match event:
            case events.FramesReceived():
                effects: list[Effect] = []
                # Handle announcements and digests last, because the batches that they
                # refer to may be among the other frames.
                for received in sorted(event.frames, key=_is_announcement_or_digest):
                    handler = partial(self._receive_frame, received, now)
                    effects += guarded(received, handler)
                return self._coalesce(effects)
            case events.FrameReceived():
                return self._coalesce(self._receive_frame(event, now))
            case DatagramMessage(sender, DeliveryQuestion() as question):
                return self.health.receive_question(sender, question)
            case DatagramMessage(sender, DeliveryAnswer() as answer):
                return self.health.receive_answer(sender, answer)
            case DatagramMessage(sender, DialBack() as request):
                return self.overlay.receive_dial_back(sender, request)
        return []

    def _receive_frame(self, event: events.FrameReceived, now: float) -> list[Effect]:
        sender = self.state.links.get(event.link)
        if sender is None or not sender.has_log:
            return []
        sender.last_active_at = now
        sender.last_used_at = now

        effects: list[Effect] = []
        match event.frame:
            case frames.Batches() as frame:
                return self._receive_batches(sender, frame, now)
            case frames.Have() as have:
                effects = self._receive_have(sender, have, now)
            case frames.Want() as want:
                pull.receive_want(self.state, sender, want)
            case frames.Lack() as lack:
                effects = self._receive_lack(sender, lack, now)
            case frames.Graft() as graft:
                push.receive_graft(self.state, sender, graft)
            case frames.Prune() as prune:
                push.receive_prune(self.state, sender, prune)
            case frames.Digest() as digest:
                self._receive_digest(sender, digest, now)
            case frames.UnknownFrame():
                pass  # The sender runs a newer version.
            case _:
                return [Count("dropped.frame")]
        return effects + self._enforce_limit(sender, now)

    def _receive_batches(
        self, sender: Neighbor, frame: frames.Batches, now: float
    ) -> list[Effect]:
        """Accept batches in order, and close the link at the first malformed one."""
        if sum(map(len, frame.batches)) > ETHERNET_MTU:
            sender.last_large_frame_at = now
        effects: list[Effect] = []
        removals = self._removals
        try:
            for author, group in groupby(frame.batches, claimed_author):
                batches = list(group)
                if sender.is_paused:
                    pull.request_later(sender, batches)
                    continue
                if removals and self._inventory.is_restricted(author):
                    for encoded in batches:
                        effects += removals.receive(sender, encoded, now)
                    continue
                if len(batches) > 1 and frame.branch is None:
                    accepted = intake.receive_run(self.state, batches, sender, now)
                    if accepted is not None:
                        effects += accepted
                        continue
                for encoded in batches:
                    effects += intake.receive(
                        self.state, encoded, sender.link, now, branch=frame.branch
                    )
        except DecodeError:
            effects += [Count("dropped.invalid_batch"), Count("links.faulty")]
            return effects + self.overlay.close(sender, INVALID_BATCH_REASON, now)
        return effects + self._enforce_limit(sender, now)

    def _receive_have(
        self, sender: Neighbor, have: frames.Have, now: float
    ) -> list[Effect]:
        effects: list[Effect] = []
        if sender.was_asked_for_history and not have.fresh:
            effects += self.state.history.add_offers(have.feeds, now)
        for item in have.feeds:
            is_new_floor = item.floor > sender.floors.get(item.feed, 0)
            has_wanted_entries = pull.receive_have(self.state, sender, item)
            if is_new_floor or 0 < item.floor <= item.history:
                effects += self._learn_floor(sender, item, now)
            if has_wanted_entries and have.fresh:
                effects += push.wait_or_graft(self.state, sender, item.feed, now)
            elif has_wanted_entries:
                sender.offer(item.feed)
        return effects

    def _receive_lack(
        self, sender: Neighbor, lack: frames.Lack, now: float
    ) -> list[Effect]:
        effects: list[Effect] = []
        for item in pull.receive_lack(self.state, sender, lack):
            effects += self._learn_floor(sender, item, now)
        return effects

    def _learn_floor(
        self, sender: Neighbor, item: frames.FeedRanges, now: float
    ) -> list[Effect]:
        """Save, pass on and report a neighbor's floor, if we lack entries up to it."""
        signed = self.signed_feed(item.feed)
        claim = shared.ExpiredEntries(
            feed=signed,
            last=item.floor,
            order_key=item.floor_order_key,
            source=sender.peer,
            earlier_sources=item.floor_sources if self._removals else (),
            is_history=sender.was_asked_about_floors and item.floor <= item.history,
        )
        effects: list[Effect] = []
        # No entry could contradict a key that no node adopts.
        is_possible = claim.order_key <= ceiling_at(self.wall_ms)
        if is_possible and (floor := self.state.learned_floors.learn(claim, now)):
            effects.append(shared.FloorLearned(floor))
            for id in self._branch_ids(signed):
                self.state.withdraw_interrupted_offer(id, span(1, floor.last))
            for neighbor in self.state.neighbors:
                if neighbor is not sender:
                    neighbor.tell_floors([signed])
        if self.expired_elsewhere(signed, now) is not None:
            effects.append(shared.ExpiredElsewhere(signed))
        return effects

    def _withdraw_floors(self) -> list[Effect]:
        """Forget the floors that removed devices have reported."""
        effects: list[Effect] = []
        for feed in self.state.learned_floors.withdraw_removed():
            nothing = shared.ExpiredEntries(feed=feed, last=0, order_key=0)
            effects.append(shared.FloorLearned(nothing))
            for neighbor in self.state.neighbors:
                neighbor.floors.pop(feed, None)
                # The floor may have been true, or have hidden a true one.
                neighbor.digests.ask_for_floors()
        return effects

    def _report_saved_floors(self, now: float) -> list[Effect]:
        """Report the floors that the last run may have saved but not yet acted on."""
        floors = self.state.learned_floors
        return [
            shared.ExpiredElsewhere(floor.feed)
            for floor in floors.latest(floors, MAX_EMPTIED_FEEDS)
            if self.expired_elsewhere(floor.feed, now) is not None
        ]

    def _receive_digest(
        self, sender: Neighbor, digest: frames.Digest, now: float
    ) -> None:
        if digest.question:
            self.catch_up.handle_question(sender, now)
        if len(sender.haves) >= MAX_UNSENT_HAVES:
            sender.digests.skip(digest)
            return
        differing = sender.digests.compare(digest)
        for feed in differing:
            sender.advertise(feed)
        if digest.day_hashes:
            # This is usually the link's first digest. A feed without entries is in no
            # digest, so the neighbor could not tell otherwise that it has missed them.
            for feed in self._inventory.emptied:
                sender.advertise(feed)
            sender.tell_floors(self.state.learned_floors)
        if digest.ms_since_join is not None:
            self._offer_history(sender, differing, digest.ms_since_join)

    def _offer_history(
        self, sender: Neighbor, feeds: Iterable[FeedId], ms_since_join: int
    ) -> None:
        state = self.state
        stored = [self._inventory[id] for id in chain(feeds, self._inventory.emptied)]
        member = sender.peer if self.overlay.is_live(sender.peer) else None
        # The peer counts from its opening of the link, however long the digest has
        # taken. Ours can be later, and a late estimate would turn news into history.
        joined_at = sender.peer_opened_after - ms_since_join / 1000
        sender.joined_at = joined_at
        sender.shares_our_history = not state.history.has_joined_long_after(joined_at)
        sender.history_ends = state.recent_joins.history_for(member, joined_at, stored)

    def _enforce_limit(self, neighbor: Neighbor, now: float) -> list[Effect]:
        if neighbor.link not in self.state.links:
            return []
        # All links share one limit, because an attacker can open many links by
        # inventing members.
        share = self.state.config.max_link_ranges // len(self.state.links)
        neighbor.enforce_limit(max(1, share), self._inventory)

        memory = self.state.link_memory
        memory.charge(neighbor.link, neighbor.footprint)
        effects: list[Effect] = []
        for link in memory.evict_largest():
            effects += self.overlay.close(self.state.links[link], "overloaded", now)
        return effects

    # --- Events from storage ----------------------------------------------------------

    def _handle_storage_event(
        self, event: events.StorageEvent, now: float
    ) -> list[Effect]:
        links = self.state.links
        match event:
            case events.Loaded(link) if link == FROM_DISK:
                return self._coalesce(intake.finish_load(self.state, event, now))
            case events.Loaded(link) if link == FOR_TRACING and self._removals:
                return self._removals.finish_load(event)
            case events.Loaded(link, feed, first, last, batches) if link in links:
                loaded = [EncodedBatch.of(batch) for batch in batches]
                links[link].outbox.finish_load(feed, first, last, loaded)
            case events.CorruptionFound(feed, segment):
                self._refetch_corrupt_batch(feed, segment)
            case events.FloorRaised():
                for raised in self._inventory.current_floors(event):
                    self._raise_floor(raised)
            case events.BatchesErased(originals):
                for encoded in originals:
                    self._inventory.cache.invalidate(encoded)
            case events.Salvaged():
                return self._coalesce(self._salvage(event.batches, now))
        return []

    def _refetch_corrupt_batch(self, feed_id: FeedId, segment: Segment) -> None:
        enclosing = self._inventory[feed_id].segment_at(segment.first)
        if enclosing is None or enclosing.last < segment.last:
            # The batch has been deleted or moved since it was checked. If it is still
            # stored, the next read reports it again.
            return
        if any(
            part.first == segment.first for part in self._inventory[feed_id].corrupt
        ):
            return  # Several reads were in progress.
        with self._inventory.removing(feed_id, segment.first, segment.last) as feed:
            feed.add(corrupt=[segment])
        lost = span(segment.first, segment.last)
        for neighbor in self.state.neighbors:
            neighbor.outbox.remove(feed_id, lost)
        # Ask two neighbors now. If neither has the batch, digests will find a copy.
        for neighbor in self.state.neighbors[:2]:
            neighbor.doubt(feed_id, lost)

    def _raise_floor(self, raised: events.FloorRaised) -> None:
        feed_id = raised.feed
        floor = raised.floor
        with self._inventory.removing(feed_id, 1, floor) as feed:
            feed.raise_floor(floor, raised.tip, raised.order_key)
        for neighbor in self.state.neighbors:
            neighbor.outbox.remove(feed_id, span(1, floor))
            neighbor.advertise(feed_id)

    def _salvage(self, batches: Iterable[bytes], now: float) -> list[Effect]:
        effects: list[Effect] = []
        for encoded in batches:
            try:
                effects += intake.receive(self.state, encoded, FROM_DISK, now)
            except DecodeError:
                # The remaining batches may still be intact.
                effects.append(Count("dropped.invalid_batch"))
        accepted = (
            each.batches for each in effects if isinstance(each, BatchesArrived)
        )
        return [*salvaged_history(chain.from_iterable(accepted)), *effects]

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
                return self._coalesce(intake.resume_comparisons(self.state, now))
            case TimerKey.DIGEST:
                return self._maintain_links(now)
            case TimerKey.DIAL:
                self._look_for_dropped_registers()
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
            effects += self._enforce_limit(neighbor, now)
        return [
            *effects,
            *self.overlay.close_stalled_links(now),
            *self._schedule(TimerKey.DIGEST),
            *self.overlay.close_spare_link(now),
            *self.overlay.close_excess_link(now),
        ]

    def _look_for_dropped_registers(self) -> None:
        """Exchange digests if a register that we dropped may be a new member's."""
        if not self._inventory.lacks_registers:
            return
        for neighbor in self.state.neighbors:
            neighbor.digests.force_next = True
            neighbor.digests.tick()

    def _schedule_health_check(self) -> list[Effect]:
        if not self.state.has_log:
            return []
        return [shared.StartTimer(key=TimerKey.HEALTH, delay=CHECK_INTERVAL)]

    def _schedule(self, key: TimerKey) -> list[Effect]:
        return self.state.start_timer(key, DIGEST_INTERVAL, jitter=0.2)

    # --- Output -----------------------------------------------------------------------

    def _flush(self, neighbor: Neighbor, now: float) -> list[Effect]:
        """Send a neighbor its next frames, and start a disk read if one is needed."""
        outgoing: list[frames.Frame] = [
            # Requests go before grafts, so that the missing entries arrive before the
            # newer ones that the graft causes to be pushed.
            *pull.next_wants(self.state, neighbor, now),
            *push.next_tree_changes(neighbor),
            *pull.next_lacks(self.state, neighbor, now),
            *pull.next_haves(self.state, neighbor),
            *pull.next_floors(self.state, neighbor),
        ]
        if neighbor.digests.is_ready(is_advertising=bool(neighbor.haves)):
            is_answer = neighbor.digests.owed_answer > 0
            is_fetching = is_answer and self.catch_up.is_fetching(neighbor, now)
            digest = neighbor.digests.take_digest(is_fetching=is_fetching)
            history = self.state.history
            if history.are_floors_wanted(now) and not neighbor.was_asked_about_floors:
                neighbor.was_asked_about_floors = True
                neighbor.was_asked_for_history = history.is_wanted(now)
                ms_since_join = history.ms_since_join(neighbor.opened_at)
                digest = replace(digest, ms_since_join=ms_since_join)
            outgoing.append(digest)

        effects: list[Effect] = []
        if neighbor.outbox:
            batches = neighbor.outbox.take_batches()
            for batch in batches:
                neighbor.learn(batch.feed, batch.span)
            outgoing += _pack_into_frames(batches)
            count = sum(batch.feed.epoch not in REGISTERS for batch in batches)
            if count:
                effects.append(Count("batches.sent", count))

        next_load = neighbor.outbox.start_load()
        if next_load is not None:
            feed, first, last = next_load
            load = Load(
                link=neighbor.link,
                feed=feed,
                first=first,
                last=last,
                max_bytes=self.state.config.flush_bytes,
            )
            effects.append(load)
        if outgoing:
            effects.append(neighbor.send(tuple(outgoing), now))
        return effects

    def _coalesce(self, effects: list[Effect]) -> list[Effect]:
        """
        Combine counter increments by name, and merge all ``BatchesArrived`` effects.

        Merging lets the batches be written to disk together. The merged effect comes
        last, after any ``Rename``, and its batches carry their final feed IDs.
        """
        if not effects:
            return effects
        counts: dict[str, int] = {}
        batches: list[Batch] = []
        live: set[bytes] = set()
        others: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Count):
                counts[effect.name] = counts.get(effect.name, 0) + effect.amount
            elif isinstance(effect, BatchesArrived):
                batches += map(self.with_current_feed, effect.batches)
                live |= effect.live
            else:
                others.append(effect)

        merged: list[Effect] = [Count(name, amount) for name, amount in counts.items()]
        merged += others
        if batches:
            merged.append(BatchesArrived(batches=tuple(batches), live=frozenset(live)))
        return merged


def _pack_into_frames(batches: list[EncodedBatch]) -> list[frames.Batches]:
    """Group batches into frames. A large batch or a branch starts a new frame."""
    groups: list[tuple[int | None, list[bytes]]] = []
    free_bytes = 0
    for batch in batches:
        size = len(batch.encoded)
        branch = None if batch.feed == batch.signed else batch.feed.epoch
        if (
            size > free_bytes
            or groups[-1][0] != branch
            or len(groups[-1][1]) == frames.MAX_BATCHES_PER_FRAME
        ):
            groups.append((branch, []))
            free_bytes = frames.MAX_MULTI_BATCH_BYTES
        groups[-1][1].append(batch.encoded)
        free_bytes -= size
    return [frames.Batches(tuple(group), branch) for branch, group in groups]


def _is_announcement_or_digest(event: events.FrameReceived) -> bool:
    is_announcement = isinstance(event.frame, frames.Have) and event.frame.fresh
    return is_announcement or isinstance(event.frame, frames.Digest)
