"""
Probe one member per protocol period (SWIM, sections 3.1 and 4.3).

A probe starts with a direct ping. If the ack is late, the node repeats the ping, asks
helpers to ping the target (the paper's ping-req) and also pings it over TCP. If all of
that fails, the target becomes a suspect (see ``suspicion``). The other side is in
``responses``, and ``core.detours`` remembers which helper worked.

Only one regular probe runs at a time, except on slow paths.
"""

from msgspec.structs import replace

from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import detours, diagnosis, round_trips
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.packet_loss import REPEATS
from gossipchat.cluster.membership.core.probe_timeouts import (
    can_nack_in_time,
    min_probe_duration,
    probe_duration,
)
from gossipchat.cluster.membership.core.state import (
    DETECTION_PERIOD,
    Check,
    HelperPing,
    MembershipState,
    ProbePing,
    ProbeRound,
    after,
)
from gossipchat.cluster.membership.events import (
    Effect,
    FellBehind,
    OpenStream,
    Path,
    RelayCongested,
    SendPacket,
)
from gossipchat.cluster.membership.swim.dissemination import (
    with_gossip,
    without_spreading,
)
from gossipchat.cluster.membership.swim.suspicion import apply_suspect, discount_stall
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    Ack,
    Message,
    Nack,
    Ping,
    State,
    encode,
)

TCP_PING_PROTOCOL = 3
"""First version of the memberlist protocol that supports pings over TCP."""

NACK_PROTOCOL = 4
"""First version of the memberlist protocol in which helpers send nacks."""

TIMER_TOLERANCE = 1e-6
"""Seconds by which a timer may appear to fire early because of floating-point error."""

MIN_TCP_TIMEOUT = 0.001
"""Shortest timeout for a TCP ping, in seconds."""

MAX_REPEAT_INTERVAL = 0.1
"""Maximum seconds for each repeat and its copies, if the helpers wait for them."""

MAX_SLOWDOWN_TO_REPEAT = 1.25
"""Slowdown above which a node blames a late ack on load instead of packet loss."""

MAX_BACKGROUND_PROBES = 8
"""Maximum number of doubtful members that are probed at the same time."""

ISOLATED_SEARCH_WIDTH = 4
"""Number of successors that become doubtful if not even a helper responds to a probe.
This node is then probably cut off. Widening the search step by step would cost it one
failed probe after another, and each takes several seconds on an overloaded host."""

ACCUSER_PERIOD = 8.0
"""Seconds for which a suspect in a failed group is left to its accuser. After that, any
node that probes it verifies it too, because the accuser may have failed as well."""


# --- The steps of a probe, in order ---------------------------------------------------


def start_next_probe(state: MembershipState, now: float) -> list[Effect]:
    """
    Start the next probe, or defer it until the current probe finishes.

    The current probe is abandoned if its target has refuted or died in the meantime,
    because the suspicion that it could produce would be ignored.
    """
    current = state.probing.blocking
    if current is not None:
        if _is_still_relevant(state, current):
            current.next_is_due = True
            return []
        _end_probe(state, current)
    target = _choose_target(state, now)
    if target is None or is_left_to_accuser(state, target, now):
        return []

    stretch = max(state.health_score + 1, state.pace.slowdown(now))
    probe, effects = _start_probe(state, target, stretch, now)
    timeout = round_trips.ack_timeout(state, target)
    # Waiting for a slow member would delay the detection of other members' failures.
    if min_probe_duration(state, target, timeout) <= state.config.probe_interval:
        state.probing.blocking = probe
    return effects


def _choose_target(state: MembershipState, now: float) -> MemberRecord | None:
    """
    Choose the next member to probe.

    The paper goes round-robin through a shuffled list, which leaves some members
    unprobed for several periods by chance. Here, every other probe goes to this node's
    successor on the ring, so each member is probed at least every second period.
    """
    probing = state.probing
    priority_target = state.members.get(probing.priority_target)
    probing.priority_target = NO_NAME
    if priority_target is not None and priority_target.state is State.ALIVE:
        return priority_target

    probing.turns += 1
    if probing.turns % 2 == 1:
        successor = state.members.ring_neighbor(+1)
        if successor is not None and state.members.can_reach(successor):
            return successor
    return state.members.next_to_probe(died_by=now - state.config.gossip_to_the_dead)


