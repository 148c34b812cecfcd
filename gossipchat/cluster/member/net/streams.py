"""memberlist's TCP streams. Each connection carries one request and its response."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Self

from twisted.internet.defer import Deferred, execute
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    DecodeError,
    GossipChatError,
    PeerError,
    StalledError,
    UnreachableError,
)
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.connections import NetContext, TcpConnection
from gossipchat.cluster.member.net.newcomers import MAX_WAIT, Newcomers
from gossipchat.cluster.member.net.trust import EXPLANATIONS, TrustRefusal
from gossipchat.cluster.membership import events
from gossipchat.cluster.wire.memberlist import (
    BUSY,
    LARGE_PUSH_PULL_MEMBERS,
    Err,
    Message,
    Ping,
    PushPull,
)
from gossipchat.cluster.wire.streams import StreamReader, encode_stream

LARGE_STREAM_BYTES = 65_536
"""Size from which an incoming stream counts as large. Decoding it can take 0.1 s."""

PROGRESS_BYTES = 65_536
"""Bytes of a response that restart its timeout. A member list grows with the cluster,
so no fixed time is enough for every network."""

NODE_STATE_BYTES = 100
"""Approximate memory for each member in a push/pull, without its name and tags."""

MAX_ERROR_CHARACTERS = 200
"""Maximum length of a peer's error message that is quoted in ours."""


