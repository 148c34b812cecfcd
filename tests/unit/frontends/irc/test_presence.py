"""Tests for how joins, quits and partitions are reported to clients."""

from functools import partial

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.chat.model.bodies import Invitation, Kick, Say
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.frontends.irc.presence import PARTITION_NOTICE_DELAY
from gossipchat.frontends.irc.private_rooms import SYNC_DELAY
from gossipchat.frontends.irc.relay import MessageRelay
from gossipchat.membership.events import Status
from tests.fakes import FakeNode, RemotePerson
from tests.unit.frontends.irc.builders import Server, commands, result_of


def invite_and_accept(server: Server, room: PrivateRoom, guest: RemotePerson) -> None:
    """Have Anna invite a remote person to a private room, which they then join."""
    result_of(server.account("anna").send(room, Invitation(person=guest.id)))
    result_of(guest.view.join_private_room(room))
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
        server.node.update_member(FakeNode.make_member(name, Status.DEAD))
    assert anna.receive() == []
    server.advance(PARTITION_NOTICE_DELAY)
    (notice,) = anna.receive()
    assert "north, south" in notice

    for name in ("north", "south"):
        server.node.update_member(FakeNode.make_member(name, Status.ALIVE))
    (notice,) = anna.receive()
    assert "reachable again" in notice


def test_netsplit_and_netjoin_are_each_sent_as_one_batch(server: Server) -> None:
    anna = server.register("anna", "batch")
    users = [server.announce(nick, "remote", "lobby") for nick in ("bert", "cleo")]
    for user in users:
        server.report(replace(user, reachable=False))
    anna.send("JOIN #lobby")

    for user in users:
        server.report(replace(user, reachable=False, online=False))
    assert_single_batch(anna.send(), "netsplit", ["QUIT", "QUIT"])

    for user in users:
        server.report(user)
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
    anna.send("JOIN #lobby", "MODE #lobby -n")
    node.add_user("cleo", "cleo")
    node.wall_ms += 60_000
    if is_login_known:
        node.add_user("bert", "bert")

    server.receive_remote("bert", "sent before the presence update")
    node.add_user("bert", "bert", "lobby")
    server.receive_remote("cleo", "sent from outside")

    assert commands(anna.receive()) == ["JOIN", "PRIVMSG", "PRIVMSG"]


def test_rename_on_another_node_sends_the_client_a_single_nick_message(
    server: Server,
) -> None:
    anna = server.register("anna")
    bert = server.node.add_user("bert", "north", "lobby", "other")
    anna.send("JOIN #lobby", "JOIN #other")

    bert.rename("robert")

    (line,) = anna.send()
    assert line.startswith(":bert!")
    assert line.endswith(" NICK :robert")


def test_monitoring_client_gets_setname_only_after_the_nick_is_reported_online(
    server: Server,
) -> None:
    anna = server.register("anna", "extended-monitor", "setname")
    bert = server.node.add_user("bert", "north")
    anna.send("MONITOR + robert")

    bert.rename("robert", name="Robert")
    assert commands(anna.send()) == ["730"]  # RPL_MONONLINE

    bert.rename("robert", name="Robert Smith")
    assert commands(anna.send()) == ["SETNAME"]


def test_whois_describes_an_offline_person_but_ison_does_not(server: Server) -> None:
    server.node.remote("bert")
    anna = server.register("anna")

    assert commands(anna.send("WHOIS bert")) == ["311", "312", "301", "330", "318"]
    assert anna.send("ISON bert anna") == [":irc.test 303 anna anna"]


def test_client_gets_a_join_when_a_private_room_member_is_invited_or_returns(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    bert = server.node.add_user("bert", "bert", "lobby")
    anna.send("JOIN #lobby")

    # Bert is invited after Anna has received NAMES, while her replay is being read.
    history_read: Deferred[None] = Deferred()
    server.node.next_history_read = history_read
    assert "366" in commands(anna.send("JOIN &family"))
    (family,) = server.account("anna").private_rooms()
    result_of(server.account("anna").send(family, Invitation(person=bert.id)))
    history_read.callback(None)
    server.advance(SYNC_DELAY)
    assert commands(anna.receive()) == ["NOTICE", "JOIN"]

    result_of(bert.view.join_private_room(family))
    server.advance(SYNC_DELAY)
    assert anna.receive() == [":irc.test NOTICE &family :bert accepted the invite"]

    # Bert quits and then sends a message without logging in, so he must rejoin first.
    bert.go_offline()
    bert.send(family, Say(text="sent from the command line"))
    assert commands(anna.send()) == ["QUIT", "JOIN", "PRIVMSG"]

    # When he does log in, there is no second JOIN.
    bert.set_presence("lobby")
    assert "&family" not in repr(anna.send())


def test_kick_soon_after_another_change_of_members_is_not_shown_as_a_part(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The members change at once, but the kick's message waits for the disk."""
    anna = server.sign_in("anna")
    bert = server.node.add_user("bert", "bert", "lobby")
    anna.send("JOIN &family")
    (family,) = server.account("anna").private_rooms()
    result_of(server.account("anna").send(family, Invitation(person=bert.id)))
    server.advance(SYNC_DELAY)
    result_of(bert.view.join_private_room(family))
    server.advance(0.9 * SYNC_DELAY)

    deliver = MessageRelay.handle_message
    later = partial(server.node.clock.callLater, 0.5 * SYNC_DELAY, deliver)
    monkeypatch.setattr(MessageRelay, "handle_message", lambda *args: later(*args))
    result_of(server.account("anna").send(family, Kick(person=bert.id, reason="bye")))
    for _ in range(10):
        server.advance(0.2 * SYNC_DELAY)

    assert anna.receive()[-1].endswith(" KICK &family bert :bye")


def test_client_is_told_who_hosts_an_account_that_is_invited_to_a_private_room(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    server.node.remote("bert")
    wren = server.node.remote("wren", "bert")
    anna.send("JOIN &family")
    (family,) = server.account("anna").private_rooms()

    result_of(server.account("anna").send(family, Invitation(person=wren.id)))
    server.advance(SYNC_DELAY)

    assert anna.receive()[-1] == (
        ":irc.test NOTICE &family :wren can now read this channel. So can their"
        " host, bert."
    )


def test_nick_change_of_an_offline_private_room_member_is_sent_to_the_client(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    bert = server.node.remote("bert")
    anna.send("JOIN &family")
    (family,) = server.account("anna").private_rooms()
    invite_and_accept(server, family, bert)
    anna.receive()

    bert.rename("robert")

    (line,) = anna.send()
    assert line.startswith(":bert!")
    assert line.endswith(" NICK :robert")


def test_member_is_offered_to_continue_a_private_room_that_its_founder_leaves() -> None:
    server = Server()
    anna = server.sign_in("anna")
    bert = server.sign_in("bert")
    assert "but not its messages" in " ".join(anna.send("JOIN &family"))
    anna.send("INVITE bert &family", "PRIVMSG &family :hello")
    bert.send("JOIN &family")
    assert commands(bert.send("CONTINUE &family")) == ["FAIL"]

    assert "482" in commands(anna.send("KICK &family anna"))
    anna.send("KICK &family anna :anyway")
    server.advance(10)
    server.advance(2)
    assert "/quote CONTINUE &family" in " ".join(bert.receive())
    lines = " ".join(bert.send("CONTINUE &family"))

    assert "JOIN &family~" in lines.replace(" :&", " &")
    assert "continues &family" in lines
