"""Decode the messages that each release sent, and compare their meanings."""

import msgpack
import pytest

from gossipchat.cluster.transfers.messages import encode_message
from gossipchat.cluster.wire.frames import LENGTH_BYTES, encode_frame
from tests.compat.captures import describe, missing_types, read_captures
from tests.compat.releases import RELEASES, Release, project


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_messages_captured_from_each_release_still_decode_to_the_same_values(
    release: Release,
) -> None:
    for line, capture in enumerate(read_captures(release), start=1):
        meaning = project(describe(capture.decode()), capture.meaning)

        assert meaning == capture.meaning, f"{release.captures_path}:{line}"


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_captured_frames_are_encoded_as_before_apart_from_new_fields_at_the_end(
    release: Release,
) -> None:
    """An unchanged encoding means that the release can read what this version sends."""
    for capture in read_captures(release):
        data = bytes.fromhex(capture.data)
        if capture.format == "frame":
            recorded = msgpack.unpackb(data[LENGTH_BYTES:])
            current = msgpack.unpackb(encode_frame(capture.decode())[LENGTH_BYTES:])
        elif capture.format == "transfer":
            recorded = msgpack.unpackb(data)
            current = msgpack.unpackb(encode_message(capture.decode()))
        else:
            continue

        assert starts_with(current, recorded), capture.meaning


def test_every_type_of_message_and_entry_has_a_capture() -> None:
    """After adding a type, run ``python -m tests.compat.record``."""
    captures = [capture for release in RELEASES for capture in read_captures(release)]

    assert missing_types(captures) == []


def starts_with(current: object, recorded: object) -> bool:
    """
    Return whether ``current`` equals ``recorded``, ignoring items appended to lists.
    """
    if isinstance(current, list) and isinstance(recorded, list):
        return len(current) >= len(recorded) and all(
            map(starts_with, current, recorded)
        )
    return current == recorded
