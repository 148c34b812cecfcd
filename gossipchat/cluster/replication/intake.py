"""
Verify incoming batches, insert them into their feeds and forward them.

Neighbors are not trusted, so the node verifies every batch itself. Signatures are
expensive, but a batch contains the hash of the previous one. In a *run* of consecutive
batches, the last signature therefore vouches for all of them. A batch that is already
in the cache is recognized by its bytes and dropped.

An author with modified software can chain to a batch whose own signature is invalid. An
honest node may accept that batch in a run, and later send it on its own. An invalid
signature is therefore not held against the sender. The batch is dropped, and accepted
once its successor is stored.

Almost every batch fills a gap in a feed that has not forked, and is accepted as it is.
Any other batch is compared with the stored ones (``comparison``). If it is new, it is
accepted into the right branch (``forks``). A comparison can need a disk read, so those
batches wait in one queue per signed feed.
"""

from collections.abc import Iterable, Sequence
from itertools import chain, pairwise

from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import (
    BatchesArrived,
    Count,
    Notify,
    RegisterChanged,
    Rename,
)
from gossipchat.cluster.log.batch import (
    Batch,
    SignatureError,
    verify_batch,
    verify_chained,
)
from gossipchat.cluster.log.feed import (
    REGISTER_ENTRIES,
    REGISTER_ENTRY_BYTES,
    REGISTERS,
    Feed,
    Segment,
)
from gossipchat.cluster.log.ranges import NO_RANGES, span
from gossipchat.cluster.replication import pull, push
from gossipchat.cluster.replication.allowance import RefusalReason
from gossipchat.cluster.replication.comparison import (
    Divergence,
    Duplicate,
    New,
    NotCachedError,
    compare,
)
from gossipchat.cluster.replication.events import Effect, ForkSeen, Link, Load, Loaded
from gossipchat.cluster.replication.forks import BranchLimitError, ForkedFeed
from gossipchat.cluster.replication.history import salvaged_history
from gossipchat.cluster.replication.inventory import EncodedBatch, Inventory
from gossipchat.cluster.replication.log_view import ReplicatedLog
from gossipchat.cluster.replication.state import (
    Arrival,
    ComparisonQueue,
    Neighbor,
    ReplicationState,
    TimerKey,
)

FROM_DISK: Link = -1
"""Placeholder link for batches that are read from disk, either to salvage them from a
corrupt database or to compare them with an incoming batch. It also stands for any other
source that is not a neighbor."""

MAX_COMPARED_FEEDS = 64
"""Maximum number of feeds with batches that wait to be compared. Each of them has at
most one disk read in progress."""

MAX_WAITING_BATCHES = 1024
"""Maximum number of batches that wait to be compared."""

MAX_WAITING_BYTES = 8 * 1024 * 1024
"""Total size of waiting batches above which no more are queued for comparison."""

MAX_COMPARISONS_PER_EVENT = 48
"""Number of queued batches that one event inserts, at about 0.1 ms each."""

COMPARE_DELAY = 0.02
"""Seconds after which postponed comparisons continue."""


def receive(
    state: ReplicationState,
    encoded: bytes,
    link: Link,
    now: float,
    branch: int | None = None,
) -> list[Effect]:
    """
    Parse and verify an untrusted batch, then insert it.

    Args:
        state: The replication state, which is updated in place.
        encoded: The batch.
        link: The link that the batch arrived on, or ``FROM_DISK`` if it was salvaged.
        now: The current time in seconds.
        branch: The epoch of the branch in which the sender stores the batch, if any.

    Raises:
        DecodeError: The batch is malformed, or is a register value with an invalid
            signature. Nodes never forward those, so the sender is at fault.
    """
    inventory = state.inventory
    cached = inventory.cache.batches.get(encoded)
    if cached is not None:
        intake = _Intake(state, link, _as_offered(cached, branch), now)
        return intake.drop_duplicate(found_in=inventory.feeds.get(cached.feed))

    batch = Batch.parse(encoded)
    offered = _as_offered(EncodedBatch.of(batch), branch)
    intake = _Intake(state, link, offered, now)
    if _is_register(batch.feed):
        verify_batch(batch)
        return intake.update_register(batch)

    # Check the limits first, to avoid verifying a batch that will be dropped.
    if not inventory.has_room_for(batch.feed):
        return intake.drop_for_now("dropped.refused")
    if not inventory.cache.admits(batch):
        return intake.drop_for_now("dropped.busy")

    try:
        _verify(inventory, batch)
    except SignatureError:
        return intake.reject("dropped.invalid_batch")
    return _insert(state, Arrival(batch, link, offered), now)


