"""
Compatibility tests against traffic captured from real Serf and memberlist agents.

Each capture must decode to the values that Go sent, and encode to the same bytes.
"""

from typing import Any

import pytest
from msgspec.structs import asdict

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import serf
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.lzw import lzw_decompress
from gossipchat.cluster.wire.memberlist import PushPull, UserMessage, decode, encode
from gossipchat.cluster.wire.packets import PacketCodec, join_parts
from gossipchat.cluster.wire.streams import StreamReader, encode_stream
from tests.unit.cluster.wire.builders import compressed_message
from tests.unit.cluster.wire.captures import EXPECTED, RAW, VECTORS

GO_FIELD_NAMES = {
    "by": "from",
    "sender": "from",
    "coalesce": "cc",
    "timeout_ns": "timeout",
}
"""The attributes whose names differ from Go's by more than case and underscores."""

untested_captures = set(VECTORS)


def for_captures(prefix: str) -> pytest.MarkDecorator:
    """Parametrize a test with the captures that match a prefix and have no test yet."""
    names = sorted(name for name in untested_captures if name.startswith(prefix))
    untested_captures.difference_update(names)
    return pytest.mark.parametrize("name", names)


def assert_fields_match(message: Any, expected: dict[str, Any]) -> None:
    """Check each attribute of a message against the corresponding Go field."""
    go_fields = {key.lower(): value for key, value in expected.items()}
    for name, value in asdict(message).items():
        go_name = GO_FIELD_NAMES.get(name, name.replace("_", ""))
        if isinstance(value, Address):
            host = go_fields.get(f"{name}addr") or go_fields.get(name)
            assert value.packed == (host or go_fields["addr"])
            assert value.port == (go_fields.get(f"{name}port") or go_fields["port"])
        elif name in ("vsn", "vec", "meta", "left_members"):
            assert list(value) == list(go_fields[go_name] or ())
        elif name == "events":
            assert list(value) == list(map(as_events, go_fields[name]["non_nil"]))
        elif name in ("is_gossipchat", "voucher", "leaving_ltimes"):
            assert not value
        elif name not in ("filters", "digest"):  # These have separate tests.
            assert value == go_fields[go_name]


def as_events(slot: dict[str, Any]) -> serf.EventsAt:
    events = tuple((event["Name"], event["Payload"]) for event in slot["Events"])
    return serf.EventsAt(slot["LTime"], events)


def keyring_and_label(name: str, nonce: bytes) -> tuple[KeyRing | None, bytes]:
    """
    Return the keyring and label of the cluster that a capture came from.

    The keyring always uses the given nonce, so its output can match the capture.
    """
    key = VECTORS[name].get("key")
    keyring = KeyRing([bytes.fromhex(key)], nonces=lambda: nonce) if key else None
    return keyring, VECTORS[name].get("label", "").encode()


# --- memberlist -----------------------------------------------------------------------


@for_captures("ml-compound")
def test_captured_compound_splits_into_its_parts_and_is_rebuilt_exactly(
    name: str,
) -> None:
    parts = [encode(message) for message in PacketCodec().unpack(RAW[name]).messages]

    assert [part.hex() for part in parts] == EXPECTED[name]["parts"]
    assert join_parts(parts) == RAW[name]


@for_captures("ml-compress")
def test_lzw_codec_matches_the_go_implementation(name: str) -> None:
    plain = EXPECTED[name]["plain"]
    assert lzw_decompress(EXPECTED[name]["Buf"], limit=len(plain)) == plain
    assert compressed_message(plain) == RAW[name]

    # The long capture contains an alive message without a Vsn, which we must reject.
    errors = PacketCodec().unpack(RAW[name]).errors
    assert [error.where for error in errors] == (["Vsn"] if "long" in name else [])


@for_captures("ml-hascrc")
def test_packet_checksum_matches_the_one_captured_from_serf(name: str) -> None:
    (alive,) = PacketCodec().unpack(RAW[name]).messages

    assert PacketCodec().pack([encode(alive)], crc=True) == RAW[name]


@for_captures("ml-")
def test_captured_memberlist_message_decodes_and_reencodes_exactly(name: str) -> None:
    message = decode(RAW[name])

    assert_fields_match(message, EXPECTED[name])
    assert encode(message) == RAW[name]


# --- Serf -----------------------------------------------------------------------------


@for_captures("serf-filter")
def test_captured_query_filters_decode_and_reencode_exactly(name: str) -> None:
    query = serf.decode_as(serf.Query, RAW["serf-query-filters-relay"][1:])

    assert query is not None
    assert query.filters == (
        serf.NodeFilter((NodeName("pynode"), NodeName("beta"))),
        serf.TagFilter("role", "poc|web"),
    )
    assert RAW[name] in serf.encode_serf(query)


