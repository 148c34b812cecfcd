"""Tests for moving messages to branches after a fork, and for references to them."""

from queue import SimpleQueue
from threading import Event

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import EntryId, FeedId, Reference
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.events import Reveal
from gossipchat.chat.storage.branches import BATCHES_PER_STATEMENT
from gossipchat.cluster.effects import BatchesArrived, Rename
from gossipchat.cluster.log.batch import Batch, sign_batch
from gossipchat.cluster.log.feed import Segment, branch_of
from gossipchat.cluster.replication.events import Load, Loaded
from tests.unit.chat.storage.builders import (
    ANN,
    BOB,
    DUE,
    TIMEOUT,
    WALL,
    BlockingStorage,
    corrupt_batches,
    make_author,
    make_entry,
    persist_request_with,
)
from tests.unit.cluster.replication.builders import ReplicationHarness

# An author and its clone share the first entry and then diverge:
#
#     TRUNK --- LEFT --- LEFT_NEXT
#           \-- RIGHT
AUTHOR = make_author()
CLONE = make_author()
FEED = AUTHOR.feed
TRUNK = AUTHOR.compose([make_entry("trunk", order_key=1)])
CLONE.compose([make_entry("trunk", order_key=1)])
LEFT = AUTHOR.compose([make_entry("left", order_key=2)])
RIGHT = CLONE.compose([make_entry("right", order_key=3)])
LEFT_NEXT = AUTHOR.compose([make_entry("left next", order_key=4)])


def branch_id(batch: Batch) -> FeedId:
    return branch_of(batch.signed, batch.first, batch.tip)


def move_to_branch(storage: BlockingStorage, batch: Batch, **overrides: object) -> None:
    """Move a batch and its successors to the branch that starts with that batch."""
    part = Segment(first=batch.first, last=3, prev=batch.prev, tip=LEFT_NEXT.tip)
    rename = Rename(old=FEED, new=branch_id(batch), part=part, first_hash=batch.tip)
    storage.raw.rename(replace(rename, **overrides))
    storage.flush()


def test_messages_after_a_fork_get_new_ids_but_keep_their_arrival_numbers(
    storage: BlockingStorage,
) -> None:
    storage.put(TRUNK, LEFT)
    storage.persist(persist_request_with(LEFT_NEXT, is_withheld=True))
    branch = branch_id(LEFT)

    move_to_branch(storage, LEFT)

    assert storage.reveal(DUE).messages[0].id.feed == branch
    assert [
        (message.n, message.id.feed, message.fork) for message in storage.messages()
    ] == [(1, FEED, False), (2, branch, True), (4, branch, True)]
    batches = storage.reader.batches(branch, 1, 9, max_bytes=1 << 20)
    assert batches == [LEFT, LEFT_NEXT]
    assert [batch.feed for batch in batches] == [branch, branch]

    feeds = storage.restart().feeds
    assert feeds[FEED].signed == feeds[branch].signed == FEED
    (trunk_segment,) = feeds[FEED].segments
    (branch_segment,) = feeds[branch].segments
    assert trunk_segment.last == 1
    assert (branch_segment.first, branch_segment.last) == (2, 3)
    assert branch_segment.prev == trunk_segment.tip


def test_long_branch_is_moved_completely(storage: BlockingStorage) -> None:
    author = make_author()
    trunk, *moved = (
        author.compose([make_entry(order_key=number)])
        for number in range(1, 2 * BATCHES_PER_STATEMENT + 3)
    )
    storage.put(trunk, *moved)
    first, last = moved[0], moved[-1]
    part = Segment(first=first.first, last=last.last, prev=first.prev, tip=last.tip)
    branch = branch_id(first)

    move_to_branch(storage, first, part=part)

    assert storage.reader.batches(FEED, 1, last.last, max_bytes=1 << 20) == [trunk]
    assert storage.reader.batches(branch, 1, last.last, max_bytes=1 << 20) == moved


def test_batches_are_read_from_their_branch_although_the_writer_is_behind(
    storage: BlockingStorage,
) -> None:
    storage.put(TRUNK, LEFT)
    branch = branch_id(LEFT)
    may_write = Event()
    results: SimpleQueue[object] = SimpleQueue()
    storage.raw.write(lambda _: may_write.wait(TIMEOUT), lambda _: None)

    storage.raw.rename(Rename(old=FEED, new=branch, part=Segment.of(LEFT)))
    storage.raw.read_after_renames(
        lambda reader: reader.batches(branch, 2, 2, max_bytes=1), results.put
    )
    storage.read(lambda _: None)  # The reader has now done all that it could.
    may_write.set()

    assert results.get(timeout=TIMEOUT) == [LEFT]


