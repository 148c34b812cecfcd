"""Test what the people who share a node can do to each other."""

from unittest.mock import patch

import pytest

from gossipchat.base.errors import RateLimitError, RefusedError
from gossipchat.chat.model.bodies import Invitation, Kick, Say
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.replies import ParentState
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.people.directory import RENAME_BURST, RENAME_INTERVAL
from gossipchat.chat.storage.messages.scopes import PartialRoom
from tests.line_counts import count_lines
from tests.unit.chat.node.services.builders import SharedNode


@pytest.mark.promise("private-rooms")
def test_account_invited_without_history_cannot_read_earlier_messages() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=False)
    shared.wait(shared.alice.sending.send(shared.room, Say(text="new word")))

    assert shared.texts_for(shared.eve) == {"new word"}
    assert shared.texts_for(shared.alice) == {"old word @eve", "new word"}
    states = shared.wait(shared.eve.conversations.refresh())
    (state,) = (each for each in states if each.conversation == shared.room)
    assert (state.unread, state.mentions) == (1, 0)


def test_reply_does_not_quote_a_message_from_before_the_invitation() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=False)
    reply = shared.wait(shared.alice.sending.reply(shared.secret, Say(text="new word")))

    def quotes_for(view: PersonView) -> list[ParentState]:
        messages = [
            *shared.wait(view.history.page(shared.room, limit=1)),
            *shared.wait(view.streams.messages(None, since=None, limit=1)),
            *shared.wait(view.history.search("new", None, limit=1)),
            shared.wait(view.history.message(reply)),
        ]
        return [each.parent.state for each in messages if each and each.parent]

    assert quotes_for(shared.eve) == [ParentState.UNAVAILABLE] * 4
    assert ParentState.UNAVAILABLE not in quotes_for(shared.alice)


@pytest.mark.parametrize("in_room", [True, False])
def test_messages_that_an_account_may_not_read_do_not_shorten_its_history_page(
    in_room: bool,
) -> None:
    """A client assumes that a page with fewer messages than requested is the last."""
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=False)

    scope = shared.room if in_room else None
    (first,) = shared.wait(shared.eve.streams.messages(scope, since=0, limit=1))

    assert isinstance(first.body, Invitation)


def test_account_invited_with_history_reads_earlier_messages() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=True)

    assert shared.texts_for(shared.eve) == {"old word @eve"}


def test_account_invited_again_cannot_read_what_was_sent_in_its_absence() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=True)
    shared.wait(shared.alice.sending.send(shared.room, Kick(person=shared.eve.id)))
    shared.wait(shared.alice.sending.send(shared.room, Say(text="a word about eve")))
    shared.invite(shared.alice, shared.eve, history=False)

    assert "a word about eve" not in shared.texts_for(shared.eve)


def test_account_cannot_pass_on_the_keys_of_history_that_it_cannot_read() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=False)
    shared.promote(shared.eve)

    with pytest.raises(RefusedError, match="cannot share the history"):
        shared.invite(shared.eve, shared.node.remote("bob").view, history=True)


@pytest.mark.promise("private-rooms")
def test_history_cannot_be_obtained_through_an_inviter_who_lacks_it() -> None:
    shared = SharedNode()
    bob = shared.node.remote("bob").view
    shared.invite(shared.alice, bob, history=False)
    shared.promote(bob)
    shared.wait(shared.alice.sending.send(shared.room, Say(text="new word")))

    shared.invite(bob, shared.eve, history=True)

    assert shared.texts_for(shared.eve) == {"new word"}


def test_account_that_has_filled_the_node_with_rooms_cannot_create_more() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=False)
    own_room = shared.wait(shared.eve.rooms.create_private("&mine"))
    # This stands for thousands of rooms that Eve has created and left.
    memory = chat_of(shared.node.peer).private_rooms.memory
    memory.limit = 2 * memory.used

    with pytest.raises(RefusedError, match="too many rooms"):
        shared.wait(shared.eve.rooms.create_private("&more"))
    shared.wait(shared.eve.rooms.leave_private(own_room))
    shared.wait(shared.alice.sending.send(shared.room, Kick(person=shared.eve.id)))

    assert not shared.eve.access.can_read(shared.room)


@pytest.mark.promise("sessions")
def test_account_cannot_flood_the_log_with_renames() -> None:
    shared = SharedNode()
    people = shared.node.people
    for number in range(RENAME_BURST):
        people.rename(shared.eve.id, name=f"Eve {number}")

    with pytest.raises(RateLimitError):
        people.rename(shared.eve.id, handle="eva")
    shared.node.clock.advance(RENAME_INTERVAL)

    assert people.rename(shared.eve.id, handle="eva").nick == "eva"


def test_removed_member_is_told_once_and_learns_nothing_more_about_the_room() -> None:
    shared = SharedNode()
    eve = shared.eve
    shared.invite(shared.alice, eve, history=True)
    sending = shared.alice.sending
    sent = shared.wait(sending.reply(shared.secret, Say(text="yes"), in_thread=True))
    reply = shared.wait(eve.history.message(sent))
    assert reply is not None
    assert shared.wait(eve.threads.summary_for(reply)).count == 1
    changed: list[PrivateRoom] = []
    eve.rooms.watch_private(changed.append)

    shared.wait(sending.send(shared.room, Kick(person=eve.id)))
    shared.invite(shared.alice, shared.add_bot("fay"), history=False)

    assert changed == [shared.room]
    assert shared.wait(eve.threads.summary_for(reply)).count == 0


def test_client_of_a_removed_account_can_still_end_its_session() -> None:
    shared = SharedNode()
    people = shared.node.people
    session = people.go_online(shared.eve.id)
    people.remove(shared.eve.id)

    session.end()

    assert not people.has_sessions()


def test_query_scope_follows_invitations_and_removals() -> None:
    shared = SharedNode()
    eve = shared.eve.access
    assert not eve.readable().private_rooms

    shared.invite(shared.alice, shared.eve, history=False)
    invited = eve.readable()
    start = eve.start_of(shared.room)
    shared.wait(shared.alice.sending.send(shared.room, Kick(person=shared.eve.id)))

    assert invited.private_rooms == {shared.room}
    assert invited.partial_rooms == (
        PartialRoom(room=shared.room, first_order_key=start),
    )
    assert not eve.readable().private_rooms
    assert not eve.readable().partial_rooms


def test_query_scope_takes_no_work_for_the_private_rooms_of_other_people() -> None:
    shared = SharedNode()
    shared.invite(shared.alice, shared.eve, history=True)
    for_eve = count_lines(shared.eve.access.readable)

    for index in range(5):
        shared.wait(shared.alice.rooms.create_private(f"&room{index}"))

    assert count_lines(shared.eve.access.readable) == for_eve


def test_list_of_conversations_takes_one_read_for_all_private_rooms() -> None:
    shared = SharedNode()
    for index in range(3):
        shared.wait(shared.alice.rooms.create_private(f"&room{index}"))

    messages = shared.node.message_service
    with patch.object(messages, "read", wraps=messages.read) as read:
        states = shared.wait(shared.alice.conversations.refresh())

    assert len(states) >= 4
    assert read.call_count == 1
