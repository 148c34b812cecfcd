"""
Membership as one machine: events in, effects out.

Read it from top to bottom to find what follows from what. Each rule is a function on
the one ``MembershipState``, in the file that its call names.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from random import Random

from gossipchat.effects import (
    Count,
    LeaveAsked,
    LinkLost,
    LinkMade,
    Notify,
    Stalled,
    Started,
    TimerFired,
    Warned,
)
from gossipchat.errors import UsageError
from gossipchat.membership import (
    death,
    gossip,
    heal,
    names,
    probe,
    push_pull,
    reconnect,
    refutation,
    updates,
)
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    AddressChanged,
    AddressNotProven,
    AddressProven,
    AnswerStream,
    Effect,
    Event,
    ForgetAsked,
    FrameHeard,
    JoinAsked,
    Member,
    NameClaimed,
    PacketReceived,
    PacketRefused,
    PollLost,
    Queued,
    Remembered,
    Returned,
    Status,
    StreamAnswered,
    StreamFailed,
    StreamReceived,
    Suspected,
)
from gossipchat.membership.members import LocalNode, MemberRecord
from gossipchat.membership.pacing import WorkDue
from gossipchat.membership.serf import intents, queries, serf
from gossipchat.membership.state import (
    Check,
    ConfirmerPing,
    DeadMemberPing,
    LeavePhase,
    MembershipState,
    NameCheck,
    ProbeRound,
    RelayedPing,
)
from gossipchat.types import Address, AuthorKey, Durations, NodeName
from gossipchat.wire.frames import (
    Claims,
    ClaimsWanted,
    Heal,
    MembershipFrame,
    Told,
    Verified,
    Verify,
)
from gossipchat.wire.memberlist import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Message,
    Nack,
    Ping,
    PushPull,
    Suspect,
    UserMessage,
)

MIN_BUDGET = 1100
"""Bytes a packet must have for parts, or a member with the longest name and tags
could not be told of. The longest label and encryption leave 1,114 of 1,400."""


class Membership:
    """
    One node's view of the members, and its part in everyone else's.

    Args:
        me: this node.
        config: its timings and bounds.
        chance: all randomness comes from here.
        label: of the cluster.
        budget: bytes of a packet that are left for parts (``Packets.budget``).
        remembered: members of before, to be looked for; the last alive first.

    Raises UsageError when the tags or the budget don't fit.
    """

    def __init__(
        self,
        me: LocalNode,
        config: MembershipConfig,
        chance: Random,
        label: bytes = b"",
        budget: int = 1400,
        remembered: Sequence[Remembered] = (),
    ) -> None:
        if budget < MIN_BUDGET:
            raise UsageError(f"packets of {budget} bytes are too short for members")
        self.me = me
        """Who this node was when it started."""
        self.state = MembershipState(me, config, chance, label, budget)
        """All that it knows and has under way. For others to look at only."""
        self._remembered = remembered
        self._started = 0.0

    # --- questions --------------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """What this node is called now."""
        return self.state.us.name

    @property
    def refused_name(self) -> NodeName | None:
        """Its own name, while another member has that."""
        return self.state.names.wanted

    @property
    def is_leaving(self) -> bool:
        """Whether this node has begun to say goodbye."""
        return self.state.leave_phase is not LeavePhase.STAYING

    @property
    def health_score(self) -> int:
        """See ``LocalHealth``."""
        return self.state.health.score

    @property
    def probe_durations(self) -> Durations:
        """From ping to ack, since the start."""
        return self.state.probing.durations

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
            "health_score": state.health.score,
            "member_time": state.serf.clock.value,
            "event_time": state.serf.event_clock.value,
            "query_time": state.serf.query_clock.value,
            "intent_queue": len(state.broadcasts.intents),
            "event_queue": len(state.broadcasts.events),
            "query_queue": len(state.broadcasts.queries),
        }

    def living_keys(self) -> list[AuthorKey | None]:
        """Of the others that are alive or suspected; None for each Serf agent."""
        own = self.name
        return [one.key for one in self.state.members if one.lives and one.name != own]

    def lives_at(self, address: Address) -> bool:
        """Whether a member there, or this node itself, is alive or suspected."""
        held = (one for one in self.state.members if one.address == address)
        return any(one.lives for one in held)

    # --- events -----------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Effect]:
        """
        All that follows from *event*, which came to pass at *now* (seconds, any zero).

        What is new to tell comes last, so that one round of gossip takes all of it.
        """
        effects: list[Effect] = []
        told: list[Queued] = []
        follows = deque(self._react(event, now))
        while follows:
            match follows.popleft():
                case Queued() as queued:
                    told.append(queued)
                case Suspected(suspicion):
                    follows += death.suspected(self.state, suspicion, now)
                case Returned(name):
                    follows += heal.returned(self.state, name, now)
                case NameClaimed(claim):
                    follows += names.claimed(self.state, claim, now)
                case PollLost(rival):
                    follows += names.most_hold_another(self.state, rival, now)
                case effect:
                    effects.append(effect)
        return effects + self._tell(told, event, now) if told else effects

    def _tell(self, told: list[Queued], event: Event, now: float) -> list[Effect]:
        """Gossip what is *told*, and send it over links, but not back to its source."""
        source: AuthorKey | None = None
        if isinstance(event, FrameHeard) and isinstance(event.frame, Claims | Told):
            source = event.peer
        names = [queued.about for queued in told if queued.about is not None]
        urgent = any(queued.urgent for queued in told)
        return [
            *heal.pass_claims_on(self.state, names, source, now),
            *gossip.begin_to_tell(self.state, urgent, now),
        ]

    def _react(self, event: Event, now: float) -> list[Effect]:
        state = self.state
        match event:
            case PacketReceived(source, messages):
                return self._packet(source, messages, now)
            case TimerFired(key):
                gone = state.leave_phase is LeavePhase.GONE
                return [] if gone else self._timer(key, now)
            case StreamReceived():
                return self._stream_received(event, now)
            case StreamAnswered():
                return self._stream_answered(event, now)
            case StreamFailed():
                return self._stream_failed(event)
            case FrameHeard(peer, frame):
                return self._frame(peer, frame, now)
            case LinkMade(peer):
                return heal.link_made(state, peer, now)
            case LinkLost(peer, reason):
                return death.link_lost(state, peer, meant=reason is not None)
            case Started():
                return self._start(now)
            case Stalled():
                return self._stalled(now)
            case JoinAsked(address):
                return push_pull.join(state, address)
            case LeaveAsked():
                return intents.leave(state, now)
            case ForgetAsked(name):
                return self._forget(name)
            case PacketRefused(source, key=True):
                return state.diagnosis.refused(source, now)
            case AddressChanged(address):
                return refutation.change_address(state, address)
            case AddressProven(key, address):
                return names.address_proven(state, key, address, now)
            case AddressNotProven(key, address):
                return names.address_not_proven(state, key, address, now)
            case PacketRefused():
                return []
            case request:
                return serf.carry_out(state, request, now)

    # --- packets ----------------------------------------------------------------------

    def _packet(
        self, source: Address, messages: tuple[Message, ...], now: float
    ) -> list[Effect]:
        """Pings are read last, so that their acks can carry our answers to the rest."""
        effects = self.state.diagnosis.read(source)
        for message in sorted(messages, key=_is_ping):
            effects += self._message(message, source, now)
        return effects

    def _message(self, message: Message, source: Address, now: float) -> list[Effect]:
        state = self.state
        match message:
            case Ping(node=node) if node and node != state.us.name:
                return [Count("dropped.ping-for-another")]
            case Ping():
                digest = push_pull.digest_for(state, message.source_node, now)
                ack = probe.answer_ping(state, message, source, digest, now)
                return [ack, *heal.pinged_by(state, message.source_node, ack.to, now)]
            case Ack():
                return self._ack(message, source, now)
            case Nack(seq_no):
                return probe.probe_nacked(state, seq_no)
            case IndirectPing():
                return probe.relay_ping(state, message, source)
            case Alive():
                return updates.apply_alive(state, message, now)
            case Suspect():
                return updates.apply_suspect(state, message, now)
            case Dead():
                return death.hear_dead(state, message, now)
            case UserMessage(body):
                return serf.hear(self.state, body, source, now)
            case _:
                return []

    def _ack(self, ack: Ack, source: Address, now: float) -> list[Effect]:
        """``MembershipState.pings`` remembers what each ping was for."""
        state = self.state
        match state.pings.pop(ack.seq_no, None):
            case ProbeRound() as running:
                return probe.probe_acked(state, running, ack, source, now)
            case RelayedPing() as relayed:
                return probe.relay_ack(state, relayed)
            case NameCheck() as check:
                return names.name_answered(state, check, now)
            case Check() as check:
                return death.check_answered(state, check)
            case ConfirmerPing(confirmation, name, told):
                confirmation.reached[name], state.cut_off = told, False
                return []
            case DeadMemberPing() as tried:
                return heal.dead_member_acked(state, tried, now)
            case _:
                return []

    # --- timers -----------------------------------------------------------------------

    def _timer(self, due: object, now: float) -> list[Effect]:
        state = self.state
        match due:
            case probe.ProbeDue():
                self._run_clocks(now)
                return [
                    *probe.probe_due(state, now),
                    *death.ping_old_suspect(state, now),
                    *updates.retry_waiting_claim(state, now),
                    *reconnect.ping_a_dead_member(state, now),
                    *push_pull.catch_up(state, now),
                ]
            case probe.AckDue():
                return probe.ack_due(state, due, now)
            case probe.RoundDue():
                return probe.round_due(state, due, now)
            case probe.PredecessorDue():
                return probe.predecessor_due(state, now)
            case probe.RelayDue():
                return probe.relay_due(state, due)
            case updates.SuspicionDue():
                return death.suspicion_due(state, due, now)
            case death.CheckDue(check):
                return death.check_due(state, check, now)
            case names.NameCheckDue():
                return names.name_check_due(state, due.check, now)
            case names.NameDue():
                return names.name_due(state, now)
            case gossip.GossipDue():
                told = gossip.gossip_due(state, now)
                return [*told, *intents.go_on_leaving(state, now)]
            case WorkDue():
                return state.work.due(now)
            case push_pull.ExchangeDue():
                return push_pull.exchange_due(state, now)
            case push_pull.SecondLookDue():
                return push_pull.second_look(state)
            case reconnect.ReconnectDue():
                return reconnect.reconnect_due(state)
            case reconnect.ReapDue():
                trusted = refutation.trust_address_again(state, now)
                return [*reconnect.reap_due(state, now), *trusted]
            case heal.SearchDue():
                return heal.search_due(state)
            case heal.FloodDue():
                return heal.flood_due(state)
            case intents.LeaveDue():
                return intents.leave_due(state, due, now)
            case intents.PruneDue():
                return intents.prune_due(state, due)
            case queries.QueryDue():
                return queries.query_due(state, due)
            case _:
                return []

    # --- streams ----------------------------------------------------------------------

    def _stream_received(self, event: StreamReceived, now: float) -> list[Effect]:
        match event.message:
            case Ping(node=node) if node and node != self.state.us.name:
                return [Count("dropped.ping-for-another")]
            case Ping(seq_no):
                return [AnswerStream(event.stream, Ack(seq_no))]
            case PushPull() as theirs:
                return push_pull.answer_push_pull(self.state, event.stream, theirs, now)
            case UserMessage(body):
                return serf.hear(self.state, body, event.source, now)
            case _:
                return []

    def _stream_answered(self, event: StreamAnswered, now: float) -> list[Effect]:
        state, answer = self.state, event.message
        match event.stream:
            case probe.PingStream() as stream:
                return probe.probe_answered_by_stream(state, stream, answer)
            case Check() as check if not isinstance(answer, Ack):
                return death.tcp_ping_failed(state, check, refused=False)
            case NameCheck() as check:
                return names.name_answered(state, check, now)
            case Check() as check:
                return death.check_answered(state, check)
            case push_pull.ExchangeStream(purpose=push_pull.Purpose.JOIN) as stream:
                return push_pull.join_answered(state, stream, answer, now)
            case push_pull.ExchangeStream() as stream:
                return push_pull.exchange_answered(state, stream, answer, now)
            case heal.HealStream():
                return heal.compared(state, answer, now)
            case _:
                return []

    def _stream_failed(self, event: StreamFailed) -> list[Effect]:
        state = self.state
        match event.stream:
            case probe.PingStream() as stream if event.refused:
                target = probe.target_of(state, stream)
                return death.process_may_be_gone(state, target)
            case Check() as check:
                return death.tcp_ping_failed(state, check, event.refused)
            case push_pull.ExchangeStream(purpose=push_pull.Purpose.JOIN) as stream:
                return push_pull.join_failed(stream, event.why)
            case push_pull.ExchangeStream(purpose=push_pull.Purpose.RECONNECT):
                return reconnect.try_next_remembered(state)
            case _:
                return []

    # --- links ------------------------------------------------------------------------

    def _frame(
        self, peer: AuthorKey, frame: MembershipFrame, now: float
    ) -> list[Effect]:
        state = self.state
        match frame:
            case Heal():
                return heal.hear_heal(state, peer, frame.named, now)
            case Claims():
                return heal.hear_claims(state, peer, frame, now)
            case ClaimsWanted():
                return heal.tell_whole_claims(state, peer, frame)
            case Told():
                return heal.hear_whole_claims(state, peer, frame, now)
            case Verify():
                return death.hear_verify(state, peer, frame)
            case Verified():
                return death.hear_verified(state, peer, frame, now)

    # --- this node --------------------------------------------------------------------

    def _start(self, now: float) -> list[Effect]:
        state = self.state
        for remembered in self._remembered[: state.config.max_members - 1]:
            entry = MemberRecord.remembered(remembered, now)
            if state.members.get(entry.name) is None:
                state.members.remember(entry)
        self._started = now
        self._run_clocks(now)
        clocks = (state.serf.clock, state.serf.event_clock)
        return [
            *(stored for clock in clocks for stored in clock.witness(0)),
            *refutation.start_living(state, now),
            *probe.start_probing(state, now),
            *push_pull.start_exchanges(state),
            *reconnect.start_reconnecting(state),
        ]

    def _run_clocks(self, now: float) -> None:
        """Serf's clocks may be as late as the one on the wall."""
        self.state.serf.set_wall_time(self.me.started_ms + 1000 * (now - self._started))

    def _stalled(self, now: float) -> list[Effect]:
        """This process stood still, and may have missed answers: wait for them anew."""
        state = self.state
        probe.void_round(state, now)
        return updates.restart_suspicions(state, now) + death.restart_checks(state, now)

    def _forget(self, name: NodeName) -> list[Effect]:
        state, entry = self.state, self.state.members.get(name)
        if entry is not None and entry.lives:
            what = "is alive: only the dead can be forgotten"
            return [Notify(Warned(name, what))]
        if entry is state.us:
            return []
        told = intents.tell_gone(state, name)
        return [*told, *updates.remove_member(state, name)]


def _is_ping(message: Message) -> bool:
    return type(message) is Ping
