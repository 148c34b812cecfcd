"""Tests for the metadata of attachments, which a sender can choose freely."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.chat.files.reference import MAX_FILE_BYTES
from gossipchat.chat.model.attachments import (
    MAX_FILE_NAME_BYTES,
    MAX_IMAGE_PIXELS,
    MAX_THUMBNAIL_BYTES,
    UNKNOWN_MEDIA_TYPE,
    Attachment,
    clean_file_name,
)
from gossipchat.chat.model.bodies import attachment_of
from gossipchat.chat.model.validation import clean_body
from gossipchat.chat.protocol.core.decoding import decode_payload
from gossipchat.client.files import safe_file_name

FILE = {"size": 1, "digest": bytes(32), "key": b"k" * 32}


def received(**fields: object) -> Attachment | None:
    body = {"kind": "say", "text": "", "attachment": FILE | {"name": "a"} | fields}
    payload = decode_payload(msgpack.encode({"body": body}))
    return None if payload is None else attachment_of(clean_body(payload.body))


@pytest.mark.promise("files")
@pytest.mark.parametrize(
    ("name", "cleaned"),
    [
        ("Grüße 2.tar.gz", "Grüße 2.tar.gz"),
        ("../../.ssh/authorized_keys", "authorized_keys"),
        ("C:\\Users\\anna\\a.txt", "a.txt"),
        (".bashrc", ".bashrc"),
        ("at 9.41\u202fAM ❤\ufe0f.png", "at 9.41 AM ❤.png"),
        ("..", "file"),
        ("photo\u202egnp.exe", "photognp.exe"),
        ("a\r\n\x1b[2J\0b", "a[2Jb"),
        ("é" * 200 + ".pdf", "é" * 125 + ".pdf"),
    ],
)
def test_attachment_name_from_another_node_is_sanitized(
    name: str, cleaned: str
) -> None:
    attachment = received(name=name)

    assert attachment is not None
    assert attachment.name == cleaned


@given(st.text(st.characters(), max_size=300))
def test_any_attachment_name_becomes_one_file_name_that_is_not_hidden_when_saved(
    name: str,
) -> None:
    cleaned = clean_file_name(name)

    assert 0 < len(cleaned.encode()) <= MAX_FILE_NAME_BYTES
    assert cleaned not in (".", "..")
    assert not safe_file_name(cleaned).startswith(".")
    assert not set(cleaned) & set("/\\\0\r\n\x1b")


@pytest.mark.parametrize(
    "fields",
    [
        {"size": -1},
        {"size": MAX_FILE_BYTES + 1},
        {"digest": b"short"},
        {"key": bytes(33)},
        {"name": "a" * 256},
        {"media_type": "a/" + "b" * 200},
        {"width": 2**40},
        {"thumbnail": FILE | {"size": MAX_THUMBNAIL_BYTES + 1}},
    ],
)
def test_message_with_oversized_metadata_is_ignored(fields: dict[str, object]) -> None:
    assert received(**fields) is None


@pytest.mark.promise("files")
def test_hostile_media_type_and_dimensions_are_dropped() -> None:
    attachment = received(
        media_type="text/html\r\nSet-Cookie: a=b",
        width=MAX_IMAGE_PIXELS,
        height=2,
        thumbnail=FILE,
    )

    assert attachment is not None
    assert attachment.media_type == UNKNOWN_MEDIA_TYPE
    assert (attachment.width, attachment.height, attachment.thumbnail) == (0, 0, None)
    assert "kkk" not in repr(attachment)
