"""
A hundred thousand hostile inputs, at every door of the wire.

Random bytes, and captures with bytes flipped, cut, doubled, exchanged. Nothing but
DecodeError comes out, and no memory stays behind. ``GOSSIPCHAT_SEED=17 pytest ...``
replays a run.
"""

import gc
import os
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from gossipchat.errors import DecodeError
from gossipchat.types import AuthorKey, FeedId, NodeName
from gossipchat.wire import frames, memberlist
from gossipchat.wire import serf as wire
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.lzw import lzw_decompress
from gossipchat.wire.memberlist import UserMessage
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.serf import decode_serf
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.unit.wire.test_vectors import VECTORS

SEED = int(os.environ.get("GOSSIPCHAT_SEED", "2026"))
INPUTS = 100_000
WARM_UP = 1_000
MAY_GROW_BYTES = 10 << 20

RING = KeyRing([bytes(range(32))])
LABEL = b"prod-eu"
EXTREMES = (
    *(b"\x00", b"\xff", b"\x7f", b"\x80", b"\xc0", b"\xc1", b"\x9f", b"\x8f"),
    *(b"\xdb\xff\xff\xff\xff", b"\xdd\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff"),
    *(b"\xcf" + b"\xff" * 8, b"\xd3\x80" + bytes(7), b"\xc7\x00\x01", b"\xd6\xff"),
    *(b"\x91" * 1000, b"\x81" * 600, b"\x07\xff", b"\xca\x7f\xc0\x00\x00"),
)


def frame_samples() -> list[bytes]:
    key = AuthorKey(bytes(range(32)))
    held = frames.FeedRanges.of(FeedId(key, 2**64 - 1), ((1, 9), (11, 2**63 - 1)), 3)
    told: tuple[frames.Frame, ...] = (
        frames.Hello(1, key, NodeName("alice")),
        frames.Have((held,) * 3),
        frames.Want((held,) * 3, True),
        frames.Batches((b"run" * 50, b"r")),
        frames.Graft((key,)),
        frames.Digest(key),
        frames.Close("full"),
    )
    return [frames.encode_frame(frame) for frame in told]


SAMPLES = {"packet": [], "stream": [], "serf": [], "link": frame_samples()}
"""Captures by where they belong, as they were and without their wrappers."""
for name, vector in VECTORS.items():
    bare = bytes.fromhex(vector.get("plain_after_all_layers", ""))
    plain = vector["decoded"]["plain"] if name.startswith("ml-compress") else b""
    kind = "packet" if name.startswith(("udp", "ml")) else name.partition("-")[0]
    SAMPLES[kind] += filter(None, (bytes.fromhex(vector["hex"]), bare, plain))
MIXED = [raw for samples in SAMPLES.values() for raw in samples]


def hostile(chance: Random, kind: str) -> bytes:
    """Mostly something that *kind* of door might take."""
    if (sort := chance.random()) < 0.15:
        return chance.randbytes(chance.randrange(120))
    raw = chance.choice(MIXED if sort < 0.3 else SAMPLES[kind])
    for _ in range(chance.randrange(6)):
        start, size = chance.randrange(len(raw) + 1), chance.randrange(1, 40)
        piece, rest = raw[start : start + size], raw[start + size :]
        foreign = chance.choice(MIXED)[start : start + 60]
        extreme = chance.choice(EXTREMES) + piece[1:]
        instead = (chance.randbytes(len(piece)), b"", piece * 2, extreme, foreign)
        raw = raw[:start] + chance.choice([b"", *(one + rest for one in instead)])
    return raw


def pieces(raw: bytes) -> list[bytes]:
    step = max((1, 7, 100, 10_000)[sum(raw) % 4], 100 if len(raw) > 400 else 1)
    return [raw[start : start + step] for start in range(0, len(raw), step)]


def pass_on(*messages: memberlist.Message) -> None:
    """What is read must also go out again."""
    for message in messages:
        if isinstance(message, memberlist.PushPull):
            encode_stream(message)
            decode_serf(message.user_state)
        elif isinstance(message, UserMessage):
            told = decode_serf(message.body)
            if not isinstance(told, wire.SerfState):  # others' is never sent on
                wire.encode_serf(told)
        else:
            memberlist.encode(message)


def stream(reader: StreamReader, raw: bytes) -> None:
    if any(map(reader.feed, pieces(raw))):
        pass_on(reader.finish())


def sealed_stream(raw: bytes) -> None:
    head = b"\x0a" + (len(raw) + 29).to_bytes(4)
    stream(StreamReader(RING), head + RING.encrypt(raw, head))


def link(raw: bytes) -> None:
    buffer = bytearray()
    for piece in pieces(raw):
        buffer += piece
        while frames.take_frame(buffer):
            pass


DOORS: list[tuple[str, Callable[[bytes], object]]] = [
    ("packet", lambda raw: pass_on(*PacketCodec().unpack(raw).messages)),
    (
        "packet",
        lambda raw: pass_on(*PacketCodec(RING).unpack(RING.encrypt(raw)).messages),
    ),
    ("packet", PacketCodec(RING, LABEL).unpack),
    ("packet", lambda raw: lzw_decompress(raw, 65_536)),
    ("stream", lambda raw: stream(StreamReader(), raw)),
    ("stream", lambda raw: stream(StreamReader(RING, LABEL, is_response=True), raw)),
    ("stream", sealed_stream),
    ("link", link),
    ("serf", lambda raw: pass_on(UserMessage(raw.removeprefix(b"\x08")))),
    ("serf", lambda raw: wire.decode_tags(b"\xff" + raw[1:])),
    ("serf", lambda raw: wire.decode_as(wire.Coordinate, raw)),
]


def resident_bytes() -> int:
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.parametrize("seed", [SEED])
def test_no_input_stops_us_or_stays_in_memory(seed: int) -> None:
    """DecodeError alone escapes; what is believed can go out again unharmed."""
    chance, refused, after_warm_up = Random(seed), 0, 0
    for count in range(INPUTS):
        if count == WARM_UP:
            after_warm_up = resident_bytes()
        kind, door = DOORS[count % len(DOORS)]
        raw = hostile(chance, kind)
        try:
            door(raw)
        except DecodeError:
            refused += 1
        except Exception as problem:
            problem.add_note(f"seed {seed}, door {count % len(DOORS)}: {raw.hex()}")
            raise
    grown = resident_bytes() - after_warm_up
    print(f"{refused} of {INPUTS} refused, {grown >> 10} KB more resident")
    assert grown < MAY_GROW_BYTES
    assert 0.2 < refused / INPUTS < 0.99
