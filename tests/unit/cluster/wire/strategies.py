"""Hypothesis strategies that generate valid wire messages."""

from ipaddress import ip_address
from typing import Any, get_args

from hypothesis import strategies as st
from msgspec import structs

from gossipchat.base.types import MAX_SEQ, Address, AuthorKey, FeedId, NodeName
from gossipchat.cluster.wire import datagrams, frames, go_codec, memberlist, serf

Strategy = st.SearchStrategy[Any]


def tuples_of(items: Strategy) -> Strategy:
    return st.lists(items, max_size=4).map(tuple)


# --- Field values ---------------------------------------------------------------------

u8, u16, u32, u63, u64 = (st.integers(0, 2**bits - 1) for bits in (8, 16, 32, 63, 64))
seqs_or_zero = st.integers(0, MAX_SEQ)
finite_floats = st.floats(allow_nan=False, allow_infinity=False)
payloads = st.none() | st.binary(max_size=80)
bodies = st.binary(min_size=1, max_size=99)
hashes = st.binary(min_size=32, max_size=32)
keys = hashes.map(AuthorKey)
feeds = st.builds(FeedId, keys, u64)
texts = st.binary(max_size=20).map(lambda raw: raw.decode("utf-8", "surrogateescape"))
names = texts.map(NodeName)
row_keys = st.text(min_size=1, max_size=20)
tags = st.dictionaries(texts, texts, max_size=5)
metas = st.binary(max_size=512)
vsns = st.tuples(*[u8] * 6)
packed_ips = st.binary(min_size=4, max_size=4) | st.binary(min_size=16, max_size=16)
addresses = st.builds(Address, packed_ips.map(lambda raw: str(ip_address(raw))), u16)
sources = st.none() | addresses.filter(lambda address: address.port != 0)

STRATEGIES_BY_TYPE: dict[object, Strategy] = {
    go_codec.U8: u8,
    go_codec.U32: u32,
    go_codec.U64: u64,
    go_codec.Payload: payloads,
    go_codec.NonEmptyName: names.filter(bool),
    NodeName: names,
    Address: addresses,
    bool: st.booleans(),
    str: texts,
    bytes: bodies,
}


def instances_of(*classes: Any, **overrides: Strategy) -> Strategy:
    """Generate structs, choosing each field's strategy by its name or else its type."""

    def build(cls: Any) -> Strategy:
        fields: Any = {
            field.name: overrides.get(field.name, STRATEGIES_BY_TYPE.get(field.type))
            for field in structs.fields(cls)
        }
        return st.builds(cls, **fields)

    return st.one_of(*map(build, classes))


# --- memberlist -----------------------------------------------------------------------

gossipchat_datagrams = (
    st.builds(
        datagrams.ReceiptDatagram,
        feeds,
        seqs_or_zero,
        seqs_or_zero,
        st.binary(max_size=32),
    )
    | st.builds(datagrams.ReceiptQueryDatagram, feeds, seqs_or_zero, seqs_or_zero)
    | st.builds(datagrams.DeliveryQuestion, u32, u32, hashes)
    | st.builds(datagrams.DeliveryAnswer, u32, u32, st.booleans(), u32)
    | st.builds(frames.Routed, keys, keys, u32, st.tuples(bodies), u32)
    | st.builds(datagrams.TypingDatagram, hashes)
    | st.builds(datagrams.DialBack, keys, keys)
    | st.builds(datagrams.LatestWrite, row_keys, u64, u63)
)
packet_or_stream_messages = instances_of(
    memberlist.Ack,
    memberlist.Err,
    memberlist.UserMessage,
    memberlist.Ping,
    source=sources,
    source_node=names,
)
packet_messages = (
    packet_or_stream_messages
    | instances_of(memberlist.IndirectPing, source=sources, source_node=names)
    | instances_of(memberlist.Nack, memberlist.Suspect, memberlist.Dead)
    | instances_of(memberlist.Alive, meta=metas, vsn=vsns)
    | st.builds(datagrams.DatagramMessage, keys, gossipchat_datagrams)
)
node_states = instances_of(
    memberlist.NodeState, meta=metas, vsn=vsns, state=st.sampled_from(memberlist.State)
)
stream_messages = packet_or_stream_messages | st.builds(
    memberlist.PushPull, st.booleans(), tuples_of(node_states), metas
)

# --- Serf -----------------------------------------------------------------------------


def as_ring(slots: tuple[serf.EventsAt, ...]) -> tuple[serf.EventsAt, ...]:
    """Keep one item per slot of Serf's ring buffer, in the order of the slots."""
    ring = {events.ltime % serf.EVENT_SLOTS: events for events in slots}
    return tuple(ring[index] for index in sorted(ring))


