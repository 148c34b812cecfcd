"""
The service that keeps the web UI's certificate valid.

A failure here never stops the node. It becomes a warning, and the web UI keeps serving
the certificate that it has, or else its self-signed one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from OpenSSL import SSL, crypto
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTCP
from twisted.internet.ssl import CertificateOptions
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.api.warnings import CERTIFICATE
from gossipchat.base.errors import GossipChatError, RefusedError, StorageError
from gossipchat.base.system.data_files import DataFile
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.warnings import Problem
from gossipchat.cluster.member.net.daemon_thread import call_in_daemon_thread
from gossipchat.cluster.member.net.transport import ThrottledTcpPort
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.member.state_files import read_file, write_file
from gossipchat.server.config.settings import settings_of
from gossipchat.server.data_files import (
    ACME_ACCOUNT_FILE,
    ACME_ATTEMPTS_FILE,
    ACME_CERTIFICATE_FILE,
)
from gossipchat.server.http import AnonymousHttpFactory, send_response, send_text
from gossipchat.server.preauth_limits import SlotLimits
from gossipchat.server.tls import certificate_of, generate_key_pem, parse_tls_options
from gossipchat.server.web.certificates.schedule import (
    Attempts,
    AuthorityBusyError,
    RenewalSchedule,
    Validity,
)

if TYPE_CHECKING:
    from gossipchat.server.web.certificates.authority import Authority

log = Logger()

T = TypeVar("T")


HTTP_PORT = 80

CHALLENGE_LIMITS = SlotLimits(anonymous=64, deadline=10.0)

MISSING_LIBRARY = (
    "a server needs the acme library to get its certificate; install it with `pip"
    " install 'gossipchat[server]'`, or run the server with --no-certificate"
)

TERMS_NOT_ACCEPTED = (
    "phones need a certificate, and the server cannot request one yet; restart it with"
    " --accept-terms to agree to the certificate authority's terms (by default,"
    " https://letsencrypt.org/repository/), or with --no-certificate"
)


class CertificateUser(Protocol):
    """The frontend that serves the certificate."""

    def use_certificate(self, name: str, tls: CertificateOptions | None) -> None:
        """Serve new connections under a name, with its certificate if there is one."""


class CertificateService(Service):
    """
    Get a certificate for the server's domain or IP address, and renew it.

    Args:
        member: The server.
        web: The web UI, which must have started.
    """

    def __init__(self, member: RunningMember, web: CertificateUser) -> None:
        self._member = member
        self._settings = settings_of(member)
        self._reactor = member.reactor
        self._web = web
        self._clock_offset: float | None = None

    def startService(self) -> None:
        """
        Serve the stored certificate, and keep it renewed once the member has started.

        Raises:
            RefusedError: The ``acme`` library is not installed.
        """
        super().startService()  # type: ignore[no-untyped-call]
        if self._settings.accept_terms and find_spec("acme") is None:
            raise RefusedError(MISSING_LIBRARY)
        self._load()
        if self._settings.accept_terms:
            self._member.warnings.add_source(self._warnings)
            self._member.resources.add_job(self._keep_renewing)
        else:
            self._member.warnings.add(CERTIFICATE.problem(TERMS_NOT_ACCEPTED))

    def _warnings(self) -> list[Problem]:
        warning = self._schedule.warning(self._name, self._now())
        return [CERTIFICATE.problem(warning)] if warning else []

    def _now(self) -> float:
        """Return the authority's time, or this host's until that is known."""
        if self._clock_offset is None:
            return wall_ms() / 1000
        return float(self._reactor.seconds()) + self._clock_offset

    def _wanted_name(self) -> str:
        return self._settings.domain or self._member.address.host

    def _load(self) -> None:
        self._name = self._wanted_name()
        self._files = CertificateFiles(
            self._settings.data, self._settings.acme_directory, self._name
        )
        tls = self._files.read_certificate()
        self._schedule = RenewalSchedule(
            validity=None if tls is None else _validity_of(tls),
            attempts=self._files.read_attempts(),
        )
        self._web.use_certificate(self._name, tls)

    async def _keep_renewing(self) -> None:
        while True:
            # A server that started before its network had no public address yet.
            if self._name != self._wanted_name():
                self._load()
            try:
                delay = await self._check()
            except CancelledError:
                raise
            except Exception as exc:
                self._schedule.contact_failed(_describe(exc))
                delay = self._delay_after(exc)
                if self._schedule.is_due(self._now()) or self._warnings():
                    self._log_problem(delay)
            await deferLater(self._reactor, delay)

    def _delay_after(self, error: Exception) -> float:
        """Record any wait that the authority asks for, and return the time to retry."""
        now = self._now()
        if isinstance(error, AuthorityBusyError):
            self._schedule.asked_to_wait(error.retry_after, now)
        return max(self._schedule.retry_delay, self._schedule.pause(now))

    async def _check(self) -> float:
        """Order a certificate if it is time to, and return the seconds to wait."""
        schedule = self._schedule
        authority = await self._in_thread(self._connect)
        self._clock_offset = None
        if authority.time is not None:
            self._clock_offset = authority.time - self._reactor.seconds()
        schedule.contact_succeeded(self._now())
        if not schedule.time_until_order(self._now()):
            await self._order(authority)
        # The authority's clock has a resolution of one second.
        return max(schedule.time_until_order(self._now()), 1.0)

    def _connect(self) -> Authority:
        from gossipchat.server.web.certificates.authority import Authority

        return Authority(self._settings.acme_directory, self._files.account_key())

    async def _order(self, authority: Authority) -> None:
        schedule = self._schedule
        answers: dict[bytes, bytes] = {}
        factory = AnonymousHttpFactory(
            "certificate validation",
            partial(_answer_challenge, answers),
            CHALLENGE_LIMITS,
            self._reactor,
        )
        port = _listen_for_validation(self._reactor, factory)
        try:
            schedule.order_placed(self._now())
            # Without this record, a node that keeps crashing would keep ordering.
            await self._member.files.run(self._files.write_attempts, schedule.attempts)
            pem = await self._in_thread(authority.order, self._name, answers)
            await self._install(pem)
        except GossipChatError as exc:
            schedule.order_failed(str(exc))
            self._log_problem(self._delay_after(exc))
        finally:
            factory.slots.abort_all()
            await maybeDeferred(port.stopListening)
        try:
            await self._member.files.run(self._files.write_attempts, schedule.attempts)
        except StorageError as exc:
            log.warn("{error}", error=str(exc))

    async def _install(self, pem: bytes) -> None:
        tls = parse_tls_options(pem)
        self._web.use_certificate(self._name, tls)
        self._schedule.order_succeeded(_validity_of(tls), self._now())
        log.info("got a certificate for {name}", name=self._name)
        await self._member.files.run(self._files.write_certificate, pem)

    def _in_thread(self, function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        return call_in_daemon_thread(self._reactor, function, *args)

    def _log_problem(self, delay: float) -> None:
        log.warn(
            "cannot get a certificate for {name}: {problem}; retrying in {delay:.0f} s",
            name=self._name,
            problem=self._schedule.attempts.problem,
            delay=delay,
        )


class CertificateFiles:
    """
    The files for one name at one authority. Changing either of them starts afresh.

    The methods that write raise ``StorageError``.
    """

    def __init__(self, data_dir: Path, authority_url: str, name: str) -> None:
        digest = hashlib.sha256(f"{authority_url} {name}".encode()).hexdigest()
        self._data_dir = data_dir
        self._certificate = ACME_CERTIFICATE_FILE.named(digest[:16])
        self._account = ACME_ACCOUNT_FILE.named(digest[:16])
        self._attempts = ACME_ATTEMPTS_FILE.named(digest[:16])

    def read_certificate(self) -> CertificateOptions | None:
        """Return the stored certificate, or None if it is missing or damaged."""
        return self._parse(self._certificate, parse_tls_options)

    def write_certificate(self, pem: bytes) -> None:
        """Store a private key and its chain of certificates."""
        write_file(self._data_dir, self._certificate, pem)

    def account_key(self) -> bytes:
        """Return the account's private key, replacing a missing or damaged one."""
        load = partial(crypto.load_privatekey, crypto.FILETYPE_PEM)
        if self._parse(self._account, load) is None:
            write_file(self._data_dir, self._account, generate_key_pem())
        return (self._data_dir / self._account).read_bytes()

    def read_attempts(self) -> Attempts:
        """Return the attempts that earlier runs have made."""
        return read_file(self._data_dir, self._attempts, Attempts) or Attempts()

    def write_attempts(self, attempts: Attempts) -> None:
        """Store the attempts."""
        write_file(self._data_dir, self._attempts, attempts)

    def _parse(self, file: DataFile, parse: Callable[[bytes], T]) -> T | None:
        try:
            return parse(read_file(self._data_dir, file, bytes) or b"")
        except (ValueError, crypto.Error, SSL.Error):
            return None


