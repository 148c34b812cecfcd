"""Tests for deleting messages by age, and for choosing whose to delete."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import StorageError
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.rules import Rules
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.config import MIN_MAX_BYTES, RetentionConfig
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.retention import MAX_DELETIONS_PER_STEP
from gossipchat.chat.storage.startup import resume_arrival_numbers
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.replication.allowance import batch_cost
from gossipchat.cluster.replication.events import FloorRaised
from tests.unit.chat.storage.builders import (
    BOB,
    WALL,
    BlockingStorage,
    call_and_wait,
    make_author,
    make_entry,
    persist_request,
    wait_until,
)

DAY = 24 * 3600
DAY_MS = 1000 * DAY
PADDING = " " + "x" * 30_000


def write_daily_batches(storage: BlockingStorage, days: int) -> list[Batch]:
    """Write one batch of two messages per day, ending today."""
    batches = []
    for days_ago in reversed(range(days)):
        entry = make_entry(f"day {days_ago}", wall_ms=WALL - days_ago * DAY_MS)
        batches.append(storage.ann.compose([entry, entry]))
        storage.put_earlier(batches[-1], days_ago=days_ago)
    return batches


def unpadded_texts(storage: BlockingStorage) -> list[str]:
    return [text.removesuffix(PADDING) for text in storage.texts()]


@pytest.mark.full
def test_retention_is_outpaced_only_until_it_has_deleted_as_much_as_has_arrived(
    storage: BlockingStorage,
) -> None:
    """A backlog from before the start is deleted at leisure."""

    def receive(steps: int) -> None:
        count = steps * MAX_DELETIONS_PER_STEP
        batches = [storage.ann.compose([make_entry()]) for _ in range(count)]
        request = persist_request(*batches)
        storage.persist(replace(request, arrived_ms=WALL - 2 * DAY_MS))

    def is_outpaced_after_a_step() -> bool:
        assert call_and_wait(storage.raw.trimmer.trim, WALL)
        return storage.raw.trimmer.is_outpaced

    receive(steps=1)
    storage.restart()
    receive(steps=2)
    storage.enforce(max_age=60)

    assert [is_outpaced_after_a_step() for _ in range(3)] == [True, False, False]


def test_few_large_arrivals_outpace_the_deletion_of_many_small_entries(
    storage: BlockingStorage,
) -> None:
    count = MAX_DELETIONS_PER_STEP + 1
    storage.put_earlier(*(storage.ann.compose([make_entry()]) for _ in range(count)))
    large = [storage.write("a" * 30_000) for _ in range(20)]
    storage.enforce(max_age=60)
    trimmer = storage.raw.trimmer
    assert trimmer.growth == sum(map(batch_cost, large))

    assert call_and_wait(trimmer.trim, WALL)

    assert trimmer.is_outpaced
    assert trimmer.growth == 0


@pytest.mark.full
def test_search_shard_is_dropped_with_its_last_message(
    storage: BlockingStorage,
) -> None:
    storage.write_earlier(make_entry("word old"))
    storage.start_next_shard()
    storage.write("word new")
    storage.wait_for_index()
    count_shards = "SELECT count(*) FROM sqlite_schema WHERE name GLOB 'words_?'"
    assert storage.fetch_value(count_shards) == 2

    storage.trim(max_age=DAY)

    wait_until(lambda: storage.fetch_value(count_shards) == 1)
    storage.write("word newer")
    storage.wait_for_index()
    assert storage.search("word") == ["word new", "word newer"]


@pytest.mark.full
def test_age_limit_deletes_old_messages_and_their_index_entries(
    storage: BlockingStorage,
) -> None:
    """
    Deletion raises the feed's floor, which is its last deleted sequence number.

    The floor never decreases, and it keeps the hash that the next batch chains to.
    """
    batches = write_daily_batches(storage, 300)
    floor = FloorRaised(
        feed=storage.ann.feed,
        floor=596,
        tip=batches[-3].tip,
        order_key=batches[-3].entries()[-1].order_key,
    )
    storage.wait_for_index()

    assert storage.trim(max_age=1.5 * DAY)[-1] == floor
    storage.put_earlier(batches[0])  # This batch was still in flight.
    assert storage.trim(max_age=1.5 * DAY) == [floor]

    assert (
        storage.texts() == storage.search("day") == ["day 1", "day 1", "day 0", "day 0"]
    )
    feed = storage.restart().feeds[storage.ann.feed]
    assert feed.floor == 596
    (segment,) = feed.segments
    assert (segment.first, segment.prev) == (597, floor.tip)


def test_arrival_numbers_of_deleted_messages_are_not_reused_after_a_crash(
    storage: BlockingStorage,
) -> None:
    storage.write_earlier(make_entry())
    storage.trim(max_age=DAY)
    snapshot = storage.path.with_name("snapshot.db")
    storage.fetch_value(f"VACUUM INTO '{snapshot}'")

    # Storage would notice that this is a copy, and skip ahead in any case.
    with closing(connect(snapshot)) as database:
        assert resume_arrival_numbers(database) == 2


def test_room_rules_and_the_local_feed_survive_deletion_of_all_messages(
    storage: BlockingStorage,
) -> None:
    old_rule = make_entry(kind="archive")
    storage.write_earlier(old_rule, make_entry(), is_local=True)
    storage.trim(max_age=DAY)
    storage.restart()

    storage.write(make_entry("new"), is_local=True)

    assert [message.text for message in storage.messages()] == ["new"]
    assert (
        Rules(storage.restart().room_source)
        .for_room(PublicRoom(RoomName("#lobby")))
        .is_archived
    )


@pytest.mark.full
@pytest.mark.promise("limits")
def test_oldest_messages_are_deleted_first_even_if_they_arrived_last(
    storage: BlockingStorage,
) -> None:
    """A node that joins late fetches the newest messages first, then the history."""
    authors = [make_author(epoch=1), make_author(epoch=2), make_author(BOB)] * 25
    batches = [
        author.compose([make_entry(f"{index}{PADDING}", wall_ms=WALL - 75 + index)])
        for index, author in enumerate(authors)
    ]
    storage.put(*batches[55:], *batches[:55])

    storage.trim(max_bytes=MIN_MAX_BYTES)

    remaining = sorted(map(int, unpadded_texts(storage)))
    assert 0 < remaining[0] < 50
    assert remaining == list(range(remaining[0], 75))


def test_writes_rejected_by_a_full_disk_do_not_count_toward_the_allowance(
    storage: BlockingStorage,
) -> None:
    earlier = storage.write("earlier")
    # Let the writer become idle, so that the test can borrow its connection.
    storage.wait_for_index()
    storage.flush()
    database = storage.raw._tables.database
    (page_count,) = database.execute("PRAGMA page_count").fetchone()
    database.execute(f"PRAGMA max_page_count = {page_count}")
    batch = storage.ann.compose([make_entry("x" * 4000)] * 8)
    for is_local in (False, True) * 5:
        with pytest.raises(StorageError, match="is full"):
            storage.put(batch, is_local=is_local)

    database.execute("PRAGMA max_page_count = 100000")
    storage.put(batch)

    received = batch_cost(earlier) + batch_cost(batch)
    assert storage.restart().received == {batch.feed.author: received}


def test_deleted_batches_still_count_toward_the_allowance(
    storage: BlockingStorage,
) -> None:
    batch = storage.write_earlier(make_entry())

    storage.trim(max_age=DAY)

    assert storage.restart().received == {batch.feed.author: batch_cost(batch)}


def test_work_of_checking_max_age_does_not_grow_with_the_history(
    storage: BlockingStorage,
) -> None:
    """The work is measured in instructions of SQLite's virtual machine."""

    def count_instructions() -> int:
        instructions: list[None] = []
        with closing(connect(storage.path)) as database:
            database.set_progress_handler(lambda: instructions.append(None), 1)
            retention = LogTables(database, 1, None).retention
            retention.config = RetentionConfig(max_age=DAY)
            step = retention.trim(WALL)
        assert step.deleted_entries == 1
        return len(instructions)

    storage.write_earlier(make_entry())
    storage.write("recent")
    with_short_history = count_instructions()
    bob = make_author(BOB)
    storage.put_earlier(bob.compose([make_entry()]))
    storage.put(*(bob.compose([make_entry()]) for _ in range(500)))

    assert count_instructions() < 1.5 * with_short_history


