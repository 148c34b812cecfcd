"""
Anti-entropy: find the differences between two nodes without listing all their feeds.

Each node assigns its feeds to buckets by ID and sends a ``Digest`` frame with one hash
per group of buckets. If a hash differs from its own, the receiver advertises the feeds
in that group. Comparing two identical inventories therefore takes a few kilobytes,
regardless of their size.

After a night offline, nearly every bucket has a feed that differs, and also contains
idle feeds, such as those of former members. The first digest on a link therefore hashes
the same feeds a second time, grouped by the day of their last entry. A feed is
advertised only if both of its groups differ, which leaves out most idle feeds. A feed
that differs changes the hash of any group that it is in, so a wrong date costs traffic
but cannot hide a difference.
"""

from collections.abc import Container
from hashlib import sha256
from typing import NamedTuple
from zlib import crc32

from gossipchat.base.types import FeedId
from gossipchat.cluster.log.clock import COUNTER_BITS
from gossipchat.cluster.replication.config import LONG_AGO
from gossipchat.cluster.wire.frames import BUCKET_HASH_BYTES, MAX_BUCKETS, Digest

FEEDS_PER_HASH = 4
"""Average number of feeds per hash, until a digest reaches its maximum size."""

FULL_REPORT_INTERVAL = 4
"""While our feeds keep changing, one in this many digest mismatches makes us advertise
all feeds in the differing buckets, instead of only the recently changed ones."""

MISMATCH_RETRIES = 2
"""Number of times that a comparison is repeated if the digests differ and our feeds do
not change. The advertisements that should have resolved it may have been lost."""

_ORDER_KEY_PER_DAY = 86_400_000 << COUNTER_BITS


class _FeedHash(NamedTuple):
    value: int
    day: int
    version: int
    """The value of ``Buckets.version`` when the feed last changed."""


class _Sums:
    """
    A sum of SHA-256 hashes for each bucket.

    A sum does not depend on order, and updating one feed costs a single hash (Bellare
    and Micciancio, "A New Paradigm for Collision-free Hashing", 1997).
    """

    def __init__(self) -> None:
        self._sums: dict[int, int] = {}

    def add(self, bucket: int, value: int) -> None:
        total = self._sums.pop(bucket, 0) + value
        if total:
            self._sums[bucket] = total

    def hashes(self, count: int) -> bytes:
        """Hash ``count`` groups of buckets. Bucket ``n`` is in group ``n % count``."""
        totals = [0] * count
        for bucket, total in self._sums.items():
            totals[bucket % count] += total
        return b"".join(
            sha256((total % 2**256).to_bytes(32)).digest()[:BUCKET_HASH_BYTES]
            for total in totals
        )

    def differing(self, theirs: bytes) -> set[int]:
        """Return the buckets in the groups for which another node's hash differs."""
        size = BUCKET_HASH_BYTES
        count = len(theirs) // size
        ours = self.hashes(count)
        if ours == theirs:
            return set()
        differs = [
            ours[offset : offset + size] != theirs[offset : offset + size]
            for offset in range(0, len(ours), size)
        ]
        return {bucket for bucket in range(MAX_BUCKETS) if differs[bucket % count]}


class Buckets:
    """
    Incrementally updated hashes over a set of feeds.

    Attributes:
        by_id: The feeds' hashes, in buckets that depend on their IDs.
        by_day: The same hashes, in buckets that depend on when the feeds last changed.
        size: The number of feeds.
        version: A counter that increases with every change.
    """

    def __init__(self) -> None:
        """Start with no feeds."""
        self._feeds_by_bucket: dict[int, dict[FeedId, _FeedHash]] = {}
        self.by_id = _Sums()
        self.by_day = _Sums()
        self.size = 0
        self.version = 0

    def put(
        self, feed: FeedId, content: bytes, last_order_key: int | None = None
    ) -> None:
        """
        Set the bytes that summarize a feed. Empty content removes the feed.

        Args:
            feed: The feed's ID.
            content: The summary.
            last_order_key: The key of the feed's last entry, or None if nodes with the
                same summary may disagree on it.
        """
        name = feed.author + feed.epoch.to_bytes(8)
        arbitrary_day, bucket = divmod(crc32(name), MAX_BUCKETS)
        day = (
            arbitrary_day
            if last_order_key is None
            else last_order_key // _ORDER_KEY_PER_DAY
        )
        day %= MAX_BUCKETS
        feeds = self._feeds_by_bucket.setdefault(bucket, {})
        self.version += 1

        if feed in feeds:
            previous = feeds.pop(feed)
            self.by_id.add(bucket, -previous.value)
            self.by_day.add(previous.day, -previous.value)
            self.size -= 1
        if content:
            value = int.from_bytes(sha256(name + content).digest())
            feeds[feed] = _FeedHash(value=value, day=day, version=self.version)
            self.by_id.add(bucket, value)
            self.by_day.add(day, value)
            self.size += 1
        if not feeds:
            del self._feeds_by_bucket[bucket]

    def differing(self, theirs: Digest, since: int) -> list[FeedId] | None:
        """
        Compare another node's hashes with ours.

        Args:
            theirs: The other node's digest.
            since: Only report feeds that changed after this version.

        Returns:
            Our feeds that may differ, or None if the inventories are equal.
        """
        buckets = self.by_id.differing(theirs.hashes)
        if not buckets:
            return None
        days: Container[int] = range(MAX_BUCKETS)
        if theirs.day_hashes:
            days = self.by_day.differing(theirs.day_hashes)
        return [
            feed
            for bucket, feeds in self._feeds_by_bucket.items()
            if bucket in buckets
            for feed, feed_hash in feeds.items()
            if feed_hash.version > since and feed_hash.day in days
        ]


