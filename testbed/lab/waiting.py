"""Poll for a condition with a timeout, so that tests do not need fixed sleeps."""

import threading
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

DEFAULT_TIMEOUT = 40.0
"""
Seconds to wait for something that takes about a second on an idle host. Tests run in
parallel, and six workers that each start a cluster can keep two CPUs busy for 15 s.
"""

POLL_INTERVAL = 0.15
MAX_POLL_INTERVAL = 0.5
"""Polling backs off to this interval, because each check may start a process."""

COMMAND_TIMEOUT = 120.0


def wait_until(
    condition: Callable[[], T | None],
    description: str,
    timeout: float,
    *,
    interval: float | None = None,
) -> T:
    """
    Poll ``condition`` until it returns a truthy value, and return that value.

    Polling backs off, unless a measurement asks for a fixed ``interval`` in seconds.

    Raises:
        AssertionError: The condition was not met within ``timeout`` seconds.
    """
    started_at = time.monotonic()
    while not (result := condition()):
        waited = time.monotonic() - started_at
        assert waited < timeout, f"timed out after {timeout:g} s: {description}"
        pause(interval or min(MAX_POLL_INTERVAL, max(POLL_INTERVAL, waited / 20)))
    return result


def pause(seconds: float) -> None:
    """
    Sleep between the steps of a timed scenario. Never use this to await a condition.
    """
    threading.Event().wait(seconds)
