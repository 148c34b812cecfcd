"""
Fuzz every decoder with random bytes and with mutated captures of real traffic.

A decoder may raise only ``DecodeError``, and it must not retain memory. To use another
seed, set the ``GOSSIPCHAT_SEED`` environment variable.
"""

import gc
import os
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import MAX_SEQ, AuthorKey, FeedId, NodeName
from gossipchat.cluster.wire import frames, memberlist, serf
from gossipchat.cluster.wire.keyring import OVERHEAD, KeyRing
from gossipchat.cluster.wire.lzw import lzw_decompress
from gossipchat.cluster.wire.memberlist import UserMessage
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import ENCRYPTED, StreamReader, encode_stream
from tests.unit.cluster.wire.captures import EXPECTED, RAW, VECTORS

SEED = int(os.environ.get("GOSSIPCHAT_SEED", "2026"))
INPUT_COUNT = 100_000
WARM_UP_COUNT = 1_000
MAX_GROWTH_BYTES = 10 * 1024 * 1024

KEYRING = KeyRing([bytes(range(32))])
LABEL = b"prod-eu"

EDGE_CASES = [
    # Boundary integers, nil, the reserved byte, and headers of short containers.
    *(bytes([byte]) for byte in (0x00, 0xFF, 0x7F, 0x80, 0xC0, 0xC1, 0x9F, 0x8F)),
    b"\xdb\xff\xff\xff\xff",  # the longest string
    b"\xdd\xff\xff\xff\xff",  # the longest array
    b"\xdf\xff\xff\xff\xff",  # the longest map
    b"\xcf" + b"\xff" * 8,  # the largest integer
    b"\xd3\x80" + bytes(7),  # the smallest integer
    b"\xc7\x00\x01",  # an empty extension value
    b"\xd6\xff",  # the start of a timestamp
    b"\x91" * 1000,  # deeply nested arrays
    b"\x81" * 600,  # deeply nested maps
    b"\x07\xff",  # a compound of 255 parts
    b"\xca\x7f\xc0\x00\x00",  # NaN
]


# --- Inputs ---------------------------------------------------------------------------


def frame_samples() -> list[bytes]:
    key = AuthorKey(bytes(range(32)))
    ranges = ((1, 9), (11, MAX_SEQ))
    feeds = (frames.FeedRanges.of(FeedId(key, 2**64 - 1), ranges, floor=3),) * 3
    samples: list[frames.Frame] = [
        frames.Hello(1, key, NodeName("alice")),
        frames.Have(feeds),
        frames.Want(feeds, urgent=True),
        frames.Batches((b"abc" * 50, b"a")),
        frames.Graft((key,)),
        frames.Digest(key),
        frames.Close("full"),
    ]
    return [frames.encode_frame(frame) for frame in samples]


def load_samples() -> dict[str, list[bytes]]:
    """Group valid inputs by protocol, both as captured and without outer layers."""
    samples = {"packet": [], "stream": [], "serf": [], "link": frame_samples()}
    for name, vector in VECTORS.items():
        prefix = name.partition("-")[0]
        group = samples["packet" if prefix in ("udp", "ml") else prefix]
        group.append(RAW[name])
        if vector.get("plain_after_all_layers"):
            group.append(bytes.fromhex(vector["plain_after_all_layers"]))
        if name.startswith("ml-compress"):
            group.append(EXPECTED[name]["plain"])
    return samples


SAMPLES = load_samples()
ALL_SAMPLES = [sample for group in SAMPLES.values() for sample in group]


def generate_input(rng: Random, protocol: str) -> bytes:
    """Generate a fuzz input, usually by mutating a valid sample of the protocol."""
    draw = rng.random()
    if draw < 0.15:
        return rng.randbytes(rng.randrange(120))
    data = rng.choice(ALL_SAMPLES if draw < 0.3 else SAMPLES[protocol])
    for _ in range(rng.randrange(6)):
        data = mutate(rng, data)
    return data


