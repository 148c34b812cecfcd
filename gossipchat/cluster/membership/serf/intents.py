"""
Serf's join and leave intents, and the steps of a graceful leave.

SWIM only sees that a member has gone. A leave intent tells the cluster that the
departure was deliberate. Intents carry Lamport times, so the newest wins in whatever
order they arrive.

A leaving node first gossips its leave intent, and then memberlist's leave message,
which is a dead message about itself. Each phase lasts until the message has been sent
the usual number of times, or for ``LEAVE_PHASE_TIMEOUT`` at most. The node keeps acking
pings throughout, so that it is not suspected before the cluster learns that it left.

A node that is *draining* sends the intent ahead of those phases, by any length of time.
Others can then take over its work, while its links and relays keep working as before.

An intent names a member but not its run, so a late leave intent can be applied to the
member's successor, and a successor's join intent to a member that is draining. Only the
member knows whether it is leaving, so it refutes either. The regular probes of a member
carry its leave intent, which takes no further packets, however long the drain lasts.
"""

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count, Notify
from gossipchat.cluster.membership.core.members import (
    MAX_INCARNATION,
    MemberRecord,
    SerfStatus,
)
from gossipchat.cluster.membership.core.reaping import (
    persist_live_members,
    persist_member,
    remove_member,
)
from gossipchat.cluster.membership.core.state import (
    LeavePhase,
    MembershipState,
    NameCheck,
    after,
)
from gossipchat.cluster.membership.events import (
    Effect,
    ForgetMember,
    LeaveDone,
    LeaveIntentChanged,
    Spread,
    Status,
)
from gossipchat.cluster.membership.swim.refutation import announce_leave
from gossipchat.cluster.membership.swim.updates import (
    check_leave,
    mark_left,
)
from gossipchat.cluster.wire.memberlist import State, UserMessage
from gossipchat.cluster.wire.serf import (
    Intent,
    JoinIntent,
    LeaveIntent,
    encode_serf,
    user_message,
)

RECENT_INTENT_TIMEOUT = 300.0
"""Seconds for which an intent about an unknown member is buffered."""

PRUNE_DELAY = 6.0
"""Seconds that a live member has to finish leaving before a prune request is
applied."""

PRUNE_LEAD = 16
"""Lamport ticks by which a prune request is ahead of this node's clock. A Serf agent
advances the time of a member's leave in every push/pull, without telling anyone, and
ignores a request that is not newer."""

REJOIN_TIMEOUT = 15.0
"""Seconds after its join intent at which a member that had left counts as dead, unless
it is alive by then. The alive message may be late, or may have to be verified."""

LEAVE_PHASE_TIMEOUT = 1.8
"""Maximum seconds spent gossiping each of the two messages of a graceful leave."""


# --- Sending and receiving intents ----------------------------------------------------


def broadcast_join(state: MembershipState) -> list[Effect]:
    """Gossip a join intent for this node, superseding earlier intents about it."""
    if state.local.serf_status is not SerfStatus.ALIVE:
        # A join that was in progress must not cancel this node's leave.
        return repeat_intent_to_leave(state)
    if check := _check_of_rival(state):
        # If the rival is draining, a join under its name would cancel its leave.
        check.delays_join = True
        return []
    intent = JoinIntent(ltime=state.serf.clock.value, node=state.local.name)
    return _broadcast(state, intent)


def broadcast_prune(state: MembershipState, name: NodeName) -> list[Effect]:
    """Ask every node to forget a member, like ``serf force-leave -prune``."""
    return _broadcast(state, _prune_intent(state, name))


def force_leave(
    state: MembershipState, name: NodeName, now: float, *, prune: bool
) -> list[Effect]:
    """
    Announce that a member has left, like ``serf force-leave``.

    If the member is still alive, it refutes the announcement.
    """
    if prune:
        intent = _prune_intent(state, name)
    else:
        intent = LeaveIntent(ltime=state.serf.clock.value, node=name)
    return handle_intent(state, intent, encode_serf(intent), now)


def _prune_intent(state: MembershipState, name: NodeName) -> LeaveIntent:
    return LeaveIntent(ltime=state.serf.clock.value + PRUNE_LEAD, node=name, prune=True)


