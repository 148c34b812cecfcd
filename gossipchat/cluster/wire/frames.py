"""
The frames that gossipchat nodes exchange over links.

A link is a TLS connection on the cluster port. Each frame is a 32-bit big-endian length
followed by the msgpack array ``[type, *fields]``. This protocol is not shared with
Serf, so it uses modern msgpack, with separate types for bytes and strings.

Frames of an unknown type are skipped and extra fields are ignored, so that different
versions can run in one cluster (docs/reference/wire-format.md). Frames are validated
both when they are encoded and when they are decoded, so other code can rely on the
limits declared here.

To add a frame, define a class with an unused tag and add it to ``Frame``. Membership
handles the frames in ``MembershipFrame``, routing handles those in ``RoutingFrame``,
the key-value store those in ``KeyValueFrame``, the team those in ``TeamFrame``, the
node those in ``InviteFrame``, and replication receives the rest. ``TransferSegment``
and ``SegmentAck`` belong on transfer connections, and are dropped on links.
"""

from enum import IntEnum
from itertools import chain, count
from typing import Annotated, Any, Self, get_args

import msgpack
import msgspec
from msgspec import Meta, Struct

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import MAX_SEQ, AuthorKey, FeedId, NodeName
from gossipchat.cluster.wire.go_codec import MAX_NAME_BYTES, check_array_lengths

LENGTH_BYTES = 4

MAX_FRAME_BYTES = 1024 * 1024
"""Maximum size of a frame. A larger frame closes the link."""

MAX_FIRST_FRAME_BYTES = 4096
"""Maximum size of a frame from a peer that has not authenticated yet."""

MAX_EVIDENCE_BYTES = 512 * 1024
"""Maximum total size of the statements in an ``Evidence`` frame."""

MAX_BATCHES_PER_FRAME = 64
MAX_MULTI_BATCH_BYTES = 20_480
"""Maximum total size of the batches in a frame that has more than one. A frame is
verified without yielding to the reactor, so this must take only a few milliseconds. A
page of short messages fits, so that backfill verifies one signature for it."""

MAX_FEEDS_PER_FRAME = 512
"""Maximum number of feeds or authors that one frame lists."""

MAX_RANGES = 64
"""Maximum number of ranges per feed. A node that has more advertises the newest."""

MAX_FLOOR_SOURCES = 32
"""Maximum number of devices through which a floor is passed on in a team."""

HISTORY_LOOKBACKS = (0.1, 0.3, 1.0, 3.0, 10.0)
"""The seconds before a join that ``FeedRanges.earlier_history`` describes."""

MAX_BUCKETS = 256
BUCKET_HASH_BYTES = 16

NONCE_BYTES = 8

MAX_CLAIMS = 256
"""Maximum length of each list in a ``Claims`` frame."""

MAX_ROUTED_PARTS = 32
"""Maximum number of messages in a ``Routed`` frame."""

MAX_ROUTED_BYTES = 1400
"""Maximum total size of the messages in a ``Routed`` frame: the size of one packet."""

MAX_QUERY_IDS = 512
"""Maximum number of statement IDs in a ``RosterQuery`` frame."""

ROSTER_BUCKETS = 64
"""The number of equal ranges of statement IDs that a ``RosterDigest`` has hashes of."""
ROSTER_BUCKET_BYTES = 8

MAX_STATEMENTS_PER_FRAME = 512
MAX_STATEMENT_FRAME_BYTES = 262_144
"""Maximum total size of the roster statements in a frame. It equals the maximum size of
one statement."""

SIGNED_KEY_BYTES = 160

FINGERPRINT_BYTES = 16
"""Length of the key prefix by which invite codes and envelopes name a device."""

MAX_INVITE_REPLY_BYTES = 1_000_000

MAX_SEGMENT_PARTS = 8
MAX_SEGMENT_BYTES = 262_144
"""Maximum total size of the parts in a ``TransferSegment`` frame."""

MAX_KEY_BYTES = 512
MAX_VALUE_BYTES = 30_000
"""Maximum sizes of a key, in UTF-8, and of a value in the key-value store."""

MAX_ROW_EXTENSION_BYTES = 1024

MAX_ROWS_PER_FRAME = 256

FOREVER = 2**53
"""The time of expiry, in Unix milliseconds, of what never expires."""

ROW_BUCKETS = 256
ROW_HASH_BYTES = 8
"""The number of buckets of the key-value store, and the length of a row's fingerprint
and of a bucket's hash."""

