"""Tests for what an IRC client marks as read."""

import pytest

from gossipchat.chat.model.notifier import INPUT_WAIT
from testbed.deferreds import result_of
from tests.multinode.phones import Phone
from tests.unit.server.irc.builders import Server


def unread_rooms(server: Server) -> set[str]:
    listed = result_of(server.node.owner.conversations.refresh())
    return {each.name for each in listed if each.unread}


@pytest.mark.parametrize(
    ("line", "remaining"),
    [
        ("PING :anyone", {"#lobby", "@bert"}),
        ("NOTICE bert :I am away", {"#lobby", "@bert"}),
        ("PRIVMSG #Lobby :on it", {"@bert"}),
        ("PRIVMSG Bert :on it", {"#lobby"}),
        ("PRIVMSG *status :#lobby read", {"@bert"}),
    ],
)
def test_relayed_message_is_read_only_by_writing_there_or_by_a_command(
    server: Server, line: str, remaining: set[str]
) -> None:
    client = server.sign_in()
    server.receive_remote("bert", "@alice the disk is full")
    server.node.receive_message("@alice", "bert", "psst")
    client.receive()

    client.send(line)

    assert unread_rooms(server) == remaining


def test_writing_does_not_read_what_the_client_was_never_sent(server: Server) -> None:
    server.receive_remote("bert", "@alice the disk is full")

    server.sign_in().send("PRIVMSG #lobby :good morning")

    assert unread_rooms(server) == {"#lobby"}


def test_writing_reads_the_history_that_the_client_has_fetched(server: Server) -> None:
    server.receive_remote("bert", "@alice the disk is full")
    client = server.sign_in("alice", "draft/chathistory")

    client.send("CHATHISTORY LATEST #lobby * 10")
    assert unread_rooms(server) == {"#lobby"}

    client.send("PRIVMSG #lobby :on it")
    assert unread_rooms(server) == set()


@pytest.mark.parametrize("line", ["PRIVMSG #lobby :hi", "PRIVMSG *status :#lobby read"])
def test_push_waits_after_input(server: Server, line: str) -> None:
    phone = Phone(server.node)
    server.sign_in().send(line)

    server.receive_remote("bert", "@alice hi")

    assert phone.after(INPUT_WAIT - 1) == []
    assert phone.after(6) == [("bert in #lobby", "@alice hi")]
