"""Tests for the order of live streams, with chat, replication and a real database."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from copy import copy
from random import Random

import pytest
from msgspec import msgpack

from gossipchat.base.errors import PositionError, StorageError
from gossipchat.base.types import MAX_SEQ, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.entries import BroadcastPayload, EntryKind
from gossipchat.chat.protocol.core.events import BroadcastRequest
from gossipchat.chat.protocol.delivery.news import CHECK_INTERVAL, OFFERED_WAIT, WAIT
from gossipchat.chat.storage.messages.broadcasts import (
    FIRST_NEWS,
    MAX_PAGE_BYTES,
    POSITION_STEP,
    UNKNOWN_MS,
    BroadcastTable,
    read_broadcasts,
    read_recent_history,
)
from gossipchat.chat.storage.messages.pages import (
    find_resume_position,
    find_stream_position,
    read_expiries,
    read_news,
)
from gossipchat.cluster.effects import HistoryEnd, HistoryFound
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from tests.multinode.room_nodes import Node, play
from tests.unit.chat.protocol.builders import catch_up, chat_node, raw_entry, say


def streamed(node: Node) -> list[str]:
    """Return the texts in a node's live stream, with ``*`` after an overtaken one."""
    return [
        message.text + "*" * message.is_overtaken
        for message in read_news(node.reader, None, None, 10_000)
        if message.news_number > 0 and isinstance(message.body, Say)
    ]


def write(node: Node, *bodies: str | Say) -> list[Batch]:
    for body in bodies:
        node.advance(1)
        node.feed(say(body, sender=node.owner))
    return node.batches()[-len(bodies) :]


def reply(node: Node, text: str) -> Say:
    parent = node.delivered[-1]
    return Say(text=text, reply_to=Reference(parent.id, parent.order_key))


def broadcast(node: Node, payloads: Iterable[str]) -> None:
    for payload in payloads:
        node.advance(1)
        request = BroadcastRequest(
            request_id=payload, messages=(("", payload.encode()),)
        )
        node.feed(request)


def payloads(node: Node, after: int = 0) -> str:
    page = read_broadcasts(node.reader, after).broadcasts
    return "".join(each.broadcast.payload.decode() for each in page)


def last_position(node: Node) -> int:
    return read_broadcasts(node.reader, 0).broadcasts[-1].position


def offer_history(source: Node, newcomer: Node) -> None:
    last = source.batches()[-1]
    end = HistoryEnd(last.feed, last.last, last.entries()[-1].order_key)
    newcomer.feed(HistoryFound((end,)))


def acquaintances() -> list[Node]:
    nodes = [chat_node(name) for name in ("ann", "bob", "carl")]
    for node in nodes:
        catch_up(node, *nodes)
    return nodes


@pytest.mark.parametrize("seed", range(5))
def test_stream_keeps_the_order_of_a_conversation_however_it_arrives(seed: int) -> None:
    ann, bob, carl = acquaintances()
    batches = write(ann, "1", "2")
    catch_up(bob, ann)
    batches += write(bob, reply(bob, "3"), "4")
    catch_up(ann, bob)
    batches += write(ann, reply(ann, "5"), "6")
    Random(seed).shuffle(batches)

    carl.receive(batches[:3])
    carl.start()
    carl.receive(batches[3:])
    carl.advance(1)

    assert streamed(carl) == list("123456")


def test_gap_delays_only_its_own_feed_and_only_in_streams() -> None:
    ann, bob, carl = acquaintances()
    _, second = write(ann, "first", "second")

    carl.receive([second, *write(bob, "other")])

    assert carl.delivered_texts() == ["second", "other"]
    assert streamed(carl) == ["other"]


def test_unavailable_entries_are_skipped_together_and_marked_if_they_arrive() -> None:
    ann, bob, _ = acquaintances()
    batches = write(ann, *"1234")
    bob.receive_together(*batches[1::2])

    bob.advance(WAIT - 1)
    assert streamed(bob) == []
    bob.advance(1)
    bob.receive(batches[::2])
    assert streamed(bob) == ["2", "4", "1*", "3*"]


