"""
The membership state machine, which turns events into effects.

This module only dispatches events, so it also serves as an index of the package. The
handlers are functions in the other modules that update the shared ``MembershipState``.
Timers are not listed here, because each one carries its own callback (see ``after``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Sequence
from random import Random
from typing import cast, get_args

from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.warnings import MEMBER_IGNORED
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import (
    Count,
    DeviceRoster,
    DevicesChanged,
    Notify,
    WarningRaised,
)
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core import detours, diagnosis, reaping, round_trips
from gossipchat.cluster.membership.core.members import (
    LocalNode,
    MemberRecord,
    SerfStatus,
)
from gossipchat.cluster.membership.core.serf_state import MAX_EVENT_BYTES
from gossipchat.cluster.membership.core.state import (
    Callback,
    Check,
    HelperPing,
    LeavePhase,
    MembershipState,
    NameCheck,
    ProbePing,
    ProbeRound,
    after,
)
from gossipchat.cluster.membership.core.workload import WorkDue
from gossipchat.cluster.membership.events import Effect, Event, Member, Status
from gossipchat.cluster.membership.extensions import (
    claims,
    crash_check,
    death_check,
    flood,
    heal,
    names,
    predecessor,
    push_pull,
    resumption,
    verdicts,
    verification,
    vouching,
)
from gossipchat.cluster.membership.extensions.push_pull import Purpose, PushPullStream
from gossipchat.cluster.membership.extensions.roster import handle_roster_changed
from gossipchat.cluster.membership.serf import intents, serf
from gossipchat.cluster.membership.swim import (
    dissemination,
    probe,
    refutation,
    responses,
    suspicion,
    updates,
)
from gossipchat.cluster.wire import frames, memberlist
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Message, Ping, PushPull

FOLLOW_UPS = frozenset(get_args(events.FollowUp))

LIST_CHANGES = frozenset(get_args(events.ListChange))

BATCHED_FOLLOW_UPS = frozenset(
    {events.BroadcastQueued, events.Spread, events.ClaimsRead, events.MemberReturned}
)


class Membership:
    """
    One node's implementation of the membership protocol, with no I/O of its own.

    Pass events to ``handle`` and carry out the effects that it returns.

    Args:
        local_node: This node's name, address, tags and persisted counters.
        config: The membership settings.
        rng: The source of all randomness.
        label: The cluster's label, which identity tags are signed for.
        budget: The bytes available for messages in a packet. Must be at least 1,100.
        stored_members: The members that were persisted before the last restart, with
            the most useful first. The node tries to reconnect to them.
        roster: The team's roster, or None outside a team. Only devices on the roster
            can be members.

    Raises:
        UsageError: The encoded tags exceed 512 bytes.
    """

    def __init__(
        self,
        local_node: LocalNode,
        config: MembershipConfig,
        rng: Random,
        label: bytes = b"",
        budget: int = 1400,
        stored_members: Sequence[events.PersistMember] = (),
        roster: DeviceRoster | None = None,
    ) -> None:
        self.state = MembershipState(
            local_node=local_node,
            config=config,
            rng=rng,
            label=label,
            budget=budget,
            devices=None if roster is None else roster.devices,
        )
        """The complete state. Code outside this package must treat it as read-only."""
        self.view = self.state.members.view
        """The member list, for the other state machines."""
        self._stored_members = [
            stored
            for stored in stored_members
            if stored.name != local_node.name
            and (roster is None or stored.key in roster.devices)
        ]

    @property
    def name(self) -> NodeName:
        """This node's current name, which can change during a name conflict."""
        return self.state.local.name

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of membership's large tables."""
        state = self.state
        seen = state.serf.events
        return [
            state.members.memory.usage(),
            state.broadcasts.memory_usage(),
            MemoryUsage("user_events", seen.size, MAX_EVENT_BYTES, seen.overflows),
            state.work.memory_usage(),
        ]

    def members(self) -> list[Member]:
        """Return all known members, including this node, sorted by name."""
        records = sorted(self.state.members, key=lambda member: member.name)
        return [record.as_member() for record in records]

    def names(self) -> list[NodeName]:
        """Return the sorted names of all known members, including this node."""
        return sorted(member.name for member in self.state.members)

    def count_by_status(self) -> dict[Status, int]:
        """Return the number of members with each status, including this node."""
        members = self.state.members
        counts = dict.fromkeys(Status, 0)
        counts[Status.SUSPECT] = len(members.suspects)
        counts[Status.DEAD] = len(members.dead)
        counts[Status.LEFT] = len(members.left) + (not members.local.is_live)
        counts[Status.ALIVE] = members.count - sum(counts.values())
        return counts

    def dead_names(self) -> list[NodeName]:
        """Return the sorted names of the members that are considered dead."""
        return sorted(self.state.members.dead)

    def member(self, name: NodeName) -> Member | None:
        """Return the member with the given name, or None if it is unknown."""
        record = self.state.members.get(name)
        return record.as_member() if record is not None else None

    def stats(self) -> dict[str, int]:
        """Return member counts, clocks and queue lengths, named as in ``serf info``."""
        state = self.state
        counts = self.count_by_status()
        return {
            "members": state.members.count,
            "failed": counts[Status.DEAD],
            "left": counts[Status.LEFT],
            "health_score": state.health_score,
            "member_time": state.serf.clock.value,
            "event_time": state.serf.event_clock.value,
            "query_time": state.serf.query_clock.value,
            "intent_queue": len(state.broadcasts.intents),
            "event_queue": len(state.broadcasts.events),
            "query_queue": len(state.broadcasts.queries),
        }

    def live_keys(self) -> list[AuthorKey | None]:
        """Return the other live members' identity keys, with None for Serf agents."""
        members = self.state.members
        return [member.key for member in members.live() if member is not members.local]

    def has_live_member_at(self, address: Address) -> bool:
        """Return whether a live member, possibly this node, has the given address."""
        members = [self.view.local, *self.view.all_at(address)]
        return any(each.address == address and each.is_live for each in members)

    def watch_revisions(self, watcher: Callable[[NodeName], None]) -> None:
        """
        Set the function that is told when an incarnation or a round-trip time changes.

        These changes are too frequent for ``MembersChanged``. The function is called in
        the middle of an input, so it must only note the member's name.
        """
        self.state.members.on_revised = watcher

    def is_leaving(self, name: NodeName) -> bool:
        """Return whether a member has sent a leave intent, but has not left yet."""
        member = self.state.members.get(name)
        return member is not None and member.is_leaving

    def earliest_arrival(self, now: float) -> float:
        """Return since when the input that is being handled may have been waiting."""
        return resumption.earliest_arrival(self.state, now)

    def is_our_turn_to_retry(self, seed: Address) -> bool:
        """Decide whether to retry a seed now, or to leave that to other members."""
        return heal.is_our_turn_to_retry(self.state, seed)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """
        Process one event, and return the effects for the caller to carry out in order.

        Args:
            event: The event to process.
            now: The current time in seconds, on a monotonic clock.
        """
        effects: list[Effect] = []
        batched: list[Effect] = []
        changes: list[events.ListChange] = []
        pending = deque(resumption.notice_pause(self.state, now))
        pending += self._dispatch(event, now)
        while pending:
            effect = pending.popleft()
            if type(effect) in LIST_CHANGES:
                changes.append(cast("events.ListChange", effect))
            elif type(effect) not in FOLLOW_UPS:
                effects.append(effect)
            elif type(effect) in BATCHED_FOLLOW_UPS:
                batched.append(effect)
            else:
                pending += self._follow_up(effect, now)
        if batched:
            effects += self._handle_batch(batched, now)
        if not changes:
            return effects
        self.state.splits.record(changes, now)
        # The report goes first, because other effects may need a new member's route.
        return [Notify(self.view.report(changes)), *effects]

    def _follow_up(self, event: Effect, now: float) -> list[Effect]:
        """Pass one handler's follow-up to the handlers that build on it."""
        state = self.state
        match event:
            case events.Suspected():
                effects = suspicion.handle_suspected(state, event, now)
                effects += verification.handle_suspected(state, event, now)
                return effects + probe.join_search(state, now)
            case events.SuspicionExpired():
                return verdicts.handle_suspicion_expired(state, event, now)
            case events.SuspicionVerified(name):
                effects = death_check.handle_verified(state, name, now)
                return effects + verification.start_waiting_verifications(state, now)
            case events.GossipSent():
                effects = push_pull.repair_events(state, now)
                return effects + intents.continue_leave(state, now)
            case events.MemberResponding():
                return self._handle_member_responding(event, now)
            case events.ClaimsUnconfirmed():
                return push_pull.ask_for_current_lists(state, now)
            case events.NameClaimed(claim):
                return names.handle_name_claimed(state, claim, now)
            case events.NameVoteLost(rival):
                return names.handle_vote_lost(state, rival, now)
        return []

    def _handle_member_responding(
        self, event: events.MemberResponding, now: float
    ) -> list[Effect]:
        state = self.state
        effects = round_trips.handle_member_responding(state, event, now)
        member = state.members.get(event.name)
        if event.refuted and member is not None and member.key in state.links:
            effects += flood.send_recent_claims(state, member.key, now)
        return effects

    def _handle_batch(self, follow_ups: list[Effect], now: float) -> list[Effect]:
        """Follow up on all the changes that one event has caused, together."""
        state = self.state
        returned = [
            each.name for each in follow_ups if isinstance(each, events.MemberReturned)
        ]
        spreads = [each for each in follow_ups if isinstance(each, events.Spread)]
        if returned:
            flood.renew_burst(state, now)
        effects = flood.spread(state, spreads, now) if spreads else []
        if returned:
            effects += heal.handle_members_returned(state, returned, now)
        for each in follow_ups:
            if isinstance(each, events.ClaimsRead):
                flood.record_sender(state, each.peer, each.items)
        return effects + dissemination.start_gossip(state)

    def _dispatch(self, event: Event, now: float) -> list[Effect]:
        # Packets and timers are by far the most frequent events, so test for them
        # first.
        if isinstance(event, events.PacketReceived):
            return self._handle_packet(event, now)
        if isinstance(event, shared.TimerFired):
            if self.state.leave_phase is LeavePhase.GONE:
                return []
            return self._resume(event.key, now)
        if isinstance(event, events.StreamEvent):
            return self._handle_stream_event(event, now)
        if isinstance(event, events.LinkEvent):
            return self._handle_link_event(event, now)
        if isinstance(event, events.AddressEvent):
            return self._handle_address_event(event, now)
        if isinstance(event, events.MemberSilent):
            member = self.state.members.with_key(event.key)
            return detours.search(self.state, member, event.seconds, now)
        if isinstance(event, events.SerfRequest):
            return serf.handle_request(self.state, event, now)
        if isinstance(event, events.DepartureRequest):
            return self._handle_departure(event, now)
        return self._handle_node_event(event, now)

    def _resume(self, waiter: Hashable, now: float) -> list[Effect]:
        """Continue the work that was waiting for a timer or for an ack."""
        state = self.state
        match waiter:
            case Callback(function, args):
                return function(state, *args, now)
            case NameCheck():
                return names.handle_name_in_use(state, waiter, now)
            case Check():
                effects = verdicts.handle_check_answered(state, waiter)
                return effects + heal.handle_suspect_ack(state, waiter.name, now)
            case WorkDue():
                return state.work.run_slice(now)
        return []

    # --- Packets ----------------------------------------------------------------------

    def _handle_packet(self, packet: events.PacketReceived, now: float) -> list[Effect]:
        if any(map(self._is_misdirected, packet.messages)):
            # The sender may belong to another cluster, so its gossip is dropped too.
            return [Count("dropped.misdirected_ping")]
        effects = diagnosis.record_valid_packet(self.state, packet.source)
        if packet.detour is not None:
            effects += detours.handle_detoured_packet(self.state, packet.detour, now)
        # Handle pings last, so that their acks can carry any refutation that the other
        # messages in the packet provoke.
        for message in sorted(packet.messages, key=_is_ping):
            effects += self._handle_message(message, packet, now)
        return effects

    def _is_misdirected(self, message: Message) -> bool:
        """Return whether a message is a ping for a previous owner of our address."""
        return type(message) is Ping and message.node not in (NO_NAME, self.name)

    def _handle_message(
        self, message: Message, packet: events.PacketReceived, now: float
    ) -> list[Effect]:
        state = self.state
        match message:
            case Ping():
                return self._handle_ping(message, packet, now)
            case Ack():
                return self._handle_ack(message, packet, now)
            case memberlist.Nack():
                probe.handle_nack(state, message)
            case memberlist.IndirectPing():
                return responses.relay_ping(state, message, packet.source)
            case memberlist.Alive():
                return resumption.receive_alive(state, message, now)
            case memberlist.Suspect():
                return verdicts.handle_suspect(state, message, now)
            case memberlist.Dead():
                return death_check.handle_dead(state, message, now)
            case memberlist.UserMessage(body):
                return serf.handle_message(state, body, packet.source, now)
        return []

    def _handle_ping(
        self, ping: Ping, packet: events.PacketReceived, now: float
    ) -> list[Effect]:
        state = self.state
        digest = push_pull.digest_for(state, ping.source_node, now)
        ack = responses.ack_ping(state, ping, packet, digest, now)
        return [ack, *heal.handle_ping(state, ping.source_node, ack.to, now)]

    def _handle_ack(
        self, ack: Ack, packet: events.PacketReceived, now: float
    ) -> list[Effect]:
        state = self.state
        waiter = state.pending_pings.pop(ack.seq_no, None)
        if isinstance(waiter, HelperPing):
            return self._handle_helper_ack(waiter, now)
        is_direct = packet.detour is None
        if isinstance(waiter, ProbeRound):
            waiter = ProbePing(probe=waiter, number=0, sent_at=waiter.started_at)
        if isinstance(waiter, ProbePing):
            return probe.handle_target_ack(state, waiter, ack, now, is_direct=is_direct)
        effects: list[Effect] = []
        if isinstance(waiter, Check) and is_direct:
            effects += detours.handle_direct_ack(state, waiter, now)
        return effects + self._resume(waiter, now)

    def _handle_helper_ack(self, request: HelperPing, now: float) -> list[Effect]:
        state = self.state
        waiter = state.pending_pings.pop(request.seq_no, None)
        effects = detours.handle_helper_ack(
            state, request, now, is_first=waiter is not None
        )
        if isinstance(waiter, ProbeRound):
            return effects + probe.handle_indirect_ack(state, waiter, now)
        return effects + self._resume(waiter, now)

    # --- Streams ----------------------------------------------------------------------

    def _handle_stream_event(
        self, event: events.StreamEvent, now: float
    ) -> list[Effect]:
        match event:
            case events.StreamReceived():
                return self._handle_incoming_stream(event, now)
            case events.StreamResponseReceived(stream, response):
                return self._handle_stream_response(stream, response, now)
            case events.StreamFailed():
                return self._handle_stream_failure(event, now)

    def _handle_incoming_stream(
        self, event: events.StreamReceived, now: float
    ) -> list[Effect]:
        match event.message:
            case Ping() if self._is_misdirected(event.message):
                return [Count("dropped.misdirected_ping")]
            case Ping(seq_no):
                ack = diagnosis.tcp_ack(self.state, seq_no, now)
                return [events.RespondOnStream(event.stream, ack)]
            case PushPull() as remote:
                # Vouch first, so that the response carries the new incarnations.
                state = self.state
                effects = vouching.vouch(state, remote, now, is_response=False)
                return effects + push_pull.handle_request(
                    state, event.stream, remote, now
                )
            case memberlist.UserMessage(body):
                return serf.handle_message(self.state, body, event.source, now)
        return []

    def _handle_stream_response(
        self, stream: Hashable, response: Message, now: float
    ) -> list[Effect]:
        match stream:
            case ProbeRound():
                probe.handle_tcp_response(stream, response)
            case Check() if isinstance(response, Ack):
                return self._resume(stream, now)
            case Check():
                failure = events.StreamFailed(stream, "unexpected response")
                return verdicts.handle_tcp_failure(self.state, stream, failure, now)
            case PushPullStream():
                return self._handle_push_pull_response(stream, response, now)
        return []

    def _handle_push_pull_response(
        self, stream: PushPullStream, response: Message, now: float
    ) -> list[Effect]:
        state = self.state
        if stream.purpose is Purpose.JOIN:
            effects = []
            if isinstance(response, PushPull):
                # A seed that is retried may be the first contact across a partition.
                effects = vouching.vouch(state, response, now, is_response=True)
            return effects + push_pull.handle_join_response(
                state, stream, response, now
            )
        if not isinstance(response, PushPull):
            return [Count("push_pulls.refused")]
        if stream.purpose is Purpose.FOLLOW_UP:
            return push_pull.handle_follow_up_response(state, stream, response, now)
        effects = vouching.vouch(state, response, now, is_response=True)
        if effects and not state.links:
            # The other side needs our new claims, and no link is about to carry them.
            effects.append(
                push_pull.start_push_pull(state, stream.address, Purpose.ROUTINE, now)
            )
        return effects + push_pull.merge(
            state, response, now, sent_after=stream.opened_at
        )

    def _handle_stream_failure(
        self, event: events.StreamFailed, now: float
    ) -> list[Effect]:
        state = self.state
        stream = event.stream
        match stream:
            case ProbeRound(name) if event.refused and probe.is_running(state, stream):
                return crash_check.check_for_crash(state, state.members.get(name), now)
            case ProbeRound() if event.silent:
                state.probing.last_silent = stream
            case NameCheck() if event.refused:
                return names.handle_refused(state, stream, now)
            case Check():
                return verdicts.handle_tcp_failure(state, stream, event, now)
            case PushPullStream(Purpose.JOIN, address):
                return [Notify(events.JoinFailed(address=address, reason=event.reason))]
        return []

    # --- Links ------------------------------------------------------------------------

    def _handle_link_event(self, event: events.LinkEvent, now: float) -> list[Effect]:
        match event:
            case events.MembershipFrameReceived(peer, frame):
                return self._handle_frame(peer, frame, now)
            case shared.LinkMade(peer):
                return heal.handle_link_opened(self.state, peer, now)
            case shared.LinkLost():
                return crash_check.handle_link_lost(self.state, event, now)

    def _handle_frame(
        self, peer: AuthorKey, frame: frames.MembershipFrame, now: float
    ) -> list[Effect]:
        state = self.state
        match frame:
            case frames.Claims(is_heal=True):
                return claims.handle_heal(state, peer, frame, now)
            case frames.Claims():
                return claims.handle_frame(state, peer, frame, now)
            case frames.Verify():
                return crash_check.handle_witness_request(state, peer, frame, now)
            case frames.Verified():
                return crash_check.handle_witness_response(state, peer, frame, now)

    # --- Lifecycle and local requests -------------------------------------------------

    def _handle_node_event(self, event: events.NodeEvent, now: float) -> list[Effect]:
        state = self.state
        match event:
            case shared.Started():
                return self._start(now)
            case shared.Stalled(gap):
                suspicion.discount_stall(state, gap, now)
                state.splits.discount_stall(gap)
                effects = resumption.handle_stall(state, gap, now)
                return effects + push_pull.catch_up_after_stall(state, gap, now)
            case events.RelayCongested():
                probe.relieve_relay(state, event, now)
                return []
            case events.FellBehind():
                probe.handle_backlog(state, event, now)
                return []
            case events.JoinClusterRequest(address):
                return [push_pull.start_push_pull(state, address, Purpose.JOIN, now)]
            case events.SyncRequest(address):
                return [push_pull.start_push_pull(state, address, Purpose.ROUTINE, now)]
            case events.ShareRecords(to, about):
                return flood.share_records(state, to, about)
            case DevicesChanged():
                return handle_roster_changed(state, event, now)
            case events.PacketRejected():
                return self._handle_rejected_packet(event, now)

    def _handle_rejected_packet(
        self, event: events.PacketRejected, now: float
    ) -> list[Effect]:
        if not event.unknown_key:
            return []
        if self.state.devices is not None:
            return heal.handle_unknown_key(self.state, event.source, now)
        return diagnosis.record_unknown_key(self.state, event.source, now)

    def _handle_departure(
        self, event: events.DepartureRequest, now: float
    ) -> list[Effect]:
        match event:
            case events.AnnounceLeaveRequest():
                return intents.announce_intent_to_leave(self.state)
            case shared.LeaveRequest():
                return intents.start_leave(self.state, now)
            case events.ForgetMemberRequest(name):
                return self._forget(name)
            case events.ForceLeaveRequest(name, prune):
                return intents.force_leave(self.state, name, now, prune=prune)

    def _handle_address_event(
        self, event: events.AddressEvent, now: float
    ) -> list[Effect]:
        match event:
            case events.AddressChanged(address, route):
                return refutation.change_address(self.state, address, route)
            case events.IdentityChecked():
                return names.handle_identity_checked(self.state, event, now)

    def _start(self, now: float) -> list[Effect]:
        """Restore the stored members, announce this node and start the timers."""
        state = self.state
        config = state.config
        self._restore_members(now)
        state.local.changed_at = now
        state.symptoms.reported_death = state.local.incarnation - 1
        state.serf.started_at = now
        state.serf.set_wall_time(state.local_node.started_ms)

        # Use random offsets, so that nodes that start together do not act in lockstep.
        probe_delay = state.rng.uniform(0, config.probe_interval)
        push_pull_delay = state.rng.uniform(0, config.push_pull_interval)
        state.healing.turns = state.rng.uniform(0, config.max_members)
        reconnect_delay = state.rng.uniform(0, config.reconnect_interval)

        # Witnessing time 0 leaves a clock unchanged, but reserves its next values on
        # disk.
        effects = state.serf.clock.witness(0)
        effects += state.serf.event_clock.witness(0)
        effects += refutation.announce(state)
        if state.members.count > 1:
            # Supersede our last leave, even if a member finds us before we can join.
            effects += intents.broadcast_join(state)
        effects.append(state.local.changed_from(None, "started"))
        effects.append(after(probe_delay, _run_probe_period, now))
        state.resumption.period_due_at = now + probe_delay
        effects += predecessor.watch_predecessor(state, now)
        effects.append(after(push_pull_delay, push_pull.run_periodic_push_pull))
        effects.append(after(reconnect_delay, heal.reconnect))
        if state.devices is not None:
            effects.append(after(reconnect_delay, heal.ping_departed_device))
        effects.append(after(config.reap_interval, reaping.reap))
        return effects

    def _restore_members(self, now: float) -> None:
        """Add the persisted members, marked as dead or left until we hear from them."""
        state = self.state
        listed = []
        for stored in self._stored_members[: state.config.max_members - 1]:
            age_ms = max(0, state.local_node.started_ms - stored.wall_ms)
            last_seen_at = now - age_ms / 1000
            record = MemberRecord(
                name=stored.name,
                address=stored.address,
                key=stored.key,
                tags=reaping.restored_tags(stored),
                changed_at=last_seen_at,
                persisted_at=last_seen_at,
                serf_status=SerfStatus.FAILED
                if stored.is_expected
                else SerfStatus.LEFT,
                status_ltime=stored.status_ltime,
            )
            if not stored.left:
                state.saved_dead[record.name] = record.as_dead_member()
            if reaping.is_long_gone(state, record, now):
                reaping.remember_address(state, record)
            else:
                listed.append(record)
        state.members.restore(listed)
        self._stored_members = []

    def _forget(self, name: NodeName) -> list[Effect]:
        state = self.state
        member = state.members.get(name)
        if member is not None and member.is_live:
            message = "is still alive; only dead or departed members can be forgotten"
            return [Notify(WarningRaised(name, message, kind=MEMBER_IGNORED))]
        if member is state.local:
            return []
        return intents.broadcast_prune(state, name) + reaping.remove_member(state, name)


def _is_ping(message: Message) -> bool:
    return type(message) is Ping


def _run_probe_period(
    state: MembershipState, started_at: float, now: float
) -> list[Effect]:
    """Run one SWIM protocol period: the next probe and the other per-period tasks."""
    uptime_ms = 1000 * (now - started_at)
    state.serf.set_wall_time(state.local_node.started_ms + uptime_ms)
    timer = after(state.probe_period(now), _run_probe_period, started_at)
    state.resumption.period_due_at = now + timer.delay
    if state.is_quiet(now):
        return [timer]
    return [
        *probe.start_next_probe(state, now),
        timer,
        *verification.ping_old_suspect(state, now),
        *updates.retry_deferred_claim(state, now),
        *resumption.probe_unconfirmed(state, now),
        *heal.ping_next_dead_member(state, now),
        *push_pull.catch_up(state, now),
    ]
