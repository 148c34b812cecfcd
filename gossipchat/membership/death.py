"""
Decide whether a suspect is dead. See ``heal`` for how a dead member comes back.

In SWIM, a member that misses a probe becomes a suspect. The first node whose suspicion
timer expires declares it dead, and every other node accepts that verdict. Serf agents
are still treated that way. For a gossipchat node, this module gathers evidence instead,
which is both faster and less prone to false positives. There are three kinds of check:

1. **Verification.** The node whose probe failed and a few chosen *verifiers* ping the
   suspect for ``verification_window`` seconds: directly, indirectly and over TCP. There
   is no vote. Any one verifier can declare the suspect dead (see ``_verifies_death``).
   All nodes also run SWIM's timer, and verify the suspect themselves if it expires.
2. **Death check.** A node that concludes or is told that a suspect is dead pings it for
   a moment longer, in case the cause was a partition that has just ended.
3. **Crash check.** When a process exits, its host starts refusing connections. If
   several members observe that, the member is declared dead without the other checks.

Each of these is a ``Check``: a series of pings in which a single ack prevents the
verdict. The pings of the first two kinds also carry the suspicion, so that a suspect
that is still running refutes it.

A suspect gets more time if its process is only paused (see ``pause``), or if the path
to it is slow (see ``round_trips``).
"""

from itertools import pairwise

from gossipchat.effects import Count, LinkLost, SendOverLinks
from gossipchat.membership import pause, probe, round_trips
from gossipchat.membership.events import Effect, Status, StreamFailed, Suspected
from gossipchat.membership.members import MemberRecord, ring_position
from gossipchat.membership.probe import MIN_TCP_TIMEOUT, TIMER_TOLERANCE, ping_suspect
from gossipchat.membership.state import (
    Check,
    CrashCheck,
    DeathCheck,
    MembershipState,
    PauseCheck,
    Verification,
    after,
    on_ack,
)
from gossipchat.membership.updates import apply_dead, apply_suspect
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.frames import NONCE_BYTES, Claims, Verified, Verify
from gossipchat.wire.memberlist import Dead, State, Suspect, encode

MIN_ATTEMPTS = 3
"""Number of pings that must fail before a verifier confirms a suspicion or declares the
suspect dead."""

MIN_ATTEMPT_INTERVAL = 0.2
"""Seconds between a verifier's pings to a suspect on a fast path."""

MIN_MEMBERS_REACHED = 2
"""Number of other members that must respond to a verifier before it declares a suspect
dead. This shows that the verifier's own network is working."""

VERDICT_GOSSIP_TIME = 3.0
"""Seconds after a verdict during which gossip can be expected to deliver it."""

HELPERS_PER_ATTEMPT = 2
"""Number of members that are asked to ping the suspect on each attempt after the
first."""

MAX_ACCUSERS = 64
"""Maximum number of accusers recorded per suspect. Bounded because a malicious member
can invent names."""

DISTRUST_PERIOD = 30.0
"""Seconds after a dead member returns during which its death reports are not
trusted."""

MAX_ACCUSED_PINGS = 20
"""Maximum number of members pinged per second because another node reported them
dead."""

MAX_DEATH_CHECKS = 64
"""Maximum number of concurrent death checks. Further deaths are accepted unchecked."""

MAX_FAST_DEATH_CHECK = 0.15
"""Maximum seconds that a death check takes on a fast path."""

MIN_RTT = 0.005
"""Minimum round-trip time, in seconds, that a death check allows for. Timers are not
more precise than this."""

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


# --- Suspicion timers, and events that concern all checks -----------------------------


def handle_suspect(state: MembershipState, claim: Suspect, now: float) -> list[Effect]:
    """
    Handle a suspect message that arrived in a packet.

    The member may already have been declared dead without the accuser's knowledge, for
    example while the accuser's host was asleep. In that case, we send the accuser the
    dead message. Otherwise the accuser would wait for the maximum suspicion timeout,
    because no other node would confirm its suspicion.
    """
    return _send_missed_verdict(state, claim, now) + apply_suspect(state, claim, now)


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
    if not accuser.is_live or now - member.changed_at < VERDICT_GOSSIP_TIME:
        return []
    if not state.cooldowns.allows(("missed verdict", member.name), 1.0, now):
        return []
    if claim.incarnation <= member.incarnation:
        return [accuser.packet(state.death_of(member))]
    # The member has been alive since our verdict, which therefore proves nothing. We
    # cannot reach it either, so we confirm the suspicion and the accuser verifies it.
    confirmation = Suspect(
        incarnation=claim.incarnation, node=member.name, by=state.local.name
    )
    return [accuser.packet(confirmation)]


