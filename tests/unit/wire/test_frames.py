"""Link frames: bounds, newer versions."""

from random import Random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import AuthorKey, FeedId, NodeName
from gossipchat.wire import frames
from gossipchat.wire.frames import FeedRanges, Frame, Have, decode_frame, encode_frame
from tests.unit.wire import strategies

KEY, ANN = AuthorKey(bytes(32)), NodeName("ann")


def packed(*fields: object) -> bytes:
    body: bytes = msgpack.packb(fields)
    return body


def holding(*ranges: float, author: bytes = KEY, floor: int = 0) -> bytes:
    return packed(1, [[author, 1, floor, ranges]])


def have(*bounds: tuple[int, int]) -> Have:
    return Have((FeedRanges.of(FeedId(KEY, 1), bounds),))


@given(st.lists(strategies.link_frames, max_size=5), st.randoms(use_true_random=False))
def test_what_goes_out_comes_back_in_any_pieces(
    sent: list[Frame], chance: Random
) -> None:
    stream = b"".join(map(encode_frame, sent))
    buffer, came = bytearray(), list[Frame]()
    while stream:
        cut = chance.randint(1, len(stream))
        buffer += stream[:cut]
        while frame := frames.take_frame(buffer):
            came.append(frame)
        stream = stream[cut:]
    assert came == sent


def test_frames_are_what_the_documentation_says() -> None:
    """Type numbers and shapes, byte for byte."""
    feed = FeedId(KEY, 7)
    held = (
        FeedRanges.of(feed, ((2, 5), (9, 9)), 1),
        FeedRanges.of(feed, (), 0, KEY[:8], 3),
    )
    written = [[KEY, 7, 1, [2, 5, 9, 9], b"", None], [KEY, 7, 0, [], KEY[:8], 3]]
    shapes: list[tuple[Frame, list[object]]] = [
        (frames.Hello(1, KEY, NodeName("é\udcff")), [0, 1, KEY, "é\udcff", True]),
        (Have(held, False), [1, written, False]),
        (frames.Want(held, True), [2, written, True]),
        (frames.Batches((b"a", b"bc")), [3, [b"a", b"bc"]]),
        (frames.Graft((KEY,)), [5, [KEY]]),
        (frames.Prune((KEY,)), [6, [KEY]]),
        (frames.Digest(KEY, True), [7, KEY, True]),
        (frames.Close("full"), [8, "full"]),
        (frames.Clock(3, 1_800_000_000_000, True), [24, 3, 1_800_000_000_000, True]),
    ]
    for frame, shape in shapes:
        body = msgpack.packb(shape, unicode_errors="surrogateescape")
        assert encode_frame(frame) == len(body).to_bytes(4) + body


def test_frames_of_newer_nodes_are_skipped_or_read_as_far_as_known() -> None:
    """So a cluster can be updated node by node."""
    assert decode_frame(packed(9, "new", {"x": [1]})) == frames.UnknownFrame(9)
    assert decode_frame(packed(77)) == frames.UnknownFrame(77)
    assert decode_frame(packed(7, KEY, False, 0, "new", {"x": 1})) == frames.Digest(KEY)
    newer = packed(1, [[KEY, 1, 0, [1, 2], b"", None, "new"]])
    assert decode_frame(newer) == have((1, 2))
    assert decode_frame(packed(0, 1, KEY, ANN)) == frames.Hello(1, KEY, ANN)


def test_holdings_are_read_up_to_their_bounds() -> None:
    """64 ranges, though we send 8; 2**63 - 1 is the last number."""
    full = Have(have((1, 2**63 - 1)).feeds * frames.MAX_FEEDS_PER_FRAME)
    for frame in (have(), have(*((n, n) for n in range(1, 128, 2))), full):
        assert decode_frame(encode_frame(frame)[4:]) == frame


NONSENSE = {
    "no array": [b"", b"\xc0", b"\xc1", packed(7, KEY) + b"\xc0"],
    "no type": [packed(), packed("0"), packed(-1), packed(True)],
    "bombs": [b"\x91" * 2000, b"\xdd\xff\xff\xff\xff", packed(99, *[[()] * 4000] * 3)],
    "proofs": [packed(0, 1, KEY), packed(0, 1, KEY[1:], ANN), packed(0, "1", KEY, ANN)],
    "names": [packed(0, 1, KEY, b"ann"), packed(0, 1, KEY, "x" * 513)],
    "haves": [packed(1, [], 1), packed(1, {}), packed(1, [[KEY, 1, 0, []]] * 513)],
    "no ranges": [packed(1, [[KEY, 1, 0]]), packed(2, [[KEY, 1, 0, None]]), holding(1)],
    "numbers": [holding(0, 1), holding(-1, 1), holding(1, 2**63), holding(1.0, 2.0)],
    "touching": [holding(1, 2, 2, 3), holding(1, 2, 3, 4)],
    "turning back": [holding(2, 1), holding(5, 6, 1, 2)],
    "65 ranges": [holding(*range(1, 260, 2))],
    "floors": [holding(floor=2**63), holding(floor=-1)],
    "keys": [holding(author=KEY[1:]), packed(6, [KEY + b"x"])],
    "no runs": [packed(3, ["run"]), packed(3, [b""]), packed(3, b"run")],
    "many runs": [packed(3, [b"run"] * 65), packed(3, [bytes(5000)] * 2)],
    "digests": [packed(7, it) for it in (b"", bytes(17), bytes(16 * 257), "x" * 32)],
    "reasons": [packed(8, "x" * 65), packed(8, b"full")],
}


@pytest.mark.parametrize("what", NONSENSE)
def test_nonsense_is_refused(what: str) -> None:
    for body in NONSENSE[what]:
        with pytest.raises(DecodeError):
            decode_frame(body)


@pytest.mark.parametrize(
    "frame",
    [
        frames.UnknownFrame(9),
        frames.Hello(1, b"short", NodeName("alice")),
        frames.Hello(1, KEY, NodeName("\ud800")),
        have((1, 2), (3, 4)),
        Have((FeedRanges.of(FeedId(KEY, 2**64), ()),)),
        frames.Batches((bytes(frames.MAX_FRAME_BYTES),)),
    ],
)
def test_what_the_other_side_would_refuse_never_goes_out(frame: Frame) -> None:
    """UsageError, and nothing has been sent."""
    with pytest.raises(UsageError):
        encode_frame(frame)


def test_a_frame_that_is_too_long_ends_the_link() -> None:
    """By its length alone."""
    assert frames.take_frame(bytearray(frames.MAX_FRAME_BYTES.to_bytes(4))) is None
    with pytest.raises(DecodeError):
        frames.take_frame(bytearray((frames.MAX_FRAME_BYTES + 1).to_bytes(4)))
