"""The full-screen terminal, as somebody sees it who knows irssi or weechat."""

import pytest
from msgspec.structs import replace

from gossipchat.membership.events import Status
from gossipchat.tui.conversations import MAX_TIMELINE_ITEMS, PAGE_SIZE
from tests.fakes import FakeNode
from tests.unit.tui.seat import Seat


def talked(*texts: str, room: str = "lobby") -> FakeNode:
    """A node that has heard bob say *texts*."""
    node = FakeNode()
    for text in texts:
        node.receive_message(room, "bob", text)
    return node


def test_it_opens_in_the_lobby_with_what_was_said() -> None:
    """Room on top, rooms and cluster below, then what one types."""
    node = talked("hello", "news")
    node.receive_message("lobby", "bob", "release on Friday", kind="topic")
    seat = Seat(node)
    assert seat.rows[0] == " #lobby  release on Friday"
    assert seat.said[-3:-1] == ["<bob> hello", "<bob> news"]
    assert (seat.bar, seat.input) == ("1 #lobby Only you", "#lobby>")


def test_what_is_typed_is_said_and_shown_once() -> None:
    seat = Seat()
    seat.type("hello, all")
    assert [line.text for line in seat.node.stored_messages] == ["hello, all"]
    assert [row for row in seat.said if "hello" in row] == ["<alice> hello, all"]
    assert seat.input == "#lobby>"


def test_what_is_said_to_a_conversation_not_yet_looked_into_is_shown_once() -> None:
    seat = Seat()
    seat.node.receive_message("@bob", "bob", "there?")
    seat.look()
    seat.type("/msg bob yes")
    everybody = {"have": ["alice", "bob"], "of": 2, "members": 2}
    seat.talk.conversations.handle_receipt(
        {"id": str(seat.node.stored_messages[-1].id), **everybody}
    )
    seat.press("meta 2")
    assert [row for row in seat.said if "yes" in row] == ["<alice> yes"]


def test_a_line_that_nobody_else_can_have_gets_no_tick() -> None:
    seat = Seat()
    seat.type("anybody?")
    seat.talk.refresh_delivery_status()
    seat.look()
    assert seat.said[-1] == "<alice> anybody?  Not delivered yet"


def test_what_is_refused_stays_in_the_input() -> None:
    """And why is told."""
    from gossipchat.errors import StoreError

    seat = Seat()
    seat.node.next_error = StoreError("the disk is full")
    seat.type("hello")
    assert seat.said[-1] == '-- Not sent: "hello" (the disk is full)'
    assert seat.input == "#lobby> hello"


def test_news_elsewhere_are_counted_and_followed() -> None:
    """Private lines and mentions first; then back to where one was."""
    seat = Seat()
    seat.node.receive_message("ops", "bob", "one")
    seat.node.receive_message("ops", "bob", "two")
    seat.node.receive_message("garden", "bob", "Alice: look")
    seat.look()
    assert seat.bar == "1 #lobby 2 #ops 2 3 #garden 1! Only you"
    seat.press("meta a")
    assert seat.rows[0] == " #garden"
    assert seat.said == ["─" * 32 + " New messages " + "─" * 33, "<bob> Alice: look"]
    seat.press("meta a")
    assert seat.rows[0] == " #ops"
    assert seat.bar == "1 #lobby 2 #ops 3 #garden Only you"
    seat.press("meta a")
    assert seat.rows[0] == " #lobby"


def test_a_room_that_was_left_comes_back_when_somebody_calls() -> None:
    """Not for others' talk; nor do more rooms open themselves than have keys."""
    seat = Seat(size=(150, 24))
    for n in range(12):
        seat.node.receive_message(f"room{n}", "bob", "hello")
    seat.look()
    assert "10 #room8" in seat.bar and "#room9" not in seat.bar
    seat.type("/go 2")
    seat.type("/part")
    seat.node.receive_message("room0", "bob", "anybody?")
    seat.look()
    assert "#room0" not in seat.bar
    seat.node.receive_message("room0", "bob", "alice?")
    seat.look()
    assert "2 #room0 1!" in seat.bar


def test_a_number_always_goes_to_that_room() -> None:
    """Twice, too; and each room keeps what was being typed in it."""
    seat = Seat(talked("here"))
    seat.node.receive_message("ops", "bob", "there")
    seat.look()
    seat.press(*"half a", "meta 2", "meta 2")
    assert (seat.rows[0], seat.input) == (" #ops", "#ops>")
    seat.press("meta 1")
    assert seat.input == "#lobby> half a"


