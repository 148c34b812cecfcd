"""Format and parse times for the client API."""

from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache

from gossipchat.base.errors import UsageError, short_repr

# The years 1 to 9999, which is the range that ``datetime`` supports.
MIN_TIME_MS = -62_135_596_800_000
MAX_TIME_MS = 253_402_300_799_999


def iso_time(wall_ms: int) -> str:
    """
    Format a timestamp as ISO 8601 in UTC, such as ``2026-11-22T15:21:44.123Z``.

    An author can sign any timestamp, so values outside the years 1 to 9999 are clamped.
    """
    clamped_ms = min(max(wall_ms, MIN_TIME_MS), MAX_TIME_MS)
    seconds, milliseconds = divmod(clamped_ms, 1000)
    return f"{_format_second(seconds)}.{milliseconds:03d}Z"


def parse_iso_time(text: str) -> int:
    """
    Parse an ISO 8601 time with a time zone, and return it in Unix milliseconds.

    Raises:
        UsageError: The text is not such a time.
    """
    with suppress(ValueError):
        parsed = datetime.fromisoformat(text)
        if parsed.tzinfo is not None:
            return round(parsed.timestamp() * 1000)
    raise UsageError(
        f"{short_repr(text)} is not a time; use a form such as 2026-11-22T15:21:44Z"
    )


# Cached because every message has two times, and a burst of them shares a few seconds.
@lru_cache(maxsize=64)
def _format_second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None).isoformat()
