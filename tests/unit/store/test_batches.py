"""Batches: whole or not at all, in order, many in one commit."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event

import pytest

from gossipchat.chat.events import Persisted, Revealed
from gossipchat.effects import Rename
from gossipchat.errors import StoreError
from gossipchat.store.store import MAX_QUEUED_JOBS, MAX_WAL_BYTES, Store
from gossipchat.types import EntryId
from tests.unit.store import builders
from tests.unit.store.builders import (
    BOB,
    DUE,
    LOBBY,
    BlockingStore,
    make_author,
    make_entry,
    persist_request,
    persist_request_with,
)


def test_runs_are_numbered_as_they_come_and_stored_once(kept: BlockingStore) -> None:
    """In any order, twice in a batch or in two; numbers of known ones stay unused."""
    runs = [kept.ann.compose([make_entry(str(number))] * 2) for number in range(4)]
    assert kept.put(runs[3], runs[3]) == Persisted(1, 1, (1,))
    assert kept.put(runs[1], runs[3], runs[0]) == Persisted(1, 5, (1,))
    assert kept.put(runs[2], runs[0]) == Persisted(1, 11, (1,))
    assert kept.texts() == [*"33110022"]
    assert [line.n for line in kept.messages()] == [1, 2, 5, 6, 9, 10, 11, 12]
    assert kept.reader.batches(kept.ann.feed, 1, 8, 10**6) == runs
    assert kept.restart().last_n == 14
    assert kept.put(runs[0]).first_n == 15


def test_a_run_across_held_ones_is_not_stored(kept: BlockingStore) -> None:
    """Another branch of a cloned pen: whoever hands it on has missed the fork."""
    kept.put(*(kept.ann.compose([make_entry(text)]) for text in "12"))
    with pytest.raises(StoreError, match="another branch"):
        kept.write(*["other"] * 3, by=make_author())
    assert kept.texts() == ["1", "2"]


def test_what_was_said_before_must_be_on_disk(kept: BlockingStore) -> None:
    """A failed own batch takes those with it that chain to it, and only those."""
    kept.write("1", own=True)
    lost = kept.ann.compose([make_entry("lost")])
    with pytest.raises(StoreError, match="previous message"):
        kept.write("2", own=True)
    kept.ann.roll_back(lost)
    kept.write("again", own=True)
    assert kept.texts() == ["1", "again"]


@contextmanager
def writer_held(kept: BlockingStore) -> Iterator[None]:
    """Meanwhile the writing thread waits; then it has all that was asked at once."""
    entered, leave = Event(), Event()

    def hold(outcome: StoreError | None) -> None:
        entered.set()
        leave.wait(builders.TIMEOUT)

    kept.store.remember((), hold)
    assert entered.wait(builders.TIMEOUT)
    yield
    leave.set()


def test_what_arrives_meanwhile_is_one_commit(kept: BlockingStore) -> None:
    made = [
        persist_request(kept.ann.compose([make_entry()]), own=True) for _ in range(5)
    ]
    seen: SimpleQueue[int] = SimpleQueue()
    with writer_held(kept):
        for one in made:
            kept.store.persist(one, lambda _: seen.put(len(kept.messages())))
    assert [seen.get(timeout=builders.TIMEOUT) for _ in made] == [5] * 5


def test_a_disk_that_hangs_is_not_given_more_and_more_facts(
    kept: BlockingStore,
) -> None:
    """Members that come and go would fill the memory meanwhile."""
    refused: list[StoreError | None] = []
    with writer_held(kept):
        for _ in range(MAX_QUEUED_JOBS + 5):
            kept.store.remember((), refused.append)
        assert [type(one) for one in refused] == [StoreError] * 5


@pytest.mark.parametrize(
    "bad", [{"wall_ms": 2**63}, {"text": "\udcff"}, {"nick": None}]
)
def test_a_bad_batch_is_refused_alone(
    kept: BlockingStore, bad: dict[str, object]
) -> None:
    """They were in one commit; each is tried again."""
    one, two = (
        persist_request(kept.ann.compose([make_entry()]), own=True) for _ in range(2)
    )
    outcomes: list[object] = []
    with writer_held(kept):
        for made in (
            one,
            persist_request_with(make_author(BOB).compose([make_entry()]), **bad),
            two,
        ):
            kept.store.persist(made, outcomes.append)
    kept.remember()
    assert isinstance(outcomes.pop(1), StoreError)
    assert outcomes == [Persisted(1, 1), Persisted(1, 2)]
    assert kept.store.ok


def test_a_locked_store_says_so_and_works_again(kept: BlockingStore) -> None:
    """Nobody repeats a fork's new name, so that is made up for."""
    run, branch = kept.write("0", by=make_author(BOB)), make_author(BOB, 8).feed
    with closing(sqlite3.connect(kept.path)) as intruder:
        intruder.execute("BEGIN IMMEDIATE")
        kept.store.rename(Rename(run.feed, branch, 1, run.prev, run.tip))
        with pytest.raises(StoreError, match="locked by another program"):
            kept.write("1", by=make_author(), own=True)
        assert not kept.store.ok
    kept.write("1", own=True)
    assert kept.store.ok and kept.messages()[0].id.feed == branch


