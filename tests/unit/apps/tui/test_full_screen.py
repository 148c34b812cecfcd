"""Tests for the full-screen mode, which press keys and inspect the rendered screen."""

import pytest
from urwid import ExitMainLoop

from gossipchat.apps.tui.drafts import MAX_HISTORY
from gossipchat.apps.tui.message_rows import MAX_LINES, TRUNCATED
from gossipchat.apps.tui.notices import CAME_ONLINE, PresenceNotice
from gossipchat.apps.tui.timeline import MAX_TIMELINE_ITEMS, PAGE_SIZE
from gossipchat.base.errors import StorageError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.chat.model.conversation import parse_room
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.cluster.membership.events import Status
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.unit.apps.tui.builders import receipt_for
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.apps.tui.session_driver import stored_texts


def node_with_history(*texts: str, room: str = "lobby") -> FakeNode:
    """Create a node that has received the given messages from Bob."""
    node = FakeNode()
    for text in texts:
        node.receive_message(room, "bob", text)
    return node


def node_with_read_history(*texts: str) -> FakeNode:
    node = node_with_history(*texts)
    node.owner.reading.mark_read(parse_room("lobby"))
    return node


def numbered_texts(count: int) -> list[str]:
    return [f"message {number}" for number in range(count)]


def message_number(row: str) -> int:
    return int(row.split()[-1])


def open_room(node: FakeNode, room: str, read: int = 0) -> None:
    """
    Act as another of Alice's clients: join a room and mark it read up to ``read``.
    """
    node.owner.sidebar.open(parse_room(room))
    if read:
        node.owner.reading.mark_read(parse_room(room), read)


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
    node = node_with_read_history(*texts)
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
    sent = ui.node.stored_messages[-1]
    ui.session.deliveries.handle_receipt(
        receipt_for(str(sent.id), sent.conversation.id, have=2, of=2)
    )
    ui.press("meta 2")

    assert [row for row in ui.body if "yes" in row] == ["<alice> yes  ✓"]


def test_message_in_a_single_node_cluster_is_marked_as_not_delivered() -> None:
    ui = ScreenDriver()

    ui.type("anybody?")
    ui.session.refresh_delivery_status()
    ui.refresh()

    assert ui.body[-1] == "<alice> anybody?  Not delivered yet"


def test_refused_message_is_reported_and_the_up_key_restores_its_text() -> None:
    ui = ScreenDriver()
    ui.node.next_error = StorageError("the disk is full")

    ui.type("hello")
    assert ui.body[-2:] == [
        "-- Not sent: the disk is full",
        "-- Press Up to get your text back.",
    ]
    assert ui.input_box == "#lobby>"

    ui.press("up", "enter")
    assert stored_texts(ui.node) == ["hello"]
    assert ui.session.describe_unsent() == []


