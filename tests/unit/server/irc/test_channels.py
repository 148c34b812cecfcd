"""Tests that a client's channels follow its person's rooms."""

from unittest.mock import patch

from gossipchat.chat.model.bodies import Addition, Archive, Invitation, Kick, Say, Topic
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.room_names import room_name
from gossipchat.server.irc.relay import MAX_MEMBERSHIP_DELAY_MS
from testbed.deferreds import result_of
from tests.unit.server.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    texts,
)

OPS = PublicRoom(room_name("ops"))

JOINED = ["JOIN", "353", "366"]


def test_join_and_part_apply_to_all_clients_and_quitting_is_not_leaving(
    server: Server,
) -> None:
    first = server.sign_in()
    second = server.sign_in()

    assert commands(first.send("JOIN #Ops", "JOIN #ops")) == JOINED
    assert commands(second.receive()) == JOINED
    assert commands(second.send("PART #lobby", "QUIT")) == ["PART", "ERROR"]
    assert commands(first.send("QUIT")) == ["PART", "ERROR"]

    joins = [line for line in server.sign_in().welcome if " JOIN " in line]
    assert [line.split()[-1] for line in joins] == ["#ops"]


def test_automatic_rejoin_does_not_undo_a_leave_but_a_typed_join_does(
    server: Server,
) -> None:
    server.sign_in().send("JOIN #ops,#dev", "PART #ops,#dev")
    client = server.sign_in()

    assert commands(client.send("JOIN #ops")) == ["NOTICE", "403"]
    assert commands(client.send("JOIN #ops")) == JOINED
    server.node.clock.advance(20)
    assert "JOIN" in commands(client.send("JOIN #dev"))


def test_other_people_join_and_part_and_are_away_while_offline(server: Server) -> None:
    bert = server.node.remote("bert")
    client = server.sign_in("alice", "away-notify")
    client.send("JOIN #ops")

    result_of(bert.view.sending.send(OPS, Say(text="hello")))
    assert commands(client.receive()) == ["JOIN", "AWAY", "PRIVMSG"]
    assert texts(client.send("NAMES #ops"), "353") == ["alice bert"]
    assert " bert G " in client.send("WHO #ops")[1]

    bert.set_presence("lobby", "ops")
    bert.rename("robert")
    result_of(bert.view.sidebar.close(OPS))
    assert commands(client.receive()) == ["NICK", "AWAY", "PART"]


def test_message_from_another_client_opens_its_channel_first(server: Server) -> None:
    client = server.sign_in()

    result_of(server.node.owner.sending.send(OPS, Say(text="hello")))

    assert commands(client.receive()) == [*JOINED, "PRIVMSG"]


def test_client_ends_up_with_the_current_topic_and_hears_of_it_once(
    server: Server,
) -> None:
    bert = server.node.remote("bert")
    client = server.sign_in()

    assert texts(client.send("TOPIC #lobby :mine"), "TOPIC") == ["mine"]
    bert.send(LOBBY, Topic(text="older"))
    bert.send(LOBBY, Topic(text="newer"))
    assert texts(client.receive(), "TOPIC") == ["newer"]


def test_new_topics_and_other_peoples_archives_do_not_list_any_members(
    server: Server,
) -> None:
    """A list takes time for everyone in the cluster, and messages wait behind it."""
    bert = server.node.remote("bert")
    client = server.sign_in()

    with patch.object(
        RoomService, "members", autospec=True, side_effect=RoomService.members
    ) as members:
        bert.send(OPS, Archive(is_archived=True))
        bert.send(LOBBY, Topic(text="news"))
        assert texts(client.receive(), "TOPIC") == ["news"]

    members.assert_not_called()


def test_archiving_closes_a_channel_and_restoring_opens_it(server: Server) -> None:
    client = server.sign_in()
    client.send("JOIN #ops")

    result_of(server.node.owner.sending.send(OPS, Archive(is_archived=True)))
    assert commands(client.send("JOIN #ops")) == ["PART", "403"]
    result_of(server.node.owner.sending.send(OPS, Archive(is_archived=False)))
    assert commands(client.receive()) == [*JOINED, "NOTICE"]


def test_missed_messages_are_replayed_although_their_room_has_been_archived(
    server: Server,
) -> None:
    bert = server.node.remote("bert")
    password = server.new_password()
    FakeClient(server).sign_in(password).send("JOIN #ops", "QUIT")
    for room in (OPS, PublicRoom(room_name("other"))):
        bert.send(room, Say(text="resolved"))
        result_of(bert.view.sending.send(room, Archive(is_archived=True)))

    welcome = FakeClient(server).sign_in(password).welcome

    replayed = [line for line in welcome if "resolved" in line]
    assert texts(replayed, "NOTICE") == ["[in #ops] resolved"]


