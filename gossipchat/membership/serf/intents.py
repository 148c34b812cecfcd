"""
Intents: members say that they join and that they are about to leave.

SWIM sees a member vanish; the intent says that it was meant. Intents carry Lamport
times, so that the newer one wins in whatever order they come.

A node that leaves tells its intent first, so that it shows as meant, then memberlist's
"dead" by its own word: each as often as any other message, or for ``leave_timeout``
seconds. Pings are answered meanwhile, or a suspicion would overtake the news.
"""

from msgspec import Struct

from gossipchat.effects import Count, Notify, StartTimer
from gossipchat.membership.events import Effect, LeaveDone, SendPacket
from gossipchat.membership.members import MemberRecord, SerfStatus
from gossipchat.membership.refutation import say_goodbye
from gossipchat.membership.serf.state import RecentIntent
from gossipchat.membership.state import LeavePhase, MembershipState
from gossipchat.membership.updates import forget_address, left_by_intent, remove_member
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import encode
from gossipchat.wire.serf import JoinIntent, LeaveIntent, encode_serf, user_message

Intent = JoinIntent | LeaveIntent


class PruneDue(Struct, frozen=True):
    """Timer: *name*, told at *ltime* to leave and be forgotten, had time to leave."""

    name: NodeName
    ltime: int


class LeaveDue(Struct, frozen=True):
    """Timer: *phase* took long enough."""

    phase: LeavePhase


def tell_join(state: MembershipState) -> list[Effect]:
    """Say that we are here, after whatever was said of us so far."""
    return _tell(state, JoinIntent(state.serf.clock.value, state.us.name))


def tell_gone(state: MembershipState, name: NodeName) -> list[Effect]:
    """Say that *name* is to be forgotten by all, as Serf's force-leave does."""
    return _tell(state, LeaveIntent(state.serf.clock.value, name, prune=True))


def _tell(state: MembershipState, intent: Intent) -> list[Effect]:
    if entry := state.members.get(intent.node):
        entry.status_ltime = intent.ltime
    message = user_message(encode_serf(intent))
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
        if isinstance(intent, LeaveIntent) and intent.prune:
            effects += forget_address(state, intent.node)
        if not _keep_for_later(state, intent, now):
            return effects
    elif intent.ltime <= entry.status_ltime:
        return effects
    elif isinstance(intent, JoinIntent):
        entry.status_ltime = intent.ltime
        if entry.serf_status is SerfStatus.LEAVING and entry is not state.us:
            entry.serf_status = SerfStatus.ALIVE
    elif entry is state.us and state.leave_phase is LeavePhase.STAYING:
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
    leaving = isinstance(intent, LeaveIntent)
    until = now + state.config.recent_intent_timeout
    kept.put(intent.node, RecentIntent(intent.ltime, leaving, until))
    return not crowded


def _leave(
    state: MembershipState, entry: MemberRecord, prune: bool, now: float
) -> list[Effect]:
    effects: list[Effect] = []
    if entry.serf_status is SerfStatus.ALIVE:
        entry.serf_status = SerfStatus.LEAVING
    elif entry.serf_status is SerfStatus.FAILED:
        effects += left_by_intent(entry, now)
    if not prune or entry is state.us:
        return effects
    if not entry.lives:
        return effects + remove_member(state, entry.name)
    due = PruneDue(entry.name, entry.status_ltime)
    return [*effects, StartTimer(due, state.config.prune_wait)]


def prune_due(state: MembershipState, due: PruneDue) -> list[Effect]:
    """Forget it, unless it came back or said that it stays."""
    entry = state.members.get(due.name)
    if entry is None or entry.lives or entry.status_ltime != due.ltime:
        return []
    return remove_member(state, due.name)


def leave(state: MembershipState, now: float) -> list[Effect]:
    """Begin. With nobody there to be told, that's all."""
    if state.leave_phase is LeavePhase.GONE:
        return [Notify(LeaveDone())]
    if state.leave_phase is not LeavePhase.STAYING:
        return []
    state.leave_phase = LeavePhase.LEAVING
    state.us.serf_status = SerfStatus.LEAVING
    told = _tell(state, LeaveIntent(state.serf.clock.value, state.us.name))
    timer = StartTimer(LeaveDue(state.leave_phase), state.config.leave_timeout)
    return [*told, timer, *go_on_leaving(state, now)]


def leave_due(state: MembershipState, due: LeaveDue, now: float) -> list[Effect]:
    """The network is slow or full: go on without waiting longer."""
    if due.phase is not state.leave_phase:
        return []
    return [*_next_phase(state, now), *go_on_leaving(state, now)]


def go_on_leaving(state: MembershipState, now: float) -> list[Effect]:
    """After each tick of gossip: the message that we wait for may have been told."""
    match state.leave_phase:
        case LeavePhase.LEAVING:
            waits = state.broadcasts.intents.tells(state.us.name)
        case LeavePhase.SAYING_GOODBYE:
            waits = state.broadcasts.claims.tells(state.us.name)
        case _:
            return []
    if waits and _others(state, 1):
        return []
    return _next_phase(state, now) + go_on_leaving(state, now)


def _next_phase(state: MembershipState, now: float) -> list[Effect]:
    match state.leave_phase:
        case LeavePhase.LEAVING:
            state.leave_phase = LeavePhase.SAYING_GOODBYE
            said = say_goodbye(state, now)
            due = StartTimer(LeaveDue(state.leave_phase), state.config.leave_timeout)
            return [*said, *_tell_directly(state), due]
        case LeavePhase.SAYING_GOODBYE if _others(state, state.config.gossip_nodes + 1):
            state.leave_phase = LeavePhase.LINGERING
            return [StartTimer(LeaveDue(state.leave_phase), state.config.leave_linger)]
        case _:
            state.leave_phase = LeavePhase.GONE
            return [Notify(LeaveDone())]


def _tell_directly(state: MembershipState) -> list[Effect]:
    """
    Both messages straight to a few who live: in a small cluster all of gossip's quota
    may go to the lately dead and ride on pings to them.
    """
    intent = encode_serf(LeaveIntent(state.us.status_ltime, state.us.name))
    parts = (user_message(intent), encode(state.death_of(state.us)))
    return [
        SendPacket(entry.address, parts, entry.takes_checksums)
        for entry in state.members.choose(
            state.config.gossip_nodes, lambda entry: entry.lives
        )
    ]


def _others(state: MembershipState, wanted: int) -> bool:
    """Whether at least *wanted* others live."""
    return len(state.members.choose(wanted, lambda entry: entry.lives)) >= wanted
