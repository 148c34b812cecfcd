"""
Measure how far a linked peer's wall clock is from ours.

A response gives the offset to within half the round trip (Cristian, "Probabilistic
clock synchronization", 1989).
"""

from __future__ import annotations

from math import inf

from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.wire.frames import Clock

MAX_CLOCK_ROUND_TRIP = 2.0
"""Maximum round-trip time, in seconds, for a clock measurement to be accepted."""


class ClockComparison:
    """
    The exchange of ``Clock`` frames on one link.

    Attributes:
        offset: The seconds by which the peer is ahead, until that has been reported.
    """

    def __init__(self, net: NetContext) -> None:
        self.offset: float | None = None
        self._net = net
        self._request = Clock(request_id=0, wall_ms=0)
        self._requested_at = -inf
        self._responded_at = -inf

    def request(self) -> Clock:
        """Start a measurement, and return the frame to send."""
        self._request = Clock(
            request_id=self._request.request_id + 1, wall_ms=self._net.wall_ms()
        )
        self._requested_at = self._net.reactor.seconds()
        return self._request

    def respond(self, request: Clock) -> Clock | None:
        """Return the response to send for a request, if any."""
        # Respond at most once per second. A peer that keeps sending requests and never
        # reads the responses could otherwise exhaust our memory.
        now = self._net.reactor.seconds()
        if now - self._responded_at < 1:
            return None
        self._responded_at = now
        wall_ms = self._net.wall_ms()
        return Clock(request_id=request.request_id, wall_ms=wall_ms, is_response=True)

    def handle_response(self, response: Clock) -> float | None:
        """Set ``offset``, and return the round-trip time if it is usable."""
        request = self._request
        if response.request_id != request.request_id:
            return None
        round_trip = self._net.reactor.seconds() - self._requested_at
        # A duplicate response now has an infinite round trip, so it is ignored.
        self._requested_at = -inf

        wall_ms = self._net.wall_ms()
        # This is nonzero if our wall clock was set while the request was in flight.
        clock_step = abs((wall_ms - request.wall_ms) / 1000 - round_trip)
        if round_trip + clock_step <= MAX_CLOCK_ROUND_TRIP:
            midpoint_ms = (request.wall_ms + wall_ms) / 2
            self.offset = (response.wall_ms - midpoint_ms) / 1000
        return max(0.0, round_trip) if round_trip <= MAX_CLOCK_ROUND_TRIP else None
