"""Tests for ordering, persisting and showing the messages of other nodes."""

from typing import Any

import pytest
from msgspec import msgpack

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.chat.incoming import MAX_RELEASED_ENTRIES
from gossipchat.chat.machine import RULE_ENTRIES_PER_TURN
from gossipchat.effects import BatchesPersisted
from gossipchat.log.entry import Entry
from gossipchat.log.feed import NEWEST_FIRST_ENTRIES, Author
from gossipchat.types import RoomName
from gossipchat.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
)
from tests.unit.chat.builders import (
    BOB,
    CARL,
    WALL,
    FakeChatNode,
    next_batch,
    of_type,
    say,
)

HOUR_MS = 3600 * 1000
TOO_FAR_AHEAD = WALL + 24 * HOUR_MS + 5000
"""A time that is five seconds too far ahead to be shown."""
DUE = TOO_FAR_AHEAD - 23 * HOUR_MS

_BOB, _CARL = Author(BOB, 9), Author(CARL, 9)
BATCHES = {"question": next_batch(_BOB, "question")}
BATCHES["answer"] = next_batch(_CARL, "answer", BATCHES["question"])
BATCHES["more"] = next_batch(_CARL, "more")
BATCHES["why"] = next_batch(_BOB, "why", BATCHES["answer"])
BATCHES["other"] = next_batch(Author(CARL, 1), "other")
BATCHES["both"] = next_batch(
    Author(CARL, 2), "both", BATCHES["question"], BATCHES["other"]
)
BATCHES["new"] = next_batch(Author(BOB, 1), "new", wall_ms=WALL + 60_000)
TOMORROW = next_batch(Author(BOB, 2), "tomorrow", wall_ms=TOO_FAR_AHEAD)


def shown_texts(node: FakeChatNode) -> str:
    """Return the text of each shown message, plus ``*`` if its ``gap`` flag is set."""
    return " ".join(message.text + "*" * message.gap for message in node.messages)


def next_timestamp_ms(node: FakeChatNode) -> int:
    """Send a message and return the milliseconds of its hybrid timestamp."""
    node.feed(say("mine"))
    return node.messages[-1].hlc >> 16


def test_remote_message_is_shown_only_if_it_is_persisted() -> None:
    ann, batch = FakeChatNode(), BATCHES["question"]
    assert ann.fail_write(ann.begin_write(batch)) == [
        effects.BatchesNotPersisted((batch,))
    ]
    write, ann.next_n = ann.begin_write(batch), 41
    assert not write.is_local
    assert effects.BatchesPersisted((batch,)) in ann.finish_write(write)
    assert [(message.n, message.id.seq, message.nick) for message in ann.messages] == [
        (41, 1, "bob")
    ]


@pytest.mark.parametrize(("seconds", "late"), [(100, True), (5, False)])
def test_out_of_order_message_is_marked_as_late_only_if_it_is_old(
    seconds: int, late: bool
) -> None:
    ann = FakeChatNode()
    ann.feed(say("now"), after=seconds)
    ann.receive(BATCHES["question"])
    assert ann.messages[-1].late is late


@pytest.mark.parametrize("kind", ["say", "x-future", "x-cast", "private", "sealed"])
def test_malformed_entry_is_stored_without_room_or_text(kind: str) -> None:
    deep, huge = b"\x81\xa1x" + b"\x91" * 30_000, b"\x81\xa6target\xdd\xff\xff\xff\xff"
    odd = (b"", b"\xc1", b"\x80", b"\x91\x01", b"\x81\xa4room\xa3a b", deep, huge)
    ann, bob = FakeChatNode(), Author(BOB, 1)
    for body in (*odd, b"\x81\xa4text\xa1\xff"):
        ann.receive(bob.compose([Entry(1, WALL, (), kind, body)]))
    assert [(message.room, message.text) for message in ann.messages] == [
        (None, "")
    ] * 8


@pytest.mark.parametrize(("kind", "text"), [("say", "hi"), ("x-cast", "aGk=")])
def test_body_with_unknown_or_omitted_keys_is_decoded(kind: str, text: str) -> None:
    body = msgpack.encode({"text": "hi", "payload": b"hi", "mood": [{1: 2}]})
    (ann := FakeChatNode()).receive(
        Author(BOB, 1).compose([Entry(1, WALL, (), kind, body)])
    )
    assert shown_texts(ann) == text


def test_unreadable_batch_does_not_affect_other_batches_in_the_frame() -> None:
    ann = FakeChatNode()
    batches: Any = BATCHES["question"], None, BATCHES["other"]
    (notification,) = of_type(effects.Notify, ann.feed(effects.BatchesArrived(batches)))
    assert isinstance(notification.event, effects.HandlingFailed)
    assert shown_texts(ann) == "question other"


