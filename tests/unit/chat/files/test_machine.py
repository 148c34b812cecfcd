"""Test the limits and error paths of file transfers, one event at a time."""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from msgspec import msgpack

from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.files import events
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.downloads import (
    MAX_QUEUED_REPLICAS,
    MAX_QUEUED_REPLICAS_PER_MEMBER,
    DownloadQueue,
)
from gossipchat.chat.files.events import DownloadProgress, DownloadStage, Effect
from gossipchat.chat.files.fetch import SOURCE_TIMEOUT
from gossipchat.chat.files.machine import (
    MAX_KEEP_QUERIES_PER_TICK,
    TICK_INTERVAL,
    FileTransfers,
)
from gossipchat.chat.files.messages import (
    BlockRequest,
    CopyState,
    FileQuery,
    FileReport,
    decode_message,
)
from gossipchat.chat.files.reference import MAX_FILE_BYTES, FileRef
from gossipchat.chat.files.serving import MAX_READING
from gossipchat.cluster.effects import Count, Notify, StartTimer, TimerFired
from gossipchat.cluster.transfers import events as paths
from gossipchat.cluster.transfers import machine as transfers
from gossipchat.cluster.transfers.machine import (
    GREETING,
    MAX_CALLED_SEARCHES,
    MAX_CONNECTIONS,
)
from gossipchat.cluster.transfers.messages import (
    MAX_MESSAGE_BYTES,
    TransferMessage,
    encode_message,
)
from gossipchat.cluster.transfers.search import MAX_WAITING_MESSAGES
from gossipchat.cluster.transfers.window import MESSAGE_OVERHEAD
from gossipchat.cluster.wire.datagrams import DatagramMessage, TransferCall
from gossipchat.cluster.wire.frames import NONCE_BYTES, SegmentAck, TransferSegment
from tests.unit.chat.protocol.builders import ADDRESS, of_type

LOCAL = AuthorKey(b"l" * 32)
PEERS = [AuthorKey(number.to_bytes(32)) for number in range(MAX_CONNECTIONS + 1)]
ANNA = PEERS[0]
FILE = FileRef(uploader=ANNA, size=1, digest=bytes(32))
STORED = events.FileStored(FILE, is_persistent=False)


class Members:
    """A member list in which everyone is alive and can be dialed."""

    local = LOCAL
    is_relayed = False

    def is_member(self, key: AuthorKey) -> bool:
        return key in PEERS

    def is_live(self, key: AuthorKey) -> bool:
        return True

    def is_server(self, key: AuthorKey) -> bool:
        return False

    def node_of(self, device: AuthorKey) -> AuthorKey:
        return device

    def absence_of(self, key: AuthorKey, now: float) -> float:
        return 0

    def storing_members(self) -> Iterator[AuthorKey]:
        return iter(())

    def address_of(self, key: AuthorKey, now: float) -> Address:
        return ADDRESS

    def relays_to(self, key: AuthorKey) -> list[AuthorKey]:
        return []

    def needs_relay(self, key: AuthorKey) -> bool:
        return False

    def may_relay(self, relay: AuthorKey, key: AuthorKey, *, is_blocked: bool) -> bool:
        return False

    def possible_helpers(self, key: AuthorKey) -> list[AuthorKey]:
        return []

    def is_staying(self, key: AuthorKey) -> bool:
        return True

    def answers_pings(self, key: AuthorKey, since: float) -> bool:
        return False

    def likely_helper(self, key: AuthorKey) -> None:
        return None

    def is_detoured(self, key: AuthorKey) -> bool:
        return False


