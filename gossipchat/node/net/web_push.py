"""
Send a message to a browser through its push service (RFC 8030).

The message is encrypted for the browser (RFC 8291), and the request is signed with the
key that the browser subscribed to (VAPID, RFC 8292).

A client chooses the URL, so this module takes care that it cannot be used to reach the
node's own network: it connects only to addresses that it has checked, verifies the
certificate, follows no redirects, and reads a limited response.
"""

from __future__ import annotations

import os
import re
from base64 import urlsafe_b64decode
from email.utils import parsedate_to_datetime
from functools import cache
from io import BytesIO
from ipaddress import IPv4Address, IPv6Network, ip_address
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import certifi
import http_ece
from cryptography.hazmat.primitives.asymmetric import ec
from OpenSSL import crypto
from py_vapid import Vapid, VapidException
from twisted.internet import defer, error, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import (
    TCP4ClientEndpoint,
    TCP6ClientEndpoint,
    wrapClientTLS,
)
from twisted.internet.task import deferLater
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.web import client
from twisted.web.http_headers import Headers

from gossipchat.base.errors import GossipChatError, RefusedError, UsageError
from gossipchat.base.types import Address, escape_invisible
from gossipchat.node.net.addresses import canonical_ip, resolve
from gossipchat.node.net.reactor import INodeReactor

TIME_TO_LIVE = 24 * 3600
"""Seconds for which the push service keeps a message for a browser that is offline."""

CONNECT_TIMEOUT = 5.0
"""Seconds to wait for each of the push service's addresses."""

ATTEMPT_DELAY = 0.25
"""Seconds after which the next address is tried too (Happy Eyeballs, RFC 8305)."""

REQUEST_TIMEOUT = 20.0

MAX_RESPONSE_BYTES = 64 * 1024
"""Maximum size of all input from the push service, including the TLS handshake."""

MAX_QUOTED_BYTES = 200
"""How much of an error response is shown to the user."""

PADDING_BYTES = 512
"""Messages are padded to a multiple of this, so that their size says little."""

SIGNATURE_LIFETIME = 12 * 3600
"""Seconds for which a signature is valid. This is half of the maximum, so that the
node's clock can be wrong in either direction."""

MAX_CLOCK_ERROR = 3600
"""Seconds by which the push service's clock must differ from ours before a rejected
message is signed again with the service's time."""

_GLOBAL_UNICAST = IPv6Network("2000::/3")
_6TO4 = IPv6Network("2002::/16")
_NAT64 = IPv6Network("64:ff9b::/96")
_BAD_SIGNATURE = (401, 403)
_GONE = (404, 410)
_TRY_LATER = (408, 429)
_PEM_CERTIFICATE = re.compile(rb"(?s)-+BEGIN CERTIFICATE-+.+?-+END CERTIFICATE-+")


class PushError(RefusedError):
    """The push service has not accepted a message. A later attempt may succeed."""


class PushRejectedError(PushError):
    """The push service has rejected a message, and would do so again."""


class SubscriptionGoneError(PushRejectedError):
    """The subscription has expired, or the browser has canceled it."""


class Target(NamedTuple):
    """A browser's ``PushSubscription``. The keys are in base64url."""

    endpoint: str
    p256dh: str
    auth: str


class _Response(NamedTuple):
    status: int
    body: bytes
    date: int | None
    """The push service's Unix time in seconds, if it has given a valid one."""


