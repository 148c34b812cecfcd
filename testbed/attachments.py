"""Helpers for tests that send and read attachments through a ``PersonView``."""

import io
import zlib
from pathlib import Path
from typing import Any

from PIL import ExifTags, Image, ImageCms, PngImagePlugin

from gossipchat.base.types import EntryId
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.cluster.member.async_utils import deferred

PIECE_BYTES = 50_000
"""This is not a multiple of the chunk size, so that pieces straddle chunks."""

PLACE = "Secret Street 7"
RED = (255, 0, 0)
BLUE = (0, 0, 255)

PROFILE = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()


@deferred
async def send_file(
    view: PersonView,
    conversation: Conversation,
    content: bytes,
    name: str = "notes.txt",
    *,
    original: bool = False,
    **options: Any,
) -> EntryId:
    """Upload and send a file. The options are those of ``PersonFiles.send``."""
    upload = await view.files.start_upload(conversation, name, len(content), original)
    try:
        for start in range(0, len(content), PIECE_BYTES):
            await upload.write(content[start : start + PIECE_BYTES])
        return await view.files.send(upload, **options)
    finally:
        await upload.abort()


@deferred
async def read_file(
    view: PersonView, message: EntryId, *, thumbnail: bool = False
) -> bytes:
    """Return the whole content of a message's file or thumbnail."""
    reader = await view.files.open(message, thumbnail)
    content = bytearray()
    while piece := await reader.read(len(content), 2 * PIECE_BYTES):
        content += piece
    return bytes(content)


def stored_files(data_dir: Path) -> list[Path]:
    """Return the complete and partial attachments in a data directory."""
    while True:
        try:
            return sorted((data_dir / "files").glob("*/*"))
        except FileNotFoundError:
            continue  # The node has just removed an empty directory.


def photo(image_format: str = "JPEG", orientation: int = 6) -> bytes:
    """
    Return a 1600 by 800 image with ``PLACE`` in each metadata field of its format.

    The left half is red and the right half is blue. With the default orientation, a
    viewer should rotate the image clockwise, so that the red half is on top.
    """
    image = Image.new("RGB", (1600, 800), BLUE)
    image.paste(RED, (0, 0, 800, 800))
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = orientation
    exif.get_ifd(ExifTags.IFD.GPSInfo)[ExifTags.GPS.GPSMapDatum] = PLACE
    text = PngImagePlugin.PngInfo()
    text.add_text("Location", PLACE)
    output = io.BytesIO()
    image.save(
        output,
        image_format,
        exif=exif,
        xmp=PLACE.encode(),
        comment=PLACE,
        pnginfo=text,
        icc_profile=PROFILE,
    )
    return output.getvalue()


def decompression_bomb(side: int = 20_000) -> bytes:
    """Return a valid PNG of about 50 kB that has 400 million pixels."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        checksum = zlib.crc32(kind + data).to_bytes(4)
        return len(data).to_bytes(4) + kind + data + checksum

    compressor = zlib.compressobj()
    rows = b"".join(compressor.compress(bytes(1 + side // 8)) for _ in range(side))
    return (
        b"\x89PNG\r\n\x1a\n"
        + chunk(b"IHDR", side.to_bytes(4) * 2 + bytes([1, 0, 0, 0, 0]))
        + chunk(b"IDAT", rows + compressor.flush())
        + chunk(b"IEND", b"")
    )