class DigestExchange:
    """
    Decide when to send a digest over one link, and handle the neighbor's digests.

    Both sides send a digest when the link opens. After that, a node sends one only if
    its inventory has changed, if its last one was not answered, or a few times after a
    mismatch. An idle link therefore soon carries no digests, even if the two nodes
    differ permanently, for example because one retains less history.

    Attributes:
        is_due: Whether the next flush should include a digest.
        force_next: Whether the next tick sends a digest even if nothing has changed.
        asked_at: When ``ask`` was last called.
        owed_answer: The neighbor's question that the next digest answers, or 0.
        is_peer_fetching: Whether the neighbor's latest answer said ``is_fetching``.
        has_dropped_offers: Whether we have had to forget, since ``asked_at``, some of
            what the neighbor has advertised.
    """

    def __init__(self, buckets: Buckets) -> None:
        """Schedule the initial digest for a new link."""
        self._buckets = buckets
        self.is_due = True
        self.force_next = False
        self.asked_at = LONG_AGO
        self.is_peer_fetching = False
        self.has_dropped_offers = False
        self._question = 0
        self._sent_question = 0
        self._last_answer = 0
        self.owed_answer = 0
        self._is_answer_partial = False
        self._is_first = True
        self._wants_floors = True
        self._wants_reply = False
        self._is_unanswered = True
        self._retries_left = MISMATCH_RETRIES
        self._consecutive_mismatches = 0
        self._version_at_last_digest = 0
        self._version_at_last_report = 0

    def tick(self) -> None:
        """Schedule a digest if one is needed. Call this method periodically."""
        has_changed = self._version_at_last_digest != self._buckets.version
        if not (has_changed or self.force_next or self._is_unanswered):
            if not self._consecutive_mismatches or not self._retries_left:
                return
            self._retries_left -= 1
        self.is_due = True
        self._wants_reply = True
        self._is_unanswered = True
        self.force_next = False

    def ask(self, now: float) -> None:
        """Schedule a digest that the neighbor must answer."""
        self.asked_at = now
        self.has_dropped_offers = False
        self._question += 1
        self.force_next = True
        self.tick()

    def ask_for_floors(self) -> None:
        """Schedule a digest that the neighbor answers like a link's first one."""
        self._wants_floors = True
        self.is_due = True

    def has_answered(self, since: float) -> bool:
        """Return whether the neighbor has advertised all that it had at some time."""
        return self.asked_at >= since and self._last_answer == self._question

    @property
    def has_ever_answered(self) -> bool:
        """Whether the neighbor has answered any question on this link."""
        return self._last_answer > 0

    def is_ready(self, *, is_advertising: bool) -> bool:
        """
        Return whether to send a digest now.

        An answer follows the advertisements that the neighbor's digest caused, so that
        it also tells the neighbor that there are no more.
        """
        return self.is_due and (self._is_first or not is_advertising)

    def take_digest(self, *, is_fetching: bool = False) -> Digest:
        """
        Build the digest that is due, and mark it as sent.

        Args:
            is_fetching: What to say about this node if the digest answers a question.
        """
        count = min(1 + self._buckets.size // FEEDS_PER_HASH, MAX_BUCKETS)
        digest = Digest(
            hashes=self._buckets.by_id.hashes(count),
            wants_reply=self._wants_reply,
            day_hashes=self._buckets.by_day.hashes(count)
            if self._wants_floors
            else b"",
            question=self._question if self._question > self._sent_question else 0,
            answer=self.owed_answer,
            is_fetching=is_fetching or self._is_answer_partial,
        )
        self._sent_question = self._question
        self.owed_answer = 0
        self._is_answer_partial = False
        self._is_first = False
        self._wants_floors = False
        self.is_due = False
        self._wants_reply = False
        if self._version_at_last_digest != self._buckets.version:
            self._retries_left = MISMATCH_RETRIES
        self._version_at_last_digest = self._buckets.version
        return digest

    def skip(self, theirs: Digest) -> None:
        """Handle the neighbor's digest without comparing it, because we are busy."""
        self._note_requests(theirs)
        self._is_answer_partial |= bool(theirs.question)
        self.force_next = True

    def compare(self, theirs: Digest) -> list[FeedId]:
        """
        Handle the neighbor's digest and return the feeds to advertise to it.

        A mismatch is usually caused by recent changes, so the result usually includes
        only the feeds that changed since the previous comparison. The next tick then
        compares again, in case an older feed also differs.
        """
        self._is_unanswered = False
        self._note_requests(theirs)

        version = self._buckets.version
        is_full_report = (
            bool(theirs.question)
            or self._version_at_last_report == version
            or self._consecutive_mismatches % FULL_REPORT_INTERVAL == 0
        )
        since = 0 if is_full_report else self._version_at_last_report
        feeds = self._buckets.differing(theirs, since)
        if feeds is None:
            self._retries_left = MISMATCH_RETRIES
            self._consecutive_mismatches = 0
            return []

        self._consecutive_mismatches += 1
        self._version_at_last_report = version
        if not is_full_report:
            self.force_next = True
        return feeds

    def _note_requests(self, theirs: Digest) -> None:
        self.is_due |= theirs.wants_reply or bool(theirs.question)
        self.owed_answer = theirs.question or self.owed_answer
        if 0 < theirs.answer <= self._sent_question:
            self._last_answer = theirs.answer
            self.is_peer_fetching = theirs.is_fetching
