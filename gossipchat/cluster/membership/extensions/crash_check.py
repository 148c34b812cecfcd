"""
Declare a member dead at once if several members find that its process has exited.

A timeout is ambiguous, but a refused connection is direct evidence that the process
is gone (the idea comes from Falcon, SOSP 2011). When the link to a member breaks or a
TCP ping is refused, the node pings the member twice and connects to it. If the
connection is refused and no ack arrives, it asks linked peers, the *witnesses*, to
repeat the test.

The crash is not confirmed if any node gets an ack, a timeout or an "unreachable"
error, or if there are no witnesses. A firewall that rejects connections between two
members must not get either of them declared dead.

A lone survivor therefore leaves the verdict to its probes. The death still counts as a
confirmed crash if the host hung up on our link before it refused, as no firewall does.
"""

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import Count, LinkLost, SendOverLinks
from gossipchat.cluster.membership.core import detours, round_trips
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import CrashCheck, MembershipState, after
from gossipchat.cluster.membership.events import Effect, Status
from gossipchat.cluster.membership.extensions.check_pings import (
    ping_directly,
    ping_indirectly,
    ping_over_tcp,
)
from gossipchat.cluster.membership.extensions.death_check import handle_dead
from gossipchat.cluster.membership.swim import probe
from gossipchat.cluster.membership.swim.updates import apply_dead
from gossipchat.cluster.wire.frames import NONCE_BYTES, Verified, Verify
from gossipchat.cluster.wire.memberlist import Dead

CRASH_PING_COUNT = 2
"""Number of UDP pings that a crash check sends."""

CRASH_PING_WINDOW = 0.15
"""Seconds that a crash check on a fast path waits for an ack or a refusal."""

WITNESS_TIMEOUT = 0.35
"""Seconds after ``CRASH_PING_WINDOW`` within which the peers that repeat a crash check
must respond, if they are on fast paths."""

MAX_WITNESSES = 4
"""Maximum number of linked peers that are asked to repeat a crash check. Every witness
that responds must agree."""

MIN_CONFIRMATIONS = 2
"""Number of witnesses that must confirm a crash if the others do not respond in
time."""

CRASH_CHECK_HELPERS = 12
"""Number of additional members that are asked for an indirect ping during a crash
check. If a firewall is rejecting connections, one of these members may still get
through."""

MAX_CRASH_CHECKS = 16
"""Maximum number of concurrent crash checks. Regular probes detect any other
crashes."""


def handle_link_lost(
    state: MembershipState, event: LinkLost, now: float
) -> list[Effect]:
    """Record that a link closed, and check for a crash if the peer gave no reason."""
    state.links.pop(event.peer, None)
    if event.reason is not None:
        return []
    member = state.members.with_key(event.peer)
    if member is not None and event.has_hung_up:
        member.hung_up_at = now
        member.hung_up_incarnation = member.incarnation
    # In a partition, every link to the other side times out.
    if member is None or probe.is_left_to_accuser(state, member, now):
        return []
    return check_for_crash(state, member, now)


def check_for_crash(
    state: MembershipState, member: MemberRecord | None, now: float
) -> list[Effect]:
    """Start a crash check after a member's link broke or it refused a TCP ping."""
    if member is None or not _can_check_for_crash(state, member):
        return []
    earlier = state.crash_checks.get(member.name)
    if earlier is not None and earlier.gone and not earlier.nonce:
        # We ran it as a witness. It would time out before our own could all respond.
        del state.crash_checks[member.name]
    effects = _start_crash_check(state, member, now)
    check = state.crash_checks.get(member.name)
    if check is None or check.nonce:
        return effects
    check.nonce = state.rng.randbytes(NONCE_BYTES)
    if check.refused:
        # We were already checking this member as a witness, and have the TCP result.
        return ask_witnesses(state, check)
    return effects


def handle_witness_request(
    state: MembershipState, peer: AuthorKey, request: Verify, now: float
) -> list[Effect]:
    """Check on a peer's behalf whether a member has crashed, and report the result."""
    requester = {peer: request.nonce}
    member = state.members.get(request.name)
    if member is None or member.incarnation != request.incarnation:
        return _report_result(requester, gone=False)
    # An earlier verdict may have been caused by a partition, so it does not prove a
    # crash. Nor does it justify canceling the peer's check, so repeat the test.
    if not _can_check_for_crash(state, member) and not _is_presumed_dead(member):
        return _report_result(requester, gone=member.crash_confirmed)

    effects = _start_crash_check(state, member, now)
    check = state.crash_checks.get(member.name)
    if check is None:
        # Too many crash checks are already running.
        return effects + _report_result(requester, gone=False)
    if check.gone:
        return effects + _report_result(requester, gone=True)
    check.requesters |= requester
    return effects


def handle_witness_response(
    state: MembershipState, peer: AuthorKey, response: Verified, now: float
) -> list[Effect]:
    """Record a peer's crash check. Confirm the crash once all asked peers agree."""
    for check in state.crash_checks.values():
        if check.nonce == response.nonce and peer in check.witnesses:
            if not response.gone:
                return abandon_crash_check(state, check)
            check.witnesses[peer] = True
            return _confirm_crash(state, check, len(check.witnesses), now)
    return []


def handle_confirmed_crash(
    state: MembershipState, claim: Dead, now: float
) -> list[Effect]:
    """
    Apply a crash confirmation that arrived over a link.

    A crash would have closed any link of our own to the member. If one is open, a
    firewall may be rejecting the other nodes, so this is just a report of a death.
    """
    member = state.members.get(claim.node)
    if member is not None and member.key in state.links and member.is_live:
        return handle_dead(state, claim, now)
    return apply_dead(state, claim, now, crash_confirmed=True)