def receive_run(
    state: ReplicationState, encoded: Sequence[bytes], sender: Neighbor, now: float
) -> list[Effect] | None:
    """
    Verify and insert batches together, if they are consecutive and fill a gap.

    Returns:
        None if nothing was done, and the batches must be passed to ``receive``.
    """
    inventory = state.inventory
    if encoded[0] in inventory.cache.batches:
        return None
    try:
        run = [Batch.parse(each) for each in encoded]
        if not _is_run(sender, run) or not _fits(inventory, run):
            return None
        for batch, following in pairwise(run):
            verify_chained(batch, following.prev)
        _verify(inventory, run[-1])
    except DecodeError:
        return None
    intake = _Intake(state, sender.link, EncodedBatch.of_run(run), now)
    return intake.accept_into_gap(run, inventory[run[0].feed])


def _is_run(sender: Neighbor, batches: Sequence[Batch]) -> bool:
    """Return whether batches are consecutive, and are all live or all backfill."""
    feed_id = batches[0].feed
    is_consecutive = all(
        following.first == batch.last + 1 and following.feed == feed_id
        for batch, following in pairwise(batches)
    )
    if not is_consecutive or _is_register(feed_id):
        return False
    request = sender.requests.get(feed_id)
    if request is None or request.fresh:
        return True
    entries = span(batches[0].last, batches[-1].first)
    return entries.minus(request.ranges) in (NO_RANGES, entries)


def _fits(inventory: Inventory, run: Sequence[Batch]) -> bool:
    """Return whether a run needs no comparison, and is within the limits."""
    feed_id = run[0].feed
    return (
        not inventory.has_forked(feed_id)
        and inventory[feed_id].fits(Segment.of_run(run))
        and inventory.has_room_for(feed_id)
        and inventory.cache.admits(*run)
    )


def _verify(inventory: Inventory, batch: Batch) -> None:
    """Verify a batch by the tip that a stored feed expects, or by its signature."""
    for feed in inventory.feeds_of(batch.signed):
        expected = feed.expected_tip(batch.last)
        if expected is not None and expected == batch.tip:
            verify_chained(batch, expected)
            return
    verify_batch(batch)


def publish(state: ReplicationState, run: Sequence[Batch], now: float) -> list[Effect]:
    """Insert consecutive local batches that are on disk, or one register value."""
    if _is_register(run[0].feed):
        (value,) = run
        return _Intake(state, None, EncodedBatch.of(value), now).update_register(value)
    return insert_verified(state, run, now, link=None)


def insert_verified(
    state: ReplicationState,
    run: Sequence[Batch],
    now: float,
    link: Link | None = FROM_DISK,
) -> list[Effect]:
    """
    Insert consecutive batches that the caller has verified and checked the limits for.

    ``link`` is None for local batches.
    """
    feed = state.inventory[run[0].feed]
    is_simple = feed.signed == feed.id and not state.inventory.has_forked(feed.id)
    if is_simple and feed.fits(Segment.of_run(run)):
        intake = _Intake(state, link, EncodedBatch.of_run(run), now)
        return intake.accept_into_gap(run, feed)
    effects: list[Effect] = []
    for batch in run:
        effects += _insert(state, Arrival(batch, link, EncodedBatch.of(batch)), now)
    return effects


def finish_load(state: ReplicationState, loaded: Loaded, now: float) -> list[Effect]:
    """Continue the comparison that was waiting for a disk read."""
    position = (loaded.feed, loaded.first)
    for signed, queue in state.comparisons.items():
        if queue.loading == position:
            queue.loading = None
            effects = _use_loaded_batch(state, queue, loaded, now)
            return effects + _compare_queued(state, signed, now)
    return []


def resume_comparisons(state: ReplicationState, now: float) -> list[Effect]:
    """Continue the comparisons that were postponed."""
    effects: list[Effect] = []
    for signed, queue in list(state.comparisons.items()):
        if queue.loading is None:
            if state.comparison_work < MAX_COMPARISONS_PER_EVENT:
                # Take turns, so that one feed cannot use up every event's budget.
                state.comparisons[signed] = state.comparisons.pop(signed)
            effects += _compare_queued(state, signed, now)
    return effects


