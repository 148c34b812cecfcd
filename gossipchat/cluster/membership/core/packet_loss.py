"""
Estimate how many pings it takes to get one ack, to tell packet loss from a partition.

A lost packet and a cut path look alike for one ping, but not for several: only loss
lets a repeated ping through. The estimate therefore uses only the members that did ack
directly in the end. Failures and partitions leave it unchanged, and so does a slow
member, which acks the first ping first.

A node that loses packets multiplies the pings of each check by ``PacketLoss.copies``.
Silence is then about as good evidence as on a clean network, and takes no longer.
"""

from msgspec import Struct

REPEATS = 3
"""Number of times that an unanswered direct ping is repeated, not counting copies."""

RISE_WEIGHT = 0.45
FALL_WEIGHT = 0.05
"""The weight of a sample above and below the estimate. An estimate that is too low
causes false suspicions, and one that is too high only costs a few pings. A single lost
ping must still leave ``PacketLoss.copies`` at 1."""

MAX_COPIES = 8
"""Limit on ``PacketLoss.copies``, which is reached at about 50% loss each way. It
bounds what a node adds to a network that loses packets because it is congested."""


class PacketLoss(Struct):
    """This node's recent packet loss, on its paths to all members together."""

    pings_per_ack: float = 1.0

    def record_ack(self, lost: int) -> None:
        """Record a direct ack that arrived after ``lost`` pings had gone unanswered."""
        error = 1 + lost - self.pings_per_ack
        weight = RISE_WEIGHT if error > 0 else FALL_WEIGHT
        self.pings_per_ack = min(self.pings_per_ack + weight * error, MAX_COPIES)

    @property
    def copies(self) -> int:
        """The number of pings that take the place of one, which is normally 1."""
        return round(self.pings_per_ack)

    @property
    def is_heavy(self) -> bool:
        """Whether a single unanswered packet has probably just been lost."""
        return self.copies > 1
