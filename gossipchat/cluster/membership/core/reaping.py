"""Persist members for the next start, and forget those that are long gone."""

from itertools import chain

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core import diagnosis
from gossipchat.cluster.membership.core.members import DeadMember, MemberRecord
from gossipchat.cluster.membership.core.splits import EPHEMERAL_TIMEOUT
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.core.workload import NEVER
from gossipchat.cluster.membership.events import Effect, Status
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, ROUTE_TAG
from gossipchat.cluster.membership.remembered import MAX_DEPARTED


def reap(state: MembershipState, now: float) -> list[Effect]:
    """Remove long-gone members, and persist the records of the live members again."""
    config = state.config
    effects = diagnosis.expire_address_warning(state, now)
    awaited = state.splits.review(now)
    for member in list(state.members.others()):
        if member.is_live:
            if now - member.persisted_at >= config.persist_interval:
                effects.append(persist_member(state, member, now))
        elif is_long_gone(state, member, now, is_awaited=member.name in awaited):
            effects += evict_member(state, member)
    return [*effects, after(config.reap_interval, reap)]


def persist_live_members(state: MembershipState, now: float) -> list[Effect]:
    """Record which members are running, so that the next start tries them first."""
    return [
        persist_member(state, member, now)
        for member in state.members.others()
        if member.is_live
    ]


def is_long_gone(
    state: MembershipState,
    member: MemberRecord,
    now: float,
    *,
    is_awaited: bool = False,
) -> bool:
    """Return whether a dead or departed member no longer belongs in the member list."""
    if state.devices is not None:
        # A team's devices are dialed for as long as they are on the roster.
        return False
    config = state.config
    has_left = member.status is Status.LEFT
    timeout = config.left_timeout if has_left else config.dead_timeout
    if member.is_ephemeral and not is_awaited:
        timeout = min(timeout, EPHEMERAL_TIMEOUT)
    return now - member.changed_at > timeout


def remember_address(state: MembershipState, member: MemberRecord) -> None:
    """Remember a long-gone member that may return, and keep pinging a dead one."""
    # Even a confirmed crash may be a firewall that rejects connections.
    if member.status is Status.DEAD:
        state.last_addresses.put(member.name, member.as_dead_member())
    elif not member.is_ephemeral:
        state.reaped_left.put(member.name, None)


def evict_member(state: MembershipState, member: MemberRecord) -> list[Effect]:
    """Remove a dead or departed member from the list, but keep looking for it."""
    remember_address(state, member)
    return unlist_member(state, member.name)


def trim_saved_dead(state: MembershipState, newcomer: MemberRecord) -> list[Effect]:
    """
    Delete the dead members from disk that a restarted node is least likely to find.

    Call this when a member joins, so that a partition alone deletes nothing. A
    restarted node does not ping ephemeral members, so they never displace the others.
    """
    saved = state.saved_dead
    if len(saved) <= MAX_DEPARTED or state.devices is not None:
        return []
    ephemeral = [dead for dead in saved.values() if dead.is_ephemeral]
    room = max(0, MAX_DEPARTED - (len(saved) - len(ephemeral)))
    surplus = _most_promising_first(state, ephemeral)[room:]
    if not newcomer.is_ephemeral:
        durable = [dead for dead in saved.values() if not dead.is_ephemeral]
        surplus += _most_promising_first(state, durable)[MAX_DEPARTED:]
    deleted = [dead.name for dead in surplus]
    for name in deleted:
        del saved[name]
    for member in state.members.named(deleted):
        # If the member returns, ``reap`` saves it again.
        member.persisted_at = NEVER
    return [events.ForgetMember(name) for name in deleted]


def remove_member(state: MembershipState, name: NodeName) -> list[Effect]:
    """Forget a member permanently: delete it from disk and stop trying to reach it."""
    state.last_addresses.pop(name, None)
    state.reaped_left.pop(name, None)
    state.saved_dead.pop(name, None)
    return [*unlist_member(state, name), events.ForgetMember(name)]


def unlist_member(state: MembershipState, name: NodeName) -> list[Effect]:
    """Remove a member from the member list, but not from disk."""
    member = state.members.get(name)
    state.members.forget(name)
    return [events.MemberForgotten(name, member.as_member() if member else None)]


def persist_member(state: MembershipState, member: MemberRecord, now: float) -> Effect:
    """Return the effect that saves a member's address for the next start."""
    member.persisted_at = now
    return events.PersistMember(
        name=member.name,
        address=member.address,
        key=member.key,
        # Of two members that stop together, one misses the end of the other's leave.
        left=member.status is Status.LEFT or member.is_leaving,
        route=member.tags.get(ROUTE_TAG, ""),
        # An ephemeral member is only assumed to have left, so others must not be told.
        status_ltime=0 if member.is_ephemeral else member.status_ltime,
        is_ephemeral=member.is_ephemeral,
        is_team_device=state.devices is not None,
    )


def restored_tags(stored: events.PersistMember) -> dict[str, str]:
    """Return the tags that ``persist_member`` has saved."""
    tags = {ROUTE_TAG: stored.route} if stored.route else {}
    if stored.is_ephemeral:
        tags[KIND_TAG] = EPHEMERAL_KIND
    return tags


def _most_promising_first(
    state: MembershipState, members: list[DeadMember]
) -> list[DeadMember]:
    """Sort dead members by taking turns among three guesses at who is still running."""

    def steadiness(dead: DeadMember) -> tuple[float, float]:
        # Among the members that ran for hours, a later death counts for more.
        return (min(dead.known_for, state.config.persist_interval), dead.died_at)

    # This node may have just been cut off.
    latest = sorted(members, reverse=True)
    # Short-lived members must not displace the far side of a long partition.
    steadiest = sorted(members, key=steadiness, reverse=True)
    # Nor must members that crashed. But a firewall can make a partition look like that.
    silent_first = sorted(steadiest, key=lambda dead: dead.has_crashed)
    turns = zip(latest, steadiest, silent_first, strict=True)
    return list(dict.fromkeys(chain.from_iterable(turns)))
