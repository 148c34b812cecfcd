"""
Probing: one member a period is pinged, by helpers too if it is silent (SWIM, section
3.1).

A round is a few events: ping, ack; or ping, silence, helpers and TCP, and at its end
the suspicion. One round runs at a time. Pings of others are answered and relayed here,
too.

Every second probe goes to the next member on the ring of all names (by their hashes),
so that each member has one that probes it every other period, without anybody having
agreed on anything: a shuffled list alone leaves some unprobed for several periods by
bad luck. When a node misses the probe of its own predecessor on the ring, it pings that
at once. So each is looked after from two sides, for no packet more while all is well.
"""

from __future__ import annotations

from msgspec import Struct

from gossipchat.effects import Count, RoundTrip, StartTimer
from gossipchat.membership.events import Effect, OpenStream, SendPacket
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.state import Check, MembershipState, ProbeRound, RelayedPing
from gossipchat.membership.updates import apply_suspect
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import (
    Ack,
    IndirectPing,
    Message,
    Nack,
    Ping,
    State,
    Suspect,
    encode,
)

PINGS_BY_TCP = 3
"""The first protocol version whose members answer pings over TCP."""
SENDS_NACKS = 4
"""The first protocol version whose helpers send a nack when the target is silent."""

ON_TIME = 1e-6
"""Seconds by which a timer may be early."""


class ProbeDue(Struct, frozen=True):
    """Timer: the next member's turn."""


class AckDue(Struct, frozen=True):
    """Timer: the direct ack of round *seq_no* is late."""

    seq_no: int


class RoundDue(Struct, frozen=True):
    """Timer: round *seq_no* ends."""

    seq_no: int


class PingStream(Struct, frozen=True):
    """Stream: the TCP ping of round *seq_no*."""

    seq_no: int


def start_probing(state: MembershipState, now: float) -> list[Effect]:
    """At a random part of the first period, so that nodes are not in step."""
    state.probing.predecessor_heard = now
    stagger = state.chance.uniform(0, state.config.probe_interval)
    timers: list[Effect] = [StartTimer(ProbeDue(), stagger)]
    if state.config.even_probing:
        timers.append(StartTimer(PredecessorDue(), _two_periods(state)))
    return timers


def probe_due(state: MembershipState, now: float) -> list[Effect]:
    """
    A period is over. A round that takes longer lets the next one wait, unless its
    target has refuted or died meanwhile: then its suspicion would count for nothing.
    """
    again = StartTimer(ProbeDue(), state.config.probe_interval)
    if running := state.probing.round:
        target = state.members.get(running.target)
        if target and target.lives and target.incarnation <= running.incarnation:
            state.probing.overdue = True
            return [again]
    state.probing.round, state.probing.overdue = None, False
    return [*_begin_round(state, now), again]


def ack_due(state: MembershipState, due: AckDue, now: float) -> list[Effect]:
    """Silence: ask helpers, and ping over TCP beside them."""
    running = _running(state, due.seq_no)
    if running is None:
        return []
    running.helpers_asked = True
    return [*_ask_helpers(state, running), *_ping_by_stream(state, running, now)]


def probe_acked(
    state: MembershipState, running: ProbeRound, ack: Ack, source: Address, now: float
) -> list[Effect]:
    """The target has answered, directly or through a helper."""
    if running is not state.probing.round:
        return []
    entry = state.members.get(running.target)
    effects: list[Effect] = []
    if entry is not None:
        if not running.helpers_asked or source == entry.address:
            entry.acked, entry.rtt = now, now - running.started
            state.coordinates.heard(entry, ack.payload, entry.rtt)
            state.rtt.measured(entry.rtt)
            state.members.answered.append(entry)
            if entry.key is not None:
                effects.append(RoundTrip(entry.key, entry.rtt))
        effects += state.diagnosis.answered_by_udp(entry.name)
    state.probing.durations = state.probing.durations.plus(now - running.started)
    state.health.mend()
    state.cut_off = False
    return effects + _end_round(state, now)


def probe_nacked(state: MembershipState, seq_no: int) -> list[Effect]:
    """A helper got no answer either: so it is the target that is silent, not us."""
    running = _running(state, seq_no)
    if running is not None:
        running.nacks_heard += 1
    return []


def probe_answered_by_stream(
    state: MembershipState, stream: PingStream, answer: Message
) -> list[Effect]:
    """The target answers over TCP; that counts at the end, if no ack comes."""
    running = _running(state, stream.seq_no)
    if running is not None and isinstance(answer, Ack):
        running.answered_by_stream |= answer.seq_no == stream.seq_no
    return []


def target_of(state: MembershipState, stream: PingStream) -> MemberRecord | None:
    """Whom that TCP ping is meant for, while its round runs."""
    running = _running(state, stream.seq_no)
    return state.members.get(running.target) if running is not None else None


