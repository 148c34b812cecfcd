"""
Turn two member lists from opposite sides of a partition into the claims that end it.

In SWIM, only a member itself increments its incarnation. After a partition, that takes
one flood to ask the members and n floods to hear their answers. But each side's failure
detector has been watching its own members all along, so a node can *vouch* for them: it
increments their incarnations on their behalf. If one has died in the last few seconds,
it is listed as alive until it has been detected again.

Two nodes that vouch for a member make the same claim, and so does the member if it
refutes. It is therefore safe for several heals to start at the same time.
"""

from collections.abc import Container
from typing import NamedTuple

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count, WantLink
from gossipchat.cluster.membership.core.members import MAX_INCARNATION, MemberRecord
from gossipchat.cluster.membership.core.state import GROUP_SIZE, MembershipState
from gossipchat.cluster.membership.events import Effect, Status
from gossipchat.cluster.membership.extensions import claims
from gossipchat.cluster.membership.extensions.flood import short_alive
from gossipchat.cluster.membership.extensions.heal import LARGE_HEAL_SIZE
from gossipchat.cluster.wire import serf
from gossipchat.cluster.wire.frames import ShortClaim
from gossipchat.cluster.wire.memberlist import NodeState, PushPull, State

MIN_SIDE_SIZE = 2
"""Number of members that each side must have for a heal to cover the whole cluster. A
single node with a bad connection must not keep interrupting failure detection."""


class _Views(NamedTuple):
    """What the two member lists say about one gossipchat node."""

    here: MemberRecord
    there: NodeState | None
    """None if the other list omits the member, as it does if it died long ago."""

    @property
    def incarnation(self) -> int:
        """The higher of the two incarnations."""
        return max(self.here.incarnation, self.there.incarnation if self.there else 0)

    @property
    def is_newer_there(self) -> bool:
        """Whether the other list has a newer alive claim, with an unchanged record."""
        return self.is_alive_there and self.incarnation > self.here.incarnation

    @property
    def is_alive_there(self) -> bool:
        """Whether the other list has the member as alive, with an unchanged record."""
        if self.there is None or self.there.state is not State.ALIVE:
            return False
        return self.here.has_same_record(self.there)

    def is_accused_there(self, *states: State) -> bool:
        """Return whether the other list has a current accusation of these kinds."""
        if self.there is None or self.there.state not in states:
            return False
        return self.there.incarnation >= self.here.incarnation


def vouch(
    state: MembershipState, remote: PushPull, now: float, *, is_response: bool
) -> list[Effect]:
    """
    Send a heal if another node's member list shows that a partition has ended.

    Call this before merging the list, which removes the signs of the partition.
    """
    if not state.may_vouch(now):
        return []
    if not any(_is_on_far_side(state, node, now) for node in remote.nodes):
        # The other node may simply know of failures that this node has missed.
        return []
    nodes = {node.name: node for node in remote.nodes}
    theirs = serf.decode_as(serf.SerfState, remote.user_state)
    partner = state.members.get(theirs.voucher) if theirs else None
    if not _were_apart(state, partner, nodes, now):
        # While the news of many failures spreads, any two nodes know of different ones.
        return []
    state.healing.progress.comparison_started(now)

    views = _compare(state, nodes)
    both_sides: list[_Views] = []
    if theirs and partner:
        # Serf's state omits the members that are about to leave.
        both_sides = _vouch_for_both_sides(state, views, theirs.status_ltimes, now)
    vouched = both_sides or _vouch_for_own_side(state, views, remote, now)
    heal = _build_heal(views, vouched, covers_cluster=bool(both_sides))
    if not heal:
        return []

    effects: list[Effect] = [Count("heals", amount=len(vouched))] if vouched else []
    if is_response and partner and partner.key:
        # This link carries the messages that each side has missed.
        effects.append(WantLink(peer=partner.key, address=partner.address))
    return effects + claims.send_heal(state, heal, now)


def _compare(state: MembershipState, nodes: dict[NodeName, NodeState]) -> list[_Views]:
    return [
        _Views(here=member, there=nodes.get(member.name))
        for member in state.members
        if member.key is not None and not state.is_unconfirmed(member)
    ]


def _build_heal(
    views: list[_Views], vouched: list[_Views], *, covers_cluster: bool
) -> list[ShortClaim]:
    """Return the alive claims of a heal, or none if ordinary claims are enough."""
    alive: dict[MemberRecord, int] = {}
    for each in views:
        if each.is_newer_there:
            # If the other node has vouched already, its list has the claims.
            alive[each.here] = each.incarnation
        elif covers_cluster and _can_vouch_for(each.here):
            # The heal also carries the refutations that are still waiting in the flood.
            alive[each.here] = each.here.incarnation
    if not vouched and len(alive) < MIN_SIDE_SIZE:
        return []
    for each in vouched:
        alive[each.here] = min(each.incarnation + 1, MAX_INCARNATION)
    return [short_alive(member, incarnation) for member, incarnation in alive.items()]


