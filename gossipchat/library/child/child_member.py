"""A member that runs in a child process, as its program sees it."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import cache, partial, wraps
from inspect import signature
from itertools import count
from typing import Any, cast, get_args, get_type_hints

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger, LogLevel

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import GossipChatError, SlowConsumerError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.cluster.handover.events import Command, News
from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.key_value import OnWritten
from gossipchat.cluster.member.kv_watch import StoreReader
from gossipchat.cluster.member.requests import OnResult
from gossipchat.cluster.requests.events import Call, CallResult, CancelCall
from gossipchat.library.argument_checks import check_since
from gossipchat.library.broadcasts.call import BroadcastCall, finish_calls
from gossipchat.library.broadcasts.message import BroadcastMessage
from gossipchat.library.child import messages
from gossipchat.library.child.child_lifecycle import ChildLifecycle
from gossipchat.library.child.child_store import ChildStore
from gossipchat.library.child.child_tasks import ChildTasks, WhenResponsive
from gossipchat.library.child.link import ChildLink
from gossipchat.library.child.messages import Answer, ErrorRecord, Question
from gossipchat.library.child.process import check_can_start_child
from gossipchat.library.keys.member_view import ProgramView
from gossipchat.library.operations import Operations, require_log
from gossipchat.library.options import MemberOptions
from gossipchat.library.public_errors import deferred_api
from gossipchat.library.stages import LifeStage
from gossipchat.library.subscriptions import ITEMS_DROPPED, PagedSource
from gossipchat.library.threads.futures import LockFreeFuture
from gossipchat.library.threads.member_thread import is_member_thread

log = Logger()


class ChildMember:
    """
    The ``MemberAccess`` for ``process=True``. That class documents the methods.

    Args:
        options: The program's arguments.
        when_responsive: As for ``ChildTasks``.
    """

    def __init__(self, options: MemberOptions, when_responsive: WhenResponsive) -> None:
        check_can_start_child()
        options.parse()  # An invalid argument is the constructor's error.
        self.lifecycle = ChildLifecycle()
        self._link = link = self.lifecycle.link
        self.view = link.view = ProgramView(self.lifecycle)
        self.events: Watchers[UserEvent] = Watchers()
        self.tasks = ChildTasks(link, self._tell, when_responsive)
        self.keys = _ChildKeys(link)
        self.operations = cast(Operations, _ForwardedOperations(link))
        self._log_link = link if options.broadcasts else None
        self._store: ChildStore | None = None
        self._calls: dict[Hashable, LockFreeFuture[Answer]] = {}
        self._written_calls: list[BroadcastCall] = []
        self._cursor_numbers = count()
        self._cursors: dict[int, _ChildCursor] = {}
        link.handlers |= {
            messages.SnapshotsReport: self._apply_snapshots,
            messages.CandidatesReport: self._apply_candidates,
            messages.RowsReport: self._apply_rows,
            messages.ChangeReport: lambda each: self.view.changes.notify(each.change),
            messages.EventReport: lambda each: self.events.notify(each.event),
            messages.LogReport: _log,
            messages.NewsMissed: self._handle_missed_news,
            messages.CursorPage: self._deliver_page,
        }
        link.send(messages.Configure(options))

    def catch_up(self) -> Deferred[None]:
        """Wait until the reads reflect what the member has been told so far."""
        return self._link.ask_on_reactor(messages.AwaitReports()).addBoth(
            lambda _: None
        )

    def load_store(
        self, seconds: float | None, require: Sequence[str], *, stale: bool
    ) -> Deferred[StoreReader]:
        """Wait until the key-value store is loaded, and has been copied."""

        def describe(_: object) -> StoreReader:
            self.lifecycle.readable()
            return cast(ChildStore, self._store)

        store = self._store
        has_keys = store is not None and None not in map(store.get, require)
        if has_keys and self.lifecycle.stage is LifeStage.STOPPED:
            return succeed(None).addCallback(describe)
        question = messages.LoadStore(seconds, tuple(require), stale)
        return self._link.ask_on_reactor(question).addCallback(describe)

    def queue_write(self, write: Write, on_written: OnWritten) -> None:
        """Have a write made. Its result follows the report of its row."""
        future = self._link.ask(messages.WriteKey(write))

        def finish() -> None:
            try:
                result = future.result().result()
            except GossipChatError as error:
                result = error.with_traceback(None)
            on_written(result)

        future.when_done(finish)

    # --- Requests ---------------------------------------------------------------------

    def send_call(self, call: Call) -> Deferred[bytes]:
        """Send a request once the member has joined, and return the reply."""
        return self._link.ask_on_reactor(messages.SendCall(replace(call, token=None)))

    def submit_call(self, item: Call | CancelCall, *, may_block: bool = False) -> None:
        """Send or cancel a request. Its token gets the result."""
        token = cast(OnResult, item.token)
        if isinstance(item, CancelCall):
            if future := self._calls.pop(token, None):
                future.cancel()
            return

        def finish(get_answer: Callable[[], Answer]) -> None:
            try:
                value = get_answer().result()
            except GossipChatError as error:
                value = error.with_traceback(None)
            # A traceback or a token would form a cycle, which keeps the payloads.
            token(CallResult(None, value))

        def finish_unless_canceled() -> None:
            if future := self._calls.pop(token, None):
                finish(future.result)

        question = messages.SendCall(replace(item, token=None))
        if may_block:
            finish(partial(self._link.wait, question))
        else:
            self._calls[token] = self._link.ask(question)
            self._calls[token].when_done(finish_unless_canceled)

    # --- Broadcasts -------------------------------------------------------------------

    def queue_broadcasts(self, call: BroadcastCall, *, may_block: bool = False) -> None:
        """Have a call's broadcasts written, and its future finished."""
        link = require_log(self._log_link)
        self.lifecycle.running()
        question = messages.WriteBroadcasts(call.topic, tuple(call.payloads))
        if may_block:
            finish_calls([call], _take_ids(call, link.wait(question)))
        else:
            future = link.ask(question)
            future.when_done(partial(self._finish_broadcasts, call, future))

    def _finish_broadcasts(
        self, call: BroadcastCall, future: LockFreeFuture[Answer]
    ) -> None:
        error = future.exception() or _take_ids(call, future.result())
        if error is not None or not is_member_thread():
            finish_calls([call], error)
            return
        # The calls that were written together wake their event loop only once.
        if not self._written_calls:
            self.lifecycle.reactor.callLater(0, self._finish_written_calls)
        self._written_calls.append(call)

    def _finish_written_calls(self) -> None:
        calls = self._written_calls
        self._written_calls = []
        finish_calls(calls)

    def cursor(
        self, since: int | None, *, allow_gap: bool
    ) -> PagedSource[BroadcastMessage]:
        """Return a source of broadcasts."""
        link = require_log(self._log_link)
        if since is not None:
            check_since(since)
            since = int(since)  # The child would not take a bool.
        number = next(self._cursor_numbers)
        answer = self._tell(messages.OpenCursor(number, since, allow_gap, wall_ms()))
        if answer is not None:
            answer.result()
        return _ChildCursor(link, number, self._cursors)

    def report_ended_subscription(self, error: Exception) -> None:
        """Make the member unhealthy until a new subscription replaces a failed one."""
        self._link.send(messages.SubscriptionEnded(ErrorRecord.of(error)))

    def _tell(self, question: Question) -> Answer | None:
        """
        Send a question, and wait for the answer if the member is running.

        Otherwise, what the program does next could reach the child first, by way of
        another member.
        """
        if self.lifecycle.member is None or is_member_thread():
            self._link.ask(question)
            return None
        try:
            return self._link.wait(question)
        except GossipChatError:
            return None  # The member has stopped, which the program learns elsewhere.

    # --- The child's reports ----------------------------------------------------------

    def _apply_snapshots(self, report: messages.SnapshotsReport) -> None:
        for name, member in report.members.items():
            self.view.set_snapshot(name, member)

    def _apply_candidates(self, report: messages.CandidatesReport) -> None:
        for name, tags in report.members.items():
            self.view.set_candidate(name, tags)

    def _apply_rows(self, report: messages.RowsReport) -> None:
        self._store = self._store or ChildStore(self.lifecycle.reactor)
        self._store.apply(report)

    def _handle_missed_news(self, missed: messages.NewsMissed) -> None:
        members = {**dict.fromkeys(self.view.live_tags()), **missed.candidates}
        self._apply_candidates(messages.CandidatesReport(members))
        streams: list[Watchers[Any]] = [self.view.changes, self.events]
        for stream in streams:
            stream.notify(SlowConsumerError(ITEMS_DROPPED))

    def _deliver_page(self, page: messages.CursorPage) -> None:
        cursor = self._cursors.get(page.cursor)
        if cursor is not None:
            cursor.deliver(page)


