"""
Vivaldi network coordinates, in which distance approximates round-trip time.

Every ack to a direct ping carries its sender's coordinate, and every measured round
trip nudges our own coordinate toward a better fit. The round-trip time between any two
members can then be estimated, even if they have never pinged each other.

Source: Dabek et al., "Vivaldi" (SIGCOMM 2004). The height, adjustment and gravity terms
follow Serf, which draws on Ledlie, Gardner and Seltzer (NSDI 2007).
"""

from collections import deque
from functools import lru_cache
from math import dist, hypot
from operator import sub
from random import Random

from msgspec.structs import replace

from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.wire.serf import Coordinate, decode_as, encode_serf

ORIGIN = Coordinate()
"""The initial coordinate, which has the maximum error and the minimum height."""

ERROR_WEIGHT = 0.25
"""Maximum weight of one sample in the error estimate (c_e in the Vivaldi paper)."""

FORCE_WEIGHT = 0.25
"""Maximum fraction of one sample's error that is corrected (c_c in the Vivaldi
paper)."""

GRAVITY_RHO = 150.0
"""Distance scale, in seconds, of the pull toward the origin that prevents drift."""

ADJUSTMENT_WINDOW = 20
"""Number of recent samples whose average residual determines the adjustment term."""

RTT_FILTER_SIZE = 3
"""Number of round-trip times per member whose median is used, to filter out spikes."""

MAX_RTT = 10.0
"""Longest round-trip time, in seconds, that is accepted as a sample."""

EPSILON = 1e-6
"""Distance, in seconds, below which two coordinates are considered identical."""

MAX_COMPONENT = 60.0
"""Largest plausible component of a coordinate, in seconds. A forged coordinate beyond
this would drag ours away with it."""

_encode_cached = lru_cache(maxsize=16)(encode_serf)


class Coordinates:
    """
    This node's own coordinate. Other members' coordinates are in their records.

    Args:
        rng: Chooses a direction to move in when two coordinates coincide.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.local = ORIGIN
        self._residuals = deque[float](maxlen=ADJUSTMENT_WINDOW)

    def payload(self, digest: bytes = b"") -> bytes:
        """Encode our coordinate and a member list digest as the payload of an ack."""
        return _encode_cached(replace(self.local, digest=digest))

    def update(self, member: MemberRecord, payload: bytes | None, rtt: float) -> None:
        """
        Update our coordinate from a direct ack. Invalid samples are ignored.

        Args:
            member: The sender, whose coordinate and digest are also recorded.
            payload: The ack's payload.
            rtt: The measured round-trip time in seconds.
        """
        remote = decode_as(Coordinate, payload) if payload else None
        if remote is None or not is_plausible(remote) or not 0 <= rtt <= MAX_RTT:
            return
        member.coordinate = remote
        member.digest = remote.digest
        member.rtts = (*member.rtts, rtt)[-RTT_FILTER_SIZE:]
        median_rtt = sorted(member.rtts)[len(member.rtts) // 2]
        self._apply_sample(remote, max(EPSILON, median_rtt))
        if not is_plausible(self.local):
            self.local = ORIGIN
            self._residuals.clear()

    def _apply_sample(self, remote: Coordinate, rtt: float) -> None:
        """Run one step of Vivaldi, then update the adjustment and apply gravity."""
        estimate = distance(self.local, remote)
        # The less certain we are compared with the other node, the further we move.
        total_error = self.local.error + remote.error
        weight = self.local.error / total_error if total_error > 0 else 0.5
        sample_error = abs(estimate - rtt) / rtt
        error_weight = ERROR_WEIGHT * weight
        error = error_weight * sample_error + self.local.error * (1 - error_weight)
        self._apply_force(remote, FORCE_WEIGHT * weight * (rtt - estimate))

        # A distance includes both nodes' adjustments, so each covers half the residual.
        self._residuals.append(rtt - _raw_distance(self.local, remote))
        adjustment = sum(self._residuals) / (2 * ADJUSTMENT_WINDOW)
        self.local = replace(
            self.local, error=min(ORIGIN.error, error), adjustment=adjustment
        )

        gravity = (distance(ORIGIN, self.local) / GRAVITY_RHO) ** 2
        self._apply_force(ORIGIN, -gravity)

    def _apply_force(self, remote: Coordinate, force: float) -> None:
        """
        Move our coordinate away from another coordinate by ``force`` seconds.

        A negative force moves it toward the other coordinate.
        """
        vec = self.local.vec
        height = self.local.height
        direction = list(map(sub, vec, remote.vec))
        length = hypot(*direction)
        if length > EPSILON:
            height += (height + remote.height) * force / length
        while length <= EPSILON:
            # The coordinates coincide, so any direction will do.
            direction = [self._rng.random() - 0.5 for _ in vec]
            length = hypot(*direction)
        moved = tuple(
            component + force * (offset / length)
            for component, offset in zip(vec, direction, strict=True)
        )
        self.local = replace(self.local, vec=moved, height=max(ORIGIN.height, height))


def distance(first: Coordinate, second: Coordinate) -> float:
    """Estimate the round-trip time between two coordinates, in seconds."""
    raw = _raw_distance(first, second)
    adjusted = raw + first.adjustment + second.adjustment
    return adjusted if adjusted > 0 else raw


def is_plausible(coordinate: Coordinate) -> bool:
    """Return whether all components of a coordinate are within reasonable bounds."""
    if coordinate.height < 0 or coordinate.error < 0:
        return False
    scalars = (coordinate.height, coordinate.adjustment, coordinate.error)
    # This comparison also rejects NaN.
    return all(abs(value) <= MAX_COMPONENT for value in (*coordinate.vec, *scalars))


def _raw_distance(first: Coordinate, second: Coordinate) -> float:
    return dist(first.vec, second.vec) + first.height + second.height
