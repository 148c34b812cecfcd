"""Include the lab's processes in the measurement of ``make coverage``."""

import os
import signal
import time
from collections.abc import Sequence

from testbed.lab.lab_process import Process

START_VARIABLE = "COVERAGE_PROCESS_START"
"""The path of the settings with which coverage.py measures every new interpreter."""

EXIT_TIMEOUT = 20.0
"""Seconds for which processes may shut down before their data is given up."""


def coverage_variables() -> dict[str, str]:
    """Return the variables that make a process measure itself, if this one does."""
    if START_VARIABLE not in os.environ:
        return {}
    return {name: os.environ[name] for name in (START_VARIABLE, "COVERAGE_FILE")}


def save_coverage(processes: Sequence[Process]) -> None:
    """Ask measured processes to exit, because a killed process saves no data."""
    if not coverage_variables():
        return
    for process in processes:
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGCONT)
    deadline = time.monotonic() + EXIT_TIMEOUT
    for process in processes:
        while process.poll() is None and time.monotonic() < deadline:
            time.sleep(0.05)
