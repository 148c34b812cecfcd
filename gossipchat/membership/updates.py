"""
Claims that arrive are applied to the member list, and passed on if they are news.

``apply_alive``, ``apply_suspect`` and ``apply_dead`` are memberlist's ``aliveNode``,
``suspectNode`` and ``deadNode``. ``refutation`` answers what is said of this node.
"""

from functools import lru_cache

from msgspec.structs import replace

from gossipchat.effects import Count, MemberForgotten, Notify
from gossipchat.membership import diagnosis, events
from gossipchat.membership.events import Effect, Status
from gossipchat.membership.identity import (
    GUEST_KIND,
    IDENTITY_TAG,
    KIND_TAG,
    read_tags,
    verified_key,
)
from gossipchat.membership.members import (
    MAX_FIRST_INCARNATION,
    MemberRecord,
    SerfStatus,
)
from gossipchat.membership.refutation import refute_alive, refute_suspicion
from gossipchat.membership.state import MembershipState, after
from gossipchat.membership.suspicion import Suspicion
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import OUR_VSN, Alive, Dead, State, Suspect, Vsn
from gossipchat.wire.serf import LeaveIntent

CLAIM_KEPT_FOR = 30.0
"""Seconds for which a claim that a member is at another address stays usable."""
WHY = {None: "joined", Status.SUSPECT: "refuted", Status.ALIVE: "updated"}
"""What people are told of a member that is alive, by what it was before."""
GUEST_TIMEOUT = 300.0
"""Seconds for which a guest is listed that is gone: it can't come back."""


def supersedes(incarnation: int, state: State, held: MemberRecord) -> bool:
    """
    Whether a claim wins: by a higher incarnation, or by a worse state at the same one.
    So claims may come in any order, and more than once.

    This is the order of SWIM, section 4.2, except that there "dead" beats every
    incarnation. Here, as in memberlist, a newer "alive" beats it.
    """
    return (incarnation, state) > (held.incarnation, held.state)


def apply_alive(
    state: MembershipState, claim: Alive, now: float, checked: bool = False
) -> list[Effect]:
    """A member lives. Another address or key counts once ``names`` has *checked* it."""
    if not claim.address.port:
        claim = replace(claim, address=state.local_node.reached_at(claim.address))
    name, entry = claim.node, state.members.get(claim.node)
    if checked and (entry is None or entry is state.local):
        return []
    if entry is state.local:
        return refute_alive(state, claim)
    if fault := _vsn_fault(claim.vsn):
        return [Count("dropped.vsn"), *state.warn_once(name, f"is left out: {fault}")]
    # of a member that SWIM has forgotten, or at a new address, any incarnation is news
    leaps, is_news = claim.incarnation > MAX_FIRST_INCARNATION, claim.incarnation > 0
    if entry is not None and entry.in_table:
        leaps = entry.is_leap(claim.incarnation)
        if claim.address == entry.address:
            is_news = supersedes(claim.incarnation, State.ALIVE, entry)
    if leaps or not is_news:
        return [Count("dropped.implausible_incarnation")] if leaps else []
    effects: list[Effect] = []
    if entry is None and state.members.count >= state.config.max_members:
        gone = state.members.longest_dead(now)
        if gone is None:
            return [Count("dropped.member_limit")]
        effects += _forget(state, gone.name)
    tags, key = read_tags(claim.meta), verified_key(claim.meta, name, state.label)
    if tags is None:
        effects.append(Count("dropped.tags"))
    elif key is None and IDENTITY_TAG in tags:
        what = "its tag gc is not signed for this name and cluster: ignored"
        effects += [Count("dropped.identity"), *state.warn_once(name, what)]
    if entry and not checked and (entry.address, entry.key) != (claim.address, key):
        state.names.waiting.put(name, (claim, now))
        return [*effects, events.NameClaimed(claim)]
    return effects + _adopt(state, entry, claim, now)


