"""
Whose a name is: it belongs to the member that is alive under it.

Anybody with the cluster's key can forge a goodbye, an incarnation or a tag. So before a
name goes to another address, its last address is asked: by ping and TCP, and
through two others. Who answers there keeps it, whatever was gossiped; when nobody does,
the name is free. A key counts for a name once a TLS handshake has shown that it is at
that address: a tag can be copied. Whoever starts at the same address is the
member: the one of before can't be there.

A node whose own name lives elsewhere goes on under its second one, and takes the first
when that is free. Who has just come gives way at once; of two that lived through a
split, the others decide (``serf.queries``).
"""

from gossipchat.effects import (
    Count,
    MemberForgotten,
    Notify,
    WarningCleared,
    WarningRaised,
)
from gossipchat.membership.events import CheckIdentity, Effect, NameChanged
from gossipchat.membership.identity import IDENTITY_TAG, verified_key
from gossipchat.membership.probe import ping_by_tcp, ping_directly, ping_through
from gossipchat.membership.refutation import raise_incarnation
from gossipchat.membership.serf import queries
from gossipchat.membership.serf.intents import tell_gone
from gossipchat.membership.state import (
    MembershipState,
    NameCheck,
    NameCheckReason,
    after,
)
from gossipchat.membership.updates import apply_alive
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import Alive, State
from gossipchat.wire.serf import encode_tags

PINGS = 3
"""Pings that a name's last address gets; more if a member is held alive there."""
HELPERS = 2
"""Others that are asked to ping it, each time."""
MAX_CHECKS = 64
"""Checks, and handshakes, at a time; gossip brings the other claims again."""
PATIENCE = 30.0
"""Seconds for which the result of a check is trusted."""
SILENT_PATIENCE = 3.0
"""The same once the name's owner is suspected or dead, and for a failed handshake."""
NEWCOMER = 10.0
"""Seconds after its join in which a node gives way to a rival without a poll."""
RETRY = 2.0
"""Seconds between looks whether our name is free, and up to as many more by chance."""
KIND = "name"
"""The kind of the warnings about names."""