class Transfers:
    """
    The state machine with a manual clock, and peers that acknowledge every segment.

    A peer's connection has the number of its position in ``PEERS``.
    """

    def __init__(self, connections: int = 1, members: Members | None = None) -> None:
        self.now = 0.0
        members = members or Members()
        self._paths = transfers.Transfers(members, secret=bytes(32))
        self._machine = FileTransfers(members, self._paths)
        self._timers: dict[object, float] = {}
        for number in range(connections):
            self.feed(paths.TransferOpened(number, PEERS[number], dialed=False))

    def feed(self, *inputs: Any) -> list[Any]:
        effects = []
        for event in inputs:
            for effect in self._handle(event):
                effects.append(effect)
                match effect:
                    case paths.Flush() | paths.FileInput():
                        effects += self.feed(effect)
                    case StartTimer():
                        self._timers[effect.key] = self.now + effect.delay
                    case paths.SendTransferFrame(number, TransferSegment(token)):
                        ack = SegmentAck(token=token)
                        effects += self.feed(
                            paths.TransferFramesReceived(number, [ack])
                        )
        return effects

    def _handle(self, event: Any) -> list[Any]:
        effects: list[Any] = []
        is_for_paths = isinstance(event, paths.Event | DatagramMessage)
        if is_for_paths or isinstance(event, TimerFired):
            effects += self._paths.handle(event, self.now)
        if not is_for_paths:
            effects += self._machine.handle(event, self.now)
        return effects

    def advance(self, seconds: float) -> list[Effect]:
        until = self.now + seconds
        effects = []
        while self._timers and min(self._timers.values()) <= until:
            key = min(self._timers, key=self._timers.__getitem__)
            self.now = self._timers.pop(key)
            effects += self.feed(TimerFired(key))
        self.now = until
        return effects

    def receive(self, *messages: TransferMessage, connection: int = 0) -> list[Effect]:
        encoded = map(encode_message, messages)
        return self.feed(*(segment(each, connection=connection) for each in encoded))

    def ask_to_keep(self, numbers: Sequence[int]) -> list[CopyState]:
        """Request a replica of a file for each number, and return the responses."""
        files = map(numbered_file, numbers)
        queries = (FileQuery(file, as_replica=True) for file in files)
        reports = sent(self.receive(*queries))
        return [report.copy_state for report in of_type(FileReport, reports)]


def numbered_file(number: int) -> FileRef:
    return FILE._replace(digest=number.to_bytes(32))


def segment(
    *parts: bytes, connection: int = 0, is_partial: bool = False
) -> paths.TransferFramesReceived:
    frame = TransferSegment(
        token=bytes(NONCE_BYTES), parts=parts, is_partial=is_partial
    )
    return paths.TransferFramesReceived(connection, [frame])


def sent(effects: list[Any]) -> list[TransferMessage]:
    frames = (each.frame for each in of_type(paths.SendTransferFrame, effects))
    segments = of_type(TransferSegment, frames)
    parts = [part for each in segments for part in each.parts]
    return [decode_message(part) for part in parts if part != GREETING]


def stages(effects: list[Effect]) -> list[DownloadStage]:
    notified = (each.event for each in of_type(Notify, effects))
    return [progress.stage for progress in of_type(DownloadProgress, notified)]


# --- Connections ----------------------------------------------------------------------


@pytest.mark.parametrize(
    "unreadable",
    [
        b"\xc1",
        msgpack.encode([99]),
        msgpack.encode([0, FILE._replace(uploader=AuthorKey(b"short"))]),
        msgpack.encode([0, FILE._replace(digest=b"short")]),
        msgpack.encode([0, FILE._replace(size=-1)]),
        msgpack.encode([0, FILE._replace(size=MAX_FILE_BYTES + 1)]),
    ],
    ids=["garbage", "later version", "uploader", "digest", "negative", "too large"],
)
def test_unreadable_message_is_skipped_and_the_next_is_answered(
    unreadable: bytes,
) -> None:
    largest = FILE._replace(size=MAX_FILE_BYTES)

    effects = Transfers().feed(segment(unreadable, encode_message(FileQuery(largest))))

    assert Count("dropped.transfer_unreadable") in effects
    assert sent(effects) == [FileReport(largest, CopyState.ABSENT)]


def test_message_that_grows_beyond_the_size_limit_closes_its_connection() -> None:
    node = Transfers()

    at_limit = node.feed(segment(bytes(MAX_MESSAGE_BYTES), is_partial=True))
    beyond = node.feed(segment(b"x", is_partial=True))

    assert not of_type(paths.EndTransfer, at_limit)
    assert paths.EndTransfer(0, "error") in beyond


def test_connection_beyond_the_limit_closes_the_one_that_has_been_idle_longest() -> (
    None
):
    node = Transfers(connections=MAX_CONNECTIONS)
    node.advance(TICK_INTERVAL)
    assert sent(node.receive(FileQuery(FILE), connection=0))

    effects = node.feed(paths.TransferOpened(MAX_CONNECTIONS, PEERS[-1], dialed=False))

    assert of_type(paths.EndTransfer, effects) == [paths.EndTransfer(1, "idle")]


