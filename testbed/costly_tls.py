"""A TLS 1.3 peer that sends encrypted handshake messages of its own making."""

import hmac
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from itertools import count
from typing import Any, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from OpenSSL import SSL

from gossipchat.cluster.member.net.links.handshake import make_tls_context
from testbed.greetings import TLS_RECORD_BYTES, vector

# The types of records and messages (RFC 8446, sections 5.1 and 4).
HANDSHAKE = b"\x16"
ENCRYPTED_EXTENSIONS = 8
CERTIFICATE = 11
CERTIFICATE_REQUEST = 13
FINISHED = 20
KEY_UPDATE = 24
COMPRESSED_CERTIFICATE = 25


def message(kind: int, body: bytes) -> bytes:
    """Encode a handshake message."""
    return bytes([kind]) + vector(body, 3)


NO_EXTENSIONS = message(ENCRYPTED_EXTENSIONS, vector(b""))
"""The message that precedes a server's certificates."""


class ForgingPeer:
    """One end of a handshake. OpenSSL makes its hello, and reveals its keys."""

    def __init__(self, *, is_server: bool) -> None:
        self._role = b"SERVER" if is_server else b"CLIENT"
        self._secrets: dict[bytes, bytes] = {}
        self._sequence = count()
        context: Any = make_tls_context(Ed25519PrivateKey.generate())
        context.set_verify(SSL.VERIFY_NONE)
        context.set_keylog_callback(self._keep_secret)
        self.tls = SSL.Connection(context)
        if is_server:
            self.tls.set_accept_state()
        else:
            self.tls.set_connect_state()

    @property
    def has_keys(self) -> bool:
        """Whether the hellos have been exchanged, as far as this end can tell."""
        return bool(self._secrets)

    def respond(self, data: bytes = b"") -> bytes:
        """Take input, and return the records with which an honest peer responds."""
        if data:
            self.tls.bio_write(data)
        with suppress(SSL.WantReadError):
            self.tls.do_handshake()
        with suppress(SSL.WantReadError):
            return bytes(self.tls.bio_read(65_536))
        return b""

    def encrypt(self, messages: bytes, record_bytes: int = TLS_RECORD_BYTES) -> bytes:
        """Return records to send after the hello, in place of the honest ones."""
        secret = self._secrets[self._role + b"_HANDSHAKE_TRAFFIC_SECRET"]
        return b"".join(
            seal(secret, next(self._sequence), messages[start : start + record_bytes])
            for start in range(0, len(messages), record_bytes)
        )

    def update_keys(self, times: int) -> bytes:
        """Return KeyUpdate records to send after an honest handshake."""
        return key_updates(self._secrets[self._role + b"_TRAFFIC_SECRET_0"], times)

    def _keep_secret(self, connection: SSL.Connection, line: bytes) -> None:
        label, _, secret = line.split()
        self._secrets[label] = bytes.fromhex(secret.decode())


class Flight(NamedTuple):
    """What a client sends once a server has answered its hello."""

    name: str
    messages: bytes = b""
    """These replace the rest of the handshake."""
    key_updates: int = 0
    """If there are no messages, this many follow an honest handshake."""

    def prepare(self, connection: socket.socket) -> bytes:
        """Exchange hellos with a server, and return the records to send next."""
        peer = ForgingPeer(is_server=False)
        honest = peer.respond()
        while peer.tls.get_peer_finished() is None:
            connection.sendall(honest)
            honest = peer.respond(_receive(connection))
        if self.messages:
            return peer.encrypt(self.messages)
        return honest + peer.update_keys(self.key_updates)


class CostlyServer:
    """
    Answers each TLS client with a chain of costly certificates.

    Attributes:
        presented: The number of chains that have been sent.
        hung_up: The number of those whose clients have responded or disconnected.
    """

    def __init__(self, listener: socket.socket) -> None:
        self.presented = 0
        self.hung_up = 0
        self._listener = listener

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Accept connections until the ``with`` block ends."""
        threading.Thread(target=self._accept_all, daemon=True).start()
        with self._listener:
            try:
                yield
            finally:
                # Unlike closing the socket, this wakes up the thread.
                self._listener.shutdown(socket.SHUT_RDWR)

    def _accept_all(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(
                    target=self._serve, args=[connection], daemon=True
                ).start()

    def _serve(self, connection: socket.socket) -> None:
        peer = ForgingPeer(is_server=True)
        with connection, suppress(OSError, SSL.Error):
            honest = b""
            while not peer.has_keys:
                connection.sendall(honest)
                honest = peer.respond(_receive(connection))
            chain = peer.encrypt(NO_EXTENSIONS + costly_chain())
            connection.sendall(first_record(honest) + chain)
            self.presented += 1
            with suppress(OSError):
                while connection.recv(65_536):
                    pass
            self.hung_up += 1


def costly_flights() -> list[Flight]:
    """Return flights that are within the limit on a handshake's size."""
    return [
        Flight("one costly certificate", certificates(costly_certificate())),
        Flight("costly chain", costly_chain()),
        Flight("key updates", key_updates=500),
    ]


