"""
What a member keeps between runs, and the state machines that depend on it.

Every member remembers the other members and a few counters. A member with chat also has
a replicated log, which ``gossipchat.chat.node.services.durable_log`` provides through
the same interface.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol

from msgspec import Struct, field
from twisted.internet.defer import Deferred, succeed

from gossipchat.base.status import BackfillProgress, FilesUsage, StorageStatus
from gossipchat.base.types import AuthorKey
from gossipchat.base.usage import DurationHistogram
from gossipchat.base.warnings import Problem
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.data_dir import MemberFile
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Part
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership.events import PersistMember
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.transfers.machine import Transfers


class Remembered(NamedTuple):
    """What earlier runs have saved about the cluster."""

    members: tuple[PersistMember, ...]
    """The known members, starting with those most useful for rejoining."""
    counters: dict[str, int]


class LogMachines(NamedTuple):
    """The state machines that depend on whether the member has a log."""

    replication: Replication
    """Without a log, this only maintains the links to other members."""
    parts: Sequence[Part] = ()


class StorageReport(Struct, frozen=True, kw_only=True):
    """The log's part of a member's status. ``NodeStatus`` describes the fields."""

    counts: Mapping[str, int] = field(default_factory=dict)
    behind: dict[AuthorKey, int] = field(default_factory=dict)
    backfill: BackfillProgress | None = None
    storage: StorageStatus = StorageStatus()
    files: FilesUsage = FilesUsage()


class MemberStorage(Protocol):
    """A member's storage. The member calls ``open`` first, and ``close`` last."""

    has_log: bool

    @property
    def commit_durations(self) -> DurationHistogram | None:
        """How long the writes to the log have taken, or None if there is no log."""

    def open(self, transport: Transport, files: StateFiles) -> Remembered:
        """Load the saved state, or raise ``StorageError``. This blocks briefly."""

    def make_machines(
        self,
        members: MemberList,
        rng: Random,
        routing: Routing,
        transfers: Transfers,
        team: TeamMembership | None,
    ) -> LogMachines:
        """Create the state machines for the saved log."""

    def remember(self, changes: Sequence[Any]) -> None:
        """Save changes to the members and counters in the background."""

    def report(self) -> Deferred[StorageReport]:
        """Return the log's part of the member's status."""

    def problems(self) -> Iterable[Problem]:
        """Return what is wrong with the log."""

    def wait_for_delivery(self, max_wait: float) -> Deferred[bool]:
        """
        Wait until the reachable members have this member's recent messages.

        Returns:
            False if no other member has confirmed some of its messages.
        """

    def close(self) -> Deferred[None] | None:
        """Finish writing."""


class MemberFileStorage:
    """The storage of a member without chat: ``members.json``, or nothing at all."""

    has_log = False
    commit_durations = None

    def __init__(self, settings: MemberSettings) -> None:
        self._settings = settings

    def open(self, transport: Transport, files: StateFiles) -> Remembered:
        """Load the saved members and counters."""
        self._key = transport.key
        self._file = MemberFile(files)
        members, counters = self._file.open()
        return Remembered(members=members, counters=counters)

    def make_machines(
        self,
        members: MemberList,
        rng: Random,
        routing: Routing,
        transfers: Transfers,
        team: TeamMembership | None,
    ) -> LogMachines:
        """Create a replication state machine that has no log."""
        replication = Replication(
            self._key,
            self._settings.config_for(ReplicationConfig),
            rng,
            feeds={},
            has_log=False,
            members=members,
            roster=team.roster if team else None,
        )
        return LogMachines(replication)

    def remember(self, changes: Sequence[Any]) -> None:
        """Save changes to the members and counters after a short delay."""
        self._file.remember(changes)

    def report(self) -> Deferred[StorageReport]:
        """Return an empty report."""
        return succeed(StorageReport())

    def problems(self) -> Iterable[Problem]:
        """Return nothing."""
        return ()

    def wait_for_delivery(self, max_wait: float) -> Deferred[bool]:
        """Return at once, because this member sends no messages."""
        return succeed(True)

    def close(self) -> None:
        """Do nothing, because the member's ``StateFiles`` finish writing."""
