"""
Carry packets to and from members that have no direct path, and forward them for others.

A packet for a relayed member, or from one, is wrapped in a ``Routed`` frame and sent
along two paths at once: directly if possible, and through the member's relays. The
receiver drops the second copy. Membership sends only a few packets per second, so this
is cheap, and it means that nothing has to be detected when a relay crashes, stalls or
silently discards packets. The other copy is already on its way.

A packet for a member behind a detour travels in the same way: directly, and through the
helper that membership remembers (see ``membership.core.detours``). It goes to that
helper over UDP if possible.

Every other hop uses a link if there is one. Otherwise two reachable members use UDP, so
that a large cluster does not need a link from every member to every relay.
"""

from collections.abc import Iterator, Sequence

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, AuthorKey, relayed_address
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.events import (
    Detour,
    PacketReceived,
    Path,
    SendPacket,
)
from gossipchat.cluster.routing.directory import (
    RELAY_COUNT,
    UNKNOWN_SITE,
    KnownNode,
    address_hash,
)
from gossipchat.cluster.routing.events import (
    Effect,
    PassUp,
    Route,
    RouteKind,
    SendIfRoom,
)
from gossipchat.cluster.routing.state import CheckPath, RoutingState
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.datagrams import (
    Datagram,
    DatagramMessage,
    DeliveryAnswer,
    DeliveryQuestion,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendIndirectly,
)
from gossipchat.cluster.wire.frames import (
    MAX_ROUTED_BYTES,
    MAX_ROUTED_PARTS,
    HopMessage,
    Routed,
    encode_frame,
)
from gossipchat.cluster.wire.memberlist import IndirectPing, Message, Ping

TARGET_ROUTED_BYTES = 1100
"""Size at which a packet is split, so that it still fits the MTU once it is wrapped."""

MAX_SERIAL = 2**32 - 1

CHECK_LIFETIME = 10.0
"""Seconds for which a check of delivery is worth repeating on a new link. A link that
has stalled breaks within this time."""


# --- Sending --------------------------------------------------------------------------


def needs_route(state: RoutingState, to: Address) -> bool:
    """Return whether a packet for an address cannot simply be sent over UDP."""
    if state.is_relayed or to.is_relayed:
        return True
    if not state.lacks_udp and not state.members.relayed:
        return False
    key = state.members.key_at(to)
    return key is not None and (state.lacks_udp or key in state.members.relayed)


def send_packet(state: RoutingState, packet: SendPacket, now: float) -> list[Effect]:
    """Send a packet along the best paths to the member that has its address."""
    target = key_at(state, packet.to)
    if target is None:
        return [Count("routing.no_route")]
    effects: list[Effect] = []
    for parts in split_into_packets(packet.parts):
        routed = _wrap(state, target, packet.to, parts)
        effects += _send_routed(state, routed, now)
    if not state.is_relayed and not packet.to.is_relayed:
        # This copy shows when UDP starts to work again (see ``udp``).
        effects.append(packet)
    return effects or [Count("routing.no_route")]


def send_with_detour(
    state: RoutingState, packet: SendPacket, now: float
) -> list[Effect]:
    """Send a packet over UDP, and through its recipient's helper if there is one."""
    target = None if packet.path is Path.DIRECT else state.members.key_at(packet.to)
    if target is None:
        return [packet]
    key = state.members.helper_of(target) or packet.helper
    helper = state.members.get(key) if key and key != target else None
    if helper is None:
        return [packet]
    effects: list[Effect] = [] if packet.path is Path.DETOUR else [packet]
    for parts in split_into_packets(packet.parts):
        routed = _wrap(state, target, packet.to, parts)
        if _can_use_udp(state, helper):
            # A link would queue the packets for a busy helper until they are useless.
            effects.append(_datagram(state, helper.address, routed))
        else:
            effects += send_to_hop(state, helper.key, routed, now)
    return [*effects, Count("routing.detoured")]


