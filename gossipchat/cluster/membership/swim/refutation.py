"""
Announce this node's own state, and refute false claims about it.

A higher incarnation overrides every claim about a member's earlier ones (SWIM, section
4.2). This node increments its incarnation when it is suspected, and when its tags or
address change. After a partition, another member may do so on its behalf (see
``heal``).
"""

from collections.abc import Collection, Mapping

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import diagnosis
from gossipchat.cluster.membership.core.members import MAX_INCARNATION, SerfStatus
from gossipchat.cluster.membership.core.state import MembershipState
from gossipchat.cluster.membership.events import (
    Effect,
    NameClaimed,
    PersistCounter,
    Spread,
)
from gossipchat.cluster.membership.identity import with_route
from gossipchat.cluster.wire.memberlist import Alive, Dead, State, Suspect
from gossipchat.cluster.wire.serf import encode_tags

RESEND_INTERVAL = 0.5
"""Minimum seconds between direct refutations to an accuser that missed the first
one."""

INCARNATION_RESERVE = 16
"""How far the incarnation on disk is kept ahead. A heal raises every member's
incarnation, and would otherwise make them all write at their busiest moment."""


def announce(state: MembershipState) -> list[Effect]:
    """Persist this node's incarnation, then spread an alive message that uses it."""
    alive = state.local.as_alive()
    return _persist_incarnation(state) + spread_own_claim(state, alive)


def spread_own_claim(state: MembershipState, claim: Alive | Dead) -> list[Effect]:
    """
    Both gossip and flood a claim about this node.

    The gossip reaches members even if the links are broken, and puts a refutation into
    the ack that is about to go to the accuser.
    """
    queued = state.broadcasts.put_claim(claim)
    return [queued, Spread(claim, is_new_record=True, is_gossiped=True)]


def raise_incarnation(state: MembershipState, above: int = 0) -> list[Effect]:
    """Raise our incarnation above its current value and ``above``, and announce it."""
    if state.has_left:
        return []
    highest = max(state.local.incarnation, above)
    _set_incarnation(state, min(highest + 1, MAX_INCARNATION))
    return announce(state)


