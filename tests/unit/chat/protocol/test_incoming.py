"""Tests for ordering, persisting and showing the messages of other nodes."""

from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Kick, Reaction, Say, SendableBody, text_of
from gossipchat.chat.model.entries import MAX_TEXT_BYTES, EntryKind, MessagePayload
from gossipchat.chat.model.validation import clean_body
from gossipchat.chat.protocol.core import events
from gossipchat.chat.team.person import AccountId, person_id
from gossipchat.cluster import effects
from gossipchat.cluster.effects import BatchesPersisted
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
)
from testbed.team_builder import TeamBuilder
from tests.ciphers import cipher_of, readers
from tests.multinode.room_nodes import WALL, Node
from tests.unit.chat.protocol.builders import (
    BOB,
    CARL,
    LOBBY,
    broadcasts_on,
    chat_node,
    key_of,
    lobby_entry,
    next_batch,
    of_type,
    owner_of,
    raw_entry,
    say,
)

HOUR_MS = 3600 * 1000
YEAR_MS = 365 * 24 * HOUR_MS

BATCHES = {
    "question": next_batch(Author(BOB, 9), "question"),
    "answer": next_batch(Author(CARL, 9), "answer", wall_ms=WALL + 1),
    "other": next_batch(Author(CARL, 1), "other"),
}


def shown_texts(node: Node) -> str:
    """Return the text of each shown message."""
    return " ".join(message.text for message in node.delivered)


def test_remote_message_is_shown_only_if_it_is_persisted() -> None:
    ann = chat_node()
    batch = BATCHES["question"]
    (write,) = ann.begin_writes(batch)
    assert ann.feed(events.PersistFailed(write.number, "full")) == [
        effects.BatchesNotPersisted((batch,))
    ]
    (write,) = ann.begin_writes(batch)
    assert not write.is_local
    assert effects.BatchesPersisted((batch,)) in ann.feed(write)
    (message,) = ann.delivered
    assert (message.n, message.id.seq, message.sender) == (3, 1, owner_of(BOB))


MALFORMED_BODIES = (
    b"",
    b"\xc1",
    b"\x80",
    b"\x91\x01",
    b"\x81\xa1x" + b"\x91" * 30_000,
    b"\x81\xa4body\xdd\xff\xff\xff\xff",
    b"\x81\xa4room\xa1\xff",
)


def payload(**fields: object) -> bytes:
    """Encode a valid message, with some of its fields replaced."""
    valid = {"room": "#lobby", "body": {"kind": "say", "text": "hi"}}
    return msgpack.encode(valid | fields)


def reaction_to(
    author: bytes, epoch: int, seq: int, order_key: int
) -> dict[str, object]:
    return {"kind": "react", "emoji": "+", "target": [[author, epoch, seq], order_key]}


@pytest.mark.parametrize("kind", [*EntryKind, "x-future"])
def test_malformed_entry_is_stored_but_not_shown(kind: str) -> None:
    ann = chat_node()
    for epoch, body in enumerate(MALFORMED_BODIES, start=1):
        ann.receive_together(Author(BOB, epoch).compose([raw_entry(kind, body)]))

    assert len(of_type(BatchesPersisted, ann.effects)) == len(MALFORMED_BODIES)
    assert not ann.delivered
    assert not broadcasts_on(ann)


@pytest.mark.parametrize(
    "fields",
    [
        {"room": "#a b"},
        {"room": ""},
        {"room": "&private"},
        {"room": f"@{owner_of(BOB)}:{owner_of(CARL)}"},
        {"account": "not hex"},
        {"body": {"kind": "void"}},
        {"body": {"kind": "x-future", "mood": "hi"}},
        {"body": {"kind": "say", "text": "x" * (MAX_TEXT_BYTES + 1)}},
        {"body": {"kind": "say", "text": "hi", "mentions": {"a": "nobody"}}},
        {"body": reaction_to(b"short", 1, 1, 1)},
        {"body": reaction_to(bytes(32), -1, 1, 1)},
        {"body": reaction_to(bytes(32), 1, 0, 1)},
        {"body": reaction_to(bytes(32), 1, 2**63, 1)},
        {"body": reaction_to(bytes(32), 1, 1, -1)},
    ],
    ids=lambda fields: str(fields)[:60],
)
def test_invalid_message_is_not_shown_but_uses_up_an_arrival_number(
    fields: dict[str, object],
) -> None:
    ann = chat_node()
    bodies = payload(**fields), payload(body=reaction_to(bytes(32), 1, 1, 1))
    entries = [raw_entry(EntryKind.MESSAGE, body) for body in bodies]

    ann.receive_together(Author(BOB, 1).compose(entries))

    assert [(message.n, message.text) for message in ann.delivered] == [(4, "+")]


