"""
Decide when to order a certificate, and when to warn. This module does no I/O.

Times are seconds since the Unix epoch *by the certificate authority's clock*, which the
service reads before each decision. This host's clock can therefore neither cause
needless orders nor let a certificate expire.
"""

from datetime import UTC, datetime

from msgspec import Struct

from gossipchat.base.backoff import backoff
from gossipchat.base.errors import RefusedError

FIRST_RETRY_DELAY = 5.0
BACKOFF_FACTOR = 4
"""Let's Encrypt allows five failed validations at once, and one more every 12 minutes.
With this factor, the sixth attempt comes 28 minutes after the first."""

MAX_DELAY = 6 * 3600.0
"""Maximum seconds between retries, and between checks of the authority's clock."""

MAX_DELAY_AFTER_RESTART = 15 * 60.0
"""A restart often follows a repair, so it shortens the backoff. This delay still keeps
a node that restarts continuously within the limit on failed validations."""

MIN_RETRIES_PER_LIFETIME = 20
"""Retries become more frequent for a certificate that lasts only days or hours."""

RENEWAL_POINT = 0.5
"""The part of its lifetime after which a certificate is renewed. The rest is the time
that admins have to repair a failure: 80 hours for an IP address."""

ATTEMPTS_BEFORE_WARNING = 4
"""The failures after which admins hear about a certificate that is still valid. They
take about two minutes, so a brief outage of the authority bothers nobody."""

MAX_RETRY_AFTER = 7 * 24 * 3600.0
"""The longest wait that an authority can ask for. Let's Encrypt counts in weeks."""

RETRY_AFTER_BEFORE_WARNING = 300.0
"""A longer wait warns at once, because the next failures may come too late for that."""


class AuthorityBusyError(RefusedError):
    """A request has failed, and the authority has said how many seconds to wait."""

    def __init__(self, message: str, retry_after: float) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class Validity(Struct, frozen=True, kw_only=True):
    """The period for which a certificate is valid."""

    start: float
    end: float

    @property
    def renewal_time(self) -> float:
        """The time from which the certificate should be replaced."""
        return self.start + RENEWAL_POINT * (self.end - self.start)


class Attempts(Struct, kw_only=True):
    """
    The unsuccessful attempts to get a certificate. They are saved before each order.
    """

    count: int = 0
    ordered_at: float = 0.0
    """When the latest order was placed."""
    problem: str = ""
    """Why the latest attempt failed, and what to do about it."""
    not_before: float = 0.0
    """The end of the authority's ``Retry-After``, which a restart does not shorten."""


class RenewalSchedule(Struct, kw_only=True):
    """The state of one certificate, from one authority."""

    validity: Validity | None
    """None until there is a certificate."""
    attempts: Attempts
    _is_restarted: bool = True

    def is_due(self, now: float) -> bool:
        """Return whether a new certificate is needed."""
        return self.validity is None or now >= self.validity.renewal_time

    def time_until_order(self, now: float) -> float:
        """Return the seconds to wait before asking again, or 0 to place an order."""
        if self.validity is not None and not self.is_due(now):
            return min(self.validity.renewal_time - now, MAX_DELAY)
        delay = self.retry_delay
        if self._is_restarted:
            delay = min(delay, MAX_DELAY_AFTER_RESTART)
        waited = now - self.attempts.ordered_at
        # An order that is dated in the future says nothing about the time to wait.
        remaining = delay - waited if 0 <= waited < delay else 0.0
        return max(remaining, self.pause(now))

    def pause(self, now: float) -> float:
        """Return the seconds that are left of the authority's ``Retry-After``."""
        remaining = self.attempts.not_before - now
        # A longer time was recorded by a wrong clock.
        return remaining if 0 < remaining <= MAX_RETRY_AFTER + 1 else 0.0

    @property
    def retry_delay(self) -> float:
        """The seconds between the latest attempt and the next one."""
        limit = MAX_DELAY
        if self.validity is not None:
            lifetime = self.validity.end - self.validity.start
            limit = min(limit, lifetime / MIN_RETRIES_PER_LIFETIME)
        failures = max(self.attempts.count - 1, 0)
        return backoff(failures, FIRST_RETRY_DELAY, limit, BACKOFF_FACTOR)

    def order_placed(self, now: float) -> None:
        """Count an order as failed until it succeeds, in case the node crashes."""
        self.attempts.count += 1
        self.attempts.ordered_at = now
        self._is_restarted = False

    def order_failed(self, problem: str) -> None:
        """Record why the latest order failed."""
        self.attempts.problem = problem

    def asked_to_wait(self, seconds: float, now: float) -> None:
        """Record the ``Retry-After`` of a failure (RFC 8555, section 6.6)."""
        pause = max(min(seconds, MAX_RETRY_AFTER), self.pause(now))
        self.attempts.not_before = now + pause
        if seconds > RETRY_AFTER_BEFORE_WARNING:
            self.attempts.count = max(self.attempts.count, ATTEMPTS_BEFORE_WARNING)

    def order_succeeded(self, validity: Validity, now: float) -> None:
        """Record a new certificate."""
        self.validity = validity
        self.attempts.problem = ""
        # An authority that issues outdated certificates must not get endless orders.
        if not self.is_due(now):
            self.attempts.count = 0

    def contact_failed(self, problem: str) -> None:
        """Record that no order could be placed, because of the given problem."""
        self.attempts.count += 1
        self.attempts.problem = problem

    def contact_succeeded(self, now: float) -> None:
        """
        Forget earlier failures if the authority's clock shows that nothing is due.
        """
        if not self.is_due(now):
            self.attempts.count = 0
            self.attempts.problem = ""

    def warning(self, name: str, now: float) -> str | None:
        """Return what admins need to know about the certificate for a name, if any."""
        problem = self.attempts.problem
        # If the authority cannot be reached, the time is this host's. A clock that is
        # far behind both causes that failure and hides that a renewal is due.
        is_clock_behind = self.validity is not None and now < self.validity.start
        if not problem or not (self.is_due(now) or is_clock_behind):
            return None
        if self.validity is None:
            return (
                f"there is no certificate for {name}, so phones cannot connect safely:"
                f" {problem}"
            )
        expiry = f"{datetime.fromtimestamp(self.validity.end, UTC):%Y-%m-%d %H:%M} UTC"
        if now >= self.validity.end:
            return (
                f"the certificate for {name} expired on {expiry}, so phones cannot"
                f" connect: {problem}"
            )
        if self.attempts.count < ATTEMPTS_BEFORE_WARNING:
            return None
        return (
            f"the certificate for {name} expires on {expiry} and cannot be renewed:"
            f" {problem}"
        )
