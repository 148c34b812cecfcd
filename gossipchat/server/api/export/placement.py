"""
Place entries among this device's own times, without trusting their senders' clocks.

An entry stands where it arrived, unless this device knows that it was written earlier:
because it was marked as delayed, or because it sorts above one that arrived before it.
Order keys then tell how much earlier, since they advance in real time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable

from msgspec import Struct

from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.reading.delays import END_OF_TIME, DelayPeriod
from gossipchat.cluster.log.clock import COUNTER_BITS

LOOKAHEAD = 200
"""Number of following entries whose arrival can limit an entry's time."""


class PlacedEntry(Struct, frozen=True, kw_only=True):
    """An entry with times on this device's clock. They order it, and are not shown."""

    message: ChatMessage
    time_ms: int
    """The time at which the entry stands."""
    earliest_ms: int
    """The time at which it may have been written, for example while we slept."""


async def place_entries(
    messages: AsyncIterator[ChatMessage],
    outages: Iterable[DelayPeriod],
    is_local: Callable[[ChatMessage], bool],
) -> AsyncIterator[PlacedEntry]:
    """
    Yield each entry with its times.

    Args:
        messages: The entries, in the order that all nodes share.
        outages: The outages that may have delayed them.
        is_local: Returns whether this node wrote an entry.
    """
    periods: dict[int | None, range] = {
        each.id: range(each.since_ms, each.until_ms or END_OF_TIME) for each in outages
    }
    any_time = range(END_OF_TIME)

    def written_by(message: ChatMessage) -> int:
        return min(message.arrived_ms, periods.get(message.outage, any_time).stop - 1)

    lead_ms = 0  # How far the order keys are ahead of this device's clock.
    async for message, limit_ms in _with_following_minimum(messages, written_by):
        key_ms = message.order_key >> COUNTER_BITS
        if message.outage is not None:
            since_ms = periods.get(message.outage, any_time).start
            time_ms = min(max(key_ms - lead_ms, since_ms), limit_ms)
            yield PlacedEntry(message=message, time_ms=time_ms, earliest_ms=time_ms)
            continue
        time_ms = message.arrived_ms if is_local(message) else limit_ms
        # Keys stand still while every device sleeps, so they alone do not show that an
        # entry is older than its arrival. Its sender must say so too.
        written_ms = min(max(key_ms - lead_ms, message.wall_ms), time_ms)
        lead_ms = key_ms - written_ms
        yield PlacedEntry(message=message, time_ms=time_ms, earliest_ms=written_ms)


async def _with_following_minimum(
    messages: AsyncIterator[ChatMessage], value_of: Callable[[ChatMessage], int]
) -> AsyncIterator[tuple[ChatMessage, int]]:
    """Yield each entry with the lowest value among it and the next ``LOOKAHEAD``."""
    window: deque[ChatMessage] = deque()
    # The entries in the window whose values are below those of all that follow them.
    lowest: deque[ChatMessage] = deque()

    def take() -> tuple[ChatMessage, int]:
        first = window.popleft()
        minimum = value_of(lowest[0])
        if lowest[0] is first:
            lowest.popleft()
        return first, minimum

    async for message in messages:
        while lowest and value_of(lowest[-1]) >= value_of(message):
            lowest.pop()
        lowest.append(message)
        window.append(message)
        if len(window) > LOOKAHEAD:
            yield take()
    while window:
        yield take()
