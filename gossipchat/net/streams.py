"""memberlist's streams: one message and its answer over a connection of their own."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock, execute
from twisted.internet.protocol import connectionDone
from twisted.internet.threads import deferToThreadPool
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError, GossipChatError, PeerError, Unreachable
from gossipchat.membership.events import StreamReceived
from gossipchat.net.connections import NetContext, TcpConnection
from gossipchat.types import Address
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import Err, Message, PushPull
from gossipchat.wire.streams import StreamReader, encode_stream

HEAVY_MEMBERS = 16
"""A thread encodes a push/pull of so many: 3 KiB, which take 1.5 ms to compress."""
LARGE_MEMBERS, LARGE_BYTES = 512, 65_536
"""From here on the work takes 0.1 s and more."""


class Streams:
    """Asks others by stream, and tells as ``StreamReceived`` what they ask."""

    def __init__(self, net: NetContext, keyring: KeyRing | None, label: bytes) -> None:
        self.net = net
        self.keyring = keyring
        self.label = label
        self._numbers = count(1)
        self._unanswered: dict[int, MessageStream] = {}
        self._small_work, self._large_work = DeferredLock(), DeferredLock()

    def ask(self, to: Address, message: Message, timeout: float) -> Deferred[Message]:
        """
        Dial *to*, send *message* (Ping or PushPull), fire with the one answer.

        Fails within *timeout* seconds with PeerError (an Err's words, nonsense), or
        its kind Unreachable, whose ``refused`` tells that nothing listens there.
        """

        def too_slow() -> None:
            verb = "reachable" if stream.transport is None else "answering"
            stream.abort(Unreachable(f"{to} was not {verb} within {timeout:g} s"))

        def answered(answer: Message | Failure) -> Any:
            # A peer that answers without reading the question must not keep it open.
            grace = 0 if isinstance(answer, Failure) else self.net.config.close_grace
            stream.set_timer(grace, stream.abort)
            if isinstance(answer, Err):
                raise PeerError(f"{to} refused the stream: {answer.error[:200]}")
            return answer

        stream = MessageStream(self, to, dialled=True)
        stream.set_timer(timeout, too_slow)
        stream.encode(message).addCallback(stream.dial).addErrback(stream.settle)
        return stream.outcome.addBoth(answered)

    def accept(self, source: Address) -> MessageStream:
        """The protocol for a caller that speaks memberlist."""
        stream = MessageStream(self, source, dialled=False)
        self.net.callers.take(stream)
        limit = self.net.config.stream_timeout
        too_slow = PeerError(f"a stream that was not whole after {limit:g} s")
        stream.set_timer(limit, stream.abort, too_slow)
        stream.outcome.addCallback(self._asked, stream).addErrback(self._refuse, stream)
        return stream

    def answer(self, number: int, message: Message | None) -> None:
        """Send *message* on a stream, while its ``StreamReceived`` is being handled."""
        if stream := self._unanswered.pop(number, None):
            self._close(stream, message)

    def run(self, work: Callable[[], Any], heavy: bool, large: bool) -> Deferred[Any]:
        """
        Do *work* at once, or in a thread if it is *heavy*. Threads share an interpreter
        with the reactor, so messages that are made to take long wait behind each other;
        but small ones don't wait behind *large* ones.
        """
        if not heavy:
            return execute(work)
        reactor = self.net.reactor
        queue = self._large_work if large else self._small_work
        return queue.run(deferToThreadPool, reactor, reactor.getThreadPool(), work)

    def _asked(self, message: Message, stream: MessageStream) -> None:
        number = next(self._numbers)
        self._unanswered[number] = stream
        self.net.counters["streams.received"] += 1
        try:
            self.net.tell(StreamReceived(number, stream.address, message))
        finally:
            self.answer(number, None)

    def _refuse(self, why: Failure, stream: MessageStream) -> None:
        """Say what memberlist says; to those of another label nothing at all."""
        is_told = isinstance(why.value, DecodeError) and why.value.where != "label"
        self._close(stream, Err(str(why.value)) if is_told else None)
        if why.trap(Unreachable, PeerError) is PeerError:  # hanging up is no mistake
            self.net.refuse("streams.dropped", stream.address, why.value)

    def _close(self, stream: MessageStream, answer: Message | None) -> None:
        """Close when *answer* is written; cut it when that takes too long."""
        stream.set_timer(self.net.config.stream_timeout, stream.abort)
        if answer is not None:
            sent = stream.encode(answer).addCallback(stream.transport.write)
            sent.addErrback(Failure.trap, GossipChatError)
            sent.addCallback(lambda _: stream.transport.loseConnection())
        elif not stream.is_ended:
            stream.transport.loseConnection()


class MessageStream(TcpConnection):
    """Either end of a stream. Its outcome is the one message that the peer sends."""

    def __init__(self, streams: Streams, address: Address, dialled: bool) -> None:
        super().__init__(streams.net, address)
        self._streams = streams
        self._dialled = dialled
        self._question = b""
        self._unsent: Message | None = None
        self._reader: StreamReader | None
        self._reader = StreamReader(streams.keyring, streams.label, dialled)
        self._size = 0
        self._is_whole = False

    def encode(self, message: Message) -> Deferred[bytes]:
        """The bytes of *message*; none if the peer has gone before it has its turn."""

        def work() -> bytes:
            unsent, self._unsent = self._unsent, None
            how = streams.keyring, streams.label, not self._dialled
            return b"" if unsent is None else encode_stream(unsent, *how)

        streams, self._unsent = self._streams, message
        members = len(message.nodes) if isinstance(message, PushPull) else 0
        return streams.run(work, members >= HEAVY_MEMBERS, members >= LARGE_MEMBERS)

    def forget(self) -> None:
        self._unsent = None  # or who asks and hangs up would fill the thread's queue
        super().forget()

    def dial(self, question: bytes) -> None:
        self._question = question
        self.connect()

    def settle(self, result: object) -> None:
        self._reader = None  # also while it waits for a thread: it may hold megabytes
        self.net.stream_bytes.release(self)
        super().settle(result)

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.write(self._question)
        self._question = b""

    def dataReceived(self, data: bytes) -> None:
        if self._is_whole or (reader := self._reader) is None:
            return  # bytes behind the message; reading them lets our answer arrive
        self._size += len(data)
        if not self._dialled:
            self.net.stream_bytes.take(self, len(data))
        try:
            self._is_whole = not self.is_ended and reader.feed(data)
        except DecodeError as problem:
            self.settle(Failure(problem))
        if self._is_whole:
            if self._dialled:
                self.transport.loseConnection()
            large = self._size >= LARGE_BYTES
            self._streams.run(self._decode, reader.heavy, large).addBoth(self.settle)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        if not (self._dialled and self._is_whole):
            why = "without an answer: see whether its label and keys are ours"
            self.abort(Unreachable(f"{self.address} closed the stream {why}"))

    def _decode(self) -> Message | Failure | None:
        try:
            return reader.finish() if (reader := self._reader) else None
        except DecodeError as problem:
            # Its tracebacks hold the stream's bytes, in a cycle with the thread's
            # frame: they would count for no quota, and wait for the garbage collector.
            problem.__context__ = problem.__cause__ = None
            return Failure(problem.with_traceback(None))
