"""
Bytes that a stranger might send: random ones, and honest ones gone wrong.

One seed gives one sequence. What would make a node speak to an address beyond
loopback is left out: no test leaves the machine.
"""

import ipaddress
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random

from msgspec import Struct
from msgspec.structs import astuple

from gossipchat.errors import DecodeError
from gossipchat.types import Address, NodeName
from gossipchat.wire import memberlist as wire
from gossipchat.wire.memberlist import OUR_VSN, Message, NodeState, State, UserMessage
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.serf import decode_serf
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.unit.wire.builders import compressed_message

MAX_BYTES = 1400
TLS_HELLO = bytes.fromhex("160301020001000001fc0303")


def datagrams(chance: Random, victim: NodeName, home: Address) -> Iterator[bytes]:
    """An endless supply for the node *victim*, which is at *home*."""
    single, packets = [*map(wire.encode, honest_messages(victim, home))], PacketCodec()
    compound = [packets.pack(single[n : n + 4]) for n in range(0, len(single), 4)]
    compound += [*map(compressed_message, compound)]
    return spoiled(chance, single + compound, lambda it: packets.unpack(it).messages)


def streams(chance: Random, victim: NodeName, home: Address) -> Iterator[bytes]:
    """The same of what a stranger might send over one TCP connection."""

    def read(stream: bytes) -> object:
        reader = StreamReader(None, b"", is_response=True)
        return reader.feed(stream) and reader.finish()

    states = tuple(
        NodeState(NodeName(f"ghost-{n}"), home, b"", n, State(n % 4), OUR_VSN)
        for n in range(5)
    )
    swap = wire.PushPull(join=True, nodes=states, user_state=b"\x02\x80")
    messages = swap, wire.Ping(1, victim), UserMessage(b"\x00\x80")
    honest = [
        encode_stream(message, None, b"", is_response=False) for message in messages
    ]
    odd = [TLS_HELLO, b"\x09", b"\x0a\xff\xff\xff\xff", b"\xf4\x07unknown"]
    return spoiled(chance, [*honest, *map(compressed_message, honest), *odd], read)


def spoiled(
    chance: Random, honest: Sequence[bytes], read: Callable[[bytes], object]
) -> Iterator[bytes]:
    while True:
        one, other = chance.choices(honest, k=2)
        short, bent = one[: chance.randrange(len(one))], bytearray(one)
        for _ in range(chance.randint(1, 8)):
            bent[chance.randrange(len(one))] = chance.randrange(256)
        noise = chance.randbytes(chance.randrange(MAX_BYTES))
        typed = bytes([chance.randrange(14)]) + noise[: chance.randrange(200)]
        longer = one + noise[: chance.randrange(64)]
        sent = chance.choice([noise, typed, short, short + other, longer, bytes(bent)])
        with suppress(DecodeError):
            if not is_near(read(sent)):
                continue
        yield sent


def honest_messages(victim: NodeName, home: Address) -> list[Message]:
    """One of each kind, about *victim* and about members that never were."""
    ghost = NodeName("ghost")
    return [
        wire.Ping(1, victim, home, ghost),
        wire.IndirectPing(2, home, ghost, nack=True, source=home, source_node=ghost),
        wire.Ack(3),
        wire.Nack(4),
        wire.Suspect(1, victim, ghost),
        wire.Suspect(1, ghost, victim),
        wire.Alive(7, ghost, home, b"\xff\x80", OUR_VSN),
        wire.Alive(9, victim, home, b"\xff\x80", OUR_VSN),
        wire.Dead(1, victim, ghost),
        wire.Dead(3, ghost, ghost),
        UserMessage(b"\x01\x82\xa5LTime\x02\xa4Node\xa5ghost"),
        UserMessage(b"\x03\x84\xa2CC\xc2\xa5LTime\x01\xa4Name\xa1e\xa7Payload\xa1x"),
    ]


def is_near(message: object) -> bool:
    """Whether all addresses in *message*, at any depth, are on loopback."""
    if isinstance(message, Address):
        return ipaddress.ip_address(message.host).is_loopback
    if isinstance(message, UserMessage):
        with suppress(DecodeError):
            return is_near(decode_serf(message.body))
    if isinstance(message, Struct):
        return is_near(astuple(message))
    return not isinstance(message, tuple | list) or all(map(is_near, message))
