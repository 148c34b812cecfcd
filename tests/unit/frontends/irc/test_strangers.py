"""Tests for what a client can do before it has registered."""

from base64 import b64encode

import pytest

from gossipchat.frontends.admission import FREE_FAILURES
from gossipchat.frontends.irc.dispatcher import MAX_ANONYMOUS_LINES
from gossipchat.frontends.irc.server import IRC_LIMITS
from tests.unit.frontends.irc.builders import FakeClient, Server, commands

REGISTER_AS_EVE = ("NICK eve", "USER eve 0 * :Eve")

FORGED_BODY = b"NICK anna\r\nUSER a 0 * :a\r\nJOIN #lobby\r\nPRIVMSG #lobby :forged\r\n"


def run_for(server: Server, seconds: int) -> None:
    for _ in range(seconds * 20):
        server.advance(0.05)


@pytest.mark.parametrize(
    "first_line",
    [
        pytest.param(b"GET /irc HTTP/1.1", id="get"),
        pytest.param(b"POST / HTTP/1.1", id="post"),
        pytest.param(b"POST /" + b"a" * 600 + b" HTTP/1.1", id="long-path"),
        pytest.param(b"POST /" + b"a" * 20_000 + b" HTTP/1.1", id="very-long-path"),
        pytest.param(b"POST /\xff HTTP/1.1", id="not-utf-8"),
        pytest.param(b"OPTIONS / HTTP/1.1", id="preflight"),
        pytest.param(b"PING / HTTP/1.1", id="irc-command-as-method"),
        pytest.param(b"Host: localhost", id="header"),
        pytest.param(b"\x00\x01binary", id="binary"),
        pytest.param(b"x" * 600, id="too-long"),
    ],
)
@pytest.mark.parametrize("chunk_size", [100, 100_000])
def test_line_that_is_not_irc_closes_an_unregistered_connection(
    first_line: bytes, chunk_size: int
) -> None:
    server = Server(password="sesame")
    connection, transport = server.connect()
    data = first_line + b"\r\nPASS sesame\r\n" + FORGED_BODY

    for start in range(0, len(data), chunk_size):
        connection.dataReceived(data[start : start + chunk_size])
        server.advance()

    assert transport.disconnecting
    assert b" 001 " not in transport.value()
    assert not server.stored_texts


def test_unknown_command_does_not_close_an_unregistered_connection(
    server: Server,
) -> None:
    client = FakeClient(server)

    assert commands(client.send("STARTTLS", *REGISTER_AS_EVE))[:2] == ["451", "001"]


def test_overlong_line_does_not_close_a_registered_connection(server: Server) -> None:
    anna = server.register("anna")

    assert commands(anna.send("x" * 20_000, "PING x")) == ["417", "PONG"]


def test_unregistered_client_gets_a_limited_number_of_responses(server: Server) -> None:
    client = FakeClient(server, is_secure=False)

    received = commands(client.send(*["PING x"] * 1000))

    assert received == ["PONG"] * MAX_ANONYMOUS_LINES + ["ERROR"]


def test_unregistered_client_cannot_tell_which_nicks_and_accounts_exist(
    server: Server,
) -> None:
    server.account("carl")
    server.register("anna")
    client = FakeClient(server, is_secure=False)

    assert client.send("NICK nobody", "NICK carl", "NICK anna") == []


def test_connection_flood_does_not_lock_out_a_user_at_the_same_address(
    server: Server,
) -> None:
    anna = server.register("anna")
    flood = [FakeClient(server, is_secure=False) for _ in range(1000)]

    bert = server.register("bert")

    assert anna.state.user is not None
    assert bert.state.user is not None
    assert not anna.is_closed
    assert sum(not client.is_closed for client in flood) < IRC_LIMITS.anonymous


def test_client_beyond_the_connection_limit_is_disconnected_at_registration(
    server: Server,
) -> None:
    for _ in range(IRC_LIMITS.authenticated):
        assert FakeClient(server).slot.authenticate()
    client = FakeClient(server)

    assert commands(client.send(*REGISTER_AS_EVE)) == ["ERROR"]
    assert not server.node.people.presence.all()


def test_server_password_guesses_are_limited_across_connections() -> None:
    server = Server(password="sesame")
    guessers = [FakeClient(server, is_secure=False) for _ in range(50)]
    for number, client in enumerate(guessers):
        client.feed(f"PASS guess{number}", *REGISTER_AS_EVE)
    guest = FakeClient(server, is_secure=False, host="198.51.100.1")
    guest.feed("PASS sesame", "NICK guest", "USER g 0 * :g")

    run_for(server, 3)

    assert 1 <= sum(client.is_closed for client in guessers) <= FREE_FAILURES + 3
    assert guest.state.user is not None


def test_sasl_guesses_are_limited_across_connections(server: Server) -> None:
    response = b64encode(b"\0carl\0wrong").decode()
    guessers = [FakeClient(server) for _ in range(30)]
    for client in guessers:
        client.feed("AUTHENTICATE PLAIN", f"AUTHENTICATE {response}")

    run_for(server, 2)

    rejected = sum("904" in commands(client.receive()) for client in guessers)
    assert 1 <= rejected <= FREE_FAILURES + 2


def test_operator_password_guesses_are_limited_across_connections() -> None:
    server = Server(operators={"root": "secret"})
    guessers = [server.register(f"u{number}") for number in range(30)]
    for client in guessers:
        client.feed("OPER root wrong")

    run_for(server, 2)

    rejected = sum("464" in commands(client.receive()) for client in guessers)
    assert 1 <= rejected <= FREE_FAILURES + 2


@pytest.mark.full
def test_account_creation_is_rate_limited_per_source_address() -> None:
    server = Server(registration="open")
    for number in range(20):
        server.register(f"u{number}").feed("REGISTER * * password")

    run_for(server, 1)

    assert 1 <= len(server.node.accounts.all()) <= FREE_FAILURES + 1
