"""
The code that ``versions.build_later_version`` adds to a copy of the package.

It uses the extension points in docs/reference/wire-format.md and storage-format.md, and
extends the API's responses. It cannot import gossipchat, which imports it.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgpack
import msgspec
from msgspec.structs import replace

NEW_TYPE = 99
NEW_FIELD = {"colors": ["red", 1.5, None, b"\xff"]}

NEW_JSON_FIELD = {"colors": ["red", 1.5, None]}

SKETCH_ROOM = "#sketches"
"""The room whose messages become entries of a new kind."""

VOTE = "+1"
"""The reaction that becomes a ``vote``, a new kind of message without a text. The
request ``me`` sends a ``poll``, which has a text."""

NEW_FILE = "later.txt"

ADVICE = "a newer release has some advice"
"""The text of a warning with a new code and a new severity."""

ROW_FIELDS_SEEN = "a writer with colors"
"""What the later release shows as the writer of a row that has its new field."""

_HELLO = 0
_TYPING = 5
_TRANSFER_SEGMENT = 70

Encoder = Callable[..., bytes]


def extend_frames(encode: Encoder) -> Encoder:
    """Append a field to each frame, and send a frame of a new type before it."""

    def encode_extended(frame: object) -> bytes:
        fields = [*msgpack.unpackb(encode(frame)[4:]), NEW_FIELD]
        if fields[0] == _TRANSFER_SEGMENT:
            _add_transfer_message(fields)
        # The frames that start a connection cannot be preceded by anything.
        if fields[0] == _HELLO or type(frame).__name__.startswith("Invite"):
            return _framed(fields)
        return _framed([NEW_TYPE, NEW_FIELD]) + _framed(fields)

    return encode_extended


def extend_datagrams(encode: Encoder) -> Encoder:
    """Append a field to each datagram, and send typing hints as a new type."""

    def encode_extended(datagram: object) -> bytes:
        encoded = encode(datagram)
        kind, *fields = msgpack.unpackb(encoded[3:])
        extended = [NEW_TYPE if kind == _TYPING else kind, *fields, NEW_FIELD]
        return encoded[:3] + bytes(msgpack.packb(extended))

    return encode_extended


def extend_arrays(encode: Encoder) -> Encoder:
    """Append a field to each transfer or join message."""

    def encode_extended(message: object) -> bytes:
        return bytes(msgpack.packb([*msgpack.unpackb(encode(message)), NEW_FIELD]))

    return encode_extended


def extend_maps(encode: Encoder) -> Encoder:
    """Add a key to each struct that is encoded as a map."""

    def encode_extended(value: object) -> bytes:
        return _with_new_key(encode(value)) if _is_map(value) else encode(value)

    return encode_extended


def msgpack_with(extend: Callable[[Encoder], Encoder]) -> object:
    """Return a substitute for ``msgspec.msgpack`` whose ``encode`` is extended."""
    encode = extend(msgspec.msgpack.encode)
    return SimpleNamespace(**vars(msgspec.msgpack) | {"encode": encode})


def extend_files(write: Callable[..., None]) -> Callable[..., None]:
    """Add a key to the structs in each JSON file, and write a new file too."""

    def extend(value: object) -> object:
        if isinstance(value, list):
            return list(map(extend, value))
        return msgspec.to_builtins(value) | NEW_JSON_FIELD if _is_map(value) else value

    def write_extended(data_dir: Path, file: object, value: object) -> None:
        write(data_dir, file, extend(value))
        (data_dir / NEW_FILE).touch(0o600)

    return write_extended


def extend_responses(send: Callable[..., None], warning: Any) -> Callable[..., None]:
    """Add fields, a warning, a kind of response and a kind of item to the API."""

    def send_extended(connection: Any, response: dict[str, Any]) -> None:
        # A browser gets its scripts from the node, so it is never an old client.
        if "websocket" in type(connection.transport).__module__:
            return send(connection, response)
        key = "item" if "item" in response else "ok"
        if not _is_map(response.get(key)):
            return send(connection, response)
        result = msgspec.to_builtins(response[key]) | NEW_JSON_FIELD
        if "healthy" in result:
            result["warnings"] = [*result["warnings"], _advice(warning)]
        send(connection, {"id": response["id"], "progress": 0.5})
        if key == "item" and "sort_key" in result:
            send(connection, {"id": response["id"], "item": {"heartbeat": True}})
        return send(connection, response | {key: result})

    return send_extended


def extend_plaintexts(pad: Encoder) -> Encoder:
    """Add keys, and a kind of handover item, before end-to-end encryption."""

    def pad_extended(plaintext: bytes, *args: int) -> bytes:
        return pad(plaintext and _with_new_key(plaintext), *args)

    return pad_extended


def extend_entries(compose: Callable[..., object]) -> Callable[..., object]:
    """Add a field to each entry's body, and give sketches a new kind of entry."""

    def compose_extended(author: object, entries: Sequence[Any]) -> object:
        return compose(author, [_extended_entry(entry) for entry in entries])

    return compose_extended


def extend_rows(new_row: Callable[..., Any]) -> Callable[..., object]:
    """Add a field to each row that is written to the key-value store."""

    def new_extended(write: object, **fields: object) -> object:
        return replace(new_row(write, **fields), extension=msgpack.packb(NEW_FIELD))

    return new_extended


def show_row_fields(describe: Callable[..., Any]) -> Callable[..., object]:
    """Let readers see whether a row's new field has arrived unchanged."""

    def describe_extended(key: str, row: Any) -> object:
        if row is not None and row.extension == msgpack.packb(NEW_FIELD):
            row = replace(row, writer=ROW_FIELDS_SEEN)
        return describe(key, row)

    return describe_extended


def _extended_entry(entry: Any) -> object:
    if not entry.body or entry.kind == "room-message":
        return entry  # Its body is not a map.
    is_sketch = _unpack(entry.body).get("room") == SKETCH_ROOM
    kind = "sketch" if is_sketch else entry.kind
    return replace(entry, kind=kind, body=_with_new_key(entry.body))


def _with_new_key(encoded: bytes) -> bytes:
    fields = _unpack(encoded) | NEW_FIELD
    if isinstance(fields.get("body"), dict):
        fields["body"] |= NEW_FIELD
    if "items" in fields:
        fields["items"].insert(0, ["bookmark", b"name", b"value", 0])
    return bytes(msgpack.packb(fields))


def _unpack(encoded: bytes) -> Any:
    return msgpack.unpackb(encoded, strict_map_key=False)


def _is_map(value: object) -> bool:
    return isinstance(value, msgspec.Struct) and not value.__struct_config__.array_like


def _advice(warning: Any) -> dict[str, object]:
    """Return the JSON of a ``StatusWarning``, whose class is given."""
    fields = msgspec.structs.fields(warning)
    texts = {each.name: ADVICE for each in fields if each.required}
    return {**texts, "code": "later", "severity": "advice", "since_ms": 0}


def _add_transfer_message(segment: list[Any]) -> None:
    _type, _token, parts, is_partial, *_ = segment
    has_room = len(parts) == 1 and len(parts[0]) < 1000
    if has_room and not is_partial:
        parts.append(msgpack.packb([NEW_TYPE, NEW_FIELD]))


def _framed(fields: Sequence[object]) -> bytes:
    body: bytes = msgpack.packb(fields)
    return len(body).to_bytes(4) + body
