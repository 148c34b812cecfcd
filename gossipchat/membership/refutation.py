"""
What others say of this node, and its answer: nobody may know it better than itself.

A member alone raises its own incarnation, to beat what is said of the last one (SWIM,
section 4.2). It does so when it is suspected, when its tags or address change, and
after a cut (``heal``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from gossipchat.effects import Count, Notify, Warned, WarningOver
from gossipchat.errors import UsageError
from gossipchat.membership.events import (
    Effect,
    MemberChanged,
    NameClaimed,
    RememberCounter,
    SendPacket,
)
from gossipchat.membership.identity import OWN_TAGS
from gossipchat.membership.members import (
    LAST_INCARNATION,
    MAX_FIRST_INCARNATION,
    SerfStatus,
    leaps,
)
from gossipchat.membership.state import MembershipState
from gossipchat.types import Address
from gossipchat.wire.memberlist import Alive, Dead, State, Suspect, encode
from gossipchat.wire.serf import encode_tags

LATE_INTERVAL = 0.5
"""Seconds between two answers to a member that suspects an old incarnation of ours."""

HELD_DEAD_TIMES = 3
HELD_DEAD_WITHIN = 90.0
"""Held dead so often within so many seconds, each time refuted: others hear us, but
don't reach the address that they are told. Those who look for a seed come back to us
each quarter of a minute."""

ADDRESS = "address"
"""The kind of that warning."""


def start_living(state: MembershipState, now: float) -> list[Effect]:
    """We are a member from now on."""
    us = state.us
    us.changed = now
    return [
        RememberCounter("incarnation", us.incarnation),
        state.broadcasts.claim(us.name, encode(us.as_alive())),
        Notify(MemberChanged(us.as_member(), None, "started")),
    ]


def raise_incarnation(state: MembershipState, above: int = 0) -> list[Effect]:
    """
    Tell anew that we are alive, beating all that is said of *above* and less.

    As far as 32 bits go: an enemy may wear us out, but not stop us.
    """
    if state.said_goodbye:
        return []
    us = state.us
    us.incarnation = min(max(us.incarnation, above) + 1, LAST_INCARNATION)
    return [
        RememberCounter("incarnation", us.incarnation),
        state.broadcasts.claim(us.name, encode(us.as_alive())),
    ]


# --- what is said of us ---------------------------------------------------------------


def refute_alive(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """Refute an alive message about this node that is wrong, or newer than ours."""
    us = state.us
    if state.said_goodbye:
        return []
    if claim.address != us.address:
        return [NameClaimed(claim)]
    is_true = (claim.meta, claim.vsn) == (us.meta, us.vsn)
    least = us.incarnation + 1 if is_true else us.incarnation
    return _refute(state, claim.incarnation, least)


def refute_suspicion(
    state: MembershipState, claim: Suspect | Dead, now: float
) -> list[Effect]:
    """Somebody calls us suspect or dead."""
    refuted = _refute(state, claim.incarnation, state.us.incarnation)
    # whom a push/pull tells of as dead is a suspect by our own word, as in memberlist
    if refuted and (isinstance(claim, Dead) or claim.by == state.us.name):
        refuted += _doubt_address(state, now)
    return refuted or _answer_late(state, claim, now)


def _doubt_address(state: MembershipState, now: float) -> list[Effect]:
    us, refuting = state.us, state.refuting
    refuting.held_dead = (*refuting.held_dead, now)[-HELD_DEAD_TIMES:]
    often = len(refuting.held_dead) == HELD_DEAD_TIMES
    if not often or now - refuting.held_dead[0] > HELD_DEAD_WITHIN:
        return []
    what = (
        f"others hold it dead again and again: can they reach {us.address}, by UDP and"
        " TCP? If that is not its address for them, start it with --advertise HOST:PORT"
    )
    return [Notify(Warned(us.name, what, ADDRESS))]


def trust_address_again(state: MembershipState, now: float) -> list[Effect]:
    """Nobody has held us dead for a while."""
    held_dead = state.refuting.held_dead
    if not held_dead or now - held_dead[-1] <= HELD_DEAD_WITHIN:
        return []
    state.refuting.held_dead = ()
    return [Notify(WarningOver(state.us.name, ADDRESS))]


def _refute(state: MembershipState, incarnation: int, least: int) -> list[Effect]:
    """Raise our incarnation above *incarnation*, unless that is below *least*."""
    if state.said_goodbye or incarnation < least:
        return []
    if leaps(incarnation, state.us.incarnation):
        return [Count("dropped.leap")]
    state.health.worsen()
    raised = raise_incarnation(state, incarnation)
    return [*raised, Count("refuted"), *_warn_of_wear(state)]


def _answer_late(
    state: MembershipState, claim: Suspect | Dead, now: float
) -> list[Effect]:
    """
    Send our alive message to a member that suspects an old incarnation of ours.

    Our refutation has missed it, and is told no more. memberlist leaves it at that,
    until the next full exchange of the two.
    """
    us, teller = state.us, state.members.get(claim.by)
    if state.said_goodbye or claim.incarnation >= us.incarnation:
        return []
    if teller is None or teller is us or not teller.lives:
        return []
    if state.broadcasts.tells(us.name):  # it is on its way
        return []
    if not state.refuting.late.allows(teller.name, LATE_INTERVAL, now):
        return []
    parts = (encode(us.as_alive()),)
    return [SendPacket(teller.address, parts, crc=teller.takes_checksums)]


def _warn_of_wear(state: MembershipState) -> list[Effect]:
    worn = state.us.incarnation > MAX_FIRST_INCARNATION
    if not worn or not state.warned.first("worn"):
        return []
    what = (
        "was suspected so often that newcomers no longer believe it: somebody who may"
        " speak in this cluster wears it out. Stop this node, wait until the others"
        " have held it dead for some minutes, and start it again"
    )
    return [Notify(Warned(state.us.name, what))]


# --- what we change ourselves ---------------------------------------------------------


def change_tags(
    state: MembershipState, put: Mapping[str, str], drop: Iterable[str]
) -> list[Effect]:
    """
    Change our tags, and tell so under a new incarnation.

    Raises UsageError, with nothing changed, above 512 bytes and for ``OWN_TAGS``.
    """
    us = state.us
    for tag in OWN_TAGS:
        if tag in put or tag in drop:
            raise UsageError(f"the tag {tag} says what this node is: it stays")
    if state.said_goodbye:
        raise UsageError("this node is leaving")
    gone = set(drop) - set(put)
    kept = {tag: value for tag, value in us.tags.items() if tag not in gone}
    tags = {**kept, **put}
    meta = encode_tags(tags)
    if meta == us.meta:
        return []
    us.tags, us.meta = tags, meta
    raised = raise_incarnation(state)
    return [*raised, Notify(MemberChanged(us.as_member(), us.status, "tags changed"))]


def change_address(state: MembershipState, address: Address) -> list[Effect]:
    """
    We are reached at *address* from now on: tell so under a new incarnation. Others
    take it once we have proven our key there (``names``).
    """
    us = state.us
    if address == us.address or state.said_goodbye:
        return []
    us.address = address
    raised = raise_incarnation(state)
    return [*raised, Notify(MemberChanged(us.as_member(), us.status, "moved"))]


def say_goodbye(state: MembershipState, now: float) -> list[Effect]:
    """Dead, by our own word: nobody need suspect us."""
    us, was = state.us, state.us.status
    us.state, us.changed, us.serf_status = State.LEFT, now, SerfStatus.LEFT
    told = state.broadcasts.claim(us.name, encode(state.death_of(us)))
    return [told, Notify(MemberChanged(us.as_member(), was))]