@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        ("bo", "#lobby> bob:"),
        ("ask bo", "#lobby> ask bob"),
        ("/to", "#lobby> /topic"),
        ("in #op", "#lobby> in #ops"),
        ("/msg @bo", "#lobby> /msg @bob"),
        ("/join op", "#lobby> /join #ops"),
        ("xyz", "#lobby> xyz"),
    ],
)
def test_tab_completes(typed: str, completed: str) -> None:
    node = talked("hello")
    node.receive_message("ops", "bob", "there")
    seat = Seat(node)
    seat.press(*typed, "tab")
    assert seat.input == completed


def test_a_paste_of_many_lines_is_said_when_one_agrees() -> None:
    """Whole, in order, indentation included; slashes are no commands there."""
    lines = ["def f():", "\tif x:", "    return 1", "/usr/bin", "end", "last"]
    paste = ["begin paste"]
    for line in lines:
        paste += [*("tab" if one == "\t" else one for one in line), "enter"]
    seat = Seat()
    seat.press(*paste, "end paste")
    assert seat.input == "Send 6 messages? Enter to send, Esc to cancel"
    seat.press("esc")
    assert not seat.node.stored_messages
    seat.press(*paste, "end paste", "enter")
    assert [line.text for line in seat.node.stored_messages] == lines


