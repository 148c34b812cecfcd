"""
Remove the metadata from a JPEG, PNG, WebP or GIF file without decoding it.

Each format is a sequence of blocks. Only the blocks that determine how the image looks
are copied, byte for byte, so no pixel can change. Pillow cannot do this, because it
saves an image only by encoding it again. EXIF data is reduced to the orientation, which
viewers need in order to show a photo upright. Anything after the end of the image, such
as the video in a motion photo, is dropped.

A file that merely ends early is cleaned as far as it goes. Other damage can hide where
the metadata is, so such a file is refused.
"""

import re
import zlib
from collections.abc import Callable, Iterator

from PIL import ExifTags, Image

Parts = Iterator[bytes | memoryview]
"""The pieces of a cleaned file. Those that are copied unread are memory views."""

_EXIF_HEADER = b"Exif\0\0"

_METADATA_SIGNATURES = [
    re.compile(pattern, re.DOTALL)
    for pattern in (
        rb"Exif\0\0(II\*\0|MM\0\*)",
        rb"EXIF....(II\*\0|MM\0\*)",  # A chunk of a WebP file
        rb"<rdf:RDF",  # XMP
        rb"Photoshop 3\.0\0",  # IPTC
        rb"\0\0\0[\x10-\x40]ftyp",  # A video
    )
]
"""Signs that a block contains more than pixels, for example because its length is wrong
or a video follows an image that has lost its end. They are too long to occur by chance,
and are separate because searching for alternatives is much slower."""


class DamagedImageError(Exception):
    """An image's metadata cannot be told apart from its pixels."""


def without_metadata(content: bytes, image_format: str) -> bytes:
    """
    Return an image file without its metadata, given Pillow's name for its format.

    Raises:
        DamagedImageError: Some metadata might remain.
    """
    parts = list(_FORMATS[image_format](memoryview(content)))
    for part in parts:
        is_unread = isinstance(part, memoryview)
        if is_unread and any(each.search(part) for each in _METADATA_SIGNATURES):
            raise DamagedImageError
    return b"".join(parts)


def _orientation_only(exif: memoryview) -> bytes:
    """Reduce EXIF data to its orientation, or to nothing if the image is upright."""
    original = Image.Exif()
    try:
        original.load(bytes(exif))
        orientation = original.get(ExifTags.Base.Orientation)
    except Exception:  # Pillow reports corrupt data with many types of exception.
        return b""
    if not isinstance(orientation, int) or not 2 <= orientation <= 8:
        return b""
    reduced = Image.Exif()
    reduced[ExifTags.Base.Orientation] = orientation
    return reduced.tobytes().removeprefix(_EXIF_HEADER)


# --- JPEG (ITU-T T.81, annex B) -------------------------------------------------------

# Restart markers and escaped bytes are part of the compressed data.
_JPEG_MARKER = re.compile(rb"\xff[\xc0-\xcf\xd9-\xfe]")
_END_OF_IMAGE = 0xD9
_START_OF_SCAN = 0xDA
_APP0 = 0xE0
_APP1 = 0xE1
_APP2 = 0xE2
_APP14 = 0xEE
_EXTENSIONS = range(0xF0, 0xFE)
"""The markers of formats such as JPEG-LS, whose data this module cannot follow."""

_JPEG_PADDING = re.compile(rb"[\0\xff]*")

_JFIF_BYTES_BEFORE_THUMBNAIL = 12


def _jpeg(file: memoryview) -> Parts:
    position = 2
    yield file[:position]
    kind = None
    while True:
        marker = _JPEG_MARKER.search(file, position)
        start = marker.start() if marker else len(file)
        between = file[position:start]
        if kind != _START_OF_SCAN and not _JPEG_PADDING.fullmatch(between):
            raise DamagedImageError
        yield between
        if marker is None:
            return
        kind = file[start + 1]
        if kind == _END_OF_IMAGE:
            yield file[start : marker.end()]
            return
        if kind in _EXTENSIONS:
            raise DamagedImageError
        if start + 4 > len(file):
            return
        position = start + 2 + int.from_bytes(file[start + 2 : start + 4])
        if kind < _APP0:
            yield file[start:position]
        elif payload := _jpeg_payload_to_keep(kind, file[start + 4 : position]):
            yield bytes([0xFF, kind]) + (2 + len(payload)).to_bytes(2)
            yield payload


def _jpeg_payload_to_keep(kind: int, payload: memoryview) -> bytes | memoryview:
    """Return the part of an application segment or comment that affects rendering."""
    content = bytes(payload)
    if kind == _APP0 and content.startswith(b"JFIF\0"):
        # Its thumbnail may show the photo before it was cropped.
        return content[:_JFIF_BYTES_BEFORE_THUMBNAIL] + b"\0\0"
    if kind == _APP1 and content.startswith(_EXIF_HEADER):
        exif = _orientation_only(payload)
        return exif and _EXIF_HEADER + exif
    is_profile = kind == _APP2 and content.startswith(b"ICC_PROFILE\0")
    is_color_transform = kind == _APP14 and content.startswith(b"Adobe")
    return payload if is_profile or is_color_transform else b""


# --- PNG (https://www.w3.org/TR/png-3/) -----------------------------------------------

_PNG_SIGNATURE_BYTES = 8

_PNG_END = re.compile(rb"IEND\xae\x42\x60\x82")

