"""
Anti-entropy: how two nodes find out where they differ without listing all they hold.

The feeds that a node holds are spread over buckets by name. A
``Digest`` has a hash for each bucket. Whoever has another hash for a bucket tells what
it holds in there. So what is equal costs 4 KiB at most, however much it is.
"""

from hashlib import sha256
from zlib import crc32

from gossipchat.types import FeedId
from gossipchat.wire.frames import BUCKET_HASH_BYTES, MAX_BUCKETS, Digest

FEEDS_PER_HASH = 4
"""So many feeds share a hash, while there are buckets enough."""

FULL_REPORT_INTERVAL = 4
"""While feeds change all the time, one in so many differences is told in full."""


class Buckets:
    """
    Hashes over a set of feeds that change.

    A bucket's hash is made from the sum of a SHA-256 over each feed in it: that
    depends on no order, and a change costs one hash (Bellare and Micciancio, 1997).
    """

    def __init__(self) -> None:
        self._feeds: dict[int, dict[FeedId, tuple[int, int]]] = {}
        """By bucket: each feed's hash, and the number of its last change."""
        self._sums: dict[int, int] = {}
        self.size = 0
        """How many feeds there are."""
        self.changes = 0
        """Counts up with every change."""

    def put(self, feed: FeedId, content: bytes) -> None:
        """*feed* has *content* now; empty: it is gone."""
        name = feed.author + feed.epoch.to_bytes(8)
        bucket = crc32(name) % MAX_BUCKETS
        feeds = self._feeds.setdefault(bucket, {})
        self.changes += 1
        self.size += bool(content) - (feed in feeds)
        before, _ = feeds.pop(feed, (0, 0))
        after = int.from_bytes(sha256(name + content).digest()) if content else 0
        self._sums[bucket] = self._sums.get(bucket, 0) + after - before
        if content:
            feeds[feed] = after, self.changes
        elif not feeds:
            del self._feeds[bucket], self._sums[bucket]

    def hashes(self, count: int) -> bytes:
        """*count* hashes in a row; bucket *n* is part of hash number ``n % count``."""
        sums = [0] * count
        for bucket, added in self._sums.items():
            sums[bucket % count] += added
        hashed = (sha256((added % 2**256).to_bytes(32)).digest() for added in sums)
        return b"".join(each[:BUCKET_HASH_BYTES] for each in hashed)

    def differing(self, theirs: bytes, since: int) -> list[FeedId] | None:
        """
        What is in the buckets for which *theirs* has other hashes, and has changed
        after change number *since*. None: all hashes are equal.
        """
        size = BUCKET_HASH_BYTES
        ours = self.hashes(len(theirs) // size)
        if ours == theirs:
            return None
        starts = range(0, len(ours), size)
        differs = [ours[at : at + size] != theirs[at : at + size] for at in starts]
        return [
            feed
            for bucket, feeds in self._feeds.items()
            if differs[bucket % len(differs)]
            for feed, (_, changed) in feeds.items()
            if changed > since
        ]


class DigestExchange:
    """
    When one link is sent a digest of *buckets*, and what is made of its own.

    Both sides send one when the link opens, and later only after changes: an idle link
    is silent. That holds for nodes that differ for good, too, as when one keeps less.
    """

    def __init__(self, buckets: Buckets) -> None:
        self._buckets = buckets
        self.is_due = True
        """Whether a digest is to be sent."""
        self.force_next = False
        """Whether the next tick sends one even though nothing has changed."""
        self._asks = False
        self._differences = 0
        self._sent = 0
        """The number of the last change before our last digest."""
        self._told = 0
        """The same before the peer was last told where we differ."""

    def tick(self) -> None:
        """It is time to compare, if there is a reason."""
        if self.force_next or self._sent != self._buckets.changes:
            self.is_due = self._asks = True
            self.force_next = False

    def digest(self) -> Digest:
        """The one that is due."""
        count = min(1 + self._buckets.size // FEEDS_PER_HASH, MAX_BUCKETS)
        digest = Digest(self._buckets.hashes(count), self._asks)
        self.is_due = self._asks = False
        self._sent = self._buckets.changes
        return digest

    def compare(self, theirs: Digest) -> list[FeedId]:
        """
        Of what the peer must be told. Mostly what has changed since it was last told
        explains a difference; whether it did shows at the next tick.
        """
        changes = self._buckets.changes
        in_full = self._told == changes or self._differences % FULL_REPORT_INTERVAL == 0
        feeds = self._buckets.differing(theirs.hashes, 0 if in_full else self._told)
        if feeds is None:
            self._differences = 0
            return []
        self._differences += 1
        self._told = changes
        self.force_next |= not in_full
        self.is_due |= theirs.wants_reply
        return feeds