@pytest.mark.parametrize(
    ("arrivals", "shown"),
    [
        ("answer", ""),
        ("answer question", "question answer"),
        ("answer+question", "question answer"),
        ("answer 2s question", "answer* question"),
        ("answer more question", "question answer more"),
        ("why answer question", "question answer why"),
        ("question more answer", "question answer more"),
        ("more 2s", "more*"),
        ("answer both why", "answer*"),  # The buffer overflows.
        ("new answer", "new answer*"),  # An old message does not wait.
        # It does wait for a predecessor that may be arriving on another link.
        ("new more answer", "new answer* more"),
        ("new answer+question", "new question answer"),
        ("both full:question other question", "other question both"),
        ("why full:question 2s", "why*"),
        # Found by fault scenario 1798180188479: a wrong clock made new messages look
        # old.
        ("new question full:answer more answer", "new question answer more"),
    ],
)
def test_message_waits_a_limited_time_for_its_dependencies(
    arrivals: str, shown: str
) -> None:
    """
    Deliver batches in the order given by ``arrivals`` and check what is shown.

    Batches joined by ``+`` arrive in the same frame. The prefix ``full:`` makes the
    batch's disk write fail, and ``2s`` waits for two seconds.
    """
    ann = FakeChatNode(max_held_batches=2)
    for step in arrivals.split():
        if step == "2s":
            assert ann.fire_next_timer() and ann.now == 2
        elif step.startswith("full:"):
            ann.fail_write(ann.begin_write(BATCHES[step[5:]]))
        else:
            ann.receive(*(BATCHES[name] for name in step.split("+")))
    assert shown_texts(ann) == shown
    assert [message.n for message in ann.messages] == list(range(1, ann.next_n))


@pytest.mark.parametrize("count", [NEWEST_FIRST_ENTRIES + 1, 1000])
def test_newest_backfilled_messages_do_not_wait_for_older_history(count: int) -> None:
    ann, bob = FakeChatNode(), Author(BOB, 9)
    ann.receive(BATCHES["new"])
    ann.receive(*[next_batch(bob, "old") for _ in range(count)][-NEWEST_FIRST_ENTRIES:])
    assert shown_texts(ann) == "new" + " old" * NEWEST_FIRST_ENTRIES


@pytest.mark.parametrize(
    ("lost", "following"), [("question", "answer"), ("answer", "more")]
)
def test_message_is_flagged_with_a_gap_if_its_dependency_cannot_be_persisted(
    lost: str, following: str
) -> None:
    ann = FakeChatNode(causal_wait=0)
    first, second = ann.begin_write(BATCHES[lost]), ann.begin_write(BATCHES[following])
    ann.fail_write(first)
    ann.finish_write(second)
    assert shown_texts(ann) == following + "*"


def test_old_batches_resent_after_a_failed_write_are_shown_in_order() -> None:
    ann, bob = FakeChatNode(), Author(BOB, 9)
    first, second = next_batch(bob, "first"), next_batch(bob, "second")
    ann.receive(
        Author(BOB, 8).compose([Entry(WALL + 60_000 << 16, WALL, (), "x", b"")])
    )
    for write in (ann.begin_write(first), ann.begin_write(second)):
        ann.fail_write(write)
    ann.receive(second)
    ann.receive(first)
    assert [message.text for message in ann.messages[1:]] == ["first", "second"]


def test_receipt_excludes_entries_that_are_held_back_or_not_yet_persisted() -> None:
    ann, feed = FakeChatNode(), BATCHES["answer"].feed
    query = DatagramMessage(feed.author, ReceiptQueryDatagram(feed, 1))
    ann.receive(BATCHES["answer"])
    results = ann.feed(query)
    write = ann.begin_write(BATCHES["question"])
    results += ann.feed(query) + ann.finish_write(write) + ann.feed(query)
    ends = [send.datagram for send in of_type(SendDatagram, results)]
    assert ends == [ReceiptDatagram(feed, end) for end in (0, 0, 1)]


def test_failed_writes_and_long_node_names_use_bounded_memory() -> None:
    ann = FakeChatNode(max_held_batches=2)
    for epoch in range(5):
        ann.fail_write(ann.begin_write(next_batch(Author(BOB, epoch), "hi")))
    assert len(ann.chat._buffer._failed_writes) == 2
    bob, body = Author(BOB, 9), msgpack.encode({"name": "x" * 30_000})
    ann.receive(bob.compose([Entry(1, WALL, (), "open", body)]))
    assert len(ann.chat.directory.node_name(bob.feed.author)) <= 512


