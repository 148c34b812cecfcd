"""
Send a message to a browser through its push service (RFC 8030).

The message is encrypted for the browser (RFC 8291), and the request is signed with the
key that the browser subscribed to (VAPID, RFC 8292).

A client chooses the URL, so this module takes care that it cannot be used to reach the
node's own network: it connects only to addresses that it has checked, verifies the
certificate, follows no redirects, and reads a limited response. Nor can a push service
stall the node: see ``gossipchat.cluster.member.net.threaded_tls``.
"""

from __future__ import annotations

import os
import re
import ssl
from base64 import urlsafe_b64decode
from contextlib import suppress
from functools import cache, partial
from http.client import HTTPException, HTTPResponse
from io import BytesIO
from ipaddress import IPv4Address, IPv6Network, ip_address
from typing import Any, NamedTuple
from urllib.parse import urlsplit, urlunsplit

import certifi
import http_ece
from cryptography.hazmat.primitives.asymmetric import ec
from py_vapid import Vapid, VapidException
from twisted.internet import defer, error
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import GossipChatError, RefusedError, UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import Address
from gossipchat.base.wording import format_duration
from gossipchat.cluster.member.net.addresses import canonical_ip, resolve
from gossipchat.cluster.member.net.http_times import parse_http_date, parse_retry_after
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.threaded_tls import FairThreads, TlsRequest

TIME_TO_LIVE = 24 * 3600
"""Seconds for which the push service keeps a message for a browser that is offline."""

CONNECT_TIMEOUT = 5.0
"""Seconds to wait for each of the push service's addresses."""

ATTEMPT_DELAY = 0.25
"""Seconds after which the next address is tried too (Happy Eyeballs, RFC 8305)."""

REQUEST_TIMEOUT = 20.0

MAX_QUOTED_BYTES = 200
"""How much of an error response is shown to the user."""

PADDING_BYTES = 512
"""Messages are padded to a multiple of this, so that their size says little."""

SIGNATURE_LIFETIME = 12 * 3600
"""Seconds for which a signature is valid. This is half of the maximum, so that the
node's clock can be wrong in either direction."""

SIGNATURE_REUSE = 2 * 3600
"""Seconds for which a signature is used again. Apple asks for at most one an hour."""

DEFAULT_PAUSE = 60.0
"""Seconds to wait after being throttled without a ``Retry-After``, as Google asks."""

MAX_REMEMBERED = 4096
"""Maximum number of signatures, and of endpoints that have asked for a pause."""

ANONYMOUS_CONTACT = "mailto:gossipchat@example.com"
"""The contact of a node without a public name. Apple requires one, and rejects local
names. This domain is in the public DNS, and is reserved, so no stranger gets mail."""

MAX_CLOCK_ERROR = 3600
"""Seconds by which the push service's clock must differ from ours before a rejected
message is signed again with the service's time."""