def test_id_from_before_a_fork_resolves_until_it_becomes_ambiguous(
    storage: BlockingStorage,
) -> None:
    original_id = EntryId(*FEED, 2)
    storage.put(LEFT)
    move_to_branch(storage, LEFT)
    assert storage.message(original_id).id.feed == branch_id(LEFT)

    storage.put(RIGHT.with_feed(branch_id(RIGHT)))

    with pytest.raises(UsageError, match="ambiguous"):
        storage.message(original_id)


def test_reply_quotes_the_branch_that_its_sender_saw(storage: BlockingStorage) -> None:
    """The reference has the ID from before the fork, which both messages share."""
    reference = Reference(FEED.entry(2), order_key=3)
    storage.put(TRUNK, LEFT)
    storage.write(
        make_entry(body=Say(text="yes", reply_to=reference)), by=make_author(BOB)
    )
    storage.execute(Reveal(WALL, ends_reply_wait=True))

    def reply() -> tuple[Reference | None, str]:
        (message,) = [each for each in storage.messages() if each.text == "yes"]
        assert message.parent is not None
        return message.reply_to, message.parent.describe(lambda _: "ann")

    assert reply() == (reference, "a message that is not available")

    move_to_branch(storage, LEFT)
    storage.put(RIGHT.with_feed(branch_id(RIGHT)))

    assert reply() == (Reference(branch_id(RIGHT).entry(2), order_key=3), "ann: right")


def test_reply_waits_for_the_branch_that_its_sender_saw(
    storage: BlockingStorage,
) -> None:
    reply = Say(text="yes", reply_to=Reference(FEED.entry(2), order_key=3))
    storage.put(TRUNK, LEFT)
    storage.write(make_entry(body=reply), by=make_author(BOB))

    move_to_branch(storage, LEFT)
    storage.put(RIGHT.with_feed(branch_id(RIGHT)))
    storage.reveal(WALL)

    assert storage.texts()[-2:] == ["right", "yes"]
    assert not storage.messages()[-1].gap


def test_request_to_move_entries_to_a_branch_is_ignored_unless_it_matches_storage(
    storage: BlockingStorage,
) -> None:
    storage.put(TRUNK, LEFT)

    move_to_branch(storage, LEFT, first_hash=bytes(32))
    other_chain = replace(Segment.of(LEFT), prev=b"p" * 32)
    move_to_branch(storage, LEFT, part=other_chain, first_hash=None)
    move_to_branch(storage, LEFT, old=branch_id(RIGHT))

    assert {message.id.feed for message in storage.messages()} == {FEED}


def test_truncated_batch_is_moved_to_its_branch_like_an_intact_one(
    storage: BlockingStorage,
) -> None:
    storage.put(TRUNK, LEFT, LEFT_NEXT)
    storage.restart("UPDATE batches SET encoded = x'00' WHERE first = 2")

    move_to_branch(storage, LEFT, first_hash=None)

    assert [message.fork for message in storage.messages()] == [False, True, True]


def test_batch_that_ends_after_the_moved_range_stays_with_all_of_its_messages(
    storage: BlockingStorage,
) -> None:
    longer = sign_batch(ANN, FEED, 3, LEFT.tip, LEFT_NEXT.contents * 2)
    storage.put(TRUNK, LEFT, longer)

    move_to_branch(storage, LEFT)

    assert [message.fork for message in storage.messages()] == [
        False,
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    ("last", "old_floor"), [(LEFT, 3), (LEFT_NEXT, 1)], ids=["inside", "at the end"]
)
def test_expired_entries_that_move_to_a_branch_are_not_fetched_again(
    storage: BlockingStorage, last: Batch, old_floor: int
) -> None:
    """If the floor lies in the moved range, the feed can take other entries there."""
    storage.put_earlier(TRUNK, LEFT, LEFT_NEXT)
    storage.trim(max_age=1)
    part = Segment(first=LEFT.first, last=last.last, prev=LEFT.prev, tip=last.tip)

    move_to_branch(storage, LEFT, part=part)

    feeds = storage.restart().feeds
    assert (feeds[FEED].floor, feeds[branch_id(LEFT)].floor) == (old_floor, last.last)