def test_calls_make_a_node_dial_only_members_and_only_a_limited_number() -> None:
    callers = [AuthorKey(b"s" * 32), *PEERS]

    effects = Transfers(connections=0).feed(
        *(DatagramMessage(caller, TransferCall(hop=caller)) for caller in callers)
    )

    dialed = [dial.peer for dial in of_type(paths.DialTransfer, effects)]
    assert dialed == PEERS[:MAX_CALLED_SEARCHES]


def test_limited_number_of_messages_waits_for_a_connection() -> None:
    machine = transfers.Transfers(Members(), secret=bytes(32))
    channels = TransferChannels(machine)
    query = FileQuery(FILE)
    for _ in range(MAX_WAITING_MESSAGES + 1):
        channels.send(ANNA, query, now=0)
    assert channels.room_for(ANNA) == 0

    effects = machine.handle(paths.TransferOpened(0, ANNA, dialed=True), now=0)

    size = len(encode_message(query)) + MESSAGE_OVERHEAD
    queued = machine.memory_usage()[0].used // size
    assert queued + len(sent(effects)) == MAX_WAITING_MESSAGES


def test_other_connection_is_used_if_both_sides_dialed_and_one_closes() -> None:
    node = Transfers()
    node.feed(paths.TransferOpened(99, ANNA, dialed=True), paths.TransferEnded(99))

    assert sent(node.receive(FileQuery(FILE))) == [FileReport(FILE, CopyState.ABSENT)]


# --- Serving --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("numbers", "is_valid"),
    [((FILE.block_count - 1,), True), ((0, FILE.block_count), False), ((), False)],
)
def test_request_is_dropped_unless_it_names_blocks_that_the_file_has(
    numbers: tuple[int, ...], is_valid: bool
) -> None:
    node = Transfers()
    node.feed(STORED)

    effects = node.receive(BlockRequest(FILE, numbers))

    assert bool(of_type(events.ReadBlocks, effects)) == is_valid
    assert (Count("dropped.transfer_malformed") in effects) != is_valid


def test_file_that_is_removed_while_it_is_being_served_is_reported_as_absent() -> None:
    """One block is being read, and the other is waiting for room in the window."""
    node = Transfers()
    node.feed(STORED)
    (read,) = of_type(events.ReadBlocks, node.receive(BlockRequest(FILE, (0, 1))))

    effects = node.feed(events.FileRemoved(FILE), events.BlocksRead(read, (b"x",)))

    assert sent(effects) == [FileReport(FILE, CopyState.ABSENT)] * 2
    assert not of_type(events.ReadBlocks, effects)


def test_slow_disk_is_asked_for_a_limited_number_of_blocks_at_a_time() -> None:
    node = Transfers(connections=0)
    node.feed(STORED)
    reads = []
    for number, peer in enumerate(PEERS[: MAX_READING + 1]):
        node.feed(paths.TransferOpened(number, peer, dialed=False))
        effects = node.receive(BlockRequest(FILE, (0,)), connection=number)
        reads += of_type(events.ReadBlocks, effects)
    assert len(reads) == MAX_READING

    effects = node.feed(events.BlocksRead(reads[-1], (b"x",)))

    assert [read.peer for read in of_type(events.ReadBlocks, effects)] == [
        PEERS[MAX_READING]
    ]


# --- Replicas -------------------------------------------------------------------------


def test_members_requests_for_replicas_are_limited_only_until_the_next_tick() -> None:
    node = Transfers()
    limit = MAX_KEEP_QUERIES_PER_TICK

    responses = node.ask_to_keep(range(limit + 1))
    node.advance(TICK_INTERVAL)

    assert responses == [CopyState.FETCHING] * limit + [CopyState.ABSENT]
    assert node.ask_to_keep([limit]) == [CopyState.FETCHING]


