"""
The TLS layer between a link and its socket.

Twisted's own layer queues each record until the reactor finds the socket writable. That
costs two system calls and a reactor turn for each write, which is a quarter of the time
of a request.
"""

from __future__ import annotations

import typing
from contextlib import suppress
from typing import Any

from OpenSSL import SSL
from twisted.internet import error
from twisted.internet.interfaces import IPullProducer
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.member.net.tls_screen import LinkScreen

RECORD_BYTES = 16_384
"""Maximum size of the plaintext in a TLS record."""

WRITE_BYTES = 5 * RECORD_BYTES
"""Bytes that are encrypted before the kernel gets them. The peer can then decrypt a
large frame while this node is still encrypting it, and OpenSSL's buffer stays small."""


class TlsUser(typing.Protocol):
    """The parts of ``Link`` that its TLS layer uses."""

    dialed: bool
    is_trusted: bool
    is_buffer_full: bool
    cluster_key: bytes | None

    def makeConnection(self, transport: Any) -> None:  # noqa: N802
        """Start using the TLS layer."""

    def handle_handshake(self, session: SSL.Connection) -> None:
        """Check the peer, now that it has presented its certificate."""

    def refuse_handshake(self, reason: DecodeError) -> None:
        """Abort the link, because the screen has rejected its input."""

    def dataReceived(self, data: bytes) -> None:
        """Take the plaintext of one record."""

    def finish_read(self) -> None:
        """Act on the records of one read from the socket."""

    def handle_drained_buffer(self) -> None:
        """Clear ``is_buffer_full``."""

    def record_hang_up(self) -> None:
        """Note that a FIN has ended the connection."""

    def connectionLost(self, reason: Failure) -> None:
        """Stop using the TLS layer."""


@implementer(IPullProducer)
class LinkTls(Protocol):
    """The protocol of a link's socket, and the transport of the link."""

    transport: Any

    def __init__(self, context: SSL.Context, link: TlsUser) -> None:
        self.screen = LinkScreen(
            is_dialer=link.dialed, is_stranger=lambda: not link.is_trusted
        )
        self._link = link
        self._session = SSL.Connection(context)
        self._session.set_app_data(self.screen)
        self._is_established = False
        self._is_reading = True
        self._is_writing = True
        self._backlog = 0
        """The bytes that Twisted has had to queue since its queue was last empty."""

    def connectionMade(self) -> None:
        """Start the handshake."""
        self._socket = self.transport.getHandle()
        self.transport.registerProducer(self, streaming=False)
        self._link.makeConnection(self)
        if self._link.dialed:
            self._session.set_connect_state()
        else:
            self._session.set_accept_state()
        self._decrypt(b"")

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Tell a FIN from a reset and from the end of the TLS session."""
        self._is_reading = self._is_writing = False
        if reason.check(error.ConnectionDone) and not self._session.get_shutdown():
            self._link.record_hang_up()
        self._link.connectionLost(reason)
        # These are in a cycle, which would keep OpenSSL's buffers until a collection.
        del self._link, self._session, self.screen

    # --- Reading ----------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        """Decrypt the data. A stranger's must pass the screen first."""
        link = self._link
        if link.is_trusted and self.screen.is_empty:
            self._decrypt(data)
        else:
            try:
                for piece in self.screen.limit(data, lambda: link.cluster_key is None):
                    self._decrypt(piece)
            except DecodeError as exc:
                link.refuse_handshake(exc)
        link.finish_read()

    def _decrypt(self, data: bytes) -> None:
        session = self._session
        if data:
            session.bio_write(data)
        try:
            if self._is_reading and not self._is_established:
                self._continue_handshake()
            while self._is_reading:
                self._link.dataReceived(session.recv(RECORD_BYTES))
        except SSL.WantReadError:
            pass
        except SSL.ZeroReturnError:
            self.loseConnection()
        except SSL.Error:
            self._close_socket()

    def _continue_handshake(self) -> None:
        try:
            self._session.do_handshake()
            self._is_established = True
            self._link.handle_handshake(self._session)
        finally:
            self._flush()

    # --- Writing ----------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Encrypt data, and give the kernel as much of it as it takes."""
        unsent = memoryview(data)
        try:
            while unsent and self._is_writing:
                self._session.sendall(unsent[:WRITE_BYTES])
                unsent = unsent[WRITE_BYTES:]
                self._flush()
        except SSL.Error:
            self._close_socket()

    def _flush(self) -> None:
        try:
            # The margin is for the records' headers, and for an update of the keys.
            records = self._session.bio_read(WRITE_BYTES + RECORD_BYTES)
        except SSL.WantReadError:
            return
        if not self._is_writing:
            return
        sent = 0
        if not self._backlog:
            try:
                sent = self._socket.send(records)
            except OSError:
                sent = 0  # Twisted waits for room, or runs into the same error.
        if sent < len(records):
            self.transport.write(records[sent:])
            self._backlog += len(records) - sent
            if self._backlog > self.transport.bufferSize:
                self._link.is_buffer_full = True

    def resumeProducing(self) -> None:
        """Note that Twisted's queue is empty."""
        self._backlog = 0
        if self._link.is_buffer_full:
            self._link.handle_drained_buffer()

    def stopProducing(self) -> None:
        """Do nothing, because Twisted calls ``connectionLost`` next."""

    # --- Closing ----------------------------------------------------------------------

    def loseConnection(self) -> None:
        """End the TLS session, and close the socket once the peer has ended it too."""
        if not self._is_reading:
            return
        if self._is_writing:
            with suppress(SSL.Error):
                self._session.shutdown()
            self._flush()
            self._is_writing = False
        if self._session.get_shutdown() & SSL.RECEIVED_SHUTDOWN:
            self._close_socket()

    def abortConnection(self) -> None:
        """Reset the connection."""
        self._is_reading = self._is_writing = False
        self.transport.abortConnection()

    def _close_socket(self) -> None:
        self._flush()  # OpenSSL may have an alert to send.
        self._is_reading = self._is_writing = False
        self.transport.unregisterProducer()
        self.transport.loseConnection()
