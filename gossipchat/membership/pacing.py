"""
Keeping to bounds: what is remembered of much, said again and again, or done at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TypeVar

from msgspec import Struct

from gossipchat.effects import StartTimer, guarded
from gossipchat.membership.events import Effect

Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")


def batched(many: Iterable[Value], size: int) -> Iterator[tuple[Value, ...]]:
    """*many* in tuples of *size* at most, as ``itertools.batched`` of Python 3.12."""
    left = iter(many)
    while batch := tuple(islice(left, size)):
        yield batch


class BoundedDict(dict[Key, Value]):
    """A dict of at most *most* things; for a new one the oldest gives way."""

    def __init__(self, most: int = 1024) -> None:
        super().__init__()
        self._most = most

    def put(self, key: Key, value: Value) -> None:
        """Keep *value* under *key*, as the newest."""
        self.pop(key, None)
        while len(self) >= self._most:
            del self[next(iter(self))]
        self[key] = value


class SeenSet(BoundedDict[tuple[Hashable, ...], None]):
    """Remembers the last *most* things seen or said; an older one may come again."""

    def first(self, *what: Hashable) -> bool:
        """Whether *what* did not come before; from now on it did."""
        if what in self:
            return False
        self.put(what, None)
        return True


class RateLimit(Struct):
    """So many in a second; what goes beyond is to be left alone."""

    second: float = float("-inf")
    count: int = 0

    def allows(self, most: int, now: float) -> bool:
        """Whether one more is not above *most* in this second."""
        if now - self.second >= 1.0:
            self.second, self.count = now, 0
        self.count += 1
        return self.count <= most


class RepeatLimit(BoundedDict[Hashable, float]):
    """The same not too often; remembers when the last *most* things were."""

    def allows(self, what: Hashable, interval: float, now: float) -> bool:
        """Whether it was not within *interval* seconds; if so, it is now."""
        if now - self.get(what, float("-inf")) < interval:
            return False
        self.put(what, now)
        return True


# --- Long work in portions: what comes in one message is taken in over many events.
#
# A push/pull of 1,000 members that nobody has heard of costs a third of a second: a
# signature, tags and news for each. Done at once, pings would wait for it. So some are
# taken at once, and the rest a portion at a time, each by a timer that is due at once:
# whoever drives us does what else there is to do between two.


PORTION = 8
"""Steps that are made at once; a new member takes 0.2 to 0.4 ms with all that
follows from it."""

MAX_WAITING_BYTES = 32 << 20
"""What waits beside the work under way, by what it cost to send: whoever has the key
can say more than anyone can take in."""

Step = Callable[[float], list[Effect]]
"""A small piece of work, at the time that it is given."""


class WorkDue(Struct, frozen=True):
    """Timer: the next portion."""


class WorkQueue:
    """Works that wait, the oldest first; each as its steps."""

    def __init__(self) -> None:
        self._works: deque[tuple[Iterator[Step], int]] = deque()
        self._waiting_bytes = 0

    def has_room(self, cost: int) -> bool:
        """Whether a work that came in *cost* bytes is taken; one always is."""
        return not self._works or self._waiting_bytes + cost <= MAX_WAITING_BYTES

    def take(self, steps: Iterable[Step], cost: int, now: float) -> list[Effect]:
        """Make *steps*, the first of them at once unless others are under way."""
        under_way = bool(self._works)
        self._works.append((iter(steps), cost))
        self._waiting_bytes += cost
        return [] if under_way else self.due(now)

    def due(self, now: float) -> list[Effect]:
        """The next portion. A step that raises is no reason to end the node."""
        effects: list[Effect] = []
        room = PORTION
        while self._works and room:
            steps, cost = self._works[0]
            step = next(steps, None)
            if step is None:
                self._works.popleft()
                self._waiting_bytes -= cost
            else:
                effects += guarded(WorkDue(), partial(step, now))
                room -= 1
        if self._works:
            effects.append(StartTimer(WorkDue(), 0.0))
        return effects
