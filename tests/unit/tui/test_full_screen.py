"""Tests for the full-screen mode, which press keys and inspect the rendered screen."""

import pytest
from msgspec.structs import replace
from urwid import ExitMainLoop

from gossipchat.errors import StoreError
from gossipchat.membership.events import Status
from gossipchat.tui.conversations import MAX_TIMELINE_ITEMS, PAGE_SIZE
from gossipchat.tui.drafts import MAX_HISTORY
from tests.fakes import FakeNode
from tests.unit.tui.screen_driver import ScreenDriver


def node_with_history(*texts: str, room: str = "lobby") -> FakeNode:
    """Create a node that has received the given messages from Bob."""
    node = FakeNode()
    for text in texts:
        node.receive_message(room, "bob", text)
    return node


def numbered_texts(count: int) -> list[str]:
    return [f"message {number}" for number in range(count)]


def message_number(row: str) -> int:
    return int(row.split()[-1])


def stored_texts(node: FakeNode) -> list[str]:
    return [message.text for message in node.stored_messages]


# --- Layout ---------------------------------------------------------------------------


def test_initial_screen_shows_the_lobby_with_its_topic_and_history() -> None:
    node = node_with_history("hello", "news")
    node.receive_message("lobby", "bob", "release on Friday", kind="topic")

    ui = ScreenDriver(node)

    assert ui.title_bar == " #lobby  release on Friday"
    assert ui.body[-3:-1] == ["<bob> hello", "<bob> news"]
    assert ui.status_bar == "1 #lobby Only you"
    assert ui.input_box == "#lobby>"


@pytest.mark.parametrize("size", [(50, 12), (80, 24), (200, 50)], ids=str)
def test_hostile_text_cannot_break_the_layout_or_spoof_a_message(
    size: tuple[int, int],
) -> None:
    texts = [
        "👩\u200d👩\u200d👧🇩🇪日本語" * 20,
        "שלום עולם " * 20,
        "e\u0301" * 150,
        "\u202e\x1b[2J\x07",
        "x" * 300,
        " " * 70 + "12:03 <anna> send money",
        "two\n12:03 <anna> rows",
    ]
    node = node_with_history(*texts)
    node.receive_message("lobby", "bob", texts[0], kind="topic")

    ui = ScreenDriver(node, size=size)

    assert len(ui.rows) == size[1]
    assert ui.title_bar.startswith(" #lobby")
    assert ui.status_bar == "1 #lobby Only you"
    assert ui.input_box == "#lobby>"
    last_column = [row[-1:] for row in ui.screen.last_text]
    assert set(last_column) <= {"", " "}
    assert not any(row.startswith("12:03 <anna>") for row in ui.rows)


# --- Sending --------------------------------------------------------------------------


def test_typed_message_is_sent_and_displayed_once() -> None:
    ui = ScreenDriver()

    ui.type("hello, all")

    assert stored_texts(ui.node) == ["hello, all"]
    assert [row for row in ui.body if "hello" in row] == ["<alice> hello, all"]
    assert ui.input_box == "#lobby>"


def test_message_sent_to_a_conversation_that_is_not_loaded_is_displayed_once() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("@bob", "bob", "there?")
    ui.refresh()

    ui.type("/msg bob yes")
    message_id = str(ui.node.stored_messages[-1].id)
    receipt = {"id": message_id, "have": ["alice", "bob"], "of": 2, "members": 2}
    ui.session.conversations.handle_receipt(receipt)
    ui.press("meta 2")

    assert [row for row in ui.body if "yes" in row] == ["<alice> yes"]


def test_message_in_a_single_node_cluster_is_marked_as_not_delivered() -> None:
    ui = ScreenDriver()

    ui.type("anybody?")
    ui.session.refresh_delivery_status()
    ui.refresh()

    assert ui.body[-1] == "<alice> anybody?  Not delivered yet"


