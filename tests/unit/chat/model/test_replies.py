"""Tests for the order of replies, and for the excerpts in their quotes."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import MAX_WALL_MS, EntryId, Reference
from gossipchat.chat.model.bodies import Reaction, Say, Topic
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.replies import (
    MAX_EXCERPT_CHARACTERS,
    ParentState,
    ReplyParent,
    excerpt_of,
)
from gossipchat.chat.model.spans import Text
from gossipchat.cluster.log.feed import Author
from tests.multinode.room_nodes import WALL
from tests.unit.chat.protocol.builders import (
    BOB,
    CARL,
    chat_node,
    key_of,
    lobby_entry,
    next_batch,
    owner_of,
    say,
)

HOUR_MS = 3600 * 1000
PARENT_ID = EntryId(key_of(CARL), 1, 1)


def reply_to(parent: ChatMessage) -> Say:
    return Say(text="answer", reply_to=Reference(parent.id, parent.order_key))


@pytest.mark.promise("clocks")
@pytest.mark.parametrize("ahead_ms", [0, HOUR_MS, 10**6 * HOUR_MS, 10**7 * HOUR_MS])
def test_reply_sorts_after_its_parent_even_if_the_parents_clock_was_ahead(
    ahead_ms: int,
) -> None:
    """In the last case, the parent has a key above the ceiling."""
    ann = chat_node()
    ann.receive_together(
        next_batch(Author(BOB, 1), "question", wall_ms=WALL + ahead_ms)
    )

    ann.advance(61)
    ann.feed(say(reply_to(ann.delivered[0])))

    question, answer = ann.delivered
    assert question.sort_key < answer.sort_key


def test_reaction_sorts_after_a_key_above_the_ceiling_which_is_not_adopted() -> None:
    ann = chat_node()
    ann.receive_together(next_batch(Author(BOB, 1), "bait", wall_ms=MAX_WALL_MS))
    (bait,) = ann.delivered

    ann.feed(say(Reaction(target=Reference(bait.id, bait.order_key), emoji="+")))
    ann.feed(say("ordinary"))

    _, reaction, ordinary = ann.delivered
    assert ordinary.order_key < bait.order_key < reaction.order_key


@pytest.mark.parametrize(
    ("reference", "is_kept"),
    [
        (Reference(PARENT_ID, (WALL << 16) - 1), True),
        (Reference(PARENT_ID, WALL << 16), False),
        (Reference(PARENT_ID), False),
        (Reference(PARENT_ID, -1), False),
        (Reference(PARENT_ID._replace(seq=2**64 - 1), 1), False),
    ],
)
def test_reply_to_an_invalid_or_later_dated_message_becomes_an_ordinary_message(
    reference: Reference, is_kept: bool
) -> None:
    ann = chat_node(reply_wait=0)
    ann.receive_together(
        Author(BOB, 1).compose([lobby_entry(Say(text="a", reply_to=reference))])
    )

    (message,) = ann.delivered
    assert message.reply_to == (reference if is_kept else None)


@pytest.mark.parametrize("order_key", [None, WALL << 16])
def test_message_in_a_thread_that_cannot_precede_it_is_shown_in_the_timeline(
    order_key: int | None,
) -> None:
    ann = chat_node(reply_wait=0)
    body = Say(text="a", thread=Reference(PARENT_ID, order_key))

    ann.receive_together(Author(BOB, 1).compose([lobby_entry(body)]))

    assert [message.thread for message in ann.delivered] == [None]


def test_reply_does_not_quote_an_entry_that_is_not_a_written_message() -> None:
    ann = chat_node()
    ann.feed(say(Topic(text="lunch")))

    assert ann.delivered[0].as_parent() == ReplyParent(state=ParentState.UNAVAILABLE)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("**ask** @bob", "ask @robert"),
        ("see\n```\na\n\n  b\n```\n- c\n- d", "see a b - c - d"),
        ("a\x1b\u202e\r\x01b", "a b"),
        ("x" * MAX_EXCERPT_CHARACTERS, "x" * MAX_EXCERPT_CHARACTERS),
        ("x" * 30_000, "x" * MAX_EXCERPT_CHARACTERS + "…"),
    ],
    ids=["mention", "blocks", "controls", "fits", "long"],
)
def test_quote_is_one_short_line_with_current_nicks(text: str, expected: str) -> None:
    spans = parse_markup(text, {"bob": owner_of(BOB)}) or (Text(text),)
    parent = ReplyParent(state=ParentState.PRESENT, sender=owner_of(CARL))
    nicks = {owner_of(BOB): "robert", owner_of(CARL): "carl"}

    quote = replace(parent, excerpt=excerpt_of(spans)).describe(nicks.__getitem__)

    assert quote == f"carl: {expected}"
