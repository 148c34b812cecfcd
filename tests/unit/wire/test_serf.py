"""Serf's messages, its state, tags and coordinates."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given
from msgspec.structs import replace

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import serf
from gossipchat.wire.memberlist import MAX_NODES
from gossipchat.wire.serf import decode_serf, decode_tags, encode_serf, encode_tags
from tests.unit.wire import strategies
from tests.unit.wire.builders import decode_error_location, packed

ALICE = NodeName("alice")
HERE = Address("127.0.0.1", 7946)
QUERY = serf.Query(1, 2, HERE, ALICE, (), 1, 0, 10**9, "hello", b"payload")


def ring(count: int, per_slot: int) -> bytes:
    slot = {"LTime": 1, "Events": [{"Name": "e"}] * per_slot}
    return packed(2, {"Events": [slot] * count})


@given(strategies.serf_messages)
def test_what_goes_out_comes_back(message: serf.SerfMessage) -> None:
    """All ten kinds; nil payloads stay nil, empty ones empty."""
    assert decode_serf(encode_serf(message)) == message


MISFITS: list[tuple[int, str, list[object]]] = [
    (0, "Node", [None, ""]),
    (1, "LTime", [-1]),
    (2, "LTime", [b"1", [1]]),
    (2, "Events", [[1], [{"Events": 1}]]),
    (2, "StatusLTimes", [{"a": -1}, {"x" * 513: 1}, {"a": [1]}, {"a": {}}, [1]]),
    (2, "LeftMembers", [[1], [""] * (MAX_NODES + 1)]),
    (3, "Name", [1]),
    (3, "Payload", [[]]),
    (3, "CC", [1]),
    (4, "Addr", [b""]),
    (4, "Timeout", [-1]),
    (4, "RelayFactor", [256]),
    (4, "Filters", [b"x", [b""], [1]]),
    (6, "Tags", [{"a": 1}]),
    (6, "ProtocolMin", [256]),
    (8, "Keys", [[1], "a"]),
]


def test_a_field_out_of_shape_is_refused_by_its_name() -> None:
    for kind, name, values in MISFITS:
        for value in values:
            raw = packed(kind, {"Addr": HERE.packed, name: value})
            assert decode_error_location(decode_serf, raw) == name


def test_nonsense_is_refused_before_it_fills_the_memory() -> None:
    for raw in (
        *(b"", b"\x00", b"\x0a\x80", b"\x01\xc0", b"\x09\xc1", b"\x02\x81\xa5LTime"),
        *(b"\x02" + b"\x91" * 2000, b"\x02\xdf\xff\xff\xff\xff", b"\x02\xdd\xff\0\0\0"),
        packed(3, {"Payload": bytes(70_000)}),
        packed(2, {"New": [[[]] * 999] * 999}),
        packed(2, {"Events": [{"Events": [1]}]}),
        packed(2, {"StatusLTimes": {1: 1}}),
        *(ring(1, 1025), ring(9, 1000), ring(serf.MAX_EVENTS + 1, 0)),
        packed(9, {"DestAddr": {"IP": HERE.packed}}),
        packed(9, {"DestAddr": None}) + b"\x05\x80",
        packed(9, {"DestAddr": {"IP": b"\x7f"}}) + b"\x05\x80",
    ):
        assert decode_error_location(decode_serf, raw)


@pytest.mark.parametrize("name", ["LTime", "Events", "LeftMembers", "StatusLTimes"])
def test_refusing_a_long_state_takes_a_few_times_its_bytes(name: str) -> None:
    long = bytes(1 << 20)
    for value in (long, [long], {long: 1}, msgpack.ExtType(1, long)):
        raw = packed(2, {name: value})
        tracemalloc.start()
        try:
            assert decode_error_location(decode_serf, raw)
            assert tracemalloc.get_traced_memory()[1] < 5 * len(raw)
        finally:
            tracemalloc.stop()


def test_the_largest_state_is_read() -> None:
    times = {NodeName(f"n{number}"): number for number in range(MAX_NODES)}
    said = (("e", b"x"),) * (serf.MAX_EVENTS // serf.EVENT_SLOTS)
    events = tuple(serf.EventsAt(ltime, said) for ltime in range(serf.EVENT_SLOTS))
    state = serf.SerfState(7, times, tuple(times), 1, events, 1)
    assert decode_serf(encode_serf(state)) == state


def test_what_a_real_peer_may_send_is_read() -> None:
    """Missing, nil and unknown fields; a ring of another size."""
    assert decode_serf(packed(1, {"Node": "alice"})) == serf.JoinIntent(0, ALICE)
    for fields in ({}, {"Events": None, "LeftMembers": None}, {"New": [{"deep": [1]}]}):
        assert decode_serf(packed(2, fields)) == serf.SerfState(0)
    state = decode_serf(packed(2, {"Events": [None, {"LTime": 9, "Events": None}]}))
    assert state == serf.SerfState(0, events=(serf.EventsAt(9, ()),))


@pytest.mark.parametrize("body", [b"\x02x", b"\x00\xc0", b"\x00\x91\x01", b"\x01"])
def test_a_filter_that_can_t_be_read_matches_nobody(body: bytes) -> None:
    """And is passed on as it came: others may know it."""
    query = decode_serf(packed(4, {"Addr": bytes(4), "Filters": [body]}))
    assert isinstance(query, serf.Query)
    assert query.filters == (body,)
    assert decode_serf(encode_serf(query)) == query


@pytest.mark.parametrize("name", serf.KEY_QUERIES.values())
def test_a_key_query_without_a_key_is_neither_believed_nor_sent(name: str) -> None:
    """It would stop every Serf agent that hears it."""
    for payload in (None, b""):
        with pytest.raises(DecodeError, match="a key"):
            decode_serf(packed(4, {"Addr": bytes(4), "Name": name, "Payload": payload}))
        with pytest.raises(UsageError):
            encode_serf(replace(QUERY, name=name, payload=payload))


@pytest.mark.parametrize(
    "message",
    [
        serf.JoinIntent(2**64, ALICE),
        serf.JoinIntent(1, NodeName("")),
        serf.LeaveIntent(-1, ALICE),
        replace(QUERY, filters=(b"",)),
        replace(QUERY, filters=(serf.NodeFilter((ALICE,) * 1025),)),
        replace(QUERY, relay_factor=256),
        replace(QUERY, timeout_ns=-1),
        replace(QUERY, source=Address("localhost", 1)),
        serf.Relay(HERE, ALICE, b""),
        serf.UserEventMessage(1, "\ud800", None, False),
        serf.SerfState(1, events=(serf.EventsAt(1, ()), serf.EventsAt(513, ()))),
    ],
)
def test_what_could_harm_a_peer_never_goes_out(message: serf.SerfMessage) -> None:
    """UsageError, and nothing has been sent."""
    with pytest.raises(UsageError):
        encode_serf(message)


@given(strategies.tags)
def test_tags_go_out_and_come_back(tags: dict[str, str]) -> None:
    """In their order."""
    assert list(decode_tags(encode_tags(tags)).items()) == list(tags.items())


def test_a_meta_without_its_mark_is_a_role() -> None:
    """As in the first Serfs; plain memberlist nodes have none at all."""
    assert decode_tags(b"web") == {"role": "web"}
    assert decode_tags(b"") == {"role": ""}


def test_tags_have_at_most_512_bytes() -> None:
    """A peer would refuse the member for more."""
    assert len(encode_tags({"t": "x" * 505})) == 512
    with pytest.raises(UsageError, match="513 bytes"):
        encode_tags({"t": "x" * 506})
    with pytest.raises(UsageError, match="UTF-8"):
        encode_tags({"t": "\ud800"})


@given(strategies.coordinates)
def test_a_coordinate_goes_out_and_comes_back(coordinate: serf.Coordinate) -> None:
    """All bits of it."""
    assert serf.decode_as(serf.Coordinate, encode_serf(coordinate)) == coordinate


@pytest.mark.parametrize(("sent", "digest"), [(b"v", b"v"), (5, b""), (bytes(33), b"")])
def test_a_coordinate_may_come_with_a_digest(sent: object, digest: bytes) -> None:
    """One that is too long, or none, does not spoil the coordinate."""
    payload = packed(1, {"Vec": [0.0] * 8, "gc": sent})
    place = serf.decode_as(serf.Coordinate, payload)
    assert place and place.digest == digest


def test_a_coordinate_that_is_nowhere_is_neither_believed_nor_sent() -> None:
    for payload in (
        *(b"", b"\x02\x80", b"\x01\x80", packed(1, {"Vec": [0.0] * 7})),
        *(packed(1, [[0.0] * 8, bad]) for bad in (float("inf"), b"1", True)),
    ):
        assert serf.decode_as(serf.Coordinate, payload) is None
    for vec in ((0.0,) * 7, (float("nan"),) * 8):
        with pytest.raises(UsageError):
            encode_serf(serf.Coordinate(vec))
