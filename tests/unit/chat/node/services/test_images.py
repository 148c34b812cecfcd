"""Tests for sending images, using the real image-processing subprocess."""

import io
import random
import sys
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from PIL import ExifTags, Image, ImageOps, ImageSequence, PngImagePlugin

from gossipchat.base.errors import ConfirmationNeededError
from gossipchat.base.types import EntryId
from gossipchat.chat.files.reference import FileRef
from gossipchat.chat.model.attachments import UNKNOWN_MEDIA_TYPE, Attachment
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.services.attachments.image_metadata import (
    DamagedImageError,
    without_metadata,
)
from gossipchat.chat.node.services.attachments.images import (
    MAX_IMAGE_BYTES,
    MIN_PILLOW_VERSION,
    ImageProcess,
    ImageProcessError,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.files.file_storage import charge_for
from testbed.attachments import (
    BLUE,
    PLACE,
    PROFILE,
    RED,
    decompression_bomb,
    photo,
    read_file,
    send_file,
    stored_files,
)
from testbed.deferreds import result_of
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import outcome

LOBBY = PublicRoom(RoomName("#lobby"))


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def attachment_in(node: FakeNode, message_id: EntryId) -> Attachment:
    message = result_of(node.owner.history.message(message_id))
    assert message is not None
    assert message.attachment is not None
    return message.attachment


def color_at(image: Image.Image, x: float, y: float) -> object:
    pixel = image.convert("RGB").getpixel((int(x * image.width), int(y * image.height)))
    return pytest.approx(pixel, abs=12)


@pytest.mark.full
@pytest.mark.promise("files")
@pytest.mark.parametrize(
    ("image_format", "orientation", "size"),
    [
        ("JPEG", 6, (800, 1600)),
        ("JPEG", 1, (1600, 800)),
        ("PNG", 6, (800, 1600)),
        ("WEBP", 6, (800, 1600)),
    ],
)
def test_photo_arrives_upright_and_without_its_location(
    node: FakeNode, image_format: str, orientation: int, size: tuple[int, int]
) -> None:
    original = photo(image_format, orientation)
    assert original.count(PLACE.encode()) >= 2

    sent = result_of(send_file(node.owner, LOBBY, original, "holiday"))

    attachment = attachment_in(node, sent)
    assert attachment.media_type == f"image/{image_format.lower()}"
    assert (attachment.width, attachment.height) == size
    for is_thumbnail, height in ((False, size[1]), (True, size[1] * 720 // 1600)):
        content = result_of(read_file(node.owner, sent, thumbnail=is_thumbnail))
        image: Image.Image = Image.open(io.BytesIO(content))
        assert PLACE.encode() not in content
        assert set(image.getexif()) <= {ExifTags.Base.Orientation}
        image = ImageOps.exif_transpose(image)
        assert image.info["icc_profile"] == PROFILE
        assert image.height == height
        assert color_at(image, 0.1, 0.1) == RED
        assert color_at(image, 0.9, 0.9) == BLUE
    assert len(stored_files(node.member.settings.data)) == 2


@pytest.mark.full
def test_image_sent_as_an_original_is_unchanged_but_gets_an_upright_thumbnail(
    node: FakeNode,
) -> None:
    sent = result_of(send_file(node.owner, LOBBY, photo(), original=True))

    thumbnail = result_of(read_file(node.owner, sent, thumbnail=True))
    assert result_of(read_file(node.owner, sent)) == photo()
    assert Image.open(io.BytesIO(thumbnail)).size == (360, 720)


@pytest.mark.full
def test_animation_keeps_its_frames_and_timing_but_not_its_comment(
    node: FakeNode,
) -> None:
    first, second = (Image.new("RGB", (20, 20), color) for color in (RED, BLUE))
    gif = io.BytesIO()
    first.save(
        gif, "GIF", append_images=[second], duration=[50, 700], loop=0, comment=PLACE
    )

    sent = result_of(send_file(node.owner, LOBBY, gif.getvalue()))

    content = result_of(read_file(node.owner, sent))
    frames = ImageSequence.all_frames(Image.open(io.BytesIO(content)))
    assert [color_at(frame, 0, 0) for frame in frames] == [RED, BLUE]
    assert [frame.info["duration"] for frame in frames] == [50, 700]
    assert frames[0].info["loop"] == 0
    assert PLACE.encode() not in content


def noise(image_format: str, mode: str, frames: int, **options: Any) -> bytes:
    """Return an image that lossy compression would change, with metadata."""
    rng = random.Random(0)
    first, *others = (
        Image.frombytes("RGBA", (33, 17), rng.randbytes(33 * 17 * 4)).convert(mode)
        for _ in range(frames)
    )
    if others:
        options |= {"save_all": True, "append_images": others, "duration": 70}
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = 8
    exif[ExifTags.Base.Artist] = PLACE
    output = io.BytesIO()
    first.save(
        output, image_format, exif=exif, xmp=PLACE.encode(), comment=PLACE, **options
    )
    return output.getvalue()


def pixels(content: bytes) -> list[object]:
    frames = ImageSequence.Iterator(Image.open(io.BytesIO(content)))
    return [
        (
            ImageOps.exif_transpose(frame).convert("RGBA").tobytes(),
            frame.info.get("duration"),
        )
        for frame in frames
    ]


VARIANTS: list[tuple[str, str, int, dict[str, Any]]] = [
    ("JPEG", "RGB", 1, {"progressive": True}),
    ("JPEG", "RGB", 1, {"restart_marker_blocks": 1, "keep_rgb": True}),
    ("JPEG", "CMYK", 1, {}),
    ("PNG", "P", 1, {}),
    ("PNG", "RGBA", 3, {}),
    ("WEBP", "RGBA", 1, {"lossless": True}),
    ("WEBP", "RGBA", 1, {}),
    ("WEBP", "RGB", 3, {}),
    ("GIF", "RGBA", 3, {"loop": 2}),
]


@pytest.mark.filterwarnings("ignore:Corrupt EXIF", "ignore:Truncated File")
@pytest.mark.parametrize(("image_format", "mode", "frames", "options"), VARIANTS)
def test_removing_metadata_changes_no_pixel_and_tolerates_truncation(
    image_format: str, mode: str, frames: int, options: dict[str, Any]
) -> None:
    original = noise(image_format, mode, frames, **options)
    assert PLACE.encode() in original

    stripped = without_metadata(original + PLACE.encode(), image_format)

    assert PLACE.encode() not in stripped
    assert pixels(stripped) == pixels(original)
    assert without_metadata(stripped, image_format) == stripped
    for length in range(12, len(original), 23):
        assert PLACE.encode() not in without_metadata(original[:length], image_format)


@pytest.mark.full
@pytest.mark.promise("files")
def test_huge_image_is_sent_without_a_preview(node: FakeNode) -> None:
    bomb = decompression_bomb()

    sent = result_of(send_file(node.owner, LOBBY, bomb))

    assert attachment_in(node, sent).thumbnail is None
    assert result_of(read_file(node.owner, sent)) == bomb
    assert len(stored_files(node.member.settings.data)) == 1


@pytest.mark.full
def test_largest_transparent_image_gets_a_preview_within_the_memory_limit(
    node: FakeNode,
) -> None:
    """Its pixels take 244 MiB, so there is no room for a second copy of them."""
    file = io.BytesIO()
    Image.new("RGBA", (8000, 8000)).save(file, "PNG", compress_level=1)

    sent = result_of(send_file(node.owner, LOBBY, file.getvalue()))

    attachment = attachment_in(node, sent)
    assert attachment.thumbnail is not None
    assert (attachment.width, attachment.height) == (8000, 8000)


def test_truncated_photo_is_sent_without_its_location(node: FakeNode) -> None:
    truncated = photo()[:5000]

    sent = result_of(send_file(node.owner, LOBBY, truncated, "a.jpg"))

    attachment = attachment_in(node, sent)
    assert (attachment.media_type, attachment.thumbnail) == (UNKNOWN_MEDIA_TYPE, None)
    content = result_of(read_file(node.owner, sent))
    assert PLACE.encode() not in content
    assert content.endswith(truncated[-3000:])


def test_photo_whose_metadata_cannot_be_removed_is_sent_only_as_an_original(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", "/missing/python")

    (error,) = outcome(send_file(node.owner, LOBBY, photo()))

    assert isinstance(error, ConfirmationNeededError)
    assert str(error).endswith("send it as the original")
    assert not stored_files(node.member.settings.data)
    sent = result_of(send_file(node.owner, LOBBY, photo(), original=True))
    assert result_of(read_file(node.owner, sent)) == photo()


def test_script_with_the_name_of_an_image_is_an_ordinary_file(node: FakeNode) -> None:
    sent = result_of(send_file(node.owner, LOBBY, b"<script>1</script>", "a.png"))

    assert attachment_in(node, sent).media_type == UNKNOWN_MEDIA_TYPE


@pytest.mark.promise("files")
@pytest.mark.parametrize(
    "content",
    [
        pytest.param(photo("AVIF"), id="avif"),
        pytest.param(photo().replace(b"\xff\xe1", b"\xff\0", 1), id="damaged"),
    ],
)
def test_photo_that_keeps_its_location_is_sent_only_as_an_original(
    node: FakeNode, content: bytes
) -> None:
    (error,) = outcome(send_file(node.owner, LOBBY, content, "notes.txt"))

    assert isinstance(error, ConfirmationNeededError)
    assert not node.stored_messages
    assert not stored_files(node.member.settings.data)
    sent = result_of(send_file(node.owner, LOBBY, content, original=True))
    assert result_of(read_file(node.owner, sent)) == content


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("image_format", ["JPEG", "PNG", "WEBP", "GIF"])
def test_no_corrupt_byte_lets_the_location_through(image_format: str) -> None:
    exif = Image.Exif()
    exif.get_ifd(ExifTags.IFD.GPSInfo)[ExifTags.GPS.GPSMapDatum] = PLACE
    xmp = f"<rdf:RDF>{PLACE}</rdf:RDF>".encode()
    text = PngImagePlugin.PngInfo()
    text.add_text("Location", PLACE)
    output = io.BytesIO()
    Image.new("RGB", (8, 8), RED).save(
        output, image_format, exif=exif, xmp=xmp, comment=xmp, pnginfo=text
    )
    motion_photo = output.getvalue() + b"\0\0\0\x18ftypmp42" + PLACE.encode()
    assert PLACE.encode() not in without_metadata(motion_photo, image_format)

    for position in range(4, len(output.getvalue())):
        for flipped_bits in (0x01, 0x20, 0xFF):
            corrupt = bytearray(motion_photo)
            corrupt[position] ^= flipped_bits
            with suppress(DamagedImageError):
                stripped = without_metadata(bytes(corrupt), image_format)
                assert PLACE.encode() not in stripped, (position, flipped_bits)


def test_stray_byte_in_a_gif_does_not_hide_the_comment_after_it() -> None:
    original = noise("GIF", "RGBA", 1)
    comment_at = original.index(PLACE.encode()) - 3
    with_stray_byte = original[:comment_at] + b"\0" + original[comment_at:]

    stripped = without_metadata(with_stray_byte, "GIF")

    assert PLACE.encode() not in stripped
    assert pixels(stripped) == pixels(original)


def test_image_that_cannot_fit_into_the_process_is_refused() -> None:
    process = ImageProcess("image/png", is_original=False)

    with pytest.raises(ImageProcessError, match="larger than 128 MiB"):
        process.start([], MAX_IMAGE_BYTES + 1)


def test_image_is_not_passed_to_a_vulnerable_release_of_pillow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = f"{MIN_PILLOW_VERSION - 1}.9.0"
    installed = tmp_path / f"pillow-{old}.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text(f"Name: Pillow\nVersion: {old}\n")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ImageProcessError, match=f"Pillow {old} cannot read"):
        ImageProcess("image/png", is_original=False).start([], 0)


def test_process_that_crashes_is_reported_instead_of_awaited() -> None:
    with closing(ImageProcess("image/unknown", is_original=False)) as process:
        process.start([], 0)

        with pytest.raises(ImageProcessError, match="crashed"):
            process.read_report()
        with pytest.raises(ImageProcessError, match="crashed"):
            process.copy(1, bytearray().extend)


def test_photo_that_was_given_room_needs_no_more_for_its_copy_without_metadata(
    node: FakeNode,
) -> None:
    original = photo()
    max_bytes = charge_for(FileRef(node.key, len(original), digest=b""))
    overrides = {"files": {"max_bytes": max_bytes}}
    node.member.settings = replace(node.member.settings, overrides=overrides)
    node.restart()
    upload = result_of(node.owner.files.start_upload(LOBBY, "a.jpg", len(original)))
    result_of(upload.write(original))

    sent = result_of(node.owner.files.send(upload))

    assert PLACE.encode() not in result_of(read_file(node.owner, sent))
