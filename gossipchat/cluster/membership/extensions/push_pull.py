"""
Push/pull: two members exchange their complete state over TCP, and each merges it.

A node joins a cluster through a push/pull with a seed. After that, it starts one with a
random member periodically, but skips it if digests show that there is nothing to learn.
``heal`` also starts push/pulls, and so does a rapid stream of user events.
"""

from collections.abc import Hashable, Iterator
from enum import Enum, auto
from functools import partial
from itertools import islice
from math import ceil, log2

from msgspec import Struct

from gossipchat.base.memory import text_size
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.effects import Count, Notify
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core import detours
from gossipchat.cluster.membership.core.members import (
    DIGEST_BYTES,
    MemberRecord,
    digest_term,
)
from gossipchat.cluster.membership.core.state import LONG_STALL, MembershipState, after
from gossipchat.cluster.membership.core.versions import PROTOCOL_LAYERS, version_range
from gossipchat.cluster.membership.core.workload import NEVER, Limit, Step
from gossipchat.cluster.membership.events import Effect
from gossipchat.cluster.membership.extensions.death_check import ping_accused
from gossipchat.cluster.membership.extensions.names import handle_name_claimed
from gossipchat.cluster.membership.extensions.resumption import receive_alive
from gossipchat.cluster.membership.identity import verified_key
from gossipchat.cluster.membership.serf.intents import broadcast_join
from gossipchat.cluster.membership.serf.serf import local_state, merge_remote_state
from gossipchat.cluster.membership.swim.dissemination import without_spreading
from gossipchat.cluster.membership.swim.probe import is_left_to_accuser
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.membership.swim.updates import apply_dead
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.memberlist import (
    BUSY,
    LARGE_PUSH_PULL_MEMBERS,
    NO_NAME,
    Alive,
    Message,
    NodeState,
    PushPull,
    State,
)
from gossipchat.cluster.wire.serf import EVENT_SLOTS, SerfState, decode_as

SCALE_THRESHOLD = 32
"""Cluster size above which the push/pull interval is scaled up, as in memberlist."""

PARTNERS_AFTER_STALL = 2
"""Number of push/pulls after a stall. One of the partners may have failed during
the stall."""

MAX_CATCH_UPS = 6
"""Maximum number of extra push/pulls per interval that a node starts to catch up."""

MAX_SKIPPED = 29
"""Maximum number of consecutive periodic push/pulls that are skipped because the
digests match. Some are still needed, because two different lists can have the same
digest."""

EVENTS_PER_REPAIR = EVENT_SLOTS // 4
"""Number of user events after which a node starts a push/pull. It thus has several
chances to get an event that gossip missed, before newer ones displace the event."""

FOLLOW_UP_DELAY = 1.0
"""Seconds between a join and the follow-up push/pull."""

LISTS_FOR_NEWCOMERS = Limit("lists for newcomers", per_second=2.0, burst=3)
"""How often a seed builds a large member list. Newcomers that arrive in between share
the latest one, and learn of each other from gossip and their follow-up push/pulls."""

MIN_MEMBER_AGE = 1.0
"""Seconds for which a member must have been known to show that this node was already in
a cluster before a join."""

MEMBERS_CHECKED_PER_STEP = 256
"""Number of unchanged members that one step of a merge skips. That takes about as long
as adding one new member."""

BYTES_PER_NODE = 400
"""Approximate memory for a member in a queued push/pull, without its name and tags."""

DIGEST_REFRESH_INTERVAL = 0.5
"""Seconds for which acks reuse the same digest, so that a flood of pings is cheap."""

DIGEST_MAX_AGE_PERIODS = 3
"""Number of probe periods for which a received digest is considered current. The digest
from our successor on the ring is refreshed every two periods."""

CATCH_UP_ACK_COUNT = 4
"""Number of recent acks that are searched for two members that agree on a digest."""


class Purpose(Enum):
    """The reason for a push/pull."""

    JOIN = auto()
    """This node is joining the cluster through a seed."""
    FOLLOW_UP = auto()
    """This node has just joined, and may have missed others that joined with it."""
    ROUTINE = auto()
    """Either node may have missed some gossip."""
    RECONNECT = auto()
    """This node is trying to rejoin through a member that it lost contact with."""
    HEAL = auto()
    """The other node was on the far side of a partition."""


class PushPullStream(Struct, frozen=True, eq=False):
    """The handle for the stream of a push/pull that this node started."""

    purpose: Purpose
    address: Address
    opened_at: float


