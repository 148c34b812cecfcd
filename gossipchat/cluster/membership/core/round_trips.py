"""
Estimate the round-trip time to each member, and derive timeouts from it.

The defaults of failure detection suit a *fast path*, with a round trip of up to 150 ms.
On a *slow path*, such as a satellite link, every step waits in proportion to the round
trip. Estimates are per member, so one slow member does not affect the others, and a
member that delays its acks on purpose stretches only the timeouts that apply to itself.

TCP's estimator (RFC 6298) needs dozens of samples to converge, but a node probes a
given member only about once per pass through the member list. This module uses the last
few samples instead, and takes extra samples when they matter:

- When a member joins a small cluster, so that its first probe has the right timeout.
- When a member refutes a suspicion. If the cause was a slow path, all nodes then adapt
  together, instead of raising one suspicion each.
- When an ack is unexpectedly late. Either process may just have been paused, so the
  sample counts only if a second ping is slow too. (Karn's algorithm likewise discards
  ambiguous samples.)
- When a path turns out to have become slow. The cause may be this node's own link, so
  the node measures some other members too.
"""

from msgspec.structs import replace

from gossipchat.cluster.effects import RoundTrip
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import (
    Measurement,
    MembershipState,
    after,
    on_ack,
)
from gossipchat.cluster.membership.core.workload import Limit
from gossipchat.cluster.membership.events import Effect, MemberResponding
from gossipchat.cluster.wire.memberlist import NO_NAME

MAX_FAST_RTT = 0.15
"""Longest round-trip time of a fast path, in seconds."""

MIN_ACK_TIMEOUT = 0.05
"""Minimum seconds to wait for an ack. A busy process can take this long to respond."""

INITIAL_ACK_TIMEOUT = 1.0
"""Seconds to wait for an ack if nothing is known about the path, as in TCP."""

MAX_ACK_TIMEOUT = 2.0
"""Maximum seconds to wait for an ack. Every adaptive timeout is a small multiple of the
ack timeout, so this limits how far any member can stretch them."""

MAX_MARGIN = 0.2
"""Maximum seconds by which the ack timeout exceeds the round-trip time."""

RELAY_ALLOWANCE = 0.3
"""Seconds added to the ack timeout of a relayed path. Its packets travel over TCP, so a
lost segment delays them by a retransmission timeout."""

ACK_TIMEOUTS_PER_WINDOW = 4
"""Length of the verification window on a slow path, in ack timeouts. This leaves time
for an indirect ping, and for a TCP ping whose first segment is lost."""

SAMPLE_COUNT = 4
"""Number of round-trip times that are retained per member."""

MEASUREMENTS = Limit(name="measurements", per_second=2.0, burst=32)
"""The rate of measurements. Regular probes measure any other members eventually."""

MAX_UNANSWERED_PINGS = 3
"""Number of unanswered pings after which a measurement is abandoned."""

MEASUREMENT_COOLDOWN = 10.0
"""Minimum seconds between two surveys, and between measurements of a member that keeps
refuting suspicions."""

SURVEY_SIZE = 16
"""Number of other members that are measured when a path has become slow."""

MAX_SIZE_TO_MEASURE_AT_ONCE = 64
"""Largest cluster in which all nodes can measure the same member at the same moment."""

SECONDS_PER_MEASURING_NODE = 0.002
"""In a cluster above ``MAX_SIZE_TO_MEASURE_AT_ONCE``, each node delays measuring a
member by a random time of up to this many seconds per node. This spreads out the pings
that the member gets."""


# --- Timeouts -------------------------------------------------------------------------


def ack_timeout(state: MembershipState, member: MemberRecord) -> float:
    """
    Return the seconds to wait for a direct ack from a member.

    A Serf agent gets at least memberlist's fixed timeout.
    """
    slow_timeout = slow_path_timeout(state, member)
    if member.key is None:
        return max(state.config.probe_timeout, slow_timeout)
    rtt = expected_rtt(state, member)
    if rtt is None:
        return INITIAL_ACK_TIMEOUT
    return slow_timeout or max(_with_margin(rtt), MIN_ACK_TIMEOUT)


def slow_path_timeout(state: MembershipState, member: MemberRecord) -> float:
    """Return a member's ack timeout if its path is slow or relayed, and otherwise 0."""
    rtt = expected_rtt(state, member) or 0.0
    # A helper is a relay too. If it is busy, impatience would only add to its load.
    if is_relayed(state, member) or member.helper is not None:
        return min(_with_margin(rtt) + RELAY_ALLOWANCE, MAX_ACK_TIMEOUT)
    if rtt > MAX_FAST_RTT:
        return min(_with_margin(rtt), MAX_ACK_TIMEOUT)
    return 0.0


def verification_window(state: MembershipState, member: MemberRecord) -> float:
    """
    Return the seconds for which verifiers ping a suspect before declaring it dead.
    """
    slow_window = ACK_TIMEOUTS_PER_WINDOW * slow_path_timeout(state, member)
    return max(state.config.verification_window, slow_window)


