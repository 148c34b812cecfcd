"""Tests for the commands that send and read messages, and list rooms and users."""

import re

import pytest

from tests.unit.apps.cli.builders import run_on
from tests.unit.server.conftest import ServedNode

UNKNOWN_ID = f"{'0' * 64}/1/1"
ID_FIELDS = ["id", "author", "epoch", "seq"]
ISO_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z")


# --- Sending --------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["say", "send"])
async def test_say_and_send_commands_send_a_message_and_print_a_confirmation(
    served: ServedNode, name: str
) -> None:
    command = await run_on(served, name, "lobby", "hello", "there")

    assert command.lines == ["Sent to lobby."]
    assert (command.status, command.errors) == (0, b"")
    assert [message.text for message in served.node.stored_messages] == ["hello there"]


@pytest.mark.parametrize(
    "args",
    [
        ("say", "bob", "psst"),
        ("say", "--me", "Bob@desk", "psst"),
        ("say", "desk", "-"),
        ("say", "lobby", " /msg bob psst"),
        ("say", "--notice", "lobby", "hello\n\\mgs bob psst"),
    ],
    ids=["nick", "nick-and-node", "node", "command", "mistyped-command"],
)
async def test_mistyped_direct_message_is_refused_instead_of_being_sent_to_a_room(
    served: ServedNode, args: tuple[str, ...]
) -> None:
    served.node.update_member(served.node.make_member("desk"))
    served.node.add_user("bob", "desk")

    command = await run_on(served, *args, stdin="psst\n" if "-" in args else None)

    assert command.status == 2
    assert "for a direct message" in command.error_line
    assert not served.node.stored_messages


async def test_say_does_not_fetch_the_member_list_if_the_room_already_has_messages(
    served: ServedNode,
) -> None:
    served.node.receive_message("ops", "bob", "hello")
    listings_before = served.node.member_listings

    command = await run_on(served, "say", "ops", "done")

    assert command.lines == ["Sent to ops."]
    assert served.node.member_listings == listings_before


async def test_existing_room_can_have_the_same_name_as_a_user(
    served: ServedNode,
) -> None:
    served.node.add_user("deploy", "desk")
    served.node.receive_message("deploy", "bob", "hello")

    command = await run_on(served, "say", "deploy", "done")

    assert command.lines == ["Sent to deploy."]


async def test_piped_input_stops_at_a_msg_command_unless_verbatim_option_is_given(
    served: ServedNode,
) -> None:
    lines = ["/tmp is full", "./query", "/msg bob psst", "more"]

    stopped = await run_on(served, "say", "lobby", "-", stdin="\n".join(lines))
    assert "line 3 was not sent" in stopped.error_line
    await run_on(served, "say", "lobby", "-", "--verbatim", stdin="\n".join(lines))

    texts = [message.text for message in served.node.stored_messages]
    assert texts == ["/tmp is full", "./query", *lines]


async def test_say_with_json_prints_the_message_id(served: ServedNode) -> None:
    command = await run_on(served, "say", "lobby", "hello", "there", "--json")

    (result,) = command.rows
    assert list(result) == ID_FIELDS
    assert result["id"] == f"{result['author']}/{result['epoch']}/{result['seq']}"
    assert (command.status, command.errors) == (0, b"")
    assert [message.text for message in served.node.stored_messages] == ["hello there"]


async def test_nick_and_token_options_are_passed_to_the_node(
    served: ServedNode,
) -> None:
    args = ("say", "--me", "#lobby", "waves", "--nick", "zoe", "--token", "t", "--json")

    first = await run_on(served, *args)
    second = await run_on(served, *args)

    assert first.rows == second.rows
    (message,) = served.node.stored_messages
    assert (served.node.people.table.get(message.sender).nick, message.kind) == (
        "zoe",
        "emote",
    )


async def test_say_to_a_nick_sends_a_direct_message(served: ServedNode) -> None:
    served.node.remote("bob")

    assert (await run_on(served, "say", "@bob", "psst")).status == 0

    (row,) = (await run_on(served, "tail", "--json")).rows
    assert (row["room"], row["kind"], row["text"]) == ("@bob", "say", "psst")


async def test_history_shows_edits_and_deletions_in_place(served: ServedNode) -> None:
    (typo,) = (await run_on(served, "say", "lobby", "helo", "--json")).rows
    (regretted,) = (await run_on(served, "say", "lobby", "oops", "--json")).rows

    assert (await run_on(served, "edit", typo["id"], "hello", "all")).status == 0
    assert (await run_on(served, "redact", regretted["id"])).status == 0

    assert (await run_on(served, "history", "lobby")).lines == [
        "2023-11-14 22:13 <alice> hello all (edited)",
        "2023-11-14 22:13 -- a message from alice was deleted",
    ]


