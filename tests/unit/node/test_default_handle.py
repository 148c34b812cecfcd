"""Tests for the handle that a node's owner gets without ``--nick``."""

import pytest

from gossipchat.node.default_handle import default_handle, personal_login
from gossipchat.types import AuthorKey

KEY = AuthorKey(b"\x1a\x2b" * 16)


@pytest.mark.parametrize(
    ("login", "is_main_node", "name", "expected"),
    [
        ("anna", True, None, "anna"),
        ("anna", True, "laptop", "anna"),
        ("anna", False, None, "anna-1a2b"),
        ("anna", False, "second", "second"),
        (None, True, None, "host-1a2b"),
        (None, True, "web 1", "web1"),
        (None, True, "x" * 40 + "-7", "x" * 30 + "-7"),
    ],
)
def test_only_the_main_node_of_a_personal_login_takes_the_login_name(
    login: str | None, is_main_node: bool, name: str | None, expected: str
) -> None:
    handle = default_handle(
        login=login,
        is_main_node=is_main_node,
        node_name=name or "host-1a2b",
        is_name_chosen=name is not None,
        key=KEY,
    )
    assert handle == expected


@pytest.mark.parametrize(
    ("login", "expected"),
    [("al", "al"), ("A " + "x" * 50, "A" + "x" * 31), (" ", None), ("root", None)],
)
def test_login_name_is_cleaned_and_is_ignored_if_many_hosts_have_it(
    monkeypatch: pytest.MonkeyPatch, login: str, expected: str | None
) -> None:
    monkeypatch.setenv("LOGNAME", login)
    assert personal_login() == expected
