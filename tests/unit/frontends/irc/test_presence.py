"""Tests for how joins, quits and partitions are reported to clients."""

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.frontends.irc.presence import PARTITION_NOTICE_DELAY
from gossipchat.frontends.irc.private_rooms import SYNC_DELAY
from gossipchat.node.api import (
    ChatMessage,
    PrivateRoom,
    RoomMember,
    Status,
    User,
    user_id,
)
from gossipchat.types import RoomName
from tests.fakes import FakeNode
from tests.unit.frontends.irc.builders import Server, commands


def room_member(user: User, *, joined: bool = True) -> RoomMember:
    """Build an ordinary member of a private room."""
    return RoomMember(
        id=user_id(user),
        nick=user.nick,
        node=user.node,
        founder=False,
        operator=False,
        joined=joined,
    )


def set_family_members(server: Server, *members: RoomMember) -> None:
    """Replace the members of &family, and wait until clients have been notified."""
    name = RoomName("&family")
    server.node.private_view = PrivateRoom(
        name=name, id=b"", state="joined", invited_by=members[0], members=members
    )
    server.network.private_rooms.handle_room_changed(name)
    server.advance(SYNC_DELAY)


def assert_single_batch(lines: list[str], batch_type: str, expected: list[str]) -> None:
    """Check that the lines form one batch that contains the expected commands."""
    opening, *contents, closing = lines
    assert opening.endswith(f" {batch_type} *.net *.split")
    batch_id = closing.rpartition("BATCH -")[2]
    assert all(line.startswith(f"@batch={batch_id} ") for line in contents)
    assert [line.split()[2] for line in contents] == expected


def test_partition_and_recovery_are_each_reported_in_one_notice(server: Server) -> None:
    anna = server.register("anna")

    for name in ("north", "south"):
        server.node.update_member(FakeNode.member(name, Status.DEAD))
    assert anna.receive() == []
    server.advance(PARTITION_NOTICE_DELAY)
    (notice,) = anna.receive()
    assert "north, south" in notice

    for name in ("north", "south"):
        server.node.update_member(FakeNode.member(name, Status.ALIVE))
    (notice,) = anna.receive()
    assert "reachable again" in notice


def test_netsplit_and_netjoin_are_each_sent_as_one_batch(server: Server) -> None:
    anna = server.register("anna", "batch")
    users = [server.node.add_user(nick, "remote", "lobby") for nick in ("bert", "cleo")]
    for user in users:
        server.node.update_user(replace(user, reachable=False))
    anna.send("JOIN #lobby")

    for user in users:
        server.node.update_user(replace(user, reachable=False, here=False))
    assert_single_batch(anna.send(), "netsplit", ["QUIT", "QUIT"])

    for user in users:
        server.node.update_user(user)
    assert_single_batch(anna.send(), "netjoin", ["JOIN", "JOIN"])


@pytest.mark.parametrize("is_login_known", [False, True])
def test_join_is_sent_first_if_a_message_arrives_before_the_presence_update(
    server: Server, is_login_known: bool
) -> None:
    """
    The room allows messages from outside. Bert has just logged in, so he is assumed to
    have joined. Cleo has been online for a long time, so no JOIN is sent for her.
    """
    node = server.node
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    if is_login_known:
        node.update_user(replace(node.add_user("bert", "bert"), since_ms=node.wall_ms))

    server.receive_remote("bert", "sent before the presence update")
    node.add_user("bert", "bert", "lobby")
    node.add_user("cleo", "cleo")
    server.receive_remote("cleo", "sent from outside")

    assert commands(anna.receive()) == ["JOIN", "PRIVMSG", "PRIVMSG"]


def test_private_room_sends_a_join_whenever_a_member_appears(server: Server) -> None:
    anna = server.register("anna")
    (anna_user,) = server.node.users()
    anna_member = room_member(anna_user)
    bert = server.node.add_user("bert", "bert", "lobby")
    anna.send("JOIN #lobby")
    set_family_members(server, anna_member)

    # Bert is invited after Anna has received NAMES, while her replay is being read.
    history_read: Deferred[list[ChatMessage]] = Deferred()
    server.node.next_history_read = history_read
    assert "366" in commands(anna.send("JOIN &family"))
    set_family_members(server, anna_member, room_member(bert, joined=False))
    history_read.callback([])
    server.advance(SYNC_DELAY)
    assert commands(anna.receive()) == ["NOTICE", "JOIN"]

    set_family_members(server, anna_member, room_member(bert))
    assert anna.receive() == [":irc.test NOTICE &family :bert accepted the invite"]

    # Bert quits and then sends a message without logging in, so he must rejoin first.
    server.node.update_user(replace(bert, here=False))
    server.node.receive_message("&family", "bert", "sent from the command line")
    assert commands(anna.send()) == ["QUIT", "JOIN", "PRIVMSG"]

    # When he does log in, there is no second JOIN.
    server.node.update_user(bert)
    assert "&family" not in repr(anna.send())
