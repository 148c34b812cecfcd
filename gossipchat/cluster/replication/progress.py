"""
Track how far backfill has progressed, for display to users.

The amount of missing history is only known from what the neighbors advertise, and it
grows when a neighbor advertises more. The progress is therefore not a plain ratio. Each
report advances it by the part of the remaining history that has arrived since the last
report, so new offers slow it down but never set it back.

No protocol decision depends on the progress.
"""

from gossipchat.base.status import BackfillProgress
from gossipchat.cluster.replication.config import LONG_AGO

STALL_TIMEOUT = 10.0
"""Seconds without a backfilled entry after which a neighbor's offers are left out of
the progress. This allows for one request that times out and is repeated."""


class Backfill:
    """
    The latest backfill, which lasts through any stalls and broken links.

    Attributes:
        last_arrival_at: When a neighbor last delivered new entries as backfill.
        is_complete: Whether everything that the neighbors offered has arrived.
    """

    def __init__(self) -> None:
        self.last_arrival_at = LONG_AGO
        self.is_complete = False
        self._received = 0
        self._reported = 0
        self._fraction = 0.0

    def record(self, entries: int, now: float) -> None:
        """Count new, verified entries that a neighbor has sent as backfill."""
        # More offers can be in transit when the known ones are complete.
        if self.is_complete and now - self.last_arrival_at > STALL_TIMEOUT:
            self._received = 0
            self._reported = 0
            self._fraction = 0.0
        self.is_complete = False
        self.last_arrival_at = now
        self._received += entries

    def report(self, remaining: int) -> BackfillProgress | None:
        """Return the progress, or None if no entries remain to be fetched."""
        if not remaining:
            return None
        arrived = self._received - self._reported
        self._reported = self._received
        self._fraction += (1 - self._fraction) * arrived / (arrived + remaining)
        percent = min(99, round(100 * self._fraction))
        return BackfillProgress(
            received=self._received, remaining=remaining, percent=percent
        )
