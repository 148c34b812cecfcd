"""
The child process that strips and decodes an image. Run this file as a script.

Image decoders are large C libraries that need a lot of memory, so the node never loads
them. The arguments are the format, the pixel limit, the thumbnail's size limit, and
``original`` or ``strip``. The image is read from standard input.

The output is the image without its metadata, unless it is an original, and then the
thumbnail. Each follows a line of JSON, which ``images.ImageReport`` describes. The
image is written before it is decoded, so that it can be sent if the decoder crashes.
"""

import io
import json
import sys
import warnings

from PIL import ExifTags, Image, ImageOps

from gossipchat.base.system.processes import limit_process
from gossipchat.chat.node.services.attachments.image_metadata import (
    DamagedImageError,
    without_metadata,
)

# A small, malicious image can take any amount of time or memory to decode. The limit
# holds one copy of the largest image, and leaves room for the node on a host with 1 GB.
MAX_SECONDS = 60
MAX_MEMORY_BYTES = 448 << 20

THUMBNAIL_SIDES = (720, 360, 180)
"""Candidate lengths of a thumbnail's longer side, in pixels. The first length whose
thumbnail fits the size limit is used."""

MAX_WORKING_SIDE = 4 * THUMBNAIL_SIDES[0]
"""Length to which a large image is first shrunk, by a method that needs no copy."""

SIDEWAYS_ORIENTATIONS = (5, 6, 7, 8)

MAX_THUMBNAIL_PROFILE_BYTES = 64 * 1024


def main() -> None:
    """Process one image."""
    image_format, max_pixels, max_thumbnail_bytes, mode = sys.argv[1:]
    Image.MAX_IMAGE_PIXELS = int(max_pixels)
    warnings.simplefilter("error", Image.DecompressionBombWarning)
    with limit_process(seconds=MAX_SECONDS, memory_bytes=MAX_MEMORY_BYTES):
        content = sys.stdin.buffer.read()
        if mode == "strip":
            try:
                content = without_metadata(content, image_format)
            except DamagedImageError:
                _write(b"", is_damaged=True)
                return
            _write(content)
        _write_thumbnail(content, image_format, int(max_thumbnail_bytes))


def _write_thumbnail(content: bytes, image_format: str, max_bytes: int) -> None:
    try:
        image = Image.open(io.BytesIO(content), formats=[image_format])
        width, height = image.size
        if image.getexif().get(ExifTags.Base.Orientation) in SIDEWAYS_ORIENTATIONS:
            width, height = height, width
        # Rotating, converting and smooth scaling each copy the whole image.
        working_size = (MAX_WORKING_SIDE, MAX_WORKING_SIDE)
        image.thumbnail(working_size, Image.Resampling.NEAREST, reducing_gap=1)
        thumbnail = _thumbnail(ImageOps.exif_transpose(image), max_bytes)
    except (Image.DecompressionBombError, Image.DecompressionBombWarning, MemoryError):
        _write(b"")
    except Exception:  # Pillow reports corrupt data with many types of exception.
        _write(b"", is_damaged=True)
    else:
        _write(thumbnail, width=width, height=height)


def _write(content: bytes, **report: int) -> None:
    line = json.dumps({"size": len(content), **report}) + "\n"
    sys.stdout.buffer.writelines([line.encode(), content])
    sys.stdout.buffer.flush()


def _thumbnail(upright: Image.Image, max_bytes: int) -> bytes:
    profile = upright.info.get("icc_profile") or b""
    # A profile for gray or CMYK does not apply once the image has been converted.
    if profile[16:20] != b"RGB " or len(profile) > MAX_THUMBNAIL_PROFILE_BYTES:
        profile = b""
    if upright.mode.startswith("I;16"):
        upright = upright.point(lambda value: value / 256)
    small = upright.convert("RGBA" if upright.has_transparency_data else "RGB")
    small.info = {}
    for side in THUMBNAIL_SIDES:
        small.thumbnail((side, side))
        output = io.BytesIO()
        small.save(output, "WEBP", quality=80, icc_profile=profile)
        if output.tell() <= max_bytes:
            return output.getvalue()
    return b""


if __name__ == "__main__":
    main()
