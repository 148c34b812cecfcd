"""
Apply the ``Claims`` frames that linked peers send.

Ordinary claims are applied first, and then wait for their turn in ``flood``. A heal is
forwarded first, and does not wait. A partition overloads the cluster, and the limit on
frames must not hold up the one frame that ends the overload.
"""

from collections.abc import Sequence
from math import ceil

from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import Count, SendOverLinks
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import FloodItem, MembershipState, after
from gossipchat.cluster.membership.core.workload import NEVER, Limit
from gossipchat.cluster.membership.events import (
    ClaimsRead,
    Effect,
    MemberResponding,
    MemberReturned,
    Spread,
)
from gossipchat.cluster.membership.extensions import (
    crash_check,
    death_check,
    flood,
    heal,
    pause,
)
from gossipchat.cluster.membership.extensions.resumption import receive_alive
from gossipchat.cluster.membership.serf.intents import handle_intent
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.wire import memberlist, serf
from gossipchat.cluster.wire.frames import MAX_CLAIMS, ClaimKind, Claims, ShortClaim
from gossipchat.cluster.wire.memberlist import Alive, Dead, State, Suspect, UserMessage

HEALS = Limit(name="heals", per_second=1.0, burst=8)
"""The rate at which heals are forwarded. Any more spread like ordinary claims."""


def handle_frame(
    state: MembershipState, peer: AuthorKey, frame: Claims, now: float
) -> list[Effect]:
    """
    Apply a frame's claims, and exchange any records that either node lacks.

    A malformed message is counted and skipped. The rest of the frame still applies.
    """
    state.flood.received_at = now
    effects = flood.send_records(state, peer, frame.wanted)
    messages = []
    for encoded in frame.messages:
        try:
            messages.append(memberlist.decode(encoded))
        except DecodeError:
            effects.append(Count("dropped.malformed_claim"))
    records = [message for message in messages if isinstance(message, Alive)]
    intents = [message for message in messages if isinstance(message, UserMessage)]

    for record in records:
        effects += receive_alive(state, record, now, sent_after=_linked_at(state, peer))
    credible = _without_far_side_accusations(state, peer, frame.short_claims, now)
    if len(credible) < len(frame.short_claims):
        effects += heal.expect_heal(state, now)
    effects += _apply_short_claims(state, peer, credible, now)
    # As in a gossip packet, an intent follows the claims about its member.
    for intent in intents:
        effects += _apply_intent(state, intent, now)
    items: tuple[FloodItem, ...] = (*records, *frame.short_claims, *intents)
    return [*effects, ClaimsRead(peer=peer, items=items)]


def send_heal(
    state: MembershipState, claims: Sequence[ShortClaim], now: float
) -> list[Effect]:
    """Send and apply the alive claims with which this node ends a partition."""
    if not state.pace.allows(HEALS, now):
        return _apply_short_claims(state, None, claims, now)
    new_claims = _not_yet_forwarded(state, claims)
    effects = _heal_frames(state, new_claims, ()) + _begin_heal(state, new_claims, now)
    return effects + _apply_heal(state, None, claims, now)


def handle_heal(
    state: MembershipState, peer: AuthorKey, frame: Claims, now: float
) -> list[Effect]:
    """Forward a heal unless it has nothing new, and then apply it."""
    state.flood.received_at = now
    if senders := state.healing.senders.get(frame):
        senders.append(peer)
        return []
    # Heals that start at the same time have most of their claims in common.
    claims = _not_yet_forwarded(state, frame.short_claims)
    resumption = state.resumption
    if resumption.was_long and resumption.may_have_waited(now, _linked_at(state, peer)):
        # The others have had this heal, and may have forgotten the deaths since.
        return _apply_short_claims(state, peer, claims, now)
    has_news = any(_is_newer(state, claim) for claim in claims)
    frames_per_heal = ceil(state.members.count / MAX_CLAIMS)
    if not has_news or not state.pace.allows(HEALS, now, amount=1 / frames_per_heal):
        return _apply_short_claims(state, peer, claims, now)
    state.healing.senders[frame] = [peer]
    # On a busy host, other peers' copies are waiting already, and they need none back.
    timer = after(0.0, _forward_heal, frame, tuple(claims))
    return [*_begin_heal(state, claims, now), timer]


def _linked_at(state: MembershipState, peer: AuthorKey | None) -> float:
    """Return a time that no frame from a peer predates."""
    return NEVER if peer is None else state.links.get(peer, NEVER)


def _without_far_side_accusations(
    state: MembershipState, peer: AuthorKey, claims: Sequence[ShortClaim], now: float
) -> Sequence[ShortClaim]:
    """
    Leave out the accusations of alive members if they may be left from a partition.

    Such frames wait in the links that cross a partition, and arrive before its heal.
    In case a verdict is true after all, this node probes the member itself.
    """
    accusations = dict.fromkeys(
        claim for claim in claims if _accuses_alive_member(state, claim)
    )
    accusers = state.members.named(claim.by for claim in accusations)
    sources = [state.members.with_key(peer), *accusers]
    if not accusations or not heal.may_be_from_far_side(state, sources, now):
        return claims
    for claim in accusations:
        if claim.kind is ClaimKind.DEAD and claim.name != state.local.name:
            death_check.doubt_verdict(state, claim.name, claim.incarnation, now)
    return [claim for claim in claims if claim not in accusations]


