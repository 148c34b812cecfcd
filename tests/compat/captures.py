"""Decode captured messages into a description that can be stored as JSON."""

import json
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from typing import Any, get_args, get_type_hints

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.messages import PeerMessage, decode_message
from gossipchat.chat.model import bodies
from gossipchat.chat.model.attachments import FileRecord
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    BroadcastPayload,
    EntryKind,
    Revocation,
)
from gossipchat.chat.model.presence_types import Profile
from gossipchat.chat.protocol.core.decoding import decode_payload
from gossipchat.chat.protocol.core.encryption import Envelope, RoomKey, key_id_in
from gossipchat.chat.protocol.core.room_roster import RoomChange, RoomStatement
from gossipchat.chat.protocol.core.shared_items import (
    ItemKind,
    SharedRoomKeys,
    decode_items,
)
from gossipchat.chat.protocol.private_rooms.known_room import RoomSnapshot
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.joining.join_code import JoinCode
from gossipchat.chat.team.joining.join_messages import (
    EncryptedJoinRequest,
    InviterMessage,
    JoinerMessage,
    JoinExchange,
)
from gossipchat.chat.team.roster.statements import RosterStatement, Team
from gossipchat.chat.team.sync.keys import ClusterKey
from gossipchat.cluster.log.batch import Batch, verify_batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.member.net.connections import team_key
from gossipchat.cluster.member.net.discovery import Beacon
from gossipchat.cluster.member.net.links.handshake import hello_mac
from gossipchat.cluster.membership.identity import verified_key
from gossipchat.cluster.requests.messages import Item, RequestBatch, decode_batch
from gossipchat.cluster.transfers import messages as transfers
from gossipchat.cluster.wire import datagrams, frames, memberlist, serf
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import StreamReader
from tests.compat.releases import Release


class Capture(Struct, kw_only=True, omit_defaults=True):
    """The bytes of one protocol message, and the values that a past release decoded."""

    format: str
    """A key of ``DECODERS``."""
    is_sample: bool = False
    """Whether the message was built for the fixture, instead of sent by a node."""
    meaning: Any = None
    context: dict[str, str] = {}
    """The other arguments of the decoder, such as keys, in hex."""
    data: str
    """The message, in hex."""

    @classmethod
    def of(cls, format: str, data: bytes, **context: bytes) -> "Capture":
        hex_context = {name: value.hex() for name, value in context.items()}
        return cls(format=format, data=data.hex(), context=hex_context)

    def decode(self) -> Any:
        """Decode the message with this version's code."""
        context = {name: bytes.fromhex(value) for name, value in self.context.items()}
        return DECODERS[self.format](bytes.fromhex(self.data), **context)


def read_captures(release: Release) -> list[Capture]:
    lines = release.captures_path.read_bytes().splitlines()
    return [Capture(**json.loads(line)) for line in lines]


def describe(value: Any) -> Any:
    """Convert a decoded value to JSON, with the names of its types and fields."""
    if isinstance(value, Struct):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        return {"type": type(value).__name__, **describe(fields)}
    if isinstance(value, Enum):
        return {"type": f"{type(value).__name__}.{value.name}"}
    if isinstance(value, Mapping):
        return {describe(key): describe(item) for key, item in value.items()}
    if isinstance(value, tuple | list):
        return [describe(item) for item in value]
    if isinstance(value, frozenset):
        return sorted(map(describe, value))
    return value.hex() if isinstance(value, bytes | memoryview) else value


def objects_in(meaning: Any) -> Iterator[dict[str, Any]]:
    """Yield every struct and enum member in the result of ``describe``."""
    if isinstance(meaning, dict):
        if "type" in meaning:
            yield meaning
        meaning = list(meaning.values())
    if isinstance(meaning, list):
        for item in meaning:
            yield from objects_in(item)


def missing_types(captures: list[Capture]) -> list[tuple[str, str]]:
    """Return the format and name of each type of message that has no capture."""
    captured = {
        (capture.format, item["type"])
        for capture in captures
        for item in objects_in(capture.meaning)
    }
    required = {(format, name) for format, names in TYPES.items() for name in names}
    return sorted(required - captured)


# --- Packets and streams --------------------------------------------------------------


