"""Tests for the requests and output that ``ChatSession`` produces."""

import pytest

from tests.unit.tui.session_driver import (
    BACKLOG,
    FIRST_REQUEST,
    LOCAL_KEY,
    RECEIPTS,
    SessionDriver,
    without_times,
)

# --- Starting and receiving messages --------------------------------------------------


def test_new_session_joins_the_lobby_and_subscribes_to_updates() -> None:
    chat = SessionDriver(backlog_loaded=False)

    assert chat.requests == [
        ("tail", {"follow": True, "since": 0}),
        ("members", {"follow": True}),
        ("tail", {"room": "#lobby", "last": 20}),
        ("login", {}),
        ("join", {"room": "#lobby"}),
        ("users", {"follow": True}),
        ("receipts", {}),
        ("private_rooms", {"follow": True}),
    ]
    assert chat.session.pending_count == 1


def test_live_messages_are_shown_after_the_backlog_without_duplicates() -> None:
    chat = SessionDriver(backlog_loaded=False)

    assert chat.receive(2, "two") == []
    assert chat.receive(1, "one", stream=BACKLOG) == ["<bob> one"]
    assert chat.receive(2, "two", stream=BACKLOG) == ["<bob> two"]
    assert chat.receive(3, "three") == []
    assert without_times(chat.respond(BACKLOG, end=True)) == ["<bob> three"]
    assert chat.receive(4, "four") == ["<bob> four"]


def test_message_from_another_room_is_prefixed_with_the_room_name() -> None:
    assert SessionDriver().receive(1, "psst", room="#garden") == ["#garden <bob> psst"]


def test_muted_messages_are_hidden_unless_the_user_is_viewing_the_muted_room() -> None:
    chat = SessionDriver()

    assert chat.receive(1, "x", room="#logs", muted="#logs") == []
    assert chat.receive(2, "x", room="#lobby", muted="@bob") == []
    assert chat.receive(3, "x", room="#lobby", muted="#lobby") == ["<bob> x"]


def test_reaction_quotes_its_target_until_the_target_is_deleted() -> None:
    chat = SessionDriver()
    chat.receive(1, "x" * 60)

    reaction = chat.receive(2, "+", kind="react", target="id-1")
    (deletion,) = chat.receive(3, "", kind="redact", target="id-1")
    later_reaction = chat.receive(4, "+", kind="react", target="id-1")

    assert reaction == [f"-- bob reacted to <bob> {'x' * 40}…: +"]
    assert deletion.startswith("-- bob deleted the message sent at ")
    assert later_reaction == ["-- bob reacted: +"]


# --- Parsing input --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("typed", "expected_request"),
    [
        ("hello", ("say", {"room": "#lobby", "text": "hello"})),
        ("  hello ", ("say", {"room": "#lobby", "text": "  hello"})),
        ("\t/* a", ("say", {"room": "#lobby", "text": "\t/* a"})),
        ("// b", ("say", {"room": "#lobby", "text": "// b"})),
        (" /msg bob psst", ("say", {"room": "@bob", "text": "psst"})),
        ("\ufeff/msg\tbob\tpsst", ("say", {"room": "@bob", "text": "psst"})),
        ("/msg bob\npsst\n", ("say", {"room": "@bob", "text": "psst"})),
        ("/say /msg bob hi", ("say", {"room": "#lobby", "text": "/msg bob hi"})),
        ("y/n", ("say", {"room": "#lobby", "text": "y/n"})),
        ("msg me later", ("say", {"room": "#lobby", "text": "msg me later"})),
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
        ("/edit fixed", ("edit", {"target": "id-3", "text": "fixed"})),
        ("/delete", ("redact", {"target": "id-3"})),
        ("/redact", ("redact", {"target": "id-3"})),
        ("/react 👍", ("react", {"target": "id-4", "text": "👍"})),
        ("/react 👍 ann", ("react", {"target": "id-3", "text": "👍"})),
        ("/react 👍 bob~b0b0", ("react", {"target": "id-2", "text": "👍"})),
        ("/recreate a b", ("room", {"room": "#lobby", "recreate": ["a", "b"]})),
        ("/leave-private &club", ("room", {"room": "&club", "leave": True})),
    ],
)
def test_input_is_translated_into_the_corresponding_request(
    typed: str, expected_request: tuple[str, object]
) -> None:
    chat = SessionDriver()
    chat.receive(1, "one")
    chat.receive(2, "two", display_nick="bob~b0b0")
    chat.receive_from_ann(3, "typo")
    chat.receive(4, "four")

    assert chat.type(typed) == []
    assert chat.requests_since_startup == [expected_request]


