"""The file in which a program records what it has sent and read, across restarts."""

from pathlib import Path

from msgspec import Struct, json


class Span(Struct, tag=True):
    """Consecutive broadcasts that were read from one run of a sender's program."""

    sender: str
    run: int
    first: int
    last: int
    is_late: bool = False


class Told(Struct, tag=True):
    """A ``PositionError``."""


class Record(Struct, kw_only=True):
    """What has happened since the previous record."""

    run: int
    """The number of times that the program was started before."""
    start_seconds: float
    """The CPU time that the member took to start."""
    sent: int
    """The number of broadcasts that were acknowledged in this run."""
    is_sending: bool
    read: list[Span | Told]
    position: int
    """Where to resume. It is saved with what was read, so a crash repeats nothing."""
    entries: int
    deleted: int
    """The number of entries that retention has deleted in this run."""
    warnings: list[str]

    @property
    def read_count(self) -> int:
        spans = (each for each in self.read if isinstance(each, Span))
        return sum(span.last - span.first + 1 for span in spans)


class Journal:
    """
    A file with one ``Record`` per line.

    Attributes:
        records: The records up to the latest ``refresh``.
    """

    def __init__(self, path: Path) -> None:
        self.records: list[Record] = []
        self._path = path
        self._offset = 0
        path.touch()

    def append(self, record: Record) -> None:
        """Add a record to the file, in a single write."""
        with self._path.open("ab", buffering=0) as file:
            file.write(json.encode(record) + b"\n")

    def refresh(self) -> None:
        """Read the complete lines that have been added to the file."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            for line in file:
                if line.endswith(b"\n"):
                    self._offset += len(line)
                    self.records.append(json.decode(line, type=Record))

    def drop_partial_line(self) -> None:
        """Remove what a killed writer has left after the last complete line."""
        self.refresh()
        with self._path.open("r+b") as file:
            file.truncate(self._offset)