def _start_probe(
    state: MembershipState, target: MemberRecord, stretch: float, now: float
) -> tuple[ProbeRound, list[Effect]]:
    """Send the direct ping, and set the timer for its ack."""
    timeout = round_trips.ack_timeout(state, target)
    probe = ProbeRound(
        name=target.name,
        address=target.address,
        incarnation=target.incarnation,
        started_at=now,
        duration=probe_duration(state, target, timeout, stretch),
    )
    if target.state is State.SUSPECT:
        packet = ping_suspect(state, target, probe)
    elif target.is_leaving:
        # If the intent is an earlier run's, the ack carries the refutation.
        packet = target.packet(state.ping(target.name, probe), target.leave_intent())
    else:
        packet = with_gossip(state, target.address, state.ping(target.name, probe))
    probe.seq_no = state.last_seq_no
    state.probing.rounds[probe.seq_no] = probe
    # Each later step starts its own timer, so that a stall cannot shorten it.
    timeout *= state.pace.slowdown(now)
    timer = after(timeout, _handle_late_ack, probe, timeout)
    return probe, [Count("probes"), packet, timer]


def _handle_late_ack(
    state: MembershipState, probe: ProbeRound, timeout: float, now: float
) -> list[Effect]:
    """Start to repeat the direct ping, and try the other paths now or afterward."""
    if not is_running(state, probe):
        return []
    remaining = max(0.0, probe.duration - timeout)
    target = state.members.get(probe.name)
    if target is None or not _needs_repeats(state, target, now):
        return _send_indirect_pings(state, probe, remaining, now)
    if not state.loss.is_heavy:
        effects = _repeat_ping(state, probe, REPEATS, timeout, now)
        return effects + _send_indirect_pings(state, probe, remaining, now)

    # A helper's path has twice as many packets to lose, and its ack would start a
    # needless detour, so the helpers come last.
    repeating = REPEATS * min(timeout, MAX_REPEAT_INTERVAL)
    remaining = max(remaining - repeating, 2 * timeout)
    probe.duration = timeout + repeating + remaining
    count = (1 + REPEATS) * state.loss.copies - 1
    effects = _repeat_ping(state, probe, count, repeating / count, now)
    return [*effects, after(repeating, _send_indirect_pings, probe, remaining)]


def _needs_repeats(state: MembershipState, target: MemberRecord, now: float) -> bool:
    # A relay's TCP connection repeats lost packets by itself.
    if target.key is None or round_trips.is_relayed(state, target):
        return False
    # Under overload, acks are late or discarded, and more pings would make that worse.
    if state.pace.slowdown(now) > MAX_SLOWDOWN_TO_REPEAT:
        return False
    may_be_overloaded = target.state is not State.ALIVE or target.helper is not None
    return state.loss.is_heavy or not may_be_overloaded


def _repeat_ping(
    state: MembershipState, probe: ProbeRound, count: int, spacing: float, now: float
) -> list[Effect]:
    """Repeat the direct ping, which is the cheapest remedy for a lost packet."""
    if not is_running(state, probe):
        return []
    probe.pings += 1
    waiter = ProbePing(probe=probe, number=probe.pings, sent_at=now)
    messages: list[Message] = [state.ping(probe.name, waiter)]
    if probe.name in state.members.suspects:
        messages.append(state.suspicion_of(probe))
    packet = SendPacket(to=probe.address, parts=tuple(map(encode, messages)))
    timer = after(spacing, _repeat_ping, probe, count, spacing)
    return [packet, timer] if probe.pings < count else [packet]


