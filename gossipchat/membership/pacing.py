"""Bounds on what is remembered, on what is repeated, and on what is done at once."""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import partial
from math import inf

from msgspec import Struct, field

from gossipchat.effects import StartTimer, guarded
from gossipchat.membership.events import Effect
from gossipchat.types import BoundedDict

NEVER = -inf
"""The time of what has not happened yet."""
STEPS_PER_SLICE = 8
"""Steps that are made at once; a new member takes 0.2 to 0.4 ms."""
MAX_WAITING_BYTES = 32 << 20
"""Bytes of messages that may wait: a member can say more than anyone can take in."""

Step = Callable[[float], list[Effect]]
"""A small piece of work, at the time that it is given."""


class Cooldowns(BoundedDict[Hashable, float]):
    """When each of many things happened last."""

    def within(self, what: Hashable, seconds: float, now: float) -> bool:
        """Whether *what* happened less than *seconds* ago."""
        return now - self.get(what, NEVER) < seconds

    def allows(self, what: Hashable, every: float = inf, now: float = 0.0) -> bool:
        """Let *what* happen once in *every* seconds; by default only once."""
        if self.within(what, every, now):
            return False
        self.put(what, now)
        return True


class WorkDue(Struct, frozen=True):
    """Timer: the next portion of the ``WorkQueue``."""


class WorkQueue(Struct):
    """
    Long work in portions, between which the node does what else there is to do.
    Taken in at once, 1,000 new members would hold up pings for a third of a second.
    """

    works: deque[tuple[Iterator[Step], int]] = field(default_factory=deque)
    waiting_bytes: int = 0

    def has_room(self, cost: int) -> bool:
        """Whether a work that came in *cost* bytes is taken; one always is."""
        return not self.works or self.waiting_bytes + cost <= MAX_WAITING_BYTES

    def submit(self, steps: Iterable[Step], cost: int, now: float) -> list[Effect]:
        """Make *steps*, the first of them at once unless others are under way."""
        self.works.append((iter(steps), cost))
        self.waiting_bytes += cost
        return self.due(now) if len(self.works) == 1 else []

    def due(self, now: float) -> list[Effect]:
        """Make the next portion. A step that raises is no reason to end the node."""
        effects: list[Effect] = []
        room = STEPS_PER_SLICE
        while self.works and room:
            if step := next(self.works[0][0], None):
                effects += guarded(WorkDue(), partial(step, now))
                room -= 1
            else:
                self.waiting_bytes -= self.works.popleft()[1]
        return [*effects, StartTimer(WorkDue(), 0.0)] if self.works else effects
