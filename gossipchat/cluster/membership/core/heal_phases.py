"""
The phases of a heal, as one node sees it. ``extensions.heal`` does the work.

Most nodes go straight from ``IDLE`` to ``SPREADING``, when the heal's frame arrives.
Only the few that make contact across the partition pass through the phases between::

    IDLE --contact--> CONTACT --comparison--> COMPARING --frame--> SPREADING
      ^                |   ^                      |                    |
      +----timeout-----+   +-------timeout--------+                 timeout
      |                                                                |
      +---------------------------timeout---------------- SETTLING <---+

Each event moves a node forward from any earlier phase, and ``SETTLING`` starts over
with a comparison or a frame, because a cluster can split more than two ways.
"""

from enum import Enum, auto
from typing import NamedTuple

from gossipchat.cluster.membership.core.workload import NEVER, Pace

STEP_DURATION = 1.0
"""Seconds within which one step of a heal finishes. It takes only a few round trips."""

HEAL_DURATION = 3.0
"""Seconds within which all steps of one heal take place."""


class HealPhase(Enum):
    """How far this node has got in recovering from a partition."""

    IDLE = auto()
    """Nothing suggests that a partition has just ended."""
    CONTACT = auto()
    """Something has arrived from the other side. From now until the heal is over,
    accusations may be left over from the partition, and are not trusted."""
    COMPARING = auto()
    """This node or another is comparing member lists, so no other comparison starts."""
    SPREADING = auto()
    """This node has sent or forwarded the heal, and no comparison starts either."""
    SETTLING = auto()
    """Slow nodes are still applying the heal, and the members that it missed refute."""


class _Timeout(NamedTuple):
    seconds: float
    """The length of the phase on a node that runs on time."""
    next_phase: HealPhase


_TIMEOUTS = {
    HealPhase.CONTACT: _Timeout(HEAL_DURATION, HealPhase.IDLE),
    HealPhase.COMPARING: _Timeout(STEP_DURATION, HealPhase.CONTACT),
    HealPhase.SPREADING: _Timeout(STEP_DURATION, HealPhase.SETTLING),
    HealPhase.SETTLING: _Timeout(HEAL_DURATION, HealPhase.IDLE),
}


class HealProgress:
    """
    The current phase of a heal, and the events that change it.

    Args:
        pace: How late this node runs. The phases last longer by the same factor.

    Attributes:
        comparisons: The number of comparisons and heals that this node has learned of.
    """

    def __init__(self, pace: Pace) -> None:
        self.comparisons = 0
        self._pace = pace
        self._phase = HealPhase.IDLE
        self._entered_at = NEVER

    def __repr__(self) -> str:
        """Show the last phase that was entered, for debugging."""
        return f"HealProgress({self._phase.name} since {self._entered_at})"

    def phase(self, now: float) -> HealPhase:
        """Return the current phase, after applying any timeouts that have expired."""
        while self._phase is not HealPhase.IDLE:
            timeout = _TIMEOUTS[self._phase]
            ends_at = self._entered_at + timeout.seconds * self._pace.slowdown(now)
            if now < ends_at:
                break
            self._enter(timeout.next_phase, ends_at)
        return self._phase

    def is_under_way(self, now: float) -> bool:
        """Return whether a partition may have just ended."""
        return self.phase(now) is not HealPhase.IDLE

    def may_compare(self, now: float) -> bool:
        """Return whether a new comparison would do more than repeat the last one."""
        return self.phase(now) not in (HealPhase.COMPARING, HealPhase.SPREADING)

    def has_frame(self, now: float) -> bool:
        """Return whether this node has a heal that others may not have applied yet."""
        return self.phase(now) in (HealPhase.SPREADING, HealPhase.SETTLING)

    def contact_made(self, now: float) -> None:
        """Record a sign of life from the other side. It prolongs a waiting phase."""
        match self.phase(now):
            case HealPhase.IDLE | HealPhase.CONTACT:
                self._enter(HealPhase.CONTACT, now)
            case HealPhase.SETTLING:
                self._enter(HealPhase.SETTLING, now)

    def comparison_started(self, now: float) -> None:
        """Record that this node compares member lists, or that another has done so."""
        self.comparisons += 1
        is_spreading = self.phase(now) is HealPhase.SPREADING
        self._enter(HealPhase.SPREADING if is_spreading else HealPhase.COMPARING, now)

    def frame_sent(self, now: float) -> None:
        """Record that this node has sent or forwarded a heal."""
        self.comparisons += 1
        self._enter(HealPhase.SPREADING, now)

    def _enter(self, phase: HealPhase, now: float) -> None:
        self._phase = phase
        self._entered_at = now
