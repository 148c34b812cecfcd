"""
Keep the data directory within ``max_bytes``.

The database gets whatever the write-ahead log (WAL) and the other files leave of the
limit. That amount is its *capacity*. The writer measures the database after every
transaction:

- Above 15/16 of the capacity, it frees space between writes, until the database is down
  to 14/16.
- Above the capacity, writes wait while it frees space. A flood therefore cannot outrun
  retention.

Retention never deletes permanent feeds and the other *permanent* rows (see
``accounting``), so those can be limited only by refusing more of them. The node
pauses the people who have too many. Outside a team, identities can be invented, so as a
last resort it refuses every remote batch.

Pages that have been freed are reused. They are returned to the file system only if the
file is larger than the capacity, as it is after the limit has been lowered.
"""

import os
import sqlite3
from contextlib import suppress
from math import ceil, inf
from operator import attrgetter
from pathlib import Path

from gossipchat.store import accounting, search
from gossipchat.store.database import fetch_value
from gossipchat.store.retention import Retention, Step
from gossipchat.types import AuthorKey

WARNING_FRACTION = 13 / 16
"""The part of the capacity at which the node warns, before it deletes anything."""

START_FRACTION = 15 / 16
"""The part of the capacity at which the writer starts to free space between writes."""

STOP_FRACTION = 14 / 16
"""The part of the capacity at which the writer stops freeing space."""

SHARED_PERMANENT_FRACTION = 1 / 4
"""The part of the size limit that people share for their permanent rows."""

MAX_PERMANENT_FRACTION = 1 / 2
"""The part of the size limit that permanent rows can take from messages. Beyond it, a
node outside a team refuses all remote batches."""

MAX_STALE_FRACTION = 1 / 16
"""The part of the capacity that deleted words may take up in the search index. They
must be removed before more messages are, or messages would be deleted in their
place."""

MAX_OTHER_FILES_FRACTION = 1 / 4
"""The largest part of the limit that other files can take away from the database. A
backup or a replaced database in the directory must not cause all history to be
deleted."""


