"""
Let concurrent requests share a batch.

A fast disk would give each request of a busy node a batch of its own, which every
member then has to store. If requests overlap, the next batch therefore waits briefly
until as many have arrived as were in progress before. Senders that wait for their
acknowledgments reach that number as soon as they are all back, so a single such sender
never waits. PostgreSQL's ``commit_siblings`` is a similar idea.
"""

from math import inf

DELAY_PER_REQUEST = 0.005
"""Seconds after a write for which the next batch can wait, for each request that it
expects. That is about as long as writing a batch takes."""

MAX_DELAY = 0.05
"""Seconds after a write for which the next batch can wait in total."""


class Grouping:
    """An estimate of how many requests the next batch can have."""

    def __init__(self) -> None:
        self._expected = 0
        self._deadline = -inf
        self._signed_at = -inf
        self._written_at = -inf
        self._has_left_requests = False

    def delay(self, waiting: int, now: float, until_push: float) -> float:
        """
        Return the seconds for which some waiting requests should wait for more.

        ``until_push`` is the time left until the next push, in seconds.
        """
        if waiting >= self._expected:
            return 0.0
        deadline = self._deadline
        # Waiting must not make the requests miss a push, even if their write is slow.
        last_chance = now + until_push - 2 * (self._written_at - self._signed_at)
        if last_chance > self._written_at:
            deadline = min(deadline, last_chance)
        return max(0.0, deadline - now)

    def handle_signed(self, waiting: int, now: float) -> None:
        """Record that a batch was signed, and how many requests did not fit into it."""
        self._signed_at = now
        self._has_left_requests = waiting > 0

    def handle_written(self, completed: int, waiting: int, now: float) -> None:
        """Record how many requests a write has completed, and how many are waiting."""
        in_progress = completed + waiting
        if self._has_left_requests:
            self._expected = 0  # Waiting would not make the next batch any larger.
        elif completed >= self._expected:
            # Requests beyond those that were expected suggest a sender that does not
            # wait for acknowledgments, and so will send more.
            self._expected = in_progress + waiting
        elif self._signed_at >= self._deadline:
            self._expected = in_progress
        self._written_at = now
        self._deadline = now + min(DELAY_PER_REQUEST * self._expected, MAX_DELAY)