def round_due(state: MembershipState, due: RoundDue, now: float) -> list[Effect]:
    """No ack in time: alive by TCP, or suspect."""
    running = _running(state, due.seq_no)
    if running is None:
        return []
    if running.answered_by_stream:
        state.health.mend()
        trouble = state.diagnosis.answered_by_tcp_only(running.target)
        return [*trouble, *_end_round(state, now)]
    missing = max(0, running.nacks_wanted - running.nacks_heard)
    state.health.worsen(missing if running.nacks_wanted else 1)
    suspicion = Suspect(running.incarnation, running.target, state.us.name)
    return [
        Count("probes.failed"),
        *apply_suspect(state, suspicion, now),
        *_end_round(state, now),
    ]


def void_round(state: MembershipState, now: float) -> None:
    """This process stood still: that it heard no ack meanwhile means nothing."""
    state.probing.round, state.probing.overdue = None, False
    state.probing.predecessor_heard = now


# --- a round's steps ------------------------------------------------------------------


def _running(state: MembershipState, seq_no: int) -> ProbeRound | None:
    running = state.probing.round
    return running if running is not None and running.seq_no == seq_no else None


def _begin_round(state: MembershipState, now: float) -> list[Effect]:
    target = _next_target(state, now)
    if target is None:
        return []
    length = state.health.stretched(state.rtt.round(target))
    running = state.probing.round = ProbeRound(
        0,
        target.name,
        target.address,
        target.incarnation,
        now,
        now + length,
        patient=length >= state.config.probe_interval,
    )
    running.seq_no = seq_no = state.next_seq_no(running)
    ping = encode(Ping(seq_no, target.name, state.us.address, state.us.name))
    if target.state is State.SUSPECT:
        parts = (ping, encode(state.suspicion_of(target)))
        packet = SendPacket(target.address, parts, target.takes_checksums)
    else:
        packet = SendPacket(target.address, state.broadcasts.riding_on(ping))
    return [
        Count("probes"),
        packet,
        StartTimer(AckDue(seq_no), state.rtt.ack(target)),
        StartTimer(RoundDue(seq_no), length),
    ]


def _next_target(state: MembershipState, now: float) -> MemberRecord | None:
    """In turn our successor on the ring, and the next one of the shuffled list."""
    probing, members = state.probing, state.members
    first, probing.out_of_turn = probing.out_of_turn, None
    silent = members.get(first) if first is not None else None
    if silent is not None and silent.state is State.ALIVE:
        return silent
    probing.turns += 1
    if state.config.even_probing and probing.turns % 2:
        successor = members.successor()
        if successor is not None:
            return successor
    return members.next_to_probe(now - state.config.gossip_to_the_dead)


def _ask_helpers(state: MembershipState, running: ProbeRound) -> list[Effect]:
    def helps(entry: MemberRecord) -> bool:
        return entry.name != running.target

    us = state.us
    effects: list[Effect] = []
    for helper in state.members.choose_alive(state.config.indirect_checks, helps):
        nack = helper.vsn[1] >= SENDS_NACKS
        running.nacks_wanted += nack and (running.patient or helper.key is not None)
        request = IndirectPing(
            running.seq_no, running.address, running.target, nack, us.address, us.name
        )
        parts = state.broadcasts.riding_on(encode(request))
        effects.append(SendPacket(helper.address, parts))
    return effects


def _ping_by_stream(
    state: MembershipState, running: ProbeRound, now: float
) -> list[Effect]:
    target = state.members.get(running.target)
    if target is None or not state.config.tcp_pings or target.vsn[1] < PINGS_BY_TCP:
        return []
    ping = Ping(running.seq_no, running.target, state.us.address, state.us.name)
    wait = max(0.001, running.ends - now)
    return [OpenStream(PingStream(running.seq_no), running.address, ping, wait)]


def _end_round(state: MembershipState, now: float) -> list[Effect]:
    overdue = state.probing.overdue
    state.probing.round, state.probing.overdue = None, False
    return _begin_round(state, now) if overdue else []


# --- who probes us --------------------------------------------------------------------


MOST_PATIENT = 4
"""A predecessor that is alive but keeps missing us is pinged less and less often: in
the end after so many times two periods."""


class PredecessorDue(Struct, frozen=True):
    """Timer: has our predecessor, the member before us on the ring, probed us?"""


def predecessor_due(state: MembershipState, now: float) -> list[Effect]:
    """Ping our predecessor if it has not probed us for two periods: now, or right after
    the running round."""
    probing, two_periods = state.probing, _two_periods(state)
    entry = state.members.predecessor()
    name = entry.name if entry is not None else None
    if name is None or name != probing.predecessor:
        probing.predecessor = name
        probing.predecessor_heard, probing.predecessor_missed = now, 0
        return [StartTimer(PredecessorDue(), two_periods)]
    left = probing.predecessor_heard + two_periods - now
    if left > ON_TIME:
        return [StartTimer(PredecessorDue(), left)]
    probing.predecessor_heard = now
    wait = two_periods * min(2**probing.predecessor_missed, MOST_PATIENT)
    probing.predecessor_missed += 1
    probing.out_of_turn = name
    effects: list[Effect] = [Count("probes.missed")]
    if probing.round is not None:
        probing.overdue = True
    else:
        effects += _begin_round(state, now)
    return [*effects, StartTimer(PredecessorDue(), wait)]