def send_indirectly(
    state: RoutingState, send: SendIndirectly, now: float
) -> list[Effect]:
    """
    Send a datagram along the other paths by which pings keep a member alive.

    These are TCP, and the relay or the helper that has worked before. Finding a new
    helper is up to membership (see ``membership.core.detours``).
    """
    target = state.members.get(send.to)
    if target is None:
        return [Count("routing.no_route")]
    message = DatagramMessage(sender=state.key, datagram=send.datagram)
    routed = _wrap(state, target.key, target.address, (memberlist.encode(message),))
    effects = _send_over_link(state, target.key, routed, now)
    for hop in dict.fromkeys(_hops_that_worked(state, target.key)):
        effects += send_to_hop(state, hop, routed, now)
    return effects


def repeat_checks(state: RoutingState, peer: AuthorKey, now: float) -> list[Effect]:
    """
    Send the recent checks of delivery again over a new link to a peer.

    Where large packets are dropped, each link works only until its first large frame.
    The checks must report that fault, so they go first, and fill at most one packet.
    """
    effects: list[Effect] = []
    room = TARGET_ROUTED_BYTES
    for path, (routed, sent_at) in list(state.recent_checks.items()):
        if now - sent_at > CHECK_LIFETIME:
            del state.recent_checks[path]
        elif path.hop == peer:
            room -= len(encode_frame(routed))
            if room < 0 and effects:
                break
            del state.recent_checks[path]
            effects.append(SendIfRoom(link=state.links[peer].number, frame=routed))
    return effects


def key_at(state: RoutingState, address: Address) -> AuthorKey | None:
    """Return the key of the node that uses an address, if it is known."""
    return state.members.key_at(address) or state.reply_addresses.get(address)


def describe(state: RoutingState, member: KnownNode, now: float) -> Route:
    """Describe the first path that a packet for a member would take."""
    if not needs_route(state, member.address):
        return Route(RouteKind.DIRECT)
    if state.has_working_link(member.key, now):
        is_lan = state.is_relayed and member.address.is_relayed
        return Route(RouteKind.LAN if is_lan else RouteKind.LINK)
    via = state.members.names_of(choose_hops(state, member.key, now))
    # Unless both nodes have the same public address, a similar private address may be
    # on another LAN, so it is used only if there is no relay.
    is_same_site = member.route.site in {state.site, state.host.site} - {UNKNOWN_SITE}
    if state.lan_address_of(member, now) is not None and (is_same_site or not via):
        return Route(RouteKind.LAN)
    return Route(RouteKind.RELAY, via=via) if via else Route(RouteKind.NONE)


def choose_hops(state: RoutingState, target: AuthorKey, now: float) -> list[AuthorKey]:
    """Return the members that are most likely to get a packet to the target."""
    member = state.members.get(target)
    named = state.members.relays_in(member.route) if member else []
    # Our own relays reach every reachable member, and most members share their relays.
    candidates = [*(relay.key for relay in named), *state.relays]
    hops = _usable_hops(state, candidates, target, now)[:RELAY_COUNT]

    # The member may have changed its relays since we last heard about its tag. Any peer
    # can pose as the last hop, so that is an extra path and never replaces a relay.
    extra = _hops_that_worked(state, target)
    return _usable_hops(state, [*hops, *extra], target, now) if extra else hops


def send_to_hop(
    state: RoutingState, hop: AuthorKey, message: HopMessage, now: float
) -> list[Effect]:
    """Send a message to a peer without a relay: over a link, or else over UDP."""
    member = state.members.get(hop)
    if member is None or not _can_use_udp(state, member):
        return _send_over_link(state, hop, message, now)
    if not state.has_working_link(hop, now):
        return [_datagram(state, member.address, message)]
    effects = _send_over_link(state, hop, message, now)
    if is_delivery_check(message):
        # The link may have stalled a moment ago, on the very entries in question.
        effects.append(_datagram(state, member.address, message))
    return effects


def split_into_packets(parts: Sequence[bytes]) -> Iterator[tuple[bytes, ...]]:
    """Group encoded messages into packets, dropping any that is too long for one."""
    group: list[bytes] = []
    size = 0
    for part in parts:
        if len(part) > MAX_ROUTED_BYTES:
            continue
        is_full = len(group) == MAX_ROUTED_PARTS
        if group and (is_full or size + len(part) > TARGET_ROUTED_BYTES):
            yield tuple(group)
            group = []
            size = 0
        group.append(part)
        size += len(part)
    if group:
        yield tuple(group)