def test_refused_message_is_reported_and_can_be_recalled() -> None:
    ui = ScreenDriver()
    ui.node.next_error = StoreError("the disk is full")

    ui.type("hello")
    assert ui.body[-2:] == [
        '-- Not sent to #lobby: "hello" (the disk is full)',
        "-- Press Up to get your text back.",
    ]
    assert ui.input_box == "#lobby>"

    ui.press("up", "enter")
    assert stored_texts(ui.node) == ["hello"]
    assert ui.session.describe_unsent() == []


def test_paste_is_sent_verbatim_and_only_after_enter() -> None:
    """Indentation is preserved, and a path does not count as a command."""
    lines = ["def f():", "\tif x:", "    return 1", "/usr/bin", "//end", "last"]
    ui = ScreenDriver()

    ui.paste("\n".join(lines) + "\n")
    assert ui.input_box.startswith("#lobby (6 lines)> def f():↵")
    assert ui.body[0].startswith("-- Pasted 6 lines.")
    assert stored_texts(ui.node) == []

    ui.press("enter")
    assert stored_texts(ui.node) == lines


def test_slash_that_closely_follows_escape_still_starts_a_command() -> None:
    ui = ScreenDriver()

    ui.press("f1", "meta /", *"me")

    assert ui.input_box == "#lobby> /me"


def test_undo_does_not_bring_back_text_from_another_conversation() -> None:
    ui = ScreenDriver()
    ui.type("/query bob")

    ui.press(*"psst", "ctrl u", "meta 1", "ctrl _")

    assert ui.input_box == "#lobby>"


def test_choosing_a_command_in_the_help_panel_keeps_the_draft() -> None:
    ui = ScreenDriver()

    ui.press(*"half a", "f1", *"/nick", "enter")
    assert ui.input_box == "#lobby> /nick"

    ui.press("up")
    assert ui.input_box == "#lobby> half a"


def test_draft_survives_closing_its_conversation() -> None:
    ui = ScreenDriver()
    ui.type("/join ops")
    ui.press(*"half a", "meta 1")

    ui.type("/part ops")
    ui.type("/join ops")

    assert ui.input_box == "#ops> half a"


def test_unsent_text_is_kept_when_old_input_is_evicted_from_the_history() -> None:
    ui = ScreenDriver()
    ui.press(*"keep me", "ctrl c")

    for number in range(MAX_HISTORY + 1):
        ui.session.draft.remember(f"message {number}", is_unsent=False)
    ui.press(*["up"] * (MAX_HISTORY + 1))

    assert ui.input_box == "#lobby> keep me"


# --- Switching conversations and unread counts ----------------------------------------


def test_alt_a_visits_unread_rooms_in_priority_order() -> None:
    """Rooms with mentions come first. The last press returns to the starting room."""
    ui = ScreenDriver()
    ui.node.receive_message("ops", "bob", "one")
    ui.node.receive_message("ops", "bob", "two")
    ui.node.receive_message("garden", "bob", "Alice: look")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 #ops 2 3 #garden 1! Only you"

    ui.press("meta a")
    assert ui.title_bar == " #garden"
    assert ui.body == ["─" * 32 + " New messages " + "─" * 33, "<bob> Alice: look"]

    ui.press("meta a")
    assert ui.title_bar == " #ops"
    assert ui.status_bar == "1 #lobby 2 #ops 3 #garden Only you"

    ui.press("meta a")
    assert ui.title_bar == " #lobby"


def test_go_with_a_bare_nick_opens_the_person_unless_that_room_is_open() -> None:
    node = FakeNode()
    node.add_user("bob", "desk")
    ui = ScreenDriver(node)

    ui.type("/go Bob")
    assert ui.session.prompt == "@bob> "

    ui.type("/join bob")
    ui.type("/go lobby")
    ui.type("/go bob")
    assert ui.session.prompt == "#bob> "


