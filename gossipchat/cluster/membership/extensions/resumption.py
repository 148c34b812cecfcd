"""
Keep a node that resumes after a pause from reviving members that have died meanwhile.

A member's last alive message may have reached only the paused node. It then has a
higher incarnation than the verdict, and would override that everywhere. The message may
still wait in a socket, or the node may have applied it just before the pause.

A node therefore pings the member first, and applies or passes on the message only once
the member has acked. That costs a running member one round trip. If the ack is missing,
the node asks for a current member list, since the member may be reachable for others.
"""

from math import inf

from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import (
    LONG_STALL,
    MembershipState,
    after,
    on_ack,
)
from gossipchat.cluster.membership.core.workload import NEVER
from gossipchat.cluster.membership.events import (
    ClaimsUnconfirmed,
    Effect,
    SendPacket,
    Spread,
)
from gossipchat.cluster.membership.extensions import flood
from gossipchat.cluster.membership.swim import probe
from gossipchat.cluster.membership.swim.updates import (
    apply_alive,
    is_new_information,
    is_same_run,
)
from gossipchat.cluster.wire.memberlist import Alive, State, encode

MIN_LATENESS = 0.2
"""Seconds by which a protocol period must be overdue for a silence to be a pause."""

READING_TIME = 0.1
"""Seconds after a stall in which the waiting input is read. A timer ends that period,
so even a slow node polls its sockets in between."""

SPREADING_TIME = 5.0
"""Seconds before a pause in which a claim may have reached this node and no other."""

HEAL_EXPECTED_FOR = 600.0
"""Seconds after losing several members for which their heal should not wait out the
backlog. After a longer outage, nobody notices a few seconds."""

ACK_WAIT = 0.25
"""Seconds after which missing acks make this node ask for a member list. A later ack
still counts."""

MAX_PINGS = 256
"""Maximum number of pings in that time. The member list settles any further claims."""


def notice_pause(state: MembershipState, now: float) -> list[Effect]:
    """
    Find out whether this node has just resumed. Call this before handling any event.

    ``Stalled`` would be too late, because it follows the input that was waiting. It
    also reports a node that is merely busy, which further pings would only slow down.
    """
    resumption = state.resumption
    silent_since = resumption.handled_at
    has_stalled = _has_stalled(state, now)
    resumption.handled_at = now
    if not has_stalled or state.has_left:
        return []
    effects: list[Effect] = []
    if resumption.unread_since == inf:
        resumption.unread_since = silent_since
        effects.append(after(READING_TIME, _finish_reading))
    # The others need this long for a verdict on a member that has fallen silent.
    if now >= silent_since + state.config.verification_window:
        effects += _withhold_old_claims(state, silent_since, now)
    return effects


def earliest_arrival(state: MembershipState, now: float) -> float:
    """Return since when the input that is being handled may have waited in a socket."""
    resumption = state.resumption
    # Another state machine can get its input before this one has noticed the stall.
    has_stalled = _has_stalled(state, now) and not state.has_left
    return min(resumption.unread_since, resumption.handled_at if has_stalled else now)


def _has_stalled(state: MembershipState, now: float) -> bool:
    resumption = state.resumption
    return now > max(resumption.period_due_at, resumption.handled_at) + MIN_LATENESS


def _finish_reading(state: MembershipState, now: float) -> list[Effect]:
    state.resumption.unread_since = inf
    return []


def handle_stall(state: MembershipState, gap: float, now: float) -> list[Effect]:
    """Treat a long stall as a pause, if it has not made a protocol period late."""
    if gap < LONG_STALL or state.resumption.resumed_at > now - gap:
        return []
    return _withhold_old_claims(state, now - gap, now)


def receive_alive(
    state: MembershipState, claim: Alive, now: float, *, sent_after: float = NEVER
) -> list[Effect]:
    """
    Apply an alive message from another node, or ping first if it may be out of date.

    ``sent_after`` is a time that the message is known not to predate, if there is one.
    """
    member = state.members.get(claim.node)
    if member is state.local or not is_new_information(claim, member):
        return apply_alive(state, claim, now)
    if state.resumption.may_have_waited(now, sent_after):
        return _ping_first(state, claim, now)
    if member and _has_just_crashed(state, member, now) and is_same_run(member, claim):
        return [member.packet(state.ping(member.name, on_ack(apply_alive, claim)))]
    state.resumption.unconfirmed.discard(claim.node)
    return apply_alive(state, claim, now)


