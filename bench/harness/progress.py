"""A progress bar on standard error, shown only if that is a terminal."""

import sys
from collections.abc import Callable

BAR_WIDTH = 30

ProgressCallback = Callable[[int, int], None]
"""Called with the number of completed steps and the total number of steps."""


class ProgressBar:
    """A progress bar for a fixed number of stages that run one after another."""

    def __init__(self, stages: int) -> None:
        self._stages = stages
        self._stages_started = 0

    def start_stage(self, label: str) -> ProgressCallback:
        """Start the next stage, and return a callback for progress within it."""
        stages_done = self._stages_started
        self._stages_started += 1

        def report(step: int, steps: int) -> None:
            _draw((stages_done + step / max(1, steps)) / self._stages, label)

        report(0, 1)
        return report


def ignore_progress(step: int, steps: int) -> None:
    """Discard a progress report."""


def _draw(fraction: float, label: str) -> None:
    if not sys.stderr.isatty():
        return
    filled = round(min(1.0, fraction) * BAR_WIDTH)
    bar = "#" * filled + "." * (BAR_WIDTH - filled)
    end = "\n" if fraction >= 1 else ""
    print(f"\r[{bar}] {fraction:4.0%} {label:<40.40}", end=end, file=sys.stderr)
