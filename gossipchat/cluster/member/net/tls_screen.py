"""
Refuse costly TLS handshake messages before OpenSSL reads them.

OpenSSL decodes a message in full before it calls any callback. A certificate of 364
bytes that spells out its own curve takes 0.3 s, and a list of certificate authorities
takes 50 times its size in memory. So a size limit is not enough.

A screen either passes the peer's bytes on unchanged, or raises ``DecodeError``. It
authenticates nobody: OpenSSL still checks everything that passes. Section numbers refer
to RFC 8446. ``docs/reference/tls.md`` summarizes the limits.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from enum import Enum, IntEnum, auto

from cryptography import x509
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from gossipchat.base.errors import DecodeError

MAX_HANDSHAKE_BYTES = 16_384
"""Bytes that a peer may send during a handshake. A browser's greeting takes about
2 KiB with a post-quantum key share and a session to resume, and may be sent twice."""

MAX_FIELD_BYTES = 1024
"""Maximum size of a list in a ClientHello, and of a link's encrypted messages. OpenSSL
builds an object for each item. The largest honest one is a host name of 255 bytes."""

MAX_EXTENSIONS = 64
"""Maximum number of extensions in a ClientHello. Browsers send about 20."""

MAX_LINK_RECORDS = 32
"""Maximum number of records that a link's peer may send until it is trusted, apart from
the data that follows its hello frame. An honest one sends at most a dozen."""

LINK_CIPHER_SUITE = b"TLS_AES_256_GCM_SHA384"
"""The only suite that ``LinkScreen`` can decrypt."""

_RECORD_HEADER_BYTES = 5
_MAX_RECORD_BYTES = 2**14 + 2048
_MESSAGE_HEADER_BYTES = 4

_MAX_FINISHED_BYTES = 128
"""TLS 1.2's encrypted Finished message takes at most 96 bytes, with CBC and SHA-384."""

_KEY_SHARE = 51

_MAX_KEY_SHARES = 16
"""Browsers send up to three."""

_COSTLY_GROUPS = range(0x0102, 0x0200)
"""The finite field groups above FFDHE-3072 (RFC 7919). A key exchange in the largest
takes 0.2 s in OpenSSL 3.0, and pyOpenSSL cannot restrict the groups."""

_LARGE_EXTENSIONS = (21, 35, 41, _KEY_SHARE, 0xFE0D)
"""Padding, session tickets, pre-shared keys, key shares and Encrypted Client Hello."""


class _Record(IntEnum):
    CHANGE_CIPHER_SPEC = 20
    ALERT = 21
    HANDSHAKE = 22
    ENCRYPTED = 23


class _Message(IntEnum):
    CLIENT_HELLO = 1
    SERVER_HELLO = 2
    ENCRYPTED_EXTENSIONS = 8
    CERTIFICATE = 11
    CERTIFICATE_REQUEST = 13
    CERTIFICATE_VERIFY = 15
    CLIENT_KEY_EXCHANGE = 16
    FINISHED = 20


_RECORD_TYPES = frozenset(_Record)

_ENCRYPTED_LINK_MESSAGES = (
    _Message.ENCRYPTED_EXTENSIONS,
    _Message.CERTIFICATE_REQUEST,
    _Message.CERTIFICATE,
    _Message.CERTIFICATE_VERIFY,
    _Message.FINISHED,
)


class _Phase(Enum):
    READING = auto()
    AWAITING_FINISHED = auto()
    """A TLS 1.2 client has one handshake record left, which is encrypted."""
    FINISHED = auto()


