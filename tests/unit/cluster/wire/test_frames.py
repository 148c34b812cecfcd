"""Tests for link frames: their format, their limits and forward compatibility."""

from random import Random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import MAX_SEQ, AuthorKey, FeedId, NodeName
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.frames import (
    MAX_FRAME_BYTES,
    FeedRanges,
    Frame,
    Have,
    decode_frame,
    encode_frame,
    take_frame,
)
from tests.unit.cluster.wire import strategies

KEY = AuthorKey(bytes(32))
HASH = bytes(32)
ANN = NodeName("ann")

HELLO, HAVE, WANT, BATCHES = range(4)
PRUNE, DIGEST, CLOSE = range(6, 9)
SUMMARY = 80
ROWS_REQUEST = 81
ROWS = 82
SEGMENT = 70
TOKEN = bytes(frames.NONCE_BYTES)


def raw_frame(*items: object) -> bytes:
    """Encode the body of a frame without validation."""
    body: bytes = msgpack.packb(items)
    return body


def raw_have(*bounds: float, author: bytes = KEY, floor: int = 0) -> bytes:
    return raw_frame(HAVE, [[author, 1, floor, bounds]])


def have(*ranges: tuple[int, int]) -> Have:
    return Have((FeedRanges.of(FeedId(KEY, 1), ranges),))


@pytest.mark.full
@given(st.lists(strategies.link_frames, max_size=5), st.randoms(use_true_random=False))
def test_frames_round_trip_when_received_in_arbitrary_chunks(
    sent: list[Frame], rng: Random
) -> None:
    stream = b"".join(map(encode_frame, sent))
    buffer = bytearray()
    received: list[Frame] = []

    while stream:
        size = rng.randint(1, len(stream))
        buffer += stream[:size]
        stream = stream[size:]
        while frame := take_frame(buffer):
            received.append(frame)

    assert received == sent


def test_frame_encodings_match_the_documented_format() -> None:
    feed = FeedId(KEY, epoch=7)
    feeds = (
        FeedRanges.of(feed, ((2, 5), (9, 9)), floor=1, floor_order_key=4),
        FeedRanges.of(feed, (), tip=HASH[:8], signed=3, order_key=6),
    )
    raw_feeds = [
        [KEY, 7, 1, [2, 5, 9, 9], b"", None, 0, 0, 4, [], None],
        [KEY, 7, 0, [], HASH[:8], 3, 6, 0, 0, [], None],
    ]
    wall_ms = 1_800_000_000_000
    cases: list[tuple[Frame, list[object]]] = [
        (
            frames.Hello(1, HASH, NodeName("é\udcff")),
            [0, 1, HASH, "é\udcff", True, False, False, False],
        ),
        (frames.TransferSegment(HASH[:8], (b"a",)), [70, HASH[:8], [b"a"], False]),
        (frames.SegmentAck(HASH[:8]), [71, HASH[:8]]),
        (frames.Verdict(is_admitted=True), [52, True, False]),
        (frames.Evidence((b"a",)), [53, [b"a"]]),
        (Have(feeds, fresh=False), [1, raw_feeds, False]),
        (frames.Want(feeds, urgent=True), [2, raw_feeds, True]),
        (frames.Batches((b"a", b"bc")), [3, [b"a", b"bc"], None]),
        (frames.Batches((b"a",), branch=8), [3, [b"a"], 8]),
        (frames.Lack(feeds), [4, raw_feeds]),
        (frames.Graft((KEY,)), [5, [KEY]]),
        (frames.Prune((KEY,)), [6, [KEY]]),
        (
            frames.Digest(HASH, wants_reply=True),
            [7, HASH, True, b"", None, 0, 0, False],
        ),
        (frames.Close("full"), [8, "full"]),
        (frames.Clock(3, wall_ms, is_response=True), [24, 3, wall_ms, True]),
        (frames.LinkAck(received_bytes=700), [25, 700]),
        (
            frames.Summary(b"", is_fetching=True, wall_ms=5),
            [80, b"", True, 5, False, [], None],
        ),
        (frames.RowsRequest((frames.BucketRequest(3, HASH),)), [81, [[3, HASH]]]),
        (
            frames.Rows(
                6,
                (frames.Row("k", b"v", 1, 2, 3, 4, "w", 5, True, b"x"),),
                frames.RowsKind(2),
            ),
            [82, 6, [["k", b"v", 1, 2, 3, 4, "w", 5, True, b"x"]], 2],
        ),
        (frames.RowsAck(6, is_stored=True, delay_ms=7, wall_ms=5), [83, 6, True, 7, 5]),
    ]

    for frame, array in cases:
        body = msgpack.packb(array, unicode_errors="surrogateescape")
        assert encode_frame(frame) == len(body).to_bytes(4) + body


