"""
Schedule and retry file downloads.

A node downloads a file because a user has requested it, to store a backup copy (a
*replica*) for the uploader, or to repair its own corrupt copy.

Only a few downloads run at a time. The limits are per uploader, so that a member whose
files arrive slowly, or do not exist, delays only downloads of its own files. Replicas
have separate limits and never delay a file that a user is waiting for.
"""

from collections import Counter
from enum import Enum, auto
from math import inf

from msgspec import Struct, field

from gossipchat.base.backoff import backoff
from gossipchat.base.types import AuthorKey
from gossipchat.chat.files import events
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.events import DownloadProgress, DownloadStage, Effect
from gossipchat.chat.files.fetch import FileFetch
from gossipchat.chat.files.members import MemberView, rank_members
from gossipchat.chat.files.reference import FileRef
from gossipchat.cluster.effects import Notify

MAX_RUNNING = 12
"""Maximum number of running downloads. The limit applies separately to the downloads
that users have requested and to background replication."""

MAX_RUNNING_PER_UPLOADER = 4
"""Keeps one uploader's files from taking all of the places of ``MAX_RUNNING``."""

MAX_BLOCKS_IN_MEMORY = 128
"""Maximum number of blocks that are requested or not yet written, across all running
downloads."""

MAX_QUEUED_REPLICAS = 1024
MAX_QUEUED_REPLICAS_PER_MEMBER = 64
"""Maximum number of unfinished replicas that one member can have asked for."""

MAX_REQUESTERS_PER_REPLICA = 8

MAX_CANDIDATES = 48
"""Maximum number of members that are asked for a file in one attempt."""

INITIAL_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 300.0


class _Phase(Enum):
    WAITING = auto()
    OPENING = auto()
    FETCHING = auto()
    FINISHING = auto()


class PendingDownload(Struct):
    """A file that this node intends to fetch."""

    file: FileRef
    is_wanted: bool = False
    """Whether a user is waiting for the file, or it is being repaired."""
    is_replica: bool = False
    requesters: list[AuthorKey] = field(default_factory=list)
    """The members that have asked this node to store a replica of the file."""
    phase: _Phase = _Phase.WAITING
    due_at: float = -inf
    retries: int = 0
    is_stored_as_replica: bool = False
    progress: DownloadProgress | None = None
    """The progress that was last reported for this download."""