class Screen(ABC):
    """Splits one connection's input into records and handshake messages."""

    def __init__(self) -> None:
        self._phase = _Phase.READING
        self._unread = bytearray()
        self._partial_message = bytearray()
        self._handshake_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether no input is being held back."""
        return not self._unread

    def limit(self, data: bytes, is_handshaking: Callable[[], bool]) -> Iterator[bytes]:
        """Like ``admit``, but also refuse a handshake that is too large."""
        if is_handshaking():
            # One read can contain the end of the handshake and much more.
            allowed = data[: MAX_HANDSHAKE_BYTES - self._handshake_bytes]
            data = data[len(allowed) :]
            self._handshake_bytes += len(allowed)
            yield from self.admit(allowed)
        if data and is_handshaking():
            size = self._handshake_bytes + len(data)
            raise DecodeError("TLS size", size, f"at most {MAX_HANDSHAKE_BYTES}")
        if data:
            yield from self.admit(data)

    @abstractmethod
    def admit(self, data: bytes) -> Iterator[bytes]:
        """
        Yield the input that OpenSSL may read, and hold back an incomplete record.

        Give each piece to OpenSSL before asking for the next.

        Raises:
            DecodeError: The connection must be closed.
        """

    def _take_record(self) -> bytes | None:
        header = bytes(self._unread[:_RECORD_HEADER_BYTES])
        if len(header) < _RECORD_HEADER_BYTES:
            return None
        size = int.from_bytes(header[3:])
        # OpenSSL might take anything else for SSL 2, and split it differently.
        if header[0] not in _RECORD_TYPES or header[1] != 3 or size > _MAX_RECORD_BYTES:
            raise DecodeError("TLS", header, "the header of a record")
        return _take(self._unread, _RECORD_HEADER_BYTES + size)

    def _read_messages(
        self, content: bytes, allowed: tuple[_Message, ...], max_bytes: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the type and the body of each message that a record completes."""
        self._partial_message += content
        while len(self._partial_message) >= _MESSAGE_HEADER_BYTES:
            kind = self._partial_message[0]
            size = int.from_bytes(self._partial_message[1:_MESSAGE_HEADER_BYTES])
            # OpenSSL allocates the whole message as soon as it has the header.
            if kind not in allowed:
                raise DecodeError("TLS message type", kind, "another")
            if size > max_bytes:
                raise DecodeError("TLS message size", size, f"at most {max_bytes}")
            message = _take(self._partial_message, _MESSAGE_HEADER_BYTES + size)
            if message is None:
                return
            yield kind, message[_MESSAGE_HEADER_BYTES:]


class FrontendScreen(Screen):
    """
    Screens a client that uses TLS 1.2 or 1.3, and is not asked for a certificate.

    Only its unencrypted messages need checking. Of the encrypted ones, OpenSSL accepts
    just Finished and KeyUpdate, which are tiny, and TLS 1.2's renegotiation, whose
    records are recognizable from outside.
    """

    def admit(self, data: bytes) -> Iterator[bytes]:
        """Yield all the complete records as one piece."""
        self._unread += data
        records = []
        while record := self._take_record():
            if record[0] == _Record.HANDSHAKE:
                self._check_handshake(record[_RECORD_HEADER_BYTES:])
            records.append(record)
        if records:
            yield b"".join(records)

    def _check_handshake(self, content: bytes) -> None:
        if self._phase is _Phase.FINISHED:
            # OpenSSL would decline, but with an alert for every four bytes, forever.
            raise DecodeError("TLS", "renegotiation", "application data")
        if self._phase is _Phase.AWAITING_FINISHED:
            if len(content) > _MAX_FINISHED_BYTES:
                raise DecodeError("TLS record size", len(content), "only Finished")
            self._phase = _Phase.FINISHED
            return
        allowed = (_Message.CLIENT_HELLO, _Message.CLIENT_KEY_EXCHANGE)
        for kind, body in self._read_messages(content, allowed, MAX_HANDSHAKE_BYTES):
            if kind == _Message.CLIENT_HELLO:
                _check_client_hello(body)
            else:
                self._phase = _Phase.AWAITING_FINISHED


