"""
Each target passes arbitrary bytes to a parser, as a stranger's connection would.

A target is a ``costs.Parser``, and may raise nothing.
It suppresses only the errors that the real caller handles.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from itertools import chain
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import msgpack
import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import crypto
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import connectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import LogLevel, capturedLogs

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.chat.model.validation import validate_body
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    EncryptedJoinRequest,
    JoinDenial,
)
from gossipchat.cluster.member.net.links.handshake import ED25519_KEY_TYPE
from gossipchat.cluster.member.net.tls_screen import (
    MAX_HANDSHAKE_BYTES,
    FrontendScreen,
    LinkScreen,
)
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.packets import PacketCodec, label_header
from gossipchat.cluster.wire.streams import StreamReader
from gossipchat.server.irc.connection import IrcConnection
from gossipchat.server.preauth_limits import ConnectionSlots
from gossipchat.server.serf_rpc.protocol import MalformedRpcError, RpcDecoder
from gossipchat.server.serf_rpc.server import BODY_TYPES
from gossipchat.server.web.attachments import FILE_PREFIX, UPLOAD_PREFIX
from gossipchat.server.web.server import WEB_LIMITS
from gossipchat.server.web.site import WebSite
from gossipchat.server.web.slack_payloads import parse_request
from testbed import costly_tls
from testbed.deferreds import result_of
from testbed.greetings import client_hello, tls_extension, vector
from tests.compat.captures import read_captures
from tests.compat.releases import RELEASES
from tests.fakes import FakeNode
from tests.fuzz.costs import Parser, Shape
from tests.unit.server.api.builders import InMemoryClient
from tests.unit.server.irc.builders import Server

_LIST_ITEM = re.compile(rb"(?<=[\[, &])[^\s\[,&]{1,6}[, &]")

_CLOCK = Clock()
_KEYRING = KeyRing([bytes(32)])
_IDENTITY = Ed25519PrivateKey.from_private_bytes(bytes(32))
_LOOPBACK = IPv4Address("TCP", "127.0.0.1", 8080)

_HTTP = b" HTTP/1.1\r\nHost: 127.0.0.1\r\n"
_UPGRADE = (
    b"GET /socket%bOrigin: http://127.0.0.1\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    b"User-Agent: Mozilla/5.0 (X11; Linux) Firefox/128.0\r\n\r\n" % _HTTP
)


class Target(NamedTuple):
    """A parser, and the data from which the fuzzer starts."""

    run: Parser
    seeds: list[bytes]

    def inputs(self) -> list[bytes]:
        """Return each seed as one read, and in fragments."""
        shapes = (Shape(), Shape(fragment_bytes=1))
        return [shape.encode(seed) for seed in self.seeds for shape in shapes]

    def long_lists(self) -> list[bytes]:
        """Return the seeds with each short item of a list repeated many times."""
        # Stretching any other part usually just makes the input invalid.
        return [
            Shape(start=item.start(), length=len(item[0]), repeats=20_000).encode(seed)
            for seed in self.seeds
            for item in _LIST_ITEM.finditer(seed)
        ]


def http(reads: Iterable[bytes]) -> bytes:
    """Send a request to the web UI."""
    return _send_to_web_ui(reads)


def websocket(reads: Iterable[bytes]) -> bytes:
    """Send WebSocket frames before signing in."""
    output = _send_to_web_ui(chain([_UPGRADE], reads))
    assert output.startswith(b"HTTP/1.1 101")
    return output


def signed_in(reads: Iterable[bytes]) -> bytes:
    """Send the rest of a signed-in browser's message, which cannot be valid JSON."""
    sign_in = _masked_frame(0x81, b'{"token": "%b"}' % _web_ui().token)
    start = _masked_frame(0x01, "x\N{FIRE}".encode())
    output = _send_to_web_ui(chain([_UPGRADE, sign_in, start], reads))
    assert b'"gossipchat"' in output
    return output


def webhook(reads: Iterable[bytes]) -> bytes:
    """Send the rest of a request that has a webhook's secret."""
    output = _send_to_web_ui(chain([b"POST " + _web_ui().webhook_path + _HTTP], reads))
    assert not output.startswith(b"HTTP/1.1 500")
    return output


def alert(reads: Iterable[bytes]) -> bytes:
    """Turn a webhook's content type and body, with a newline between, into an alert."""
    content_type, _, body = b"".join(reads).partition(b"\n")
    try:
        notice = parse_request(content_type.decode("latin-1"), body)
    except UsageError:
        return b""
    return msgspec.msgpack.encode(validate_body(notice, MAX_TEXT_BYTES))


def packet(reads: Iterable[bytes]) -> bytes:
    """Send a packet to the cluster port, without having the key."""
    data = b"".join(reads)
    for label in (b"", b"prod"):
        with suppress(DecodeError):
            PacketCodec(_KEYRING, label).unpack(data)
    return b""