MAX_COPIES = 16
"""Number of differing copies of the key-value store that a summary names."""

MAX_BUCKETS_PER_REQUEST = 32
MAX_FINGERPRINTS_PER_BUCKET = 4096

MAX_ITEMS = 4_096
"""Maximum length of an array, and maximum number of arrays and maps in a frame. One
megabyte of empty containers would otherwise take 64 MB of memory."""

Bounds = tuple[tuple[int, int], ...]
Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
Hash = Annotated[bytes, Meta(min_length=32, max_length=32)]
Seq = Annotated[int, Meta(ge=0, le=MAX_SEQ)]
U63 = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_U32 = Annotated[int, Meta(ge=0, lt=2**32)]
_Epoch = Annotated[int, Meta(ge=0)]
_Name = Annotated[NodeName, Meta(max_length=MAX_NAME_BYTES)]
_Nonce = Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
_Message = Annotated[bytes, Meta(min_length=1, max_length=2048)]
_Authors = Annotated[tuple[Key, ...], Meta(max_length=MAX_FEEDS_PER_FRAME)]


class ArrayMessage(Struct, frozen=True, array_like=True):
    """Base class for messages encoded as arrays. Fields with defaults are optional."""

    def is_valid(self) -> bool:
        """Check the constraints that the field annotations cannot express."""
        return True


# --- Link management ------------------------------------------------------------------


class Hello(ArrayMessage, frozen=True, tag=0):
    """The handshake frame, with which each side proves that it has the cluster key."""

    version: _U32
    mac: Hash
    """An HMAC-SHA256 over the TLS exporter value and the identities of both sides."""
    name: _Name
    has_log: bool = True
    """Whether the sender stores logs. If not, the link is only for membership."""
    is_team: bool = False
    """Whether the sender is in a team. If so, the team's ID determines the MAC's key,
    and the link is not used until both sides have sent a positive ``Verdict``."""
    is_transfer: bool = False
    """Whether this is a transfer connection, which carries files, instead of a link."""
    wants_acks: bool = False
    """Whether the receiver should confirm its input with ``LinkAck`` frames."""


class Close(ArrayMessage, frozen=True, tag=8):
    """The sender is closing the link. The reason determines when the peer redials."""

    reason: Annotated[str, Meta(max_length=64)]


class Clock(ArrayMessage, frozen=True, tag=24):
    """
    A frame that carries the sender's wall time, as either a request or a response.

    Nodes exchange this frame periodically, so it also serves as a keepalive.
    """

    request_id: U63
    """A number chosen by the requester, which the response repeats."""
    wall_ms: Annotated[int, Meta(ge=0, le=2**53)]
    """Milliseconds since the Unix epoch."""
    is_response: bool = False


class LinkAck(ArrayMessage, frozen=True, tag=25):
    """
    Acknowledge the bytes received on a link, for a peer that cannot observe TCP acks.
    """

    received_bytes: Annotated[int, Meta(ge=0, le=2**53)]
    """The number of bytes received on the link so far, including the hello frame."""


class Verdict(ArrayMessage, frozen=True, tag=52):
    """
    Tell the peer of a new link whether the sender's team roster includes that peer.
    """

    is_admitted: bool
    is_removed: bool = False
    """Whether the sender is not on its own roster, and therefore admits nobody."""


class Evidence(ArrayMessage, frozen=True, tag=53):
    """
    Roster statements that prove whether one end of a new link belongs to the team.
    """

    statements: tuple[bytes, ...]

    def is_valid(self) -> bool:
        """Return whether the roster statements fit in ``MAX_EVIDENCE_BYTES``."""
        return sum(map(len, self.statements)) <= MAX_EVIDENCE_BYTES


# --- Replication ----------------------------------------------------------------------