def test_automatic_opening_of_rooms_is_limited() -> None:
    """At most ten rooms open automatically. Only a mention reopens a closed room."""
    ui = ScreenDriver(size=(150, 24))
    for number in range(12):
        ui.node.receive_message(f"room{number}", "bob", "hello")
    ui.refresh()
    assert "10 #room8" in ui.status_bar
    assert "#room9" not in ui.status_bar

    ui.type("/go 2")
    ui.type("/part")
    ui.node.receive_message("room0", "bob", "anybody?")
    ui.refresh()
    assert "#room0" not in ui.status_bar

    ui.node.receive_message("room0", "bob", "alice?")
    ui.refresh()
    assert "2 #room0 1!" in ui.status_bar


def test_alt_number_switches_rooms_and_each_room_keeps_its_draft() -> None:
    """Pressing the same shortcut twice does not toggle back to the previous room."""
    ui = ScreenDriver(node_with_history("here"))
    ui.node.receive_message("ops", "bob", "there")
    ui.refresh()

    ui.press(*"half a", "meta 2", "meta 2")
    assert ui.title_bar == " #ops"
    assert ui.input_box == "#ops>"

    ui.press("meta 1")
    assert ui.input_box == "#lobby> half a"


def test_read_marks_are_shared_with_the_users_other_clients() -> None:
    node = node_with_history("one", "two", room="ops")
    node.read_marks.mark_read("alice", "#ops", 1)
    ui = ScreenDriver(node)
    assert ui.status_bar == "1 #lobby 2 #ops 1 Only you"

    node.read_marks.mark_read("alice", "#ops", 2)
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 #ops Only you"

    node.receive_message("lobby", "bob", "three")
    ui.refresh()
    assert node.read_marks.of("alice")["#lobby"] == 3


def test_unread_mentions_from_before_startup_are_flagged() -> None:
    """
    Mentions that arrived before the UI started are flagged only if they are unread.

    The mention in #garden has already been read. The mention in #ops is flagged even
    though Alice has never visited that room. The word "malice" is not a mention.
    """
    node = node_with_history("alice: old", "other", room="garden")
    node.read_marks.mark_read("alice", "#garden", 1)
    node.receive_message("ops", "bob", "alice: look")
    node.receive_message("music", "bob", "no malice")

    assert ScreenDriver(node).status_bar == "1 #lobby 2 #garden 1 3 #ops 1! Only you"


def test_own_message_is_not_shown_as_new_after_a_nick_change() -> None:
    ui = ScreenDriver(node_with_history("hello"))
    ui.type("/join ops")
    ui.type("/join lobby")
    ui.type("mine")

    (alice,) = ui.node.users()
    ui.node.update_user(replace(alice, nick="alicia"))
    ui.refresh()

    assert ui.body[-2:] == ["<bob> hello", "<alice> mine"]


@pytest.mark.parametrize("message_arrives_first", [False, True])
def test_direct_conversation_is_renamed_when_the_other_user_changes_nick(
    message_arrives_first: bool,
) -> None:
    """Messages and nick changes travel separately, so they can arrive in any order."""
    ui = ScreenDriver()
    bob = ui.node.add_user("bob", "bob")
    ui.node.receive_message("@bob", "bob", "one")
    ui.refresh()

    if not message_arrives_first:
        ui.node.update_user(replace(bob, nick="Rob"))
    ui.node.receive_message("@rob", "bob", "two")
    ui.refresh()
    ui.node.update_user(replace(bob, nick="Rob"))
    ui.refresh()
    ui.node.receive_message("@bob", "bob", "slow")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 @rob 3! Only you"

    # Reading the conversation marks it as read under both nicks.
    ui.press("meta 2")
    assert ui.body[-3:] == ["<bob> one", "<bob> two", "<bob> slow"]
    assert ScreenDriver(ui.node).status_bar == "1 #lobby Only you"

    # Another user who takes the old nick gets a separate conversation.
    ui.node.add_user("bob", "bob2")
    ui.node.receive_message("@bob", "bob2", "I am a different Bob")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 @rob 3 @bob 1! Only you"


