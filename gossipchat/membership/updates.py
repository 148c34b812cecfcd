"""
Claims that arrive are applied to the member list, and passed on if they are news.

``apply_alive``, ``apply_suspect`` and ``apply_dead`` are memberlist's ``aliveNode``,
``suspectNode`` and ``deadNode``. ``members`` says which claim wins, ``admission`` whose
may be believed at all, ``refutation`` answers what is said of this node.

A suspicion begins in ``_suspect``. It ends in ``_adopt`` (refuted) or in ``_die``.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.effects import (
    Count,
    MemberForgotten,
    Notify,
    StartTimer,
    Warned,
    WarningOver,
)
from gossipchat.membership.admission import (
    Credentials,
    has_room,
    object_to_vsn,
    read_credentials,
    who_gives_way,
)
from gossipchat.membership.events import (
    Effect,
    ForgetMember,
    MemberChanged,
    NameClaimed,
    RememberMember,
    Returned,
    Status,
    Suspected,
)
from gossipchat.membership.members import (
    MAX_FIRST_INCARNATION,
    MemberRecord,
    SerfStatus,
    leaps,
    supersedes,
)
from gossipchat.membership.refutation import refute_alive, refute_suspicion
from gossipchat.membership.state import MembershipState
from gossipchat.membership.suspicion import Suspicion, SuspicionTimeout
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Alive, Dead, State, Suspect, encode

CLAIM_KEPT_FOR = 30.0
"""Seconds for which a claim that a member is at another address stays usable."""

ALONE = "alone"
"""The kind of the warning that nobody else is alive."""


def apply_alive(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """*claim* says that a member lives, and where."""
    if not claim.address.port:
        claim = replace(claim, address=state.me.reached_at(claim.address))
    if claim.node == state.us.name:
        return refute_alive(state, claim, now)
    if objections := object_to_vsn(state, claim.node, claim.vsn):
        return objections
    entry = state.members.get(claim.node)
    if _is_leap(entry, claim):
        return [Count("dropped.leap")]
    if not _is_news(entry, claim):
        return []
    if entry is None and not has_room(state, now):
        return [Count("dropped.members-full")]
    credentials, effects = read_credentials(state, claim.node, claim.meta)
    if entry is None:
        return effects + _admit(state, claim, credentials, now)
    if (entry.address, entry.key) != (claim.address, credentials.key):
        return [*effects, NameClaimed(claim)]
    return effects + _adopt(state, entry, entry.status, claim, credentials, now)


def take_over(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """*claim* was looked into (``names``): the name is that member's now."""
    entry = state.members.get(claim.node)
    if entry is None or entry is state.us:
        return []
    if _is_leap(entry, claim) or not _is_news(entry, claim):
        return []
    credentials, effects = read_credentials(state, claim.node, claim.meta)
    return effects + _adopt(state, entry, entry.status, claim, credentials, now)


def apply_suspect(state: MembershipState, claim: Suspect, now: float) -> list[Effect]:
    """Somebody got no answer from a member."""
    if claim.node == state.us.name:
        return refute_suspicion(state, claim, now)
    entry = state.members.get(claim.node)
    if entry is None or not entry.listed:
        return []
    if leaps(claim.incarnation, entry.incarnation):
        return [Count("dropped.leap")]
    if not entry.lives:  # memberlist's exception: no suspicion wakes the dead
        return []
    if supersedes(claim.incarnation, State.SUSPECT, entry):
        return _suspect(state, entry, claim, now)
    same = claim.incarnation == entry.incarnation
    return _confirm(state, entry, claim, now) if same else []


def apply_dead(
    state: MembershipState, claim: Dead, now: float, proven: bool = False
) -> list[Effect]:
    """
    A member is dead, or says goodbye. (What others say is verified in ``death``.)

    *proven*: its process has ended, which may be news even of a member that is dead.
    """
    if claim.node == state.us.name:
        return refute_suspicion(state, claim, now)
    entry = state.members.get(claim.node)
    if entry is None or not entry.listed:
        return []
    if leaps(claim.incarnation, entry.incarnation):
        return [Count("dropped.leap")]
    if supersedes(claim.incarnation, _state_of(claim), entry):
        entry.ended = proven
        return _die(state, entry, claim, now)
    known = entry.state is State.DEAD and entry.incarnation == claim.incarnation
    if known and proven and not entry.ended:
        entry.ended = True
        return [Notify(MemberChanged(entry.as_member(), entry.status))]
    return []


# --- alive ----------------------------------------------------------------------------


def _is_leap(entry: MemberRecord | None, claim: Alive) -> bool:
    if entry is None or not entry.listed:
        return claim.incarnation > MAX_FIRST_INCARNATION
    return leaps(claim.incarnation, entry.incarnation)


def _is_news(entry: MemberRecord | None, claim: Alive) -> bool:
    """Any incarnation is, of a member that SWIM has forgotten, or at a new address."""
    if entry is None or not entry.listed or claim.address != entry.address:
        return claim.incarnation > 0
    return supersedes(claim.incarnation, State.ALIVE, entry)


