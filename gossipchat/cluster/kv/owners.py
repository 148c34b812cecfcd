"""
Let a value live as long as the run that wrote it.

Nobody deletes an owned value when its owner fails, because no member can tell a crash
from a partition. Each member only hides it while its own member list lacks that run.

To get rid of the row in the end, an owned value has an ordinary time of expiry, called
its *lease*, which the owner keeps extending. An extension keeps the row's version, so
it never beats a later write.
"""

from msgspec.structs import replace

from gossipchat.cluster.kv.indexes import Deadlines
from gossipchat.cluster.kv.rows import LEASE_MS, merge
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.membership.events import (
    LeaveIntentChanged,
    Member,
    MemberChanged,
    MemberForgotten,
)
from gossipchat.cluster.membership.identity import RUN_TAG, run_of
from gossipchat.cluster.membership.member_list import (
    ListedMember,
    MemberList,
    MembersChanged,
)
from gossipchat.cluster.wire.frames import FOREVER, Row

EXTENSION_LEAD_MS = LEASE_MS // 2
"""How long before its end a lease is extended. This covers a reader whose clock is 15
minutes ahead, and leaves as long again for the extension to arrive."""


def follow_runs(table: Table, members: MemberList, report: MembersChanged) -> None:
    """Show or hide the values of the runs that a change of members has affected."""
    for change in report.changes:
        match change:
            case MemberChanged(member, previous):
                _follow_run(table, members, member)
                if previous is not None and previous.tags != member.tags:
                    _follow_run(table, members, previous)
            case MemberForgotten(previous=Member() as previous):
                _follow_run(table, members, previous)
            case LeaveIntentChanged(name) if listed := members.named(name):
                _follow_run(table, members, listed)


def _follow_run(
    table: Table, members: MemberList, member: Member | ListedMember
) -> None:
    run = run_of(member.tags)
    if run is None or member.key is None:
        return
    # A member that changes its name is listed under both for a moment.
    for record in (members.local, *members.all_with_key(member.key)):
        is_running = record.is_live and not record.is_leaving
        if is_running and record.tags.get(RUN_TAG) == member.tags[RUN_TAG]:
            table.add_run(run)
            return
    table.remove_run(run)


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
