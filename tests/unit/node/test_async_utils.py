"""Watchers are called back, and signals waited for."""

from collections.abc import Callable

import pytest

from gossipchat.node.async_utils import Signal, Watchers
from tests.unit.node.builders import logging_failures


def test_each_watcher_hears_until_it_stops_though_one_raises() -> None:
    changed, seen = list[int](), list[int]()
    watchers: Watchers[int] = Watchers(lambda: changed.append(len(watchers)))
    stops = watchers.add(list[int]().remove), watchers.add(seen.append)
    with logging_failures(ValueError, ValueError):
        watchers.notify(1)
        watchers.notify(2)
    for stop in 2 * stops:
        stop()
    watchers.notify(3)
    assert (seen, changed) == ([1, 2], [0])


def test_a_watcher_that_an_earlier_one_has_stopped_hears_nothing() -> None:
    watchers: Watchers[str] = Watchers()
    watchers.add(lambda _: stop())
    stop: Callable[[], None] = watchers.add(pytest.fail)
    watchers.notify("it was called")


def test_thousands_may_wait_for_a_signal_again_when_it_has_come() -> None:
    signal, got = Signal[int](), list[int]()
    for _ in range(2000):
        signal.wait().addCallback(lambda _: signal.wait()).addCallback(got.append)
    signal.fire(1)
    assert got == [1] * 2000
