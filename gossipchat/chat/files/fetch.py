"""
One attempt to fetch the missing blocks of a file from whichever members have it.

A fetch asks a few members at a time whether they have the file, starting with those
most likely to have it. It requests blocks from one *source* at a time, because each
sender adds its own queueing delay to our downlink. Every source gets a trial, and the
fastest is used from then on, so a member that sends slowly or not at all cannot stall a
download.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from math import inf

from msgspec import Struct, field

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.events import Effect, WriteBlocks
from gossipchat.chat.files.format import is_valid_chunk, is_valid_page
from gossipchat.chat.files.messages import BlockRequest, CopyState, FileBlock, FileQuery
from gossipchat.chat.files.reference import CHUNK_BYTES, FileRef
from gossipchat.cluster.effects import Count

QUERIES_PER_ROUND = 3
"""Number of members that are asked at a time whether they have the file. The uploader
and the replicas are asked first."""

QUERY_INTERVAL = 1.0
"""Seconds after which more members are asked, even if a source has been found."""

QUERY_TIMEOUT = 15.0

TRIAL_DURATION = 2.0
"""Seconds for which the speed of a source is measured before choosing again."""

TRIALS_PER_RETRIAL = 5
"""One in this many speed trials measures the source that was measured longest ago, in
case it has become faster."""

SOURCE_TIMEOUT = 30.0
"""Seconds after which a source that has delivered nothing is dropped."""

MIN_REQUESTED = 2
MAX_REQUESTED = 32
"""Maximum number of blocks that are requested from a source or not yet written. This
is 2 MiB, and limits what is fetched twice after a crash."""

MAX_REQUESTED_BY_RELAY = 8
"""Replaces ``MAX_REQUESTED`` if the blocks pass through a relay, which may have to
buffer them."""

MAX_BLOCK_LATENCY = 1.0
"""Seconds within which a requested block should arrive. If it takes longer, fewer
blocks are requested from its source at a time."""


class _Source(Struct):
    requested: dict[int, float] = field(default_factory=dict)
    """The time at which each outstanding block was requested."""
    window: int = MIN_REQUESTED
    active_at: float = 0.0
    speed: float = inf
    """The number of blocks that the source delivered when its speed was last measured,
    or infinity if it has not been measured."""
    measured_at: float = -inf


class FileFetch:
    """
    The state of one attempt to fetch a file.

    Args:
        file: The file.
        missing: One byte for each chunk, which is 1 if the chunk is needed.
        candidates: The members to ask, most promising first.
        channels: The transfer connections to other members.
        effects: The list to which effects are appended.

    Attributes:
        has_advanced: Whether any chunk has arrived in this attempt.
    """

    def __init__(
        self,
        file: FileRef,
        missing: bytes,
        candidates: Iterable[AuthorKey],
        channels: TransferChannels,
        effects: list[Effect],
    ) -> None:
        self.file = file
        self.has_advanced = False
        self._channels = channels
        self._effects = effects
        self._missing = bytearray(missing)
        self._missing_count = missing.count(1)
        self._pages: dict[int, bytes] = {}
        self._unwritten: list[tuple[int, bytes]] = []
        self._writing = 0

        self._candidates = deque(candidates)
        self._queried_at: dict[AuthorKey, float] = {}
        self._next_query_at = -inf
        self._sources: dict[AuthorKey, _Source] = {}
        self._current: AuthorKey | None = None
        self._trial_count = 0
        self._trial_blocks = 0
        self._trial_ends_at = inf

    @property
    def received_bytes(self) -> int:
        """The bytes of plaintext that have arrived, to within one chunk."""
        chunks = self.file.chunk_count - self._missing_count
        return min(self.file.size, chunks * CHUNK_BYTES)

    @property
    def has_source(self) -> bool:
        """Whether a member is known to have the file."""
        return bool(self._sources)

    @property
    def is_complete(self) -> bool:
        """Whether every block has been written."""
        return not self._missing_count and self._is_flushed

    @property
    def is_exhausted(self) -> bool:
        """
        Whether this attempt has run out of members to fetch the file from.

        This becomes true only after all received blocks have been written.
        """
        has_hope = self._sources or self._queried_at or self._candidates
        return not has_hope and self._is_flushed

    @property
    def _is_flushed(self) -> bool:
        return not self._unwritten and not self._writing

    def advance(self, max_blocks: int, now: float) -> None:
        """
        Write received blocks, look for members with the file, and request more blocks.

        Args:
            max_blocks: This fetch's share of the blocks that may be in memory.
            now: The current time in seconds.
        """
        if self._unwritten and not self._writing:
            # Blocks accumulate during a write, so a busy disk gets larger writes.
            self._writing = len(self._unwritten)
            self._effects.append(WriteBlocks(self.file, tuple(self._unwritten)))
            self._unwritten = []
        if not self._missing_count:
            return
        if now >= self._next_query_at or not (self._sources or self._queried_at):
            self._ask_more_members(now)
        if self._current not in self._sources or now >= self._trial_ends_at:
            self._choose_source(now)
        if self._current is not None:
            self._request_blocks(self._current, max_blocks, now)

    def expire(self, now: float) -> None:
        """Give up on the members that have not responded in time."""
        for peer, queried_at in list(self._queried_at.items()):
            if now - queried_at > QUERY_TIMEOUT:
                self.drop(peer)
        for peer, source in list(self._sources.items()):
            if source.requested and now - source.active_at > SOURCE_TIMEOUT:
                self.drop(peer)

    def drop(self, peer: AuthorKey) -> None:
        """
        Stop using a member as a source for this attempt, and ignore its responses.
        """
        self._queried_at.pop(peer, None)
        self._sources.pop(peer, None)

    def handle_report(self, peer: AuthorKey, copy_state: CopyState) -> None:
        """Record whether a member has the file."""
        if copy_state not in (CopyState.CACHED, CopyState.PERSISTENT):
            self.drop(peer)
        elif self._queried_at.pop(peer, None) is not None:
            self._sources[peer] = _Source()

    def handle_written(self) -> None:
        """Record that file storage has finished the current write."""
        self._writing = 0

    def handle_block(self, peer: AuthorKey, block: FileBlock, now: float) -> None:
        """
        Verify a received block and queue it for writing.

        If the block is invalid, its sender is no longer used as a source.
        """
        source = self._sources.get(peer)
        if source is None or block.number not in source.requested:
            return
        latency = now - source.requested.pop(block.number)
        change = 1 if latency < MAX_BLOCK_LATENCY else -1
        source.window = min(max(source.window + change, MIN_REQUESTED), MAX_REQUESTED)
        source.active_at = now
        if not self._is_needed(block.number):
            return
        if not self._is_valid(block):
            if block.data:
                self._effects.append(Count("dropped.file_block_corrupt"))
            self.drop(peer)
            return
        if peer == self._current:
            self._trial_blocks += 1
        self._accept(block)

    # --- Blocks -----------------------------------------------------------------------

    def _is_needed(self, number: int) -> bool:
        if number < len(self._missing):
            return bool(self._missing[number])
        return number not in self._pages and self._lists_missing_chunk(number)

    def _lists_missing_chunk(self, page: int) -> bool:
        chunks = self.file.chunks_of(page)
        return self._missing.find(1, chunks.start, chunks.stop) >= 0

    def _is_valid(self, block: FileBlock) -> bool:
        if block.number >= len(self._missing):
            return is_valid_page(self.file, block.number, block.data)
        page = self._pages[self.file.page_of(block.number)]
        return is_valid_chunk(self.file, block.number, block.data, page)

    def _accept(self, block: FileBlock) -> None:
        self._unwritten.append((block.number, block.data))
        if block.number >= len(self._missing):
            self._pages[block.number] = block.data
            return
        self.has_advanced = True
        self._missing[block.number] = 0
        self._missing_count -= 1
        page = self.file.page_of(block.number)
        if not self._lists_missing_chunk(page):
            del self._pages[page]

    def _needed_blocks(self) -> Iterator[int]:
        """
        Yield the numbers of the blocks to request next.

        These are the missing chunks. A chunk cannot be verified without its index page,
        so the sequence ends with the first page that is missing.
        """
        chunk = self._missing.find(1)
        while chunk >= 0:
            page = self.file.page_of(chunk)
            if page not in self._pages:
                yield page
                return
            yield chunk
            chunk = self._missing.find(1, chunk + 1)

    def _request_blocks(self, peer: AuthorKey, max_blocks: int, now: float) -> None:
        source = self._sources[peer]
        window = min(source.window, max(max_blocks, MIN_REQUESTED))
        if not self._channels.is_direct(peer):
            window = min(window, MAX_REQUESTED_BY_RELAY)
        room = window - len(source.requested) - len(self._unwritten) - self._writing
        # Requesting several blocks at a time saves CPU time on both sides.
        if room < max(1, window // 4):
            return

        taken = {block for item in self._sources.values() for block in item.requested}
        free = (block for block in self._needed_blocks() if block not in taken)
        numbers = tuple(islice(free, room))
        if not source.requested:
            source.active_at = now
            # If every remaining block is pending at an earlier source, request those
            # blocks again instead of waiting.
            numbers = numbers or tuple(islice(self._needed_blocks(), room))
        if numbers:
            source.requested.update(dict.fromkeys(numbers, now))
            self._channels.send(peer, BlockRequest(self.file, numbers), now)

    # --- Sources ----------------------------------------------------------------------

    def _ask_more_members(self, now: float) -> None:
        self._next_query_at = now + QUERY_INTERVAL
        for _ in range(min(QUERIES_PER_ROUND, len(self._candidates))):
            peer = self._candidates.popleft()
            self._queried_at[peer] = now
            self._channels.send(peer, FileQuery(self.file), now)

    def _choose_source(self, now: float) -> None:
        sources = self._sources
        if self._current is not None and self._current in sources:
            sources[self._current].speed = self._trial_blocks
            sources[self._current].measured_at = now
        if not sources:
            self._current = None
            return
        self._trial_count += 1
        self._trial_blocks = 0
        self._trial_ends_at = now + TRIAL_DURATION
        if self._trial_count % TRIALS_PER_RETRIAL == 0:
            self._current = min(sources, key=lambda peer: sources[peer].measured_at)
        else:
            self._current = max(sources, key=lambda peer: sources[peer].speed)
