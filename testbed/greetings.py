"""What a stranger can send to a port first: greetings that are too large, or costly."""

import os
from typing import NamedTuple

import msgpack
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from gossipchat.cluster.member.net.joins import JOIN_MARKER
from gossipchat.cluster.wire.frames import LENGTH_BYTES

ENDLESS_BYTES = 1_000_000
"""The size of a greeting that never ends. It is larger than a socket's buffers."""

TLS_RECORD_BYTES = 16_384

# The numbers of TLS extensions and groups (RFC 8446, section 4.2).
STATUS_REQUEST = 5
SUPPORTED_GROUPS = 10
SIGNATURE_ALGORITHMS = 13
ALPN = 16
PADDING = 21
PRE_SHARED_KEY = 41
SUPPORTED_VERSIONS = 43
PSK_MODES = 45
CERTIFICATE_AUTHORITIES = 47
KEY_SHARE = 51
SECP521R1 = 25
X25519 = 29
FFDHE3072 = 257
FFDHE8192 = 260


class Greeting(NamedTuple):
    """Bytes to send on a new connection, perhaps after an ordinary TLS handshake."""

    name: str
    data: bytes
    is_inside_tls: bool = False


def client_hello(
    extension: bytes = b"", *, group: int = X25519, share: bytes = bytes(range(32))
) -> bytes:
    """Return the records of a valid TLS 1.3 ClientHello with one further extension."""
    extensions = [
        tls_extension(SUPPORTED_GROUPS, vector(group.to_bytes(2))),
        # These are ECDSA with P-256, Ed25519 and RSA-PSS.
        tls_extension(SIGNATURE_ALGORITHMS, vector(b"\x04\x03\x08\x07\x08\x04")),
        tls_extension(SUPPORTED_VERSIONS, vector(b"\x03\x04", 1)),
        tls_extension(KEY_SHARE, vector(group.to_bytes(2) + vector(share))),
        extension,
    ]
    version_and_random = b"\x03\x03" + os.urandom(32)
    ciphers = vector(b"\x13\x01\x13\x02")
    session_ciphers_and_compression = b"\x00" + ciphers + b"\x01\x00"
    body = version_and_random + session_ciphers_and_compression
    message = b"\x01" + vector(body + vector(b"".join(extensions)), 3)
    return b"".join(
        b"\x16\x03\x01" + vector(message[start : start + TLS_RECORD_BYTES])
        for start in range(0, len(message), TLS_RECORD_BYTES)
    )


def tls_extension(kind: int, content: bytes) -> bytes:
    """Encode an extension of a ClientHello."""
    return kind.to_bytes(2) + vector(content)


def vector(content: bytes, length_bytes: int = 2) -> bytes:
    """Encode a field that starts with its length."""
    return len(content).to_bytes(length_bytes) + content


def _many_protocols(count: int) -> bytes:
    """Return a hello with a long list of protocols, which pyOpenSSL parses slowly."""
    protocols = b"\x01a" * count + b"\x08http/1.1"
    return client_hello(tls_extension(ALPN, vector(protocols)))


def _many_authorities(count: int) -> bytes:
    """Return a hello that lists empty names, for each of which OpenSSL allocates."""
    names = vector(b"\x30\x00") * count
    return client_hello(tls_extension(CERTIFICATE_AUTHORITIES, vector(names)))


def _many_responders(count: int) -> bytes:
    """Return a hello that lists OCSP responders, which are empty names too."""
    responders = vector(b"\xa1\x02\x30\x00") * count
    request = b"\x01" + vector(responders) + vector(b"")
    return client_hello(tls_extension(STATUS_REQUEST, request))


def _many_sessions(count: int) -> bytes:
    """Return a hello that offers to resume sessions, which OpenSSL looks up."""
    identities = (vector(bytes(32)) + bytes(4)) * count
    offer = vector(identities) + vector(vector(bytes(48), 1))
    modes = tls_extension(PSK_MODES, vector(b"\x01", 1))
    return client_hello(modes + tls_extension(PRE_SHARED_KEY, offer))


def _in_tiny_records(hello: bytes) -> bytes:
    return b"".join(b"\x16\x03\x01\x00\x01%c" % byte for byte in hello[5:])


def _endless(start: bytes, repeated: bytes) -> bytes:
    return (start + repeated * (ENDLESS_BYTES // len(repeated)))[:ENDLESS_BYTES]


def _p521_share() -> bytes:
    key = ec.generate_private_key(ec.SECP521R1()).public_key()
    return key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)


OVERSIZED_HELLO = _many_protocols(32_500)

_RPC_HANDSHAKE = msgpack.packb({"Command": "handshake", "Seq": 1})
_RPC_HANDSHAKE += msgpack.packb({"Version": 1})

_ENDLESS = {
    "one line": _endless(b"NICK ", b"a"),
    "long IRC commands": _endless(b"", b"PING :" + b"a" * 20_000 + b"\r\n"),
    "HTTP headers": _endless(b"GET / HTTP/1.1\r\n", b"A: " + b"a" * 12_000 + b"\r\n"),
    "RPC handshakes": _endless(b"", _RPC_HANDSHAKE),
    "join request": _endless(JOIN_MARKER + ENDLESS_BYTES.to_bytes(LENGTH_BYTES), b"\0"),
}

ENDLESS_GREETINGS = [
    Greeting(
        "empty TLS records", _endless(client_hello(), b"\x14\x03\x03\x00\x01\x01")
    ),
    *(Greeting(name, data) for name, data in _ENDLESS.items()),
    *(Greeting(f"{name} inside TLS", data, True) for name, data in _ENDLESS.items()),
]
"""The greetings that every port must stop reading."""

LONG_LISTS = [
    Greeting("7,500 protocols", _many_protocols(7500)),
    Greeting("3,800 authorities", _many_authorities(3800)),
    Greeting("2,500 OCSP responders", _many_responders(2500)),
    Greeting(
        "3,800 extensions",
        client_hello(b"".join(tls_extension(1000 + n, b"") for n in range(3800))),
    ),
]
"""Valid TLS greetings within the limit on a handshake's size, which every port must
refuse all the same."""

COSTLY_HELLOS = [
    Greeting("32,500 protocols", OVERSIZED_HELLO),
    *LONG_LISTS,
    Greeting("250 authorities", _many_authorities(250)),
    Greeting("400 sessions", _many_sessions(400)),
    Greeting(
        "hello in tiny records",
        _in_tiny_records(client_hello(tls_extension(PADDING, bytes(2400)))),
    ),
    Greeting("FFDHE-3072", client_hello(group=FFDHE3072, share=(4).to_bytes(384))),
    Greeting("P-521", client_hello(group=SECP521R1, share=_p521_share())),
    Greeting("FFDHE-8192", client_hello(group=FFDHE8192, share=(4).to_bytes(1024))),
]
"""Valid TLS greetings. All but the first are within the limit on a handshake's size."""