def test_message_is_marked_if_its_senders_next_feed_has_overtaken_it() -> None:
    ann, bob, _ = acquaintances()
    before = write(ann, "before")
    old = ann.batches()
    ann.start(continues_feed=False)
    write(ann, "after")

    bob.receive([batch for batch in ann.batches() if batch not in old])
    bob.receive(before)

    assert streamed(bob) == ["after", "before*"]


def test_held_reply_does_not_block_the_later_messages_of_its_sender() -> None:
    ann, bob, _ = acquaintances()
    carl = chat_node("carl", reply_wait=60)
    catch_up(carl, ann, bob)
    question = write(ann, "question")
    catch_up(bob, ann)
    carl.receive(write(bob, reply(bob, "answer"), "later"))

    carl.advance(WAIT)
    carl.receive(question)

    assert streamed(carl) == ["later", "question", "answer*"]


@pytest.mark.parametrize("seed", range(5))
def test_private_messages_keep_their_order_if_they_arrive_before_their_key(
    seed: int,
) -> None:
    ann = Node("ann")
    bob = Node("bob")
    play("sync; ann found; ann invite bob; sync; bob join; sync", ann, bob)
    known = len(ann.batches())
    ann.start()
    play("; ".join(f"ann say {number}" for number in "12345"), ann)
    missed = ann.batches()[known:]
    Random(seed).shuffle(missed)

    bob.receive(missed)

    assert streamed(bob) == list("12345")


def test_history_is_readable_in_order_but_neither_joins_nor_delays_the_stream() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    write(ann, "old", "recent")
    history = ann.batches()
    offer_history(ann, bob)

    bob.receive(write(ann, "new"))
    assert streamed(bob) == ["new"]
    bob.start()
    bob.receive(reversed(history))

    assert streamed(bob) == ["new"]
    latest = read_news(bob.reader, None, None, 3)
    assert [each.text for each in latest] == ["old", "recent", "new"]


@pytest.mark.parametrize("is_news_waiting", [False, True])
def test_history_that_is_declared_late_does_not_overtake_earlier_news(
    is_news_waiting: bool,
) -> None:
    """After damage, a neighbor can supply entries before the last are salvaged."""
    ann, bob, _ = acquaintances()
    broadcast(ann, "1")
    if not is_news_waiting:
        offer_history(ann, bob)
    broadcast(ann, "23")
    first, second, third = ann.batches()[-3:]
    bob.receive([second])

    offer_history(ann, bob)
    bob.receive([first, third])
    bob.advance(1)

    assert payloads(bob) == "123"


def test_false_claim_of_history_does_not_silence_a_sender_for_good() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    bob.feed(HistoryFound((HistoryEnd(ann.author.feed, MAX_SEQ, MAX_ORDER_KEY),)))
    catch_up(bob, ann)
    bob.advance(400)
    ann.advance(400)

    first, second, third = write(ann, *"123")
    bob.receive([first, third, second])

    assert streamed(bob) == list("123")


def test_stream_resumes_after_a_message_whose_arrival_number_is_out_of_order() -> None:
    ann, bob, _ = acquaintances()
    bob.receive(reversed(write(ann, *"123")))
    first, *others = read_news(bob.reader, None, None, 3)

    assert (
        read_news(bob.reader, None, find_stream_position(bob.reader, first.n), 10)
        == others
    )


@pytest.mark.parametrize("token", ["", "1", "0-1", "1-1 ", "9" * 19 + "-1"])
def test_malformed_position_is_rejected(token: str) -> None:
    with pytest.raises(PositionError, match="must be the position field"):
        find_resume_position(chat_node().reader, token)


