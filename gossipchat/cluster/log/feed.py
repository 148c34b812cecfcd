"""
Feeds: the signed, append-only logs that devices write.

A device continues its feed after a restart. It begins a new one, with a new random
*epoch*, only if it may have been restored from a backup or cloned.

``Feed`` tracks which parts of a feed a node has. ``Author`` appends to the local feed.

If that goes unnoticed, or if the device's key is stolen, two different entries can be
signed with the same ID. The feed has then *forked*. Entries before the fork keep their
IDs, and each continuation becomes a separate feed, called a *branch*. The ID of a
branch is derived from its first batch (``branch_of``), so it is the same on every node
regardless of which branch arrived first. Entries whose branch of a forked feed is not
known yet are kept in a *provisional* branch.

Entries that other nodes will always need go into a *permanent feed*, which accompanies
the device's ordinary feed. It differs only in that retention never deletes it.

A node also writes the feeds of the devices that it hosts. They have the same epoch as
its own feed, so all of them are continued or abandoned together.

A *register* is a special feed in which only the latest batch matters. Registers hold
state that needs no history, such as presence, and are kept only in memory. They use
fixed epochs, so restarts do not create new ones.
"""

from __future__ import annotations

import hmac
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import sha256
from operator import attrgetter
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.cluster.log.batch import Batch, sign_batch
from gossipchat.cluster.log.entry import DELETION_KEY_BYTES, GENESIS, Entry
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges

MAX_SEGMENTS = 1024
"""Number of separate ranges of entries in a feed at which a node stops accepting
batches that would start another range. A gap is permanent if the other nodes deleted
its entries while this node was away, and a weekly gap makes 520 in ten years."""

PAGE_ENTRIES = 64
"""Number of entries in the pages into which backfill divides a feed. The entries of a
page arrive in ascending order."""

MAX_BRANCHES = 128
"""Number of branches of one feed at which a node accepts no new ones. An honest device
adds a branch each time it writes offline after a snapshot is restored, and then leaves
the feed. Only restoring one snapshot that often within a month reaches the limit."""

MAX_CLOCK_STEP = 256
"""See ``Author.clock_step``."""

PERMANENT_EPOCHS = range(2**61, 2**61 + 2**32)
"""The epochs of permanent feeds. A random epoch is among them once in four billion
times, and its feed then merely does not expire."""

REGISTERS = range(2**62, 2**62 + 64)
"""The epochs that are reserved for registers."""
REGISTER_ENTRIES = 16
"""Maximum number of entries in the value of a register."""
REGISTER_ENTRY_BYTES = 2048
"""Maximum size of each entry in the value of a register."""

_DELETION_DOMAIN = b"gossipchat deletion 1\0"
_DELETION_INPUT = struct.Struct(">QQQ")
"""Epoch, sequence number and order key."""

_EPOCH_DOMAIN = b"gossipchat epoch 1\0"
_PERMANENT_DOMAIN = b"gossipchat permanent 1\0"
_BRANCH_DOMAIN = b"gossipchat branch 1\0"
_BRANCH_INPUT = struct.Struct(">20s32sQQ32s")
"""Domain, author, epoch, first sequence number and a hash."""

_by_last = attrgetter("last")


class Root(NamedTuple):
    """
    The start of a range of entries: its first sequence number and the previous hash.
    """

    first: int
    prev: bytes
    """The tip of the batch before ``first``."""


FEED_START = Root(first=1, prev=GENESIS)


class Segment(Struct, frozen=True, order=True):
    """A range of consecutive batches in a feed, with the hashes at both ends."""

    first: int
    last: int
    prev: bytes
    """The tip of the batch before ``first``."""
    tip: bytes
    """The tip of the batch that ends at ``last``."""

    @classmethod
    def of(cls, batch: Batch) -> Segment:
        """Return the segment that a batch covers."""
        return cls(first=batch.first, last=batch.last, prev=batch.prev, tip=batch.tip)

    @classmethod
    def of_run(cls, run: Sequence[Batch]) -> Segment:
        """Return the segment that consecutive batches cover."""
        start = run[0]
        end = run[-1]
        return cls(first=start.first, last=end.last, prev=start.prev, tip=end.tip)

    @property
    def root(self) -> Root:
        """The point where the segment attaches to the hash chain."""
        return Root(first=self.first, prev=self.prev)


