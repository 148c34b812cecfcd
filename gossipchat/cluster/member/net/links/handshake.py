"""Authenticate a link's peer: its identity through TLS, and its key through a hello."""

from __future__ import annotations

import hmac
from datetime import UTC, datetime
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ed25519
from OpenSSL import SSL, crypto

from gossipchat.base.errors import DecodeError, PeerError, short_repr
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.net.connections import NetContext, team_key
from gossipchat.cluster.member.net.tls_screen import LINK_CIPHER_SUITE, LinkScreen
from gossipchat.cluster.member.net.trust import EXPLANATIONS
from gossipchat.cluster.replication import events
from gossipchat.cluster.wire.frames import (
    MAX_FIRST_FRAME_BYTES,
    Close,
    Hello,
    take_frame,
)

LINK_VERSION = 9
"""The version of the link protocol, which is sent in the hello frame."""


ED25519_KEY_TYPE = 1087
"""OpenSSL's ``EVP_PKEY_ED25519``, for which pyOpenSSL has no constant."""

NO_CERTIFICATE_COMPRESSION = 1 << 33 | 1 << 34
"""OpenSSL's ``SSL_OP_NO_TX_CERTIFICATE_COMPRESSION`` and its ``RX`` counterpart, for
which pyOpenSSL has no constants."""

PARTIAL_WRITE_MODE = 1
"""OpenSSL's ``SSL_MODE_ENABLE_PARTIAL_WRITE``, for which pyOpenSSL has no constant. It
makes each record a call of its own, and each call has to win back the GIL."""

KEY_MISMATCH = "has a different cluster key, or none: both nodes need the same key"

MISMATCHES = {
    "key": KEY_MISMATCH,
    "other team": "belongs to a different team",
    "team": (
        "belongs to a team, and this node does not: ask for an invite, or have an admin"
        " add this node as a server"
    ),
    "no team": "is not in a team: it is alone or belongs to a shared-key cluster",
    **{
        refusal.value: f"rejected the link: {explanation}"
        for refusal, explanation in EXPLANATIONS.items()
    },
}
"""Maps each reason for rejecting a hello frame to a description of the rejecting node,
for use in error messages."""


class LinkHandshake:
    """
    The checks of one link's handshake. The link does the reading and writing.

    Args:
        net: The transport that the link belongs to.
        address: The peer's address.
        expected_peer: The identity that the peer must have, if any.
        is_dialer: Whether this node opened the connection.

    Attributes:
        fault: What a failure of the handshake means, given how far it has come.
        is_to_self: Whether the peer has turned out to be this node.
    """

    def __init__(
        self,
        net: NetContext,
        address: Address,
        expected_peer: AuthorKey | None,
        *,
        is_dialer: bool,
    ) -> None:
        self.fault = events.LinkFault.NO_CONNECTION
        self.is_to_self = False
        self._net = net
        self._address = address
        self._expected_peer = expected_peer
        self._is_dialer = is_dialer

    def identify(self, tls: SSL.Connection) -> AuthorKey:
        """Return the identity of the TLS peer. Raise ``PeerError`` if it is wrong."""
        peer = certificate_key(tls.get_peer_certificate())
        expected = self._expected_peer
        self.is_to_self = peer == self._net.key
        if peer is None or self.is_to_self:
            raise self._rejection("is this node itself")
        if expected is not None and peer != expected:
            raise self._rejection(
                f"is not the expected member: its key is {peer.hex()[:16]}…, not"
                f" {expected.hex()[:16]}…"
            )
        self._peer = peer
        self._session_secret = export_session_secret(tls)
        return peer

    def take_hello(self, unread: bytearray) -> Hello | None:
        """
        Remove the peer's hello from the input, or return None if it is incomplete.

        Raises:
            PeerError: The peer has rejected the link, or has sent something else.
        """
        frame = take_frame(unread, MAX_FIRST_FRAME_BYTES)
        match frame:
            case Hello() | None:
                return frame
            case Close(reason=reason) if reason in MISMATCHES:
                raise self._rejection(MISMATCHES[reason])
            case Close(reason=reason):
                raise self._rejection(f"rejected the link: {short_repr(reason)}")
        raise DecodeError("first frame", frame, "a hello frame")

    def hello(self, *, is_transfer: bool, wants_acks: bool) -> Hello:
        """Build this node's hello frame."""
        mac = hello_mac(
            cluster_key=cluster_keys(self._net)[0],
            session_secret=self._session_secret,
            sender=self._net.key,
            receiver=self._peer,
            is_dialer=self._is_dialer,
        )
        is_team = self._net.team_id is not None
        return Hello(
            version=LINK_VERSION,
            mac=mac,
            # In a team, omit our name. The peer may be a stranger or a removed device.
            name=NodeName("") if is_team else self._net.name,
            has_log=self._net.has_log,
            is_team=is_team,
            is_transfer=is_transfer,
            wants_acks=wants_acks,
        )

    def find_cluster_key(self, hello: Hello) -> bytes | None:
        """Return the key in our keyring that the peer's MAC was made with, if any."""
        for cluster_key in cluster_keys(self._net):
            expected_mac = hello_mac(
                cluster_key=cluster_key,
                session_secret=self._session_secret,
                sender=self._peer,
                receiver=self._net.key,
                is_dialer=not self._is_dialer,
            )
            if hmac.compare_digest(expected_mac, hello.mac):
                return cluster_key
        return None

    def reject(self, hello: Hello) -> tuple[PeerError, str]:
        """Return the error for a hello with a wrong MAC, and the reason to send."""
        is_team = self._net.team_id is not None
        problem = MISMATCHES[_mismatch(is_team=hello.is_team, is_peer_team=is_team)]
        if hello.version != LINK_VERSION:
            # Versions may differ during an upgrade, so this is rarely the cause.
            problem += (
                f" (it uses link protocol version {hello.version}, and this node uses"
                f" version {LINK_VERSION})"
            )
        reason = _mismatch(is_team=is_team, is_peer_team=hello.is_team)
        return self._rejection(problem), reason

    def _rejection(self, problem: str) -> PeerError:
        self.fault = events.LinkFault.REJECTED
        return PeerError(f"{self._address} {problem}")


