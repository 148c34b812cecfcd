"""Tests for the ways to declare a check."""

from typing import Any

import pytest

from gossipchat.base.errors import UsageError
from gossipchat.server.config.checks import TagCheck
from gossipchat.server.daemon.build_settings import build_settings

DATA = {"data": "/nonexistent"}


def test_checks_from_the_command_line_are_merged_with_those_in_the_file() -> None:
    config_file = {
        "check": {"web": "false", "db": {"command": "pg_isready", "timeout": 5}},
        "tag": {"web": "8000"},
    }

    settings = build_settings({**DATA, "check": ["web=test a = a"]}, config_file)

    assert settings.checks == {
        "web": TagCheck("test a = a", interval=1, timeout=2),
        "db": TagCheck("pg_isready", interval=1, timeout=5),
    }
    assert settings.all_tags == {"web": "8000", "db": "ok"}


@pytest.mark.parametrize(
    ("key", "value", "error"),
    [
        ("web", " ", "expected a command"),
        ("web", "a\0b", "expected a command"),
        ("web", ["true"], "expected a command in quotes"),
        ("web", {"interval": 1}, "command"),
        ("web", {"command": "true", "interval": 0}, "interval"),
        ("web", {"command": "true", "timeout": float("nan")}, "timeout"),
        ("web", {"command": "true", "retries": 3}, "retries"),
        ("gc-kind", "true", "reserved"),
        ("", "true", "cannot be empty"),
    ],
)
def test_invalid_check_is_refused(key: str, value: Any, error: str) -> None:
    with pytest.raises(UsageError, match=error):
        build_settings(DATA, {"check": {key: value}})