def _send_indirect_pings(
    state: MembershipState, probe: ProbeRound, remaining: float, now: float
) -> list[Effect]:
    """Ping the target through helpers and over TCP, because its direct ack is late."""
    if not is_running(state, probe):
        return []
    probe.nacks_expected = 0
    probe.nacks_received = 0
    config = state.config
    local = state.local

    effects: list[Effect] = []
    for number, helper in enumerate(_choose_helpers(state, probe)):
        # Any further helpers may well be cut off, which says nothing about our health.
        is_regular = number < config.indirect_checks
        wants_nack = is_regular and helper.max_protocol >= NACK_PROTOCOL
        if wants_nack and can_nack_in_time(state, probe, helper, remaining):
            probe.nacks_expected += 1
        request = detours.build_request(
            state, probe, helper, seq_no=probe.seq_no, nack=wants_nack
        )
        guard = state.address_guard(helper, now)
        parts = state.broadcasts.fill(*guard, encode(request))
        packet = SendPacket(to=helper.address, parts=parts, path=Path.DIRECT)
        effects += [packet] * detours.copies_for(state, probe, helper)

    target = state.members.get(probe.name)
    if target and config.tcp_pings and target.max_protocol >= TCP_PING_PROTOCOL:
        ping = Ping(
            seq_no=probe.seq_no,
            node=probe.name,
            source=local.address,
            source_node=local.name,
        )
        timeout = max(MIN_TCP_TIMEOUT, remaining)
        effects.append(
            OpenStream(stream=probe, to=probe.address, message=ping, timeout=timeout)
        )
    return [after(remaining, _handle_probe_timeout, probe, remaining), *effects]


def _choose_helpers(state: MembershipState, probe: ProbeRound) -> list[MemberRecord]:
    # Where other paths are cut, a suspicion would probably be false.
    needs_detour = (
        state.probing.is_partly_cut_off and probe.name not in state.members.detoured
    )
    count = state.config.indirect_checks
    return detours.choose_helpers(state, probe, count, is_thorough=needs_detour)


def _handle_probe_timeout(
    state: MembershipState, probe: ProbeRound, waited: float, now: float
) -> list[Effect]:
    """Suspect a member whose probe timed out, unless it acked over TCP."""
    if not is_running(state, probe):
        return []
    has_stalled = state.pace.stalled_at > probe.started_at
    if has_stalled and not probe.answered and not probe.is_extended:
        return _retry_after_stall(state, probe, waited, now)

    is_background = state.probing.background.get(probe.name) is probe
    _end_probe(state, probe)
    if probe.answered:
        state.adjust_health_score(-1)
        effects = diagnosis.record_tcp_only_ack(state, probe, now)
    else:
        # If the helpers' nacks are missing too, the problem may be local (Lifeguard).
        missing_nacks = max(0, probe.nacks_expected - probe.nacks_received)
        state.adjust_health_score(missing_nacks if probe.nacks_expected else 1)
        effects = [Count("probes.failed"), *_suspect(state, probe, now)]
        width = _search_width(state, probe, is_background=is_background)
        _doubt_successors(state, width)
    return effects + _start_waiting_probe(state, probe, now)


def _suspect(state: MembershipState, probe: ProbeRound, now: float) -> list[Effect]:
    target = state.members.get(probe.name)
    if target is None or is_left_to_accuser(state, target, now):
        return []
    effects = apply_suspect(state, state.suspicion_of(probe), now)
    # A verification spreads the suspicion once it has reached some other member. A node
    # that is cut off would otherwise accuse everyone when it reconnects.
    return without_spreading(effects) if target.needs_verification else effects


# --- Responses ------------------------------------------------------------------------


def handle_target_ack(
    state: MembershipState, ping: ProbePing, ack: Ack, now: float, *, is_direct: bool
) -> list[Effect]:
    """
    Finish a probe whose target has acked one of its pings.

    Args:
        state: The membership state.
        ping: The ping, whose probe may have ended already.
        ack: The target's own ack.
        now: The current time in seconds.
        is_direct: Whether the ack has arrived without a detour.
    """
    probe = ping.probe
    # A helper's ack would otherwise count as the first, and start a detour.
    state.pending_pings.pop(probe.seq_no, None)
    effects = detours.handle_direct_ack(state, probe, now) if is_direct else []
    # Even an ack that is too late for the probe shows that UDP is not blocked.
    effects += diagnosis.record_udp_ack(state, probe.name)
    target = state.members.get(probe.name)
    if target is None:
        return effects + _finish_probe(state, probe, now)

    # The ack measures the round-trip time even if it is too late for the probe, or the
    # timeouts could never adapt to a slow path. A member that was paused acks every
    # repeat at once, but only its first ack is a sample.
    rtt = now - ping.sent_at
    if not probe.has_target_acked:
        probe.has_target_acked = True
        # A busy member's acks leave in a burst, so a late one may overtake the first.
        is_late = rtt > round_trips.ack_timeout(state, target)
        if is_direct and not (is_late and ping.number):
            state.loss.record_ack(lost=ping.number)
        effects += round_trips.handle_sample(state, target, rtt, now)
    if is_running(state, probe) and target.helper is None:
        target.acked_at = now
        state.coordinates.update(target, ack.payload, rtt)
        state.probing.recent_acks.append(target.name)
    return effects + _finish_probe(state, probe, now)


