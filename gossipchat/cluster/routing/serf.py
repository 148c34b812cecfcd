"""
Hide relayed members from Serf agents, and carry user events between the two groups.

A Serf agent cannot send packets through a relay. If it knew of a relayed member, it
would suspect the member over and over, and log an error for each attempt to reach it.

Gossip assumes that any member can send to any other, so it does not reliably cross from
one group to the other. The only node between them may spend all of an event's
transmissions on the group that the event came from, or first learn of the event from a
push/pull and not gossip it at all. Each node that has a link to a relayed member
therefore *bridges* new events, by sending them straight to some members of both groups.
"""

from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import RELAYED_PREFIX_BYTES, Address
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.events import SendPacket, UserEventReceived
from gossipchat.cluster.routing import paths
from gossipchat.cluster.routing.events import Effect
from gossipchat.cluster.routing.state import RoutingState, after
from gossipchat.cluster.wire import memberlist, serf
from gossipchat.cluster.wire.memberlist import (
    Alive,
    IndirectPing,
    PushPull,
    UserMessage,
)

BRIDGE_FANOUT = 2
"""Number of agents, and of relayed members, to which each event is bridged. Each
recipient then gossips the event within its own group."""

BRIDGE_DELAY = 0.05
"""Seconds for which events are collected, so that a burst of them shares packets."""

MAX_BRIDGED_BYTES = 16_384
"""Maximum size of the events that are bridged at a time. Any others are left to gossip
and push/pulls."""


# --- Hiding relayed members -----------------------------------------------------------


def filter_packet(packet: SendPacket) -> list[Effect]:
    """Remove the messages that would make a Serf agent contact a relayed member."""
    parts = tuple(part for part in packet.parts if not _has_relayed_address(part))
    return [replace(packet, parts=parts)] if parts else []


def filter_push_pull(push_pull: PushPull) -> PushPull:
    """Remove the relayed members from a member list."""
    nodes = tuple(node for node in push_pull.nodes if not node.address.is_relayed)
    return replace(push_pull, nodes=nodes)


def lists_relayed_member(push_pull: PushPull) -> bool:
    """Return whether a member list includes any relayed member."""
    return any(node.address.is_relayed for node in push_pull.nodes)


def is_from_gossipchat(push_pull: PushPull) -> bool:
    """Return whether the sender of a push/pull is a gossipchat node."""
    if lists_relayed_member(push_pull):
        return True
    state = serf.decode_as(serf.SerfState, push_pull.user_state)
    return state is not None and state.is_gossipchat


def _has_relayed_address(part: bytes) -> bool:
    # Searching the bytes rules out nearly every message without decoding it.
    if RELAYED_PREFIX_BYTES not in part:
        return False
    try:
        address = _address_to_contact(memberlist.decode(part))
    except DecodeError:
        return False
    return address is not None and address.is_relayed


def _address_to_contact(message: memberlist.Message) -> Address | None:
    match message:
        case Alive():
            return message.address
        case IndirectPing():
            return message.target
        case UserMessage(body):
            match serf.decode_serf(body):
                case serf.Query() as query:
                    return query.source
                case serf.Relay() as relay:
                    return relay.address
    return None


# --- Bridging user events -------------------------------------------------------------


def bridge_event(state: RoutingState, event: UserEventReceived) -> list[Effect]:
    """
    Queue a new user event to be sent directly to Serf agents and relayed members.

    This does nothing unless the cluster has both kinds of member.
    """
    part = event.forwardable
    if part is None or state.is_relayed:
        return []
    if not state.members.has_live_agents or not state.members.relayed:
        return []
    queue = state.events_to_bridge
    if sum(map(len, queue)) + len(part) > MAX_BRIDGED_BYTES:
        return [Count("routing.events_not_bridged")]
    queue.append(part)
    return [after(BRIDGE_DELAY, _send_bridged_events)] if len(queue) == 1 else []


def _send_bridged_events(state: RoutingState, now: float) -> list[Effect]:
    parts = tuple(state.events_to_bridge)
    state.events_to_bridge.clear()
    linked = (state.members.relayed.get(peer) for peer in state.links)
    relayed = [member.address for member in linked if member and member.is_live]
    if not relayed:
        return []

    effects: list[Effect] = []
    for address in _choose_recipients(state, relayed):
        effects += paths.send_packet(state, SendPacket(to=address, parts=parts), now)
    for address in _choose_recipients(state, state.members.agent_addresses()):
        for group in paths.split_into_packets(parts):
            effects.append(SendPacket(to=address, parts=group))
    return effects


def _choose_recipients(state: RoutingState, addresses: list[Address]) -> list[Address]:
    return state.rng.sample(addresses, min(BRIDGE_FANOUT, len(addresses)))
