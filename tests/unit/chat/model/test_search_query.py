"""Tests for the syntax of a search and the marking of matches."""

import pytest

from gossipchat.base.errors import UsageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import parse_room
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import (
    SearchQuery,
    Term,
    mark_matches,
    parse_query,
)
from gossipchat.chat.model.spans import Match, Spans, plain_text, walk
from gossipchat.chat.model.words import search_form, stream_safe


def result_for(query: str, text: str) -> Spans:
    message = ChatMessage(
        id=EntryId(author=AuthorKey(bytes(32)), epoch=1, seq=1),
        order_key=0,
        wall_ms=0,
        conversation=parse_room("#lobby"),
        sender=PersonId("a" * 32),
        body=Say(text=text),
        formatting=parse_markup(text, {}),
    )
    return mark_matches(message, parse_query(query).terms).spans


def test_search_query_is_parsed_into_prefixes_exact_phrases_and_filters() -> None:
    assert parse_query('dep x "disk full" from:@anna - in:#ops') == SearchQuery(
        terms=(
            Term(text="dep", is_prefix=True),
            Term(text="x", is_prefix=False),
            Term(text="disk full", is_prefix=False),
        ),
        sender="anna",
        conversation="#ops",
    )


@pytest.mark.parametrize(
    "query", ["", "?!", '""', "from: anna", "in:a in:b", "word " * 33]
)
def test_empty_or_malformed_search_query_is_rejected(query: str) -> None:
    with pytest.raises(UsageError):
        parse_query(query)


@pytest.mark.parametrize(
    ("query", "text", "marked"),
    [
        ("dep", "Deploy, redeploy and **deps**", ["Deploy", "deps"]),
        ('"dep"', "dep deploy", ["dep"]),
        ('"disk full"', "the disk, full; a disk", ["disk, full"]),
        ("cafe", "İ Café", ["Café"]),
        ("strasse", "ß Straße cafe\u0301", ["Straße"]),
        ("cafe", "cafe\u0301 x", ["cafe\u0301"]),
        ("👍 ok", "👍🏽ok", ["👍🏽", "ok"]),
        ("отчет", "Отчёты, подотчёт", ["Отчёты"]),
        ("東京", "明日は東京です", ["東京"]),
        ("max", "set `db_max_size`", ["max"]),
        ("failed", "\x0304failed\x03", ["failed"]),
        ("aether", "Æther", ["Æther"]),
        ('"disk full"', "```\ndisk\nfull\n```", []),
        ("from:anna", "anna", []),
    ],
)
def test_matching_words_in_a_search_result_are_marked(
    query: str, text: str, marked: list[str]
) -> None:
    spans = result_for(query, text)

    matches = [span for span in walk(spans) if isinstance(span, Match)]
    assert [plain_text(match.children) for match in matches] == marked
    assert plain_text(spans) == plain_text(result_for("absent", text))


def test_search_result_shows_only_the_matching_lines_of_a_code_block() -> None:
    spans = result_for("keyerror", "see\n```\nfile a.py\nKeyError: 1\ndone\n```")

    assert plain_text(spans) == "see\nKeyError: 1"


@pytest.mark.parametrize("marks", ["\u0301\u0316", "\u0f73", "\uff9e\u0301"])
def test_long_run_of_combining_marks_is_normalized_in_short_pieces(marks: str) -> None:
    text = f"a{marks * 1000} café"

    pieces = stream_safe(text).split("\N{COMBINING GRAPHEME JOINER}")

    assert "".join(pieces) == text
    assert max(map(len, pieces)) < 40
    assert search_form(text).endswith(" cafe")
