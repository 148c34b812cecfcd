"""Run the tracker of outages in a member, and keep its record on disk."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from gossipchat.base.outages import OutageInfo, Outcome
from gossipchat.base.system.data_files import OUTAGES_FILE
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.monitoring.outages import (
    Instant,
    MemberAbsence,
    OutageTracker,
    PeerEvidence,
)
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.membership.events import (
    ListChange,
    Member,
    MemberChanged,
    MemberForgotten,
    PersistMember,
)

SAVE_DELAY = 2.0
"""Seconds for which changes are collected, because half of the cluster may be going."""

HEARTBEAT_INTERVAL = 60.0
"""Seconds between updates of the file's modification time. That time tells the next run
until when this one has watched the members, without a write for each of them."""


class _Record(Struct, frozen=True, kw_only=True):
    outages: tuple[OutageInfo, ...] = ()
    is_running: bool = False


class OutageRecorder:
    """
    Feed a member's changes to its tracker, and save the record.

    Attributes:
        tracker: The record, which others only read.
        wall_ms: The node's wall clock.
        changes: Called with each absence that begins, ends or gets another cause.
    """

    def __init__(
        self,
        evidence: PeerEvidence,
        reactor: IReactorTime,
        files: StateFiles,
        wall_ms: Callable[[], int],
    ) -> None:
        self.tracker = OutageTracker(evidence)
        self.wall_ms = wall_ms
        self.changes: Watchers[MemberAbsence] = Watchers()
        self._reactor = reactor
        self._files = files
        self._file = files.mirror(OUTAGES_FILE, self._snapshot)
        self._is_running = False
        self._saved: Sequence[OutageInfo] = ()
        self._snapshots: dict[int, OutageInfo] = {}
        """The outages that have not changed since they were last listed."""

    def open(
        self, members: Iterable[PersistMember], persist_interval: float
    ) -> tuple[PersistMember, ...]:
        """
        Read the record, and correct the times at which members were last seen.

        A live member is saved only every ``persist_interval`` seconds, and a death not
        at all, so after a crash those times can be hours early. This blocks briefly.
        """
        record: _Record | None = self._files.read(OUTAGES_FILE, _Record)
        if record is None or self._files.directory is None:
            return tuple(members)
        self._saved = record.outages
        latest = {each.name: each for outage in self._saved for each in outage.members}
        heartbeat = (self._files.directory / OUTAGES_FILE).stat().st_mtime
        ended = heartbeat + HEARTBEAT_INTERVAL if record.is_running else heartbeat
        ended_ms = min(round(1000 * ended), self.wall_ms())

        def last_seen_ms(member: PersistMember) -> int:
            absence = latest.get(member.name)
            is_gone = absence is not None and absence.state is not Outcome.BACK
            if absence and is_gone and member.wall_ms <= (absence.ended_ms or ended_ms):
                return max(member.wall_ms, absence.last_alive_ms)
            # An older time is that of a member that was gone before the record began.
            is_recent = member.wall_ms / 1000 > heartbeat - 1.1 * persist_interval
            was_live = member.is_expected and is_recent
            return max(member.wall_ms, ended_ms) if was_live else member.wall_ms

        return tuple(replace(each, wall_ms=last_seen_ms(each)) for each in members)

    def start(self, listed: Iterable[Member]) -> None:
        """Begin with the member list as it was restored."""
        self.tracker.restore(self._saved, listed, self._instant())
        self._saved = ()
        self._is_running = True
        self._file.changed()

    def stop(self) -> None:
        """Note on disk that this run ends here."""
        self._is_running = False
        self._file.changed()

    async def keep_heartbeat(self) -> None:
        """Note on disk that this node is still running, until the job is canceled."""
        while self._files.directory is not None:
            await deferLater(self._reactor, HEARTBEAT_INTERVAL)
            await self._files.run(_touch, self._files.directory / OUTAGES_FILE)

    def handle(self, changes: Iterable[ListChange], own_name: NodeName) -> None:
        """Apply the changes of the other members."""
        at = self._instant()
        for change in changes:
            if not isinstance(change, MemberChanged | MemberForgotten):
                continue
            if isinstance(change, MemberChanged) and change.member.name == own_name:
                continue
            if absence := self.tracker.handle(change, at):
                self._snapshots.pop(absence.outage.id, None)
                self._file.changed(delay=SAVE_DELAY)
                self.changes.notify(absence)

    def listing(self) -> tuple[OutageInfo, ...]:
        """Return a snapshot of the outages, oldest first."""
        self._snapshots = {
            each.id: self._snapshots.get(each.id) or each.info()
            for each in self.tracker.outages()
        }
        return tuple(self._snapshots.values())

    def _snapshot(self) -> _Record:
        return _Record(outages=self.listing(), is_running=self._is_running)

    def _instant(self) -> Instant:
        return Instant(self._reactor.seconds(), self.wall_ms())


def _touch(path: os.PathLike[str]) -> None:
    with suppress(OSError):  # A failing disk has a warning of its own.
        os.utime(path)