def make_link_context(key: ed25519.Ed25519PrivateKey) -> SSL.Context:
    """
    Create the one TLS context that all of a node's links share.

    The application data of each connection must be its ``LinkScreen``.
    """
    context: Any = make_tls_context(key)  # The type stubs are out of date.
    context.clear_mode(PARTIAL_WRITE_MODE)
    context.set_keylog_callback(_give_secret_to_screen)
    return context  # type: ignore[no-any-return]


def cluster_keys(net: NetContext) -> tuple[bytes, ...]:
    """
    Return the keys that authenticate hello frames, primary first.

    A node without a cluster key uses one empty key.
    """
    if net.team_id is not None:
        return (team_key(net.team_id, b"link"),)
    return (b"",) if net.keyring is None else net.keyring.keys


def make_tls_context(key: ed25519.Ed25519PrivateKey) -> SSL.Context:
    """
    Create a TLS 1.3 context that presents a self-signed certificate for the given key.

    The peer must present an Ed25519 certificate too.
    """
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "gossipchat")])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        # Clocks can be wrong, and a bare public key has no reason to expire.
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
        .sign(key, algorithm=None)
    )
    context: Any = SSL.Context(SSL.TLS_METHOD)  # The type stubs are out of date.
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    # The peer's screen must be able to read our certificate. Some builds of OpenSSL
    # would compress it.
    context.set_tls13_ciphersuites(LINK_CIPHER_SUITE)
    context.set_options(NO_CERTIFICATE_COMPRESSION)
    context.use_certificate(certificate)
    context.use_privatekey(key)
    # Disable session resumption, which would skip the exchange of certificates.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_options(SSL.OP_NO_TICKET)
    context.set_verify(
        SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, _accept_ed25519_certificate
    )
    return context  # type: ignore[no-any-return]


def certificate_key(certificate: crypto.X509 | None) -> AuthorKey | None:
    """Return a certificate's public key, or None if it is not an Ed25519 key."""
    if certificate is None:
        return None
    try:
        public_key = certificate.get_pubkey().to_cryptography_key()
    except (ValueError, TypeError, UnsupportedAlgorithm, crypto.Error):
        return None
    if not isinstance(public_key, ed25519.Ed25519PublicKey):
        return None
    return AuthorKey(public_key.public_bytes_raw())


def export_session_secret(connection: SSL.Connection) -> bytes:
    """Derive 32 bytes known only to the two ends of a TLS session (RFC 8446, 7.5)."""
    return bytes(connection.export_keying_material(b"EXPERIMENTAL gossipchat link", 32))


def hello_mac(
    cluster_key: bytes,
    session_secret: bytes,
    sender: AuthorKey,
    receiver: AuthorKey,
    *,
    is_dialer: bool,
) -> bytes:
    """
    Compute the MAC with which a hello frame proves possession of the cluster key.

    The MAC covers the TLS session, both identities and the sender's role. It therefore
    cannot be relayed to another node or reflected back to its sender.

    Args:
        cluster_key: The key to prove possession of.
        session_secret: The result of ``export_session_secret`` for the connection.
        sender: The identity of the node that sends the hello frame.
        receiver: The identity of the node that receives it.
        is_dialer: Whether the sender opened the connection.
    """
    role = b"\0" if is_dialer else b"\1"
    message = b"gossipchat link 1\0" + session_secret + sender + receiver + role
    return hmac.digest(cluster_key, message, "sha256")


def _give_secret_to_screen(connection: SSL.Connection, line: bytes) -> None:
    screen: LinkScreen = connection.get_app_data()
    screen.learn_secret(line)


def _accept_ed25519_certificate(
    connection: SSL.Connection,
    certificate: crypto.X509,
    error_number: int,
    depth: int,
    ok: int,
) -> bool:
    """Accept any single Ed25519 certificate, regardless of its issuer and dates."""
    # This runs twice per handshake, and ``certificate_key`` is slow.
    try:
        return depth == 0 and certificate.get_pubkey().type() == ED25519_KEY_TYPE
    except crypto.Error:
        return False


def _mismatch(*, is_team: bool, is_peer_team: bool) -> str:
    """Return the reason that a node gives for rejecting its peer's hello frame."""
    if is_team:
        return "other team" if is_peer_team else "team"
    return "no team" if is_peer_team else "key"