def _admit(
    state: MembershipState, claim: Alive, credentials: Credentials, now: float
) -> list[Effect]:
    gone = who_gives_way(state, now)
    effects = forget_member(state, gone.name) if gone is not None else []
    entry = MemberRecord(claim.node, claim.address, met=now)
    return effects + _adopt(state, entry, None, claim, credentials, now)


def _adopt(
    state: MembershipState,
    entry: MemberRecord,
    was: Status | None,
    claim: Alive,
    credentials: Credentials,
    now: float,
) -> list[Effect]:
    shown = (was, entry.address, entry.key, entry.tags)
    if not (entry.listed and entry.state is State.ALIVE):
        entry.changed = now
    if not (entry.listed and entry.lives):
        _take_up_intent(state, entry, was, now)
    entry.incarnation, entry.state = claim.incarnation, State.ALIVE
    entry.ended = False
    entry.suspicion = None
    if entry.address != claim.address:
        entry.rtt, entry.rtts = None, ()
    entry.address, entry.meta, entry.vsn = claim.address, claim.meta, claim.vsn
    entry.tags, entry.key = credentials
    state.members.list_anew(entry)
    refuted = was is Status.SUSPECT
    effects: list[Effect] = [
        state.broadcasts.claim(entry.name, encode(claim), urgent=refuted)
    ]
    moved = (entry.address, entry.key) != shown[1:3]
    if moved or was in (None, Status.DEAD, Status.LEFT):
        effects += _store(entry, now)
        effects += _tell_if_alone(state)
    if shown != (entry.status, entry.address, entry.key, entry.tags):
        why = "moved" if was is Status.ALIVE and entry.address != shown[1] else WHY[was]
        effects.append(Notify(MemberChanged(entry.as_member(), was, why)))
        if was is Status.DEAD and entry.status is Status.ALIVE:
            effects.append(Returned(entry.name))
    return effects


WHY = {
    None: "joined",
    Status.SUSPECT: "refuted",
    Status.ALIVE: "updated",
    Status.DEAD: "returned",
    Status.LEFT: "returned",
}
"""What people are told of a member that is alive, by what it was before."""


def _take_up_intent(
    state: MembershipState, entry: MemberRecord, was: Status | None, now: float
) -> None:
    """Serf's view of a member that has come: what it intends may be known already."""
    entry.serf_status = SerfStatus.ALIVE
    intent = state.serf.recent_intent(entry.name, now) if was is None else None
    if intent is not None:
        entry.status_ltime = intent.ltime
        if intent.leaving:
            entry.serf_status = SerfStatus.LEAVING


# --- suspect --------------------------------------------------------------------------


class SuspicionDue(Struct, frozen=True):
    """
    Timer: *name* had time enough to refute, as of so many *confirmations*.

    *serial* tells this suspicion from earlier ones of the same member.
    """

    name: NodeName
    serial: int
    confirmations: int


def _suspect(
    state: MembershipState, entry: MemberRecord, claim: Suspect, now: float
) -> list[Effect]:
    was = entry.status
    if entry.state is not State.SUSPECT:
        entry.changed = now
    entry.incarnation, entry.state = claim.incarnation, State.SUSPECT
    state.members.take_off_ring(entry)
    timeout = SuspicionTimeout.of(state.config, len(state.members))
    entry.suspicion = Suspicion(state.next_seq_no(), timeout, now, {claim.by: None})
    state.suspects[entry.name] = None
    return [
        state.broadcasts.claim(entry.name, encode(claim)),
        Suspected(claim),
        *_suspicion_timer(entry, now),
        *_changed(entry, was, f"suspected by {claim.by}"),
        *_look_elsewhere(state, entry, now),
    ]


def _confirm(
    state: MembershipState, entry: MemberRecord, claim: Suspect, now: float
) -> list[Effect]:
    """Count an independent suspicion (Lifeguard): gossip it, shorten the timeout."""
    if entry.suspicion is None:
        return []
    if not entry.suspicion.confirm(claim.by):
        return [Suspected(claim)]
    told = state.broadcasts.claim(entry.name, encode(claim))
    return [told, Suspected(claim), *_suspicion_timer(entry, now)]


def overdue_suspect(state: MembershipState, due: SuspicionDue) -> MemberRecord | None:
    """Whose time is over; None if it refuted, or its time has changed."""
    entry = state.members.get(due.name)
    if entry is None or entry.suspicion is None:
        return None
    running = (entry.suspicion.serial, entry.suspicion.confirmations)
    return entry if running == (due.serial, due.confirmations) else None


def suspects(state: MembershipState) -> list[MemberRecord]:
    """All who are suspected now, in the order in which they were first."""
    found = [entry for entry in state.members.named(state.suspects) if entry.suspicion]
    state.suspects = {entry.name: None for entry in found}
    return found


def restart_suspicion(
    state: MembershipState, entry: MemberRecord, now: float
) -> list[Effect]:
    """Give a suspect all its time again."""
    if entry.suspicion is not None:
        entry.suspicion.restart(state.next_seq_no(), now)
    return _suspicion_timer(entry, now)


