"""
The messages with which members set up and relay paths.

Every message in a ``TransferSegment`` frame is a msgpack array that starts with its
type (docs/reference/wire-format.md). Files and requests define their own types, and
this package passes those on without decoding them.
"""

from typing import TypeVar

import msgspec
from msgspec import Raw, Struct

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.wire.frames import U63, Key

T = TypeVar("T")

MAX_MESSAGE_BYTES = 65_808
"""Maximum size of an encoded message: a block of a file, and 256 bytes of headers."""

REQUESTS_TYPE = 9
"""The type of the message that carries requests and their replies."""


class TransferMessage(Struct, frozen=True, array_like=True):
    """The base class of the messages on a transfer connection."""


class PathReady(TransferMessage, frozen=True, tag=4):
    """
    The greeting, which is the first message on a path.

    The receiver learns that it can reach the sender over the connection or relay
    through which this message arrived.
    """

    carries_requests: bool = False
    """Release 1.0.0 does not send this field, and drops it as a relay."""
    takes_eager_requests: bool = False
    """Releases before 1.2.0 do not send this field. See ``Request.is_eager``."""


class RelayedMessage(TransferMessage, frozen=True, tag=5):
    """A message between two members, on its way to or from their relay."""

    origin: Key
    target: Key
    message: Raw


class RelayFailure(TransferMessage, frozen=True, tag=6):
    """A relay's notice that it may have dropped messages to or from ``target``."""

    target: Key


class PathProbe(TransferMessage, frozen=True, tag=7, omit_defaults=True):
    """Ask the far end of a path to confirm what it has received. Also a keepalive."""

    sent_bytes: U63
    padding: bytes = b""
    """Tests whether large packets pass. Releases before 1.2.0 do not repeat it."""


class PathProbeAck(TransferMessage, frozen=True, tag=8, omit_defaults=True):
    """The response to a ``PathProbe``, whose fields it repeats."""

    sent_bytes: U63
    padding: bytes = b""


PathMessage = PathReady | RelayedMessage | RelayFailure | PathProbe | PathProbeAck

PATH_TYPES = range(4, 9)

IN_PROGRESS_TYPES = (7, REQUESTS_TYPE)
"""The types that show a relay that requests are in progress. 7 is the keepalive."""

_decoder: "msgspec.msgpack.Decoder[PathMessage]" = msgspec.msgpack.Decoder(PathMessage)


def encode_message(message: TransferMessage) -> bytes:
    """Encode a message of any type."""
    return msgspec.msgpack.encode(message)


def type_of(data: bytes) -> int | None:
    """Return the type of an encoded message, which follows the array's header."""
    return data[1] if len(data) > 1 else None


def decode_with(decoder: "msgspec.msgpack.Decoder[T]", data: bytes) -> T:
    """
    Decode a message, ignoring any fields that a later version appends.

    Raises:
        DecodeError: The message is malformed, or the decoder does not know its type.
    """
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as exc:
        raise DecodeError("transfer", str(exc), "a valid message") from None


def decode_path_message(data: bytes) -> PathMessage:
    """Decode a message whose type is in ``PATH_TYPES``, or raise ``DecodeError``."""
    return decode_with(_decoder, data)