def stream(reads: Iterable[bytes]) -> bytes:
    """Send a memberlist stream to nodes with and without a key and a label."""
    readers = [StreamReader(_KEYRING), StreamReader(_KEYRING, b"prod"), StreamReader()]
    for data in reads:
        readers = [reader for reader in readers if _wants_more(reader, data)]
    return b""


def first_frame(reads: Iterable[bytes]) -> bytes:
    """Send the first frame of a link or a join connection, or the request in it."""
    data = b"".join(reads)
    with suppress(DecodeError):
        frames.decode_frame(data)
    with suppress(DecodeError):
        request = EncryptedJoinRequest.parse(data)
        request.respond(JoinDenial(reason=DenialReason.UNKNOWN), _IDENTITY)
        request.decrypt(bytes(16), AuthorKey(bytes(32)))
    return b""


def tls_records(reads: Iterable[bytes]) -> bytes:
    """Send the start of a TLS connection to each kind of screen."""
    screens = [
        FrontendScreen(),
        LinkScreen(is_dialer=False, is_stranger=lambda: True),
        LinkScreen(is_dialer=True, is_stranger=lambda: True),
    ]
    unadmitted = {screen: bytearray() for screen in screens}
    for data in reads:
        for screen, pending in list(unadmitted.items()):
            pending += data
            try:
                for piece in screen.admit(data):
                    assert pending.startswith(piece), "a screen has changed its input"
                    del pending[: len(piece)]
            except DecodeError:
                del unadmitted[screen]
    return b""


def tls_messages(reads: Iterable[bytes]) -> bytes:
    """Send a link's encrypted handshake messages, with each read in its own record."""
    secret = bytes(48)
    screen = LinkScreen(is_dialer=True, is_stranger=lambda: True)
    screen.learn_secret(b"SERVER_HANDSHAKE_TRAFFIC_SECRET 00 " + secret.hex().encode())
    admitted = bytearray()
    with suppress(DecodeError):
        for number, data in enumerate(reads):
            content = data[:MAX_HANDSHAKE_BYTES]
            record = costly_tls.seal(secret, number, content)
            assert b"".join(screen.admit(record)) == record
            admitted += content
    _check_first_key(admitted)
    return b""


def _check_first_key(messages: bytearray) -> None:
    """Check that OpenSSL agrees with the screen about the key in a certificate."""
    while len(messages) >= (end := 4 + int.from_bytes(messages[1:4])):
        if messages[0] == costly_tls.FINISHED:
            return
        if messages[0] == costly_tls.CERTIFICATE:
            # The headers of the message, the list and the entry take 11 bytes.
            encoded = bytes(messages[11 : end - 2])
            with suppress(crypto.Error):
                certificate = crypto.load_certificate(crypto.FILETYPE_ASN1, encoded)
                assert certificate.get_pubkey().type() == ED25519_KEY_TYPE
        del messages[:end]


def irc(reads: Iterable[bytes]) -> bytes:
    """Send lines to the IRC gateway before signing in."""
    server = _irc_server()
    connection = IrcConnection(server.gateway, server.slots, lambda: None)
    transport = StringTransport(_LOOPBACK, _LOOPBACK, lenient=True)
    # The empty line keeps the data from being taken for a TLS handshake.
    return _send(connection, transport, chain([b"\r\n"], reads), server.node.clock)


def serf_rpc(reads: Iterable[bytes]) -> bytes:
    """Send requests to the port for Serf's RPC protocol."""
    decoder = RpcDecoder(BODY_TYPES)
    with suppress(MalformedRpcError):
        for data in reads:
            list(decoder.feed(data))
    return b""


def _wants_more(reader: StreamReader, data: bytes) -> bool:
    with suppress(DecodeError):
        if not reader.feed(data):
            return True
        reader.finish()
    return False


@cache
def _irc_server() -> Server:
    return Server()


class _WebUi(NamedTuple):
    site: WebSite
    token: bytes
    """The session token of a bot."""
    webhook_path: bytes
    """The path of a webhook whose room is archived, so that nothing is stored."""


@cache
def _web_ui() -> _WebUi:
    node = FakeNode()
    node.member.frontends["web"] = "http://127.0.0.1/"
    api = InMemoryClient(node)
    url = api.call("add_webhook", room="#ops", nick="alerts")["url"]
    api.call("archive", room="#ops")
    token = result_of(node.accounts.create_browser_token(node.people.bot("a").id, ""))
    return _WebUi(
        site=WebSite(node, _CLOCK),
        token=token.encode(),
        webhook_path=urlsplit(url).path.encode(),
    )


def _send_to_web_ui(reads: Iterable[bytes]) -> bytes:
    transport = StringTransport(_LOOPBACK, _LOOPBACK, lenient=True)
    slot = ConnectionSlots(WEB_LIMITS, _CLOCK).admit(transport)
    return _send(_web_ui().site.create_protocol(slot), transport, reads, _CLOCK)