class MessageStream(TcpConnection):
    """
    The client or server end of a memberlist TCP stream.

    ``outcome`` fires with the single message that the peer sends.

    Args:
        net: The transport that the stream belongs to.
        address: The peer's address.
        dialed: True for an outgoing stream, False for an incoming one.
    """

    def __init__(self, net: NetContext, address: Address, *, dialed: bool) -> None:
        super().__init__(net, address)
        self._dialed = dialed
        self._request: events.OpenStream | None = None
        self._encoded_request = b""
        self._unsent = memoryview(b"")
        self._message_to_encode: Message | None = None
        self._reader: StreamReader | None = StreamReader(
            net.keyring, net.label, is_response=dialed
        )
        self._bytes_received = 0
        self._is_complete = False
        self._has_responded = False
        self._is_silent = False

    # --- Outgoing streams -------------------------------------------------------------

    def send_request(self, request: events.OpenStream) -> None:
        """Send a request, then emit ``StreamResponseReceived`` or ``StreamFailed``."""
        self._request = request
        self.set_timer(request.timeout, self._request_timed_out, request)
        self.outcome.addCallback(self._handle_response, request)
        self.outcome.addErrback(self._request_failed, request)
        # A join goes only to a seed, or to an address that has just been checked.
        message = request.message
        is_unchecked = isinstance(message, PushPull) and not message.join
        if is_unchecked and not self.net.trust.is_welcome(self.address):
            reason = f"{self.address} is unreachable: it may be a stranger's address"
            self.set_timer(0, self.abort, UnreachableError(reason))
            return
        encoded = self._encode(message)
        encoded.addCallback(self._connect_and_send).addErrback(self.settle)

    def _connect_and_send(self, encoded_request: bytes) -> None:
        self._encoded_request = encoded_request
        self.connect()

    def _record_progress(self, request: events.OpenStream, size: int) -> None:
        """Restart the timeout whenever a member list has advanced far enough."""
        if not isinstance(request.message, PushPull):
            return
        self.net.arriving_lists.add(self)
        if self._is_complete:
            self._cancel_timer()  # The peer is not to blame for the time to decode.
        elif self._bytes_received % PROGRESS_BYTES < size:
            self.set_timer(request.timeout, self._request_timed_out, request)

    def _request_timed_out(self, request: events.OpenStream) -> None:
        self._is_silent = self.transport is not None and not self._bytes_received
        step = "accept the connection" if self.transport is None else "respond"
        message = f"{request.to} did not {step} within {request.timeout:g} s"
        self.abort(UnreachableError(message))

    def _handle_response(self, response: Message, request: events.OpenStream) -> None:
        if isinstance(response, Err):
            detail = response.error[:MAX_ERROR_CHARACTERS]
            raise PeerError(f"{request.to} rejected the request: {detail}")
        # A peer that responds without reading our request could otherwise keep the
        # connection open indefinitely.
        self.set_timer(self.net.config.close_grace, self.abort)
        self.net.emit(
            events.StreamResponseReceived(stream=request.stream, message=response)
        )

    def _request_failed(self, failure: Failure, request: events.OpenStream) -> None:
        self.set_timer(0, self.abort)
        exc = failure.value
        refused = isinstance(exc, UnreachableError) and exc.refused
        self.net.emit(
            events.StreamFailed(
                stream=request.stream,
                reason=str(exc),
                refused=refused,
                silent=self._is_silent,
            )
        )

    # --- Incoming streams -------------------------------------------------------------

    def accept(self, newcomers: Newcomers) -> Self:
        """
        Wait for the peer's request and emit it as ``StreamReceived``.

        A request to join first waits for its turn among the ``newcomers``.

        The event's ``stream`` is this object. The event handler must call ``respond``
        before it returns, or the stream is closed without a response.
        """
        self._newcomers = newcomers
        self.net.connection_quota.acquire(self)
        timeout = self.net.config.stream_timeout
        timed_out = StalledError(f"stream still incomplete after {timeout:g} s")
        self.set_timer(timeout, self.abort, timed_out)
        self.outcome.addCallback(self._handle_request).addErrback(self._reject)
        return self

    def respond(self, message: Message | None) -> None:
        """Send the response, if there is one, and close. Later calls are ignored."""
        if self._has_responded or self.is_ended:
            return
        self._has_responded = True
        self.set_timer(self.net.config.stream_timeout, self.abort)
        if isinstance(message, PushPull):
            self.net.stream_bytes_quota.acquire(self, _size_of(message))
        encoded = self._encode(message).addErrback(_send_nothing)
        encoded.addCallback(self._write_response)

    def resumeProducing(self) -> None:
        """Write the next part of the response, now that the last one has been sent."""
        self.set_timer(self.net.config.stream_timeout, self.abort)
        self.transport.write(bytes(self._unsent[:PROGRESS_BYTES]))
        self._unsent = self._unsent[PROGRESS_BYTES:]
        if not self._unsent:
            self.stopProducing()
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def stopProducing(self) -> None:
        """Free the response."""
        self._unsent = memoryview(b"")

    def _write_response(self, encoded: bytes) -> None:
        # A client that never reads makes us hold the response until the timeout.
        quota = self.net.stream_bytes_quota
        quota.release(self)
        if not self.closed.called:
            quota.acquire(self, len(encoded))
        if not self.is_ended:
            self._unsent = memoryview(encoded)
            self.transport.registerProducer(self, streaming=False)

    def _handle_request(self, message: Message) -> None:
        refusal = self._check_caller(message)
        if refusal is not None:
            self.respond(Err(error=EXPLANATIONS[refusal]))
        elif not isinstance(message, PushPull) or not message.join:
            self._answer(message)
        elif self._newcomers.is_full:
            self._refuse_join()
        else:
            self.net.stream_bytes_quota.acquire(self, _size_of(message))
            self.set_timer(MAX_WAIT, self._refuse_join)
            self._newcomers.add(self, partial(self._answer_join, message))

    def _check_caller(self, request: Message) -> TrustRefusal | None:
        trust = self.net.trust
        refusal = trust.check_user(self.address, self.net.bound)
        # Two members that have both restarted find each other with a ping.
        if refusal is not None or isinstance(request, Ping):
            return refusal
        nodes = request.nodes if isinstance(request, PushPull) else ()
        return trust.check_host(self.address, nodes=nodes)

    def _refuse_join(self) -> None:
        self._newcomers.remove(self)
        self.respond(Err(error=BUSY))

    def _answer_join(self, request: PushPull) -> None:
        quota = self.net.stream_bytes_quota
        quota.release(self)
        self._answer(request)
        if quota.usage[self] >= LARGE_STREAM_BYTES:
            # Later arrivals would evict the oldest connection, and waste the work done
            # for it. The quota for bytes admits only a few responses of this size.
            self.net.connection_quota.release(self)

    def _answer(self, message: Message) -> None:
        self.net.emit(
            events.StreamReceived(stream=self, source=self.address, message=message)
        )
        self.respond(None)

    def _reject(self, failure: Failure) -> None:
        # Like memberlist, respond to a malformed request with an error, but send
        # nothing to a peer that uses a different label.
        exc = failure.value
        if isinstance(exc, DecodeError) and exc.where != "label":
            self.respond(Err(error=str(exc)))
        else:
            self.respond(None)
        self.report_failure(failure, "streams.dropped")

    # --- Both directions --------------------------------------------------------------

    def settle(self, result: object) -> None:
        """Fire ``outcome`` and free the receive buffer, which can hold megabytes."""
        # This also frees the buffer of a stream that is still queued for decoding.
        self._reader = None
        self._request = None
        self.net.stream_bytes_quota.release(self)
        self.net.arriving_lists.discard(self)
        super().settle(result)

    def unregister(self) -> None:
        """Unregister the connection and drop any message queued for encoding."""
        # Otherwise a client that repeatedly sends a request and disconnects could fill
        # the queue with large responses.
        self._message_to_encode = None
        super().unregister()
        if not self._dialed:
            self._newcomers.remove(self)

    def connectionMade(self) -> None:
        """Send the request if this is an outgoing stream."""
        if self._dialed and not self.check_callee():
            return
        with suppress(OSError):  # This fails on macOS if the peer has already reset.
            self.transport.setTcpNoDelay(True)
        self.transport.write(self._encoded_request)
        self._encoded_request = b""

    def dataReceived(self, data: bytes) -> None:
        """Buffer the data, and decode the message once it is complete."""
        reader = self._reader
        if self._is_complete or reader is None:
            # Trailing data is read and discarded. Closing a socket that has unread data
            # would reset the connection, and the peer might lose our response.
            return
        self._bytes_received += len(data)
        self.net.stream_bytes_quota.acquire(self, len(data))
        if self.is_ended:
            return

        try:
            self._is_complete = reader.feed(data)
        except DecodeError as exc:
            self.settle(Failure(exc))
        if self._request is not None:
            self._record_progress(self._request, len(data))
        if not self._is_complete:
            return

        if self._dialed:
            self.transport.loseConnection()
        must_wait = not self._dialed and not self.net.has_time_for_request()
        decoded = self._run_codec(
            self._decode,
            is_expensive=reader.is_expensive or must_wait,
            is_large=self._bytes_received >= LARGE_STREAM_BYTES,
        )
        decoded.addBoth(self.settle)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the stream, unless a complete response has been received."""
        self.unregister()
        if self._dialed and self._is_complete:
            return
        self.abort(
            UnreachableError(
                f"{self.address} closed the connection without responding: check that"
                " it uses the same label and cluster key"
            )
        )

    def _run_codec(
        self, function: Callable[[], Any], *, is_expensive: bool, is_large: bool
    ) -> Deferred[Any]:
        """
        Encode or decode a message, in a thread if that is expensive.

        Threads compete with the reactor for the GIL, so expensive messages are queued
        and processed one at a time. Small and large messages have separate queues, so
        that a flood of large ones does not delay the small ones.
        """
        if not is_expensive:
            return execute(function)
        lock = self.net.large_message_lock if is_large else self.net.small_message_lock
        return lock.run(self.net.in_thread, function)

    def _encode(self, message: Message | None) -> Deferred[bytes]:
        """Encode a message, or produce no bytes if the peer disconnects first."""
        self._message_to_encode = message
        is_large = (
            isinstance(message, PushPull)
            and len(message.nodes) >= LARGE_PUSH_PULL_MEMBERS
        )
        return self._run_codec(
            self._encode_pending, is_expensive=is_large, is_large=is_large
        )

    def _encode_pending(self) -> bytes:
        message = self._message_to_encode
        self._message_to_encode = None
        if message is None:
            return b""
        if isinstance(message, PushPull) and message.join and not self._dialed:
            return self._newcomers.encode(message)
        return encode_stream(
            message, self.net.keyring, self.net.label, is_response=not self._dialed
        )

    def _decode(self) -> Message | Failure | None:
        reader = self._reader
        if reader is None:
            return None
        try:
            return reader.finish()
        except DecodeError as exc:
            # The tracebacks refer to the stream's bytes and form a reference cycle with
            # this frame. Those bytes would stay in memory, outside any quota, until the
            # next garbage collection.
            exc.__context__ = None
            exc.__cause__ = None
            return Failure(exc.with_traceback(None))


def _size_of(message: PushPull) -> int:
    variable = sum(len(node.name) + len(node.meta) for node in message.nodes)
    return NODE_STATE_BYTES * len(message.nodes) + variable + len(message.user_state)


def _send_nothing(failure: Failure) -> bytes:
    failure.trap(GossipChatError)
    return b""