def _two_periods(state: MembershipState) -> float:
    return 2 * (state.config.probe_interval + state.config.path_timeout_least)


# --- answering pings, and relaying them -----------------------------------------------


def answer_ping(
    state: MembershipState, ping: Ping, source: Address, digest: bytes, now: float
) -> SendPacket:
    """
    The ack, with our coordinate, a *digest* of the members that we know, and as much
    gossip as fits into the packet.
    """
    if ping.source_node == state.probing.predecessor:
        state.probing.predecessor_heard, state.probing.predecessor_missed = now, 0
    ack = encode(Ack(ping.seq_no, state.coordinates.payload(digest)))
    return SendPacket(ping.source or source, state.broadcasts.riding_on(ack))


class RelayDue(Struct, frozen=True):
    """Timer: the target of our ping *seq_no*, sent for another, is silent."""

    seq_no: int


def relay_ping(
    state: MembershipState, request: IndirectPing, source: Address
) -> list[Effect]:
    """Ping the target; its ack, or a nack, goes to whoever asked."""
    if state.probing.relayed >= state.config.max_relays:
        return [Count("dropped.relays-full")]
    state.probing.relayed += 1
    asker = request.source or source
    seq_no = state.next_seq_no(RelayedPing(asker, request.seq_no, request.nack))
    ping = encode(Ping(seq_no, request.node, state.us.address, state.us.name))
    target = state.me.reached_at(request.target)
    return [
        SendPacket(target, state.broadcasts.riding_on(ping)),
        StartTimer(RelayDue(seq_no), _relay_timeout(state, request)),
    ]


def relay_ack(state: MembershipState, relayed: RelayedPing) -> list[Effect]:
    """The target is there: say so under the asker's number."""
    ack = encode(Ack(relayed.seq_no))
    return [SendPacket(relayed.asker, state.broadcasts.riding_on(ack))]


def relay_due(state: MembershipState, due: RelayDue) -> list[Effect]:
    """It is silent, unless it has answered. After a nack there is no ack any more."""
    state.probing.relayed -= 1
    relayed = state.pings.pop(due.seq_no, None)
    if not isinstance(relayed, RelayedPing) or not relayed.nack:
        return []
    nack = encode(Nack(relayed.seq_no))
    return [SendPacket(relayed.asker, state.broadcasts.riding_on(nack))]


def _relay_timeout(state: MembershipState, request: IndirectPing) -> float:
    """An asker without an identity keeps memberlist's time, so we keep it too."""
    asker = state.members.get(request.source_node or NodeName(""))
    target = state.members.get(request.node)
    if asker is None or asker.key is None or target is None:
        return state.config.probe_timeout
    return state.rtt.ack(target)


# --- pings for other rules ------------------------------------------------------------


def ping_member(
    state: MembershipState, to: MemberRecord, purpose: object, *beside: bytes
) -> SendPacket:
    """Ping *to*, with a message *beside* it; its ack will mean *purpose*."""
    ping = encode(_ping(state, to.name, purpose))
    return SendPacket(to.address, (ping, *beside), to.takes_checksums)


def ping_suspect(
    state: MembershipState, to: MemberRecord, check: Check | None = None
) -> SendPacket:
    """
    Ping *to*, for *check* if there is one, and tell it that it is suspected: who
    answers refutes at once (Lifeguard's buddy system).
    """
    suspicion = Suspect((check or to).incarnation, to.name, state.us.name)
    return ping_member(state, to, check, encode(suspicion))


def ping_directly(state: MembershipState, check: Check) -> SendPacket:
    """One more plain ping for *check*."""
    check.pings += 1
    return SendPacket(check.address, (encode(_ping(state, check.name, check)),))


def ping_by_tcp(state: MembershipState, check: Check, timeout: float) -> OpenStream:
    """A ping for *check* over TCP, which has *timeout* seconds."""
    return OpenStream(check, check.address, _ping(state, check.name, None), timeout)


def ping_through(
    state: MembershipState, check: Check, helpers: list[MemberRecord]
) -> list[Effect]:
    """Let *helpers* ping the member of *check*, and pass on its ack."""
    us, seq_no = state.us, state.next_seq_no(check)
    asked = IndirectPing(seq_no, check.address, check.name, False, us.address, us.name)
    return [SendPacket(helper.address, (encode(asked),)) for helper in helpers]


def _ping(state: MembershipState, name: NodeName, purpose: object) -> Ping:
    return Ping(state.next_seq_no(purpose), name, state.us.address, state.us.name)
