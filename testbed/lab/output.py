"""Access to the output of finished and running commands."""

import json
from pathlib import Path
from typing import Any, NamedTuple

Row = dict[str, Any]


class CommandResult(NamedTuple):
    """The exit status and output of a finished command."""

    returncode: int
    stdout: str
    stderr: str

    @property
    def rows(self) -> list[Row]:
        """The standard output, parsed as one JSON object per line."""
        return [json.loads(line) for line in self.stdout.splitlines()]

    @property
    def last_line(self) -> str:
        """The last line of stderr, or of stdout if stderr is empty."""
        lines = (self.stderr.strip() or self.stdout.strip()).splitlines()
        return lines[-1] if lines else ""

    def __repr__(self) -> str:
        return f"exit {self.returncode}\n{self.stdout}{self.stderr}"


class Follower:
    """Reads the output of a command that is running with ``--follow --json``."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @property
    def rows(self) -> list[Row]:
        """The JSON objects printed so far, ignoring an incomplete last line."""
        complete_lines = self._path.read_bytes().rpartition(b"\n")[0]
        # The file also gets the command's warnings, from its standard error.
        return [
            json.loads(line)
            for line in complete_lines.splitlines()
            if not line.startswith(b"gossipchat: ")
        ]

    @property
    def texts(self) -> list[str]:
        """The text of each message printed so far."""
        return [row["text"] for row in self.rows]

    def names(self, status: str) -> list[str]:
        """Return the member's name from every printed update that has this status."""
        return [row["name"] for row in self.rows if row["status"] == status]
