"""
Resolve conflicts over member names. A name belongs to the node that responds to it.

Two hosts can be given the same name, and gossip about either can be out of date. Before
a name moves to a new address, this node therefore pings the old address: directly, over
TCP and through two helpers. If a node responds there, it keeps the name regardless of
what was gossiped. If none does, the name is free.

An identity tag can be copied, so a member's new key or address is accepted only after a
TLS handshake shows that the key's owner is at the claimed address. A node that starts
at a member's current address replaces that member, since both cannot be listening
there.

If this node finds its own name in use by a *rival*, one of the two switches to its
fallback name and reclaims its preferred name once that is free. A node that has just
joined yields immediately. If both have been running for a while, typically on opposite
sides of a partition, the other members vote (see ``serf.queries``).
"""

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.warnings import NAME_CONFLICT
from gossipchat.cluster.effects import (
    Count,
    Notify,
    WarningCleared,
    WarningRaised,
)
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.round_trips import (
    slow_path_timeout,
    verification_window,
)
from gossipchat.cluster.membership.core.state import (
    MembershipState,
    NameCheck,
    NameCheckReason,
    after,
)
from gossipchat.cluster.membership.events import (
    CheckIdentity,
    Effect,
    IdentityChecked,
    MemberForgotten,
    NameChanged,
)
from gossipchat.cluster.membership.extensions.check_pings import (
    ping_directly,
    ping_indirectly,
    ping_over_tcp,
)
from gossipchat.cluster.membership.identity import IDENTITY_TAG, verified_key
from gossipchat.cluster.membership.serf import queries
from gossipchat.cluster.membership.serf.intents import (
    broadcast_join,
    broadcast_prune,
    repeat_intent_to_leave,
)
from gossipchat.cluster.membership.swim.refutation import (
    raise_incarnation,
    spread_own_claim,
)
from gossipchat.cluster.membership.swim.updates import apply_alive, run_under_other_name
from gossipchat.cluster.wire.memberlist import Alive, State
from gossipchat.cluster.wire.serf import encode_tags

MIN_PINGS = 3
"""Number of pings that must fail before a silent address frees a name. If the name
belongs to a live member, the pings continue for the whole verification window."""

MIN_PING_INTERVAL = 0.3
"""Seconds between the pings of a name check on a fast path."""

HELPERS_PER_PING = 2
"""Number of members that are asked for an indirect ping along with each direct ping."""

MAX_CHECKS = 64
"""Maximum number of concurrent name checks, and also of concurrent TLS handshakes.
Further claims are dropped, and gossip delivers them again later."""

RESULT_TTL = 30.0
"""Seconds for which the result of a name check is reused."""

SHORT_RESULT_TTL = 3.0
"""Seconds for which a failed handshake is remembered. This also replaces ``RESULT_TTL``
when the name's current owner is no longer alive."""

NEWCOMER_PERIOD = 10.0
"""Seconds after joining during which a node yields its name to a rival without a
vote."""

RECLAIM_INTERVAL = 2.0
"""Minimum seconds between attempts to reclaim our preferred name. Random jitter
stretches each interval to at most twice this value."""


def handle_name_claimed(
    state: MembershipState, claim: Alive, now: float
) -> list[Effect]:
    """Handle an alive message that gives a known name a different address or key."""
    if claim.node == state.local.name:
        return _handle_claim_to_our_name(state, claim, now)
    local = state.local
    if claim.address == local.address and _key_of(state, claim) == local.key:
        # This is our own claim from before we gave up the name. Checking it again and
        # again would crowd out the check that lets us reclaim the name.
        return []
    member = state.members.get(claim.node)
    if member is None and state.devices is not None:
        # In a team, a new member that claims another's address has to prove it.
        return _check_identity(state, claim, now)
    if member is None:
        return apply_alive(state, claim, now)
    if _is_outdated(state, claim, member):
        return []
    if _needs_only_identity_check(state, claim, member):
        return _check_identity(state, claim, now)
    reason = NameCheckReason.MEMBER_MOVED
    return _start_name_check(state, reason, claim, member.address, now)


