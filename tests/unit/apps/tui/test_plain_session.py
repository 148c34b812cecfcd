"""
Tests for the plain mode's session, and through it for what both modes share.

The slash commands themselves run in the node, and are tested in
``tests/unit/server/api``.
"""

import pytest
from msgspec.structs import replace

from gossipchat.apps.tui.plain_session import (
    BACKLOG_SIZE,
)
from gossipchat.base.errors import RateLimitError, RefusedError
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.rendering import EXPIRY_NOTICE
from tests.fakes import FakeNode
from tests.unit.apps.tui.builders import receipt_for
from tests.unit.apps.tui.session_driver import SessionDriver, stored_texts
from tests.unit.server.api.builders import node_with_messages


@pytest.fixture
def chat() -> SessionDriver:
    """Start a session on a node that knows Bob, who is offline."""
    chat = SessionDriver()
    chat.node.remote("bob")
    chat.refresh()
    return chat


# --- Starting and receiving messages --------------------------------------------------


def test_key_press_reads_only_this_rooms_messages_that_are_still_on_the_screen(
    chat: SessionDriver,
) -> None:
    for text in ("scrolled away", "two rows " * 10, "@alice last"):
        chat.receive("lobby", text)
    chat.receive("@alice", "elsewhere")

    def unread() -> dict[str, int]:
        chat.refresh()
        return {each.name: each.unread for each in chat.session.conversations.values()}

    assert unread() == {"#lobby": 3, "@bob": 1}
    chat.session.handle_key_press(columns=80, rows=5)
    assert unread() == {"#lobby": 1, "@bob": 1}


def test_new_session_joins_the_lobby_and_shows_its_backlog() -> None:
    texts = [f"line {number}" for number in range(BACKLOG_SIZE + 1)]

    chat = SessionDriver(node_with_messages(*texts))

    *backlog, reminder = chat.first_output
    assert backlog == [f"<bob> {text}" for text in texts[1:]]
    assert reminder.startswith(f"-- {len(texts)} unread.")
    assert chat.type("/who") == ["-- Online in #lobby: alice", "-- Offline: bob"]
    assert chat.session.pending_count == 0


def test_live_messages_are_shown_after_the_backlog_without_duplicates(
    chat: SessionDriver,
) -> None:
    chat.receive("garden", "one")

    chat.session.handle_input("/join garden")
    chat.node.receive_message("garden", "bob", "two")

    assert chat.refresh() == ["-- You are now in #garden.", "<bob> one", "<bob> two"]
    assert chat.receive("garden", "three") == ["<bob> three"]
    assert chat.receive("lobby", "back") == ["#lobby <bob> back"]


def test_notice_of_expired_messages_is_shown_once(chat: SessionDriver) -> None:
    chat.receive("lobby", "seen")
    chat.node.database.write(
        lambda database: database.execute(
            "INSERT INTO expiry_notices VALUES (100, 100, 100, 1)"
        ),
        lambda _: None,
    )

    first_output = SessionDriver(chat.node).first_output

    assert first_output[:2] == ["<bob> seen", f"-- {EXPIRY_NOTICE}"]
    assert str(first_output).count(EXPIRY_NOTICE) == 1


def test_pending_backlog_is_discarded_after_switching_rooms(
    chat: SessionDriver,
) -> None:
    chat.receive("lobby", "in the lobby")
    lobby = chat.session.current
    chat.type("/join garden")
    garden = chat.session.current

    chat.session.switch_to(lobby)
    chat.session.switch_to(garden)

    assert "<bob> in the lobby" not in chat.refresh()


def test_muted_room_is_shown_only_while_it_is_open(chat: SessionDriver) -> None:
    chat.type("/mute #logs")
    assert chat.type("/mute #lobby") == ["-- Muted: #lobby, #logs"]

    assert chat.receive("logs", "x") == []
    assert chat.receive("lobby", "x") == ["<bob> x"]


def test_muted_person_stays_muted_after_changing_nick(chat: SessionDriver) -> None:
    chat.type("/mute @bob")

    chat.node.remote("bob").rename("bob_lunch")

    assert chat.receive("lobby", "@alice it is me again") == []


def test_reaction_warns_that_its_edited_target_may_have_read_differently(
    chat: SessionDriver,
) -> None:
    message = chat.node.receive_message("lobby", "bob", "go")
    chat.node.remote("bob").view.sending.edit(message.id, "stop")
    chat.refresh()

    (line,) = chat.type("/react +")

    assert line.endswith("(to <bob> (edited, may have read differently) stop)")


def test_reaction_quotes_its_target_message_until_that_message_is_deleted(
    chat: SessionDriver,
) -> None:
    message = chat.node.receive_message("lobby", "bob", "x" * 60)
    chat.refresh()

    assert chat.type("/react +") == [f"-- alice reacted: + (to <bob> {'x' * 40}…)"]

    chat.node.remote("bob").view.sending.delete(message.id)
    (deletion,) = chat.refresh()
    assert deletion.startswith("-- bob deleted a message (sent at ")
    assert "xxx" not in "".join(chat.type("/join lobby"))


