"""The conversation of a terminal: what is typed, and what is shown."""

import pytest

from tests.unit.tui.conversation import (
    BEGUN,
    LIVE,
    ME,
    PAGE,
    RECEIPTS,
    Conversation,
    line,
    said,
)


def test_it_opens_in_the_lobby_with_the_last_20() -> None:
    """And follows lines and members."""
    chat = Conversation(fetched=False)
    assert chat.node.asked == [
        ("tail", {"follow": True, "since": 0}),
        ("members", {"follow": True}),
        ("tail", {"room": "#lobby", "last": 20}),
        ("login", {}),
        ("join", {"room": "#lobby"}),
        ("users", {"follow": True}),
        ("receipts", {}),
        ("private_rooms", {"follow": True}),
    ]
    assert chat.talk.pending_count == 1


def test_lines_that_come_while_the_last_are_fetched_wait_for_them() -> None:
    """Each is shown once, in order."""
    chat = Conversation(fetched=False)
    assert chat.line_comes(LIVE, 2, "two") == []
    assert said(chat.line_comes(PAGE, 1, "one")) == ["<bob> one"]
    assert said(chat.line_comes(PAGE, 2, "two")) == ["<bob> two"]
    assert chat.line_comes(LIVE, 3, "three") == []
    assert said(chat.talk.handle_response({"id": PAGE, "end": True})) == ["<bob> three"]
    assert said(chat.line_comes(LIVE, 4, "four")) == ["<bob> four"]


def test_lines_of_other_rooms_say_so() -> None:
    """Nothing is missed by being elsewhere."""
    assert said(Conversation().line_comes(LIVE, 1, "psst", "#garden")) == [
        "#garden <bob> psst"
    ]


@pytest.mark.parametrize(
    ("typed", "asked"),
    [
        ("hello", ("say", {"room": "#lobby", "text": "hello"})),
        ("  hello ", ("say", {"room": "#lobby", "text": "  hello"})),
        ("\t/* a", ("say", {"room": "#lobby", "text": "\t/* a"})),
        ("// b", ("say", {"room": "#lobby", "text": "// b"})),
        (" /msg bob psst", ("say", {"room": "@bob", "text": "psst"})),
        (":-)", ("say", {"room": "#lobby", "text": ":-)"})),
        ("//etc", ("say", {"room": "#lobby", "text": "/etc"})),
        ("/me waves", ("me", {"room": "#lobby", "text": "waves"})),
        ("/ME waves", ("me", {"room": "#lobby", "text": "waves"})),
        ("/topic news", ("topic", {"room": "#lobby", "text": "news"})),
        ('/topic ""', ("topic", {"room": "#lobby", "text": ""})),
        ("/topic", ("rooms", {})),
        ("/rooms", ("rooms", {})),
        ("/lastlog a b", ("search", {"words": "a b", "limit": 20, "display": True})),
        ("/msg bob psst", ("say", {"room": "@bob", "text": "psst"})),
        ("/msg @bob@n  psst", ("say", {"room": "@bob@n", "text": "psst"})),
        ("/edit right", ("edit", {"target": "id-3", "text": "right"})),
        ("/redact", ("redact", {"target": "id-3"})),
        ("/react 👍", ("react", {"target": "id-4", "text": "👍"})),
        ("/react 👍 ann", ("react", {"target": "id-3", "text": "👍"})),
        ("/react 👍 bob~b0b0", ("react", {"target": "id-2", "text": "👍"})),
    ],
)
def test_what_is_typed_is_asked(typed: str, asked: tuple[str, object]) -> None:
    """Text is said, a slash begins a command, two slashes say one."""
    chat = Conversation()
    chat.line_comes(LIVE, 1, "one")
    shown = {**line(2, "two", "#lobby"), "display_nick": "bob~b0b0"}
    chat.talk.handle_response({"id": LIVE, "item": shown})
    chat.own(3, "wrong")
    chat.line_comes(LIVE, 4, "four")
    assert chat.type(typed) == []
    assert chat.node.asked[BEGUN:] == [asked]


