"""
Check which key is at an address, when the usual TLS handshake is not possible.

Membership accepts a member's new address or key only after such a check (see
``membership.extensions.names``). A firewall may let a relayed node connect only to its
relays. The node still tries a handshake, but it also asks its relays for the results of
their own handshakes with that address.
"""

from gossipchat.base.types import AuthorKey, relayed_address
from gossipchat.cluster.membership.events import CheckIdentity, IdentityChecked
from gossipchat.cluster.routing.directory import address_hash
from gossipchat.cluster.routing.events import Effect, PassUp, SendIfRoom
from gossipchat.cluster.routing.state import PendingCheck, RoutingState, after
from gossipchat.cluster.wire.frames import AddressQuery

QUERY_INTERVAL = 0.25
"""Seconds between queries to the relays about which key is at an address. The query is
repeated because the relays may not have finished their own checks yet."""

GRACE_PERIOD = 1.0
"""Seconds to wait, after our own handshake with an address has failed, for a relay to
confirm the key at that address."""


def check(state: RoutingState, request: CheckIdentity, now: float) -> list[Effect]:
    """
    Start checking that the node at an address has the expected identity key.

    This normally takes a TLS handshake. A relayed member's address is derived from its
    key, so it is checked immediately.
    """
    if request.address.is_relayed:
        found = request.address == relayed_address(request.key)
        return [PassUp(IdentityChecked(request.key, request.address, found=found))]
    if not state.is_relayed:
        return [request]
    # Membership limits the number of checks that are in progress.
    pending = PendingCheck(request)
    state.checks[request.key, address_hash(request.address)] = pending
    return [request, *_ask_relays(state, pending, now)]


def handle_result(
    state: RoutingState, result: IdentityChecked, now: float
) -> list[Effect]:
    """
    Report the result of an identity check's handshake to membership.

    A failure is held back while this node is still asking its relays, because one of
    them may have confirmed the key.
    """
    key = (result.key, address_hash(result.address))
    if key in state.checks and not result.found:
        state.checks[key].deadline = now + GRACE_PERIOD
        return []
    state.checks.pop(key, None)
    return [PassUp(result)]


def handle_query(
    state: RoutingState, peer: AuthorKey, query: AddressQuery
) -> list[Effect]:
    """Answer a request to confirm a member's address, or handle a relay's answer."""
    if query.is_confirmed is None:
        response = AddressQuery(
            target=query.target,
            address_hash=query.address_hash,
            is_confirmed=_has_accepted(state, query),
        )
        return [SendIfRoom(link=state.links[peer].number, frame=response)]
    if not query.is_confirmed or peer not in state.relays:
        return []
    pending = state.checks.pop((query.target, query.address_hash), None)
    if pending is None:
        return []
    # Membership ignores the result of the handshake when that arrives later.
    return [PassUp(IdentityChecked(query.target, pending.request.address, found=True))]


def _has_accepted(state: RoutingState, query: AddressQuery) -> bool:
    if query.target == state.key:
        return address_hash(state.address) == query.address_hash
    member = state.members.get(query.target)
    if member is None or not member.is_live:
        return False
    return address_hash(member.address) == query.address_hash


def _ask_relays(state: RoutingState, pending: PendingCheck, now: float) -> list[Effect]:
    request = pending.request
    key = (request.key, address_hash(request.address))
    if state.checks.get(key) is not pending:
        return []
    if now >= pending.deadline:
        del state.checks[key]
        return [PassUp(IdentityChecked(request.key, request.address, found=False))]
    query = AddressQuery(target=request.key, address_hash=address_hash(request.address))
    effects: list[Effect] = [
        SendIfRoom(link=state.links[relay].number, frame=query)
        for relay in state.linked_relays()
    ]
    return [*effects, after(QUERY_INTERVAL, _ask_relays, pending)]