def salvage(
    state: ReplicationState, batches: Iterable[bytes], now: float
) -> list[Effect]:
    """Accept the batches that were read from a corrupt database."""
    effects: list[Effect] = []
    for encoded in batches:
        try:
            effects += receive(state, encoded, FROM_DISK, now)
        except DecodeError:
            # The remaining batches may still be intact.
            effects.append(Count("dropped.invalid_batch"))
    accepted = (each.batches for each in effects if isinstance(each, BatchesArrived))
    return [*salvaged_history(chain.from_iterable(accepted)), *effects]


def coalesce(log: ReplicatedLog, effects: list[Effect]) -> list[Effect]:
    """
    Combine counter increments by name, and merge all ``BatchesArrived`` effects.

    Merging lets the batches be written to disk together. The merged effect comes
    last, after any ``Rename``, and its batches carry their final feed IDs.
    """
    if not effects:
        return effects
    counts: dict[str, int] = {}
    batches: list[Batch] = []
    live: set[bytes] = set()
    others: list[Effect] = []
    for effect in effects:
        if isinstance(effect, Count):
            counts[effect.name] = counts.get(effect.name, 0) + effect.amount
        elif isinstance(effect, BatchesArrived):
            batches += map(log.with_current_feed, effect.batches)
            live |= effect.live
        else:
            others.append(effect)

    merged: list[Effect] = [Count(name, amount) for name, amount in counts.items()]
    merged += others
    if batches:
        merged.append(BatchesArrived(batches=tuple(batches), live=frozenset(live)))
    return merged


# --- Queuing batches for comparison ---------------------------------------------------


def _insert(state: ReplicationState, arrival: Arrival, now: float) -> list[Effect]:
    batch, link, offered = arrival
    inventory = state.inventory
    intake = _Intake(state, link, offered, now)
    feed = inventory.feeds.get(batch.signed) or Feed(batch.signed)
    if feed.signed != batch.signed:
        # This ID already belongs to a branch of another feed. Authors choose their
        # epochs, so a malicious author can cause such a collision on purpose.
        return intake.drop_duplicate()
    if feed.fits(batch) and not inventory.has_forked(feed.id):
        return intake.accept_into_gap([batch], feed)

    queue = state.comparisons.get(batch.signed)
    if link is not None and _is_queue_full(state, is_new_feed=queue is None):
        return intake.drop_uncompared()
    if queue is None:
        queue = ComparisonQueue()
        state.comparisons[batch.signed] = queue
    queue.arrivals.append(arrival)
    queue.size += len(batch.encoded)
    if len(queue.arrivals) > 1:
        return []
    return _compare_queued(state, batch.signed, now, has_just_arrived=True)


def _is_queue_full(state: ReplicationState, *, is_new_feed: bool) -> bool:
    queues = state.comparisons.values()
    return (
        (is_new_feed and len(queues) >= MAX_COMPARED_FEEDS)
        or sum(len(queue.arrivals) for queue in queues) >= MAX_WAITING_BATCHES
        or sum(queue.size for queue in queues) > MAX_WAITING_BYTES
    )


def _compare_queued(
    state: ReplicationState,
    signed: FeedId,
    now: float,
    *,
    has_just_arrived: bool = False,
) -> list[Effect]:
    """Insert a feed's queued batches in order, until one of them has to wait."""
    queue = state.comparisons[signed]
    effects: list[Effect] = []
    while queue.arrivals:
        batch, link, offered = queue.arrivals[0]
        # The size of a frame already limits the batches that arrive in one event.
        if not has_just_arrived:
            state.comparison_work += 1
        is_over_budget = state.comparison_work > MAX_COMPARISONS_PER_EVENT
        if is_over_budget or (link is None and _has_pending_copy(state, batch)):
            return effects + state.start_timer(TimerKey.COMPARE, COMPARE_DELAY)
        try:
            outcome = compare(state.inventory, batch, queue.loaded)
        except NotCachedError as exc:
            queue.loading = exc.position
            feed, seq = exc.position
            # A load always returns at least one batch, so this reads exactly one.
            load = Load(link=FROM_DISK, feed=feed, first=seq, last=seq, max_bytes=1)
            return [*effects, load]
        _dequeue(queue)
        effects += _Intake(state, link, offered, now).accept_if_new(batch, outcome)
    del state.comparisons[signed]
    return effects


