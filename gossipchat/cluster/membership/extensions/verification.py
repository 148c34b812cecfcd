"""
Verify a suspicion by pinging the suspect directly, indirectly and over TCP.

In memberlist, every node runs its own timer, and the node with the worst connectivity
causes the false positives. Timeouts must be long enough to allow for that. Here a few
nodes test the suspect thoroughly, and memberlist's timer is only the fallback.

The node whose probe failed and a few chosen *verifiers* ping the suspect for
``verification_window`` seconds. There is no vote. Any one of them can conclude that the
suspect is dead (see ``_verifies_death``), and then runs a ``death_check``.
"""

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Count, WantLink
from gossipchat.cluster.membership.core import detours, round_trips
from gossipchat.cluster.membership.core.members import MemberRecord, ring_position
from gossipchat.cluster.membership.core.state import (
    DETECTION_PERIOD,
    QUIET_PERIOD,
    MembershipState,
    Verification,
    after,
    on_ack,
)
from gossipchat.cluster.membership.events import (
    Effect,
    Spread,
    StreamFailed,
    Suspected,
    SuspicionVerified,
)
from gossipchat.cluster.membership.extensions import pause
from gossipchat.cluster.membership.extensions.check_pings import (
    check_on_suspect,
    current_suspect,
    ping_indirectly,
    ping_over_tcp,
)
from gossipchat.cluster.membership.swim.dissemination import without_spreading
from gossipchat.cluster.membership.swim.probe import MIN_TCP_TIMEOUT, TIMER_TOLERANCE
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.wire.memberlist import Ping, State

VERIFIER_COUNT = 4
"""Number of members that are chosen to verify each suspicion."""

MIN_ATTEMPTS = 3
"""Number of pings that must fail before a verifier confirms a suspicion or declares the
suspect dead."""

SEARCHES_UNDER_LOSS = 8
"""Number of attempts that ask every member for help under heavy packet loss."""

MIN_ATTEMPT_INTERVAL = 0.2
"""Seconds between a verifier's pings to a suspect on a fast path."""

MIN_MEMBERS_REACHED = 2
"""Number of other members that must respond to a verifier before it declares a suspect
dead. This shows that the verifier's own network is working."""

HELPERS_PER_ATTEMPT = 2
"""Number of members that are asked to ping the suspect on each attempt after the
first."""

OLD_SUSPECT_PINGS = 5
"""Number of pings that the whole cluster sends to a long-standing suspect per probe
period. If every node sent one, an overloaded suspect would never catch up."""

BYSTANDER_PINGS = 256
"""Number of members that ping a lone suspect once, although they do not verify it."""


def handle_suspected(
    state: MembershipState, event: Suspected, now: float
) -> list[Effect]:
    """Verify a suspicion if this node is its accuser or a verifier."""
    suspect = state.members.suspects.get(event.suspicion.node)
    if suspect is None or suspect.is_paused:
        return []

    accuser = event.suspicion.by
    check = state.verifications.get(suspect.name)
    if check and current_suspect(state, check):
        if len(check.accusers) <= VERIFIER_COUNT + 1:
            check.accusers[accuser] = None
        return []
    if accuser != state.local.name and state.local not in _verifiers(state, suspect):
        is_large = state.members.live_count > detours.MAX_SEARCHED_MEMBERS
        is_new = is_large and suspect.changed_at == now and not state.is_group_failure
        # Most suspects refute within this time, and so are spared the pings.
        delay = state.config.verification_window / 2
        return [after(delay, _ping_as_bystander, suspect)] if is_new else []
    if suspect.key is None:
        return pause.check_agent(state, suspect, now)
    # The nodes that have accepted a verdict no longer confirm suspicions.
    verdict = ("doubted verdict", suspect.name, suspect.incarnation)
    is_reported = state.cooldowns.happened_within(verdict, DETECTION_PERIOD, now)
    return verify(state, suspect, now, is_corroborated=is_reported)


