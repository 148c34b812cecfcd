"""
Notice when the member that should be probing this node has stopped.

Every other probe goes to a node's successor on the ring. A node that does not get the
expected probe from its predecessor probes the predecessor immediately. Each member is
thus watched from both sides, at no extra cost while the cluster is healthy.
"""

from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import round_trips
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.events import Effect
from gossipchat.cluster.membership.swim.probe import TIMER_TOLERANCE, start_next_probe


def watch_predecessor(state: MembershipState, now: float) -> list[Effect]:
    """
    Probe our predecessor on the ring if it has not probed us for two periods.

    The interval backs off if the predecessor is alive but keeps skipping us. Serf
    agents do not probe along the ring, so they are not watched.
    """
    probing = state.probing
    interval = 2 * (state.probe_period(now) + round_trips.MIN_ACK_TIMEOUT)
    predecessor = state.members.ring_neighbor(-1)
    name = predecessor.name if predecessor and predecessor.key else None
    if name is None or name != probing.predecessor or state.is_quiet(now):
        probing.predecessor = name
        probing.predecessor_seen_at = now
        probing.predecessor_misses = 0
        return [after(interval, watch_predecessor)]

    remaining = probing.predecessor_seen_at + interval - now
    if remaining > TIMER_TOLERANCE:
        return [after(remaining, watch_predecessor)]

    backoff = 2 ** min(probing.predecessor_misses, 2)
    probing.predecessor_seen_at = now
    probing.predecessor_misses += 1
    probing.priority_target = name
    return [
        Count("probes.predecessor_overdue"),
        *start_next_probe(state, now),
        after(interval * backoff, watch_predecessor),
    ]