def test_bot_can_resume_after_expired_messages_but_not_from_another_database() -> None:
    ann, bob, _ = acquaintances()
    bob.receive(write(ann, *"12"))
    behind, current = (
        each.resume_token for each in read_news(bob.reader, None, None, 2)
    )
    (second,) = read_news(
        bob.reader, None, find_resume_position(bob.reader, behind), 10
    )
    assert second.text == "2"

    bob.trim()
    bob.receive(write(ann, "3"))

    (third,) = read_news(
        bob.reader, None, find_resume_position(bob.reader, current), 10
    )
    assert third.text == "3"
    resumed = find_resume_position(bob.reader, behind)
    assert resumed < read_expiries(bob.reader, resumed).last_deleted
    with pytest.raises(PositionError, match="start again"):
        find_resume_position(ann.reader, behind)


# --- Broadcasts -----------------------------------------------------------------------


def test_only_a_program_that_asks_for_history_waits_for_it() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(ann, "abc")
    offer_history(ann, bob)
    broadcast(ann, "d")
    batches = ann.batches()

    bob.receive(batches[-2:])
    bob.start()
    bob.advance(2 * WAIT)
    assert payloads(bob, after=FIRST_NEWS) == "d"
    assert payloads(bob) == ""

    bob.receive(reversed(batches))
    bob.advance(CHECK_INTERVAL)
    assert payloads(bob) == "abcd"


def recent_history(node: Node, since_ms: int) -> str | None:
    """Return what an early subscription gets, or None if it has to wait."""
    with node.reader.database as database:
        BroadcastTable(database).number_history_since(since_ms)
    history = read_recent_history(node.reader, 0, since_ms)
    if history.is_pending:
        return None
    return "".join(each.broadcast.payload.decode() for each in history.broadcasts)


def test_latest_history_does_not_wait_for_the_rest_and_keeps_its_place() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(ann, "abcde")
    offer_history(ann, bob)
    *older, c, d, e = ann.batches()
    since_ms = read_broadcasts(ann.reader, 0).broadcasts[3].broadcast.wall_ms

    bob.receive([e, c])
    assert recent_history(bob, since_ms) is None
    bob.receive([d])
    assert recent_history(bob, since_ms) == "de"
    saved = read_recent_history(bob.reader, 0, since_ms).broadcasts[0].position
    assert payloads(bob) == ""

    bob.start()
    bob.receive(older)
    bob.advance(CHECK_INTERVAL)
    assert payloads(bob) == "abcde"
    assert payloads(bob, after=saved) == "e"


def test_oldest_history_is_known_before_the_backfill_ends() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(ann, "abc")
    offer_history(ann, bob)
    sent = [
        each.broadcast.wall_ms for each in read_broadcasts(ann.reader, 0).broadcasts
    ]
    *older, newest = ann.batches()

    bob.receive([newest])
    assert read_broadcasts(bob.reader, 0).oldest_history_ms == sent[-1]
    bob.receive(older)
    bob.advance(CHECK_INTERVAL)
    assert read_broadcasts(bob.reader, 0).oldest_history_ms == sent[0]


@pytest.mark.parametrize(("lost", "expected"), [(0, 0), (1, UNKNOWN_MS)])
def test_history_of_chat_may_have_had_broadcasts_only_if_some_never_arrived(
    lost: int, expected: int
) -> None:
    ann = chat_node()
    bob = chat_node("bob")
    write(ann, "a", "b")
    offer_history(ann, bob)

    bob.receive(ann.batches()[lost:])
    bob.advance(OFFERED_WAIT + WAIT)

    assert read_broadcasts(bob.reader, 0).oldest_history_ms == expected


def test_history_that_is_offered_after_the_latest_was_numbered_follows_it() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(ann, "abc")
    offer_history(ann, bob)
    since_ms = read_broadcasts(ann.reader, 0).broadcasts[2].broadcast.wall_ms
    bob.receive(ann.batches()[-2:])
    assert recent_history(bob, since_ms) == "c"

    broadcast(ann, "d")
    offer_history(ann, bob)
    bob.receive(reversed(ann.batches()))
    bob.advance(CHECK_INTERVAL)

    assert payloads(bob) == "abcd"


