"""Tests for the handle that a node's owner gets without ``--nick``."""

import pytest

from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.datadir.default_handle import (
    default_handle,
    login_handle,
    personal_login,
)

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
def test_handle_in_a_team_is_the_login_name_only_on_a_persons_main_node(
    login: str | None, is_main_node: bool, name: str | None, expected: str
) -> None:
    handle = login_handle(
        login=login,
        is_main_node=is_main_node,
        is_name_chosen=name is not None,
        key=KEY,
    )
    assert (handle or default_handle(name or "host-1a2b")) == expected


@pytest.mark.parametrize(
    ("login", "expected"),
    [("al", "al"), ("A " + "x" * 50, "A" + "x" * 31), (" ", None), ("root", None)],
)
def test_login_name_is_sanitized_and_generic_login_names_are_ignored(
    monkeypatch: pytest.MonkeyPatch, login: str, expected: str | None
) -> None:
    monkeypatch.setenv("LOGNAME", login)
    assert personal_login() == expected