def start_push_pull(
    state: MembershipState,
    address: Address,
    purpose: Purpose,
    now: float,
    *,
    alive_only: bool = False,
    expected: NodeName = NO_NAME,
) -> Effect:
    """
    Return an effect that starts a push/pull with the node at an address.

    Pass a member's name as ``expected`` unless the member has just answered there.
    """
    join = purpose in (Purpose.JOIN, Purpose.RECONNECT)
    request = _snapshot(state, now, join=join, alive_only=alive_only)
    return events.OpenStream(
        stream=PushPullStream(purpose=purpose, address=address, opened_at=now),
        to=address,
        message=request,
        timeout=state.config.tcp_timeout,
        expected=expected,
    )


def handle_request(
    state: MembershipState, stream: Hashable, remote: PushPull, now: float
) -> list[Effect]:
    """
    Respond to a push/pull request, then merge the sender's state.

    Responding first avoids echoing the sender's own state back to it.
    """
    if remote.join and state.push_pull.is_merging_cluster:
        # The newcomer would take a part of the cluster for all of it.
        return [events.RespondOnStream(stream, memberlist.Err(error=BUSY))]
    is_newcomer = remote.join and len(remote.nodes) == 1
    if is_newcomer and len(state.members) >= LARGE_PUSH_PULL_MEMBERS:
        response = _list_for_newcomer(state, remote.nodes[0], now)
    else:
        response = _snapshot(state, now, join=remote.join, alive_only=False)
    return [events.RespondOnStream(stream, response), *merge(state, remote, now)]


def _list_for_newcomer(
    state: MembershipState, newcomer: NodeState, now: float
) -> PushPull:
    response = state.push_pull.shared_response
    is_due = state.pace.allows(LISTS_FOR_NEWCOMERS, now)
    if is_due or response is None or _lacks_rival(state, response, newcomer):
        response = _snapshot(state, now, join=True, alive_only=False)
        state.push_pull.shared_response = response
    return response


def _lacks_rival(
    state: MembershipState, response: PushPull, newcomer: NodeState
) -> bool:
    """Return whether a list would not show a newcomer that its name has been taken."""
    rival = state.members.get(newcomer.name)
    if rival is None or not rival.is_live or rival.address == newcomer.address:
        return False
    return rival.as_node_state() not in response.nodes


def _snapshot(
    state: MembershipState, now: float, *, join: bool, alive_only: bool
) -> PushPull:
    nodes = tuple(
        member.as_node_state()
        for member in state.members
        if member.in_table and (member.state is State.ALIVE or not alive_only)
        if not state.is_unconfirmed(member)
    )
    return PushPull(join=join, nodes=nodes, user_state=local_state(state, now))


# --- Joining --------------------------------------------------------------------------


def handle_join_response(
    state: MembershipState, stream: PushPullStream, response: Message, now: float
) -> list[Effect]:
    """Merge a seed's response and announce our join, or report why the join failed."""
    seed = stream.address
    if isinstance(response, memberlist.Err):
        reason = f"the seed rejected the join: {response.error}"
    elif not isinstance(response, PushPull):
        reason = f"the seed responded with {type(response).__name__}, not a member list"
    elif conflict := find_version_conflict(state, response):
        reason = f"the seed's cluster is incompatible: {conflict}"
    elif not state.work.has_room(_estimate_size(response)):
        reason = f"this node is {BUSY}; try again shortly"
    else:
        joined = events.Joined(
            address=seed,
            members=len(response.nodes),
            is_name_reused=_is_name_reused(state, response),
        )
        rival = _find_rival(state, response, now)
        if rival is not None:
            state.names.claimed_at = now
        is_known = any(node.name == state.local.name for node in response.nodes)
        if len(response.nodes) >= len(state.members) + LARGE_PUSH_PULL_MEMBERS:
            state.push_pull.is_merging_cluster = True
        finish = partial(_finish_join, state, joined, rival, state.local.status_ltime)
        return merge(
            state,
            response,
            now,
            then=finish,
            sent_after=stream.opened_at,
            is_new_cluster=not is_known,
        )
    return [Notify(events.JoinFailed(address=seed, reason=reason))]


def handle_follow_up_response(
    state: MembershipState, stream: PushPullStream, response: PushPull, now: float
) -> list[Effect]:
    """Merge a follow-up push/pull, and schedule another if it added any members."""
    repeat = partial(_schedule_follow_up, state, state.members.count)
    return merge(state, response, now, then=repeat, sent_after=stream.opened_at)


