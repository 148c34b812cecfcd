"""
Suspect a member, and declare it dead unless it refutes in time (SWIM, section 4.2).

Every node that learns of a suspicion starts a timer. Each further accuser shortens it,
as in Lifeguard (see ``core.suspicion_timeout``). A ``refutation`` ends the suspicion.

The timer alone decides only for Serf agents. A gossipchat node is usually declared dead
much sooner, and on better evidence (see ``extensions.verdicts``).
"""

from heapq import heappop, heappush

from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.core.suspicion_timeout import Suspicion
from gossipchat.cluster.membership.events import (
    Effect,
    Spread,
    Status,
    Suspected,
    SuspicionExpired,
)
from gossipchat.cluster.membership.swim.refutation import refute_suspicion
from gossipchat.cluster.membership.swim.updates import (
    apply_dead,
    retry_claim_for,
    supersedes,
)
from gossipchat.cluster.wire.memberlist import State, Suspect


def apply_suspect(state: MembershipState, claim: Suspect, now: float) -> list[Effect]:
    """Start or confirm a suspicion, like memberlist's ``suspectNode``."""
    member = state.members.get(claim.node)
    if member is state.local:
        return refute_suspicion(state, claim, now)
    if member is None or not member.in_table:
        return []

    if member.suspicion and claim.incarnation == member.incarnation:
        if member.suspicion.confirm(state.config, claim.by):
            return [Spread(claim), Suspected(claim)]
        return [Suspected(claim, moves_deadline=False)]
    # As in memberlist, a suspicion never revives a dead member, even if it is newer.
    if not member.is_live or not supersedes(claim.incarnation, State.SUSPECT, member):
        return []

    effects: list[Effect] = [Spread(claim), Suspected(claim)]
    previous = member.as_member()
    state.members.set_state(member, claim.incarnation, State.SUSPECT, now)
    member.accused_by = claim.by
    member.suspicion = Suspicion(
        cluster_size=len(state.members),
        raised_at=now,
        started_at=now,
        accusers={claim.by: None},
    )
    if previous.status is Status.ALIVE:
        reason = f"suspected by {claim.by}"
        effects.append(member.changed_from(previous, reason))
    return effects + retry_claim_for(state, member, now)


def handle_suspected(
    state: MembershipState, event: Suspected, now: float
) -> list[Effect]:
    """Start or move a suspect's timer."""
    suspect = state.members.suspects.get(event.suspicion.node)
    if suspect is None or not event.moves_deadline:
        return []
    return _start_suspicion_timer(state, suspect, now)


def _start_suspicion_timer(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[Effect]:
    """Queue a suspicion's deadline. Few are reached, so only the next has a timer."""
    if suspect.suspicion is None:
        return []
    due = suspect.suspicion.deadline(state.config)
    suspect.suspicion.timer_due = due
    deadlines = state.suspicion_deadlines
    is_earliest = not deadlines or due < deadlines[0][0]
    heappush(deadlines, (due, suspect.name))
    return [after(max(0.0, due - now), _handle_deadline, due)] if is_earliest else []


def _handle_deadline(state: MembershipState, due: float, now: float) -> list[Effect]:
    """Expire the suspicions that are due, and wait for the next one that stands."""
    deadlines = state.suspicion_deadlines
    if not deadlines or deadlines[0][0] > due:
        return []  # Another timer has handled this deadline.
    expired = {}
    effects: list[Effect] = []
    while deadlines:
        next_due, name = deadlines[0]
        suspect = state.members.suspects.get(name)
        if suspect and suspect.suspicion and suspect.suspicion.timer_due == next_due:
            if next_due > due:
                delay = max(0.0, next_due - now)
                effects.append(after(delay, _handle_deadline, next_due))
                break
            expired[suspect] = suspect.suspicion
        heappop(deadlines)
    for suspect, suspicion in expired.items():
        effects += _expire(state, suspect, suspicion, now)
    return effects


def _expire(
    state: MembershipState, suspect: MemberRecord, suspicion: Suspicion, now: float
) -> list[Effect]:
    """
    Declare a suspect dead, because it did not refute before its timeout expired.

    A gossipchat node or a paused member is checked first instead. Its timeout is
    restarted in case it responds.
    """
    if suspicion.deadline(state.config) > suspicion.timer_due:
        # ``discount_stall`` has postponed the deadline.
        return _start_suspicion_timer(state, suspect, now)
    if not state.members.can_reach(suspect):
        # A relayed node hears of a Serf agent only secondhand, and may have missed its
        # refutation. The verdict is left to the members that can ping it.
        return []
    was_paused = suspect.is_paused
    if not was_paused and not suspect.needs_verification:
        return apply_dead(state, state.death_of(suspect), now)

    suspicion.paused_until = None
    suspicion.started_at = now
    effects = _start_suspicion_timer(state, suspect, now)
    return [*effects, SuspicionExpired(name=suspect.name, was_paused=was_paused)]


def discount_stall(state: MembershipState, gap: float, now: float) -> None:
    """
    Leave a stall of this node out of the deadlines that are measured on the clock.

    The running timers are left alone and reschedule themselves when they fire. Starting
    thousands of new timers after a stall could cause another one.
    """
    state.pace.record_stall(gap, now)
    probing = state.probing
    probing.predecessor_seen_at = min(now, probing.predecessor_seen_at + gap)
    for suspect in state.members.suspects.values():
        if suspect.suspicion is not None:
            suspect.suspicion.postpone(state.config, gap, now)