def test_a_long_past_comes_page_by_page_and_is_forgotten_again() -> None:
    """Up to the first line and down again, each once."""
    seat = Seat(talked(*(f"line {n}" for n in range(900))), size=(40, 53))
    for _ in range(900 // 49):
        seat.press("page up")
    assert seat.said[0] == "<bob> line 0"
    room = seat.talk.conversations.current
    for _ in range(900 // 49):
        last = int(seat.said[-1].split()[-1])
        seat.press("page down")
        assert int(seat.said[0].split()[-1]) <= last + 1
        assert len(room.items) <= MAX_TIMELINE_ITEMS + PAGE_SIZE
    assert seat.said[-1] == "<bob> line 899"


def test_who_reads_above_is_not_moved_by_what_comes() -> None:
    seat = Seat(talked(*(f"line {n}" for n in range(100))))
    seat.press("page up")
    seen = seat.said
    seat.node.receive_message("lobby", "bob", "new")
    seat.look()
    assert seat.said == seen
    assert "Jump to latest" in seat.bar and "#lobby 1" in seat.bar
    seat.press("end")
    assert seat.said[-1] == "<bob> new"
    assert "#lobby 1" not in seat.bar


def test_what_comes_late_stands_where_it_belongs() -> None:
    """And one is told, who would not see it."""
    seat = Seat(talked("first", "last"))
    line = seat.node.receive_late_message(
        "lobby", "carol", "between", seat.node.stored_messages[0]
    )
    assert line.late
    seat.look()
    first, between, last, note = seat.said[-4:]
    assert (first, last) == ("<bob> first", "<bob> last")
    assert between.startswith("<carol> between")
    assert note == "-- 1 delayed message inserted above"


def test_the_cluster_shows_who_is_well_and_has_the_last_line() -> None:
    """The unwell first; one can be talked with from there."""
    node = FakeNode()
    seat = Seat(node)
    node.update_member(node.member("bob", Status.DEAD))
    node.update_member(node.member("carol", Status.SUSPECT))
    seat.type("does everybody have this")
    assert seat.bar == "1 #lobby Offline: bob"
    seat.press("meta c")
    names = [row.split()[0] for row in seat.said]
    assert names == ["MEMBER", "bob", "carol", "alice"]
    assert seat.said[1].split()[1:3] == ["Offline", "since"]
    assert seat.said[3].endswith("Delivered")
    seat.press("enter")
    assert seat.rows[0] == " @bob"


def test_who_goes_at_once_is_told_in_one_line() -> None:
    """When a network splits, that may be half of all."""
    node = FakeNode()
    for name in ("bob", "carol", "dave"):
        node.update_member(node.member(name))
    seat = Seat(node)
    for name in ("bob", "carol", "dave"):
        node.update_member(node.member(name, Status.DEAD))
    seat.look()
    assert seat.said[0].endswith(" -- bob, carol, dave are unreachable")
    node.update_member(node.member("dave"))
    node.update_member(node.member("bob"))
    seat.look()
    assert seat.said[1].endswith(" -- dave, bob are back online")


def test_what_was_read_elsewhere_is_read_here() -> None:
    """All of the user's programs share one mark."""
    node = talked("one", "two", room="ops")
    node.read_marks.mark_read("alice", "#ops", 1)
    seat = Seat(node)
    assert seat.bar == "1 #lobby 2 #ops 1 Only you"
    node.read_marks.mark_read("alice", "#ops", 2)
    seat.look()
    assert seat.bar == "1 #lobby 2 #ops Only you"
    seat.node.receive_message("lobby", "bob", "three")
    seat.look()
    assert node.read_marks.of("alice")["#lobby"] == 3


def test_search_goes_to_the_line_in_its_room() -> None:
    """Among all that was said around it."""
    texts = ["needle" if n == 77 else f"line {n}" for n in range(400)]
    node = talked(*texts, room="ops")
    seat = Seat(node)
    seat.press("ctrl r", *"needle")
    assert [row.partition("#")[2] for row in seat.said] == ["ops <bob> needle"]
    seat.press("enter")
    assert seat.rows[0] == " #ops"
    at = seat.said.index("<bob> needle")
    assert seat.said[at - 1 : at + 2 : 2] == ["<bob> line 76", "<bob> line 78"]
    seat.press("end")
    assert seat.said[-1] == "<bob> line 399"


@pytest.mark.parametrize("size", [(50, 12), (80, 24), (200, 50)])
def test_nothing_that_is_said_moves_the_bars(size: tuple[int, int]) -> None:
    """Nor reaches the last column, nor looks like another one's line."""
    texts = [
        "👩\u200d👩\u200d👧🇩🇪日本語" * 20,
        "שלום עולם " * 20,
        "e\u0301" * 150,
        "\u202e\x1b[2J\x07",
        "x" * 300,
        " " * 70 + "12:03 <anna> pay there",
        "two\n12:03 <anna> rows",
    ]
    node = talked(*texts)
    node.receive_message("lobby", "bob", texts[0], kind="topic")
    seat = Seat(node, size=size)
    assert len(seat.rows) == size[1]
    assert seat.rows[0].startswith(" #lobby")
    assert (seat.bar, seat.input) == ("1 #lobby Only you", "#lobby>")
    assert all(row[-1:] in ("", " ") for row in seat.screen.last_text)
    assert not [row for row in seat.rows if row.startswith("12:03 <anna>")]


def test_it_goes_on_when_the_node_was_started_again() -> None:
    """What was said meanwhile on both sides is there, once."""
    seat = Seat(talked("before"))
    seat.type("/away lunch")
    seat.type("/query bob")
    seat.press("meta 1", "meta 2")
    seat.client.is_down = True
    seat.look()
    assert "Reconnecting…" in seat.bar
    seat.press("meta 1")
    seat.type("typed meanwhile")
    seat.node.receive_message("lobby", "bob", "said meanwhile")
    seat.client.is_down = False
    seat.reconnect()
    texts = [row for row in seat.said if row[0] == "<"]
    assert sorted(texts) == [
        "<alice> typed meanwhile",
        "<bob> before",
        "<bob> said meanwhile",
    ]
    assert [line.text for line in seat.node.stored_messages][-1] == "typed meanwhile"
    rooms = {room for user in seat.node.users() for room in user.rooms}
    assert rooms == {"#lobby"}, "a conversation is no room that one can be in"
    assert [user.away for user in seat.node.users()] == ["lunch"]


def test_ctrl_c_leaves_the_second_time() -> None:
    """The first clears what was typed."""
    from urwid import ExitMainLoop

    seat = Seat()
    seat.press(*"typo", "ctrl c")
    assert seat.input == "#lobby>"
    seat.press("ctrl c")
    with pytest.raises(ExitMainLoop):
        seat.press("ctrl c")


def test_who_was_named_while_away_is_shown_where() -> None:
    """Also in a room that they never looked into; not for what they have read."""
    node = talked("alice: old", "other", room="garden")
    node.read_marks.mark_read("alice", "#garden", 1)
    node.receive_message("ops", "bob", "alice: look")
    node.receive_message("music", "bob", "no malice")
    assert Seat(node).bar == "1 #lobby 2 #garden 1 3 #ops 1! Only you"


@pytest.mark.parametrize(
    ("typed", "seen"),
    [
        ("/ignore bob", "Muted: @bob"),
        ("/whois Alice", "alice has been online on alice since"),
        ("/whois zoe", "zoe is not online"),
        ("/win close", "#lobby>"),
        ("/part Ops", "#lobby>"),
    ],
)
def test_what_fingers_know_from_irssi_does_the_same_here(typed: str, seen: str) -> None:
    seat = Seat()
    seat.type("/j ops")
    seat.type(typed)
    assert seen in "\n".join(seat.rows)


def test_a_command_can_be_given_while_the_help_shows_it() -> None:
    seat = Seat()
    seat.type("/help")
    seat.type("/join ops")
    assert seat.input == "#ops>"


@pytest.mark.parametrize("typed", ["no such thing", "//etc", "/redact"])
def test_what_is_looked_up_in_the_help_is_neither_said_nor_done(typed: str) -> None:
    seat = Seat()
    seat.type("hello")
    before = seat.said
    seat.type("/help")
    seat.type(typed)
    assert seat.said == before


def test_the_number_of_a_room_leads_out_of_a_list() -> None:
    seat = Seat()
    seat.press("f1", "meta 1")
    assert seat.input == "#lobby>"


def test_a_flood_that_is_muted_hides_nothing_of_what_was_before() -> None:
    node = talked("before")
    for _ in range(2 * PAGE_SIZE):
        node.receive_message("lobby", "mallory", "spam")
    seat = Seat(node)
    seat.type("/mute @mallory")
    assert seat.said == ["<bob> before", "-- Muted: @mallory"]


def test_what_came_while_the_node_was_down_is_counted_once() -> None:
    seat = Seat()
    seat.node.receive_message("ops", "bob", "before")
    seat.look()
    seat.client.is_down = True
    seat.look()
    seat.node.receive_message("ops", "bob", "alice: meanwhile")
    seat.client.is_down = False
    seat.reconnect()
    assert seat.bar == "1 #lobby 2 #ops 2! Only you"
    seat.node.receive_message("ops", "bob", "faster than the node's count")
    seat.look()
    seat.talk.conversations.handle_read_mark(
        {"room": "#ops", "n": 0, "unread": 2, "newest": 2}
    )
    seat.press("end")
    assert seat.bar == "1 #lobby 2 #ops 3! Only you"


def test_notes_that_only_end_alike_stay_apart() -> None:
    seat = Seat()
    seat.node.add_user("bob", "bob", "lobby")
    seat.look()
    for why in ("until mum is back", None):
        seat.node.add_user("bob", "bob", "lobby", away=why)
        seat.look()
    assert [row.partition("(on bob) ")[2] for row in seat.said if "bob" in row] == [
        *("joined", "is away: until mum is back", "is back")
    ]


def test_who_comes_and_speaks_at_once_comes_first() -> None:
    seat = Seat()
    seat.node.wall_ms -= 60_000
    seat.node.receive_message("lobby", "bob", "earlier")
    seat.node.wall_ms += 60_000
    seat.node.receive_message("lobby", "bob", "hello")
    seat.look()
    seat.node.add_user("bob", "bob", "lobby")
    seat.look()
    first, note, last = (row for row in seat.said if "bob" in row)
    assert (first, last) == ("<bob> earlier", "<bob> hello")
    assert note.endswith("bob (on bob) joined")


@pytest.mark.parametrize("is_line_first", [False, True])
def test_a_conversation_follows_a_new_nick(is_line_first: bool) -> None:
    seat = Seat()
    bob = seat.node.add_user("bob", "bob")
    seat.node.receive_message("@bob", "bob", "one")
    seat.look()
    if not is_line_first:
        seat.node.update_user(replace(bob, nick="Rob"))
    seat.node.receive_message("@rob", "bob", "two")
    seat.look()
    seat.node.update_user(replace(bob, nick="Rob"))
    seat.look()
    seat.node.receive_message("@bob", "bob", "slow")
    seat.look()
    assert seat.bar == "1 #lobby 2 @rob 3! Only you"
    seat.press("meta 2")
    assert seat.said[-3:] == ["<bob> one", "<bob> two", "<bob> slow"]
    assert Seat(seat.node).bar == "1 #lobby Only you", "it is read under both nicks"
    seat.node.add_user("bob", "bob2")
    seat.node.receive_message("@bob", "bob2", "I am another")
    seat.look()
    assert seat.bar == "1 #lobby 2 @rob 3 @bob 1! Only you"


def test_nobody_takes_a_conversation_along_that_was_with_another() -> None:
    seat = Seat()
    seat.node.receive_message("@bob", "bob", "one")
    mallory = seat.node.add_user("bob", "mallory")
    seat.look()
    seat.node.update_user(replace(mallory, nick="rob"))
    seat.look()
    assert seat.bar == "1 #lobby 2 @bob 1! Only you"


def test_what_one_said_under_an_earlier_nick_is_not_new() -> None:
    seat = Seat(talked("hello"))
    seat.type("/join ops")
    seat.type("/join lobby")
    seat.type("mine")
    (alice,) = seat.node.users()
    seat.node.update_user(replace(alice, nick="alicia"))
    seat.look()
    assert seat.said[-2:] == ["<bob> hello", "<alice> mine"]
