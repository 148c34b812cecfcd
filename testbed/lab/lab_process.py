"""Start, signal and inspect a process that belongs to a lab."""

import os
import re
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from testbed.lab.forking import ForkedProcess

if TYPE_CHECKING:
    from testbed.lab import Lab

Process: TypeAlias = "subprocess.Popen[bytes] | ForkedProcess"


class LabProcess(ABC):
    """A process with a log, on the host that its lab assigns to its name."""

    def __init__(self, lab: "Lab", name: str, log: str) -> None:
        self.lab = lab
        self.name = name
        self.log = lab.home / log
        self._log_start = 0

    @abstractmethod
    def command(self) -> tuple[str, ...]:
        """Return the command line that starts the process."""

    def launch(self) -> None:
        """Start the process without waiting for it to come up."""
        with self.log.open("ab") as log:
            self._log_start = log.tell()
            self.process = self.lab.spawn_member(self.name, self.command(), log)

    @property
    def pid(self) -> int:
        return self.process.pid

    def check_running(self) -> None:
        """Raise ``RuntimeError``, with the end of the output, if the process exited."""
        if self.process.poll() is not None:
            output = self.output()[-2000:]
            raise RuntimeError(f"{self.name} exited unexpectedly: {output}")

    def output(self) -> str:
        """Return the process's output since it was last started."""
        with self.log.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode("utf-8", "replace")

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Simulate a crash with SIGKILL and wait for the process to exit."""
        self.process.kill()
        self.process.wait()

    def freeze(self) -> None:
        """Pause the process with SIGSTOP. Its sockets stay open."""
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume a paused process with SIGCONT."""
        self.signal(signal.SIGCONT)

    def stop(self) -> int:
        """Stop the process with SIGTERM and return its exit status."""
        self.signal(signal.SIGTERM)
        return self.wait_for_exit()

    def wait_for_exit(self) -> int:
        """Wait for the process to exit and return its exit status."""
        self.lab.wait_for(
            lambda: self.process.poll() is not None, f"{self.name} has exited"
        )
        return self.process.wait()

    def log_lines(self, pattern: str = "") -> list[str]:
        """
        Return the log lines that match ``pattern``, including those of earlier runs.
        """
        text = self.log.read_text(encoding="utf-8", errors="replace")
        return [line for line in text.splitlines() if re.search(pattern, line)]

    def memory(self) -> int:
        """Return the resident set size of the process in bytes."""
        return self._memory_figure("VmRSS")

    def peak_memory(self) -> int:
        """Return the highest resident set size since the process started, in bytes."""
        return self._memory_figure("VmHWM")

    def processor_time(self, *, only_main_thread: bool = False) -> float:
        """Return the seconds of processor time that the process has used."""
        thread = f"/task/{self.pid}" if only_main_thread else ""
        fields = Path(f"/proc/{self.pid}{thread}/stat").read_text().rpartition(")")[2]
        user, system = map(int, fields.split()[11:13])
        return (user + system) / os.sysconf("SC_CLK_TCK")

    def _memory_figure(self, name: str) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text(encoding="ascii")
        kilobytes = re.search(rf"^{name}:\s+(\d+) kB", status, re.MULTILINE)
        assert kilobytes is not None
        return int(kilobytes[1]) * 1024


class Program(LabProcess):
    """A process with a fixed command line, such as a third-party server."""

    def __init__(self, lab: "Lab", name: str, command: Sequence[str]) -> None:
        super().__init__(lab, name, f"{name}.log")
        self._command = tuple(command)

    def command(self) -> tuple[str, ...]:
        return self._command