@pytest.mark.parametrize(
    "recipient", ["Carl's laptop", "@Carl's laptop", "carl@Carl's laptop"]
)
def test_msg_accepts_a_member_name_that_contains_spaces(recipient: str) -> None:
    chat = SessionDriver()
    chat.update_member("Carl's laptop", "alive")

    assert chat.type(f"/msg {recipient} are you there?") == []

    fields = {"room": "@" + recipient.removeprefix("@"), "text": "are you there?"}
    assert chat.requests[-1] == ("say", fields)


@pytest.mark.parametrize("typed", ["", "   "])
def test_blank_input_is_ignored(typed: str) -> None:
    chat = SessionDriver()

    assert chat.type(typed) == []
    assert chat.requests_since_startup == []


@pytest.mark.parametrize("typed", [":q", ":quit", "/quit", " :q "])
def test_both_vi_and_irc_quit_commands_end_the_session(typed: str) -> None:
    chat = SessionDriver()

    chat.type(typed)

    assert chat.session.quit_requested


@pytest.mark.parametrize(
    ("typed", "expected_error"),
    [
        ("/nonsense", "Unknown command /nonsense"),
        ("/a\x1b[2J", r"\x1b[2J"),
        ("/join", "ROOM"),
        ("/join a,b", "comma"),
        ("/me", "TEXT"),
        ("/msg bob", "TEXT"),
        ("/edit fixed", "no message to edit"),
        ("/delete", "no message to delete"),
        ("/react 👍", "no message to react to"),
    ],
)
def test_invalid_command_prints_one_error_and_sends_no_request(
    typed: str, expected_error: str
) -> None:
    chat = SessionDriver()

    (output,) = chat.type(typed)

    assert expected_error in output
    assert chat.requests_since_startup == []


@pytest.mark.parametrize(
    "typed",
    [
        "/mgs bob psst",
        "\\msg bob psst",
        "/ msg bob psst",
        "./msg bob psst",
        "\uff0fmsg bob psst",
        "\u200b/mgs bob psst",
        "msg bob psst",
        "half a thought/msg bob psst",
        "/me waves /msg bob psst",
        "see /api/query and/query Bob psst",
        "hello\n/msg bob psst",
        "\n  /mgs bob\npsst",
        "/join &club\npsst",
        "/msg bob hi\n/msg carol psst",
        "/msg #lobby psst",
        pytest.param("psst\n" * 1001, id="too-many-lines"),
    ],
)
def test_text_that_looks_like_a_command_is_never_sent_as_a_message(typed: str) -> None:
    chat = SessionDriver()
    chat.update_user("bob", "#lobby")

    assert chat.type(typed)
    assert chat.requests_since_startup == []


def test_text_for_a_private_room_that_is_being_created_does_not_go_to_the_lobby() -> (
    None
):
    chat = SessionDriver()
    chat.type("/private club")

    (output,) = chat.type("psst")

    assert "still being created" in output
    assert [name for name, _ in chat.requests_since_startup] == ["room"]
    assert chat.session.describe_unsent() == ["-- Unsent in #lobby: psst"]


