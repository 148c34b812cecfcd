"""Tests for the decision to continue the local feed or to begin a new one."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossipchat.chat.storage.log.local_feed import MAX_ALARMS
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.feed import Author, FeedEnd, Segment, branch_of
from tests.unit.chat.storage.builders import (
    ANN,
    BOB,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
    open_storage,
    persist_request,
)


def resumed(storage: BlockingStorage, epoch: int = 8) -> Author:
    """Restart the database, and return the writer that a node would then use."""
    return Author(ANN, epoch, resume=storage.restart().local_end)


def test_feed_is_continued_across_restarts(storage: BlockingStorage) -> None:
    for epoch in range(1, 4):
        storage.write("hello", by=resumed(storage, epoch), is_local=True)
        storage.restart()

    (feed,) = storage.state.feeds.values()
    assert (feed.id.epoch, feed.end.first) == (1, 4)


def test_feed_is_continued_after_retention_has_deleted_all_of_it(
    storage: BlockingStorage,
) -> None:
    old = storage.write_earlier(make_entry(), is_local=True)
    assert storage.trim(max_age=1)
    assert (
        storage.restart().feeds[old.feed].floor_order_key == old.entries()[-1].order_key
    )

    new = storage.write("hello", by=resumed(storage), is_local=True)

    assert (new.feed, new.first, new.prev) == (old.feed, 2, old.tip)


@pytest.mark.parametrize("has_expired", [False, True])
def test_feed_is_not_continued_after_a_month_so_that_an_old_snapshot_stops_forking_it(
    storage: BlockingStorage, has_expired: bool
) -> None:
    day_ms = 86_400_000
    storage.put_earlier(
        storage.ann.compose([make_entry()]), days_ago=0.1, is_local=True
    )
    if has_expired:
        assert storage.trim(max_age=1)

    assert storage.restart(wall_ms=WALL + 29 * day_ms).local_end is not None
    assert storage.restart(wall_ms=WALL + 31 * day_ms).local_end is None


def test_new_identity_does_not_continue_the_feed(storage: BlockingStorage) -> None:
    storage.write("hello", is_local=True)

    author = Author(BOB, 8, resume=storage.restart().local_end)

    assert (author.feed, author.next_seq) == (make_author(BOB, 8).feed, 1)


@pytest.mark.parametrize("pattern", ["*", "*.db"])
def test_restoring_files_in_place_begins_a_new_feed_even_after_more_restarts(
    tmp_path: Path, pattern: str
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    with open_storage(data / "gossipchat.db") as storage:
        storage.write("before the backup", is_local=True)
    backup = shutil.copytree(data, tmp_path / "backup")
    with open_storage(data / "gossipchat.db") as storage:
        storage.write("after the backup", by=resumed(storage), is_local=True)

    for file in backup.glob(pattern):
        shutil.copy2(file, data)

    with open_storage(data / "gossipchat.db") as storage:
        assert storage.state.local_end is None
        assert storage.restart().local_end is None
        batch = storage.write("restored", by=resumed(storage, epoch=9), is_local=True)
        assert batch.feed.epoch == 9
        assert storage.restart().local_end == FeedEnd.of(batch)


def test_copy_of_a_running_node_begins_a_new_feed_and_the_original_does_not(
    storage: BlockingStorage, tmp_path_factory: pytest.TempPathFactory
) -> None:
    batch = storage.write("hello", is_local=True)
    clone = shutil.copytree(
        storage.path.parent, tmp_path_factory.mktemp("clone") / "data"
    )

    with open_storage(clone / storage.path.name) as copy:
        assert copy.texts() == ["hello"]
        assert copy.state.local_end is None
    assert storage.restart().local_end == FeedEnd.of(batch)


@pytest.mark.full
def test_marker_that_changes_between_all_runs_stops_causing_new_feeds(
    tmp_path: Path,
) -> None:
    """Some file systems assign new inode numbers whenever they are mounted."""
    path = tmp_path / "gossipchat.db"
    marker = tmp_path / "gossipchat.db.marker"
    remounted = tmp_path / "remounted"
    for epoch in range(1, 2 * MAX_ALARMS):
        with open_storage(path) as storage:
            author = Author(ANN, epoch, resume=storage.state.local_end)
            storage.write("hello", by=author, is_local=True)
        remounted.touch()
        remounted.replace(marker)

    with open_storage(path) as storage:
        assert len(storage.state.feeds) == MAX_ALARMS
        assert storage.state.local_end is not None


def continue_elsewhere(storage: BlockingStorage) -> None:
    storage.write("from a clone")


def fork_elsewhere(storage: BlockingStorage) -> None:
    other = make_author().compose([make_entry("from a clone")])
    storage.put(other.with_feed(branch_of(other.signed, 1, other.tip)))


def move_to_a_branch(storage: BlockingStorage) -> None:
    (feed,) = storage.restart().feeds.values()
    part: Segment = feed.segments[0]
    storage.raw.rename(
        Rename(old=feed.id, new=branch_of(feed.id, 1, part.tip), part=part)
    )


def lose_the_last_batch(storage: BlockingStorage) -> None:
    storage.restart("DELETE FROM batches WHERE first = 2")


def corrupt_the_last_batch(storage: BlockingStorage) -> None:
    storage.restart(
        "UPDATE batches"
        " SET encoded = CAST(replace(encoded, 'second', 'sekond') AS BLOB)"
    )


def truncate_the_last_batch(storage: BlockingStorage) -> None:
    storage.restart("UPDATE batches SET encoded = x'00' WHERE first = 2")


def corrupt_the_file(storage: BlockingStorage) -> None:
    storage.restart("REPLACE INTO marks VALUES ('damaged', 1)")


@pytest.mark.parametrize(
    "change",
    [
        continue_elsewhere,
        fork_elsewhere,
        move_to_a_branch,
        lose_the_last_batch,
        corrupt_the_last_batch,
        truncate_the_last_batch,
        corrupt_the_file,
    ],
)
def test_feed_is_abandoned_unless_it_ends_with_the_last_local_batch(
    storage: BlockingStorage, change: Callable[[BlockingStorage], None]
) -> None:
    storage.write("first", is_local=True)
    storage.write("second", is_local=True)

    change(storage)

    assert storage.restart().local_end is None


def test_write_of_a_hosted_device_keeps_the_feed_of_an_idle_host_in_use(
    storage: BlockingStorage,
) -> None:
    """Otherwise each restart of a server would give all of its devices new feeds."""
    day_ms = 86_400_000
    own = storage.write("hello", is_local=True)
    request = persist_request(make_author(BOB).compose([make_entry()]), is_local=True)
    hosted = replace(request.batches[0], account=AccountId("ab"))

    storage.persist(replace(request, batches=(hosted,), arrived_ms=WALL + 20 * day_ms))

    assert storage.restart(wall_ms=WALL + 40 * day_ms).local_end == FeedEnd.of(own)