def _is_name_reused(state: MembershipState, response: PushPull) -> bool:
    local = state.local
    for node in response.nodes:
        if node.name == local.name:
            key = verified_key(node.meta, node.name, state.label)
            return (node.address, key) != (local.address, local.key)
    # Only Serf's state has the members that have been gone for a while.
    theirs = decode_as(SerfState, response.user_state)
    return theirs is not None and local.name in theirs.status_ltimes


def _find_rival(state: MembershipState, response: PushPull, now: float) -> Alive | None:
    """
    Return the node that already has our name in the cluster that we are joining.

    The node is returned even if the seed lists it as dead, because the report of its
    death may be wrong. The result is None if this node already belongs to a cluster
    with other live members. Members that were discovered only a moment ago do not
    count, because their packets may have overtaken the seed's response.
    """
    for member in state.members.others():
        if member.is_live and member.first_seen_at < now - MIN_MEMBER_AGE:
            return None
    for node in response.nodes:
        address = state.local_node.with_default_port(node.address)
        if node.name == state.local.name and address != state.local.address:
            return _as_alive(node, address)
    return None


def _finish_join(
    state: MembershipState,
    joined: events.Joined,
    rival: Alive | None,
    last_intent_ltime: int,
    now: float,
) -> list[Effect]:
    state.push_pull.is_merging_cluster = False
    # A restarted node joins through several members, and every member would forward and
    # save each of its intents. One is enough, unless the seed knew of a later one. Serf
    # agents advance the time of a leave whenever they pass it on.
    is_announced = 0 < last_intent_ltime == state.local.status_ltime
    effects = [] if is_announced and not state.members.agents else broadcast_join(state)
    effects.append(Notify(joined))
    effects += _schedule_follow_up(state, previous_count=0, now=now)
    if rival is not None and rival.node == state.local.name:
        effects.append(events.NameClaimed(rival))
    return effects


def _schedule_follow_up(
    state: MembershipState, previous_count: int, now: float
) -> list[Effect]:
    """
    Schedule another push/pull if the member list has grown.

    When many nodes join at once, each can miss those that join just after it. The other
    members still believe that the cluster is small, so they stop gossiping too early.
    """
    if state.push_pull.follow_up_scheduled or state.members.count <= previous_count:
        return []
    state.push_pull.follow_up_scheduled = True
    return [after(FOLLOW_UP_DELAY, _start_follow_up)]


def _start_follow_up(state: MembershipState, now: float) -> list[Effect]:
    state.push_pull.follow_up_scheduled = False
    return [
        start_push_pull(state, partner.address, Purpose.FOLLOW_UP, now)
        for partner in detours.choose_direct(state, 1)
    ]


# --- Merging --------------------------------------------------------------------------


def merge(
    state: MembershipState,
    remote: PushPull,
    now: float,
    then: Step | None = None,
    *,
    sent_after: float = NEVER,
    is_new_cluster: bool = False,
) -> list[Effect]:
    """
    Merge another node's state into ours, a few members at a time.

    Args:
        state: The membership state.
        remote: The other node's state.
        now: The current time in seconds.
        then: A step to run after the merge. It does not run if the merge is rejected.
        sent_after: When this node asked for the state, if it did.
        is_new_cluster: Whether this node is joining a cluster that does not know it.
    """
    conflict = find_version_conflict(state, remote)
    if conflict:
        message = f"rejected a push/pull: {conflict}"
        return [Count("dropped.versions"), *state.warn_once(state.local.name, message)]
    size = _estimate_size(remote)
    if not state.work.has_room(size):
        return [Count("dropped.push_pull_limit")]

    if not state.resumption.may_have_waited(now, sent_after):
        _confirm_members(state, remote)
    effects: list[Effect] = []
    if remote.rejected:
        effects.append(Count("dropped.node_state", amount=remote.rejected))
    # The members that a lone node learns of know each other already. Telling them about
    # each other, as memberlist does, would make every join cost n messages per member.
    spread = state.members.live_count > 1
    steps = _merge_steps(
        state,
        remote,
        then,
        sent_after=sent_after,
        is_new_cluster=is_new_cluster,
        spread=spread,
    )
    return effects + state.work.submit(steps, size, now)