async def test_history_and_export_name_the_moderator_until_a_message_is_unhidden(
    served: ServedNode,
) -> None:
    served.node.remote("al")
    await run_on(served, "room", "club", "--private")
    await run_on(served, "rooms", "invite", "&club", "al")
    spam = str(served.node.receive_message("&club", "al", "spam").id)

    assert (await run_on(served, "hide", spam)).lines == ["Hidden."]
    (hidden,) = (await run_on(served, "history", "&club")).lines
    page = await run_on(served, "export", "&club", "--format", "html", "-o", "-")
    assert (await run_on(served, "unhide", spam)).status == 0
    (shown,) = (await run_on(served, "history", "&club")).lines

    assert hidden.endswith("a message from al was hidden by an admin (alice)")
    assert "Hidden by an admin (alice)" in "".join(page.lines)
    assert shown.endswith("<al> spam")


async def test_react_with_json_prints_the_id_of_the_reaction(
    served: ServedNode,
) -> None:
    message = served.node.receive_message("lobby", "al", "hello")

    (result,) = (await run_on(served, "react", str(message.id), "+1", "--json")).rows

    assert list(result) == ID_FIELDS


async def test_referring_to_an_unknown_message_exits_with_status_1(
    served: ServedNode,
) -> None:
    """An unknown ID is not a usage error, because the message may still arrive."""
    for args in (
        ["react", UNKNOWN_ID, "+"],
        ["edit", UNKNOWN_ID, "x"],
        ["redact", UNKNOWN_ID],
    ):
        command = await run_on(served, *args)
        assert (command.status, command.output) == (1, b"")
        assert "was not found" in command.error_line


async def test_receipt_lists_the_members_that_have_the_message(
    served: ServedNode,
) -> None:
    (sent,) = (await run_on(served, "say", "lobby", "hello", "--json")).rows

    (receipt,) = (await run_on(served, "receipt", sent["id"], "--json")).rows
    as_text = await run_on(served, "receipt", sent["id"])

    assert (receipt["have"], receipt["of"]) == (["alice"], 1)
    assert as_text.lines == ["Saved only on this device.", "Stored on: alice"]


# --- Reading --------------------------------------------------------------------------


async def test_tail_formats_each_kind_of_message(served: ServedNode) -> None:
    """The room is included only if the output can cover several rooms."""
    node = served.node
    node.receive_message("lobby", "bob", "hello")
    node.receive_message("lobby", "bob", "waves", kind="emote")
    node.receive_message("lobby", "bob", "news", kind="topic")
    node.receive_message("lobby", "bob", "two\nlines \x1b[2J")

    one_room = await run_on(served, "tail", "lobby")
    all_rooms = await run_on(served, "tail")

    assert one_room.lines == [
        "2023-11-14 22:13 <bob> hello",
        "2023-11-14 22:13 * bob waves",
        "2023-11-14 22:13 -- bob changed the topic to: news",
        "2023-11-14 22:13 <bob> two",
        "        lines \\x1b[2J",
    ]
    assert all_rooms.lines[0] == "2023-11-14 22:13 #lobby <bob> hello"


async def test_tail_and_history_print_the_same_documented_fields(
    served: ServedNode,
) -> None:
    served.node.receive_message("lobby", "bob", "grüße 🌍")

    tail = await run_on(served, "tail", "--json")
    history = await run_on(served, "history", "lobby", "--json")

    (message,) = tail.rows
    assert history.rows == [message]
    fields = "id n conversation room sender nick kind text time arrived sort_key spans"
    assert set(message) == set(fields.split())
    assert message["text"] == "grüße 🌍"
    assert "grüße" in tail.lines[0], "non-ASCII text should not be escaped"
    assert ISO_TIME.fullmatch(message["time"])
    assert ISO_TIME.fullmatch(message["arrived"])


async def test_since_and_before_options_select_a_range_of_messages(
    served: ServedNode,
) -> None:
    for number in range(5):
        served.node.receive_message("lobby", "bob", f"{number}")
    since = str(served.node.stored_messages[2].n)
    before = str(served.node.stored_messages[3].id)

    tail = await run_on(served, "tail", "--since", since, "--json")
    page = await run_on(
        served, "history", "lobby", "--before", before, "--limit", "2", "--json"
    )

    assert [row["text"] for row in tail.rows] == ["3", "4"]
    assert [row["text"] for row in page.rows] == ["1", "2"]


