"""
In the child: tell the program what its member has done.

The program may read nothing for hours. Its copies of the tables then cost only the
names of what has changed, and other news is buffered up to a limit.
"""

import select
import time
from collections.abc import Mapping
from typing import Any

from twisted.logger import LogEvent, LogLevel, formatEvent

from gossipchat.base.types import NodeName
from gossipchat.cluster.handover.events import KeysGranted, News, ViewCurrent
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.member.async_utils import CoalescedCall
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.requests.messages import MAX_INLINE_BYTES
from gossipchat.library.child import messages
from gossipchat.library.child.messages import ToProgram, encode_message
from gossipchat.library.child.sockets import PrivateStream, exit_on_error
from gossipchat.library.keys.member_view import CandidateUpdate
from gossipchat.library.local_member import LocalMember
from gossipchat.library.subscriptions import MAX_UNREAD_BYTES
from gossipchat.library.threads.python_logging import is_for_program

_NEWS = (
    messages.CandidatesReport,
    messages.ChangeReport,
    messages.EventReport,
    messages.LogReport,
)
"""The messages that the program has not asked for, and that have no other bound."""

CONFIRMATION_CHECK_INTERVAL = 0.05
"""Seconds between checks whether a neighbor has stored the member's writes."""

MAX_WRITE_WAIT = 0.05
"""Seconds for which a turn waits for the program to read large replies. Otherwise, the
member would read them from the network faster than it passes them on. The wait is too
short to delay a probe's answer much, in case the program hangs."""


