"""
Copy the write-ahead log (WAL) into the database file, and *scrub* the copied pages.

With ``PRAGMA secure_delete``, SQLite zeroes a row when it is deleted. But whenever it
rebalances a B-tree, it moves rows between pages and can leave their old copies in the
unused middle of a page. Such a copy would survive the deletion of its row, years later.
The only remedy within SQLite is ``VACUUM``, which rewrites the whole database.

Scrubbing zeroes that space in place, as SQLite's ``scrub.c`` extension does for a copy.
It relies only on the documented file format, and it changes only bytes that SQLite
never reads, so an interrupted write is harmless.
See https://www.sqlite.org/fileformat2.html#b_tree_pages.

Pages reach the file only through the WAL, and the WAL is kept until the pages that it
names have been scrubbed and synced. Every page of the file is therefore either clean or
still named in the WAL, even after a crash, and nothing has to scan the whole file.
"""

import os
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from struct import Struct, unpack_from
from threading import Lock
from typing import NamedTuple

from gossipchat.store.database import connect, fetch_value
from gossipchat.system.platforms import read_at, sync_file, write_at

PAGES_PER_READ = 512
"""Number of pages that are read at once. Each system call releases the GIL, and
reacquiring it is slow while the reactor is busy."""

_WAL_HEADER_BYTES = 32

_FRAME_HEADER = Struct(">I20x")
"""The header of a page in the WAL, which starts with the page's number."""

_LEAF_HEADER = Struct(">BxxHHx")
"""The type of a leaf page, its number of cells and the offset of its first cell."""

_CELL_POINTER_BYTES = 2

_LEAF_TYPES = (0x0A, 0x0D)
"""The first byte of an index leaf and of a table leaf."""

_MAX_PAGES = min(_LEAF_TYPES) << 24
"""Number of pages (687 GB) from which a database is not scrubbed. Overflow and freelist
pages begin with a page number, whose first byte could then be mistaken for the type of
a leaf. A pointer-map page is never mistaken for a leaf, because its first byte is at
most 5."""


class _WalPosition(NamedTuple):
    """A position in the WAL."""

    header: bytes
    """The WAL's header, which changes whenever SQLite starts the WAL afresh."""
    frames: int
    """The number of pages before the position."""


