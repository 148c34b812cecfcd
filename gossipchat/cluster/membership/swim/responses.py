"""Ack other members' pings, and act as the helper for their ping-reqs (SWIM, 3.1)."""

from gossipchat.base.types import Address
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import round_trips
from gossipchat.cluster.membership.core.state import MembershipState, after, on_ack
from gossipchat.cluster.membership.events import (
    Effect,
    PacketReceived,
    Path,
    SendPacket,
)
from gossipchat.cluster.membership.swim.dissemination import with_gossip
from gossipchat.cluster.wire.memberlist import Ack, IndirectPing, Nack, Ping


def ack_ping(
    state: MembershipState,
    ping: Ping,
    packet: PacketReceived,
    digest: bytes,
    now: float,
) -> SendPacket:
    """
    Build the ack for a ping, with our coordinate, member list digest and gossip.

    The ack returns only on the ping's own path, so it proves that both directions work.
    """
    if ping.source_node == state.probing.predecessor:
        state.probing.predecessor_seen_at = now
        state.probing.predecessor_misses = 0
    ack = Ack(seq_no=ping.seq_no, payload=state.coordinates.payload(digest))
    path = Path.DIRECT if packet.detour is None else Path.DETOUR
    return with_gossip(state, ping.source or packet.source, ack, path)


def relay_ping(
    state: MembershipState, request: IndirectPing, source: Address
) -> list[Effect]:
    """Ping a target on another member's behalf, and send back an ack or a nack."""
    if state.probing.relays >= state.config.max_relays:
        return [Count("dropped.relay_limit")]
    state.probing.relays += 1

    requester = state.members.get(request.source_node)
    target = state.members.get(request.node)
    if requester and requester.key and target:
        timeout = round_trips.ack_timeout(state, target)
        copies = state.loss.copies
    else:
        # A Serf agent expects the helper to wait for memberlist's full timeout.
        timeout = state.config.probe_timeout
        copies = 1

    reply_to = request.source or source
    waiter = on_ack(_relay_ack, reply_to, request.seq_no, copies)
    ping = state.ping(request.node, waiter)
    target_address = state.local_node.with_default_port(request.target)
    return [
        *[with_gossip(state, target_address, ping, Path.DIRECT)] * copies,
        after(timeout, _finish_relay, reply_to, request, ping.seq_no),
    ]


def _relay_ack(
    state: MembershipState, reply_to: Address, seq_no: int, copies: int, now: float
) -> list[Effect]:
    return [with_gossip(state, reply_to, Ack(seq_no=seq_no), Path.DIRECT)] * copies


def _finish_relay(
    state: MembershipState,
    reply_to: Address,
    request: IndirectPing,
    our_seq_no: int,
    now: float,
) -> list[Effect]:
    """Stop waiting for the target's ack, and send a nack if one was requested."""
    state.probing.relays -= 1
    is_unanswered = state.pending_pings.pop(our_seq_no, None) is not None
    if is_unanswered and request.nack:
        return [with_gossip(state, reply_to, Nack(seq_no=request.seq_no), Path.DIRECT)]
    return []