@pytest.mark.parametrize(
    "to", ["Carl's laptop", "@Carl's laptop", "carl@Carl's laptop"]
)
def test_a_member_whose_name_has_spaces_is_written_to(to: str) -> None:
    """As the names are listed."""
    chat = Conversation()
    chat.member("Carl's laptop", "alive")
    assert chat.type(f"/msg {to} are you there?") == []
    asked = {"room": "@" + to.removeprefix("@"), "text": "are you there?"}
    assert chat.node.asked[-1] == ("say", asked)


@pytest.mark.parametrize("typed", ["", "   "])
def test_nothing_says_nothing(typed: str) -> None:
    """Enter alone is no message."""
    chat = Conversation()
    assert chat.type(typed) == []
    assert len(chat.node.asked) == BEGUN


@pytest.mark.parametrize("typed", [":q", ":quit", "/quit", " :q "])
def test_the_ways_out(typed: str) -> None:
    """Whoever knows vi, or IRC."""
    chat = Conversation()
    chat.type(typed)
    assert chat.talk.quit_requested


@pytest.mark.parametrize(
    ("typed", "word"),
    [
        ("/nonsense", "Unknown command /nonsense"),
        ("/a\x1b[2J", r"\x1b[2J"),
        ("/join", "ROOM"),
        ("/join a,b", "comma"),
        ("/me", "TEXT"),
        ("/msg bob", "TEXT"),
        ("/edit right", "no message"),
        ("/redact", "no message"),
        ("/react 👍", "no message"),
    ],
)
def test_what_makes_no_sense_is_told(typed: str, word: str) -> None:
    """One line, nothing is asked."""
    chat = Conversation()
    (text,) = chat.type(typed)
    assert word in text
    assert len(chat.node.asked) == BEGUN


def test_help_lists_every_command() -> None:
    """The table of commands."""
    text = "\n".join(Conversation().type("/help"))
    for word in ("/join ROOM", "/me TEXT", "/who", "/quit", ":q"):
        assert word in text


def test_join_looks_into_another_room() -> None:
    """Its last lines, and then its live ones without their room."""
    chat = Conversation()
    chat.line_comes(LIVE, 7, "before")
    assert chat.type("/join Garden") == ["-- You are now in #garden."]
    number = len(chat.node.asked)
    assert chat.node.asked[-1] == ("tail", {"room": "#garden", "last": 20})
    assert said(chat.line_comes(number, 3, "old", "#garden")) == ["<bob> old"]
    chat.talk.handle_response({"id": number, "end": True})
    assert said(chat.line_comes(LIVE, 8, "new", "#garden")) == ["<bob> new"]
    assert said(chat.line_comes(LIVE, 9, "back", "#lobby")) == ["#lobby <bob> back"]


def test_who_left_a_room_before_it_was_fetched_gets_none_of_it() -> None:
    """The old page's lines go nowhere."""
    chat = Conversation(fetched=False)
    chat.type("/join garden")
    assert chat.line_comes(PAGE, 1, "of the lobby") == []


def test_what_was_not_said_is_told_with_the_reason() -> None:
    """The text too: it may be long gone from the screen."""
    chat = Conversation()
    chat.type("hello")
    assert chat.talk.pending_count == 1
    error = {"kind": "refused", "text": "too fast"}
    told = chat.talk.handle_response({"id": BEGUN + 1, "error": error})
    assert told == ['-- Not sent: "hello" (too fast)']
    assert chat.talk.pending_count == 0


def test_what_came_too_fast_is_said_again() -> None:
    """Once, and nothing is told; until then it counts as unanswered."""
    chat = Conversation()
    chat.type("hello")
    error = {"kind": "rate_limited", "text": "wait", "retry_after": 0.2}
    assert chat.talk.handle_response({"id": BEGUN + 1, "error": error}) == []
    assert (chat.talk.retry_after, chat.talk.pending_count) == (0.2, 1)
    chat.talk.retry()
    assert chat.node.asked[-1] == chat.node.asked[-2]
    assert len(set(chat.node.tokens)) == 1
    chat.talk.handle_response({"id": BEGUN + 2, "ok": {"id": "id-1"}})
    assert (chat.talk.retry_after, chat.talk.pending_count) == (None, 0)


