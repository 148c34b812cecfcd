"""Apply the ``Claims`` frames that linked peers send. See ``flood`` for the sender."""

from msgspec.structs import replace

from gossipchat.effects import Count, SendOverLinks
from gossipchat.errors import DecodeError
from gossipchat.membership import death, flood, pause
from gossipchat.membership.events import ClaimsRead, Effect
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.serf.intents import handle_intent
from gossipchat.membership.state import FloodItem, MembershipState
from gossipchat.membership.updates import apply_alive, apply_suspect
from gossipchat.types import AuthorKey
from gossipchat.wire import memberlist, serf
from gossipchat.wire.frames import ClaimKind, Claims, ShortClaim
from gossipchat.wire.memberlist import Alive, Dead, Suspect, UserMessage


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
        effects += apply_alive(state, record, now)
    effects += _apply_short_claims(state, peer, frame.short_claims, now)
    # As in a gossip packet, an intent follows the claims about its member.
    for intent in intents:
        effects += _apply_intent(state, intent, now)
    items: tuple[FloodItem, ...] = (*records, *frame.short_claims, *intents)
    return [*effects, ClaimsRead(peer=peer, items=items)]


def _apply_short_claims(
    state: MembershipState, peer: AuthorKey, claims: tuple[ShortClaim, ...], now: float
) -> list[Effect]:
    effects: list[Effect] = []
    wanted = []
    for claim in claims:
        member = state.members.get(claim.name)
        if claim.kind is not ClaimKind.ALIVE:
            effects += _apply_accusation(state, claim, now)
        elif member is not None and _is_outdated(claim, member):
            continue
        elif member is not None and member.checksum == claim.checksum:
            alive = replace(member.as_alive(), incarnation=claim.incarnation)
            effects += apply_alive(state, alive, now)
        else:
            wanted.append(claim.name)
    if wanted:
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
            return death.handle_confirmed_crash(state, dead, now)
        return death.handle_dead(state, dead, now, is_flooded=True)
    suspicion = Suspect(incarnation=claim.incarnation, node=claim.name, by=claim.by)
    if claim.kind is ClaimKind.PAUSED:
        return pause.handle_pause_report(state, suspicion, now)
    return apply_suspect(state, suspicion, now)
