"""
Measure steal time, the CPU time that a hypervisor withheld from this virtual machine.

Steal time inflates latencies in a way that a benchmark cannot otherwise tell from slow
code. Linux reports it in ``/proc/stat``; see proc(5).
"""

from dataclasses import dataclass
from pathlib import Path

PROC_STAT = Path("/proc/stat")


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
