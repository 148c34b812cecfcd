"""
Notice that a firewall lets TCP through to this node, but not UDP.

Such a node remains reachable: it advertises its own address, accepts links and streams,
and can be a relay. But it also names relays of its own, and packets to and from it are
routed like those of a relayed member. A plain copy of each packet is still sent over
UDP, so the node returns to normal as soon as one gets through.
"""

from gossipchat.cluster.effects import Notify
from gossipchat.cluster.routing import relays
from gossipchat.cluster.routing.events import Effect, UdpChanged
from gossipchat.cluster.routing.state import RoutingState, after
from gossipchat.cluster.wire.memberlist import Ping

VERDICT_DELAY = 2.5
"""Seconds after a TCP ping within which some UDP packet must arrive. If the ping came
at the end of a partition, the acks of the next probes arrive well within this time."""

MIN_TCP_PING_GAP = 1.0
"""Minimum seconds between two incoming TCP pings for them to suggest that UDP is
blocked."""

MAX_TCP_PING_GAP = 30.0
"""Maximum seconds between two incoming TCP pings for them to suggest that UDP is
blocked."""


def handle_tcp_ping(state: RoutingState, ping: Ping, now: float) -> list[Effect]:
    """
    Check whether incoming UDP is blocked, because a member fell back on a TCP ping.

    The check starts only after a second TCP ping. A single ping may have gotten through
    a lossy network by chance, or a partition may have begun right after it.
    """
    # A relayed member never sends UDP, so its TCP pings say nothing about it.
    if state.uses_relays or ping.source is None or ping.source.is_relayed:
        return []
    previous = state.tcp_pinged_at
    if previous <= state.udp_received_at or now - previous > MAX_TCP_PING_GAP:
        state.tcp_pinged_at = now
        return []
    if now - previous < MIN_TCP_PING_GAP:
        return []
    state.tcp_pinged_at = now
    return [after(VERDICT_DELAY, _conclude, previous)]


def handle_packet(state: RoutingState, now: float) -> list[Effect]:
    """Record that a UDP packet arrived, and stop using relays if UDP was blocked."""
    state.udp_received_at = now
    if not state.lacks_udp:
        return []
    state.lacks_udp = False
    return [Notify(UdpChanged(is_blocked=False)), *relays.stop_using_relays(state)]


def _conclude(state: RoutingState, since: float, now: float) -> list[Effect]:
    # After a stall, packets may be waiting in the socket.
    is_outdated = max(state.udp_received_at, state.stalled_at) >= since
    if is_outdated or state.uses_relays or state.is_leaving:
        return []
    state.lacks_udp = True
    state.had_relay_at = now
    return [Notify(UdpChanged(is_blocked=True)), *relays.schedule_review(state, now)]
