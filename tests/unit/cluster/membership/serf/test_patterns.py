"""Tests of regular expressions in Go's syntax, and of the limits on their cost."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import UsageError
from gossipchat.cluster.membership.serf.patterns import search_regex
from testbed.tag_patterns import INVALID_IN_GO, MATCHES_IN_GO

HOST_LIST = "|".join(f"^web{number}$" for number in range(100, 210))
"""About the longest expression that fits in a query."""


@pytest.mark.parametrize(("expression", "value", "is_match"), MATCHES_IN_GO)
def test_expression_matches_as_in_go(
    expression: str, value: str, is_match: bool
) -> None:
    assert search_regex(f"^{expression}$", value)[0] is is_match


@pytest.mark.parametrize(
    ("expression", "value"),
    [("", "a"), ("eb", "web-1"), (HOST_LIST, "web209"), (r"^\x{fffd}$", "\udcff")],
    ids=["empty", "unanchored", "long", "invalid-utf-8"],
)
def test_expression_is_searched_for_anywhere(expression: str, value: str) -> None:
    assert search_regex(expression, value)[0]


@pytest.mark.parametrize("expression", [*INVALID_IN_GO, "a\\", "\udcff"], ids=ascii)
def test_expression_that_go_refuses_is_refused(expression: str) -> None:
    with pytest.raises(UsageError, match="invalid regular expression"):
        search_regex(expression, "a")


@pytest.mark.parametrize(
    ("expression", "reason"),
    [
        ("^(a|aa)+$", "takes too long"),
        ("((a{100}){100}){100}", "too large"),
        ("(" * 30 + "a" + ")+" * 30, "too large"),
        ("(" * 500 + ")" * 500, "nested groups"),
        ("$" * 1000, "too long"),
        ("a|" * 30_000, "too long"),
    ],
    ids=lambda text: text[:20],
)
def test_expression_that_would_stall_a_node_is_refused(
    expression: str, reason: str
) -> None:
    with pytest.raises(UsageError, match=reason):
        search_regex(expression, "a" * 300 + "b")


@given(st.text(r"aiQpx1é\()[]{}:,*?^-", max_size=9), st.text(max_size=20))
def test_arbitrary_expression_raises_nothing_but_usage_error(
    expression: str, value: str
) -> None:
    with suppress(UsageError):
        search_regex(expression, value)
