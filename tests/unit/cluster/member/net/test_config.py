"""Tests for parsing proxy settings."""

import pytest

from gossipchat.base.errors import UsageError
from gossipchat.cluster.member.net.config import ProxyConfig


@pytest.mark.parametrize(
    ("url", "address", "credentials"),
    [
        ("http://proxy.example:3128/", "proxy.example:3128", None),
        ("proxy.example", "proxy.example:80", None),
        ("http://[2001:db8::1]:8080", "[2001:db8::1]:8080", None),
        ("http://al:top%2Fsecret@proxy:1", "proxy:1", b"al:top/secret"),
        ("al:top@secret@proxy:1", "proxy:1", b"al:top@secret"),
    ],
)
def test_proxy_url_is_parsed_and_its_password_is_never_shown(
    url: str, address: str, credentials: bytes | None
) -> None:
    config = ProxyConfig.parse(url, environment={})

    assert str(config) == address
    assert config.credentials == credentials
    assert "secret" not in repr(config)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "socks5://proxy:1080",
        "https://proxy",
        "http://proxy:99999",
        "http://[",
        "http://al:secret",
        "http://al:12/secret@proxy",
        "http://al:12#secret@proxy",
    ],
)
def test_unusable_proxy_url_is_an_error_unless_it_comes_from_the_environment(
    url: str,
) -> None:
    with pytest.raises(UsageError) as raised:
        ProxyConfig.parse(url, environment={})

    assert "secret" not in str(raised.value)
    assert ProxyConfig.from_environment({"HTTPS_PROXY": url}) is None


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_excluded"),
    [
        ("", "203.0.113.1", False),
        ("*", "203.0.113.1", True),
        ("localhost, 203.0.113.1", "203.0.113.1", True),
        ("203.0.113.1", "203.0.113.10", False),
        ("203.0.113.0/24", "203.0.113.10", True),
        ("2001:db8::/32", "2001:db8::1", True),
        ("2001:db8::/32", "203.0.113.1", False),
        (".Example.com", "chat.example.com", True),
        ("example.com", "example.com", True),
        ("example.com", "counterexample.com", False),
        ("example.com.", "chat.example.com", True),
        ("example.com:443", "chat.example.com.", True),
        ("example.com:80", "chat.example.com", False),
        ("203.0.113.1:443", "203.0.113.1", True),
        ("203.0.113.1:7946", "203.0.113.1", False),
        ("[2001:DB8::1]", "2001:db8::1", True),
        ("[2001:db8::]/32", "2001:db8::1", True),
        ("[2001:db8::1]:443", "2001:db8::1", True),
        ("[2001:db8::1]:80", "2001:db8::1", False),
        ("2001:db8::1:443", "2001:db8::1", False),
    ],
)
def test_no_proxy_variable_excludes_addresses_networks_and_domains(
    no_proxy: str, host: str, is_excluded: bool
) -> None:
    config = ProxyConfig.parse("proxy", {"NO_PROXY": no_proxy})

    assert config.excludes(host, 443) == is_excluded
