"""In the child: carry out the program's messages on a ``LocalMember``."""

import os
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any, NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.interfaces import IReadDescriptor
from twisted.logger import Logger, LogLevel, globalLogBeginner
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.base.errors import (
    GossipChatError,
    PartialBroadcastError,
    WaitTimeoutError,
)
from gossipchat.cluster.member.async_utils import CoalescedCall, Unsubscribe
from gossipchat.cluster.requests.events import CallResult
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.child import messages
from gossipchat.library.child.messages import Answer, Ask, ErrorRecord, ToChild
from gossipchat.library.child.offers import TaskOffers
from gossipchat.library.child.reports import Reporter
from gossipchat.library.child.sockets import (
    MAX_DATAGRAM_BYTES,
    NUMBER,
    PrivateStream,
    exit_on_error,
    try_datagram,
)
from gossipchat.library.local_member import LocalMember
from gossipchat.library.operations import require_log
from gossipchat.library.public_errors import public_error
from gossipchat.library.threads.futures import LockFreeFuture
from gossipchat.library.threads.private_reactor import PrivateReactor

log = Logger()

NEGLIGIBLE_WAIT = 0.01
"""Seconds that a request may take to get here without using up its timeout."""

RECENT_PAYLOADS = 4
"""Number of recent payloads with which an equal one shares its memory. They are
forgotten within a second."""


def serve_program(stream: socket.socket, direct: socket.socket, level: str) -> None:
    """Serve the program until it closes the stream, and then exit at once."""
    reactor = _ChildReactor()
    reactor.fireSystemEvent("startup")
    _Inbox(reactor, stream, direct, LogLevel.levelWithName(level))
    while True:
        with log.failuresHandled("unexpected error in the member's reactor"):
            reactor.run_turn()


class _ChildReactor(PrivateReactor):
    def __init__(self) -> None:
        super().__init__()
        self._thread_id = get_ident()

    def call_soon(self, function: Callable[..., object], *args: object) -> None:
        """Call a function on the reactor, and at once if the caller is on it."""
        if get_ident() == self._thread_id:
            function(*args)
        else:
            self.callFromThread(function, *args)


@implementer(IReadDescriptor)
class _Inbox:
    """Merges the messages of both sockets into the order in which they were sent."""

    def __init__(
        self,
        reactor: _ChildReactor,
        stream: socket.socket,
        direct: socket.socket,
        level: LogLevel,
    ) -> None:
        self._decoder = messages.MessageDecoder[ToChild](ToChild)
        self._direct = direct
        self._datagrams: deque[bytes] = deque()
        self._handled = 0
        """The number of the stream's messages that have been handled."""
        # Without its program, the member must look as if both had been killed.
        messages_in = PrivateStream(self._receive, on_closed=partial(os._exit, 0))
        messages_in.adopt(reactor, stream)
        self._create_server = partial(_Server, reactor, messages_in, direct, level)
        direct.setblocking(False)
        reactor.addReader(self)

    def fileno(self) -> int:
        return self._direct.fileno()

    def logPrefix(self) -> str:
        return "program"

    def connectionLost(self, reason: Failure) -> None:
        os._exit(1)

    def doRead(self) -> None:  # noqa: N802
        with suppress(BlockingIOError):
            while True:
                self._datagrams.append(self._direct.recv(MAX_DATAGRAM_BYTES))
        self._handle_due_datagrams()

    def _receive(self, stream_messages: list[bytes]) -> None:
        self.doRead()
        for data in stream_messages:
            self._handle(data)
            self._handled += 1
            self._handle_due_datagrams()

    def _handle_due_datagrams(self) -> None:
        datagrams = self._datagrams
        while datagrams and NUMBER.unpack_from(datagrams[0])[0] <= self._handled:
            self._handle(datagrams.popleft()[NUMBER.size :])

    @exit_on_error()
    def _handle(self, data: bytes) -> None:
        message = self._decoder.decode(data)
        if isinstance(message, messages.Configure):
            self._server = self._create_server(message)
        else:
            self._server.handle(message)


