"""Tests for finding code in a text. The web UI's tests read the same table."""

import json
from pathlib import Path

import pytest

from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.spans import CodeBlock, walk
from gossipchat.chat.model.typed_code import is_in_code, open_fence, without_code

TABLE = json.loads(Path(__file__).with_name("typed_code.json").read_bytes())
CASES = [(place, text) for place, texts in TABLE.items() for text in texts]


@pytest.mark.parametrize(("place", "text"), CASES)
def test_typed_text_ends_where_the_table_says(place: str, text: str) -> None:
    assert bool(open_fence(text)) == (place == "ends in a code block")
    assert is_in_code(text) == (place != "ends outside code")


@pytest.mark.parametrize(
    ("place", "text"), [case for case in CASES if not case[1].startswith("/")]
)
def test_parser_takes_the_next_line_for_code_only_in_an_open_block(
    place: str, text: str
) -> None:
    # A line break makes a fence of the backticks that end a sentence.
    expected = place == "ends in a code block" or text == "type ```"

    spans = walk(parse_markup(f"{text}\nnext", {}) or ())

    blocks = [span.text for span in spans if isinstance(span, CodeBlock)]
    assert any("next" in block for block in blocks) == expected


def test_text_without_its_code_keeps_the_other_words_on_their_lines() -> None:
    text = "/msg bert ```\n/a\n```\nuse `/b` or\n  ```\n/c"

    assert without_code(text) == "/msg bert …\n\n\nuse … or\n  …\n"
