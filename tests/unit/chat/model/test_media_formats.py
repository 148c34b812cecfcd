"""Tests for recognizing the photos and videos whose metadata cannot be removed."""

import io
import zipfile
from random import Random

import pytest

from gossipchat.base.errors import ConfirmationNeededError
from gossipchat.chat.model.media_formats import START_BYTES, require_removable_metadata
from testbed.attachments import photo

NOISE = Random(1).randbytes(START_BYTES)

MEDIA = {
    "heic": b"\0\0\0\x18ftypheic",
    "mp4": b"\0\0\0\x20ftypisom",
    "old quicktime": b"\0\0\0\x08wide",
    "quicktime with its data first": b"\x7f\1\2\3mdat",
    "tiff": b"MM\0*",
    "bigtiff": b"II+\0",
    "olympus": b"IIRO\x08\0",
    "panasonic": b"IIU\0",
    "fujifilm": b"FUJIFILMCCD-RAW ",
    "jpeg xl": b"\0\0\0\x0cJXL \r\n\x87\n",
    "jpeg 2000": b"\0\0\0\x0cjP  \r\n\x87\n",
    "photoshop": b"8BPS\0\1",
    "matroska": b"\x1a\x45\xdf\xa3",
    "avi": b"RIFF\n\0\0\0AVI ",
    "avchd": 3 * (bytes(4) + b"G" + bytes(187)),
}


def archive() -> bytes:
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w") as zipped:
        zipped.writestr("a.jpg", photo())
    return output.getvalue()


OTHERS = {
    "empty.mp4": b"",
    "notes.txt": b"The free software",
    "genes.fasta": 600 * b"G",
    "module.mts": 100 * "const ü = 1;".encode(),
    "song.m4a": b"\0\0\0\x20ftypM4A " + NOISE,
    "sound.wav": b"RIFF\0\0\0\0WAVE" + NOISE,
    "photos.zip": archive(),
    "mov": NOISE,
    "misnamed.png": NOISE,
    "renamed.heic": photo(),
}


@pytest.mark.parametrize("kind", MEDIA)
def test_photo_or_video_is_recognized_whatever_its_name(kind: str) -> None:
    with pytest.raises(ConfirmationNeededError, match=r"a\.bin may contain"):
        require_removable_metadata("a.bin", (MEDIA[kind] + NOISE)[:START_BYTES])


@pytest.mark.parametrize("extension", ["JPEG", "PNG", "WEBP", "AVIF"])
def test_photo_with_a_damaged_header_is_recognized_by_its_name(extension: str) -> None:
    with pytest.raises(ConfirmationNeededError):
        require_removable_metadata(f"a.{extension}", photo(extension)[1:START_BYTES])


@pytest.mark.parametrize("name", OTHERS)
def test_other_file_needs_no_confirmation(name: str) -> None:
    require_removable_metadata(name, OTHERS[name][:START_BYTES])