class _ChildKeys:
    """The ``KeySource`` for the child's handover."""

    def __init__(self, link: ChildLink) -> None:
        self.news: Watchers[News] = Watchers()
        self._link = link
        link.handlers[messages.KeyNews] = lambda each: self.news.notify(each.news)

    def send(self, command: Command) -> None:
        self._link.send(messages.KeyCommand(command))


class _ChildCursor:
    """A ``PagedSource`` for one of the child's cursors."""

    def __init__(
        self, link: ChildLink, number: int, cursors: dict[int, _ChildCursor]
    ) -> None:
        self._link = link
        self._number = number
        self._cursors = cursors
        self._watchers: Watchers[BroadcastMessage | Exception] = Watchers(self._close)
        self._is_wanted = False

    def add(
        self, watcher: Callable[[BroadcastMessage | Exception], None]
    ) -> Unsubscribe:
        self._cursors[self._number] = self
        return self._watchers.add(watcher)

    def request_more(self) -> None:
        if not self._is_wanted:
            self._is_wanted = True
            self._link.send(messages.ReadCursor(self._number))

    def deliver(self, page: messages.CursorPage) -> None:
        self._is_wanted = False
        for message, error in page.items:
            self._watchers.notify(message or cast(ErrorRecord, error).to_error())

    def _close(self) -> None:
        del self._cursors[self._number]
        self._link.send(messages.CloseCursor(self._number))