def _wrap(
    state: RoutingState, target: AuthorKey, to: Address, parts: tuple[bytes, ...]
) -> Routed:
    state.last_serial = state.last_serial % MAX_SERIAL + 1
    return Routed(
        origin=state.key,
        target=target,
        serial=state.last_serial,
        parts=parts,
        address_hash=address_hash(to),
    )


def _hops_that_worked(state: RoutingState, target: AuthorKey) -> list[AuthorKey]:
    """Return the relay and the helper that last joined this node to a member."""
    member = state.members.get(target)
    is_relayed = state.uses_relays or member is None or member.uses_relays
    relay = state.last_hops.get(target) if is_relayed else None
    hops = (relay, state.members.helper_of(target))
    return [hop for hop in hops if hop is not None]


def _send_routed(state: RoutingState, routed: Routed, now: float) -> list[Effect]:
    target = routed.target
    effects = _send_over_link(state, target, routed, now)
    hops = choose_hops(state, target, now)
    if state.has_working_link(target, now):
        hops = hops[: RELAY_COUNT - 1]
    else:
        member = state.members.get(target)
        lan_address = state.lan_address_of(member, now) if member else None
        if lan_address is not None:
            effects.append(_datagram(state, lan_address, routed))
    for hop in hops:
        effects += send_to_hop(state, hop, routed, now)
    return effects


def _send_over_link(
    state: RoutingState, hop: AuthorKey, message: HopMessage, now: float
) -> list[Effect]:
    """Send a message if there is a link, and keep it for ``repeat_checks``."""
    check = _only_datagram_in(message)
    is_repeated = isinstance(check, DeliveryQuestion | DeliveryAnswer)
    if is_repeated and isinstance(message, Routed):
        path = CheckPath(
            origin=message.origin,
            hop=hop,
            target=message.target,
            is_question=isinstance(check, DeliveryQuestion),
        )
        if path in state.recent_checks:
            state.recent_checks[path] = (message, now)  # It keeps its place in line.
        else:
            state.recent_checks.put(path, (message, now))
    link = state.links.get(hop)
    return [SendIfRoom(link=link.number, frame=message)] if link else []


def _usable_hops(
    state: RoutingState, candidates: list[AuthorKey], target: AuthorKey, now: float
) -> list[AuthorKey]:
    """Return the distinct candidates that this node can send to, best first."""
    ranks = {
        hop: _rank_hop(state, hop, now)
        for hop in candidates
        if hop != target and _can_send_to(state, hop)
    }
    return sorted(ranks, key=lambda hop: ranks[hop])


def _rank_hop(state: RoutingState, hop: AuthorKey, now: float) -> int:
    """Return a sort key that puts the hops that are probably broken last."""
    if state.has_working_link(hop, now):
        return 0
    member = state.members.get(hop)
    if member is not None and member.is_live and _can_use_udp(state, member):
        return 0
    return 1


def _can_send_to(state: RoutingState, hop: AuthorKey) -> bool:
    member = state.members.get(hop)
    return hop in state.links or (member is not None and _can_use_udp(state, member))


def _can_use_udp(state: RoutingState, member: KnownNode) -> bool:
    return not state.is_relayed and not member.uses_relays


def _datagram(state: RoutingState, to: Address, message: HopMessage) -> SendPacket:
    wrapped = DatagramMessage(sender=state.key, datagram=message)
    return SendPacket(to=to, parts=(memberlist.encode(wrapped),))


# --- Receiving and forwarding ---------------------------------------------------------