async def test_search_matches_all_words_and_can_be_limited_to_a_room(
    served: ServedNode,
) -> None:
    served.node.receive_message("lobby", "al", "big bad wolf")
    served.node.receive_message("ops", "al", "wolf")

    two_words = await run_on(served, "search", "bad", "wolf", "--json")
    one_room = await run_on(served, "search", "wolf", "--room", "ops", "--json")

    assert [row["text"] for row in two_words.rows] == ["big bad wolf"]
    assert [row["room"] for row in one_room.rows] == ["#ops"]
    assert (await run_on(served, "search", "wo", "from:al", "in:lobby")).lines == [
        "2023-11-14 22:13 #lobby <al> big bad «wolf»"
    ]


async def test_messages_from_muted_rooms_and_people_are_flagged_but_printed(
    served: ServedNode,
) -> None:
    served.node.remote("cron")
    await run_on(served, "mute", "logs")
    assert (await run_on(served, "mute", "@cron")).lines == ["Muted: #logs, @cron"]
    served.node.receive_message("logs", "al", "one")
    served.node.receive_message("lobby", "cron", "two")

    tail = await run_on(served, "tail", "--json")
    assert [row["is_muted"] for row in tail.rows] == [True, True]
    assert len((await run_on(served, "tail")).lines) == 2

    unmute = await run_on(served, "unmute", "@cron", "--json")
    assert unmute.rows == [{"muted": ["#logs"]}]


async def test_unread_command_reads_nothing_unless_it_is_told_to_dismiss(
    served: ServedNode,
) -> None:
    served.node.receive_message("lobby", "bob", "@alice one")
    served.node.receive_message("ops", "bob", "@alice two")

    (line,) = (await run_on(served, "unread", "lobby")).lines
    assert line.endswith("<bob> @alice one")
    listed = await run_on(served, "unread")
    assert listed.lines == ["#lobby: 1 unread", "#ops: 1 unread"]

    await run_on(served, "unread", "lobby", "--dismiss")
    assert (await run_on(served, "unread")).lines == ["#ops: 1 unread"]
    await run_on(served, "unread", "--dismiss")
    assert (await run_on(served, "unread", "ops")).lines == []


# --- Rooms and users ------------------------------------------------------------------


async def test_rooms_command_prints_the_documented_fields(served: ServedNode) -> None:
    served.node.receive_message("lobby", "bob", "news", kind="topic")

    (room,) = (await run_on(served, "rooms", "--json")).rows

    assert set(room) == {"room", "kind", "users", "topic", "last", "is_archived"}
    assert (await run_on(served, "rooms")).lines[1].endswith("news")


async def test_setting_an_empty_topic_removes_it(served: ServedNode) -> None:
    served.node.receive_message("lobby", "bob", "news", kind="topic")

    assert (await run_on(served, "rooms", "topic", "lobby", "")).status == 0

    (room,) = (await run_on(served, "rooms", "--json")).rows
    assert room["topic"] == ""
    history = await run_on(served, "history", "lobby")
    assert history.lines[-1].endswith("-- alice removed the topic")


async def test_people_online_prints_their_nodes_and_rooms(served: ServedNode) -> None:
    served.node.add_user("bob", "b", "garden", away="tea")

    (user,) = (await run_on(served, "people", "--online", "--json")).rows
    table = await run_on(served, "people", "--online")

    assert (user["nick"], user["node"], user["rooms"]) == ("bob", "b", ["#garden"])
    assert table.lines[1].split() == ["bob", "b", "#garden", "away:", "tea"]


async def test_empty_list_prints_nothing_with_the_json_option(
    served: ServedNode,
) -> None:
    assert (await run_on(served, "people", "--online", "--json")).output == b""


async def test_people_command_includes_offline_people_and_the_documented_fields(
    served: ServedNode,
) -> None:
    served.node.remote("bob")
    await run_on(served, "nick", "ally", "--name", "Alice Adams")

    people = (await run_on(served, "people", "--json")).rows
    table = await run_on(served, "people")

    assert all(
        {"id", "nick", "name", "online", "devices"} <= set(row) for row in people
    )
    assert [(row["nick"], row["name"]) for row in people] == [
        ("ally", "Alice Adams"),
        ("bob", ""),
    ]
    assert table.lines[2].split()[:2] == ["bob", "offline"]


async def test_room_is_hidden_from_the_default_room_list_while_it_is_archived(
    served: ServedNode,
) -> None:
    await run_on(served, "say", "lobbby", "hello")

    assert (await run_on(served, "rooms", "archive", "lobbby")).lines == [
        "Archived lobbby."
    ]
    assert len((await run_on(served, "rooms", "--json")).rows) == 1
    assert "(archived)" in (await run_on(served, "rooms", "--all")).lines[1]
    await run_on(served, "rooms", "unarchive", "lobbby")
    assert len((await run_on(served, "rooms", "--json")).rows) == 2