def expected_rtt(state: MembershipState, member: MemberRecord) -> float | None:
    """
    Return a pessimistic estimate of a member's round-trip time, or None if unknown.

    The estimate is the slowest recent sample. To discount an old spike, it is capped at
    twice the latest sample or at ``MAX_FAST_RTT``, whichever is higher. In a large
    cluster, most members have never been measured. They are assumed to resemble the
    members that were measured last.
    """
    if member.path_rtts:
        samples = list(member.path_rtts)
        typical = samples[-1]
    else:
        samples = list(state.probing.recent_rtts.values())
        if not samples or member.name in state.probing.measurements:
            return None
        # Unlike the mean, the median is not affected by a few slow members.
        typical = sorted(samples)[len(samples) // 2]
    return min(max(samples), max(2 * typical, MAX_FAST_RTT))


def _with_margin(rtt: float) -> float:
    return rtt + min(rtt, MAX_MARGIN)


def is_relayed(state: MembershipState, member: MemberRecord) -> bool:
    """Return whether either end of the path to a member is relayed."""
    return member.address.is_relayed or state.local.address.is_relayed


# --- Samples --------------------------------------------------------------------------


def handle_sample(
    state: MembershipState, member: MemberRecord, rtt: float, now: float
) -> list[Effect]:
    """Record a probe's round-trip time, or measure again if it is unexpectedly high."""
    member.heard_at = max(member.heard_at, now - rtt)
    if _is_credible(state, member, rtt):
        return _record(state, member, rtt)
    return _start_measurement(state, member, now, unconfirmed_rtt=rtt)


def handle_member_responding(
    state: MembershipState, event: MemberResponding, now: float
) -> list[Effect]:
    """
    Measure the round trip to a gossipchat node that has just joined, moved or refuted.
    """
    member = state.members.get(event.name)
    # One helper would have to forward every node's pings. Probes measure a detour.
    if member is None or member.key is None or member.helper is not None:
        return []
    cluster_size = state.members.live_count
    is_small_cluster = cluster_size <= MAX_SIZE_TO_MEASURE_AT_ONCE
    if not event.refuted:
        is_needed = is_small_cluster and not member.path_rtts
        return _start_measurement(state, member, now) if is_needed else []
    if _has_stalled_recently(state, now) or state.is_group_failure:
        # The cause is then probably load or a partition, and not a slow path. A ping
        # from every node would overload the member, and lead to the next suspicion.
        return []
    if not state.cooldowns.allows(("measure", member.name), MEASUREMENT_COOLDOWN, now):
        return []
    if is_small_cluster:
        return _start_measurement(state, member, now)
    delay = state.rng.uniform(0, SECONDS_PER_MEASURING_NODE * cluster_size)
    return [after(delay, _start_measurement, member)]


def _has_stalled_recently(state: MembershipState, now: float) -> bool:
    return state.pace.stalled_at > now - MEASUREMENT_COOLDOWN


def _is_credible(state: MembershipState, member: MemberRecord, rtt: float) -> bool:
    """Return whether a round-trip time is low or in line with the current estimate."""
    expected = expected_rtt(state, member) or 0.0
    return rtt <= max(MAX_FAST_RTT, _with_margin(expected))


def _record(state: MembershipState, member: MemberRecord, rtt: float) -> list[Effect]:
    capped = min(rtt, MAX_ACK_TIMEOUT)
    member.path_rtts = (*member.path_rtts, capped)[-SAMPLE_COUNT:]
    if member.helper is not None:
        # The timeouts must allow for a detour, but it is not the member's distance.
        return []
    member.rtt = rtt
    state.members.on_revised(member.name)
    # A relayed member's round trip says nothing about the other members.
    if not member.address.is_relayed:
        state.probing.recent_rtts.put(member.name, capped)
    if member.key is None:
        return []
    return [RoundTrip(peer=member.key, seconds=capped)]


def _start_measurement(
    state: MembershipState,
    member: MemberRecord,
    now: float,
    unconfirmed_rtt: float | None = None,
) -> list[Effect]:
    measurements = state.probing.measurements
    running = measurements.get(member.name)
    if running is not None and running.unconfirmed_rtt is not None:
        # If late acks kept restarting it, a confirmation might never finish.
        return []
    if not state.pace.allows(MEASUREMENTS, now):
        return []
    measurement = Measurement(
        name=member.name,
        address=member.address,
        incarnation=member.incarnation,
        started_at=now,
        unconfirmed_rtt=unconfirmed_rtt,
    )
    measurements[member.name] = measurement
    return _continue_measurement(state, measurement, now)


def _continue_measurement(
    state: MembershipState, measurement: Measurement, now: float
) -> list[Effect]:
    """Send a ping, unless the measurement is over or too many pings have been lost."""
    if state.probing.measurements.get(measurement.name) is not measurement:
        return []
    member = state.members.get(measurement.name)
    is_exhausted = measurement.pings >= MAX_UNANSWERED_PINGS
    if member is None or not member.is_live or is_exhausted:
        del state.probing.measurements[measurement.name]
        return []
    measurement.pings += 1
    ping = state.ping(member.name, on_ack(_handle_ack, measurement, now))
    # After a restart, this node measures many members that still list it as dead. If
    # the ping named its sender, each of them would start partition recovery.
    ping = replace(ping, source_node=NO_NAME)
    timer = after(INITIAL_ACK_TIMEOUT, _continue_measurement, measurement)
    return [member.packet(ping), timer]


def _handle_ack(
    state: MembershipState, measurement: Measurement, sent_at: float, now: float
) -> list[Effect]:
    if state.probing.measurements.get(measurement.name) is not measurement:
        return []
    del state.probing.measurements[measurement.name]
    member = state.members.get(measurement.name)
    if member is None or member.address != measurement.address:
        return []
    rtt = now - sent_at
    if measurement.unconfirmed_rtt is None:
        return handle_sample(state, member, rtt, now)

    rtt = min(rtt, measurement.unconfirmed_rtt)
    has_slowed = bool(member.path_rtts) and not _is_credible(state, member, rtt)
    effects = _record(state, member, rtt)
    if _has_stalled_recently(state, now):
        # This node's own load explains the delay, and a survey would add to it.
        return effects
    if has_slowed and state.cooldowns.allows("survey", MEASUREMENT_COOLDOWN, now):
        others = state.members.choose_alive(
            SURVEY_SIZE, lambda other: other is not member
        )
        for other in others:
            effects += _start_measurement(state, other, now)
    return effects
