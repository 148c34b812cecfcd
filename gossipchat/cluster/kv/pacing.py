"""
Let a run of local writes share frames.

Each frame costs every other member a transaction, an ack and more frames, however few
rows it has. Pacing only delays sending, so it never holds up the writer.
"""

from math import inf

from gossipchat.base.token_bucket import TokenBucket

WRITE_INTERVAL = 0.02
"""Seconds for which a run of writes is collected. It is longer than the outbox's
``FORWARDING_INTERVAL``, so that later hops do not hold the same rows again."""

WRITE_BURST = 4
"""Number of transactions in quick succession that do not count as a run yet. A flush
relies on at least two: the one in progress, and the one that waits for it."""

BULK_INTERVAL = 0.2
"""Seconds for which writes are collected while a flush is expected. When several
members save their keys at once, each write would otherwise take longer than
``WRITE_INTERVAL``, because the frames for the last one keep every member busy."""


class WritePacer:
    """Decide when to send this member's writes. A new pacer allows a whole burst."""

    def __init__(self) -> None:
        self._bucket = TokenBucket(WRITE_BURST, WRITE_INTERVAL)
        self._send_at = -inf
        self._bulk_until = -inf

    def expect_flush(self, by: float) -> None:
        """Collect writes for longer, until a time or until this pacer is replaced."""
        self._bulk_until = by

    def schedule(self, now: float) -> float:
        """Return when to send the writes of a transaction that has just ended."""
        if now < self._send_at:
            return self._send_at
        if now < self._bulk_until:
            self._send_at = now + BULK_INTERVAL
        else:
            self._send_at = now + self._bucket.time_until_token(now)
            self._bucket.spend(now)
        return self._send_at