class LinkScreen(Screen):
    """
    Screens a link's peer until it is known to be a member.

    TLS 1.3 encrypts certificates, so this decrypts a copy of each record up to the
    Finished message. Later records, such as key updates, are only counted.

    Args:
        is_dialer: Whether this node opened the connection.
        is_stranger: Returns whether the peer is still untrusted.
    """

    def __init__(self, *, is_dialer: bool, is_stranger: Callable[[], bool]) -> None:
        super().__init__()
        self._is_stranger = is_stranger
        self._hello = _Message.SERVER_HELLO if is_dialer else _Message.CLIENT_HELLO
        self._peer_role = b"SERVER" if is_dialer else b"CLIENT"
        self._secret: bytes | None = None
        self._records = 0
        self._encrypted_records = 0

    def learn_secret(self, line: bytes) -> None:
        """Take a line of OpenSSL's key log, and keep only the peer's handshake key."""
        label, _, secret = line.split()
        if label == self._peer_role + b"_HANDSHAKE_TRAFFIC_SECRET":
            self._secret = bytes.fromhex(secret.decode())

    def discount_record(self) -> None:
        """Stop counting one record, because it has turned out to contain data."""
        self._records -= 1

    def admit(self, data: bytes) -> Iterator[bytes]:
        """Yield a stranger's input in checked pieces, and a member's as it is."""
        self._unread += data
        while self._is_stranger() and (piece := self._take_piece()):
            yield piece
        if not self._is_stranger() and self._unread:
            rest = bytes(self._unread)
            self._unread.clear()
            yield rest

    def _take_piece(self) -> bytes:
        """Remove and check the records that OpenSSL can be given together."""
        records = []
        while record := self._take_record():
            self._check_record(record)
            records.append(record)
            # The next check needs what OpenSSL finds: the key, or which were data.
            if self._phase is not _Phase.FINISHED or self._records == MAX_LINK_RECORDS:
                break
        return b"".join(records)

    def _check_record(self, record: bytes) -> None:
        self._records += 1
        if self._records > MAX_LINK_RECORDS:
            raise DecodeError("TLS records", self._records, "fewer")
        if self._phase is _Phase.FINISHED:
            return
        if record[0] == _Record.HANDSHAKE:
            self._check_hello(record[_RECORD_HEADER_BYTES:])
        elif record[0] == _Record.ENCRYPTED:
            self._check_encrypted(self._decrypt(record))

    def _check_hello(self, content: bytes) -> None:
        if self._secret is not None:
            raise DecodeError("TLS", "an unencrypted message", "an encrypted one")
        messages = self._read_messages(content, (self._hello,), MAX_HANDSHAKE_BYTES)
        for kind, body in messages:
            # The key changes after a hello, so no message may straddle it (5.1).
            if self._partial_message:
                raise DecodeError("TLS", "data after a hello", "a new record")
            if kind == _Message.CLIENT_HELLO:
                _check_client_hello(body)
            else:
                _check_server_hello(body)

    def _check_encrypted(self, plaintext: bytes) -> None:
        # The real type of the record follows its content, and precedes any padding.
        content = plaintext.rstrip(b"\0")
        if content.endswith(bytes([_Record.ALERT])):
            return
        if not content.endswith(bytes([_Record.HANDSHAKE])):
            raise DecodeError("TLS record type", content[-1:], "a handshake")
        allowed = _ENCRYPTED_LINK_MESSAGES
        for kind, body in self._read_messages(content[:-1], allowed, MAX_FIELD_BYTES):
            if kind == _Message.CERTIFICATE:
                _check_certificate(body)
            elif kind == _Message.FINISHED:
                self._phase = _Phase.FINISHED
                self._secret = None

    def _decrypt(self, record: bytes) -> bytes:
        """Return the plaintext of the peer's next encrypted record (5.2 and 5.3)."""
        if self._secret is None:
            raise DecodeError("TLS", "an encrypted record", "a hello")
        cipher = AESGCM(_expand_label(self._secret, b"key", 32))
        iv = _expand_label(self._secret, b"iv", 12)
        nonce = (int.from_bytes(iv) ^ self._encrypted_records).to_bytes(len(iv))
        self._encrypted_records += 1
        header = record[:_RECORD_HEADER_BYTES]
        try:
            return cipher.decrypt(nonce, record[_RECORD_HEADER_BYTES:], header)
        except InvalidTag:
            raise DecodeError("TLS", "a damaged record", "a valid one") from None