def handle_routed(
    state: RoutingState,
    hop: AuthorKey,
    routed: Routed,
    now: float,
    *,
    is_verified: bool,
) -> list[Effect]:
    """
    Deliver a routed packet that is for this node, or forward one that is not.

    Args:
        state: The routing state.
        hop: The peer that sent the packet to this node.
        routed: The packet.
        now: The current time in seconds.
        is_verified: Whether the packet came over a link to ``hop``, or from its host.
    """
    if state.devices is not None and routed.origin not in state.devices:
        # The relay may not have heard of the origin's removal yet.
        return [Count("dropped.not_on_roster")]
    if routed.target != state.key:
        return _forward(state, hop, routed, now, is_verified=is_verified)
    is_for_old_address = routed.address_hash != address_hash(state.address)
    if is_for_old_address and not is_delivery_check(routed):
        # This node no longer uses the address. Other members accept a move only after
        # the old address has stopped responding (see ``membership.extensions.names``).
        # A check of delivery says nothing about addresses, and must still be answered.
        return [Count("dropped.routed_old_address")]
    # The contents count too. Otherwise a malicious relay could suppress the copy from
    # the other relay, by sending something else with the same serial number first.
    identity = hash((routed.origin, routed.serial, routed.parts))
    if identity in state.seen:
        return []
    state.seen.put(identity, None)

    origin = state.members.get(routed.origin)
    # Two members that have UDP never use a relay. Do not attribute such a packet to the
    # origin's real address, or a relay could pose as that member.
    is_credible = state.uses_relays or routed.origin in state.members.relayed
    source = (
        origin.address if origin and is_credible else relayed_address(routed.origin)
    )
    detour = None
    if hop != routed.origin:
        # Any origin may have begun to use relays since we last heard of it.
        state.last_hops.put(routed.origin, hop)
        if not is_credible:
            detour = Detour(origin=routed.origin, helper=hop)
    return _deliver(state, routed, source, detour)


def _forward(
    state: RoutingState,
    hop: AuthorKey,
    routed: Routed,
    now: float,
    *,
    is_verified: bool,
) -> list[Effect]:
    # Only the origin itself can ask for forwarding. A peer therefore cannot pose as
    # another member, and no packet is forwarded twice.
    if routed.origin != hop:
        return [Count("dropped.routed_forged_origin")]
    target = state.members.get(routed.target)
    if target is None:
        return [Count("dropped.routed_unknown_target")]
    # Anyone can put a member's key in a datagram, and must not be able to make this
    # node send datagrams of their choice elsewhere. Like an indirect ping, a check of
    # delivery goes to one member and needs no link.
    is_member = state.members.get(hop) is not None
    effects: list[Effect] = []
    if is_verified or (is_member and is_delivery_check(routed)):
        effects = send_to_hop(state, target.key, routed, now)
    elif is_member:
        effects = _send_over_link(state, target.key, routed, now)
    return [*effects, Count("routing.forwarded" if effects else "routing.no_route")]


def is_delivery_check(message: HopMessage) -> bool:
    """Return whether a message asks about delivery, or answers such a question."""
    datagram = _only_datagram_in(message)
    if isinstance(datagram, ReceiptQueryDatagram | ReceiptDatagram):
        return datagram.is_indirect
    return isinstance(datagram, DeliveryQuestion | DeliveryAnswer)


def _only_datagram_in(routed: HopMessage) -> Datagram | None:
    if not isinstance(routed, Routed) or len(routed.parts) != 1:
        return None
    try:
        message = memberlist.decode(routed.parts[0])
    except DecodeError:
        return None
    return message.datagram if isinstance(message, DatagramMessage) else None


def _deliver(
    state: RoutingState, routed: Routed, source: Address, detour: Detour | None
) -> list[Effect]:
    effects: list[Effect] = []
    messages: list[Message] = []
    for part in routed.parts:
        try:
            messages.append(memberlist.decode(part))
        except DecodeError:
            effects.append(Count("dropped.routed_malformed"))

    # A routed packet inside another one would get around the check of its origin.
    messages = [message for message in messages if not _is_hop_message(message)]
    # A member can ping us before we have heard of it, or of its new address.
    for message in messages:
        if isinstance(message, Ping | IndirectPing) and message.source is not None:
            _remember_reply_address(state, message.source, routed.origin)

    packet = PacketReceived(source=source, messages=tuple(messages), detour=detour)
    return [*effects, PassUp(packet)]


def _is_hop_message(message: Message) -> bool:
    return isinstance(message, DatagramMessage) and isinstance(
        message.datagram, HopMessage
    )


def _remember_reply_address(
    state: RoutingState, address: Address, origin: AuthorKey
) -> None:
    is_plausible = not address.is_relayed or address == relayed_address(origin)
    if is_plausible and state.members.key_at(address) is None:
        state.reply_addresses.put(address, origin)