def test_batch_without_messages_expires(
    storage: BlockingStorage,
) -> None:
    old = storage.write_earlier(Entry(1 << 16, WALL, "x-unknown", b""))
    storage.write(Entry(WALL << 16, WALL, "x-unknown", b""))

    assert storage.trim(max_age=DAY) == [
        FloorRaised(
            feed=old.feed, floor=1, tip=old.tip, order_key=old.entries()[-1].order_key
        )
    ]


# --- Wrong clocks ---------------------------------------------------------------------

YEAR_MS = 365 * DAY_MS


class Calendar:
    """A database that keeps messages for 30 days, and the wall clock it follows."""

    def __init__(self, storage: BlockingStorage) -> None:
        self.storage = storage
        self.wall_ms = WALL
        self.restart()

    def restart(self, jump_ms: int = 0) -> None:
        self.storage.restart()
        self.storage.enforce(max_age=30 * DAY)
        self.jump(jump_ms)

    def jump(self, milliseconds: int) -> None:
        self.wall_ms += milliseconds
        while call_and_wait(self.storage.raw.trimmer.trim, self.wall_ms):
            pass

    def pass_days(self, days: int) -> None:
        for _ in range(days):
            self.jump(DAY_MS + 1)

    def receive(self, text: str, dated_ms: int = 0) -> None:
        entry = make_entry(text, wall_ms=self.wall_ms + dated_ms)
        request = persist_request(self.storage.ann.compose([entry]))
        self.storage.persist(replace(request, arrived_ms=self.wall_ms))


@pytest.mark.parametrize("error_ms", [-20 * YEAR_MS, -YEAR_MS, 50 * YEAR_MS])
@pytest.mark.parametrize("database_days", [0, 1])
def test_age_counts_from_arrival_whatever_the_senders_clock_says(
    storage: BlockingStorage, error_ms: int, database_days: int
) -> None:
    calendar = Calendar(storage)
    calendar.pass_days(database_days)
    calendar.receive("wrong date", dated_ms=error_ms)
    calendar.receive("right date")

    calendar.pass_days(29)
    assert storage.texts() == ["wrong date", "right date"]
    calendar.pass_days(1)
    assert storage.texts() == []


@pytest.mark.promise("clocks")
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("error_ms", [-20 * YEAR_MS, 50 * YEAR_MS])
def test_jump_of_the_local_clock_neither_expires_messages_nor_stops_expiry(
    storage: BlockingStorage, error_ms: int, restarts: bool
) -> None:
    calendar = Calendar(storage)
    calendar.pass_days(1)
    jump = calendar.restart if restarts else calendar.jump
    calendar.receive("before")
    jump(error_ms)
    calendar.pass_days(2)
    calendar.receive("during")
    jump(-error_ms)

    calendar.pass_days(25)
    assert storage.texts() == ["before", "during"]
    calendar.pass_days(9)
    assert storage.texts() == []