def ask_witnesses(state: MembershipState, check: CrashCheck) -> list[Effect]:
    """Ask linked peers to repeat a crash check, if this node initiated the check."""
    if not check.nonce or state.crash_checks.get(check.name) is not check:
        return []
    linked = _choose_witnesses(state, check)
    check.witnesses = {member.key: False for member in linked if member.key}
    if not check.witnesses:
        return []
    # The request and the response take one round trip, and the witness's test another.
    slowest = max(round_trips.slow_path_timeout(state, member) for member in linked)
    check.witness_timeout = 2 * slowest
    helpers = detours.choose_helpers(
        state,
        check,
        CRASH_CHECK_HELPERS,
        lambda member: member.key not in check.witnesses,
        is_thorough=True,
    )
    request = Verify(nonce=check.nonce, name=check.name, incarnation=check.incarnation)
    return [
        SendOverLinks(request, to=tuple(check.witnesses)),
        *ping_indirectly(state, check, helpers),
    ]


def abandon_crash_check(state: MembershipState, check: CrashCheck) -> list[Effect]:
    """End a crash check without a verdict. If the member did not ack, probe it soon."""
    if state.crash_checks.get(check.name) is not check:
        return []
    del state.crash_checks[check.name]
    if not check.answered:
        state.members.probe_soon(check.name)
    return _report_result(check.requesters, gone=False)


def _can_check_for_crash(state: MembershipState, member: MemberRecord) -> bool:
    return member.key is not None and member is not state.local and member.is_live


def _is_presumed_dead(member: MemberRecord) -> bool:
    """Return whether a gossipchat node is listed as dead without a confirmed crash."""
    is_dead = member.status is Status.DEAD
    return member.key is not None and is_dead and not member.crash_confirmed


def _start_crash_check(
    state: MembershipState, member: MemberRecord, now: float
) -> list[Effect]:
    if member.name in state.crash_checks:
        return []
    if len(state.crash_checks) >= MAX_CRASH_CHECKS:
        return [Count("crash_checks.skipped")]
    check = CrashCheck(
        name=member.name,
        address=member.address,
        incarnation=member.incarnation,
        started_at=now,
        window=max(CRASH_PING_WINDOW, round_trips.slow_path_timeout(state, member)),
    )
    state.crash_checks[member.name] = check
    return [
        Count("crash_checks.started"),
        *_continue_crash_check(state, check, now),
        ping_over_tcp(state, check, check.window + WITNESS_TIMEOUT),
    ]


def _continue_crash_check(
    state: MembershipState, check: CrashCheck, now: float
) -> list[Effect]:
    """Send the next UDP ping of a crash check, or evaluate the check after the last."""
    if state.crash_checks.get(check.name) is not check:
        return []
    if check.pings < CRASH_PING_COUNT:
        delay = check.window / CRASH_PING_COUNT
        timer = after(delay, _continue_crash_check, check)
        return [ping_directly(state, check), timer]
    if not check.refused:
        return abandon_crash_check(state, check)

    check.gone = True
    effects = _report_result(check.requesters, gone=True)
    check.requesters = {}
    effects += _confirm_crash(state, check, len(check.witnesses), now)
    remaining = max(WITNESS_TIMEOUT, check.witness_timeout)
    effects.append(after(remaining, _handle_witness_timeout, check))
    return effects


def _choose_witnesses(state: MembershipState, check: CrashCheck) -> list[MemberRecord]:
    """
    Choose linked peers as witnesses, avoiding slow and relayed ones if possible.

    The verdict waits for the slowest witness, and a relayed one may be unable to
    connect to the member at all.
    """

    def is_linked(member: MemberRecord) -> bool:
        return member.key in state.links

    def is_nearby(member: MemberRecord) -> bool:
        if not is_linked(member) or member.address.is_relayed:
            return False
        return round_trips.slow_path_timeout(state, member) <= 2 * check.window

    nearby = state.members.choose_alive(MAX_WITNESSES, is_nearby)
    return nearby or state.members.choose_alive(MAX_WITNESSES, is_linked)


def _handle_witness_timeout(
    state: MembershipState, check: CrashCheck, now: float
) -> list[Effect]:
    """Finish a crash check using only the witnesses that responded in time."""
    if state.crash_checks.get(check.name) is not check:
        return []
    effects = _confirm_crash(state, check, MIN_CONFIRMATIONS, now)
    return effects or abandon_crash_check(state, check)


def _confirm_crash(
    state: MembershipState, check: CrashCheck, required: int, now: float
) -> list[Effect]:
    """Declare a member dead if this node and enough witnesses agree that it crashed."""
    confirmations = sum(check.witnesses.values())
    if not check.gone or confirmations < max(1, required):
        return []
    del state.crash_checks[check.name]

    member = state.members.get(check.name)
    if member is None or not member.is_live:
        return []
    if member.address != check.address or member.incarnation != check.incarnation:
        # The member has restarted or moved since the check began.
        return []
    claim = state.death_of(member)
    return [
        Count("crash_checks.confirmed"),
        *apply_dead(state, claim, now, crash_confirmed=True),
    ]


def _report_result(requesters: dict[AuthorKey, bytes], *, gone: bool) -> list[Effect]:
    return [
        SendOverLinks(Verified(nonce=nonce, gone=gone), to=(peer,))
        for peer, nonce in requesters.items()
    ]