def _check_client_hello(body: bytes) -> None:
    """Refuse a ClientHello that has a long list or a costly key share (4.1.2)."""
    unread = bytearray(body[34:])  # This skips the version and the random bytes.
    _take_vector(unread, 1)  # The session ID
    _take_vector(unread, 2, MAX_FIELD_BYTES)  # The cipher suites
    _take_vector(unread, 1)  # The compression methods
    for kind, content in _read_extensions(unread):
        if kind == _KEY_SHARE:
            _check_key_shares(content)


def _check_server_hello(body: bytes) -> None:
    """Refuse a ServerHello that asks for a retry in a costly group (4.1.4)."""
    unread = bytearray(body[34:])
    _take_vector(unread, 1)  # The session ID
    _take(unread, 3)  # The cipher suite and the compression method
    for kind, content in _read_extensions(unread):
        if kind == _KEY_SHARE:
            _check_group(content)


def _check_key_shares(content: bytes) -> None:
    # Honest clients list the costly groups as supported too, which costs nothing.
    shares = bytearray(_take_vector(bytearray(content), 2))
    for _ in range(_MAX_KEY_SHARES):
        if not shares:
            break
        _check_group(_take(shares, 2) or b"")
        _take_vector(shares, 2)
    if shares:
        raise DecodeError("TLS key shares", "too many", f"at most {_MAX_KEY_SHARES}")


def _check_group(share: bytes) -> None:
    group = int.from_bytes(share[:2])
    if group in _COSTLY_GROUPS:
        raise DecodeError("TLS group", group, "a curve, or at most FFDHE-3072")


def _read_extensions(unread: bytearray) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the content of each extension at the end of a hello (4.2)."""
    extensions = bytearray(_take_vector(unread, 2) if unread else b"")
    for _ in range(MAX_EXTENSIONS):
        if not extensions:
            break
        kind = int.from_bytes(_take(extensions, 2) or b"")
        limit = MAX_HANDSHAKE_BYTES if kind in _LARGE_EXTENSIONS else MAX_FIELD_BYTES
        yield kind, _take_vector(extensions, 2, limit)
    if extensions:
        raise DecodeError("TLS extensions", "too many", f"at most {MAX_EXTENSIONS}")


def _check_certificate(body: bytes) -> None:
    """Refuse anything but one Ed25519 certificate without TLS extensions (4.4.2)."""
    unread = bytearray(body)
    _take_vector(unread, 1, 0)  # The request's context
    entries = bytearray(_take_vector(unread, 3))
    encoded = _take_vector(entries, 3)
    _take_vector(entries, 2, 0)  # These could contain further certificates, in OCSP.
    if entries or unread:
        raise DecodeError("TLS certificate", "a chain", "one certificate")
    try:
        # Unlike OpenSSL's parser, this one does not decode the key.
        algorithm = x509.load_der_x509_certificate(encoded).public_key_algorithm_oid
    except (ValueError, x509.InvalidVersion):
        raise DecodeError("TLS certificate", encoded, "X.509") from None
    if algorithm != x509.PublicKeyAlgorithmOID.ED25519:
        raise DecodeError("TLS certificate", algorithm.dotted_string, "an Ed25519 key")


def _expand_label(secret: bytes, label: bytes, size: int) -> bytes:
    """Compute HKDF-Expand-Label with an empty context (7.1)."""
    full_label = b"tls13 " + label
    info = size.to_bytes(2) + len(full_label).to_bytes(1) + full_label + b"\0"
    return HKDFExpand(SHA384(), size, info).derive(secret)


def _take(unread: bytearray, size: int) -> bytes | None:
    if len(unread) < size:
        return None
    taken = bytes(unread[:size])
    del unread[:size]
    return taken


def _take_vector(
    unread: bytearray, length_bytes: int, max_bytes: int = MAX_HANDSHAKE_BYTES
) -> bytes:
    """Remove a field that starts with its length, and return its content (3.4)."""
    size = int.from_bytes(unread[:length_bytes])
    if size > max_bytes:
        raise DecodeError("TLS field size", size, f"at most {max_bytes}")
    vector = _take(unread, length_bytes + size)
    if vector is None:
        raise DecodeError("TLS field", "too few bytes", f"{size}")
    return vector[length_bytes:]
