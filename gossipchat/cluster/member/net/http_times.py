"""Read the times in the headers of another server's response (RFC 9110)."""

from datetime import UTC
from email.utils import parsedate_to_datetime


def parse_http_date(value: str) -> float | None:
    """Return a date, such as that in ``Date``, in Unix seconds, or None if invalid."""
    try:
        date = parsedate_to_datetime(value)
        # The obsolete format of C's asctime names no zone, and is in UTC too.
        return date.replace(tzinfo=date.tzinfo or UTC).timestamp()
    except (ValueError, OverflowError):
        return None


def parse_retry_after(value: str, now: float) -> float | None:
    """
    Return the seconds that a ``Retry-After`` asks for, or None if it is invalid.

    Args:
        value: Seconds or a date.
        now: The response's ``Date`` if it has one, because our clock may be wrong.
    """
    value = value.strip()
    if value.isascii() and value.isdigit():
        return float(value)
    date = parse_http_date(value)
    return None if date is None else max(date - now, 0.0)