def test_unknown_frame_types_and_extra_or_omitted_fields_are_tolerated() -> None:
    """This allows a cluster to be upgraded one node at a time."""
    assert decode_frame(raw_frame(9, "new", {"x": [1]})) == frames.UnknownFrame(9)
    assert decode_frame(raw_frame(77)) == frames.UnknownFrame(77)

    longer_digest = raw_frame(
        DIGEST, HASH, False, b"", None, 0, 0, False, "new", {"x": 1}
    )
    assert decode_frame(longer_digest) == frames.Digest(HASH)
    longer_have = raw_frame(
        HAVE, [[KEY, 1, 0, [1, 2], b"", None, 0, 0, 0, [], None, "new"]]
    )
    assert decode_frame(longer_have) == have((1, 2))

    shorter_hello = raw_frame(HELLO, 1, HASH, ANN)
    assert decode_frame(shorter_hello) == frames.Hello(1, HASH, ANN)


def test_largest_allowed_inventory_frames_round_trip() -> None:
    no_ranges = have()
    max_ranges = have(*((seq, seq) for seq in range(1, 2 * frames.MAX_RANGES, 2)))
    max_feeds = Have(have((1, MAX_SEQ)).feeds * frames.MAX_FEEDS_PER_FRAME)

    for frame in (no_ranges, max_ranges, max_feeds):
        assert decode_frame(encode_frame(frame)[frames.LENGTH_BYTES :]) == frame


