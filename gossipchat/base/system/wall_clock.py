"""Read the wall clock."""

import time

from gossipchat.base.types import clamp_wall_ms


def wall_ms() -> int:
    """
    Return the current time in milliseconds since the Unix epoch.

    This is the node's only source of wall time. A broken clock is clamped to the years
    1970 to 9999, which entries, frames, the database and ``datetime`` can all hold.
    """
    return clamp_wall_ms(time.time_ns() // 1_000_000)
