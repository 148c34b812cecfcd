"""
How long a suspect has to refute. (What happens then is in ``death``.)

Source: Dadgar, Phillips, Currey: Lifeguard (arXiv:1707.00788). Figures are cut to three
decimals where memberlist cuts them, so that mixed clusters agree on the moment.
"""

from math import floor, log, log10

from msgspec import Struct

from gossipchat.membership.config import MembershipConfig
from gossipchat.types import NodeName


class Suspicion(Struct):
    """The time of one suspect, which gets shorter with each confirmation."""

    members: int
    """How many members were counted when it was suspected."""
    began: float
    suspected_by: dict[NodeName, None]
    """The first to suspect it, and then those whose confirmation has counted."""
    due: float = 0.0
    """When its timer fires. The deadline may have been put off since that was set."""

    def confirm(self, config: MembershipConfig, by: NodeName) -> bool:
        """Note that *by* suspects it too; returns whether that counts."""
        if by in self.suspected_by or len(self.suspected_by) > self._wanted(config):
            return False
        self.suspected_by[by] = None
        return True

    def deadline(self, config: MembershipConfig) -> float:
        """When its time is over, unless more confirmations come."""
        scale = _cut(max(1.0, log10(self.members)))
        shortest = config.suspicion_mult * scale * config.probe_interval
        longest, wanted = shortest * config.suspicion_max_mult, self._wanted(config)
        share = log(len(self.suspected_by)) / log(wanted + 1) if wanted else 1
        return self.began + max(shortest, _cut(longest - (longest - shortest) * share))

    def _wanted(self, config: MembershipConfig) -> int:
        """Confirmations that make the time shortest; 0 if too few could give them."""
        wanted = config.suspicion_mult - 2
        return wanted if 0 < wanted <= self.members - 2 else 0


def _cut(number: float) -> float:
    return floor(number * 1000 + 1e-6) / 1000  # less than that is float noise
