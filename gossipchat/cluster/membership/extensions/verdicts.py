"""
Decide on evidence whether a suspect is dead, instead of waiting for SWIM's timer.

That is both faster and less prone to false positives. There are three kinds of check,
and this module passes on the events that concern more than one of them:

1. ``verification``: a few nodes ping a suspect on every path.
2. ``death_check``: a node pings the suspect once more before it declares it dead, or
   accepts a report that may be out of date.
3. ``crash_check``: several nodes find that the member's host refuses connections, and
   it is declared dead without the other checks.

Each of these is a ``Check``: a series of pings in which a single ack prevents the
verdict. The pings of the first two kinds also carry the suspicion, so that a suspect
that is still running refutes it. The last two kinds declare the member dead, by
calling ``swim.updates.apply_dead``.

A suspect gets more time if its process is only paused (see ``pause``), or if the path
to it is slow (see ``round_trips``).

A check advances by one step per timer, however late the timer fires. A stall of this
node therefore neither counts against the suspect nor discards any evidence.
"""

from gossipchat.cluster.membership.core.members import MemberRecord, SerfStatus
from gossipchat.cluster.membership.core.state import (
    Check,
    CrashCheck,
    MembershipState,
    PauseCheck,
    Verification,
)
from gossipchat.cluster.membership.events import (
    Effect,
    Status,
    StreamFailed,
    SuspicionExpired,
)
from gossipchat.cluster.membership.extensions import pause
from gossipchat.cluster.membership.extensions.check_pings import (
    current_suspect,
    ping_over_tcp,
)
from gossipchat.cluster.membership.extensions.crash_check import (
    abandon_crash_check,
    ask_witnesses,
)
from gossipchat.cluster.membership.extensions.death_check import check_death
from gossipchat.cluster.membership.extensions.verification import (
    may_have_missed_connection,
    verify,
)
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.wire.memberlist import Dead, State, Suspect, UserMessage

VERDICT_GOSSIP_TIME = 3.0
"""Seconds after a verdict during which gossip can be expected to deliver it."""


def handle_suspect(state: MembershipState, claim: Suspect, now: float) -> list[Effect]:
    """
    Handle a suspect message that arrived in a packet.

    The member may have died or left without the accuser's knowledge, for example while
    the accuser's host was asleep. In that case, we tell the accuser. Otherwise it would
    wait for the maximum suspicion timeout, because no other node would confirm its
    suspicion, and then declare even a member that has left dead.
    """
    return _send_missed_verdict(state, claim, now) + apply_suspect(state, claim, now)


def handle_suspicion_expired(
    state: MembershipState, event: SuspicionExpired, now: float
) -> list[Effect]:
    """Verify a suspect whose timer has expired. A paused one gets a few last pings."""
    suspect = state.members.suspects[event.name]
    if event.was_paused:
        return check_death(state, suspect, state.death_of(suspect), now)
    return verify(state, suspect, now, is_corroborated=True)


def handle_check_answered(state: MembershipState, check: Check) -> list[Effect]:
    """Record that a checked member sent an ack directly, indirectly or over TCP."""
    check.answered = True
    if isinstance(check, PauseCheck):
        state.pause_checks -= 1
    if isinstance(check, CrashCheck):
        return abandon_crash_check(state, check)
    return []


def handle_tcp_failure(
    state: MembershipState, check: Check, failure: StreamFailed, now: float
) -> list[Effect]:
    """Record that a check's TCP ping failed, and act on the way in which it failed."""
    match check:
        case CrashCheck() if failure.refused:
            check.refused = True
            return ask_witnesses(state, check)
        case CrashCheck():
            return abandon_crash_check(state, check)
        case Verification() if may_have_missed_connection(state, check, failure):
            check.tcp_repeated = True
            return [ping_over_tcp(state, check, check.window)]
        case Verification():
            check.tcp_failed = True
        case PauseCheck():
            state.pause_checks -= 1
        case _:
            return []
    suspect = current_suspect(state, check)
    if suspect is None or check.answered:
        return []
    if failure.refused and suspect.suspicion is not None:
        suspect.suspicion.was_refused = True
    if not pause.looks_paused(state, check, failure):
        return []
    return pause.mark_paused(state, suspect, now)


def _send_missed_verdict(
    state: MembershipState, claim: Suspect, now: float
) -> list[Effect]:
    member = state.members.get(claim.node)
    if member is None or member is state.local or member.is_live:
        return []
    accuser = state.members.get(claim.by)
    # A Serf agent would accept the verdict without checking that it still holds.
    if accuser is None or accuser is state.local or accuser.key is None:
        return []
    # A leave cannot wait for gossip, or the accuser's own verdict would come first.
    has_left = member.status is Status.LEFT
    is_spreading = now - member.changed_at < VERDICT_GOSSIP_TIME and not has_left
    if not accuser.is_live or is_spreading:
        return []
    answer = ("missed verdict", member.name, accuser.name if has_left else None)
    if not state.cooldowns.allows(answer, 1.0, now):
        return []
    return [accuser.packet(*_leave_intent(member), _verdict(state, member, claim))]


def _leave_intent(member: MemberRecord) -> list[UserMessage]:
    """Return the intent of a member that has left, which any later join overrides."""
    is_known = member.serf_status is SerfStatus.LEFT and not member.is_rejoining
    return [member.leave_intent()] if is_known else []


def _verdict(
    state: MembershipState, member: MemberRecord, claim: Suspect
) -> Dead | Suspect:
    """Return our answer to a suspicion of a member that is dead or has left."""
    if claim.incarnation <= member.incarnation:
        by = member.name if member.state is State.LEFT else state.local.name
        return Dead(incarnation=member.incarnation, node=member.name, by=by)
    # The member has been alive since our verdict, which therefore proves nothing. We
    # cannot reach it either, so we confirm the suspicion and the accuser verifies it.
    return Suspect(incarnation=claim.incarnation, node=member.name, by=state.local.name)
