"""
Act on the entries that retention has deleted, on this node or on another.

A feed's *floor* is its last deleted entry. ``floors`` has the table of learned floors.
"""

from gossipchat.cluster import effects as shared
from gossipchat.cluster.log.clock import ceiling_at
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.events import Effect
from gossipchat.cluster.replication.inventory import MAX_EMPTIED_FEEDS
from gossipchat.cluster.replication.log_view import ReplicatedLog
from gossipchat.cluster.replication.state import Neighbor, ReplicationState
from gossipchat.cluster.wire import frames


def raise_floor(state: ReplicationState, raised: events.FloorRaised) -> None:
    """Forget the entries that our own retention has deleted, and tell the neighbors."""
    feed_id = raised.feed
    floor = raised.floor
    with state.inventory.removing(feed_id, 1, floor) as feed:
        feed.raise_floor(floor, raised.tip, raised.order_key)
    for neighbor in state.neighbors:
        neighbor.outbox.remove(feed_id, span(1, floor))
        neighbor.advertise(feed_id)


def learn_floor(
    state: ReplicationState,
    log: ReplicatedLog,
    sender: Neighbor,
    item: frames.FeedRanges,
    now: float,
    wall_ms: int,
) -> list[Effect]:
    """Save, pass on and report a neighbor's floor, if we lack entries up to it."""
    signed = log.signed_feed(item.feed)
    claim = shared.ExpiredEntries(
        feed=signed,
        last=item.floor,
        order_key=item.floor_order_key,
        source=sender.peer,
        earlier_sources=item.floor_sources if state.inventory.is_team else (),
        is_history=sender.was_asked_about_floors and item.floor <= item.history,
    )
    effects: list[Effect] = []
    # No entry could contradict a key that no node adopts.
    is_possible = claim.order_key <= ceiling_at(wall_ms)
    if is_possible and (floor := state.learned_floors.learn(claim, now)):
        effects.append(shared.FloorLearned(floor))
        for id in log.branch_ids(signed):
            state.withdraw_interrupted_offer(id, span(1, floor.last))
        for neighbor in state.neighbors:
            if neighbor is not sender:
                neighbor.tell_floors([signed])
    if log.expired_elsewhere(signed, now) is not None:
        effects.append(shared.ExpiredElsewhere(signed))
    return effects


def withdraw_floors(state: ReplicationState) -> list[Effect]:
    """Forget the floors that removed devices have reported."""
    effects: list[Effect] = []
    for feed in state.learned_floors.withdraw_removed():
        nothing = shared.ExpiredEntries(feed=feed, last=0, order_key=0)
        effects.append(shared.FloorLearned(nothing))
        for neighbor in state.neighbors:
            neighbor.floors.pop(feed, None)
            # The floor may have been true, or have hidden a true one.
            neighbor.digests.ask_for_floors()
    return effects


def report_saved_floors(
    state: ReplicationState, log: ReplicatedLog, now: float
) -> list[Effect]:
    """Report the floors that the last run may have saved but not yet acted on."""
    floors = state.learned_floors
    return [
        shared.ExpiredElsewhere(floor.feed)
        for floor in floors.latest(floors, MAX_EMPTIED_FEEDS)
        if log.expired_elsewhere(floor.feed, now) is not None
    ]