class _Cursor(NamedTuple):
    read: Callable[[], None]
    close: Unsubscribe


class _Server:
    def __init__(
        self,
        reactor: _ChildReactor,
        stream: PrivateStream,
        direct: socket.socket,
        level: LogLevel,
        configure: messages.Configure,
    ) -> None:
        self._reactor = reactor
        self._direct = direct
        # The broadcasts of one read are written together.
        self._member = LocalMember(configure.options, partial(reactor.callLater, 0))
        self._lifecycle = self._member.lifecycle
        self._reporter = Reporter(reactor, stream, self._member)
        self._offers = TaskOffers(reactor, self._member.tasks, self._reporter.send)
        self._unanswered: dict[int, Deferred[Any]] = {}
        self._cursors: dict[int, _Cursor] = {}
        self._first_payloads: dict[int, list[bytes]] = {}
        self._recent_payloads: deque[bytes] = deque(maxlen=RECENT_PAYLOADS)
        self._forgetting = CoalescedCall(reactor, self._recent_payloads.clear)
        self._handlers: dict[type, Callable[[Any], object]] = {
            Ask: self._ask,
            messages.FirstPayloads: self._collect,
            messages.StopWaiting: self._cancel,
            messages.DrainMember: lambda _: self._lifecycle.drain(),
            messages.StopMember: self._stop,
            messages.ReadCursor: self._read_page,
            messages.CloseCursor: lambda each: self._cursors.pop(each.cursor).close(),
            messages.SubscriptionEnded: self._report_subscription,
            messages.TakeTask: self._offers.handle_take,
            messages.EndTask: self._end_task,
            messages.KeyCommand: lambda each: self._member.keys.send(each.command),
            messages.ProgramPong: self._offers.handle_pong,
        }
        observer: Any = partial(self._reporter.send_log, least=level)
        globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
        # The calls that end with the member get their answers first.
        self._lifecycle.gone.wait().addCallback(
            lambda _: reactor.callLater(0, self._report_end)
        )

    def handle(self, message: ToChild) -> None:
        self._handlers[type(message)](message)

    def _stop(self, stop: messages.StopMember) -> None:
        if stop.is_graceful:
            self._lifecycle.leave()
        else:
            self._lifecycle.abort()

    def _cancel(self, message: messages.StopWaiting) -> None:
        self._first_payloads.pop(message.number, None)
        if message.number in self._unanswered:
            self._unanswered.pop(message.number).cancel()

    def _read_page(self, message: messages.ReadCursor) -> None:
        # Another of the program's threads may have closed the cursor.
        if message.cursor in self._cursors:
            self._cursors[message.cursor].read()

    def _collect(self, part: messages.FirstPayloads) -> None:
        payloads = self._first_payloads.setdefault(part.number, [])
        payloads.extend(map(self._share, part.payloads))

    def _end_task(self, end: messages.EndTask) -> None:
        end.data = end.data and self._share(end.data)
        self._offers.handle_end(end)

    def _share(self, payload: bytes) -> bytes:
        """Return one copy of a payload that the program sends again and again."""
        if len(payload) <= messages.MAX_COPIED_BYTES:
            return payload
        for recent in self._recent_payloads:
            if recent == payload:
                return recent
        self._recent_payloads.append(payload)
        self._forgetting.schedule(1)
        return payload

    def _report_subscription(self, ended: messages.SubscriptionEnded) -> None:
        self._member.report_ended_subscription(ended.error.to_error())

    def _ask(self, ask: Ask) -> None:
        if isinstance(ask.question, messages.WriteBroadcasts):
            self._write_broadcasts(ask, ask.question)
            return

        def finish(result: object) -> None:
            if self._unanswered.pop(ask.number, None) is None:
                return
            if not isinstance(result, Failure):
                self._answer(ask, result, None)
                return
            if not isinstance(result.value, GossipChatError):
                log.failure("unexpected error in the member's process", result)
            self._answer(ask, None, result.value)

        self._unanswered[ask.number] = maybeDeferred(self._carry_out, ask.question)
        self._unanswered[ask.number].addBoth(finish)

    def _carry_out(self, question: messages.Question) -> Any:
        member = self._member
        match question:
            case messages.SendCall():
                return self._send_call(question)
            case messages.WriteKey(write):
                return self._lifecycle.running().kv.write(write)
            case messages.Invoke(method, args, kwargs):
                return getattr(member.operations, method)(*args, **kwargs)
            case messages.StartMember():
                return self._lifecycle.start(self._reactor)  # type: ignore[arg-type, unused-ignore]
            case messages.LoadStore(seconds, require, stale):
                loading = member.load_store(seconds, require, stale=stale)
                return loading.addCallback(self._follow_store)
            case messages.OpenCursor():
                self._open_cursor(question)
            case messages.SetHandler(name, concurrency):
                member.tasks.set_concurrency(name, concurrency)
        return None

    def _send_call(self, question: messages.SendCall) -> Deferred[bytes]:
        """Send a request. A raised error's traceback would keep the payload alive."""
        call = question.call
        if (payload := self._share(call.payload)) is not call.payload:
            question.call = call = replace(call, payload=payload)
        waited = time.monotonic() - question.asked_at
        if waited >= NEGLIGIBLE_WAIT:
            if waited >= call.timeout:
                return fail(question.expired_error())
            call = replace(call, timeout=call.timeout - waited)
        if not self._lifecycle.has_joined:
            return self._member.send_call(call)

        def unwrap(result: CallResult) -> bytes | Failure:
            if isinstance(result.value, bytes):
                return result.value
            error = result.value
            if isinstance(error, WaitTimeoutError):
                # The member knows only the part of the timeout that was left.
                whole = f"within {question.call.timeout:g} s"
                error.args = (str(error).replace(f"within {call.timeout:g} s", whole),)
            return Failure(public_error(error))

        return self._lifecycle.running().requests.call(call).addCallback(unwrap)

    def _follow_store(self, _: object) -> None:
        self._reporter.follow_store(self._lifecycle.readable().kv.machine.table)

    def _open_cursor(self, question: messages.OpenCursor) -> None:
        send_item = partial(self._reporter.send_item, question.cursor)
        try:
            cursor = require_log(self._member.log).cursor(
                question.since, allow_gap=question.allow_gap, began_ms=question.began_ms
            )
        except GossipChatError as error:
            # A program that has not waited for the answer gets this as the first item.
            self._cursors[question.cursor] = _Cursor(
                partial(send_item, error), lambda: None
            )
            raise
        self._cursors[question.cursor] = _Cursor(
            cursor.request_more, cursor.add(send_item)
        )

    def _write_broadcasts(self, ask: Ask, question: messages.WriteBroadcasts) -> None:
        future: LockFreeFuture[Any] = LockFreeFuture()
        payloads = [*self._first_payloads.pop(ask.number, ()), *question.payloads]
        call = BroadcastCall(
            topic=question.topic,
            payloads=payloads,
            future=future,
            # Otherwise each answer for the stream would wake the reactor by itself.
            is_on_reactor=not ask.is_direct,
        )

        def finish() -> None:
            error = future.exception()
            # The program builds this error from the IDs, and so keeps its cause.
            is_partial = error is not None and isinstance(error, PartialBroadcastError)
            self._answer(
                ask, call.ids, error.__cause__ if error and is_partial else error
            )

        future.when_done(finish)
        try:
            self._member.queue_broadcasts(call)
        except GossipChatError as error:
            future.set_exception(error)

    def _answer(self, ask: Ask, value: object, error: BaseException | None) -> None:
        """Send an answer. Any thread may call this."""
        record = None if error is None else ErrorRecord.of(error)
        answer = Answer(ask.number, value, record)
        # An error may be due to a stop, which the program's reads must show by then.
        may_overtake = ask.is_direct and error is None
        if may_overtake and try_datagram(self._direct, messages.encode_message(answer)):
            return
        self._reactor.call_soon(self._reporter.send, answer)

    def _report_end(self) -> None:
        loss = self._lifecycle.loss
        record = None if loss is None else ErrorRecord.of(loss)
        self._reporter.send(messages.MemberEnded(record))