def verify(
    state: MembershipState, suspect: MemberRecord, now: float, *, is_corroborated: bool
) -> list[Effect]:
    """Verify a suspicion as soon as there is room, unless that is under way."""
    check = state.verifications.get(suspect.name)
    if check is not None and current_suspect(state, check):
        check.is_corroborated |= is_corroborated
        return []
    state.verifications.pop(suspect.name, None)
    was_corroborated = state.unverified.get(suspect.name, False)
    state.unverified[suspect.name] = is_corroborated or was_corroborated
    return start_waiting_verifications(state, now)


def start_waiting_verifications(state: MembershipState, now: float) -> list[Effect]:
    """Verify the suspects that are waiting, as far as the limit allows."""
    slowdown = state.pace.slowdown(now)
    limit = state.config.max_verifications
    effects: list[Effect] = []
    while state.unverified and len(state.verifications) < limit:
        name = next(iter(state.unverified))
        is_corroborated = state.unverified.pop(name)
        suspect = state.members.suspects.get(name)
        if suspect is None or suspect.suspicion is None or suspect.is_paused:
            continue
        slow_timeout = round_trips.slow_path_timeout(state, suspect)
        window = round_trips.verification_window(state, suspect)
        check = Verification(
            name=name,
            address=suspect.address,
            incarnation=suspect.incarnation,
            started_at=now,
            window=max(window, state.config.verification_window * slowdown),
            interval=max(MIN_ATTEMPT_INTERVAL * slowdown, slow_timeout / 2),
            accusers=dict(suspect.suspicion.accusers),
            is_corroborated=is_corroborated,
            last_search=MIN_ATTEMPTS,
        )
        state.verifications[name] = check
        effects.append(Count("verifications.started"))
        effects += _attempt(state, check, suspect, now)
    return effects


def ping_old_suspect(state: MembershipState, now: float) -> list[Effect]:
    """
    Ping one long-standing suspect, in case we missed its refutation.

    Call this once per probe period. The suspects are pinged round-robin, and in a large
    cluster only in some of the periods.
    """
    suspects = state.members.suspects
    if not suspects:
        return []
    probability = OLD_SUSPECT_PINGS * len(suspects) / state.members.live_count
    if probability < 1 and state.rng.random() > probability:
        return []
    cutoff = now - 2 * state.config.verification_window
    for suspect in suspects.values():
        if suspect.changed_at > cutoff or suspect.name in state.verifications:
            continue
        if suspect.is_paused or suspect.needs_verification:
            # Move the suspect to the end of the dict, so that the others come first.
            suspects[suspect.name] = suspects.pop(suspect.name)
            return [check_on_suspect(state, suspect, None, now)]
    return []


def may_have_missed_connection(
    state: MembershipState, check: Verification, failure: StreamFailed
) -> bool:
    """
    Return whether a TCP ping may have timed out only because this node stalled.

    The ping is repeated just once, so that constant stalls cannot prevent a verdict.
    """
    has_result = failure.refused or failure.silent or check.answered
    has_stalled = state.pace.stalled_at > check.started_at
    return has_stalled and not has_result and not check.tcp_repeated


def _verifiers(state: MembershipState, suspect: MemberRecord) -> list[MemberRecord]:
    """
    Return the members that are chosen to verify a suspicion.

    Nodes with the same member list choose the same verifiers. Including the incarnation
    in the hash gives each new suspicion of a member a different set.
    """
    if suspect.key is not None and state.is_group_failure:
        return []
    position = ring_position(f"{suspect.name} {suspect.incarnation}")
    return state.members.successors(position, VERIFIER_COUNT, exclude=suspect)


