"""Tests for deleting messages through a person's view, with real chat and storage."""

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import MAX_SEQ, EntryId, Reference
from gossipchat.chat.model.bodies import Invitation, Redaction, Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.room_names import RoomName
from testbed.deferreds import result_of
from tests.fakes import FakeNode

LOBBY = PublicRoom(RoomName("#lobby"))


def assert_refused(deferred: Deferred[EntryId]) -> None:
    SynchronousTestCase().failureResultOf(deferred, RefusedError, UsageError)


def is_erased(node: FakeNode, message_id: EntryId) -> bool:
    seq = message_id.seq
    (batch,) = node.database.reader.batches(message_id.feed, seq, seq, MAX_SEQ)
    return batch.entries()[seq - batch.first].is_erased


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def test_sender_can_erase_a_message_that_an_admin_has_only_hidden(
    node: FakeNode,
) -> None:
    bert = node.remote("bert")
    room = result_of(node.owner.rooms.create_private("club"))
    result_of(node.owner.sending.send(room, Invitation(person=bert.id)))
    message_id = bert.send(room, Say(text="hunter2")).id
    result_of(node.owner.sending.hide(message_id))
    assert not is_erased(node, message_id)

    result_of(bert.view.sending.delete(message_id))

    assert is_erased(node, message_id)
    assert_refused(bert.view.sending.delete(message_id))


def test_account_cannot_erase_the_message_of_another_account_on_its_node(
    node: FakeNode,
) -> None:
    """Both people's deletion keys come from the same device."""
    message_id = result_of(node.owner.sending.send(LOBBY, Say(text="mine")))
    message = result_of(node.owner.history.message(message_id))
    assert message is not None
    cara = node.view(node.people.create_bot("cara").id)

    assert_refused(cara.sending.delete(message_id))
    assert_refused(
        cara.sending.send(
            LOBBY, Redaction(target=Reference(message_id, message.order_key))
        )
    )

    assert not is_erased(node, message_id)