def test_message_from_over_a_day_in_the_future_is_hidden_until_it_is_due() -> None:
    """
    The message does not advance the hybrid clock until it is shown. Until then, the
    node checks the wall clock once a minute.
    """
    ann = FakeChatNode()
    write = ann.begin_write(TOMORROW)
    (message,) = write.batches[0].messages
    assert of_type(effects.BatchesPersisted, ann.finish_write(write))
    assert (message.due_ms, shown_texts(ann), next_timestamp_ms(ann)) == (DUE, "", WALL)
    assert not any(of_type(events.Reveal, ann.fire_next_timer()) for _ in range(60))
    assert ann.fire_next_timer() == [events.Reveal(DUE, DUE)]
    ann.feed(events.Revealed((message,), None))
    assert (shown_texts(ann), next_timestamp_ms(ann)) == (
        "mine tomorrow",
        TOO_FAR_AHEAD,
    )


def test_future_dated_message_is_scheduled_again_after_a_restart() -> None:
    ann = FakeChatNode(stored={"next_due_ms": WALL + 3000})
    ann.feed(effects.Started())
    assert ann.fire_next_timer() == [events.Reveal(WALL + 3000, WALL + 3000)]


def test_future_dated_message_is_shown_if_neighbor_clocks_say_it_is_due() -> None:
    """The clocks may be compared either before or after the message arrives."""
    before, after = FakeChatNode(), FakeChatNode()
    before.feed(events.ClocksCompared(10_000))
    for node in (before, after):
        node.receive(TOMORROW)
    assert shown_texts(before) == "tomorrow"
    assert after.feed(events.ClocksCompared(DUE - WALL - 1)) == []
    assert after.feed(events.ClocksCompared(DUE - WALL)) == [events.Reveal(DUE, WALL)]


@pytest.mark.parametrize("ahead_ms", [HOUR_MS, 24 * HOUR_MS - 200])
def test_remote_message_advances_the_clock_unless_it_is_far_in_the_future(
    ahead_ms: int,
) -> None:
    ann = FakeChatNode()
    ann.receive(next_batch(Author(BOB, 1), "hi", wall_ms=WALL + ahead_ms))
    assert next_timestamp_ms(ann) == WALL + (HOUR_MS if ahead_ms == HOUR_MS else 0)
    question, answer = ann.messages
    assert (question.hlc < answer.hlc) == (ahead_ms == HOUR_MS)


@pytest.mark.parametrize("compared", [True, False])
def test_timestamps_return_to_normal_after_a_fast_clock_is_corrected(
    compared: bool,
) -> None:
    ann = FakeChatNode(stored={"highest_local_hlc": WALL + 9600 * HOUR_MS << 16})
    if compared:
        ann.feed(events.ClocksCompared(0))
    assert next_timestamp_ms(ann) == WALL


def test_long_chain_of_held_batches_is_released_over_several_turns_in_order() -> None:
    ann = FakeChatNode()
    bob = Author(BOB, 9)
    body = msgpack.encode({"room": "#lobby", "nick": "bob", "text": "hi"})
    entries = [Entry(WALL << 16, WALL, (), "say", body)] * 10
    first, *chain = [bob.compose(entries) for _ in range(100)]
    ann.receive(*chain)
    assert ann.messages == []

    ann.receive(first)
    assert len(ann.messages) < 2 * MAX_RELEASED_ENTRIES

    while len(ann.messages) < 1000:
        assert ann.fire_next_timer()
    assert ann.now == 0
    assert [message.id.seq for message in ann.messages] == list(range(1, 1001))
    assert not any(message.gap for message in ann.messages)


def test_batches_that_arrive_together_are_written_in_groups_of_limited_size() -> None:
    """The store cannot divide a write, so a large one would exceed ``max_bytes``."""
    node = FakeChatNode()
    author = Author(BOB, 1)
    batches = [next_batch(author, "x" * 30_000) for _ in range(20)]

    writes = of_type(events.Persist, node.receive(*batches))

    assert [len(write.batches) for write in writes] == [8, 8, 4]
    assert [stored.batch for write in writes for stored in write.batches] == batches


def test_batch_full_of_rules_is_applied_over_several_turns() -> None:
    """The batch counts as pending meanwhile, so the backlog cannot grow unnoticed."""
    ann = FakeChatNode()
    bodies = ({"room": "#lobby", "text": f"+b:{number}"} for number in range(100))
    entries = [
        Entry(WALL << 16, WALL, (), "mode", msgpack.encode(body)) for body in bodies
    ]

    ann.receive(Author(BOB, 9).compose(entries))
    rules = ann.chat.rules.for_room(RoomName("#lobby"))
    assert len(rules.masks("b")) == RULE_ENTRIES_PER_TURN

    while not of_type(BatchesPersisted, ann.effects):
        assert ann.fire_next_timer()
    assert len(rules.masks("b")) == 100
