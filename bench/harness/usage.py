"""Read the CPU time, memory and network traffic of a process from ``/proc``."""

import os
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from testbed.network.interfaces import HOST_INTERFACE


@dataclass(frozen=True)
class Usage:
    """The resources that a process and its host have used since they started."""

    cpu_s: float
    """CPU seconds, summed over all threads."""
    rss: int
    """Current resident memory in bytes."""
    bytes_sent: int = 0
    packets_sent: int = 0
    bytes_received: int = 0
    packets_received: int = 0
    udp_sent: int = 0
    """UDP datagrams sent."""
    tcp_sent: int = 0
    """TCP segments sent, including acknowledgments."""

    def since(self, earlier: "Usage") -> "Usage":
        """Return the usage since an earlier reading. Memory keeps its current value."""
        return Usage(
            cpu_s=self.cpu_s - earlier.cpu_s,
            rss=self.rss,
            bytes_sent=self.bytes_sent - earlier.bytes_sent,
            packets_sent=self.packets_sent - earlier.packets_sent,
            bytes_received=self.bytes_received - earlier.bytes_received,
            packets_received=self.packets_received - earlier.packets_received,
            udp_sent=self.udp_sent - earlier.udp_sent,
            tcp_sent=self.tcp_sent - earlier.tcp_sent,
        )


def read_usage(pid: int, *, with_traffic: bool) -> Usage:
    """Return what a process has used. Traffic requires a namespace of its own."""
    usage = Usage(cpu_s=cpu_seconds(pid), rss=resident_bytes(pid))
    if not with_traffic:
        return usage
    counters = _interface_counters(pid)
    return replace(
        usage,
        bytes_received=counters[0],
        packets_received=counters[1],
        bytes_sent=counters[8],
        packets_sent=counters[9],
        udp_sent=_protocol_counter(pid, "Udp", "OutDatagrams"),
        tcp_sent=_protocol_counter(pid, "Tcp", "OutSegs"),
    )


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process's threads, with nanosecond resolution."""
    nanoseconds = 0
    for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has exited.
            nanoseconds += int(path.read_text(encoding="ascii").split()[0])
    return nanoseconds / 1e9


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    pages = Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


def available_memory() -> int:
    """Return the bytes that the host can still give to processes without swapping."""
    text = Path("/proc/meminfo").read_text(encoding="ascii")
    row = next(line for line in text.splitlines() if line.startswith("MemAvailable:"))
    return int(row.split()[1]) * 1024


def _interface_counters(pid: int) -> list[int]:
    """Return the interface's row of ``/proc/net/dev``."""
    text = Path(f"/proc/{pid}/net/dev").read_text(encoding="ascii")
    row = next(line for line in text.splitlines() if HOST_INTERFACE in line)
    return [int(field) for field in row.partition(":")[2].split()]


def _protocol_counter(pid: int, protocol: str, counter: str) -> int:
    text = Path(f"/proc/{pid}/net/snmp").read_text(encoding="ascii")
    rows = [line for line in text.splitlines() if line.startswith(f"{protocol}:")]
    names, values = (row.split() for row in rows)
    return int(values[names.index(counter)])