class SizeLimit:
    """
    Measure the database, and free space in bounded steps.

    Args:
        database: The writer's connection.
        path: The database file.
        retention: Deletes data, and provides the budget.

    Attributes:
        has_work: Whether ``free_space`` should be called.
        is_full: Whether writes should wait until space has been freed.
        is_nearly_full: Whether messages are being deleted, or soon will be.
        paused: The devices of the people who have too many permanent rows.
        is_exhausted: Whether permanent rows leave no room for any remote batches.
        excess_bytes: The amount by which the directory can exceed the limit, because of
            data that the node does not delete.
    """

    def __init__(
        self, database: sqlite3.Connection, path: Path, retention: Retention
    ) -> None:
        self._database = database
        self._path = path
        self._retention = retention
        self._page_size: int = fetch_value(database, "PRAGMA page_size")
        self.has_work = False
        self.is_full = False
        self.is_nearly_full = False
        self.paused: frozenset[AuthorKey] = frozenset()
        self.is_exhausted = False
        self.excess_bytes = 0
        self._permanent_bytes = 0
        self._capacity = 0
        self._used_bytes = 0
        self._free_bytes = 0
        self._is_evicting = False
        self._tolerated_bytes = inf

    def update_capacity(self) -> None:
        """
        Recompute how large the database may grow, allowing for the files next to it.
        """
        budget = self._retention.budget
        self._capacity = 0
        self.excess_bytes = 0
        if not budget.directory:
            return
        other_files = other_file_bytes(self._path)
        counted = min(other_files, int(budget.directory * MAX_OTHER_FILES_FRACTION))
        # If the limit was lowered, permanent rows must not displace every message.
        permanent = accounting.read_permanent_bytes(self._database)
        max_permanent = int(budget.directory * MAX_PERMANENT_FRACTION)
        extra_permanent = max(permanent - max_permanent, 0)
        self.excess_bytes = other_files - counted + extra_permanent
        self._limit_permanent_rows(permanent)

        largest_wal = budget.wal + budget.transaction
        available = budget.directory - largest_wal - counted
        self._capacity = available + extra_permanent

    def measure(self) -> None:
        """Update the attributes. Call this after every transaction."""
        if not self._capacity:
            self.has_work = False
            self.is_full = False
            return
        pages, free_pages = self._database.execute(
            "SELECT * FROM pragma_page_count, pragma_freelist_count"
        ).fetchone()
        self._free_bytes = free_pages * self._page_size
        self._used_bytes = pages * self._page_size - self._free_bytes
        self.is_nearly_full = self._used_bytes > self._capacity * WARNING_FRACTION
        permanent = accounting.read_permanent_bytes(self._database)
        if permanent != self._permanent_bytes:
            self._limit_permanent_rows(permanent)

        fraction = STOP_FRACTION if self._is_evicting else START_FRACTION
        self._is_evicting = self._used_bytes > self._capacity * fraction
        self.has_work = self._is_evicting or self._should_shrink()
        # After the limit is lowered, reaching it can take minutes. Writes do not wait
        # that long. They wait only while they would make the database grow again.
        headroom = self._retention.budget.transaction
        self._tolerated_bytes = min(self._tolerated_bytes, self._used_bytes + headroom)
        self.is_full = self._used_bytes > max(self._capacity, self._tolerated_bytes)

    def free_space(self) -> Step:
        """Free a limited amount of disk space. Call this inside a transaction."""
        database = self._database
        step = Step(remaining_bytes=0)
        if self._should_shrink():
            size = min(self._free_bytes, self._retention.budget.transaction)
            # The sqlite3 module stops this statement after its first page.
            for _ in range(size // self._page_size):
                database.execute("PRAGMA incremental_vacuum(1)").fetchall()
            return step

        needed = self._used_bytes - int(self._capacity * STOP_FRACTION)
        if search.stale_bytes(database) <= self._capacity * MAX_STALE_FRACTION:
            step = self._retention.evict(needed)
        if not step.deleted_bytes and not search.clear_stalest_shard(database):
            # Nothing can be deleted. Accept the size instead of retrying forever.
            self.excess_bytes += needed
            self._capacity += ceil(needed / STOP_FRACTION) + 1
        return step

    def _limit_permanent_rows(self, total: int) -> None:
        """
        Decide whom to pause, given the total size of the permanent rows.

        A person may have as much as is still free of the shared space (Choudhury and
        Hahne's dynamic threshold). One flooder therefore gets half of that space, while
        many equal users can fill nearly all of it. Nobody counts as having more than
        the person in question, or a flood would get others paused even after it ended.
        """
        limit = self._retention.budget.directory
        owners = self._retention.owners
        free = limit * SHARED_PERMANENT_FRACTION
        self._permanent_bytes = total
        self.is_exhausted = not owners and total > limit * MAX_PERMANENT_FRACTION
        paused: list[AuthorKey] = []
        if total > free / 2:
            people = accounting.read_usage(self._database, owners)
            people.sort(key=attrgetter("permanent"), reverse=True)
            while people and people[-1].permanent <= free / (len(people) + 1):
                free -= people.pop().permanent
            paused = [device for person in people for device in person.devices]
        self.paused = frozenset(paused)

    def _should_shrink(self) -> bool:
        file_bytes = self._used_bytes + self._free_bytes
        return self._free_bytes > 0 and file_bytes > self._capacity


def other_file_bytes(path: Path) -> int:
    """
    Return the total size of the other files in a database's directory.

    Only the database file and its WAL are excluded.
    """
    size = 0
    with suppress(OSError), os.scandir(path.parent) as files:
        for file in files:
            if file.name not in (path.name, f"{path.name}-wal"):
                with suppress(OSError):  # The file may have been replaced meanwhile.
                    size += file.stat(follow_symlinks=False).st_size
    return size