@for_captures("serf-tags")
def test_captured_tags_decode_and_reencode_exactly(name: str) -> None:
    tags = serf.decode_tags(RAW[name])

    assert tags == EXPECTED[name]
    assert serf.encode_tags(tags) == RAW[name]


@for_captures("serf-ack-payload")
def test_captured_coordinate_decodes_and_reencodes_exactly(name: str) -> None:
    coordinate = serf.decode_as(serf.Coordinate, RAW[name])

    assert coordinate is not None
    assert_fields_match(coordinate, EXPECTED[name]["coord"])
    assert serf.encode_serf(coordinate) == RAW[name]


@for_captures("serf-")
def test_captured_serf_message_decodes_and_reencodes_exactly(name: str) -> None:
    body = RAW[name].removeprefix(b"\x08")
    expected = EXPECTED[name]
    if name == "serf-relay":
        header = expected["header"]
        expected = {
            "Addr": header["DestAddr"]["IP"],
            "Port": header["DestAddr"]["Port"],
            "Node": header["DestName"],
            "Inner": expected["rest"],
        }

    message = serf.decode_serf(body)

    assert_fields_match(message, expected)
    assert serf.encode_serf(message) == body
    if name.endswith(("response-conflict", "response-keys")):
        payload = expected["Payload"]
        assert serf.encode_serf(serf.decode_serf(payload)) == payload


# --- Complete packets and streams -----------------------------------------------------


def innermost_messages(layer: Any) -> list[Any]:
    """Flatten a capture's description of nested layers to a list of messages."""
    children = [layer["inner"]] if "inner" in layer else layer.get("parts", [])
    if not children:
        return [layer["body"]]
    return [message for child in children for message in innermost_messages(child)]


@for_captures("udp-")
def test_captured_packet_decodes_and_reencodes_exactly(name: str) -> None:
    keyring, label = keyring_and_label(name, nonce=EXPECTED[name].get("nonce"))
    codec = PacketCodec(keyring, label)

    messages = codec.unpack(RAW[name]).messages

    expected_messages = innermost_messages(EXPECTED[name]["message"])
    for message, expected in zip(messages, expected_messages, strict=True):
        if isinstance(message, UserMessage):
            assert_fields_match(serf.decode_serf(message.body), expected)
        else:
            assert_fields_match(message, expected)

    # We accept encryption version 0 but never produce it.
    if "v0" not in name:
        plain = PacketCodec().pack([encode(message) for message in messages])
        # Go compresses a packet only if that makes it shorter.
        payload = min(plain, compressed_message(plain), key=len)
        assert codec.pack([payload], crc="crc" in name) == RAW[name]


@for_captures("stream-")
@pytest.mark.parametrize("chunk_size", [1, 100, 10_000])
def test_captured_stream_decodes_in_chunks_and_reencodes_exactly(
    name: str, chunk_size: int
) -> None:
    raw = RAW[name]
    expected = EXPECTED[name]
    is_from_newer_go = "label" in name or "v2msgpack" in name
    keyring, label = keyring_and_label(name, nonce=raw[6:18])
    is_response = "responder" in VECTORS[name]["layer"]
    reader = StreamReader(keyring, label, is_response=is_response)

    for start in range(0, len(raw), chunk_size):
        end = start + chunk_size
        assert reader.feed(raw[start:end]) == (end >= len(raw))
    message = reader.finish()

    if isinstance(message, PushPull):
        state = message.user_state
        assert message.join == expected["header"]["Join"]
        assert len(state) == expected["user_state_len"]
        assert is_from_newer_go or serf.encode_serf(serf.decode_serf(state)) == state
        for node, fields in zip(message.nodes, expected["nodes"], strict=True):
            assert_fields_match(node, fields)
    elif isinstance(expected, bytes):
        assert_fields_match(message, {"Body": expected})
    else:
        assert_fields_match(message, expected)

    encoded = encode_stream(message)
    if is_from_newer_go:
        # Newer versions encode the state's length as a signed integer. We use an
        # unsigned one, as older versions do.
        plain = bytes.fromhex(VECTORS[name].get("plain_after_all_layers", raw.hex()))
        assert encoded == plain.replace(b"StateLen\xd1", b"StateLen\xcd")
    else:
        decrypted = keyring.decrypt(raw[5:], aad=raw[:5]) if keyring else raw
        assert decrypted == (
            encoded if "plain" in name else compressed_message(encoded)
        )


def test_all_60_messages_captured_from_serf_are_covered_by_a_test() -> None:
    assert len(VECTORS) == 60
    assert untested_captures == set()