def test_program_that_saved_a_position_before_joining_still_gets_the_history() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(bob, "x")
    saved = last_position(bob)
    broadcast(ann, "abc")
    offer_history(ann, bob)
    broadcast(ann, "d")

    bob.receive(reversed(ann.batches()))
    bob.advance(CHECK_INTERVAL)

    assert payloads(bob, after=saved) == "abcd"


def test_corrupt_broadcast_ends_a_page_and_is_never_skipped() -> None:
    ann = chat_node()
    broadcast(ann, "a")
    before = last_position(ann)
    broadcast(ann, "bc")
    query = "UPDATE batches SET encoded = x'00' WHERE encoded = ?"
    ann.database.execute(query, (ann.batches()[-2].encoded,))

    assert payloads(ann) == "a"
    with pytest.raises(StorageError, match="next broadcast is corrupt"):
        payloads(ann, after=before)


def broadcast_together(node: Node, letters: str) -> None:
    node.advance(1)
    messages = tuple(("", letter.encode()) for letter in letters)
    node.feed(BroadcastRequest(request_id=letters, messages=messages))


def test_reader_resumes_after_any_broadcast_of_an_entry_that_had_to_wait() -> None:
    ann, bob, _ = acquaintances()
    broadcast_together(ann, "abc")
    broadcast_together(ann, "def")
    bob.receive(ann.batches()[-1:])
    catch_up(bob, ann)
    bob.advance(1)

    page = read_broadcasts(bob.reader, 0).broadcasts

    rests = [payloads(bob, each.position) for each in page]
    assert rests == ["bcdef", "cdef", "def", "ef", "f", ""]
    assert len({each.broadcast.id for each in page}) == 6
    assert len({each.broadcast.id.entry for each in page}) == 2


@pytest.mark.parametrize("offset", [1, -2, -2 * POSITION_STEP, 2 * POSITION_STEP])
def test_number_near_the_positions_of_an_entry_is_not_a_position(offset: int) -> None:
    ann = chat_node()
    broadcast_together(ann, "abc")
    middle = read_broadcasts(ann.reader, 0).broadcasts[1].position

    with pytest.raises(PositionError, match="another member"):
        payloads(ann, middle + offset)


def test_reader_in_the_middle_of_an_expired_entry_is_told_and_can_go_on() -> None:
    ann = chat_node()
    broadcast_together(ann, "abc")
    _, middle, last = read_broadcasts(ann.reader, 0).broadcasts
    ann.trim()
    broadcast_together(ann, "def")

    with pytest.raises(PositionError, match="retention") as missing:
        payloads(ann, middle.position)

    assert payloads(ann, missing.value.position) == "def"
    assert payloads(ann, last.position) == "def"