def handle_suspected(
    state: MembershipState, event: Suspected, now: float
) -> list[Effect]:
    """Update a suspect's timer, and verify the suspicion if this node is a verifier."""
    suspect = state.members.suspects.get(event.suspicion.node)
    if suspect is None:
        return []
    effects: list[Effect] = []
    if event.moves_deadline:
        effects += _start_suspicion_timer(state, suspect, now)
    if suspect.is_paused or not state.config.verifier_count:
        return effects

    accuser = event.suspicion.by
    check = state.verifications.get(suspect.name)
    if check and _current_suspect(state, check) and not check.inconclusive:
        if len(check.accusers) < MAX_ACCUSERS:
            check.accusers[accuser] = None
        return effects
    if accuser != state.local.name and state.local not in _verifiers(state, suspect):
        return effects
    if suspect.key is None:
        return effects + pause.check_agent(state, suspect, now)
    return effects + _start_verification(state, suspect, now, overdue=False)


def restart_suspicions(state: MembershipState, now: float) -> None:
    """
    Restart every suspect's timeout, because we may have missed a refutation.

    The running timers are left alone and reschedule themselves when they fire. Starting
    thousands of new timers after a process stall could cause another stall.
    """
    for suspect in state.members.suspects.values():
        if suspect.suspicion:
            suspect.suspicion.started_at = now


def restart_checks(state: MembershipState, now: float) -> list[Effect]:
    """Restart failure detection after a stall, during which we may have missed acks."""
    state.probing.rounds.clear()
    state.probing.blocking = None
    state.probing.predecessor_seen_at = now
    restart_suspicions(state, now)

    effects = probe.probe_reported_member(state, now)
    for verification in list(state.verifications.values()):
        suspect = _current_suspect(state, verification)
        if suspect and not suspect.is_paused and not verification.inconclusive:
            overdue = verification.overdue
            effects += _start_verification(state, suspect, now, overdue=overdue)
    for check in list(state.death_checks.values()):
        suspect = _current_suspect(state, check)
        if suspect is not None and not check.answered:
            effects += _start_death_check(state, suspect, check.claim, now)
    return effects


def handle_check_answered(state: MembershipState, check: Check) -> list[Effect]:
    """Record that a checked member sent an ack directly, indirectly or over TCP."""
    check.answered = True
    if isinstance(check, PauseCheck):
        state.pause_checks -= 1
    if isinstance(check, CrashCheck):
        return _abandon_crash_check(state, check)
    return []


def handle_tcp_failure(
    state: MembershipState, check: Check, failure: StreamFailed, now: float
) -> list[Effect]:
    """Record that a check's TCP ping failed, and act on the way in which it failed."""
    match check:
        case CrashCheck() if failure.refused:
            check.refused = True
            return _ask_witnesses(state, check)
        case CrashCheck():
            return _abandon_crash_check(state, check)
        case Verification():
            check.tcp_failed = True
        case PauseCheck():
            state.pause_checks -= 1
        case _:
            return []
    suspect = _current_suspect(state, check)
    if suspect is None or check.answered:
        return []
    if not pause.looks_paused(state, check, failure):
        return []
    return pause.mark_paused(state, suspect, now)