_PNG_RENDERING_CHUNKS = {
    *(b"IHDR", b"PLTE", b"IDAT", b"IEND", b"CgBI"),  # Critical; the last is Apple's
    *(b"tRNS", b"bKGD", b"pHYs", b"sBIT"),
    *(b"gAMA", b"cHRM", b"sRGB", b"iCCP", b"cICP", b"mDCV", b"cLLI"),  # Color
    *(b"acTL", b"fcTL", b"fdAT"),  # Animation
}


def _png(file: memoryview) -> Parts:
    position = _PNG_SIGNATURE_BYTES
    yield file[:position]
    while position + 8 <= len(file):
        kind = bytes(file[position + 4 : position + 8])
        end = position + 12 + int.from_bytes(file[position : position + 4])
        if kind in _PNG_RENDERING_CHUNKS:
            if not _is_intact_or_cut_off(file, position, end):
                raise DamagedImageError
            yield file[position:end]
        elif not (kind.isalpha() and kind[:1].islower()):  # It cannot be left out.
            raise DamagedImageError
        elif kind == b"eXIf" and (exif := _orientation_only(file[position + 8 : end])):
            yield len(exif).to_bytes(4) + kind + exif
            yield zlib.crc32(kind + exif).to_bytes(4)
        if kind == b"IEND":
            return
        position = end


def _is_intact_or_cut_off(file: memoryview, start: int, end: int) -> bool:
    if end > len(file):
        return _PNG_END.search(file, start) is None
    return zlib.crc32(file[start + 4 : end - 4]) == int.from_bytes(file[end - 4 : end])


# --- WebP (RFC 9649) ------------------------------------------------------------------

_WEBP_HEADER_BYTES = 12
_WEBP_RENDERING_CHUNKS = {b"VP8X", b"VP8 ", b"VP8L", b"ALPH", b"ANIM", b"ANMF", b"ICCP"}

_WEBP_FLAGS_OFFSET = 8
_HAS_EXIF = 0x08
_HAS_XMP = 0x04


def _webp(file: memoryview) -> Parts:
    riff_end = 8 + int.from_bytes(file[4:8], "little")
    chunks = bytearray()
    exif = b""
    position = _WEBP_HEADER_BYTES
    while position + 8 <= min(riff_end, len(file)):
        kind = bytes(file[position : position + 4])
        size = int.from_bytes(file[position + 4 : position + 8], "little")
        if position + 8 + size > riff_end:
            raise DamagedImageError
        end = position + 8 + size + size % 2
        if kind in _WEBP_RENDERING_CHUNKS:
            chunks += file[position:end]
        elif kind == b"EXIF":
            exif = _orientation_only(file[position + 8 : end])
        position = end
    if not chunks and len(file) >= _WEBP_HEADER_BYTES + 8:
        raise DamagedImageError
    exif_chunk = b""
    if chunks.startswith(b"VP8X") and len(chunks) > _WEBP_FLAGS_OFFSET:
        chunks[_WEBP_FLAGS_OFFSET] &= ~(_HAS_EXIF | _HAS_XMP)
        if exif:  # Its length is even, so it needs no padding.
            chunks[_WEBP_FLAGS_OFFSET] |= _HAS_EXIF
            exif_chunk = b"EXIF" + len(exif).to_bytes(4, "little") + exif
    yield b"RIFF" + (4 + len(chunks) + len(exif_chunk)).to_bytes(4, "little") + b"WEBP"
    yield memoryview(chunks)
    yield exif_chunk


# --- GIF (https://www.w3.org/Graphics/GIF/spec-gif89a.txt) ----------------------------

_GIF_HEADER_BYTES = 13
_GIF_DESCRIPTOR_BYTES = 10

_GIF_RENDERING_EXTENSIONS = (
    b"!\xf9",  # A frame's timing and transparency
    b"!\x01",  # Text that is drawn on the image
    b"!\xff\x0bNETSCAPE2.0",  # Looping
    b"!\xff\x0bANIMEXTS1.0",
    b"!\xff\x0bICCRGBG1012",  # The color profile
)


def _gif(file: memoryview) -> Parts:
    position = _GIF_HEADER_BYTES + _palette_bytes(file[10:11])
    yield file[:position]
    while position < len(file):
        start = bytes(file[position : position + 14])
        if start.startswith(b";"):
            yield b";"
            return
        if start.startswith(b","):
            pixels = position + _GIF_DESCRIPTOR_BYTES + _palette_bytes(start[9:10])
            end = _after_sub_blocks(file, pixels + 1)
        elif start.startswith(b"!"):
            end = _after_sub_blocks(file, position + 2)
        elif start.startswith(b"\0"):
            end = position + 1  # Decoders skip padding.
        else:
            raise DamagedImageError
        if not start.startswith(b"!") or start.startswith(_GIF_RENDERING_EXTENSIONS):
            yield file[position:end]
        position = end


def _palette_bytes(flags: bytes | memoryview) -> int:
    bits = int.from_bytes(flags)
    return 3 * (2 << (bits & 0x07)) if bits & 0x80 else 0


def _after_sub_blocks(file: memoryview, position: int) -> int:
    while position < len(file) and file[position]:
        position += 1 + file[position]
    return position + 1


_FORMATS: dict[str, Callable[[memoryview], Parts]] = {
    "JPEG": _jpeg,
    "PNG": _png,
    "WEBP": _webp,
    "GIF": _gif,
}
