"""
Network coordinates: where members are in a space in which distance is round trip.

Each ack of a direct ping brings its sender's coordinate, and each measured round
trip pulls ours a little to where it should be. From any two coordinates the round
trip between their members can be estimated, though they never met.

Source: Dabek et al., Vivaldi (SIGCOMM 2004); height, adjustment and gravity as Serf
has them, after Ledlie, Gardner and Seltzer (NSDI 2007).
"""

from collections import deque
from functools import lru_cache
from math import dist, hypot
from operator import sub
from random import Random

from msgspec.structs import replace

from gossipchat.membership.members import MemberRecord
from gossipchat.wire.serf import Coordinate, decode_as, encode_serf

ORIGIN = Coordinate()
"""Where a node begins: with the largest error and the least height that there are."""
ERROR_WEIGHT = FORCE_WEIGHT = 0.25
GRAVITY_RHO = 150.0
ADJUSTMENTS = 20
"""Round trips over which the adjustment is an average (of half their error)."""
RTTS = 3
"""Of the last so many of a member the median counts."""
MAX_RTT = 10.0
ZERO = 1e-6
"""Seconds below which two places are one."""
FARTHEST = 60.0
"""Seconds. A place beyond that is a lie, which would throw ours off as well."""
_encode = lru_cache(16)(encode_serf)


class Coordinates:
    """Our own place; the others' are kept with the members."""

    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self.local = ORIGIN
        self._misses = deque[float](maxlen=ADJUSTMENTS)

    def payload(self, digest: bytes = b"") -> bytes:
        """Our place, for acks, and the *digest* of what we know (``push_pull``)."""
        return _encode(replace(self.local, digest=digest))

    def update(self, entry: MemberRecord, payload: bytes | None, rtt: float) -> None:
        """*entry* has answered a direct ping within *rtt* seconds, with its place."""
        there = decode_as(Coordinate, payload) if payload else None
        if not (there and is_plausible(there) and 0 <= rtt <= MAX_RTT):
            return
        entry.coordinate, entry.digest = there, there.digest
        entry.rtts = (*entry.rtts[1 - RTTS :], rtt)
        self._move(there, max(ZERO, sorted(entry.rtts)[len(entry.rtts) // 2]))
        if not is_plausible(self.local):
            self.local = ORIGIN
            self._misses.clear()

    def _move(self, there: Coordinate, rtt: float) -> None:
        here, apart = self.local, distance(self.local, there)
        both = here.error + there.error
        weight = here.error / both if both > 0 else 0.5
        miss, share = abs(apart - rtt) / rtt, ERROR_WEIGHT * weight
        error = min(ORIGIN.error, share * miss + here.error * (1 - share))
        self._push(there, FORCE_WEIGHT * weight * (rtt - apart))
        self._misses.append(rtt - _raw_distance(self.local, there))
        adjustment = sum(self._misses) / (2 * ADJUSTMENTS)
        self.local = replace(self.local, error=error, adjustment=adjustment)
        self._push(ORIGIN, -((distance(ORIGIN, self.local) / GRAVITY_RHO) ** 2))

    def _push(self, there: Coordinate, force: float) -> None:
        """Move by *force* seconds away from *there*; towards it, if negative."""
        vec, height = self.local.vec, self.local.height
        way = list(map(sub, vec, there.vec))
        if (length := hypot(*way)) > ZERO:
            height += (height + there.height) * force / length
        while length <= ZERO:  # both are in one place: any direction will do
            way = [self._chance.random() - 0.5 for _ in vec]
            length = hypot(*way)
        moved = [at + force * (to / length) for at, to in zip(vec, way, strict=True)]
        height = max(ORIGIN.height, height)
        self.local = replace(self.local, vec=tuple(moved), height=height)


def distance(one: Coordinate, other: Coordinate) -> float:
    """The round trip between two places, in seconds."""
    raw = _raw_distance(one, other)
    adjusted = raw + one.adjustment + other.adjustment
    return adjusted if adjusted > 0 else raw


def _raw_distance(one: Coordinate, other: Coordinate) -> float:
    return dist(one.vec, other.vec) + one.height + other.height


def is_plausible(place: Coordinate) -> bool:
    """Whether anything could be there."""
    numbers = (*place.vec, place.height, place.adjustment, place.error)
    near = all(abs(number) <= FARTHEST for number in numbers)  # which no NaN is
    return near and place.height >= 0 and place.error >= 0