class FeedRanges(ArrayMessage, frozen=True):
    """The entries of one feed that a node has or wants."""

    author: Key
    epoch: _Epoch
    floor: Seq
    """The highest sequence number that the sender's retention has deleted, or 0."""
    bounds: Annotated[tuple[Seq, ...], Meta(max_length=2 * MAX_RANGES)]
    """The ranges, flattened to ``low, high, low, high, ...``."""
    tip: Annotated[bytes, Meta(max_length=8)] = b""
    """The first 8 bytes of the hash of the highest entry, or empty if unknown."""
    signed: _Epoch | None = None
    """If the feed is a branch, the epoch that its batches were signed for."""
    order_key: Annotated[int, Meta(ge=0)] = 0
    """In a ``Have`` frame, the timestamp of the feed's last entry, or 0 if unknown. The
    receiver fetches the feeds with the newest entries first."""
    history: Seq = 0
    """In the answer to a digest with ``ms_since_join``, the last entry that the sender
    had, or knew to have expired, before the receiver joined."""
    floor_order_key: Annotated[int, Meta(ge=0)] = 0
    """In ``Have`` and ``Lack``, the highest timestamp of an entry up to ``floor``."""
    floor_sources: Annotated[tuple[Key, ...], Meta(max_length=MAX_FLOOR_SOURCES)] = ()
    """In a team's ``Lack``, the devices through which the sender learned ``floor``."""
    earlier_history: (
        Annotated[tuple[Seq, ...], Meta(max_length=len(HISTORY_LOOKBACKS))] | None
    ) = None
    """In ``Have``, what ``history`` would be if the receiver had joined sooner by each
    of ``HISTORY_LOOKBACKS``. It is None if that would make no difference."""

    @classmethod
    def of(
        cls,
        feed: FeedId,
        ranges: Bounds,
        floor: int = 0,
        tip: bytes = b"",
        signed: int | None = None,
        order_key: int = 0,
        *,
        floor_order_key: int = 0,
    ) -> Self:
        """Build an instance from a feed ID and ``(low, high)`` pairs."""
        return cls(
            author=feed.author,
            epoch=feed.epoch,
            floor=floor,
            bounds=tuple(chain.from_iterable(ranges)),
            tip=tip,
            signed=signed,
            order_key=order_key,
            floor_order_key=floor_order_key,
        )

    @property
    def feed(self) -> FeedId:
        """The ID of the feed."""
        return FeedId(self.author, self.epoch)

    @property
    def ranges(self) -> Bounds:
        """The ranges as inclusive ``(low, high)`` pairs."""
        return tuple(zip(self.bounds[::2], self.bounds[1::2], strict=True))

    def is_valid(self) -> bool:
        """Check that the ranges are positive, ascending and separated by gaps."""
        if len(self.bounds) % 2 != 0:
            return False
        lowest_allowed = 1
        for low, high in self.ranges:
            if not lowest_allowed <= low <= high:
                return False
            lowest_allowed = high + 2
        return True


class _FeedList(ArrayMessage, frozen=True):
    feeds: Annotated[tuple[FeedRanges, ...], Meta(max_length=MAX_FEEDS_PER_FRAME)]

    def is_valid(self) -> bool:
        return all(map(FeedRanges.is_valid, self.feeds))


class Have(_FeedList, frozen=True, tag=1):
    """Advertise entries that the sender has."""

    fresh: bool = False
    """Whether this announces live entries, which another neighbor is expected to push
    to the receiver. This corresponds to Plumtree's IHAVE message."""


class Want(_FeedList, frozen=True, tag=2):
    """Request entries from the receiver."""

    urgent: bool = False
    """Whether to send these entries first, for example because a user is waiting."""


class Lack(_FeedList, frozen=True, tag=4):
    """
    A response to ``Want`` that lists the requested entries the sender cannot supply.

    An item without ranges is unsolicited, and passes on another member's floor.
    """


class Batches(ArrayMessage, frozen=True, tag=3):
    """Signed batches, exactly as their authors encoded them."""

    batches: Annotated[tuple[bytes, ...], Meta(max_length=MAX_BATCHES_PER_FRAME)]
    branch: _Epoch | None = None
    """If the sender stores the batches in a branch, the epoch of that branch. This only
    tells the receiver which of its requests the frame answers."""

    def is_valid(self) -> bool:
        """
        Check that no batch is empty and that a multi-batch frame is not too large.
        """
        sizes = [len(batch) for batch in self.batches]
        return all(sizes) and (len(sizes) == 1 or sum(sizes) <= MAX_MULTI_BATCH_BYTES)


class Graft(ArrayMessage, frozen=True, tag=5):
    """Ask the receiver to push new batches by these authors from now on."""

    authors: _Authors


class Prune(ArrayMessage, frozen=True, tag=6):
    """Ask the receiver to announce new batches by these authors, but not push them."""

    authors: _Authors