def handle_intent(
    state: MembershipState, intent: Intent, body: bytes | None, now: float
) -> list[Effect]:
    """
    Apply a join or leave intent, and pass it on if it is new.

    Args:
        state: The membership state.
        intent: The decoded intent.
        body: The original bytes to forward, or None if the intent was inferred from a
            push/pull and should not be gossiped.
        now: The current time in seconds.
    """
    if intent.ltime > state.serf.clock.limit:
        return [Count("dropped.ltime")]
    effects = state.serf.clock.witness(intent.ltime)

    member = state.members.get(intent.node)
    if member is None:
        effects += _prune_reaped_member(state, intent)
        if not _buffer_intent(state, intent, now):
            return effects
    elif _is_false_leave(state, intent):
        return effects + _refute_leave(state, intent, now, is_gossip=body is not None)
    elif _is_false_join(state, intent):
        # The delay paces the dispute with a successor that has yet to yield the name.
        delay = state.config.gossip_interval
        return [*effects, after(delay, _refute_join, intent.ltime)]
    elif intent.ltime <= member.status_ltime:
        return effects
    elif isinstance(intent, JoinIntent):
        effects += _apply_join_intent(state, member, intent, now)
    else:
        effects += _apply_leave_intent(state, member, intent, now)
        if body is None:
            # A push/pull mostly lists runs that have ended, so do not wait for a probe.
            effects += check_leave(state, member)

    if body is not None and state.broadcasts.fits(user_message(body)):
        effects.append(Spread(UserMessage(body)))
    return effects


def merge_intent(state: MembershipState, intent: Intent, now: float) -> list[Effect]:
    """
    Apply an intent that another node's push/pull implies.

    The intent is gossiped only if it decides between dead and left. The other nodes
    would otherwise report a false death, or miss a real one, until their own push/pull.
    """
    member = state.members.get(intent.node)
    if member is None:
        return handle_intent(state, intent, body=None, now=now)
    is_leave = isinstance(intent, LeaveIntent)
    is_known_leave = member.serf_status is SerfStatus.LEFT and not member.is_rejoining
    is_tie = intent.ltime == member.status_ltime and member.state is not State.ALIVE
    if is_leave and is_tie and not is_known_leave and not member.is_leaving:
        # The leave intent was lost, so this is the time of the preceding join. Serf
        # adds one in every push/pull, which lets an old leave overtake a later join.
        # A member that is alive may be a successor whose join intent is still to come.
        intent = LeaveIntent(ltime=intent.ltime + 1, node=intent.node)
    is_correction = member.status is (Status.DEAD if is_leave else Status.LEFT)
    body = encode_serf(intent) if is_correction else None
    return handle_intent(state, intent, body, now)


def merge_drain(
    state: MembershipState, intent: LeaveIntent, now: float
) -> list[Effect]:
    """
    Apply the leave intent of a member that another node lists as still running.

    A Serf agent lists such a member as having joined at the time of its leave intent.
    A node that heard from the agent first would ignore the intent for the whole drain.
    """
    member = state.members.get(intent.node)
    if member is None or member is state.local or not state.members.agents:
        return merge_intent(state, intent, now)
    if member.serf_status is SerfStatus.ALIVE and intent.ltime == member.status_ltime:
        effects = _apply_leave_intent(state, member, intent, now)
        return effects + check_leave(state, member)
    return merge_intent(state, intent, now)


def _check_of_rival(state: MembershipState) -> NameCheck | None:
    """Return the running check of whether another node has this one's name, if any."""
    checks = state.names.checks.values()
    return next((each for each in checks if each.name == state.local.name), None)


def _is_false_join(state: MembershipState, intent: Intent) -> bool:
    """Return whether an intent would cancel this node's leave."""
    local = state.local
    if not isinstance(intent, JoinIntent) or intent.node != local.name:
        return False
    return local.is_leaving and intent.ltime >= local.status_ltime


def _refute_join(state: MembershipState, ltime: int, now: float) -> list[Effect]:
    is_refuted = state.local.status_ltime > ltime
    return [] if is_refuted else repeat_intent_to_leave(state)


def _is_false_leave(state: MembershipState, intent: Intent) -> bool:
    """Return whether an intent wrongly says that this node is leaving."""
    if not isinstance(intent, LeaveIntent) or intent.node != state.local.name:
        return False
    return state.local.serf_status is SerfStatus.ALIVE