def mutate(rng: Random, data: bytes) -> bytes:
    """Truncate the data, or replace a random slice of it."""
    start = rng.randrange(len(data) + 1)
    end = start + rng.randrange(1, 40)
    original = data[start:end]
    replacements = [
        rng.randbytes(len(original)),
        b"",
        original * 2,
        rng.choice(EDGE_CASES) + original[1:],
        rng.choice(ALL_SAMPLES)[start : start + 60],
    ]
    endings = [replacement + data[end:] for replacement in replacements]
    return data[:start] + rng.choice([b"", *endings])


def split_into_chunks(data: bytes) -> list[bytes]:
    """Split data into chunks, using the sum of its bytes to pick the chunk size."""
    size = (1, 7, 100, 10_000)[sum(data) % 4]
    if len(data) > 400:
        size = max(size, 100)
    return [data[start : start + size] for start in range(0, len(data), size)]


# --- Targets --------------------------------------------------------------------------


def reencode(*messages: memberlist.Message) -> None:
    """Check that messages that were accepted can also be forwarded."""
    for message in messages:
        if isinstance(message, memberlist.PushPull):
            encode_stream(message)
            serf.decode_serf(message.user_state)
        elif isinstance(message, UserMessage):
            serf_message = serf.decode_serf(message.body)
            # A node never forwards another node's Serf state.
            if not isinstance(serf_message, serf.SerfState):
                serf.encode_serf(serf_message)
        else:
            memberlist.encode(message)


def read_packet(data: bytes) -> None:
    reencode(*PacketCodec().unpack(data).messages)


def read_encrypted_packet(data: bytes) -> None:
    reencode(*PacketCodec(KEYRING).unpack(KEYRING.encrypt(data)).messages)


def read_stream(data: bytes, reader: StreamReader | None = None) -> None:
    reader = reader or StreamReader()
    if any(reader.feed(chunk) for chunk in split_into_chunks(data)):
        reencode(reader.finish())


def read_labeled_response(data: bytes) -> None:
    read_stream(data, StreamReader(KEYRING, LABEL, is_response=True))


def read_encrypted_stream(data: bytes) -> None:
    header = bytes([ENCRYPTED]) + (len(data) + OVERHEAD).to_bytes(4)
    read_stream(header + KEYRING.encrypt(data, header), StreamReader(KEYRING))


def read_frames(data: bytes) -> None:
    buffer = bytearray()
    for chunk in split_into_chunks(data):
        buffer += chunk
        while frames.take_frame(buffer):
            pass


TARGETS: list[tuple[str, Callable[[bytes], object]]] = [
    ("packet", read_packet),
    ("packet", read_encrypted_packet),
    ("packet", PacketCodec(KEYRING, LABEL).unpack),
    ("packet", lambda data: lzw_decompress(data, limit=65_536)),
    ("stream", read_stream),
    ("stream", read_labeled_response),
    ("stream", read_encrypted_stream),
    ("link", read_frames),
    ("serf", lambda data: reencode(UserMessage(data.removeprefix(b"\x08")))),
    ("serf", lambda data: serf.decode_tags(b"\xff" + data[1:])),
    ("serf", lambda data: serf.decode_as(serf.Coordinate, data)),
]


def resident_bytes() -> int:
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.parametrize("seed", [SEED])
@pytest.mark.full
def test_decoders_raise_only_decode_error_and_do_not_leak_memory(seed: int) -> None:
    rng = Random(seed)
    rejected = 0
    baseline_bytes = 0

    for index in range(INPUT_COUNT):
        if index == WARM_UP_COUNT:
            baseline_bytes = resident_bytes()
        target_index = index % len(TARGETS)
        protocol, target = TARGETS[target_index]
        data = generate_input(rng, protocol)
        try:
            target(data)
        except DecodeError:
            rejected += 1
        except Exception as exc:
            exc.add_note(f"seed {seed}, target {target_index}, input {data.hex()}")
            raise

    growth = resident_bytes() - baseline_bytes
    print(f"rejected {rejected} of {INPUT_COUNT}; memory grew by {growth // 1024} KiB")
    assert growth < MAX_GROWTH_BYTES
    assert 0.2 < rejected / INPUT_COUNT < 0.99