class Digest(ArrayMessage, frozen=True, tag=7):
    """
    Hashes that summarize the sender's inventory, one for each group of feeds.

    The receiver compares the hashes with its own. For each hash that differs, it
    advertises its feeds in that group.
    """

    hashes: bytes
    """The concatenated 16-byte hashes, one for each group of feeds."""
    wants_reply: bool = False
    """Whether the receiver should respond with its own digest."""
    day_hashes: bytes = b""
    """In a link's first digest, as many hashes again, with the feeds grouped by the day
    of their last entry. The receiver skips the feeds in the groups that match."""
    ms_since_join: U63 | None = None
    """If the sender's database is new, the milliseconds from its join until the link
    opened. See ``FeedRanges.history``."""
    question: U63 = 0
    """If not 0, a serial number that asks the receiver to advertise all that differs,
    including the entries that it is about to push."""
    answer: U63 = 0
    """If not 0, the ``question`` for which the sender has finished advertising."""
    is_fetching: bool = False
    """In an answer, whether the sender may soon have more to advertise, because it is
    catching up itself."""

    def is_valid(self) -> bool:
        """Check that there are between 1 and ``MAX_BUCKETS`` complete hashes."""
        hash_count, remainder = divmod(len(self.hashes), BUCKET_HASH_BYTES)
        if len(self.day_hashes) not in (0, len(self.hashes)):
            return False
        return 1 <= hash_count <= MAX_BUCKETS and remainder == 0


# --- Membership -----------------------------------------------------------------------


class ClaimKind(IntEnum):
    """What a ``ShortClaim`` says about a member."""

    ALIVE = 0
    SUSPECT = 1
    PAUSED = 2
    """The member is a suspect whose host still accepts connections."""
    DEAD = 3
    """The member was declared dead or, if it is its own accuser, has left."""
    CRASHED = 4
    """The member's process is known to have exited."""


class ShortClaim(Struct, frozen=True, array_like=True):
    """A claim about a member whose address and tags the receiver already has."""

    kind: ClaimKind
    name: _Name
    incarnation: _U32
    by: _Name
    """The accuser. This is empty if the member is alive."""
    checksum: _U32 = 0
    """If the member is alive, a CRC-32 of its address, versions and tags."""


class Claims(ArrayMessage, frozen=True, tag=35):
    """A batch of changes to the member list."""

    messages: Annotated[tuple[_Message, ...], Meta(max_length=MAX_CLAIMS)] = ()
    """Alive messages and Serf intents, encoded as in a packet."""
    short_claims: Annotated[tuple[ShortClaim, ...], Meta(max_length=MAX_CLAIMS)] = ()
    wanted: Annotated[tuple[_Name, ...], Meta(max_length=MAX_CLAIMS)] = ()
    """The members whose complete alive messages the sender needs."""
    is_heal: bool = False
    """Whether the frame ends a partition, so that the receiver forwards it at once.
    Only the short alive claims of such a frame count."""

    def is_valid(self) -> bool:
        """Check that each accuser's name would also fit in a memberlist message."""
        accusers = {claim.by for claim in self.short_claims}
        encoded = (name.encode(errors="surrogateescape") for name in accusers)
        return all(len(name) <= MAX_NAME_BYTES for name in encoded)


class Verify(ArrayMessage, frozen=True, tag=36):
    """Ask the receiver to check whether a member has crashed."""

    nonce: _Nonce
    name: _Name
    incarnation: _U32


class Verified(ArrayMessage, frozen=True, tag=37):
    """The response to the ``Verify`` frame with the same nonce."""

    nonce: _Nonce
    gone: bool
    """Whether the member's address refuses connections and does not respond."""


# --- Routing --------------------------------------------------------------------------


class Routed(ArrayMessage, frozen=True, tag=40):
    """
    A packet that is forwarded for a member that cannot be reached directly over UDP.
    """

    origin: Key
    target: Key
    serial: _U32
    """A number chosen by the origin, by which the target recognizes a second copy."""
    parts: Annotated[
        tuple[_Message, ...], Meta(min_length=1, max_length=MAX_ROUTED_PARTS)
    ]
    """The messages, each encoded as in a memberlist packet."""
    address_hash: _U32
    """The CRC-32 of the address that the packet was sent to, as ``host:port``."""

    def is_valid(self) -> bool:
        """Check that the messages would fit in a packet."""
        return sum(map(len, self.parts)) <= MAX_ROUTED_BYTES


class LinkQuery(ArrayMessage, frozen=True, tag=41):
    """Ask a relay about the state of its link to a member."""

    nonce: _U32
    target: Key


class LinkReport(ArrayMessage, frozen=True, tag=42):
    """The response to the ``LinkQuery`` with the same nonce."""

    nonce: _U32
    is_acknowledged: bool
    """Whether the link is open and the member's host is acknowledging its data."""