def _confirm_members(state: MembershipState, remote: PushPull) -> None:
    """Learn from a current list which members have survived this node's pause."""
    unconfirmed = state.resumption.unconfirmed
    for node in remote.nodes if unconfirmed else ():
        member = state.members.get(node.name)
        if (
            member
            and node.state is State.ALIVE
            and node.incarnation >= member.incarnation
        ):
            unconfirmed.discard(node.name)
    state.push_pull.is_due_after_stall = False


def find_version_conflict(state: MembershipState, remote: PushPull) -> str | None:
    """
    Describe why two member lists have incompatible protocol versions, if they do.

    The alive members of both lists must have a range of versions in common, and every
    listed member must be using a version in that range. As in memberlist, a single
    incompatible member causes the whole push/pull to be rejected.

    Returns:
        A human-readable description of the conflict, or None if there is no conflict.
    """
    in_table = [member for member in state.members if member.in_table]
    nodes: list[MemberRecord | NodeState] = [*in_table, *remote.nodes]
    # Most members have identical versions, so check one example of each combination.
    examples = {(node.vsn, node.state): node.name for node in nodes}
    alive_vsns = [vsn for vsn, node_state in examples if node_state is State.ALIVE]

    for layer in PROTOCOL_LAYERS:
        ranges = [version_range(vsn, layer) for vsn in alive_vsns]
        lowest = max((versions.minimum for versions in ranges), default=0)
        highest = min((versions.maximum for versions in ranges), default=255)
        for (vsn, _), name in examples.items():
            current = version_range(vsn, layer).current
            if not lowest <= current <= highest:
                return (
                    f"{name} uses {layer} version {current}, but the alive members"
                    f" share only versions {lowest} to {highest}"
                )
    return None


def _estimate_size(remote: PushPull) -> int:
    variable = sum(text_size(node.name) + len(node.meta) for node in remote.nodes)
    return len(remote.nodes) * BYTES_PER_NODE + variable + len(remote.user_state)


def _merge_steps(
    state: MembershipState,
    remote: PushPull,
    then: Step | None,
    *,
    sent_after: float,
    is_new_cluster: bool,
    spread: bool,
) -> Iterator[Step]:
    for number, node in enumerate(remote.nodes, start=1):
        if number % MEMBERS_CHECKED_PER_STEP == 0:
            yield _do_nothing
        member = state.members.get(node.name)
        # Usually nearly every member is unchanged. Those do not get a step each.
        if (
            member is None
            or member is state.local
            or not member.is_up_to_date_with(node)
        ):
            yield partial(
                _merge_node, state, node, sent_after=sent_after, spread=spread
            )
    yield from merge_remote_state(
        state, remote.user_state, is_new_cluster=is_new_cluster
    )
    if then is not None:
        yield then


def _do_nothing(now: float) -> list[Effect]:
    """Do nothing. This step makes an unchanged member count toward the work limit."""
    return []


def _merge_node(
    state: MembershipState,
    node: NodeState,
    now: float,
    *,
    sent_after: float,
    spread: bool,
) -> list[Effect]:
    """Merge one member from a push/pull."""
    if node.state is State.ALIVE:
        claim = _as_alive(node, node.address)
        effects = receive_alive(state, claim, now, sent_after=sent_after)
        if node.name == state.local.name and effects == [events.NameClaimed(claim)]:
            # The check must start before the rival's intents are merged as our own.
            return handle_name_claimed(state, claim, now)
        return effects if spread else without_spreading(effects)
    return _merge_accusation(state, node, now)


def _merge_accusation(
    state: MembershipState, node: NodeState, now: float
) -> list[Effect]:
    """
    Merge a member that a push/pull lists as suspect, dead or left.

    A member is never marked dead just because the other node lists it as dead. It is
    pinged or suspected instead, which gives it a chance to refute.
    """
    member = state.members.get(node.name)
    if member is not None and member is not state.local:
        return _merge_accusation_of_peer(state, member, node, now)
    is_own_death = member is state.local and node.state is State.DEAD
    if node.state is State.LEFT or is_own_death:
        return _apply_as_leave(state, node, now)
    return _apply_as_suspicion(state, node, now)