def test_queued_replicas_are_limited_for_each_member_and_in_total() -> None:
    channels = TransferChannels(transfers.Transfers(Members(), secret=bytes(32)))
    queue = DownloadQueue(Members(), channels, effects=[])
    per_member = MAX_QUEUED_REPLICAS_PER_MEMBER
    one_more = numbered_file(MAX_QUEUED_REPLICAS)

    for number in range(per_member):
        assert queue.replicate(numbered_file(number), ANNA)
    assert not queue.replicate(one_more, ANNA)
    for number in range(per_member, MAX_QUEUED_REPLICAS):
        assert queue.replicate(numbered_file(number), PEERS[number // per_member])
    assert not queue.replicate(one_more, PEERS[-1])

    queue.remove(numbered_file(0))
    assert queue.replicate(one_more, ANNA)


def test_refused_replica_is_still_downloaded_for_a_user_who_wants_it() -> None:
    node = Transfers()
    node.receive(FileQuery(FILE, as_replica=True))

    effects = node.feed(events.FileWanted(FILE), events.DownloadFailed(FILE, "no room"))

    assert sent(effects) == [FileReport(FILE, CopyState.REFUSED)]
    assert events.OpenDownload(FILE, is_replica=False) in effects
    assert DownloadStage.FAILED not in stages(effects)


def test_canceled_download_continues_if_the_file_is_needed_as_a_replica() -> None:
    node = Transfers()
    node.receive(FileQuery(FILE, as_replica=True))
    node.feed(events.FileWanted(FILE))

    effects = node.feed(events.FileUnwanted(FILE), events.DownloadOpened(FILE, b"\0"))

    assert stages(effects) == [DownloadStage.CANCELED]
    assert events.FinishDownload(FILE, is_replica=True) in effects


# --- Downloads ------------------------------------------------------------------------


def test_download_cannot_be_canceled_while_it_is_being_synced() -> None:
    node = Transfers()
    node.feed(events.FileWanted(FILE), events.DownloadOpened(FILE, b"\0"))

    effects = node.feed(events.FileUnwanted(FILE), events.DownloadFinished(FILE))

    assert stages(effects) == [DownloadStage.COMPLETE]


@pytest.mark.parametrize(
    "late",
    [
        events.DownloadOpened(FILE, b"\0"),
        events.DownloadFinished(FILE),
        events.DownloadFailed(FILE, "the disk is full"),
    ],
    ids=lambda event: type(event).__name__,
)
@pytest.mark.parametrize("is_postponed", [False, True])
def test_late_response_from_storage_is_ignored(
    late: events.DiskEvent, is_postponed: bool
) -> None:
    node = Transfers()
    node.feed(events.FileWanted(FILE))
    if is_postponed:
        node.feed(events.DownloadOpened(FILE, b"\1"))
        node.receive(FileReport(FILE, CopyState.ABSENT))
    else:
        node.feed(events.FileRemoved(FILE))

    assert node.feed(late) == []


def test_source_that_delivers_nothing_is_given_up_after_the_timeout() -> None:
    node = Transfers()
    node.feed(events.FileWanted(FILE), events.DownloadOpened(FILE, b"\1"))
    node.receive(FileReport(FILE, CopyState.PERSISTENT))

    before = node.advance(SOURCE_TIMEOUT)
    node.receive(FileQuery(FILE))  # The connection is not idle.
    after = node.advance(TICK_INTERVAL)

    assert stages(before) == [DownloadStage.RECEIVING]
    assert DownloadStage.UNAVAILABLE in stages(after)


@pytest.mark.parametrize("event", [events.FileWanted(FILE), events.FileDamaged(FILE)])
def test_failed_repair_is_repeated_when_the_file_is_needed_again(
    event: events.NodeEvent,
) -> None:
    node = Transfers()
    node.feed(STORED, events.FileDamaged(FILE), events.DownloadFailed(FILE, "full"))

    assert events.OpenDownload(FILE, is_replica=False) in node.feed(event)


def test_member_that_withdrew_its_copy_counts_again_only_once_it_is_asked() -> None:
    """Alternating reports would queue reviews and writes faster than they finish."""

    class OneCandidate(Members):
        def storing_members(self) -> Iterator[AuthorKey]:
            yield ANNA

    def changes(effects: list[Effect]) -> list[tuple[AuthorKey, ...]]:
        notified = [each.event for each in of_type(Notify, effects)]
        return [each.replicas for each in of_type(events.ReplicasChanged, notified)]

    transfers = Transfers(members=OneCandidate())
    file = FILE._replace(uploader=LOCAL)
    transfers.feed(events.FileStored(file, is_persistent=True, replicas=(ANNA,)))
    lost = FileReport(file, CopyState.ABSENT)
    kept = FileReport(file, CopyState.PERSISTENT)

    assert changes(transfers.receive(*[lost, kept] * 50)) == [()]

    assert FileQuery(file, as_replica=True) in sent(transfers.advance(2))
    assert changes(transfers.receive(kept)) == [(ANNA,)]