class Keepalive(ArrayMessage, frozen=True, tag=43):
    """A request or response that keeps a link's NAT mapping alive, and tests it."""

    is_response: bool = False


class StartPushPull(ArrayMessage, frozen=True, tag=44):
    """
    Ask a member behind a relay to start a push/pull, as the sender cannot dial it.
    """


class AddressQuery(ArrayMessage, frozen=True, tag=45):
    """
    Ask a relay whether it lists a member as live at a given address.

    The relay responds with the same frame, with ``is_confirmed`` set.
    """

    target: Key
    address_hash: _U32
    is_confirmed: bool | None = None
    """The relay's response, or None in a request."""


# --- Teams ----------------------------------------------------------------------------


class RosterDigest(ArrayMessage, frozen=True, tag=48):
    """A hash of the IDs of all roster statements that the sender stores."""

    digest: Hash
    buckets: Annotated[bytes, Meta(max_length=ROSTER_BUCKETS * ROSTER_BUCKET_BYTES)] = (
        b""
    )
    """The concatenated hashes of the IDs in each bucket. A bucket without a hash is
    assumed to differ."""


class RosterQuery(ArrayMessage, frozen=True, tag=49):
    """
    Request the roster statements that the sender lacks in a range of IDs.

    The range excludes ``after`` and includes ``through``.
    """

    after: Hash
    through: Hash
    held: Annotated[bytes, Meta(max_length=32 * MAX_QUERY_IDS)]
    """The concatenated statement IDs in the requested range that the sender already
    has."""


class RosterStatements(ArrayMessage, frozen=True, tag=50):
    """Roster statements, exactly as their signers encoded them."""

    statements: Annotated[
        tuple[Annotated[bytes, Meta(min_length=96)], ...],
        Meta(max_length=MAX_STATEMENTS_PER_FRAME),
    ]
    through: Hash | None = None
    """In a response to ``RosterQuery``, the highest statement ID that the response
    covers."""

    def is_valid(self) -> bool:
        """Return whether the roster statements fit in ``MAX_STATEMENT_FRAME_BYTES``."""
        return sum(map(len, self.statements)) <= MAX_STATEMENT_FRAME_BYTES


class SignedKey(ArrayMessage, frozen=True, tag=51):
    """Tell a team member which signed cluster key the sender has selected."""

    encoded: Annotated[
        bytes, Meta(min_length=SIGNED_KEY_BYTES, max_length=SIGNED_KEY_BYTES)
    ]

    def __repr__(self) -> str:
        return "SignedKey()"


# --- Invites --------------------------------------------------------------------------


class InviteQuery(ArrayMessage, frozen=True, tag=60):
    """
    Carries a joining device's encrypted request to the device that invited it.

    The joining device sends it to any member, which forwards it over a link.
    """

    inviter: Annotated[
        bytes, Meta(min_length=FINGERPRINT_BYTES, max_length=FINGERPRINT_BYTES)
    ]
    payload: Annotated[bytes, Meta(max_length=MAX_INVITE_REPLY_BYTES)]
    """The encrypted request. Only a server that is waiting to join accepts a large one
    from a stranger, because its approval arrives as a request."""
    ticket: _U32 = 0
    """On a link, a number chosen by the sender, which the reply repeats."""
    is_forwarded: bool = False
    """Whether a member has already forwarded the request. If so, it may be forwarded
    again only over an existing link."""


class InviteDelivery(IntEnum):
    """
    Whether a join request reached the inviter, and if not, why.

    A member that forwards the request can lie about this.
    """

    DELIVERED = 0
    OFFLINE = 1
    UNKNOWN_INVITER = 2
    BUSY = 3


class InviteReply(ArrayMessage, frozen=True, tag=61):
    """
    Carries the inviter's response to a joining device, or reports a failed delivery.
    """

    delivery: InviteDelivery
    payload: Annotated[bytes, Meta(max_length=MAX_INVITE_REPLY_BYTES)] = b""
    """The inviter's encrypted response, if the request was delivered."""
    ticket: _U32 = 0


# --- Transfer connections -------------------------------------------------------------


class TransferSegment(ArrayMessage, frozen=True, tag=70):
    """
    A frame on a file transfer connection, holding whole or partial messages.

    The messages are defined in ``gossipchat.chat.files.messages``.
    """

    token: _Nonce
    """An unpredictable value, which the receiver repeats in a ``SegmentAck``."""
    parts: Annotated[tuple[bytes, ...], Meta(max_length=MAX_SEGMENT_PARTS)]
    is_partial: bool = False
    """Whether the last part continues in the first part of the next segment."""

    def is_valid(self) -> bool:
        """Return whether the segment's parts fit in ``MAX_SEGMENT_BYTES``."""
        return sum(map(len, self.parts)) <= MAX_SEGMENT_BYTES


