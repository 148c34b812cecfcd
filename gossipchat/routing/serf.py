"""
Hide relayed members from Serf agents.

A Serf agent cannot send packets through a relay. If it knew of a relayed member, it
would suspect the member over and over, and log an error for each attempt to reach it.
"""

from msgspec.structs import replace

from gossipchat.errors import DecodeError
from gossipchat.membership.events import SendPacket
from gossipchat.routing.events import Effect
from gossipchat.types import RELAYED_PREFIX_BYTES, Address
from gossipchat.wire import memberlist, serf
from gossipchat.wire.memberlist import Alive, IndirectPing, PushPull, UserMessage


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
