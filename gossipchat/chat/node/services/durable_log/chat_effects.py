"""Carry out the effects of chat, the log and file transfers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, get_args

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from gossipchat.base.errors import GossipChatError
from gossipchat.base.usage import DurationHistogram
from gossipchat.chat.files import events as files
from gossipchat.chat.protocol.core import events as chat
from gossipchat.chat.storage.storage import Storage
from gossipchat.chat.team.identity.statements import PersistPeople
from gossipchat.cluster import effects
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.replication import events as replication

log = Logger()

DISK_ERROR_LOG_INTERVAL = 600.0
"""Minimum seconds between log entries about failed writes."""


class ChatEffects:
    """
    The effect handlers that a driver needs for a member with a log.

    Storage works in its own threads, and its results return to the driver as events.

    Attributes:
        on_delivered: Called with each message that becomes visible, and with each
            ``DeliverNews`` and ``DeliverBroadcasts``.
        commit_durations: The times from submitting a write until it was on disk.
    """

    def __init__(
        self,
        driver: Driver,
        reactor: IReactorTime,
        storage: Storage,
    ) -> None:
        self.on_delivered: Callable[[object], None] = lambda item: None
        self.commit_durations = DurationHistogram()
        self._driver = driver
        self._reactor = reactor
        self._storage = storage
        self._disk_error_logged_at = float("-inf")
        driver.add_handlers(self._handlers())
        driver.tolerate_failures(chat.Deliver, chat.DeliverNews, chat.DeliverBroadcasts)

    def record_commit(self, started_at: float) -> None:
        """Add a write that has just succeeded to ``commit_durations``."""
        # Only the database's writer thread reports success, so no lock is needed.
        duration = self._reactor.seconds() - started_at
        self.commit_durations = self.commit_durations.with_sample(duration)

    def _handlers(self) -> dict[type, Callable[[Any], object]]:
        return {
            chat.Deliver: self._deliver,
            chat.DeliverNews: self._deliver_news,
            chat.DeliverBroadcasts: self._deliver_news,
            # The database
            chat.Persist: self._persist,
            **dict.fromkeys(get_args(chat.StorageRequest), self._execute),
            chat.RememberRoom: self._remember,
            PersistPeople: self._remember,
            effects.Rename: self._storage.rename,
            replication.Load: self._load,
            # Files
            # A node that stores files replaces these handlers.
            files.OpenDownload: self._refuse_download,
            files.CloseDownload: lambda _: None,
        }

    def _deliver(self, delivery: chat.Deliver) -> None:
        for message in delivery.messages:
            self.on_delivered(message)

    def _deliver_news(self, news: chat.DeliverNews | chat.DeliverBroadcasts) -> None:
        self.on_delivered(news)

    # --- The database -----------------------------------------------------------------

    def _persist(self, write: chat.Persist) -> None:
        started_at = self._reactor.seconds()
        self._storage.persist(write, partial(self._write_finished, write, started_at))

    def _write_finished(
        self,
        write: chat.Persist,
        started_at: float,
        result: chat.Persisted | GossipChatError,
    ) -> None:
        if not isinstance(result, GossipChatError):
            self.record_commit(started_at)
            self._driver.feed_from_thread(result)
            return
        reason = str(result)
        self._driver.feed_from_thread(
            chat.PersistFailed(number=write.number, reason=reason)
        )
        if started_at - self._disk_error_logged_at >= DISK_ERROR_LOG_INTERVAL:
            self._disk_error_logged_at = started_at
            log.error("cannot store messages: {reason}", reason=reason)

    def _execute(self, request: chat.StorageRequest) -> None:
        self._storage.execute(request, self._driver.feed_from_thread)

    def _load(self, load: replication.Load) -> None:
        def on_result(result: object) -> None:
            # The result is an exception if the read failed.
            batches = tuple(result) if isinstance(result, list) else ()
            loaded = replication.Loaded(
                link=load.link,
                feed=load.feed,
                first=load.first,
                last=load.last,
                batches=batches,
            )
            self._driver.feed_from_thread(loaded)

        self._storage.read_after_renames(
            lambda reader: reader.batches(
                load.feed, load.first, load.last, load.max_bytes
            ),
            on_result,
        )

    def _remember(self, change: Any) -> None:
        self._storage.remember((change,))

    # --- Files ------------------------------------------------------------------------

    def _refuse_download(self, download: files.OpenDownload) -> None:
        failed = files.DownloadFailed(download.file, "this node stores no files")
        self._driver.feed(failed)
