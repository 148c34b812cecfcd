"""Assemble the frames that a link carries next, once it has drained."""

from msgspec.structs import replace

from gossipchat.cluster.effects import Count
from gossipchat.cluster.log.feed import REGISTERS
from gossipchat.cluster.replication import pull, push
from gossipchat.cluster.replication.catch_up import CatchUp
from gossipchat.cluster.replication.events import Effect, Load
from gossipchat.cluster.replication.inventory import EncodedBatch
from gossipchat.cluster.replication.state import Neighbor, ReplicationState
from gossipchat.cluster.wire import frames


def flush(
    state: ReplicationState, catch_up: CatchUp, neighbor: Neighbor, now: float
) -> list[Effect]:
    """Send a neighbor its next frames, and start a disk read if one is needed."""
    outgoing: list[frames.Frame] = [
        # Requests go before grafts, so that the missing entries arrive before the
        # newer ones that the graft causes to be pushed.
        *pull.next_wants(state, neighbor, now),
        *push.next_tree_changes(neighbor),
        *pull.next_lacks(state, neighbor, now),
        *pull.next_haves(state, neighbor),
        *pull.next_floors(state, neighbor),
    ]
    if neighbor.digests.is_ready(is_advertising=bool(neighbor.haves)):
        is_answer = neighbor.digests.owed_answer > 0
        is_fetching = is_answer and catch_up.is_fetching(neighbor, now)
        digest = neighbor.digests.take_digest(is_fetching=is_fetching)
        history = state.history
        if history.are_floors_wanted(now) and not neighbor.was_asked_about_floors:
            neighbor.was_asked_about_floors = True
            neighbor.was_asked_for_history = history.is_wanted(now)
            ms_since_join = history.ms_since_join(neighbor.opened_at)
            digest = replace(digest, ms_since_join=ms_since_join)
        outgoing.append(digest)

    effects: list[Effect] = []
    if neighbor.outbox:
        batches = neighbor.outbox.take_batches()
        for batch in batches:
            neighbor.learn(batch.feed, batch.span)
        outgoing += _pack_into_frames(batches)
        count = sum(batch.feed.epoch not in REGISTERS for batch in batches)
        if count:
            effects.append(Count("batches.sent", count))

    next_load = neighbor.outbox.start_load()
    if next_load is not None:
        feed, first, last = next_load
        load = Load(
            link=neighbor.link,
            feed=feed,
            first=first,
            last=last,
            max_bytes=state.config.flush_bytes,
        )
        effects.append(load)
    if outgoing:
        effects.append(neighbor.send(tuple(outgoing), now))
    return effects


def _pack_into_frames(batches: list[EncodedBatch]) -> list[frames.Batches]:
    """Group batches into frames. A large batch or a branch starts a new frame."""
    groups: list[tuple[int | None, list[bytes]]] = []
    free_bytes = 0
    for batch in batches:
        size = len(batch.encoded)
        branch = None if batch.feed == batch.signed else batch.feed.epoch
        if (
            size > free_bytes
            or groups[-1][0] != branch
            or len(groups[-1][1]) == frames.MAX_BATCHES_PER_FRAME
        ):
            groups.append((branch, []))
            free_bytes = frames.MAX_MULTI_BATCH_BYTES
        groups[-1][1].append(batch.encoded)
        free_bytes -= size
    return [frames.Batches(tuple(group), branch) for branch, group in groups]
