"""Tests for which IRC clients may connect, under which identity and for how long."""

import pytest

from gossipchat.chat.model.bodies import Invitation, Say
from gossipchat.errors import RateLimitError
from gossipchat.frontends.irc.server import IRC_LIMITS
from gossipchat.identity.person import PersonKind
from tests.unit.frontends.irc.builders import (
    FakeClient,
    Server,
    commands,
    result_of,
    sasl_lines,
    texts,
)

REGISTER_AS_EVE = ("NICK eve", "USER eve 0 * :Eve")


@pytest.mark.promise("clients")
@pytest.mark.parametrize("first_line", ["PONG x", "PASS sesame"])
def test_client_without_an_account_is_rejected_by_default(first_line: str) -> None:
    """Neither a local connection nor the password for guests admits anyone."""
    server = Server(guests=False, password="sesame")
    client = FakeClient(server)

    replies = client.send(first_line, *REGISTER_AS_EVE)

    assert commands(replies) == ["464", "ERROR"]
    assert "/irc" in replies[-1]
    assert server.node.people.table.find("eve") is None


def test_guest_is_admitted_only_with_the_correct_server_password() -> None:
    server = Server(password="sesame")

    for first_line in ("PASS wrong", "PONG x"):
        intruder = FakeClient(server, is_secure=False)
        replies = intruder.send(first_line, *REGISTER_AS_EVE)
        assert commands(replies) == ["464", "ERROR"]
        server.advance(1)

    guest = FakeClient(server, is_secure=False)
    assert commands(guest.send("PASS sesame", *REGISTER_AS_EVE))[0] == "001"


@pytest.mark.parametrize(
    "lines",
    [
        pytest.param([*sasl_lines("carl", "a:b"), "NICK other"], id="sasl"),
        pytest.param(["PASS carl:a:b", "NICK other"], id="pass-with-account"),
        pytest.param(["PASS a:b", "NICK Carl"], id="pass-with-nick"),
    ],
)
def test_account_signs_in_under_its_own_nick(lines: list[str]) -> None:
    """A client's default nick must not rename the person."""
    server = Server(guests=False)
    carl = result_of(server.node.accounts.add("carl", "a:b"))

    replies = FakeClient(server).send(*lines, "USER x 0 * :x")

    assert any(line.startswith(":irc.test 001 carl ") for line in replies)
    assert server.node.people.table.get(carl.id) == carl
    (session,) = server.node.accounts.sessions(carl.id)
    assert session.is_connected


def test_account_password_is_not_accepted_without_tls(server: Server) -> None:
    owner = server.node.people.owner
    password = result_of(server.node.accounts.create_irc_password(owner, "laptop"))
    client = FakeClient(server, is_secure=False)

    assert commands(client.send(*sasl_lines("alice", password))) == ["904", "904"]
    replies = client.send(f"PASS {password}", *REGISTER_AS_EVE)

    assert commands(replies) == ["464", "ERROR"]
    assert "TLS" in replies[-1]


def test_wrong_password_does_not_admit_the_client_as_a_guest(server: Server) -> None:
    replies = FakeClient(server).send("PASS eve:wrong", *REGISTER_AS_EVE)

    assert commands(replies) == ["464", "ERROR"]


@pytest.mark.parametrize("nick", ["ANNA", "alice", "carl", "bert", "carI", "b\u0435rt"])
def test_another_persons_nick_is_refused_even_while_they_are_offline(
    server: Server, nick: str
) -> None:
    """The nicks belong to a guest, the owner, an account and a remote person."""
    server.register("anna")
    server.account("carl")
    server.node.remote("bert")
    guest = FakeClient(server)

    assert commands(guest.send(f"NICK {nick}", "USER x 0 * :x")) == ["433"]
    assert commands(guest.send("NICK eve"))[0] == "001"
    assert commands(guest.send(f"NICK {nick}")) == ["433"]


def test_account_can_take_a_nick_that_is_in_use_only_from_a_guest(
    server: Server,
) -> None:
    guest = server.register("eve")
    anna = server.sign_in("anna")

    assert commands(anna.send("NICK alice", "NICK eve")) == ["433", "NICK"]

    renamed, notice = guest.receive()
    assert " NICK :eve~" in renamed
    assert "also claims the nick eve" in notice


def test_guest_is_labeled_in_whois_and_is_removed_when_they_quit(
    server: Server,
) -> None:
    eve = server.register("eve")
    person = server.node.people.table.resolve("eve")
    assert person.kind is PersonKind.GUEST
    whois = server.sign_in("anna").send("WHOIS eve")
    assert " eve ~eve " in whois[0]
    assert any(":guest on node" in line for line in whois)
    assert "330" not in commands(whois)

    eve.send("QUIT")
    server.register("eve")

    assert server.node.people.table.get(person.id).is_removed
    assert server.node.people.table.resolve("eve").id != person.id


def test_nick_command_renames_the_person_in_all_of_their_clients(
    server: Server,
) -> None:
    phone = server.sign_in("anna", device="phone")
    desk = server.sign_in("anna", device="desk")
    anna = server.account("anna")

    (reply,) = desk.send("NICK annie")

    assert phone.receive() == [reply]
    assert anna.person.handle == "annie"