@pytest.mark.parametrize(
    "text",
    [
        "see https://example.com/api/query for details",
        "POST /query returns 500",
        "w/ help from bob",
    ],
)
def test_ordinary_text_with_a_slash_is_sent(text: str) -> None:
    chat = SessionDriver()
    chat.update_user("bob", "#lobby")

    chat.type(text)

    assert chat.requests_since_startup == [("say", {"room": "#lobby", "text": text})]


@pytest.mark.parametrize(
    "refused",
    [
        "/var/log is full",
        "run this:\n/reset now",
        pytest.param("line\n" * 1001, id="too-many-lines"),
    ],
)
def test_refusal_that_is_not_a_failed_switch_does_not_affect_the_next_message(
    refused: str,
) -> None:
    chat = SessionDriver()
    assert chat.type(refused)

    chat.type("hello")

    assert chat.requests_since_startup == [("say", {"room": "#lobby", "text": "hello"})]


@pytest.mark.parametrize("message", ["psst", "/me whispers", "/say psst"])
@pytest.mark.parametrize(
    "command", ["/jion &club", "/join a,b", "\\join &club", "/msg bob", "/msg &club hi"]
)
def test_message_after_a_failed_switch_is_held_back_once(
    command: str, message: str
) -> None:
    chat = SessionDriver()
    chat.type(command)

    (output,) = chat.type(message)
    assert "you are still in #lobby" in output
    assert chat.requests_since_startup == []

    chat.type("hello")
    assert chat.requests_since_startup == [("say", {"room": "#lobby", "text": "hello"})]


@pytest.mark.parametrize(
    ("typed", "recalled"),
    [
        ("/msg bob psst", "/msg bob psst"),
        ("/me waves", "/me waves"),
        ("/edit fixed", "/edit fixed"),
        ("//etc", "/say /etc"),
    ],
)
def test_refused_text_is_recalled_with_its_command(typed: str, recalled: str) -> None:
    chat = SessionDriver()
    chat.receive_from_ann(1, "typo")
    chat.type(typed)
    chat.respond(FIRST_REQUEST, error={"text": "refused"})
    assert chat.session.draft.text == ""

    chat.session.draft.recall(-1)

    assert chat.session.draft.text == recalled


# --- Commands -------------------------------------------------------------------------


def test_help_lists_commands_with_their_arguments() -> None:
    output = "\n".join(SessionDriver().type("/help"))

    for usage in ("/join ROOM", "/me TEXT", "/who", "/quit", ":q"):
        assert usage in output


def test_join_loads_the_backlog_and_makes_the_room_current() -> None:
    chat = SessionDriver()
    chat.receive(7, "before")

    assert chat.type("/join Garden") == ["-- You are now in #garden."]
    assert chat.requests[-1] == ("tail", {"room": "#garden", "last": 20})

    backlog_id = len(chat.requests)
    assert chat.receive(3, "old", stream=backlog_id, room="#garden") == ["<bob> old"]
    chat.respond(backlog_id, end=True)
    assert chat.receive(8, "new", room="#garden") == ["<bob> new"]
    assert chat.receive(9, "back", room="#lobby") == ["#lobby <bob> back"]


def test_pending_backlog_is_discarded_after_switching_rooms() -> None:
    chat = SessionDriver(backlog_loaded=False)

    chat.type("/join garden")

    assert chat.receive(1, "in the lobby", stream=BACKLOG) == []


def test_mute_prints_the_updated_mute_list() -> None:
    chat = SessionDriver()

    chat.type("/mute #logs")
    output = chat.respond(FIRST_REQUEST, ok={"muted": ["#logs", "@bob"]})

    assert chat.requests[-1] == ("mute", {"room": "#logs"})
    assert output == ["-- Muted: #logs, @bob"]


def test_rooms_lists_each_room_with_its_user_count_and_topic() -> None:
    chat = SessionDriver()

    chat.type("/rooms")
    room = {"room": "#lobby", "topic": "news", "users": 3}

    assert chat.respond(FIRST_REQUEST, item=room) == ["-- #lobby (3 online): news"]


