"""When a node tries to join. Real and simulated nodes share this sans-I/O schedule."""

from collections.abc import Callable, Collection, Iterator
from itertools import count, cycle, islice

from msgspec import Struct

from gossipchat.base.backoff import backoff
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire.memberlist import NO_NAME

MIN_RETRY_DELAY = 0.5
"""Seconds before the first retry of a seed. The delay doubles with each attempt."""

MAX_RETRY_DELAY = 15.0
"""Maximum seconds between attempts to join through a seed. This is also the interval
once the node has joined."""

MAX_RETRY_DELAY_WHEN_ALONE = 4.0
"""Maximum seconds between attempts while the node knows no other live member. The
members may know this node under an old address, or not at all, in which case only these
attempts can end its isolation."""

RETRY_JITTER = 0.5
"""Largest share by which a newcomer shortens each delay at random. Newcomers that a
seed has refused together would otherwise return together."""

REMEMBERED_PER_ATTEMPT = 3
"""Number of members from the previous run that are contacted in each attempt."""


class JoinAttempt(Struct):
    """A join that is in progress."""

    expected: NodeName
    started_at: float

    def serves(self, expected: NodeName, now: float, *, is_advancing: bool) -> bool:
        """Return whether another join can wait for this one instead of repeating it."""
        # An attempt that has outlasted its timeouts must not block retries forever.
        is_recent = now - self.started_at < MAX_RETRY_DELAY
        return (is_recent or is_advancing) and self.expected in (expected, NO_NAME)


def retry_delays(
    *,
    has_peers: Callable[[], bool],
    is_settled: Callable[[], bool],
    random: Callable[[], float],
) -> Iterator[float]:
    """
    Yield the seconds to wait after each attempt to join through one seed.

    Args:
        has_peers: Returns whether any other member is live.
        is_settled: Returns whether the node has joined, and has tried every seed.
        random: Returns a number between 0 and 1.
    """
    for attempts in count():
        limit = MAX_RETRY_DELAY if has_peers() else MAX_RETRY_DELAY_WHEN_ALONE
        if is_settled():
            yield limit
        else:
            delay = backoff(attempts, MIN_RETRY_DELAY, limit)
            yield delay * (1 - RETRY_JITTER * random())


def remembered_rounds(
    addresses: Collection[Address], delays: Iterator[float]
) -> Iterator[tuple[list[Address], float]]:
    """
    Yield a few remembered addresses at a time, with the seconds to wait afterward.

    The delay starts to grow only after each address has had a turn.
    """
    per_attempt = min(REMEMBERED_PER_ATTEMPT, len(addresses))
    candidates = cycle(addresses)
    untried = len(addresses)
    while addresses:
        untried -= per_attempt
        delay = MIN_RETRY_DELAY if untried > 0 else next(delays)
        yield list(islice(candidates, per_attempt)), delay