def _merge_accusation_of_peer(
    state: MembershipState, member: MemberRecord, node: NodeState, now: float
) -> list[Effect]:
    """Merge an accusation of another member that this node already lists."""
    if member.is_live and verified_key(node.meta, node.name, state.label) != member.key:
        # The record describes a previous owner of the name.
        return []
    if node.state is State.LEFT:
        return _apply_as_leave(state, node, now)
    if node.state is State.DEAD and not state.members.can_reach(member):
        return _accept_death_unchecked(state, node, now)
    if member.state is State.ALIVE:
        return ping_accused(state, member, node.incarnation, now)
    if is_left_to_accuser(state, member, now):
        return []
    return _apply_as_suspicion(state, node, now)


def _apply_as_leave(
    state: MembershipState, node: NodeState, now: float
) -> list[Effect]:
    # For this node's own record, ``apply_dead`` refutes the claim.
    dead = memberlist.Dead(incarnation=node.incarnation, node=node.name, by=node.name)
    return apply_dead(state, dead, now)


def _apply_as_suspicion(
    state: MembershipState, node: NodeState, now: float
) -> list[Effect]:
    suspicion = memberlist.Suspect(
        incarnation=node.incarnation, node=node.name, by=state.local.name
    )
    return apply_suspect(state, suspicion, now)


def _accept_death_unchecked(
    state: MembershipState, node: NodeState, now: float
) -> list[Effect]:
    """
    Accept that a Serf agent is dead, since this node is relayed and cannot ping it.
    """
    dead = memberlist.Dead(
        incarnation=node.incarnation, node=node.name, by=state.local.name
    )
    # The report may be outdated, so this node does not spread it.
    return without_spreading(apply_dead(state, dead, now))


def _as_alive(node: NodeState, address: Address) -> Alive:
    return Alive(
        incarnation=node.incarnation,
        node=node.name,
        address=address,
        meta=node.meta,
        vsn=node.vsn,
    )


# --- Digests --------------------------------------------------------------------------
#
# The ack to a gossipchat node's probe carries a digest. Comparing digests shows whether
# a push/pull is needed, so they must cover whatever decides a member's status.
#
# The first part covers the live members and Serf's event clock. If there are dead
# members, a second part covers their names, because one node may list a member as dead
# and another as left. A newcomer never learns of earlier deaths, so that part can
# differ for a day. It therefore only keeps periodic push/pulls from being skipped.
#
# An old digest may differ only because an update was still spreading at the time, so
# only those from the last few periods are used. That is enough. Each node probes its
# successor every other period, and if any two nodes disagree, then so do two neighbors
# somewhere on the ring.


def run_periodic_push_pull(state: MembershipState, now: float) -> list[Effect]:
    """Start a push/pull, if possible with a member whose digest differs from ours."""
    timer = after(_push_pull_interval(state), run_periodic_push_pull)
    partners = detours.choose_direct(state, 1)

    cutoff = now - DIGEST_MAX_AGE_PERIODS * state.config.probe_interval
    compared = [member for member in state.members if _has_digest_since(member, cutoff)]
    digest = current_digest(state)
    differing = [member for member in compared if member.digest != digest]
    # Serf agents send no digests, so a push/pull with one is never skipped.
    partner_has_identity = any(partner.key for partner in partners)
    in_sync = partner_has_identity and bool(compared) and not differing
    # Equal event clocks do not show that no event is missing in between.
    in_sync = in_sync and not state.serf.event_repairs_due
    # While a group fails or returns, the lists differ anyway, and the links are faster.
    is_changing = state.is_group_failure or state.healing.progress.is_under_way(now)
    is_needless = in_sync or (partner_has_identity and is_changing)
    if is_needless and state.push_pull.skipped < MAX_SKIPPED:
        state.push_pull.skipped += 1
        return [Count("push_pulls.skipped"), timer]

    if partner_has_identity and differing:
        partners = [state.rng.choice(differing)]
    state.push_pull.skipped = 0
    state.serf.event_repairs_due = max(0, state.serf.event_repairs_due - 1)
    effects = [
        start_push_pull(
            state, partner.address, Purpose.ROUTINE, now, expected=partner.name
        )
        for partner in partners
    ]
    return [*effects, timer]


def repair_events(state: MembershipState, now: float) -> list[Effect]:
    """Start a push/pull if events come too fast to wait for the periodic one."""
    if state.serf.event_turnover < EVENTS_PER_REPAIR:
        return []
    state.serf.event_turnover = 0
    return [
        start_push_pull(
            state, partner.address, Purpose.ROUTINE, now, expected=partner.name
        )
        for partner in detours.choose_direct(state, 1)
    ]


