"""
Captured bytes: what real agents sent must say to us what it said to them, and come
out again as it went in.

``vectors/`` holds one capture a file, each with its origin: a live Debian Serf 0.9.4
(memberlist 0.2.2), or memberlist 0.5.1.
"""

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import asdict

from gossipchat.types import Address, NodeName
from gossipchat.wire import serf
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.lzw import lzw_decompress
from gossipchat.wire.memberlist import PushPull, UserMessage, decode, encode
from gossipchat.wire.packets import PacketCodec, join_parts
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.unit.wire.builders import compressed_message


def with_bytes(fields: dict[str, Any]) -> dict[str, Any]:
    return {
        key: bytes.fromhex(value[4:]) if str(value).startswith("hex:") else value
        for key, value in fields.items()
    }


VECTORS = {
    path.stem: json.loads(path.read_text(), object_hook=with_bytes)
    for path in sorted((Path(__file__).parent / "vectors").glob("*.json"))
}
RAW = {name: bytes.fromhex(vector["hex"]) for name, vector in VECTORS.items()}
SAID = {name: vector["decoded"] for name, vector in VECTORS.items()}
UNTESTED = dict(VECTORS)
IN_GO = {"by": "from", "sender": "from", "coalesce": "cc", "timeout_ns": "timeout"}


def each(*prefixes: str) -> pytest.MarkDecorator:
    """For each capture of such a name that no test above has taken."""
    names = [name for name in UNTESTED if name.startswith(prefixes)]
    for name in names:
        del UNTESTED[name]
    return pytest.mark.parametrize("name", names)


def assert_says(message: Any, said: dict[str, Any]) -> None:
    """Each attribute is what Go's field of that name was."""
    go = {key.lower(): value for key, value in said.items()}
    for name, value in asdict(message).items():
        if isinstance(value, Address):
            host = go.get(f"{name}addr") or go.get(name) or go["addr"]
            assert (value.packed, value.port) == (
                host,
                go.get(f"{name}port") or go["port"],
            )
        elif name in ("vsn", "vec", "meta", "left_members"):
            assert list(value) == list(go[name.replace("_", "")] or ())
        elif name == "events":
            assert [(at.ltime, list(at.events)) for at in value] == [
                (at["LTime"], [(one["Name"], one["Payload"]) for one in at["Events"]])
                for at in go[name]["non_nil"]
            ]
        elif name not in ("filters", "digest"):  # which have tests of their own
            assert value == go[IN_GO.get(name, name.replace("_", ""))]


def cluster_of(name: str, nonce: bytes) -> tuple[KeyRing | None, bytes]:
    key, label = VECTORS[name].get("key"), VECTORS[name].get("label", "")
    return KeyRing([bytes.fromhex(key)], lambda: nonce) if key else None, label.encode()


@each("ml-compound")
def test_a_compound_comes_apart_and_goes_together_again(name: str) -> None:
    parts = [encode(message) for message in PacketCodec().unpack(RAW[name]).messages]
    assert [part.hex() for part in parts] == SAID[name]["parts"]
    assert join_parts(parts) == RAW[name]


@each("ml-compress")
def test_compressed_bytes_are_those_that_go_makes(name: str) -> None:
    """The long one holds a member without Vsn, which would stop a peer."""
    plain = SAID[name]["plain"]
    assert lzw_decompress(SAID[name]["Buf"], len(plain)) == plain
    assert compressed_message(plain) == RAW[name]
    refused = [problem.where for problem in PacketCodec().unpack(RAW[name]).errors]
    assert refused == (["Vsn"] if "long" in name else [])


@each("ml-hascrc")
def test_a_checksum_is_made_alike(name: str) -> None:
    (alive,) = PacketCodec().unpack(RAW[name]).messages
    assert PacketCodec().pack([encode(alive)], crc=True) == RAW[name]


@each("ml-")
def test_a_message_says_what_it_said_and_goes_out_alike(name: str) -> None:
    assert_says(decode(RAW[name]), SAID[name])
    assert encode(decode(RAW[name])) == RAW[name]


