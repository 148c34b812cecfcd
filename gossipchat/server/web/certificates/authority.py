"""
Talk to a certificate authority with certbot's ``acme`` library.

Everything here blocks, and so does importing this module.
"""

import ipaddress
import time
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography.hazmat.primitives import serialization
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests.exceptions import ChunkedEncodingError

from gossipchat import __version__
from gossipchat.base.errors import RefusedError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.wording import shorten
from gossipchat.cluster.member.net.addresses import canonical_ip
from gossipchat.cluster.member.net.http_times import parse_http_date, parse_retry_after
from gossipchat.server.tls import generate_key_pem
from gossipchat.server.web.certificates.schedule import AuthorityBusyError

REQUEST_TIMEOUT = 30

VALIDATION_TIMEOUT = 90.0
POLL_INTERVAL = 1.0

SHORT_LIVED_PROFILE = "shortlived"
"""The only profile in which Let's Encrypt issues certificates for IP addresses."""

MAX_DETAIL_CHARACTERS = 200
"""Length at which the authority's own explanation is cut off in a warning."""

_CHECK_DNS = "check that the name's DNS records point to this server"

FAILING = "the certificate authority is failing; the server will try again"

TOO_SLOW = "the certificate authority is taking too long; the server will try again"

RATE_LIMITED = (
    "the certificate authority's rate limit has been reached; the server will try"
    " again by itself"
)

ADVICE = {
    "connection": (
        "the certificate authority cannot connect to port 80 of this server; open that"
        " port in the firewall, and check that the name leads here"
    ),
    "dns": f"the certificate authority cannot resolve the name; {_CHECK_DNS}",
    "unauthorized": (
        f"the certificate authority reached another web server; {_CHECK_DNS}"
    ),
    "caa": "the name's CAA records in DNS do not allow this certificate authority",
    "externalAccountRequired": (
        "the certificate authority requires an external account, which is not"
        " supported; choose another with --acme-directory"
    ),
    "userActionRequired": "the certificate authority needs you to act on its website",
    "rateLimited": RATE_LIMITED,
}
"""The explanation for each type of error (RFC 8555, section 6.7) that has its own."""

REFUSED = (
    "the certificate authority refused the request; give the server a public name"
    " (--domain) or address (--advertise), or run it with --no-certificate"
)


