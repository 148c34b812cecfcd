"""Format times for the client API."""

from datetime import UTC, datetime
from functools import lru_cache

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


# Cached because every message has two times, and a burst of them shares a few seconds.
@lru_cache(maxsize=64)
def _format_second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None).isoformat()
