"""
The child process that decodes an image. Run this file as a script.

Image decoders are large C libraries that need a lot of memory, so the node never loads
them. The arguments are the format, the pixel limit, the thumbnail's size limit, and
``original`` or ``strip``. The image is read from standard input.

The output is one line of JSON, which ``images.ImageReport`` describes. The thumbnail
follows it, and then the image without its metadata.
"""

import io
import json
import sys
import warnings
from typing import Any

from PIL import ExifTags, Image, ImageOps, ImageSequence

from gossipchat.system.platforms import limit_process

MAX_SECONDS = 60
MAX_MEMORY_BYTES = 2 << 30

ANIMATION_FACTOR = 4
"""Limit on the total pixels in all frames of an animation, as a multiple of the pixel
limit for one image."""

THUMBNAIL_SIDES = (720, 360, 180)
"""Candidate lengths of a thumbnail's longer side, in pixels. The first length whose
thumbnail fits the size limit is used."""

MAX_THUMBNAIL_PROFILE_BYTES = 64 * 1024

RENDERING_KEYS = frozenset(
    {"icc_profile", "transparency", "background", "duration", "loop", "default_image"}
)
"""The items of ``Image.info`` that affect how an image looks. Pillow copies others,
such as a JPEG's comment, to its output unless they are removed."""


def main() -> None:
    """Process one image."""
    with limit_process(seconds=MAX_SECONDS, memory_bytes=MAX_MEMORY_BYTES):
        output = _process(*sys.argv[1:])
    sys.stdout.buffer.writelines(output)
    sys.stdout.buffer.flush()


def _process(
    image_format: str, max_pixels: str, max_thumbnail_bytes: str, mode: str
) -> list[bytes]:
    Image.MAX_IMAGE_PIXELS = int(max_pixels)
    warnings.simplefilter("error", Image.DecompressionBombWarning)
    source = io.BytesIO(sys.stdin.buffer.read())
    thumbnail = b""
    stripped = b""
    report: dict[str, object]
    try:
        image = Image.open(source, formats=[image_format])
        _check_frames(image, image_format, ANIMATION_FACTOR * int(max_pixels))
        upright = ImageOps.exif_transpose(image)
        thumbnail = _thumbnail(upright, int(max_thumbnail_bytes))
        if mode == "strip":
            stripped = _without_metadata(image, upright, image_format)
        report = {
            "width": upright.width,
            "height": upright.height,
            "thumbnail_bytes": len(thumbnail),
            "image_bytes": len(stripped),
        }
    except (Image.DecompressionBombError, Image.DecompressionBombWarning, MemoryError):
        report = {"error": "bomb"}
    except Exception:  # Pillow reports corrupt data with many types of exception.
        report = {"error": "corrupt"}
    return [json.dumps(report).encode() + b"\n", thumbnail, stripped]


def _frame_count(image: Image.Image, image_format: str) -> int:
    # The further frames of a JPEG file are previews or depth maps, and are dropped.
    return 1 if image_format == "JPEG" else getattr(image, "n_frames", 1)


def _check_frames(image: Image.Image, image_format: str, max_pixels: int) -> None:
    if _frame_count(image, image_format) * image.width * image.height > max_pixels:
        raise Image.DecompressionBombError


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
        encoded = _encode(small, "WEBP", quality=80, icc_profile=profile)
        if len(encoded) <= max_bytes:
            break
    return encoded


def _without_metadata(
    image: Image.Image, upright: Image.Image, image_format: str
) -> bytes:
    options: dict[str, Any] = {"icc_profile": image.info.get("icc_profile")}
    if image_format == "WEBP":
        options["quality"] = 90
    if _frame_count(image, image_format) > 1:
        return _encode_animation(image, image_format, options)
    if image_format == "JPEG":
        is_upright = image.getexif().get(ExifTags.Base.Orientation, 1) == 1
        if is_upright and image.format == "JPEG":
            # Reusing the quantization tables loses almost nothing.
            return _encode(_stripped(image), "JPEG", quality="keep", **options)
        options["quality"] = 92
    return _encode(_stripped(upright), image_format, **options)


def _encode_animation(
    image: Image.Image, image_format: str, options: dict[str, Any]
) -> bytes:
    if "loop" in image.info:
        options["loop"] = image.info["loop"]
    frames = []
    durations = []
    for frame in ImageSequence.Iterator(image):
        copy = ImageOps.exif_transpose(frame).convert("RGBA")
        durations.append(frame.info.get("duration", 0))
        copy.info = {}
        frames.append(copy)
    if image_format == "GIF" and any(_is_translucent(frame) for frame in frames):
        # Otherwise the previous frame would show through the transparent pixels.
        options["disposal"] = 2
    first, *rest = frames
    options |= {"save_all": True, "append_images": rest, "duration": durations}
    return _encode(first, image_format, **options)


def _is_translucent(frame: Image.Image) -> bool:
    return frame.getchannel("A").getextrema() != (255, 255)


def _stripped(image: Image.Image) -> Image.Image:
    image.info = {key: image.info[key] for key in RENDERING_KEYS & image.info.keys()}
    return image


def _encode(image: Image.Image, image_format: str, **options: Any) -> bytes:
    output = io.BytesIO()
    image.save(output, image_format, **options)
    return output.getvalue()


if __name__ == "__main__":
    main()