def _accuses_alive_member(state: MembershipState, claim: ShortClaim) -> bool:
    """Return whether a claim reports that a member that is alive here is silent."""
    if not flood.is_accusation(claim):
        return False
    member = state.members.get(claim.name)
    if member is None or member.state is not State.ALIVE:
        return False
    return claim.incarnation >= member.incarnation


def _not_yet_forwarded(
    state: MembershipState, claims: Sequence[ShortClaim]
) -> list[ShortClaim]:
    forwarded = state.healing.forwarded
    return [
        claim
        for claim in claims
        if claim not in forwarded and claim.kind is ClaimKind.ALIVE
    ]


def _is_newer(state: MembershipState, claim: ShortClaim) -> bool:
    member = state.members.get(claim.name)
    if member is None or member.checksum != claim.checksum:
        return False
    return claim.incarnation > member.incarnation


def _begin_heal(
    state: MembershipState, claims: Sequence[ShortClaim], now: float
) -> list[Effect]:
    flood.drop_outdated(state, claims)
    effects = heal.make_way(state, len(claims), now)
    for claim in claims:
        state.healing.forwarded.put(claim, None)
    return effects


def _forward_heal(
    state: MembershipState, frame: Claims, claims: Sequence[ShortClaim], now: float
) -> list[Effect]:
    senders = state.healing.senders.pop(frame)
    # The timer lets the driver write the frames before any time is spent on the claims.
    timer = after(0.0, _apply_heal, senders[0], claims)
    return [*_heal_frames(state, claims, senders), timer]


def _heal_frames(
    state: MembershipState, claims: Sequence[ShortClaim], senders: Sequence[AuthorKey]
) -> list[Effect]:
    peers = tuple(peer for peer in state.links if peer not in senders)
    return [
        SendOverLinks(Claims(short_claims=tuple(chunk), is_heal=True), to=peers)
        for chunk in batched(claims if peers else (), MAX_CLAIMS)
    ]


def _apply_heal(
    state: MembershipState,
    sender: AuthorKey | None,
    claims: Sequence[ShortClaim],
    now: float,
) -> list[Effect]:
    """Apply a heal's claims, without the follow-ups that a single member would get."""
    effects: list[Effect] = []
    for effect in _apply_short_claims(state, sender, claims, now):
        if isinstance(effect, Spread) and not effect.is_gossiped:
            effects.append(replace(effect, is_flooded=True))
        elif not isinstance(effect, (MemberReturned, MemberResponding)):
            effects.append(effect)
    return effects


def _apply_short_claims(
    state: MembershipState,
    peer: AuthorKey | None,
    claims: Sequence[ShortClaim],
    now: float,
) -> list[Effect]:
    effects: list[Effect] = []
    wanted = []
    sent_after = _linked_at(state, peer)
    for claim in claims:
        member = state.members.get(claim.name)
        if claim.kind is not ClaimKind.ALIVE:
            effects += _apply_accusation(state, claim, now)
        elif member is not None and _is_outdated(claim, member):
            continue
        elif member is not None and member.checksum == claim.checksum:
            alive = replace(member.as_alive(), incarnation=claim.incarnation)
            effects += receive_alive(state, alive, now, sent_after=sent_after)
        else:
            wanted.append(claim.name)
    if wanted and peer is not None:
        effects.append(SendOverLinks(Claims(wanted=tuple(wanted)), to=(peer,)))
    return effects


def _is_outdated(alive: ShortClaim, member: MemberRecord) -> bool:
    if not member.in_table:
        return False
    if alive.incarnation == member.incarnation:
        return alive.checksum == member.checksum
    return alive.incarnation < member.incarnation


def _apply_intent(
    state: MembershipState, message: UserMessage, now: float
) -> list[Effect]:
    try:
        intent = serf.decode_serf(message.body)
    except DecodeError:
        return [Count("dropped.malformed_claim")]
    if isinstance(intent, serf.JoinIntent | serf.LeaveIntent):
        return handle_intent(state, intent, message.body, now)
    return []


def _apply_accusation(
    state: MembershipState, claim: ShortClaim, now: float
) -> list[Effect]:
    if claim.kind in (ClaimKind.DEAD, ClaimKind.CRASHED):
        dead = Dead(incarnation=claim.incarnation, node=claim.name, by=claim.by)
        if claim.kind is ClaimKind.CRASHED:
            return crash_check.handle_confirmed_crash(state, dead, now)
        return death_check.handle_dead(state, dead, now, is_flooded=True)
    suspicion = Suspect(incarnation=claim.incarnation, node=claim.name, by=claim.by)
    if claim.kind is ClaimKind.PAUSED:
        return pause.handle_pause_report(state, suspicion, now)
    return apply_suspect(state, suspicion, now)
