"""
Spread changes to the member list like an infection (SWIM, section 4.1).

A handler that changes the member list returns ``Spread``. The claim then waits in
``core.broadcasts`` until it has been sent a number of times that grows with log(n). It
is piggybacked on pings and acks. As in memberlist, it is also gossiped to a few random
members at regular intervals, by a timer that runs only while messages are queued.

Between gossipchat nodes, most claims travel over the links instead.
``extensions.flood.spread`` chooses between the two.
"""

from gossipchat.base.types import Address
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.events import (
    Effect,
    GossipSent,
    Path,
    SendPacket,
    Spread,
)
from gossipchat.cluster.wire.memberlist import (
    Ack,
    IndirectPing,
    Nack,
    Ping,
    encode,
)


def with_gossip(
    state: MembershipState,
    to: Address,
    message: Ping | IndirectPing | Ack | Nack,
    path: Path = Path.ANY,
) -> SendPacket:
    """Build a packet for a message, and piggyback queued broadcasts on it."""
    return SendPacket(to=to, parts=state.broadcasts.fill(encode(message)), path=path)


def without_spreading(effects: list[Effect]) -> list[Effect]:
    """Return the effects of a change that must stay in this node's member list."""
    return [
        effect
        for effect in effects
        if not isinstance(effect, Spread) or effect.is_gossiped
    ]


def start_gossip(state: MembershipState) -> list[Effect]:
    """Start the gossip timer if needed, with a random delay to avoid lockstep."""
    if state.gossip_scheduled or not state.broadcasts:
        return []
    if not _choose_recipients(state, 1):
        return []
    state.gossip_scheduled = True
    delay = state.rng.uniform(0, state.config.gossip_interval)
    return [after(delay, _tick)]


def _tick(state: MembershipState, now: float) -> list[Effect]:
    state.gossip_scheduled = False
    return [*_send_gossip(state, now), GossipSent()]


def _send_gossip(state: MembershipState, now: float) -> list[Effect]:
    """Send one round of gossip, and schedule another if messages remain queued."""
    effects: list[Effect] = []
    recipients = _choose_recipients(state, state.config.gossip_nodes)
    for member in recipients:
        guard = state.address_guard(member, now)
        parts = state.broadcasts.fill_in_turn(*guard)
        if len(parts) > len(guard):
            crc = member.supports_checksums
            effects.append(SendPacket(to=member.address, parts=parts, crc=crc))
    if recipients and state.broadcasts:
        state.gossip_scheduled = True
        interval = state.config.gossip_interval * state.pace.slowdown(now)
        effects.append(after(interval, _tick))
    return effects


def _choose_recipients(state: MembershipState, count: int) -> list[MemberRecord]:
    """
    Choose gossip recipients among the live members.

    memberlist includes recently dead members, so that they can refute. Their addresses
    may have been reused, however, and ``heal`` finds those members by name instead.

    Gossip takes only the few detours that are being checked. Otherwise one helper would
    forward half of all the gossip in a cluster of any size.
    """
    checks = state.probing.path_checks
    return state.members.choose_live(
        count, lambda member: member.helper is None or member.name in checks
    )