def restart_suspicions(state: MembershipState, now: float) -> list[Effect]:
    """We may have missed refutations: every suspect gets its time again."""
    timers: list[Effect] = []
    for entry in suspects(state):
        timers += restart_suspicion(state, entry, now)
    return timers


def _suspicion_timer(entry: MemberRecord, now: float) -> list[Effect]:
    suspicion = entry.suspicion
    if suspicion is None:
        return []
    due = SuspicionDue(entry.name, suspicion.serial, suspicion.confirmations)
    return [StartTimer(due, suspicion.left(now))]


# --- dead -----------------------------------------------------------------------------


def _state_of(claim: Dead) -> State:
    """From the member itself it is a goodbye, which beats anybody else's "dead"."""
    return State.LEFT if claim.by == claim.node else State.DEAD


def _die(
    state: MembershipState, entry: MemberRecord, claim: Dead, now: float
) -> list[Effect]:
    """Gossiped at once if it lived until now, shown to people, and kept on disk."""
    was, lived, suspicion = entry.status, entry.lives, entry.suspicion
    entry.incarnation, entry.state = claim.incarnation, _state_of(claim)
    state.members.take_off_ring(entry)
    entry.suspicion = None
    effects: list[Effect] = [
        state.broadcasts.claim(entry.name, encode(claim), urgent=lived)
    ]
    if lived:
        entry.changed = now
        leaving = entry.serf_status is SerfStatus.LEAVING
        entry.serf_status = SerfStatus.LEFT if leaving else SerfStatus.FAILED
    if entry.status is was:
        return effects
    why = ""
    if entry.status is Status.DEAD:
        why = f"declared by {claim.by}"
        if suspicion is not None and suspicion.confirmations:
            why += f", confirmed by {suspicion.confirmations}"
        effects += _tell_if_alone(state)
    effects += [*_store(entry, now), *_changed(entry, was, why)]
    return effects + _look_elsewhere(state, entry, now)


def _tell_if_alone(state: MembershipState) -> list[Effect]:
    """People hear of it when nobody else is alive any more, and when somebody is."""
    alone = not any(entry.lives for entry in state.members.others())
    if alone is state.alone:
        return []
    state.alone = alone
    if not alone:
        return [Notify(WarningOver(state.us.name, ALONE))]
    what = (
        "is alone: no other member answers. Either this machine is cut off from the"
        " network, or all the others are"
    )
    return [Notify(Warned(state.us.name, what, ALONE))]


def left_by_intent(entry: MemberRecord, now: float) -> list[Effect]:
    """A dead member turns out to have left on purpose."""
    was = entry.status
    entry.serf_status = SerfStatus.LEFT
    return [*_store(entry, now), *_changed(entry, was)]


def forget_member(state: MembershipState, name: NodeName) -> list[Effect]:
    """Keep nothing of *name* in memory."""
    state.members.forget(name)
    return [Notify(MemberForgotten(name))]


def remove_member(state: MembershipState, name: NodeName) -> list[Effect]:
    """Somebody wants *name* gone for good: from the disk as well."""
    state.forgotten.pop(name, None)
    return [*forget_member(state, name), ForgetMember(name)]


def forget_address(state: MembershipState, name: NodeName) -> list[Effect]:
    """The same of one that no list has any more, but that is still looked for."""
    gone = state.forgotten.pop(name, None)
    return [] if gone is None else [ForgetMember(name)]


def still_lives(
    state: MembershipState, entry: MemberRecord, now: float
) -> list[Effect]:
    """Tell the disk, now and then, that *entry* lives."""
    if now - entry.stored < state.config.remember_interval:
        return []
    return _store(entry, now)


def _store(entry: MemberRecord, now: float) -> list[Effect]:
    entry.stored = now
    left = entry.status is Status.LEFT
    return [RememberMember(entry.name, entry.address, entry.key, left=left)]


def _changed(entry: MemberRecord, was: Status, why: str = "") -> list[Effect]:
    if entry.status is was:
        return []
    return [Notify(MemberChanged(entry.as_member(), was, why))]


def retry_waiting_claim(state: MembershipState, now: float) -> list[Effect]:
    """
    Once a period: reconsider a claim that was put off because its member had just
    answered at the old address. If we alone know it there, nothing else would.
    """
    for entry in state.members.named(state.names.waiting):
        if entry.state is not State.ALIVE:
            return _look_elsewhere(state, entry, now)
    return []


def _look_elsewhere(
    state: MembershipState, entry: MemberRecord, now: float
) -> list[Effect]:
    """
    *entry* is suspected or dead: reconsider a recent claim that it has another address.
    That claim might never be gossiped again, if all others have accepted it.
    """
    claim, heard = state.names.waiting.pop(entry.name, (None, 0.0))
    if claim is None or now - heard > CLAIM_KEPT_FOR or claim.address == entry.address:
        return []
    return [NameClaimed(claim)]