def _refute_leave(
    state: MembershipState, intent: Intent, now: float, *, is_gossip: bool
) -> list[Effect]:
    if _check_of_rival(state):
        # This applies to the rival, if this node yields the name and lists it.
        _buffer_intent(state, intent, now)
    local = state.local
    # On a tie with our join intent, each member keeps whichever it received first.
    if intent.ltime >= local.status_ltime:
        return broadcast_join(state)
    if not is_gossip:
        return []  # The other node gets our join intent from the same push/pull.
    # The sender has missed our join intent. The ack to its ping will carry this copy.
    join = encode_serf(JoinIntent(ltime=local.status_ltime, node=local.name))
    intents = state.broadcasts.intents
    return [*state.broadcasts.put(intents, user_message(join), about=local.name)]


def _broadcast(state: MembershipState, intent: Intent) -> list[Effect]:
    member = state.members.get(intent.node)
    if member is not None:
        member.status_ltime = intent.ltime
    body = encode_serf(intent)
    intents = state.broadcasts.intents
    return [
        *state.serf.clock.witness(intent.ltime),
        *state.broadcasts.put(intents, user_message(body), about=intent.node),
        Spread(UserMessage(body), is_gossiped=True),
    ]


def _prune_reaped_member(state: MembershipState, intent: Intent) -> list[Effect]:
    """Stop trying to reconnect to a reaped member if the intent asks to prune it."""
    is_prune = isinstance(intent, LeaveIntent) and intent.prune
    if not is_prune or not state.is_reaped(intent.node):
        return []
    state.last_addresses.pop(intent.node, None)
    state.reaped_left.pop(intent.node, None)
    state.saved_dead.pop(intent.node, None)
    return [ForgetMember(intent.node)]


def _buffer_intent(state: MembershipState, intent: Intent, now: float) -> bool:
    """
    Buffer an intent about an unknown member, and return whether to gossip it.

    An intent is not gossiped if it evicts another that has not expired. If more intents
    were circulating than the buffer can hold, each would look new every time it came
    back, and they would circulate forever.
    """
    serf = state.serf
    previous = serf.recent_intent(intent.node, now)
    if previous is not None and intent.ltime <= previous.ltime:
        return False
    evicts_unexpired = False
    if (
        intent.node not in serf.intents
        and len(serf.intents) >= state.config.max_intents
    ):
        oldest = next(iter(serf.intents))
        evicts_unexpired = serf.recent_intent(oldest, now) is not None
    serf.intents.put(intent.node, (intent, now + RECENT_INTENT_TIMEOUT))
    return not evicts_unexpired


def _apply_join_intent(
    state: MembershipState, member: MemberRecord, intent: JoinIntent, now: float
) -> list[Effect]:
    previous_ltime = member.status_ltime
    member.status_ltime = intent.ltime
    if member is state.local or member.is_rejoining:
        return []
    if member.status is Status.LEFT:
        member.is_rejoining = True
        if not previous_ltime:
            return []  # The time of the leave is unknown, so the join may be older.
        return [after(REJOIN_TIMEOUT, _fail_rejoin, member.name, intent.ltime)]
    effects: list[Effect] = []
    if member.is_leaving:
        state.members.set_serf_status(member, SerfStatus.ALIVE)
        effects.append(LeaveIntentChanged(member.name))
    # The time is needed on disk only to override a leave, and a newcomer has none.
    is_newcomer = not previous_ltime and member.incarnation == 1
    return effects if is_newcomer else [*effects, persist_member(state, member, now)]


def _fail_rejoin(
    state: MembershipState, name: NodeName, ltime: int, now: float
) -> list[Effect]:
    """Mark a member as dead if it joined after it left, but has not been seen alive."""
    member = state.members.get(name)
    if member is None or not member.is_rejoining:
        return []
    if member.status_ltime != ltime:
        # A later run is rejoining, and gets the whole timeout as well.
        return [after(REJOIN_TIMEOUT, _fail_rejoin, name, member.status_ltime)]
    previous = member.as_member()
    member.is_rejoining = False
    state.members.set_serf_status(member, SerfStatus.FAILED)
    if member.state is State.LEFT:
        # At the same incarnation, the old leave message would win again.
        incarnation = min(member.incarnation + 1, MAX_INCARNATION)
        state.members.set_state(member, incarnation, State.DEAD, now)
    return [
        persist_member(state, member, now),
        member.changed_from(previous, "rejoined, but is not responding"),
    ]


