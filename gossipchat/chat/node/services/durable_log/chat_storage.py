"""The storage of a member with chat: its database, and the log's state machines."""

from __future__ import annotations

import os
import secrets
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, TypeVar, cast

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat import __version__
from gossipchat.base import warnings
from gossipchat.base.errors import GossipChatError, StorageError
from gossipchat.base.status import BackfillProgress, FilesUsage, StorageStatus
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.usage import DurationHistogram, FileUsage
from gossipchat.base.warnings import Problem
from gossipchat.chat.data_files import DATABASE_FILE
from gossipchat.chat.files.machine import FileTransfers
from gossipchat.chat.model.entries import AuthorIntroduction
from gossipchat.chat.node.datadir.default_handle import default_handle
from gossipchat.chat.node.datadir.hosted_keys import read_hosted_keys
from gossipchat.chat.node.machines import chat_of, chat_part, files_part
from gossipchat.chat.node.services.durable_log.chat_effects import ChatEffects
from gossipchat.chat.node.services.durable_log.maintenance import StorageMaintenance
from gossipchat.chat.node.services.durable_log.storage_limits import (
    file_warnings,
    limit_warnings,
    refusal_warnings,
    removed_author_warnings,
    retention_warnings,
)
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.events import AskForReceipts, WriteRequest
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.messages.broadcasts import has_messages_after
from gossipchat.chat.storage.messages.originals import Keys
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.storage import Storage
from gossipchat.chat.storage.writing.facts import Fact
from gossipchat.chat.team.identity.handles import validate_handle
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.warnings import RELAYS_WITHOUT_CHAT
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.member.async_utils import call_in_worker, deferred, poll_until
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.data_dir import (
    KV_FILE_COUNTER,
    SpareMemberFile,
    read_encryption_key,
)
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.member.saved_state import LogMachines, Remembered, StorageReport
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership.identity import KIND_TAG
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.replication.allowance import UPTIME_COUNTER, RefusedAuthor
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import FloorRaised
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.routing.transfers import TransferRoutes
from gossipchat.cluster.transfers.machine import Transfers

if TYPE_CHECKING:
    from gossipchat.chat.node.team_device import TeamDevice

log = Logger()

T = TypeVar("T")

FEEDS_PER_TURN = 256
"""Number of feeds that ``status`` examines per reactor turn, at most 4 ms of work."""

UNDELIVERED_WARNING = (
    "leaving before any member has confirmed this node's latest messages; keep its data"
    " directory and start it again to deliver them"
)

FLUSH_ADVICE = ", and call flush() to wait for that"

LAST_READ_TIMEOUT = 0.3
"""Seconds for which a leave waits for the database, whose disk may have hung."""

RELAY_WITHOUT_CHAT_WARNING = (
    "this node's relays run with --no-chat, so they carry no messages"
)


