"""Hypothesis strategies: every message that may be sent."""

from ipaddress import ip_address
from typing import Any, get_args

from hypothesis import strategies as st
from msgspec import structs

from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.wire import datagrams, frames, go_codec, memberlist, serf


def some(items: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.lists(items, max_size=4).map(tuple)


u8, u16, u32, u63, u64 = (st.integers(0, 2**bits - 1) for bits in (8, 16, 32, 63, 64))
payloads = st.none() | st.binary(max_size=80)
texts = st.binary(max_size=20).map(lambda raw: raw.decode("utf-8", "surrogateescape"))
names, tags = texts.map(NodeName), st.dictionaries(texts, texts, max_size=5)
packed = st.binary(min_size=4, max_size=4) | st.binary(min_size=16, max_size=16)
addresses = st.builds(Address, packed.map(lambda raw: str(ip_address(raw))), u16)
sources = st.none() | addresses.filter(lambda address: address.port)
keys, bodies = st.binary(min_size=32, max_size=32), st.binary(min_size=1, max_size=99)
OF_TYPE: dict[object, st.SearchStrategy[Any]] = {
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


def any_of(*kinds: Any, **given: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Messages whose fields are as *given*, or anything that their types allow."""

    def of_kind(kind: Any) -> st.SearchStrategy[Any]:
        rows = structs.fields(kind)
        drawn: Any = [given.get(one.name, OF_TYPE.get(one.type)) for one in rows]
        return st.builds(kind, *drawn)

    return st.one_of(*map(of_kind, kinds))


feeds, vsns = st.builds(FeedId, keys, u64), st.tuples(*[u8] * 6)
told = any_of(
    datagrams.ReceiptDatagram,
    datagrams.ReceiptQueryDatagram,
    feed=feeds,
    end=u63,
    seq=u63,
)
told |= st.builds(datagrams.DigestDatagram, keys, st.booleans())
told |= st.builds(datagrams.DialBack, keys, keys)
metas, states = st.binary(max_size=512), st.sampled_from(memberlist.State)
either = any_of(memberlist.Ack, memberlist.Err, memberlist.UserMessage)
either |= any_of(memberlist.Ping, source=sources, source_node=names)
bare = (
    either
    | any_of(memberlist.IndirectPing, source=sources, source_node=names)
    | any_of(memberlist.Nack, memberlist.Suspect, memberlist.Dead)
    | any_of(memberlist.Alive, meta=metas, vsn=vsns)
    | st.builds(datagrams.DatagramMessage, keys, told)
)
nodes = some(any_of(memberlist.NodeState, meta=metas, vsn=vsns, state=states))
streamed = either | st.builds(memberlist.PushPull, st.booleans(), nodes, metas)

filters = some(st.builds(serf.NodeFilter, some(names)) | any_of(serf.TagFilter))
slots = some(any_of(serf.EventsAt, events=some(st.tuples(texts, payloads))))
by_slot = slots.map(lambda used: {at.ltime % serf.EVENT_SLOTS: at for at in used})
serf_messages = any_of(
    *get_args(serf.SerfMessage),
    status_ltimes=st.dictionaries(names, u64, max_size=5),
    left_members=some(names),
    events=by_slot.map(lambda ring: tuple(ring[slot] for slot in sorted(ring))),
    filters=filters,
    timeout_ns=u63,
    tags=tags,
    vsn=vsns,
    keys=st.none() | some(texts),
)
real = st.floats(allow_nan=False, allow_infinity=False)
coordinates = st.builds(serf.Coordinate, st.tuples(*[real] * 8), real, real, real)

authors = keys.map(AuthorKey)


def as_bounds(steps: list[tuple[int, int]]) -> frames.Bounds:
    """Pairs of (gap before, length) as ranges that don't touch."""
    bounds = []
    end = -1
    for gap, length in steps:
        low = end + 2 + gap
        end = low + length
        bounds.append((low, end))
    return tuple(bounds)


bounds = st.lists(st.tuples(u32, u32), max_size=8).map(as_bounds)
holdings = st.builds(
    frames.FeedRanges.of,
    st.builds(FeedId, authors, u64),
    bounds,
    st.integers(0, 2**63 - 1),
    st.sampled_from([b"", b"\x01" * 8]),
    st.none() | u64,
)
held = st.lists(holdings, max_size=4).map(tuple)
many_authors = st.lists(authors, max_size=4).map(tuple)


link_frames = (
    st.builds(frames.Hello, u32, keys, names)
    | st.builds(frames.Have, held, st.booleans())
    | st.builds(frames.Want, held, st.booleans())
    | st.builds(frames.Batches, some(bodies))
    | st.builds(frames.Graft, many_authors)
    | st.builds(frames.Prune, many_authors)
    | st.builds(frames.Digest, keys, st.booleans())
    | st.builds(frames.Close, st.text(max_size=20))
    | st.builds(frames.Clock, u32, u32, st.booleans())
)