def _adopt(
    state: MembershipState, entry: MemberRecord | None, claim: Alive, now: float
) -> list[Effect]:
    """Believe *claim* and gossip it; tell people and the disk what is new to them."""
    was = entry.status if entry else None
    entry = entry or MemberRecord(claim.node, claim.address, met=now)
    tags, key = (
        read_tags(claim.meta) or {},
        verified_key(claim.meta, claim.node, state.label),
    )
    moved = entry.address != claim.address
    is_new = moved or entry.key != key or not entry.is_live
    is_shown = is_new or was is Status.SUSPECT or entry.tags != tags
    if was is Status.DEAD and entry.incarnation:  # not just one that the disk knew
        state.healing.returned.put(entry.name, now)
    if not entry.is_live:
        entry.serf_status = SerfStatus.ALIVE
        state.last_addresses.pop(entry.name, None)
    if was is None and (intent := state.serf.recent_intent(entry.name, now)):
        entry.status_ltime = intent.ltime
        if isinstance(intent, LeaveIntent):
            entry.serf_status = SerfStatus.LEAVING
    if moved:
        entry.rtt, entry.rtts = None, ()
    entry.address, entry.meta, entry.vsn = claim.address, claim.meta, claim.vsn
    entry.tags, entry.key, entry.ended = tags, key, False
    state.members.change(entry, claim.incarnation, State.ALIVE, now)
    effects: list[Effect] = [state.broadcasts.claim(claim, was is Status.SUSPECT)]
    if is_new:
        effects += [_store(entry, now), *diagnosis.tell_if_alone(state)]
    if is_shown:
        why = "moved" if moved and was is Status.ALIVE else WHY.get(was, "returned")
        effects.append(entry.show(was, why))
    return (
        [*effects, events.MemberReturned(entry.name)] if was is Status.DEAD else effects
    )


@lru_cache(256)
def _vsn_fault(vsn: Vsn) -> str | None:
    """
    Why a member that speaks these versions can't be one of us, or None. With one such
    member in our list, memberlist would refuse every push/pull of ours.
    """
    if vsn[0] == 0:
        return "it names no protocol that it speaks"
    for layer, first in (("protocol", 0), ("delegate protocol", 3)):
        (least, most, current), ours = vsn[first : first + 3], OUR_VSN[first:]
        if not (least <= current <= most and least <= ours[2] <= most):
            return f"its {layer} {least}..{most} ({current}) excludes our {ours[2]}"
        if not ours[0] <= current <= ours[1]:
            return f"its {layer} {current} is outside our {ours[0]}..{ours[1]}"
    return None


def apply_suspect(state: MembershipState, claim: Suspect, now: float) -> list[Effect]:
    """A suspicion begins, or is confirmed. ``death.suspected`` goes on from there."""
    entry = state.members.get(claim.node)
    if entry is state.local:
        return refute_suspicion(state, claim, now)
    if entry is None or not entry.in_table:
        return []
    if entry.is_leap(claim.incarnation):
        return [Count("dropped.implausible_incarnation")]
    if entry.suspicion and claim.incarnation == entry.incarnation:
        if not entry.suspicion.confirm(state.config, claim.by):
            return [events.Suspected(claim, moves_deadline=False)]
        return [state.broadcasts.claim(claim), events.Suspected(claim)]
    # memberlist's exception to the order: no suspicion wakes the dead
    if not entry.is_live or not supersedes(claim.incarnation, State.SUSPECT, entry):
        return []
    effects: list[Effect] = [state.broadcasts.claim(claim), events.Suspected(claim)]
    was = entry.status
    state.members.change(entry, claim.incarnation, State.SUSPECT, now)
    entry.suspicion = Suspicion(len(state.members), now, {claim.by: None})
    if was is Status.ALIVE:
        effects.append(entry.show(was, f"suspected by {claim.by}"))
    return effects + _look_elsewhere(state, entry, now)


