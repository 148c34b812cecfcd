"""
Ping a suspect for a moment longer, and then declare it dead.

memberlist accepts any report that a member is dead. But the report may be left over
from a partition that has ended, or come from the only node that cannot reach the
member. This node's own ``verification`` ends with a death check too, in case a
partition has just ended. The verdict is in ``_continue_death_check``.
"""

from itertools import pairwise

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import detours, round_trips
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import (
    DETECTION_PERIOD,
    DeathCheck,
    MembershipState,
    after,
)
from gossipchat.cluster.membership.core.workload import Limit
from gossipchat.cluster.membership.events import Effect
from gossipchat.cluster.membership.extensions.check_pings import (
    check_on_suspect,
    current_suspect,
)
from gossipchat.cluster.membership.extensions.verification import verify
from gossipchat.cluster.membership.swim import probe
from gossipchat.cluster.membership.swim.dissemination import without_spreading
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.membership.swim.updates import apply_dead
from gossipchat.cluster.wire.memberlist import Dead, State, Suspect

MIN_SUSPICION_AGE = 0.5
"""Seconds for which a member must have been suspect here for a flooded verdict to be
accepted unchecked. A report that was held up by a partition arrives together with the
suspicion instead."""

REFUTATION_WAIT = 2.0
"""Seconds that a verdict waits while other suspects of its group are refuting. Their
refutations may all have to pass through the flood of one member."""

DISTRUST_PERIOD = 30.0
"""Seconds after a dead member returns during which its death reports are not
trusted."""

PROMPTS = Limit(name="prompts", per_second=10.0, burst=20)
"""The rate at which members are asked to refute other nodes' reports."""

DEATH_CHECKS = Limit(name="death checks", per_second=2.0, burst=8)
"""The rate at which reports of a death are checked. Further reports wait for a
verification."""

MAX_SIZE_TO_CHECK_EVERY_VERDICT = 2 * DEATH_CHECKS.burst
"""Largest cluster in which each node can check every verdict of a partition."""

MAX_FAST_DEATH_CHECK = 0.15
"""Maximum seconds that a death check takes on a fast path."""

MIN_RTT = 0.005
"""Minimum round-trip time, in seconds, that a death check allows for. Timers are not
more precise than this."""


def handle_verified(state: MembershipState, name: NodeName, now: float) -> list[Effect]:
    """Start a death check after this node's verification has found enough evidence."""
    suspect = state.members.suspects[name]
    delays = _death_check_delays(state, suspect, now)
    if _are_suspects_refuting(state, now):
        delays.insert(0, REFUTATION_WAIT)
    return _start_death_check(state, suspect, state.death_of(suspect), delays, now)


def handle_dead(
    state: MembershipState, claim: Dead, now: float, *, is_flooded: bool = False
) -> list[Effect]:
    """
    Handle another node's report that a member is dead.

    Leave messages and reports about Serf agents are accepted as they are, and so is a
    healthy member's verdict that the links have delivered promptly. Otherwise the node
    suspects the member, and marks it as dead only after a death check of its own.

    Args:
        state: The membership state.
        claim: The dead message.
        now: The current time in seconds.
        is_flooded: Whether the report arrived over a link instead of in a packet.
    """
    member = state.members.get(claim.node)
    is_trusted = claim.by in (claim.node, state.local.name)
    if is_trusted or member is None or member is state.local or not member.is_live:
        return apply_dead(state, claim, now)
    if claim.incarnation < member.incarnation:
        return []
    if member.is_paused:
        # The accuser may be a Serf agent, which cannot tell a pause from a failure.
        return [Count("dropped.paused_member")]

    is_alive = member.state is State.ALIVE
    if is_alive and _was_recently_unreachable(state, claim.by, now):
        prompt = ping_accused(state, member, claim.incarnation, now)
        return [Count("dropped.untrusted_accuser"), *prompt]
    if not member.needs_verification:
        return apply_dead(state, claim, now)

    effects: list[Effect] = []
    if is_alive:
        suspicion = Suspect(incarnation=claim.incarnation, node=claim.node, by=claim.by)
        effects = without_spreading(apply_suspect(state, suspicion, now))
    if is_flooded and _is_reliable(state, member, claim, now):
        return effects + apply_dead(state, claim, now)
    return effects + check_death(state, member, claim, now)


def check_death(
    state: MembershipState, suspect: MemberRecord, claim: Dead, now: float
) -> list[Effect]:
    """Start a death check, or fall back on a verification if there are too many."""
    running = state.death_checks.get(suspect.name)
    if running is not None and running.incarnation >= claim.incarnation:
        return []
    delays = _death_check_delays(state, suspect, now)
    remaining = _time_until_credible(state, suspect, now)
    if state.is_group_failure and remaining > 0:
        # Every node checks many such reports, and busy suspects answer late, so send a
        # single ping and wait longer.
        wait = max(remaining, sum(delays))
        return _start_death_check(state, suspect, claim, [wait], now)
    if state.pace.allows(DEATH_CHECKS, now):
        return _start_death_check(state, suspect, claim, delays, now)
    return verify(state, suspect, now, is_corroborated=True)