class SegmentAck(ArrayMessage, frozen=True, tag=71):
    """Acknowledge every ``TransferSegment`` frame up to the one with this token."""

    token: _Nonce


# --- The key-value store --------------------------------------------------------------

_WallMs = Annotated[int, Meta(ge=0, le=FOREVER)]
OrderKey = Annotated[int, Meta(ge=0)]
RowKey = Annotated[str, Meta(min_length=1, max_length=MAX_KEY_BYTES)]


class Row(ArrayMessage, frozen=True, gc=False):
    """The latest known write of one key. See ``gossipchat.cluster.kv.rows``."""

    key: RowKey
    value: Annotated[bytes, Meta(max_length=MAX_VALUE_BYTES)] | None
    """The value, or None in a tombstone."""
    order_key: OrderKey
    run: U63
    """A random number that the writer chose when its process started."""
    expires_ms: _WallMs
    """The writer's wall time at which the value expires. It is 0 in a tombstone."""
    horizon_ms: _WallMs
    """The latest time of expiry of this value and of all that it has replaced."""
    writer: Annotated[str, Meta(max_length=MAX_NAME_BYTES)] = ""
    """The writer's member name. It is empty in a tombstone, to keep that small."""
    written_ms: _WallMs = 0
    """The writer's wall time at the write."""
    is_owned: bool = False
    """Whether the value can be read only while its run is a live member."""
    extension: Annotated[bytes, Meta(max_length=MAX_ROW_EXTENSION_BYTES)] = b""
    """The fields of later releases. They stay encoded, so that every release forwards,
    hashes and saves the same bytes."""

    @property
    def version(self) -> tuple[int, int]:
        """What decides between two writes of a key. The higher version wins."""
        return (self.order_key, self.run)

    def is_valid(self) -> bool:
        """Check that the texts fit in UTF-8, and that the times suit the value."""
        if (self.value is None) != (self.expires_ms == 0):
            return False
        if self.expires_ms > self.horizon_ms:
            return False
        return is_valid_key(self.key) and _fits_in_utf8(self.writer, MAX_NAME_BYTES)


def is_valid_key(key: str) -> bool:
    """Return whether a key of the store is Unicode text that fits the limit."""
    return _fits_in_utf8(key, MAX_KEY_BYTES)


def _fits_in_utf8(text: str, max_bytes: int) -> bool:
    try:
        return len(text.encode()) <= max_bytes
    except UnicodeEncodeError:
        return False


class StoreCopy(ArrayMessage, frozen=True):
    """The rows that some member has offered. See ``gossipchat.cluster.kv.copies``."""

    hash: Annotated[int, Meta(ge=0)]
    """The XOR of the rows' fingerprints."""
    order_key: OrderKey
    """The highest among the rows, or the highest possible if the member was loaded."""
    awaited_from: Key | None
    """That member, or None if the sender has all of those rows, or later ones."""


class Summary(ArrayMessage, frozen=True, tag=80):
    """Invite the receiver to request the rows of the buckets that differ."""

    hashes: bytes
    """The concatenated hashes of all buckets, or empty if the sender has no rows."""
    is_fetching: bool
    """Whether the sender has just started, and may be about to get more rows."""
    wall_ms: _WallMs
    is_loaded: bool = False
    copies: Annotated[tuple[StoreCopy, ...], Meta(max_length=MAX_COPIES)] = ()
    """The copies that the sender knows of, unless it is loaded."""
    is_backed: bool | None = None
    """False if the sender is loaded, but neither has a data directory nor has loaded
    from a member that is backed. Release 1.0.0 does not say."""

    def is_valid(self) -> bool:
        """Check the number of hashes."""
        return len(self.hashes) in (0, ROW_BUCKETS * ROW_HASH_BYTES)


class BucketRequest(ArrayMessage, frozen=True):
    """One bucket of a ``RowsRequest``."""

    index: Annotated[int, Meta(ge=0, lt=ROW_BUCKETS)]
    fingerprints: Annotated[
        bytes, Meta(max_length=MAX_FINGERPRINTS_PER_BUCKET * ROW_HASH_BYTES)
    ]
    """The concatenated fingerprints of rows that the sender already has."""