class DownloadQueue:
    """
    All of a node's unfinished downloads.

    Args:
        members: The member list.
        channels: The transfer connections to other members.
        effects: The list to which effects are appended.

    Attributes:
        fetches: The downloads that are exchanging messages with other members.
    """

    def __init__(
        self, members: MemberView, channels: TransferChannels, effects: list[Effect]
    ) -> None:
        self.fetches: dict[FileRef, FileFetch] = {}
        self._members = members
        self._channels = channels
        self._effects = effects
        self._downloads: dict[FileRef, PendingDownload] = {}
        self._queued_replicas: Counter[AuthorKey] = Counter()
        self._next_start_at = inf

    @property
    def next_start_at(self) -> float:
        """The earliest time at which a waiting download may be able to start."""
        return self._next_start_at

    def want(self, file: FileRef, *, is_replica: bool = False) -> None:
        """Queue a download that is retried until some member can provide the file."""
        download = self._downloads.setdefault(file, PendingDownload(file))
        download.is_wanted = True
        download.is_replica |= is_replica
        self._retry_now(download)
        # A new caller must be told the outcome, even if it is the same as last time.
        if file not in self.fetches or not self.fetches[file].has_source:
            self._report(download, DownloadStage.SEARCHING)

    def cancel(self, file: FileRef) -> None:
        """
        Cancel a user's download of a file.

        The download continues in the background if this node also needs the file as a
        replica. It is too late to cancel once the file is being synced to disk.
        """
        download = self._downloads.get(file)
        if download is None or download.phase is _Phase.FINISHING:
            return
        self._report(download, DownloadStage.CANCELED)
        download.is_wanted = False
        if download.is_replica:
            return
        if download.phase is not _Phase.WAITING:
            self._effects.append(events.CloseDownload(file))
        self.remove(file)

    def replicate(self, file: FileRef, requester: AuthorKey) -> bool:
        """
        Queue the download of a file that a member has asked this node to back up.

        The result is False if the request is refused because too many are queued.
        """
        download = self._downloads.get(file)
        if download is None or not download.requesters:
            queued = self._queued_replicas
            if (
                queued[requester] >= MAX_QUEUED_REPLICAS_PER_MEMBER
                or queued.total() >= MAX_QUEUED_REPLICAS
            ):
                return False
            queued[requester] += 1
            download = self._downloads.setdefault(file, PendingDownload(file))
            self._retry_now(download)
        download.is_replica = True
        requesters = download.requesters
        if requester not in requesters and len(requesters) < MAX_REQUESTERS_PER_REPLICA:
            requesters.append(requester)
        return True

    def remove(self, file: FileRef) -> PendingDownload | None:
        """
        Remove a file's download from the queue, and return the download, if any.

        The file storage is not notified.
        """
        self.fetches.pop(file, None)
        download = self._downloads.pop(file, None)
        if download is not None:
            self._next_start_at = -inf
            self._queued_replicas -= Counter(download.requesters[:1])
        return download

    def retry_soon(self, now: float) -> None:
        """Retry the unavailable files sooner, because a member has come online."""
        soon = now + INITIAL_RETRY_DELAY
        for download in self._downloads.values():
            download.due_at = min(download.due_at, soon)
            download.retries = 0
            self._next_start_at = min(self._next_start_at, soon)

    # --- Responses from file storage --------------------------------------------------

    def handle_opened(self, opened: events.DownloadOpened) -> None:
        """Start fetching a file's missing blocks, now that the file has been opened."""
        file = opened.file
        download = self._downloads.get(file)
        if download is None or download.phase is not _Phase.OPENING:
            return
        download.phase = _Phase.FETCHING
        ranked = rank_members(self._members, file, MAX_CANDIDATES)
        uploader = self._members.node_of(file.uploader)
        candidates = dict.fromkeys([uploader, *download.requesters, *ranked])
        self.fetches[file] = FileFetch(
            file,
            opened.missing,
            candidates=filter(self._members.is_live, candidates),
            channels=self._channels,
            effects=self._effects,
        )

    def handle_finished(self, file: FileRef) -> PendingDownload | None:
        """
        Handle file storage's report that a file has been synced.

        This returns the completed download, or None if the report is out of date.
        """
        download = self._downloads.get(file)
        if download is None or download.phase is not _Phase.FINISHING:
            return None
        progress = DownloadProgress(file, DownloadStage.COMPLETE, file.size)
        self._effects.append(Notify(progress))
        return self.remove(file)

    def handle_failed(self, failure: events.DownloadFailed) -> PendingDownload | None:
        """
        Handle file storage's report that it refused a file or could not write it.

        This returns the failed download, or None if the report is out of date.
        """
        download = self._downloads.get(failure.file)
        if download is None or download.phase is _Phase.WAITING:
            return None
        if download.is_wanted and download.is_replica and download.requesters:
            # File storage may have refused the replica but still have room for an
            # ordinary download, so try that for the user who wants the file.
            self.remove(failure.file)
            self.want(failure.file)
            return download
        self._report(download, DownloadStage.FAILED, failure.reason)
        return self.remove(failure.file)

    # --- Making progress --------------------------------------------------------------

    def tick(self, now: float) -> None:
        """
        Time out unresponsive members, and report the progress of running downloads.
        """
        for file, fetch in self.fetches.items():
            fetch.expire(now)
            stage = DownloadStage.SEARCHING
            if fetch.has_source:
                stage = DownloadStage.RECEIVING
            elif self._downloads[file].retries:
                continue  # The file stays unavailable until a retry finds it.
            self._report(self._downloads[file], stage)

    def advance(self, now: float) -> None:
        """Let every running download take its next step, and start waiting ones."""
        for file, fetch in list(self.fetches.items()):
            fetch.advance(MAX_BLOCKS_IN_MEMORY // len(self.fetches), now)
            if fetch.is_complete:
                self._finish(self._downloads[file])
            elif fetch.is_exhausted:
                self._postpone(self._downloads[file], now)
        if now >= self._next_start_at:
            self._start_downloads(now)

    def _start_downloads(self, now: float) -> None:
        running: Counter[tuple[bool, AuthorKey | None]] = Counter()
        ready = []
        self._next_start_at = inf
        for download in self._downloads.values():
            if download.phase is not _Phase.WAITING:
                running.update(_slots_of(download))
            elif download.due_at <= now:
                ready.append(download)
            else:
                self._next_start_at = min(self._next_start_at, download.due_at)

        # Thumbnails should not wait for videos.
        for download in sorted(ready, key=lambda download: download.file.size):
            overall, by_uploader = _slots_of(download)
            if (
                running[overall] < MAX_RUNNING
                and running[by_uploader] < MAX_RUNNING_PER_UPLOADER
            ):
                running.update((overall, by_uploader))
                download.phase = _Phase.OPENING
                opening = events.OpenDownload(download.file, download.is_replica)
                download.is_stored_as_replica = download.is_replica
                self._effects.append(opening)

    def _finish(self, download: PendingDownload) -> None:
        del self.fetches[download.file]
        download.phase = _Phase.FINISHING
        # If a replica was requested during the download, file storage has not reserved
        # space for it, so finish the file as a cached download. The requester asks
        # again, and the cached file is then opened as a replica.
        finishing = events.FinishDownload(download.file, download.is_stored_as_replica)
        self._effects.append(finishing)

    def _postpone(self, download: PendingDownload, now: float) -> None:
        self._effects.append(events.CloseDownload(download.file))
        self._report(download, DownloadStage.UNAVAILABLE)
        if not download.is_wanted:
            # Whoever still needs the replica will ask again.
            self.remove(download.file)
            return
        if self.fetches.pop(download.file).has_advanced:
            download.retries = 0
        download.phase = _Phase.WAITING
        download.due_at = now + backoff(
            download.retries, INITIAL_RETRY_DELAY, MAX_RETRY_DELAY
        )
        download.retries += 1
        self._next_start_at = -inf

    def _retry_now(self, download: PendingDownload) -> None:
        download.due_at = -inf
        download.retries = 0
        self._next_start_at = -inf

    def _report(
        self, download: PendingDownload, stage: DownloadStage, reason: str = ""
    ) -> None:
        if not download.is_wanted:
            return
        received = download.progress.received_bytes if download.progress else 0
        if download.file in self.fetches:
            received = self.fetches[download.file].received_bytes
        progress = DownloadProgress(download.file, stage, received, reason)
        if progress != download.progress:
            download.progress = progress
            self._effects.append(Notify(progress))


def _slots_of(download: PendingDownload) -> list[tuple[bool, AuthorKey | None]]:
    """
    Return the keys of the two counters that a download counts toward.

    One counter covers all uploaders, and the other covers only this file's uploader.
    """
    return [(download.is_wanted, None), (download.is_wanted, download.file.uploader)]