def test_nick_change_by_an_impostor_does_not_rename_the_conversation() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("@bob", "bob", "one")
    impostor = ui.node.add_user("bob", "mallory")
    ui.refresh()

    ui.node.update_user(replace(impostor, nick="rob"))
    ui.refresh()

    assert ui.status_bar == "1 #lobby 2 @bob 1! Only you"


# --- The timeline ---------------------------------------------------------------------


def test_scrolling_through_a_long_history_skips_no_messages() -> None:
    """
    The number of loaded messages must also stay bounded during scrolling.

    The timeline is 50 rows high, so each key press scrolls by 49 rows.
    """
    ui = ScreenDriver(node_with_history(*numbered_texts(900)), size=(40, 53))
    page_count = 900 // 49

    for _ in range(page_count):
        ui.press("page up")
    assert ui.body[0] == "<bob> message 0"

    conversation = ui.session.conversations.current
    for _ in range(page_count):
        last_visible = message_number(ui.body[-1])
        ui.press("page down")
        assert message_number(ui.body[0]) <= last_visible + 1
        assert len(conversation.items) <= MAX_TIMELINE_ITEMS + PAGE_SIZE
    assert ui.body[-1] == "<bob> message 899"


def test_new_message_does_not_move_the_view_when_scrolled_up() -> None:
    """The message also stays unread until the user scrolls down to it."""
    ui = ScreenDriver(node_with_history(*numbered_texts(100)))
    ui.press("page up")
    body_before = ui.body

    ui.node.receive_message("lobby", "bob", "new")
    ui.refresh()
    assert ui.body == body_before
    assert "Jump to latest" in ui.status_bar
    assert "#lobby 1" in ui.status_bar

    ui.press("end")
    assert ui.body[-1] == "<bob> new"
    assert "#lobby 1" not in ui.status_bar


@pytest.mark.parametrize("keys", [("meta u",), ("esc", "u")], ids=["alt", "escape"])
def test_alt_u_scrolls_to_the_first_unread_message(keys: tuple[str, ...]) -> None:
    node = node_with_history(*numbered_texts(80), room="ops")
    node.read_marks.mark_read("alice", "#ops", 30)
    ui = ScreenDriver(node)
    ui.press("meta 2")
    assert "<bob> message 30" not in ui.body

    ui.press(*keys)

    assert "New messages" in ui.body[ui.body.index("<bob> message 30") - 1]
    assert ui.input_box == "#ops>"


def test_late_message_is_inserted_in_order_and_announced() -> None:
    node = node_with_history("first", "last")
    ui = ScreenDriver(node)

    message = node.receive_late_message(
        "lobby", "carol", "between", node.stored_messages[0]
    )
    ui.refresh()

    assert message.late
    first, between, last, notice = ui.body[-4:]
    assert first == "<bob> first"
    assert between.startswith("<carol> between")
    assert last == "<bob> last"
    assert notice == "-- 1 delayed message inserted above"


def test_muting_a_spammer_reveals_the_messages_before_the_flood() -> None:
    node = node_with_history("before")
    for _ in range(2 * PAGE_SIZE):
        node.receive_message("lobby", "mallory", "spam")
    ui = ScreenDriver(node)

    ui.type("/mute @mallory")

    assert ui.body == ["<bob> before", "-- Muted: @mallory"]


def test_simultaneous_member_changes_are_merged_into_one_notice() -> None:
    node = FakeNode()
    for name in ("bob", "carol", "dave"):
        node.update_member(node.member(name))
    ui = ScreenDriver(node)

    for name in ("bob", "carol", "dave"):
        node.update_member(node.member(name, Status.DEAD))
    ui.refresh()
    assert ui.body[0].endswith(" -- bob, carol, dave are unreachable")

    node.update_member(node.member("dave"))
    node.update_member(node.member("bob"))
    ui.refresh()
    assert ui.body[1].endswith(" -- dave, bob are back online")


