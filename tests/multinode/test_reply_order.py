"""Test the order of replies whose parents are delayed, on nodes with real tables."""

from dataclasses import replace

import pytest

from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import MessageKind, Say
from gossipchat.chat.model.conversation import PublicRoom, Room
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core import events
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.pages import read_messages
from tests.multinode.room_nodes import CONFIG, ROOM, Node, play, sync

LOBBY = PublicRoom(RoomName("#lobby"))
PATIENT = replace(CONFIG, reply_wait=3600)


def answer(node: Node, room: Room) -> None:
    """Reply to the latest message in a room."""
    parent = node.messages(MessageKind.SAY, room)[-1]
    body = Say(text="answer", reply_to=Reference(parent.id, parent.order_key))
    node.feed(events.SendRequest(object(), node.owner, room, body))


def streamed(node: Node) -> str:
    """
    Return the texts that ``tail`` reads from the database.

    A reply that was shown before its parent is followed by ``*``. This also checks that
    the node delivered the same texts live.
    """
    arrived: list[ChatMessage] = read_messages(node.reader, None, since=0, limit=100)
    messages = [message for message in arrived if message.kind is MessageKind.SAY]
    assert [message.text for message in messages] == node.delivered_texts()
    return " ".join(message.text + "*" * message.gap for message in messages)


@pytest.mark.promise("replies")
@pytest.mark.parametrize("founder_asks", [False, True])
def test_reply_waits_until_its_parent_has_been_decrypted(founder_asks: bool) -> None:
    """
    An invitation with history unlocks both stored messages. Storage decrypts one
    author's log at a time, so in one of the two cases it reaches the reply first.
    """
    ann, bob, cat = Node("ann"), Node("bob"), Node("cat", config=PATIENT)
    play("sync; ann found; ann invite bob; sync; bob join; sync", ann, bob, cat)
    asker, answerer = (ann, bob) if founder_asks else (bob, ann)
    play(f"{asker.handle} say question; sync", ann, bob, cat)
    answer(answerer, ROOM)

    play("sync; ann invite cat history; sync", ann, bob, cat)

    assert streamed(cat) == "question answer"


@pytest.mark.promise("replies")
def test_reply_waits_for_a_parent_that_could_not_be_written() -> None:
    """The disk is full for the parent's write, but not for the one queued behind it."""
    ann, bob, cat = Node("ann"), Node("bob"), Node("cat", config=PATIENT)
    sync(ann, bob, cat)
    play("ann say question; sync", ann, bob, room=LOBBY)
    answer(bob, LOBBY)
    question, reply = ann.batches()[-1], bob.batches()[-1]
    first, second = cat.begin_writes(question, reply)

    cat.feed(events.PersistFailed(first.number, "the disk is full"), second)
    cat.receive([question])

    assert streamed(cat) == "question answer"


def test_reply_to_a_message_from_before_the_invitation_is_shown_with_a_flag() -> None:
    ann, bob = Node("ann"), Node("bob")
    play("sync; ann found; ann say question; ann invite bob; sync", ann, bob)

    answer(ann, ROOM)
    sync(ann, bob)

    assert streamed(bob) == "answer*"