def test_closing_answers_all_in_order_and_what_comes_later_too(
    kept: BlockingStore,
) -> None:
    outcomes: list[object] = []
    for number in range(200):
        made = persist_request(kept.ann.compose([make_entry()]), own=number % 3 == 0)
        kept.store.persist(made, outcomes.append)
    kept.store.close()
    assert outcomes == [Persisted(1, n) for n in range(1, 201)]
    assert [*kept.path.parent.iterdir()] == [kept.path], "log folded in"
    for late in (kept.put, kept.remember, partial(kept.search, "word")):
        with pytest.raises(StoreError, match="closed"):
            late()
    assert not kept.store.ok


@pytest.mark.parametrize("gone", ["chat.db", "chat.db-wal"])
def test_nothing_is_acknowledged_into_a_deleted_file(
    kept: BlockingStore, gone: str
) -> None:
    """The system would go on writing, and let go of it all when the node ends."""
    moved = kept.path.with_name(gone).rename(kept.path.with_name("elsewhere"))
    with pytest.raises(StoreError, match="deleted or moved"):
        kept.write("after")
    assert "deleted or moved" in kept.store.failure
    with pytest.raises(StoreError, match="deleted or moved"):  # not the disk's fault
        kept.value("SELECT what FROM fails")
    moved.rename(kept.path.with_name(gone))
    kept.write("put back")
    assert kept.store.ok


def test_the_log_is_folded_in_while_writing_goes_on(kept: BlockingStore) -> None:
    """Or a node that talks for a week would fill the disk with its log."""
    for _ in range(240):
        kept.write(*["x" * 8000] * 16)
    builders.wait_until(lambda: kept.path.stat().st_size > 120 * 16 * 8000)
    assert Path(f"{kept.path}-wal").stat().st_size < MAX_WAL_BYTES * 1.2


def test_a_thread_that_breaks_is_told_of(tmp_path: Path) -> None:
    """Whoever asks it would else wait for ever, at a node that seems well."""
    problems: SimpleQueue[BaseException] = SimpleQueue()
    for asks in ("write", "read"):
        store = Store(tmp_path / f"{asks}.db", problems.put)
        store.open()
        if asks == "write":
            store.remember((), lambda outcome: 1 // 0)  # type: ignore[arg-type]
        else:
            store.read(lambda reader: None, lambda outcome: 1 // 0)  # type: ignore[arg-type]
        assert isinstance(problems.get(timeout=builders.TIMEOUT), ZeroDivisionError)
        assert not store.ok
        store.close()


def test_what_is_dated_ahead_is_shown_once_under_a_new_number(
    kept: BlockingStore,
) -> None:
    """Until then it counts for nothing, not for rooms nor the clock; but it travels."""
    later = make_entry("later", room="#far", target=EntryId(*make_author().feed, 1))
    run = kept.ann.compose([make_entry("now", hlc=1), later])
    kept.persist(persist_request_with(run, due_ms=DUE))
    found, id = kept.restart(), EntryId(*run.feed, 2)
    assert (found.next_due_ms, [*found.rooms], found.highest_hlc) == (DUE, [LOBBY], 1)
    assert len(kept.reader.rooms()) == 1 and kept.reader.message(id) is None
    assert kept.reader.batches(run.feed, 1, 2, 10**6) == [run]
    assert kept.reveal(DUE - 1) == Revealed((), DUE)
    assert kept.reveal(DUE) == Revealed((kept.message(id),), None)
    assert kept.reveal(DUE) == Revealed((), None)
    assert [(line.n, line.text) for line in kept.messages()] == [
        (1, "now"),
        (3, "later"),
    ]
    assert (
        kept.reader.history(None, None, id, 10, False, ["say"]) == kept.messages()[:1]
    )
