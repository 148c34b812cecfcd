"""Tests that IRC output is bounded and paced, and that it waits for slow clients."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.api.message_streams import MAX_QUEUED_MESSAGES
from gossipchat.chat.model.bodies import Edit, Emote, Kick, Say
from gossipchat.frontends.irc.client import SKIP_NOTICE
from gossipchat.frontends.irc.directory import MAX_DIRECTORY_BYTES
from gossipchat.frontends.irc.dispatcher import PING_AFTER
from gossipchat.frontends.irc.positions import PositionTable
from gossipchat.frontends.irc.rendering import (
    MAX_SEPARATE_LINES,
    MAX_TEXT_BYTES,
    render_message,
)
from gossipchat.frontends.irc.send_queue import (
    BACKLOG_BYTES,
    TOTAL_BACKLOG_BYTES,
    WINDOW_BYTES,
)
from gossipchat.types import Reference
from tests.fakes import key_of
from tests.unit.api.builders import STEPS_PER_TURN
from tests.unit.frontends.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    result_of,
    texts,
)

MANY_LINES = "a\n" * 4000
LONG_TEXT = "x" * 8000

RENDERING_SERVER = Server()
TEMPLATE = RENDERING_SERVER.node.receive_message("lobby", "e" * 31 + "z", "template")


def in_lobby(server: Server, nick: str, *capabilities: str) -> FakeClient:
    client = server.register(nick, *capabilities)
    client.send("JOIN #lobby")
    return client


def flood(server: Server, messages: list[str]) -> None:
    """Have the node's owner send messages to #lobby, without running the reactor."""
    for text in messages:
        result_of(server.node.owner.send(LOBBY, Say(text=text)))