def test_joining_the_public_namesake_of_a_private_room_warns(server: Server) -> None:
    client = server.sign_in()
    client.send("JOIN &family")

    [warning] = texts(client.send("JOIN #family"), "NOTICE")

    assert warning.startswith("#family is public")
    assert warning.endswith("/join &family")


def test_messages_that_overtake_the_entry_that_adds_a_person_are_shown_once(
    server: Server,
) -> None:
    bert = server.node.remote("bert")
    client = server.sign_in("alice", "server-time")
    bert.send(OPS, Say(text="first"))
    bert.send(OPS, Say(text="second"))
    assert texts(client.receive()) == []

    for expected in (["first", "second"], []):
        result_of(bert.view.sending.send(OPS, Addition(person=server.node.owner.id)))
        received = client.receive()
        assert texts(received) == expected
        assert "".join(received).count("bert added ") == 1
        client.send("PART #ops")


def test_client_without_the_channel_is_told_who_added_it(server: Server) -> None:
    password = server.new_password()
    FakeClient(server).sign_in(password).drop()
    server.node.remote("bert").send(OPS, Addition(person=server.node.owner.id))
    server.sign_in().send("PART #ops")

    client = FakeClient(server).sign_in(password)

    assert "bert added you to #ops" in "".join(client.welcome)


def test_client_is_told_if_a_room_has_more_earlier_messages_than_are_shown(
    server: Server,
) -> None:
    client = server.sign_in("alice", "server-time")
    bert = server.node.remote("bert")
    bert.send(OPS, Say(text="first"))
    assert texts(client.receive()) == []
    server.node.wall_ms += MAX_MEMBERSHIP_DELAY_MS + 1

    result_of(bert.view.sending.send(OPS, Addition(person=server.node.owner.id)))

    assert "#ops has earlier messages" in "".join(client.receive())


def test_private_room_from_invitation_to_removal(server: Server) -> None:
    alice = server.node.owner.id
    bert = server.node.remote("bert")
    client = server.sign_in("alice", "server-time")
    room = result_of(bert.view.rooms.create_private("&board"))

    result_of(bert.view.sending.send(room, Invitation(person=alice)))
    bert.send(room, Say(text="before she accepts"))
    assert commands(client.receive()) == ["INVITE"]

    joined = client.send("JOIN &board")
    assert texts(joined, "353") == ["alice @bert"]
    assert texts(joined) == ["before she accepts"]

    assert "still a member" in client.send("PART &board")[0]
    bert.send(room, Say(text="come back"))
    assert commands(client.receive()) == [*JOINED, "PRIVMSG"]

    result_of(bert.view.sending.send(room, Kick(person=alice)))
    assert commands(client.send("JOIN &board")) == ["PART", "403"]


def test_members_are_told_who_else_can_read_a_private_room(server: Server) -> None:
    server.node.remote("bert")
    server.node.remote("cron", "bert")

    lines = server.sign_in().send("JOIN &board", "INVITE cron &board")

    assert "bert hosts cron, and can read this room too." in texts(lines, "NOTICE")


def test_group_gets_a_channel_with_its_first_message(server: Server) -> None:
    bert = server.node.remote("bert")
    server.node.remote("cara")
    client = server.sign_in()

    group = result_of(bert.view.names.resolve_or_start("@alice,@cara"))
    bert.send(group, Say(text="hello"))

    lines = client.receive()
    assert texts(lines, "353") == ["alice bert cara"]
    assert texts(lines) == ["[mentions alice] hello"]
    client.send(f"PRIVMSG {group.id} :hi")
    assert bert.node.stored_messages[-1].text == "hi"


def test_nick_renames_the_person_unless_someone_else_has_it(server: Server) -> None:
    server.node.remote("bert")

    assert commands(server.sign_in().send("NICK bert", "NICK ali")) == ["433", "NICK"]
    assert server.node.owner.person.nick == "ali"


def test_queries_for_modes_are_answered_and_changes_are_refused(server: Server) -> None:
    lines = server.sign_in().send("MODE #lobby", "MODE #lobby b", "MODE #lobby +k key")

    assert commands(lines) == ["324", "368", "472"]
