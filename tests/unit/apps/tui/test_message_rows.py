"""Tests for the styles in which the full-screen mode shows a message."""

import pytest

from gossipchat.apps.tui.message_rows import TextStyle, message_rows, row_text
from tests.fakes import FakeNode
from tests.unit.apps.tui.screen_driver import ScreenDriver


@pytest.mark.parametrize(
    ("text", "dimmed"),
    [
        ("run `a` `b` or ``c`d``", ["`", "`", "`", "`", "``", "``"]),
        ("rm *backup*", ["*", "*"]),
        ("*see `a`*", ["*", "`", "`", "*"]),
        ("/srv/*/tmp/* has 2 * 3 of `these", []),
    ],
)
def test_only_the_delimiters_are_dimmed_and_the_text_reads_as_typed(
    text: str, dimmed: list[str]
) -> None:
    node = FakeNode()
    node.receive_message("lobby", "bob", text)
    (message,) = ScreenDriver(node).session.timeline.messages

    (row,) = message_rows(message, label="", columns=80)

    assert row_text(row).endswith(f"<bob> {text}")
    assert dimmed == [
        piece
        for style, piece in row
        if isinstance(style, TextStyle) and "faint" in style.attributes
    ]