def claimed(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """Somebody says that a known name, perhaps ours, has another address or key."""
    if claim.node == state.local.name:
        if claim.address not in state.names.rivals:
            state.names.rivals.put(claim.address, now)
        if state.names.silent.within(claim.address, PATIENCE, now):
            return _outbid(state, claim)
        if state.names.taken.within((claim.node, claim.address), PATIENCE, now):
            return _meet_rival(state, claim, now)
        return check_name(state, NameCheckReason.RIVAL_CLAIM, claim, claim.address, now)
    entry = state.members.get(claim.node)
    if entry is None:
        return apply_alive(state, claim, now)
    returns = not entry.is_live and _key_of(state, claim) == entry.key is not None
    if returns or entry.address == claim.address:
        return _check_key(state, claim, now)
    return check_name(state, NameCheckReason.MEMBER_MOVED, claim, entry.address, now)


def _check_key(state: MembershipState, claim: Alive, now: float) -> list[Effect]:
    """
    The claim may have its address. Let a TLS handshake show that its key is there; or,
    if it has none, that the key of before is there no longer.
    """
    entry, key = state.members.get(claim.node), _key_of(state, claim)
    if key is None and entry is not None and entry.address == claim.address:
        key = entry.key
    if key is None:
        return apply_alive(state, claim, now, checked=True)
    names, place = state.names, (key, claim.address)
    under_way = place in names.handshakes
    if names.failed_handshakes.within(place, SILENT_PATIENCE, now):
        return []
    if len(names.handshakes) >= MAX_CHECKS and not under_way:
        return [Count("dropped.identity_check_limit")]
    names.handshakes[place] = claim
    return [] if under_way else [CheckIdentity(*place)]


def key_checked(
    state: MembershipState, key: AuthorKey, address: Address, found: bool, now: float
) -> list[Effect]:
    """The handshake has *found* that *key* at *address*, or has not."""
    claim = state.names.handshakes.pop((key, address), None)
    if claim is not None and _key_of(state, claim) == (key if found else None):
        return apply_alive(state, claim, now, checked=True)
    if claim is None or found:
        return []
    state.names.failed_handshakes.put((key, address), now)
    return [Count("dropped.key")]


def _key_of(state: MembershipState, claim: Alive) -> AuthorKey | None:
    return verified_key(claim.meta, claim.node, state.label)


# --- who answers at a name's last address? --------------------------------------------


def check_name(
    state: MembershipState,
    wanted: NameCheckReason,
    claim: Alive,
    at: Address,
    now: float,
) -> list[Effect]:
    """Find out whether anybody answers to the claimed name *at* that address."""
    names, name, entry = state.names, claim.node, state.members.get(claim.node)
    if running := names.checks.get((name, at)):
        if claim.incarnation >= running.claim.incarnation:
            running.claim = claim
        return []
    patience = PATIENCE if entry and entry.state is State.ALIVE else SILENT_PATIENCE
    is_taken = names.taken.within((name, claim.address), patience, now)
    if wanted is NameCheckReason.MEMBER_MOVED and is_taken:
        return []
    check = NameCheck(name, at, claim.incarnation, now, wanted=wanted, claim=claim)
    if at == state.local.address:  # where we are, nobody else is
        return _is_free(state, check, now)
    if len(names.checks) >= MAX_CHECKS:
        return [Count("dropped.name_check_limit")]
    names.checks[name, at] = check
    stream = ping_by_tcp(state, check, state.config.verification_window)
    return [Count("name_checks.started"), stream, *_ping(state, check, now)]


def _ping(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    """Ping once more, directly and through others; or conclude that nobody is there."""
    if check.answered:
        return []
    config, members, entry = state.config, state.members, state.members.get(check.name)
    lives = entry is not None and entry is not state.local and entry.is_live
    if check.pings >= PINGS and (
        not lives or now - check.began >= config.verification_window
    ):
        del state.names.checks[check.name, check.address]
        return _is_free(state, check, now)
    helpers = members.choose_alive(HELPERS, lambda one: one.address != check.address)
    again = after(
        max(config.verification_interval, config.max_ack_timeout), _ping, check
    )
    return [ping_directly(state, check), *ping_through(state, check, helpers), again]


def name_answered(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    """The name lives at its last address."""
    if state.names.checks.get((check.name, check.address)) is not check:
        return []
    del state.names.checks[check.name, check.address]
    check.answered, claim = True, check.claim
    state.names.taken.put((claim.node, claim.address), now)
    match check.wanted:
        case NameCheckReason.MEMBER_MOVED:
            what = f"{claim.address} claims this name, which lives at {check.address}"
            told = state.warn_once(claim.node, f"{what}: it stays there")
            return [Count("dropped.name_conflict"), *told]
        case NameCheckReason.RIVAL_CLAIM:
            return _meet_rival(state, claim, now)
        case NameCheckReason.VOTE_LOST:
            return _give_way(state, claim, now)
    return []


def _is_free(state: MembershipState, check: NameCheck, now: float) -> list[Effect]:
    """Nobody answers to the name at its last address."""
    claim = check.claim
    match check.wanted:
        case NameCheckReason.MEMBER_MOVED:
            return _check_key(state, claim, now)
        case NameCheckReason.RIVAL_CLAIM:
            state.names.silent.put(claim.address, now)
            return _outbid(state, claim)
        case NameCheckReason.RECLAIM:
            return _take_back(state, now)
    return []


# --- our own name ---------------------------------------------------------------------


def _outbid(state: MembershipState, claim: Alive) -> list[Effect]:
    """Be newer than what is held of our name at an address where nobody has it."""
    if claim.incarnation < state.local.incarnation or state.local.is_leap(
        claim.incarnation
    ):
        return []
    return raise_incarnation(state, claim.incarnation)


def _meet_rival(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Somebody else lives under our name."""
    if _key_of(state, rival) == state.local.key:
        what = (
            f"{rival.address} answers with our name and key: this machine at an address"
            " of before, or a copy of our data directory that runs as well"
        )
        return state.warn_once(state.local.name, what, KIND)
    if now - state.names.since < NEWCOMER:
        return _give_way(state, rival, now)
    return queries.poll(state, rival, now)


def _give_way(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """Go on under our second name."""
    second = state.local_node.fallback
    if second is None or state.said_goodbye or rival.node != state.local.name:
        return []
    wanted, (name, gc) = rival.node, second
    if wanted == name:  # there is no third
        return []
    state.names.preferred_name = wanted
    what = (
        f"lives at {rival.address}: this node goes on as {name}, and takes its name"
        " once that is free"
    )
    return [
        *_rename(state, name, gc, now),
        Notify(WarningRaised(wanted, what, KIND)),
        *raise_incarnation(state),
        *apply_alive(state, rival, now),
        _look_later(state),
    ]


def _look_if_free(state: MembershipState, now: float) -> list[Effect]:
    """Look whether the name that we want is free."""
    wanted = state.names.preferred_name
    if wanted is None or state.said_goodbye:
        return []
    entry = state.members.get(wanted)
    if entry is None:
        return _take_back(state, now)
    again = _look_later(state)
    if entry.is_live:
        return [again]
    claim = entry.as_alive()
    return [
        again,
        *check_name(state, NameCheckReason.RECLAIM, claim, entry.address, now),
    ]


def _take_back(state: MembershipState, now: float) -> list[Effect]:
    wanted, us = state.names.preferred_name, state.local
    if wanted is None or state.said_goodbye:
        return []
    state.names.preferred_name = None
    entry, second = state.members.get(wanted), us.name
    above = entry.incarnation if entry is not None else 0
    goodbye = state.death_of(us)
    return [
        *_rename(state, wanted, state.local_node.tags.get(IDENTITY_TAG, ""), now),
        state.broadcasts.claim(goodbye),
        *tell_gone(state, second),
        Notify(MemberForgotten(second)),
        Notify(WarningCleared(wanted, KIND)),
        *raise_incarnation(state, 0 if us.is_leap(above) else above),
    ]


def _rename(
    state: MembershipState, name: NodeName, gc: str, now: float
) -> list[Effect]:
    us, changed = (
        state.local,
        NameChanged(name, state.local.name, state.names.preferred_name),
    )
    state.members.rename_us(name)
    if gc:
        us.tags = {**us.tags, IDENTITY_TAG: gc}
        us.meta = encode_tags(us.tags)
    state.names.since = now
    return [Notify(changed), us.show(None, "renamed")]


def _look_later(state: MembershipState) -> Effect:
    return after(RETRY * (1 + state.rng.random()), _look_if_free)
