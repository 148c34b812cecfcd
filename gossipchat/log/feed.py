"""
A feed: one author's log since one start of its process, here and at the others.

:class:`Feed` is what a node holds of it, :class:`Author` the one node that appends.

An author that runs twice (a machine cloned in memory), or whose key was stolen, signs
different entries under one id: its feed has forked. What was said before keeps its
name, and each tail is a feed of its own, a *branch* (:func:`branch_of`), which has the
same name on every node, whatever came there first. So no id comes to mean something
else.

What is no history stands in *registers*: feeds of which the last run alone counts, as
in a last-writer-wins register. They have the same epochs after each start, so that they
don't pile up, and are kept in memory alone.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from hashlib import sha256, sha512

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Struct

from gossipchat.log.batch import Batch, sign_batch
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.ranges import NO_RANGES, Ranges
from gossipchat.types import AuthorKey, FeedId

MAX_SEGMENTS = 8
NEWEST_FIRST_ENTRIES = 64
"""Newest entries of each feed that are fetched before all older ones."""

MAX_BRANCHES = 8
"""Of one author. With more, the author is kept but relayed no longer."""

REGISTERS = range(2**62, 2**62 + 64)
"""The epochs of an author's registers."""
REGISTER_ENTRIES = 16
REGISTER_ENTRY_BYTES = 2048

CHANGE_DOMAIN = b"gossipchat room change 1\0"
_EPOCH_DOMAIN = b"gossipchat epoch 1\0"
_BRANCH = struct.Struct(">20s32sQQ32s")
_BRANCH_DOMAIN = b"gossipchat branch 1\0"


class Segment(Struct, frozen=True, order=True):
    """Entries *first* to *last* without a gap, and the hashes at its two ends."""

    first: int
    last: int
    prev: bytes
    """The hash of the entry before *first*, which is not held (or does not exist)."""
    tip: bytes
    """The hash of entry *last*."""

    @classmethod
    def of(cls, run: Batch) -> Segment:
        return cls(run.first, run.last, run.prev, run.tip)


class Feed:
    """
    The segments that a node holds of one feed: normally one, at most 8.

    Only the hashes at the segments' edges are kept. That is enough to chain what
    is new to what is held; what lies inside a segment can no longer be compared.
    """

    def __init__(
        self,
        id: FeedId,
        segments: Iterable[Segment] = (),
        floor: int = 0,
        signed: FeedId | None = None,
    ) -> None:
        """*segments* in any order; neighbours are joined (see ``Segment``)."""
        self.id = id
        self.signed = signed or id
        """What its runs are sealed for: another feed when this is a branch of it."""
        self.floor = floor
        """Nothing at or below it is wanted any more; 0: everything is."""
        self.segments: tuple[Segment, ...] = ()
        """Ascending, never touching."""
        self.corrupt: Sequence[Segment] = ()
        """Runs in them that have rotted on disk. Their lines were shown, so they keep
        their place: no run of another branch may take it."""
        self.ranges = NO_RANGES
        """The numbers in them, without the damaged: what others can be sent."""
        if segments:
            self._keep(*segments)

    def contradicts(self, run: Batch | Segment) -> bool:
        """
        Whether *run*, which begins in a gap, proves a fork: it lies next to a segment
        without chaining to it, or reaches into one (no entry is sealed in two runs).
        """
        return any(
            run.first < one.first <= run.last
            or (one.last + 1 == run.first and one.tip != run.prev)
            or (run.last + 1 == one.first and run.tip != one.prev)
            for one in self.segments
        )

    def holds(self, seq: int) -> bool:
        return self.segment_at(seq) is not None

    def segment_at(self, seq: int) -> Segment | None:
        """The segment that number *seq* is in, if it is held."""
        for segment in self.segments:
            if segment.first <= seq <= segment.last:
                return segment
        return None

    def tip_at(self, seq: int) -> bytes | None:
        """The hash of entry *seq*, if a segment ends there; GENESIS for 0."""
        if (held := self.segment_at(seq)) and held.last == seq:
            return held.tip
        return None if seq else GENESIS

    def add(self, *new: Segment, corrupt: Iterable[Segment] = ()) -> None:
        """Hold *new*, which chain where they touch; note runs that are *damaged*."""
        self.corrupt = (*self.corrupt, *corrupt)
        self._keep(*self.segments, *new)

    def remove(self, part: Segment) -> None:
        """Hold *part* no more, if all of it is held."""
        if (whole := self.segment_at(part.first)) and part.last <= whole.last:
            below = Segment(whole.first, part.first - 1, whole.prev, part.prev)
            above = Segment(part.last + 1, whole.last, part.tip, whole.tip)
            self._keep(below, above, *[one for one in self.segments if one != whole])

    def move(self, first: int, prev: bytes, to: Feed) -> range:
        """Hand over a segment from *first* on, which follows *prev*; its numbers."""
        if not (whole := self.segment_at(first)):
            return range(0)
        rest = Segment(first, whole.last, prev, whole.tip)
        numbers = range(first, whole.last + 1)
        to.add(rest, corrupt=[one for one in self.corrupt if one.first in numbers])
        self.remove(rest)
        return numbers

    def raise_floor(self, floor: int, tip: bytes) -> None:
        """Hold nothing up to *floor*, whose hash is *tip*, and want none of it."""
        self.floor = max(self.floor, floor)
        self.remove(Segment(floor, floor, b"", tip))
        self._keep(*[one for one in self.segments if one.first > floor])

    def _keep(self, *segments: Segment) -> None:
        kept: list[Segment] = []
        for one in sorted([one for one in segments if one.first <= one.last]):
            if kept and kept[-1].last + 1 == one.first:
                kept[-1] = Segment(kept[-1].first, one.last, kept[-1].prev, one.tip)
            else:
                kept.append(one)
        self.segments = tuple(kept)
        self.ranges = Ranges([(one.first, one.last) for one in kept])
        if self.corrupt:
            self.corrupt = sorted(one for one in self.corrupt if self.holds(one.first))
            gaps = Ranges([(one.first, one.last) for one in self.corrupt])
            self.ranges = self.ranges.minus(gaps)