MALFORMED = {
    "not-one-array": [b"", b"\xc0", b"\xc1", raw_frame(DIGEST, HASH) + b"\xc0"],
    "invalid-type": [raw_frame(), raw_frame("0"), raw_frame(-1), raw_frame(True)],
    "too-many-containers": [
        b"\x91" * 2000,
        b"\xdd\xff\xff\xff\xff",
        raw_frame(99, *[[()] * 4000] * 3),
    ],
    "invalid-hello": [
        raw_frame(HELLO, 1, HASH),
        raw_frame(HELLO, 1, HASH[1:], ANN),
        raw_frame(HELLO, "1", HASH, ANN),
    ],
    "invalid-name": [
        raw_frame(HELLO, 1, HASH, b"ann"),
        raw_frame(HELLO, 1, HASH, "x" * 513),
    ],
    "invalid-have": [
        raw_frame(HAVE, [], 1),
        raw_frame(HAVE, {}),
        raw_frame(HAVE, [[KEY, 1, 0, []]] * 513),
    ],
    "incomplete-ranges": [
        raw_frame(HAVE, [[KEY, 1, 0]]),
        raw_frame(WANT, [[KEY, 1, 0, None]]),
        raw_have(1),
    ],
    "invalid-sequence-number": [
        raw_have(0, 1),
        raw_have(-1, 1),
        raw_have(1, MAX_SEQ + 1),
        raw_have(1.0, 2.0),
    ],
    "adjacent-ranges": [raw_have(1, 2, 2, 3), raw_have(1, 2, 3, 4)],
    "descending-ranges": [raw_have(2, 1), raw_have(5, 6, 1, 2)],
    "too-many-ranges": [raw_have(*range(1, 260, 2))],
    "invalid-floor": [raw_have(floor=MAX_SEQ + 1), raw_have(floor=-1)],
    "invalid-key": [raw_have(author=KEY[1:]), raw_frame(PRUNE, [KEY + b"x"])],
    "invalid-batch-list": [
        raw_frame(BATCHES, ["text"]),
        raw_frame(BATCHES, [b""]),
        raw_frame(BATCHES, b"not a list"),
    ],
    "too-many-batches": [
        raw_frame(BATCHES, [b"abc"] * 65),
        raw_frame(BATCHES, [bytes(frames.MAX_MULTI_BATCH_BYTES // 2 + 1)] * 2),
    ],
    "invalid-digest": [
        raw_frame(DIGEST, hashes)
        for hashes in (b"", bytes(17), bytes(16 * 257), "x" * 32)
    ],
    "invalid-day-hashes": [
        raw_frame(DIGEST, HASH, False, day_hashes)
        for day_hashes in (HASH[:16], HASH * 2)
    ],
    "invalid-close-reason": [raw_frame(CLOSE, "x" * 65), raw_frame(CLOSE, b"full")],
    "invalid-segment": [
        raw_frame(SEGMENT, TOKEN[1:], [], False),
        raw_frame(SEGMENT, TOKEN, ["text"], False),
        raw_frame(SEGMENT, TOKEN, [b""] * (frames.MAX_SEGMENT_PARTS + 1), False),
        raw_frame(SEGMENT, TOKEN, [bytes(frames.MAX_SEGMENT_BYTES), b"x"], False),
        raw_frame(SEGMENT, TOKEN, [], False) + b"x",
        raw_frame(SEGMENT, TOKEN, [b"part"], False)[:-2],
    ],
    "invalid-summary": [raw_frame(SUMMARY, bytes(8), False, 0)],
    "invalid-buckets": [
        raw_frame(ROWS_REQUEST, buckets)
        for buckets in ([[256, b""]], [[0, bytes(7)]], [[0, b""], [0, b""]])
    ],
    "invalid-row": [
        raw_frame(ROWS, 1, [row], 0)
        for row in (
            ["", b"v", 1, 2, 3, 4],
            ["é" * 257, b"v", 1, 2, 3, 4],
            ["k", bytes(30_001), 1, 2, 3, 4],
            ["k", b"v", 1, 2, 0, 4],
            ["k", None, 1, 2, 3, 4],
            ["k", b"v", 1, 2, 5, 4],
            ["k", b"v", 1, 2, 3, 2**53 + 1],
        )
    ],
}


@pytest.mark.parametrize("flaw", MALFORMED)
def test_malformed_frame_is_rejected(flaw: str) -> None:
    for body in MALFORMED[flaw]:
        with pytest.raises(DecodeError):
            decode_frame(body)
        buffer = bytearray(len(body).to_bytes(4) + body)
        with pytest.raises(DecodeError):
            take_frame(buffer)
        assert not buffer


def test_segment_has_the_same_encoding_as_other_frames() -> None:
    segment = frames.TransferSegment(TOKEN, parts=(b"", bytes(70_000)), is_partial=True)
    fields = (SEGMENT, TOKEN, segment.parts, True)

    assert encode_frame(segment)[4:] == raw_frame(*fields)
    for body in (raw_frame(*fields), raw_frame(*fields, "a later field")):
        assert take_frame(bytearray(len(body).to_bytes(4) + body)) == segment


@pytest.mark.parametrize(
    "frame",
    [
        frames.UnknownFrame(9),
        frames.Hello(1, b"short", NodeName("alice")),
        frames.Hello(1, HASH, NodeName("\ud800")),
        have((1, 2), (3, 4)),
        Have((FeedRanges.of(FeedId(KEY, 2**64), ()),)),
        frames.Batches((bytes(MAX_FRAME_BYTES),)),
        frames.TransferSegment(TOKEN[1:], parts=()),
        frames.TransferSegment(TOKEN, parts=(b"",) * (frames.MAX_SEGMENT_PARTS + 1)),
        frames.TransferSegment(TOKEN, parts=(bytes(frames.MAX_SEGMENT_BYTES + 1),)),
    ],
)
def test_frame_that_the_receiver_would_reject_cannot_be_encoded(frame: Frame) -> None:
    with pytest.raises(UsageError):
        encode_frame(frame)


def test_oversized_frame_is_rejected_as_soon_as_its_length_arrives() -> None:
    assert take_frame(bytearray(MAX_FRAME_BYTES.to_bytes(4))) is None
    with pytest.raises(DecodeError):
        take_frame(bytearray((MAX_FRAME_BYTES + 1).to_bytes(4)))
