"""
Rejoin through members that have left, after this host has moved.

A member leaves whenever it is stopped cleanly. When it restarts, it rejoins through the
addresses that it remembers, so nobody has to look for it. That fails if this node is
the only other running member and its address has changed. This node then has to contact
the restarted member. A relayed node needs none of this, because it dials every possible
relay.
"""

from gossipchat.cluster.membership.events import JoinClusterRequest, Status
from gossipchat.cluster.routing import remembered
from gossipchat.cluster.routing.events import Effect
from gossipchat.cluster.routing.state import RoutingState, after

RETRY_INTERVAL = 3.0
"""Seconds between attempts to rejoin through a member that has left."""


def handle_move(state: RoutingState, now: float) -> list[Effect]:
    """
    After an address change, start trying to rejoin through members that have left.
    """
    state.moved_at = now
    return [after(0, _try_one, now)]


def _try_one(state: RoutingState, moved_at: float, now: float) -> list[Effect]:
    """
    If no other member is live, try to rejoin through a member that has left.

    Only members that left before this host's address changed are tried.
    """
    if moved_at != state.moved_at or state.is_leaving:
        return []
    departed = [
        member
        for member in state.members
        if member.status is Status.LEFT
        and not member.address.is_relayed
        and member.record.changed_at <= moved_at
    ]
    if not departed:
        return []
    effects: list[Effect] = [after(RETRY_INTERVAL, _try_one, moved_at)]
    if state.is_relayed or state.members.has_live_member():
        return effects
    member = state.rng.choice(departed)
    request = JoinClusterRequest(member.address, expected=member.name)
    return [*effects, remembered.check(request)]
