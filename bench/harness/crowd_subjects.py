"""The real processes that ``crowd.py`` places among stand-ins."""

import json
import socket
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any

from gossipchat.base.types import Address, NodeName
from gossipchat.client.connection import connect
from testbed.lab.api import JsonClient
from testbed.lab.waiting import wait_until

NAME = NodeName("subject")

PATIENCE = 120.0
"""Seconds after which a step of the benchmark has failed."""


class Subject(ABC):
    """A process that joins through a seed, and keeps its files in a directory."""

    def __init__(self, seed: Address, directory: Path) -> None:
        self.address = _unused_address()
        self.directory = directory
        self.log = directory / "log"
        with self.log.open("w", encoding="utf-8") as log:
            self.process = subprocess.Popen(
                self.command(str(seed)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if isinstance(self, LibraryMember) else log,
                stderr=log,
                text=True,
            )

    @abstractmethod
    def command(self, seed: str) -> list[str]:
        """Return the command line."""

    @abstractmethod
    def count(self, status: str) -> int:
        """Return the number of members that are listed as "alive" or as "dead"."""

    def wait_for_join(self, size: int) -> int | None:
        """Return how many others are listed after ``joined()``, if there is one."""
        self.wait_for("alive", size + 1)
        return None

    def wait_for(self, status: str, number: int) -> None:
        """Wait until so many members have a status. Each check costs it CPU time."""
        wait_until(
            lambda: self.count(status) >= number,
            f"{number} members to be {status}",
            PATIENCE,
            interval=0.5,
        )

    def close(self) -> None:
        """Kill the process."""
        self.process.kill()
        self.process.communicate()


class LibraryMember(Subject):
    """A program with a ``Cluster`` that has no data directory."""

    def command(self, seed: str) -> list[str]:
        """Run ``crowd_member.py``."""
        program = Path(__file__).with_name("crowd_member.py")
        return [sys.executable, str(program), NAME, str(self.address), seed]

    def count(self, status: str) -> int:
        """Ask for the member's status."""
        return int(self.ask("count")[status])

    def wait_for_join(self, size: int) -> int:
        """Wait for ``joined()``."""
        return int(self._read()) - 1

    def ask(self, command: str) -> Any:
        """Return the result of one of the program's commands."""
        print(command, file=self.process.stdin, flush=True)
        return self._read()

    def _read(self) -> Any:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, self.log.read_text(encoding="utf-8")
        return json.loads(line)


class ChatNode(Subject):
    """A whole node, with chat."""

    def command(self, seed: str) -> list[str]:
        """Run ``gossipchat node``."""
        return [
            str(Path(sys.executable).with_name("gossipchat")),
            "node",
            f"--data={self.directory / 'data'}",
            f"--name={NAME}",
            f"--listen={self.address}",
            f"--seed={seed}",
            "--web=tcp:0",
        ]

    def count(self, status: str) -> int:
        """Ask for the node's status."""
        connection = connect(self.directory / "data", PATIENCE, is_expected=True)
        with JsonClient(connection) as client:
            return int(client.request("status")["members"][status])


class SerfAgent(Subject):
    """A real Serf agent."""

    def command(self, seed: str) -> list[str]:
        """Run ``serf agent``."""
        return [
            "serf",
            "agent",
            f"-node={NAME}",
            f"-bind={self.address}",
            "-rpc-addr=127.0.0.1:0",
            f"-join={seed}",
        ]

    def count(self, status: str) -> int:
        """Count the events in the agent's log, which costs the agent nothing."""
        log = self.log.read_text(encoding="utf-8")
        dead = log.count("EventMemberFailed")
        return dead if status == "dead" else log.count("EventMemberJoin") - dead


def _unused_address() -> Address:
    # Outgoing connections use 127.0.0.1, so none of them takes the port meanwhile.
    with socket.create_server(("127.2.0.1", 0)) as listener:
        return Address(*listener.getsockname())