class Feed:
    """
    The parts of one feed that a node has. A feed without gaps has a single segment.

    Only the hashes at the ends of each segment are kept in memory. They are enough to
    check that a new batch chains to its neighbors, but not to compare a batch with
    entries in the middle of a segment.

    Attributes:
        id: The ID that the feed is stored under.
        signed: The ID that its batches were signed for. This differs from ``id`` if the
            feed is a branch.
        floor: The highest sequence number that retention has deleted, or 0. Entries up
            to the floor are not fetched again.
        floor_tip: The tip of the batch that ends at the floor, if it is known.
        floor_order_key: The highest order key that retention has deleted. A later entry
            below the floor was written after a restore, and belongs to another branch.
        root: Where the feed starts, even if retention has deleted that entry.
        segments: The stored segments, sorted and separated by gaps.
        corrupt: The batches within those segments that are corrupt on disk. Their
            messages were already displayed, so they keep their positions, and a batch
            from another branch cannot replace them.
        ranges: The sequence numbers that can be sent to other nodes: all segments,
            minus the corrupt batches.
        last_order_key: The key of the highest stored entry, or 0 if it is unknown.
    """

    def __init__(
        self,
        id: FeedId,
        segments: Iterable[Segment] = (),
        floor: int = 0,
        signed: FeedId | None = None,
        *,
        floor_tip: bytes | None = None,
        floor_order_key: int = 0,
        root: Root | None = None,
        last_order_key: int = 0,
    ) -> None:
        """
        Create a feed from segments in any order. Adjacent segments are merged.

        A branch needs a ``root`` only if it starts before its first segment.
        """
        self.id = id
        self.signed = signed or id
        self.floor = floor
        self.segments: tuple[Segment, ...] = ()
        self.corrupt: Sequence[Segment] = ()
        self.ranges = NO_RANGES
        self.floor_tip = floor_tip
        self.floor_order_key = floor_order_key
        self.root = FEED_START
        self.last_order_key = last_order_key
        self._sample: tuple[int, int] | None = None
        """The sequence number and order key at the start of the latest fetched page."""
        self._pace: float | None = None
        """The growth of the order key per entry within and just after that page."""
        self._before_gap: tuple[int, int] | None = None
        """The sequence number and order key of the latest entry to precede a gap."""
        if self.signed != id:
            segments = list(segments)
            starts = [segment.root for segment in segments]
            self.root = min([root, *starts] if root else starts, default=FEED_START)
        if segments:
            self._set_segments(part for part in segments if part.last > floor)

    @property
    def is_provisional(self) -> bool:
        """Whether this is a branch whose fork point has not been found."""
        return self.id != self.signed and self.id.epoch % 2 == 1

    @property
    def end(self) -> Root:
        """
        The sequence number and previous hash that the feed's next entry would have.
        """
        if self.segments:
            return Root(first=self.segments[-1].last + 1, prev=self.segments[-1].tip)
        if self.floor:
            return Root(first=self.floor + 1, prev=self.floor_tip or b"")
        return self.root

    def fits(self, batch: Batch | Segment) -> bool:
        """Return whether a batch lies in a gap and chains to any adjacent entries."""
        if batch.first <= self.floor:
            return False
        if self.tip_at(batch.first - 1) not in (None, batch.prev):
            return False
        for segment in self.segments:
            if batch.first <= segment.last and segment.first <= batch.last:
                return False
            if batch.last + 1 == segment.first and batch.tip != segment.prev:
                return False
        return True

    def holds(self, seq: int) -> bool:
        """Return whether the node has an entry, even if its copy is corrupt."""
        return self.segment_at(seq) is not None

    def segment_at(self, seq: int) -> Segment | None:
        """Return the segment that contains an entry, if there is one."""
        index = bisect_left(self.segments, seq, key=_by_last)
        if index < len(self.segments) and self.segments[index].first <= seq:
            return self.segments[index]
        return None

    def segment_up_to(self, seq: int) -> Segment | None:
        """
        Return the last segment that starts at or before an entry.

        The entries that retention has deleted count as present.
        """
        segments = list(self.segments)
        if segments and self.floor and segments[0].first == self.floor + 1:
            segments[0] = replace(segments[0], first=1, prev=GENESIS)
        elif self.floor:
            segments.insert(0, Segment(1, self.floor, GENESIS, self.floor_tip or b""))
        return next((part for part in reversed(segments) if part.first <= seq), None)

    def tip_at(self, seq: int) -> bytes | None:
        """
        Return the hash of entry ``seq`` if it ends a segment or is at the floor.

        Sequence number 0 stands for the start of the feed, whose hash is ``GENESIS``.
        """
        segment = self.segment_at(seq)
        if segment is not None and segment.last == seq:
            return segment.tip
        if seq == 0:
            return GENESIS
        return self.floor_tip if seq == self.floor else None

    def expected_tip(self, seq: int) -> bytes | None:
        """
        Return the tip that a missing batch must have if it ends at entry ``seq``.

        It is known if the next batch is stored, or if the batch is stored but corrupt.
        """
        for part in self.corrupt:
            if part.last == seq:
                return part.tip
        following = self.segment_at(seq + 1)
        return following.prev if following and following.first == seq + 1 else None

    def estimate_order_key(self, seq: int) -> float | None:
        """
        Estimate the order key of a missing entry, assuming a steady pace of writing.

        The estimate starts from the latest fetched page, so that a jump of the key
        distorts it only until the next page arrives.

        Returns:
            None if the entry is newer than all stored entries, or the pace is unknown.
        """
        if self._sample is None or self._pace is None or seq > self.ranges.highest:
            return None
        sample_seq, sample_order_key = self._sample
        return sample_order_key - self._pace * (sample_seq - 1 - seq)

    def interpolate_order_key(self, seq: int) -> float | None:
        """
        Estimate the order key of an entry in a gap that is being filled from its start.

        The result is None until entries have arrived on both sides of the gap.
        """
        highest = self.ranges.highest
        if self._before_gap is None or max(seq, self._before_gap[0]) >= highest:
            return None
        known_seq, known_order_key = self._before_gap
        pace = max(0, self.last_order_key - known_order_key) / (highest - known_seq)
        return known_order_key + pace * (seq - known_seq)

    def note_timestamps(self, run: Sequence[Batch]) -> None:
        """Learn the feed's pace from consecutive batches that were just added."""
        last_order_key = run[-1].entries()[-1].order_key
        if run[-1].last == self.ranges.highest:
            self.last_order_key = last_order_key
        elif not self.holds(run[-1].last + 1):
            self._before_gap = (run[-1].last, last_order_key)
        first = run[0].first
        if not self.holds(first - 1):
            self._sample = (first, run[0].entries()[0].order_key)
        if self._sample is not None and run[-1].last > self._sample[0]:
            sample_seq, sample_order_key = self._sample
            self._pace = max(0, last_order_key - sample_order_key) / (
                run[-1].last - sample_seq
            )

    def add(self, *new: Segment, corrupt: Iterable[Segment] = ()) -> None:
        """
        Add segments to the feed, and optionally mark batches as corrupt.

        The caller must have checked that the new segments chain to any adjacent ones.
        """
        self.corrupt = (*self.corrupt, *corrupt)
        self._set_segments([*self.segments, *new])

    def remove(self, part: Segment) -> None:
        """Remove a range of entries. Do nothing unless the feed has all of them."""
        enclosing = self.segment_at(part.first)
        if enclosing is None or part.last > enclosing.last:
            return
        before = Segment(
            first=enclosing.first,
            last=part.first - 1,
            prev=enclosing.prev,
            tip=part.prev,
        )
        after = Segment(
            first=part.last + 1, last=enclosing.last, prev=part.tip, tip=enclosing.tip
        )
        others = [segment for segment in self.segments if segment != enclosing]
        self._set_segments([before, after, *others])

    def repair(self, intact: Segment) -> None:
        """Record that a corrupt batch has been replaced."""
        self.corrupt = [part for part in self.corrupt if part.first != intact.first]
        self._set_segments(self.segments)

    def move(self, part: Segment, to: Feed) -> None:
        """Move a range of stored entries into another feed."""
        moved = range(part.first, part.last + 1)
        to.add(part, corrupt=[batch for batch in self.corrupt if batch.first in moved])
        self.remove(part)

    def raise_floor(self, floor: int, tip: bytes, order_key: int) -> None:
        """
        Remove all entries up to and including entry ``floor``, whose hash is ``tip``.
        """
        self.floor_order_key = max(self.floor_order_key, order_key)
        if floor >= self.floor:
            self.floor = floor
            self.floor_tip = tip
        # Removing the entry at the floor splits its segment, so that the lower part can
        # be discarded below.
        self.remove(Segment(first=floor, last=floor, prev=b"", tip=tip))
        self._set_segments([part for part in self.segments if part.first > floor])

    def _set_segments(self, segments: Iterable[Segment]) -> None:
        """Drop empty segments, merge adjacent ones and update the derived fields."""
        merged: list[Segment] = []
        for segment in sorted([part for part in segments if part.first <= part.last]):
            if merged and merged[-1].last + 1 == segment.first:
                previous = merged[-1]
                merged[-1] = Segment(
                    first=previous.first,
                    last=segment.last,
                    prev=previous.prev,
                    tip=segment.tip,
                )
            else:
                merged.append(segment)
        self.segments = tuple(merged)
        self.ranges = _ranges_of(merged)
        if self.corrupt:
            still_stored = [part for part in self.corrupt if self.holds(part.first)]
            self.corrupt = sorted(still_stored)
            self.ranges = self.ranges.minus(_ranges_of(self.corrupt))


