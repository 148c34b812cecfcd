"""
The rule for warnings about stuck messages, in terms of what is true of a cluster.

It says when two members must warn, and when neither may name the other. In between,
either answer is right. The rule knows nothing of how the nodes find out.
"""

from collections.abc import Hashable, Set
from dataclasses import dataclass
from math import inf

WARNING_DEADLINE = 60.0
"""Seconds within which two members that exchange datagrams directly must report a stuck
entry. This is the promise for clusters of up to 16 members."""

INDIRECT_WARNING_DEADLINE = 120.0
"""The same for two members that cannot exchange datagrams directly."""

OVERDUE_AFTER = 20.0
"""Seconds for which an entry must be missing, or every path broken, to be a cause for a
warning."""

CLEARING_DEADLINE = 60.0
"""Seconds after its last cause within which a warning must end."""


@dataclass(frozen=True, kw_only=True)
class Facts:
    """What is true at one moment of a holder of entries and a receiver."""

    received: Set[Hashable]
    """The entries on the receiver's disk."""
    missing: Set[Hashable]
    """The holder's entries that the receiver has neither stored nor deleted."""
    owed: Set[Hashable]
    """The missing entries that no member has deleted, and no removal has discarded."""
    is_in_contact: bool
    """Whether both members run, and list each other as live."""
    is_direct: bool
    """Whether they can exchange datagrams directly."""
    has_path: bool
    """Whether working links and disks join them."""
    has_any_fault: bool
    """Whether any route or disk in the cluster is broken."""


class Direction:
    """Apply the rule to the entries that flow from one member to another."""

    def __init__(self, now: float) -> None:
        self._now = now
        self._missing_since: dict[Hashable, float] = {}
        self._owed_since = now
        self._excused_at = now
        self._flowed_at = now
        self._had_path_at = now
        self._indirect_at = -inf
        self._last_cause_at = -inf

    @property
    def must_warn(self) -> bool:
        """Whether both members must name each other."""
        # In a steady flow with retention, no single entry is owed for long.
        stuck_since = max(min(self._owed_since, self._flowed_at), self._excused_at)
        is_direct = self._indirect_at < stuck_since
        deadline = WARNING_DEADLINE if is_direct else INDIRECT_WARNING_DEADLINE
        return self._now - stuck_since > deadline

    @property
    def may_warn(self) -> bool:
        """Whether this direction gives either member a cause to name the other."""
        return self._now - self._last_cause_at <= CLEARING_DEADLINE

    def observe(self, facts: Facts, now: float) -> None:
        """Account for the present. Call it about once per second."""
        self._now = now
        arrived = facts.received & self._missing_since.keys()
        if self._is_any_overdue(arrived) or not facts.is_in_contact:
            self._excused_at = now
        if arrived or not facts.owed:
            self._flowed_at = now
        if not facts.is_direct:
            self._indirect_at = now
        if facts.has_path:
            self._had_path_at = now

        since = {entry: self._missing_since.get(entry, now) for entry in facts.missing}
        self._missing_since = since
        self._owed_since = min((since[entry] for entry in facts.owed), default=now)

        # Without a fault, only retention can keep an entry from the receiver.
        causes = facts.missing if facts.has_any_fault else facts.owed
        if self._is_any_overdue(causes) or now - self._had_path_at >= OVERDUE_AFTER:
            self._last_cause_at = now

    def _is_any_overdue(self, entries: Set[Hashable]) -> bool:
        since = self._missing_since
        return any(self._now - since[entry] >= OVERDUE_AFTER for entry in entries)
