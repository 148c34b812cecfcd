"""
Membership as one machine: events in, effects out.

Read it from top to bottom to find what follows from what. Each rule is a function on
the one ``MembershipState``, in the file that its call names. A timer names its own
rule where it is started (``after``).
"""

from collections import deque
from collections.abc import Hashable, Sequence
from functools import partial
from random import Random

from gossipchat import effects as shared
from gossipchat.effects import Count, Notify, WarningRaised
from gossipchat.membership import (
    death,
    diagnosis,
    events,
    gossip,
    heal,
    names,
    probe,
    push_pull,
    refutation,
    updates,
)
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Effect, Event, Member, Status
from gossipchat.membership.members import LocalNode, MemberRecord, SerfStatus
from gossipchat.membership.pacing import WorkDue
from gossipchat.membership.push_pull import ExchangeStream, Purpose
from gossipchat.membership.serf import intents, serf
from gossipchat.membership.state import (
    Callback,
    Check,
    LeavePhase,
    MembershipState,
    NameCheck,
    NameCheckReason,
    ProbeRound,
    after,
)
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import frames, memberlist
from gossipchat.wire.memberlist import Ack, Message, Ping, PushPull


class Membership:
    """
    One node's view of the members, and its part in everyone else's.

    All randomness comes from *chance*. *label* is the cluster's, and *budget* the bytes
    of a packet that are left for parts, 1,100 at least. *remembered* are the members of
    before, which are looked for; the last alive comes first.

    Raises UsageError when the tags are too long.
    """

    def __init__(
        self,
        local_node: LocalNode,
        config: MembershipConfig,
        rng: Random,
        label: bytes = b"",
        budget: int = 1400,
        stored_members: Sequence[events.PersistMember] = (),
    ) -> None:
        self.state = MembershipState(local_node, config, rng, label, budget)
        """All that it knows and has under way. For others to look at only."""
        self._remembered = [
            one for one in stored_members if one.name != local_node.name
        ]

    @property
    def name(self) -> NodeName:
        """What this node is called now."""
        return self.state.local.name

    def members(self) -> list[Member]:
        """All that are known or remembered, this node included, sorted by name."""
        entries = sorted(self.state.members, key=lambda entry: entry.name)
        return [entry.as_member() for entry in entries]

    def names(self) -> list[NodeName]:
        """The names of all ``members``, sorted."""
        return sorted(entry.name for entry in self.state.members)

    def statuses(self) -> dict[NodeName, Status]:
        """The status of each member, in the order in which they came."""
        return {entry.name: entry.status for entry in self.state.members}

    def member(self, name: NodeName) -> Member | None:
        """The member of that name; None: none is known."""
        entry = self.state.members.get(name)
        return entry.as_member() if entry is not None else None

    def stats(self) -> dict[str, int]:
        """Members, clocks and queues, by the names of `serf info`."""
        state, statuses = self.state, list(self.statuses().values())
        return {
            "members": len(statuses),
            "failed": statuses.count(Status.DEAD),
            "left": statuses.count(Status.LEFT),
            "health_score": state.health_score,
            "member_time": state.serf.clock.value,
            "event_time": state.serf.event_clock.value,
            "query_time": state.serf.query_clock.value,
            "intent_queue": len(state.broadcasts.intents),
            "event_queue": len(state.broadcasts.events),
            "query_queue": len(state.broadcasts.queries),
        }

    def live_keys(self) -> list[AuthorKey | None]:
        """Of the others that are alive or suspected; None for each Serf agent."""
        return [one.key for one in self.state.members.others() if one.is_live]

    def has_live_member_at(self, address: Address) -> bool:
        """Whether a member there, or this node itself, is alive or suspected."""
        return any(one.address == address and one.is_live for one in self.state.members)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """
        All that follows from *event*, which came to pass at *now* (seconds, any zero).

        What is new to tell comes last, so that one round of gossip takes all of it.
        """
        state, effects, told = (
            self.state,
            list[Effect](),
            list[events.BroadcastQueued](),
        )
        follows = deque(self._react(event, now))
        while follows:
            match follows.popleft():
                case events.BroadcastQueued() as queued:
                    told.append(queued)
                case events.Suspected(suspicion, moves_deadline):
                    follows += death.suspected(state, suspicion, moves_deadline, now)
                case events.MemberReturned(name):
                    follows += heal.returned(state, name, now)
                case events.NameClaimed(claim):
                    follows += names.claimed(state, claim, now)
                case events.NameVoteLost(rival):
                    why = NameCheckReason.VOTE_LOST
                    follows += names.check_name(state, why, rival, rival.address, now)
                case effect:
                    effects.append(effect)
        return effects + self._tell(told, event, now) if told else effects

    def _tell(
        self, told: list[events.BroadcastQueued], event: Event, now: float
    ) -> list[Effect]:
        """Gossip what is *told*, and send it over links, but not back to its source."""
        source, urgent = None, any(queued.urgent for queued in told)
        match event:
            case events.MembershipFrameReceived(peer, frames.Claims()):
                source = peer
        about = [queued.about for queued in told if queued.about is not None]
        flooded = heal.pass_claims_on(self.state, about, source, now)
        return flooded + gossip.begin_to_tell(self.state, urgent, now)

    def _react(self, event: Event, now: float) -> list[Effect]:
        state = self.state
        match event:
            case events.PacketReceived(source, messages):
                effects = diagnosis.readable(state, source)
                # pings come last, so that their acks can carry our answers to the rest
                for message in sorted(messages, key=lambda one: type(one) is Ping):
                    effects += self._message(message, source, now)
                return effects
            case shared.TimerFired(key):
                gone = state.leave_phase is LeavePhase.GONE
                return [] if gone else self._follow(key, now)
            case events.StreamReceived():
                return self._stream_received(event, now)
            case events.StreamResponseReceived(stream, answer):
                return self._stream_answered(stream, answer, now)
            case events.StreamFailed():
                return self._stream_failed(event, now)
            case events.MembershipFrameReceived():
                return self._frame(event, now)
            case shared.LinkMade(peer):
                return heal.link_made(state, peer, now)
            case shared.LinkLost(peer, reason):
                state.links.discard(peer)
                # a node that was renamed is also a dead member, under its old name
                living = (
                    one for one in state.members if one.key == peer and one.is_live
                )
                entry = next(living, None) if reason is None else None
                return death.process_may_be_gone(state, entry, now)
            case shared.Started():
                return self._start(now)
            case shared.Stalled():
                return death.restart_checks(state, now)
            case events.JoinClusterRequest(address):
                return [push_pull.exchange(state, address, Purpose.JOIN)]
            case shared.LeaveRequest():
                return intents.leave(state, now)
            case events.ForgetMemberRequest(name):
                return self._forget(name)
            case events.PacketRejected(source):
                return (
                    diagnosis.unreadable(state, source, now)
                    if event.unknown_key
                    else []
                )
            case events.AddressChanged(address):
                return refutation.change_address(state, address)
            case events.IdentityChecked(key, address, found):
                return names.key_checked(state, key, address, found, now)
            case request:
                return serf.carry_out(state, request, now)

    def _message(self, message: Message, source: Address, now: float) -> list[Effect]:
        state, running = self.state, self.state.probing.round
        match message:
            case Ping(node=node) if node and node != state.local.name:
                return [Count("dropped.misdirected_ping")]
            case Ping():
                digest = push_pull.digest_for(state, message.source_node, now)
                ack = probe.answer_ping(state, message, source, digest, now)
                return [ack, *heal.pinged_by(state, message.source_node, ack.to, now)]
            case Ack(seq_no):
                purpose = state.pings.pop(seq_no, None)
                if isinstance(purpose, ProbeRound):
                    return probe.probe_acked(state, purpose, message, source, now)
                return self._follow(purpose, now)
            case memberlist.Nack(seq_no) if running and running.seq_no == seq_no:
                running.nacks_heard += 1
            case memberlist.IndirectPing():
                return probe.relay_ping(state, message, source)
            case memberlist.Alive():
                return updates.apply_alive(state, message, now)
            case memberlist.Suspect():
                return updates.apply_suspect(state, message, now)
            case memberlist.Dead():
                return death.hear_dead(state, message, now)
            case memberlist.UserMessage(body):
                return serf.hear(state, body, source, now)
        return []

    def _follow(self, purpose: Hashable, now: float) -> list[Effect]:
        """A timer has fired, or a ping was answered, that had this *purpose*."""
        state = self.state
        match purpose:
            case Callback(rule, args):
                return rule(state, *args, now)
            case NameCheck():
                return names.name_answered(state, purpose, now)
            case Check():
                return death.check_answered(state, purpose)
            case WorkDue():
                return state.work.due(now)
        return []

    def _stream_received(
        self, event: events.StreamReceived, now: float
    ) -> list[Effect]:
        match event.message:
            case Ping(seq_no, node) if not node or node == self.name:
                return [events.RespondOnStream(event.stream, Ack(seq_no))]
            case PushPull() as theirs:
                return push_pull.answer_push_pull(self.state, event.stream, theirs, now)
            case Ping() | memberlist.UserMessage():
                return self._message(event.message, event.source, now)
        return []

    def _stream_answered(
        self, stream: Hashable, answer: Message, now: float
    ) -> list[Effect]:
        state = self.state
        match stream:
            case ProbeRound(seq_no=seq_no):  # it counts if UDP brings no ack
                stream.answered = isinstance(answer, Ack) and answer.seq_no == seq_no
            case Check() if isinstance(answer, Ack):
                return self._follow(stream, now)
            case Check():
                return death.tcp_failed(state, stream, refused=False)
            case ExchangeStream(purpose, address):
                if purpose is Purpose.JOIN:
                    return push_pull.join_answered(state, address, answer, now)
                if not isinstance(answer, PushPull):
                    return [Count("push_pulls.refused")]
                if purpose is Purpose.HEAL:
                    return heal.compared(state, answer, now)
                if purpose is Purpose.FOLLOW_UP:
                    then = partial(push_pull.look_again, state, state.members.count)
                    return push_pull.merge(state, answer, now, then)
                return push_pull.merge(state, answer, now)
        return []

    def _stream_failed(self, event: events.StreamFailed, now: float) -> list[Effect]:
        state = self.state
        match stream := event.stream:
            case Check(name) if event.refused and stream is state.probing.round:
                return death.process_may_be_gone(state, state.members.get(name), now)
            case Check():
                return death.tcp_failed(state, stream, event.refused)
            case ExchangeStream(Purpose.JOIN, address):
                return [Notify(events.JoinFailed(address, event.reason))]
        return []

    def _frame(self, event: events.MembershipFrameReceived, now: float) -> list[Effect]:
        state, peer, frame = self.state, event.peer, event.frame
        match frame:
            case frames.Heal():
                return heal.hear_heal(state, peer, frame.members, now)
            case frames.Claims():
                return heal.hear_claims(state, peer, frame, now)
            case frames.Verify():
                return death.hear_verify(state, peer, frame, now)
            case frames.Verified():
                return death.hear_verified(state, peer, frame, now)

    def _start(self, now: float) -> list[Effect]:
        """Timers begin at a random part of their interval, not in step with others."""
        state, config, chance = self.state, self.state.config, self.state.rng
        for old in self._remembered[: config.max_members - 1]:  # dead until heard of
            entry = MemberRecord(old.name, old.address, key=old.key)
            silent_for = max(0, state.local_node.started_ms - old.wall_ms) / 1000
            entry.changed = entry.stored = now - silent_for
            entry.serf_status = SerfStatus.LEFT if old.left else SerfStatus.FAILED
            state.members.remember(entry)
        state.local.changed = now
        state.serf.set_wall_time(state.local_node.started_ms)
        period = chance.uniform(0, config.probe_interval)
        exchange = chance.uniform(0, config.push_pull_interval)
        state.healing.turns = chance.uniform(0, config.max_members)
        return [
            *state.serf.clock.witness(0),
            *state.serf.event_clock.witness(0),
            *refutation.announce(state),
            state.local.show(None, "started"),
            after(period, _each_period, now),
            *(probe.watch_predecessor(state, now) if config.ring_probing else ()),
            after(exchange, push_pull.run_periodic_push_pull),
            after(chance.uniform(0, config.reconnect_interval), heal.reconnect),
            after(config.reap_interval, updates.reap),
        ]

    def _forget(self, name: NodeName) -> list[Effect]:
        state, entry = self.state, self.state.members.get(name)
        if entry is not None and entry.is_live:
            return [
                Notify(WarningRaised(name, "is alive: only the dead can be forgotten"))
            ]
        if entry is state.local:
            return []
        return [*intents.tell_gone(state, name), *updates.remove_member(state, name)]


def _each_period(state: MembershipState, started: float, now: float) -> list[Effect]:
    """SWIM's protocol period: the next probe, and what else is done as often."""
    state.serf.set_wall_time(state.local_node.started_ms + 1000 * (now - started))
    return [
        *probe.probe_next(state, now),
        after(state.config.probe_interval, _each_period, started),
        *death.ping_old_suspect(state, now),
        *updates.retry_waiting_claim(state, now),
        *heal.ping_a_dead_member(state, now),
        *push_pull.catch_up(state, now),
    ]
