"""
Generators of random bytes and mutated protocol messages for fuzzing a real node.

The output is determined by the seed. Inputs that contain a non-loopback address are
skipped, so that the node never sends traffic off the host.
"""

import ipaddress
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random

from msgspec import Struct
from msgspec.structs import astuple

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import memberlist as wire
from gossipchat.cluster.wire.memberlist import (
    OUR_VSN,
    Message,
    NodeState,
    State,
    UserMessage,
)
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.serf import decode_serf
from gossipchat.cluster.wire.streams import StreamReader, encode_stream
from tests.unit.cluster.wire.builders import compressed_message

MAX_BYTES = 1400
TLS_HELLO = bytes.fromhex("160301020001000001fc0303")


def datagrams(rng: Random, victim: NodeName, address: Address) -> Iterator[bytes]:
    """Generate an endless series of malformed datagrams aimed at the victim."""
    codec = PacketCodec()
    single = [wire.encode(message) for message in valid_messages(victim, address)]
    compound = [codec.pack(single[n : n + 4]) for n in range(0, len(single), 4)]
    compressed = [compressed_message(packet) for packet in compound]
    samples = single + compound + compressed
    return mutations(rng, samples, lambda packet: codec.unpack(packet).messages)


def streams(rng: Random, victim: NodeName, address: Address) -> Iterator[bytes]:
    """Generate an endless series of malformed TCP streams aimed at the victim."""

    def decode(stream: bytes) -> object:
        reader = StreamReader(None, b"", is_response=True)
        return reader.feed(stream) and reader.finish()

    states = tuple(
        NodeState(NodeName(f"ghost-{n}"), address, b"", n, State(n % 4), OUR_VSN)
        for n in range(5)
    )
    push_pull = wire.PushPull(join=True, nodes=states, user_state=b"\x02\x80")
    messages = push_pull, wire.Ping(1, victim), UserMessage(b"\x00\x80")
    valid = [
        encode_stream(message, None, b"", is_response=False) for message in messages
    ]
    invalid = [TLS_HELLO, b"\x09", b"\x0a\xff\xff\xff\xff", b"\xf4\x07unknown"]
    return mutations(rng, [*valid, *map(compressed_message, valid), *invalid], decode)


def mutations(
    rng: Random, samples: Sequence[bytes], decode: Callable[[bytes], object]
) -> Iterator[bytes]:
    """Generate mutations of the samples, skipping any with a non-loopback address."""
    while True:
        sample, other = rng.choices(samples, k=2)
        truncated = sample[: rng.randrange(len(sample))]
        corrupted = bytearray(sample)
        for _ in range(rng.randint(1, 8)):
            corrupted[rng.randrange(len(sample))] = rng.randrange(256)
        noise = rng.randbytes(rng.randrange(MAX_BYTES))
        typed_noise = bytes([rng.randrange(14)]) + noise[: rng.randrange(200)]
        extended = sample + noise[: rng.randrange(64)]
        mutation = rng.choice(
            [
                noise,
                typed_noise,
                truncated,
                truncated + other,
                extended,
                bytes(corrupted),
            ]
        )
        with suppress(DecodeError):
            if not is_loopback_only(decode(mutation)):
                continue
        yield mutation


def valid_messages(victim: NodeName, address: Address) -> list[Message]:
    """Build a message of each type, about the victim or a nonexistent member."""
    ghost = NodeName("ghost")
    return [
        wire.Ping(1, victim, address, ghost),
        wire.IndirectPing(
            2, address, ghost, nack=True, source=address, source_node=ghost
        ),
        wire.Ack(3),
        wire.Nack(4),
        wire.Suspect(1, victim, ghost),
        wire.Suspect(1, ghost, victim),
        wire.Alive(7, ghost, address, b"\xff\x80", OUR_VSN),
        wire.Alive(9, victim, address, b"\xff\x80", OUR_VSN),
        wire.Dead(1, victim, ghost),
        wire.Dead(3, ghost, ghost),
        UserMessage(b"\x01\x82\xa5LTime\x02\xa4Node\xa5ghost"),
        UserMessage(b"\x03\x84\xa2CC\xc2\xa5LTime\x01\xa4Name\xa1e\xa7Payload\xa1x"),
    ]


def is_loopback_only(message: object) -> bool:
    """
    Return whether every address in the message, at any depth, is a loopback address.
    """
    if isinstance(message, Address):
        return ipaddress.ip_address(message.host).is_loopback
    if isinstance(message, UserMessage):
        with suppress(DecodeError):
            return is_loopback_only(decode_serf(message.body))
    if isinstance(message, Struct):
        return is_loopback_only(astuple(message))
    return not isinstance(message, tuple | list) or all(map(is_loopback_only, message))
