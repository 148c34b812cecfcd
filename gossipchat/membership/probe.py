"""
Probing: one member a period is pinged, by helpers too if it is silent (SWIM, 3.1).

A round is a few events: ping, ack; or ping, silence, helpers and TCP, and at its end
the suspicion. One round runs at a time. Members that are near must answer sooner. Pings
of others are answered and relayed here, too.

Every second probe goes to the next member on the ring, so that each member has one that
probes it every other period: a shuffled list alone leaves some unprobed for several
periods by bad luck. A node that misses the probe of its own predecessor pings that at
once. So each is looked after from two sides, for no packet more while all is well.
"""

from gossipchat.effects import Count, RoundTrip
from gossipchat.membership import diagnosis
from gossipchat.membership.events import Effect, OpenStream, SendPacket
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.state import (
    Check,
    MembershipState,
    ProbeRound,
    after,
    on_ack,
)
from gossipchat.membership.updates import apply_suspect
from gossipchat.types import Address
from gossipchat.wire.memberlist import (
    NO_NAME,
    Ack,
    IndirectPing,
    Nack,
    Ping,
    State,
    encode,
)

PINGS_BY_TCP = 3
"""The first protocol version whose members answer pings over TCP."""
SENDS_NACKS = 4
"""The first protocol version whose helpers send a nack when the target is silent."""
ON_TIME = 1e-6
"""Seconds by which a timer may be early."""


def probe_next(state: MembershipState, now: float) -> list[Effect]:
    """
    Begin the next round. One that still runs lets it wait, unless its target has
    refuted or died meanwhile: then its suspicion would count for nothing.
    """
    if running := state.probing.round:
        target = state.members.get(running.name)
        if target and target.is_live and target.incarnation <= running.incarnation:
            running.next_is_due = True
            return []
    state.probing.round, target = None, _next_target(state, now)
    if target is None:
        return []
    wait, length = ack_timeout(state, target), state.config.probe_interval
    if target.key is not None and state.config.suspect_after:
        # one round trip directly, and two through a helper
        length = min(length, max(state.config.suspect_after, 3 * wait))
    length *= state.health_score + 1
    running = state.probing.round = ProbeRound.of(target, now, length=length)
    if target.state is State.SUSPECT:
        packet = ping_suspect(state, target, running)
    else:
        packet = _with_gossip(state, target.address, state.ping(target.name, running))
    running.seq_no = state.last_seq_no
    timers = after(wait, _ask_helpers, running), after(length, _time_is_up, running)
    return [Count("probes"), packet, *timers]


def _next_target(state: MembershipState, now: float) -> MemberRecord | None:
    """In turn our successor on the ring, and the next one of the shuffled list."""
    probing, members = state.probing, state.members
    silent, probing.out_of_turn = members.get(probing.out_of_turn), NO_NAME
    if silent is not None and silent.state is State.ALIVE:
        return silent
    probing.turns += 1
    on_ring = state.config.ring_probing and probing.turns % 2
    if on_ring and (successor := members.neighbour(+1)):
        return successor
    return members.next_to_probe(now - state.config.gossip_to_the_dead)


def ack_timeout(state: MembershipState, entry: MemberRecord) -> float:
    """Seconds that *entry* gets to answer a ping. Agents get memberlist's time."""
    least, most = state.config.min_ack_timeout, state.config.max_ack_timeout
    if entry.key is None or not most:
        return state.config.probe_timeout
    return min(max(2 * round_trip(state, entry, unknown=most), least), most)


def round_trip(state: MembershipState, entry: MemberRecord, unknown: float) -> float:
    """
    Its slowest recent round trip, or else anybody's, once a few are known: in a large
    cluster most who vanish were never measured by the one who asks.
    """
    if entry.rtt is not None:
        return max((entry.rtt, *entry.rtts))
    acks = state.probing.acks
    return max(rtt for _, rtt in acks) if len(acks) >= 4 else unknown


def probe_acked(
    state: MembershipState, running: ProbeRound, ack: Ack, source: Address, now: float
) -> list[Effect]:
    """The target has answered, directly or through a helper."""
    if running is not state.probing.round:
        return []
    entry, took = state.members.get(running.name), now - running.began
    effects = diagnosis.answered_by_udp(state, running.name)
    if entry is not None and (not running.helpers_asked or source == entry.address):
        entry.acked, entry.rtt = now, took
        state.coordinates.update(entry, ack.payload, took)
        state.probing.acks.append((entry.name, took))
        if entry.key is not None:
            effects.append(RoundTrip(entry.key, took))
    state.probing.durations = state.probing.durations.with_sample(took)
    state.doubt_ourselves(-1)
    state.probing.round, state.cut_off = None, False
    return effects + probe_next(state, now) if running.next_is_due else effects


def _ask_helpers(
    state: MembershipState, running: ProbeRound, now: float
) -> list[Effect]:
    """The direct ack is late: ask helpers, and ping over TCP beside them."""
    if running is not state.probing.round:
        return []
    running.helpers_asked = True
    config, us, name, seq_no = state.config, state.local, running.name, running.seq_no
    choose = state.members.choose_alive
    effects: list[Effect] = []
    for helper in choose(config.indirect_checks, lambda one: one.name != name):
        nack = helper.vsn[1] >= SENDS_NACKS
        # an agent's nack comes in memberlist's time, too late for a short round
        in_time = helper.key is not None or running.length >= config.probe_interval
        running.nacks_wanted += nack and in_time
        request = IndirectPing(seq_no, running.address, name, nack, us.address, us.name)
        effects.append(_with_gossip(state, helper.address, request))
    target = state.members.get(name)
    if target is not None and config.tcp_pings and target.vsn[1] >= PINGS_BY_TCP:
        ping = Ping(seq_no, name, us.address, us.name)
        left = max(0.001, running.began + running.length - now)
        effects.append(OpenStream(running, running.address, ping, left))
    return effects


