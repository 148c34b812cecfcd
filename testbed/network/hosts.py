"""A host that runs one member process, and the resources that the process uses."""

import os
import signal
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO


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


class Host(ABC):
    """
    An IP address at which one long-running process can be started.

    Args:
        name: A unique name for the host.
        ip_address: The address at which the other hosts reach this one.
        local_address: The address for services that only the harness connects to.
        command_prefix: The wrapper command that runs a program on this host.
    """

    def __init__(
        self,
        name: str,
        ip_address: str,
        local_address: str,
        command_prefix: Sequence[str],
    ) -> None:
        self.name = name
        self.ip_address = ip_address
        self.listen_address = ip_address
        """The host's own address, which differs from ``ip_address`` behind NAT."""
        self.local_address = local_address
        self._command_prefix = command_prefix
        self._process: subprocess.Popen[bytes] | None = None

    @abstractmethod
    def connect(self, port: int) -> socket.socket:
        """Open a TCP connection to ``local_address``, or raise ``OSError``."""

    def start(
        self,
        command: Sequence[str],
        log: IO[bytes],
        work_dir: Path,
        *,
        with_pipes: bool = False,
    ) -> "subprocess.Popen[bytes]":
        """Start the host's process, optionally with pipes as its input and output."""
        self._process = subprocess.Popen(
            [*self._command_prefix, *command],
            stdin=subprocess.PIPE if with_pipes else subprocess.DEVNULL,
            stdout=subprocess.PIPE if with_pipes else log,
            stderr=log,
            env={"PATH": os.environ.get("PATH", os.defpath), "HOME": str(work_dir)},
            cwd=work_dir,
        )
        return self._process

    def run(self, *command: str) -> str:
        """Run a command on this host. Return its output, or "" if it fails."""
        result = subprocess.run(
            [*self._command_prefix, *command], capture_output=True, text=True
        )
        return result.stdout if result.returncode == 0 else ""

    @property
    def pid(self) -> int:
        """The ID of the host's process, which must be running."""
        assert self._process is not None
        assert self._process.poll() is None, f"the process on {self.name} has exited"
        return self._process.pid

    def kill(self) -> None:
        """Kill the process. The host stays up and refuses new connections."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def request_kill(self) -> None:
        """Kill the process, if one was started, without waiting for it to exit."""
        if self._process is not None:
            self._process.kill()

    def freeze(self) -> None:
        """Suspend the process. The kernel still accepts its packets and connections."""
        os.kill(self.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the suspended process."""
        os.kill(self.pid, signal.SIGCONT)

    def usage(self) -> Usage:
        """Return the resources used so far."""
        return Usage(cpu_s=cpu_seconds(self.pid), rss=resident_bytes(self.pid))

    def close(self) -> None:
        """Kill the process, if one was started."""
        if self._process is not None:
            self.kill()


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