class RowsRequest(ArrayMessage, frozen=True, tag=81):
    """Request the rows of some buckets, apart from those that the sender has."""

    buckets: Annotated[
        tuple[BucketRequest, ...], Meta(max_length=MAX_BUCKETS_PER_REQUEST)
    ]

    def is_valid(self) -> bool:
        """Check that the fingerprints are complete, and that no bucket is repeated."""
        if any(len(each.fingerprints) % ROW_HASH_BYTES for each in self.buckets):
            return False
        return len({each.index for each in self.buckets}) == len(self.buckets)


class RowsKind(IntEnum):
    """Why the rows of a ``Rows`` frame were sent."""

    CHANGED = 0
    """They have just changed at the sender, and the receiver passes them on."""
    REQUESTED = 1
    """They answer a ``RowsRequest``, and more will follow."""
    LAST_REQUESTED = 2


class Rows(ArrayMessage, frozen=True, tag=82):
    """Rows for the receiver to merge, and then to acknowledge."""

    serial: U63
    """The number of this frame among those of its type on the link, from 1."""
    rows: Annotated[tuple[Row, ...], Meta(max_length=MAX_ROWS_PER_FRAME)]
    kind: RowsKind

    def is_valid(self) -> bool:
        """Check each row."""
        return all(map(Row.is_valid, self.rows))


class RowsAck(ArrayMessage, frozen=True, tag=83):
    """Acknowledge every ``Rows`` frame up to the one with this serial number."""

    serial: U63
    is_stored: bool
    """Whether the sender has stored those rows or later ones, unless they expired."""
    delay_ms: U63
    """The time between the arrival of the last of those frames and this ack."""
    wall_ms: _WallMs


class UnknownFrame(Struct, frozen=True):
    """A placeholder for a frame or datagram whose type this version does not know."""

    kind: int


MembershipFrame = Claims | Verify | Verified
_ReplicationFrame = Have | Want | Lack | Batches | Graft | Prune | Digest
HopMessage = Routed | LinkQuery | LinkReport
"""The routing frames that can also be sent as datagrams."""
RoutingFrame = HopMessage | Keepalive | StartPushPull | AddressQuery
TeamFrame = RosterDigest | RosterQuery | RosterStatements | SignedKey
AdmissionFrame = Verdict | Evidence
_LinkFrame = Hello | Close | Clock | LinkAck | AdmissionFrame
InviteFrame = InviteQuery | InviteReply
KeyValueFrame = Summary | RowsRequest | Rows | RowsAck
Frame = (
    _LinkFrame
    | _ReplicationFrame
    | MembershipFrame
    | RoutingFrame
    | TeamFrame
    | InviteFrame
    | KeyValueFrame
    | TransferSegment
    | SegmentAck
    | UnknownFrame
)


def classes_by_tag(union: object) -> dict[object, Any]:
    """
    Index the classes of a union for ``read_array``. Call this at import time.

    msgspec analyzes a class when it first reads it, and crashes the process if the
    threads of two members do so at once. The analysis is therefore done here.
    """
    for cls in get_args(union):
        msgspec.msgpack.Decoder(cls)
    return {cls.__struct_config__.tag: cls for cls in get_args(union)}


_CLASSES_BY_TAG = classes_by_tag(Frame)

# These frames carry every request and file. They contain no names, so msgspec alone can
# handle them, which copies their contents once instead of three or four times.
_TransferFrame = TransferSegment | SegmentAck
_TRANSFER_ENCODER = msgspec.msgpack.Encoder()
_TRANSFER_DECODER: msgspec.msgpack.Decoder[_TransferFrame] = msgspec.msgpack.Decoder(
    _TransferFrame
)
_TRANSFER_STARTS = tuple(
    _TRANSFER_ENCODER.encode(frame)[:2]
    for frame in (TransferSegment(token=b"", parts=()), SegmentAck(token=b""))
)
"""The header of the array, and the type."""


# --- Encoding and decoding ------------------------------------------------------------


def encode_frame(frame: Frame) -> bytes:
    """
    Encode a frame, including its length prefix.

    Raises:
        UsageError: The receiver would reject the frame.
    """
    if isinstance(frame, _TransferFrame) and _is_within_limits(frame):
        body = _TRANSFER_ENCODER.encode(frame)
    else:
        body = pack_array(frame)
    if len(body) > MAX_FRAME_BYTES:
        raise UsageError(
            f"frame is too large: {len(body)} bytes, and the limit is {MAX_FRAME_BYTES}"
        )
    return len(body).to_bytes(LENGTH_BYTES) + body


