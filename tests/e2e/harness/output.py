"""
What commands printed: of one that has ended, and of one that goes on.
"""

import json
from pathlib import Path
from typing import Any, NamedTuple

Row = dict[str, Any]


class CommandResult(NamedTuple):
    """A command that has ended."""

    returncode: int
    stdout: str
    stderr: str

    @property
    def rows(self) -> list[Row]:
        """Its output as JSON, one object a line."""
        return [json.loads(line) for line in self.stdout.splitlines()]

    @property
    def last_line(self) -> str:
        """What a person reads last: of the errors, or else of the output."""
        lines = (self.stderr.strip() or self.stdout.strip()).splitlines()
        return lines[-1] if lines else ""

    def __repr__(self) -> str:
        return f"exit {self.returncode}\n{self.stdout}{self.stderr}"


class Follower:
    """What a following command has printed."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @property
    def rows(self) -> list[Row]:
        """The whole lines so far."""
        whole = self._path.read_bytes().rpartition(b"\n")[0]
        return [json.loads(line) for line in whole.splitlines()]

    @property
    def texts(self) -> list[str]:
        return [row["text"] for row in self.rows]

    def names(self, status: str) -> list[str]:
        """Whom a follower of members has shown as *status*, each time."""
        return [row["name"] for row in self.rows if row["status"] == status]
