"""Saturate the CPU on which members run with other work."""

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.harness.members import Member

LOWEST_PRIORITY = 19
"""The niceness at which a process gets 1.4% of a CPU that one normal process wants."""

BUSY_LOOP = """
import os
parent = os.getppid()
while os.getppid() == parent:
    sum(range(10_000))
"""
"""A program that uses all the CPU time that it can get, until its parent exits."""


@contextmanager
def saturated(members: Sequence[Member]) -> Iterator[None]:
    """
    Make members compete for a CPU with a busy process that has a higher priority.

    Each member then gets at most 1.4% of the CPU, like one of 128 nodes on two cores.
    All of them are moved to one CPU, so that the result does not depend on how many the
    machine has. They stay there afterward, at their low priority.
    """
    cpus = {max(os.sched_getaffinity(0))}
    for member in members:
        for thread in Path(f"/proc/{member.pid}/task").iterdir():
            with suppress(ProcessLookupError):  # The thread has exited.
                os.sched_setaffinity(int(thread.name), cpus)
                os.setpriority(os.PRIO_PROCESS, int(thread.name), LOWEST_PRIORITY)

    lab = members[0].lab
    with lab.spawn(
        sys.executable, "-c", BUSY_LOOP, output=subprocess.DEVNULL
    ) as process:
        try:
            os.sched_setaffinity(process.pid, cpus)
            yield
        finally:
            process.kill()