@pytest.mark.parametrize(
    ("lobby_topic", "expected"),
    [("news", "-- Topic: news"), ("", "-- #lobby has no topic.")],
)
def test_topic_without_an_argument_shows_the_current_rooms_topic(
    lobby_topic: str, expected: str
) -> None:
    chat = SessionDriver()

    chat.type("/topic")
    for room, topic in (("#garden", "roses"), ("#lobby", lobby_topic), ("#attic", "")):
        chat.respond(FIRST_REQUEST, item={"room": room, "topic": topic})

    assert chat.respond(FIRST_REQUEST, end=True) == [expected]


def test_who_lists_members_by_status() -> None:
    chat = SessionDriver()
    for name, status in [("carol", "dead"), ("bob", "alive"), ("alice", "alive")]:
        chat.update_member(name, status, initial=True)

    output = chat.type("/who")

    assert output == ["-- Nodes online: alice, bob", "-- Nodes offline: carol"]


def test_delete_skips_messages_that_are_already_deleted() -> None:
    chat = SessionDriver()
    chat.receive_from_ann(1, "one")
    chat.receive_from_ann(2, "two")
    # A user with the same nick on another node cannot delete Ann's message.
    assert chat.receive(3, "", kind="redact", target="id-2", nick="ann") == []
    chat.receive_from_ann(4, "", kind="redact", target="id-2")

    chat.type("/delete")

    assert chat.requests[-1] == ("redact", {"target": "id-1"})


# --- Sending messages -----------------------------------------------------------------


def test_refused_message_is_reported_with_its_text_and_the_reason() -> None:
    chat = SessionDriver()
    chat.type("hello")
    assert chat.session.pending_count == 1

    output = chat.respond(FIRST_REQUEST, error={"kind": "refused", "text": "too fast"})

    assert output == ['-- Not sent to #lobby: "hello" (too fast)']
    assert chat.session.pending_count == 0


def test_rate_limited_message_is_silently_retried_with_the_same_token() -> None:
    chat = SessionDriver()
    chat.type("hello")

    error = {"kind": "rate_limited", "text": "wait", "retry_after": 0.2}
    assert chat.respond(FIRST_REQUEST, error=error) == []
    assert chat.session.retry_after == 0.2
    assert chat.session.pending_count == 1

    chat.session.retry()
    assert chat.requests[-1] == chat.requests[-2]
    assert len(set(chat.tokens)) == 1

    chat.respond(FIRST_REQUEST + 1, ok={"id": "id-1"})
    assert chat.session.retry_after is None
    assert chat.session.pending_count == 0


def test_resumed_session_logs_in_again_and_resends_incomplete_requests() -> None:
    chat = SessionDriver()
    chat.receive(41, "before")
    chat.type("in flight")
    pending_request = chat.requests[-1]
    chat.requests.clear()

    chat.session.resume()

    names = [name for name, _ in chat.requests]
    assert names[:2] == ["login", "join"]
    resent = ["members", "private_rooms", "receipts", "say", "tail", "users"]
    assert sorted(names[2:]) == resent
    assert pending_request in chat.requests
    assert ("tail", {"follow": True, "since": 41}) in chat.requests
    assert len(set(chat.tokens)) == 1, "a new token could duplicate the message"


def test_prompt_shows_the_delivery_count_of_the_last_message() -> None:
    """
    The count is shown even if the receipt arrives before the message's ID is known.
    """
    chat = SessionDriver()
    receipt = {"id": "x", "have": ["a", "b"], "of": 3, "members": 3}
    chat.type("hello")

    assert chat.respond(RECEIPTS, item=receipt) == []
    assert chat.session.prompt == "#lobby> "

    chat.respond(FIRST_REQUEST, ok={"id": "x"})
    assert chat.session.prompt == "#lobby 2/3> "

    chat.respond(RECEIPTS, item={**receipt, "members": 90})
    assert chat.session.prompt == "#lobby 2/3 of 90> "