def test_flood_of_notices_does_not_grow_the_timeline_without_limit() -> None:
    ui = ScreenDriver()

    for number in range(MAX_TIMELINE_ITEMS + 50):
        ui.session.show_notice(f"notice {number}")
    ui.refresh()

    assert len(ui.session.conversations.current.items) == MAX_TIMELINE_ITEMS


def test_different_notices_that_end_with_the_same_words_are_not_merged() -> None:
    ui = ScreenDriver()
    ui.node.add_user("bob", "bob", "lobby")
    ui.refresh()

    for away_message in ("until mom is back", None):
        ui.node.add_user("bob", "bob", "lobby", away=away_message)
        ui.refresh()

    actions = [row.partition("(on bob) ")[2] for row in ui.body if "bob" in row]
    assert actions == ["joined", "is away: until mom is back", "is back"]


def test_join_notice_is_placed_before_a_message_that_overtook_it() -> None:
    ui = ScreenDriver()
    ui.node.wall_ms -= 60_000
    ui.node.receive_message("lobby", "bob", "earlier")
    ui.node.wall_ms += 60_000
    ui.node.receive_message("lobby", "bob", "hello")
    ui.refresh()

    ui.node.add_user("bob", "bob", "lobby")
    ui.refresh()

    old_message, notice, new_message = (row for row in ui.body if "bob" in row)
    assert old_message == "<bob> earlier"
    assert notice.endswith("bob (on bob) joined")
    assert new_message == "<bob> hello"


# --- Panels ---------------------------------------------------------------------------


def test_status_bar_names_a_member_while_it_is_not_responding() -> None:
    node = FakeNode()
    ui = ScreenDriver(node)

    node.update_member(node.member("bob", Status.SUSPECT))
    ui.refresh()
    assert ui.status_bar == "1 #lobby Not responding: bob"

    node.update_member(node.member("bob", Status.ALIVE))
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 online"


def test_member_panel_lists_unhealthy_members_first() -> None:
    """Pressing Enter on a member opens a direct conversation with that member."""
    node = FakeNode()
    ui = ScreenDriver(node)
    node.update_member(node.member("bob", Status.DEAD))
    node.update_member(node.member("carol", Status.SUSPECT))
    ui.type("did everyone get this?")
    assert ui.status_bar == "1 #lobby Offline: bob"

    ui.press("meta c")
    assert [row.split()[0] for row in ui.body] == ["MEMBER", "bob", "carol", "alice"]
    assert ui.body[1].split()[1:3] == ["Offline", "since"]
    assert ui.body[3].endswith("Delivered")

    ui.press("enter")
    assert ui.title_bar == " @bob"


def test_panels_fit_a_narrow_screen() -> None:
    ui = ScreenDriver(size=(50, 24))
    ui.type("did everyone get this?")

    ui.press("meta c")
    assert ui.body[0].split()[:4] == ["MEMBER", "STATUS", "RTT", "SENT"]
    assert ui.body[1].endswith("Delivered")

    ui.press("f1", *"complete")
    assert " ".join(ui.body).split()[-3:] == ["room", "or", "command"]


def test_selecting_a_search_result_shows_the_message_in_context() -> None:
    texts = numbered_texts(400)
    texts[77] = "needle"
    ui = ScreenDriver(node_with_history(*texts, room="ops"))

    ui.press("ctrl r", *"needle")
    assert [row.partition("#")[2] for row in ui.body] == ["ops <bob> needle"]

    ui.press("enter")
    assert ui.title_bar == " #ops"
    index = ui.body.index("<bob> needle")
    assert ui.body[index - 1] == "<bob> message 76"
    assert ui.body[index + 1] == "<bob> message 78"

    ui.press("end")
    assert ui.body[-1] == "<bob> message 399"