def _has_pending_copy(state: ReplicationState, local: Batch) -> bool:
    """
    Return whether a received copy of a local batch is waiting for a disk write.

    Such a copy comes from a clone of this node. If writing the copy fails, its entries
    are removed from the inventory, so our own batch must be inserted afterward.
    """
    return local.encoded in state.inventory.cache.pending


def _use_loaded_batch(
    state: ReplicationState, queue: ComparisonQueue, loaded: Loaded, now: float
) -> list[Effect]:
    """
    Record a stored batch that was read from disk for a comparison.

    If it is missing or corrupt, which storage checks, drop the incoming batch that
    was waiting for it.
    """
    _batch, link, offered = queue.arrivals[0]
    intake = _Intake(state, link, offered, now)
    if not loaded.batches:
        # The stored batch is corrupt, or was moved or deleted during the read.
        _dequeue(queue)
        return intake.drop_uncompared()
    stored = loaded.batches[0].with_feed(loaded.feed)
    if not stored.first <= loaded.first <= stored.last:
        _dequeue(queue)
        return intake.reject("dropped.not_compared")
    queue.loaded[loaded.feed] = Segment.of(stored)
    return []


def _dequeue(queue: ComparisonQueue) -> None:
    queue.size -= len(queue.arrivals.popleft().batch.encoded)
    queue.loaded.clear()


# --- Accepting and dropping batches ---------------------------------------------------


