"""
How long a suspect has to refute, and how far this node trusts itself (Lifeguard).

Here is only the arithmetic. ``updates`` begins a suspicion and ends it, when the member
refutes or is dead; ``death`` decides whether it is dead.

Source: Dadgar, Phillips, Currey: Lifeguard (arXiv:1707.00788), as memberlist has it.
"""

from __future__ import annotations

from math import floor, log, log10

from msgspec import Struct

from gossipchat.membership.config import MembershipConfig
from gossipchat.types import NodeName


class SuspicionTimeout(Struct, frozen=True):
    """How long suspects of a cluster of some size have."""

    wanted: int
    """Confirmations that bring the time down to *shortest*; 0: it is that already."""
    shortest: float
    longest: float

    @classmethod
    def of(cls, config: MembershipConfig, members: int) -> SuspicionTimeout:
        """
        *members*: all that are known, the dead and this node included.

        The logarithm is cut to three decimals as memberlist cuts it, so that in mixed
        clusters all declare a death at the same moment. No confirmations are waited
        for where too few members are left to give them.
        """
        scale = floor(max(1.0, log10(max(1, members))) * 1000 + _ROUNDING)
        shortest = config.suspicion_mult * scale * config.probe_interval / 1000
        wanted = config.suspicion_mult - 2
        return cls(
            wanted=wanted if 0 < wanted <= members - 2 else 0,
            shortest=shortest,
            longest=shortest * config.suspicion_max_mult,
        )

    def after(self, confirmations: int) -> float:
        """
        Seconds from the first suspicion until death, after so many *confirmations*.

        Floored to a millisecond, as memberlist floors it.
        """
        if self.wanted < 1:
            return self.shortest
        share = log(confirmations + 1) / log(self.wanted + 1)
        wait = self.longest - (self.longest - self.shortest) * share
        return max(self.shortest, floor(wait * 1000 + _ROUNDING) / 1000)


_ROUNDING = 1e-6
"""A millionth of a millisecond is float noise, not less than the millisecond."""


class Suspicion(Struct):
    """One suspect's time, running."""

    serial: int
    """Tells it from earlier suspicions of the same member."""
    timeout: SuspicionTimeout
    began: float
    """When it began, or began anew."""
    suspected_by: dict[NodeName, None]
    """Who suspects it, the first one first; only those whose confirmation counts."""

    @property
    def confirmations(self) -> int:
        """Lifeguard's independent suspicions; not the quorum's ``Confirmation``."""
        return len(self.suspected_by) - 1

    def confirm(self, by: NodeName) -> bool:
        """Whether *by* is one more that counts (and should be passed on)."""
        if by in self.suspected_by or self.confirmations >= self.timeout.wanted:
            return False
        self.suspected_by[by] = None
        return True

    def restart(self, serial: int, now: float) -> None:
        """Begin anew, under a new serial: what we slept through does not count."""
        self.serial, self.began = serial, now

    def left(self, now: float) -> float:
        """Seconds until death, 0 when overdue."""
        return max(0.0, self.began + self.timeout.after(self.confirmations) - now)


class LocalHealth(Struct):
    """
    How far this node trusts itself: a *score* from 0 (fit) to *limit* - 1 (doubtful).

    Whoever is slow hears acks late and would suspect the healthy: so a node that has
    reason to doubt itself waits longer before it doubts others.
    """

    limit: int
    score: int = 0

    def worsen(self, by: int = 1) -> None:
        """A probe failed, promised nacks did not come, or we had to refute."""
        self.score = min(self.score + by, self.limit - 1)

    def mend(self) -> None:
        """A probe was answered."""
        self.score = max(self.score - 1, 0)

    def stretched(self, period: float) -> float:
        """How long a probe round of *period* seconds lasts in this condition."""
        return period * (self.score + 1)
