"""
Apply alive and dead messages to the member list, and spread those that change it.

``supersedes`` is the paper's order of messages, in which a dead message is called
*confirm*. ``apply_alive`` and ``apply_dead`` correspond to memberlist's ``aliveNode``
and ``deadNode``. Suspect messages are in ``suspicion``, and claims about this node
itself are passed to ``refutation``.
"""

from enum import Enum, auto

from msgspec.structs import replace

from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core import admission
from gossipchat.cluster.membership.core.members import MemberRecord, SerfStatus
from gossipchat.cluster.membership.core.reaping import (
    evict_member,
    persist_member,
    trim_saved_dead,
)
from gossipchat.cluster.membership.core.state import MembershipState, after
from gossipchat.cluster.membership.core.versions import find_version_problem
from gossipchat.cluster.membership.events import Effect, Spread, Status
from gossipchat.cluster.membership.identity import (
    IDENTITY_TAG,
    ROUTE_TAG,
    RUN_TAG,
    read_tags,
    verified_key,
)
from gossipchat.cluster.membership.member_list import ListedMember
from gossipchat.cluster.membership.swim.refutation import refute_alive, refute_suspicion
from gossipchat.cluster.wire.memberlist import Alive, Dead, State
from gossipchat.cluster.wire.serf import LeaveIntent

DEFERRED_CLAIM_TTL = 30.0
"""Seconds for which a claim that a member has moved can still be retried."""


def supersedes(incarnation: int, state: State, member: MemberRecord) -> bool:
    """
    Return whether a claim overrides what this node knows about a member.

    A claim wins if it has a higher incarnation, or a worse state at the same
    incarnation. This is a total order, so claims can arrive in any order and more than
    once.

    The order is that of SWIM, section 4.2, with one exception. In SWIM, a death
    overrides every incarnation. Here, as in memberlist, a newer alive message overrides
    a death.
    """
    return (incarnation, state) > (member.incarnation, member.state)


# --- Dead messages --------------------------------------------------------------------


def apply_dead(
    state: MembershipState, claim: Dead, now: float, *, crash_confirmed: bool = False
) -> list[Effect]:
    """
    Mark a member as dead, or as left if it sent the message itself.

    Reports from other nodes should go through ``death_check.handle_dead`` first.

    Args:
        state: The membership state.
        claim: The dead message.
        now: The current time in seconds.
        crash_confirmed: Whether the member's process is known to have exited. This is
            recorded even if the member is already dead.
    """
    member = state.members.get(claim.node)
    if member is state.local:
        return refute_suspicion(state, claim, now)
    if member is None or not member.in_table:
        return []
    is_verdict = _state_after(claim) is State.DEAD
    if state.has_left and is_verdict and not member.is_leaving:
        # A node that has left hears of no later leaves, so they look like deaths.
        return []

    if supersedes(claim.incarnation, _state_after(claim), member):
        return _mark_dead(state, member, claim, now, crash_confirmed=crash_confirmed)

    is_same_death = (
        member.state is State.DEAD and member.incarnation == claim.incarnation
    )
    if is_same_death and crash_confirmed and not member.crash_confirmed:
        previous = member.as_member()
        member.crash_confirmed = True
        return [Spread(claim), member.changed_from(previous)]
    return []


def mark_left(state: MembershipState, member: MemberRecord, now: float) -> list[Effect]:
    """Record that a member that seemed to have failed actually left on purpose."""
    previous = member.as_member()
    state.members.set_serf_status(member, SerfStatus.LEFT)
    state.saved_dead.pop(member.name, None)
    effects = [persist_member(state, member, now)]
    if member.status is not previous.status:
        effects.append(member.changed_from(previous))
    return effects


def _state_after(claim: Dead) -> State:
    return State.LEFT if claim.by == claim.node else State.DEAD


