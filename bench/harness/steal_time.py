"""
Measure steal time, the CPU time that a hypervisor withheld from this virtual machine.

Steal time inflates latencies in a way that a benchmark cannot otherwise tell from slow
code. Linux reports it in ``/proc/stat``; see proc(5).
"""

import os
import time
from dataclasses import dataclass
from pathlib import Path

PROC_STAT = Path("/proc/stat")

BUSY_SHARE = 0.25
"""Share of all CPU time that other programs may use before they distort a benchmark."""


@dataclass(frozen=True)
class CpuTicks:
    """Clock ticks since boot, summed over all CPUs."""

    busy: int
    stolen: int


def read_cpu_ticks(path: Path = PROC_STAT) -> CpuTicks | None:
    """Return the current tick counts, or None if the kernel does not report them."""
    try:
        totals = path.read_text(encoding="ascii").splitlines()[0]
        fields = [int(field) for field in totals.split()[1:9]]
        user, nice, system, _idle, _iowait, irq, softirq, steal = fields
    except (OSError, ValueError, IndexError):
        return None
    return CpuTicks(busy=user + nice + system + irq + softirq, stolen=steal)


def stolen_fraction(before: CpuTicks | None, after: CpuTicks | None) -> float | None:
    """Return the fraction of non-idle CPU time taken by the hypervisor, if known."""
    if before is None or after is None:
        return None
    stolen = after.stolen - before.stolen
    non_idle = stolen + after.busy - before.busy
    return stolen / non_idle if non_idle else 0.0


def busy_warning() -> str:
    """
    Watch the CPUs for a second, and return a warning if they are busy, or else "".

    The load average would not do, because it remembers an installation that has ended.
    """
    before = read_cpu_ticks()
    time.sleep(1)
    after = read_cpu_ticks()
    if before is None or after is None:
        return ""
    capacity = os.sysconf("SC_CLK_TCK") * (os.cpu_count() or 1)
    share = min(1.0, (after.busy - before.busy) / capacity)
    if share < BUSY_SHARE:
        return ""
    return (
        f"Warning: this machine is busy. Other programs use {share:.0%} of its CPUs,"
        "\nso the times may be too long.\n"
    )
