"""
Tests for which messages are accepted under a retired cluster key, that is, a key that
has been replaced because a removed device knows it.
"""

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import NodeName
from gossipchat.cluster.wire.keyring import OVERHEAD, KeyRing
from gossipchat.cluster.wire.memberlist import (
    Ack,
    Dead,
    Message,
    Ping,
    PushPull,
    encode,
)
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import ENCRYPTED, StreamReader, encode_stream
from tests.unit.cluster.wire.builders import compressed_message

OLD_KEY = bytes(16)
NEW_KEY = bytes(range(16))

BERT = NodeName("bert")
PING = Ping(seq_no=1, node=BERT)


def rotated_keyring() -> KeyRing:
    keyring = KeyRing([NEW_KEY, OLD_KEY])
    keyring.retired = frozenset([OLD_KEY])
    return keyring


def receive_stream(message: Message, key: bytes) -> Message:
    reader = StreamReader(rotated_keyring(), is_response=False)
    reader.feed(encode_stream(message, KeyRing([key])))
    return reader.finish()


@pytest.mark.promise("removal")
def test_only_probe_messages_are_accepted_from_a_packet_with_a_retired_key() -> None:
    messages = (PING, Dead(incarnation=9, node=BERT, by=BERT), Ack(seq_no=2))
    parts = [encode(message) for message in messages]
    receiver = PacketCodec(rotated_keyring())

    current = receiver.unpack(PacketCodec(KeyRing([NEW_KEY])).pack(parts))
    retired = receiver.unpack(PacketCodec(KeyRing([OLD_KEY])).pack(parts))

    assert current.messages == messages
    assert retired.messages == (PING, Ack(seq_no=2))


@pytest.mark.promise("removal")
def test_stream_encrypted_with_a_retired_key_can_ping_but_not_push_pull() -> None:
    push_pull = PushPull(join=True, nodes=())

    assert receive_stream(PING, OLD_KEY) == PING
    assert receive_stream(push_pull, NEW_KEY) == push_pull
    with pytest.raises(DecodeError, match="being replaced"):
        receive_stream(push_pull, OLD_KEY)


def test_packet_with_a_retired_key_is_not_decompressed() -> None:
    parts = [compressed_message(encode(PING)), encode(Ack(seq_no=2))]
    packet = PacketCodec(KeyRing([OLD_KEY])).pack(parts)

    assert PacketCodec(rotated_keyring()).unpack(packet).messages == (Ack(seq_no=2),)


def test_stream_with_a_retired_key_is_not_decompressed() -> None:
    body = compressed_message(encode(PING))
    header = bytes([ENCRYPTED]) + (len(body) + OVERHEAD).to_bytes(4)
    reader = StreamReader(rotated_keyring())
    reader.feed(header + KeyRing([OLD_KEY]).encrypt(body, header))

    with pytest.raises(DecodeError, match="being replaced"):
        reader.finish()
