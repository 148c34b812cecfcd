"""
Prepare msgspec for the types that the storage threads, or those of two members, decode.

msgspec analyzes a type when it first decodes it, and other threads can see the result
before it is complete. If two threads meet a new type at once, the process crashes with
a segmentation fault (seen with msgspec 0.22).
"""

from msgspec import msgpack

from gossipchat.chat.model.attachments import FileRecord
from gossipchat.chat.model.bodies import LaterBody
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    BroadcastPayload,
    LaterPayload,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import Profile
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.protocol.core.encryption import Envelope, RoomKey
from gossipchat.chat.protocol.core.events import RoomsChecked
from gossipchat.chat.protocol.core.room_roster import RoomChange, RoomTerms
from gossipchat.chat.protocol.core.shared_items import (
    ReadPage,
    SharedItem,
    SharedRoomKeys,
)
from gossipchat.chat.storage.reading.delays import Absence, ContactState
from gossipchat.chat.storage.reading.read_sets import Skippable
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.cluster.log.feed import FeedEnd

DECODED_TYPES = (
    Absence,
    AuthorIntroduction,
    BroadcastPayload,
    ChatMessage,
    ContactState,
    Envelope,
    FeedEnd,
    FileRecord,
    LaterBody,
    LaterPayload,
    MessagePayload,
    NameStatement,
    PrivateRoomSummary,
    Profile,
    ReadPage,
    Revocation,
    RoomChange,
    RoomKey,
    RoomTerms,
    RoomsChecked,
    SharedItem,
    SharedRoomKeys,
    Skippable,
)
"""The types that storage and chat decode without a ``Decoder``."""


def prepare_decoding() -> None:
    """Have msgspec analyze the types. Call this before starting any threads."""
    for decoded_type in DECODED_TYPES:
        msgpack.Decoder(decoded_type)
