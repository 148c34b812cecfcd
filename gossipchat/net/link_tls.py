"""
How a link proves who is at its other end.

1. TLS 1.3. There is no authority: a certificate says nothing but a public key, and TLS
   proves that the other side holds the private one. Whoever dials hangs up here unless
   that is the member that was meant.
2. The dialler proves that it holds the cluster's key, then the dialled side does: who
   has no key gets nothing that was made with it.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ed25519
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IHandshakeListener, IOpenSSLContextFactory
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError, PeerError, Unreachable, shortened
from gossipchat.net.connections import NetContext, TcpConnection
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import frames
from gossipchat.wire.keyring import KeyRing

PROOF_VERSION = 2
COUNTED_AT_ONCE = 2048
ANOTHER_KEY = "holds another cluster key, or none: the keys must be equal"


@implementer(IOpenSSLContextFactory)
class LinkCredentials:
    """What this node shows of itself on each link."""

    def __init__(
        self,
        key: ed25519.Ed25519PrivateKey,
        keyring: KeyRing | None,
        name: Callable[[], NodeName],
        has_log: bool,
    ) -> None:
        self.key = AuthorKey(key.public_key().public_bytes_raw())
        self.name = name
        self.has_log = has_log
        self._keyring = keyring
        self._context = make_context(key)

    @property
    def cluster_keys(self) -> tuple[bytes, ...]:
        """The primary first. An open cluster has the empty key."""
        return (b"",) if self._keyring is None else self._keyring.keys

    def getContext(self) -> SSL.Context:  # noqa: N802
        return self._context


@implementer(IHandshakeListener)
class ProvenConnection(TcpConnection):
    """
    Frames over TLS. Its outcome is the peer's ``Proof``, checked.

    *meant* is whom we dial; None when the other side called.
    """

    peer: AuthorKey
    """Whom TLS has proven."""
    cluster_key: bytes | None = None
    """The one that the peer has proven to hold."""

    def __init__(
        self,
        net: NetContext,
        own: LinkCredentials,
        address: Address,
        meant: AuthorKey | None,
    ) -> None:
        super().__init__(net, address)
        self.dialled = meant is not None
        self.unread = bytearray()
        self._own = own
        self._meant = meant
        self.set_timer(net.config.proof_timeout, self._too_slow)

    def write(self, *said: frames.Frame) -> int:
        """Returns how many bytes that were."""
        data = b"".join(map(frames.encode_frame, said))
        self.transport.write(data)
        # Twisted would hand it to the kernel in its next turn, and until then other
        # threads and links come first. An error shows again in that turn.
        tcp = self.transport.transport
        if tcp.connected and not tcp.disconnecting:
            tcp.doWrite()
        return len(data)

    def close(self, *last: frames.Close) -> None:
        """
        Close once all is written and the peer has agreed, within the grace. What
        the peer still sends is read and forgotten: closing a socket with unread
        bytes would destroy our *last* frame on its way.
        """
        self.is_ended = True
        self.unread.clear()
        if not self.closed.called:
            self.write(*last)
            self.set_timer(self.net.config.close_grace, self.abort)
            self.transport.resumeProducing()
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def buildProtocol(self, addr: object = None) -> Any:
        tls = TLSMemoryBIOFactory(self._own, self.dialled, self, self.net.reactor)
        return LinkTLS(tls, self)  # type: ignore[no-untyped-call]

    def handshakeCompleted(self) -> None:
        shown = raw_key(self.transport.getPeerCertificate())
        if shown is None or shown == self._own.key:
            self._give_up("is this node itself")
        elif self._meant is not None and shown != self._meant:
            self._give_up(
                "is not the member that was meant: it shows the key"
                f" {shown.hex()[:16]}…, not {self._meant.hex()[:16]}…"
            )
        else:
            self.peer = shown
            if self.dialled:
                self._prove()

    def dataReceived(self, data: bytes) -> None:
        if not self.is_ended:
            self.unread += data
        if self.outcome.called:
            return
        try:
            first = frames.take_frame(self.unread, frames.MAX_FIRST_FRAME_BYTES)
        except DecodeError as problem:
            return self.abort(problem)
        match first:
            case frames.Proof():
                self._check(first)
            case frames.Close("key"):
                self._give_up(ANOTHER_KEY)
            case frames.Close(reason):
                self._give_up(f"ended the link at once: {shortened(reason)}")
            case _ if first is not None:
                self.abort(DecodeError("first frame", first, "a proof"))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        if not self.outcome.called:
            why = f"{self.address} hung up before the link was proven"
            self.abort(Unreachable(why))

    def _prove(self) -> None:
        own, secret = self._own, exporter(self.transport.getHandle())
        mac = prove(own.cluster_keys[0], secret, own.key, self.peer, dials=self.dialled)
        self.write(frames.Proof(PROOF_VERSION, mac, own.name(), own.has_log))

    def _check(self, proof: frames.Proof) -> None:
        secret = exporter(self.transport.getHandle())
        for key in self._own.cluster_keys:
            mac = prove(key, secret, self.peer, self._own.key, dials=not self.dialled)
            if hmac.compare_digest(mac, proof.mac):
                self.cluster_key = key
                self.release_quotas()
                if not self.dialled:
                    self._prove()
                return self.settle(proof)
        why = ANOTHER_KEY
        if proof.version != PROOF_VERSION:
            versions = f"{proof.version} of links, this node {PROOF_VERSION}"
            why = f"speaks version {versions}: bring them to one release"
        self.settle(Failure(PeerError(f"{self.address} {why}")))
        self.close(frames.Close("key"))

    def _too_slow(self) -> None:
        verb = "answer" if self.transport is None else "prove itself"
        self._give_up(f"did not {verb} within {self.net.config.proof_timeout:g} s")

    def _give_up(self, why: str) -> None:
        self.abort(PeerError(f"{self.address} {why}"))


class LinkTLS(TLSMemoryBIOProtocol):
    """TLS under a ``ProvenConnection``, with a bound on what comes before the proof."""

    wrappedProtocol: ProvenConnection  # noqa: N815
    _received = 0

    def dataReceived(self, data: bytes) -> None:
        link = self.wrappedProtocol
        while data:
            # In pieces, for what follows the proof in one read does not count.
            size = COUNTED_AT_ONCE if link.cluster_key is None else len(data)
            piece, data = data[:size], data[size:]
            super().dataReceived(piece)  # type: ignore[no-untyped-call]
            if link.cluster_key is None:
                self._received += len(piece)
                if self._received > link.net.config.max_handshake_bytes:
                    return link.abort()


def make_context(key: ed25519.Ed25519PrivateKey) -> SSL.Context:
    """TLS 1.3 only, a certificate of *key* shown, one Ed25519 certificate required."""
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "gossipchat")])
    unsigned = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        # Machines' clocks are wrong, and "this is my key" does not age.
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
    )
    context: Any = SSL.Context(SSL.TLS_METHOD)  # its stubs are older than it
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    context.use_certificate(unsigned.sign(key, None))
    context.use_privatekey(key)
    # A resumed session would skip the certificates, so there are none to resume.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_options(SSL.OP_NO_TICKET)
    # That nobody we know has signed a certificate, and its dates, are no problem here.
    context.set_verify(
        SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT,
        lambda tls, shown, problem, depth, ok: depth == 0 and bool(raw_key(shown)),
    )
    return context  # type: ignore[no-any-return]


def raw_key(shown: crypto.X509 | None) -> AuthorKey | None:
    """The 32 bytes of a certificate's Ed25519 key; None if it has another kind."""
    try:
        public = shown and shown.get_pubkey().to_cryptography_key()
    except (ValueError, TypeError, UnsupportedAlgorithm, crypto.Error):
        return None
    if not isinstance(public, ed25519.Ed25519PublicKey):
        return None
    return AuthorKey(public.public_bytes_raw())


def exporter(connection: SSL.Connection) -> bytes:
    """32 bytes that only the two ends of this one connection know (RFC 8446, 7.5)."""
    return bytes(connection.export_keying_material(b"EXPERIMENTAL gossipchat link", 32))


def prove(
    key: bytes, exported: bytes, sender: AuthorKey, receiver: AuthorKey, *, dials: bool
) -> bytes:
    """
    The proof that *sender*, who *dials* or was dialled, holds the cluster's *key*.

    It is bound to one TLS connection (by what ``exporter`` gave), to both identities
    and to the side that gives it, so it can be neither passed on nor sent back.
    """
    said = exported + sender + receiver + (b"\0" if dials else b"\1")
    return hmac.digest(key, b"gossipchat link 1\0" + said, "sha256")