@pytest.mark.full
@settings(max_examples=30)
@given(
    piece=st.text(alphabet="a \né🙂", min_size=1, max_size=300).filter(str.strip),
    offsets=st.lists(st.integers(0, 8000), max_size=500),
    size=st.sampled_from([8192, 30_000, 60_000]),
    tag_size=st.sampled_from([0, 200, 4000]),
    kind=st.sampled_from(["say", "emote", "edit"]),
)
def test_one_message_expands_to_a_bounded_number_of_irc_lines_and_bytes(
    piece: str, offsets: list[int], size: int, tag_size: int, kind: str
) -> None:
    text = piece * (size // len(piece.encode()))
    tags = f"+a={'x' * tag_size};joints={','.join(map(str, offsets))}"
    target = Reference(id=TEMPLATE.id, order_key=TEMPLATE.order_key)
    bodies: dict[str, Say | Emote | Edit] = {
        "say": Say(text=text),
        "emote": Emote(text=text),
        "edit": Edit(target=target, text=text),
    }
    message = replace(TEMPLATE, body=bodies[kind], tags=tags)

    rendered = render_message(RENDERING_SERVER.network.directory, message)

    assert rendered is not None
    lines = [reply.encode(frozenset({"message-tags"})) for reply in rendered.replies]
    assert len(lines) <= 3 * MAX_SEPARATE_LINES
    assert len(rendered.fragments) <= 3 * MAX_SEPARATE_LINES
    assert sum(map(len, lines)) <= 320 * 1024
    if size <= MAX_TEXT_BYTES:
        sent = "".join(reply.params[-1] for reply in rendered.replies)
        assert sent.count("é") == text.count("é")


def test_message_with_too_many_lines_has_the_rest_joined_so_that_no_text_is_lost(
    server: Server,
) -> None:
    anna = in_lobby(server, "anna")
    numbers = [str(number) for number in range(MAX_SEPARATE_LINES + 20)]

    server.receive_remote("eve", "\n".join(numbers))

    *separate, joined = texts(anna.receive())
    assert separate == numbers[: MAX_SEPARATE_LINES - 1]
    assert joined == " | ".join(numbers[MAX_SEPARATE_LINES - 1 :])


def test_line_break_in_a_tag_name_cannot_forge_a_line(server: Server) -> None:
    anna = in_lobby(server, "anna", "message-tags")
    message = server.node.receive_message("other", "eve", "hello")
    forged = replace(message, conversation=LOBBY, tags="+a\r\nKILL\r\nb=c")

    server.network.relay.handle_message(forged)

    assert not [line for line in anna.receive() if "KILL" in line]


@pytest.mark.full
def test_burst_of_messages_is_relayed_completely_over_several_reactor_turns(
    server: Server,
) -> None:
    """The burst exceeds the memory limit, so most messages are read from the store."""
    anna = in_lobby(server, "anna")
    sent = [str(number) for number in range(MAX_QUEUED_MESSAGES + 150)]
    flood(server, sent)

    server.run_one_turn()
    first_turn = texts(anna.receive())
    server.advance()

    assert 0 < len(first_turn) <= STEPS_PER_TURN
    assert first_turn + texts(anna.receive()) == sent


@pytest.mark.full
def test_message_from_an_irc_client_overtakes_a_flood_and_is_delivered_once(
    server: Server,
) -> None:
    anna = in_lobby(server, "anna")
    bert = in_lobby(server, "bert")
    flood(server, ["flood"] * 500)
    server.run_one_turn()

    bert.send("PRIVMSG #lobby :hello")

    received = texts(anna.receive())
    assert received.count("hello") == 1
    assert received.index("hello") < 300
    assert len(received) == 501


def test_client_is_told_of_its_kick_even_if_the_kick_is_queued_behind_a_flood(
    server: Server,
) -> None:
    """
    The node removes the user from the room before the queued messages have been sent to
    IRC clients.
    """
    server.receive_remote("eve", "A room with history has no operator.")
    anna = in_lobby(server, "anna")
    user = anna.state.user
    assert user is not None
    flood(server, ["flood"] * 100)
    result_of(
        server.node.owner.send(LOBBY, server.node.owner.parse_modes(LOBBY, "+o alice"))
    )
    result_of(server.node.owner.send(LOBBY, Kick(person=user.id)))

    server.run_one_turn()
    server.advance()

    assert commands(anna.receive()).count("KICK") == 1
    assert LOBBY not in user.rooms


@pytest.mark.promise("key-holders")
def test_slow_client_misses_only_the_flooders_messages_and_stays_connected(
    server: Server,
) -> None:
    anna = in_lobby(server, "anna")
    bert = in_lobby(server, "bert")
    anna.stop_reading()

    for number in range(90):
        server.receive_remote("eve", 3 * LONG_TEXT)
        if number % 30 == 29:
            server.receive_remote("carl", f"honest {number}")
    assert anna.state.send_queue.queued_bytes < 1.1 * BACKLOG_BYTES
    received = anna.continue_reading()

    assert not anna.is_closed
    honest = [text for text in texts(received) if text.startswith("honest")]
    assert honest == ["honest 29", "honest 59", "honest 89"]
    assert sum(SKIP_NOTICE in line for line in received) == 1
    assert "".join(texts(bert.receive())).count("x") == 270 * len(LONG_TEXT)


def test_queues_of_all_clients_together_are_bounded(server: Server) -> None:
    """
    Each message comes from a different node, so no single sender looks like a flooder.
    """
    clients = [in_lobby(server, f"u{number}") for number in range(20)]
    for client in clients:
        client.stop_reading()

    for number in range(200):
        id = TEMPLATE.id._replace(author=key_of(f"eve{number}"))
        message = replace(TEMPLATE, id=id, body=Say(text=LONG_TEXT))
        server.network.relay.handle_message(message)

    queued_bytes = server.network.output_totals.queued_bytes
    assert TOTAL_BACKLOG_BYTES < queued_bytes < 2.1 * TOTAL_BACKLOG_BYTES
    assert not any(client.is_closed for client in clients)


def test_client_that_never_reads_its_responses_times_out(server: Server) -> None:
    anna = server.register("anna")
    anna.stop_reading()

    anna.send(*["HELP"] * 1000)
    assert 0 < anna.state.send_queue.queued_bytes < 2 * WINDOW_BYTES

    for _ in range(5):
        server.advance(PING_AFTER / 2)
    assert anna.is_closed
    assert server.network.output_totals.queued_bytes == 0


@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "last"),
    [
        ("JOIN #crowd", "PRIVMSG #crowd"),
        ("CHATHISTORY LATEST #lobby * 100", "BATCH -"),
        ("NAMES #crowd", " 366 "),
        ("NAMES", " 366 "),
        ("WHO #crowd", " 315 "),
        ("WHO u*", " 315 "),
        ("LIST", " 323 "),
    ],
)
@pytest.mark.parametrize("label", ["", "@label=1 "])
def test_long_response_is_produced_only_as_the_client_reads(
    server: Server, command: str, last: str, label: str
) -> None:
    node = server.node
    anna = in_lobby(server, "anna", "batch", "labeled-response", "userhost-in-names")
    for number in range(1200 if command.startswith(("NAMES", "WHO")) else 0):
        server.announce(f"u{number:025}", f"north{number % 4}", "crowd")
    for number in range(400 if command == "LIST" else 0):
        node.receive_message(f"room{number}", "eve", "x" * 300, kind="topic")
    for _ in range(8 if command.startswith(("JOIN", "CHAT")) else 0):
        node.receive_message("lobby", "eve", MANY_LINES)
        node.receive_message("crowd", "eve", MANY_LINES)
    anna.send("CAP REQ draft/chathistory" if "HISTORY" in command else "PING x")
    anna.stop_reading()

    anna.send(label + command, "PING done")
    queued_bytes = anna.state.send_queue.queued_bytes
    *response, pong = anna.continue_reading()

    assert 0 < queued_bytes < 4 * WINDOW_BYTES < sum(map(len, response))
    assert last in "".join(response[-2:])
    assert pong.endswith("done")
    if label:
        opening, *contents, closing = response
        assert "label=1 :irc.test BATCH +" in opening
        assert all(line.startswith("@batch=") for line in contents)
        assert closing == f":irc.test BATCH -{opening.split()[3][1:]}"


