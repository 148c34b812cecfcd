"""
The transfer state machine, which moves files between members.

This module tracks which files are on disk, and dispatches events to the other parts:

- ``replicas`` asks members to keep copies, and knows who has synced one.
- ``downloads`` schedules the files to fetch, and ``fetch`` pulls the blocks of one.
- ``serving`` reads the blocks that other members request.
- ``channels`` sends the messages, on the paths of ``gossipchat.cluster.transfers``.

See docs/explanation/files.md for the design.
"""

from collections import Counter
from math import inf
from typing import NamedTuple

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.files import events
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.downloads import DownloadQueue, PendingDownload
from gossipchat.chat.files.events import Effect
from gossipchat.chat.files.members import MemberView, is_uploaded_here, ranks_within
from gossipchat.chat.files.messages import (
    BlockRequest,
    CopyState,
    FileBlock,
    FileQuery,
    FileReport,
    PeerMessage,
    decode_message,
)
from gossipchat.chat.files.reference import MAX_REPLICATED_BYTES, FileRef
from gossipchat.chat.files.replicas import MAX_ACCEPTED_RANK, ReplicaPlanner
from gossipchat.chat.files.serving import BlockServer
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster.effects import Count, StartTimer, TimerFired
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.transfers.events import Delivery, FileInput, Flush
from gossipchat.cluster.transfers.machine import Transfers

TICK_INTERVAL = 0.25
"""Seconds between checks of timeouts while there are downloads."""

MAX_KEEP_QUERIES_PER_TICK = 32
"""Maximum number of requests to store a replica that are considered from one member in
one tick."""

Input = events.Event | TimerFired | MembersChanged | RosterChanged


class _Tick(NamedTuple):
    due_at: float


