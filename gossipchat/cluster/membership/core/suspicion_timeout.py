"""
Lifeguard's suspicion timeout, which shrinks as other members confirm the suspicion.

See ``swim.suspicion`` for what happens when the timeout expires. Intermediate values
are rounded down wherever memberlist rounds them, so that Serf agents compute the same
deadline.

Source: Dadgar, Phillips and Currey, "Lifeguard" (arXiv:1707.00788).
"""

from math import floor, log, log10

from msgspec import Struct

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.config import MembershipConfig


class Suspicion(Struct):
    """The suspicion timeout of one member."""

    cluster_size: int
    """The size of the SWIM table when the member was first suspected."""
    raised_at: float
    """When the member was first suspected, as far as this node knows."""
    started_at: float
    """When the timeout was last started or restarted."""
    accusers: dict[NodeName, None]
    """The first accuser, followed by the members whose confirmations have counted."""
    timer_due: float = 0.0
    """When the current timer fires. The deadline may have been postponed since then."""
    paused_until: float | None = None
    """The deadline that replaces Lifeguard's while the member is paused."""
    was_paused: bool = False
    """Whether the member was found to be paused, even if that deadline has passed."""
    was_refused: bool = False
    """Whether the member's host has refused one of this node's TCP pings."""
    pause_checked: bool = False
    """Whether this node has tested if the member, a Serf agent, is paused."""

    def confirm(self, config: MembershipConfig, accuser: NodeName) -> bool:
        """Record another accuser, and return whether that shortens the timeout."""
        confirmations = len(self.accusers) - 1
        if accuser in self.accusers or confirmations >= self._max_confirmations(config):
            return False
        self.accusers[accuser] = None
        return True

    def postpone(self, config: MembershipConfig, gap: float, now: float) -> None:
        """
        Leave a stall of ``gap`` seconds, which has just ended, out of the timeout.
        """
        # A suspicion that was read just after the stall needs no extension.
        self.started_at = min(self.started_at + gap, now)
        if self.paused_until is not None:
            extended = min(self.paused_until + gap, now + config.pause_limit)
            self.paused_until = max(self.paused_until, extended)

    def deadline(self, config: MembershipConfig) -> float:
        """Return when the timeout expires if no more confirmations arrive."""
        if self.paused_until is not None:
            return self.paused_until
        min_timeout = self.min_timeout(config)
        max_timeout = min_timeout * config.suspicion_max_mult

        expected = self._max_confirmations(config)
        progress = log(len(self.accusers)) / log(expected + 1) if expected else 1
        timeout = _round_down(max_timeout - (max_timeout - min_timeout) * progress)
        return self.started_at + max(min_timeout, timeout)

    def min_timeout(self, config: MembershipConfig) -> float:
        """Return the timeout of a fully confirmed suspicion, in seconds."""
        scale = _round_down(max(1.0, log10(self.cluster_size)))
        return config.suspicion_mult * scale * config.probe_interval

    def _max_confirmations(self, config: MembershipConfig) -> int:
        """
        Return the number of confirmations that reduce the timeout to its minimum.

        This is 0 if the cluster has too few members to provide that many.
        """
        count = config.suspicion_mult - 2
        return count if 0 < count <= self.cluster_size - 2 else 0


def _round_down(number: float) -> float:
    """Round down to three decimal places, allowing for floating-point error."""
    return floor(number * 1000 + 1e-6) / 1000
