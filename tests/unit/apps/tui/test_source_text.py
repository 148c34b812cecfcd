"""Tests for the text that the terminal UI offers for copying."""

from msgspec.structs import replace

from gossipchat.api.schema import MessageKind
from gossipchat.apps.tui.message_rows import source_text
from gossipchat.chat.model.spans import Bold, Text
from tests.unit.client.builders import api_message


def test_text_for_copying_is_the_unindented_source_with_controls_escaped() -> None:
    message = api_message("anna", "**a**\n  `b`\x1b", spans=(Bold((Text("a"),)),))

    source = source_text(message)

    assert source is not None
    assert source[1] == "\n**a**\n  `b`\\x1b"


def test_message_of_a_kind_that_is_not_displayed_has_no_text_for_copying() -> None:
    reaction = replace(api_message("anna", "+1"), kind=MessageKind.REACT)

    assert source_text(reaction) is None
