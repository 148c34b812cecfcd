"""
Intents: members say that they join and that they are about to leave.

SWIM sees a member vanish; the intent says that it was meant. Intents carry Lamport
times, so that the newer one wins in whatever order they come.

A node that leaves tells its intent first, so that it shows as meant, then memberlist's
"dead" by its own word: each as often as any other message, or for ``leave_timeout``
seconds. Pings are answered meanwhile, or a suspicion would overtake the news.
"""

from __future__ import annotations

from msgspec import Struct

from gossipchat.effects import Notify, StartTimer
from gossipchat.membership.events import Effect, LeaveDone, SendPacket
from gossipchat.membership.members import MemberRecord, SerfStatus
from gossipchat.membership.refutation import say_goodbye
from gossipchat.membership.state import LeavePhase, MembershipState
from gossipchat.membership.updates import forget_address, left_by_intent, remove_member
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import UserMessage, encode
from gossipchat.wire.serf import JoinIntent, LeaveIntent, encode_serf


class PruneDue(Struct, frozen=True):
    """Timer: *name*, told at *ltime* to leave and be forgotten, had time to leave."""

    name: NodeName
    ltime: int


class LeaveDue(Struct, frozen=True):
    """Timer: *phase* took long enough."""

    phase: LeavePhase


def tell_join(state: MembershipState) -> list[Effect]:
    """Say that we are here, after whatever was said of us so far."""
    return _tell(state, JoinIntent(state.clock.value, state.us.name), state.us)


def tell_gone(state: MembershipState, name: NodeName) -> list[Effect]:
    """Say that *name* is to be forgotten by all, as Serf's force-leave does."""
    intent = LeaveIntent(state.clock.value, name, prune=True)
    gone = state.members.get(name) or MemberRecord(name, state.us.address)
    return _tell(state, intent, gone)


def _tell(
    state: MembershipState, intent: JoinIntent | LeaveIntent, about: MemberRecord
) -> list[Effect]:
    about.status_ltime = intent.ltime
    stored = state.clock.witness(intent.ltime)
    message = encode(UserMessage(encode_serf(intent)))
    queues = state.broadcasts
    return [*stored, *queues.put(queues.intents, message, about.name)]


def hear_intent(
    state: MembershipState,
    intent: JoinIntent | LeaveIntent,
    body: bytes | None,
    now: float,
) -> list[Effect]:
    """
    A member has come (back), or is about to go; or somebody wants it gone.

    *body* is the message as it came, which is passed on byte for byte; None: it was
    implied by a push/pull, and is not passed on.
    """
    leaves = isinstance(intent, LeaveIntent)
    effects = state.clock.witness(intent.ltime)
    entry = state.members.get(intent.node)
    if entry is None:
        if isinstance(intent, LeaveIntent) and intent.prune:
            effects += forget_address(state, intent.node)
        if state.recent_intents.keep(intent.node, intent.ltime, leaves, now):
            effects += _pass_on(state, body)
        return effects
    if intent.ltime <= entry.status_ltime:
        return effects
    we_leave = state.leave_phase > LeavePhase.STAYING
    if leaves and entry is state.us and not we_leave:
        return effects + tell_join(state)  # whoever says so is wrong
    entry.status_ltime = intent.ltime
    if isinstance(intent, LeaveIntent):
        effects += _leave(state, entry, intent.prune, now)
    elif entry.serf_status is SerfStatus.LEAVING and entry is not state.us:
        entry.serf_status = SerfStatus.ALIVE
    return effects + _pass_on(state, body)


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


def _pass_on(state: MembershipState, body: bytes | None) -> list[Effect]:
    if body is None:
        return []
    queues = state.broadcasts
    return [*queues.put(queues.intents, encode(UserMessage(body)))]


def leave(state: MembershipState, now: float) -> list[Effect]:
    """Begin. With nobody there to be told, that's all."""
    if state.leave_phase is LeavePhase.GONE:
        return [Notify(LeaveDone())]
    if state.leave_phase is not LeavePhase.STAYING:
        return []
    state.leave_phase = LeavePhase.LEAVING
    state.us.serf_status = SerfStatus.LEAVING
    told = _tell(state, LeaveIntent(state.clock.value, state.us.name), state.us)
    timer = StartTimer(LeaveDue(state.leave_phase), state.config.leave_timeout)
    return [*told, timer, *go_on_leaving(state, now)]


def leave_due(state: MembershipState, due: LeaveDue, now: float) -> list[Effect]:
    """The network is slow or full: go on without waiting longer."""
    if due.phase is not state.leave_phase:
        return []
    return [*_next_phase(state, now), *go_on_leaving(state, now)]


def go_on_leaving(state: MembershipState, now: float) -> list[Effect]:
    """After each tick of gossip: the message that we wait for may have been told."""
    effects: list[Effect] = []
    while _is_told(state):
        effects += _next_phase(state, now)
    return effects


def _is_told(state: MembershipState) -> bool:
    match state.leave_phase:
        case LeavePhase.LEAVING:
            told = not state.broadcasts.intents.tells(state.us.name)
        case LeavePhase.SAYING_GOODBYE:
            told = not state.broadcasts.tells(state.us.name)
        case _:
            return False
    return told or not _others(state, 1)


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
    parts = (encode(UserMessage(intent)), encode(state.death_of(state.us)))
    return [
        SendPacket(entry.address, parts, entry.takes_checksums)
        for entry in state.members.choose(
            state.config.gossip_nodes, lambda entry: entry.lives
        )
    ]


def _others(state: MembershipState, wanted: int) -> bool:
    """Whether at least *wanted* others live."""
    return len(state.members.choose(wanted, lambda entry: entry.lives)) >= wanted
