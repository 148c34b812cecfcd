"""Damage on disk: check, move aside, read what reads, fetch the rest."""

import os
import sqlite3
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest

from gossipchat.errors import StoreCorruptError, StoreError
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Segment
from gossipchat.membership.events import PersistCounter
from gossipchat.replication.events import CorruptionFound
from gossipchat.store.database import SCHEMA_VERSION, get_mark
from gossipchat.store.repair import salvage, verify_batches
from tests.unit.store.builders import (
    LOBBY,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    persist_request_with,
    wait_until,
)

PAGE = 4096
UNREADABLE = Path("/proc/self/mem")
"""Reading its first bytes is an input/output error, as of a bad sector."""


@pytest.fixture
def runs(kept: BlockingStore) -> list[Batch]:
    """300 in the store, which fill many pages."""
    made = [
        kept.ann.compose([make_entry("line " + "x" * 400, hlc=n)]) for n in range(300)
    ]
    kept.put(*made)
    return made


def look(kept: BlockingStore) -> tuple[CorruptionFound, ...]:
    return kept.read(lambda reader: (*chain(*verify_batches(reader, 999)),))


def left_in(path: Path | None) -> list[Batch]:
    return [*chain(*salvage(path))] if path else []


def test_what_is_whole_is_found_whole_step_by_step(
    kept: BlockingStore, runs: list[Batch]
) -> None:
    for _ in range(6):
        kept.write(*["long"] * 256)
    assert [*verify_batches(kept.reader, 64)] == [[]] * 2
    assert [*verify_batches(kept.reader, 9999)] == [[]] * 12


FLIPPED = "CAST(substr(encoded, 1, length(encoded) - 1) || '!' AS BLOB)"


@pytest.mark.parametrize(
    ("seq", "rot"), [(1, FLIPPED), (300, FLIPPED), (5, "x'00'"), (5, "zeroblob(600)")]
)
def test_a_rotten_run_is_taken_again_and_its_lines_stay(
    kept: BlockingStore, runs: list[Batch], seq: int, rot: str
) -> None:
    before, run = kept.messages(), runs[seq - 1]
    kept.restart(f"UPDATE runs SET encoded = {rot} WHERE first = {seq}")
    assert look(kept) == (CorruptionFound(run.feed, Segment.of(run)),)
    assert kept.put(run).already_stored == (0,), "so nobody is shown it anew"
    assert (look(kept), kept.messages()) == ((), before)
    assert kept.restart().salvage_from is None


def test_a_text_that_is_no_text_any_more_hides_no_others(kept: BlockingStore) -> None:
    kept.write("1", "2", "3")
    kept.restart("UPDATE entries SET text = CAST(x'ff41' AS TEXT) WHERE n = 2")
    assert kept.texts() == ["1", "\ufffdA", "3"]


INDEX = "FROM sqlite_schema WHERE name = 'entries_by_order'"
UNSEEN = {
    "tip": ["UPDATE runs SET tip = zeroblob(32) WHERE first = 5"],
    "place": ["UPDATE runs SET last = 7 WHERE first = 5"],
    "words": ["UPDATE words_data SET block = x'0102' WHERE id > 10"],
    "index": [
        f"CREATE TABLE hidden AS SELECT * {INDEX}; DELETE {INDEX}",
        "DELETE FROM entries WHERE n = 3",
        "INSERT INTO sqlite_schema SELECT * FROM hidden",
    ],
}


@pytest.mark.parametrize("what", UNSEEN)
def test_damage_that_is_met_in_use_moves_the_file_aside_at_the_next_start(
    kept: BlockingStore, runs: list[Batch], what: str
) -> None:
    kept.wait_for_index()
    found = kept.restart(*UNSEEN[what])
    # later ones see more at the start
    if sqlite3.sqlite_version_info < (3, 44) or not found.salvage_from:
        with pytest.raises(StoreCorruptError, match="restart the node"):
            look(kept)
            kept.search("line")
            kept.read(
                lambda reader: reader.history(LOBBY, None, None, 999, False, None)
            )
        kept.restart()
    assert left_in(kept.state.salvage_from) == runs


def test_what_is_said_is_kept_though_words_cannot_be_indexed(
    kept: BlockingStore,
) -> None:
    kept.restart("DROP VIEW searched")
    first = kept.write("1", own=True)
    wait_until(lambda: get_mark(kept.reader.database, "damaged"))
    assert kept.store.ok
    assert [first, kept.write("2", own=True)] == left_in(kept.restart().salvage_from)