def test_paste_that_is_too_long_for_a_message_suggests_a_file() -> None:
    ui = ScreenDriver()

    ui.paste("\N{GRINNING FACE}" * (MAX_TEXT_BYTES // 4 + 1))

    assert "/upload PATH" in " ".join(ui.body)


def test_paste_is_sent_as_one_message_and_only_after_enter() -> None:
    """Indentation is preserved, and a path does not count as a command."""
    lines = ["def f():", "\tif x:", "    return 1", "/usr/bin", "//end", "last"]
    ui = ScreenDriver()

    ui.paste("\n".join(lines) + "\n")
    assert ui.input_box.startswith("#lobby (6 lines)> def f():↵")
    assert ui.body[0].startswith("-- Pasted 6 lines.")
    assert stored_texts(ui.node) == []

    ui.press("enter")
    assert stored_texts(ui.node) == ["\n".join(lines)]


def test_slash_that_closely_follows_escape_still_starts_a_command() -> None:
    ui = ScreenDriver()

    ui.press("f1", "meta /", *"me")

    assert ui.input_box == "#lobby> /me"


def test_undo_does_not_bring_back_text_from_another_conversation() -> None:
    ui = ScreenDriver(node_with_history("hello"))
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
    open_room(ui.node, "ops")
    ui.node.receive_message("ops", "bob", "one")
    ui.node.receive_message("ops", "bob", "two")
    ui.node.receive_message("pond", "bob", "@Alice look")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 #ops 2 3 #pond 1! Only you"

    ui.press("meta a")
    assert ui.title_bar == " #pond"
    assert ui.body == ["─" * 32 + " New messages " + "─" * 33, "<bob> @Alice look"]

    ui.press("meta a")
    assert ui.title_bar == " #ops"
    assert ui.status_bar == "1 #lobby 2 #ops Only you"

    ui.press("meta a")
    assert ui.title_bar == " #lobby"


def test_keys_typed_right_after_a_query_command_go_to_the_new_conversation() -> None:
    ui = ScreenDriver(node_with_history("hello"))

    ui.press_ahead(*"/query bob", "enter", *"psst", "enter", *"half a")
    ui.refresh()
    ui.refresh()

    assert (
        ui.node.owner.names.name_of(ui.node.stored_messages[-1].conversation) == "@bob"
    )
    assert ui.input_box == "@bob> half a"


def test_closed_room_returns_to_the_status_bar_only_for_a_mention() -> None:
    ui = ScreenDriver()
    ui.type("/join ops")
    ui.type("/part")
    ui.node.receive_message("ops", "bob", "anybody?")
    ui.refresh()
    assert ui.status_bar == "1 #lobby Only you"

    ui.node.receive_message("ops", "bob", "@alice?")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 #ops 2! Only you"


def test_room_that_is_closed_elsewhere_stays_on_the_screen_with_its_draft() -> None:
    ui = ScreenDriver()
    ui.type("/private club")
    ui.press(*"half a")

    ui.node.owner.sidebar.close(ui.node.owner.names.resolve("&club"))
    ui.refresh()

    assert ui.input_box == "&club> half a"
    assert ui.status_bar == "1 #lobby &club Only you"


def test_deleted_mention_no_longer_counts_as_unread() -> None:
    ui = ScreenDriver()
    ui.type("/join ops")
    message = ui.node.receive_message("lobby", "bob", "@alice sorry, wrong window")
    ui.refresh()
    assert ui.status_bar == "1 #lobby 1! 2 #ops Only you"

    ui.node.remote("bob").view.sending.delete(message.id)
    ui.refresh()

    assert ui.status_bar == "1 #lobby 2 #ops Only you"


def test_alt_number_switches_rooms_and_each_room_keeps_its_draft() -> None:
    """Pressing the same shortcut twice does not toggle back to the previous room."""
    ui = ScreenDriver(node_with_history("here"))
    open_room(ui.node, "ops")
    ui.refresh()

    ui.press(*"half a", "meta 2", "meta 2")
    assert ui.title_bar == " #ops"
    assert ui.input_box == "#ops>"

    ui.press("meta 1")
    assert ui.input_box == "#lobby> half a"


def test_read_position_is_shared_between_clients_of_the_same_user() -> None:
    node = node_with_history("one", "two", room="ops")
    open_room(node, "ops", read=node.stored_messages[0].n)
    ui = ScreenDriver(node)
    assert ui.status_bar == "1 #lobby 2 #ops 1 Only you"

    open_room(node, "ops", read=node.stored_messages[1].n)
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 #ops Only you"

    node.receive_message("lobby", "bob", "three")
    ui.refresh()
    ui.press("x")
    ui.refresh()
    assert ui.session.current.read == node.stored_messages[-1].n


def test_unread_mentions_from_before_startup_are_flagged() -> None:
    """
    Mentions that arrived before the UI started are flagged only if they are unread.

    The mention in #garden has already been read. The mention in #ops is flagged even
    though Alice has never visited that room. The word "malice" is not a mention.
    """
    node = node_with_history("@alice old", "other", room="garden")
    open_room(node, "garden", read=node.stored_messages[0].n)
    node.receive_message("ops", "bob", "@alice look")
    node.receive_message("music", "bob", "no malice")

    assert ScreenDriver(node).status_bar == "1 #garden 1 2 #lobby 3 #ops 1! Only you"


def test_own_message_is_not_shown_as_new_after_a_nick_change() -> None:
    ui = ScreenDriver(node_with_history("hello"))
    ui.type("/join ops")
    ui.type("/join lobby")
    ui.type("mine")

    ui.node.people.rename(ui.node.owner.id, handle="alicia")
    ui.refresh()

    assert ui.body[-2:] == ["<bob> hello", "<alicia> mine  ✓"]


def test_direct_conversation_follows_the_person_and_not_the_nick() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("@alice", "bob", "one")
    ui.refresh()
    ui.press("meta 2", *"half a")

    ui.node.remote("bob").rename("rob")
    ui.node.remote("carol").rename("bob")
    ui.node.receive_message("@alice", "carol", "I am a different Bob")
    ui.refresh()

    assert ui.status_bar == "1 #lobby 2 @bob 1! 3 @rob Only you"
    assert ui.input_box == "@rob> half a"
    assert ui.body[-1] == "<rob> one"


# --- The timeline ---------------------------------------------------------------------


def test_edits_reactions_and_deletions_change_a_message_in_place() -> None:
    node = node_with_history("frist", "second")
    ui = ScreenDriver(node)
    bob = node.remote("bob").view
    first = node.stored_messages[0].id

    bob.sending.edit(first, "first")
    bob.sending.react(first, "+1")
    ui.refresh()
    assert ui.body == ["<bob> first (edited) [+1 1]", "<bob> second"]

    bob.sending.delete(first)
    ui.refresh()
    assert ui.body == ["-- a message from bob was deleted", "<bob> second"]


def test_irc_colors_do_not_hide_the_text_or_a_mention() -> None:
    ui = ScreenDriver()
    text = "\x02nightly\x02 \x0304failed\x03 for \x0307@alice\x0f"

    ui.node.receive_message("ops", "builder", text)
    ui.refresh()
    assert "#ops 1!" in ui.status_bar

    ui.press("meta a")
    assert ui.body[-1] == "<builder> nightly failed for @alice"


def test_code_block_keeps_its_indentation_and_a_very_long_one_is_shortened() -> None:
    ui = ScreenDriver(node_with_history("```\nif x:\n    y()\n```"))
    assert ui.body == ["<bob>", "        | if x:", "        |     y()"]

    ui.node.receive_message("lobby", "bob", "line\n" * MAX_LINES + "end")
    ui.refresh()
    assert ui.body[-1].strip() == TRUNCATED


def test_muted_person_stays_muted_after_changing_nick() -> None:
    ui = ScreenDriver(node_with_history("good morning"))
    ui.type("/mute @bob")

    ui.node.remote("bob").rename("bob_lunch")
    ui.node.receive_message("lobby", "bob", "@alice it is me again")
    ui.node.receive_message("ops", "bob", "@alice and here")
    ui.refresh()

    assert ui.body == ["-- Muted: @bob"]
    assert ui.status_bar == "1 #lobby Only you"


@pytest.mark.full
def test_scrolling_through_a_long_history_skips_no_messages() -> None:
    """
    The number of loaded messages must also stay bounded during scrolling.

    The timeline is 50 rows high, so each key press scrolls by 49 rows.
    """
    ui = ScreenDriver(node_with_read_history(*numbered_texts(900)), size=(40, 53))
    page_count = 900 // 49

    for _ in range(page_count):
        ui.press("page up")
    assert ui.body[0] == "<bob> message 0"

    conversation = ui.session.timeline
    for _ in range(page_count):
        last_visible = message_number(ui.body[-1])
        ui.press("page down")
        assert message_number(ui.body[0]) <= last_visible + 1
        assert len(conversation.items) <= MAX_TIMELINE_ITEMS + PAGE_SIZE
    assert ui.body[-1] == "<bob> message 899"


@pytest.mark.full
def test_new_message_does_not_move_the_view_when_scrolled_up() -> None:
    """The message also stays unread until the user scrolls down to it."""
    ui = ScreenDriver(node_with_read_history(*numbered_texts(100)))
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


@pytest.mark.full
@pytest.mark.parametrize("keys", [("meta u",), ("esc", "u")], ids=["alt", "escape"])
def test_room_opens_at_the_first_unread_message_and_alt_u_goes_to_the_next(
    keys: tuple[str, ...],
) -> None:
    node = node_with_history(*numbered_texts(80), room="ops")
    open_room(node, "ops", read=node.stored_messages[29].n)
    ui = ScreenDriver(node)
    ui.press("meta 2")
    assert "New messages" in ui.body[ui.body.index("<bob> message 30") - 1]
    next_unread = f"<bob> message {message_number(ui.body[-1]) + 1}"
    ui.press("end")
    assert next_unread not in ui.body

    ui.press(*keys)

    assert "New messages" in ui.body[ui.body.index(next_unread) - 1]
    assert ui.input_box == "#ops>"


def test_late_message_is_inserted_in_order() -> None:
    node = node_with_history("first", "last")
    ui = ScreenDriver(node)

    message = node.receive_late_message(
        "lobby", "carol", "between", node.stored_messages[0]
    )
    ui.refresh()

    assert message.late
    first, between, last = ui.body[-3:]
    assert first == "<bob> first"
    assert between.startswith("<carol> between")
    assert last == "<bob> last"


@pytest.mark.full
def test_muting_a_spammer_reveals_the_messages_before_the_flood() -> None:
    node = node_with_history("before")
    for _ in range(2 * PAGE_SIZE):
        node.receive_message("lobby", "mallory", "spam")
    ui = ScreenDriver(node)

    ui.type("/mute @mallory")

    assert ui.body == ["<bob> before", "-- Muted: @mallory"]


def test_people_who_go_offline_together_are_merged_into_one_notice() -> None:
    node = FakeNode()
    people = [node.add_user(nick, nick, "lobby") for nick in ("bob", "carol")]
    ui = ScreenDriver(node)

    for person in people:
        person.go_offline()
    ui.refresh()

    assert ui.body == ["-- bob and carol went offline"]


def test_flood_of_notices_does_not_grow_the_timeline_without_limit() -> None:
    ui = ScreenDriver()

    for number in range(MAX_TIMELINE_ITEMS + 50):
        ui.session.show_notice(f"notice {number}")
    ui.refresh()

    assert len(ui.session.timeline.items) == MAX_TIMELINE_ITEMS


def test_different_notices_that_end_with_the_same_words_are_not_merged() -> None:
    ui = ScreenDriver()
    ui.node.add_user("bob", "bob", "lobby")
    ui.refresh()

    for away_message in ("until mom is back", None):
        ui.node.add_user("bob", "bob", "lobby", away=away_message)
        ui.refresh()

    actions = [row.partition("bob ")[2] for row in ui.body if "bob" in row]
    assert actions == ["came online", "is away: until mom is back", "is back"]


def test_join_notice_is_placed_before_a_message_that_overtook_it() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("lobby", "bob", "earlier")
    ui.node.wall_ms += 60_000
    bob = ui.node.receive_message("lobby", "bob", "hello").sender
    ui.refresh()

    now = iso_time(ui.node.wall_ms + 1000)
    ui.session.show(
        PresenceNotice(time=now, names=("bob",), action=CAME_ONLINE, person=bob)
    )
    ui.refresh()

    old_message, notice, new_message = (row for row in ui.body if "bob" in row)
    assert old_message == "<bob> earlier"
    assert notice.endswith("bob came online")
    assert new_message == "<bob> hello"


# --- Panels ---------------------------------------------------------------------------


def test_status_bar_names_a_member_while_it_is_not_responding() -> None:
    node = FakeNode()
    ui = ScreenDriver(node)

    node.update_member(node.make_member("bob", Status.SUSPECT))
    ui.refresh()
    assert ui.status_bar == "1 #lobby Not responding: bob"

    node.update_member(node.make_member("bob", Status.ALIVE))
    ui.refresh()
    assert ui.status_bar == "1 #lobby 2 online"


def test_member_panel_lists_unhealthy_members_first() -> None:
    """Pressing Enter on a member opens a direct conversation with that member."""
    node = FakeNode()
    node.remote("bob")
    ui = ScreenDriver(node)
    node.update_member(node.make_member("bob", Status.DEAD))
    node.update_member(node.make_member("carol", Status.SUSPECT))
    ui.type("did everyone get this?")
    assert ui.status_bar == "1 #lobby Not responding: carol"

    ui.press("meta c")
    assert [row.split()[0] for row in ui.body] == ["MEMBER", "bob", "carol", "alice"]
    assert ui.body[1].split()[1:3] == ["Offline", "since"]
    assert ui.body[3].endswith("Delivered")

    ui.press("enter")
    assert ui.title_bar == " @bob  offline"


def test_people_panel_lists_offline_people_last_and_opens_a_conversation() -> None:
    node = FakeNode()
    node.remote("bob")
    node.add_user("carol", "carol", "lobby")
    ui = ScreenDriver(node)

    ui.press("meta p")
    listed = [row.split()[:2] for row in ui.body[1:3]]
    assert listed == [["carol", "online"], ["bob", "offline"]]

    ui.press("down", "enter")
    assert ui.input_box == "@bob>"


def test_panels_fit_a_narrow_screen() -> None:
    ui = ScreenDriver(size=(50, 24))
    ui.type("did everyone get this?")

    ui.press("meta c")
    assert ui.body[0].split()[:4] == ["MEMBER", "STATUS", "RTT", "SENT"]
    assert ui.body[1].endswith("Delivered")

    ui.press("f1", *"complete")
    assert " ".join(ui.body).split()[-3:] == ["room", "or", "command"]


@pytest.mark.full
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


def test_search_results_can_be_followed_to_the_oldest() -> None:
    ui = ScreenDriver(node_with_history(*numbered_texts(103), room="ops"))
    ui.press("ctrl r", *"me")
    assert ui.session.panel is not None
    ui.session.panel.selected_index = 100

    ui.press("enter")

    assert any(row.endswith("<bob> message 0") for row in ui.body)
    assert not any("Show older" in row for row in ui.body)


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
    ui.press("ctrl u")  # Choosing a command puts it in the input box, with a hint.

    assert ui.body == body_before


def test_alt_number_closes_an_open_panel() -> None:
    ui = ScreenDriver()

    ui.press("f1", "meta 1")

    assert ui.input_box == "#lobby>"


# --- Keys and commands ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        ("bo", "@bob"),
        ("ask bo", "ask @bob"),
        ("/whois bo", "/whois bob"),
        ("/to", "/topic"),
        ("in #op", "in #ops"),
        ("/msg @bo", "/msg @bob"),
        ("/join op", "/join #ops"),
        ("xyz", "xyz"),
        ("yes :tada", "yes 🎉"),
        (":+1", "👍"),
        ("a:tada:c", "a:tada:c"),
    ],
)
def test_tab_completes_nicks_rooms_commands_and_emoji(
    typed: str, completed: str
) -> None:
    node = node_with_history("hello")
    node.receive_message("ops", "bob", "there")
    ui = ScreenDriver(node)

    ui.press(*typed, "tab")

    assert ui.input_box == f"#lobby> {completed}"


