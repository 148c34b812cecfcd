"""
Make a TLS request to a server that may be hostile, without letting it use the reactor.

A server's chain of certificates can take OpenSSL a minute to decode, and nothing can
interrupt that. Unlike a link's peer, such a server has many honest kinds of chain, so
it cannot be screened. OpenSSL therefore runs in threads, where it releases the GIL. The
reactor does all the waiting, so a server that is slow or silent occupies no thread.
"""

import ssl
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from twisted.internet.defer import Deferred, DeferredLock, DeferredSemaphore
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from gossipchat.cluster.member.net.daemon_thread import call_in_daemon_thread

T = TypeVar("T")

MAX_THREADS = 4
"""An honest server needs a thread for only a few milliseconds."""

MAX_RESPONSE_BYTES = 64 * 1024
"""Maximum size of all input from a server, including the TLS handshake."""


class FairThreads:
    """A few threads, of which each party can occupy only one."""

    def __init__(self, reactor: IReactorFromThreads) -> None:
        self._reactor = reactor
        self._threads = DeferredSemaphore(MAX_THREADS)
        self._locks: WeakValueDictionary[str, DeferredLock] = WeakValueDictionary()

    async def call(
        self, parties: Sequence[str], function: Callable[..., T], *args: Any
    ) -> T:
        """
        Call a function in a thread, once no other call occupies one for its parties.

        After a cancellation, the thread stays occupied until the function returns.

        Args:
            parties: Whoever can make the call slow. To avoid a deadlock, all callers
                must list the kinds of party in the same order.
            function: The function to call.
            *args: Its arguments.

        Raises:
            RuntimeError: The system cannot start another thread.
        """
        locks = [self._locks.setdefault(party, DeferredLock()) for party in parties]
        limits: list[DeferredLock | DeferredSemaphore] = [*locks, self._threads]
        with ExitStack() as acquired:
            for limit in limits:
                await limit.acquire()
                acquired.callback(limit.release)
            returned = call_in_daemon_thread(self._reactor, function, *args)
            occupied = acquired.pop_all()

        def release(outcome: Any) -> Any:
            occupied.close()
            return outcome

        # Canceling this Deferred leaves the other one alone.
        result: Deferred[T] = Deferred()
        returned.addBoth(release).chainDeferred(result)
        return await result


class TlsRequest(Protocol):
    """
    A TCP connection that carries one request over TLS.

    Args:
        context: Says which certificates to trust.
        host: The name or address that the server's certificate must have.
    """

    transport: Any

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=host
        )
        self._request = b""
        self._response = bytearray()
        self._is_response_over = False

        # Only the reactor uses the attributes below.
        self._unread = bytearray()
        self._received_bytes = 0
        self._is_closed = False
        self._arrival: Deferred[None] = Deferred()

    async def send(
        self,
        request: bytes,
        threads: FairThreads,
        parties: Sequence[str],
        is_enough: Callable[[bytearray], object],
    ) -> bytes:
        """
        Send a request, return the response, and close the connection.

        Args:
            request: What to send once the server has been authenticated.
            threads: Where OpenSSL runs.
            parties: See ``FairThreads.call``.
            is_enough: Says whether the start of a response is all that the caller
                needs. Otherwise, a response ends when the server closes the connection.

        Raises:
            OSError: TLS has failed, or the server has sent too much.
            RuntimeError: The system cannot start another thread.
        """
        self._request = request
        data = b""
        try:
            while True:
                self.transport.write(await threads.call(parties, self._advance, data))
                if self._is_response_over or is_enough(self._response):
                    break
                data = await self._receive()
                if not data:
                    break
        finally:
            self.transport.abortConnection()
        return bytes(self._response)

    def dataReceived(self, data: bytes) -> None:
        """Buffer the data for the next thread."""
        self._received_bytes += len(data)
        if self._received_bytes > MAX_RESPONSE_BYTES:
            self.transport.abortConnection()
        else:
            self._unread += data
            self._wake()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """End the response."""
        self._is_closed = True
        self._wake()

    def _wake(self) -> None:
        if not self._arrival.called:
            self._arrival.callback(None)

    async def _receive(self) -> bytes:
        """Wait for input, which is empty once the connection has closed."""
        if not self._unread and not self._is_closed:
            self._arrival = Deferred()
            await self._arrival
        if self._received_bytes > MAX_RESPONSE_BYTES:
            raise ConnectionError("its response is too large")
        data = bytes(self._unread)
        self._unread.clear()
        return data

    def _advance(self, data: bytes) -> bytes:
        """Give input to OpenSSL, and return its output. This runs in a thread."""
        self._incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            if self._request:
                self._tls.do_handshake()
                self._tls.write(self._request)
                self._request = b""
            while plaintext := self._tls.read(MAX_RESPONSE_BYTES):
                self._response += plaintext
            self._is_response_over = True
        return self._outgoing.read()