def handle_indirect_ack(
    state: MembershipState, probe: ProbeRound, now: float
) -> list[Effect]:
    """Finish a probe, which may have ended already, whose target has acked a helper."""
    effects = diagnosis.record_udp_ack(state, probe.name)
    target = state.members.get(probe.name)
    if target is not None:
        target.heard_at = max(target.heard_at, probe.started_at)
    return effects + _finish_probe(state, probe, now)


def _finish_probe(
    state: MembershipState, probe: ProbeRound, now: float
) -> list[Effect]:
    if not is_running(state, probe):
        return []
    elapsed = now - probe.started_at
    state.probing.durations = state.probing.durations.with_sample(elapsed)
    state.adjust_health_score(-1)
    _end_probe(state, probe)
    return _start_waiting_probe(state, probe, now)


def handle_nack(state: MembershipState, nack: Nack) -> None:
    """Count a helper's nack, which shows that the helper can reach this node."""
    request = state.pending_pings.get(nack.seq_no)
    if not isinstance(request, HelperPing):
        return
    probe = state.probing.rounds.get(request.seq_no)
    if probe is not None:
        probe.nacks_received += 1


def handle_tcp_response(probe: ProbeRound, response: Message) -> None:
    """Record the response to a probe's TCP ping, for use if no UDP ack arrives."""
    probe.answered = isinstance(response, Ack) and response.seq_no == probe.seq_no
    if isinstance(response, Ack):
        probe.is_target_overloaded = response.payload == diagnosis.OVERLOADED_PAYLOAD


# --- Messages and bookkeeping ---------------------------------------------------------


def ping_suspect(
    state: MembershipState, suspect: MemberRecord, check: Check | None = None
) -> SendPacket:
    """
    Ping a suspect, and include the suspicion so that it can refute immediately.

    This is Lifeguard's "buddy system". If ``check`` is given, an ack is recorded as a
    response to that check.
    """
    ping = state.ping(suspect.name, check)
    packet = suspect.packet(ping, state.suspicion_of(check or suspect))
    return detours.with_likely_helper(state, packet)


def is_running(state: MembershipState, probe: ProbeRound) -> bool:
    """Return whether a probe has neither finished nor been abandoned."""
    return state.probing.rounds.get(probe.seq_no) is probe


def _is_still_relevant(state: MembershipState, probe: ProbeRound) -> bool:
    target = state.members.get(probe.name)
    if target is None or not target.is_live:
        return False
    return target.incarnation <= probe.incarnation


def _start_waiting_probe(
    state: MembershipState, finished: ProbeRound, now: float
) -> list[Effect]:
    """Start the probes, if any, that had to wait for another one to finish."""
    effects = probe_doubtful_members(state, now)
    return effects + (start_next_probe(state, now) if finished.next_is_due else [])


def _end_probe(state: MembershipState, probe: ProbeRound) -> None:
    del state.probing.rounds[probe.seq_no]
    if state.probing.blocking is probe:
        state.probing.blocking = None
    if state.probing.background.get(probe.name) is probe:
        del state.probing.background[probe.name]


# --- Not in the paper: partitions and stalls ------------------------------------------
#
# *Doubtful* members are probed in the background: those that another node has reported
# dead, and those that follow on the ring once a probe has failed. The latter let each
# node find the whole run of unreachable members after it, so a partition is found in a
# few probes per node.