# --- Input ----------------------------------------------------------------------------


@pytest.mark.parametrize("typed", ["", "   "])
def test_blank_input_is_ignored(chat: SessionDriver, typed: str) -> None:
    chat.session.handle_input(typed)

    assert chat.session.pending_count == 0


@pytest.mark.parametrize("typed", [":q", ":quit", "/quit", " :q "])
def test_quit_commands_work_without_a_node(chat: SessionDriver, typed: str) -> None:
    chat.disconnect()

    chat.type(typed)

    assert chat.session.quit_requested


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("/help", "/join ROOM"),
        ("/search need", "#ops <bob> «need"),
        ("/go", "#lobby, #ops"),
        ("/cluster", "alice"),
        ("/bare", "needs the full-screen mode"),
        ("/nonsense", "unknown command"),
        ("/a\x1b[2J", r"\x1b[2J"),
    ],
)
def test_result_of_a_command_is_printed(
    chat: SessionDriver, typed: str, expected: str
) -> None:
    chat.receive("ops", "needle")

    assert expected in "\n".join(chat.type(typed))


@pytest.mark.parametrize("typed", ["hello", "/msg bob psst", "/me waves", "//etc"])
def test_refused_text_is_reported_and_can_be_restored_from_the_input_history(
    chat: SessionDriver, typed: str
) -> None:
    chat.node.next_error = RefusedError("not now")

    assert chat.type(typed) == ["-- Not sent: not now"]
    assert chat.session.draft.text == ""

    chat.session.draft.recall(-1)
    assert chat.session.draft.text == typed


@pytest.mark.parametrize("command", ["/query bob", "/private club", "/query nobody"])
def test_timed_out_conversation_switch_prevents_later_text_from_being_sent(
    chat: SessionDriver, command: str
) -> None:
    chat.session.handle_input(command)
    chat.session.stop_waiting()
    chat.session.handle_input("psst")
    chat.session.handle_input("and more")
    chat.refresh()

    assert "still in #lobby" in chat.type("one more")[0]
    assert chat.session.prompt == "#lobby> "
    assert not any(stored_texts(chat.node))
    assert chat.session.describe_unsent()[-3:] == [
        f"-- Unsent in #lobby: {text}" for text in ("psst", "and more", "one more")
    ]


def test_message_after_a_canceled_conversation_switch_is_not_sent(
    chat: SessionDriver,
) -> None:
    """
    The session cancels the /query command because the message before it is refused.
    """
    chat.node.next_error = RefusedError("not now")
    chat.session.handle_input("hello")
    chat.type("/query bob")

    assert "still in #lobby" in chat.type("psst")[0]


def test_failed_conversation_switch_blocks_the_next_message_even_across_a_reconnect(
    chat: SessionDriver,
) -> None:
    chat.type("/query nobody")

    chat.disconnect()
    chat.session.handle_input("psst")
    chat.reconnect()

    assert "still in #lobby" in chat.refresh()[-1]
    assert stored_texts(chat.node) == []


def test_rate_limited_message_is_retried_silently_and_in_order(
    chat: SessionDriver,
) -> None:
    chat.node.next_error = RateLimitError("wait", 0.2)

    assert chat.type("one") + chat.type("two") == []
    assert chat.session.outbox.retry_after == 0.2

    chat.session.outbox.retry()
    assert chat.refresh() == ["<alice> one", "<alice> two"]
    assert chat.session.pending_count == 0


def test_message_whose_response_was_lost_is_sent_once(chat: SessionDriver) -> None:
    chat.session.handle_input("in flight")

    chat.disconnect()
    chat.reconnect()

    assert chat.refresh().count("<alice> in flight") == 1
    assert stored_texts(chat.node) == ["in flight"]
    assert chat.session.describe_unsent() == []


def test_prompt_shows_the_delivery_count_of_the_last_message(
    chat: SessionDriver,
) -> None:
    chat.type("hello")
    message_id = str(chat.node.stored_messages[-1].id)
    receipt = receipt_for(message_id, "#lobby", have=2, of=3)

    chat.session.deliveries.handle_receipt(receipt)
    assert chat.session.prompt == "#lobby 2/3> "

    chat.session.deliveries.handle_receipt(replace(receipt, members=90))
    assert chat.session.prompt == "#lobby 2/3 of 90> "


def test_receipt_also_marks_earlier_messages_as_delivered_in_its_conversation(
    chat: SessionDriver,
) -> None:
    deliveries = chat.session.deliveries
    sent = []
    for text in ("/private club", "private", "/go #lobby", "first", "second"):
        chat.type(text)
        if deliveries.last_sent and deliveries.last_sent.text == text:
            sent.append(deliveries.last_sent)

    deliveries.handle_receipt(receipt_for(sent[-1].id, "#lobby", have=2, of=2))

    assert [deliveries.label(message) == "✓" for message in sent] == [False, True, True]


