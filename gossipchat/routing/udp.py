"""
Notice that a firewall lets TCP through to this node, but not UDP.

Such a node remains reachable: it advertises its own address, accepts links and streams,
and can be a relay. But it also names relays of its own, and packets to and from it are
routed like those of a relayed member. A plain copy of each packet is still sent over
UDP, so the node returns to normal as soon as one gets through.
"""

from gossipchat.effects import Notify
from gossipchat.membership.events import SendPacket
from gossipchat.routing import reachability, relays
from gossipchat.routing.events import Effect, SendIfRoom, UdpChanged
from gossipchat.routing.state import RoutingState, after
from gossipchat.types import AuthorKey
from gossipchat.wire.frames import Keepalive
from gossipchat.wire.streams import PING

MIN_UNANSWERED_PINGS = 4
"""Number of pings that must be sent without any UDP packet arriving from anyone."""

MAX_CHECKED_LINKS = 3

RESPONSE_WINDOW = 1.0
"""Seconds within which a link must respond to show that TCP works."""

VERDICT_DELAY = 2.5
"""Seconds from checking the links until the verdict. If the links responded because a
partition has just ended, the acks of the next probes arrive well within this time."""


def record_sent(state: RoutingState, packet: SendPacket, now: float) -> list[Effect]:
    """Count a plain ping, and check the links if UDP has been silent for too long."""
    if state.lacks_udp or not packet.parts or packet.parts[0][0] != PING:
        return []
    state.unanswered_pings += 1
    is_checking = now < state.udp_checked_at + VERDICT_DELAY
    if state.unanswered_pings < MIN_UNANSWERED_PINGS or is_checking:
        return []
    # Only a member that could have sent us UDP is evidence that something blocks it.
    links = [
        link
        for peer, link in state.links.items()
        if _could_send_udp(state, peer) and not link.is_silent(now)
    ][:MAX_CHECKED_LINKS]
    if not links:
        return []
    state.udp_checked_at = now
    effects: list[Effect] = [
        SendIfRoom(link=link.number, frame=Keepalive()) for link in links
    ]
    return [*effects, after(RESPONSE_WINDOW, _check_responses, now)]


def record_received(state: RoutingState, now: float) -> list[Effect]:
    """Record that a UDP packet has arrived, and stop using relays if this node was."""
    state.unanswered_pings = 0
    state.udp_received_at = now
    if not state.lacks_udp:
        return []
    state.lacks_udp = False
    return [Notify(UdpChanged(is_blocked=False)), *relays.stop_using_relays(state)]


def _check_responses(state: RoutingState, sent_at: float, now: float) -> list[Effect]:
    has_response = any(
        link.heard_at >= sent_at and _could_send_udp(state, peer)
        for peer, link in state.links.items()
    )
    delay = VERDICT_DELAY - RESPONSE_WINDOW
    return [after(delay, _conclude, sent_at)] if has_response else []


def _conclude(state: RoutingState, sent_at: float, now: float) -> list[Effect]:
    # After a stall, packets may be waiting in the socket.
    is_outdated = max(state.udp_received_at, state.stalled_at) >= sent_at
    if is_outdated or state.uses_relays or state.is_leaving:
        return []
    state.lacks_udp = True
    state.had_relay_at = now
    return [
        Notify(UdpChanged(is_blocked=True)),
        *relays.schedule_review(state, now),
        # The cause may also be a NAT, in which case TCP does not get through either.
        *reachability.suspect_move(state, now),
    ]


def _could_send_udp(state: RoutingState, peer: AuthorKey) -> bool:
    member = state.members.get(peer)
    return member is not None and member.is_live and member.can_relay
