"""The replicated log, which only a member with ``broadcasts=True`` loads."""

from __future__ import annotations

import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from math import inf, isfinite

from twisted.internet.defer import Deferred

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import (
    BroadcastLostError,
    GossipChatError,
    PositionError,
    StorageError,
)
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import SortPosition
from gossipchat.base.warnings import SUBSCRIPTION_ENDED, Problem
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.durable_log.appender import Appender
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.events import (
    AcceptLoss,
    AskForReceipts,
    BroadcastRequest,
    DeliverBroadcasts,
    LossReported,
)
from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.messages.broadcasts import (
    BroadcastPage,
    BroadcastTable,
    KnownLosses,
    RecentHistory,
    StoredBroadcast,
    check_position,
    may_be_missing,
    read_broadcasts,
    read_recent_history,
)
from gossipchat.cluster.member.async_utils import (
    Signal,
    Unsubscribe,
    Watchers,
    deferred,
    poll_until,
)
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.driver import SETTLE_TIMEOUT
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.replication.events import JoinReported
from gossipchat.library.argument_checks import check_since
from gossipchat.library.broadcasts.message import BroadcastMessage, is_gap
from gossipchat.library.broadcasts.queue import CallQueue
from gossipchat.library.broadcasts.waits import Wait

MAX_JOIN_WAIT = 2.0
"""Seconds after the start for which broadcasts wait for a seed's response. A seed that
has been alone so far takes whatever was written before the join for history, which its
subscribers do not receive."""

MAX_SALVAGE_WAIT = 5.0
"""Further seconds for which they wait for the unconfirmed ones in a damaged database to
be delivered. They continue a new feed, so a subscriber would get those late."""