def _decode_packet(data: bytes, key: bytes) -> object:
    unpacked = PacketCodec(KeyRing([key]) if key else None).unpack(data)
    assert not unpacked.errors
    return [_with_contents(message) for message in unpacked.messages]


def _decode_transfer(data: bytes) -> object:
    kind = transfers.type_of(data)
    if kind == transfers.REQUESTS_TYPE:
        return decode_batch(data)
    if kind not in transfers.PATH_TYPES:
        return decode_message(data)
    message = transfers.decode_path_message(data)
    if isinstance(message, transfers.RelayedMessage):
        return replace(message, message=_decode_transfer(bytes(message.message)))
    return message


def _decode_stream(data: bytes, key: bytes) -> object:
    reader = StreamReader(KeyRing([key]) if key else None)
    assert reader.feed(data)
    return _with_contents(reader.finish())


def _with_contents(message: memberlist.Message) -> list[object]:
    """Return a list of a memberlist message and the values decoded from its payload."""
    match message:
        case memberlist.UserMessage():
            return [message, serf.decode_serf(message.body)]
        case memberlist.PushPull():
            return [message, serf.decode_as(serf.SerfState, message.user_state)]
        case memberlist.Alive():
            key = verified_key(message.meta, message.node, label=b"")
            return [message, serf.decode_tags(message.meta), key]
        case memberlist.Ack(payload=bytes(payload)):
            coordinate = serf.decode_as(serf.Coordinate, payload)
            return [message, coordinate or datagrams.decode_datagram(payload)]
    return [message]


def _decode_beacon(data: bytes, team_id: bytes) -> object:
    return Beacon.decrypt(data, KeyRing([team_key(team_id, b"beacon")]), label=b"")


# --- Links ----------------------------------------------------------------------------


def _decode_frame(data: bytes) -> object:
    return frames.take_frame(bytearray(data))


def _check_hello_mac(
    data: bytes,
    cluster_key: bytes,
    session_secret: bytes,
    sender: AuthorKey,
    receiver: AuthorKey,
    role: bytes,
) -> object:
    is_dialer = role == b"\0"
    mac = hello_mac(cluster_key, session_secret, sender, receiver, is_dialer=is_dialer)
    assert mac == data
    return {"type": "HelloMac", "is_dialer": is_dialer}


# --- Logs -----------------------------------------------------------------------------

_BODY_TYPES: dict[EntryKind, type] = {
    EntryKind.INTRODUCTION: AuthorIntroduction,
    EntryKind.PERSON: NameStatement,
    EntryKind.PRESENCE: Profile,
    EntryKind.DIRECT_MESSAGE: Envelope,
    EntryKind.BROADCAST: BroadcastPayload,
    EntryKind.ROOM_KEY: RoomKey,
    EntryKind.ROOM_SNAPSHOT: RoomKey,
    EntryKind.ROOM_HISTORY: Envelope,
    EntryKind.HANDOVER: Envelope,
    EntryKind.FILE: FileRecord,
    EntryKind.REVOCATION: Revocation,
}


def _decode_batch(data: bytes) -> object:
    batch = Batch.parse(data)
    return {
        "type": "Batch",
        "feed": batch.signed,
        "first": batch.first,
        "prev": batch.prev,
        "tip": verify_batch(batch),
        "entries": [
            [EntryKind(entry.kind), entry, _decode_body(batch, entry)]
            for entry in batch.entries()
        ],
    }


def _decode_body(batch: Batch, entry: Entry) -> object:
    if not entry.body:
        return None
    match kind := EntryKind(entry.kind):
        case EntryKind.MESSAGE:
            return decode_payload(entry.body)
        case EntryKind.ROOM_MESSAGE:
            return {"key": key_id_in(entry.body, batch.signed)}
        case EntryKind.ROOM_CHANGE:
            change = msgpack.decode(entry.body, type=RoomChange)
            statement = RoomStatement.parse(change)
            assert statement is not None
            return [change, statement.id, statement.grant, statement.terms]
    return msgpack.decode(entry.body, type=_BODY_TYPES[kind])