_GLOBAL_UNICAST = IPv6Network("2000::/3")
_6TO4 = IPv6Network("2002::/16")
_NAT64 = IPv6Network("64:ff9b::/96")
_BAD_SIGNATURE = (401, 403)
_GONE = (404, 410)
_THROTTLED = (406, 429)  # Microsoft's service, which Edge uses, throttles with 406.
_TRY_LATER = (408, *_THROTTLED)
_PUBLIC_NAME = re.compile(
    r"([a-z0-9-]+\.)+"
    r"(?!(arpa|corp|example|home|internal|invalid|lan|local|localdomain|localhost|test)$)"
    r"[a-z][a-z0-9-]+"
)
_ACCEPTED = re.compile(rb"HTTP/1\.[01] 2\d\d")
_CONTENT_TYPE = re.compile(rb"(?<=[\r\n])content-type:", re.IGNORECASE)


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
    date: float | None
    """The push service's Unix time in seconds, if it has given a valid one."""
    retry_after: str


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
        self._tls = _load_context(os.environ.get("SSL_CERT_FILE") or certifi.where())
        self._threads = FairThreads(reactor)
        self._signatures = BoundedDict[tuple[str, str], tuple[int, str]](MAX_REMEMBERED)
        """The time and the ``Authorization`` header, by audience and contact."""
        self._paused_until = BoundedDict[str, float](MAX_REMEMBERED)

    async def check(self, target: Target) -> None:
        """
        Check a new subscription, without contacting its push service.

        Raises:
            UsageError: The keys are invalid, or the endpoint is not allowed.
        """
        _encrypt(target, b" ")
        await self._addresses_of(target.endpoint)

    async def send(
        self, target: Target, text: bytes, *, person: str, web_url: str, now_ms: int
    ) -> None:
        """
        Send JSON text, and wait until the push service has accepted it.

        Args:
            target: The subscription.
            text: The message.
            person: Whose subscription it is. A hostile push service delays only the
                messages of the people who use it.
            web_url: The address of the web UI, which says who is sending.
            now_ms: The Unix time in milliseconds.

        Raises:
            PushError: The message was not accepted. The text of the error is for the
                subscription's owner, and may contain the secret endpoint.
        """
        host = str(urlsplit(target.endpoint).hostname)
        remaining = self._paused_until.get(target.endpoint, 0) - self._reactor.seconds()
        if remaining > 0:
            raise PushError(
                f"the push service {host} has asked for a pause, which ends in"
                f" {format_duration(remaining)}"
            )
        contact = _contact_for(web_url)
        now = now_ms // 1000
        response = await self._send_at(now, target, text, person, contact)
        service_time = int(response.date or now)
        is_clock_wrong = abs(service_time - now) > MAX_CLOCK_ERROR
        if is_clock_wrong and response.status in _BAD_SIGNATURE:
            response = await self._send_at(service_time, target, text, person, contact)
        if pause := _pause_after(response, service_time):
            self._paused_until.put(target.endpoint, self._reactor.seconds() + pause)
        _check_status(host, response.status, response.body)

    def _authorization(self, endpoint: str, contact: str, now: int) -> str:
        # The audience is an origin, which is in lowercase and has no default port.
        audience = "https://" + urlsplit(endpoint).netloc.lower().removesuffix(":443")
        signed_at, header = self._signatures.get((audience, contact), (0, ""))
        if not (header and 0 <= now - signed_at < SIGNATURE_REUSE):
            claims = {"aud": audience, "sub": contact, "exp": now + SIGNATURE_LIFETIME}
            header = self._vapid.sign(claims)["Authorization"]
            self._signatures.put((audience, contact), (now, header))
        return header

    async def _send_at(
        self, now: int, target: Target, text: bytes, person: str, contact: str
    ) -> _Response:
        """Send a message with a signature that is valid at a Unix time in seconds."""
        url = urlsplit(target.endpoint)
        try:
            addresses = await self._addresses_of(target.endpoint)
            authorization = self._authorization(target.endpoint, contact, now)
        except (GossipChatError, VapidException) as exc:
            raise PushError(str(exc)) from None
        headers = {
            "Authorization": authorization,
            "Content-Encoding": "aes128gcm",
            "Content-Type": "application/octet-stream",
            "TTL": str(TIME_TO_LIVE),
            "Urgency": "high",
        }
        padded = text + b" " * (-len(text) % PADDING_BYTES)
        request = _encode_request(target.endpoint, headers, _encrypt(target, padded))
        posted = Deferred.fromCoroutine(
            self._post(str(url.hostname), addresses, request, person)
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
        self, host: str, addresses: tuple[Address, ...], request: bytes, person: str
    ) -> _Response:
        connection = await self._connect(host, addresses)
        parties = (f"person {person}", f"service {host}")
        response = await connection.send(
            request, self._threads, parties, is_enough=_ACCEPTED.match
        )
        return await self._threads.call(parties, _parse_response, response)

    async def _connect(self, host: str, addresses: tuple[Address, ...]) -> TlsRequest:
        """
        Connect to the first address that answers.

        Resolving the name again could give an unchecked address (DNS rebinding).
        """
        factory = Factory.forProtocol(partial(TlsRequest, self._tls, host))
        factory.noisy = False
        attempts: list[Deferred[Any]] = []
        for index, (ip, port) in enumerate(addresses):
            kind = TCP6ClientEndpoint if ":" in ip else TCP4ClientEndpoint
            endpoint = kind(self._reactor, ip, port, timeout=CONNECT_TIMEOUT)
            delay = index * ATTEMPT_DELAY
            attempts.append(deferLater(self._reactor, delay, endpoint.connect, factory))
        connection: TlsRequest
        try:
            _, connection = await defer.race(attempts)
        except defer.FailureGroup as group:
            group.failures[-1].raiseException()
        return connection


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
    OSError,
    RuntimeError,  # No thread can be started.
    ValueError,  # The name resolves, but is not valid for TLS.
)


class _Received(NamedTuple):
    """A complete response, in the form of the socket that ``HTTPResponse`` reads."""

    data: bytes

    def makefile(self, mode: str) -> BytesIO:
        return BytesIO(self.data)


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


def _encode_request(endpoint: str, headers: dict[str, str], body: bytes) -> bytes:
    """Encode a POST to an endpoint that has passed ``_parse_endpoint``."""
    url = urlsplit(endpoint)
    path = urlunsplit(("", "", url.path or "/", url.query, ""))
    lines = [
        f"POST {path} HTTP/1.1",
        f"Host: {url.netloc}",
        "Connection: close",
        f"Content-Length: {len(body)}",
        *(f"{name}: {value}" for name, value in headers.items()),
    ]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def _parse_response(data: bytes) -> _Response:
    # Given a content type, ``HTTPResponse`` runs the parser for email's MIME parts,
    # which can take seconds or raise ``TypeError``.
    data = _CONTENT_TYPE.sub(b"Ignored-Type:", data)
    # h11 would hold the GIL for seconds on a header that consists of spaces.
    response = HTTPResponse(_Received(data))  # type: ignore[arg-type]
    try:
        response.begin()
    except HTTPException:
        raise ConnectionError("it sent no valid response") from None
    body = b""
    with suppress(HTTPException, ValueError, OverflowError):
        body = response.read(MAX_QUOTED_BYTES)
    return _Response(
        status=response.status,
        body=body,
        date=parse_http_date(response.getheader("Date", "")),
        retry_after=response.getheader("Retry-After", ""),
    )


def _contact_for(web_url: str) -> str:
    """Return the ``sub`` claim (RFC 8292, section 2.1)."""
    host = urlsplit(web_url).hostname or ""
    return f"https://{host}" if _PUBLIC_NAME.fullmatch(host) else ANONYMOUS_CONTACT


def _pause_after(response: _Response, service_time: float) -> float:
    """Return the seconds for which to send nothing more (RFC 8030, section 8.4)."""
    if response.status < 400:
        return 0.0
    pause = parse_retry_after(response.retry_after, service_time)
    if pause is None:
        return DEFAULT_PAUSE if response.status in _THROTTLED else 0.0
    return min(pause, TIME_TO_LIVE)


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
    if isinstance(exc, ssl.SSLCertVerificationError):
        return "its certificate is not trusted"
    return str(exc).rstrip(".")


@cache
def _load_context(trusted_path: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    context.options |= ssl.OP_NO_RENEGOTIATION
    try:
        # OpenSSL knows the system's certificates only on Linux.
        context.load_verify_locations(trusted_path)
    except OSError as exc:
        raise PushError(f"cannot read the trusted certificates: {exc}") from None
    return context
