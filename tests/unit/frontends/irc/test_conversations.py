"""Tests that IRC clients share rooms, read markers and mutes with other frontends."""

from gossipchat.chat.model.bodies import Archive, Kick, Topic
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.frontends.irc.rendering import format_time
from gossipchat.membership.events import Status
from gossipchat.node.messaging.person_view import PersonView
from tests.unit.frontends.irc.builders import LOBBY, Server, commands, result_of, texts


def lobby_state(view: PersonView) -> ConversationInfo:
    states = result_of(view.conversations())
    return next(state for state in states if state.conversation == LOBBY)


def test_join_and_part_update_the_conversation_list(server: Server) -> None:
    anna = server.sign_in("anna")
    view = server.account("anna")

    anna.send("JOIN #lobby")
    assert lobby_state(view).is_joined

    assert commands(anna.send("PART #lobby")) == ["PART"]
    assert not lobby_state(view).is_joined


def test_client_automatically_joins_the_rooms_that_its_user_is_already_in(
    server: Server,
) -> None:
    server.sign_in("anna").send("JOIN #lobby,#left,&family", "PART #left", "QUIT")

    welcome = server.sign_in("anna").welcome

    joined = [line.split()[-1] for line in welcome if " JOIN " in line]
    assert sorted(joined) == ["#lobby", "&family"]


def test_opening_and_closing_a_room_in_another_client_sends_join_and_part(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    view = server.account("anna")

    result_of(view.open(LOBBY))
    assert commands(anna.send()) == ["JOIN", "353", "366"]

    result_of(view.close(LOBBY))
    assert commands(anna.send()) == ["PART"]


def test_kicked_person_does_not_rejoin_by_reconnecting(server: Server) -> None:
    anna = server.sign_in("anna")
    bert = server.sign_in("bert")
    anna.send("JOIN #lobby")
    bert.send("JOIN #lobby")

    kick = Kick(person=server.account("bert").id)
    result_of(server.account("anna").send(LOBBY, kick))

    assert commands(bert.send("QUIT")) == ["KICK", "ERROR"]
    assert "JOIN" not in commands(server.sign_in("bert").welcome)


def test_archiving_a_room_sends_part_and_removes_the_room_from_the_channel_list(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    anna.send("JOIN #lobby")

    result_of(server.account("anna").send(LOBBY, Archive(is_archived=True)))
    server.advance()
    server.advance(1)

    replies = anna.receive()
    assert commands(replies) == ["NOTICE", "NOTICE", "PART"]
    assert replies[1].endswith("NOTICE anna :#lobby was archived")
    assert commands(anna.send("LIST")) == ["321", "323"]


def test_read_marker_recovers_from_a_clock_that_was_far_ahead(server: Server) -> None:
    desk = server.sign_in("anna", "draft/read-marker", device="desk")
    view = server.account("anna")
    desk.send("JOIN #lobby")
    correct_ms = server.node.wall_ms
    for wall_ms in (4_000_000_000_000, correct_ms):
        server.node.wall_ms = wall_ms
        server.receive_remote("bert", "hello")
        result_of(view.reading.mark_read(LOBBY))

    assert result_of(view.reading.read_until_ms(LOBBY)) == correct_ms


def test_read_marker_is_shared_with_the_node_in_both_directions(server: Server) -> None:
    phone = server.sign_in("anna", "draft/read-marker", device="phone")
    desk = server.sign_in("anna", "draft/read-marker", device="desk")
    view = server.account("anna")
    desk.send("JOIN #lobby")
    markers = []
    for text in ("one", "two"):
        server.node.wall_ms += 1000
        server.receive_remote("bert", text)
        markers.append(f"MARKREAD #lobby timestamp={format_time(server.node.wall_ms)}")
    desk.receive()
    phone.receive()

    assert desk.send(markers[0]) == phone.receive() == [f":irc.test {markers[0]}"]
    assert lobby_state(view).unread == 1

    result_of(view.reading.mark_read(LOBBY))
    assert desk.send() == phone.receive() == [f":irc.test {markers[1]}"]


def test_partition_is_announced_once_with_the_rooms_that_the_other_side_wrote_in(
    server: Server,
) -> None:
    node = server.node
    node.partitions.wall_ms = lambda: node.wall_ms
    desk = server.sign_in("anna", device="desk")
    desk.send("JOIN #lobby")
    server.receive_remote("bert", "before")
    before = node.stored_messages[-1]
    node.update_member(node.make_member("bert"))
    node.update_member(node.make_member("bert", Status.DEAD))
    since = format_time(node.wall_ms)
    node.wall_ms += 150_000
    node.update_member(node.make_member("bert"))

    for text in ("one", "two"):
        node.receive_late_message("lobby", "bert", text, before)
        node.clock.advance(2)

    assert [line for line in desk.send() if "unreachable" in line] == [
        ":irc.test NOTICE anna :bert was unreachable for 2 minutes. Their messages"
        f" since {since} have now arrived in #lobby."
    ]


def test_muted_person_stays_hidden_after_a_rename(server: Server) -> None:
    """Changes to the room still arrive, and other people still get the messages."""
    bert = server.node.add_user("bert", "bert", "lobby")
    anna = server.sign_in("anna", "draft/chathistory")
    carl = server.register("carl")
    carl.send("JOIN #lobby")
    anna.send("JOIN #lobby", "PRIVMSG *status :mute bert")
    assert server.account("anna").muted() == [bert.id]

    bert.rename("robert")
    server.node.receive_message("@anna", "bert", "direct")
    server.receive_remote("bert", "public")
    bert.send(LOBBY, Topic(text="new topic"))

    assert commands(anna.send("CHATHISTORY LATEST #lobby * 9")) == ["NICK", "TOPIC"]
    assert texts(carl.receive()) == ["public"]

    result_of(server.account("anna").unmute(bert.id))
    assert texts(anna.send("CHATHISTORY LATEST #lobby * 9")) == ["public"]
