"""
Intents: members say that they join and that they are about to leave.

SWIM sees a member vanish; the intent says that it was meant. Intents carry Lamport
times, so that the newer one wins in whatever order they come.

A node that leaves tells its intent first, so that it shows as meant, then memberlist's
"dead" by its own word: each as often as any other message, or for ``LEAVE_TIMEOUT``
seconds. Pings are answered meanwhile, or a suspicion would overtake the news.
"""

from gossipchat.effects import Count, Notify
from gossipchat.membership.events import Effect, ForgetMember, LeaveDone
from gossipchat.membership.members import MemberRecord, SerfStatus
from gossipchat.membership.refutation import say_goodbye
from gossipchat.membership.state import LeavePhase, MembershipState, after
from gossipchat.membership.updates import left_by_intent, remove_member
from gossipchat.types import NodeName
from gossipchat.wire import serf as wire
from gossipchat.wire.memberlist import UserMessage
from gossipchat.wire.serf import Intent, JoinIntent, LeaveIntent, user_message

RECENT_INTENT_TIMEOUT = 300.0
"""Seconds for which a join or leave waits for its member to be known."""
PRUNE_WAIT = 6.0
"""Seconds that a member gets to leave when it is told to."""
LEAVE_TIMEOUT = 1.8
"""Seconds for each of the two steps of leaving, at most."""


def tell_join(state: MembershipState) -> list[Effect]:
    """Say that we are here, after whatever was said of us so far."""
    return _tell(state, JoinIntent(state.serf.clock.value, state.local.name))


def tell_gone(state: MembershipState, name: NodeName) -> list[Effect]:
    """Say that *name* is to be forgotten by all, as Serf's force-leave does."""
    return _tell(state, LeaveIntent(state.serf.clock.value, name, prune=True))


def _tell(state: MembershipState, intent: Intent) -> list[Effect]:
    if entry := state.members.get(intent.node):
        entry.status_ltime = intent.ltime
    message = user_message(wire.encode_serf(intent))
    queued = state.broadcasts.put(state.broadcasts.intents, message, intent.node)
    return [*state.serf.clock.witness(intent.ltime), *queued]


def hear_intent(
    state: MembershipState, intent: Intent, body: bytes | None, now: float
) -> list[Effect]:
    """
    A member has come (back), or is about to go; or somebody wants it gone.

    *body* is the message as it came, to be passed on; None: a push/pull implied it.
    """
    if intent.ltime > state.serf.clock.latest:
        return [Count("dropped.ltime")]
    effects = state.serf.clock.witness(intent.ltime)
    entry = state.members.get(intent.node)
    if entry is None:
        prunes = isinstance(intent, LeaveIntent) and intent.prune
        if prunes and intent.node in state.last_addresses:  # we still looked for it
            del state.last_addresses[intent.node]
            effects.append(ForgetMember(intent.node))
        if not _keep_for_later(state, intent, now):
            return effects
    elif intent.ltime <= entry.status_ltime:
        return effects
    elif isinstance(intent, JoinIntent):
        entry.status_ltime = intent.ltime
        if entry.serf_status is SerfStatus.LEAVING and entry is not state.local:
            entry.serf_status = SerfStatus.ALIVE
    elif entry is state.local and state.leave_phase is LeavePhase.STAYING:
        return effects + tell_join(state)  # whoever says so is wrong
    else:
        entry.status_ltime = intent.ltime
        effects += _leave(state, entry, intent.prune, now)
    if body is not None:
        effects += state.broadcasts.put(state.broadcasts.intents, user_message(body))
    return effects


def _keep_for_later(state: MembershipState, intent: Intent, now: float) -> bool:
    """
    Whether it is news, and so worth passing on; not if one that still counts had to go
    for it: were more under way than are remembered, they would go round for ever.
    """
    kept, known = state.serf.intents, state.serf.recent_intent(intent.node, now)
    if known is not None and intent.ltime <= known.ltime:
        return False
    full = intent.node not in kept and len(kept) >= state.config.max_intents
    crowded = full and state.serf.recent_intent(next(iter(kept)), now)
    kept.put(intent.node, (intent, now + RECENT_INTENT_TIMEOUT))
    return not crowded


def _leave(
    state: MembershipState, entry: MemberRecord, prune: bool, now: float
) -> list[Effect]:
    effects: list[Effect] = []
    if entry.serf_status is SerfStatus.ALIVE:
        entry.serf_status = SerfStatus.LEAVING
    elif entry.serf_status is SerfStatus.FAILED:
        effects += left_by_intent(entry, now)
    if not prune or entry is state.local:
        return effects
    if not entry.is_live:
        return effects + remove_member(state, entry.name)
    prune_later = after(PRUNE_WAIT, _prune, entry.name, entry.status_ltime)
    return [*effects, prune_later]


def _prune(
    state: MembershipState, name: NodeName, ltime: int, now: float
) -> list[Effect]:
    """It has had time to leave: forget it, unless it came back or said it stays."""
    entry = state.members.get(name)
    if entry is None or entry.is_live or entry.status_ltime != ltime:
        return []
    return remove_member(state, name)


def leave(state: MembershipState, now: float) -> list[Effect]:
    """Begin to leave. ``LeaveDone`` follows; at once, if nobody is there to be told."""
    if state.leave_phase is LeavePhase.GONE:
        return [Notify(LeaveDone())]
    return _end_phase(state, LeavePhase.STAYING, now)


def go_on_leaving(state: MembershipState, now: float) -> list[Effect]:
    """After each tick of gossip: the message that we wait for may have been told."""
    phase, queues = state.leave_phase, state.broadcasts
    if phase not in (LeavePhase.SENDING_INTENT, LeavePhase.SENDING_LEAVE):
        return []
    queue = queues.intents if phase is LeavePhase.SENDING_INTENT else queues.claims
    waits = queue.tells(state.local.name) and _living(state, 1)
    return [] if waits else _end_phase(state, phase, now)


def _end_phase(state: MembershipState, phase: LeavePhase, now: float) -> list[Effect]:
    """Go on to the next one, unless that was done. A timer ends each at the latest."""
    if phase is not state.leave_phase:
        return []
    us, few, wait = state.local, state.config.gossip_nodes, LEAVE_TIMEOUT
    if phase is LeavePhase.STAYING:
        us.serf_status = SerfStatus.LEAVING
        told = _tell(state, LeaveIntent(state.serf.clock.value, us.name))
    elif phase is LeavePhase.SENDING_INTENT:
        # directly, too: in a small cluster all gossip may go to the lately dead
        intent = UserMessage(wire.encode_serf(LeaveIntent(us.status_ltime, us.name)))
        told = say_goodbye(state, now)
        told += [one.packet(intent, state.death_of(us)) for one in _living(state, few)]
    elif phase is LeavePhase.SENDING_LEAVE and len(_living(state, few + 1)) > few:
        told, wait = [], state.config.leave_linger
    else:
        state.leave_phase = LeavePhase.GONE
        return [Notify(LeaveDone())]
    state.leave_phase = phase = LeavePhase(phase + 1)
    return [*told, after(wait, _end_phase, phase), *go_on_leaving(state, now)]


def _living(state: MembershipState, most: int) -> list[MemberRecord]:
    return state.members.choose(most, lambda entry: entry.is_live)
