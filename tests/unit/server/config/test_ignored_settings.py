"""Tests for the warnings about settings that have no effect."""

from typing import Any

import pytest

from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.server.daemon.build_settings import build_settings


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"no-chat": True, "irc": "none", "web": "none"}, []),
        ({"no-chat": True, "web": "tcp:80"}, ["--web has no effect with --no-chat"]),
        (
            {"no-chat": True, "retention": {"max_bytes": 2**40}},
            ["[retention] has no effect with --no-chat"],
        ),
        (
            {"web": "none", "web-url": "https://example.com"},
            ["--web-url has no effect with --web none"],
        ),
        ({"domain": "example.com"}, ["--domain has no effect except on a server"]),
        ({"server": True, "domain": "example.com", "accept-terms": True}, []),
        ({"rpc-auth": "secret"}, ["--rpc-auth has no effect without --rpc-addr"]),
        ({"rpc-auth": "secret", "rpc-addr": "127.0.0.1", "nick": "anna"}, []),
    ],
)
def test_setting_is_reported_only_if_another_makes_it_ineffective(
    options: dict[str, Any], expected: list[str]
) -> None:
    settings = build_settings({"data": "/nonexistent"}, options)

    assert settings.ignored_settings() == expected


@pytest.mark.parametrize(
    ("value", "is_unusable"),
    [("", False), ("http://proxy:3128", False), ("socks5://proxy:1080", True)],
)
def test_proxy_variable_is_reported_if_it_cannot_be_used(
    value: str, is_unusable: bool
) -> None:
    assert ProxyConfig.is_environment_unusable({"HTTPS_PROXY": value}) is is_unusable