class PushClient:
    """
    Sends push messages. Creating one reads the trusted certificates, and so blocks.

    Args:
        reactor: The reactor.
        key: The node's VAPID key.
        allows_private: Whether a push service may be at a private address.

    Raises:
        PushError: The trusted certificates cannot be read.
    """

    def __init__(
        self,
        reactor: INodeReactor,
        key: ec.EllipticCurvePrivateKey,
        *,
        allows_private: bool,
    ) -> None:
        self._reactor = reactor
        self._vapid = Vapid(key, conf={"no-strict": True})
        self._allows_private = allows_private
        self._trust_root = _load_trust_root(
            os.environ.get("SSL_CERT_FILE") or certifi.where()
        )

    async def check(self, target: Target) -> None:
        """
        Check a new subscription, without contacting its push service.

        Raises:
            UsageError: The keys are invalid, or the endpoint is not allowed.
        """
        _encrypt(target, b" ")
        await self._addresses_of(target.endpoint)

    async def send(
        self, target: Target, text: bytes, *, contact: str, now_ms: int
    ) -> None:
        """
        Send JSON text, and wait until the push service has accepted it.

        Args:
            target: The subscription.
            text: The message.
            contact: A URL that tells the push service who is sending.
            now_ms: The Unix time in milliseconds.

        Raises:
            PushError: The message was not accepted. The text of the error is for the
                subscription's owner, and may contain the secret endpoint.
        """
        host = str(urlsplit(target.endpoint).hostname)
        now = now_ms // 1000
        response = await self._send_at(now, target, text, contact)
        service_time = response.date or now
        is_clock_wrong = abs(service_time - now) > MAX_CLOCK_ERROR
        if is_clock_wrong and response.status in _BAD_SIGNATURE:
            response = await self._send_at(service_time, target, text, contact)
        _check_status(host, response.status, response.body)

    async def _send_at(
        self, now: int, target: Target, text: bytes, contact: str
    ) -> _Response:
        """Send a message with a signature that is valid at a Unix time in seconds."""
        url = urlsplit(target.endpoint)
        claims = {
            "aud": f"https://{url.netloc}",
            "sub": contact,
            "exp": now + SIGNATURE_LIFETIME,
        }
        try:
            addresses = await self._addresses_of(target.endpoint)
            headers = self._vapid.sign(claims)
        except (GossipChatError, VapidException) as exc:
            raise PushError(str(exc)) from None
        headers |= {
            "Content-Encoding": "aes128gcm",
            "Content-Type": "application/octet-stream",
            "TTL": str(TIME_TO_LIVE),
            "Urgency": "high",
        }
        padded = text + b" " * (-len(text) % PADDING_BYTES)
        posted = Deferred.fromCoroutine(
            self._post(target.endpoint, addresses, headers, _encrypt(target, padded))
        )
        posted.addTimeout(REQUEST_TIMEOUT, self._reactor, _raise_timeout)
        try:
            return await posted
        except _NETWORK_ERRORS as exc:
            raise PushError(
                f"cannot reach the push service {url.hostname}: {_describe(exc)}"
            ) from None

    async def _addresses_of(self, endpoint: str) -> tuple[Address, ...]:
        host, port = _parse_endpoint(endpoint)
        addresses = await resolve(self._reactor, host, port)
        if not self._allows_private and any(is_private(ip) for ip, _ in addresses):
            raise UsageError(
                f"the push service {host} is at a private address; to allow that, start"
                " the node with --allow-private-push"
            )
        return addresses

    async def _post(
        self,
        endpoint: str,
        addresses: tuple[Address, ...],
        headers: dict[str, str],
        body: bytes,
    ) -> _Response:
        host, _ = _parse_endpoint(endpoint)
        tls = ssl.optionsForClientTLS(host, trustRoot=self._trust_root)
        connection = _Connection(self._reactor, addresses, tls)
        agent = client.Agent.usingEndpointFactory(self._reactor, connection)
        try:
            response = await agent.request(
                b"POST",
                endpoint.encode(),
                Headers({name: [value] for name, value in headers.items()}),
                client.FileBodyProducer(BytesIO(body)),
            )
            try:
                content = await client.readBody(response)
            except (client.PartialDownloadError, client.ResponseFailed):
                content = b""
            date = _date_in(response.headers)
            return _Response(status=response.code, body=content, date=date)
        finally:
            connection.abort()


def is_private(host: str) -> bool:
    """Return whether an IP address is anything but a host on the public internet."""
    address = ip_address(canonical_ip(host) or host)
    if address in _NAT64:
        address = IPv4Address(address.packed[-4:])
    # ``is_global`` accepts obsolete ranges, which may embed a private IPv4 address.
    if address.version == 6 and (address not in _GLOBAL_UNICAST or address in _6TO4):
        return True
    return not address.is_global or address.is_multicast


_NETWORK_ERRORS = (
    error.ConnectError,
    defer.TimeoutError,
    client.ResponseFailed,
    client.RequestTransmissionFailed,
    UnicodeError,  # The name resolves, but is not valid for TLS.
)