class FeedEnd(NamedTuple):
    """The last entry that a node has written to its own feed."""

    feed: FeedId
    last: int
    tip: bytes

    @classmethod
    def of(cls, batch: Batch) -> FeedEnd:
        """Return the end of a local batch."""
        return cls(feed=batch.signed, last=batch.last, tip=batch.tip)

    def is_current(self, feeds: Mapping[FeedId, Feed]) -> bool:
        """
        Return whether the stored feed ends with this entry and has not forked.

        Otherwise entries were lost, or another process has written to the feed.
        """
        ends = {
            feed.id: feed.end for feed in feeds.values() if feed.signed == self.feed
        }
        return ends == {self.feed: Root(first=self.last + 1, prev=self.tip)}


class Author:
    """
    The writer of a local feed.

    Attributes:
        feed: The ID of the feed that is being written.
        next_seq: The sequence number of the next entry.
        tip: The hash of the last batch, to which the next one is chained.
        clock_step: The amount by which this process advances its order key for each
            entry. It is random, so that a restored snapshot does not repeat the keys of
            the entries that it has lost. References and deletion keys tell the two
            sides of a fork apart by their order keys.
    """

    def __init__(
        self, key: Ed25519PrivateKey, epoch: int, resume: FeedEnd | None = None
    ) -> None:
        """
        Continue the node's feed, or start an empty one.

        Args:
            key: The node's identity key.
            epoch: A random 64-bit number that is new for each start of the process.
                It becomes the feed's epoch unless an existing feed is continued.
            resume: The end of the feed to continue, from ``StoredState.local_end``. It
                is ignored if the node's identity has changed since.
        """
        self._key = key
        self._deletion_secret = hmac.digest(
            key.private_bytes_raw(), _DELETION_DOMAIN, "sha256"
        )
        self.feed = FeedId(AuthorKey(key.public_key().public_bytes_raw()), epoch)
        self.next_seq = 1
        self.tip = GENESIS
        self.clock_step = 1
        self._salt = epoch.to_bytes(8)
        self._permanent: Author | None = None
        self._hosted: dict[AuthorKey, Author] = {}
        if resume is not None and resume.feed.author == self.feed.author:
            self.feed = resume.feed
            self.next_seq = resume.last + 1
            self.tip = resume.tip
            self.clock_step += epoch % MAX_CLOCK_STEP

    @property
    def permanent(self) -> Author:
        """
        The writer of the permanent feed that accompanies ``feed``.

        Its epoch is derived from that of ``feed``, so both are continued or abandoned
        together.
        """
        if self._permanent is None:
            number = _derive_epoch(_PERMANENT_DOMAIN + self.feed.epoch.to_bytes(8))
            epoch = PERMANENT_EPOCHS[number % len(PERMANENT_EPOCHS)]
            self._permanent = Author(self._key, epoch)
        return self._permanent

    def resume_permanent_feed(self, stored: Sequence[Feed]) -> None:
        """
        Continue the permanent feed after a restart, or start a new epoch if it forked.

        Args:
            stored: The stored parts of ``permanent.feed`` and of its branches.
        """
        self._resume(self.permanent, stored)

    def add_hosted(
        self, key: Ed25519PrivateKey, stored: Callable[[FeedId], Sequence[Feed]]
    ) -> Author:
        """
        Return the writer for a device that this node hosts.

        Args:
            key: The hosted device's identity key.
            stored: Returns the stored parts of a feed and of its branches.
        """
        writer = Author(key, self.feed.epoch)
        self._hosted[writer.feed.author] = writer
        self._resume(writer, stored(writer.feed))
        self._resume(writer.permanent, stored(writer.permanent.feed))
        return writer

    def remove_hosted(self, device: AuthorKey) -> None:
        """Forget the writer of a hosted device, and with it the device's key."""
        del self._hosted[device]

    def _resume(self, writer: Author, stored: Sequence[Feed]) -> None:
        for feed in stored:
            if feed.id != writer.feed:
                self.start_new_epoch(feed.end.prev)
                return
            writer.next_seq, writer.tip = feed.end

    def is_writing(self, feed: FeedId) -> bool:
        """Return whether this author, or a device that it hosts, appends to a feed."""
        writer = self._hosted.get(feed.author, self)
        return feed in (writer.feed, writer.permanent.feed)

    def compose(self, entries: Sequence[Entry]) -> Batch:
        """
        Append entries to the feed and return them as a signed batch.

        Raises:
            UsageError: There are no entries, an entry is invalid, or the entries do not
                fit into one batch. The feed is unchanged.
        """
        contents = [entry.encode() for entry in entries]
        batch = sign_batch(self._key, self.feed, self.next_seq, self.tip, contents)
        self.tip = batch.tip
        self.next_seq = batch.last + 1
        return batch

    def continue_after(self, batch: Batch) -> None:
        """Skip past a batch that was signed elsewhere, unless the feed has ended."""
        if batch.signed == self.feed:
            self.tip = batch.tip
            self.next_seq = batch.last + 1

    def for_register(self, epoch: int, first: int) -> Author:
        """
        Return a writer for one of this author's registers.

        Args:
            epoch: The register's epoch, from ``REGISTERS``.
            first: The sequence number to continue from. It must be greater than 1.
        """
        writer = Author(self._key, epoch)
        writer.next_seq = first
        # Nodes discard the earlier values of a register, so there is no chain to check.
        writer.tip = b"\xff" * 32
        return writer

    def deletion_secret(self, account: str = "", generation: int = 0) -> bytes:
        """
        Derive a sender's master secret for deleting their own messages.

        Pass it to ``derive_deletion_key`` to get the key for one message. The secret
        stays the same across restarts.

        Args:
            account: The sender's account. Secrets are shared with the sender's other
                devices, which must not be able to erase the messages of anyone else.
            generation: Increases when one of those devices is removed.
        """
        scope = generation.to_bytes(8) + account.encode()
        return hmac.digest(self._deletion_secret, scope, "sha256")

    @property
    def signing_key(self) -> Ed25519PrivateKey:
        """This node's private identity key, for signing data other than log batches."""
        return self._key

    def start_new_epoch(self, other_tip: bytes) -> None:
        """
        Switch to a new feed because another process is writing to the current one.

        The new epoch is derived from our tip and the other writer's tip. A random epoch
        would not work, because a cloned process generates the same random numbers. The
        salt keeps a disk snapshot that is restored twice from choosing one epoch twice.
        """
        seed = _EPOCH_DOMAIN + self.feed.epoch.to_bytes(8) + self.tip + other_tip
        epoch = _derive_epoch(seed + self._salt)
        for writer in (self, *self._hosted.values()):
            writer.feed = FeedId(writer.feed.author, epoch)
            writer.next_seq = 1
            writer.tip = GENESIS
            writer._permanent = None

    def roll_back(self, batch: Batch) -> None:
        """
        Discard a batch that could not be persisted, and all batches composed after it.

        None of those batches may have left the node. The call does nothing if the batch
        was already discarded or belongs to an earlier epoch.
        """
        author = self._hosted.get(batch.signed.author, self)
        for writer in (author, author.permanent):
            if batch.signed == writer.feed and batch.first < writer.next_seq:
                writer.next_seq = batch.first
                writer.tip = batch.prev


