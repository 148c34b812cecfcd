"""Filters by tag: Go's regular expressions, at a bounded price."""

import sys
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipchat.errors import UsageError
from gossipchat.membership.serf.filters import search


def test_an_expression_finds_what_it_finds_in_go() -> None:
    for found in ("", "ß", r"^\pL+-\d{2,3}$", "(?i)GRÖ", "[[:upper:]]", r"\Q-\E.*\z"):
        assert search(found, "Größe-17")[0]
    assert not search("^(a|a|a)*b$", "a" * 512)[0]  # years for Python's own engine


@pytest.mark.parametrize(
    "expression",
    [
        *("(", "(?=a)", r"\1", "a{1001}", "(a{1000}){1000}", "\udcff+"),
        *("(a?){900}b", r"\PL" * 300, "a{0,999}b" * 99, r"\pL{999}", "a|" * 30_000),
    ],
    ids=lambda expression: ascii(expression[:20]),
)
def test_what_go_refuses_or_what_takes_long_is_refused(expression: str) -> None:
    with pytest.raises(UsageError):
        search(expression, "a" * 512)


@example("a$", "a\n")
@given(st.text("aé.^$|]}", max_size=8), st.text("aé]\n\udcff", max_size=5))
def test_plain_text_finds_the_same_as_with_re2(expression: str, value: str) -> None:
    assert search(expression, value)[0] == search(f"({expression})", value)[0]


def test_without_re2_plain_text_works_and_the_rest_says_what_it_needs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "re2", None)  # as if it were not installed
    assert search("^web$|^db$", "db")[0]
    with pytest.raises(UsageError, match="google-re2"):
        search("web[0-9]", "web1")


@given(st.text(r"aCp1é\()[]{},*?^", max_size=9), st.text(max_size=20))
def test_any_text_is_an_expression_or_is_refused(expression: str, value: str) -> None:
    with suppress(UsageError):
        search(expression, value)
