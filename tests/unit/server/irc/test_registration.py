"""Tests for signing in, and for what a client can do before and after that."""

from base64 import b64encode

import pytest

from gossipchat.server.irc.connection import (
    MAX_ANONYMOUS_LINES,
    MAX_INPUT_BYTES,
    PING_INTERVAL,
)
from gossipchat.server.irc.server import IRC_LIMITS
from testbed.deferreds import result_of
from tests.unit.server.irc.builders import (
    REGISTER,
    FakeClient,
    Server,
    commands,
    texts,
)


def login_lines(method: str, password: str) -> list[str]:
    response = b64encode(f"\0anyone\0{password}".encode()).decode()
    return {
        "none": [],
        "pass": [f"PASS {password}"],
        "pass with nick": [f"PASS anyone:{password}"],
        "sasl": ["AUTHENTICATE PLAIN", f"AUTHENTICATE {response}"],
    }[method]


@pytest.mark.parametrize("nick", ["alice", "cron"])
@pytest.mark.parametrize("method", ["pass", "pass with nick", "sasl"])
def test_password_signs_its_person_in_under_their_own_nick(
    server: Server, method: str, nick: str
) -> None:
    lines = login_lines(method, server.new_password(nick))

    welcome = FakeClient(server).send(*lines, *REGISTER)

    assert any(f" 001 {nick} " in line for line in welcome)
    assert server.node.people.presence.has_session(server.view_of(nick).id)


@pytest.mark.promise("clients")
@pytest.mark.parametrize("method", ["none", "pass", "sasl"])
def test_client_without_an_irc_password_can_neither_read_nor_write(
    server: Server, method: str
) -> None:
    token = result_of(
        server.node.accounts.create_browser_token(server.node.owner.id, "")
    )
    client = FakeClient(server)

    assert (
        commands(client.send("PRIVMSG #lobby :hi", "LIST", "NICK alice")) == ["451"] * 2
    )
    replies = client.send(*login_lines(method, token), *REGISTER, "PRIVMSG #lobby :hi")

    assert commands(replies)[-2:] == ["464", "ERROR"]
    assert client.is_closed
    assert server.stored_texts == []


def test_client_on_another_host_is_not_asked_for_its_password_without_tls(
    server: Server,
) -> None:
    (refusal,) = FakeClient(server, "192.0.2.1").send("AUTHENTICATE PLAIN")

    assert commands([refusal]) == ["904"]
    assert "must connect with TLS" in refusal


@pytest.mark.promise("sessions")
@pytest.mark.parametrize("method", ["pass", "pass with nick", "sasl"])
def test_password_from_another_host_without_tls_is_revoked_and_its_owner_is_told(
    server: Server, method: str
) -> None:
    password = server.new_password()
    other = server.new_password()

    lines = login_lines(method, password)
    replies = FakeClient(server, "192.0.2.1").send(*lines, *REGISTER)

    assert commands(replies)[-2:] == ["464", "ERROR"]
    assert "has been revoked" in replies[-1]
    assert FakeClient(server).sign_in(password).is_closed
    assert not FakeClient(server).sign_in(other).is_closed
    server.node.restart()
    assert "192.0.2.1 sent the password of alice" in str(
        FakeClient(server).sign_in(other).welcome
    )
    server.new_password()
    assert server.node.accounts.warnings() == []


def test_password_that_is_revoked_during_registration_does_not_sign_in(
    server: Server,
) -> None:
    client = FakeClient(server)
    client.send(*login_lines("sasl", server.new_password()))

    result_of(server.node.accounts.sign_out(server.node.owner.id))

    assert commands(client.send(*REGISTER)) == ["ERROR"]