def _ping_as_bystander(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[Effect]:
    """Ping a lone suspect, because its verifiers ask only some members for help."""
    if suspect.name not in state.members.suspects or state.is_group_failure:
        return []
    if suspect.is_paused or not suspect.needs_verification or state.is_quiet(now):
        return []
    size = state.members.live_count
    is_chosen = size <= BYSTANDER_PINGS or state.rng.random() < BYSTANDER_PINGS / size
    return [check_on_suspect(state, suspect, None, now)] if is_chosen else []


def _continue_verification(
    state: MembershipState, check: Verification, now: float
) -> list[Effect]:
    """Finish a verification if there is enough evidence, or ping the suspect again."""
    if state.verifications.get(check.name) is not check:
        return []
    suspect = current_suspect(state, check)
    if suspect is not None and state.is_quiet(now):
        # A heal is expected. This ping prevents a verdict if the heal is late.
        timer = after(QUIET_PERIOD, _continue_verification, check)
        if check.answered:
            return [timer]
        return [check_on_suspect(state, suspect, check, now), timer]
    if suspect is not None and not suspect.is_paused:
        _extend_search(state, check)
        waited = check.waited + TIMER_TOLERANCE
        if waited >= check.window and _verifies_death(state, check, suspect):
            del state.verifications[check.name]
            return [
                Count("verifications.declared_dead"),
                *_link_to_own_side(state, check),
                SuspicionVerified(check.name),
            ]
        is_searching = check.pings < check.last_search and not check.answered
        is_unfinished = is_searching or _is_waiting_for_tcp(state, check)
        if waited < 2 * check.window or is_unfinished:
            return _attempt(state, check, suspect, now)
        if not check.answered:
            # The result is inconclusive. Try again after the other suspects' turns.
            state.unverified[check.name] = check.is_corroborated
    del state.verifications[check.name]
    return start_waiting_verifications(state, now)


def _extend_search(state: MembershipState, check: Verification) -> None:
    """
    Plan further searches, starting with this attempt, on the first sign of heavy loss.

    The only member that can help may then have to be asked repeatedly. The number is
    fixed, because the estimate rests on a few probes and is often too low somewhere.
    """
    is_small = state.members.live_count <= detours.MAX_SEARCHED_MEMBERS
    if is_small and state.loss.is_heavy and check.last_search == MIN_ATTEMPTS:
        check.last_search = max(check.pings, MIN_ATTEMPTS - 1) + SEARCHES_UNDER_LOSS


def _is_waiting_for_tcp(state: MembershipState, check: Verification) -> bool:
    return state.config.tcp_pings and not check.tcp_failed and not check.answered


def _verifies_death(
    state: MembershipState, check: Verification, suspect: MemberRecord
) -> bool:
    """
    Return whether a verification has found enough evidence that the suspect is dead.

    The suspect must have failed to respond on every path. Other members must have
    responded to us, if any are alive. Finally, the suspicion must be corroborated,
    normally by a second accuser, unless no member is in a position to be one.
    """
    if check.answered or check.pings < check.last_search:
        return False
    if _is_waiting_for_tcp(state, check):
        return False
    if len(check.reached) < len(state.members.choose_alive(MIN_MEMBERS_REACHED)):
        return False
    if any(name != state.local.name for name in check.accusers):
        return True
    # A node that loses most of its packets sees what looks like a group failure, and
    # still gets the odd ack. What gives it away is that others keep suspecting it.
    has_just_refuted = state.local.refuted_at > check.started_at - DETECTION_PERIOD
    if check.is_corroborated and not has_just_refuted:
        return True
    # A member can accuse the suspect only if it lists it. Serf agents do not list a
    # relayed member, and a joining node does not add the members that are suspect.
    return not any(
        member.changed_at <= suspect.changed_at and check.is_known_to(member)
        for member in state.members.live()
        if member.state is State.ALIVE and member is not state.local
    )


def _attempt(
    state: MembershipState, check: Verification, suspect: MemberRecord, now: float
) -> list[Effect]:
    """Make one attempt to reach the suspect, and schedule the next."""
    remaining = check.window - check.waited
    is_group = state.is_group_failure
    delay = check.interval
    searches_left = check.last_search - check.pings
    if check.last_search > MIN_ATTEMPTS and 0 < searches_left <= SEARCHES_UNDER_LOSS:
        # The searches share the window, so that loss does not delay a verdict.
        delay = max(delay / 2, remaining / searches_left)
    elif is_group:
        # Every node is verifying several suspects at once.
        delay = max(delay, check.window / MIN_ATTEMPTS)
    if TIMER_TOLERANCE < remaining < delay:
        # Reach the verdict exactly at the end of the window.
        delay = remaining
    check.waited += delay
    ping = check_on_suspect(state, suspect, check, now)
    effects: list[Effect] = [ping, after(delay, _continue_verification, check)]
    if check.answered:
        # The suspect is reachable. The direct pings continue only until it refutes.
        return effects

    effects += [ping] * (state.loss.copies - 1)
    check.pings += 1
    check.is_corroborated |= is_group
    if check.pings == 2 and state.config.tcp_pings:
        timeout = max(MIN_TCP_TIMEOUT, remaining - TIMER_TOLERANCE)
        effects.append(ping_over_tcp(state, check, timeout))
    if check.pings >= 2 and (check.pings <= check.last_search or not is_group):
        effects += _ask_helpers(state, check)
    if check.pings == MIN_ATTEMPTS + 1 and state.local.name not in check.accusers:
        # Enough pings have failed for this node to confirm the suspicion.
        check.accusers[state.local.name] = None
        confirmation = state.suspicion_of(suspect)
        effects += without_spreading(apply_suspect(state, confirmation, now))
    if state.local.name in check.accusers:
        effects += _ping_other_members(state, check, suspect)
    return effects


def _ask_helpers(state: MembershipState, check: Verification) -> list[Effect]:
    """Ask members to ping the suspect that have not been asked yet."""
    # The verdict may follow these attempts.
    is_thorough = MIN_ATTEMPTS <= check.pings <= check.last_search
    if is_thorough and check.pings > MIN_ATTEMPTS:
        check.helpers.clear()
    helpers = detours.choose_helpers(
        state,
        check,
        HELPERS_PER_ATTEMPT,
        lambda member: member.name not in check.helpers,
        is_thorough=is_thorough,
    )
    check.helpers.update(helper.name for helper in helpers)
    return ping_indirectly(state, check, helpers)


def _ping_other_members(
    state: MembershipState, check: Verification, suspect: MemberRecord
) -> list[Effect]:
    """
    Send a ping and our suspicion to each other verifier that has not acked yet.

    The acks also show that our own network is working. If there are too few verifiers
    for that, or they do not respond, random members are pinged as well.
    """
    members = state.members
    verifiers = _verifiers(state, suspect)
    if verifiers:
        verifiers += [member for member in members.named(check.accusers) if member.key]
    # Pings through a helper would load it just when it may be the cause of the delay.
    verifiers = [member for member in verifiers if member.helper is None]
    suspicion = state.suspicion_of(suspect)
    packets = {
        member.name: member.packet(_test_ping(state, check, member), suspicion)
        for member in dict.fromkeys(verifiers)
        if member is not state.local and member.name not in check.reached
    }
    missing = MIN_MEMBERS_REACHED - len(check.reached)
    if missing > 0 and (len(packets) < missing or check.pings > MIN_ATTEMPTS + 1):
        for member in members.choose_alive(
            MIN_MEMBERS_REACHED,
            lambda other: other.name not in packets and other.name not in check.reached,
        ):
            # A random member may be on the other side of a partition that is ending,
            # so it gets the suspicion only if it might be the second accuser.
            ping = _test_ping(state, check, member)
            messages = [ping] if check.is_corroborated else [ping, suspicion]
            packets[member.name] = member.packet(*messages)
    return [*packets.values()]


def _test_ping(
    state: MembershipState, check: Verification, member: MemberRecord
) -> Ping:
    return state.ping(member.name, on_ack(_handle_member_reached, check, member.name))


def _handle_member_reached(
    state: MembershipState, check: Verification, name: NodeName, now: float
) -> list[Effect]:
    """Record that our network works, and spread our suspicion if it still holds."""
    check.reached.add(name)
    suspect = current_suspect(state, check)
    if suspect is None or check.answered or check.is_spread:
        return []
    check.is_spread = True
    return [Spread(state.suspicion_of(suspect))]


def _link_to_own_side(state: MembershipState, check: Verification) -> list[Effect]:
    """Open a link if all of this node's links seem to lead across a partition."""
    has_working_link = state.flood.received_at > check.started_at
    if has_working_link or not check.is_corroborated or not state.links:
        return []
    if not state.cooldowns.allows("link to own side", check.window, check.started_at):
        return []
    return [
        WantLink(peer=member.key, address=member.address)
        for member in state.members.named(sorted(check.reached)[:1])
        if member.key is not None
    ]
