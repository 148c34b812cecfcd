"""Tests for the decision to continue the local feed or to begin a new one."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from gossipchat.gossip.effects import Rename
from gossipchat.gossip.log.feed import Author, FeedEnd, Segment, branch_of
from gossipchat.storage.log.local_feed import MAX_ALARMS
from tests.unit.storage.builders import (
    ANN,
    BOB,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
    open_storage,
)


def resumed(store: BlockingStorage, epoch: int = 8) -> Author:
    """Restart the store, and return the writer that a node would then use."""
    return Author(ANN, epoch, resume=store.restart().local_end)


def test_feed_is_continued_across_restarts(store: BlockingStorage) -> None:
    for epoch in range(1, 4):
        store.write("hello", by=resumed(store, epoch), is_local=True)
        store.restart()

    (feed,) = store.state.feeds.values()
    assert (feed.id.epoch, feed.end.first) == (1, 4)


def test_feed_is_continued_after_retention_has_deleted_all_of_it(
    store: BlockingStorage,
) -> None:
    old = store.write_earlier(make_entry(), is_local=True)
    assert store.trim(max_age=1)
    assert (
        store.restart().feeds[old.feed].floor_order_key == old.entries()[-1].order_key
    )

    new = store.write("hello", by=resumed(store), is_local=True)

    assert (new.feed, new.first, new.prev) == (old.feed, 2, old.tip)


@pytest.mark.parametrize("has_expired", [False, True])
def test_feed_is_not_continued_after_a_month_so_that_an_old_snapshot_stops_forking_it(
    store: BlockingStorage, has_expired: bool
) -> None:
    day_ms = 86_400_000
    store.put_earlier(store.ann.compose([make_entry()]), days_ago=0.1, is_local=True)
    if has_expired:
        assert store.trim(max_age=1)

    assert store.restart(wall_ms=WALL + 29 * day_ms).local_end is not None
    assert store.restart(wall_ms=WALL + 31 * day_ms).local_end is None


def test_new_identity_does_not_continue_the_feed(store: BlockingStorage) -> None:
    store.write("hello", is_local=True)

    author = Author(BOB, 8, resume=store.restart().local_end)

    assert (author.feed, author.next_seq) == (make_author(BOB, 8).feed, 1)


@pytest.mark.parametrize("pattern", ["*", "*.db"])
def test_restoring_files_in_place_begins_a_new_feed_even_after_more_restarts(
    tmp_path: Path, pattern: str
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    with open_storage(data / "gossipchat.db") as store:
        store.write("before the backup", is_local=True)
    backup = shutil.copytree(data, tmp_path / "backup")
    with open_storage(data / "gossipchat.db") as store:
        store.write("after the backup", by=resumed(store), is_local=True)

    for file in backup.glob(pattern):
        shutil.copy2(file, data)

    with open_storage(data / "gossipchat.db") as store:
        assert store.state.local_end is None
        assert store.restart().local_end is None
        batch = store.write("restored", by=resumed(store, epoch=9), is_local=True)
        assert batch.feed.epoch == 9
        assert store.restart().local_end == FeedEnd.of(batch)


def test_copy_of_a_running_node_begins_a_new_feed_and_the_original_does_not(
    store: BlockingStorage, tmp_path_factory: pytest.TempPathFactory
) -> None:
    batch = store.write("hello", is_local=True)
    clone = shutil.copytree(
        store.path.parent, tmp_path_factory.mktemp("clone") / "data"
    )

    with open_storage(clone / store.path.name) as copy:
        assert copy.texts() == ["hello"]
        assert copy.state.local_end is None
    assert store.restart().local_end == FeedEnd.of(batch)


@pytest.mark.full
def test_marker_that_changes_between_all_runs_stops_causing_new_feeds(
    tmp_path: Path,
) -> None:
    """Some file systems assign new inode numbers whenever they are mounted."""
    path = tmp_path / "gossipchat.db"
    marker = tmp_path / "gossipchat.db.marker"
    remounted = tmp_path / "remounted"
    for epoch in range(1, 2 * MAX_ALARMS):
        with open_storage(path) as store:
            author = Author(ANN, epoch, resume=store.state.local_end)
            store.write("hello", by=author, is_local=True)
        remounted.touch()
        remounted.replace(marker)

    with open_storage(path) as store:
        assert len(store.state.feeds) == MAX_ALARMS
        assert store.state.local_end is not None


def continue_elsewhere(store: BlockingStorage) -> None:
    store.write("from a clone")


def fork_elsewhere(store: BlockingStorage) -> None:
    other = make_author().compose([make_entry("from a clone")])
    store.put(other.with_feed(branch_of(other.signed, 1, other.tip)))


def move_to_a_branch(store: BlockingStorage) -> None:
    (feed,) = store.restart().feeds.values()
    part: Segment = feed.segments[0]
    store.raw.rename(
        Rename(old=feed.id, new=branch_of(feed.id, 1, part.tip), part=part)
    )


def lose_the_last_batch(store: BlockingStorage) -> None:
    store.restart("DELETE FROM batches WHERE first = 2")


def corrupt_the_last_batch(store: BlockingStorage) -> None:
    store.restart(
        "UPDATE batches"
        " SET encoded = CAST(replace(encoded, 'second', 'sekond') AS BLOB)"
    )


def truncate_the_last_batch(store: BlockingStorage) -> None:
    store.restart("UPDATE batches SET encoded = x'00' WHERE first = 2")


def corrupt_the_file(store: BlockingStorage) -> None:
    store.restart("REPLACE INTO marks VALUES ('damaged', 1)")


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
    store: BlockingStorage, change: Callable[[BlockingStorage], None]
) -> None:
    store.write("first", is_local=True)
    store.write("second", is_local=True)

    change(store)

    assert store.restart().local_end is None