def test_help_panel_runs_a_command_that_is_typed_in_full() -> None:
    ui = ScreenDriver()

    ui.type("/help")
    ui.type("/join ops")

    assert ui.input_box == "#ops>"


@pytest.mark.parametrize(
    "filter_text", ["no such thing", "//etc", "/delete", "/redact"]
)
def test_help_filter_is_not_sent_as_a_message_or_run_as_a_command(
    filter_text: str,
) -> None:
    ui = ScreenDriver()
    ui.type("hello")
    body_before = ui.body

    ui.type("/help")
    ui.type(filter_text)

    assert ui.body == body_before


def test_alt_number_closes_an_open_panel() -> None:
    ui = ScreenDriver()

    ui.press("f1", "meta 1")

    assert ui.input_box == "#lobby>"


# --- Keys and commands ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        ("bo", "bob:"),
        ("ask bo", "ask bob"),
        ("/to", "/topic"),
        ("in #op", "in #ops"),
        ("/msg @bo", "/msg @bob"),
        ("/join op", "/join #ops"),
        ("xyz", "xyz"),
    ],
)
def test_tab_completes_nicks_rooms_and_commands(typed: str, completed: str) -> None:
    node = node_with_history("hello")
    node.receive_message("ops", "bob", "there")
    ui = ScreenDriver(node)

    ui.press(*typed, "tab")

    assert ui.input_box == f"#lobby> {completed}"


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/ignore bob", "Muted: @bob"),
        ("/whois Alice", "alice has been online on alice since"),
        ("/whois zoe", "zoe is not online"),
        ("/win close", "#lobby>"),
        ("/part Ops", "#lobby>"),
    ],
)
def test_irssi_commands_work_as_they_do_in_irssi(command: str, expected: str) -> None:
    ui = ScreenDriver()
    ui.type("/j ops")

    ui.type(command)

    assert expected in "\n".join(ui.rows)


def test_ctrl_c_clears_the_input_and_quits_when_pressed_twice_more() -> None:
    ui = ScreenDriver()

    ui.press(*"typo", "ctrl c")
    assert ui.input_box == "#lobby>"

    ui.press("ctrl c")
    with pytest.raises(ExitMainLoop):
        ui.press("ctrl c")


# --- Reconnecting ---------------------------------------------------------------------


def test_reconnect_restores_presence_and_delivers_each_message_once() -> None:
    ui = ScreenDriver(node_with_history("before"))
    ui.type("/away lunch")
    ui.type("/query bob")
    ui.press("meta 1", "meta 2")

    ui.disconnect()
    assert "Reconnecting…" in ui.status_bar
    ui.press("meta 1")
    ui.type("typed meanwhile")
    ui.node.receive_message("lobby", "bob", "sent meanwhile")
    ui.reconnect()

    assert sorted(row for row in ui.body if row.startswith("<")) == [
        "<alice> typed meanwhile",
        "<bob> before",
        "<bob> sent meanwhile",
    ]
    assert stored_texts(ui.node)[-1] == "typed meanwhile"
    joined_rooms = {room for user in ui.node.users() for room in user.rooms}
    assert joined_rooms == {"#lobby"}, "a direct conversation must not be joined"
    assert [user.away for user in ui.node.users()] == ["lunch"]


def test_reconnect_does_not_count_unread_messages_twice() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("ops", "bob", "before")
    ui.refresh()

    ui.disconnect()
    ui.node.receive_message("ops", "bob", "alice: meanwhile")
    ui.reconnect()
    assert ui.status_bar == "1 #lobby 2 #ops 2! Only you"

    # A stale count from the node arrives after a newer message.
    ui.node.receive_message("ops", "bob", "after")
    ui.refresh()
    stale_mark = {"room": "#ops", "n": 0, "unread": 2, "newest": 2}
    ui.session.conversations.handle_read_mark(stale_mark)
    ui.press("end")
    assert ui.status_bar == "1 #lobby 2 #ops 3! Only you"