def _decode_plaintext(data: bytes) -> object:
    """
    Decode the plaintext of an encrypted entry, whose map keys identify its format.
    """
    keys = msgpack.decode(data).keys()
    if "body" in keys:
        return decode_payload(data)
    if "items" in keys:
        return decode_items(data)
    if "keys" in keys:
        return msgpack.decode(data, type=SharedRoomKeys)
    return msgpack.decode(data, type=RoomSnapshot)


# --- Teams ----------------------------------------------------------------------------


def _decode_statement(data: bytes, recovery_public_key: AuthorKey) -> object:
    statement = RosterStatement.parse(Team.from_recovery_key(recovery_public_key), data)
    return {"id": statement.id, "signer": statement.signer, "body": statement.body}


def _decode_cluster_key(data: bytes, recovery_public_key: AuthorKey) -> object:
    return ClusterKey.parse(Team.from_recovery_key(recovery_public_key), data)


def _decode_invite_code(data: bytes) -> object:
    return JoinCode.parse(data.decode())


def _decode_join(data: bytes, request: bytes, code: bytes, reply_key: bytes) -> object:
    """Decrypt a join request as the inviter does, and the response as the joiner."""
    invite = JoinCode.parse(code.decode())
    # Only the fingerprint of the inviter's key is used, and it is a prefix of the key.
    inviter = AuthorKey(invite.inviter)
    message = EncryptedJoinRequest.parse(request).decrypt(invite.secret, inviter)
    exchange = JoinExchange(invite, random_bytes=lambda size: reply_key)
    exchange.encrypt(message)
    return [message, exchange.decrypt(data)]


def _decode_server_join(
    data: bytes, request: bytes, code: bytes, reply_key: bytes
) -> object:
    """Decrypt a request as a new server does, and the response as the admin."""
    parsed = JoinCode.parse_server_code(code.decode())
    server = AuthorKey(parsed.inviter)
    message = EncryptedJoinRequest.parse(request).decrypt_as_server(
        parsed.secret, server
    )
    exchange = JoinExchange(parsed, random_bytes=lambda size: reply_key)
    exchange.encrypt(message)
    return [message, exchange.decrypt_from_server(data)]


DECODERS: dict[str, Callable[..., object]] = {
    "packet": _decode_packet,
    "stream": _decode_stream,
    "beacon": _decode_beacon,
    "frame": _decode_frame,
    "hello-mac": _check_hello_mac,
    "transfer": _decode_transfer,
    "batch": _decode_batch,
    "plaintext": _decode_plaintext,
    "statement": _decode_statement,
    "cluster-key": _decode_cluster_key,
    "invite-code": _decode_invite_code,
    "join": _decode_join,
    "server-join": _decode_server_join,
}


def _names(*unions: Any) -> set[str]:
    names = {cls.__name__ for union in unions for cls in get_args(union)}
    return names - {"UnknownFrame"}


def _members(enum: type[Enum]) -> set[str]:
    return {describe(member)["type"] for member in enum}


# The messages that only Serf's queries use are left out, because Serf defines them.
# tests/unit/cluster/wire/vectors has captures of those from real agents.
TYPES: dict[str, set[str]] = {
    "packet": (
        _names(memberlist.Message, datagrams.Datagram, serf.Intent)
        | {"UserEventMessage", "Query", "QueryResponse", "Coordinate"}
    )
    - {"PushPull", "Err", "ReachabilityReply"},
    "stream": {"PushPull", "SerfState", "Ping", "Ack", "Err", "ReachabilityReply"},
    "beacon": {"Beacon"},
    "frame": _names(frames.Frame),
    "hello-mac": {"HelloMac"},
    "transfer": _names(PeerMessage | transfers.PathMessage | RequestBatch | Item),
    "batch": _members(EntryKind)
    | _names(bodies.SendableBody)
    | {"Attachment", "ServerProfile"},
    "plaintext": _members(ItemKind)
    | {"MessagePayload", "RoomSnapshot", "SharedRoomKeys"},
    "statement": _names(get_type_hints(RosterStatement)["body"]),
    "cluster-key": {"ClusterKey"},
    "invite-code": {"JoinCode"},
    "join": _names(JoinerMessage, InviterMessage),
    "server-join": {"ServerOffer", "JoinApplication", "ServerApproval", "ServerJoined"},
}
"""The types of message that each format can carry. Each of them needs a capture."""
