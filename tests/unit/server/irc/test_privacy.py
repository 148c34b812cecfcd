"""Tests that no IRC command reveals another person's direct messages or rooms."""

from itertools import product

import pytest

from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import Invitation, Say, Topic
from gossipchat.chat.model.conversation import Conversation
from gossipchat.server.irc.commands.table import COMMANDS
from gossipchat.server.irc.protocol import Capability
from testbed.deferreds import result_of
from tests.unit.server.irc.builders import (
    FakeClient,
    Server,
    commands,
    texts,
)

ALL_CAPABILITIES = tuple(Capability)

LONG_AGO = "timestamp=2000-01-01T00:00:00.000Z"
FAR_AHEAD = "timestamp=2100-01-01T00:00:00.000Z"


class Secrets:
    """
    Anna uses the local node, and Bert is on another node.

    They share a direct conversation and the private rooms &board and &unguessed. Every
    text that they write contains "secret".
    """

    def __init__(self, server: Server) -> None:
        self._server = server
        self.client = server.sign_in("anna", *ALL_CAPABILITIES)
        self.anna = server.view_of("anna")
        self.bert = server.node.remote("bert", "far")
        self.direct = self.anna.names.direct(self.bert.id)
        self.client.send("JOIN #lobby,&board,&unguessed")
        self.rooms = self.anna.access.private_rooms()
        for room in self.rooms:
            result_of(self.anna.sending.send(room, Invitation(person=self.bert.id)))
            result_of(self.anna.sending.send(room, Topic(text="secret topic")))
            result_of(self.bert.view.rooms.join_private(room))
        self.ids = self.write()

    def write(self) -> list[EntryId]:
        """
        Send, edit and react to messages in each private conversation.

        Return the IDs of Anna's messages.
        """
        ids = []
        conversations: list[Conversation] = [self.direct, *self.rooms]
        for conversation in conversations:
            ids.append(
                result_of(self.anna.sending.send(conversation, Say(text="secret")))
            )
            answer = self.bert.send(conversation, Say(text="secret answer"))
            result_of(self.anna.sending.edit(ids[-1], "secret edit"))
            result_of(self.anna.sending.react(answer.id, "secret"))
        self._server.advance(1)
        return ids


def probes(command: str, secrets: Secrets) -> list[str]:
    """Return variants of an IRC command that try to reach private conversations."""
    targets = ["&board", "anna", "bert", "eve", "#lobby", "*", secrets.direct.id]
    ids = [str(id) for id in secrets.ids[:2]]
    bounds = [LONG_AGO, FAR_AHEAD, "*", *(f"msgid={id}" for id in ids)]
    arguments: list[tuple[str, ...]] = [(), *product(targets)]
    arguments += product(targets, ["&board", "eve", *ids, "b", "%tcuhnfar", FAR_AHEAD])
    if command == "PRIVMSG":
        arguments += product(["*status"], ["&board who", "&board link", "who anna"])
        arguments += product(["*status"], ["open", "pin"], ids)
    if command == "CHATHISTORY":
        one_bound = ["LATEST", "BEFORE", "AFTER", "AROUND"]
        arguments += product(one_bound, targets, bounds, ["50"])
        arguments += product(["BETWEEN"], targets, bounds, bounds, ["50"])
        arguments.append(("TARGETS", LONG_AGO, FAR_AHEAD, "50"))
    lines = [" ".join([command, *words]) for words in arguments]
    if command == "PRIVMSG":
        lines += [f"@+reply={id} PRIVMSG {to} :x" for id, to in product(ids, targets)]
    return lines


@pytest.mark.full
@pytest.mark.promise("clients")
@pytest.mark.parametrize("spy", ["eve", "alice"])
def test_no_command_reveals_another_persons_conversations(
    server: Server, spy: str
) -> None:
    """The spy is a bot or the node's owner."""
    secrets = Secrets(server)
    client = server.sign_in(spy, *ALL_CAPABILITIES)
    received = client.welcome
    private_before = private_messages(server, secrets)

    for command in sorted(COMMANDS.keys() - {"QUIT", "NICK"}):
        received += client.send(*probes(command, secrets), "PING done")
        assert received[-1].endswith("done")
    assert private_messages(server, secrets) == private_before
    secrets.write()
    received += client.receive()

    assert [line for line in received if "secret" in line or "unguessed" in line] == []
    about_board = {"332", "352", "353", "354", "367", "322"}
    for line in received:
        assert "&board" not in line.split() or about_board.isdisjoint(line.split()), (
            line
        )
    assert "secret answer" in texts(secrets.client.receive())


def private_messages(server: Server, secrets: Secrets) -> list[EntryId]:
    conversations = (secrets.direct, *secrets.rooms)
    return [
        message.id
        for message in server.node.stored_messages
        if message.conversation in conversations
    ]


@pytest.mark.full
def test_privacy_test_requests_return_the_secrets_when_a_participant_sends_them(
    server: Server,
) -> None:
    """Without this control, the probes could pass by looking for the wrong thing."""
    secrets = Secrets(server)
    secrets.client.receive()

    for command in ("CHATHISTORY", "LIST"):
        assert "secret" in repr(secrets.client.send(*probes(command, secrets)))


def read_everything(client: FakeClient) -> list[str]:
    """Return a client's welcome lines and its direct messages with Anna and Bert."""
    requests = [
        f"CHATHISTORY LATEST {nick} * 50" for nick in ("anna", "bert", "robert")
    ]
    return client.welcome + client.send("CAP REQ draft/chathistory", *requests)


@pytest.mark.promise("clients")
def test_next_holder_of_a_nick_gets_none_of_its_direct_messages(server: Server) -> None:
    """
    Bert gives up his nick while a direct message is still queued for IRC delivery.
    """
    anna = server.view_of("anna")
    bert = server.node.remote("bert", "far")
    direct = anna.names.direct(bert.id)
    result_of(anna.sending.send(direct, Say(text="secret from anna")))
    bert.send(direct, Say(text="secret from bert"))
    bert.rename("robert")

    namesake = server.sign_in("bert")
    result_of(anna.sending.send(direct, Say(text="later secret")))

    assert " 001 bert " in namesake.welcome[0]
    assert texts(read_everything(namesake)) == []


def test_reusing_the_nick_of_a_removed_person_gives_no_access_to_messages_or_rooms(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    first = server.sign_in("bert")
    anna.send("JOIN &board", "INVITE bert &board", "PRIVMSG bert :secret")
    assert texts(first.receive()) == ["secret"]
    result_of(server.node.accounts.remove_bot(server.view_of("bert").id))

    second = server.sign_in("bert")

    assert texts(read_everything(second)) == []
    assert commands(second.send("NAMES &board")) == ["403"]