@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("done :tada: :x::+1:!", "done 🎉 ❌👍!"),
        ("a:tada: ::1 :no_such_name:", "a:tada: ::1 :no_such_name:"),
        ("`a :tada:` ``b :tada:`` :tada:", "`a :tada:` ``b :tada:`` 🎉"),
        ("```\n:tada:\n```", "```\n:tada:\n```"),
        ("````sh\n```\nls\n````", "````sh\n```\nls\n````"),
        ("```ls```", "```ls```"),
        ("fences are ```", "fences are ```"),
    ],
)
def test_typed_emoji_names_are_replaced_and_enter_adds_lines_to_code(
    typed: str, sent: str
) -> None:
    ui = ScreenDriver()

    ui.press(*("enter" if key == "\n" else key for key in typed), "enter")

    assert stored_texts(ui.node) == [sent]


def test_backspace_restores_the_name_of_an_emoji_only_right_after_it() -> None:
    ui = ScreenDriver()

    ui.press(*":heart:", "backspace", *" :tada: ", "backspace", "backspace", "enter")

    assert stored_texts(ui.node) == [":heart:"]


def test_pasted_emoji_name_is_sent_as_it_is() -> None:
    ui = ScreenDriver()

    ui.paste("grep :tada:")
    ui.press("enter")

    assert stored_texts(ui.node) == ["grep :tada:"]