def _mark_dead(
    state: MembershipState,
    member: MemberRecord,
    claim: Dead,
    now: float,
    *,
    crash_confirmed: bool,
) -> list[Effect]:
    previous = member.as_member()
    was_live = member.is_live
    has_exited = member.has_exited
    suspicion = member.suspicion
    confirmations = len(member.suspicion.accusers) - 1 if member.suspicion else 0

    state.members.set_state(member, claim.incarnation, _state_after(claim), now)
    member.crash_confirmed = crash_confirmed or has_exited
    member.accused_by = claim.by
    if was_live:
        is_expected = member.is_leaving or _has_restarted_in_place(state, member)
        outcome = SerfStatus.LEFT if is_expected else SerfStatus.FAILED
        state.members.set_serf_status(member, outcome)
    effects: list[Effect] = [Spread(claim)]
    if member.status is previous.status:
        return effects

    reason = ""
    if member.status is Status.DEAD:
        reason = f"declared by {claim.by}"
        if confirmations:
            reason += f", confirmed by {confirmations}"
        # A death needs no write, because a restarted node lists every member as dead.
        state.saved_dead[member.name] = member.as_dead_member()
    else:
        state.saved_dead.pop(member.name, None)
        effects.append(persist_member(state, member, now))
    change = member.changed_from(previous, reason)
    if suspicion is not None:
        change = replace(
            change, was_paused=suspicion.was_paused, was_refused=suspicion.was_refused
        )
    effects.append(change)
    return effects + retry_claim_for(state, member, now)


# --- Alive messages -------------------------------------------------------------------


def apply_alive(
    state: MembershipState, claim: Alive, now: float, *, verified: bool = False
) -> list[Effect]:
    """
    Apply an alive message.

    Args:
        state: The membership state.
        claim: The alive message.
        now: The current time in seconds.
        verified: Whether ``names`` has verified the claim's address and key. An
            unverified claim that changes either of them is sent to ``names`` first.
    """
    if not claim.address.port:
        address = state.local_node.with_default_port(claim.address)
        claim = replace(claim, address=address)
    member = state.members.get(claim.node)
    if member is not None and _changes_only_state(state, member, claim):
        # A heal brings one such claim per member, so skip decoding and verifying tags.
        return _apply_known_record(state, member, claim, now)
    if not admission.is_on_roster(state, claim, now):
        return [Count("dropped.not_on_roster")]
    if member is state.local:
        # This node may have taken the name during the verification.
        return [] if verified else refute_alive(state, claim, now)
    if verified and member is None and not admission.verifies_newcomers(state):
        # The member was forgotten during the verification.
        return []

    problem = find_version_problem(claim.vsn)
    if problem:
        warning = state.warn_once(claim.node, f"ignored because {problem}")
        return [Count("dropped.vsn"), *warning]
    if not is_new_information(claim, member):
        return _prompt_if_ambiguous(state, member, claim, now)
    is_admitted, effects = admission.admit(state, member, claim, verified=verified)
    if not is_admitted:
        return effects
    if member is None:
        return effects + _add_member(state, claim, now)
    return effects + _update_member(state, member, claim, now, verified=verified)


def _changes_only_state(
    state: MembershipState, member: MemberRecord, claim: Alive
) -> bool:
    if member is state.local or not member.has_same_record(claim):
        return False
    return admission.is_still_admitted(state, member)


def _apply_known_record(
    state: MembershipState, member: MemberRecord, claim: Alive, now: float
) -> list[Effect]:
    if not is_new_information(claim, member):
        return []
    if member.state is not State.ALIVE:
        return _mark_alive(state, member, claim, now)
    # This is half of a heal's claims, and there is nothing to report or to save.
    state.members.set_incarnation(member, claim.incarnation)
    return [Spread(claim)]


def is_new_information(claim: Alive, member: MemberRecord | None) -> bool:
    """Return whether an alive message may be newer than our record of its member."""
    if member is not None and claim.address == member.address:
        # A node that slept through a departure still has the member's last record. A
        # gossipchat node keeps its incarnation for as long as it keeps its key.
        has_left = member.state is State.LEFT and member.key is not None
        if member.in_table or (has_left and _is_same_node(claim, member)):
            return supersedes(claim.incarnation, State.ALIVE, member)
    # A member that is not in the SWIM table, or that is at a new address, may have
    # started counting again. Any valid incarnation is accepted.
    return claim.incarnation > 0


def _is_same_node(claim: Alive, member: MemberRecord) -> bool:
    # The whole records differ from one run to the next.
    tags = read_tags(claim.meta) or {}
    return tags.get(IDENTITY_TAG) == member.tags.get(IDENTITY_TAG)


