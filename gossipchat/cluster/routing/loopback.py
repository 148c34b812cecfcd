"""
Keep loopback addresses from being used on other hosts.

A member that listens only on loopback advertises that address for as long as its
cluster is on one host. Once the cluster spans hosts, the member uses relays, and
reaches only the members on its own host directly. It finds out from its seed before it
joins (see ``reachability``), or else from the member list.
"""

from gossipchat.base.types import Address
from gossipchat.cluster.membership.events import MemberChanged, MemberForgotten, Status
from gossipchat.cluster.membership.identity import ROUTE_TAG
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.routing.directory import UNKNOWN_SITE, RouteTag
from gossipchat.cluster.routing.events import Effect
from gossipchat.cluster.routing.state import RoutingState, after

MOVE_PERIOD = 5.0
"""Seconds within which a member on loopback is expected to move to relays. One that
stays, as members before release 1.2.0 do, may be on this host, so it is then tried."""


def track_hosts(state: RoutingState, report: MembersChanged) -> list[Effect]:
    """Record which members are on other hosts, and which addresses may be theirs."""
    for change in report.changes:
        if isinstance(change, MemberForgotten):
            state.remote_members.discard(change.name)
        elif isinstance(change, MemberChanged) and _is_remote(state, change):
            state.remote_members.add(change.member.name)
        elif isinstance(change, MemberChanged):
            state.remote_members.discard(change.member.name)
    if not state.remote_members:
        return []
    # Gossip does not say whose loopback it means. On the wrong host, the connection
    # would reach a stranger, or be refused, which looks like the member's crash.
    addresses = tuple(
        change.member.address
        for change in report.updates
        if change.previous is None
        and change.member.address.is_loopback
        and change.member.key not in (None, state.key)
    )
    state.ambiguous_addresses.update(addresses)
    return [after(MOVE_PERIOD, _end_move_period, addresses)] if addresses else []


def calls_for_relays(state: RoutingState) -> bool:
    """Return whether this host's members on loopback need relays, and can have one."""
    if not state.remote_members:
        return False
    return state.address.is_on_network or any(
        member.is_live and member.address.is_on_network for member in state.members
    )


def _is_remote(state: RoutingState, change: MemberChanged) -> bool:
    member = change.member
    if member.status is Status.LEFT or member.key == state.key:
        return False
    before = change.previous if member.name in state.remote_members else None
    if before and (before.address, before.tags) == (member.address, member.tags):
        return True  # Listing this host's interfaces again would take a millisecond.
    if not member.address.is_relayed:
        return not state.host.has_address(member.address.host)
    route = RouteTag.parse(member.tags.get(ROUTE_TAG, ""))
    if route.lan is None:
        return True  # Its tags have no room for a route. Relays work in either case.
    if route.lan.is_loopback:
        return route.site not in (state.host.site, UNKNOWN_SITE)
    return not state.host.has_address(route.lan.host)


def _end_move_period(
    state: RoutingState, addresses: tuple[Address, ...], now: float
) -> list[Effect]:
    state.ambiguous_addresses.difference_update(addresses)
    return []
