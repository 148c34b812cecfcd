"""
Keep the member list in sync with a team's roster.

A device that is removed from the roster is forgotten instead of being declared dead.
Every node does this when it receives the signed removal, so nothing is gossiped. From
then on, ``admission`` rejects the device's alive messages. Suspect and dead messages
about it have no effect, because it is unknown.
"""

from gossipchat.cluster.effects import DevicesChanged
from gossipchat.cluster.membership.core.reaping import remove_member
from gossipchat.cluster.membership.core.state import MembershipState
from gossipchat.cluster.membership.events import Effect
from gossipchat.cluster.membership.swim.updates import DEFERRED_CLAIM_TTL, apply_alive


def handle_roster_changed(
    state: MembershipState, change: DevicesChanged, now: float
) -> list[Effect]:
    """Forget removed devices, and apply saved alive messages from newly added ones."""
    devices = change.roster.devices
    state.devices = devices
    effects: list[Effect] = []
    for member in list(state.members.others()):
        if member.key not in devices:
            state.broadcasts.claims.drop(member.name)
            effects += remove_member(state, member.name)

    for key in [key for key in state.early_claims if key in devices]:
        claim, received_at = state.early_claims.pop(key)
        if now - received_at <= DEFERRED_CLAIM_TTL:
            effects += apply_alive(state, claim, now)
    return effects
