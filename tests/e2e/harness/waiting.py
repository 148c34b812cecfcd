"""
Waiting for a condition, with a deadline; nobody sleeps.
"""

import threading
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

DEFAULT_TIMEOUT = 40.0
"""
Plenty for what takes a second on a machine of its own. Tests share theirs: six workers
that start a cluster each at one moment have two processors busy for 15 s.
"""

POLL_INTERVAL = 0.15
MAX_POLL_INTERVAL = 0.5
"""A look costs a program's start at times: who has waited for long looks less often."""

COMMAND_TIMEOUT = 60.0


def wait_until(
    condition: Callable[[], T | None], description: str, timeout: float
) -> T:
    """What *condition* gives, once true; AssertionError after *deadline* seconds."""
    began = time.monotonic()
    pause = threading.Event()
    while not (result := condition()):
        waited = time.monotonic() - began
        assert waited < timeout, f"{description}: not within {timeout:g} s"
        pause.wait(min(MAX_POLL_INTERVAL, max(POLL_INTERVAL, waited / 20)))
    return result


def pause(seconds: float) -> None:
    """Let *seconds* pass: for a schedule that is played, never for a condition."""
    threading.Event().wait(seconds)
