"""
Synchronize the roster statements and the cluster key of two linked nodes.

Each node sends a ``RosterDigest`` when the link opens and whenever its statements
change. If the digests differ, it makes a *pass* over the ranges of statement IDs whose
hashes differ: a ``RosterQuery`` lists the IDs that it has in a range, and the peer
responds with the statements that are not listed. Catching up therefore costs little,
however many statements there are. A node drops statements whose signers it does not
know yet, so it makes another pass whenever either digest has changed since the last one
began. Links are reliable, and a new link starts afresh, so nothing needs a timeout.
"""

from bisect import bisect_right

from msgspec import Struct

from gossipchat.chat.team.sync.keys import ClusterKey
from gossipchat.chat.team.sync.snapshot import RosterSnapshot, bucket_of
from gossipchat.cluster.wire.frames import (
    MAX_QUERY_IDS,
    MAX_STATEMENT_FRAME_BYTES,
    MAX_STATEMENTS_PER_FRAME,
    ROSTER_BUCKET_BYTES,
    ROSTER_BUCKETS,
    RosterDigest,
    RosterQuery,
    RosterStatements,
    SignedKey,
    TeamFrame,
)

PAGE_BYTES = MAX_STATEMENT_FRAME_BYTES
"""Maximum size of the statements in a response. Pages are large, because a new device
evaluates the whole roster again after each one."""

MAX_FIRST_PASSES = 6
"""Number of passes after which a new link counts as caught up, although the digests
keep changing. Each pass reveals the signers of the next lower rank, so even a new
device needs fewer. Only a flood of statements gets here, and it must not stop chat."""

FIRST_ID = bytes(32)
LAST_ID = b"\xff" * 32


class Exchange(Struct):
    """The state of synchronizing roster statements and cluster keys with one peer."""

    key: ClusterKey | None = None
    """The cluster key that the peer last announced. It is retained even if it does not
    match our roster, because a key can arrive before the removal that prompted it has
    been verified."""
    digest: bytes | None = None
    """The hash of its roster statements that the peer last announced."""
    buckets: bytes = b""
    """The hashes of the buckets of statement IDs that came with ``digest``."""
    query: RosterQuery | None = None
    """The peer's query, until we have responded to it."""
    _sent_key: ClusterKey | None = None
    _sent_digest: bytes | None = None
    _compared: tuple[bytes, bytes] | None = None
    """Our digest and the peer's when the latest comparison of statements began."""
    _cursor: bytes = LAST_ID
    """The highest statement ID that the current comparison with the peer has
    covered."""
    _passes: int = 0
    is_awaiting_response: bool = False
    is_new: bool = True
    """Whether we have yet to catch up with the peer for the first time on this link."""

    def is_caught_up(self, snapshot: RosterSnapshot, *, is_verifying: bool) -> bool:
        """
        Return whether our roster includes the statements that the peer has announced.

        Args:
            snapshot: Our roster.
            is_verifying: Whether statements from the peer have yet to be verified.
        """
        if self.digest == snapshot.digest or self._passes > MAX_FIRST_PASSES:
            return True
        is_in_pass = self.is_awaiting_response or self._cursor != LAST_ID
        is_compared = self._compared == (snapshot.digest, self.digest)
        return is_compared and not is_in_pass and not is_verifying

    def announcements(
        self, snapshot: RosterSnapshot, key: ClusterKey | None
    ) -> list[TeamFrame]:
        """
        Return frames announcing our cluster key and roster digest, if they changed.
        """
        frames: list[TeamFrame] = []
        if key is not None and key != self._sent_key:
            self._sent_key = key
            frames.append(SignedKey(encoded=key.encoded))
        if snapshot.digest != self._sent_digest:
            self._sent_digest = snapshot.digest
            frames.append(
                RosterDigest(digest=snapshot.digest, buckets=snapshot.buckets)
            )
        return frames

    def next_query(self, snapshot: RosterSnapshot) -> RosterQuery | None:
        """Return a query to send, if the peer may have statements that we lack."""
        if self.is_awaiting_response or self.digest in (None, snapshot.digest):
            return None
        self._skip_equal_buckets(snapshot)
        digests = (snapshot.digest, self.digest or b"")
        if self._cursor == LAST_ID and digests != self._compared:
            self._compared = digests
            self._passes += 1
            self._cursor = FIRST_ID
            self._skip_equal_buckets(snapshot)
        if self._cursor == LAST_ID:
            return None

        through = self._end_of_run(snapshot, is_equal=False)
        start = bisect_right(snapshot.ids, self._cursor)
        held = snapshot.ids[start : bisect_right(snapshot.ids, through)]
        if len(held) > MAX_QUERY_IDS:
            held = held[:MAX_QUERY_IDS]
            through = held[-1]
        self.is_awaiting_response = True
        return RosterQuery(after=self._cursor, through=through, held=b"".join(held))

    def finish_query(self, through: bytes | None) -> None:
        """
        Record the peer's response to our request for missing roster statements.

        ``through`` is the highest statement ID that the response covered. Pass None if
        the response had to be dropped, so that the same range is requested again.
        """
        self.is_awaiting_response = False
        if through is not None:
            self._cursor = through

    def _skip_equal_buckets(self, snapshot: RosterSnapshot) -> None:
        self._cursor = self._end_of_run(snapshot, is_equal=True)

    def _end_of_run(self, snapshot: RosterSnapshot, *, is_equal: bool) -> bytes:
        """
        Return the last ID in the run of equal, or of unequal, buckets after the cursor.

        The result is the cursor itself if the next bucket is of the other kind.
        """
        end = self._cursor
        for bucket in range(bucket_of(end), ROSTER_BUCKETS):
            last_id = bytes([(bucket + 1) * 256 // ROSTER_BUCKETS - 1]) + LAST_ID[1:]
            if last_id == end:
                continue
            offset = bucket * ROSTER_BUCKET_BYTES
            part = slice(offset, offset + ROSTER_BUCKET_BYTES)
            if (self.buckets[part] == snapshot.buckets[part]) != is_equal:
                break
            end = last_id
        return end


def respond_to(query: RosterQuery, snapshot: RosterSnapshot) -> RosterStatements:
    """
    Build the response to a peer's request for the roster statements that it lacks.

    If they do not all fit, the response says where the next request should resume.
    """
    held = {query.held[start : start + 32] for start in range(0, len(query.held), 32)}
    statements: dict[bytes, None] = {}
    size = 0
    first = bisect_right(snapshot.ids, query.after)
    for index in range(first, bisect_right(snapshot.ids, query.through)):
        if snapshot.ids[index] in held:
            continue
        group = snapshot.with_refutation(snapshot.ids[index], max_bytes=PAGE_BYTES)
        new = [encoded for encoded in group if encoded not in statements]
        size += sum(map(len, new))
        count = len(statements) + len(new)
        is_full = size > PAGE_BYTES or count > MAX_STATEMENTS_PER_FRAME
        if statements and is_full:
            through = snapshot.ids[index - 1]
            return RosterStatements(statements=tuple(statements), through=through)
        statements.update(dict.fromkeys(new))
    return RosterStatements(statements=tuple(statements), through=query.through)
