"""
What people are told about the network: once when it begins, and when it is over.

A member's UDP is blocked, or it seals with a key that we don't have; others don't reach
our address; nobody else is alive.
"""

from gossipchat.effects import Notify, WarningCleared, WarningRaised
from gossipchat.membership.events import Effect
from gossipchat.membership.members import SerfStatus
from gossipchat.membership.state import MembershipState
from gossipchat.types import Address, NodeName

SIGNS = 3
"""A trouble is told at the third sign: one may be loss, damage, or a change of keys."""
SEALED_WITHIN = 300.0
"""Seconds within which the unreadable packets must come."""
HELD_DEAD_WITHIN = 90.0
"""The same for our own deaths; who looks for a seed is back every 15 seconds."""
MOST_TOLD = 256
"""Members that are named for an unknown key at a time."""


def answered_by_tcp_only(state: MembershipState, name: NodeName) -> list[Effect]:
    """*name* got our ping over TCP; over UDP, neither we nor a helper reach it."""
    entry, rounds = state.members.get(name), state.symptoms.tcp_only
    if not (entry and entry.serf_status is state.local.serf_status is SerfStatus.ALIVE):
        return []  # who leaves closes its ports one after the other
    rounds.put(name, rounds.get(name, 0) + 1)
    what = (
        "answers over TCP but not over UDP: a firewall, a NAT or a proxy between us"
        " drops its datagrams"
    )
    return [Notify(WarningRaised(name, what, "udp"))] if rounds[name] == SIGNS else []


def answered_by_udp(state: MembershipState, name: NodeName) -> list[Effect]:
    """An ack of *name* came."""
    was_told = state.symptoms.tcp_only.pop(name, 0) >= SIGNS
    return [Notify(WarningCleared(name, "udp"))] if was_told else []


def unreadable(state: MembershipState, source: Address, now: float) -> list[Effect]:
    """Something from *source* was sealed with a key that we don't have."""
    counts, told = state.symptoms.unreadable, state.symptoms.other_key
    count, since = counts.get(source.host, (0, now))
    if now - since > SEALED_WITHIN:
        count, since = 0, now
    counts.put(source.host, (count + 1, since))
    # a flood must not have all members searched for each packet
    if len(told) >= MOST_TOLD or not state.lately.allows("sought sender", 0.1, now):
        return []
    there = [one for one in state.members.others() if one.address.host == source.host]
    exact = [one for one in there if one.address == source]
    # a stream's port tells nothing, but one stream is enough
    is_sure = count + 1 >= SIGNS if exact else len(there) == 1
    if not is_sure or (member := (exact or there)[0]).address in told:
        return []
    told[member.address] = member.name
    what = (
        f"packets from {source.host} are sealed with a key that we don't have: one of"
        " us has missed a change of keys (compare `gossipchat keys list`, and the key"
        " ring files)"
    )
    return [Notify(WarningRaised(member.name, what, "key"))]


def readable(state: MembershipState, source: Address) -> list[Effect]:
    """A packet from *source* could be read."""
    if source not in state.symptoms.other_key:
        return []
    state.symptoms.unreadable.pop(source.host, None)
    return [Notify(WarningCleared(state.symptoms.other_key.pop(source), "key"))]


def held_dead(state: MembershipState, now: float) -> list[Effect]:
    """We have refuted our death. If that recurs, others hear us but don't reach us."""
    symptoms = state.symptoms
    times = symptoms.held_dead = (*symptoms.held_dead, now)[-SIGNS:]
    if symptoms.unreached or len(times) < SIGNS or now - times[0] > HELD_DEAD_WITHIN:
        return []
    symptoms.unreached = True
    what = (
        f"others hold it dead again and again: can they reach {state.local.address}, by"
        " UDP and TCP? If that is not its address for them, start it with --advertise"
        " HOST:PORT"
    )
    return [Notify(WarningRaised(state.local.name, what, "address"))]


def trust_address_again(state: MembershipState, now: float) -> list[Effect]:
    """End that warning if nobody has held us dead for a while."""
    symptoms = state.symptoms
    if not symptoms.unreached or now - symptoms.held_dead[-1] <= HELD_DEAD_WITHIN:
        return []
    symptoms.unreached = False
    return [Notify(WarningCleared(state.local.name, "address"))]


def tell_if_alone(state: MembershipState) -> list[Effect]:
    """Say so when nobody else is alive any more, and when somebody is again."""
    name, alone = state.local.name, state.members.live_count == 1
    if alone is state.symptoms.alone:
        return []
    state.symptoms.alone = alone
    what = (
        "is alone: no other member answers. Either this machine is cut off from the"
        " network, or all the others are"
    )
    return [
        Notify(
            WarningRaised(name, what, "alone")
            if alone
            else WarningCleared(name, "alone")
        )
    ]