class ChatStorage:
    """
    A ``MemberStorage`` that has a replicated log.

    Pass it to a ``RunningMember``, and call ``connect`` once that member is open.

    Args:
        settings: The member's settings.
        nick: The nick that the owner has asked for, if any.
        has_person: Whether anyone chats through the member. A team's device always
            belongs to someone, so this is ignored there.
        log_path: A log file whose size is to be limited.

    Attributes:
        database: Runs the reads and writes of the SQLite database.
        stored: The state that the database had when it was opened.
        effects: Carries out the effects of chat, once ``connect`` has been called.
        file_usage: Returns the disk usage of attachments.
        on_trimmed: Called after retention has deleted old messages.
        is_salvaging_unconfirmed: Whether a damaged database may still have entries of
            this member's that no other member has confirmed.
    """

    has_log = True

    def __init__(
        self,
        settings: MemberSettings,
        *,
        nick: str | None = None,
        has_person: bool = True,
        log_path: Path | None = None,
    ) -> None:
        self.file_usage: Callable[[], FileUsage] = FileUsage
        self.on_trimmed: Callable[[], None] = lambda: None
        self.is_salvaging_unconfirmed = False
        self._settings = settings
        self._nick = nick
        self._has_person = has_person
        self._log_path = log_path
        self._team: TeamDevice | None = None
        self._on_crash: Callable[[], None] = lambda: None

    # --- The MemberStorage protocol ---------------------------------------------------

    @property
    def commit_durations(self) -> DurationHistogram:
        """The times from submitting a write until it was on disk."""
        return self.effects.commit_durations

    def open(self, transport: Transport, files: StateFiles) -> Remembered:
        """Open the database and load its state, or raise ``StorageError``."""
        self._transport = transport
        self._reactor = transport.reactor
        self.database = Storage(
            self._settings.data / DATABASE_FILE,
            on_crash=partial(self._reactor.callFromThread, self._storage_crashed),
        )
        self._spare = SpareMemberFile(files)
        spare, spare_counters = self._spare.open()
        self.stored = self.database.open(
            wall_ms(), local_author=transport.key, has_run=self._spare.had_database
        )
        self._spare.record_database()
        members = {member.name: member for member in self.stored.members}
        for member in spare:
            members.setdefault(member.name, member)
        counters = dict(self.stored.counters)
        if KV_FILE_COUNTER in spare_counters:
            counters[KV_FILE_COUNTER] = spare_counters[KV_FILE_COUNTER]
        return Remembered(members=tuple(members.values()), counters=counters)

    def make_machines(
        self,
        members: MemberList,
        rng: Random,
        routing: Routing,
        transfers: Transfers,
        team: TeamMembership | None,
    ) -> LogMachines:
        """Create the state machines for replication, chat and file transfers."""
        settings = self._settings
        stored = self.stored
        transport = self._transport
        # A member gets its team from this layer, but knows only a part of its type.
        self._team = cast("TeamDevice | None", team)
        roster = self._team.roster if self._team else None
        author = Author(
            transport.identity, secrets.randbits(64), resume=stored.local_end
        )
        replication = Replication(
            transport.key,
            settings.config_for(ReplicationConfig),
            rng,
            feeds=stored.feeds,
            author=author,
            members=members,
            roster=roster,
            received=stored.received,
            history=stored.history,
            learned_floors=stored.learned_floors,
        )
        name = members.local.name
        introduction = AuthorIntroduction(name=name, program=__version__)
        has_person = self._has_person or team is not None
        chat = Chat(
            author,
            introduction,
            settings.config_for(ChatConfig),
            stored,
            random_bytes=os.urandom,
            log=replication.log,
            members=members,
            encryption_key=read_encryption_key(settings.data_dir),
            roster=roster,
            person=self._team.machine.person if self._team else None,
            hosted=read_hosted_keys(settings.data, roster),
            has_person=has_person,
        )
        if has_person:
            _name_owner(chat.people, self._nick, name)
        files = FileTransfers(TransferRoutes(routing.state), transfers)
        return LogMachines(replication, parts=(chat_part(chat), files_part(files)))

    def remember(self, changes: Sequence[Any]) -> None:
        """Save changes to the members and counters in the background."""
        self.database.remember(changes)
        self._spare.remember(changes)

    @deferred
    async def report(self) -> StorageReport:
        """Return the state of the log and the database."""
        self._member.driver.feed_unreported()
        trimmed = self.database.trimmer.counts
        counts = {f"storage.{name}": n for name, n in trimmed.items()}
        behind, backfill = await self._count_missing_entries()
        storage_bytes = 0
        try:
            storage_bytes = await self.read(lambda reader: reader.bytes_on_disk())
            storage_ok = self.database.ok
        except GossipChatError:
            storage_ok = False
        files = self.file_usage()
        return StorageReport(
            counts=counts,
            behind=behind,
            backfill=backfill,
            storage=StorageStatus(ok=storage_ok, bytes=storage_bytes),
            files=FilesUsage(
                count=files.files,
                bytes=files.used_bytes,
                limit=files.max_bytes,
                evictions=files.evictions,
            ),
        )

    @deferred
    async def wait_for_delivery(self, max_wait: float) -> bool:
        """
        Wait until the reachable members have this member's recent messages.

        Returns:
            False if no other member has confirmed some of its messages.
        """
        receipts = chat_of(self._peer).receipts

        def is_finished() -> bool:
            self._member.driver.feed(AskForReceipts())
            return self._transport.is_stopped or not receipts.is_awaiting_receipts

        def has_copy() -> bool:
            return is_finished() or not receipts.copies.unconfirmed()

        # Only a first copy is worth the whole wait, which a frozen member would use up.
        deadline = self._reactor.seconds() + max_wait
        await poll_until(self._reactor, is_finished, max_wait / 4)
        if not has_copy() and await self._has_unconfirmed_messages():
            await poll_until(
                self._reactor, has_copy, deadline - self._reactor.seconds()
            )
        if self._transport.is_stopped or not await self._has_unconfirmed_messages():
            return True
        is_standalone = (
            not self._settings.seeds and len(self._member.members.names()) == 1
        )
        if not is_standalone:
            log.warn(UNDELIVERED_WARNING + ("" if self._has_person else FLUSH_ADVICE))
        return False

    async def _has_unconfirmed_messages(self) -> bool:
        """Return whether more than the node's automatic entries need a receipt."""
        if self.is_salvaging_unconfirmed:
            return True
        copies = chat_of(self._peer).receipts.copies
        confirmed = [
            end.feed.entry(copies.confirmed_up_to(end.feed))
            for end in copies.unconfirmed()
        ]
        if not confirmed:
            return False
        reading = self.read(partial(has_messages_after, entries=confirmed))
        try:
            return await reading.addTimeout(LAST_READ_TIMEOUT, self._reactor)
        except (GossipChatError, defer.TimeoutError):
            return True

    def close(self) -> Deferred[None]:
        """Finish the pending writes, and close the database."""
        return self._transport.in_thread(self.database.close)

    # --- For the member's owner -------------------------------------------------------

    def connect(self, member: RunningMember) -> None:
        """Carry out the effects of an open member's log, and maintain its database."""
        self._member = member
        self._peer = member.peer
        self._on_crash = member.fail
        self.effects = ChatEffects(member.driver, self._reactor, self.database)
        self.database.scrubber.on_erased = member.driver.feed_from_thread
        self.database.trimmer.on_news_expired = member.driver.feed_from_thread
        self._peer.replication.catch_up.is_trying_seeds = lambda: (
            member.joining.seeds.is_first_attempt
        )
        chat = chat_of(self._peer)
        self.database.use_keys(Keys(chat.people.devices, chat.local_devices))
        self.database.transactions.before_commit = self._write_other_files
        self._schedule_maintenance()

    def read(self, query: Callable[[Reader], T]) -> Deferred[T]:
        """Run a query in the database's reader thread."""
        return call_in_worker(self._reactor, self.database.read, query)

    def write(self, change: Callable[[sqlite3.Connection], T]) -> Deferred[T]:
        """Run a small change in the database's writer thread."""
        return call_in_worker(self._reactor, self.database.write, change)

    def write_fact(self, fact: Fact) -> Deferred[None]:
        """Persist a fact. Unlike ``remember``, this reports when it is on disk."""
        return call_in_worker(self._reactor, self.database.remember, (fact,))

    async def flush(self) -> None:
        """Wait for the queued writes, and raise ``StorageError`` if they fail."""
        await call_in_worker(self._reactor, self.database.when_written)
        if not self.database.ok:
            raise StorageError(self.database.transactions.failure)

    def _capacity_warnings(self) -> list[Problem]:
        """Return a warning for each limit on stored data that is close."""
        replication = self._peer.replication
        rooms = chat_of(self._peer).private_rooms.memory
        removed = self._refused_authors(is_admitted=False)
        return [
            *retention_warnings(
                is_limit_too_low=self.database.trimmer.is_limit_too_low
            ),
            *limit_warnings(
                feed_limit_used=replication.inventory.feed_limit_used,
                own_allowance_used=replication.inventory.own_allowance_used,
                room_limit_used=rooms.used / rooms.limit,
            ),
            *removed_author_warnings(removed, self._name_author),
            # A disk that is too full for messages has a warning of its own.
            *(file_warnings(self.file_usage()) if self.database.ok else ()),
        ]

    async def settled(self) -> None:
        """Wait briefly for the messages that are being sent to reach the disk."""
        await self._member.driver.settled(WriteRequest)

    # --- Maintenance ------------------------------------------------------------------

    def _schedule_maintenance(self) -> None:
        member = self._member
        stored = self.stored
        if stored.recovery_notice:
            member.warnings.add(warnings.DATA_DAMAGED.problem(stored.recovery_notice))
        maintenance = StorageMaintenance(
            reactor=self._reactor,
            storage=self.database,
            feed=member.driver.feed,
        )
        self.database.reader.on_corruption = maintenance.report_corruption
        retention = self._settings.config_for(RetentionConfig)
        self.database.trimmer.enforce(retention, on_floor=self._floor_raised)
        add_job = member.resources.add_job
        add_job(maintenance.trim, retention)
        add_job(maintenance.check_earlier_messages)
        add_job(maintenance.count_uptime, stored.counters.get(UPTIME_COUNTER, 0))
        if self._log_path is not None:
            add_job(maintenance.limit_log, self._log_path)
        if stored.salvage_from is not None:
            self.is_salvaging_unconfirmed = True
            add_job(self._salvage, maintenance, stored.salvage_from)
        elif stored.recovery_notice:
            add_job(self._end_recovery)

    async def _salvage(self, maintenance: StorageMaintenance, path: Path) -> None:
        """Recover a damaged database, starting with what may have no other copy."""
        holds = self._peer.replication.log.holds
        copies = chat_of(self._peer).receipts.copies
        await maintenance.salvage_urgent(path, holds, copies.needs_receipt)
        self.is_salvaging_unconfirmed = False
        await maintenance.salvage(path, holds)

    async def _end_recovery(self) -> None:
        """Forget the loss of data, now that a run has started and can report it."""
        self.database.end_recovery()

    def _write_other_files(self) -> None:
        """Save the files that a commit depends on. This runs on the writer thread."""
        if self._team is not None:
            self._team.file.flush()
        self._member.files.write_before_commit()

    def _floor_raised(self, floor: FloorRaised) -> None:
        """
        Report that retention has deleted old entries. This runs on the writer thread.
        """
        self._member.driver.feed_from_thread(floor)
        self._reactor.callFromThread(self.on_trimmed)

    def _storage_crashed(self, exc: BaseException) -> None:
        log.failure("the database stopped working", Failure(exc))
        self._on_crash()

    # --- Status -----------------------------------------------------------------------

    async def _count_missing_entries(
        self,
    ) -> tuple[dict[AuthorKey, int], BackfillProgress | None]:
        """
        Return each author's count of missing log entries, and the backfill progress.
        """
        logs = self._peer.replication.log
        missing: Counter[AuthorKey] = Counter()
        remaining = 0
        # Right after a join there can be thousands of feeds, so yield between chunks.
        feeds = logs.offered_feeds()
        for start in range(0, len(feeds), FEEDS_PER_TURN):
            if start:
                await deferLater(self._reactor, 0)
            chunk = feeds[start : start + FEEDS_PER_TURN]
            missing.update(logs.behind(chunk))
            remaining += logs.backfill_remaining(chunk, self._reactor.seconds())
        return dict(missing), logs.backfill_progress(remaining)

    def problems(self) -> Iterator[Problem]:
        """Yield what is wrong with the log and the database."""
        yield from self._capacity_warnings()
        # A refusal names the senders, and replaces the warning about the same limit.
        yield from self._refusals()
        yield from self._relay_warnings()

    def _relay_warnings(self) -> list[Problem]:
        member = self._member
        if member.is_leaving or not self._peer.routing.is_relayed:
            return []
        relays = [
            member.members.named(name) for name in self._peer.routing.relay_names()
        ]
        if relays and all(relay and KIND_TAG in relay.tags for relay in relays):
            return [RELAYS_WITHOUT_CHAT.problem(RELAY_WITHOUT_CHAT_WARNING)]
        return []

    def _refusals(self) -> Iterator[Problem]:
        """Describe every reason why the node refuses to store or show messages."""
        transactions = self.database.transactions
        if transactions.failure:
            yield warnings.STORAGE_FAILING.problem(
                f"{transactions.failure}; until this is fixed, the node"
                " cannot send or store messages"
            )
        elif transactions.corruption:
            yield warnings.STORAGE_FAILING.problem(transactions.corruption)
        yield from refusal_warnings(
            self._refused_authors(is_admitted=True), self._name_author
        )

    def _refused_authors(self, *, is_admitted: bool) -> list[RefusedAuthor]:
        return [
            refusal
            for refusal in self._peer.replication.inventory.refusals()
            if chat_of(self._peer).people.devices.is_admitted(refusal.author)
            == is_admitted
        ]

    def _name_author(self, author: AuthorKey) -> str:
        """Return the nick of a device's owner, or else the best name for the device."""
        people = chat_of(self._peer).people
        person = people.devices.person_on(author)
        if person in people:
            return people.get(person).nick
        return self._peer.name_of(author) or f"node {author.hex()[:8]}"


def _name_owner(people: People, nick: str | None, name: NodeName) -> None:
    if nick is not None:
        people.local.name_owner(validate_handle(nick))
    else:
        people.local.name_owner(default_handle(name), is_default=True)
