"""The clock by which messages expire, which a wrong wall clock can barely move."""

import sqlite3

from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.engine.marks import get_mark, set_mark

MAX_STEP_FRACTION = 1 / 10
"""The part of ``max_age`` that one jump of the wall clock can count for."""

ASSUMED_MAX_AGE = 30 * 86_400
"""The ``max_age`` that limits steps while none is set, because it may be set later."""

SAVE_INTERVAL_MS = 1000


class RetentionClock:
    """
    Count the milliseconds since a database was created, pausing when the clock jumps.

    Deletion cannot be undone, so a wall clock that is years ahead for a minute must not
    expire the history. A node cannot tell such a jump from having been switched off.
    Each step of the wall clock therefore counts only up to a limit. Steps backward
    count in the same way, so that a correction cancels the jump that it corrects.

    Args:
        database: The connection on which the clock is saved.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._elapsed_ms: int = get_mark(database, "clock")
        self._wall_ms: int = get_mark(database, "clock_at")
        self._saved_at_ms = self._wall_ms

    def read(self, wall_ms: int, config: RetentionConfig) -> int:
        """Advance the clock to a wall time, and return it. Use a transaction."""
        if self._wall_ms:
            limit = _max_step_ms(config)
            self._elapsed_ms += min(max(wall_ms - self._wall_ms, -limit), limit)
        self._wall_ms = wall_ms
        if abs(wall_ms - self._saved_at_ms) >= SAVE_INTERVAL_MS:
            self._saved_at_ms = wall_ms
            set_mark(self._database, "clock", self._elapsed_ms)
            set_mark(self._database, "clock_at", wall_ms)
        return self._elapsed_ms


def _max_step_ms(config: RetentionConfig) -> int:
    seconds = (config.max_age or ASSUMED_MAX_AGE) * MAX_STEP_FRACTION
    # An idle node reads the clock only when it checks for expired messages.
    return int(1000 * max(seconds, 2 * config.trim_interval))
