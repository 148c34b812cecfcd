"""
Decide which alive messages a team accepts. Any other cluster accepts all of them.

These rules take the place of memberlist's ``AliveDelegate``. Only devices on the roster
can be members, and a device can neither invent members nor take another's address.
"""

from typing import NamedTuple

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.reaping import remove_member
from gossipchat.cluster.membership.core.state import MembershipState
from gossipchat.cluster.membership.events import Effect, NameClaimed
from gossipchat.cluster.membership.identity import verified_key
from gossipchat.cluster.wire.memberlist import Alive

MAX_NAMES_PER_DEVICE = 4
"""Maximum number of members with the same key in a team. A device leaves a record
behind when it is renamed, but must not be able to invent members."""


class Decision(NamedTuple):
    """Whether to apply an alive message, and the effects of deciding that."""

    is_admitted: bool
    effects: list[Effect]


def is_on_roster(state: MembershipState, claim: Alive, now: float) -> bool:
    """
    Return whether an alive message is from a roster device, or True outside a team.

    A message from any other device is saved, because the roster change that adds the
    device may still arrive.
    """
    if state.devices is None:
        return True
    key = verified_key(claim.meta, claim.node, state.label)
    if key is None:
        return False
    if key in state.devices:
        return True
    state.early_claims.put(key, (claim, now))
    return False


def is_still_admitted(state: MembershipState, member: MemberRecord) -> bool:
    """Return whether a member's unchanged record can skip ``admit``."""
    # Another device may have taken the address of one that was dead.
    return member.is_live or state.devices is None


def verifies_newcomers(state: MembershipState) -> bool:
    """Return whether ``admit`` may have the claim of an unlisted member verified."""
    return state.devices is not None


def admit(
    state: MembershipState, member: MemberRecord | None, claim: Alive, *, verified: bool
) -> Decision:
    """
    Decide on a new alive message, and remove the members that it displaces.

    A device may have at most ``MAX_NAMES_PER_DEVICE`` member names. To take over the
    address of another live device, it must prove its identity with a handshake, because
    it would receive that device's packets.
    """
    if state.devices is None:
        return Decision(is_admitted=True, effects=[])
    key = verified_key(claim.meta, claim.node, state.label)
    if member is not None and member.is_live and member.key == key and not verified:
        return Decision(is_admitted=True, effects=[])

    others = [other for other in state.members if other is not member]
    occupants = _live_devices_at(claim.address, others, other_than=key)
    if occupants and not verified:
        return Decision(is_admitted=False, effects=[NameClaimed(claim)])
    if state.local in occupants:
        return Decision(is_admitted=False, effects=[])

    displaced = occupants
    other_names = [other for other in others if other.key == key]
    if len(other_names) >= MAX_NAMES_PER_DEVICE:
        unused = _longest_unused(other_names)
        if unused is None:
            return Decision(is_admitted=False, effects=[Count("dropped.member_limit")])
        displaced.append(unused)
    effects: list[Effect] = []
    for other in displaced:
        effects += remove_member(state, other.name)
    return Decision(is_admitted=True, effects=effects)


def _live_devices_at(
    address: Address, members: list[MemberRecord], *, other_than: AuthorKey | None
) -> list[MemberRecord]:
    return [
        member
        for member in members
        if member.is_live and member.address == address and member.key != other_than
    ]


def _longest_unused(members: list[MemberRecord]) -> MemberRecord | None:
    """Return the member that died or left first, or None if all of them are live."""
    unused = [member for member in members if not member.is_live]
    return min(unused, key=lambda member: member.changed_at, default=None)
