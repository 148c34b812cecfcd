"""
The messages that members exchange about files.

They travel in ``TransferSegment`` frames on transfer connections. Each is a msgpack
array that starts with its type (docs/reference/wire-format.md).
"""

from enum import IntEnum
from typing import Annotated

import msgspec
from msgspec import Meta

from gossipchat.chat.files.reference import (
    HASH_BYTES,
    MAX_FILE_BYTES,
    FileRef,
)
from gossipchat.cluster.transfers.messages import TransferMessage, decode_with

MAX_BLOCKS_PER_REQUEST = 64

_BlockNumber = Annotated[int, Meta(ge=0)]


class CopyState(IntEnum):
    """The state of a member's copy of a file, as that member reports it."""

    ABSENT = 0
    REFUSED = 1
    """The member has no room for the file, or has evicted it."""
    FETCHING = 2
    """The member has agreed to store a replica, and will report when it is on disk."""
    CACHED = 3
    """The member can serve the file, but does not promise to keep it."""
    PERSISTENT = 4
    """The member has the file on disk, as its uploader or as a replica."""


class _FileMessage(TransferMessage, frozen=True):
    file: FileRef

    def __post_init__(self) -> None:
        uploader, size, digest = self.file
        is_size_valid = 0 <= size <= MAX_FILE_BYTES
        if len(uploader) != 32 or len(digest) != HASH_BYTES or not is_size_valid:
            raise ValueError("invalid file reference")


class FileQuery(_FileMessage, frozen=True, tag=0):
    """Ask a member whether it has a file. It responds with a ``FileReport``."""

    as_replica: bool = False
    """Whether the member should fetch the file and keep it as a replica."""


class FileReport(_FileMessage, frozen=True, tag=1):
    """
    Tell a member whether the sender has a copy of a file.

    This is the response to a ``FileQuery``. It is also sent unprompted, for example
    when the sender has finished storing a replica or has evicted one.
    """

    copy_state: CopyState


class BlockRequest(_FileMessage, frozen=True, tag=2):
    """Request blocks of a file."""

    numbers: Annotated[
        tuple[_BlockNumber, ...], Meta(max_length=MAX_BLOCKS_PER_REQUEST)
    ]


class FileBlock(_FileMessage, frozen=True, tag=3):
    """One block of a file, sent in response to a ``BlockRequest``."""

    number: _BlockNumber
    data: bytes
    """The block's contents, or empty bytes if the sender cannot provide the block."""


PeerMessage = FileQuery | FileReport | BlockRequest | FileBlock

_decoder: "msgspec.msgpack.Decoder[PeerMessage]" = msgspec.msgpack.Decoder(PeerMessage)


def decode_message(data: bytes) -> PeerMessage:
    """Decode a message about files, or raise ``DecodeError``."""
    return decode_with(_decoder, data)
