"""
Run the key-value store on a member: its file, its operations and its warnings.

The library and the API are both thin layers over ``KeyValueService``. The protocol is
in ``gossipchat.cluster.kv``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base import warnings
from gossipchat.base.errors import (
    PermanentRefusalError,
    StorageError,
    WaitTimeoutError,
    short_repr,
)
from gossipchat.base.system.data_files import KEY_VALUE_FILE
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.cluster.kv import events
from gossipchat.cluster.kv.cluster_view import MemberListView
from gossipchat.cluster.kv.config import HARD_LIMIT_FACTOR, KvConfig
from gossipchat.cluster.kv.loading import LOST_COPY_TIMEOUT, ObstacleKind
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.kv.rows import check_key
from gossipchat.cluster.member.async_utils import Signal, Watchers, deferred, take_all
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.data_dir import KV_FILE_COUNTER
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.joining import Joining
from gossipchat.cluster.member.kv_watch import (
    KeyChange,
    StoreReader,
    describe_key,
)
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Peer, key_value_part
from gossipchat.cluster.member.resources import Resources
from gossipchat.cluster.member.saved_state import MemberStorage, Remembered
from gossipchat.cluster.membership.events import PersistCounter, Status
from gossipchat.cluster.membership.identity import run_of

if TYPE_CHECKING:
    from gossipchat.cluster.member.kv_file import KeyValueFile

log = Logger()

NEAR_LIMIT_FRACTION = 0.8
"""The part of ``kv.max_bytes`` from which the node warns."""

BORROWED_COUNTER = "kv-is-borrowed"
"""The counter that saves ``BorrowingChanged``, even if the store has no file."""

RECIPIENT_CHECK_INTERVAL = 0.1
"""Seconds between a leaving member's checks that there is still someone to wait for."""

MAX_QUEUED_WRITES = 256
"""Number of writes during one transaction beyond which the reactor is woken after all,
so that the store's limit also holds while the disk hangs."""

WARNING_SUBJECT = "kv"
"""Tells the store's warnings from the log's warnings of the same kind."""

OnWritten = Callable[[events.WriteResult], object]


class HostingMember(Protocol):
    """The parts of ``RunningMember`` that the store uses."""

    settings: MemberSettings
    transport: Transport
    peer: Peer
    driver: Driver
    joining: Joining
    joined: Signal[None]
    warnings: WarningList
    resources: Resources


