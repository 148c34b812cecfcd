"""
The virtual clock and event queue that drive a simulation.

Callbacks that are due at the same instant run in the order in which they were
scheduled. Together with the seeded random number generator, this makes a simulation
reproducible from its seed, regardless of ``PYTHONHASHSEED``.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from random import Random


class Scheduler:
    """
    A discrete-event scheduler whose clock jumps from one callback to the next.

    Attributes:
        now: The current virtual time in seconds, starting at 0.
        rng: The source of randomness for the simulated network and nodes.
    """

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.rng = Random(seed)
        self._tiebreakers = count()
        self._queue: list[tuple[float, int, Callable[[], None]]] = []

    def call_later(self, delay: float, callback: Callable[[], None]) -> None:
        """Schedule a callback to run after a non-negative delay in virtual seconds."""
        heappush(self._queue, (self.now + delay, next(self._tiebreakers), callback))

    def run_until(self, deadline: float) -> None:
        """Advance the clock to the deadline, running every callback due by then."""
        while self._queue and self._queue[0][0] <= deadline:
            self.now, _, callback = heappop(self._queue)
            callback()
        self.now = deadline

    def run_until_true(self, condition: Callable[[], bool], deadline: float) -> bool:
        """
        Run callbacks until a condition is true, checking it after each one.

        Returns:
            Whether the condition became true by the deadline.
        """
        while not condition():
            if not self._queue or self._queue[0][0] > deadline:
                self.now = deadline
                return condition()
            self.now, _, callback = heappop(self._queue)
            callback()
        return True
