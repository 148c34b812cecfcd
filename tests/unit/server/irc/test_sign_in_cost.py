"""Tests for the work that a sign-in causes when there are many people."""

from collections import Counter

import pytest

from gossipchat.api import schema
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.team.person import Person
from gossipchat.server.irc import people
from gossipchat.server.irc.people import ABSENCE_DELAY, CLIENTS_PER_DELAY
from tests.unit.server.irc.builders import Server, commands


def test_sign_in_describes_only_the_newcomer_and_only_once_for_all_clients(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.view_of("newcomer")
    others = [server.sign_in(f"bot{number}", "away-notify") for number in range(5)]
    for client in others:
        client.receive()
    described: Counter[str] = Counter()
    describe = people.public_person_info  # type: ignore[attr-defined]

    def count(node: ChatNode, person: Person) -> schema.PersonInfo:
        described[person.nick] += 1
        return describe(node, person)

    monkeypatch.setattr(people, "public_person_info", count)
    server.sign_in("newcomer")

    assert described == {"newcomer": 1}
    assert [commands(client.receive()) for client in others] == [["AWAY"]] * 5


def test_many_clients_get_a_burst_of_absences_together_and_only_the_last(
    server: Server,
) -> None:
    first, second, *others = [
        server.sign_in(f"bot{number}", "away-notify")
        for number in range(CLIENTS_PER_DELAY)
    ]
    server.advance(ABSENCE_DELAY)
    for client in others:
        client.receive()

    first.send("AWAY :lunch")
    first.send("AWAY :meeting")
    second.send("AWAY :home")

    assert others[0].receive() == []
    server.advance(ABSENCE_DELAY)
    for client in others:
        texts = [line.rpartition("AWAY ")[2] for line in client.receive()]
        assert [text.removeprefix(":") for text in texts] == ["meeting", "home"]


def test_people_are_followed_only_while_a_client_is_signed_in(server: Server) -> None:
    server.sign_in("bob").drop()
    assert not server.gateway.people.by_id

    server.view_of("carol")
    client = server.sign_in("bob")

    assert "311" in commands(client.send("WHOIS carol"))


def test_clients_that_disconnect_together_are_not_told_of_each_other(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = [server.sign_in(f"bot{number}", "away-notify") for number in range(5)]
    server.advance(ABSENCE_DELAY)
    updated: list[people.KnownPeople] = []

    async def note(known: people.KnownPeople, on_new: object) -> None:
        updated.append(known)

    monkeypatch.setattr(people.KnownPeople, "send_changes", note)
    for client in clients:
        client.connection.connectionLost()
    server.advance(ABSENCE_DELAY)

    assert not server.gateway.clients
    assert not updated