def _add_member(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """Add an unknown member, unless the list is full of live ones."""
    effects = _make_room(state, claim)
    if not _fits(state, claim):
        return effects + _refuse(state)
    effects += _report_invalid_tags(state, claim)

    member = MemberRecord(
        name=claim.node,
        address=claim.address,
        serf_status=SerfStatus.ALIVE,
        first_seen_at=now,
    )
    # A join or leave intent may have overtaken the alive message.
    intent = state.serf.recent_intent(member.name, now)
    if intent is not None:
        member.status_ltime = intent.ltime
        if isinstance(intent, LeaveIntent):
            member.serf_status = SerfStatus.LEAVING
    effects += _mark_alive(state, member, claim, now)
    return effects + check_leave(state, member) + trim_saved_dead(state, member)


def _update_member(
    state: MembershipState,
    member: MemberRecord,
    claim: Alive,
    now: float,
    *,
    verified: bool,
) -> list[Effect]:
    """Apply an alive message to a known member, or defer it for verification."""
    effects = _make_room(state, claim)
    if not _fits(state, claim):
        return effects + _refuse(state)
    effects += _report_invalid_tags(state, claim)
    key = verified_key(claim.meta, claim.node, state.label)
    has_moved = member.address != claim.address or member.key != key
    if has_moved and not verified and not _is_reclaim(state, member, claim):
        state.names.deferred_claims.put(claim.node, (claim, now))
        return [*effects, events.NameClaimed(claim)]
    return effects + _mark_alive(state, member, claim, now)


def _make_room(state: MembershipState, claim: Alive) -> list[Effect]:
    """Evict the members that have been gone the longest, until a record fits."""
    effects: list[Effect] = []
    while not _fits(state, claim):
        evicted = state.members.longest_gone(other_than=claim.node)
        if evicted is None:
            break
        effects += evict_member(state, evicted)
    return effects


def _refuse(state: MembershipState) -> list[Effect]:
    state.members.memory.overflows += 1
    return [Count("dropped.member_limit")]


def _fits(state: MembershipState, claim: Alive) -> bool:
    return state.members.has_room(claim.node, claim.meta, read_tags(claim.meta) or {})


def _report_invalid_tags(state: MembershipState, claim: Alive) -> list[Effect]:
    """Report malformed tags or a bad identity tag. The member is still accepted."""
    tags = read_tags(claim.meta)
    if tags is None:
        return [Count("dropped.tags")]
    if IDENTITY_TAG in tags and not verified_key(claim.meta, claim.node, state.label):
        message = "ignoring its gc tag, which is not signed for this name and cluster"
        return [Count("dropped.identity"), *state.warn_once(claim.node, message)]
    return []


class _Arrival(Enum):
    """What an accepted alive message means, given the member's previous status."""

    JOINED = auto()
    """The member was not listed."""
    UPDATED = auto()
    """The member was already alive."""
    REFUTED = auto()
    """The member was suspect."""
    RECOVERED = auto()
    """The member had been declared dead while this node was running."""
    RETURNED = auto()
    """The member had left, or has not been seen since this node started."""


def _mark_alive(
    state: MembershipState, member: MemberRecord, claim: Alive, now: float
) -> list[Effect]:
    """Record an accepted alive message, then spread, persist and report the change."""
    arrival = _classify_arrival(state, member)
    previous = None if arrival is _Arrival.JOINED else member.as_member()
    reason = _describe_arrival(arrival, moved=member.address != claim.address)
    previous_tags = member.tags
    previous_fields = _stored_fields(member)
    previous_key = member.key
    is_draining = _is_still_draining(member, claim)
    if member.may_be_partitioned and member.has_same_record(claim):
        member.refuted_at = now
        state.probing.refutation_seen_at = now

    effects = _adopt_record(state, member, claim, now)
    if arrival is not _Arrival.JOINED and member.key != previous_key:
        # Another node has the name now, and it has not announced a leave.
        state.members.set_serf_status(member, SerfStatus.ALIVE)
    _set_alive(state, member, arrival, claim.incarnation, now)
    if is_draining:
        state.members.set_serf_status(member, SerfStatus.LEAVING)

    # A recovery changes nothing on disk, however many members a heal brings back.
    is_first_contact = arrival in (_Arrival.JOINED, _Arrival.RETURNED)
    needs_saving = is_first_contact or _stored_fields(member) != previous_fields
    if arrival is _Arrival.REFUTED:
        effects.append(events.MemberResponding(member.name, refuted=True))
    elif needs_saving:
        effects.append(events.MemberResponding(member.name, refuted=False))
    if needs_saving:
        effects.append(persist_member(state, member, now))

    if arrival is not _Arrival.UPDATED or needs_saving or member.tags != previous_tags:
        effects.append(member.changed_from(previous, reason))
    if previous is not None and previous.status is Status.DEAD:
        effects.append(events.MemberReturned(member.name))
    if is_first_contact:
        effects += _retire_earlier_names(state, member, now)
    return effects


def _classify_arrival(state: MembershipState, member: MemberRecord) -> _Arrival:
    if state.members.get(member.name) is not member:
        return _Arrival.JOINED
    if member.status is Status.ALIVE:
        return _Arrival.UPDATED
    if member.status is Status.SUSPECT:
        return _Arrival.REFUTED
    # A restored member was listed as dead only because this node restarted.
    if member.status is Status.DEAD and not member.is_restored:
        return _Arrival.RECOVERED
    return _Arrival.RETURNED


def _describe_arrival(arrival: _Arrival, *, moved: bool) -> str:
    match arrival:
        case _Arrival.JOINED:
            return "joined"
        case _Arrival.UPDATED:
            return "moved" if moved else "updated"
        case _Arrival.REFUTED:
            return "refuted"
        case _Arrival.RECOVERED | _Arrival.RETURNED:
            return "returned"


def _set_alive(
    state: MembershipState,
    member: MemberRecord,
    arrival: _Arrival,
    incarnation: int,
    now: float,
) -> None:
    """Set a member's state to alive, and discard what described its absence."""
    if arrival is _Arrival.RECOVERED:
        state.healing.returned.put(member.name, now)
    if arrival in (_Arrival.RECOVERED, _Arrival.RETURNED):
        member.serf_status = SerfStatus.ALIVE  # ``set_state`` updates the digests.
    if not member.is_live:
        state.last_addresses.pop(member.name, None)
        state.reaped_left.pop(member.name, None)
        state.saved_dead.pop(member.name, None)
    member.crash_confirmed = False
    member.is_rejoining = False
    state.members.set_state(member, incarnation, State.ALIVE, now)


def _adopt_record(
    state: MembershipState, member: MemberRecord, claim: Alive, now: float
) -> list[Effect]:
    """Take a member's address and tags from an alive message, and spread it."""
    is_new_record = not member.has_same_record(claim)
    effects: list[Effect] = [Spread(claim, is_new_record=is_new_record)]
    verdict = _verdict_to_deliver(state, member, claim)
    if is_new_record:
        _copy_record(state, member, claim)
    if verdict is not None and state.healing.progress.has_frame(now):
        # If the verdict overtook the heal, the member would refute it with a flood.
        effects.append(after(state.heal_duration(now), _send_verdict, member, verdict))
    elif verdict is not None:
        effects.append(member.packet(verdict))
    return effects


def _copy_record(state: MembershipState, member: MemberRecord, claim: Alive) -> None:
    if member.address != claim.address:
        member.rtt = None
        member.rtts = ()
        member.path_rtts = ()
    key = verified_key(claim.meta, claim.node, state.label)
    state.members.set_record(member, claim, key=key, tags=read_tags(claim.meta) or {})


def _stored_fields(member: MemberRecord) -> tuple[object, ...]:
    return (member.address, member.key, member.tags.get(ROUTE_TAG))


# --- Not in the paper: members that return or move ------------------------------------


def check_leave(state: MembershipState, member: MemberRecord) -> list[Effect]:
    """Show a member a leave intent at once, because it may be an earlier run's."""
    if not member.is_leaving or member is state.local:
        return []
    if not state.members.can_reach(member):
        return []
    # The ping makes a stranger drop the packet, and its ack carries the refutation.
    return [member.packet(state.ping(member.name), member.leave_intent())]


def _is_still_draining(member: MemberRecord, claim: Alive) -> bool:
    """Return whether a run that fell silent after its leave intent is back."""
    if member.state is not State.DEAD or member.serf_status is not SerfStatus.LEFT:
        return False
    return is_same_run(member, claim) and not member.is_rejoining


def is_same_run(member: MemberRecord, claim: Alive) -> bool:
    """Return whether an alive message and a record describe the same process."""
    run = member.tags.get(RUN_TAG)
    return run is not None and run == (read_tags(claim.meta) or {}).get(RUN_TAG)


def _other_runs(state: MembershipState, member: MemberRecord) -> list[ListedMember]:
    """Return the records, including our own, with a member's key but another run."""
    if member.key is None:
        return []
    run = member.tags.get(RUN_TAG)
    return [
        other
        for other in (state.local, *state.members.view.all_with_key(member.key))
        if other.key == member.key and other.tags.get(RUN_TAG) != run
    ]


def _retire_earlier_names(
    state: MembershipState, member: MemberRecord, now: float
) -> list[Effect]:
    """List the names under which a node has died as left, now that it is back."""
    effects: list[Effect] = []
    names = (other.name for other in _other_runs(state, member))
    for earlier in state.members.named(names):
        if earlier.status is Status.DEAD:
            effects += mark_left(state, earlier, now)
    return effects


def _has_restarted_in_place(state: MembershipState, member: MemberRecord) -> bool:
    """Return whether a member's node now runs at its address, under another name."""
    # At another address, it could be a clone, whose death must still be reported.
    return any(
        other.is_live and other.address == member.address
        for other in _other_runs(state, member)
    )


def run_under_other_name(state: MembershipState, claim: Alive) -> MemberRecord | None:
    """Return the member that has a claim's key, address and run, but another name."""
    key = verified_key(claim.meta, claim.node, state.label)
    member = None if key is None else state.members.with_key(key)
    if member is None or member.name == claim.node or member.address != claim.address:
        return None
    return member if is_same_run(member, claim) else None


def _is_reclaim(state: MembershipState, holder: MemberRecord, claim: Alive) -> bool:
    """
    Return whether a listed member is taking its name back from a holder that has gone.

    It has checked the holder's address already. During a second check, it would be
    listed under neither name, and would lose its jobs and its owned values.
    """
    renamed = None if holder.is_live else run_under_other_name(state, claim)
    return renamed is not None and claim.incarnation > renamed.incarnation


def retry_deferred_claim(state: MembershipState, now: float) -> list[Effect]:
    """
    Retry one rejected address change for a member that is no longer alive.

    An address change is rejected if the member responds at its old address, or does not
    respond at its new one. If every other node accepted the change, it will not be
    gossiped again, so this node has to retry it. Call this once per probe period.
    """
    for member in state.members.named(state.names.deferred_claims):
        if member.state is not State.ALIVE:
            return retry_claim_for(state, member, now)
    return []


def retry_claim_for(
    state: MembershipState, member: MemberRecord, now: float
) -> list[Effect]:
    """Retry a recently rejected address change for a suspect or dead member."""
    deferred = state.names.deferred_claims.pop(member.name, None)
    if deferred is None:
        return []
    claim, received_at = deferred
    if now - received_at > DEFERRED_CLAIM_TTL or claim.address == member.address:
        return []
    # Put the claim back at the end of the queue, in case this attempt also fails.
    state.names.deferred_claims.put(member.name, deferred)
    return [events.NameClaimed(claim)]


def _prompt_if_ambiguous(
    state: MembershipState, member: MemberRecord | None, claim: Alive, now: float
) -> list[Effect]:
    """
    Ask a member to announce itself again if incarnations cannot order two records.

    One incarnation has two records if the member changes its tags while another member
    vouches for it, or restarts without its data. With a new key, it also starts
    counting again, so a lower incarnation may be the newer one.
    """
    if member is None or member.state is not State.ALIVE:
        return []
    has_other_key = verified_key(claim.meta, claim.node, state.label) != member.key
    if claim.incarnation != member.incarnation and not has_other_key:
        return []
    if not state.cooldowns.allows(("accused", member.name), 1.0, now):
        return []
    return [member.packet(state.suspicion_of(member))]


def _verdict_to_deliver(
    state: MembershipState, member: MemberRecord, claim: Alive
) -> Dead | None:
    """
    Return a dead message for a returning member that this node had declared dead.

    The message tells the member that it was declared dead. The member might not find
    out otherwise, because it missed that gossip and usually returns by refuting only a
    suspicion. The message's incarnation is outdated, so it changes no member list.
    """
    if member.state is not State.DEAD or member.accused_by != state.local.name:
        return None
    key = verified_key(claim.meta, claim.node, state.label)
    is_same_process = key is not None and key == member.key
    if member.crash_confirmed or not is_same_process:
        return None
    return state.death_of(member)


def _send_verdict(
    state: MembershipState, member: MemberRecord, verdict: Dead, now: float
) -> list[Effect]:
    return [member.packet(verdict)]