def test_what_can_not_be_read_is_blamed_on_the_disk(kept: BlockingStore) -> None:
    """SQLite calls it malformed; a restart, or a backup put there, would not help."""

    def meet_it(reader: object) -> None:
        corrupt = sqlite3.DatabaseError("malformed")
        corrupt.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        raise corrupt

    kept.store.path = UNREADABLE
    for _ in range(2):
        with pytest.raises(StoreError, match="dmesg"):
            kept.read(meet_it)
    assert kept.restart().salvage_from is None


def test_what_is_older_or_makes_no_sense_is_set_aside_and_read(
    kept: BlockingStore,
) -> None:
    """Not even SQLite's complaint can be read of the second."""
    kept.remember(PersistCounter("clock", 5))
    run, found = (
        kept.write("1"),
        kept.restart(f"PRAGMA user_version = {SCHEMA_VERSION - 1}"),
    )
    assert "older gossipchat" in found.recovery_notice and ".db.old-" in str(
        found.salvage_from
    )
    assert (left_in(found.salvage_from), found.counters) == ([run], {"clock": 5})
    nonsense = "sql = 'CREATE ' || CAST(x'afaf' AS TEXT) WHERE name = 'rooms'"
    run, found = kept.write("2"), kept.restart(f"UPDATE sqlite_schema SET {nonsense}")
    assert (left_in(found.salvage_from), kept.texts()) == ([run], [])
    assert (
        f"is corrupt and has been moved to {found.salvage_from}"
        in found.recovery_notice
    )


def test_nonsense_about_members_keeps_nothing_else_from_being_read(
    kept: BlockingStore,
) -> None:
    kept.remember(PersistCounter("clock", 5))
    odd = "INSERT INTO facts VALUES ('member', 1, 1, '[1]')"
    run, found = kept.write("1"), kept.restart(odd)
    assert (left_in(found.salvage_from), found.counters) == ([run], {"clock": 5})


def test_a_rotten_line_that_waits_for_its_time_is_damage(kept: BlockingStore) -> None:
    """Or all that are due behind it would wait for ever."""
    kept.persist(
        persist_request_with(run := kept.ann.compose([make_entry()]), due_ms=WALL)
    )
    kept.restart("UPDATE future SET line = x'c1'")
    assert kept.reveal(WALL).next_due_ms is None
    assert left_in(kept.restart().salvage_from) == [run]


def test_a_store_cut_short_begins_anew(kept: BlockingStore, runs: list[Batch]) -> None:
    kept.store.close()
    os.truncate(kept.path, 60 * PAGE)
    assert kept.restart().salvage_from is not None
    kept.write("anew")
    assert kept.texts() == ["anew"]


def test_all_but_its_damaged_pages_is_read_of_a_file(
    kept: BlockingStore, runs: list[Batch]
) -> None:
    """It is not changed, and named at each start until that is done."""
    kept.store.close()
    content = bytearray(kept.path.read_bytes())
    for at in {content.rindex(runs[n].encoded) // PAGE * PAGE for n in (30, 80, 86)}:
        content[at : at + PAGE] = bytes(PAGE)
    number = content.rindex(b"\x81\x17", 0, content.rindex(runs[150].encoded))
    content[number] = 255  # row 151 says that it is row 16,279
    kept.path.write_bytes(content)
    found = kept.restart()
    assert found.salvage_from == kept.path.with_name("chat.db.damaged-20260921-141320")
    assert not found.feeds and found.last_n >= WALL // 1000, "no number is given twice"
    assert left_in(found.salvage_from) == [r for r in runs if r.encoded in content]
    again = kept.restart()
    assert (again.salvage_from, again.recovery_notice) == (found.salvage_from, "")
    kept.store.end_salvage()
    assert kept.restart().salvage_from is None
    assert found.salvage_from.read_bytes() == content


def test_a_file_that_is_nothing_any_more_gives_nothing(tmp_path: Path) -> None:
    """Nor does one that was moved away; and none is made."""
    path = tmp_path / "chat.db"
    assert left_in(path) == []
    assert not path.exists()
    path.write_bytes(b"\0" * 9999)
    assert left_in(path) == []


def test_rows_that_say_they_are_something_else_are_passed_over(tmp_path: Path) -> None:
    """A bit of a row tells what its columns are."""
    path, run = tmp_path / "chat.db", make_author().compose([make_entry()])
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE runs (n INTEGER PRIMARY KEY, encoded)")
        database.execute("INSERT INTO runs VALUES (1, CAST(x'ff' AS TEXT)), (2, 7)")
        database.execute("INSERT INTO runs VALUES (3, NULL), (4, ?)", (run.encoded,))
    assert left_in(path) == [run]
