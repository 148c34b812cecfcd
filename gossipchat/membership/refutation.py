"""
What others say of this node, and its answer: nobody may know it better than itself.

A member alone raises its own incarnation, to beat what is said of the last one (SWIM,
section 4.2). It does so when it is suspected, when its tags or address change, and
after a cut (``heal``).
"""

from collections.abc import Collection, Mapping

from gossipchat.effects import Count
from gossipchat.errors import UsageError
from gossipchat.membership import diagnosis
from gossipchat.membership.events import Effect, NameClaimed, PersistCounter
from gossipchat.membership.identity import RESERVED_TAGS
from gossipchat.membership.members import MAX_FIRST_INCARNATION, SerfStatus
from gossipchat.membership.state import MembershipState
from gossipchat.types import Address
from gossipchat.wire.memberlist import Alive, Dead, State, Suspect
from gossipchat.wire.serf import encode_tags

LATE_INTERVAL = 0.5
"""Seconds between two answers to a member that suspects an old incarnation of ours."""
MAX_INCARNATION = 2**32 - 1
"""What fits the wire. An enemy may drive us there, but that does not stop us."""
WORN_OUT = (
    "was suspected so often that newcomers no longer believe it: somebody who may speak"
    " in this cluster wears it out. Stop this node, wait until the others have held it"
    " dead for some minutes, and start it again"
)


def announce(state: MembershipState) -> list[Effect]:
    """Tell all that we are alive; the disk gets our incarnation first."""
    stored = PersistCounter("incarnation", state.local.incarnation)
    return [stored, state.broadcasts.claim(state.local.as_alive())]


def raise_incarnation(state: MembershipState, above: int = 0) -> list[Effect]:
    """Tell anew that we are alive, beating all that is said of *above* and less."""
    if state.said_goodbye:
        return []
    state.local.incarnation = min(
        max(state.local.incarnation, above) + 1, MAX_INCARNATION
    )
    return announce(state)


def refute_alive(state: MembershipState, claim: Alive) -> list[Effect]:
    """Refute an alive message about this node that is wrong, or newer than ours."""
    us = state.local
    if state.said_goodbye or claim == us.as_alive():
        return []
    if claim.address != us.address:
        return [NameClaimed(claim)]
    return _refute(state, claim) if claim.incarnation >= us.incarnation else []


def refute_suspicion(
    state: MembershipState, claim: Suspect | Dead, now: float
) -> list[Effect]:
    """
    Somebody calls us suspect or dead. If we have refuted that already, and gossip has
    missed it, it is told directly; memberlist would wait for their next push/pull.
    """
    us, teller = state.local, state.members.get(claim.by)
    if state.said_goodbye:
        return []
    if claim.incarnation >= us.incarnation:
        dead = isinstance(claim, Dead)
        return _refute(state, claim) + (diagnosis.held_dead(state, now) if dead else [])
    on_its_way = state.broadcasts.claims.tells(us.name)
    if on_its_way or teller is None or teller is us or not teller.is_live:
        return []
    is_due = state.lately.allows(("refuted", teller.name), LATE_INTERVAL, now)
    return [teller.packet(us.as_alive())] if is_due else []


def _refute(state: MembershipState, claim: Alive | Suspect | Dead) -> list[Effect]:
    if state.local.is_leap(claim.incarnation):
        return [Count("dropped.implausible_incarnation")]
    state.doubt_ourselves(+1)
    effects = [*raise_incarnation(state, claim.incarnation), Count("refuted")]
    if state.local.incarnation > MAX_FIRST_INCARNATION:
        effects += state.warn_once(state.local.name, WORN_OUT)
    return effects


def change_tags(
    state: MembershipState, put: Mapping[str, str], drop: Collection[str]
) -> list[Effect]:
    """Tell all of new tags. Raises UsageError above 512 bytes and for ``RESERVED_TAGS``."""
    for tag in RESERVED_TAGS:
        if tag in put or tag in drop:
            raise UsageError(f"the tag {tag} says what this node is: it stays")
    if state.said_goodbye:
        raise UsageError("this node is leaving")
    us, gone = state.local, set(drop) - set(put)
    tags = {tag: value for tag, value in {**us.tags, **put}.items() if tag not in gone}
    if (meta := encode_tags(tags)) == us.meta:
        return []
    us.tags, us.meta = tags, meta
    return [*raise_incarnation(state), us.show(us.status, "tags changed")]


def change_address(state: MembershipState, address: Address) -> list[Effect]:
    """Tell all that we are at *address* now. They check that first (``names``)."""
    if address == state.local.address or state.said_goodbye:
        return []
    state.local.address = address
    return [*raise_incarnation(state), state.local.show(state.local.status, "moved")]


def say_goodbye(state: MembershipState, now: float) -> list[Effect]:
    """Declare ourselves dead, so that nobody need suspect us."""
    us, was = state.local, state.local.status
    us.state, us.changed, us.serf_status = State.LEFT, now, SerfStatus.LEFT
    return [state.broadcasts.claim(state.death_of(us)), us.show(was)]