def _time_is_up(
    state: MembershipState, running: ProbeRound, now: float
) -> list[Effect]:
    """No ack came by UDP: the target is suspected, unless it has answered over TCP."""
    if running is not state.probing.round:
        return []
    state.probing.round = None
    if running.answered:
        state.doubt_ourselves(-1)
        effects = diagnosis.answered_by_tcp_only(state, running.name)
    else:  # if the helpers' nacks are missing too, the fault may be ours (Lifeguard)
        missing = max(0, running.nacks_wanted - running.nacks_heard)
        state.doubt_ourselves(missing if running.nacks_wanted else 1)
        suspicion = state.suspicion_of(running)
        effects = [Count("probes.failed"), *apply_suspect(state, suspicion, now)]
    return effects + probe_next(state, now) if running.next_is_due else effects


def watch_predecessor(state: MembershipState, now: float) -> list[Effect]:
    """
    Probe the member before us on the ring if it has not probed us for two periods; less
    often if it lives but keeps missing us. Agents know no ring, and are not waited for.
    """
    probing, entry = state.probing, state.members.neighbour(-1)
    two_periods = 2 * (state.config.probe_interval + state.config.min_ack_timeout)
    name = entry.name if entry and entry.key else None
    if name is None or name != probing.predecessor:
        probing.predecessor = name
        probing.predecessor_heard, probing.predecessor_missed = now, 0
        return [after(two_periods, watch_predecessor)]
    left = probing.predecessor_heard + two_periods - now
    if left > ON_TIME:
        return [after(left, watch_predecessor)]
    wait = two_periods * 2 ** min(probing.predecessor_missed, 2)
    probing.predecessor_heard, probing.out_of_turn = now, name
    probing.predecessor_missed += 1
    probed = probe_next(state, now)
    return [
        Count("probes.predecessor_overdue"),
        *probed,
        after(wait, watch_predecessor),
    ]


# --- answering pings, and relaying them -----------------------------------------------


def answer_ping(
    state: MembershipState, ping: Ping, source: Address, digest: bytes, now: float
) -> SendPacket:
    """The ack, with our coordinate and a *digest* of the members that we know."""
    if ping.source_node == state.probing.predecessor:
        state.probing.predecessor_heard, state.probing.predecessor_missed = now, 0
    ack = Ack(ping.seq_no, state.coordinates.payload(digest))
    return _with_gossip(state, ping.source or source, ack)


def relay_ping(
    state: MembershipState, request: IndirectPing, source: Address
) -> list[Effect]:
    """Ping the target; its ack, or a nack, goes to whoever asked."""
    if state.probing.relayed >= state.config.max_relays:
        return [Count("dropped.relay_limit")]
    state.probing.relayed += 1
    back, wait = request.source or source, state.config.probe_timeout
    asker, target = map(state.members.get, (request.source_node, request.node))
    if asker and asker.key and target:  # an agent expects memberlist's time
        wait = ack_timeout(state, target)
    ping = state.ping(request.node, on_ack(_relay_ack, back, request.seq_no))
    packet = _with_gossip(state, state.local_node.reached_at(request.target), ping)
    return [packet, after(wait, _end_relay, back, request, ping.seq_no)]


def _relay_ack(
    state: MembershipState, to: Address, seq_no: int, now: float
) -> list[Effect]:
    return [_with_gossip(state, to, Ack(seq_no))]


def _end_relay(
    state: MembershipState, to: Address, request: IndirectPing, seq_no: int, now: float
) -> list[Effect]:
    """Send a nack if our ping *seq_no* is unanswered; a later ack is not passed on."""
    state.probing.relayed -= 1
    nack = state.pings.pop(seq_no, None) is not None and request.nack
    return [_with_gossip(state, to, Nack(request.seq_no))] if nack else []


def _with_gossip(
    state: MembershipState, to: Address, message: Ping | IndirectPing | Ack | Nack
) -> SendPacket:
    return SendPacket(to, state.broadcasts.fill(encode(message)))


# --- pings for other checks -----------------------------------------------------------


def ping_suspect(
    state: MembershipState, to: MemberRecord, check: Check | None = None
) -> SendPacket:
    """Ping *to* and tell it of our suspicion, to refute (Lifeguard's buddy system)."""
    return to.packet(state.ping(to.name, check), state.suspicion_of(check or to))


def ping_directly(state: MembershipState, check: Check) -> SendPacket:
    """One more plain ping for *check*."""
    check.pings += 1
    return SendPacket(check.address, (encode(state.ping(check.name, check)),))


def ping_by_tcp(state: MembershipState, check: Check, timeout: float) -> OpenStream:
    """A ping for *check* over TCP, which has *timeout* seconds."""
    return OpenStream(check, check.address, state.ping(check.name), timeout)


def ping_through(
    state: MembershipState, check: Check, helpers: list[MemberRecord]
) -> list[Effect]:
    """Let *helpers* ping the member of *check*, and pass on its ack."""
    us, seq_no = state.local, state.ping(check.name, check).seq_no
    asked = IndirectPing(seq_no, check.address, check.name, False, us.address, us.name)
    return [SendPacket(helper.address, (encode(asked),)) for helper in helpers]