@pytest.mark.parametrize("name", ["ALICE", "bert", "anna"])
def test_guest_cannot_register_the_name_of_anyone_else(name: str) -> None:
    server = Server(registration="open")
    server.node.remote("bert")
    server.register("anna")

    (reply,) = server.register("eve").send(f"REGISTER {name} * secret")

    assert "ACCOUNT_EXISTS" in reply
    assert server.node.accounts.all() == []


def test_guest_who_registers_an_account_is_signed_in_and_stays_in_their_rooms() -> None:
    server = Server(registration="open")
    eve = server.register("eve")
    eve.send("JOIN #lobby")

    replies = eve.send("REGISTER * * secret")

    assert [line for line in replies if " NICK " in line][-1].endswith(":eve")
    (account,) = server.node.accounts.all()
    (presence,) = server.node.people.presence.all()
    assert (presence.person, presence.rooms) == (account.id, ("#lobby",))
    result_of(server.node.accounts.remove(account.id))
    assert eve.is_closed


def test_guest_who_signs_in_switches_to_the_account_with_the_nick_command(
    server: Server,
) -> None:
    carl = server.account("carl")
    password = result_of(server.node.accounts.create_irc_password(carl.id, "phone"))
    server.node.receive_message("@carl", "bert", "for carl")
    guest = server.register("carl_")

    assert commands(guest.send("NICK carl")) == ["433"]
    replies = guest.send(*sasl_lines("carl", password))
    assert commands(replies) == ["AUTHENTICATE", "900", "903"]
    assert replies[-1].endswith("type /nick carl")
    assert texts(guest.send("NICK carl")) == ["for carl"]

    (session,) = server.node.accounts.sessions()
    result_of(server.node.accounts.revoke(session.id))
    assert guest.is_closed


def test_client_that_signs_in_to_another_account_loses_access_to_the_first(
    server: Server,
) -> None:
    carl = server.account("carl")
    password = result_of(server.node.accounts.create_irc_password(carl.id, "phone"))
    client = server.sign_in("anna")
    client.send("JOIN &family")

    replies = client.send(*sasl_lines("carl", password))
    server.node.receive_message("@anna", "bert", "for anna")

    assert commands(replies)[-2:] == ["PART", "NICK"]
    assert client.send() == []
    sessions = server.node.accounts.sessions()
    assert [row.person for row in sessions if row.is_connected] == [carl.id]


@pytest.mark.parametrize("cause", ["timeout", "revocation"])
def test_client_is_disconnected_if_its_login_expires_or_is_revoked_before_registering(
    server: Server, cause: str
) -> None:
    """The login ends either by timing out or because its session is revoked."""
    carl = server.account("carl")
    password = result_of(server.node.accounts.create_irc_password(carl.id, "phone"))
    client = FakeClient(server)
    assert "903" in commands(client.send(*sasl_lines("carl", password)))

    if cause == "timeout":
        server.advance(IRC_LIMITS.deadline)
    else:
        (session,) = server.node.accounts.sessions(carl.id)
        result_of(server.node.accounts.revoke(session.id))
    client.send(*REGISTER_AS_EVE)

    assert client.is_closed
    assert server.node.people.presence.all() == []


@pytest.mark.parametrize("action", ["remove account", "revoke session"])
def test_client_that_loses_access_neither_reads_nor_writes_again(
    server: Server, action: str
) -> None:
    """
    Carl is in a private room. One message to him is queued because he is not reading,
    and one from him is waiting for the rate limit. Neither may get through.
    """
    owner = server.node.owner
    carl = server.account("carl")
    board = result_of(owner.create_private_room("board"))
    result_of(owner.send(board, Invitation(person=carl.id)))
    client = server.sign_in("carl")
    assert "366" in commands(client.send("JOIN &board"))
    client.stop_reading()
    result_of(owner.send(board, Say(text="queued")))
    server.node.next_error = RateLimitError("rate limited", 3.0)
    client.send("PRIVMSG &board :waiting", "PRIVMSG &board :behind")

    if action == "remove account":
        result_of(server.node.accounts.remove(carl.id))
    else:
        (session,) = server.node.accounts.sessions(carl.id)
        result_of(server.node.accounts.revoke(session.id))
    assert client.is_closed
    result_of(owner.send(board, Say(text="later")))
    client.feed("PRIVMSG &board :still here", "INVITE alice &board")
    server.advance(3.0)

    assert commands(client.continue_reading()) == ["ERROR"]
    assert server.stored_texts == ["queued", "later"]
    assert server.node.people.presence.get(carl.id) is None


def test_revoking_one_session_leaves_the_others_connected(server: Server) -> None:
    phone = server.sign_in("anna", device="phone")
    desk = server.sign_in("anna", device="desk")
    desk.send("JOIN #lobby")
    phone_session, _ = server.node.accounts.sessions()

    result_of(server.node.accounts.revoke(phone_session.id))
    server.receive_remote("bert", "hello")

    assert phone.is_closed
    assert texts(phone.receive()) == []
    assert texts(desk.receive()) == ["hello"]


def test_new_password_disconnects_the_clients_that_used_the_old_one(
    server: Server,
) -> None:
    carl = result_of(server.node.accounts.add("carl", "old"))
    client = FakeClient(server)
    assert "001" in commands(client.send("PASS carl:old", *REGISTER_AS_EVE))

    result_of(server.node.accounts.set_password(carl.id, "new"))

    assert client.is_closed
