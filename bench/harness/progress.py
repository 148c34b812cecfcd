"""Show progress on standard error: as a bar on a terminal, and otherwise as lines."""

import sys
import time
from collections.abc import Callable

BAR_WIDTH = 30

LINES_PER_RUN = 5
"""Without a terminal, a line is printed this often, and at the start of each stage."""

ProgressCallback = Callable[[int, int], None]
"""Called with the number of completed steps and the total number of steps."""


class ProgressBar:
    """A progress bar for a fixed number of stages that run one after another."""

    def __init__(self, stages: int) -> None:
        self._stages = stages
        self._stages_started = 0
        self._last_line: tuple[str, int] | None = None

    def start_stage(self, label: str) -> ProgressCallback:
        """Start the next stage, and return a callback for progress within it."""
        stages_done = self._stages_started
        self._stages_started += 1

        def report(step: int, steps: int) -> None:
            fraction = (stages_done + step / max(1, steps)) / self._stages
            if sys.stderr.isatty():
                _draw(fraction, label)
            else:
                self._print_line(fraction, label)

        report(0, 1)
        return report

    def _print_line(self, fraction: float, label: str) -> None:
        line = (label, int(fraction * LINES_PER_RUN))
        if line != self._last_line:
            self._last_line = line
            print(f"{fraction:4.0%} {label}", file=sys.stderr)


class PhaseLog:
    """Prints a line as each phase begins, for runs that consist of long waits."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()

    def begin(self, run: str, phase: str) -> None:
        """Print the time since the benchmark started, the run and its new phase."""
        minutes, seconds = divmod(round(time.monotonic() - self._started_at), 60)
        print(f"{minutes:2}:{seconds:02}  {run}: {phase}", file=sys.stderr)


def ignore_progress(step: int, steps: int) -> None:
    """Discard a progress report."""


def _draw(fraction: float, label: str) -> None:
    filled = round(min(1.0, fraction) * BAR_WIDTH)
    bar = "#" * filled + "." * (BAR_WIDTH - filled)
    end = "\n" if fraction >= 1 else ""
    print(f"\r[{bar}] {fraction:4.0%} {label:<40.40}", end=end, file=sys.stderr)