def _is_on_far_side(state: MembershipState, node: NodeState, now: float) -> bool:
    """Return whether another list has a member as alive that is or was lost here."""
    member = state.members.get(node.name)
    if node.state is not State.ALIVE or member is None:
        return False
    if member.state is State.SUSPECT:
        return state.is_group_failure
    return _is_or_was_dead(state, member, now)


def _is_or_was_dead(state: MembershipState, member: MemberRecord, now: float) -> bool:
    is_lost = member.status is Status.DEAD and not member.is_restored
    return is_lost or state.has_just_returned(member, now)


def _were_apart(
    state: MembershipState,
    partner: MemberRecord | None,
    nodes: dict[NodeName, NodeState],
    now: float,
) -> bool:
    """
    Return whether either of the two nodes had lost contact with the other.

    A node that has merely joined, restarted, paused or changed its tags was not lost.
    ``partner`` is None if the other node is unknown, or does not give its name.
    """
    since = now - state.heal_duration(now)
    if partner is not None and _was_silent(partner, nodes.get(partner.name), since):
        return True

    local_there = nodes.get(state.local.name)
    is_missing_there = local_there is None or local_there.state is not State.ALIVE
    was_missing_here = (
        partner is None or not partner.is_live or state.has_just_returned(partner, now)
    )
    if is_missing_there and was_missing_here:
        # This includes a firewall that rejects connections, and so looks like a crash.
        return True
    # The other node may not have heard of this one yet, or may have seen it stop.
    running_since = max(state.serf.started_at, state.push_pull.resumed_at)
    if local_there is None or running_since > since:
        return False
    is_vouched_for = local_there.incarnation > state.local.incarnation
    has_refuted = max(state.local.refuted_at, state.healing.refuted_at) > since
    return is_missing_there or is_vouched_for or has_refuted


def _was_silent(member: MemberRecord, there: NodeState | None, since: float) -> bool:
    """Return whether this node had lost a member that has been running all along."""
    is_same_run = there is not None and member.has_same_record(there)
    return (member.may_be_partitioned and is_same_run) or member.refuted_at > since


def _vouch_for_both_sides(
    state: MembershipState,
    views: list[_Views],
    staying: Container[NodeName],
    now: float,
) -> list[_Views]:
    """
    Choose every member that is alive in either list, if two groups accuse each other.

    That includes suspects, and even members that neither node accuses. If the partition
    was short, accusations of them are still on their way, and will now be outdated.
    """
    our_side = []
    their_side = []
    undisputed = []
    suspected_by_both = 0
    for each in views:
        if each.is_newer_there:
            continue
        is_vouched_there = each.is_alive_there and each.here.name in staying
        if not _can_vouch_for(each.here):
            if is_vouched_there and each.here.may_be_partitioned:
                their_side.append(each)
            elif each.here.state is State.SUSPECT:
                suspected_by_both += 1
        elif each.is_accused_there(State.SUSPECT, State.DEAD) or _is_forgotten_there(
            state, each, now
        ):
            our_side.append(each)
        elif is_vouched_there and not _is_renewed(state, each.here, now):
            undisputed.append(each)

    disputed = our_side + their_side
    # Two nodes on one side also disagree while they detect a failure, but they agree on
    # most of the suspects.
    is_partition = len(disputed) >= max(GROUP_SIZE, suspected_by_both)
    if is_partition and min(len(our_side), len(their_side)) >= MIN_SIDE_SIZE:
        return disputed + undisputed
    return []


def _vouch_for_own_side(
    state: MembershipState, views: list[_Views], remote: PushPull, now: float
) -> list[_Views]:
    """
    Choose only the members that are alive here, and lost in the other list.

    This is for a side that is very small, or whose node cannot vouch for it.
    """
    alive_there = (node.name for node in remote.nodes if node.state is State.ALIVE)
    far_side = sum(
        _is_or_was_dead(state, member, now)
        for member in state.members.named(alive_there)
    )
    if not far_side:
        return []
    # A node that is cut off alone suspects one member after another, and can declare
    # none dead. If they are many, their separate refutations would take seconds.
    suspected = sum(
        each.is_accused_there(State.SUSPECT) and _can_vouch_for(each.here)
        for each in views
    )
    states = (
        [State.DEAD, State.SUSPECT] if suspected > LARGE_HEAL_SIZE else [State.DEAD]
    )
    # A node that has just restarted omits members too, but it is alone on its side.
    chosen = [
        each
        for each in views
        if each.is_accused_there(*states)
        or (far_side > 1 and _is_forgotten_there(state, each, now))
        if _can_vouch_for(each.here)
    ]
    # If only this node is accused, it refutes as usual.
    return chosen if any(each.here is not state.local for each in chosen) else []


def _is_forgotten_there(state: MembershipState, views: _Views, now: float) -> bool:
    return views.there is None and not _is_renewed(state, views.here, now)


def _is_renewed(state: MembershipState, member: MemberRecord, now: float) -> bool:
    """Return whether a member's incarnation may be a result of the current heal."""
    return now < member.spread_at + state.heal_duration(now)


def _can_vouch_for(member: MemberRecord) -> bool:
    # A new incarnation would override the leave message that is about to come.
    return member.state is State.ALIVE and not member.is_leaving