class _Connection:
    """
    One TLS connection for an ``Agent``, to the first of some addresses that answers.

    Left to itself, the agent would resolve the name again, and could get an address
    that has not been checked (DNS rebinding).
    """

    def __init__(
        self, reactor: INodeReactor, addresses: tuple[Address, ...], tls: Any
    ) -> None:
        self._reactor = reactor
        self._addresses = addresses
        self._tls = tls
        self._protocol: Any = None

    def endpointForURI(self, uri: object) -> Any:
        return wrapClientTLS(self._tls, self, self._reactor)  # type: ignore[arg-type]

    def connect(self, factory: Any) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(factory))

    def abort(self) -> None:
        if self._protocol is not None:
            self._protocol.transport.abortConnection()

    async def _connect(self, factory: Any) -> Any:
        limited = WrappingFactory(factory)
        limited.protocol = _LimitedInput
        attempts: list[Deferred[Any]] = []
        for index, (host, port) in enumerate(self._addresses):
            kind = TCP6ClientEndpoint if ":" in host else TCP4ClientEndpoint
            endpoint = kind(self._reactor, host, port, timeout=CONNECT_TIMEOUT)
            delay = index * ATTEMPT_DELAY
            attempts.append(deferLater(self._reactor, delay, endpoint.connect, limited))
        try:
            _, self._protocol = await defer.race(attempts)
        except defer.FailureGroup as group:
            group.failures[-1].raiseException()
        return self._protocol.wrappedProtocol


class _LimitedInput(ProtocolWrapper):
    """Abort a connection that sends too much. Twisted buffers headers without limit."""

    transport: Any
    _received_bytes = 0

    def dataReceived(self, data: bytes) -> None:
        self._received_bytes += len(data)
        if self._received_bytes > MAX_RESPONSE_BYTES:
            self.transport.abortConnection()
        else:
            super().dataReceived(data)  # type: ignore[no-untyped-call]


def _parse_endpoint(endpoint: str) -> tuple[str, int]:
    invalid = UsageError("a push endpoint must be an https:// URL without a user name")
    if not (endpoint.isascii() and endpoint.isprintable()) or " " in endpoint:
        raise invalid
    try:
        url = urlsplit(endpoint)
        port = url.port or 443
    except ValueError:
        raise invalid from None
    if url.scheme != "https" or not url.hostname or "@" in url.netloc:
        raise invalid
    return url.hostname, port


def _encrypt(target: Target, content: bytes) -> bytes:
    try:
        encrypted: bytes = http_ece.encrypt(
            content,
            private_key=ec.generate_private_key(ec.SECP256R1()),
            dh=urlsafe_b64decode(target.p256dh + "=="),
            auth_secret=urlsafe_b64decode(target.auth + "=="),
        )
    except (ValueError, http_ece.ECEException):
        raise UsageError("the keys of the push subscription are invalid") from None
    return encrypted


def _date_in(headers: Headers) -> int | None:
    date = headers.getRawHeaders(b"Date", [b""])[0]
    try:
        return int(parsedate_to_datetime(date.decode()).timestamp())
    except (ValueError, OverflowError, OSError):
        return None


def _check_status(host: str, status: int, body: bytes) -> None:
    if status in _GONE:
        raise SubscriptionGoneError(
            f"the push service {host} no longer knows this browser (status {status})"
        )
    if not 200 <= status < 300:
        words = body[:MAX_QUOTED_BYTES].decode(errors="replace").split()
        quoted = f": {escape_invisible(' '.join(words))}" if words else ""
        is_temporary = status >= 500 or status in _TRY_LATER
        error_type = PushError if is_temporary else PushRejectedError
        raise error_type(
            f"the push service {host} answered with status {status}{quoted}"
        )


def _raise_timeout(result: object, timeout: float) -> None:
    # Each stage of a request reports its cancellation with an error of its own.
    raise defer.TimeoutError(f"no answer within {timeout:.0f} seconds")


def _describe(exc: Exception) -> str:
    # Twisted's HTTP client wraps the errors of the connection.
    reasons = [str(reason.value) for reason in getattr(exc, "reasons", ())]
    text = "; ".join(reasons) or str(exc)
    if "certificate verify failed" in text:
        return "its certificate is not trusted"
    return text.rstrip(".")


@cache
def _load_trust_root(path: str) -> Any:
    # OpenSSL knows the system's certificates only on Linux.
    try:
        blocks = _PEM_CERTIFICATE.findall(Path(path).read_bytes())
        # The cryptography package objects to the serial numbers of some old roots.
        certificates = [ssl.Certificate.loadPEM(block) for block in blocks]
    except (OSError, crypto.Error) as exc:
        raise PushError(f"cannot read the trusted certificates: {exc}") from None
    return ssl.trustRootFromCertificates(certificates)
