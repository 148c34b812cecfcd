"""Tests for the validation of names, and for handles that look alike."""

import unicodedata
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import UsageError
from gossipchat.chat.team.identity import confusables
from gossipchat.chat.team.identity.handles import (
    casefold_handle,
    skeletons,
    suggest_handle,
    validate_display_name,
    validate_handle,
)
from tools.generate import confusables_table


def look_alike(first: str, second: str) -> bool:
    return not set(skeletons(first)).isdisjoint(skeletons(second))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("bert", "BERT"),
        ("bert", "b\N{CYRILLIC SMALL LETTER IE}rt"),
        ("bert", "\N{CYRILLIC CAPITAL LETTER VE}ert"),
        ("bert", "\N{FULLWIDTH LATIN SMALL LETTER B}ert"),
        ("bert", "\N{MATHEMATICAL BOLD SMALL B}ert"),
        ("cara", "\N{GREEK LUNATE SIGMA SYMBOL}ara"),
        ("bill", "biII"),
        ("bill", "bi11"),
        ("bob", "b0b"),
        ("marta", "rnarta"),
        ("Marta", "Rnarta"),
        ("zo\xeb", "zo\N{CYRILLIC SMALL LETTER IO}"),
        ("stra\xdfe", "STRASSE"),
    ],
)
def test_handles_that_look_alike_share_a_unicode_confusable_skeleton(
    first: str, second: str
) -> None:
    assert look_alike(first, second)


@pytest.mark.parametrize(
    ("first", "second"),
    [("ian", "lan"), ("ann", "anna"), ("zoe", "zo\xeb"), ("n1", "n2"), ("han", "nan")],
)
def test_distinct_handles_have_different_unicode_confusable_skeletons(
    first: str, second: str
) -> None:
    assert not look_alike(first, second)


def test_ascii_fast_path_for_look_alikes_agrees_with_the_full_unicode_table() -> None:
    """A Cyrillic letter makes the ASCII part of a handle take the slow path too."""
    for character in map(chr, range(33, 127)):
        slow = skeletons(character + "\N{CYRILLIC SMALL LETTER A}")
        assert slow == skeletons(character + "a")


def test_every_unicode_confusable_is_detected_as_a_look_alike_of_its_prototype() -> (
    None
):
    pairs = confusables_table.read_prototypes().items()
    # The standard decomposes text first, so it never looks up a composed character.
    missed = [
        (character, prototype)
        for character, prototype in pairs
        if unicodedata.is_normalized("NFD", character)
        and not look_alike(character, prototype)
    ]
    assert len(pairs) > 6000
    assert missed == []


def test_generated_table_of_confusable_characters_is_up_to_date() -> None:
    source = Path(confusables.__file__).read_text(encoding="ascii")
    assert source == confusables_table.render()


@pytest.mark.parametrize(
    "handle",
    [
        *("", "x" * 33, "two words", "a,b", "a@b", "#room", "&room", ":colon"),
        "zero\N{ZERO WIDTH SPACE}width",
        "\ud800",
        "\ufdfa" * 6,
        "0123456789abcdef" * 2,
        "boss~1a2b",
        "boss\N{TILDE OPERATOR}1a2b",
        "boss\N{FULLWIDTH TILDE}1a2b",
        "boss\N{SMALL TILDE}1a2b",
    ],
    ids=ascii,
)
def test_invalid_handle_is_rejected(handle: str) -> None:
    with pytest.raises(UsageError, match="invalid nick"):
        validate_handle(handle)


@given(st.text(max_size=40))
def test_suggested_handle_is_valid_and_looks_like_its_casefolded_form(
    text: str,
) -> None:
    handle = suggest_handle(text)
    assert validate_handle(handle) == handle
    assert look_alike(handle, casefold_handle(handle))


@pytest.mark.parametrize(
    "name", ["x" * 201, "two\nlines", "\x1b[2J", "\u202eanna", "\ud800"], ids=ascii
)
def test_invalid_display_name_is_rejected(name: str) -> None:
    with pytest.raises(UsageError, match="display name"):
        validate_display_name(name)


def test_display_name_is_trimmed_and_may_contain_joined_emoji() -> None:
    name = "Cara \N{WOMAN}\N{ZERO WIDTH JOINER}\N{ROCKET}"
    assert validate_display_name(f" {name} ") == name
    assert validate_display_name(" \N{ZERO WIDTH SPACE} ") == ""