def test_it_goes_on_when_the_node_was_started_again() -> None:
    """Behind the last line that came, and with what was not answered."""
    chat = Conversation()
    chat.line_comes(LIVE, 41, "before")
    chat.type("under way")
    asked = chat.node.asked[-1]
    del chat.node.asked[:]
    chat.talk.resume()
    names = [do for do, _ in chat.node.asked]
    assert names[:2] == ["login", "join"]
    assert sorted(names[2:]) == [
        "members",
        "private_rooms",
        "receipts",
        "say",
        "tail",
        "users",
    ]
    assert asked in chat.node.asked
    assert ("tail", {"follow": True, "since": 41}) in chat.node.asked
    assert len(set(chat.node.tokens)) == 1, "it is said once, whatever was done before"


def test_what_is_muted_is_not_shown() -> None:
    """But for a muted room that one looks into."""
    chat = Conversation()

    def comes(n: int, room: str, muted: str) -> list[str]:
        item = {**line(n, "x", room), "muted": muted}
        return said(chat.talk.handle_response({"id": LIVE, "item": item}))

    assert comes(1, "#logs", "#logs") == comes(2, "#lobby", "@bob") == []
    assert comes(3, "#lobby", "#lobby") == ["<bob> x"]
    chat.type("/mute #logs")
    assert chat.node.asked[-1] == ("mute", {"room": "#logs"})
    answer = {"id": len(chat.node.asked), "ok": {"muted": ["#logs", "@bob"]}}
    assert chat.talk.handle_response(answer) == ["-- Muted: #logs, @bob"]


def test_rooms_are_listed() -> None:
    """With how many are there, and their topics."""
    chat = Conversation()
    chat.type("/rooms")
    room = {"room": "#lobby", "topic": "news", "users": 3}
    listed = chat.talk.handle_response({"id": BEGUN + 1, "item": room})
    assert listed == ["-- #lobby (3 online): news"]


@pytest.mark.parametrize(
    ("topic", "shown"),
    [("news", "-- Topic: news"), ("", "-- #lobby has no topic.")],
)
def test_the_topic_alone_is_shown(topic: str, shown: str) -> None:
    """That of the room one is in."""
    chat = Conversation()
    chat.type("/topic")
    for room, its in (("#garden", "roses"), ("#lobby", topic), ("#attic", "")):
        chat.talk.handle_response(
            {"id": BEGUN + 1, "item": {"room": room, "topic": its}}
        )
    assert chat.talk.handle_response({"id": BEGUN + 1, "end": True}) == [shown]


def test_who_lists_members_by_status() -> None:
    """As they are now."""
    chat = Conversation()
    for name, status in [("carol", "dead"), ("bob", "alive"), ("alice", "alive")]:
        chat.member(name, status, new=False)
    assert chat.type("/who") == ["-- Online: alice, bob", "-- Offline: carol"]


def test_who_goes_and_comes_is_told_once() -> None:
    """Suspicions come and go: nobody is bothered with them."""
    chat = Conversation()
    assert chat.member("bob", "alive", new=False) == []
    assert chat.member("bob", "suspect") == []
    assert chat.member("bob", "alive") == []
    assert said(chat.member("bob", "dead")) == ["-- bob went offline"]
    assert chat.member("bob", "dead") == []
    assert chat.member("bob", "suspect") == []
    assert said(chat.member("bob", "alive")) == ["-- bob is back online"]
    assert said(chat.member("bob", "left")) == ["-- bob left the cluster"]
    assert said(chat.member("carol", "alive")) == ["-- carol is online"]
    assert chat.member("alice", "left") == []


def test_who_comes_to_the_room_and_goes_is_told() -> None:
    """What is listed at first, and what happens elsewhere, is not."""
    chat = Conversation()
    assert chat.user("bob", "#garden", new=False) == []
    assert chat.user("bob", "#garden", "#lobby")[0].endswith("bob (on n) joined")
    assert chat.user("bob", "#lobby") == []
    assert said(chat.user("bob", "#lobby", away="tea")) == [
        "-- bob (on n) is away: tea"
    ]
    assert said(chat.user("bob", "#lobby")) == ["-- bob (on n) is back"]
    assert said(chat.user("bob~b0b0", "#lobby")) == [
        "-- bob~b0b0 (on n) changed their nick from bob"
    ]
    assert chat.type("/who") == ["-- Users in #lobby: bob~b0b0"]
    left = chat.user("bob", online=False, reason="good night")
    assert said(left) == ["-- bob (on n) went offline (good night)"]
    assert chat.user("carol", "#garden", id="c") == []