def test_receipt_of_a_later_message_never_lowers_the_count_of_an_earlier_one(
    chat: SessionDriver,
) -> None:
    deliveries = chat.session.deliveries
    sent = []
    for count in (2, 1):
        chat.type("hello")
        assert deliveries.last_sent is not None
        sent.append(deliveries.last_sent)
        deliveries.handle_receipt(receipt_for(sent[-1].id, "#lobby", have=count, of=3))

    assert list(map(deliveries.label, sent)) == ["2/3", "1/3"]


# --- Presence -------------------------------------------------------------------------


def test_partition_gets_one_line_and_so_does_its_end(chat: SessionDriver) -> None:
    def lines_after(status: Status) -> list[str]:
        for name in ("desk", "laptop", "phone"):
            member = chat.node.make_member(name, status)
            chat.node.update_member(
                replace(member, changed_at=chat.node.clock.seconds())
            )
        chat.node.wait(2)
        return chat.refresh()

    assert lines_after(Status.ALIVE) == []
    assert lines_after(Status.DEAD) == ["-- desk, laptop and phone are unreachable"]
    assert lines_after(Status.ALIVE) == ["-- desk, laptop and phone are back"]


def test_people_and_mentions_commands_print_their_results(chat: SessionDriver) -> None:
    chat.receive("ops", "not for her")
    chat.receive("ops", "@alice look")

    nicks = [line.split()[1] for line in chat.type("/people")]
    heading, mention = chat.type("/mentions")

    assert nicks == ["NICK", "bob", "alice"]
    assert heading == "-- Recent mentions and replies:"
    assert mention.endswith("<bob> @alice look")


def test_presence_and_nick_changes_are_announced_only_in_rooms_that_the_person_is_in(
    chat: SessionDriver,
) -> None:
    bob = chat.node.remote("bob")

    bob.set_presence("garden")
    assert chat.refresh() == ["-- bob left #lobby"]
    bob.set_presence("garden", "lobby")
    assert chat.refresh() == ["-- bob joined"]
    bob.set_presence("lobby", away="tea")
    assert chat.refresh() == ["-- bob is away: tea"]
    bob.rename("rob")
    assert chat.refresh() == ["-- rob changed their nick from bob"]
    bob.go_offline()
    assert chat.refresh() == ["-- rob went offline"]


@pytest.mark.parametrize("has_signed_in_again", [False, True])
def test_restart_of_our_node_is_not_announced_as_the_absence_of_others(
    chat: SessionDriver, has_signed_in_again: bool
) -> None:
    remote = chat.node.remote("bob")
    remote.set_presence("lobby")
    chat.refresh()
    bob = chat.session.people.by_id[remote.id]
    chat.disconnect()
    chat.reconnect()
    chat.session.take_output()
    since = "2030-01-01T09:00:00Z" if has_signed_in_again else bob.since

    chat.session.handle_person(replace(bob, online=False, since=None))
    chat.session.handle_person(replace(bob, since=since))

    assert chat.refresh() == ["-- bob came online"] * has_signed_in_again
    remote.go_offline()
    assert chat.refresh() == ["-- bob went offline"]


@pytest.mark.parametrize(("seconds", "waited_ms"), [(50, 50_000), (2, 0)])
def test_message_that_waited_for_the_node_keeps_its_time_of_writing(
    chat: SessionDriver, seconds: int, waited_ms: int
) -> None:
    chat.disconnect()
    written_ms = chat.node.wall_ms - 1000 * seconds
    chat.session.handle_input("restarting it", written_ms=written_ms)

    chat.reconnect()
    chat.refresh()

    message = chat.node.stored_messages[-1]
    assert message.wall_ms - message.written_ms == waited_ms


def test_person_whose_nick_is_also_used_elsewhere_is_asked_once_to_change_it(
    chat: SessionDriver,
) -> None:
    chat.node.remote("alice", "elsewhere")
    chat.node.warn()

    (request,) = chat.refresh()
    assert "shown as alice~" in request and "/nick" in request
    assert SessionDriver(chat.node).first_output == [request]
    assert chat.type("/away lunch") == ["-- You are now away."]
    assert chat.type("/nick alicia") == ["-- You are now known as alicia."]


def test_membership_changes_of_a_private_room_are_announced(
    chat: SessionDriver,
) -> None:
    chat.type("/private club")

    assert "-- bob can now read &club." in chat.type("/invite bob")
    assert "-- bob is no longer a member of &club." in chat.type("/kick bob")


def test_inviting_an_account_warns_that_the_owner_of_its_node_can_also_read_the_room(
    chat: SessionDriver,
) -> None:
    chat.node.remote("wren", "bob")
    chat.refresh()
    chat.type("/private club")

    assert "-- wren can now read &club. So can their host, bob." in chat.type(
        "/invite wren"
    )


def test_reconnect_to_a_replaced_database_warns_about_missed_messages() -> None:
    node = FakeNode()
    ui = SessionDriver(node)
    node.receive_message("lobby", "bob", "before")
    ui.refresh()

    ui.disconnect()
    node.storage.stored = replace(node.storage.stored, first_n=1000)
    ui.reconnect()

    assert "repaired or replaced" in str(ui.refresh())