class FileTransfers:
    """
    The sans-I/O state machine that downloads, serves and replicates attachments.

    Args:
        members: The member list.
        transfers: The paths to other members.
    """

    EVENTS = events.Event
    """The events that ``Peer`` passes to this state machine."""

    def __init__(self, members: MemberView, transfers: Transfers) -> None:
        self._members = members
        self._effects: list[Effect] = []
        self._stored: dict[FileRef, CopyState] = {}
        self._damaged: set[FileRef] = set()
        self._channels = TransferChannels(transfers)
        self._server = BlockServer(self._channels, self._stored, self._effects)
        self._downloads = DownloadQueue(members, self._channels, self._effects)
        self._replicas = ReplicaPlanner(members, self._channels, self._effects)
        self._keep_queries: Counter[AuthorKey] = Counter()
        self._tick_at = inf
        self._ticked_at = -inf

    def handle(self, event: Input, now: float) -> list[Effect]:
        """Process one event, and return the effects to carry out in order."""
        if isinstance(event, FileInput):
            for delivery in event.deliveries:
                self._handle_delivery(delivery, now)
        elif isinstance(event, events.DiskEvent):
            self._handle_disk_event(event, now)
        elif isinstance(event, events.NodeEvent):
            self._handle_node_event(event, now)
        else:
            self._observe(event, now)
        self._advance(now)
        effects = self._effects.copy()
        self._effects.clear()
        return effects

    def _advance(self, now: float) -> None:
        """Advance the downloads and the reads, and send queued output."""
        self._downloads.advance(now)
        self._server.read_ahead(now)
        self._schedule_tick(now)
        if self._channels.has_output:
            self._channels.has_output = False
            self._effects.append(Flush())

    # --- Timers and other state machines ----------------------------------------------

    def _observe(self, event: Input, now: float) -> None:
        match event:
            case TimerFired(_Tick(due_at)) if due_at == self._tick_at:
                self._tick(now)
            case MembersChanged(nodes=nodes) if any(
                each.has_appeared for each in nodes
            ):
                self._downloads.retry_soon(now)
                self._replicas.retry_soon(now)
            case RosterChanged():
                removed = event.previous.devices.keys() - event.roster.devices.keys()
                if removed and self._stored:
                    self._replicas.audit_now()

    def _tick(self, now: float) -> None:
        self._tick_at = inf
        self._ticked_at = now
        self._keep_queries.clear()
        self._downloads.tick(now)
        self._replicas.tick(now)

    def _schedule_tick(self, now: float) -> None:
        due_at = min(self._replicas.due_at, self._downloads.next_start_at)
        if self._keep_queries or self._downloads.fetches:
            due_at = now
        due_at = max(due_at, now, self._ticked_at + TICK_INTERVAL)
        if due_at < self._tick_at:
            self._tick_at = due_at
            self._effects.append(StartTimer(_Tick(due_at), due_at - now))

    # --- The node and file storage ----------------------------------------------------

    def _handle_node_event(self, event: events.NodeEvent, now: float) -> None:
        file = event.file
        match event:
            case events.FileStored():
                self._store(
                    file, event.replicas, now, is_persistent=event.is_persistent
                )
            case events.FileWanted() | events.FileDamaged() if file in self._damaged:
                self._repair(file)
            case events.FileWanted() if file not in self._stored:
                self._downloads.want(file)
            case events.FileUnwanted():
                self._downloads.cancel(file)
            case events.FileDamaged():
                self._handle_damage(file)
            case events.FileRemoved():
                self._stored.pop(file, None)
                self._damaged.discard(file)
                self._downloads.remove(file)
                self._replicas.remove(file, is_evicted=event.is_evicted, now=now)

    def _handle_disk_event(self, event: events.DiskEvent, now: float) -> None:
        match event:
            case events.BlocksRead():
                self._server.handle_read(event, now)
                if None in event.blocks:
                    self._handle_damage(event.request.file)
            case events.BlocksWritten(file) if file in self._downloads.fetches:
                self._downloads.fetches[file].handle_written()
            case events.DownloadOpened():
                self._downloads.handle_opened(event)
            case events.DownloadFinished(file):
                download = self._downloads.handle_finished(file)
                if download is not None:
                    self._damaged.discard(file)
                    self._store(
                        file, (), now, is_persistent=download.is_stored_as_replica
                    )
                    self._tell_requesters(download, self._stored[file], now)
            case events.DownloadFailed():
                download = self._downloads.handle_failed(event)
                if download is not None:
                    copy_state = (
                        CopyState.ABSENT if event.is_unknown else CopyState.REFUSED
                    )
                    self._tell_requesters(download, copy_state, now)

    def _store(
        self,
        file: FileRef,
        replicas: tuple[AuthorKey, ...],
        now: float,
        *,
        is_persistent: bool,
    ) -> None:
        if is_persistent or is_uploaded_here(self._members, file):
            self._stored[file] = CopyState.PERSISTENT
            self._replicas.add(file, replicas, now)
        else:
            self._stored.setdefault(file, CopyState.CACHED)

    def _handle_damage(self, file: FileRef) -> None:
        if file in self._stored and file not in self._damaged:
            self._damaged.add(file)
            self._effects.append(Count("files.damaged"))
            self._repair(file)

    def _repair(self, file: FileRef) -> None:
        is_ours = is_uploaded_here(self._members, file)
        is_replica = self._stored[file] is CopyState.PERSISTENT and not is_ours
        self._downloads.want(file, is_replica=is_replica)

    def _tell_requesters(
        self, download: PendingDownload, copy_state: CopyState, now: float
    ) -> None:
        for peer in download.requesters:
            self._channels.send(peer, FileReport(download.file, copy_state), now)

    # --- Other members ----------------------------------------------------------------

    def _handle_delivery(self, delivery: Delivery, now: float) -> None:
        try:
            message = None if delivery.data is None else decode_message(delivery.data)
        except DecodeError:
            # This may be a later version's message. Closing the connection would also
            # interrupt the transfers that this version understands.
            self._effects.append(Count("dropped.transfer_unreadable"))
        else:
            self._handle_message(delivery.peer, message, now)

    def _handle_message(
        self, peer: AuthorKey, message: PeerMessage | None, now: float
    ) -> None:
        fetches = self._downloads.fetches
        match message:
            case FileBlock(file):
                self._effects.append(Count("file_bytes.received", len(message.data)))
                if file in fetches:
                    fetches[file].handle_block(peer, message, now)
            case BlockRequest():
                self._server.handle_request(peer, message, now)
            case FileQuery():
                self._handle_query(peer, message, now)
            case FileReport(file, copy_state):
                self._replicas.handle_report(peer, message, now)
                if file in fetches:
                    fetches[file].handle_report(peer, copy_state)
            case None:
                self._server.forget(peer)
                for fetch in fetches.values():
                    fetch.drop(peer)

    def _handle_query(self, peer: AuthorKey, query: FileQuery, now: float) -> None:
        file = query.file
        copy_state = self._stored.get(file, CopyState.ABSENT)
        if file in self._damaged:
            copy_state = CopyState.CACHED
        elif query.as_replica and copy_state is not CopyState.PERSISTENT:
            is_accepted = self._accept_replica(peer, file)
            # A cached copy stays available to a member that is fetching the file too.
            if is_accepted and copy_state is CopyState.ABSENT:
                copy_state = CopyState.FETCHING
        self._channels.send(peer, FileReport(file, copy_state), now)

    def _accept_replica(self, requester: AuthorKey, file: FileRef) -> bool:
        self._keep_queries[requester] += 1
        return (
            self._keep_queries[requester] <= MAX_KEEP_QUERIES_PER_TICK
            and file.size <= MAX_REPLICATED_BYTES
            and not is_uploaded_here(self._members, file)
            and ranks_within(self._members, file, MAX_ACCEPTED_RANK)
            and self._downloads.replicate(file, requester)
        )