def costly_chain() -> bytes:
    """
    Return a Certificate message that takes OpenSSL about ten seconds.

    Its 13 kB leave room for a hello within the limit on a handshake's size.
    """
    return certificates(plain_certificate(), *[costly_certificate()] * 35)


def certificates(*chain: bytes, extensions: bytes = b"") -> bytes:
    """Encode a Certificate message, with the same extensions for each entry."""
    entries = b"".join(vector(each, 3) + vector(extensions) for each in chain)
    return message(CERTIFICATE, b"\0" + vector(entries, 3))


def plain_certificate() -> bytes:
    """Return a certificate for an Ed25519 key."""
    return _certificate(_ED25519, bytes(32))


@cache
def costly_certificate() -> bytes:
    """
    Return a certificate of 364 bytes whose key spells out its own elliptic curve.

    Decoding a compressed point takes a square root, which is slow modulo a prime of the
    form k * 2^640 + 1.
    """
    candidates = ((k << 640) + 1 for k in count(1, 2))
    prime = next(each for each in candidates if pow(3, each - 1, each) == 1)
    x = next(x for x in count(2) if pow(x**3 + x + 1, prime // 2, prime) == 1)
    point = b"\2" + x.to_bytes((prime.bit_length() + 7) // 8)
    field = _sequence(_oid("2a8648ce3d0101"), _integer(prime))
    equation = _sequence(_der(4, b"\1"), _der(4, b"\1"))
    curve = _sequence(
        _integer(1), field, equation, _der(4, point), _integer(7), _integer(1)
    )
    return _certificate(_sequence(_oid("2a8648ce3d0201"), curve), point)


def key_updates(secret: bytes, times: int, number: int = 0) -> bytes:
    """Return KeyUpdate records, given the sequence number of the first."""
    records = []
    for _ in range(times):
        records.append(seal(secret, number, message(KEY_UPDATE, b"\1")))
        secret = _expand_label(secret, b"traffic upd", len(secret))
        number = 0
    return b"".join(records)


def first_record(records: bytes) -> bytes:
    """Return the first of some records, such as the hello in a server's response."""
    return records[: 5 + int.from_bytes(records[3:5])]


def seal(secret: bytes, number: int, content: bytes, kind: bytes = HANDSHAKE) -> bytes:
    """Encrypt a record with TLS_AES_256_GCM_SHA384, given its sequence number."""
    plaintext = content + kind
    header = b"\x17\x03\x03" + (len(plaintext) + 16).to_bytes(2)
    nonce = (int.from_bytes(_expand_label(secret, b"iv", 12)) ^ number).to_bytes(12)
    cipher = AESGCM(_expand_label(secret, b"key", 32))
    return header + cipher.encrypt(nonce, plaintext, header)


def _expand_label(secret: bytes, label: bytes, size: int) -> bytes:
    info = size.to_bytes(2) + vector(b"tls13 " + label, 1) + b"\0"
    return hmac.digest(secret, info + b"\1", "sha384")[:size]


def _receive(connection: socket.socket) -> bytes:
    if data := connection.recv(65_536):
        return data
    raise ConnectionError("the peer has closed the connection")


def _der(tag: int, content: bytes) -> bytes:
    if len(content) < 128:
        return bytes([tag]) + vector(content, 1)
    length_bytes = (len(content).bit_length() + 7) // 8
    return bytes([tag, 128 + length_bytes]) + vector(content, length_bytes)


def _sequence(*items: bytes) -> bytes:
    return _der(0x30, b"".join(items))


def _oid(encoded: str) -> bytes:
    return _der(6, bytes.fromhex(encoded))


def _integer(value: int) -> bytes:
    return _der(2, value.to_bytes(value.bit_length() // 8 + 1))


_ED25519 = _sequence(_oid("2b6570"))


def _certificate(algorithm: bytes, key: bytes) -> bytes:
    """Return the smallest certificate for a public key. Its signature is empty."""
    moment = _der(0x17, b"260101000000Z")
    name = _sequence()
    public_key = _sequence(algorithm, _der(3, b"\0" + key))
    validity = _sequence(moment, moment)
    signed = _sequence(_integer(1), _ED25519, name, validity, name, public_key)
    return _sequence(signed, _ED25519, _der(3, b"\0"))