def test_irc_names_list_omits_a_user_who_left_while_the_client_was_not_reading(
    server: Server,
) -> None:
    users = [
        server.announce(f"u{n:020}", f"north{n % 5}", "crowd") for n in range(2000)
    ]
    anna = server.register("anna")
    anna.stop_reading()
    anna.send("NAMES #crowd")

    server.report(replace(users[-1], online=False))
    names = " ".join(anna.continue_reading())

    assert f"u{1998:020}" in names
    assert f"u{1999:020}" not in names


def test_stalled_client_does_not_block_a_join_by_another_client_of_the_same_user(
    server: Server,
) -> None:
    phone = server.sign_in("anna", device="phone")
    desk = server.sign_in("anna", device="desk")
    for _ in range(10):
        server.receive_remote("eve", MANY_LINES)
    phone.stop_reading()

    assert commands(desk.send("JOIN #lobby", "PING x"))[-1] == "PONG"
    assert commands(phone.continue_reading())[0] == "JOIN"


def test_netsplit_of_thousands_of_users_is_spread_over_several_reactor_turns(
    server: Server,
) -> None:
    anna = in_lobby(server, "anna", "batch")
    users = [server.announce(f"u{n}", f"north{n % 5}", "lobby") for n in range(2000)]
    for user in users:
        server.report(replace(user, reachable=False))
    anna.send()

    for user in users:
        server.report(replace(user, online=False, reachable=False))
    first_turn = anna.receive()
    lines = first_turn + anna.send()

    assert len(first_turn) <= STEPS_PER_TURN + 1
    assert (
        sum(" QUIT " in line and line.startswith("@batch=") for line in lines) == 2000
    )
    assert sum("BATCH +" in line for line in lines) == sum(
        "BATCH -" in line for line in lines
    )


def test_commands_per_reactor_turn_are_limited_across_all_clients(
    server: Server,
) -> None:
    clients = [server.register(f"u{number}") for number in range(20)]

    for client in clients:
        client.feed(*["TIME"] * 100)

    assert sum(len(client.receive()) for client in clients) <= STEPS_PER_TURN
    server.advance()
    assert all(client.receive() for client in clients)


@pytest.mark.full
def test_flood_of_users_is_bounded_and_displaces_nobody_from_the_directory(
    server: Server,
) -> None:
    directory = server.network.directory
    server.announce("carl", "south", "lobby")
    for number in range(400):
        rooms = [f"r{number}-{room}" for room in range(128)]
        server.announce(f"eve{number}", "north", *rooms)
    server.advance()

    assert directory.find_user("carl") is not None
    assert 100 < len(directory.users) < 400
    assert len(directory.members) == 1 + 128 * (len(directory.users) - 1)
    (usage,) = [
        source()
        for source in server.node.member.memory_sources
        if source().name == "irc_directory"
    ]
    assert usage.is_exhausted
    assert usage.used <= MAX_DIRECTORY_BYTES


def test_reader_who_joins_endless_rooms_displaces_no_other_replay_positions() -> None:
    table = PositionTable(100_000, saved={"anna": {"#lobby": 7}})

    for number in range(2000):
        table.put("eve", {f"#room{number}": number})

    assert table.get("anna", "#lobby") == 7
    assert table.get("eve", "#room1999") == 1999
    assert len(table.rows()["eve"]) < 1000


def test_full_replay_position_table_forgets_the_least_recently_active_reader() -> None:
    table = PositionTable(100_000, saved={})

    for number in range(2000):
        table.put("anna", {"#lobby": number})
        table.put(f"old-laptop-{number}", {"#lobby": number})

    assert table.get("anna", "#lobby") == 1999
    assert table.get("old-laptop-0", "#lobby") is None


@pytest.mark.parametrize("next_line", ["BATCH +b draft/multiline #lobby", "BATCH -b"])
def test_abandoned_multiline_batch_gets_a_labeled_fail_reply(
    server: Server, next_line: str
) -> None:
    anna = in_lobby(server, "anna", "batch", "labeled-response", "draft/multiline")
    anna.send("@label=1 BATCH +a draft/multiline #lobby", "@batch=a PRIVMSG #lobby :x")

    (reply,) = anna.send(next_line)

    assert reply.startswith("@label=1 :irc.test FAIL BATCH MULTILINE_INVALID ")
