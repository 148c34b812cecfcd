"""memberlist's streams: one message and its answer over a connection of their own."""

from collections.abc import Callable
from typing import Any, Self

from twisted.internet.defer import Deferred, execute
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError, GossipChatError, PeerError, UnreachableError
from gossipchat.membership import events
from gossipchat.net.connections import NetContext, TcpConnection
from gossipchat.types import Address
from gossipchat.wire.memberlist import Err, Message, PushPull
from gossipchat.wire.streams import StreamReader, encode_stream

LARGE_MEMBERS = 512
"""A thread encodes a push/pull of so many, which may take 5 ms."""
LARGE_BYTES = 65_536
"""From here on decoding may take 0.1 s and more."""


class MessageStream(TcpConnection):
    """Either end of a stream. Its outcome is the one message that the peer sends."""

    def __init__(self, net: NetContext, address: Address, dialled: bool) -> None:
        super().__init__(net, address)
        self._dialled = dialled
        self._question = b""
        self._unsent: Message | None = None
        self._reader: StreamReader | None
        self._reader = StreamReader(net.keyring, net.label, dialled)
        self._size = 0
        self._is_whole = self._is_answered = False

    def ask(self, asked: events.OpenStream) -> None:
        """Dial, and send a message; ``StreamResponseReceived`` or ``StreamFailed`` follows."""

        def too_slow() -> None:
            verb = "reachable" if self.transport is None else "answering"
            why = f"{asked.to} was not {verb} within {asked.timeout:g} s"
            self.abort(UnreachableError(why))

        def answered(answer: Message) -> None:
            if isinstance(answer, Err):
                raise PeerError(f"{asked.to} refused the stream: {answer.error[:200]}")
            # A peer that answers without reading the question must not keep it open.
            self.set_timer(self.net.config.close_grace, self.abort)
            self.net.emit(events.StreamResponseReceived(asked.stream, answer))

        def failed(why: Failure) -> None:
            self.set_timer(0, self.abort)
            refused = isinstance(why.value, UnreachableError) and why.value.refused
            self.net.emit(events.StreamFailed(asked.stream, str(why.value), refused))

        self.set_timer(asked.timeout, too_slow)
        self.outcome.addCallback(answered).addErrback(failed)
        self._encode(asked.message).addCallback(self._dial).addErrback(self.settle)

    def accept(self) -> Self:
        """Tell what the caller asks as ``StreamReceived``, whose ``stream`` this is."""
        self.net.connection_quota.acquire(self)
        limit = self.net.config.stream_timeout
        too_slow = PeerError(f"a stream that was not whole after {limit:g} s")
        self.set_timer(limit, self.abort, too_slow)
        self.outcome.addCallback(self._asked).addErrback(self._refuse)
        return self

    def respond(self, message: Message | None) -> None:
        """Send *message* and close, within a time limit. The first call counts."""
        if self._is_answered or self.is_ended:
            return
        self._is_answered = True
        self.set_timer(self.net.config.stream_timeout, self.abort)
        sent = self._encode(message).addCallback(self.transport.write)
        sent.addErrback(Failure.trap, GossipChatError)
        sent.addCallback(lambda _: self.transport.loseConnection())

    def _asked(self, message: Message) -> None:
        self.net.emit(events.StreamReceived(self, self.address, message))
        self.respond(None)

    def _refuse(self, why: Failure) -> None:
        """Say what memberlist says; to those of another label nothing at all."""
        is_told = isinstance(why.value, DecodeError) and why.value.where != "label"
        self.respond(Err(str(why.value)) if is_told else None)
        self.refuse(why, "streams.dropped")

    def forget(self) -> None:
        self._unsent = None  # or who asks and hangs up would fill the thread's queue
        super().forget()

    def _dial(self, question: bytes) -> None:
        self._question = question
        self.connect()

    def settle(self, result: object) -> None:
        self._reader = None  # also while it waits for a thread: it may hold megabytes
        self.net.stream_bytes_quota.held.pop(self, None)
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
            self.net.stream_bytes_quota.acquire(self, len(data))
        try:
            self._is_whole = not self.is_ended and reader.feed(data)
        except DecodeError as problem:
            self.settle(Failure(problem))
        if self._is_whole:
            if self._dialled:
                self.transport.loseConnection()
            large = self._size >= LARGE_BYTES
            self._run(self._decode, reader.is_expensive, large).addBoth(self.settle)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        if not (self._dialled and self._is_whole):
            why = "without an answer: see whether its label and keys are ours"
            self.abort(UnreachableError(f"{self.address} closed the stream {why}"))

    def _run(self, work: Callable[[], Any], heavy: bool, large: bool) -> Deferred[Any]:
        """
        Do *work* at once, or in a thread if it is *heavy*. Threads share an interpreter
        with the reactor, so messages that are made to take long wait behind each other;
        but small ones don't wait behind *large* ones.
        """
        queue = self.net.large_message_lock if large else self.net.small_message_lock
        return queue.run(self.net.in_thread, work) if heavy else execute(work)

    def _encode(self, message: Message | None) -> Deferred[bytes]:
        """The bytes of *message*; none if the peer has gone before it has its turn."""

        def work() -> bytes:
            unsent, self._unsent = self._unsent, None
            how = self.net.keyring, self.net.label, not self._dialled
            return b"" if unsent is None else encode_stream(unsent, *how)

        self._unsent = message
        large = isinstance(message, PushPull) and len(message.nodes) >= LARGE_MEMBERS
        return self._run(work, heavy=large, large=large)

    def _decode(self) -> Message | Failure | None:
        try:
            return reader.finish() if (reader := self._reader) else None
        except DecodeError as problem:
            # Its tracebacks hold the stream's bytes, in a cycle with the thread's
            # frame: they would count for no quota, and wait for the garbage collector.
            problem.__context__ = problem.__cause__ = None
            return Failure(problem.with_traceback(None))