def is_permanent(batch: Batch) -> bool:
    """Return whether a batch belongs to a permanent feed, or to a branch of one."""
    return batch.signed.epoch in PERMANENT_EPOCHS


def derive_deletion_key(secret: bytes, signed_id: EntryId, order_key: int) -> bytes:
    """
    Derive the per-message key that a sender reveals to authorize deleting a message.

    Args:
        secret: The result of ``Author.deletion_secret`` on the device that sent it.
        signed_id: The message's ID, with the epoch that it was signed for.
        order_key: Its order key, which tells apart the branches of a forked feed.
    """
    message = _DELETION_INPUT.pack(signed_id.epoch, signed_id.seq, order_key)
    return hmac.digest(secret, message, "sha256")[:DELETION_KEY_BYTES]


def branch_of(signed: FeedId, first: int, first_hash: bytes) -> FeedId:
    """
    Derive the ID of a branch from its first batch.

    A branch has its own epoch, but its entries keep their sequence numbers. The epoch
    is even, which distinguishes it from that of a provisional branch.

    Args:
        signed: The feed that the batch was signed for.
        first: The sequence number of the batch's first entry.
        first_hash: The batch's tip.
    """
    seed = _BRANCH_INPUT.pack(_BRANCH_DOMAIN, *signed, first, first_hash)
    return FeedId(signed.author, _derive_epoch(seed) & ~1)


def provisional_branch_of(signed: FeedId, root: Root) -> FeedId:
    """Derive an ID, with an odd epoch, for entries whose fork point is not known."""
    seed = _BRANCH_INPUT.pack(_BRANCH_DOMAIN, *signed, *root)
    return FeedId(signed.author, _derive_epoch(seed) | 1)


def _derive_epoch(seed: bytes) -> int:
    return int.from_bytes(sha256(seed).digest()[:8])


def _ranges_of(segments: Iterable[Segment]) -> Ranges:
    return Ranges([(segment.first, segment.last) for segment in segments])