def decode_frame(body: bytes) -> Frame:
    """
    Decode a frame whose length prefix has been removed.

    Raises:
        DecodeError: The frame is malformed or exceeds a limit.
    """
    array = unpack_array(body)
    tag = array[0]
    if tag not in _CLASSES_BY_TAG:
        return UnknownFrame(tag)
    frame: Frame = read_array(array, _CLASSES_BY_TAG[tag])
    return frame


def take_frame(buffer: bytearray, limit: int = MAX_FRAME_BYTES) -> Frame | None:
    """
    Remove the first frame from a link's receive buffer and decode it.

    Returns:
        The frame, or None if it has not been received completely.

    Raises:
        DecodeError: The frame is malformed, or its length prefix exceeds ``limit``. The
            caller must close the link.
    """
    if len(buffer) < LENGTH_BYTES:
        return None
    length = int.from_bytes(buffer[:LENGTH_BYTES])
    if length > limit:
        raise DecodeError("frame", f"{length} bytes", f"at most {limit}")
    end = LENGTH_BYTES + length
    if len(buffer) < end:
        return None
    try:
        with memoryview(buffer)[LENGTH_BYTES:end] as body:
            if buffer.startswith(_TRANSFER_STARTS, LENGTH_BYTES, end):
                return _decode_transfer_frame(body)
            return decode_frame(bytes(body))
    finally:
        del buffer[:end]


def _is_within_limits(frame: _TransferFrame) -> bool:
    if isinstance(frame, TransferSegment) and len(frame.parts) > MAX_SEGMENT_PARTS:
        return False
    return len(frame.token) == NONCE_BYTES and frame.is_valid()


def _decode_transfer_frame(body: memoryview) -> _TransferFrame:
    try:
        frame = _TRANSFER_DECODER.decode(body)
    except (msgspec.DecodeError, UnicodeError) as exc:
        raise DecodeError("transfer frame", str(exc), "valid fields") from None
    if not frame.is_valid():
        expected = f"at most {MAX_SEGMENT_BYTES} bytes of parts"
        raise DecodeError("TransferSegment", f"{len(body)} bytes", expected)
    return frame


def pack_array(message: Struct, *header: object) -> bytes:
    """
    Encode a message as the msgpack array ``[type, *header, *fields]``.

    Raises:
        UsageError: The receiver would reject the message.
    """
    name = type(message).__name__
    if not isinstance(message, ArrayMessage):
        raise UsageError(f"cannot send {name}: it has no wire format")
    array = msgspec.to_builtins(message, builtin_types=(bytes,))
    tag, *fields = array
    try:
        # Apply the same validation as the receiver.
        read_array(array, type(message))
        items = [tag, *header, *fields]
        return bytes(msgpack.packb(items, unicode_errors="surrogateescape"))
    except (DecodeError, UnicodeError, OverflowError) as exc:
        raise UsageError(f"cannot send {name}: {exc}") from None


def read_array(array: object, cls: type[ArrayMessage]) -> Any:
    """
    Validate the array ``[type, *fields]`` and convert it to an instance of ``cls``.

    Raises:
        DecodeError: A field is missing or invalid.
    """
    try:
        message = msgspec.convert(array, cls, builtin_types=(bytes,))
    except (msgspec.ValidationError, UnicodeError) as exc:
        raise DecodeError(cls.__name__, str(exc), "valid fields") from None
    if not message.is_valid():
        raise DecodeError(cls.__name__, array, "valid fields")
    return message


def unpack_array(body: bytes) -> tuple[Any, ...]:
    """
    Decode a msgpack array whose first item is a type number.

    This uses ``msgpack`` rather than msgspec because member names need not be UTF-8.

    Raises:
        DecodeError: The input is not such an array, or it exceeds ``MAX_ITEMS``.
    """
    counter = count()

    def count_container(container: object) -> object:
        if next(counter) >= MAX_ITEMS:
            raise ValueError
        return container

    try:
        check_array_lengths(body)
        array = msgpack.unpackb(
            body,
            use_list=False,
            list_hook=count_container,
            object_hook=count_container,
            ext_hook=lambda code, content: None,
            max_array_len=MAX_ITEMS,
            unicode_errors="surrogateescape",
        )
    except (ValueError, TypeError):
        array = None
    if type(array) is tuple and array and type(array[0]) is int and array[0] >= 0:
        return array
    raise DecodeError("frame", body, "one msgpack array that starts with a type")
