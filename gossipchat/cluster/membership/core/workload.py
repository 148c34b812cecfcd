"""Limit the rate of a node's work, and split long jobs into short slices."""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import partial
from math import exp, inf
from typing import NamedTuple

from msgspec import Struct, field

from gossipchat.base.containers import BoundedDict
from gossipchat.base.memory import MemoryUsage
from gossipchat.cluster.effects import StartTimer, guarded
from gossipchat.cluster.membership.events import Effect

NEVER = -inf
"""The timestamp of something that has not happened yet."""

STEPS_PER_SLICE = 8
"""Number of steps that run before the node handles other events. A step that adds a new
member takes 0.2 to 0.4 ms."""

MAX_WAITING_BYTES = 4 * 1024 * 1024
"""Maximum total size of the messages in the work queue. A peer can send push/pulls
faster than this node can merge them."""

MAX_SLOWDOWN = 3.0
"""Largest factor by which a node that runs late slows down."""

LAG_DECAY_TIME = 5.0
"""Seconds in which the effect of a stall on the slowdown falls to a third."""

Step = Callable[[float], list[Effect]]
"""A small unit of work. It takes the current time and returns effects."""


class Limit(NamedTuple):
    """A ceiling on the rate of one kind of work, for a node that is running on time."""

    name: str
    per_second: float
    burst: int
    """How often the work can be done without waiting, after a quiet period."""


class Pace(Struct):
    """
    How late this node has been running, and how much work it may therefore do.

    An overloaded node that keeps up its pace misses acks, suspects healthy members and
    thereby creates more work for everyone. Stalls therefore lower every ``Limit``,
    and lengthen the probe period and failure detection, by the factor ``slowdown``. The
    factor is bounded, so the protocol never stops. This extends Lifeguard's local
    health score, which infers lateness from missing responses, with a direct
    measurement.
    """

    stalled_at: float = NEVER
    """When the latest stall ended."""
    lag: float = 0.0
    """The seconds lost to recent stalls, as of ``stalled_at``."""
    refilled_at: dict[Limit, float] = field(default_factory=dict)
    """When each limit will allow a whole burst again."""

    def record_stall(self, gap: float, now: float) -> None:
        """Record that this node did not run for ``gap`` seconds."""
        # One long stall, such as a laptop's sleep, says little about the load.
        self.lag = self.slowdown(now) - 1 + min(gap, 1.0)
        self.stalled_at = now

    def slowdown(self, now: float) -> float:
        """Return the factor by which this node slows down, which is normally 1."""
        lag = self.lag * exp((self.stalled_at - now) / LAG_DECAY_TIME)
        return min(1 + lag, MAX_SLOWDOWN)

    def allows(self, limit: Limit, now: float, amount: float = 1.0) -> bool:
        """Return whether optional work may be done now, and count it if so."""
        if self.wait(limit, now) > 0:
            return False
        self.count(limit, now, amount)
        return True

    def count(self, limit: Limit, now: float, amount: float = 1.0) -> None:
        """Count work that has been done."""
        refilled_at = max(now, self.refilled_at.get(limit, now))
        self.refilled_at[limit] = (
            refilled_at + amount * self.slowdown(now) / limit.per_second
        )

    def refill(self, limit: Limit) -> None:
        """Allow a whole burst of work again."""
        self.refilled_at.pop(limit, None)

    def wait(self, limit: Limit, now: float) -> float:
        """Return the seconds until a limit allows more work."""
        backlog = self.refilled_at.get(limit, now) - now
        # The tolerance keeps rounding errors from shortening a burst.
        return max(0.0, backlog - (limit.burst - 1) / limit.per_second - 1e-6)


class Cooldowns(BoundedDict[Hashable, float]):
    """A bounded map from actions to the time at which each one last happened."""

    def happened_within(self, action: Hashable, seconds: float, now: float) -> bool:
        """Return whether the action happened within the given number of seconds."""
        return now - self.get(action, NEVER) < seconds

    def allows(self, action: Hashable, interval: float = inf, now: float = 0.0) -> bool:
        """
        Return whether the action may happen now, and record it if so.

        An action is allowed once per ``interval`` seconds. With the default interval,
        an action is not allowed again until it has been evicted from the map.
        """
        if self.happened_within(action, interval, now):
            return False
        self.put(action, now)
        return True


class WorkDue(Struct, frozen=True):
    """The key of the timer that runs the next slice of the ``WorkQueue``."""


class WorkQueue(Struct):
    """
    A queue of long jobs that run in short slices, so that the node stays responsive.

    Merging 1,000 new members in one call would delay acks by a third of a second.
    """

    jobs: deque[tuple[Iterator[Step], int]] = field(default_factory=deque)
    """The remaining steps of each job, and the size of the message behind the job."""
    waiting_bytes: int = 0
    overflows: int = 0
    """The number of jobs for which there was no room."""

    def has_room(self, size: int) -> bool:
        """
        Return whether a job fits within the queue's byte limit, or the queue is empty.
        """
        fits = not self.jobs or self.waiting_bytes + size <= MAX_WAITING_BYTES
        self.overflows += not fits
        return fits

    def memory_usage(self) -> MemoryUsage:
        """Return the memory used by the messages that are waiting to be merged."""
        return MemoryUsage(
            "member_list_merges", self.waiting_bytes, MAX_WAITING_BYTES, self.overflows
        )

    def submit(self, steps: Iterable[Step], size: int, now: float) -> list[Effect]:
        """Queue a job, and run its first slice now if no other job is waiting."""
        self.jobs.append((iter(steps), size))
        self.waiting_bytes += size
        return self.run_slice(now) if len(self.jobs) == 1 else []

    def run_slice(self, now: float) -> list[Effect]:
        """
        Run the next few steps, and schedule another slice if any job remains.

        The steps process untrusted input, so an exception in one of them is reported
        and the remaining steps still run.
        """
        effects: list[Effect] = []
        steps_left = STEPS_PER_SLICE
        while self.jobs and steps_left:
            steps, size = self.jobs[0]
            step = next(steps, None)
            if step is None:
                self.jobs.popleft()
                self.waiting_bytes -= size
            else:
                effects += guarded(WorkDue(), partial(step, now))
                steps_left -= 1
        if self.jobs:
            effects.append(StartTimer(key=WorkDue(), delay=0.0))
        return effects