filters = st.builds(serf.NodeFilter, tuples_of(names)) | instances_of(serf.TagFilter)
event_slots = instances_of(
    serf.EventsAt,
    events=tuples_of(st.tuples(texts, payloads)),
    age_ms=st.integers(0, serf.MAX_AGE_MS),
)
serf_messages = instances_of(
    *get_args(serf.SerfMessage),
    status_ltimes=st.dictionaries(names, u64, max_size=5),
    left_members=tuples_of(names),
    events=tuples_of(event_slots).map(as_ring),
    filters=tuples_of(filters),
    timeout_ns=u63,
    is_gossipchat=st.booleans(),
    voucher=names,
    leaving_ltimes=st.dictionaries(names, u64, max_size=5),
    tags=tags,
    vsn=vsns,
    keys=st.none() | tuples_of(texts),
    absent=tuples_of(names),
)
coordinates = st.builds(
    serf.Coordinate,
    vec=st.tuples(*[finite_floats] * 8),
    error=finite_floats,
    adjustment=finite_floats,
    height=finite_floats,
)

# --- Link frames ----------------------------------------------------------------------


def as_ranges(steps: list[tuple[int, int]]) -> frames.Bounds:
    """Convert (gap, length) pairs to ascending ranges that are not adjacent."""
    ranges = []
    high = -1
    for gap, length in steps:
        low = high + 2 + gap
        high = low + length
        ranges.append((low, high))
    return tuple(ranges)


feed_ranges = st.builds(
    frames.FeedRanges.of,
    feed=feeds,
    ranges=st.lists(st.tuples(u32, u32), max_size=8).map(as_ranges),
    floor=seqs_or_zero,
    tip=st.sampled_from([b"", b"\x01" * 8]),
    signed=st.none() | u64,
)
tombstones = st.builds(frames.Row, row_keys, st.none(), u64, u63, st.just(0), u32)
rows = tombstones | st.builds(
    frames.Row,
    key=row_keys,
    value=st.binary(max_size=80),
    order_key=u64,
    run=u63,
    expires_ms=st.integers(1, frames.FOREVER),
    horizon_ms=st.just(frames.FOREVER),
)
bucket_hashes = st.just(b"") | hashes.map(lambda part: part * 64)
bucket_requests = st.lists(
    st.builds(frames.BucketRequest, u8, st.just(b"") | hashes),
    max_size=4,
    unique_by=lambda bucket: bucket.index,
).map(tuple)
link_frames = (
    st.builds(frames.Hello, u32, hashes, names)
    | st.builds(frames.Have, tuples_of(feed_ranges), st.booleans())
    | st.builds(frames.Want, tuples_of(feed_ranges), st.booleans())
    | st.builds(frames.Batches, tuples_of(bodies))
    | st.builds(frames.Routed, keys, keys, u32, st.tuples(bodies), u32)
    | st.builds(frames.LinkQuery, u32, keys)
    | st.builds(frames.LinkReport, u32, st.booleans())
    | st.builds(frames.Keepalive, st.booleans())
    | st.builds(frames.StartPushPull)
    | st.builds(frames.AddressQuery, keys, u32, st.none() | st.booleans())
    | st.builds(
        frames.InviteQuery,
        st.binary(min_size=16, max_size=16),
        st.binary(max_size=64),
        u32,
        st.booleans(),
    )
    | st.builds(
        frames.InviteReply, st.sampled_from(frames.InviteDelivery), st.binary(), u32
    )
    | st.builds(frames.Graft, tuples_of(keys))
    | st.builds(frames.Prune, tuples_of(keys))
    | st.builds(frames.Digest, hashes, st.booleans())
    | st.builds(frames.Close, st.text(max_size=20))
    | st.builds(frames.Clock, u32, u32, st.booleans())
    | st.builds(frames.LinkAck, u32)
    | st.builds(
        frames.Summary,
        bucket_hashes,
        st.booleans(),
        u32,
        st.booleans(),
        tuples_of(
            st.builds(
                frames.StoreCopy,
                u63,
                u63,
                st.none() | st.binary(min_size=32, max_size=32),
            )
        ),
    )
    | st.builds(frames.RowsRequest, bucket_requests)
    | st.builds(frames.Rows, u63, tuples_of(rows), st.sampled_from(frames.RowsKind))
    | st.builds(frames.RowsAck, u63, st.booleans(), u32, u32)
)
