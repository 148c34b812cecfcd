"""Run the example programs in the docs."""

import re
import signal
import subprocess
import sys
from pathlib import Path

from testbed.lab import DEFAULT_TIMEOUT, Lab

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"

REGISTRY_EXAMPLE = EXAMPLES / "registry.py"

STARTUP_LINE = re.compile(r"^(\S+) at (\S+)$", re.MULTILINE)


class Program:
    """A running instance of the service registry example."""

    def __init__(self, lab: Lab, name: str, *args: str) -> None:
        self.lab = lab
        self.log = lab.home / f"{name}.log"
        command = (sys.executable, str(REGISTRY_EXAMPLE), "--name", name)
        listen = ("--listen", f"{lab.host}:0")
        with self.log.open("wb") as output:
            self.process: subprocess.Popen[bytes] = lab.spawn(
                *command, *listen, *args, output=output
            )
        lab.wait_for(lambda: STARTUP_LINE.search(self.text), f"{name} is up")

    @property
    def text(self) -> str:
        return self.log.read_bytes().decode("utf-8", "replace")

    @property
    def lines(self) -> list[str]:
        return self.text.splitlines()

    @property
    def address(self) -> str:
        found = STARTUP_LINE.search(self.text)
        assert found is not None
        return found[2]

    def end(self, signum: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal to the program and return its exit status."""
        self.process.send_signal(signum)
        return self.process.wait(timeout=DEFAULT_TIMEOUT)