class Author:
    """
    Writes one own feed: knows the next number and the hash to chain it to.

    The epoch must be 64 fresh random bits at each start of the process: then no
    id is ever used twice, whatever became of the disk (docs/protocol.md, "Logs").
    """

    def __init__(self, key: Ed25519PrivateKey, epoch: int) -> None:
        self._key = key
        self.feed = FeedId(AuthorKey(key.public_key().public_bytes_raw()), epoch)
        self.next_seq = 1
        self.tip = GENESIS
        """The hash of the last entry composed."""

    def compose(self, entries: Sequence[Entry]) -> Batch:
        """
        The next *entries* as a sealed run; the tip moves behind them.

        Raises UsageError, and moves nothing, when an entry is out of bounds or they
        are none or more than a run holds (``MAX_BATCH_ENTRIES``, ``MAX_BATCH_BYTES``).
        """
        contents = [entry.encode() for entry in entries]
        run = sign_batch(self._key, self.feed, self.next_seq, self.tip, contents)
        self.tip = run.tip
        self.next_seq = run.last + 1
        return run

    def for_register(self, epoch: int, first: int) -> Author:
        """Who writes our register *epoch* from entry *first* on, which is above 1."""
        writer = Author(self._key, epoch)
        writer.next_seq = first
        writer.tip = b"\xff" * 32  # nobody keeps what was before
        return writer

    def sign_change(self, change: bytes) -> bytes:
        """The signature of a change of a private room's members."""
        return self._key.sign(CHANGE_DOMAIN + change)

    def exchange_key(self) -> X25519PrivateKey:
        """Our key in its X25519 form: the same scalar (RFC 8032, 5.1.5)."""
        scalar = sha512(self._key.private_bytes_raw()).digest()[:32]
        return X25519PrivateKey.from_private_bytes(scalar)

    def start_new_epoch(self, other_tip: bytes) -> None:
        """
        Somebody else writes this very feed (to the hash *other_tip*): leave it.

        The next epoch is made of what the two said last, not drawn: a process that
        was cloned in memory draws the same chances as its twin.
        """
        parts = (_EPOCH_DOMAIN, self.feed.epoch.to_bytes(8), self.tip, other_tip)
        epoch = int.from_bytes(sha256(b"".join(parts)).digest()[:8])
        self.feed = FeedId(self.feed.author, epoch)
        self.next_seq = 1
        self.tip = GENESIS

    def roll_back(self, run: Batch) -> None:
        """
        *run* could not be written and has not left this node: go back to before it.

        All that was composed after it goes with it. Taking back what is already
        gone, or was said in an epoch before this one, does nothing.
        """
        if run.signed == self.feed and run.first < self.next_seq:
            self.next_seq = run.first
            self.tip = run.prev


def branch_of(signed: FeedId, first: int, tip: bytes) -> FeedId:
    """
    The branch of *signed* that begins with the run from *first* to the hash *tip*.

    *signed*: the feed that the author's seals speak of. Sequence numbers stay.
    """
    root = _BRANCH.pack(_BRANCH_DOMAIN, *signed, first, tip)
    return FeedId(signed.author, int.from_bytes(sha256(root).digest()[:8]))