class BroadcastLog:
    """
    Sends broadcasts, and reads them from disk for each subscriber.

    Attributes:
        storage: The storage to create the member with.
        queue: Takes the broadcasts to send.
        last_position: The position of the latest news, or None unless the log is open.
        changes: Notified when the log opens, and when it has more broadcasts.
    """

    def __init__(self, settings: MemberSettings) -> None:
        self.storage = ChatStorage(settings, has_person=False)
        self.last_position: int | None = None
        self.changes: Watchers[None] = Watchers()
        self._first_subscribed_ms: int | None = None
        self._postponed_checks: list[Callable[[], None]] = []
        self._subscription_errors: deque[Exception] = deque()
        self._is_leaving = False
        self._may_send: Signal[None] = Signal()
        self.queue = CallQueue(
            settings.config_for(ChatConfig), self._write, self._accept_reported_loss
        )

    def connect(self, member: RunningMember) -> None:
        """Start serving an open member's subscribers, or raise ``PositionError``."""
        self._member = member
        self.storage.connect(member)
        self.storage.effects.on_delivered = self._handle_delivered
        self._appender = Appender(member, self.storage, lambda: bool(self.changes))
        self.queue.appender = self._appender
        for check in self._postponed_checks:
            check()
        self.last_position = self.storage.stored.last_broadcast
        self.changes.notify(None)
        member.warnings.add_source(self._problems)
        member.resources.add_job(self._wait_for_seeds)
        # Whatever is sent from then on is news, even if no other member is known yet.
        member.joined.wait().addCallback(lambda _: member.driver.feed(JoinReported()))

    async def settled(self) -> None:
        """Wait until the broadcasts that have been sent so far are on disk."""
        self._is_leaving = True
        is_written = self.queue.checkpoint()
        if not is_written():
            await self._may_send.wait()
            await poll_until(self._member.reactor, is_written, SETTLE_TIMEOUT)

    def close(self) -> None:
        """Stop reading and writing, because the member is stopping."""
        self.last_position = None
        self.queue.close()

    def cursor(
        self, since: int | None, *, allow_gap: bool = False, began_ms: int = 0
    ) -> BroadcastCursor:
        """
        Return a cursor after a position, or at the end of the log. Thread-safe.

        With ``allow_gap``, the cursor reports a gap that lies right after the position
        like any later one. Otherwise that gap raises ``PositionError``. ``began_ms`` is
        the time at which the program subscribed, if that was earlier. ``allow_gap``
        also has the history reported that a cursor from before the first join omits.
        """
        if since is None:
            began_ms = began_ms or wall_ms()
            self._first_subscribed_ms = self._first_subscribed_ms or began_ms
            position = self.last_position
            if position is not None:
                position = max(position, self._appender.last_position)
            has_joined = position is not None and self._member.joined.has_fired
            history_from_ms = inf if has_joined else began_ms
            cursor = BroadcastCursor(
                self,
                position,
                history_from_ms=history_from_ms,
                reports_history=allow_gap and not has_joined,
            )
        else:
            self._validate(since, allow_gap=allow_gap)
            cursor = BroadcastCursor(self, since, history_from_ms=-inf)
        with suppress(IndexError):
            self._subscription_errors.popleft()
        return cursor

    def report_ended_subscription(self, error: Exception) -> None:
        """Make the member unhealthy until a new subscription replaces a failed one."""
        self._subscription_errors.append(error)
        self._member.warnings.check_soon()

    async def caught_up(self, seconds: float | None) -> int:
        """Wait for what the neighbors have, and return the last position, or 0."""
        return await self._wait(seconds).caught_up()

    async def flush(self, seconds: float | None) -> None:
        """Wait until other members have stored the broadcasts sent so far."""
        has_finished = self.queue.checkpoint()

        def is_written() -> bool:
            result = has_finished()
            self._member.driver.feed_unreported()
            return result

        try:
            await self._wait(seconds).flush(is_written)
        except BroadcastLostError:
            self._member.driver.feed(LossReported())
            raise

    async def read(self, after: int, known: KnownLosses | None) -> BroadcastPage:
        """Return the next few broadcasts after a position. See ``read_broadcasts``."""
        return await self.storage.read(
            partial(read_broadcasts, after=after, known=known)
        )

    async def read_recent_history(self, after: int, since_ms: int) -> RecentHistory:
        """Return the next few broadcasts of the history that is recent enough."""
        read = partial(read_recent_history, after=after, since_ms=since_ms)
        history = await self.storage.read(read)
        if not history.is_pending:
            return history
        first_ms = self._first_subscribed_ms or since_ms

        def number_some(connection: sqlite3.Connection) -> bool:
            return BroadcastTable(connection).number_history_since(first_ms)

        with suppress(StorageError):  # A full disk only prolongs the wait.
            while await self.storage.write(number_some):
                pass
        return await self.storage.read(read)

    def describe(self, page: Iterable[StoredBroadcast]) -> Iterator[BroadcastMessage]:
        """Convert stored broadcasts to the library's public type."""
        entry_key = ""
        sender = None
        for stored in page:
            item = stored.broadcast
            is_new_entry = not entry_key or item.id.index == 0
            if is_new_entry:
                entry_key = str(
                    SortPosition(order_key=item.order_key, id=item.id.entry)
                )
                sender = self._member.peer.name_of(item.id.author)
            yield BroadcastMessage(
                id=item.id,
                topic=item.topic,
                payload=item.payload,
                sender=sender,
                sent_ms=item.wall_ms,
                sort_key=f"{entry_key}{item.id.index:04x}",
                position=stored.position,
                late=stored.is_late,
            )

    def _write(self, request: BroadcastRequest) -> Deferred[list[BroadcastId]]:
        driver = self._member.driver
        if self._may_send.has_fired:
            return driver.request(request)
        return self._may_send.wait().addCallback(lambda _: driver.request(request))

    def _accept_reported_loss(self) -> None:
        # Merely repeating ``flush`` must not turn the loss into a success, but a
        # program that knows of it and carries on must be able to flush again.
        if chat_of(self._member.peer).receipts.copies.is_loss_reported:
            self._member.driver.feed(AcceptLoss())

    def _wait(self, seconds: float | None) -> Wait:
        def is_open() -> bool:
            return self.last_position is not None

        return Wait(self._member, self.storage, seconds, is_open)

    async def _wait_for_seeds(self) -> None:
        try:
            await self._member.joining.seeds.first_attempt_errors(MAX_JOIN_WAIT)
            if self.storage.stored.salvage_from is not None:
                reactor = self._member.reactor
                await poll_until(reactor, self._may_follow_salvage, MAX_SALVAGE_WAIT)
        finally:
            self._may_send.fire(None)

    def _may_follow_salvage(self) -> bool:
        member = self._member
        if self._is_leaving:
            return True
        if self.storage.is_salvaging_unconfirmed:
            return False
        member.driver.feed(AskForReceipts())
        copies = chat_of(member.peer).receipts.copies
        return not (copies.unconfirmed() and member.members.has_company())

    def _problems(self) -> Iterator[Problem]:
        # The program's threads can change the queue, so iterate over a copy.
        for error in self._subscription_errors.copy():
            yield SUBSCRIPTION_ENDED.problem(f"a subscription has ended: {error}")

    def _validate(self, since: int, *, allow_gap: bool) -> None:
        check_since(since)
        check = partial(self._check, since, allow_gap=allow_gap)
        if self.last_position is None:
            self._postponed_checks.append(check)
        else:
            check()

    def _check(self, position: int, *, allow_gap: bool) -> None:
        # This blocks for a few lookups, so that the caller itself gets the error.
        with closing(database.connect(self.storage.database.path, "ro")) as connection:
            try:
                check_position(connection, position)
            except PositionError as error:
                if not (allow_gap and is_gap(error)):
                    raise

    def _handle_delivered(self, item: object) -> None:
        if isinstance(item, DeliverBroadcasts) and self.last_position is not None:
            self.last_position = item.last_position
            self.changes.notify(None)


