"""
Find out whether writes reach the other members.

``Unconfirmed`` follows this member's writes until one neighbor has stored them.

``StuckCheck`` notices a copy that no rows reach, although its member seems alive. It
keeps no conversation. Each writer tells the others by datagram which write was its
latest, and a member that goes on lacking that write warns.
"""

from collections.abc import Callable, Iterator
from math import inf

from msgspec import Struct

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.datagrams import LatestWrite, SendDatagram
from gossipchat.cluster.wire.frames import FOREVER, Row

REPORT_INTERVAL = 15.0
"""Seconds between the rounds in which a member reports its latest write."""

REPORTS_PER_ROUND = 16
"""Number of members that get each round. In a larger cluster, they take turns."""

STUCK_TIME = 40.0
"""Seconds for which a reported write must be missing. The warning comes with the fourth
report, which leaves four more that may be lost before two minutes have passed."""

REPORT_LIFETIME = 65.0
"""Seconds after a member's last report at which its write is no longer expected. It
may have been restored from a backup that lacks the write."""

MAX_MISSING_WRITES = 128
"""Number of writers whose missing writes are followed. Each report and each frame of
rows looks at them all, and one is enough for a warning."""


class Unconfirmed:
    """The keys that this member has written, and that no neighbor has stored yet."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._oldest: dict[str, int] = {}
        """For each key, an order key below which its writes have been confirmed."""
        self._lower_bound = 0
        self._released: set[str] = set()
        """The keys whose write deletes a value that this run owned."""

    def __contains__(self, key: str) -> bool:
        return key in self._oldest

    def __iter__(self) -> Iterator[str]:
        return iter(self._oldest)

    def __len__(self) -> int:
        return len(self._oldest)

    @property
    def lower_bound(self) -> int | None:
        """An order key below which every write is confirmed, or None if all are."""
        return self._lower_bound if self._oldest else None

    def add(self, row: Row, *, replaced: Row | None = None) -> None:
        """Follow a write, which has replaced another row or none."""
        was_ours = replaced and replaced.is_owned and replaced.run == row.run
        if row.value is not None:
            self._released.discard(row.key)
        elif was_ours:
            self._released.add(row.key)
        if not self._oldest or row.order_key < self._lower_bound:
            self._lower_bound = row.order_key
        self._oldest.setdefault(row.key, row.order_key)

    def discard(self, key: str) -> None:
        """Stop following a key."""
        self._oldest.pop(key, None)
        self._released.discard(key)

    def confirm(self, stored: Row) -> None:
        """Note that a neighbor has stored a row, or a later one of the same key."""
        oldest = self._oldest.get(stored.key)
        if oldest is None:
            return
        current = self._table.get(stored.key)
        if current is None or current.version <= stored.version:
            self.discard(stored.key)
        else:
            self._oldest[stored.key] = max(oldest, stored.order_key + 1)

    def includes_up_to(self, order_key: int, *, with_owned: bool = True) -> bool:
        """Return whether a write up to an order key is unconfirmed and unexpired."""
        return any(
            oldest <= order_key and self._needs_copy(key, with_owned=with_owned)
            for key, oldest in self._oldest.items()
        )

    def _needs_copy(self, key: str, *, with_owned: bool) -> bool:
        row = self._table.get(key)
        if row is None:
            return False
        if not with_owned and (row.is_owned or key in self._released):
            return False
        return row.value is None or self._table.is_readable(row)


class _Missing(Struct, kw_only=True):
    """A write that a member has reported, and that this one lacks."""

    write: LatestWrite
    since: float
    """When it was first reported or, if later, when a transfer last advanced."""
    reported_at: float


class StuckCheck:
    """Report this member's latest write, and check for those of the others."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._latest: LatestWrite | None = None
        self._latest_owned: LatestWrite | None = None
        """An owned write that is later than ``_latest``, if there is one."""
        self._next_round_at = -inf
        self._next_repair_at = -inf
        self._recipients: list[AuthorKey] = []
        """The members that have yet to get a report in this pass over the list."""
        self._missing: dict[AuthorKey, _Missing] = {}

    # --- Reporting --------------------------------------------------------------------

    def note_write(self, row: Row) -> None:
        """Report a write from now on, unless others may rightly have purged it."""
        write = LatestWrite(key=row.key, order_key=row.order_key, run=row.run)
        if row.horizon_ms == FOREVER:
            self._latest = write
            self._latest_owned = None
        elif row.is_owned:
            self._latest_owned = write

    def is_round_due(self, now: float) -> bool:
        """Return whether it is time to call ``report``."""
        return now >= self._next_round_at and self._write_to_report() is not None

    def report(
        self, live_members: Callable[[], list[AuthorKey]], now: float
    ) -> list[SendDatagram]:
        """Tell the next few of the live members about our latest write."""
        self._next_round_at = now + REPORT_INTERVAL
        write = self._write_to_report()
        if write is None:
            return []
        waiting = self._recipients or sorted(live_members())
        self._recipients = waiting[REPORTS_PER_ROUND:]
        recipients = waiting[:REPORTS_PER_ROUND]
        return [SendDatagram(to=each, datagram=write) for each in recipients]

    def _write_to_report(self) -> LatestWrite | None:
        if owned := self._latest_owned:
            # Once the value has been replaced, its lease runs out.
            row = self._table.get(owned.key)
            if row is not None and row.version == (owned.order_key, owned.run):
                return owned
        return self._latest

    # --- Checking ---------------------------------------------------------------------

    def receive(self, sender: AuthorKey, write: LatestWrite, now: float) -> bool:
        """Take note of a report, and return whether to try to repair this copy."""
        self._forget_outdated(now)
        if self._has(write):
            self._missing.pop(sender, None)
            return False
        if sender not in self._missing and len(self._missing) >= MAX_MISSING_WRITES:
            return False
        # The oldest missing write counts, or a steady writer would restart the wait.
        missing = self._missing.setdefault(
            sender, _Missing(write=write, since=now, reported_at=now)
        )
        missing.reported_at = now
        if now - missing.since < STUCK_TIME or now < self._next_repair_at:
            return False
        # A report takes one datagram, and a repair compares every row with everyone's.
        self._next_repair_at = now + REPORT_INTERVAL
        return True

    def note_arrival(self, runs: set[int] | None, now: float) -> None:
        """Restart the wait for the writers whose rows have arrived, or for all."""
        for missing in self._missing.values():
            if runs is None or missing.write.run in runs:
                missing.since = now

    def stuck_since(self, now: float) -> dict[AuthorKey, float]:
        """Return the members whose writes do not arrive, and since when."""
        self._forget_outdated(now)
        return {
            member: missing.since
            for member, missing in self._missing.items()
            if missing.reported_at - missing.since >= STUCK_TIME
        }

    def _forget_outdated(self, now: float) -> None:
        self._missing = {
            member: missing
            for member, missing in self._missing.items()
            if now - missing.reported_at < REPORT_LIFETIME
            and not self._has(missing.write)
        }

    def _has(self, write: LatestWrite) -> bool:
        row = self._table.get(write.key)
        return row is not None and row.version >= (write.order_key, write.run)
