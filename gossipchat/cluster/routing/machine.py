"""
The routing state machine, which lies between the other state machines and the network.

Network effects pass through it on their way out, and network events on their way in.
This module dispatches them to the parts of the package:

- ``reachability`` decides whether this node needs relays.
- ``loopback`` notices that the cluster has members on other hosts.
- ``relays`` chooses relays and keeps their links open.
- ``paths`` sends, forwards and receives packets.
- ``streams`` substitutes for the TCP connections that NAT prevents.
- ``relay_congestion`` keeps failure detection from overloading a slow relay.
- ``identities`` substitutes for the handshakes that verify new addresses.
- ``departed`` looks for members that have left, after this host has moved.
- ``remembered`` checks that an old address still belongs to a member.
- ``udp`` notices a firewall that blocks only UDP.
- ``serf`` hides relayed members from Serf agents, and carries events between them.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random

from msgspec.structs import replace

from gossipchat.base import warnings
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import DeviceRoster, DevicesChanged
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.events import Member, Status
from gossipchat.cluster.membership.member_list import (
    MemberList,
    MembersChanged,
    NodeChange,
)
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.routing import (
    departed,
    events,
    identities,
    loopback,
    paths,
    reachability,
    relay_congestion,
    relays,
    remembered,
    serf,
    streams,
    udp,
)
from gossipchat.cluster.routing.directory import UNKNOWN_SITE
from gossipchat.cluster.routing.events import (
    Effect,
    Event,
    PassUp,
    Reachable,
    Route,
    RouteKind,
)
from gossipchat.cluster.routing.reachability import DialBackStream
from gossipchat.cluster.routing.state import (
    ReachabilityTest,
    RoutingState,
    RoutingTimer,
    ThisHost,
)
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.datagrams import DatagramMessage, SendIndirectly
from gossipchat.cluster.wire.memberlist import Ping, PushPull

SLEEP_THRESHOLD = 10.0
"""Length of a stall, in seconds, after which the host may be on another network."""


class Routing:
    """
    One node's routing of packets to and from members behind NAT, without any I/O.

    Create membership with this object's ``address`` and ``route_tag``.

    Args:
        key: This node's identity.
        local_address: The address that the node advertises if it is reachable.
        setting: Whether other members can connect to this node.
        rng: The source of all randomness.
        counters: The values that ``PersistCounter`` stored before the last restart.
        has_log: Whether this node stores chat messages.
        roster: The team's roster, or None outside a team.
        host: Tells this node's host from the others.
    """

    def __init__(
        self,
        key: AuthorKey,
        local_address: Address,
        setting: Reachable,
        rng: Random,
        counters: Mapping[str, int],
        *,
        has_log: bool = True,
        roster: DeviceRoster | None = None,
        host: ThisHost | None = None,
    ) -> None:
        host = host or ThisHost()
        was_relayed = bool(counters.get(reachability.RELAYED_COUNTER))
        was_relayed &= not host.is_loopback_only
        is_auto = setting is Reachable.AUTO
        self.state = RoutingState(
            key=key,
            local_address=local_address,
            setting=setting,
            rng=rng,
            has_log=has_log,
            is_relayed=was_relayed if is_auto else setting is Reachable.NO,
            site=counters.get(reachability.SITE_COUNTER, UNKNOWN_SITE),
            host=host,
            devices=None if roster is None else roster.devices,
            servers=() if roster is None else roster.servers,
            hosts={} if roster is None else roster.hosts,
            # Peers must not mistake our packets for copies of those before a restart.
            last_serial=rng.getrandbits(31),
        )
        """The complete state. Code outside this package must treat it as read-only."""
        self.state.announce()
        self._push_pull_request: PushPull | None = None

    def follow(self, members: MemberList) -> None:
        """Read the members from membership's list. Call this before any event."""
        self.state.members.follow(members)

    # --- Queries ----------------------------------------------------------------------

    @property
    def is_relayed(self) -> bool:
        """Whether other members reach this node through relays."""
        return self.state.is_relayed

    @property
    def is_quiet(self) -> bool:
        """Whether membership traffic is suppressed until our reachability is tested."""
        return reachability.must_stay_quiet(self.state)

    @property
    def address(self) -> Address:
        """The address that this node advertises."""
        return self.state.address

    @property
    def route_tag(self) -> str:
        """The value of this node's ``gc-route`` tag, or "" if it needs none."""
        return self.state.route_tag

    @property
    def is_confined(self) -> bool:
        """Whether this node listens only on loopback, in a cluster that spans hosts."""
        state = self.state
        has_spanned = state.is_relayed and state.setting is Reachable.AUTO
        return state.host.is_loopback_only and (
            has_spanned or bool(state.remote_members)
        )

    def relay_names(self) -> tuple[NodeName, ...]:
        """Return the names of the live relays to which this node has a link."""
        members = map(self.state.members.get, self.state.linked_relays())
        return tuple(member.name for member in members if member and member.is_live)

    def client_count(self) -> int:
        """Return the number of relayed members that have a link to this relay."""
        state = self.state
        if state.is_relayed:
            return 0
        return sum(peer in state.members.relayed for peer in state.links)

    def has_live_member_at(self, address: Address, now: float) -> bool:
        """
        Return whether an address is this host's own, or one that reaches a live member.

        This covers addresses that the member list does not show, such as a relayed
        member's LAN address. The result is always False unless this node is relayed.
        """
        state = self.state
        if not state.is_relayed:
            return False
        return address == state.local_address or any(
            relays.address_to_dial(state, member.key, now) == address
            for member in state.members
            if member.is_live
        )

    def link_to(self, peer: AuthorKey) -> replication.Link | None:
        """Return the open link to a peer, if there is one."""
        link = self.state.links.get(peer)
        return None if link is None else link.number

    def addresses_toward(self, key: AuthorKey, now: float) -> list[Address]:
        """
        Return a live member's address, or if it is relayed, those of its relays.

        If none of its relays is live, a member on our LAN is contacted directly.
        """
        member = self.state.members.get(key)
        if member is None or not member.is_live:
            return []
        if not member.address.is_relayed:
            return [member.address]
        relays_of_member = self.state.members.relays_in(member.route)
        addresses = [relay.address for relay in relays_of_member if relay.is_live]
        lan_address = self.state.lan_address_of(member, now)
        return addresses if addresses or lan_address is None else [lan_address]

    def route_to(self, member: Member, now: float) -> Route:
        """Describe how this node reaches a member, or how members reach this node."""
        if member.is_indirect:
            return Route(RouteKind.INDIRECT)
        if member.key == self.state.key and self.is_relayed:
            via = self.relay_names()
            return Route(RouteKind.RELAY if via else RouteKind.NONE, via=via)
        entry = self.state.members.get(member.key) if member.key else None
        if entry is not None:
            return paths.describe(self.state, entry, now)
        return Route(RouteKind.NONE if self.is_relayed else RouteKind.DIRECT)

    # --- Events -----------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process one event, or one outgoing effect of another state machine."""
        effects = self._dispatch(event, now)
        ambiguous = self.state.ambiguous_addresses
        if not ambiguous:
            return effects
        return [
            effect
            for effect in effects
            if not (
                isinstance(effect, membership.SendPacket) and effect.to in ambiguous
            )
        ]

    def _dispatch(self, event: Event, now: float) -> list[Effect]:
        if isinstance(event, events.Outgoing):
            return self._handle_outgoing(event, now)
        if isinstance(event, events.LinkEvent):
            return self._handle_link_event(event, now)
        if isinstance(event, events.Incoming):
            return self._handle_incoming(event, now)
        if isinstance(event, events.Observed):
            return self._observe(event, now)
        match event:
            case events.RoutingFrameReceived(peer, frame):
                return self._handle_frame(peer, frame, now)
            case DatagramMessage(sender, message) if isinstance(
                message, frames.HopMessage
            ):
                is_verified = self._is_from_members_host(event)
                return self._handle_hop_message(
                    sender, message, now, is_verified=is_verified
                )
            case SendIndirectly() if not self.is_quiet:
                return paths.send_indirectly(self.state, event, now)
            case shared.TimerFired(RoutingTimer(function, args)):
                return function(self.state, *args, now)
        return []

    def _handle_outgoing(self, effect: events.Outgoing, now: float) -> list[Effect]:
        state = self.state
        match effect:
            case membership.SendPacket():
                return self._send_packet(effect, now)
            case membership.OpenStream():
                effects = [*map(_check_address_first, self._open_stream(effect, now))]
                if isinstance(effect.message, Ping):
                    effects += relay_congestion.check_relays(state, effect, now)
                return effects
            case membership.RespondOnStream(message=PushPull() as response):
                return [replace(effect, message=self._filter_response(response))]
            case membership.CheckIdentity():
                return identities.check(state, effect, now)
            case replication.Dial():
                return self._dial(effect, now)
            case replication.EndLink(link):
                return [effect, *relays.handle_link_ended(state, link, now)]
        return [effect]

    def _send_packet(self, packet: membership.SendPacket, now: float) -> list[Effect]:
        state = self.state
        if self.is_quiet:
            return []
        if paths.needs_route(state, packet.to):
            return paths.send_packet(state, packet, now)
        # Filter even if no relayed member is known. Membership can gossip about a
        # relayed member before it has reported that member to routing.
        if state.members.is_serf_agent(packet.to):
            return serf.filter_packet(packet)
        return paths.send_with_detour(state, packet, now)

    def _open_stream(self, request: membership.OpenStream, now: float) -> list[Effect]:
        state = self.state
        if self.is_quiet:
            reason = "this node is still testing whether other members can reach it"
            return [PassUp(membership.StreamFailed(request.stream, reason))]
        message = request.message
        is_join = isinstance(message, PushPull) and message.join
        if request.to in state.ambiguous_addresses and not is_join:
            reason = f"{request.to} may be the loopback address of another host"
            return [PassUp(membership.StreamFailed(request.stream, reason))]
        if state.is_relayed or request.to.is_relayed:
            return streams.open_stream(state, request, now)
        if isinstance(message, PushPull) and not state.members.key_at(request.to):
            return [replace(request, message=serf.filter_push_pull(message))]
        return [request]

    def _filter_response(self, response: PushPull) -> PushPull:
        # Membership responds while it handles a request, so the latest request is the
        # one that this response answers.
        request = self._push_pull_request
        self._push_pull_request = None
        if not serf.lists_relayed_member(response):
            return response
        if request is not None and serf.is_from_gossipchat(request):
            return response
        return serf.filter_push_pull(response)

    def _dial(self, dial: replication.Dial, now: float) -> list[Effect]:
        state = self.state
        is_plain = not (dial.address.is_relayed or dial.peer in state.seed_addresses)
        if is_plain and dial.address not in state.ambiguous_addresses:
            return [dial]
        address = relays.address_to_dial(state, dial.peer, now)
        if address is not None:
            return [replace(dial, address=address)]
        reason = "the member does not accept connections"
        return [PassUp(replication.DialFailed(peer=dial.peer, reason=reason))]

    def _handle_incoming(self, event: events.Incoming, now: float) -> list[Effect]:
        state = self.state
        if isinstance(event, membership.PacketReceived):
            state.ambiguous_addresses.discard(event.source)
        match event:
            case membership.PacketReceived() if state.is_relayed:
                # The members on our LAN accept our move to a relayed address only once
                # the old address has stopped responding (see
                # ``membership.extensions.names``).
                messages = [m for m in event.messages if not isinstance(m, Ping)]
                return [PassUp(replace(event, messages=tuple(messages)))]
            case membership.PacketReceived():
                # A quiet node has opened no mapping, so the sender can reach it.
                state.has_made_contact = True
                return [*udp.handle_packet(state, now), PassUp(event)]
            case membership.StreamReceived():
                return self._handle_stream_request(event, now)
            case membership.StreamResponseReceived() | membership.StreamFailed():
                return self._handle_stream_result(event, now)
            case membership.JoinClusterRequest() if event.expected:
                return [remembered.check(event)]
            case membership.JoinClusterRequest():
                return reachability.handle_join_request(state, event, now)
            case membership.AddressChanged(address):
                return self._change_address(address, now)
            case membership.IdentityChecked():
                return identities.handle_result(state, event, now)
        return [PassUp(event)]

    def _handle_stream_request(
        self, event: membership.StreamReceived, now: float
    ) -> list[Effect]:
        match event.message:
            case Ping() as ping:
                effects = reachability.handle_ping(self.state, event, ping, now)
                if effects is not None:
                    return effects
                if self.state.is_relayed:
                    return []
                return [PassUp(event), *udp.handle_tcp_ping(self.state, ping, now)]
            case PushPull() as request:
                self._push_pull_request = request
        return [PassUp(event)]

    def _handle_stream_result(
        self,
        event: membership.StreamResponseReceived | membership.StreamFailed,
        now: float,
    ) -> list[Effect]:
        stream = event.stream
        if isinstance(stream, DialBackStream):
            self.state.dial_backs -= 1
            return []
        if isinstance(stream, remembered.AddressCheck):
            if isinstance(event, membership.StreamFailed):
                return remembered.handle_failure(stream, event.reason)
            return remembered.handle_response(self.state, stream, event.message, now)
        if not isinstance(stream, ReachabilityTest):
            return [PassUp(event)]
        if isinstance(event, membership.StreamFailed):
            return reachability.handle_failure(self.state, stream, event.reason)
        return reachability.handle_response(self.state, stream, event.message, now)

    def _change_address(self, address: Address, now: float) -> list[Effect]:
        state = self.state
        if address == state.local_address:
            return []
        effects = reachability.handle_new_address(state, address, now)
        effects += relays.close_all_links(state, now)
        return effects + departed.handle_move(state, now)

    def _handle_link_event(self, event: events.LinkEvent, now: float) -> list[Effect]:
        state = self.state
        match event:
            case replication.LinkOpened():
                return relays.handle_link_opened(state, event, now)
            case replication.LinkSilent(link):
                effects = relays.handle_link_silent(state, link, now)
            case replication.LinkEnded(link):
                effects = relays.handle_link_ended(state, link, now)
            case replication.DialFailed(peer):
                effects = relays.handle_dial_failed(state, peer, now)
        return [PassUp(event), *effects]

    def _handle_frame(
        self, peer: AuthorKey, frame: frames.RoutingFrame, now: float
    ) -> list[Effect]:
        link = self.state.links.get(peer)
        if link is None:
            return []
        link.received_at = now
        match frame:
            case frames.Keepalive():
                return relays.handle_keepalive(link, frame)
            case frames.AddressQuery():
                return identities.handle_query(self.state, peer, frame)
            case frames.StartPushPull():
                return streams.handle_start_push_pull(self.state, peer, now)
        return self._handle_hop_message(peer, frame, now, is_verified=True)

    def _is_from_members_host(self, message: DatagramMessage) -> bool:
        member = self.state.members.get(message.sender)
        if member is None or message.source is None:
            return False
        return member.address.host == message.source.host

    def _handle_hop_message(
        self,
        hop: AuthorKey,
        message: frames.HopMessage,
        now: float,
        *,
        is_verified: bool,
    ) -> list[Effect]:
        state = self.state
        match message:
            case frames.Routed():
                return paths.handle_routed(
                    state, hop, message, now, is_verified=is_verified
                )
            case frames.LinkQuery():
                return streams.handle_link_query(state, hop, message, now)
            case frames.LinkReport():
                return streams.handle_link_report(state, message)

    # --- Events that are meant for the other state machines ---------------------------

    def _observe(self, event: events.Observed, now: float) -> list[Effect]:
        state = self.state
        match event:
            case MembersChanged():
                return self._members_changed(event, now)
            case membership.UserEventReceived():
                return serf.bridge_event(state, event)
            case shared.LinkMade() if state.opening is not None:
                relays.record_link(state, state.opening, now)
                return paths.repeat_checks(state, state.opening.peer, now)
            case shared.WarningRaised(member=name, kind=warnings.UDP_BLOCKED):
                return self._udp_failed(name, now)
            case shared.Started():
                return self._start(now)
            case shared.Stalled(gap):
                return self._stalled(gap, now)
            case shared.LeaveRequest():
                state.is_leaving = True
            case DevicesChanged():
                effects = reachability.handle_roster_changed(state, event.roster, now)
                return effects + relays.handle_roster_changed(state, event, now)
        return []

    def _start(self, now: float) -> list[Effect]:
        state = self.state
        state.members.index_all()
        if not state.is_relayed:
            return []
        state.had_relay_at = now
        effects = relays.schedule_review(state, now)
        return effects + reachability.suspect_move(state, now)

    def _members_changed(self, report: MembersChanged, now: float) -> list[Effect]:
        state = self.state
        updates = [each for each in report.updates if each.member.key != state.key]
        for node in report.nodes:
            if node.is_live and not node.was_live:
                state.dial_history.pop(node.key, None)
            if node.key in state.seed_addresses and self._has_moved(node):
                del state.seed_addresses[node.key]
        state.members.update(report)

        effects = loopback.track_hosts(state, report)
        effects += reachability.follow_cluster_to_other_hosts(state, now)
        if updates or report.nodes:
            effects += relays.schedule_review(state, now)
        if any(change.member.is_live for change in updates):
            state.has_made_contact = True
        if any(map(_is_death, updates)) and not state.members.has_live_member():
            # The host may have moved to a network that uses the same addresses.
            effects += reachability.suspect_move(state, now)
        for node in report.nodes:
            if member := state.members.get(node.key):
                effects += reachability.consider_tester(state, member, now)
        return effects

    def _has_moved(self, node: NodeChange) -> bool:
        """Return whether a node has left the address under which it is indexed."""
        indexed = self.state.members.get(node.key)
        if indexed is None or node.member is None:
            return False
        return indexed.address != node.member.address

    def _udp_failed(self, name: NodeName, now: float) -> list[Effect]:
        """Handle a member that responds over TCP but not over UDP."""
        state = self.state
        key = state.members.key_of(name)
        member = state.members.get(key) if key else None
        if member is None or not member.can_relay:
            return []
        # The member's acks may be going to an address of ours that it cannot reach.
        return reachability.request_test(state, member, now)

    def _stalled(self, gap: float, now: float) -> list[Effect]:
        state = self.state
        state.stalled_at = now
        if gap < SLEEP_THRESHOLD:
            return []
        state.dial_history.clear()
        state.had_relay_at = now
        return [
            *relays.check_links_now(state, now),
            *relays.schedule_review(state, now),
            *reachability.suspect_move(state, now),
        ]


def _is_death(change: membership.MemberChanged) -> bool:
    was_live = change.previous is not None and change.previous.is_live
    return was_live and change.member.status is Status.DEAD


def _check_address_first(effect: Effect) -> Effect:
    if isinstance(effect, membership.OpenStream) and effect.expected:
        return remembered.check(effect)
    return effect