def apply_dead(
    state: MembershipState, claim: Dead, now: float, proven: bool = False
) -> list[Effect]:
    """
    A member is dead, or says goodbye. (What others say is first checked in ``death``.)

    *proven*: its process has ended, which may be news even of a member that is dead.
    """
    entry = state.members.get(claim.node)
    if entry is state.local:
        return refute_suspicion(state, claim, now)
    if entry is None or not entry.in_table:
        return []
    if entry.is_leap(claim.incarnation):
        return [Count("dropped.implausible_incarnation")]
    was, lived, suspicion = entry.status, entry.is_live, entry.suspicion
    claimed = State.LEFT if claim.by == claim.node else State.DEAD
    if not supersedes(claim.incarnation, claimed, entry):
        known = entry.state is State.DEAD and entry.incarnation == claim.incarnation
        if not (known and proven) or entry.ended:
            return []
        entry.ended = True
        return [entry.show(was)]
    entry.ended, why = proven, ""
    state.members.change(entry, claim.incarnation, claimed, now)
    effects: list[Effect] = [state.broadcasts.claim(claim, urgent=lived)]
    if lived:
        leaving = entry.serf_status is SerfStatus.LEAVING
        entry.serf_status = SerfStatus.LEFT if leaving else SerfStatus.FAILED
    if entry.status is was:
        return effects
    if entry.status is Status.DEAD:
        why = f"declared by {claim.by}"
        if suspicion is not None and len(suspicion.suspected_by) > 1:
            why += f", confirmed by {len(suspicion.suspected_by) - 1}"
        effects += diagnosis.tell_if_alone(state)
    effects += [_store(entry, now), entry.show(was, why)]
    return effects + _look_elsewhere(state, entry, now)


def left_by_intent(entry: MemberRecord, now: float) -> list[Effect]:
    """A dead member turns out to have left on purpose."""
    was, entry.serf_status = entry.status, SerfStatus.LEFT
    stored = _store(entry, now)
    return [stored] if entry.status is was else [stored, entry.show(was)]


def retry_waiting_claim(state: MembershipState, now: float) -> list[Effect]:
    """
    Once a period: reconsider a claim that was put off, because its member answered at
    the old address, or not at the new one. If only we refused it, nothing else would.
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
    state.names.waiting.put(entry.name, (claim, heard))  # this try may fail, too
    return [events.NameClaimed(claim)]


# --- remembering and forgetting -------------------------------------------------------


def reap(state: MembershipState, now: float) -> list[Effect]:
    """Forget who has been gone for long, and tell the disk now and then who lives."""
    config, effects = state.config, diagnosis.trust_address_again(state, now)
    for entry in list(state.members.others()):
        left, guest = (
            entry.status is Status.LEFT,
            entry.tags.get(KIND_TAG) == GUEST_KIND,
        )
        kept = config.left_timeout if left else config.dead_timeout
        if entry.is_live:
            if now - entry.stored >= config.persist_interval:
                effects.append(_store(entry, now))
        elif now - entry.changed > (min(kept, GUEST_TIMEOUT) if guest else kept):
            if not left and not guest:  # it may live beyond a cut
                state.last_addresses.put(entry.name, (entry.address, entry.changed))
            effects += _forget(state, entry.name)
    return [*effects, after(config.reap_interval, reap)]


def remove_member(state: MembershipState, name: NodeName) -> list[Effect]:
    """Somebody wants *name* gone for good: from the disk as well."""
    state.last_addresses.pop(name, None)
    return [*_forget(state, name), events.ForgetMember(name)]


def _forget(state: MembershipState, name: NodeName) -> list[Effect]:
    state.members.forget(name)
    return [Notify(MemberForgotten(name))]


def _store(entry: MemberRecord, now: float) -> Effect:
    entry.stored, left = now, entry.status is Status.LEFT
    return events.PersistMember(entry.name, entry.address, entry.key, left=left)