@pytest.mark.parametrize(
    ("recipient", "is_online"),
    [
        pytest.param("bob", True, id="online-user"),
        pytest.param("bob@n", True, id="online-user-with-node"),
        pytest.param("carol", True, id="live-member"),
        pytest.param("bob@elsewhere", False, id="same-nick-on-another-node"),
        pytest.param("zoe", False, id="unreachable-user"),
        pytest.param("dan", False, id="dead-member"),
        pytest.param("erin", False, id="logged-out-user"),
    ],
)
def test_direct_message_prints_a_notice_only_if_the_recipient_is_offline(
    recipient: str, is_online: bool
) -> None:
    chat = SessionDriver()
    chat.update_user("bob", "#lobby")
    chat.update_user("zoe", "#lobby", account="zoe", reachable=False)
    chat.update_member("carol", "alive")
    chat.update_member("dan", "dead")

    assert chat.type(f"/msg {recipient} hello") == []
    output = chat.respond(FIRST_REQUEST, ok={"id": "id-9"})

    offline_notice = f"-- {recipient} is offline and will get your message later."
    assert output == ([] if is_online else [offline_notice])


def test_refused_direct_message_prints_the_error_instead_of_an_offline_notice() -> None:
    chat = SessionDriver()

    chat.type("/msg zoe hello")
    output = chat.respond(FIRST_REQUEST, error={"text": "no zoe"})

    assert output == ['-- Not sent to @zoe: "hello" (no zoe)']


# --- Presence -------------------------------------------------------------------------


def test_member_status_changes_are_announced() -> None:
    """Each change is announced once. A member that becomes suspect is not announced."""
    chat = SessionDriver()

    assert chat.update_member("bob", "alive", initial=True) == []
    assert chat.update_member("bob", "suspect") == []
    assert chat.update_member("bob", "alive") == []
    assert chat.update_member("bob", "dead") == ["-- bob went offline"]
    assert chat.update_member("bob", "dead") == []
    assert chat.update_member("bob", "suspect") == []
    assert chat.update_member("bob", "alive") == ["-- bob is back online"]
    assert chat.update_member("bob", "left") == ["-- bob left the cluster"]
    assert chat.update_member("carol", "alive") == ["-- carol is online"]
    assert chat.update_member("alice", "left") == [], "alice is the local node"


def test_user_changes_are_announced_only_if_they_affect_the_current_room() -> None:
    chat = SessionDriver()

    assert chat.update_user("bob", "#garden", initial=True) == []
    assert chat.update_user("bob", "#garden", "#lobby") == ["-- bob (on n) joined"]
    assert chat.update_user("bob", "#lobby") == []

    assert chat.update_user("bob", "#lobby", away="tea") == [
        "-- bob (on n) is away: tea"
    ]
    assert chat.update_user("bob", "#lobby") == ["-- bob (on n) is back"]

    output = chat.update_user("bob~b0b0", "#lobby")
    assert output == ["-- bob~b0b0 (on n) changed their nick from bob"]
    assert chat.type("/who") == ["-- Users in #lobby: bob~b0b0"]

    output = chat.update_user("bob", online=False, reason="good night")
    assert output == ["-- bob (on n) went offline (good night)"]
    assert chat.update_user("carol", "#garden", id="c") == []


def test_user_on_a_dead_node_is_listed_as_unreachable_and_later_removed() -> None:
    chat = SessionDriver()
    chat.update_user("bob", "#lobby")

    assert chat.update_user("bob", "#lobby", reachable=False) == []
    assert chat.type("/who") == ["-- Users in #lobby: bob (unreachable)"]

    output = chat.update_user("bob", "#lobby", reachable=False, online=False)
    assert output == ["-- bob (on n) lost connection"]


def test_changes_to_the_local_user_are_not_announced() -> None:
    assert SessionDriver().update_user("ann", "#lobby", id=LOCAL_KEY) == []