@pytest.mark.promise("sessions")
@pytest.mark.parametrize("action", ["remove", "revoke"])
def test_client_that_loses_access_neither_reads_nor_writes_again(
    server: Server, action: str
) -> None:
    """A message in each direction is waiting, because the client is not reading."""
    accounts = server.node.accounts
    other = server.sign_in()
    client = server.sign_in("cron")
    client.send("JOIN #lobby")
    client.connection.pauseProducing()
    client.send("PRIVMSG #lobby :from cron")
    server.receive_remote("bert", "for cron")

    end = accounts.remove_bot if action == "remove" else accounts.sign_out
    result_of(end(server.view_of("cron").id))
    client.connection.resumeProducing()

    assert client.receive() == ["ERROR :You have been signed out"]
    assert server.stored_texts == ["for cron"]
    assert texts(other.receive()) == ["for cron"]


@pytest.mark.parametrize("command", ["REGISTER", "OPER", "KILL", "WALLOPS", "MONITOR"])
def test_unsupported_command_gets_the_standard_error(
    server: Server, command: str
) -> None:
    assert server.sign_in().send(f"{command} a b") == [
        f":irc.gossipchat 421 alice {command} :Unknown command"
    ]


def test_client_cannot_switch_to_another_person(server: Server) -> None:
    lines = login_lines("sasl", server.new_password("cron"))

    assert commands(server.sign_in().send(*lines)) == ["907", "907"]


def test_stranger_gets_a_limited_number_of_responses(server: Server) -> None:
    received = commands(FakeClient(server).send(*["PING x"] * 1000))

    assert received == ["PONG"] * MAX_ANONYMOUS_LINES + ["ERROR"]


def test_long_line_is_rejected_and_an_endless_one_closes_the_connection(
    server: Server,
) -> None:
    client = server.sign_in()
    assert commands(client.send("x" * 20_000, "PING x")) == ["417", "PONG"]

    client.connection.dataReceived(b"x" * (MAX_INPUT_BYTES + 1))

    assert commands(client.receive()) == ["ERROR"]


def test_connection_flood_does_not_lock_out_a_user_at_the_same_address(
    server: Server,
) -> None:
    before = server.sign_in()
    flood = [FakeClient(server) for _ in range(IRC_LIMITS.anonymous + 50)]

    after = server.sign_in()

    assert commands(before.send("PING x") + after.send("PING x")) == ["PONG"] * 2
    assert sum(not client.is_closed for client in flood) < IRC_LIMITS.anonymous


def test_client_beyond_the_connection_limit_is_told_so(server: Server) -> None:
    for _ in range(IRC_LIMITS.authenticated):
        assert FakeClient(server).connection.slot.authenticate()

    assert "too many IRC clients" in server.sign_in().welcome[0]


def test_only_a_client_that_ignores_pings_times_out_and_nothing_stays_behind(
    server: Server,
) -> None:
    watchers = server.node.watchers
    silent = server.sign_in()
    alive = server.sign_in()

    for _ in range(4):
        server.advance(PING_INTERVAL)
        alive.receive()

    assert (silent.is_closed, alive.is_closed) == (True, False)
    alive.drop()
    assert server.node.watchers == watchers
    assert not server.node.people.has_sessions()


def test_sasl_can_be_aborted_and_retried_but_not_repeated(server: Server) -> None:
    client = FakeClient(server)
    login = login_lines("sasl", server.new_password("alice"))

    assert commands(client.send("AUTHENTICATE PLAIN", "AUTHENTICATE *"))[-1] == "906"
    assert commands(client.send(*login))[-1] == "903"
    assert commands(client.send("AUTHENTICATE PLAIN")) == ["907"]
    assert "001" in commands(client.send(*REGISTER))
    assert commands(client.send("AUTHENTICATE PLAIN")) == ["907"]


def test_registration_aborts_an_unfinished_sasl_exchange(server: Server) -> None:
    client = FakeClient(server)
    client.send(f"PASS {server.new_password('alice')}", "AUTHENTICATE PLAIN")

    replies = commands(client.send(*REGISTER))

    assert replies.index("906") < replies.index("001")
