"""
Talk to a certificate authority with certbot's ``acme`` library.

Everything here blocks, and so does importing this module.
"""

import ipaddress
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from email.utils import parsedate_to_datetime

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography.hazmat.primitives import serialization
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWKEC

from gossipchat import __version__
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import escape_invisible
from gossipchat.base.wording import shorten
from gossipchat.frontends.tls import generate_key_pem
from gossipchat.member.net.addresses import canonical_ip

REQUEST_TIMEOUT = 30

SHORT_LIVED_PROFILE = "shortlived"
"""The only profile in which Let's Encrypt issues certificates for IP addresses."""

MAX_DETAIL_CHARACTERS = 200
"""Length at which the authority's own explanation is cut off in a warning."""

_CHECK_DNS = "check that the name's DNS records point to this server"

ADVICE = {
    "connection": (
        "the certificate authority cannot connect to port 80 of this server; open that"
        " port in the firewall, and check that the name leads here"
    ),
    "dns": f"the certificate authority cannot resolve the name; {_CHECK_DNS}",
    "unauthorized": (
        f"the certificate authority reached another web server; {_CHECK_DNS}"
    ),
    "rateLimited": (
        "the certificate authority's rate limit has been reached; the server will try"
        " again by itself"
    ),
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
        with self._explaining_errors():
            response = network.get(url)
            directory = messages.Directory.from_json(response.json())
        self._client = client.ClientV2(directory, network)
        self.time = _parse_date(response.headers.get("Date", ""))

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

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        """Convert the exceptions of ``acme`` and ``requests`` to ``RefusedError``."""
        try:
            yield
        except errors.ValidationError as exc:
            offers = exc.failed_authzrs[0].body.challenges
            error = next(offer.error for offer in offers if offer.error)
            raise RefusedError(_explain(error)) from None
        except errors.IssuanceError as exc:
            raise RefusedError(_explain(exc.error)) from None
        except messages.Error as exc:
            raise RefusedError(_explain(exc)) from None
        except requests.exceptions.SSLError:
            raise RefusedError(
                f"the certificate of {self._url} cannot be verified; check this"
                " server's clock, or set REQUESTS_CA_BUNDLE for a private authority"
            ) from None
        except (requests.ConnectionError, requests.Timeout, errors.TimeoutError):
            raise RefusedError(
                f"the certificate authority at {self._url} does not respond; check"
                " this server's internet connection"
            ) from None
        except (errors.Error, JoseError, OSError, ValueError, KeyError) as exc:
            raise RefusedError(
                f"the request to {self._url} failed; check --acme-directory"
                f" ({_shorten(str(exc))})"
            ) from None


def _explain(error: messages.Error) -> str:
    if error.code in ("serverInternal", "badNonce"):
        return "the certificate authority is failing; the server will try again"
    advice = ADVICE.get(error.code or "", REFUSED)
    return f"{advice} ({_shorten(error.detail or error.typ)})"


def _shorten(detail: str) -> str:
    line = escape_invisible(" ".join(detail.split()))
    return shorten(line, MAX_DETAIL_CHARACTERS)


def _parse_date(header: str) -> float | None:
    try:
        return parsedate_to_datetime(header).timestamp()
    except ValueError:
        return None