def test_message_with_unknown_keys_is_shown_with_its_text_cleaned() -> None:
    ann = chat_node()
    body = {"kind": "say", "text": "h\0i", "mood": [{1: 2}]}
    packed = payload(body=body, thread=1)

    ann.receive_together(Author(BOB, 1).compose([raw_entry(EntryKind.MESSAGE, packed)]))

    assert [message.text for message in ann.delivered] == ["hi"]


def test_message_sender_is_always_a_person_on_the_node_that_signed_the_message() -> (
    None
):
    ann = chat_node()
    packed = payload(account="12", sender=ann.owner)

    ann.receive_together(Author(BOB, 1).compose([raw_entry(EntryKind.MESSAGE, packed)]))

    assert ann.delivered[0].sender == person_id(key_of(BOB), AccountId("12"))


@pytest.mark.parametrize(
    "body",
    [
        Reaction(target=Reference(EntryId(key_of(BOB), 1, 1), 1), emoji="h\0i"),
        Kick(person=owner_of(BOB), reason="h\0i"),
    ],
)
def test_reaction_and_reason_are_cleaned_like_any_text(body: SendableBody) -> None:
    assert text_of(clean_body(body)) == "hi"


@pytest.mark.parametrize("kind", [EntryKind.MESSAGE, EntryKind.DIRECT_MESSAGE])
@pytest.mark.parametrize(
    ("device", "claimed", "is_shown"),
    [("bob", "bob", True), ("bob", "cat", False), ("hub", "hub", False)],
)
def test_message_in_a_team_is_shown_only_if_it_is_from_its_senders_device(
    kind: EntryKind, device: str, claimed: str, is_shown: bool
) -> None:
    """A server is not a person, so it cannot write as itself."""
    team = TeamBuilder.of("ann", "bob", "cat")
    team.add_server("hub")
    ann = Node("ann", team=team)
    key = team.identities[device]
    message = MessagePayload(body=Say(text="hi"), person=team.person(claimed))
    if kind is EntryKind.MESSAGE:
        body = msgpack.encode(replace(message, room=LOBBY))
    else:
        plaintext = msgpack.encode(replace(message, to=ann.owner))
        body = cipher_of(key).encrypt(plaintext, readers(ann.signing_key))

    ann.receive([Author(key, 1).compose([raw_entry(kind, body)])])

    assert ann.delivered_texts() == ["hi"] * is_shown


@pytest.mark.parametrize("text", ["**bold**", "[" * 200], ids=["formatted", "plain"])
def test_batch_that_is_slow_to_parse_is_decoded_over_many_reactor_turns(
    text: str,
) -> None:
    """
    Parsing is slow even if it finds no formatting. Later batches wait their turn, and
    no receipt covers a batch that is still being decoded.
    """
    ann = chat_node()
    slow = Author(BOB, 9).compose([lobby_entry(Say(text=text))] * 100)
    ann.receive_together(slow)
    ann.receive_together(BATCHES["other"])
    query = DatagramMessage(slow.feed.author, ReceiptQueryDatagram(slow.feed, 1, 1))
    (receipt,) = of_type(SendDatagram, ann.feed(query))
    assert receipt.datagram == ReceiptDatagram(slow.feed, 0, 0, b"")

    turns = 0
    while len(ann.delivered) < 101:
        ann.fire_next_timer()
        turns += 1

    assert turns >= 5
    assert ann.now == 0
    assert [message.text for message in ann.delivered] == [text] * 100 + ["other"]


@pytest.mark.full
def test_backlog_is_written_in_groups_while_it_is_being_decoded() -> None:
    """Small writes are expensive, but messages must not wait for the whole backlog."""
    ann = chat_node()
    bob = Author(BOB, 1)
    texts = [f"**{number}**" for number in range(600)]

    ann.receive_together(
        *(bob.compose([lobby_entry(Say(text=text))]) for text in texts)
    )
    ann.advance(0)

    assert 2 <= len(of_type(events.Persist, ann.effects)) <= 10
    assert [message.text for message in ann.delivered] == texts


def test_no_receipt_covers_a_decoded_batch_that_waits_for_its_write() -> None:
    ann = chat_node()
    bob = Author(BOB, 1)
    ann.receive_together(
        *(bob.compose([lobby_entry(Say(text="**a**"))]) for _ in range(100))
    )

    query = DatagramMessage(bob.feed.author, ReceiptQueryDatagram(bob.feed, 1, 1))
    (receipt,) = of_type(SendDatagram, ann.feed(query))

    assert receipt.datagram == ReceiptDatagram(bob.feed, 0, 0, b"")


def test_broadcast_that_was_already_stored_is_not_delivered_again() -> None:
    ann = chat_node()
    body = msgpack.encode({"messages": [["t", b"hi"]]})
    batch = Author(BOB, 1).compose([raw_entry(EntryKind.BROADCAST, body)])
    ann.receive_together(batch)

    ann.feed(effects.BatchesArrived((batch,)))

    assert [broadcast.payload for broadcast in broadcasts_on(ann)] == [b"hi"]


