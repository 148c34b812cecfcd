"""
The dead are tried again, for they may live beyond a cut; and are forgotten in the end.

memberlist forgets the dead after half a minute. Serf keeps them for a day and tries one
now and then by a push/pull (``reconnect_due``), which is what heals partitions.

Besides, each period a node pings one dead member (``ping_a_dead_member``), with such a
probability that all the living together ping about ``reconnect_pings`` of them. As most
of the dead stay dead, that ping is short (20 bytes) and names nobody. If somebody
answers, it is pinged again by name, for another member may be at that address now.
What follows from its answer is in ``heal``.
"""

from __future__ import annotations

from heapq import nlargest

from msgspec import Struct

from gossipchat.effects import StartTimer
from gossipchat.membership.events import Effect, SendPacket, Status
from gossipchat.membership.identity import GUEST, KIND_TAG
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.push_pull import exchange_with_dead
from gossipchat.membership.state import DeadMemberPing, MembershipState
from gossipchat.membership.updates import forget_member, still_lives, suspects
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import NO_NAME, Ping, encode

# --- by push/pull ---------------------------------------------------------------------


class ReconnectDue(Struct, frozen=True):
    """Timer: maybe look for one of the dead."""


class ReapDue(Struct, frozen=True):
    """Timer: forget whom nobody needs to remember."""


def start_reconnecting(state: MembershipState) -> list[Effect]:
    """After a start, all that were remembered are tried in turn, until one is there."""
    remembered = [entry.address for entry in dead_members(state)]
    state.chance.shuffle(remembered)
    state.untried = remembered
    stagger = state.chance.uniform(0, state.config.reconnect_interval)
    return [
        *try_next_remembered(state),
        StartTimer(ReconnectDue(), stagger),
        StartTimer(ReapDue(), state.config.reap_interval),
    ]


def try_next_remembered(state: MembershipState) -> list[Effect]:
    """Join by the next one remembered from before the start, if we are alone."""
    remembered = state.untried
    if not remembered or _count_living(state) > 1:
        remembered.clear()
        return []
    return [exchange_with_dead(state, remembered.pop())]


def reconnect_due(state: MembershipState) -> list[Effect]:
    """
    Try one of the dead, with probability dead / living.

    So all living together try as many a round as there are dead.
    """
    again = StartTimer(ReconnectDue(), state.config.reconnect_interval)
    dead = dead_members(state)
    if not dead or state.chance.random() > len(dead) / _count_living(state):
        return [again]
    return [exchange_with_dead(state, state.chance.choice(dead).address), again]


def reap_due(state: MembershipState, now: float) -> list[Effect]:
    """Forget who is dead for a day; tell the disk who is not."""
    config = state.config
    effects: list[Effect] = []
    for entry in list(state.members.others()):
        left = entry.status is Status.LEFT
        lifetime = config.left_timeout if left else config.dead_timeout
        is_guest = entry.tags.get(KIND_TAG) == GUEST
        if is_guest:
            lifetime = min(lifetime, config.guest_timeout)
        if entry.lives:
            effects += still_lives(state, entry, now)
        elif now - entry.changed > lifetime:
            if entry.status is Status.DEAD and not is_guest:  # it may be there
                since = (entry.address, entry.changed)
                state.forgotten.put(entry.name, since)
            effects += forget_member(state, entry.name)
    return [*effects, StartTimer(ReapDue(), config.reap_interval)]


def dead_members(state: MembershipState) -> list[MemberRecord]:
    """
    All dead members, in the order they came; but not those that had the address
    that is ours now: only we would answer.
    """
    return [
        entry
        for entry in state.members
        if entry.status is Status.DEAD and entry.address != state.us.address
    ]


def _count_living(state: MembershipState) -> int:
    """This node included, so never 0."""
    return state.members.count_alive + len(suspects(state))


# --- by ping --------------------------------------------------------------------------


NEWLY_DEAD = 16
"""Every second try goes to one of so many who died last."""


def ping_a_dead_member(state: MembershipState, now: float) -> list[Effect]:
    """Once a period: ping a dead member, if chance has it."""
    if state.chance.random() * _count_living(state) >= state.config.reconnect_pings:
        return []
    dead = [(one.changed, one.name, one.address) for one in dead_members(state)]
    if dead and state.chance.random() < 0.5:
        dead = nlargest(NEWLY_DEAD, dead)
    else:
        dead += [
            (since, name, address)
            for name, (address, since) in state.forgotten.items()
            if now - since <= state.config.reconnect_memory
            and state.members.get(name) is None
            and address != state.us.address
        ]
    if not dead:
        return []
    _, name, address = state.chance.choice(dead)
    return [ping_dead(state, name, address, by_name=False)]


def ping_dead(
    state: MembershipState, name: NodeName, address: Address, by_name: bool = True
) -> SendPacket:
    """Ping a dead member; not *by_name*: whoever is at its address."""
    seq_no = state.next_seq_no(DeadMemberPing(name, address, by_name))
    return SendPacket(address, (encode(Ping(seq_no, name if by_name else NO_NAME)),))