class Authority:
    """
    A session with a certificate authority.

    Args:
        url: The address of the authority's ACME directory.
        account_key: The private key of our account, in PEM format.

    Attributes:
        time: The authority's time when the session began, in seconds since the Unix
            epoch, or None if it does not say.

    Raises:
        RefusedError: The authority cannot be reached.
    """

    def __init__(self, url: str, account_key: bytes) -> None:
        self._url = url
        private_key = serialization.load_pem_private_key(account_key, password=None)
        self._key = JWKEC(key=private_key)
        network = client.ClientNetwork(
            self._key,
            alg=ES256,
            user_agent=f"gossipchat/{__version__}",
            timeout=REQUEST_TIMEOUT,
        )
        # The library's exceptions have neither the status nor the headers.
        self._latest: requests.Response | None = None
        network.session.hooks["response"].append(self._remember)
        with self._explaining_errors():
            response = network.get(url)
            directory = messages.Directory.from_json(response.json())
        self._client = client.ClientV2(directory, network)
        self.time = parse_http_date(response.headers.get("Date", ""))

    def order(self, name: str, answers: MutableMapping[bytes, bytes]) -> bytes:
        """
        Accept the authority's terms, prove control of a name, and get its certificate.

        Args:
            name: A domain name or an IP address.
            answers: Receives the response that port 80 must give for each path.

        Returns:
            A new private key, its certificate and the intermediates, in PEM format.

        Raises:
            RefusedError: The order failed. The message says what to do.
        """
        key = generate_key_pem()
        with self._explaining_errors():
            self._register()
            order = self._place_order(name, key)
            for authorization in order.authorizations:
                # An authority remembers a successful validation for some time.
                if authorization.body.status != messages.STATUS_VALID:
                    self._answer(authorization, answers)
                    self._wait_for_validation(authorization)
            return key + self._client.poll_and_finalize(order).fullchain_pem.encode()

    def _register(self) -> None:
        """Create our account, or look it up. The authority knows it by its key."""
        account = messages.NewRegistration.from_data(terms_of_service_agreed=True)
        try:
            self._client.new_account(account)
        except errors.ConflictError as existing:
            self._client.net.account = messages.RegistrationResource(
                body=messages.Registration(), uri=existing.location
            )

    def _place_order(self, name: str, key: bytes) -> messages.OrderResource:
        if canonical_ip(name) is None:
            return self._client.new_order(crypto_util.make_csr(key, domains=[name]))
        request = crypto_util.make_csr(key, ipaddrs=[ipaddress.ip_address(name)])
        offered = self._client.directory.meta.profiles or {}
        profile = SHORT_LIVED_PROFILE if SHORT_LIVED_PROFILE in offered else None
        return self._client.new_order(request, profile=profile)

    def _answer(
        self,
        authorization: messages.AuthorizationResource,
        answers: MutableMapping[bytes, bytes],
    ) -> None:
        for offer in authorization.body.challenges:
            if isinstance(offer.chall, challenges.HTTP01):
                response, answer = offer.chall.response_and_validation(self._key)
                answers[offer.chall.path.encode()] = answer.encode()
                self._client.answer_challenge(offer, response)
                return
        raise RefusedError(
            "the certificate authority does not validate through port 80; choose"
            " another with --acme-directory"
        )

    def _wait_for_validation(
        self, authorization: messages.AuthorizationResource
    ) -> None:
        """Poll at the authority's pace (RFC 8555, section 8.2). ``acme`` would not."""
        waited = 0.0
        while authorization.body.status == messages.STATUS_PENDING:
            delay = max(self._retry_after() or 0.0, POLL_INTERVAL)
            waited += delay
            if waited > VALIDATION_TIMEOUT:
                # An authority that retries says in the challenge why it has failed.
                if any(offer.error for offer in authorization.body.challenges):
                    raise errors.ValidationError([authorization])
                raise errors.TimeoutError
            time.sleep(delay)
            authorization, _ = self._client.poll(authorization)

    def _remember(self, response: requests.Response, **options: object) -> None:
        self._latest = response

    def _retry_after(self) -> float | None:
        """Return the seconds that the latest response has asked us to wait."""
        if self._latest is None:
            return None
        headers = self._latest.headers
        now = parse_http_date(headers.get("Date", "")) or time.time()
        return parse_retry_after(headers.get("Retry-After", ""), now)

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        """Convert the exceptions of ``acme`` and ``requests`` to ``RefusedError``."""
        try:
            yield
        except (errors.Error, JoseError, OSError, ValueError, KeyError) as exc:
            problem = self._explain(exc)
            if seconds := self._retry_after():
                raise AuthorityBusyError(problem, seconds) from None
            raise RefusedError(problem) from None

    def _explain(self, exc: Exception) -> str:
        status = 0 if self._latest is None else self._latest.status_code
        match exc:
            case requests.exceptions.SSLError():
                return (
                    f"the certificate of {self._url} cannot be verified; check this"
                    " server's clock, or set REQUESTS_CA_BUNDLE for a private authority"
                )
            case (
                requests.ConnectionError() | requests.Timeout() | ChunkedEncodingError()
            ):
                return (
                    f"the certificate authority at {self._url} does not respond; check"
                    " this server's internet connection"
                )
            case _ if status >= 500:
                # The body may be a gateway's, and Let's Encrypt calls its own overload
                # a rate limit.
                return f"{FAILING} (status {status})"
            case errors.TimeoutError():
                return TOO_SLOW
            case errors.ValidationError():
                offers = exc.failed_authzrs[0].body.challenges
                return _explain_problem(
                    next(each.error for each in offers if each.error)
                )
            case errors.IssuanceError():
                return _explain_problem(exc.error)
            case messages.Error() if status != 429 or exc.code:
                return _explain_problem(exc)
            case _ if status == 429:
                return RATE_LIMITED
        return (
            f"the request to {self._url} failed; check --acme-directory"
            f" ({_shorten(str(exc))})"
        )


def _explain_problem(error: messages.Error) -> str:
    code = error.typ.removeprefix(messages.ERROR_PREFIX)
    if code in ("serverInternal", "badNonce"):
        return FAILING
    return f"{ADVICE.get(code, REFUSED)} ({_shorten(error.detail or error.typ)})"


def _shorten(detail: str) -> str:
    line = escape_invisible(" ".join(detail.split()))
    return shorten(line, MAX_DETAIL_CHARACTERS)