class BroadcastCursor:
    """
    A ``PagedSource`` that reads the log for one subscriber, at the subscriber's pace.

    Args:
        log: The log.
        position: Where to start. None stands for the end of the log when it opens.
        history_from_ms: The time of sending from which to include history. It is finite
            for a subscription to the news that began before the member had joined. Such
            history may lie before ``position``, and then comes first.
        reports_history: Whether to report a gap, once, if other history is left out. A
            slow clock makes a broadcast look older than the subscription.
    """

    def __init__(
        self,
        log: BroadcastLog,
        position: int | None,
        *,
        history_from_ms: float,
        reports_history: bool = False,
    ) -> None:
        self._log = log
        self._position = position
        self._known_losses: KnownLosses | None = None
        self._history_from_ms = history_from_ms
        self._history_position: int | None = 0 if isfinite(history_from_ms) else None
        """How far the history before the news has been read, unless that is done."""
        self._has_reported_expired_history = False
        self._reports_history = reports_history
        self._has_left_out_history = False
        self._is_wanted = False
        self._is_reading = False
        self._may_have_more = True

    def add(
        self, watcher: Callable[[BroadcastMessage | Exception], None]
    ) -> Unsubscribe:
        """Set the function that receives the broadcasts, the gaps and any failure."""
        self._watcher = watcher
        return self._log.changes.add(self._handle_change)

    def request_more(self) -> None:
        """Pass on the next page as soon as there is one. Call this on the reactor."""
        self._is_wanted = True
        self._read()

    def _handle_change(self, _: None) -> None:
        self._may_have_more = True
        self._read()

    @property
    def _is_open(self) -> bool:
        return self._log.last_position is not None

    @property
    def _owes_report(self) -> bool:
        """Whether to report left-out history, which only the first join's run does."""
        stored = self._log.storage.stored
        return self._reports_history and not (stored.history or stored.learned_floors)

    @deferred
    async def _read(self) -> None:
        if self._is_reading:
            return
        self._is_reading = True
        try:
            while self._is_wanted and self._may_have_more and self._is_open:
                await self._read_page()
        except GossipChatError as exc:
            if self._is_open:
                self._watcher(exc)
        finally:
            self._is_reading = False

    async def _read_page(self) -> None:
        if self._position is None:
            self._position = self._log.storage.stored.last_broadcast
        self._may_have_more = False
        if self._history_position is not None and self._log.storage.stored.history:
            # The first join was in an earlier run, whatever the senders' clocks say.
            self._history_position = None
            self._history_from_ms = inf
        end = inf
        if self._history_position is not None:
            # News that arrives during this check may follow history that it has missed.
            end = self._log.last_position or 0
            if await self._read_history(self._history_position, self._position):
                return
        if self._has_left_out_history and self._owes_report:
            # History ends at the join, so state that is loaded from now on reflects all
            # of it, including what has yet to be fetched.
            self._reports_history = False
            self._skip_gap(_history_left_out(self._position))
            return
        try:
            page = await self._log.read(self._position, self._known_losses)
        except PositionError as error:
            if not is_gap(error):
                raise
            self._skip_gap(error)
            return
        self._known_losses = page.known
        if self._owes_report and 0 < page.oldest_history_ms < self._history_from_ms:
            self._has_left_out_history = True
            self._may_have_more = True
        if broadcasts := [each for each in page.broadcasts if each.position <= end]:
            self._position = broadcasts[-1].position
            self._deliver(broadcasts)

    async def _read_history(self, after: int, news_position: int) -> bool:
        """Pass on the next page of recent history. Return whether news must wait."""
        history = await self._log.read_recent_history(after, int(self._history_from_ms))
        if history.has_expired and not self._has_reported_expired_history:
            self._has_reported_expired_history = True
            self._reports_history = False
            self._skip_gap(may_be_missing(news_position, go_on_from=news_position))
            return True
        if history.broadcasts:
            self._history_position = history.broadcasts[-1].position
            self._deliver(history.broadcasts)
            return True
        if history.is_final:
            self._history_position = None
        return history.is_pending

    def _deliver(self, broadcasts: list[StoredBroadcast]) -> None:
        self._may_have_more = True
        wanted = [
            stored
            for stored in broadcasts
            if not stored.is_history
            or stored.broadcast.wall_ms >= self._history_from_ms
        ]
        self._has_left_out_history |= len(wanted) < len(broadcasts)
        for message in self._log.describe(wanted):
            self._is_wanted = False
            self._watcher(message)

    def _skip_gap(self, error: PositionError) -> None:
        self._position = error.position
        self._known_losses = None
        self._may_have_more = True
        self._is_wanted = False
        self._watcher(error)


def _history_left_out(position: int) -> PositionError:
    return PositionError(
        "broadcasts from before this member's first join were left out, and may be"
        " newer than their senders' clocks say: reload any state that depends on them",
        position=position,
        is_history=True,
    )
