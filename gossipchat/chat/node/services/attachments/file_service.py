"""
Connect a node's attachments on disk to its log, its transfers and its frontends.

The log decides which files exist: each file is announced by a log entry, its *record*.
Whenever entries are erased, trimmed or discarded, the service looks up the record of
each file on disk, and deletes the files whose records are gone. The same check at
startup completes any deletion that a crash has interrupted.

Nothing here checks who may read a file. Frontends use ``PersonFiles``, which does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredLock,
    DeferredSemaphore,
    fail,
)
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.containers import BoundedDict, batched
from gossipchat.base.errors import GossipChatError, RefusedError, StorageError
from gossipchat.base.system.files import path_exists
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.base.usage import FileUsage
from gossipchat.chat.files import events
from gossipchat.chat.files.config import FilesConfig
from gossipchat.chat.files.events import DownloadProgress, DownloadStage
from gossipchat.chat.files.reference import MAX_REPLICATED_BYTES, FileRef
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.file_status import Availability, FileStatusInfo
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.attachments.uploads import Upload
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.protocol.core.events import MessagesDiscarded
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.files.file_records import (
    NoRecord,
    PersistReplicas,
    RecordedFile,
    find_records,
)
from gossipchat.chat.storage.files.file_storage import (
    DiskFile,
    FileDraft,
    FileRole,
    FileStorage,
)
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Signal,
    Watchers,
    deferred,
)
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember

log = Logger()

T = TypeVar("T")

MAX_UPLOADS = 64
MAX_UPLOADS_PER_PERSON = 8

MAX_WANTED_FILES = 256
"""Maximum number of downloads that users have requested. At the limit, a new request
cancels the oldest download."""

MAX_FOLLOWED_FILES = 4096
"""Number of recently shown files whose changes are reported to clients."""

FILES_PER_STEP = 64
"""Number of files on disk that are checked against the log in one reactor turn."""

CHECK_DELAY = 0.2
"""Seconds for which deletions are collected before the files on disk are checked
against the log."""

RECHECK_INTERVAL = 30.0
"""Seconds between checks of the files on disk against the log, while a file's log entry
is missing or after a disk error."""

ORPHAN_GRACE = 86_400.0
"""Seconds for which a file stays on disk, without being served, after a removal has
discarded its log entry, because the removal can be overruled. On a node with retention,
this also applies to a file whose entry is missing. Other nodes keep such a file, which
may be the last copy, until a replaced database has been refilled."""

MAX_RANKED_FILES = 256
"""Number of the largest files among which a refusal looks for some to name."""

DELETED = "the file has been deleted"
UNAVAILABLE = (
    "no member that has this file is reachable; it may have expired, or its sender may"
    " be offline"
)
STALLED = "no other member that is online can keep a copy"

_ACTIVE_STAGES = (
    DownloadStage.SEARCHING,
    DownloadStage.RECEIVING,
    DownloadStage.UNAVAILABLE,
)


_STATE_OF_STAGE = {
    DownloadStage.SEARCHING: Availability.SEARCHING,
    DownloadStage.RECEIVING: Availability.DOWNLOADING,
    DownloadStage.UNAVAILABLE: Availability.UNAVAILABLE,
    DownloadStage.FAILED: Availability.FAILED,
}


class FileService:
    """
    Stores, transfers and deletes the attachments of a running node.

    Its disk thread is not started until there is a file to handle.

    Args:
        member: The running node.
        reactor: Its reactor.
        read: Runs a query on the database's reader thread.
        new_worker: Creates the executor that uses the disk, on first use.

    Attributes:
        changes: Notified when the status of a file passed to ``follow`` changes.
            Watchers receive the file's message, without its content, and the new
            status.
        decoders: Limits the number of images that are decoded at the same time.
    """

    def __init__(
        self,
        member: RunningMember,
        reactor: INodeReactor,
        storage: ChatStorage,
        new_worker: Callable[[], Executor],
    ) -> None:
        self.reactor = reactor
        self.in_thread: Callable[..., Deferred[Any]] = member.transport.in_thread
        self.changes: Watchers[tuple[ChatMessage, FileStatusInfo]] = Watchers()
        self.decoders = DeferredSemaphore(1)
        self._member = member
        self._people = chat_of(member.peer).people
        self._driver = member.driver
        self._read = storage.read
        self._flush = storage.flush
        self._database = storage.database
        self._config = member.settings.config_for(FilesConfig)
        retention = member.settings.config_for(RetentionConfig)
        self._has_retention = bool(retention.max_age or retention.max_bytes)
        self._directory = member.settings.data / "files"
        self._disk = FileStorage(
            self._directory,
            self._config,
            member.key,
            on_evicted=partial(reactor.callFromThread, self._handle_eviction),
            node_of=self._people.devices.node_of,
        )
        self._new_worker = new_worker
        self._worker: Executor | None = None
        self._is_closed = False
        self._loaded: Signal[None] = Signal()
        self._uploads: set[Upload] = set()
        self._recorded: set[FileRef] = set()
        """The files on disk for which a valid log entry has been found since
        startup."""
        self._stored: dict[FileRef, tuple[AuthorKey, ...]] = {}
        """The complete files in ``_recorded``, each with the other members that store a
        copy."""
        self._stalled: set[FileRef] = set()
        """The files uploaded on this node that need another copy, which no member is
        expected to make."""
        self._orphaned_at: dict[FileRef, float] = {}
        self._opening: dict[FileRef, events.OpenDownload] = {}
        self._wanted: dict[FileRef, Signal[None]] = {}
        """The downloads that users have requested, and the outcome of each attempt."""
        self._progress = BoundedDict[FileRef, DownloadProgress](MAX_FOLLOWED_FILES)
        self._followed = BoundedDict[FileRef, ChatMessage](MAX_FOLLOWED_FILES)
        self._check_turn = DeferredLock()
        self._check_timer = CoalescedCall(reactor, self._check_all)

    # --- Lifecycle --------------------------------------------------------------------

    @deferred
    async def start(self) -> None:
        """Find the files on disk, and offer them to other members."""
        try:
            if path_exists(self._directory):
                await self.on_disk(FileStorage.load)
                await self._check_all()
        except (GossipChatError, OSError) as exc:
            log.error("cannot load attachments: {reason}", reason=str(exc))
        finally:
            self._loaded.fire(None)

    @deferred
    async def close(self) -> None:
        """Abort all uploads, and wait for pending disk operations to finish."""
        self._is_closed = True
        self._check_timer.cancel()
        for file in list(self._wanted):
            self._end_wait(file, "the node is shutting down")
        # One upload may be waiting for another's decoder, so abort all before waiting.
        for aborted in [upload.abort() for upload in list(self._uploads)]:
            await aborted
        if self._worker is not None:
            self._worker.submit(self._disk.close)
            await self.in_thread(self._worker.shutdown)

    def usage(self) -> FileUsage:
        """Return how much of the disk quota for attachments is in use."""
        return self._disk.usage()

    def on_disk(self, work: Callable[[FileStorage], T]) -> Deferred[T]:
        """Run a function in the file storage thread, after all earlier calls."""
        if self._is_closed:
            return fail(RefusedError("the node is shutting down"))
        result: Deferred[T] = Deferred()

        def run() -> None:
            try:
                self.reactor.callFromThread(result.callback, work(self._disk))
            except Exception:
                self.reactor.callFromThread(result.errback, Failure())

        if self._worker is None:
            self._worker = self._new_worker()
        self._worker.submit(run)
        return result

    # --- Uploads ----------------------------------------------------------------------

    async def start_upload(
        self,
        person: PersonId,
        conversation: Conversation,
        name: str,
        size: int,
        *,
        is_original: bool,
    ) -> Upload:
        """
        Reserve disk space for an attachment, and return the ``Upload`` to write it to.
        """
        await self._loaded.wait()
        own_count = sum(upload.person == person for upload in self._uploads)
        if own_count >= MAX_UPLOADS_PER_PERSON or len(self._uploads) >= MAX_UPLOADS:
            raise RefusedError(
                "too many uploads are in progress; wait for one of them to finish"
            )
        upload = Upload(
            self,
            person=person,
            device=self._people.devices.hosted_device(person),
            conversation=conversation,
            name=name,
            size=size,
            is_original=is_original,
        )
        self._uploads.add(upload)
        try:
            await upload.open()
        except Exception:
            upload.abort()
            raise
        return upload

    async def remove_deleted_files(self) -> None:
        """Free the space of the files that have just been deleted, without delay."""
        await self._flush()
        await self._check(await self.on_disk(FileStorage.locks))

    async def largest_files(self) -> dict[EntryId, FileRef]:
        """Return the largest files that this node must keep, by their messages' IDs."""
        files = await self.on_disk(lambda disk: disk.largest(MAX_RANKED_FILES))
        records = await self._find_records(dict.fromkeys(files, b""))
        # A message is written in one batch with its record, and directly before it.
        return {
            record.entry._replace(seq=record.entry.seq - 1): file
            for file in files
            if isinstance(record := records[file], RecordedFile)
        }

    async def end_upload(
        self, upload: Upload, drafts: Sequence[FileDraft], committed: Sequence[FileRef]
    ) -> None:
        """
        Clean up after an upload, deleting its files unless a log entry refers to them.

        Only the log shows whether the files were sent. For example, a retry with the
        same idempotency token succeeds without sending anything.
        """

        def release(disk: FileStorage) -> None:
            for draft in drafts:
                disk.discard_draft(draft)
            disk.release(committed)

        self._uploads.discard(upload)
        # If the node is shutting down, the files are cleaned up at the next start.
        with suppress(RefusedError):
            await self.on_disk(release)
            await self._check(dict.fromkeys(committed, b""))

    # --- Downloads and reading --------------------------------------------------------

    def follow(self, message: ChatMessage) -> None:
        """
        Report future status changes of a message's attachment to ``self.changes``.
        """
        if message.attachment is not None:
            file = message.attachment.ref(message.id.author)
            # To save memory, retain only the fields that the access checks need.
            summary = ChatMessage(
                id=message.id,
                order_key=message.order_key,
                wall_ms=message.wall_ms,
                conversation=message.conversation,
                sender=message.sender,
                body=message.as_void().body,
            )
            self._followed.put(file, summary)

    def status(self, message: ChatMessage, file: FileRef) -> FileStatusInfo:
        """
        Return the download progress and replication status of a message's file.
        """
        remote = FileStatusInfo(
            id=str(message.id),
            conversation=message.conversation.id,
            state=Availability.REMOTE,
            is_replicated=file.size <= MAX_REPLICATED_BYTES,
        )
        if file in self._stored:
            is_own = self._is_own(file)
            copies = len(self._stored[file])
            return replace(
                remote,
                state=Availability.STORED,
                received_bytes=file.size,
                reason=STALLED if file in self._stalled else "",
                copies=copies if is_own else None,
                is_safe=is_own and copies >= events.REPLICA_COUNT,
            )
        progress = self._progress.get(file)
        if progress is None:
            return remote
        is_unavailable = progress.stage is DownloadStage.UNAVAILABLE
        return replace(
            remote,
            state=_STATE_OF_STAGE[progress.stage],
            received_bytes=progress.received_bytes,
            reason=UNAVAILABLE if is_unavailable else progress.reason,
        )

    async def fetch(self, file: FileRef) -> Signal[None]:
        """
        Start or retry a download, and return a signal that fires when the attempt ends.
        """
        await self._loaded.wait()
        if file not in self._stored:
            record = await self._find_record(file)
            if not self._counts(record):
                raise RefusedError(
                    "the file has been deleted, or its sender never published it"
                )
        if file not in self._stored:
            return self._request(file, events.FileWanted(file))
        self.on_disk(lambda disk: disk.mark_used(file)).addErrback(_ignore_refusal)
        stored: Signal[None] = Signal()
        stored.fire(None)
        return stored

    async def download(self, file: FileRef) -> None:
        """
        Download a file unless it is already stored, and wait until it is complete.

        Canceling the wait also stops the download, unless another caller wants the
        file.
        """
        was_wanted = file in self._wanted
        attempt = await self.fetch(file)
        try:
            await attempt.wait()
        except CancelledError:
            if not was_wanted and not attempt.has_waiters:
                self.cancel(file)
            raise

    def cancel(self, file: FileRef) -> None:
        """
        Stop a download. The downloaded part stays on disk so that a retry can resume.
        """
        self._end_wait(file, "the download has been canceled")
        self._driver.feed(events.FileUnwanted(file))

    async def read(self, file: FileRef, key: bytes, offset: int, length: int) -> bytes:
        """
        Read and decrypt a byte range of a file, downloading it if missing or corrupt.
        """

        def read_range(disk: FileStorage) -> bytes | None:
            return disk.read_range(file, key, offset, length)

        data = await self.on_disk(read_range) if file in self._stored else None
        if data is None:
            if file in self._stored:
                attempt = self._request(file, events.FileDamaged(file))
            else:
                attempt = await self.fetch(file)
            await attempt.wait()
            data = await self.on_disk(read_range)
        if data is None:
            raise StorageError(
                "this node's copy of the file is corrupt; try again later"
            )
        return data

    def _request(
        self, file: FileRef, event: events.FileWanted | events.FileDamaged
    ) -> Signal[None]:
        if file not in self._wanted and len(self._wanted) >= MAX_WANTED_FILES:
            self.cancel(next(iter(self._wanted)))
        attempt = self._wanted.setdefault(file, Signal())
        self._driver.feed(event)
        return attempt

    def _end_wait(self, file: FileRef, error: str | None) -> None:
        attempt = self._wanted.pop(file, None)
        if attempt is not None:
            attempt.fire(None if error is None else Failure(RefusedError(error)))

    # --- Notifications ----------------------------------------------------------------

    def handle_event(self, event: object) -> bool:
        """Handle a node event, and return True if no other observer needs it."""
        if isinstance(event, DownloadProgress):
            self._handle_progress(event)
            return True
        elif isinstance(event, events.ReplicasChanged):
            self._handle_replicas(event)
            return True
        elif isinstance(event, RosterChanged | MessagesDiscarded):
            self.records_changed()
        return False

    def _handle_progress(self, progress: DownloadProgress) -> None:
        """Update the status of a download, and wake the callers that wait for it."""
        file = progress.file
        if progress.stage in _STATE_OF_STAGE:
            self._progress.put(file, progress)
        else:
            self._progress.pop(file, None)
        self._report(file)
        if progress.stage is DownloadStage.COMPLETE:
            self._end_wait(file, None)
        elif progress.stage is DownloadStage.UNAVAILABLE and file in self._wanted:
            # The download goes on, but its readers should not wait indefinitely.
            attempt = self._wanted[file]
            self._wanted[file] = Signal()
            attempt.fire(Failure(RefusedError(UNAVAILABLE)))
        elif progress.stage not in _ACTIVE_STAGES:
            self._end_wait(file, progress.reason or "the download has been canceled")

    def _handle_replicas(self, change: events.ReplicasChanged) -> None:
        """
        Record which other members store a copy of a file, and report its new status.
        """
        file = change.file
        if file not in self._stored:
            return
        self._stalled.discard(file)
        if change.is_stalled and self._is_own(file):
            self._stalled.add(file)
        if change.replicas != self._stored[file]:
            self._store_replicas(file, change.replicas)
        self._report(file)

    def _is_own(self, file: FileRef) -> bool:
        return self._people.devices.node_of(file.uploader) == self._member.key

    def _store_replicas(self, file: FileRef, replicas: tuple[AuthorKey, ...]) -> None:
        self._stored[file] = replicas
        self._database.remember([PersistReplicas(file, replicas)])

    def _report(self, file: FileRef) -> None:
        message = self._followed.get(file)
        if message is not None:
            self.changes.notify((message, self.status(message, file)))

    # --- Effects of the transfer state machine ----------------------------------------

    def perform(self, effect: events.DiskEffect) -> None:
        """
        Perform a disk operation for a file transfer, and feed the result to the driver.
        """
        file = effect.file
        match effect:
            case events.ReadBlocks():
                done = self.on_disk(partial(self._read_blocks, effect))
            case events.WriteBlocks():
                done = self.on_disk(partial(self._write_blocks, effect))
            case events.OpenDownload():
                done = self._open_download(effect)
            case events.FinishDownload():
                done = self._finish_download(effect)
            case events.CloseDownload():
                self._opening.pop(file, None)
                done = self.on_disk(lambda disk: disk.close_download(file))
        done.addErrback(self._download_failed, file)

    def _read_blocks(self, effect: events.ReadBlocks, disk: FileStorage) -> None:
        blocks = tuple(disk.read_block(effect.file, each) for each in effect.numbers)
        self._driver.feed_from_thread(events.BlocksRead(effect, blocks))

    def _write_blocks(self, effect: events.WriteBlocks, disk: FileStorage) -> None:
        disk.write_blocks(effect.file, effect.blocks)
        written = events.BlocksWritten(effect.file)
        self._driver.feed_from_thread(written)

    @deferred
    async def _open_download(self, effect: events.OpenDownload) -> None:
        # The download can be closed, and even opened again, during each of the waits.
        file = effect.file
        self._opening[file] = effect
        try:
            await self._loaded.wait()
            record = await self._find_record(file)
            if self._opening.get(file) is not effect:
                return
            if isinstance(record, NoRecord):
                reason = "the file has been deleted, or its record has not arrived yet"
                self._driver.feed(events.DownloadFailed(file, reason, is_unknown=True))
                return
            await self._open_recorded(effect, record)
        finally:
            if self._opening.get(file) is effect:
                del self._opening[file]
        # If the message was deleted after the lookup, the deletion missed this file
        # because it was not on disk yet. Check again.
        await self._check({file: record.lock})

    async def _open_recorded(
        self, effect: events.OpenDownload, record: RecordedFile
    ) -> None:
        file = effect.file
        if not self._counts(record):
            raise RefusedError("the device that sent the file has been removed")
        missing = await self.on_disk(
            lambda disk: disk.open_download(
                file, record.lock, is_replica=effect.is_replica
            )
        )
        if self._opening.get(file) is effect:
            self._recorded.add(file)
            self._driver.feed(events.DownloadOpened(file, missing))
        elif file not in self._opening:
            await self.on_disk(lambda disk: disk.close_download(file))

    @deferred
    async def _finish_download(self, effect: events.FinishDownload) -> None:
        file = effect.file
        await self.on_disk(
            lambda disk: disk.finish_download(file, is_replica=effect.is_replica)
        )
        if file in self._recorded:
            self._stored.setdefault(file, ())
            self._driver.feed(events.DownloadFinished(file))

    def _download_failed(self, failure: Failure, file: FileRef) -> None:
        if self._is_closed:
            return
        reason = str(failure.value)
        if not failure.check(GossipChatError):
            log.failure("internal error while storing a file", failure)
            reason = "internal error; see the node's log"
        closed = self.on_disk(lambda disk: disk.close_download(file))
        closed.addErrback(_ignore_refusal)
        self._driver.feed(events.DownloadFailed(file, reason))

    def _handle_eviction(self, file: FileRef) -> None:
        self._withdraw(file, is_evicted=True)
        self._orphaned_at.pop(file, None)

    # --- Comparing the files with the log ---------------------------------------------

    def records_changed(self) -> None:
        """
        Schedule a check for stored files whose messages no longer exist.

        Call this after log entries have been erased, trimmed, restored, or discarded
        because their device was removed from the team.
        """
        if (self._worker or self._wanted) and not self._is_closed:
            self._check_timer.schedule(CHECK_DELAY)

    @deferred
    async def _check_all(self) -> None:
        if self._check_turn.locked:
            self._check_timer.schedule(CHECK_DELAY)
            return
        async with self._check_turn:
            with suppress(RefusedError):
                on_disk = await self.on_disk(FileStorage.locks)
                await self._check(dict.fromkeys(self._wanted, b"") | on_disk)

    async def _check(self, locks: Mapping[FileRef, bytes]) -> None:
        """Look up each file's log entry, and serve, stop serving or delete the file."""
        needs_recheck = False
        for step in batched(list(locks.items()), FILES_PER_STEP):
            try:
                records = await self._find_records(dict(step))
                await self._adopt(records)
                for file, lock in step:
                    if not self._counts(records[file]):
                        await self._handle_orphan(file, lock, records[file])
            except GossipChatError:
                needs_recheck = True
        if (needs_recheck or self._orphaned_at) and not self._is_closed:
            self._check_timer.schedule(RECHECK_INTERVAL)

    async def _handle_orphan(
        self, file: FileRef, lock: bytes, record: RecordedFile | NoRecord
    ) -> None:
        is_unknown = record is NoRecord.UNKNOWN
        is_trimmed = is_unknown and file in self._recorded
        now = self.reactor.seconds()
        if file not in self._orphaned_at:
            self._orphaned_at[file] = now
            # If only local retention removed the message, other nodes still have it, so
            # treat the file as evicted.
            self._withdraw(file, is_evicted=is_trimmed)
        # A file gets its lock (the hash of its deletion key) from its log entry. A file
        # without a lock was never sent, or is not on disk yet.
        is_gone = record is NoRecord.DELETED or is_trimmed or (is_unknown and not lock)
        is_overdue = now - self._orphaned_at[file] >= ORPHAN_GRACE
        if is_gone or (is_overdue and (self._has_retention or not is_unknown)):
            await self.on_disk(lambda disk: disk.remove(file))
            self._orphaned_at.pop(file, None)
        else:
            await self.on_disk(lambda disk: disk.close_download(file))

    async def _adopt(self, records: Mapping[FileRef, RecordedFile | NoRecord]) -> None:
        """Begin to serve those files whose log entries are valid."""
        new: dict[FileRef, RecordedFile] = {}
        for file, record in records.items():
            if isinstance(record, RecordedFile) and self._counts(record):
                self._orphaned_at.pop(file, None)
                if file not in self._recorded:
                    new[file] = record
        if not new:
            return

        # A start adopts every file, and switching threads costs more than the work.
        def adopt_all(disk: FileStorage) -> list[DiskFile | None]:
            return [disk.adopt(file, record.lock) for file, record in new.items()]

        for stored in await self.on_disk(adopt_all):
            if stored is not None and stored.file not in self._recorded:
                self._serve(stored, new[stored.file])

    def _serve(self, stored: DiskFile, record: RecordedFile) -> None:
        file = stored.file
        self._recorded.add(file)
        if stored.role is not FileRole.PARTIAL:
            is_persistent = stored.role is FileRole.PERSISTENT
            replicas = record.replicas if is_persistent else ()
            self._stored[file] = replicas
            self._driver.feed(events.FileStored(file, is_persistent, replicas))
            self._report(file)

    def _withdraw(self, file: FileRef, *, is_evicted: bool) -> None:
        """Stop serving and downloading a file."""
        self._recorded.discard(file)
        self._stored.pop(file, None)
        self._stalled.discard(file)
        self._opening.pop(file, None)
        self._progress.pop(file, None)
        self._end_wait(file, "the file has expired" if is_evicted else DELETED)
        self._driver.feed(events.FileRemoved(file, is_evicted=is_evicted))
        self._report(file)

    def _counts(self, record: RecordedFile | NoRecord) -> bool:
        is_discarded = chat_of(self._member.peer).is_discarded
        return isinstance(record, RecordedFile) and not is_discarded(record.entry)

    async def _find_record(self, file: FileRef) -> RecordedFile | NoRecord:
        records = await self._find_records({file: b""})
        return records[file]

    def _find_records(
        self, locks: Mapping[FileRef, bytes]
    ) -> Deferred[dict[FileRef, RecordedFile | NoRecord]]:
        return self._read(lambda reader: find_records(reader.database, locks))


def new_file_thread() -> Executor:
    """Create the single thread in which a ``FileService`` uses the disk."""
    # Import lazily, because most nodes never handle a file.
    from concurrent.futures import ThreadPoolExecutor

    return ThreadPoolExecutor(max_workers=1, thread_name_prefix="files")


def _ignore_refusal(failure: Failure) -> None:
    failure.trap(RefusedError)