def refute_alive(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """Handle an alive message about this node, and refute it if it is wrong."""
    local = state.local
    if state.has_left:
        return _repeat_leave(state, claim)
    if claim == local.as_alive():
        return []
    if claim.address != local.address:
        # Another node may be using our name, which ``names`` has to resolve.
        return [NameClaimed(claim)]
    if claim.incarnation < local.incarnation:
        return []
    if local.has_same_record(claim):
        # Another member has vouched for this node, so a heal is already under way.
        state.healing.progress.comparison_started(now)
        state.healing.refuted_at = now
        _set_incarnation(state, claim.incarnation)
        return [*_persist_incarnation(state), Spread(claim)]
    return _refute(state, claim)


def refute_suspicion(
    state: MembershipState, claim: Suspect | Dead, now: float
) -> list[Effect]:
    """Refute a suspect or dead message about this node, unless it has left."""
    if state.has_left:
        return []
    report: list[Effect] = []
    if isinstance(claim, Dead):
        report = diagnosis.report_own_death(state, claim, now)
    if claim.incarnation < state.local.incarnation:
        return _resend_refutation(state, claim.by, now) + report
    state.local.refuted_at = now
    effects = _refute(state, claim)
    if isinstance(claim, Dead):
        effects += diagnosis.record_own_death(state, now)
    return effects + report


def change_tags(
    state: MembershipState,
    put: Mapping[str, str],
    drop: Collection[str],
    withheld: Collection[str] | None,
) -> list[Effect]:
    """
    Update this node's tags and announce them.

    Args:
        state: The membership state.
        put: The tags to set. These take precedence over ``drop``.
        drop: The names of the tags to delete.
        withheld: The names of the tags not to advertise, or None for those so far.

    Raises:
        UsageError: The encoded tags would exceed 512 bytes, or this node has left the
            cluster.
    """
    if state.has_left:
        raise UsageError("cannot change tags: this node is leaving the cluster")

    local = state.local
    tags = {**local.tags, **state.serf.withheld_tags, **put}
    for tag in drop:
        if tag not in put:
            tags.pop(tag, None)
    encode_tags(tags)  # A withheld tag must still fit when it is advertised again.
    if withheld is None:
        withheld = state.serf.withheld_tags
    state.serf.withheld_tags = {tag: tags[tag] for tag in tags if tag in withheld}
    tags = _advertised(state, tags)
    meta = encode_tags(tags)
    if meta == local.meta:
        return []
    previous = local.as_member()
    local.tags = tags
    local.set_record(local.address, meta, local.vsn)
    effects = raise_incarnation(state)
    effects.append(local.changed_from(previous, "tags changed"))
    return effects


def change_address(
    state: MembershipState, address: Address, route: str
) -> list[Effect]:
    """Announce this node's new address or route. Other nodes verify a new address."""
    local = state.local
    all_tags = {**local.tags, **state.serf.withheld_tags}
    tags = _advertised(state, with_route(all_tags, route))
    if (address, tags) == (local.address, local.tags) or state.has_left:
        return []
    reason = "route changed" if address == local.address else "moved"
    previous = local.as_member()
    local.tags = tags
    local.set_record(address, encode_tags(tags), local.vsn)
    # The score reflects the path that this node has just left. It would otherwise slow
    # down the probes that show which members failed while the node was unreachable.
    state.health_score = 0
    effects = raise_incarnation(state)
    effects.append(local.changed_from(previous, reason))
    return effects


def announce_leave(state: MembershipState, now: float) -> list[Effect]:
    """Mark this node as left, and gossip memberlist's leave message."""
    local = state.local
    previous = local.as_member()
    local.state = State.LEFT
    local.serf_status = SerfStatus.LEFT
    local.changed_at = now
    effects = spread_own_claim(state, state.death_of(local))
    return [*effects, local.changed_from(previous)]


def _repeat_leave(state: MembershipState, claim: Alive) -> list[Effect]:
    """Leave again if a member that missed our departure has vouched for this node."""
    local = state.local
    if claim.incarnation <= local.incarnation or not local.has_same_record(claim):
        return []
    _set_incarnation(state, claim.incarnation)
    leave_message = state.death_of(local)
    return _persist_incarnation(state) + spread_own_claim(state, leave_message)


def _set_incarnation(state: MembershipState, incarnation: int) -> None:
    state.local.incarnation = incarnation
    state.members.on_revised(state.local.name)


def _persist_incarnation(state: MembershipState) -> list[Effect]:
    incarnation = state.local.incarnation
    # Writes are asynchronous, so renew the reserve when half of it is left.
    if incarnation + INCARNATION_RESERVE // 2 <= state.saved_incarnation:
        return []
    state.saved_incarnation = min(incarnation + INCARNATION_RESERVE, MAX_INCARNATION)
    return [PersistCounter(what="incarnation", value=state.saved_incarnation)]


def _refute(state: MembershipState, claim: Alive | Suspect | Dead) -> list[Effect]:
    # Lifeguard treats having to refute as a sign that this node is slow.
    state.adjust_health_score(+1)
    return [*raise_incarnation(state, above=claim.incarnation), Count("refuted")]


def _resend_refutation(
    state: MembershipState, accuser_name: NodeName, now: float
) -> list[Effect]:
    """
    Send our alive message directly to an accuser that gossip did not reach.

    In memberlist, the accuser would keep suspecting us until its next push/pull.
    """
    local = state.local
    if state.broadcasts.claims.has_message_about(local.name):
        # The refutation is still being gossiped.
        return []
    accuser = state.members.get(accuser_name)
    if accuser is None or accuser is local or not accuser.is_live:
        return []
    if not state.cooldowns.allows(("refuted", accuser.name), RESEND_INTERVAL, now):
        return []
    return [accuser.packet(local.as_alive())]


def _advertised(state: MembershipState, tags: Mapping[str, str]) -> dict[str, str]:
    withheld = state.serf.withheld_tags
    return {tag: value for tag, value in tags.items() if tag not in withheld}