def _start_suspicion_timer(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[Effect]:
    if suspect.suspicion is None:
        return []
    due = suspect.suspicion.deadline(state.config)
    suspect.suspicion.timer_due = due
    return [after(max(0.0, due - now), _handle_suspicion_timeout, suspect.name, due)]


def _handle_suspicion_timeout(
    state: MembershipState, name: NodeName, due: float, now: float
) -> list[Effect]:
    """
    Handle a suspect that did not refute before its timeout expired.

    A paused member whose ``pause_limit`` has expired gets a few last pings (a death
    check). Otherwise, a Serf agent is declared dead, and a gossipchat node is verified
    by this node. The timeout is restarted in case the member responds.
    """
    suspect = state.members.get(name)
    if suspect is None or suspect.suspicion is None:
        return []
    suspicion = suspect.suspicion
    if suspicion.timer_due != due:
        # A newer timer has replaced this one.
        return []
    if suspicion.deadline(state.config) > due:
        # ``restart_suspicions`` has postponed the deadline.
        return _start_suspicion_timer(state, suspect, now)
    if not state.members.can_reach(suspect):
        # A relayed node hears of a Serf agent only secondhand, and may have missed its
        # refutation. The verdict is left to the members that can ping it.
        return []
    was_paused = suspect.is_paused
    if not was_paused and not _needs_verification(state, suspect):
        return apply_dead(state, state.death_of(suspect), now)

    suspicion.paused_until = None
    suspicion.started_at = now
    effects = _start_suspicion_timer(state, suspect, now)
    if was_paused:
        claim = state.death_of(suspect)
        return effects + _start_death_check(state, suspect, claim, now)
    check = state.verifications.get(name)
    if check and check.overdue and not check.inconclusive:
        return effects
    return effects + _start_verification(state, suspect, now, overdue=True)


def _current_suspect(state: MembershipState, check: Check) -> MemberRecord | None:
    """Return the member being checked, or None if the suspicion no longer applies."""
    suspect = state.members.suspects.get(check.name)
    if suspect is None or suspect.incarnation > check.incarnation:
        return None
    return suspect if suspect.address == check.address else None


# --- 1. Verification ------------------------------------------------------------------
#
# In memberlist, every node runs its own timer, and the node with the worst connectivity
# causes the false positives. Timeouts must be long enough to allow for that. Here a few
# nodes test the suspect thoroughly, and memberlist's timer is only the fallback.


def ping_old_suspect(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping one long-standing suspect, in case we missed its refutation.

    Call this once per probe period. The suspects are pinged round-robin.
    """
    cutoff = now - 2 * state.config.verification_window
    suspects = state.members.suspects
    for suspect in suspects.values():
        if suspect.changed_at > cutoff or suspect.name in state.verifications:
            continue
        if suspect.is_paused or _needs_verification(state, suspect):
            # Move the suspect to the end of the dict, so that the others come first.
            suspects[suspect.name] = suspects.pop(suspect.name)
            return [ping_suspect(state, suspect)]
    return []


def _needs_verification(state: MembershipState, suspect: MemberRecord) -> bool:
    return suspect.key is not None and state.config.verifier_count > 0


def _verifiers(state: MembershipState, suspect: MemberRecord) -> list[MemberRecord]:
    """
    Return the members that are chosen to verify a suspicion.

    Nodes with the same member list choose the same verifiers. Including the incarnation
    in the hash gives each new suspicion of a member a different set.
    """
    position = ring_position(f"{suspect.name} {suspect.incarnation}")
    count = state.config.verifier_count
    return state.members.successors(position, count, exclude=suspect)


def _start_verification(
    state: MembershipState, suspect: MemberRecord, now: float, *, overdue: bool
) -> list[Effect]:
    """Start verifying a suspicion, replacing any earlier verification of the member."""
    state.verifications.pop(suspect.name, None)
    active = sum(not check.inconclusive for check in state.verifications.values())
    if active >= state.config.max_verifications:
        return [Count("verifications.skipped")]

    slow_timeout = round_trips.slow_path_timeout(state, suspect)
    check = Verification(
        name=suspect.name,
        address=suspect.address,
        incarnation=suspect.incarnation,
        started_at=now,
        window=round_trips.verification_window(state, suspect),
        interval=max(MIN_ATTEMPT_INTERVAL, slow_timeout / 2),
        accusers=dict(suspect.suspicion.accusers) if suspect.suspicion else {},
        overdue=overdue,
    )
    state.verifications[suspect.name] = check
    return [Count("verifications.started"), *_attempt(state, check, suspect, now)]


def _continue_verification(
    state: MembershipState, check: Verification, now: float
) -> list[Effect]:
    """
    Declare the suspect dead if there is enough evidence, or ping it again.

    After two verification windows without a verdict, the verification is considered
    inconclusive.
    """
    if state.verifications.get(check.name) is not check:
        return []
    suspect = _current_suspect(state, check)
    if suspect is None or suspect.is_paused:
        del state.verifications[check.name]
        return []

    elapsed = now - check.started_at + TIMER_TOLERANCE
    if elapsed >= check.window and _verifies_death(state, check):
        del state.verifications[check.name]
        effects = _start_death_check(state, suspect, state.death_of(suspect), now)
        return [Count("verifications.declared_dead"), *effects]
    if elapsed < 2 * check.window:
        return _attempt(state, check, suspect, now)
    return _continue_inconclusive(state, check, suspect)


def _continue_inconclusive(
    state: MembershipState, check: Verification, suspect: MemberRecord
) -> list[Effect]:
    """
    Ping the suspect once per probe period after an inconclusive verification.

    This node may be the only one that is still prompting the suspect to refute.
    """
    check.inconclusive = True
    inconclusive = sum(other.inconclusive for other in state.verifications.values())
    if inconclusive > state.config.max_verifications:
        del state.verifications[check.name]
        return []
    timer = after(state.config.probe_interval, _continue_verification, check)
    return [ping_suspect(state, suspect, check), timer]


def _verifies_death(state: MembershipState, check: Verification) -> bool:
    """
    Return whether a verification has found enough evidence that the suspect is dead.

    The suspect must have failed to respond on every path. Unless no other member is
    alive, two more conditions apply: other members must have responded to us, and
    either a second member must suspect it or its suspicion timeout must have expired.
    """
    tcp_done = check.tcp_failed or not state.config.tcp_pings
    if check.answered or check.pings < MIN_ATTEMPTS or not tcp_done:
        return False
    alive_members = state.members.choose_alive(MIN_MEMBERS_REACHED)
    if not alive_members:
        return True
    if len(check.reached) < len(alive_members) or check.inconclusive:
        return False
    is_confirmed = any(name != state.local.name for name in check.accusers)
    if is_confirmed or check.overdue:
        return True
    # Serf agents do not know a relayed member, so they can never confirm.
    is_relayed = check.address.is_relayed
    return is_relayed and not state.members.choose_alive(1, check.is_known_to)


def _attempt(
    state: MembershipState, check: Verification, suspect: MemberRecord, now: float
) -> list[Effect]:
    """Make one attempt to reach the suspect, and schedule the next."""
    config = state.config
    remaining = check.started_at + check.window - now
    delay = check.interval
    if TIMER_TOLERANCE < remaining < delay:
        # Reach the verdict exactly at the end of the window.
        delay = remaining
    effects: list[Effect] = [
        ping_suspect(state, suspect, check),
        after(delay, _continue_verification, check),
    ]
    if check.answered:
        # The suspect is reachable. The direct pings continue only until it refutes.
        return effects

    check.pings += 1
    if check.pings == 2 and config.tcp_pings:
        timeout = max(MIN_TCP_TIMEOUT, remaining - TIMER_TOLERANCE)
        effects.append(probe.ping_over_tcp(state, check, timeout))
    if check.pings >= 2:
        helpers = state.members.choose_alive(
            HELPERS_PER_ATTEMPT,
            lambda member: (
                member.name not in check.helpers and check.is_known_to(member)
            ),
        )
        check.helpers.update(helper.name for helper in helpers)
        effects += probe.ping_indirectly(state, check, helpers)
    if check.pings == MIN_ATTEMPTS + 1:
        # Enough pings have failed for this node to confirm the suspicion.
        check.accusers[state.local.name] = None
        effects += apply_suspect(state, state.suspicion_of(suspect), now)
    if state.local.name in check.accusers:
        effects += _detect_isolation(state, check, now)
        effects += _ping_other_verifiers(state, check, suspect)
    return effects


def _detect_isolation(
    state: MembershipState, check: Verification, now: float
) -> list[Effect]:
    """
    Suspect the other members that this node pinged, if none of them responded.

    This lets an isolated node notice its isolation within seconds. The node does not
    gossip these suspicions, because they would spread when the partition ends, and the
    whole cluster would have to verify and refute them.
    """
    if check.reached:
        return []
    effects: list[Effect] = []
    for member in state.members.named(check.pinged):
        # On a slow path, the latest pings cannot have been acked yet.
        in_flight = int(round_trips.slow_path_timeout(state, member) / check.interval)
        failed = check.pinged[member.name] - max(1, in_flight)
        if failed >= MIN_ATTEMPTS and member.state is State.ALIVE:
            effects += apply_suspect(state, state.suspicion_of(member), now)
            state.broadcasts.claims.drop(member.name)
            state.isolated = True
    return effects


def _ping_other_verifiers(
    state: MembershipState, check: Verification, suspect: MemberRecord
) -> list[Effect]:
    """
    Send a ping and our suspicion to each other verifier that has not acked yet.

    The acks also show that our own network is working. If there are too few verifiers
    for that, random members are pinged as well.
    """
    members = state.members
    accusers = [member for member in members.named(check.accusers) if member.key]
    targets = {
        member.name: member
        for member in [*accusers, *_verifiers(state, suspect)]
        if member is not state.local
    }
    if len(targets.keys() | check.reached) < MIN_MEMBERS_REACHED:
        for member in members.choose_alive(MIN_MEMBERS_REACHED):
            targets[member.name] = member

    include_suspicion = not state.isolated
    effects: list[Effect] = []
    for name, member in targets.items():
        if name in check.informed:
            continue
        check.pinged[name] += 1
        callback = on_ack(_handle_verifier_ack, check, name, include_suspicion)
        ping = state.ping(name, callback)
        if include_suspicion:
            effects.append(member.packet(ping, state.suspicion_of(suspect)))
        else:
            effects.append(member.packet(ping))
    return effects


def _handle_verifier_ack(
    state: MembershipState,
    check: Verification,
    name: NodeName,
    included_suspicion: bool,
    now: float,
) -> list[Effect]:
    state.isolated = False
    check.reached.add(name)
    if included_suspicion:
        check.informed.add(name)
    return []


# --- 2. Death check -------------------------------------------------------------------
#
# memberlist accepts any report that a member is dead. But the report may be left over
# from a partition that has ended, or come from the only node that cannot reach the
# member.


def handle_dead(state: MembershipState, claim: Dead, now: float) -> list[Effect]:
    """
    Handle a dead message that arrived in a packet.

    The node suspects the member and forwards the message immediately, but marks the
    member as dead only after a death check of its own. Leave messages and reports about
    Serf agents are not checked.
    """
    member = state.members.get(claim.node)
    is_trusted = claim.by in (claim.node, state.local.name)
    if is_trusted or not state.config.check_deaths:
        return apply_dead(state, claim, now)
    if member is None or member is state.local or not member.is_live:
        return apply_dead(state, claim, now)
    if claim.incarnation < member.incarnation:
        return []

    effects: list[Effect] = []
    if member.state is State.ALIVE:
        effects += ping_accused(state, member, claim.incarnation, now)
        if _was_recently_unreachable(state, claim.by, now):
            return [Count("dropped.untrusted_accuser"), *effects]
        suspicion = Suspect(incarnation=claim.incarnation, node=claim.node, by=claim.by)
        effects += apply_suspect(state, suspicion, now)
    return effects + _check_reported_death(state, member, claim, now)


def ping_accused(
    state: MembershipState, member: MemberRecord, incarnation: int, now: float
) -> list[Effect]:
    """
    Prompt a live member to refute another node's report that it is dead or suspect.

    The member is also queued for a probe, in case the report is true. Each member is
    pinged at most once per second, and the total rate is also limited.

    Args:
        state: The membership state.
        member: The member that the report is about.
        incarnation: The incarnation in the report, which the member must exceed.
        now: The current time in seconds.
    """
    # A Serf agent would refute a forged, huge incarnation and exhaust its counter.
    if incarnation < member.incarnation or member.is_implausible(incarnation):
        return []
    if not state.cooldowns.allows(("accused", member.name), 1.0, now):
        return []
    state.accused_ping_times = [
        sent_at for sent_at in state.accused_ping_times if now - sent_at < 1.0
    ]
    if len(state.accused_ping_times) >= MAX_ACCUSED_PINGS:
        return []
    state.accused_ping_times.append(now)
    state.probing.reported.put(member.name, incarnation)
    suspicion = Suspect(incarnation=incarnation, node=member.name, by=state.local.name)
    prompt = member.packet(state.ping(member.name), suspicion)
    # The timer lets the caller finish first, because it may suspect the member itself.
    return [prompt, after(0, probe.probe_reported_member)]


def _was_recently_unreachable(
    state: MembershipState, name: NodeName, now: float
) -> bool:
    """
    Return whether a member is not live, or has only just returned from being dead.

    Such a member's reports may describe the far side of a partition.
    """
    member = state.members.get(name)
    if member is None:
        return False
    just_returned = state.healing.returned.happened_within(name, DISTRUST_PERIOD, now)
    return just_returned or not member.is_live


def _check_reported_death(
    state: MembershipState, member: MemberRecord, claim: Dead, now: float
) -> list[Effect]:
    """
    Forward a report that a member is dead, and ping the member to check it.

    The report is applied without a check if the member is a Serf agent or if too many
    checks are already running. It is ignored if the member is paused, because the
    accuser may be a Serf agent, which cannot tell a pause from a failure.
    """
    if member.is_paused:
        return [Count("dropped.paused_member")]
    running = state.death_checks.get(member.name)
    if running is not None and running.incarnation >= claim.incarnation:
        return []
    at_limit = running is None and len(state.death_checks) >= MAX_DEATH_CHECKS
    if member.key is None or at_limit or member.is_implausible(claim.incarnation):
        # ``apply_dead`` drops and counts a claim with an implausible incarnation.
        return apply_dead(state, claim, now)

    effects: list[Effect] = []
    if state.config.urgent_gossip:
        recipients = state.members.choose_alive(state.config.gossip_nodes)
        effects += [recipient.packet(claim) for recipient in recipients]
    return effects + _start_death_check(state, member, claim, now)


def _start_death_check(
    state: MembershipState, suspect: MemberRecord, claim: Dead, now: float
) -> list[Effect]:
    check = DeathCheck(
        name=suspect.name,
        address=suspect.address,
        incarnation=claim.incarnation,
        started_at=now,
        claim=claim,
        delays=_death_check_delays(state, suspect),
    )
    state.death_checks[suspect.name] = check
    return [Count("death_checks.started"), *_continue_death_check(state, check, now)]


def _death_check_delays(state: MembershipState, suspect: MemberRecord) -> list[float]:
    """
    Return the seconds to wait after each ping of a death check.

    The check lasts for one ack timeout, which is capped on a fast path because the
    verifiers have already waited. Pings are sent at the start and halfway through. A
    partition could end at any moment, so another ping is sent one round trip before the
    end, and one more just before that in case of packet loss.
    """
    duration = round_trips.ack_timeout(state, suspect)
    is_slow = round_trips.slow_path_timeout(state, suspect) > 0
    if state.config.adaptive_timeouts and not is_slow:
        duration = min(duration, MAX_FAST_DEATH_CHECK)
    rtt = max(round_trips.expected_rtt(state, suspect) or 0.0, MIN_RTT)

    schedule = (duration, duration / 2, 1.5 * rtt, rtt, 0)
    times_left = sorted({min(left, duration) for left in schedule}, reverse=True)
    return [earlier - later for earlier, later in pairwise(times_left)]


def _continue_death_check(
    state: MembershipState, check: DeathCheck, now: float
) -> list[Effect]:
    """Ping the suspect again, or declare it dead if every ping went unanswered."""
    if state.death_checks.get(check.name) is not check:
        return []
    suspect = _current_suspect(state, check)
    if suspect is not None and check.delays and not check.answered:
        timer = after(check.delays.pop(0), _continue_death_check, check)
        return [ping_suspect(state, suspect, check), timer]

    del state.death_checks[check.name]
    if check.answered:
        return [Count("death_checks.rejected")]
    if suspect is None or suspect.is_paused:
        return []
    return [Count("death_checks.confirmed"), *apply_dead(state, check.claim, now)]


# --- 3. Crash check -------------------------------------------------------------------
#
# A timeout is ambiguous, but a refused connection is direct evidence that the process
# is gone (the idea comes from Falcon, SOSP 2011). When the link to a member breaks or a
# TCP ping is refused, the node pings the member twice and connects to it. If the
# connection is refused and no ack arrives, it asks linked peers, the *witnesses*, to
# repeat the test.
#
# The crash is not confirmed if any node gets an ack, a timeout or an "unreachable"
# error, or if there are no witnesses. A firewall that rejects connections between two
# members must not get either of them declared dead.


def handle_link_lost(
    state: MembershipState, event: LinkLost, now: float
) -> list[Effect]:
    """Record that a link closed, and check for a crash if the peer gave no reason."""
    state.links.discard(event.peer)
    if event.reason is not None:
        return []
    # A member that changed its name also has a dead record with the same key.
    for member in state.members:
        if member.key == event.peer and member.is_live:
            return check_for_crash(state, member, now)
    return []


def check_for_crash(
    state: MembershipState, member: MemberRecord | None, now: float
) -> list[Effect]:
    """Start a crash check after a member's link broke or it refused a TCP ping."""
    if member is None or not state.config.confirm_crashes:
        return []
    if not _can_check_for_crash(state, member):
        return []
    effects = _start_crash_check(state, member, now)
    check = state.crash_checks.get(member.name)
    if check is None or check.nonce:
        return effects
    check.nonce = state.rng.randbytes(NONCE_BYTES)
    if check.refused:
        # We were already checking this member as a witness, and have the TCP result.
        return _ask_witnesses(state, check)
    return effects


def handle_witness_request(
    state: MembershipState, peer: AuthorKey, request: Verify, now: float
) -> list[Effect]:
    """Check on a peer's behalf whether a member has crashed, and report the result."""
    requester = {peer: request.nonce}
    member = state.members.get(request.name)
    if member is None or member.incarnation != request.incarnation:
        return _report_result(requester, gone=False)
    # An earlier verdict may have been caused by a partition, so it is no evidence of a
    # crash. It is no reason to cancel the peer's check either, so repeat the test.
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
                return _abandon_crash_check(state, check)
            check.witnesses[peer] = True
            return _confirm_crash(state, check, len(check.witnesses), now)
    return []


def handle_confirmed_crash(
    state: MembershipState, peer: AuthorKey, claim: Dead, now: float
) -> list[Effect]:
    """
    Apply and forward a crash confirmation that arrived over a link.

    The confirmation is not trusted if this node still has its own link to the member,
    because a crash would have closed that link.
    """
    member = state.members.get(claim.node)
    if member is not None and member.key in state.links and member.is_live:
        return ping_accused(state, member, claim.incarnation, now)

    effects = apply_dead(state, claim, now, crash_confirmed=True)
    # Forward only a confirmation that was new and was applied, so that the flood ends.
    if not effects or member is None:
        return effects
    if member.crash_confirmed and member.incarnation == claim.incarnation:
        frame = Claims(messages=(encode(claim),))
        effects.append(SendOverLinks(frame, exclude=peer))
    return effects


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
        probe.ping_over_tcp(state, check, check.window + WITNESS_TIMEOUT),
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
        return [probe.ping_directly(state, check), timer]
    if not check.refused:
        return _abandon_crash_check(state, check)

    check.gone = True
    effects = _report_result(check.requesters, gone=True)
    check.requesters = {}
    effects += _confirm_crash(state, check, len(check.witnesses), now)
    remaining = max(WITNESS_TIMEOUT, check.witness_timeout)
    effects.append(after(remaining, _handle_witness_timeout, check))
    return effects


def _ask_witnesses(state: MembershipState, check: CrashCheck) -> list[Effect]:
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
    helpers = state.members.choose_alive(
        CRASH_CHECK_HELPERS,
        lambda member: member.name != check.name and member.key not in check.witnesses,
    )
    request = Verify(nonce=check.nonce, name=check.name, incarnation=check.incarnation)
    return [
        SendOverLinks(request, to=tuple(check.witnesses)),
        *probe.ping_indirectly(state, check, helpers),
    ]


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
    return effects or _abandon_crash_check(state, check)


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
        SendOverLinks(Claims(messages=(encode(claim),))),
    ]


def _abandon_crash_check(state: MembershipState, check: CrashCheck) -> list[Effect]:
    """End a crash check without a verdict. If the member did not ack, probe it soon."""
    if state.crash_checks.get(check.name) is not check:
        return []
    del state.crash_checks[check.name]
    if not check.answered:
        state.members.probe_soon(check.name)
    return _report_result(check.requesters, gone=False)


def _report_result(requesters: dict[AuthorKey, bytes], *, gone: bool) -> list[Effect]:
    return [
        SendOverLinks(Verified(nonce=nonce, gone=gone), to=(peer,))
        for peer, nonce in requesters.items()
    ]