def _apply_leave_intent(
    state: MembershipState, member: MemberRecord, intent: LeaveIntent, now: float
) -> list[Effect]:
    member.status_ltime = intent.ltime
    member.is_rejoining = False
    effects: list[Effect] = []
    if member.serf_status is SerfStatus.ALIVE:
        state.members.set_serf_status(member, SerfStatus.LEAVING)
        effects.append(LeaveIntentChanged(member.name))
    elif not member.is_live and member is not state.local:
        effects += mark_left(state, member, now)

    if not intent.prune or member is state.local:
        return effects
    if member.is_live:
        return [*effects, after(PRUNE_DELAY, _prune, member.name, intent.ltime)]
    return effects + remove_member(state, member.name)


def _prune(
    state: MembershipState, name: NodeName, ltime: int, now: float
) -> list[Effect]:
    """Forget a pruned member, unless it is still live or a newer intent has arrived."""
    member = state.members.get(name)
    if member is None or member.is_live or member.status_ltime != ltime:
        return []
    return remove_member(state, name)


# --- Leaving --------------------------------------------------------------------------


def announce_intent_to_leave(state: MembershipState) -> list[Effect]:
    """Send this node's leave intent, unless it has sent one already."""
    if state.local.serf_status is not SerfStatus.ALIVE:
        return []
    return _broadcast_leave(state)


def repeat_intent_to_leave(state: MembershipState) -> list[Effect]:
    """If this node is draining, send a leave intent that supersedes all it has seen."""
    if state.local.is_leaving and state.leave_phase is LeavePhase.STAYING:
        return _broadcast_leave(state)
    return []


def start_leave(state: MembershipState, now: float) -> list[Effect]:
    """
    Start leaving the cluster gracefully.

    A ``LeaveDone`` notification follows, immediately if no other member is live.
    """
    if state.leave_phase is LeavePhase.GONE:
        return [Notify(LeaveDone())]
    return _finish_phase(state, LeavePhase.STAYING, now)


def continue_leave(state: MembershipState, now: float) -> list[Effect]:
    """Advance a graceful leave once our leave intent or leave message is gossiped."""
    phase = state.leave_phase
    if phase is LeavePhase.SENDING_INTENT:
        queue = state.broadcasts.intents
    elif phase is LeavePhase.SENDING_LEAVE:
        queue = state.broadcasts.claims
    else:
        return []
    # A program may send its last events just before it leaves.
    has_events = state.broadcasts.events.local_bytes > 0
    is_sending = has_events or queue.has_message_about(state.local.name)
    if is_sending and _choose_live(state, 1):
        return []
    return _finish_phase(state, phase, now)


def _finish_phase(
    state: MembershipState, phase: LeavePhase, now: float
) -> list[Effect]:
    """Start the next phase of a graceful leave, unless ``phase`` has already ended."""
    if phase is not state.leave_phase:
        return []
    timeout = LEAVE_PHASE_TIMEOUT
    if phase is LeavePhase.STAYING:
        effects = _broadcast_leave(state)
    elif phase is LeavePhase.SENDING_INTENT:
        effects = _send_leave_message(state, now)
    elif phase is LeavePhase.SENDING_LEAVE and _should_linger(state):
        effects = []
        timeout = state.config.leave_linger
    else:
        state.leave_phase = LeavePhase.GONE
        return [*persist_live_members(state, now), Notify(LeaveDone())]

    state.leave_phase = LeavePhase(phase + 1)
    effects.append(after(timeout, _finish_phase, state.leave_phase))
    return effects + continue_leave(state, now)


def _broadcast_leave(state: MembershipState) -> list[Effect]:
    state.local.serf_status = SerfStatus.LEAVING
    intent = LeaveIntent(ltime=state.serf.clock.value, node=state.local.name)
    return [LeaveIntentChanged(state.local.name), *_broadcast(state, intent)]


def _send_leave_message(state: MembershipState, now: float) -> list[Effect]:
    """
    Gossip the leave message, and also send it directly to a few live members.

    In a small cluster, all of the gossip could happen to go to recently dead members.
    """
    local = state.local
    effects = announce_leave(state, now)
    for member in _choose_live(state, state.config.gossip_nodes):
        effects.append(member.packet(local.leave_intent(), state.death_of(local)))
    return effects


def _should_linger(state: MembershipState) -> bool:
    """Return whether some live members must learn of our departure through gossip."""
    notified = state.config.gossip_nodes
    return len(_choose_live(state, notified + 1)) > notified


def _choose_live(state: MembershipState, count: int) -> list[MemberRecord]:
    return state.members.choose_live(count)
