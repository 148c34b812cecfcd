"""
Whose a name is: it belongs to the member that is alive under it.

Anybody with the cluster's key can forge a goodbye, an incarnation or a tag. So before a
name goes to another address, its last address is asked (``_ask``): by ping and TCP, and
through two others. Who answers there keeps it, whatever was gossiped; when nobody does,
the name is free. A key counts for a name once its owner has proven it at that address,
in a TLS handshake: a tag can be copied. Whoever starts at the same address is the
member: the one of before can't be there.

A node whose own name lives elsewhere goes on under its second one, and takes the first
when that is free. Who has just come gives way at once; of two that lived through a
split, the others decide (``serf.queries``).
"""

from __future__ import annotations

from msgspec import Struct

from gossipchat.effects import (
    Count,
    MemberForgotten,
    Notify,
    StartTimer,
    Warned,
    WarningOver,
)
from gossipchat.membership.admission import read_credentials
from gossipchat.membership.events import (
    Effect,
    MemberChanged,
    NameChanged,
    ProveAddress,
)
from gossipchat.membership.identity import TAG
from gossipchat.membership.members import leaps
from gossipchat.membership.probe import ping_by_tcp, ping_directly, ping_through
from gossipchat.membership.refutation import raise_incarnation
from gossipchat.membership.serf import queries
from gossipchat.membership.serf.intents import tell_gone
from gossipchat.membership.state import (
    NEVER,
    MembershipState,
    NameCheck,
    NameWanted,
)
from gossipchat.membership.updates import apply_alive, take_over
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import Alive, Dead, State, encode
from gossipchat.wire.serf import encode_tags

PINGS = 3
"""That a name's last address gets, while nobody else holds a member alive there."""

HELPERS = 2
"""Others that are asked to ping it, each time."""

MAX_CHECKS = 64
"""Names that are looked into at a time; gossip brings the claims of others again."""

MAX_PROOFS = 64
"""Proofs under way at a time; each is a connection."""

PATIENCE = 30.0
"""Seconds for which an answer counts: that a member is where we know it;"""

SILENT_PATIENCE = 3.0
"""this, once it is not well there any more."""

NEWCOMER = 10.0
"""Seconds for which a node that came to members who knew another by its name gives way
without asking them: it is the one that came later."""

RETRY = 2.0
"""Seconds from one look whether our name is free again to the next, and up to as many
more: two may wait for the same."""

KIND = "name"
"""Of the warnings about names."""


class NameCheckDue(Struct, frozen=True):
    """Timer: the next ping of *check*, or its end."""

    check: NameCheck


class NameDue(Struct, frozen=True):
    """Timer: is the name that we want free?"""


# --- claims ---------------------------------------------------------------------------


