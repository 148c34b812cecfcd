"""Tests for encoding and decoding Serf's messages, state, tags and coordinates."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import serf
from gossipchat.cluster.wire.memberlist import MAX_NODES
from gossipchat.cluster.wire.serf import (
    decode_serf,
    decode_tags,
    encode_serf,
    encode_tags,
)
from tests.unit.cluster.wire import strategies
from tests.unit.cluster.wire.builders import decode_error_location, raw_message

LEAVE, JOIN, STATE, USER_EVENT, QUERY = range(5)
CONFLICT_RESPONSE = 6
KEY_RESPONSE = 8
RELAY = 9
COORDINATE_VERSION = 1

ALICE = NodeName("alice")
ADDRESS = Address("127.0.0.1", 7946)
VALID_QUERY = serf.Query(
    ltime=1,
    id=2,
    source=ADDRESS,
    source_node=ALICE,
    filters=(),
    flags=1,
    relay_factor=0,
    timeout_ns=10**9,
    name="hello",
    payload=b"payload",
)


def raw_state_with_events(slots: int, events_per_slot: int) -> bytes:
    slot = {"LTime": 1, "Events": [{"Name": "e"}] * events_per_slot}
    return raw_message(STATE, {"Events": [slot] * slots})


@given(strategies.serf_messages)
def test_every_serf_message_round_trips(message: serf.SerfMessage) -> None:
    """The round trip preserves the difference between nil and empty payloads."""
    assert decode_serf(encode_serf(message)) == message


@pytest.mark.parametrize(
    ("type_byte", "field", "invalid_values"),
    [
        (LEAVE, "Node", [None, ""]),
        (JOIN, "LTime", [-1]),
        (STATE, "LTime", [b"1", [1]]),
        (STATE, "Events", [[1], [{"Events": 1}]]),
        (STATE, "StatusLTimes", [{"a": -1}, {"a": [1]}, {"a": {}}]),
        (STATE, "StatusLTimes", [{"x" * 513: 1}, [1]]),
        (STATE, "LeftMembers", [[1], [""] * (MAX_NODES + 1)]),
        (USER_EVENT, "Name", [1]),
        (USER_EVENT, "Payload", [[]]),
        (USER_EVENT, "CC", [1]),
        (QUERY, "Addr", [b""]),
        (QUERY, "Timeout", [-1]),
        (QUERY, "RelayFactor", [256]),
        (QUERY, "Filters", [b"x", [b""], [1]]),
        (CONFLICT_RESPONSE, "Tags", [{"a": 1}]),
        (CONFLICT_RESPONSE, "ProtocolMin", [256]),
        (KEY_RESPONSE, "Keys", [[1], "a"]),
    ],
)
def test_invalid_field_is_rejected_with_its_name_in_the_error(
    type_byte: int, field: str, invalid_values: list[object]
) -> None:
    for value in invalid_values:
        raw = raw_message(type_byte, {"Addr": ADDRESS.packed, field: value})
        assert decode_error_location(decode_serf, raw) == field


MALFORMED = {
    "unknown-type": [b"", b"\x0a\x80"],
    "invalid-body": [b"\x00", b"\x01\xc0", b"\x09\xc1", b"\x02\x81\xa5LTime"],
    "huge-containers": [
        b"\x02" + b"\x91" * 2000,
        b"\x02\xdf\xff\xff\xff\xff",
        b"\x02\xdd\xff\0\0\0",
        raw_message(STATE, {"New": [[[]] * 999] * 999}),
    ],
    "huge-payload": [raw_message(USER_EVENT, {"Payload": bytes(70_000)})],
    "invalid-state": [
        raw_message(STATE, {"Events": [{"Events": [1]}]}),
        raw_message(STATE, {"StatusLTimes": {1: 1}}),
    ],
    "too-many-events": [
        raw_state_with_events(slots=1, events_per_slot=1025),
        raw_state_with_events(slots=9, events_per_slot=1000),
        raw_state_with_events(slots=serf.MAX_EVENTS + 1, events_per_slot=0),
    ],
    "invalid-relay": [
        raw_message(RELAY, {"DestAddr": {"IP": ADDRESS.packed}}),
        raw_message(RELAY, {"DestAddr": None}) + b"\x05\x80",
        raw_message(RELAY, {"DestAddr": {"IP": b"\x7f"}}) + b"\x05\x80",
    ],
}


@pytest.mark.parametrize("flaw", MALFORMED)
def test_malformed_or_oversized_message_is_rejected(flaw: str) -> None:
    for raw in MALFORMED[flaw]:
        with pytest.raises(DecodeError):
            decode_serf(raw)


@pytest.mark.parametrize("field", ["LTime", "Events", "LeftMembers", "StatusLTimes"])
def test_rejecting_a_large_state_uses_less_than_five_times_its_size_in_memory(
    field: str,
) -> None:
    megabyte = bytes(1 << 20)
    for value in (megabyte, [megabyte], {megabyte: 1}, msgpack.ExtType(1, megabyte)):
        raw = raw_message(STATE, {field: value})
        tracemalloc.start()
        try:
            with pytest.raises(DecodeError):
                decode_serf(raw)
            _current, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak < 5 * len(raw)


@pytest.mark.full
def test_serf_state_with_the_maximum_number_of_members_and_events_round_trips() -> None:
    ltimes = {NodeName(f"n{number}"): number for number in range(MAX_NODES)}
    events = (("e", b"x"),) * (serf.MAX_EVENTS // serf.EVENT_SLOTS)
    state = serf.SerfState(
        ltime=7,
        status_ltimes=ltimes,
        left_members=tuple(ltimes),
        event_ltime=1,
        events=tuple(serf.EventsAt(ltime, events) for ltime in range(serf.EVENT_SLOTS)),
        query_ltime=1,
    )

    assert decode_serf(encode_serf(state)) == state


def test_missing_nil_and_unknown_fields_are_accepted() -> None:
    join = raw_message(JOIN, {"Node": "alice"})
    assert decode_serf(join) == serf.JoinIntent(ltime=0, node=ALICE)

    for fields in ({}, {"Events": None, "LeftMembers": None}, {"New": [{"deep": [1]}]}):
        assert decode_serf(raw_message(STATE, fields)) == serf.SerfState(ltime=0)


def test_event_buffer_of_a_nonstandard_size_is_accepted() -> None:
    raw = raw_message(STATE, {"Events": [None, {"LTime": 9, "Events": None}]})

    assert decode_serf(raw) == serf.SerfState(ltime=0, events=(serf.EventsAt(9, ()),))


@pytest.mark.parametrize("body", [b"\x02x", b"\x00\xc0", b"\x00\x91\x01", b"\x01"])
def test_undecodable_query_filter_is_preserved_as_bytes(body: bytes) -> None:
    """The query is forwarded unchanged, because other nodes may know the filter."""
    query = decode_serf(raw_message(QUERY, {"Addr": bytes(4), "Filters": [body]}))

    assert isinstance(query, serf.Query)
    assert query.filters == (body,)
    assert decode_serf(encode_serf(query)) == query


@pytest.mark.parametrize("name", serf.KEY_QUERIES.values())
@pytest.mark.parametrize("payload", [None, b""])
def test_key_query_without_a_key_can_be_neither_decoded_nor_encoded(
    name: str, payload: bytes | None
) -> None:
    """Such a query would crash every Serf agent that received it."""
    raw = raw_message(QUERY, {"Addr": bytes(4), "Name": name, "Payload": payload})

    with pytest.raises(DecodeError, match="a key"):
        decode_serf(raw)
    with pytest.raises(UsageError):
        encode_serf(replace(VALID_QUERY, name=name, payload=payload))


@pytest.mark.parametrize(
    "message",
    [
        serf.JoinIntent(2**64, ALICE),
        serf.JoinIntent(1, NodeName("")),
        serf.LeaveIntent(-1, ALICE),
        replace(VALID_QUERY, filters=(b"",)),
        replace(VALID_QUERY, filters=(serf.NodeFilter((ALICE,) * 1025),)),
        replace(VALID_QUERY, relay_factor=256),
        replace(VALID_QUERY, timeout_ns=-1),
        replace(VALID_QUERY, source=Address("localhost", 1)),
        serf.Relay(ADDRESS, ALICE, inner=b""),
        serf.UserEventMessage(1, name="\ud800", payload=None, coalesce=False),
        serf.SerfState(1, events=(serf.EventsAt(1, ()), serf.EventsAt(513, ()))),
    ],
)
def test_invalid_message_cannot_be_encoded(message: serf.SerfMessage) -> None:
    with pytest.raises(UsageError):
        encode_serf(message)


# --- Tags -----------------------------------------------------------------------------


@given(strategies.tags)
def test_tags_round_trip_in_their_original_order(tags: dict[str, str]) -> None:
    assert list(decode_tags(encode_tags(tags)).items()) == list(tags.items())


def test_meta_without_the_magic_byte_is_decoded_as_a_role_tag() -> None:
    """Early Serf versions send only a role, and plain memberlist sends no meta."""
    assert decode_tags(b"web") == {"role": "web"}
    assert decode_tags(b"") == {"role": ""}


def test_tags_must_be_valid_text_and_fit_into_512_bytes() -> None:
    assert len(encode_tags({"t": "x" * 505})) == 512
    with pytest.raises(UsageError, match="513 bytes"):
        encode_tags({"t": "x" * 506})
    with pytest.raises(UsageError, match="UTF-8"):
        encode_tags({"t": "\ud800"})


# --- Coordinates ----------------------------------------------------------------------


@given(strategies.coordinates)
def test_coordinate_round_trips_without_losing_precision(
    coordinate: serf.Coordinate,
) -> None:
    assert serf.decode_as(serf.Coordinate, encode_serf(coordinate)) == coordinate


@pytest.mark.parametrize(
    ("sent", "decoded"), [(b"v", b"v"), (5, b""), (bytes(33), b"")]
)
def test_coordinate_decoding_keeps_a_valid_state_digest_and_drops_an_invalid_one(
    sent: object, decoded: bytes
) -> None:
    payload = raw_message(COORDINATE_VERSION, {"Vec": [0.0] * 8, "gc": sent})

    coordinate = serf.decode_as(serf.Coordinate, payload)

    assert coordinate is not None
    assert coordinate.digest == decoded


def test_invalid_coordinate_can_be_neither_decoded_nor_encoded() -> None:
    payloads = [
        b"",
        b"\x02\x80",
        b"\x01\x80",
        raw_message(COORDINATE_VERSION, {"Vec": [0.0] * 7}),
    ]
    for error in (float("inf"), b"1", True):
        payloads.append(raw_message(COORDINATE_VERSION, [[0.0] * 8, error]))
    for payload in payloads:
        assert serf.decode_as(serf.Coordinate, payload) is None

    for vec in ((0.0,) * 7, (float("nan"),) * 8):
        with pytest.raises(UsageError):
            encode_serf(serf.Coordinate(vec))


def test_member_can_have_256_tags_but_no_more() -> None:
    def meta(count: int) -> bytes:
        tags = {str(number): "" for number in range(count)}
        return b"\xff" + bytes(msgpack.packb(tags))

    assert len(decode_tags(meta(256))) == 256
    with pytest.raises(DecodeError):
        decode_tags(meta(257))
