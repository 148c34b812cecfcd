"""
The state machine of the key-value store, which keeps every member's copy the same.

A row that changes a member's table is pushed to its other neighbors, so each write
floods the links. This module connects the parts:

- ``table`` has the rows, and ``rows`` decides between two of them.
- ``saving`` writes them to disk.
- ``pacing`` collects a run of local writes.
- ``outbox`` sends rows as fast as each link allows.
- ``fetching`` gets the rows that were written while there was no link.
- ``discards`` drops the rows that have expired or do not fit.
- ``loading`` decides when a program may use the store, with the help of ``copies`` and
  ``doubts``.
- ``owners`` ties owned values to the runs that wrote them.
- ``delivery`` finds out whether writes arrive.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, clamp_wall_ms
from gossipchat.base.wording import format_duration, format_size
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import Count, Moment, SendOverLinks
from gossipchat.cluster.kv import events, fetching
from gossipchat.cluster.kv.config import TOTAL_LIMIT_FACTOR, KvConfig
from gossipchat.cluster.kv.delivery import StuckCheck, Unconfirmed
from gossipchat.cluster.kv.discards import Discards
from gossipchat.cluster.kv.events import Effect, Event, Marks, SavedRows
from gossipchat.cluster.kv.loading import ClusterView, Loading, LoadState
from gossipchat.cluster.kv.neighbor import KvNeighbor, RowsReceipt
from gossipchat.cluster.kv.outbox import MAX_QUEUED_CHANGES
from gossipchat.cluster.kv.owners import Leases, follow_runs
from gossipchat.cluster.kv.pacing import BulkWrites, WritePacer
from gossipchat.cluster.kv.rows import ROW_OVERHEAD, merge, new_row, size_of, supersede
from gossipchat.cluster.kv.saving import Saving
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.log.clock import OrderClock
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.datagrams import DatagramMessage, LatestWrite
from gossipchat.cluster.wire.frames import (
    FOREVER,
    KeyValueFrame,
    Row,
    Rows,
    RowsAck,
    RowsKind,
    RowsRequest,
    Summary,
)

MAX_TIMER_DELAY = 1.0
"""Most seconds between timers, once the store is in use. The wall clock can jump."""

MIN_TIMER_DELAY = 0.01
"""Least seconds between timers, so that values that expire together share one."""

MIN_SEND_DELAY = 0.002
"""Least seconds until a timer for collected rows, for which watchers are waiting."""

SUMMARY_INTERVAL = 2.0
"""Seconds between summaries while a long transfer brings rows that we do not push."""

MAX_REQUESTED_TABLES = 8
"""Multiple of the number of rows that all neighbors together may be waiting for. Each
request covers an eighth of the buckets, so only invented keys can reach this."""


class KeyValue:
    """
    One member's side of the key-value store, without any I/O.

    Args:
        config: The settings.
        run: The number in this member's tag ``gc-run``.
        saved: What earlier runs have left on disk.
        cluster: Tells the store about the other members.

    Attributes:
        table: The rows. Other components must treat it as read-only.
        loading: Whether the store is loaded. It is read-only too.
        last_write: The highest order key of a write that this member has accepted.
    """

    def __init__(
        self, config: KvConfig, run: int, saved: SavedRows, cluster: ClusterView
    ) -> None:
        self.config = config
        self.table = Table()
        self.loading = Loading(cluster, self.table, is_borrowed=saved.is_borrowed)
        self.last_write = 0
        self._run = run
        self._cluster = cluster
        self._clock = OrderClock(saved.marks.order_key)
        self._saving = Saving(self.table)
        self._pacer = WritePacer()
        self._bulk = BulkWrites()
        self._discards = Discards(self.table, config.max_bytes)
        self._leases = Leases(self.table, run)
        self._unconfirmed = Unconfirmed(self.table)
        self._stuck_check = StuckCheck(self.table)
        self._changed_at: dict[str, float] = {}
        """When each row last changed in this run."""
        self._neighbors: dict[AuthorKey, KvNeighbor] = {}
        self._receipts_being_saved: list[tuple[KvNeighbor, RowsReceipt]] = []
        self._announced_report = self.loading.report
        self._was_borrowed = saved.is_borrowed
        self._refused_growth = (0, 0)
        """The arguments of ``_fits`` for the latest growing write, if it failed."""
        self._wall_ms = 0
        self._was_storing = True
        self._is_in_use = bool(saved.rows)
        """Whether this run has ever seen a row. Until then, it needs no timer."""
        self._started_at = 0.0
        self._timer_due_at = inf
        self._restore(saved)

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """Handle an event and return its effects."""
        if isinstance(event, MembersChanged):
            # Reads follow at once, and watchers on a timer.
            follow_runs(self.table, self._cluster.members, event)
            is_due = self.table.next_expiry_ms <= moment.wall_ms
            return self._schedule_timer(moment) if is_due else []
        self._advance(moment)
        effects = self._dispatch(event, moment)
        # Until a local write is on disk, it changes nothing that concerns a neighbor.
        if not isinstance(event, events.WriteRequest):
            effects += self._fetch(moment.now)
            effects += self._update_loading(moment.now)
            # Rows go out first, so that forwarding does not wait for the disk.
            effects += self._send(moment)
        effects += self._save(moment)
        if changed := self.table.take_changed():
            effects.append(events.KeysChanged(changed))
        return effects + self._schedule_timer(moment)

    # --- Queries ----------------------------------------------------------------------

    @property
    def save_failure(self) -> str | None:
        """A message for the user while rows cannot be saved."""
        return self._saving.failure

    @property
    def is_saving(self) -> bool:
        """Whether a transaction is in progress."""
        return self._saving.is_busy

    @property
    def is_refusing(self) -> bool:
        """Whether this member lacks others' rows because it has no room for them."""
        return self._discards.is_refusing

    @property
    def is_full(self) -> bool:
        """Whether there is no room for any new key, or for a write that was refused."""
        smallest = ROW_OVERHEAD + 1
        return not (
            self._fits(smallest, smallest) and self._fits(*self._refused_growth)
        )

    @property
    def used_fraction(self) -> float:
        """How near the store is to refusing this member's writes, where 1 is full."""
        used = max(self.table.counted_size, self.table.size / TOTAL_LIMIT_FACTOR)
        return used / self.config.max_bytes

    def neighbors(self) -> list[AuthorKey]:
        """Return the members to which there is a link."""
        return list(self._neighbors)

    def is_saved(self, order_key: int) -> bool:
        """Return whether this member's writes up to an order key have taken effect."""
        return all(
            writes.first_order_key is None or writes.first_order_key > order_key
            for writes in self._saving.local_writes
        )

    def is_flushed(self, order_key: int) -> bool:
        """Return whether a neighbor has stored them too, or they have expired."""
        if not self.is_saved(order_key):
            return False
        return not self._unconfirmed.includes_up_to(order_key)

    def is_handed_over(self, order_key: int) -> bool:
        """Return whether those of them that outlive this run are flushed."""
        if not self.is_saved(order_key):
            return False
        return not self._unconfirmed.includes_up_to(order_key, with_owned=False)

    def rows_to_pass_on(self, since: float) -> list[Row]:
        """Return the rows that this run has written, or has received since a time."""
        return [
            row
            for key, changed_at in self._changed_at.items()
            if (row := self.table[key]).run == self._run or changed_at >= since
        ]

    def stuck_since(self, now: float) -> dict[AuthorKey, float]:
        """Return the live members whose writes do not arrive, and since when."""
        stuck = self._stuck_check.stuck_since(now)
        live = set(self._cluster.live_members()) if stuck else set()
        return {member: since for member, since in stuck.items() if member in live}

    def marks(self) -> Marks:
        """Return the marks to save with the rows, or when the member stops."""
        bounds = [each.first_order_key for each in self._saving.local_writes]
        bounds.append(self._unconfirmed.lower_bound)
        return Marks(
            order_key=self._clock.value,
            unconfirmed_from=min(filter(None, bounds), default=None),
        )

    def describe_size(self) -> str:
        """Say how full the store is, and how much of that no program can see."""
        counted = self.table.counted_size
        tombstones = counted - self.table.live_size
        expiring = self.table.size - counted
        limit = self.config.max_bytes
        if expiring <= counted:
            return (
                f"{format_size(counted)} of kv.max_bytes ({format_size(limit)}), and"
                " the tombstones of deleted and expired keys are"
                f" {tombstones / max(1, counted):.0%} of that"
            )
        seconds = (self.table.next_horizon_ms - self._wall_ms) / 1000
        return (
            f"{format_size(self.table.size)} of {TOTAL_LIMIT_FACTOR} times kv.max_bytes"
            f" ({format_size(TOTAL_LIMIT_FACTOR * limit)}), including"
            f" {format_size(expiring)} for keys that were deleted or whose owners have"
            f" gone. That room returns as they expire, starting in"
            f" {format_duration(seconds)}"
        )

    # --- Events -----------------------------------------------------------------------

    def _restore(self, saved: SavedRows) -> None:
        unconfirmed_from = saved.marks.unconfirmed_from
        # The file does not say which rows are ours, so all that are as recent count.
        for row in sorted(saved.rows, key=lambda each: each.order_key):
            self.table.store(row)
            self._clock.adopt(row.order_key)
            if unconfirmed_from is not None and row.order_key >= unconfirmed_from:
                self._unconfirmed.add(row)
                self.last_write = row.order_key
        permanent = (row for row in saved.rows if row.horizon_ms == FOREVER)
        if latest := max(permanent, key=lambda row: row.version, default=None):
            self._stuck_check.note_write(latest)
        self.table.take_changed()

    def _advance(self, moment: Moment) -> None:
        """Let time pass, so that no event sees a value that should have expired."""
        self._wall_ms = moment.wall_ms
        self._clock.advance(moment.now, moment.wall_ms)
        self._discards.read_clocks(self._neighbors.values(), moment.now, moment.wall_ms)
        for key in self._leases.extend(moment.wall_ms):
            self._saving.row_received(key)
            self._push(key)
        if self._leases.next_due_ms <= moment.wall_ms:
            # A member that has slept past its leases must extend them all first.
            return
        self.table.expire(moment.wall_ms)
        for row in self.table.purge(self._discards.purge_until_ms):
            self._discards.note_purged(row)
            self._saving.row_purged(row)
            self._unconfirmed.discard(row.key)
            self._changed_at.pop(row.key, None)
            for neighbor in self._neighbors.values():
                neighbor.outbox.forget(row.key)

    def _dispatch(self, event: Event, moment: Moment) -> list[Effect]:
        match event:
            case events.OpenRequest():
                self.loading.is_wanted = True
            case events.WriteRequest():
                return self._handle_writes(event, moment)
            case events.FlushRequest():
                self._hasten_writes()
            case events.FlushExpected(seconds):
                self._bulk.begin(until=moment.now + seconds)
            case events.SaveFinished(error):
                return self._finish_save(error, moment)
            case _:
                return self._handle_cluster_event(event, moment)
        return []

    def _handle_cluster_event(self, event: Event, moment: Moment) -> list[Effect]:
        match event:
            case events.KeyValueFrameReceived(peer, frame) if peer in self._neighbors:
                return self._receive_frame(self._neighbors[peer], frame, moment)
            case DatagramMessage(sender, LatestWrite() as write):
                self._receive_report(sender, write, moment.now)
            case shared.LinkMade(peer):
                self._add_neighbor(peer, moment.now)
            case shared.LinkLost(peer):
                self._neighbors.pop(peer, None)
            case shared.Started():
                self._started_at = moment.now
                self.loading.start()
            case shared.TimerFired(due_at) if due_at == self._timer_due_at:
                return self._handle_timer(moment.now)
        return []

    def _add_neighbor(self, peer: AuthorKey, now: float) -> None:
        if not self._neighbors:
            self.loading.first_link_made(now)
        self._neighbors[peer] = KvNeighbor(peer, self.table)

    def _receive_report(
        self, sender: AuthorKey, write: LatestWrite, now: float
    ) -> None:
        if self._stuck_check.receive(sender, write, now):
            # This repairs the copy if any neighbor has the row after all.
            fetching.fetch_again(self._neighbors.values())

    def _handle_timer(self, now: float) -> list[Effect]:
        self._timer_due_at = inf
        if self._discards.take_refetch(now):
            fetching.fetch_again(self._neighbors.values())
        for neighbor in self._neighbors.values():
            if neighbor.outbox.has_overflowed:
                neighbor.announce()
        if not self._stuck_check.is_round_due(now):
            return []
        return [*self._stuck_check.report(self._cluster.live_members, now)]

    # --- Local writes -----------------------------------------------------------------

    def _handle_writes(
        self, request: events.WriteRequest, moment: Moment
    ) -> list[Effect]:
        results: list[events.WriteResult] = []
        must_save = False
        for write in request.writes:
            old = self._saving.expected_row(write.key)
            if old is None and write.value is None:
                results.append(False)
                continue
            written = new_row(
                write,
                writer=request.writer,
                order_key=self._clock.tick(above=old.order_key if old else 0),
                run=self._run,
                wall_ms=clamp_wall_ms(moment.wall_ms),
            )
            refusal = self._write(old, written)
            results.append(refusal or (old is not None and self.table.is_readable(old)))
            must_save |= refusal is None
        if not must_save:
            return [shared.RequestCompleted(request.request_id, results)]
        self._saving.add_request(request.request_id, results)
        return []

    def _write(self, old: Row | None, written: Row) -> RefusedError | None:
        """Put a write into the next transaction, or return why it is refused."""
        if old is not None and written.order_key <= old.order_key:
            return RefusedError(
                "a faulty member has given this key the highest possible version"
            )
        new = supersede(old, written)
        new_size = size_of(new)
        old_size = size_of(old)
        growth = new_size - old_size
        is_counted = self.table.is_counted
        counted_growth = is_counted(new) * new_size - is_counted(old) * old_size
        # After a deletion, a hidden row may begin to count, but takes no more memory.
        if written.value is not None and (growth > 0 or counted_growth > 0):
            if not self._fits(growth, counted_growth):
                self._refused_growth = (growth, counted_growth)
                return RefusedError(
                    f"the key-value store is too full for this write: it uses"
                    f" {self.describe_size()}. Raise kv.max_bytes on every member"
                )
            self._refused_growth = (0, 0)
        self._is_in_use = True
        self.last_write = max(self.last_write, written.order_key)
        self._saving.add_write(new, growth, counted_growth)
        return None

    def _fits(self, growth: int, counted_growth: int) -> bool:
        """Return whether a local write may grow the table's two sizes by so much."""
        pending = self._saving.local_writes
        size = self.table.size + sum(each.growth for each in pending)
        counted = self.table.counted_size + sum(each.counted_growth for each in pending)
        limit = self.config.max_bytes
        if growth > 0 and size + growth > TOTAL_LIMIT_FACTOR * limit:
            return False
        return counted_growth <= 0 or counted + counted_growth <= limit

    def _finish_save(self, error: str | None, moment: Moment) -> list[Effect]:
        writes = self._saving.finish(error, moment.now)
        effects = self._acknowledge(self._receipts_being_saved, moment)
        self._receipts_being_saved = []
        if error is not None:
            for request_id in writes.requests:
                effects.append(
                    shared.RequestRejected(request_id, error, is_disk_failure=True)
                )
            return effects
        if not writes.rows:
            return effects

        send_at = self._pacer.schedule(moment.now)
        for row in writes.rows.values():
            # A neighbor's row may have arrived in the meantime, and may even win.
            replaced = self.table.get(row.key)
            self._store(merge(replaced, row), moment.now)
            self._unconfirmed.add(row, replaced=replaced)
            self._stuck_check.note_write(row)
            self._leases.note_write(row)
            if not self._bulk.collect(row.key, moment.now):
                self._push(row.key, by=send_at)
        # The other members come first, because the caller may keep us busy.
        effects += self._send(moment)
        for request_id, results in writes.requests.items():
            effects.append(shared.RequestCompleted(request_id, results))
        return effects

    def _store(self, row: Row, now: float) -> None:
        self.table.store(row)
        self._changed_at[row.key] = now

    def _hasten_writes(self) -> None:
        # The writes that are still being saved must not be collected either.
        self._pacer = WritePacer()
        self._bulk.end()
        for neighbor in self._neighbors.values():
            neighbor.outbox.hasten()

    def _push(self, key: str, *, by: float = -inf) -> None:
        for neighbor in self._neighbors.values():
            neighbor.outbox.push(key, by=by)

    def _forward(self, key: str, sender: KvNeighbor) -> None:
        for neighbor in self._neighbors.values():
            if neighbor is not sender:
                neighbor.outbox.forward(key)

    # --- Frames -----------------------------------------------------------------------

    def _receive_frame(
        self, sender: KvNeighbor, frame: KeyValueFrame, moment: Moment
    ) -> list[Effect]:
        match frame:
            case Summary():
                self._is_in_use |= bool(frame.hashes)
                fetching.note_summary(sender, frame, moment.now)
                self.loading.summary_received(sender.peer, frame, moment.now)
                return []
            case RowsRequest() if sender.outbox.requested_count:
                # A request takes a few bytes to send, and milliseconds to look up.
                return [shared.CloseLink(sender.peer, "overloaded")]
            case RowsRequest():
                sender.outbox.answer(fetching.keys_to_send(self.table, frame))
                return self._limit_requested_rows()
            case Rows():
                return self._receive_rows(sender, frame, moment)
            case RowsAck():
                return self._receive_ack(sender, frame, moment.now)

    def _limit_requested_rows(self) -> list[Effect]:
        neighbors = self._neighbors.values()
        total = sum(each.outbox.requested_count for each in neighbors)
        if total <= MAX_REQUESTED_TABLES * max(len(self.table), MAX_QUEUED_CHANGES):
            return []
        largest = max(neighbors, key=lambda each: each.outbox.requested_count)
        return [shared.CloseLink(largest.peer, "overloaded")]

    def _receive_rows(
        self, sender: KvNeighbor, frame: Rows, moment: Moment
    ) -> list[Effect]:
        self._is_in_use = True
        sender.rows_received(frame, moment.now)
        is_requested = frame.kind is not RowsKind.CHANGED

        runs = set()
        for row in frame.rows:
            merged = self._merge(row, moment.now)
            if merged is None:
                continue
            runs.add(row.run)
            if merged != row or row.key in self._unconfirmed:
                # The sender lacks our horizon, or has yet to say that it has stored
                # what has replaced our write.
                self._push(row.key)
            elif is_requested:
                # The others usually have it, so they are only invited to compare.
                self._announce_by(moment.now + SUMMARY_INTERVAL, exclude=sender)
            else:
                self._forward(row.key, sender)
        if runs and is_requested:
            self.loading.note_progress(moment.now)
        if runs:
            self._stuck_check.note_arrival(None if is_requested else runs, moment.now)
        return [Count("kv.rows_received", len(frame.rows))] if frame.rows else []

    def _merge(self, row: Row, now: float) -> Row | None:
        """Merge a neighbor's row, and return the result if the table has changed."""
        self._clock.adopt(row.order_key)
        old = self.table.get(row.key)
        if old == row:
            return None  # Most rows arrive over several links.
        # This covers concurrent writes, and those of releases without this rule.
        merged = supersede(old, row)
        if merged == old:
            return None
        if merged.horizon_ms <= self._discards.purge_until_ms:
            self._discards.note_purged(merged)
            return None
        if not self._discards.admit(size_of(merged) - size_of(old)):
            return None
        self._store(merged, now)
        self._saving.row_received(merged.key)
        return merged

    def _receive_ack(
        self, sender: KvNeighbor, ack: RowsAck, now: float
    ) -> list[Effect]:
        rows = sender.ack_received(ack, now)
        if not ack.is_stored or not self._unconfirmed:
            return []
        for row in rows:
            self._unconfirmed.confirm(row)
        return [events.ProgressMade()]

    # --- Output -----------------------------------------------------------------------

    def _fetch(self, now: float) -> list[Effect]:
        neighbors = self._neighbors.values()
        effects: list[Effect] = []
        if due := fetching.next_request(neighbors, self.table, now):
            recipient, request = due
            effects.append(SendOverLinks(request, to=(recipient.peer,)))

        if not any(each.has_more for each in neighbors):
            self._discards.fetching_finished()
            for neighbor in neighbors:
                neighbor.hasten_summary()
        if self._is_storing and not self._was_storing:
            # A summary makes each neighbor repeat the writes that we did not confirm.
            self._announce()
        self._was_storing = self._is_storing
        return effects

    def _announce(self) -> None:
        for neighbor in self._neighbors.values():
            neighbor.announce()

    def _announce_by(self, due_at: float, *, exclude: KvNeighbor) -> None:
        for neighbor in self._neighbors.values():
            if neighbor is not exclude:
                neighbor.announce(by=due_at)

    def _update_loading(self, now: float) -> list[Effect]:
        loading = self.loading
        if loading.is_final:
            return []
        was_loaded = loading.state is LoadState.LOADED
        effects: list[Effect] = []
        if holders := loading.give_up_if_due(now):
            effects.append(events.CopiesGivenUp(holders))
        loading.update(self._neighbors.values(), now, is_refusing=self.is_refusing)
        if loading.report != self._announced_report:
            self._announced_report = loading.report
            self._announce()
        if loading.is_borrowed != self._was_borrowed:
            self._was_borrowed = loading.is_borrowed
            effects.append(events.BorrowingChanged(loading.is_borrowed))
        if loading.obstacle is None and not was_loaded:
            effects.append(events.ProgressMade())
        return effects

    def _send(self, moment: Moment) -> list[Effect]:
        for key in self._bulk.take_due(moment.now):
            self._push(key)
        return [
            SendOverLinks(frame, to=(neighbor.peer,))
            for neighbor in self._neighbors.values()
            for frame in self._frames_for(neighbor, moment)
        ]

    def _frames_for(
        self, neighbor: KvNeighbor, moment: Moment
    ) -> Iterator[KeyValueFrame]:
        if neighbor.take_summary_turn(moment.now):
            yield fetching.summarize(
                self.table,
                self.loading.report,
                wall_ms=clamp_wall_ms(moment.wall_ms),
            )
        yield from neighbor.take_frames(self._unconfirmed, moment.now)

    def _save(self, moment: Moment) -> list[Effect]:
        """Start saving, or acknowledge the rows that need no saving or can get none."""
        if self._saving.is_busy:
            return []
        receipts = []
        for neighbor in self._neighbors.values():
            if receipt := neighbor.take_receipt():
                receipts.append((neighbor, receipt))
        if not self._saving.is_due(moment.now):
            return self._acknowledge(receipts, moment)
        self._receipts_being_saved = receipts
        return [self._saving.start(self.marks())]

    @property
    def _is_storing(self) -> bool:
        return self._saving.failure is None and not self.is_refusing

    def _acknowledge(
        self, receipts: list[tuple[KvNeighbor, RowsReceipt]], moment: Moment
    ) -> list[Effect]:
        effects: list[Effect] = []
        for neighbor, receipt in receipts:
            if self._neighbors.get(neighbor.peer) is not neighbor:
                continue  # The serial number belongs to a link that has closed.
            ack = RowsAck(
                serial=receipt.serial,
                is_stored=self._is_storing,
                delay_ms=max(0, round((moment.now - receipt.at) * 1000)),
                wall_ms=clamp_wall_ms(moment.wall_ms),
            )
            effects.append(SendOverLinks(ack, to=(neighbor.peer,)))
        return effects

    def _schedule_timer(self, moment: Moment) -> list[Effect]:
        """Start a timer, unless one is due soon enough, or none is needed."""
        outboxes = [each.outbox for each in self._neighbors.values()]
        held_until = min((each.held_until for each in outboxes), default=inf)
        if held_until < inf:
            # This is so soon that everything else can wait for it.
            delay = held_until - moment.now
            return self._start_timer(delay, moment.now, precision=MIN_SEND_DELAY)

        delays = []
        is_loading = self.loading.state is not LoadState.LOADED
        if is_loading and (self.loading.is_wanted or self._neighbors):
            # Seeds and dials end without telling us. They matter most at the start.
            delays.append((moment.now - self._started_at) / 10)
        if self._is_in_use:
            delays.append(self._bulk.due_at - moment.now)
            purge_until_ms = self._discards.purge_until_ms
            delays.append((self.table.next_expiry_ms - moment.wall_ms) / 1000)
            delays.append((self._leases.next_due_ms - moment.wall_ms) / 1000)
            delays.append((self.table.next_horizon_ms - purge_until_ms) / 1000)
        if not delays:
            return []
        return self._start_timer(min(delays), moment.now, precision=MIN_TIMER_DELAY)

    def _start_timer(
        self, delay: float, now: float, *, precision: float
    ) -> list[Effect]:
        delay = max(precision, min(delay, MAX_TIMER_DELAY))
        if self._timer_due_at <= now + delay + precision:
            return []
        self._timer_due_at = now + delay
        return [shared.StartTimer(key=self._timer_due_at, delay=delay)]