def _send(protocol: Any, transport: Any, reads: Iterable[bytes], clock: Clock) -> bytes:
    """Run a connection to its end. A stranger must not be able to log an error."""
    with capturedLogs() as events:
        protocol.makeConnection(transport)
        for data in reads:
            if data and not transport.disconnecting:
                protocol.dataReceived(data)
                clock.advance(0)
        protocol.connectionLost(connectionDone)
    assert not [event for event in events if event["log_level"] >= LogLevel.error]
    return bytes(transport.value())


def _masked_frame(first_byte: int, payload: bytes) -> bytes:
    return bytes([first_byte, 0x80 | len(payload), 0, 0, 0, 0]) + payload


def _captured(format: str) -> list[bytes]:
    return [
        bytes.fromhex(capture.data)
        for capture in read_captures(RELEASES[-1])
        if capture.format == format
    ]


TARGETS = {
    "http": Target(
        http,
        [
            _UPGRADE,
            b"GET /%bAccept-Encoding: gzip\r\nIf-None-Match: *\r\n\r\n" % _HTTP,
            b"GET %bAAAA/a?thumbnail=1%bRange: bytes=0-\r\n\r\n" % (FILE_PREFIX, _HTTP),
            b"PUT %ba%bContent-Length: 2\r\n\r\nhi" % (UPLOAD_PREFIX, _HTTP),
            b"POST /hooks/a%bTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" % _HTTP,
        ],
    ),
    "websocket": Target(
        websocket,
        [
            _masked_frame(0x81, b'{"link": "abcd-efgh", "token": "a.b\\u00e9"}'),
            _masked_frame(0x01, b"{") + _masked_frame(0x80, b"}"),
            _masked_frame(0x89, b"ping") + _masked_frame(0x88, b"\x03\xe8bye"),
        ],
    ),
    "signed_in": Target(
        signed_in,
        [
            _masked_frame(0x00, b"a")
            + _masked_frame(0x89, b"")
            + _masked_frame(0x80, b"")
        ],
    ),
    "webhook": Target(
        webhook,
        [
            b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\nhi",
            b"Transfer-Encoding: chunked\r\n\r\n1;a=b\r\nx\r\n0\r\nA: b\r\n\r\n",
        ],
    ),
    "alert": Target(
        alert,
        [
            b'\n{"text": {"the hosts that failed their health check": [1,2,3]}}',
            b'\n{"text": "*a* _b_ `c` :fire: <!here> <http://a|b>\n> d\n```e```"}',
            b'\n{"attachments": [{"title": "a", "image_url": "http://a b",'
            b' "fields": ["a",{"value": 1}], "mrkdwn_in": ["text"]}]}',
            b'\n{"blocks": [{"type": "section", "fields": ["*a*\nb"]},'
            b' {"type": "rich_text", "elements": [{"elements": ["a"]}]}]}',
            b"application/x-www-form-urlencoded\ntext=a+%FC&blocks=%5B%5D",
            b'multipart/form-data; boundary=x\n--x\r\nname="text"\r\n\r\na\r\n--x--',
        ],
    ),
    "packet": Target(packet, [label_header(b"prod"), *_captured("packet")]),
    "stream": Target(stream, [label_header(b"prod"), *_captured("stream")]),
    "first_frame": Target(
        first_frame, [frame[frames.LENGTH_BYTES :] for frame in _captured("frame")]
    ),
    "tls_records": Target(
        tls_records,
        [
            client_hello(tls_extension(47, vector(b"\0\2\x30\0"))) + client_hello(),
            client_hello() + b"\x16\3\3\0\5\x10\0\0\1a\x14\3\3\0\1\1\x16\3\3\0\1a",
            b"\x16\3\3\0\5\2\0\0\1a\x15\3\3\0\2\1\0\x17\3\3\0\1a",
        ],
    ),
    "tls_messages": Target(
        tls_messages,
        [
            costly_tls.NO_EXTENSIONS
            + costly_tls.certificates(*certificates)
            + costly_tls.message(costly_tls.FINISHED, bytes(48))
            for certificates in (
                [costly_tls.plain_certificate()],
                [costly_tls.costly_certificate()],
                [costly_tls.plain_certificate()] * 2,
            )
        ],
    ),
    "irc": Target(
        irc,
        [
            b"CAP LS 302\r\nPASS a:b\r\nNICK a\r\nUSER a 0 * :A\r\nCAP END\r\n",
            b"CAP REQ :sasl\r\nAUTHENTICATE PLAIN\r\nAUTHENTICATE YQBhAGI=\r\n",
            b"@label=a\\s;b :a PING :x\r\nPONG 1\r\nJOIN #a\r\nQUIT :bye\r\n",
        ],
    ),
    "serf_rpc": Target(
        serf_rpc,
        [
            msgpack.packb({"Command": command, "Seq": 1})
            + msgpack.packb({"Version": 1, "AuthKey": "a", "Tags": {"a": "b"}})
            for command in BODY_TYPES
        ],
    ),
}