class Checkpointer:
    """
    Run all of the checkpoints of a database, on any thread.

    The methods raise ``sqlite3.Error`` or ``OSError`` if the disk is full or failing.

    Args:
        path: The database file.
        file: A descriptor that is open for reading and writing that file.
    """

    def __init__(self, path: Path, file: int) -> None:
        self._file = file
        self._connection = connect(path)
        self._page_size: int = fetch_value(self._connection, "PRAGMA page_size")
        # While this connection has a read transaction, SQLite neither copies later
        # pages into the file nor discards the earlier pages of the WAL.
        self._pin = connect(path, mode="ro")
        # SQLite has no POSIX locks on the WAL, so closing it releases none.
        self._wal = Path(f"{path}-wal").open("rb", buffering=0)  # noqa: SIM115
        self._copied = _WalPosition(header=b"", frames=0)
        self._scrubbed = self._copied
        # SQLite fails immediately if another checkpoint is running, instead of waiting.
        self._lock = Lock()

    def run_in_background(self) -> None:
        """Copy as much of the WAL as possible without blocking the writer."""
        with self._lock:
            self._checkpoint(self._connection, "PASSIVE")

    def truncate(self, writer: sqlite3.Connection) -> bool:
        """
        Copy the whole WAL into the database file, sync the file and truncate the WAL.

        Call this on the writer's thread, outside a transaction.

        Returns:
            False if another connection blocked the checkpoint.
        """
        with self._lock:
            if not self._checkpoint(writer, "FULL"):
                return False
            # The writer would otherwise write the old bytes back from its cache.
            writer.execute("PRAGMA shrink_memory")
            return not fetch_value(writer, "PRAGMA wal_checkpoint(TRUNCATE)")

    def scrub_whole_file(self) -> bool:
        """
        Scrub every page of a file whose WAL was not handled by this class.

        Call this before the writer starts.

        Returns:
            False if another connection blocked the checkpoint.
        """
        with self._lock:
            if not self._checkpoint(self._connection, "FULL"):
                return False
            # The WAL has nothing left to copy, so the pin keeps the file unchanged.
            self._begin_pin()
            self._scrub(range(1, self._page_count() + 1))
            self._pin.rollback()
            return True

    def close(self) -> None:
        """Close the checkpointer's connections, before the writer's."""
        self._wal.close()
        self._pin.close()
        self._connection.close()

    def _checkpoint(self, connection: sqlite3.Connection, mode: str) -> bool:
        """Run a checkpoint, and return whether it copied the whole WAL."""
        self._scrub_and_unpin()  # The previous attempt may have failed.
        self._begin_pin()
        try:
            header = read_at(self._wal.fileno(), _WAL_HEADER_BYTES, 0)
            statement = f"PRAGMA wal_checkpoint({mode})"
            is_blocked, frames, copied = connection.execute(statement).fetchone()
            # SQLite keeps a WAL that has been copied only in part, so its pages can
            # wait. They also must, because another program could be copying the rest.
            is_complete: bool = frames == copied >= 0
            if is_complete:
                self._copied = _WalPosition(header=header, frames=frames)
        finally:
            self._scrub_and_unpin()
        return is_complete and not is_blocked

    def _begin_pin(self) -> None:
        self._pin.execute("BEGIN")
        fetch_value(self._pin, "PRAGMA user_version")

    def _scrub_and_unpin(self) -> None:
        """Scrub the copied pages. If that fails, the WAL stays pinned for a retry."""
        if self._scrubbed != self._copied:
            self._scrub(sorted(set(self._unscrubbed_pages())))
            self._scrubbed = self._copied
        self._pin.rollback()

    def _unscrubbed_pages(self) -> Iterator[int]:
        is_same_wal = self._scrubbed.header == self._copied.header
        start = self._scrubbed.frames if is_same_wal else 0
        end = self._copied.frames
        frame_bytes = _FRAME_HEADER.size + self._page_size
        for first in range(start, end, PAGES_PER_READ):
            size = min(end - first, PAGES_PER_READ) * frame_bytes
            position = _WAL_HEADER_BYTES + first * frame_bytes
            chunk = read_at(self._wal.fileno(), size, position)
            for offset in range(0, len(chunk) - frame_bytes + 1, frame_bytes):
                yield from _FRAME_HEADER.unpack_from(chunk, offset)

    def _scrub(self, pages: Iterable[int]) -> None:
        """Zero the unused space in some pages, which are in ascending order."""
        if self._page_count() >= _MAX_PAGES:
            return
        page_size = self._page_size
        has_written = False
        for first, count in _consecutive(pages):
            offset = (first - 1) * page_size
            original = read_at(self._file, count * page_size, offset)
            scrubbed = bytearray(original)
            for start in range(0, len(original) - page_size + 1, page_size):
                unused = _unused_range(original, start, page_size)
                scrubbed[unused.start : unused.stop] = bytes(len(unused))
            if scrubbed != original:
                self._write(bytes(scrubbed), offset)
                has_written = True
        if has_written:
            sync_file(self._file)

    def _page_count(self) -> int:
        # The pragma would make one more connection parse the schema.
        return os.fstat(self._file).st_size // self._page_size

    def _write(self, data: bytes, offset: int) -> None:
        written = 0
        while written < len(data):
            written += write_at(self._file, data[written:], offset + written)


def _consecutive(pages: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Group ascending page numbers, and yield each group's first page and length."""
    first = 0
    count = 0
    for page in pages:
        if count and (page != first + count or count == PAGES_PER_READ):
            yield first, count
            count = 0
        if not count:
            first = page
        count += 1
    if count:
        yield first, count


def _unused_range(chunk: bytes, start: int, page_size: int) -> range:
    """
    Return the unused byte range in an SQLite B-tree leaf page.

    The range lies between the page's cell pointers and its cells.
    """
    page_type, cells, cells_offset = _LEAF_HEADER.unpack_from(chunk, start)
    pointers_end = _LEAF_HEADER.size + _CELL_POINTER_BYTES * cells
    if page_type not in _LEAF_TYPES or not pointers_end < cells_offset <= page_size:
        return range(0)
    # If the header is corrupt, trusting it would destroy rows that can be salvaged.
    pointers = unpack_from(f">{cells}H", chunk, start + _LEAF_HEADER.size)
    if min(pointers, default=page_size) < cells_offset:
        return range(0)
    return range(start + pointers_end, start + cells_offset)