def probe_unconfirmed(state: MembershipState, now: float) -> list[Effect]:
    """
    Probe the members that nobody has confirmed. Call this once per probe period.

    Other nodes' lists omit the members that have been dead for a while.
    """
    resumption = state.resumption
    # A host that has just woken up may have no network yet.
    if not resumption.unconfirmed or state.push_pull.is_due_after_stall:
        return []
    listed = state.members.named(sorted(resumption.unconfirmed))
    members = [member for member in listed if state.is_unconfirmed(member)]
    resumption.unconfirmed = {member.name for member in members}
    for member in filter(state.members.can_reach, members):
        state.probing.doubtful.put(member.name, member.incarnation)
    return probe.probe_doubtful_members(state, now)


def _has_just_crashed(state: MembershipState, member: MemberRecord, now: float) -> bool:
    """Return whether a verdict may have fallen in a pause too short to be noticed."""
    is_recent = now < member.changed_at + state.config.verification_window
    return member.crash_confirmed and is_recent


def _withhold_old_claims(
    state: MembershipState, paused_at: float, now: float
) -> list[Effect]:
    """Stop telling other nodes that members are alive which may have died unnoticed."""
    resumption = state.resumption
    resumption.was_long = now - paused_at >= LONG_STALL
    # A heal passes on the whole list, so the node could not otherwise take part in one.
    resumption.pings_all = not resumption.was_long and _expects_heal(state, now)
    withheld = set()
    effects: list[Effect] = []
    for member in state.members.others():
        if member.state is not State.ALIVE:
            continue
        is_queued = state.broadcasts.claims.has_message_about(member.name)
        is_spreading = is_queued or member.spread_at > paused_at - SPREADING_TIME
        if is_spreading or resumption.pings_all:
            effects += _ping_first(state, member.as_alive(), now, resend=is_spreading)
            withheld.add(member.name)
        elif resumption.was_long or state.is_unconfirmed(member):
            # Even an old claim revives a member on a node that has dropped it from the
            # SWIM table. The push/pulls after a long stall confirm these members.
            withheld.add(member.name)
    resumption.resumed_at = now
    resumption.unconfirmed = withheld
    flood.withdraw_alive_claims(state, withheld)
    return effects


def _expects_heal(state: MembershipState, now: float) -> bool:
    lost = state.members.lost_since(now - HEAL_EXPECTED_FOR)
    return sum(member.may_be_partitioned for member in lost) > 1


def _ping_first(
    state: MembershipState, claim: Alive, now: float, *, resend: bool = False
) -> list[Effect]:
    """Ping a claim's member. With ``resend``, its ack spreads a known claim again."""
    awaited = state.resumption.awaited
    if claim in awaited or len(awaited) > MAX_PINGS:
        return []
    effects: list[Effect] = [] if awaited else [after(ACK_WAIT, _check_acks)]
    awaited[claim] = False
    if len(awaited) > MAX_PINGS:
        return effects  # This claim stays unanswered, and so stands for all the others.
    ping = state.ping(claim.node, on_ack(_handle_ack, claim, resend, now))
    address = state.local_node.with_default_port(claim.address)
    return [*effects, SendPacket(to=address, parts=(encode(ping),))]


def _handle_ack(
    state: MembershipState, claim: Alive, resend: bool, pinged_at: float, now: float
) -> list[Effect]:
    resumption = state.resumption
    if resumption.may_have_waited(now, pinged_at):
        # This node has been paused again.
        resumption.awaited.pop(claim, None)
        return _ping_first(state, claim, now, resend=resend)
    if claim in resumption.awaited:
        resumption.awaited[claim] = True
    resumption.unconfirmed.discard(claim.node)
    member = state.members.get(claim.node)
    if resend and member and member.state is State.ALIVE and member.as_alive() == claim:
        # This node may be the member's only way to the others.
        return [Spread(claim)]
    return apply_alive(state, claim, now)


def _check_acks(state: MembershipState, now: float) -> list[Effect]:
    awaited = state.resumption.awaited
    have_all_acked = all(awaited.values())
    awaited.clear()
    return [] if have_all_acked else [ClaimsUnconfirmed()]
