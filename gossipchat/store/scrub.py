"""
Overwrite the unused space inside the database's pages.

With ``PRAGMA secure_delete``, SQLite zeroes a row when it is deleted. But whenever it
rebalances a B-tree, it moves rows between pages and can leave their old copies in the
unused middle of a page. Such a copy survives the deletion of its row. The only remedy
within SQLite is ``VACUUM``, which rewrites the whole database in one transaction and
needs twice its size in free space.

This module instead zeroes that space in place, as SQLite's ``scrub.c`` extension does
for a copy. It relies only on the documented page layout, and it changes only bytes that
SQLite never reads, so an interrupted write is harmless.
See https://www.sqlite.org/fileformat2.html#b_tree_pages.
"""

import sqlite3
from pathlib import Path
from struct import Struct, unpack_from

from gossipchat.platforms import read_at, sync_file, write_at
from gossipchat.store.database import fetch_value, stat_file

STEP_BYTES = 4 << 20
"""Number of bytes of the file that are examined in one step."""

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


def scrub(
    database: sqlite3.Connection, path: Path, file: int, offset: int
) -> int | None:
    """
    Zero the unused space in the next few pages, provided that the WAL is empty.

    Args:
        database: The writer's connection, outside a transaction.
        path: The database file.
        file: A descriptor that is open for reading and writing that file.
        offset: The position in the file at which to start.

    Returns:
        The position at which to continue, or None at the end of the file.

    Raises:
        OSError: The file cannot be read or written.
        sqlite3.Error: The database cannot be locked.
    """
    with database:
        # With the write lock held and the WAL empty, no connection in any process has a
        # page to write to the file.
        database.execute("BEGIN IMMEDIATE")
        if stat_file(path, "-wal").st_size:
            return offset
        if fetch_value(database, "PRAGMA page_count") >= _MAX_PAGES:
            return None
        page_size = fetch_value(database, "PRAGMA page_size")
        chunk = read_at(file, STEP_BYTES, offset)
        for start in range(0, len(chunk) - page_size + 1, page_size):
            unused = _unused_range(chunk, start, page_size)
            zeros = bytes(len(unused))
            if chunk[unused.start : unused.stop] != zeros:
                write_at(file, zeros, offset + unused.start)
    # SQLite would otherwise write the old bytes back from its cache.
    database.execute("PRAGMA shrink_memory")
    if len(chunk) == STEP_BYTES:
        return offset + STEP_BYTES
    sync_file(file)
    return None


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