def _validity_of(tls: CertificateOptions) -> Validity:
    leaf = certificate_of(tls)
    return Validity(
        start=leaf.not_valid_before_utc.timestamp(),
        end=leaf.not_valid_after_utc.timestamp(),
    )


def _describe(exc: Exception) -> str:
    """Describe a failure. A bug or a strange response must not end the renewals."""
    if isinstance(exc, GossipChatError):
        return str(exc)
    log.failure("unexpected error while getting a certificate")
    return "an unexpected error occurred; see the server's log"


def _listen_for_validation(reactor: IReactorTCP, factory: AnonymousHttpFactory) -> Any:
    """Listen on port 80 of every interface, with IPv6 if this host supports it."""
    for interface in ("::", ""):
        port: Any = ThrottledTcpPort(
            HTTP_PORT, factory, interface=interface, reactor=reactor
        )
        try:
            port.startListening()
        except CannotListenError as exc:
            error = exc.socketError
        else:
            return port
    if isinstance(error, PermissionError):
        advice = "give the server CAP_NET_BIND_SERVICE, as its systemd unit does"
    else:
        advice = "stop the program that uses it, or see --web-url"
    raise RefusedError(
        "the server cannot listen on port 80, where the certificate authority checks"
        f" it ({error.strerror}); {advice}"
    )


def _answer_challenge(answers: dict[bytes, bytes], request: Any) -> None:
    if request.path in answers:
        send_response(request, b"text/plain", answers[request.path])
    else:
        send_text(request, 404, "Not found. The web UI uses HTTPS.")
