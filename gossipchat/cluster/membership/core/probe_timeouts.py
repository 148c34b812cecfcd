"""Derive the length of a probe from the round-trip time to its target."""

from gossipchat.cluster.membership.core import round_trips
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import MembershipState, ProbeRound

MIN_PROBE_DURATION = 0.5
"""Minimum seconds from an unanswered ping until a gossipchat node is suspected. A Serf
agent gets the whole probe interval."""

ACK_TIMEOUTS_PER_PROBE = 3
"""Minimum length of a probe: one ack timeout for the direct ping, and two for an
indirect ping."""


def probe_duration(
    state: MembershipState, target: MemberRecord, timeout: float, stretch: float
) -> float:
    """Return the seconds from a probe's first ping until its target is suspected."""
    duration = state.config.probe_interval
    if target.key is not None:
        needed = max(MIN_PROBE_DURATION, ACK_TIMEOUTS_PER_PROBE * timeout)
        duration = min(duration, needed)
    return max(duration * stretch, min_probe_duration(state, target, timeout))


def min_probe_duration(
    state: MembershipState, target: MemberRecord, timeout: float
) -> float:
    """Return the minimum seconds to allow for a probe, given the path's latency."""
    if target.key is not None:
        return ACK_TIMEOUTS_PER_PROBE * timeout
    return ACK_TIMEOUTS_PER_PROBE * round_trips.slow_path_timeout(state, target)


def can_nack_in_time(
    state: MembershipState, probe: ProbeRound, helper: MemberRecord, remaining: float
) -> bool:
    """Return whether a helper's nack should arrive before a probe times out."""
    # The helper is assumed to wait for the target's ack for as long as this node did.
    helper_wait = probe.duration - remaining
    if round_trips.slow_path_timeout(state, helper):
        rtt = round_trips.expected_rtt(state, helper) or 0.0
        if rtt + helper_wait >= remaining:
            return False
    # A Serf agent nacks after memberlist's timeout, too late for a shortened probe.
    return helper.key is not None or probe.duration >= state.config.probe_interval