def probe_doubtful_members(state: MembershipState, now: float) -> list[Effect]:
    """
    Start background probes of the doubtful members, as far as the limit allows.

    Members that have refuted or become suspects in the meantime are skipped.
    """
    probing = state.probing
    # The health score is ignored, because a partition raises it as well.
    slowdown = state.pace.slowdown(now)
    limit = MAX_BACKGROUND_PROBES / slowdown / state.loss.copies
    effects: list[Effect] = []
    while probing.doubtful and len(probing.background) < limit:
        name, incarnation = probing.doubtful.pop_oldest()
        target = state.members.get(name)
        if target is None or name in probing.background:
            continue
        if _is_still_in_doubt(state, target, incarnation):
            probing.background[name], sent = _start_probe(state, target, slowdown, now)
            effects += sent
    return effects


def join_search(state: MembershipState, now: float) -> list[Effect]:
    """
    Probe our successor out of turn if a group of members has just become suspect.

    The cluster knows the whole group only when the last node has searched its part of
    the ring, and that node's turn may be two periods away.
    """
    if not state.is_group_failure or state.is_quiet(now):
        return []
    if not state.cooldowns.allows("search the ring", DETECTION_PERIOD, now):
        return []
    _doubt_successors(state, 1)
    return probe_doubtful_members(state, now)


def relieve_relay(state: MembershipState, event: RelayCongested, now: float) -> None:
    """Slow down as if this node had stalled, and wait if no ack can arrive in time."""
    discount_stall(state, event.seconds, now)
    if not event.has_detour:
        interrupt_detection(state, now)


def handle_backlog(state: MembershipState, event: FellBehind, now: float) -> None:
    """Note a backlog of datagrams, and accuse nobody whose ack was discarded."""
    state.symptoms.behind_at = now
    if event.discards:
        discount_stall(state, event.seconds, now)
        interrupt_detection(state, now)


def interrupt_detection(state: MembershipState, now: float) -> None:
    """Start a quiet period, and abandon the probes whose pings are lost or held up."""
    state.probing.interrupted_at = now
    for probe in list(state.probing.rounds.values()):
        _end_probe(state, probe)


def is_left_to_accuser(
    state: MembershipState, member: MemberRecord, now: float
) -> bool:
    """
    Return whether a member is one of many suspects, and is being verified already.
    """
    if member.state is not State.SUSPECT or not state.is_group_failure:
        return False
    is_recent = now - member.changed_at < ACCUSER_PERIOD * state.pace.slowdown(now)
    return is_recent and member.needs_verification


def _is_still_in_doubt(
    state: MembershipState, member: MemberRecord, reported_incarnation: int
) -> bool:
    if member.state is not State.ALIVE or not state.members.can_reach(member):
        return False
    return member.incarnation <= reported_incarnation


def _search_width(
    state: MembershipState, failed: ProbeRound, *, is_background: bool
) -> int:
    """Return how many more successors to probe after a probe has failed."""
    if state.loss.is_heavy:
        # If each failed probe started several more, the search might never end.
        return 1
    if not failed.nacks_received:
        return ISOLATED_SEARCH_WIDTH
    # The search widens for as long as it finds more unreachable members.
    return 2 if is_background else 1


def _doubt_successors(state: MembershipState, count: int) -> None:
    """Queue probes of our next successors, which may have failed at the same time."""
    probing = state.probing
    local = state.local
    known = {*probing.doubtful, *probing.background}
    successors = state.members.successors(local.position, len(known) + count, local)
    unprobed = [member for member in successors if member.name not in known]
    for member in unprobed[:count]:
        probing.doubtful.put(member.name, member.incarnation)


def _retry_after_stall(
    state: MembershipState, probe: ProbeRound, waited: float, now: float
) -> list[Effect]:
    """
    Repeat a probe's pings, whose acks may have been lost while this host was suspended.

    This happens only once, or a node that stalls all the time would never finish a
    probe. The retry is not stretched, because the first attempt has already allowed for
    this node's poor health.
    """
    probe.is_extended = True
    remaining = waited
    target = state.members.get(probe.name)
    if target is not None:
        timeout = round_trips.ack_timeout(state, target)
        remaining = min(waited, probe_duration(state, target, timeout, stretch=1))
    ping = replace(state.ping(probe.name), seq_no=probe.seq_no)
    packet = with_gossip(state, probe.address, ping)
    return [packet, *_send_indirect_pings(state, probe, remaining, now)]