def test_branch_can_be_merged_back_into_its_feed(storage: BlockingStorage) -> None:
    storage.put(TRUNK, LEFT_NEXT)
    move_to_branch(storage, LEFT_NEXT)
    storage.put(LEFT)

    move_to_branch(
        storage, LEFT_NEXT, old=branch_id(LEFT_NEXT), new=FEED, first_hash=None
    )

    feeds = [(message.id.feed, message.fork) for message in storage.messages()]
    assert feeds == [(FEED, False)] * 3


@pytest.mark.parametrize(
    "feed", [FEED, branch_id(LEFT), branch_id(RIGHT)], ids=["trunk", "left", "right"]
)
@pytest.mark.parametrize("order_key", [2, 3])
def test_reference_to_a_forked_message_is_resolved_by_sequence_number_and_order_key(
    storage: BlockingStorage, feed: FeedId, order_key: int
) -> None:
    """
    The reference can use any branch's ID, and can arrive before or after the fork.
    """
    reference = Reference(EntryId(*feed, 2), order_key)
    storage.put(TRUNK, LEFT)
    storage.write(
        make_entry("new", kind="edit", target=reference), by=make_author(epoch=8)
    )
    move_to_branch(storage, LEFT)
    storage.put(RIGHT.with_feed(branch_id(RIGHT)))
    storage.write(make_entry("+", kind="react", target=reference), by=make_author(BOB))

    messages = storage.messages()

    (target,) = [message for message in messages if message.edited or message.reactions]
    assert (target.order_key, target.text, len(target.reactions)) == (
        order_key,
        "new",
        1,
    )
    target_ids = [message.target.id for message in messages if message.target]
    assert target_ids == [target.id] * 2


def deliver(
    replication: ReplicationHarness, storage: BlockingStorage, batches: list[Batch]
) -> None:
    """Deliver batches to replication, and carry out its effects on the database."""
    effects = replication.receive_batches(1, *batches)
    for effect in effects:
        match effect:
            case Load(link, feed, first, last):
                loaded = tuple(storage.reader.batches(feed, first, last, max_bytes=1))
                effects += replication.handle(Loaded(link, feed, first, last, loaded))
            case Rename():
                storage.raw.rename(effect)
            case BatchesArrived(batches=arrived):
                storage.put(*arrived)


def report_corruption(
    replication: ReplicationHarness, storage: BlockingStorage
) -> None:
    for corruption in corrupt_batches(storage.reader):
        replication.handle(corruption)


@pytest.mark.parametrize("is_detected_first", [True, False])
@pytest.mark.parametrize(
    "incoming",
    [[LEFT], [LEFT, RIGHT], [RIGHT, LEFT], [RIGHT]],
    ids=["left", "left then right", "right then left", "right"],
)
def test_fork_at_a_corrupt_batch_shows_each_message_once(
    storage: BlockingStorage, incoming: list[Batch], is_detected_first: bool
) -> None:
    """Corruption that has not been detected yet must not be mistaken for a branch."""
    storage.put(TRUNK, LEFT, LEFT_NEXT)
    corrupt = LEFT.encoded.replace(b"left", b"lift").hex()
    state = storage.restart(
        f"UPDATE batches SET encoded = x'{corrupt}' WHERE first = 2"
    )
    replication = ReplicationHarness(1, feeds=state.feeds.values())

    if is_detected_first:
        report_corruption(replication, storage)
    deliver(replication, storage, incoming)
    report_corruption(replication, storage)
    deliver(replication, storage, incoming)

    has_forked = RIGHT in incoming
    expected = ["trunk", "left", "left next"] + (["right"] if has_forked else [])
    assert storage.texts() == expected
    assert {message.fork for message in storage.messages()[1:]} == {has_forked}
    assert replication.core.inventory.entries == 2 + len(incoming)


def test_same_entries_with_other_batch_boundaries_are_a_fork(
    storage: BlockingStorage,
) -> None:
    contents = TRUNK.contents + LEFT.contents + LEFT_NEXT.contents
    whole = sign_batch(ANN, FEED, 1, TRUNK.prev, contents)
    storage.put(whole)
    replication = ReplicationHarness(1, feeds=storage.restart().feeds.values())

    deliver(replication, storage, [TRUNK, LEFT])

    feeds = storage.restart().feeds
    assert {feed.id: feed.ranges for feed in feeds.values() if feed.ranges} == {
        branch_id(whole): ((1, 3),),
        branch_id(TRUNK): ((1, 2),),
    }
    assert not corrupt_batches(storage.reader)
