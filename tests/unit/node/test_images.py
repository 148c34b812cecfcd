"""Tests for sending images, using the real image-processing subprocess."""

import io

import pytest
from PIL import Image, ImageSequence

from gossipchat.chat.model.attachments import UNKNOWN_MEDIA_TYPE, Attachment
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.errors import RefusedError
from gossipchat.types import EntryId, RoomName
from tests.attachments import (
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
from tests.fakes import FakeNode
from tests.unit.node.builders import outcome
from tests.unit.node.devices import result_of

LOBBY = PublicRoom(RoomName("#lobby"))


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def attachment_in(node: FakeNode, message_id: EntryId) -> Attachment:
    message = result_of(node.owner.message(message_id))
    assert message is not None
    assert message.attachment is not None
    return message.attachment


def color_at(image: Image.Image, x: float, y: float) -> object:
    pixel = image.convert("RGB").getpixel((int(x * image.width), int(y * image.height)))
    return pytest.approx(pixel, abs=12)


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
        image = Image.open(io.BytesIO(content))
        assert PLACE.encode() not in content
        assert not image.getexif()
        assert image.info["icc_profile"] == PROFILE
        assert image.height == height
        assert color_at(image, 0.1, 0.1) == RED
        assert color_at(image, 0.9, 0.9) == BLUE
    assert len(stored_files(node.member.settings.data)) == 2


def test_image_sent_as_an_original_is_unchanged_but_gets_an_upright_thumbnail(
    node: FakeNode,
) -> None:
    sent = result_of(send_file(node.owner, LOBBY, photo(), original=True))

    thumbnail = result_of(read_file(node.owner, sent, thumbnail=True))
    assert result_of(read_file(node.owner, sent)) == photo()
    assert Image.open(io.BytesIO(thumbnail)).size == (360, 720)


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


@pytest.mark.parametrize("original", [False, True])
def test_decompression_bomb_is_refused(node: FakeNode, original: bool) -> None:
    bomb = decompression_bomb()

    (error,) = outcome(send_file(node.owner, LOBBY, bomb, original=original))

    assert isinstance(error, RefusedError)
    assert "64 megapixels" in str(error)
    assert not stored_files(node.member.settings.data)
    assert not node.stored_messages


def test_corrupt_image_is_refused_but_can_be_sent_as_an_ordinary_file(
    node: FakeNode,
) -> None:
    truncated = photo()[:5000]

    (error,) = outcome(send_file(node.owner, LOBBY, truncated, "a.jpg"))

    assert "corrupt or incomplete" in str(error)
    assert "send it as the original" in str(error)
    assert not stored_files(node.member.settings.data)

    sent = result_of(send_file(node.owner, LOBBY, truncated, "a.jpg", original=True))

    attachment = attachment_in(node, sent)
    assert (attachment.media_type, attachment.thumbnail) == (UNKNOWN_MEDIA_TYPE, None)
    assert result_of(read_file(node.owner, sent)) == truncated


def test_script_with_the_name_of_an_image_is_an_ordinary_file(node: FakeNode) -> None:
    sent = result_of(send_file(node.owner, LOBBY, b"<script>1</script>", "a.png"))

    assert attachment_in(node, sent).media_type == UNKNOWN_MEDIA_TYPE


def test_sender_is_warned_that_a_heic_photo_keeps_its_location(node: FakeNode) -> None:
    upload = result_of(node.owner.files.start_upload(LOBBY, "a.heic", 12))
    result_of(upload.write(b"\0\0\0\x18ftypheic"))

    result_of(node.owner.files.send(upload))

    assert "where they were taken" in upload.warning
