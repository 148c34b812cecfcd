"""Measure work in executed lines of Python, which is the same on every machine."""

import sys
import tracemalloc
from collections.abc import Callable
from types import FrameType
from typing import Any


def count_lines(action: Callable[[], object]) -> int:
    """Return the number of lines that an action executes in the gossipchat package."""
    lines = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal lines
        if not frame.f_globals.get("__name__", "").startswith("gossipchat."):
            return None
        lines += event == "line"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(previous)
    return lines


def count_allocated_bytes(action: Callable[[], object]) -> int:
    """
    Return roughly how much memory an action allocates, even if it is freed again.

    This shows the work that a single line can hide, such as copying a table.
    """
    total = 0
    level = 0

    def sample(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal total, level
        current, peak = tracemalloc.get_traced_memory()
        total += peak - level
        level = current
        tracemalloc.reset_peak()

    previous = sys.getprofile()
    tracemalloc.start()
    sys.setprofile(sample)
    try:
        action()
    finally:
        sys.setprofile(previous)
        tracemalloc.stop()
    return total