def catch_up(state: MembershipState, now: float) -> list[Effect]:
    """
    Start a push/pull if this node seems to have missed an update.

    An update was probably missed if the last two members that acked our probes reported
    the same member list digest, while our own digest is different and has not changed
    since before their acks. A node that has learned of members only through gossip
    also needs a push/pull, before it can accept events and queries. Call this once per
    probe period.
    """
    push_pull = state.push_pull
    digest = _live_digest(state)
    if push_pull.stable_digest != digest:
        push_pull.stable_digest = digest
        push_pull.stable_since = now
    # Merging thousands of members takes several periods, and may well be all we need.
    if state.work.jobs:
        return []

    if state.serf.events.is_synced:
        partner = _find_member_ahead(state, digest)
    else:
        partner = next(iter(detours.choose_direct(state, 1)), None)
    if partner is None:
        return []
    interval = _push_pull_interval(state)
    recent = [time for time in push_pull.catch_up_times if now - time < interval]
    if len(recent) >= MAX_CATCH_UPS:
        return []
    push_pull.catch_up_times = (*recent, now)
    return [
        Count("push_pulls.catch_up"),
        start_push_pull(state, partner.address, Purpose.ROUTINE, now),
    ]


def catch_up_after_stall(
    state: MembershipState, gap: float, now: float
) -> list[Effect]:
    """
    Start a push/pull if this node was stalled long enough to miss gossip about a death.

    A laptop that wakes up would otherwise list dead members as alive until it has
    compared enough digests. ``gap`` is the length of the stall in seconds.
    """
    if gap >= state.config.verification_window:
        state.push_pull.resumed_at = now
    if gap < LONG_STALL:
        return []
    state.push_pull.slept_at = now
    state.push_pull.is_due_after_stall = True
    return ask_for_current_lists(state, now)


def ask_for_current_lists(state: MembershipState, now: float) -> list[Effect]:
    """Start push/pulls with a few members, to learn what happened during a stall."""
    return [
        start_push_pull(
            state, partner.address, Purpose.ROUTINE, now, expected=partner.name
        )
        for partner in detours.choose_direct(state, PARTNERS_AFTER_STALL)
    ]


def digest_for(state: MembershipState, recipient: NodeName, now: float) -> bytes:
    """Return the digest to send in an ack. Serf agents are not sent a digest."""
    member = state.members.get(recipient)
    if member is None or member.key is None:
        return b""
    push_pull = state.push_pull
    if now - push_pull.advertised_at >= DIGEST_REFRESH_INTERVAL:
        push_pull.advertised_digest = current_digest(state)
        push_pull.advertised_at = now
    return push_pull.advertised_digest


def current_digest(state: MembershipState) -> bytes:
    """Return the digest of the member list and Serf's event clock."""
    dead = state.members.dead_digest
    return _live_digest(state) + (dead.to_bytes(DIGEST_BYTES) if dead else b"")


def _live_digest(state: MembershipState) -> bytes:
    combined = state.members.live_digest ^ digest_term(
        str(state.serf.event_clock.value)
    )
    return combined.to_bytes(DIGEST_BYTES)


def _find_member_ahead(
    state: MembershipState, our_digest: bytes
) -> MemberRecord | None:
    """
    Return a member whose member list seems to be newer than ours, if there is one.

    This is the member that acked most recently, provided that the last two members to
    ack reported the same digest of the live members and that it differs from ours.
    """
    acks = islice(reversed(state.probing.recent_acks), CATCH_UP_ACK_COUNT)
    members = state.members.named(dict.fromkeys(acks))
    if len(members) < 2:
        return None
    latest, previous = members[:2]
    # A digest in an ack can be slightly out of date, so allow for that.
    cutoff = state.push_pull.stable_since + DIGEST_REFRESH_INTERVAL
    if not (_has_digest_since(latest, cutoff) and _has_digest_since(previous, cutoff)):
        return None
    their_digest = latest.digest[:DIGEST_BYTES]
    if their_digest == our_digest or not previous.digest.startswith(their_digest):
        return None
    return latest


def _has_digest_since(member: MemberRecord, cutoff: float) -> bool:
    is_current = member.acked_at >= cutoff and member.state is State.ALIVE
    return is_current and bool(member.digest)


def _push_pull_interval(state: MembershipState) -> float:
    """Return the push/pull interval, which grows with the cluster to limit traffic."""
    doublings = max(0, ceil(log2(len(state.members) / SCALE_THRESHOLD)))
    return state.config.push_pull_interval * (doublings + 1)