def claimed(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """Somebody says that a known name, perhaps ours, has another address or key."""
    if claim.node == state.us.name:
        if claim.address not in state.names.rivals:
            state.names.rivals.put(claim.address, now)
        if now - state.names.silent.get(claim.address, NEVER) < PATIENCE:
            return _outbid(state, claim)
        heard = state.names.answered.get((claim.node, claim.address), NEVER)
        if now - heard < PATIENCE:
            return _meet_rival(state, claim, now)
        return _ask(state, NameWanted.BY_RIVAL, claim, claim.address, now)
    entry = state.members.get(claim.node)
    if entry is None:
        return apply_alive(state, claim, now)
    returns = not entry.lives and _key_of(state, claim) == entry.key is not None
    if returns or entry.address == claim.address:
        return _prove(state, claim, now)
    return _ask(state, NameWanted.BY_ANOTHER, claim, entry.address, now)


def most_hold_another(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """The others have decided: our name is *rival*'s, if that one is still there."""
    return _ask(state, NameWanted.BY_WINNER, rival, rival.address, now)


def _prove(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """
    The address is free, or the same: is the key that is claimed there? Or, where none
    is claimed, is the one of before no longer?
    """
    entry = state.members.get(claim.node)
    credentials, effects = read_credentials(state, claim.node, claim.meta)
    key = credentials.key
    if key is None and entry is not None and entry.address == claim.address:
        key = entry.key
    if key is None:
        return effects + take_over(state, claim, now)
    names, place = state.names, (key, claim.address)
    if place in names.proofs:
        names.proofs[place] = claim
        return effects
    if now - names.unproven.get(place, NEVER) < SILENT_PATIENCE:
        return effects
    if len(names.proofs) >= MAX_PROOFS:
        return [*effects, Count("dropped.proofs")]
    names.proofs[place] = claim
    return [*effects, ProveAddress(*place)]


def address_proven(
    state: MembershipState, key: AuthorKey, address: Address, now: float
) -> list[Effect]:
    """*key*'s owner is at *address*."""
    claim = state.names.proofs.pop((key, address), None)
    if claim is None or _key_of(state, claim) != key:
        return []
    return take_over(state, claim, now)


def address_not_proven(
    state: MembershipState, key: AuthorKey, address: Address, now: float
) -> list[Effect]:
    """Somebody else is at *address*, or nobody."""
    claim = state.names.proofs.pop((key, address), None)
    if claim is None:
        return []
    if _key_of(state, claim) is None:
        return take_over(state, claim, now)
    state.names.unproven.put((key, address), now)
    state.names.waiting.put(claim.node, (claim, now))
    return [Count("dropped.key")]


def _key_of(state: MembershipState, claim: Alive) -> AuthorKey | None:
    return read_credentials(state, claim.node, claim.meta)[0].key


# --- who answers at a name's last address? --------------------------------------------


def _ask(
    state: MembershipState,
    wanted: NameWanted,
    claim: Alive,
    address: Address,
    now: float,
) -> list[Effect]:
    """Find out whether the member called *claim.node* is at *address*."""
    names, entry = state.names, state.members.get(claim.node)
    if running := names.checks.get((claim.node, address)):
        if claim.incarnation >= running.claim.incarnation:
            running.claim = claim
        return []
    well = entry is not None and entry.state is State.ALIVE
    patience = PATIENCE if well else SILENT_PATIENCE
    heard = names.answered.get((claim.node, claim.address), NEVER)
    if wanted is NameWanted.BY_ANOTHER and now - heard < patience:
        names.waiting.put(claim.node, (claim, now))
        return []
    check = NameCheck(
        claim.node, address, claim.incarnation, wanted=wanted, claim=claim, began=now
    )
    if address == state.us.address:  # where we are, nobody else is
        return _is_free(state, check, now)
    if len(names.checks) >= MAX_CHECKS:
        return [Count("dropped.names")]
    names.checks[check.name, address] = check
    stream = ping_by_tcp(state, check, state.config.quorum_window)
    return [Count("names.asked"), stream, *_ping(state, check)]


def _ping(state: MembershipState, check: NameCheck) -> list[Effect]:
    """Directly, and through others."""
    helpers = state.members.choose_alive(
        HELPERS, lambda one: one.address != check.address
    )
    wait = max(state.config.quorum_interval, state.config.path_timeout_most)
    again = StartTimer(NameCheckDue(check), wait)
    return [ping_directly(state, check), *ping_through(state, check, helpers), again]


def name_check_due(
    state: MembershipState, check: NameCheck, now: float
) -> list[Effect]:
    """Ping once more; or nobody is there. Who is held alive there has longer."""
    if check.answered:
        return []
    entry = state.members.get(check.claim.node)
    lives = entry is not None and entry is not state.us and entry.lives
    if check.pings < PINGS:
        return _ping(state, check)
    if lives and now - check.began < state.config.quorum_window:
        return _ping(state, check)
    del state.names.checks[check.name, check.address]
    return _is_free(state, check, now)


def name_answered(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    """The name lives at its last address."""
    if state.names.checks.get((check.name, check.address)) is not check:
        return []
    del state.names.checks[check.name, check.address]
    check.answered, claim = True, check.claim
    state.names.answered.put((claim.node, claim.address), now)
    match check.wanted:
        case NameWanted.BY_ANOTHER:
            state.names.waiting.put(claim.node, (claim, now))
            what = (
                f"{claim.address} claims this name, which lives at {check.address}:"
                " it stays there"
            )
            first = state.warned.first("conflict", claim.node, claim.address)
            told = [Notify(Warned(claim.node, what))] if first else []
            return [Count("dropped.conflict"), *told]
        case NameWanted.BY_RIVAL:
            return _meet_rival(state, claim, now)
        case NameWanted.BY_WINNER:
            return _give_way(state, claim, now)
        case _:
            return []


def _is_free(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    """Nobody answers to the name at its last address."""
    claim = check.claim
    match check.wanted:
        case NameWanted.BY_ANOTHER:
            return _prove(state, claim, now)
        case NameWanted.BY_RIVAL:
            state.names.silent.put(claim.address, now)
            return _outbid(state, claim)
        case NameWanted.BY_US:
            return _take_back(state, now)
        case _:
            return []


# --- our own name ---------------------------------------------------------------------


def _outbid(state: MembershipState, claim: Alive) -> list[Effect]:
    """Be newer than what is held of our name at an address where nobody has it."""
    ours = state.us.incarnation
    if claim.incarnation < ours or leaps(claim.incarnation, ours):
        return []
    return raise_incarnation(state, claim.incarnation)


def _meet_rival(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Somebody else lives under our name."""
    if _key_of(state, rival) == state.us.key:
        what = (
            f"{rival.address} answers with our name and key: this machine at an address"
            " of before, or a copy of our data directory that runs as well"
        )
        first = state.warned.first("namesake", rival.address)
        return [Notify(Warned(state.us.name, what, KIND))] if first else []
    if now - state.names.since < NEWCOMER:
        return _give_way(state, rival, now)
    return queries.poll(state, rival, now)


def _give_way(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Go on under our second name."""
    second = state.me.second
    if second is None or state.said_goodbye or rival.node != state.us.name:
        return []
    wanted, (name, proof) = rival.node, second
    if wanted == name:  # there is no third
        return []
    state.names.wanted = wanted
    what = (
        f"lives at {rival.address}: this node goes on as {name}, and takes its name"
        " once that is free"
    )
    return [
        *_rename(state, name, proof, now),
        Notify(Warned(wanted, what, KIND)),
        *raise_incarnation(state),
        *apply_alive(state, rival, now),
        _look_again(state),
    ]


def name_due(state: MembershipState, now: float) -> list[Effect]:
    """Look whether the name that we want is free."""
    wanted = state.names.wanted
    if wanted is None or state.said_goodbye:
        return []
    entry = state.members.get(wanted)
    if entry is None:
        return _take_back(state, now)
    again = _look_again(state)
    if entry.lives:
        return [again]
    claim = entry.as_alive()
    return [again, *_ask(state, NameWanted.BY_US, claim, entry.address, now)]


def _take_back(state: MembershipState, now: float) -> list[Effect]:
    wanted, us = state.names.wanted, state.us
    if wanted is None or state.said_goodbye:
        return []
    state.names.wanted = None
    entry, second = state.members.get(wanted), us.name
    above = entry.incarnation if entry is not None else 0
    goodbye = encode(Dead(us.incarnation, second, second))
    return [
        *_rename(state, wanted, state.me.tags.get(TAG, ""), now),
        state.broadcasts.claim(second, goodbye),
        *tell_gone(state, second),
        Notify(MemberForgotten(second)),
        Notify(WarningOver(wanted, KIND)),
        *raise_incarnation(state, 0 if leaps(above, us.incarnation) else above),
    ]


def _rename(
    state: MembershipState, name: NodeName, proof: str, now: float
) -> list[Effect]:
    us, before = state.us, state.us.name
    state.members.rename_us(name)
    if proof:
        us.tags = {**us.tags, TAG: proof}
        us.meta = encode_tags(us.tags)
    state.names.since = now
    return [
        Notify(NameChanged(name, before, state.names.wanted)),
        Notify(MemberChanged(us.as_member(), None, "renamed")),
    ]


def _look_again(state: MembershipState) -> StartTimer:
    return StartTimer(NameDue(), RETRY * (1 + state.chance.random()))
