"""Tests for the description of an IRC client's settings."""

from gossipchat.server.api.irc_settings import describe_irc_settings
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


def test_node_without_irc_explains_how_to_turn_it_on() -> None:
    assert "--irc" in InMemoryClient(FakeNode()).error("irc_settings")


def test_irc_client_settings_for_loopback_need_no_tls_and_include_the_password() -> (
    None
):
    node = FakeNode()
    node.member.frontends["irc"] = "127.0.0.1:6667"

    settings = describe_irc_settings(node, node.owner.person, "1a2b")

    assert (settings.host, settings.port, settings.tls) == ("127.0.0.1", 6667, False)
    assert settings.is_local_only
    assert settings.server_password == "alice:1a2b"
    assert "-sasl_username=alice -sasl_password=1a2b" in settings.text


def test_irc_client_settings_for_remote_access_pin_the_certificate() -> None:
    node = FakeNode()
    node.member.frontends["irc"] = "[2001:db8::1]:7000"
    node.irc_fingerprint = "ab" * 32

    settings = describe_irc_settings(node, node.owner.person)

    assert settings.fingerprint == "ab" * 32
    assert (settings.host, settings.tls) == ("2001:db8::1", True)
    for name in ("tls", "ssl"):  # WeeChat 4 and WeeChat 3
        assert f"-{name} -{name}_fingerprint={settings.fingerprint}" in settings.text
