"""
One client over TCP, which speaks IRC, TLS or WebSocket: its first bytes tell.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from OpenSSL.crypto import X509
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import CertificateOptions, PrivateCertificate
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError
from gossipchat.frontends.irc import (
    history,
    info,
    people,
    read_marker,
    registration,
    rooms,
    talk,
)
from gossipchat.frontends.irc.client import MAX_UNREAD_BYTES, IrcClient
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.message import MAX_LINE, MAX_TAGS
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.websocket import (
    MAX_HEAD_BYTES,
    REFUSED,
    WebSocket,
    welcome,
)
from gossipchat.node.api import ChatNode, connection_uid

COMMANDS = {
    **registration.COMMANDS,
    **rooms.COMMANDS,
    **talk.COMMANDS,
    **people.COMMANDS,
    **read_marker.COMMANDS,
    **history.COMMANDS,
    **info.COMMANDS,
}
"""Every command, with what it requires."""

MAX_CLIENTS = 600
"""Connections at once; a node has 500 users at most."""


def open_network(
    node: ChatNode,
    settings: IrcSettings,
    path: Path | None,
    reactor: Any,
    wall_ms: Callable[[], int],
) -> Network:
    """The network as clients see it; *path*: where is kept what they have seen."""
    network = Network(node, settings, reactor, wall_ms)
    network.read_markers = read_marker.ReadMarkers(network)
    network.replay = history.Replay(network, path)
    network.replay.start().addErrback(lambda _: None)  # the disk fails: the log says so
    network.start()
    return network


TLS_HANDSHAKE = 0x16
"""The first byte of a client that begins with TLS; no line of IRC begins so."""


class IrcConnection(Protocol):
    """
    One client over TCP; ``client`` knows what its lines mean.

    Args:
        tls: makes what TLS needs, when somebody wants that.
    """

    transport: Any

    def __init__(self, network: Network, tls: Callable[[], CertificateOptions]) -> None:
        self._network = network
        self._tls = tls
        self._client: IrcClient | None = None
        self._buffer = b""
        self._read: Callable[[bytes], None] = self._begin
        """What is done with the bytes that come."""
        self._skips = False
        """The rest of a line that was too long."""
        self._socket: WebSocket | None = None
        self.secure = self.trusted = False
        self._is_full = False
        self.unread = 0

    def connectionMade(self) -> None:
        if len(self._network.clients) >= MAX_CLIENTS:
            self._make_room()
        if len(self._network.clients) >= MAX_CLIENTS:
            self.transport.write(
                b"ERROR :This node serves as many clients as it can\r\n"
            )
            self.transport.loseConnection()
            return
        peer, host = self.transport.getPeer(), self.transport.getHost()
        if hasattr(peer, "port"):
            self.transport.setTcpNoDelay(True)
            ends = (peer.host, peer.port), (host.host, host.port)
            user = connection_uid(*ends)
            self.secure = user is not None
            self.trusted = user in (os.getuid(), 0)
        self.transport.registerProducer(self, True)
        self._client = IrcClient(self._network, self, COMMANDS)
        self._network.clients.add(self._client)

    def _make_room(self) -> None:
        """Strangers who only connect shall not keep the node's users out."""
        waiting = [one for one in self._network.clients if one.user is None]
        if waiting:
            first = min(waiting, key=lambda one: (one.wire.trusted, one.connected_at))
            first.end("too many wait to be registered")

    def dataReceived(self, data: bytes) -> None:
        if self._client is not None:
            self._read(data)

    def _begin(self, data: bytes) -> None:
        """The first bytes tell what the client speaks."""
        data = self._buffer + data
        if data[0] == TLS_HANDSHAKE and not self.transport.TLS:
            self._buffer, self.secure = b"", True
            self.transport.startTLS(self._tls())
            self.transport.protocol.dataReceived(data)
        elif data[:4] == b"GET ":
            self._buffer, self._read = b"", self._read_http
            self._read(data)
        elif b"GET ".startswith(data):
            self._buffer = data
        else:
            self._buffer, self._read = b"", self._read_lines
            self._read(data)

    def _read_lines(self, data: bytes) -> None:
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            if not self._skips:
                self._received(line.rstrip(b"\r"))
            self._skips = False
        if len(self._buffer) > MAX_TAGS + MAX_LINE:
            if self._client is not None and not self._skips:
                self._client.too_long()
            self._buffer, self._skips = b"", True

    def _received(self, line: bytes) -> None:
        if self._client is not None:
            self._client.received(line)

    # --- WebSocket ------------------------------------------------------------

    def _read_http(self, data: bytes) -> None:
        head, end, rest = (self._buffer + data).partition(b"\r\n\r\n")
        if not end and len(head) <= MAX_HEAD_BYTES:
            self._buffer = head
            return
        try:
            answer, is_text = welcome(head, self._network.settings.origins)
        except DecodeError:
            self.transport.write(REFUSED)
            self.close()
            return
        self.transport.write(answer)
        self._socket, self._read = WebSocket(is_text), self._read_frames
        self._read(rest)

    def _read_frames(self, data: bytes) -> None:
        socket = self._socket
        if socket is None:
            return
        try:
            lines = socket.received(data)
        except DecodeError:
            self.transport.abortConnection()
            return
        for line in lines:
            self._received(line.rstrip(b"\r\n"))
        if socket.answers:
            self._write(socket.answers)
            socket.answers = b""
        if socket.is_closed or self.unread > MAX_UNREAD_BYTES:
            self.close()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._client is not None:
            self._client.hung_up("Connection closed")

    # --- what the client asks of its wire -------------------------------------

    def send(self, line: bytes) -> None:
        """See ``Wire``."""
        self._write(line if self._socket is None else self._socket.line(line))

    def _write(self, data: bytes) -> None:
        if self._is_full:
            self.unread += len(data)
        self.transport.write(data)

    def pause(self) -> None:
        """See ``Wire``."""
        self.transport.pauseProducing()

    def resume(self) -> None:
        """See ``Wire``."""
        self.transport.resumeProducing()

    def close(self) -> None:
        """See ``Wire``."""
        self.transport.unregisterProducer()
        if self.unread > MAX_UNREAD_BYTES:
            self.transport.abortConnection()
        else:
            self.transport.loseConnection()

    # --- what the transport tells of the client -------------------------------

    def pauseProducing(self) -> None:
        """The client reads slower than it is written to."""
        self._is_full = True

    def resumeProducing(self) -> None:
        """It has read all."""
        self._is_full, self.unread = False, 0

    def stopProducing(self) -> None:
        """It is gone."""


def tls_options(path: Path) -> CertificateOptions:
    """
    TLS with the key and the certificates in *path*; where there is none, one is made
    that is signed by itself.
    """
    if not path.exists():
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(path, flags, 0o600), "wb") as file:
            file.write(_own_certificate())
    pem = path.read_bytes()
    own = PrivateCertificate.loadPEM(pem)
    chain = map(X509.from_cryptography, x509.load_pem_x509_certificates(pem)[1:])
    key = own.privateKey.original
    return CertificateOptions(key, own.original, extraCertChain=list(chain))


def _own_certificate() -> bytes:
    """Key and certificate, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "gossipchat")])
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(2026, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2056, 1, 1, tzinfo=UTC))
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    form, no_password = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return key.private_bytes(pem, form, no_password) + made.public_bytes(pem)
