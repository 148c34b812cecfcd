"""Tests for which clients are admitted, and which nicks and accounts they can take."""

from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.server import IRC_LIMITS
from tests.unit.frontends.irc.builders import FakeClient, Server, commands

REGISTER_AS_EVE = ("NICK eve", "USER eve 0 * :Eve")


def test_guest_is_admitted_only_with_the_correct_server_password() -> None:
    server = Server(IrcSettings(password="sesame"))

    intruder = FakeClient(server, is_owner=False)
    assert commands(intruder.send("PASS wrong", *REGISTER_AS_EVE)) == ["464", "ERROR"]
    assert intruder.is_closed
    server.advance(1)

    guest = FakeClient(server, is_owner=False)
    assert commands(guest.send("PASS sesame", *REGISTER_AS_EVE))[0] == "001"


def test_other_os_user_is_rejected_if_no_password_is_configured(server: Server) -> None:
    client = FakeClient(server, is_owner=False)

    client.send(*REGISTER_AS_EVE)

    assert client.is_closed


def test_nick_in_use_is_rejected_regardless_of_case(server: Server) -> None:
    server.register("anna")
    client = FakeClient(server)

    assert commands(client.send("NICK Anna", "USER x 0 * :x")) == ["433"]
    assert commands(client.send("NICK anna_"))[0] == "001"


def test_guest_cannot_take_the_nick_of_the_nodes_owner() -> None:
    """The guest would otherwise receive the owner's direct messages."""
    server = Server(IrcSettings(password="sesame"))
    guest = FakeClient(server, is_owner=False)
    guest.send("PASS sesame")

    assert commands(guest.send(f"NICK {server.node.nick}", "USER g 0 * :g")) == ["433"]
    assert commands(guest.send("NICK guest"))[0] == "001"


def test_guest_cannot_register_the_account_name_of_the_nodes_owner() -> None:
    """The guest would otherwise gain the owner's permissions in rooms."""
    server = Server(IrcSettings(password="sesame", registration="open"))
    eve = FakeClient(server, is_owner=False)
    eve.send("PASS sesame", *REGISTER_AS_EVE)
    assert eve.state.user is not None

    (reply,) = eve.send(f"REGISTER {server.node.account.upper()} * secret")

    assert "ACCOUNT_EXISTS" in reply
    assert server.node.accounts.names == []


def test_client_that_times_out_during_the_account_lookup_gets_no_session(
    server: Server,
) -> None:
    """An orphaned session would never end, so its nick would stay taken forever."""
    server.reactor.pause_threads()
    client = FakeClient(server, is_owner=False)
    client.state.account = "slow"

    client.send("USER slow 0 * :slow", "NICK other")
    server.advance(IRC_LIMITS.deadline)
    assert client.is_closed

    server.reactor.resume_threads()
    server.advance()
    assert not server.network.directory.local_users