class _ForwardedOperations:
    """Stands in for the child's ``Operations``."""

    def __init__(self, link: ChildLink) -> None:
        self.link = link

    def __getattr__(self, method: str) -> Callable[..., Deferred[Any]]:
        return partial(_forwarder(method), self)


@cache
def _forwarder(name: str) -> Callable[..., Deferred[Any]]:
    """Return a method whose arguments and result have the types of an operation's."""
    method = getattr(Operations, name)
    (result_type,) = get_args(get_type_hints(method)["return"])
    parameters = signature(method)
    has_timeout = "timeout" in parameters.parameters

    @deferred_api
    @wraps(method)
    def forward(self: _ForwardedOperations, *args: Any, **kwargs: Any) -> Deferred[Any]:
        question = messages.Invoke(name, args, kwargs)
        if has_timeout:
            call = parameters.bind(self, *args, **kwargs)
            call.apply_defaults()
            timeout = call.arguments["timeout"]
            # A query has a time limit even if its caller gives none.
            question.timeout = 0 if name == "query" and timeout is None else timeout
        return self.link.ask_on_reactor(question, result_type)

    return forward


def _take_ids(call: BroadcastCall, answer: Answer) -> Exception | None:
    """Give a call the IDs of its broadcasts that are on disk, and return any error."""
    call.ids = msgspec.convert(answer.value or [], list[BroadcastId])
    return None if answer.error is None else answer.error.to_error()


def _log(report: messages.LogReport) -> None:
    log.emit(LogLevel.levelWithName(report.level), "{text}", text=report.text)
