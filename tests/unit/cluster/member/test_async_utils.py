"""Tests for ``Watchers`` and ``Signal``."""

from collections.abc import Callable

import pytest

from gossipchat.cluster.member.async_utils import Signal, Watchers
from tests.unit.chat.node.builders import logging_failures


def test_watchers_are_notified_until_they_unsubscribe_even_if_one_raises() -> None:
    def broken_watcher(value: int) -> None:
        raise ValueError

    sizes_when_empty: list[int] = []
    received: list[int] = []
    watchers: Watchers[int] = Watchers(lambda: sizes_when_empty.append(len(watchers)))
    unsubscribes = [watchers.add(broken_watcher), watchers.add(received.append)]

    with logging_failures(ValueError, ValueError):
        watchers.notify(1)
        watchers.notify(2)
    for unsubscribe in unsubscribes * 2:  # Unsubscribing twice is harmless.
        unsubscribe()
    watchers.notify(3)

    assert received == [1, 2]
    assert sizes_when_empty == [0]


def test_watcher_unsubscribed_by_an_earlier_watcher_is_not_called() -> None:
    watchers: Watchers[str] = Watchers()
    watchers.add(lambda _: unsubscribe())
    unsubscribe: Callable[[], None] = watchers.add(pytest.fail)

    watchers.notify("the unsubscribed watcher was called")


def test_waiting_on_a_signal_while_it_fires_does_not_overflow_the_stack() -> None:
    """Each of 2,000 callbacks waits on the signal again, which must not recurse."""
    signal = Signal[int]()
    results: list[int] = []
    for _ in range(2000):
        signal.wait().addCallback(lambda _: signal.wait()).addCallback(results.append)

    signal.fire(1)

    assert results == [1] * 2000
