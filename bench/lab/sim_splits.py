"""
Cuts of simulated members: whole peers, and the membership of others beside ours.
"""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from lab.contestants import contestants, whole_peers
from lab.paper import table
from simulator.experiments import (
    HealTimes,
    MembershipProtocol,
    measure_partition_recovery,
)

LIMIT = 300.0
"""Virtual seconds after which a run counts as not recovered."""

KINDS: dict[str, MembershipProtocol] = {
    "gossipchat": whole_peers()["whole peers"],
    "its membership alone": contestants()["gossipchat"],
    "memberlist": contestants()["memberlist"],
}
"""Names in the tables, and who plays."""


@dataclass(frozen=True)
class Cut:
    """What is to be played."""

    kind: str
    size: int
    shape: str
    seconds: float
    seed: int


def play(cut: Cut) -> HealTimes:
    """One run."""
    team = KINDS[cut.kind]
    return measure_partition_recovery(
        team, cut.size, cut.seed, cut.shape, cut.seconds, LIMIT
    )


def recovery_table(played: Sequence[tuple[Cut, HealTimes]]) -> str:
    """Markdown: a row for each kind, shape, size and length."""
    groups: dict[tuple[str, int, str, float], list[HealTimes]] = {}
    for cut, heal in played:
        key = cut.shape, cut.size, cut.kind, cut.seconds
        groups.setdefault(key, []).append(heal)
    rows = []
    for (shape, size, kind, seconds), heals in groups.items():
        cells = [
            _spread([getattr(heal, moment) for heal in heals])
            for moment in ("contact", "all_see", "all_have")
        ]
        wrong = str(sum(heal.wrong for heal in heals))
        rows.append([f"{shape} of {size}, {seconds:g} s: {kind}", *cells, wrong])
    head = ["cut", "contact", "all see all", "all have all", "wrong verdicts"]
    return table(head, rows)


def _spread(times: Sequence[float | None]) -> str:
    known = [time for time in times if time is not None]
    if not known:
        return ""
    worst = f"{max(known):.1f}" if max(known) < inf else "never"
    return f"{statistics.median(known):.1f} s [{min(known):.1f} - {worst}]"
