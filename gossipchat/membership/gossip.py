"""
Gossip: what waits in ``broadcasts`` goes to a few members at each tick. The ticks stop
when there is nothing to tell, or nobody to tell it to.
"""

from gossipchat.membership.events import Effect, SendPacket
from gossipchat.membership.members import MemberRecord
from gossipchat.membership.serf.intents import go_on_leaving
from gossipchat.membership.state import MembershipState, after
from gossipchat.wire.memberlist import State


def begin_to_tell(state: MembershipState, urgent: bool, now: float) -> list[Effect]:
    """
    Something new is queued: begin to tick, not in step with others.

    What is *urgent*, that another member has died or refuted a suspicion, is told at
    once, between the ticks: most of a cluster hears it within a few round trips, and
    the ticks reach the rest. In memberlist each hop waits for a tick.
    """
    if urgent and state.config.urgent_gossip:
        return _tell_a_few(state, now)
    if state.gossiping or not state.broadcasts or not _listeners(state, 1, now):
        return []
    state.gossiping = True
    return [after(state.rng.uniform(0, state.config.gossip_interval), _tick)]


def _tick(state: MembershipState, now: float) -> list[Effect]:
    state.gossiping = False
    return _tell_a_few(state, now) + go_on_leaving(state, now)


def _tell_a_few(state: MembershipState, now: float) -> list[Effect]:
    """Send each its own packet of the queues. A tick follows if anything is left."""
    effects: list[Effect] = [
        SendPacket(listener.address, parts, listener.takes_checksums)
        for listener in _listeners(state, state.config.gossip_nodes, now)
        if (parts := state.broadcasts.fill())
    ]
    if effects and state.broadcasts and not state.gossiping:
        state.gossiping = True
        effects.append(after(state.config.gossip_interval, _tick))
    return effects


def _listeners(state: MembershipState, wanted: int, now: float) -> list[MemberRecord]:
    """The living, and the lately dead, who may be neither dead nor know of it."""
    lately = now - state.config.gossip_to_the_dead
    return state.members.choose(
        wanted,
        lambda one: one.is_live or (one.state is State.DEAD and one.changed >= lately),
    )
