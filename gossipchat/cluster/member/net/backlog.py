"""
Notice that a node has fallen behind with its datagrams, and when to discard them.

A socket delivers its oldest datagram first. Once a slow node has a backlog, all of its
acks are therefore late, and each late ack draws many more pings. The backlog then
outlasts its cause, unless the node discards it.
"""

from gossipchat.cluster.membership.events import FellBehind

BACKLOG_SECONDS = 1.0
"""Seconds of reading without emptying the socket after which a node is behind."""

MAX_COUNTED_GAP = 0.25
"""Maximum seconds that count between two reads. A pause or a costly datagram says
little about how fast the node can read."""

SUFFICIENT_RATE = 500
"""Datagrams per second at which a node discards nothing. That is far more than late
acks draw, and it empties a full receive buffer in 20 s, without losing any event."""


class BacklogMonitor:
    """The reading that a node has done since its socket was last empty."""

    def __init__(self) -> None:
        self._read_at: float | None = None
        self._seconds = 0.0
        self._valid = 0
        self._invalid = 0

    def count_datagram(self, *, is_valid: bool) -> None:
        """Count a datagram that was read."""
        if is_valid:
            self._valid += 1
        else:
            self._invalid += 1

    def end_read(self, now: float, *, is_empty: bool) -> FellBehind | None:
        """
        Record that the node has stopped reading for now.

        Returns:
            An event if the node is behind, which says whether the caller must discard
            the backlog. The measurement then starts again.
        """
        if is_empty:
            self._restart()
            return None
        if self._read_at is not None:
            self._seconds += min(now - self._read_at, MAX_COUNTED_GAP)
        self._read_at = now
        if self._seconds < BACKLOG_SECONDS:
            return None

        is_slow = self._valid + self._invalid < SUFFICIENT_RATE * self._seconds
        # Discarding does not end a stranger's flood. It would only let the stranger
        # destroy the members' packets, and hold up the detection of failures.
        is_flooded = self._invalid > self._valid
        event = FellBehind(seconds=self._seconds, discards=is_slow and not is_flooded)
        self._restart()
        return event

    def _restart(self) -> None:
        self._read_at = None
        self._seconds = 0.0
        self._valid = 0
        self._invalid = 0
