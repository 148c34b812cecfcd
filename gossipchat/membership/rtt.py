"""
How long to wait for whom: members that are near must answer sooner.

(How long a suspect has before it is declared dead is in ``suspicion``.)
"""

from __future__ import annotations

from collections import deque

from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.members import MemberRecord


class RttTimeouts:
    """
    Timeouts by the round trips that were measured.

    Members without an identity keep memberlist's, and so do all when the rules are off
    (``path_timeout_most`` and ``suspect_after`` are 0).
    """

    def __init__(self, config: MembershipConfig) -> None:
        self._config = config
        self._recent = deque[float](maxlen=RECENT)

    def measured(self, rtt: float) -> None:
        """Somebody has answered a ping within *rtt* seconds."""
        self._recent.append(rtt)

    def ack(self, entry: MemberRecord) -> float:
        """Seconds that *entry* gets to answer a ping, until helpers are asked."""
        config = self._config
        if entry.key is None or not config.path_timeout_most:
            return config.probe_timeout
        slowest = self._slowest(entry)
        if slowest is None:
            return config.path_timeout_most
        least, most = config.path_timeout_least, config.path_timeout_most
        return min(max(2 * slowest, least), most)

    def round(self, entry: MemberRecord) -> float:
        """Seconds from a ping to *entry* until it is suspected, when we are fit."""
        config = self._config
        if entry.key is None or not config.suspect_after:
            return config.probe_interval
        least = max(config.suspect_after, 3 * self.ack(entry))
        return min(least, config.probe_interval)

    def death_check(self, entry: MemberRecord) -> list[float]:
        """
        When a death check pings *entry*, in seconds before its end.

        It lasts as long as an ack may take, but half the longest at most: the quorum
        has waited long already. A cut may end meanwhile, so the last ping leaves as
        late as its answer can still come, and one shortly before, in case that is lost.
        """
        most = self._config.path_timeout_most / 2 or self._config.probe_timeout
        lasts = min(self.ack(entry), most)
        trip = max(self._slowest(entry) or 0.0, SHORTEST_TRIP)
        later = {left for left in (lasts / 2, 1.5 * trip, trip) if left < lasts}
        return [lasts, *sorted(later, reverse=True)]

    def _slowest(self, entry: MemberRecord) -> float | None:
        """
        Its slowest recent round trip, or anybody's: in a large cluster a pass of probes
        takes many minutes, and most who vanish were never measured by who asks.
        """
        if entry.rtt is not None:
            return max((entry.rtt, *entry.rtts))
        return max(self._recent) if len(self._recent) >= ENOUGH else None


SHORTEST_TRIP = 0.005
"""Seconds that a ping gets however near its member is: timers are no more exact."""

RECENT = 12
"""Round trips that are kept, whoever they were to. A member that was never measured is
taken to be as far as the farthest of them."""
ENOUGH = 4
"""Until so many are kept, it gets ``path_timeout_most``."""