def test_unreadable_batch_does_not_affect_other_batches_in_the_frame() -> None:
    ann = chat_node()
    batches: Any = BATCHES["question"], None, BATCHES["other"]
    notification, *others = ann.chat.handle(
        effects.BatchesArrived(batches), effects.Moment(0, WALL)
    )
    ann.feed(*others)
    assert isinstance(notification, effects.Notify)
    assert isinstance(notification.event, effects.HandlingFailed)
    assert shown_texts(ann) == "question other"


class UndecodableBatch:
    """A batch that makes the decoder raise an exception, as a bug in it would."""

    def __getattr__(self, name: str) -> Any:
        return getattr(BATCHES["answer"], name)

    def entries(self) -> list[Entry]:
        return [replace(entry, body=1) for entry in BATCHES["answer"].entries()]


def test_exception_while_a_batch_is_decoded_does_not_affect_the_other_batches() -> None:
    ann = chat_node()
    later = next_batch(Author(CARL, 1), "later", wall_ms=WALL + 2)
    batches: Any = BATCHES["question"], UndecodableBatch(), later

    notification, *others = ann.chat.handle(
        effects.BatchesArrived(batches), effects.Moment(0, WALL)
    )
    ann.feed(*others)

    assert isinstance(notification, effects.Notify)
    assert isinstance(notification.event, effects.HandlingFailed)
    assert shown_texts(ann) == "question later"


def test_batches_that_arrive_together_are_shown_in_the_order_of_their_keys() -> None:
    ann = chat_node()
    ann.receive_together(BATCHES["answer"], BATCHES["question"])
    assert shown_texts(ann) == "question answer"


def test_receipt_excludes_entries_that_are_not_yet_persisted() -> None:
    ann = chat_node()
    feed = BATCHES["answer"].feed
    query = DatagramMessage(feed.author, ReceiptQueryDatagram(feed, 1, 1))
    (write,) = ann.begin_writes(BATCHES["answer"])
    results = ann.feed(query) + ann.feed(write) + ann.feed(query)
    ends = [send.datagram for send in of_type(SendDatagram, results)]
    nothing = ReceiptDatagram(feed, first=0, end=0, tip=b"")
    answer = ReceiptDatagram(feed, first=1, end=1, tip=BATCHES["answer"].tip)
    assert ends == [nothing, answer]


@pytest.mark.parametrize("ahead_ms", [HOUR_MS, 50 * YEAR_MS, 150 * YEAR_MS])
def test_message_from_the_future_is_shown_at_once_and_later_ones_sort_after_it(
    ahead_ms: int,
) -> None:
    ann = chat_node()
    ann.receive_together(next_batch(Author(BOB, 1), "hi", wall_ms=WALL + ahead_ms))
    ann.feed(say("mine"))

    theirs, mine = ann.delivered
    assert (theirs.wall_ms, theirs.claimed_ms) == (WALL, WALL + ahead_ms)
    assert (mine.wall_ms, mine.claimed_ms) == (WALL, None)
    assert theirs.order_key < mine.order_key


@pytest.mark.parametrize(
    ("is_live", "key_ms", "is_flagged"),
    [(True, WALL, True), (False, WALL, False), (True, WALL - HOUR_MS, False)],
    ids=["slow clock", "backfill", "backfill after a timeout"],
)
def test_early_time_is_implausible_only_for_a_message_that_was_just_written(
    is_live: bool, key_ms: int, is_flagged: bool
) -> None:
    ann = chat_node()
    entry = replace(lobby_entry(Say(text="hi")), order_key=key_ms << 16)
    batch = Author(BOB, 1).compose([replace(entry, wall_ms=WALL - HOUR_MS)])

    ann.feed(effects.BatchesArrived((batch,), frozenset([batch.tip] * is_live)))

    (message,) = ann.delivered
    assert message.wall_ms == (WALL if is_flagged else WALL - HOUR_MS)
    assert (message.claimed_ms is not None) == is_flagged


def test_due_messages_are_revealed_after_a_restart() -> None:
    ann = chat_node()
    ann.start(has_due_messages=True)
    assert events.Reveal(WALL) in ann.effects


def test_batches_that_arrive_together_are_written_in_groups_of_limited_size() -> None:
    """Storage cannot divide a write, so a large one would exceed ``max_bytes``."""
    node = chat_node()
    author = Author(BOB, 1)
    batches = [author.compose([raw_entry("x", bytes(30_000))]) for _ in range(20)]

    writes = of_type(events.Persist, node.receive_together(*batches) + node.advance(0))

    assert max(len(write.batches) for write in writes) == 8
    assert [stored.batch for write in writes for stored in write.batches] == batches
