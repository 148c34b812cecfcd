"""
Skew the wall clock of any Python process that has this directory on its path.

libfaketime is the usual tool for this, but its monotonic clock is incompatible with
Python 3.11: sleeping fails, and threads wait too long or not at all.
"""

import os
import time

_real_time = time.time
_real_time_ns = time.time_ns
_OFFSET_FILE = os.environ["CLOCK_OFF_FILE"]
"""The file that holds the offset in seconds. It may change while the process runs."""


def _offset_seconds() -> int:
    with open(_OFFSET_FILE, encoding="ascii") as file:
        return int(file.read())


time.time = lambda: _real_time() + _offset_seconds()
time.time_ns = lambda: _real_time_ns() + _offset_seconds() * 1_000_000_000
