"""
Let a value live as long as the run that wrote it.

Nobody deletes an owned value when its owner fails, because no member can tell a crash
from a partition. Each member only hides it while its own member list lacks that run.

To get rid of the row in the end, an owned value has an ordinary time of expiry, called
its *lease*, which the owner keeps extending. An extension keeps the row's version, so
it never beats a later write.
"""

from collections import Counter

from msgspec.structs import replace

from gossipchat.base.types import NodeName
from gossipchat.gossip.kv.indexes import Deadlines
from gossipchat.gossip.kv.rows import LEASE_MS, merge
from gossipchat.gossip.kv.table import Table
from gossipchat.gossip.wire.frames import FOREVER, Row

EXTENSION_LEAD_MS = LEASE_MS // 2
"""How long before its end a lease is extended. This covers a reader whose clock is 15
minutes ahead, and leaves as long again for the extension to arrive."""


class LiveRuns:
    """Keep a table informed of the runs that are in the member list."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._runs: dict[NodeName, int] = {}
        self._name_counts: Counter[int] = Counter()
        """A member that changes its name is listed under both for a moment."""

    def update(self, name: NodeName, run: int | None) -> None:
        """Note which live run has a name now, if any."""
        previous = self._runs.pop(name, None)
        if run is not None:
            self._runs[name] = run
            self._name_counts[run] += 1
            self._table.add_run(run)
        if previous is not None:
            self._name_counts[previous] -= 1
            if not self._name_counts[previous]:
                del self._name_counts[previous]
                self._table.remove_run(previous)


class Leases:
    """Extend the leases of the values that this run owns."""

    def __init__(self, table: Table, run: int) -> None:
        self._table = table
        self._run = run
        self._due = Deadlines()

    @property
    def next_due_ms(self) -> int:
        """The wall time by which ``extend`` should be called, or ``FOREVER``."""
        return self._due.earliest

    def note_write(self, row: Row) -> None:
        """Start or stop extending a key's lease, after a local write."""
        due_ms = row.expires_ms - EXTENSION_LEAD_MS if row.is_owned else FOREVER
        self._due.set(row.key, due_ms)

    def extend(self, wall_ms: int) -> list[str]:
        """Extend some of the leases that are due, and return their keys."""
        end_ms = min(wall_ms + LEASE_MS, FOREVER)
        keys = []
        for key in self._due.take_due(wall_ms):
            row = self._table.get(key)
            if row is None or not row.is_owned or row.run != self._run:
                continue  # Another member's write has ended the ownership.
            extended = merge(row, replace(row, expires_ms=end_ms, horizon_ms=end_ms))
            self._table.store(extended)
            self.note_write(extended)
            keys.append(key)
        return keys