class Reporter:
    """
    Writes messages to the stream, each after the state that the program must see first.

    It is also the stream's producer, which Twisted pauses while the program lags.
    """

    def __init__(
        self, reactor: Any, stream: PrivateStream, member: LocalMember
    ) -> None:
        self._reactor = reactor
        self._stream = stream
        self._member = member
        self._flushing = CoalescedCall(reactor, self._flush)
        self._rechecking = CoalescedCall(reactor, self._note_stage)
        self._may_have_only_copy = False
        """Spares most messages a check that can take as long as there are writes."""
        self._queue: list[ToProgram] = []
        self._stage: messages.StageReport | None = None
        self._snapshots: dict[NodeName, Member | None] = {}
        self._key_states: dict[int | None, News] = {}
        """The latest grants of each subscription, and the latest ``ViewCurrent``."""
        self._table: Table | None = None
        self._changed_keys: dict[str, None] = {}
        self._have_runs_changed = False
        self._is_paused = False
        self._unread_bytes = 0
        """The size of the news that was written since the stream was paused."""

        stream.transport.registerProducer(self, True)
        lifecycle = member.lifecycle
        for signal in (lifecycle.started, lifecycle.joined, lifecycle.stopping):
            signal.wait().addBoth(lambda _: self._note_stage())
        member.view.snapshots.add(self._note_snapshot)
        member.view.candidates.add(self._send_candidates)
        member.keys.news.add(self._send_key_news)
        member.view.changes.add(lambda each: self.send(messages.ChangeReport(each)))
        member.events.add(lambda each: self.send(messages.EventReport(each)))

    def send(self, message: ToProgram) -> None:
        """Send a message at the end of this turn."""
        self._note_stage()
        if not (self._is_dropping_news and isinstance(message, _NEWS)):
            self._queue.append(message)

    def send_item(self, cursor: int, item: Any) -> None:
        """Send a cursor's broadcast or error, in one page with the rest of its turn."""
        page = self._queue[-1] if self._queue else None
        if not isinstance(page, messages.CursorPage) or page.cursor != cursor:
            page = messages.CursorPage(cursor, [])
            self.send(page)
        if isinstance(item, Exception):
            page.items.append((None, messages.ErrorRecord.of(item)))
        else:
            page.items.append((item, None))

    def send_log(self, event: LogEvent, *, least: LogLevel) -> None:
        """Pass on a log event. Any thread may call this."""
        level = event.get("log_level", LogLevel.info)
        if level >= LogLevel.error or (level >= least and is_for_program(event)):
            text = formatEvent(event)
            if failure := event.get("log_failure"):
                text += "\n" + failure.getTraceback().rstrip()
            self._reactor.call_soon(self.send, messages.LogReport(level.name, text))

    def follow_store(self, table: Table) -> None:
        """Send all rows of the store, and then their changes."""
        if self._table is None:
            self._table = table
            self._changed_keys = dict.fromkeys(row.key for row in table)
            table.on_row = self._note_row
            table.on_runs = self._note_runs
            self._note_runs()

    # --- Twisted's IPushProducer ------------------------------------------------------

    def pauseProducing(self) -> None:
        """Note that the program is not keeping up."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Note that the program has read nearly everything."""
        has_dropped_news = self._is_dropping_news
        self._is_paused = False
        self._unread_bytes = 0
        if has_dropped_news:
            live_tags = self._member.view.live_tags()
            tags = {name: dict(each) for name, each in live_tags.items()}
            self.send(messages.NewsMissed(tags))
        self._send_key_states()
        self._flushing.schedule(0)

    def stopProducing(self) -> None:
        """Do nothing, because the process is about to end."""

    # --- Collecting -------------------------------------------------------------------

    @property
    def _is_dropping_news(self) -> bool:
        return self._unread_bytes > MAX_UNREAD_BYTES

    def _note_stage(self) -> None:
        # This keeps its place among the candidates, or a member that has joined would
        # seem to be alone for a moment, and to own every key.
        lifecycle = self._member.lifecycle
        local = lifecycle.member
        identity = None
        if local is not None:
            identity = messages.OwnIdentity(local.name, local.key, local.address)
        self._may_have_only_copy = self._may_have_only_copy and lifecycle.has_only_copy
        if self._may_have_only_copy:
            self._rechecking.schedule(CONFIRMATION_CHECK_INTERVAL)
        stage = messages.StageReport(
            stage=lifecycle.stage,
            member=identity,
            has_started=lifecycle.started.has_fired and local is not None,
            has_joined=lifecycle.has_joined,
            has_only_copy=self._may_have_only_copy,
            failure_reason=lifecycle.failure_reason,
        )
        if stage != self._stage:
            self._stage = stage
            self._queue.append(stage)
        self._flushing.schedule(0)

    def _note_snapshot(self, snapshot: tuple[NodeName, Member | None]) -> None:
        name, member = snapshot
        self._snapshots[name] = member
        self._note_stage()

    def _note_row(self, key: str) -> None:
        row = None if self._table is None else self._table.get(key)
        self._may_have_only_copy |= row is not None and not row.is_owned
        self._changed_keys[key] = None
        self._flushing.schedule(0)

    def _note_runs(self) -> None:
        self._have_runs_changed = True
        self._flushing.schedule(0)

    def _send_candidates(self, update: CandidateUpdate) -> None:
        if update:
            members = {name: _copy(tags) for name, tags in update.items()}
            self.send(messages.CandidatesReport(members))

    def _send_key_news(self, news: News) -> None:
        if isinstance(news, ViewCurrent | KeysGranted):
            subject = None if isinstance(news, ViewCurrent) else news.subscription
            self._key_states[subject] = news
            if not self._is_paused:
                self._send_key_states()
        else:
            # The program gets an item only when it has finished with the last.
            self._send_key_states()
            self.send(messages.KeyNews(news))

    def _send_key_states(self) -> None:
        while self._key_states:
            self.send(messages.KeyNews(self._key_states.popitem()[1]))

    # --- Writing ----------------------------------------------------------------------

    @exit_on_error()
    def _flush(self) -> None:
        queue = self._queue
        self._queue = []
        if self._snapshots and (queue or not self._is_paused):
            self._write(messages.SnapshotsReport(self._snapshots), is_news=True)
            self._snapshots = {}
        # A call's result may depend on the rows, and a program loads the keys it gains.
        kinds = (messages.Answer, messages.KeyNews)
        needs_rows = any(isinstance(each, kinds) for each in queue)
        if self._table is not None and (needs_rows or not self._is_paused):
            self._write_rows(self._table)
        for message in queue:
            self._write(message, is_news=isinstance(message, _NEWS))
        if self._is_paused and any(map(_is_large_reply, queue)):
            self._wait_for_program()

    def _wait_for_program(self) -> None:
        transport = self._stream.transport
        deadline = time.monotonic() + MAX_WRITE_WAIT
        while self._is_paused and (remaining := deadline - time.monotonic()) > 0:
            select.select([], [transport], [], remaining)
            transport.doWrite()

    def _write_rows(self, table: Table) -> None:
        if not (self._changed_keys or self._have_runs_changed):
            return
        report = messages.RowsReport(
            rows=[row for key in self._changed_keys if (row := table.get(key))],
            removed=[key for key in self._changed_keys if table.get(key) is None],
            runs=list(table.runs) if self._have_runs_changed else None,
        )
        self._changed_keys = {}
        self._have_runs_changed = False
        self._write(report, is_news=False)

    def _write(self, message: ToProgram, *, is_news: bool) -> None:
        data = encode_message(message)
        if is_news and self._is_paused:
            self._unread_bytes += len(data)
        self._stream.send(data)


def _is_large_reply(message: ToProgram) -> bool:
    value = message.value if isinstance(message, messages.Answer) else None
    return isinstance(value, bytes) and len(value) > MAX_INLINE_BYTES


def _copy(tags: Mapping[str, str] | None) -> dict[str, str] | None:
    return None if tags is None else dict(tags)