def handle_vote_lost(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Give up our name after losing a vote, if the node that won still responds."""
    reason = NameCheckReason.VOTE_LOST
    return _start_name_check(state, reason, rival, rival.address, now)


def _is_outdated(state: MembershipState, claim: Alive, member: MemberRecord) -> bool:
    """Return whether a claim is old gossip that a check would not recognize as such."""
    renamed = run_under_other_name(state, claim)
    if renamed and renamed.is_live and claim.incarnation < renamed.incarnation:
        return True  # The run has given up the name since, and would not answer to it.
    # A handshake finds a member at both its own address and its relayed one.
    changes_kind = claim.address.is_relayed != member.address.is_relayed
    is_older = claim.incarnation < member.incarnation
    return changes_kind and is_older and _has_same_key(state, claim, member)


def _needs_only_identity_check(
    state: MembershipState, claim: Alive, member: MemberRecord
) -> bool:
    """Return whether no other node can be using the name at the listed address."""
    if member.address == claim.address:
        return True
    # Nothing but the member itself can be at its relayed address.
    is_address_vacant = not member.is_live or member.address.is_relayed
    # Most members could not check a loopback address, which is on another host.
    is_address_vacant |= member.address.is_loopback and claim.address.is_relayed
    return is_address_vacant and _has_same_key(state, claim, member)


def _has_same_key(state: MembershipState, claim: Alive, member: MemberRecord) -> bool:
    return member.key is not None and _key_of(state, claim) == member.key


# --- Checking which key is at an address ----------------------------------------------


def handle_identity_checked(
    state: MembershipState, result: IdentityChecked, now: float
) -> list[Effect]:
    """Accept or reject an alive message whose key was checked by a TLS handshake."""
    target = (result.key, result.address)
    claim = state.names.handshakes.pop(target, None)
    if claim is None:
        return []
    # If the claim has a key, the handshake must have found that key. If it has none,
    # the member's previous key must no longer be at the address.
    key_at_address = result.key if result.found else None
    if _key_of(state, claim) == key_at_address:
        return apply_alive(state, claim, now, verified=True)
    if result.found:
        return []
    state.names.failed_handshakes.put(target, now)
    return [Count("dropped.identity_check_failed")]


def _check_identity(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """
    Start a TLS handshake to verify the identity key in an alive message.

    If the message has a key, the node at its address must have that key. If the message
    has none, the node there must no longer have the member's previous key.
    """
    member = state.members.get(claim.node)
    key = _key_of(state, claim)
    if key is None and member is not None and member.address == claim.address:
        key = member.key
    if key is None:
        return apply_alive(state, claim, now, verified=True)

    names = state.names
    target = (key, claim.address)
    if names.failed_handshakes.happened_within(target, SHORT_RESULT_TTL, now):
        return []
    if target in names.handshakes:
        names.handshakes[target] = claim
        return []
    if len(names.handshakes) >= MAX_CHECKS:
        return [Count("dropped.identity_check_limit")]
    names.handshakes[target] = claim
    return [CheckIdentity(key=key, address=claim.address)]


def _key_of(state: MembershipState, claim: Alive) -> AuthorKey | None:
    return verified_key(claim.meta, claim.node, state.label)


# --- Checking whether a name is in use at an address ----------------------------------


def handle_name_in_use(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    """
    Finish a name check after receiving an ack, which shows that the name is taken.
    """
    if not _is_running(state, check):
        return []
    del state.names.checks[check.name, check.address]
    return _handle_name_taken(state, check, now) + _send_delayed_join(state, check)


def handle_refused(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    """
    Free the name of a member that is gone, because nothing listens at its address.

    A program that restarts on another port has joined by now, and expects work. A live
    member gets the whole check, because a firewall can refuse connections too.
    """
    owner = state.members.get(check.name)
    if owner is None or owner.is_live or owner.address != check.address:
        return []
    return _free_name(state, check, now) if _is_running(state, check) else []


def _is_running(state: MembershipState, check: NameCheck) -> bool:
    return state.names.checks.get((check.name, check.address)) is check


def _free_name(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    del state.names.checks[check.name, check.address]
    return _handle_name_free(state, check, now) + _send_delayed_join(state, check)


def _send_delayed_join(state: MembershipState, check: NameCheck) -> list[Effect]:
    return broadcast_join(state) if check.delays_join else []


def _handle_name_taken(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    claim = check.claim
    state.names.in_use.put((claim.node, claim.address), now)

    match check.reason:
        case NameCheckReason.MEMBER_MOVED:
            message = (
                f"{claim.address} claims this name, but it is still in use at"
                f" {check.address}; ignoring the claim"
            )
            warning = state.warn_once(claim.node, message)
            return [Count("dropped.name_conflict"), *warning]
        case NameCheckReason.RIVAL_CLAIM:
            return _resolve_conflict(state, claim, now)
        case NameCheckReason.VOTE_LOST:
            return _switch_to_fallback_name(state, claim, now)
    return []


def _start_name_check(
    state: MembershipState,
    reason: NameCheckReason,
    claim: Alive,
    address: Address,
    now: float,
) -> list[Effect]:
    """Start testing whether any node responds to the claimed name at an address."""
    checks = state.names.checks
    running = checks.get((claim.node, address))
    if running is not None:
        if claim.incarnation >= running.claim.incarnation:
            running.claim = claim
        return []
    if reason is NameCheckReason.MEMBER_MOVED and _recently_rejected(state, claim, now):
        return []

    check = NameCheck(
        name=claim.node,
        address=address,
        incarnation=claim.incarnation,
        started_at=now,
        claim=claim,
        reason=reason,
    )
    if address == state.local.address:
        # This node is using the address, so the previous owner cannot be there.
        return _handle_name_free(state, check, now)
    if len(checks) >= MAX_CHECKS:
        return [Count("dropped.name_check_limit")]
    checks[claim.node, address] = check
    owner = state.members.get(claim.node) or state.local
    return [
        Count("name_checks.started"),
        ping_over_tcp(state, check, verification_window(state, owner)),
        *_continue_name_check(state, check, now),
    ]


def _recently_rejected(state: MembershipState, claim: Alive, now: float) -> bool:
    member = state.members.get(claim.node)
    is_alive = member is not None and member.state is State.ALIVE
    ttl = RESULT_TTL if is_alive else SHORT_RESULT_TTL
    return state.names.in_use.happened_within((claim.node, claim.address), ttl, now)


def _continue_name_check(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    """Send another round of pings, or conclude that the name is free."""
    if not _is_running(state, check):
        return []
    # This node's own record has no samples, so it gets the typical timeouts.
    owner = state.members.get(check.name) or state.local
    has_live_owner = owner is not state.local and owner.is_live
    window_elapsed = now - check.started_at >= verification_window(state, owner)
    if check.pings >= MIN_PINGS and (window_elapsed or not has_live_owner):
        return _free_name(state, check, now)

    helpers = state.members.choose_alive(
        HELPERS_PER_PING, lambda member: member.address != check.address
    )
    delay = max(MIN_PING_INTERVAL, slow_path_timeout(state, owner))
    return [
        ping_directly(state, check),
        *ping_indirectly(state, check, helpers),
        after(delay, _continue_name_check, check),
    ]


def _handle_name_free(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    claim = check.claim
    match check.reason:
        case NameCheckReason.MEMBER_MOVED:
            return _check_identity(state, claim, now)
        case NameCheckReason.RIVAL_CLAIM:
            state.names.absent_rivals.put(claim.address, now)
            return _override_stale_claim(state, claim)
        case NameCheckReason.RECLAIM:
            return _reclaim_name(state, now)
    return []


# --- Conflicts over this node's own name ----------------------------------------------


def _handle_claim_to_our_name(
    state: MembershipState, claim: Alive, now: float
) -> list[Effect]:
    """Check whether another node really uses our name, unless we checked recently."""
    names = state.names
    if names.absent_rivals.happened_within(claim.address, RESULT_TTL, now):
        return _override_stale_claim(state, claim)
    if names.in_use.happened_within((claim.node, claim.address), RESULT_TTL, now):
        return _resolve_conflict(state, claim, now)
    reason = NameCheckReason.RIVAL_CLAIM
    return _start_name_check(state, reason, claim, claim.address, now)


def _override_stale_claim(state: MembershipState, claim: Alive) -> list[Effect]:
    """Override an alive message that maps our name to an unresponsive address."""
    if claim.incarnation < state.local.incarnation:
        return []
    return raise_incarnation(state, above=claim.incarnation)


def _resolve_conflict(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Resolve a conflict with another node that answers pings under our name."""
    if _key_of(state, rival) == state.local.key:
        message = (
            f"{rival.address} responds with this node's name and key; it is either a"
            " previous address of this host or a node running from a copy of this"
            " data directory"
        )
        return state.warn_once(state.local.name, message, NAME_CONFLICT)
    if state.local.is_leaving:
        return []  # The rival is probably our successor, which waits for the name.
    if now - state.names.claimed_at < NEWCOMER_PERIOD:
        return _switch_to_fallback_name(state, rival, now)
    return queries.start_name_vote(state, rival, now)


def _switch_to_fallback_name(
    state: MembershipState, rival: Alive, now: float
) -> list[Effect]:
    fallback = state.local_node.fallback
    if fallback is None or state.has_left or rival.node != state.local.name:
        return []
    new_name, identity_tag = fallback
    if rival.node == new_name:
        # The conflict is over the fallback name itself, and there is no third name.
        return []

    state.names.preferred_name = rival.node
    message = (
        f"this name is in use at {rival.address}; this node continues as {new_name},"
        " and will reclaim the name once it is free"
    )
    return [
        *_rename(state, new_name, identity_tag, now),
        Notify(WarningRaised(member=rival.node, message=message, kind=NAME_CONFLICT)),
        *repeat_intent_to_leave(state),
        *raise_incarnation(state),
        *apply_alive(state, rival, now),
        _schedule_reclaim(state),
    ]


def _schedule_reclaim(state: MembershipState) -> Effect:
    delay = RECLAIM_INTERVAL * (1 + state.rng.random())
    return after(delay, _try_to_reclaim_name)


def _try_to_reclaim_name(state: MembershipState, now: float) -> list[Effect]:
    name = state.names.preferred_name
    if name is None or state.has_left or state.local.is_leaving:
        return []
    owner = state.members.get(name)
    if owner is None:
        return _reclaim_name(state, now)
    effects = [_schedule_reclaim(state)]
    if not owner.is_live:
        # The report of its death may be wrong, so check the address first.
        reason = NameCheckReason.RECLAIM
        effects += _start_name_check(
            state, reason, owner.as_alive(), owner.address, now
        )
    return effects


def _reclaim_name(state: MembershipState, now: float) -> list[Effect]:
    """Switch back to our preferred name, and ask the cluster to forget the fallback."""
    name = state.names.preferred_name
    if name is None or state.has_left or state.local.is_leaving:
        return []
    state.names.preferred_name = None

    local = state.local
    fallback = local.as_member()
    leave_message = state.death_of(local)
    previous_owner = state.members.get(name)
    must_exceed = previous_owner.incarnation if previous_owner else 0
    identity_tag = state.local_node.tags.get(IDENTITY_TAG, "")
    return [
        *_rename(state, name, identity_tag, now),
        # The new name goes first, so that the others list this run without a gap.
        *raise_incarnation(state, above=must_exceed),
        *spread_own_claim(state, leave_message),
        *broadcast_prune(state, fallback.name),
        MemberForgotten(fallback.name, fallback),
        Notify(WarningCleared(member=name, kind=NAME_CONFLICT)),
    ]


def _rename(
    state: MembershipState, name: NodeName, identity_tag: str, now: float
) -> list[Effect]:
    local = state.local
    change = NameChanged(
        name=name, previous_name=local.name, preferred_name=state.names.preferred_name
    )
    holder = state.members.get(name)
    previous = None if holder is None else holder.as_member()
    state.members.rename_local(name)
    if identity_tag:
        local.tags = {**local.tags, IDENTITY_TAG: identity_tag}
        local.set_record(local.address, encode_tags(local.tags), local.vsn)
    state.names.claimed_at = now
    return [change, local.changed_from(previous, "renamed")]