def test_a_user_whose_node_died_is_gone_with_it() -> None:
    """First unreachable, which is not told; later listed no more."""
    chat = Conversation()
    chat.user("bob", "#lobby")
    assert chat.user("bob", "#lobby", reachable=False) == []
    assert chat.type("/who") == ["-- Users in #lobby: bob (unreachable)"]
    gone = chat.user("bob", "#lobby", reachable=False, online=False)
    assert said(gone) == ["-- bob (on n) lost connection"]


def test_of_oneself_nothing_is_told() -> None:
    """One knows that."""
    assert Conversation().user("ann", "#lobby", id=ME) == []


def test_how_far_the_last_line_got_stands_in_the_prompt() -> None:
    """Whichever comes first, its id or who has it; of many only some are counted."""
    chat = Conversation()
    item = {"id": "x", "have": ["a", "b"], "of": 3, "members": 3}
    chat.type("hello")
    assert chat.talk.handle_response({"id": RECEIPTS, "item": item}) == []
    assert chat.talk.prompt == "#lobby> "
    chat.talk.handle_response({"id": BEGUN + 1, "ok": {"id": "x"}})
    assert chat.talk.prompt == "#lobby 2/3> "
    chat.talk.handle_response({"id": RECEIPTS, "item": {**item, "members": 90}})
    assert chat.talk.prompt == "#lobby 2/3 of 90> "


AWAY = "-- {} is offline and will get your message later."


@pytest.mark.parametrize(
    ("to", "there"),
    [
        ("bob", True),
        ("bob@n", True),
        ("carol", True),
        ("bob@elsewhere", False),
        ("zoe", False),
        ("dan", False),
        ("erin", False),
    ],
)
def test_who_writes_to_somebody_away_is_told_so(to: str, there: bool) -> None:
    """Bob is here, zoe's node is not; carol and dan are nodes; erin has logged out."""
    chat = Conversation()
    chat.user("bob", "#lobby")
    chat.user("zoe", "#lobby", account="zoe", reachable=False)
    chat.member("carol", "alive")
    chat.member("dan", "dead")
    assert chat.type(f"/msg {to} hello") == []
    told = chat.talk.handle_response({"id": BEGUN + 1, "ok": {"id": "id-9"}})
    assert told == ([] if there else [AWAY.format(to)])


def test_what_was_not_said_waits_for_nobody() -> None:
    """The reason is told instead."""
    chat = Conversation()
    chat.type("/msg zoe hello")
    told = chat.talk.handle_response({"id": BEGUN + 1, "error": {"text": "no zoe"}})
    assert told == ['-- Not sent: "hello" (no zoe)']


def test_a_reaction_says_what_it_is_about_until_that_is_taken_back() -> None:
    """In short, if the line was shown here; what was taken back is not repeated."""
    chat = Conversation()

    def comes(n: int, kind: str, text: str) -> str:
        about = {**line(n, text, "#lobby"), "kind": kind, "target": "id-1"}
        (shown,) = said(chat.talk.handle_response({"id": LIVE, "item": about}))
        return shown

    chat.line_comes(LIVE, 1, "x" * 60)
    assert comes(2, "react", "+") == f"-- bob reacted to <bob> {'x' * 40}…: +"
    assert comes(3, "redact", "").startswith("-- bob deleted the message sent at ")
    assert comes(4, "react", "+") == "-- bob reacted: +"


def test_the_last_line_is_the_last_that_was_not_taken_back() -> None:
    """So a second /redact takes back the one before."""
    chat = Conversation()
    chat.own(1, "one")
    chat.own(2, "two")
    gone = {**line(3, "", "#lobby"), "kind": "redact", "target": "id-2", "nick": "ann"}
    assert chat.talk.handle_response({"id": LIVE, "item": gone}) == []  # another ann
    chat.talk.handle_response({"id": LIVE, "item": {**gone, "n": 4, "author": ME}})
    chat.type("/redact")
    assert chat.node.asked[-1] == ("redact", {"target": "id-1"})
