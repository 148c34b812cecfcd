"""The program's copy of the key-value store of a member in a child process."""

from twisted.internet.interfaces import IReactorTime

from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.member.async_utils import CoalescedCall
from gossipchat.cluster.member.kv_watch import StoreReader
from gossipchat.cluster.wire.frames import FOREVER
from gossipchat.library.child.messages import RowsReport

MAX_EXPIRY_WAIT = 1.0
"""Seconds between looks at the wall clock, which may jump, while a value can expire."""


class ChildStore(StoreReader):
    """Has the same rows as the child's table, and lets them expire by itself."""

    def __init__(self, reactor: IReactorTime) -> None:
        super().__init__(Table(), reactor)
        self._expiry = CoalescedCall(reactor, self._report_changes)

    def apply(self, report: RowsReport) -> None:
        """Make the changes that the child's table has had."""
        table = self._table
        table.expire(wall_ms())
        if report.runs is not None:
            for run in table.runs - set(report.runs):
                table.remove_run(run)
            for run in report.runs:
                table.add_run(run)
        for row in report.rows:
            table.store(row)
        for key in report.removed:
            table.remove(key)
        self._report_changes()

    def _report_changes(self) -> None:
        table = self._table
        now_ms = wall_ms()
        table.expire(now_ms)
        self._changes.notify(table.take_changed())
        if table.next_expiry_ms != FOREVER:
            seconds = max(0, table.next_expiry_ms - now_ms) / 1000
            self._expiry.schedule(min(seconds, MAX_EXPIRY_WAIT))