class KeyValueService(StoreReader):
    """
    The key-value store of an open member outside a team.

    Creating it reads the store's file, if there is one, and gives the member's ``Peer``
    its state machine. Other threads may call ``get``, ``items`` and ``queue_write``.

    Attributes:
        machine: The state machine. Other components must treat it as read-only.

    Raises:
        StorageError: The file cannot be opened, or a newer release has written it.
    """

    def __init__(
        self, member: HostingMember, storage: MemberStorage, stored: Remembered
    ) -> None:
        self._member = member
        self._storage = storage
        self._has_file = bool(stored.counters.get(KV_FILE_COUNTER))
        self._reactor = member.transport.reactor
        self._file: KeyValueFile | None = None
        self._latest_save: Deferred[None] = succeed(None)
        self._queue: deque[tuple[events.Write, OnWritten]] = deque()
        self._is_saving = False
        """Whether ``_finish_save`` is due, and will take the queued writes."""
        self._is_handing_over = False
        self._is_closed = False
        self._was_loaded = False
        """Whether a caller has been told that the store is loaded."""
        self._progress: Watchers[None] = Watchers()
        """Called whenever what a caller waits for may have happened."""

        self._cluster = MemberListView(
            member.peer.membership,
            member.peer.replication,
            is_trying_seeds=self._is_trying_seeds,
            is_seed=lambda address: member.joining.seeds.is_seed(address),
            has_joined=self._has_joined,
        )
        is_borrowed = bool(stored.counters.get(BORROWED_COUNTER))
        saved = replace(self._load(), is_borrowed=is_borrowed)
        self._saved_marks = saved.marks
        run = run_of(self._cluster.members.local.tags)
        if run is None:
            raise RuntimeError("this member has no gc-run tag")
        self.machine = KeyValue(
            member.settings.config_for(KvConfig), run, saved, self._cluster
        )
        super().__init__(self.machine.table, self._reactor)
        member.peer.add(key_value_part(self.machine))
        member.driver.add_handlers(
            {
                events.SaveRows: self._save,
                events.BorrowingChanged: self._record_borrowing,
                events.CopiesGivenUp: self._log_lost_copies,
                events.KeysChanged: self._report_changes,
                events.ProgressMade: lambda _: self._progress.notify(None),
            }
        )
        member.warnings.add_source(self._problems)
        member.joined.wait().addCallback(self._progress.notify)

    # --- Reading ----------------------------------------------------------------------

    @deferred
    async def loaded(
        self, seconds: float | None, *, require: Sequence[str] = (), stale: bool = False
    ) -> None:
        """
        Wait until a program may use the store.

        Args:
            seconds: The longest time to wait, or None for no limit.
            require: Keys that must have a value.
            stale: Whether this member's own copy is enough.

        Raises:
            WaitTimeoutError: The time has passed. The error says what is missing.
        """
        for key in require:
            check_key(key)
        if not (stale or self._is_closed or self.machine.loading.is_final):
            self._member.driver.feed(events.OpenRequest())

        def is_loaded() -> bool:
            # Without the join's member list, owned values would still be hidden.
            has_joined = self._member.joined.has_fired
            if stale or (has_joined and self.machine.loading.obstacle is None):
                return True
            # A restarted member's doubt takes nothing away from a program, but its old
            # values must not pass for the required ones.
            return self._was_loaded and not require

        def missing_keys() -> list[str]:
            return [key for key in require if self.get(key) is None]

        def is_ready() -> bool:
            return is_loaded() and not missing_keys()

        # A store that is closed refuses to wait, but its last copy can still be read.
        if is_ready() or await self._wait(is_ready, seconds):
            self._was_loaded |= not stale
            return
        if not is_loaded():
            raise WaitTimeoutError(
                f"the key-value store is not loaded after {seconds:g} s:"
                f" {self._describe_obstacle()}"
            )
        raise WaitTimeoutError(
            f"the key-value store lacks required keys after {seconds:g} s:"
            f" {list_names(map(short_repr, missing_keys()))}"
        )

    def describe(self, key: str) -> KeyChange:
        """Return a key's value, with its writer and its times."""
        return describe_key(key, self._table.read(key, wall_ms()))

    def keys(self, prefix: str) -> list[str]:
        """Return the keys that have a value and start with a prefix, in order."""
        return [row.key for row in self._table.read_prefix(prefix, wall_ms())]

    # --- Writing ----------------------------------------------------------------------

    def write(self, write: events.Write) -> Deferred[bool]:
        """
        Make a write, and wait until it is on disk.

        Returns:
            Whether the key had a value here.

        Raises:
            RefusedError: The store or the disk is full, or the member is leaving.
        """
        written: Deferred[bool] = Deferred()

        def finish(result: events.WriteResult) -> None:
            written.callback(result if isinstance(result, bool) else Failure(result))

        if self.queue_write(write, finish):
            self.take_writes()
        return written

    def queue_write(self, write: events.Write, on_written: OnWritten) -> bool:
        """
        Queue a write without taking a lock, and have its result passed to a function.

        Returns:
            Whether the caller must have ``take_writes`` called on the reactor. The
            writes that arrive during a transaction wake nobody, and share the next one.
        """
        # The reactor clears the flag before it looks for writes, so it misses none.
        self._queue.append((write, on_written))
        is_awaited = self._is_saving and not self._is_closed
        return not is_awaited or len(self._queue) > MAX_QUEUED_WRITES

    def take_writes(self) -> None:
        """Pass on the queued writes. This must precede whatever has to include them."""
        # Once the member's thread is ending, a caller's thread can be doing this too.
        queued = take_all(self._queue)
        if not queued:
            return
        writes, callbacks = zip(*queued, strict=True)

        def finish(results: list[events.WriteResult] | Failure) -> None:
            if isinstance(results, Failure):
                results = [copy(cast(Exception, results.value)) for _ in callbacks]
            for on_written, result in zip(callbacks, results, strict=True):
                on_written(result)

        self._request(writes).addBoth(finish)

    def _request(self, writes: Sequence[events.Write]) -> Deferred[Any]:
        if self._is_handing_over:
            reason = "the key was not written because this member is leaving"
            return fail(PermanentRefusalError(reason))
        # Unlike a row, a member's name need not be valid UTF-8.
        writer = self._member.peer.membership.name.encode(errors="replace").decode()
        request = events.WriteRequest(request_id=object(), writes=writes, writer=writer)
        return self._member.driver.request(request)

    @deferred
    async def flush(self, seconds: float | None) -> None:
        """
        Wait until a neighbor has stored the writes that this member has made so far.

        Raises:
            WaitTimeoutError: The time has passed. The writes are still being sent.
        """
        is_flushed = partial(self.machine.is_flushed, await self._send_writes())
        if not await self._wait(is_flushed, seconds):
            raise WaitTimeoutError(
                f"no other member has stored this member's writes after {seconds:g} s:"
                f" {self.describe_delay()}"
            )

    # --- Stopping ---------------------------------------------------------------------

    @deferred
    async def hand_over(self, deadline: float, must_wait: Callable[[], bool]) -> None:
        """
        Refuse further writes, try to flush, and log what stays on this member's disk.

        Args:
            deadline: When to give up, on the reactor's clock.
            must_wait: Returns whether to wait although no other member is in sight.
        """
        self.take_writes()
        self._is_handing_over = True
        machine = self.machine
        cluster = self._cluster
        last_write = await self._send_writes()

        def is_done() -> bool:
            if machine.is_handed_over(last_write):
                return True
            has_recipient = cluster.live_members() or cluster.is_connecting
            return machine.is_saved(last_write) and not (has_recipient or must_wait())

        while (seconds := deadline - self._reactor.seconds()) > 0:
            if await self._wait(is_done, min(seconds, RECIPIENT_CHECK_INTERVAL)):
                break
        has_disk = self._member.settings.data_dir is not None
        if has_disk and not machine.is_handed_over(last_write):
            log.warn(
                "no other member has stored this member's latest writes to the"
                " key-value store, so they wait for its next start: {reason}",
                reason=self.describe_delay(),
            )

    @deferred
    async def close(self) -> None:
        """End all waits, and close the file once the current save has finished."""
        self._is_closed = True
        self.take_writes()
        self._progress.notify(None)
        await self._latest_save
        if self._file is not None:
            in_thread = self._member.transport.in_thread
            await in_thread(self._close_file, self.machine.marks())

    # --- The file ---------------------------------------------------------------------

    def _load(self) -> events.SavedRows:
        directory = self._member.settings.data_dir
        saved = events.SavedRows()
        # A member whose store is empty does not need SQLite.
        if directory is not None and any(directory.glob(f"{KEY_VALUE_FILE.name}*")):
            saved = self._open_file().load()
        is_blank = saved == events.SavedRows()
        if saved.marks.damaged_copy:
            self._warn_of_loss(
                f"was damaged, and has been moved to {saved.marks.damaged_copy}; the"
                f" node has kept its {len(saved.rows):,} intact keys"
            )
        elif is_blank and self._has_file:
            self._warn_of_loss("was missing or empty")
        elif self._file is not None and self._file.has_lost_commits:
            self._warn_of_loss("has lost its latest changes since a crash")
        # This waits for the start, so that a start that fails cannot hide a loss.
        self._member.resources.add_job(self._finish_loading, is_blank)
        return saved

    def _warn_of_loss(self, what: str) -> None:
        detail = (
            f"{self._member.settings.data / KEY_VALUE_FILE} {what}; values will be"
            " fetched from other members, and any that only this node had are lost"
        )
        self._member.warnings.add(
            warnings.DATA_DAMAGED.problem(detail, subject=KEY_VALUE_FILE.name)
        )

    async def _finish_loading(self, is_blank: bool) -> None:
        self._record_file(exists=not is_blank)

    def _record_file(self, *, exists: bool) -> None:
        """Let the next run know whether there should be a file."""
        if exists != self._has_file:
            self._has_file = exists
            self._storage.remember([PersistCounter(KV_FILE_COUNTER, int(exists))])

    def _record_borrowing(self, change: events.BorrowingChanged) -> None:
        value = int(change.is_borrowed)
        self._storage.remember([PersistCounter(BORROWED_COUNTER, value)])

    def _open_file(self) -> KeyValueFile:
        if self._file is None:
            from gossipchat.cluster.member.kv_file import KeyValueFile

            self._file = KeyValueFile(self._member.settings.data / KEY_VALUE_FILE)
        return self._file

    def _save(self, change: events.SaveRows) -> None:
        self._is_saving = True
        if self._member.settings.data_dir is None:
            # Finishing at once would let a Twisted program's loop starve the reactor.
            call_later = self._member.transport.call_later
            call_later(0, self._finish_save, events.SaveFinished())
            return
        saving = self._member.transport.in_thread(self._write_file, change)
        self._latest_save = saving.addCallback(self._finish_save)

    def _write_file(self, change: events.SaveRows) -> events.SaveFinished:
        try:
            self._open_file().save(change)
        except StorageError as exc:
            return events.SaveFinished(error=str(exc))
        except Exception as exc:
            # The state machine would otherwise wait forever, and so would every write.
            log.failure("internal error while saving the key-value store")
            return events.SaveFinished(error=f"internal error: {exc!r}")
        self._saved_marks = change.marks
        return events.SaveFinished()

    def _finish_save(self, finished: events.SaveFinished) -> None:
        if self._file is not None and not finished.error:
            self._record_file(exists=True)
        previous_failure = self.machine.save_failure
        self.take_writes()
        self._member.driver.feed(finished)
        # A Twisted program's callbacks have run by now, so their writes go together.
        self._is_saving = self.machine.is_saving
        self.take_writes()
        self._progress.notify(None)
        if finished.error != previous_failure:
            self._member.warnings.check_soon()

    def _close_file(self, marks: events.Marks) -> None:
        # This only spares the next run from repeating the latest writes, or a warning.
        saved = self._saved_marks
        if marks.unconfirmed_from != saved.unconfirmed_from or saved.damaged_copy:
            self._write_file(events.SaveRows(purged_until_ms=0, rows=(), marks=marks))
        self._open_file().close()

    # --- Waiting ----------------------------------------------------------------------

    def _is_trying_seeds(self) -> bool:
        seeds = self._member.joining.seeds
        return seeds.is_first_attempt or seeds.is_rejoining

    def _has_joined(self) -> bool:
        # Without seeds, ``joined`` fires before a remembered member has sent its list.
        is_rejoining = self._member.joining.seeds.is_rejoining
        return self._member.joined.has_fired and not is_rejoining

    def _report_changes(self, changed: events.KeysChanged) -> None:
        self._changes.notify(changed.keys)
        self._progress.notify(None)

    async def _send_writes(self) -> int:
        """Send the requested writes without pacing, and return the last order key."""
        self.take_writes()
        self._member.driver.feed(events.FlushRequest())
        # A caller that the driver has just resumed may have writes in its queue.
        await deferLater(self._reactor, 0)
        return self.machine.last_write

    async def _wait(self, condition: Callable[[], bool], seconds: float | None) -> bool:
        """Wait for a condition, and return False if it does not hold in time."""
        if not self._is_closed and condition():
            return True
        ended: Deferred[None] = Deferred()

        def end() -> None:
            if not ended.called:
                ended.callback(None)

        def check(_: None) -> None:
            if self._is_closed or condition():
                end()

        stop_checking = self._progress.add(check)
        timer = None if seconds is None else self._reactor.callLater(seconds, end)
        try:
            check(None)
            await ended
        finally:
            stop_checking()
            if timer is not None and timer.active():
                timer.cancel()
        if self._is_closed:
            raise PermanentRefusalError("this member has stopped")
        return condition()

    # --- Explanations and warnings ----------------------------------------------------

    def _log_lost_copies(self, lost: events.CopiesGivenUp) -> None:
        log.warn(
            "the key-value store may be incomplete: the keys of {holders} have not"
            " arrived in {minutes:g} minutes, so this member no longer waits for them",
            holders=self._names(lost.holders),
            minutes=LOST_COPY_TIMEOUT / 60,
        )

    def _describe_obstacle(self) -> str:
        obstacle = self.machine.loading.obstacle
        match obstacle:
            case None:
                return "this member is still waiting for a seed's member list"
            case (ObstacleKind.INCOMPLETE, members):
                return f"it has not received everything from {self._names(members)} yet"
            case (ObstacleKind.COPY_MISSING, members):
                return (
                    f"{self._names(members)} offered keys that have not arrived. This"
                    " member waits for them, or for a member that has loaded the store,"
                    f" until nothing has arrived for {LOST_COPY_TIMEOUT / 60:g} minutes"
                )
            case (ObstacleKind.HOLDER_MISSING, members):
                return (
                    "this member has restarted, and newer values may be on the disk of"
                    f" {self._names(members)}. It waits for a member with a saved copy"
                    f" for up to {LOST_COPY_TIMEOUT / 60:g} minutes, or until those"
                    " members are forgotten"
                )
            case (ObstacleKind.COPY_DOUBTED, members):
                return (
                    f"the copy of {self._names(members)} may be old, because a member"
                    " with a data directory has been missing since a restart. This"
                    " member waits for one with a saved copy, for up to"
                    f" {LOST_COPY_TIMEOUT / 60:g} minutes, or until the missing member"
                    " is forgotten"
                )
            case (ObstacleKind.NEIGHBORS_FETCHING, members):
                return f"its neighbors are still fetching, too: {self._names(members)}"
            case (ObstacleKind.REFUSING, _):
                return self._describe_refusal()
            case (ObstacleKind.CONNECTING, _) if self._member.joined.has_fired:
                return "this member is still connecting to its seeds and to the others"
        return self._describe_isolation()

    def describe_delay(self) -> str:
        """Say why no neighbor has confirmed this member's writes."""
        if not self.machine.is_saved(self.machine.last_write):
            return "some are not on this member's disk yet"
        neighbors = self.machine.neighbors()
        if not neighbors:
            return self._describe_isolation()
        return f"{self._names(neighbors)} did not confirm them"

    def _describe_isolation(self) -> str:
        if not self._member.joined.has_fired:
            problems = self._member.joining.seeds.problems()
            return "; ".join(["this member has not joined", *problems])
        if live := self._cluster.live_members():
            return f"this member has no link to {self._names(live)}"
        dead = [
            each.name
            for each in self._member.peer.membership.members()
            if each.key is not None and each.status is Status.DEAD
        ]
        if dead:
            return f"every other gossipchat member is unreachable: {list_names(dead)}"
        return "there is no other gossipchat member"

    def _describe_refusal(self) -> str:
        return (
            f"the key-value store has reached {HARD_LIMIT_FACTOR} times its limit, so"
            f" this member refuses to let it grow. It uses"
            f" {self.machine.describe_size()}"
        )

    def _names(self, keys: Iterable[AuthorKey]) -> str:
        name_of = self._member.peer.name_of
        return list_names(name_of(key) or f"node {key.hex()[:8]}" for key in keys)

    def _problems(self) -> Iterator[Problem]:
        machine = self.machine
        if machine.save_failure is not None and not self._is_log_failing():
            yield warnings.STORAGE_FAILING.problem(
                f"Writes are refused, because {machine.save_failure}.",
                summary="The key-value store cannot be saved",
                subject=WARNING_SUBJECT,
            )
        if machine.is_refusing:
            yield warnings.MESSAGES_REFUSED.problem(
                f"It uses {machine.describe_size()}. Raise kv.max_bytes on every"
                " member.",
                summary="The key-value store has no room for other members' writes",
                subject=WARNING_SUBJECT,
            )
            return
        if machine.is_full:
            yield warnings.MESSAGES_REFUSED.problem(
                f"It uses {machine.describe_size()}. Writes that would grow it are"
                " refused, so raise kv.max_bytes on every member.",
                summary="The key-value store is full",
                subject=WARNING_SUBJECT,
            )
        elif machine.used_fraction >= NEAR_LIMIT_FRACTION:
            yield warnings.NEAR_LIMIT.problem(
                f"the key-value store uses {machine.describe_size()}; at the limit, it"
                " refuses writes that grow it, so raise kv.max_bytes on every member",
                subject=WARNING_SUBJECT,
            )
        yield from self._stuck_problems()

    def _is_log_failing(self) -> bool:
        """Return whether the log, which is on the same disk, has a warning about it."""
        problems = self._storage.problems()
        return any(each.kind is warnings.STORAGE_FAILING for each in problems)

    def _stuck_problems(self) -> Iterator[Problem]:
        now = self._reactor.seconds()
        stuck = self.machine.stuck_since(now)
        if stuck:
            # The log's warning about a member has the same cause, and says more.
            for blockage in self._member.peer.replication.health.blockages():
                stuck.pop(blockage.peer, None)
        if not stuck:
            return
        yield warnings.NOT_DELIVERING.problem(
            "Pings still get through, so a firewall or a VPN is probably in the way.",
            summary=(
                "Changes to the key-value store are not getting through from"
                f" {self._names(stuck)}"
            ),
            subject=WARNING_SUBJECT,
            members=tuple(filter(None, map(self._member.peer.name_of, stuck))),
            since_ms=wall_ms() - round(1000 * (now - min(stuck.values()))),
            may_notify=False,
        )