def doubt_verdict(
    state: MembershipState, name: NodeName, incarnation: int, now: float
) -> None:
    """Queue a probe of a member. If it fails, the verdict is the second accusation."""
    state.probing.doubtful.put(name, incarnation)
    state.cooldowns.put(("doubted verdict", name, incarnation), now)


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
    if incarnation < member.incarnation:
        return []
    if not state.cooldowns.allows(("accused", member.name), 1.0, now):
        return []
    if not state.pace.allows(PROMPTS, now):
        return []
    state.probing.doubtful.put(member.name, incarnation)
    suspicion = Suspect(incarnation=incarnation, node=member.name, by=state.local.name)
    prompt = member.packet(state.ping(member.name), suspicion)
    return [prompt, *probe.probe_doubtful_members(state, now)]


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


def _is_reliable(
    state: MembershipState, suspect: MemberRecord, claim: Dead, now: float
) -> bool:
    """Return whether a verdict is recent, and from a member whose network works."""
    accuser = state.members.get(claim.by)
    if _time_until_credible(state, suspect, now) > 0:
        return False
    # A Serf agent's verdict rests on a timeout alone.
    if accuser is None or accuser.key is None or accuser.state is not State.ALIVE:
        return False
    # An accuser that was itself suspected a moment ago may have a bad network.
    if now < accuser.refuted_at + DETECTION_PERIOD:
        return False
    if state.healing.progress.is_under_way(now):
        return False
    # The accuser may not have found the detour that this node knows.
    if suspect.helper is not None or state.probing.is_partly_cut_off:
        return False
    # During a partition, a verdict waits for the limit on frames, and gets stale.
    is_small = len(state.members) <= MAX_SIZE_TO_CHECK_EVERY_VERDICT
    can_check = is_small and state.pace.wait(DEATH_CHECKS, now) == 0
    return not (can_check and state.is_detecting_partition(now))


def _time_until_credible(
    state: MembershipState, suspect: MemberRecord, now: float
) -> float:
    """Return the seconds until a suspicion is old enough for a verdict."""
    if _are_suspects_refuting(state, now):
        return REFUTATION_WAIT
    # In a partition, nothing shows which side an accuser is on until it is suspected.
    min_age = MIN_SUSPICION_AGE * (2 if state.is_group_failure else 1)
    raised_at = suspect.suspicion.raised_at if suspect.suspicion else now
    return raised_at + min_age * state.pace.slowdown(now) - now


def _are_suspects_refuting(state: MembershipState, now: float) -> bool:
    """
    Return whether a group that has fallen silent may be behind a partial partition.

    No refutation crosses a complete partition, so that is detected without a delay. A
    small cluster needs no such sign, because it asks every member for help.
    """
    is_large = state.members.live_count > detours.MAX_SEARCHED_MEMBERS
    is_recent = now < state.probing.refutation_seen_at + REFUTATION_WAIT
    return is_large and is_recent and state.is_group_failure


def _start_death_check(
    state: MembershipState,
    suspect: MemberRecord,
    claim: Dead,
    delays: list[float],
    now: float,
) -> list[Effect]:
    check = DeathCheck(
        name=suspect.name,
        address=suspect.address,
        incarnation=claim.incarnation,
        started_at=now,
        claim=claim,
        delays=delays,
    )
    state.death_checks[suspect.name] = check
    return [Count("death_checks.started"), *_continue_death_check(state, check, now)]


def _death_check_delays(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[float]:
    """
    Return the seconds to wait after each ping of a death check.

    The check lasts for one ack timeout, which is capped on a fast path because the
    verifiers have already waited. Pings are sent at the start and halfway through. A
    partition could end at any moment, so another ping is sent one round trip before the
    end, and one more just before that in case of packet loss.
    """
    duration = round_trips.ack_timeout(state, suspect)
    is_slow = round_trips.slow_path_timeout(state, suspect) > 0
    if not is_slow:
        duration = min(duration, MAX_FAST_DEATH_CHECK) * state.pace.slowdown(now)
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
    suspect = current_suspect(state, check)
    if suspect is not None and state.is_quiet(now):
        # The heal keeps the suspect too busy to answer within so short a check.
        del state.death_checks[check.name]
        return verify(state, suspect, now, is_corroborated=True)
    if suspect is not None and check.delays and not check.answered:
        timer = after(check.delays.pop(0), _continue_death_check, check)
        pings = [check_on_suspect(state, suspect, check, now)] * state.loss.copies
        return [*pings, timer]

    del state.death_checks[check.name]
    if check.answered:
        return [Count("death_checks.rejected")]
    if suspect is None or suspect.is_paused:
        return []
    return [Count("death_checks.confirmed"), *apply_dead(state, check.claim, now)]