class _Intake:
    """
    Accept or drop one batch or run, and update what we know about its sender.

    Args:
        state: The replication state, which is updated in place.
        link: The link that the batch arrived on. This is ``FROM_DISK`` for a salvaged
            batch, and None for a local batch that has already been persisted.
        offered: The batch under the sender's ID for its feed, which is the ID that our
            requests use. It can differ from ours if the feed has forked.
        now: The current time in seconds.
    """

    def __init__(
        self,
        state: ReplicationState,
        link: Link | None,
        offered: EncodedBatch,
        now: float,
    ) -> None:
        self._state = state
        self._inventory = state.inventory
        self._link = link
        self._is_local = link is None
        # There is no sender if the batch is local or salvaged, or if its link closed
        # while the batch was waiting to be compared.
        self._sender = None if link is None else state.links.get(link)
        self._offered = offered
        self._now = now
        self._effects: list[Effect] = []
        self._stored: list[EncodedBatch] = []
        self._accepted: list[Batch] = []

    def update_register(self, batch: Batch) -> list[Effect]:
        """
        Replace the value of a register if the batch is newer.

        The higher sequence number wins, and the higher hash breaks a tie.
        """
        changed: list[Effect] = []
        if not self._is_local:
            changed.append(RegisterChanged(feed=batch.feed, batch=batch))

        if not _supersedes(batch, self._inventory[batch.feed]):
            effects = self.drop_duplicate()
            if batch.feed.author == self._state.local_key:
                # Registers are not persisted, so an old value of our own is the only
                # record of what we published before a restart. The chat layer needs it.
                effects += changed
            return effects
        if _exceeds_register_limits(batch):
            return self.reject("dropped.register_limit")

        stored, evicted_feeds = self._inventory.set_register(batch)
        evictions = [RegisterChanged(feed=feed, batch=None) for feed in evicted_feeds]
        if stored is None:
            return [*evictions, *self.reject("dropped.register_limit")]
        is_live = self._record_arrival() or self._is_local
        return [*self._forward([stored], is_live=is_live), *evictions, *changed]

    def accept_into_gap(self, run: Sequence[Batch], feed: Feed) -> list[Effect]:
        """Accept consecutive batches, unless the feed would have too many segments."""
        touches_segment = feed.holds(run[0].first - 1) or feed.holds(run[-1].last + 1)
        if not touches_segment and not self._inventory.has_room_for_segment(feed):
            return self.reject("dropped.scattered")
        self._add(run)
        return self._finish()

    def accept_if_new(self, batch: Batch, outcome: Duplicate | New) -> list[Effect]:
        """Accept a batch that has been compared, unless we have an intact copy."""
        if isinstance(outcome, Duplicate):
            feed = outcome.found_in
            if feed is not None and any(part.tip == batch.tip for part in feed.corrupt):
                return self._repair(batch.with_feed(feed.id))
            return self.drop_duplicate(found_in=feed)

        feed = self._inventory[batch.signed]
        if feed.fits(batch) and not self._inventory.has_forked(feed.id):
            return self.accept_into_gap([batch], feed)
        try:
            self._add_to_branch(batch, outcome.divergence)
        except BranchLimitError:
            self._inventory.record_refusal(batch.signed, RefusalReason.BRANCHES)
            effects = [*self._effects, *self.reject("dropped.branches")]
        else:
            effects = self._finish()
        self._mark_examined()
        return effects

    def drop_duplicate(self, found_in: Feed | None = None) -> list[Effect]:
        """
        Drop a batch whose entries are already stored or were deleted by retention.

        If the batch arrived over a redundant link, the broadcast tree is pruned.
        """
        feed_id = self._offered.feed
        sender = self._sender
        is_live = self._record_arrival()
        if is_live and sender is not None:
            push.handle_duplicate(self._state, sender, feed_id.author, self._now)
        if _is_register(feed_id):
            return []
        self._mark_examined()
        if found_in is not None and sender is not None and found_in.id != feed_id:
            pull.search_for_fork_point(
                self._state, sender, feed_id, found_in, is_new=False
            )
        return [Count("batches.duplicate")]

    def drop_for_now(self, counter: str) -> list[Effect]:
        """Drop a batch for which there is no room yet, and fetch it again later."""
        self._record_arrival()
        return [Count(counter)]

    def drop_uncompared(self) -> list[Effect]:
        """
        Drop a batch that cannot be compared at the moment.

        If we requested it, the request is left to time out and is then repeated.
        Otherwise, the next digest exchange shows whether we need it.
        """
        if self._sender is not None:
            self._sender.digests.force_next = True
        return [Count("dropped.not_compared")]

    def reject(self, counter: str) -> list[Effect]:
        """Drop a batch that cannot be stored, and increment the given counter."""
        self._record_arrival()
        if self._sender is not None:
            # Forget that the sender has the batch, or we would keep requesting it.
            self._sender.unlearn(self._offered.feed, self._offered.span)
        return [Count(counter)]

    def _repair(self, batch: Batch) -> list[Effect]:
        self._add([batch])
        for neighbor in self._state.neighbors:
            neighbor.forget_examined(batch.feed.author)
        return self._finish(is_repair=True)

    def _add_to_branch(self, batch: Batch, divergence: Divergence | None) -> None:
        """Add a new batch of a forked feed to the branch where it belongs."""
        inventory = self._inventory
        signed = batch.signed
        is_first_fork = not inventory.has_forked(signed)
        if is_first_fork and not inventory.has_room_for_branch(signed):
            raise BranchLimitError

        forked = ForkedFeed(self._state, signed, self._effects)
        if divergence is not None:
            self._report_fork(signed, batch.first)
            forked.split(divergence)
        elif is_first_fork:
            self._report_fork(signed, batch.last)
        forked.detach_unchained()
        feed = forked.feed_for(batch)
        self._add([batch.with_feed(feed.id)])
        feed = forked.join(feed)
        if is_first_fork:
            # The neighbors have seen one side at most, and took it for the whole feed.
            for branch in inventory.feeds_of(signed):
                self._state.advertise_to_all(branch.id)
        if self._sender is not None and feed.root.first == batch.first:
            pull.search_for_fork_point(
                self._state, self._sender, self._offered.feed, feed, is_new=True
            )

    def _add(self, run: Sequence[Batch]) -> None:
        """Add consecutive batches to the inventory under their ``feed``."""
        self._inventory.add(run)
        self._state.recent_joins.add(run[0].feed.entry(run[0].first), self._now)
        if not self._is_local:
            self._stored.append(EncodedBatch.of_run(run))
            self._accepted += run
            return
        for batch in run:
            self._inventory.cache.mark_persisted(batch.encoded)
            if batch.feed != batch.signed:
                # The batch was persisted under the ID it was signed for, before we knew
                # that it belongs to a branch.
                rename = Rename(
                    old=batch.signed,
                    new=batch.feed,
                    part=Segment.of(batch),
                    first_hash=batch.tip,
                )
                self._effects.append(rename)
        self._record_arrival()
        self._effects += push.publish(self._state, run, self._now)

    def _finish(self, *, is_repair: bool = False) -> list[Effect]:
        """Forward the received batches, and emit ``BatchesArrived`` to persist them."""
        if not self._stored:
            return self._effects
        is_live = self._record_arrival()
        if is_live:
            self._state.pacer.record_remote_push(self._now)
        self._effects += self._forward(self._stored, is_live=is_live)
        batch = self._accepted[0]
        author = self._state.author
        if author is not None and author.is_writing(batch.signed) and not is_repair:
            # Another process has written to our feed: this node before a snapshot was
            # restored, a clone, or a thief with our key.
            self._report_fork(batch.signed, batch.first, batch.tip)
        live = frozenset(each.tip for each in self._accepted if is_live)
        arrived = BatchesArrived(batches=tuple(self._accepted), live=live)
        return [*self._effects, Count("batches.accepted", len(self._accepted)), arrived]

    def _forward(self, batches: list[EncodedBatch], *, is_live: bool) -> list[Effect]:
        """Push live batches to our neighbors, or advertise backfilled ones."""
        sender = self._sender
        if is_live and sender is not None:
            push.make_parent(self._state, sender, self._offered.feed.author, self._now)
        elif sender is not None and not _is_register(self._offered.feed):
            sender.last_backfill_at = self._now
            entries = sum(batch.span.size for batch in batches)
            self._state.backfill.record(entries, self._now)
        effects: list[Effect] = []
        for batch in batches:
            if sender is not None and batch.feed != self._offered.feed:
                sender.learn(batch.feed, batch.span)
            effects += push.forward(
                self._state, batch.feed, batch.span, self._now, is_live=is_live
            )
        return effects

    def _record_arrival(self) -> bool:
        """
        Record that the sender has the batch, and clear any pending requests for it.

        Returns:
            True if the batch is live traffic, False if it was backfilled or salvaged.
            Only live traffic changes the shape of the broadcast tree.
        """
        batch = self._offered
        if self._sender is not None:
            has_forked = self._inventory.has_forked(batch.feed)
            self._sender.learn(batch.feed, batch.span, may_differ=has_forked)
            self._sender.resolve_doubt(batch.feed, batch.span)
            if self._inventory.missing(batch.feed, batch.span):
                # We did not store the batch, so we may have to request it again.
                self._sender.offer(batch.feed)
        is_backfill = pull.clear_requests(self._state, self._sender, batch, self._now)
        return not is_backfill and self._link != FROM_DISK

    def _mark_examined(self) -> None:
        """
        Record that this batch must not be requested from the same sender again.

        Otherwise, its entries could still appear to be missing, because we store them
        under a different feed ID after a fork or have deleted them.
        """
        feed_id = self._offered.feed
        entries = self._offered.span
        inventory = self._inventory
        if self._sender is None:
            return
        if inventory.has_forked(feed_id) or inventory.missing(feed_id, entries):
            self._sender.mark_examined(feed_id, entries)

    def _report_fork(self, feed_id: FeedId, seq: int, other_tip: bytes = b"") -> None:
        """Report a fork, and start a new epoch if it is in the feed we are writing."""
        author = self._state.author
        if author is not None and author.is_writing(feed_id):
            author.start_new_epoch(other_tip)
        is_ours = feed_id.author == self._state.local_key
        self._effects.append(Notify(ForkSeen(feed=feed_id, seq=seq, is_local=is_ours)))


def _as_offered(batch: EncodedBatch, branch: int | None) -> EncodedBatch:
    """Return the batch with its feed ID set to the ID that the sender uses."""
    feed_id = batch.signed
    if branch is not None and branch not in REGISTERS and not _is_register(feed_id):
        feed_id = FeedId(feed_id.author, branch)
    return batch if batch.feed == feed_id else replace(batch, feed=feed_id)


def _is_register(feed_id: FeedId) -> bool:
    return feed_id.epoch in REGISTERS


def _supersedes(batch: Batch, register: Feed) -> bool:
    if not register.segments:
        return True
    current = register.segments[0]
    return (batch.last, batch.tip) > (current.last, current.tip)


def _exceeds_register_limits(batch: Batch) -> bool:
    largest_entry = max(len(content) for content in batch.contents)
    return batch.count > REGISTER_ENTRIES or largest_entry > REGISTER_ENTRY_BYTES