def test_tab_completes_nothing_in_code_and_indents_in_a_block() -> None:
    ui = ScreenDriver()

    ui.press(*"`a #lob", "tab", "`", "enter")
    ui.press(*"/say ```", "enter", *"a #lob", "tab", "enter", *"/b```", "enter")

    assert stored_texts(ui.node) == ["`a #lob`", "```\na #lob\t\n/b```"]


def test_open_code_fence_says_why_enter_does_not_send() -> None:
    ui = ScreenDriver()

    ui.type("```")

    assert ui.body[-1].startswith("Enter adds a line")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/ignore bob", "Muted: @bob"),
        ("/whois Alice", "alice is online on alice"),
        ("/whois bob", "bob is offline"),
        ("/wc", "#lobby>"),
        ("/part Ops", "#lobby>"),
    ],
)
def test_irssi_commands_work_as_they_do_in_irssi(command: str, expected: str) -> None:
    ui = ScreenDriver(node_with_history("hello"))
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
        "<alice> typed meanwhile  ✓",
        "<bob> before",
        "<bob> sent meanwhile",
    ]
    assert stored_texts(ui.node)[-1] == "typed meanwhile"
    presence = ui.node.people.presence.get(ui.node.owner.id)
    assert presence is not None
    assert presence.away == "lunch"


def test_reconnect_does_not_count_unread_messages_twice() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("ops", "bob", "before")
    ui.refresh()

    ui.disconnect()
    ui.node.receive_message("ops", "bob", "@alice meanwhile")
    ui.reconnect()
    assert ui.status_bar == "1 #lobby 2 #ops 2! Only you"


def test_title_of_a_direct_conversation_names_the_other_persons_host() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.add_server("hub")
    builder.host("phone", on="hub", to="bert")
    screen = ScreenDriver(InlineTeam(builder)["anna"])

    screen.type("/query bert")

    assert "the server hub can read this" in screen.title_bar
