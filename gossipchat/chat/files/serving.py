"""Serve file blocks to other members, reading no faster than each can receive."""

from collections import Counter, deque
from collections.abc import Container

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.events import BlocksRead, Effect, ReadBlocks
from gossipchat.chat.files.messages import (
    BlockRequest,
    CopyState,
    FileBlock,
    FileReport,
)
from gossipchat.chat.files.reference import MAX_BLOCK_BYTES, FileRef
from gossipchat.cluster.effects import Count

MAX_REQUESTERS = 128

MAX_REQUESTED_BLOCKS = 256
"""Maximum number of blocks that one member can be waiting for."""

MAX_BLOCKS_PER_READ = 8
"""Maximum number of blocks in one disk read. This limits the time that the reactor
spends on the result."""

MAX_READING_PER_PEER = 16
MAX_READING = 64
"""Maximum number of blocks that file storage is reading, for all members together."""


class BlockServer:
    """
    Queue other members' requests for file blocks, and answer them from disk.

    Args:
        channels: The transfer connections to other members.
        stored: A live view of the files on disk.
        effects: The list to which effects are appended.
    """

    def __init__(
        self,
        channels: TransferChannels,
        stored: Container[FileRef],
        effects: list[Effect],
    ) -> None:
        self._channels = channels
        self._stored = stored
        self._effects = effects
        self._requests: dict[AuthorKey, deque[tuple[FileRef, int]]] = {}
        self._reading: Counter[AuthorKey] = Counter()

    def handle_request(
        self, peer: AuthorKey, request: BlockRequest, now: float
    ) -> None:
        """
        Queue a member's request for blocks of a file.

        If the file is not stored here or too many requests are queued, the member gets
        an empty block, which makes it try another source.
        """
        file = request.file
        queue = self._requests.get(peer, deque())
        has_room = len(queue) + len(request.numbers) <= MAX_REQUESTED_BLOCKS and (
            peer in self._requests or len(self._requests) < MAX_REQUESTERS
        )
        if not request.numbers or max(request.numbers) >= file.block_count:
            self._effects.append(Count("dropped.transfer_malformed"))
        elif file in self._stored and has_room:
            queue.extend((file, number) for number in request.numbers)
            self._requests[peer] = queue
        else:
            self._channels.send(peer, FileBlock(file, request.numbers[0], b""), now)

    def handle_read(self, result: BlocksRead, now: float) -> None:
        """Send the blocks that file storage has read."""
        request = result.request
        peer = request.peer
        self._reading -= Counter({peer: len(request.numbers)})
        if request.file not in self._stored:
            self._channels.send(peer, FileReport(request.file, CopyState.ABSENT), now)
        elif self._channels.has_path(peer):
            for number, data in zip(request.numbers, result.blocks, strict=True):
                block = FileBlock(request.file, number, data or b"")
                self._channels.send(peer, block, now)
            size = sum(len(data) for data in result.blocks if data)
            self._effects.append(Count("file_bytes.sent", size))

    def forget(self, peer: AuthorKey) -> None:
        """Drop the queued block requests of a member whose connection has been lost."""
        self._requests.pop(peer, None)

    def read_ahead(self, now: float) -> None:
        """Start disk reads for requested blocks, as far as the send windows allow."""
        for peer in list(self._requests):
            while peer in self._requests and (count := self._readable_blocks(peer)):
                self._read(peer, count, now)
        if self._requests:
            self._channels.wait_for_room()

    def _readable_blocks(self, peer: AuthorKey) -> int:
        reading = self._reading[peer]
        if reading >= MAX_READING_PER_PEER or self._reading.total() >= MAX_READING:
            return 0
        room = -(-self._channels.room_for(peer) // MAX_BLOCK_BYTES) - reading
        return max(0, min(room, MAX_BLOCKS_PER_READ))

    def _read(self, peer: AuthorKey, count: int, now: float) -> None:
        queue = self._requests.pop(peer)
        file, _ = queue[0]
        numbers: list[int] = []
        while queue and len(numbers) < count and queue[0][0] == file:
            numbers.append(queue.popleft()[1])
        if queue:
            self._requests[peer] = queue  # Go to the back of the queue.
        if file in self._stored:
            self._reading[peer] += len(numbers)
            self._effects.append(ReadBlocks(file, tuple(numbers), peer))
        else:
            self._channels.send(peer, FileReport(file, CopyState.ABSENT), now)