@each("serf-filter")
def test_filters_go_out_as_they_came(name: str) -> None:
    query = serf.decode_as(serf.Query, RAW["serf-query-filters-relay"][1:])
    names = serf.NodeFilter((NodeName("pynode"), NodeName("beta")))
    assert query and query.filters == (names, serf.TagFilter("role", "poc|web"))
    assert RAW[name] in serf.encode_serf(query)


@each("serf-tags")
def test_tags_go_out_as_they_came(name: str) -> None:
    assert serf.decode_tags(RAW[name]) == SAID[name]
    assert serf.encode_tags(serf.decode_tags(RAW[name])) == RAW[name]


@each("serf-ack-payload")
def test_a_coordinate_goes_out_as_it_came(name: str) -> None:
    coordinate = serf.decode_as(serf.Coordinate, RAW[name])
    assert_says(coordinate, SAID[name]["coord"])
    assert coordinate and serf.encode_serf(coordinate) == RAW[name]


@each("serf-")
def test_a_serf_message_says_what_it_said_and_goes_out_alike(name: str) -> None:
    body, said = RAW[name].removeprefix(b"\x08"), SAID[name]
    if name == "serf-relay":
        to, node = said["header"]["DestAddr"], said["header"]["DestName"]
        said = {**to, "Addr": to["IP"], "Node": node, "Inner": said["rest"]}
    assert_says(serf.decode_serf(body), said)
    assert serf.encode_serf(serf.decode_serf(body)) == body
    if name.endswith(("response-conflict", "response-keys")):
        assert serf.encode_serf(serf.decode_serf(said["Payload"])) == said["Payload"]


def leaves(tree: Any) -> list[Any]:
    """The messages at the ends of a capture's tree of wrappers."""
    inner = [tree["inner"]] if "inner" in tree else tree.get("parts", [])
    return [leaf for part in inner for leaf in leaves(part)] or [tree["body"]]


@each("udp-")
def test_a_datagram_holds_what_was_in_it_and_goes_out_alike(name: str) -> None:
    packets = PacketCodec(*cluster_of(name, SAID[name].get("nonce")))
    messages = packets.unpack(RAW[name]).messages
    for one, said in zip(messages, leaves(SAID[name]["message"]), strict=True):
        assert_says(
            serf.decode_serf(one.body) if type(one) is UserMessage else one, said
        )
    if "v0" not in name:  # which is read, but never made
        plain = PacketCodec().pack([*map(encode, messages)])
        shorter = min(plain, compressed_message(plain), key=len)  # as Go chooses
        assert packets.pack([shorter], crc="crc" in name) == RAW[name]


@each("stream-")
@pytest.mark.parametrize("step", [1, 100, 10_000])
def test_a_stream_holds_what_was_in_it_and_goes_out_alike(name: str, step: int) -> None:
    raw, said, answer = RAW[name], SAID[name], "responder" in VECTORS[name]["layer"]
    ring, label = cluster_of(name, nonce=raw[6:18])
    reader = StreamReader(ring, label, is_response=answer)
    for start in range(0, len(raw), step):
        assert reader.feed(raw[start : start + step]) == (start + step >= len(raw))
    message, of_newer_go = reader.finish(), "label" in name or "v2msgpack" in name
    if isinstance(message, PushPull):
        state = message.user_state
        assert message.join == said["header"]["Join"]
        assert len(state) == said["user_state_len"]
        assert of_newer_go or serf.encode_serf(serf.decode_serf(state)) == state
        for node, fields in zip(message.nodes, said["nodes"], strict=True):
            assert_says(node, fields)
    else:
        assert_says(message, {"Body": said} if isinstance(said, bytes) else said)
    if of_newer_go:  # it writes a length of 300 as a signed integer, we as older Go
        plain = VECTORS[name].get("plain_after_all_layers", raw.hex())
        older = bytes.fromhex(plain).replace(b"StateLen\xd1", b"StateLen\xcd")
        assert encode_stream(message) == older
    else:
        plain = encode_stream(message)
        inner = ring.decrypt(raw[5:], raw[:5]) if ring else raw
        assert inner == (plain if "plain" in name else compressed_message(plain))


def test_all_sixty_are_tested() -> None:
    assert (len(VECTORS), UNTESTED) == (60, {})
