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

BULK_INTERVAL = 0.5
"""Seconds for which writes are collected while a flush is expected."""


class WritePacer:
    """Decide when to send this member's writes. A new pacer allows a whole burst."""

    def __init__(self) -> None:
        self._bucket = TokenBucket(WRITE_BURST, WRITE_INTERVAL)
        self._send_at = -inf

    def schedule(self, now: float) -> float:
        """Return when to send the writes of a transaction that has just ended."""
        if now >= self._send_at:
            self._send_at = now + self._bucket.time_until_token(now)
            self._bucket.spend(now)
        return self._send_at


class BulkWrites:
    """
    Keep the writes of a program that is saving its keys out of the outboxes.

    There they would leave with every forwarded row. When several members save at once,
    each write then keeps all of them busy with frames, and saving takes ten times as
    long.

    Attributes:
        due_at: When the collected keys must be sent.
    """

    def __init__(self) -> None:
        self.due_at = inf
        self._keys: dict[str, None] = {}
        self._until = -inf

    def begin(self, until: float) -> None:
        """Collect writes up to a time, or until ``end`` is called."""
        self._until = until

    def end(self) -> None:
        """Stop collecting, and make the collected keys due."""
        self._until = -inf
        self.due_at = -inf

    def collect(self, key: str, now: float) -> bool:
        """Take a key that has been written, or return False if it is to be sent."""
        if now >= self._until:
            return False
        self._keys[key] = None
        self.due_at = min(self.due_at, now + BULK_INTERVAL)
        return True

    def take_due(self, now: float) -> list[str]:
        """Remove and return the keys to send now."""
        if now < self.due_at:
            return []
        keys = list(self._keys)
        self._keys.clear()
        self.due_at = inf
        return keys
