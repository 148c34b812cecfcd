"""Test what readers get when a modified node signs entries that no real node would."""

import pytest
from msgspec import msgpack
from twisted.internet.defer import maybeDeferred

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId, Reference
from gossipchat.chat.model.bodies import (
    MAX_MENTIONS,
    Edit,
    Kick,
    Reaction,
    Redaction,
    Say,
    SendableBody,
)
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import Persist, StoredBatch
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.person import OWNER
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.server.api.rendering import MessageRenderer
from tests.fakes import FakeNode, identity_of, key_of
from tests.unit.chat.node.builders import outcome

LOBBY = PublicRoom(room_name("#lobby"))
SOMEONE = PersonId("a" * 32)
SOMETHING = Reference(id=Author(identity_of("bob"), 1).feed.entry(5), order_key=1)
HUGE = "x" * 20_000


def crafted(node: FakeNode, *bodies: SendableBody, epoch: int = 50) -> Batch:
    """Sign a feed of Mallory's that has the given bodies."""
    entries = [
        Entry(
            order_key=(node.wall_ms << 16) + 1000 + index,
            wall_ms=node.wall_ms,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode(MessagePayload(body=body, room=LOBBY.name)),
        )
        for index, body in enumerate(bodies)
    ]
    return Author(identity_of("mallory"), epoch).compose(entries)


@pytest.mark.promise("key-holders")
@pytest.mark.parametrize("is_edit", [True, False])
def test_edit_or_deletion_of_another_nodes_message_reaches_no_client(
    is_edit: bool,
) -> None:
    """An IRC client removes any message that the server names in a REDACT line."""
    node = FakeNode()
    victim = node.receive_message("#lobby", "bob", "hello")
    target = Reference(id=victim.id, order_key=victim.order_key)
    body = Edit(target=target, text="forged") if is_edit else Redaction(target=target)

    node.receive_batch(crafted(node, body))

    assert [message.target for message in node.stored_messages] == [None, None]


@pytest.mark.parametrize(
    "body",
    [
        Reaction(target=SOMETHING, emoji=HUGE),
        Kick(person=SOMEONE, reason=HUGE),
    ],
    ids=lambda body: body.kind,
)
def test_entry_with_an_oversized_reaction_emoji_or_moderation_reason_is_ignored(
    body: SendableBody,
) -> None:
    node = FakeNode()

    node.receive_batch(crafted(node, body, Say(text="next")))

    assert [message.text for message in node.stored_messages] == ["next"]


@pytest.mark.full
def test_page_size_limit_also_counts_message_fields_other_than_the_text() -> None:
    body = Say(text="hi", mentions={f"{i:0900}": SOMEONE for i in range(MAX_MENTIONS)})
    node = FakeNode()
    for epoch in range(100, 130):
        node.receive_batch(crafted(node, *[body] * 4, epoch=epoch))

    (page,) = outcome(node.owner.streams.messages(LOBBY, since=0, limit=1000))

    assert len(page) == 120
    assert page[-1].is_elided
    assert len(msgpack.encode(page[-1].body)) < 100


def node_with_an_ambiguous_target() -> tuple[FakeNode, Reference]:
    """
    Store two branches of a forked feed, so that one message ID matches two messages.
    """
    node = FakeNode()
    signed = crafted(node, Say(text="unused")).signed
    for branch in (1001, 1002):
        batch = crafted(node, Say(text=f"branch {branch}"))
        batch = batch.with_feed(signed._replace(epoch=branch))
        (entry,) = batch.entries()
        message = ChatMessage(
            id=batch.feed.entry(1),
            order_key=entry.order_key,
            wall_ms=entry.wall_ms,
            conversation=LOBBY,
            sender=node.people.table.devices.person_on(key_of("mallory"), OWNER),
            body=Say(text=f"branch {branch}"),
        )
        stored = StoredBatch(batch=batch, messages=(message,))
        write = Persist(
            number=branch, batches=(stored,), is_local=False, arrived_ms=node.wall_ms
        )
        node.database.persist(write, lambda _: None)
    return node, Reference(id=signed.entry(1), order_key=entry.order_key)


def test_reaction_to_an_id_shared_by_forked_messages_does_not_end_the_stream() -> None:
    node, target = node_with_an_ambiguous_target()
    node.receive_batch(crafted(node, Reaction(target=target, emoji="x"), epoch=51))
    renderer = MessageRenderer(node.owner, node.people.table, node.delays)

    reaction = node.stored_messages[-1]
    (rendered,) = outcome(maybeDeferred(renderer.render_with_update, reaction))

    assert not isinstance(rendered, Exception)
    assert rendered.updated is None


def test_edit_of_an_id_shared_by_forked_messages_does_not_make_searches_fail() -> None:
    node, target = node_with_an_ambiguous_target()
    node.receive_batch(crafted(node, Edit(target=target, text="lunch"), epoch=51))
    node.receive_message("#lobby", "bob", "lunch at noon?")

    (found,) = outcome(node.owner.history.search("lunch", None, limit=10))

    assert not isinstance(found, Exception)
    assert [message.text for message in found] == ["lunch at noon?"]


def test_reply_to_an_edit_cannot_be_diverted_to_another_conversation() -> None:
    """The edit is in #lobby, but its target is in another room."""
    node = FakeNode()
    elsewhere = node.receive_message("#ops", "mallory", "hello")
    target = Reference(id=elsewhere.id, order_key=elsewhere.order_key)
    node.receive_batch(crafted(node, Edit(target=target, text="forged")))
    edit = node.stored_messages[-1]

    (error,) = outcome(node.owner.sending.reply(edit.id, Say(text="hi")))

    assert isinstance(error, RefusedError) and "cannot reply to" in str(error)