def test_page_of_broadcasts_is_limited_in_size() -> None:
    ann = chat_node(say_rate=0)
    size = 16_384
    broadcast(ann, ["x" * size] * (MAX_PAGE_BYTES // size + 1))

    assert len(payloads(ann)) == MAX_PAGE_BYTES


def test_topics_count_toward_the_size_of_a_page() -> None:
    ann = chat_node(say_rate=0)
    bob = chat_node("bob")
    size = 32_768
    body = msgpack.encode(BroadcastPayload(messages=(("t" * size, b""),)))
    for _ in range(MAX_PAGE_BYTES // size + 1):
        bob.receive([ann.author.compose([raw_entry(EntryKind.BROADCAST, body)])])
    bob.advance(2 * WAIT)

    assert len(read_broadcasts(bob.reader, 0).broadcasts) == MAX_PAGE_BYTES // size


def test_broadcast_with_the_highest_sequence_number_can_be_read() -> None:
    """SQLite converts an integer sum to a float if it overflows."""
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(bob, "ab")
    body = msgpack.encode(BroadcastPayload(messages=(("", b"c"),)))
    writer = ann.author.for_register(7, MAX_SEQ)
    bob.receive([writer.compose([raw_entry(EntryKind.BROADCAST, body)])])
    bob.advance(2 * WAIT)
    broadcast(bob, "d")

    assert payloads(bob) == "abcd"


def test_history_of_a_forked_feed_is_released_once_it_is_stored() -> None:
    ann = chat_node()
    bob = chat_node("bob")
    broadcast(ann, "a")
    restored = copy(ann.author)
    broadcast(ann, "b")
    body = msgpack.encode(BroadcastPayload(messages=(("", b"c"),)))
    other = restored.compose([raw_entry(EntryKind.BROADCAST, body)])
    offer_history(ann, bob)

    bob.receive_together(*ann.batches(), other)
    bob.advance(2 * WAIT)

    assert len(bob.replication.log.feeds_of(ann.author.feed)) == 3
    assert sorted(payloads(bob)) == list("abc")


def test_retention_invalidates_a_position_only_if_it_deletes_later_broadcasts() -> None:
    ann = chat_node()
    broadcast(ann, "a")
    behind = last_position(ann)
    broadcast(ann, "b")
    current = last_position(ann)

    ann.trim()
    broadcast(ann, "c")

    assert payloads(ann, after=current) == payloads(ann) == "c"
    with pytest.raises(PositionError, match="retention"):
        payloads(ann, after=behind)


def test_reading_from_the_start_skips_only_broadcasts_that_were_already_deleted() -> (
    None
):
    """Ann's broadcast is the oldest, so it is deleted first, but it arrives last."""
    ann, bob, _ = acquaintances()
    broadcast(ann, "a")
    bob.advance(10)
    broadcast(bob, "xyz")
    catch_up(bob, ann)

    def evict_until(remaining: str) -> None:
        while payloads(bob) != remaining:
            assert bob.tables.retention.evict(1).deleted_bytes

    assert payloads(bob) == "xyza"
    evict_until("xyz")
    (first, *rest), known, _ = read_broadcasts(bob.reader, after=0)

    evict_until("yz")
    assert read_broadcasts(bob.reader, first.position, known).broadcasts == rest
    evict_until("z")
    with pytest.raises(PositionError, match="retention"):
        read_broadcasts(bob.reader, first.position, known)


def test_expiry_notice_is_kept_while_any_earlier_broadcast_is() -> None:
    """Ann's broadcast is the oldest, so it is deleted first, but it arrives last."""
    ann, bob, _ = acquaintances()
    broadcast(ann, "a")
    bob.advance(10)
    broadcast(bob, "xy")
    first = read_broadcasts(bob.reader, 0).broadcasts[0].position
    bob.tables.news.after_expiry(has_missed=True, wall_ms=1)
    catch_up(bob, ann)
    while payloads(bob) != "xy":
        assert bob.tables.retention.evict(1).deleted_bytes

    with pytest.raises(PositionError) as deleted:
        payloads(bob, after=first)
    (remaining,), known, _ = read_broadcasts(bob.reader, deleted.value.position)

    assert remaining.broadcast.payload == b"y"
    with pytest.raises(PositionError, match="may be missing"):
        read_broadcasts(bob.reader, remaining.position, known)


def test_entry_that_is_stored_below_a_floor_after_its_notice_is_late() -> None:
    """The first entry was on its way to the disk when retention deleted the second."""
    ann, bob, _ = acquaintances()
    first, second = write(ann, "first", "second")
    bob.receive([second])
    while bob.tables.retention.evict(1).deleted_bytes:
        bob.tables.row_ids.clear()

    bob.receive([first, *write(ann, "third")])

    assert streamed(bob) == ["first*", "third"]


def test_restored_snapshot_refuses_the_positions_that_were_given_out_after_it() -> None:
    ann, bob, _ = acquaintances()
    broadcast(ann, "a")
    catch_up(bob, ann)
    before = last_position(bob)
    with closing(sqlite3.connect(":memory:")) as snapshot:
        bob.database.backup(snapshot)
        broadcast(ann, "b")
        catch_up(bob, ann)
        after = last_position(bob)
        snapshot.backup(bob.database)

    bob.tables.row_ids.clear()
    bob.start()
    catch_up(bob, ann)

    assert payloads(bob, after=before) == "b"
    with pytest.raises(PositionError, match="restored"):
        payloads(bob, after=after)
