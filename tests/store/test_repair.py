"""
Damage on disk: what is kept is compared with what was signed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from gossipchat.chat.events import Line
from gossipchat.errors import StoreDamaged
from gossipchat.log.feed import Feed
from gossipchat.log.run import Run
from gossipchat.replication.events import EntriesLost
from gossipchat.store import search as words
from gossipchat.store.repair import CheckedRuns, check_runs, salvage
from gossipchat.types import EntryId
from tests.store.builders import (
    BOB,
    LOBBY,
    Kept,
    batch,
    index_words,
    opened,
    pen,
    said,
    stored,
)


def five_runs(path: Path) -> list[Run]:
    author = pen()
    runs = [author.compose([said(f"{n}/{i}") for i in range(2)]) for n in range(5)]
    with opened(path) as kept:
        kept.put(*runs)
    return runs


def damage_runs(path: Path, statement: str, *values: object) -> None:
    with sqlite3.connect(path) as database:
        database.execute(statement, values)
    database.close()


def changed(run: Run) -> bytes:
    """One bit of its last text is another."""
    return run.encoded[:-1] + bytes([run.encoded[-1] ^ 1])


def look(kept: Kept) -> tuple[EntriesLost, ...]:
    checked = kept.ask(lambda reader: check_runs(reader, 0, 100))
    assert isinstance(checked, CheckedRuns)
    return checked.damaged


def test_what_is_whole_is_found_whole_step_by_step(tmp_path: Path) -> None:
    """Each step says where the next one goes on; the one after the last, None."""
    five_runs(tmp_path / "chat.db")
    with opened(tmp_path / "chat.db") as kept:
        after: int | None = 0
        steps = []
        while after is not None:
            checked = kept.ask(lambda reader, n=after: check_runs(reader, n, 2))  # type: ignore[misc]
            assert checked.damaged == ()
            steps.append(checked.last_n)
            after = checked.last_n
    assert steps == [3, 7, 9, None]


@pytest.mark.parametrize("number", [0, 2, 4])
def test_a_damaged_run_is_found_given_up_and_taken_again(
    tmp_path: Path, number: int
) -> None:
    """At either end of what is held, or in the middle; its lines stay meanwhile."""
    path = tmp_path / "chat.db"
    runs = five_runs(path)
    run = runs[number]
    damage_runs(
        path, "UPDATE runs SET encoded = ? WHERE first = ?", changed(run), run.first
    )
    feed = Feed(run.feed)
    for each in runs:
        feed.take(each, stored(each).tip)
    with opened(path) as kept:
        (lost,) = look(kept)
        assert feed.lose(lost.first, lost.last, lost.prev, lost.tip)
        before = kept.ask(lambda reader: reader.lines(None, 0, 99))
        assert [line.text for line in before] == [
            f"{n}/{i}" for n in range(5) for i in range(2)
        ]
        more = pen(BOB).compose([said("meanwhile")])
        written = kept.write(batch(more, run))
        assert written.again == (1,), "so nobody is shown it anew"
        feed.take(run, stored(run).tip)
        *after, _ = kept.ask(lambda reader: reader.lines(None, 0, 99))
        assert after == before, "under the numbers that it had"
        assert look(kept) == ()
    (segment,) = feed.segments
    assert (segment.first, segment.last) == (1, 10)


def test_a_token_is_known_of_what_others_brought_back(tmp_path: Path) -> None:
    """Of own words, that is: a database may have been lost, and its node's scripts go
    on with the tokens that they have."""
    ours, theirs = (
        author.compose([said("once", token="only")]) for author in (pen(), pen(BOB))
    )
    with opened(tmp_path / "chat.db", ours.feed.author) as kept:
        kept.put(ours, theirs)
        known = [
            kept.ask(lambda reader, run=run: reader.token(run.feed.author, "only"))  # type: ignore[misc]
            for run in (ours, theirs)
        ]
    assert known == [EntryId(*ours.feed, 1), None]


@pytest.mark.parametrize("encoded", ["x'00'", "zeroblob(length(encoded))"])
def test_any_difference_is_damage(tmp_path: Path, encoded: str) -> None:
    path = tmp_path / "chat.db"
    five_runs(path)
    damage(path, f"UPDATE runs SET encoded = {encoded} WHERE first = 5")  # noqa: S608
    with opened(path) as kept:
        assert [each.first for each in look(kept)] == [5]


# --- Damage beside the runs.


BY_ORDER = "entries_by_order"


def told(kept: Kept) -> tuple[list[Line], list[Line]]:
    """All lines by arrival, and those of a room in the one order."""
    return (
        kept.ask(lambda reader: reader.lines(None, 0, 99)),
        kept.ask(lambda reader: reader.history(LOBBY, None, 99, True)),
    )


def some_talk(path: Path) -> tuple[list[Line], list[Line]]:
    author = pen()
    lines = [said(f"line {n}", hlc=n) for n in range(1, 5)]
    first = author.compose(lines)
    about = said(
        "\N{THUMBS UP SIGN}", kind="react", hlc=9, target=EntryId(*first.feed, 2)
    )
    with opened(path) as kept:
        kept.put(first)
        kept.put(author.compose([about]))
        return told(kept)


def damage(path: Path, *statements: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        for statement in statements:
            database.execute(statement)


@contextmanager
def unseen(path: Path, index: str) -> Iterator[None]:
    """What changes meanwhile, *index* does not hear of."""
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        where = f"FROM sqlite_schema WHERE name = '{index}'"
        row = database.execute(f"SELECT * {where}").fetchone()
        database.execute("PRAGMA writable_schema = ON")
        database.execute(f"DELETE {where}")
    yield
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("PRAGMA writable_schema = ON")
        database.execute("INSERT INTO sqlite_schema VALUES (?, ?, ?, ?, ?)", row)


def test_a_text_that_is_no_text_any_more_hides_no_others(tmp_path: Path) -> None:
    path = tmp_path / "chat.db"
    some_talk(path)
    damage(path, "UPDATE entries SET text = CAST(x'ff41' AS TEXT) WHERE n = 3")
    with opened(path) as kept:
        assert kept.texts()[:4] == ["line 1", "line 2", "\ufffdA", "line 4"]


def search(kept: Kept) -> list[str]:
    found = kept.ask(lambda reader: words.search(reader, "line", None, 9))
    return [line.text for line in found]


def damage_order(path: Path) -> None:
    with unseen(path, BY_ORDER):
        damage(path, "DELETE FROM entries WHERE n = 3")


def damage_words(path: Path) -> None:
    with opened(path) as kept:
        index_words(kept)
    damage(path, "UPDATE words_data SET block = x'0102' WHERE id > 10")


@pytest.mark.parametrize(
    ("damage", "ask"),
    [
        (damage_order, lambda kept: [line.text for line in told(kept)[1]]),
        (damage_words, search),
    ],
    ids=["an index", "words"],
)
def test_what_quick_check_does_not_see_is_moved_aside_at_the_next_start(
    tmp_path: Path, damage: Callable[[Path], None], ask: Callable[[Kept], list[str]]
) -> None:
    """It is found when it is used; nothing is lost."""
    path = tmp_path / "chat.db"
    some_talk(path)
    damage(path)
    with opened(path) as kept, pytest.raises(StoreDamaged, match="start this node"):
        ask(kept)
    with opened(path) as kept:
        assert kept.opening.aside is not None
        kept.put(*salvage(kept.opening.aside, 0, 1 << 20).runs)
        assert [text for text in ask(kept) if text.startswith("line")] == [
            f"line {n}" for n in range(1, 5)
        ]


def test_a_store_that_makes_no_sense_is_moved_aside(tmp_path: Path) -> None:
    """Not even SQLite's complaint can be read."""
    path = tmp_path / "chat.db"
    some_talk(path)
    damaged = "UPDATE sqlite_schema SET sql = 'CREATE ' || CAST(x'afaf' AS TEXT)"
    damage(path, "PRAGMA writable_schema = ON", f"{damaged} WHERE name = 'rooms'")
    with opened(path) as kept:
        assert kept.opening.aside is not None
        assert kept.texts() == []


# --- What can still be read of a damaged file is taken over: nobody else may have it.


PAGE = 4096
COUNT = 300


def full(path: Path) -> list[Run]:
    """A store with ``COUNT`` runs in it, which fill many pages."""
    ann = pen()
    runs = [ann.compose([said(f"{number} " + "x" * 400)]) for number in range(COUNT)]
    with opened(path) as kept:
        kept.put(*runs)
    return runs


def damage_pages(path: Path, *pages: int) -> None:
    """Zero the head of each of *pages*, the first of which is number 1."""
    content = bytearray(path.read_bytes())
    for page in pages:
        content[(page - 1) * PAGE : (page - 1) * PAGE + 200] = bytes(200)
    path.write_bytes(content)


def leaves(path: Path) -> list[int]:
    """The pages at the bottom of the table of runs (SQLite's file format, 1.6)."""
    database = sqlite3.connect(path)
    (root,) = database.execute(
        "SELECT rootpage FROM sqlite_schema WHERE name = 'runs'"
    ).fetchone()
    database.close()
    head = path.read_bytes()[(root - 1) * PAGE : root * PAGE]
    cells = [12 + 2 * cell for cell in range(int.from_bytes(head[3:5]))]
    places = [int.from_bytes(head[cell : cell + 2]) for cell in cells]
    return [int.from_bytes(head[place : place + 4]) for place in places]


def left_in(path: Path) -> list[bytes]:
    """All runs that a damaged file gives, in steps."""
    found, last_n = list[bytes](), 0
    while True:
        step = salvage(path, last_n, 10_000)
        found += [run.encoded for run in step.runs]
        if step.last_n is None:
            return found
        last_n = step.last_n


def test_runs_before_and_behind_a_damaged_page_are_read(tmp_path: Path) -> None:
    """In their order; what stood on that page is all that is missing."""
    path = tmp_path / "chat.db"
    runs = full(path)
    pages = leaves(path)
    assert len(pages) > 20
    damage_pages(path, pages[3], pages[10], pages[11])
    left = left_in(path)
    missing = [n for n, run in enumerate(runs) if run.encoded not in left]
    assert left == [run.encoded for n, run in enumerate(runs) if n not in missing]
    assert 3 <= len(missing) <= 3 * (PAGE // 400)


def test_a_file_that_is_nothing_any_more_gives_nothing(tmp_path: Path) -> None:
    """Nor does one that was moved away; and none is made."""
    path = tmp_path / "chat.db"
    assert left_in(path) == []
    assert not path.exists()
    path.write_bytes(b"\0" * 9999)
    assert left_in(path) == []


def test_rows_that_say_they_are_something_else_are_passed_over(tmp_path: Path) -> None:
    """A bit of a row tells what its columns are."""
    path = tmp_path / "chat.db"
    run = pen().compose([said()])
    database = sqlite3.connect(path)
    database.execute("CREATE TABLE runs (n INTEGER PRIMARY KEY, encoded)")
    database.execute("INSERT INTO runs VALUES (1, CAST(x'ff' AS TEXT)), (2, 7)")
    database.execute("INSERT INTO runs VALUES (3, NULL), (4, ?)", (run.encoded,))
    database.commit()
    database.close()
    assert left_in(path) == [run.encoded]


def test_what_the_schema_says_of_other_tables_may_be_damaged(tmp_path: Path) -> None:
    """SQLite quotes it in what it complains of."""
    path = tmp_path / "chat.db"
    runs = full(path)
    database = sqlite3.connect(path)
    database.execute("PRAGMA writable_schema = ON")
    database.execute(
        "UPDATE sqlite_schema SET sql = 'CREATE TABLE rooms (' || CAST(x'ff' AS TEXT)"
        " WHERE name = 'rooms'"
    )
    database.commit()
    database.close()
    assert left_in(path) == [run.encoded for run in runs]


def test_a_damaged_store_names_the_old_file_until_all_is_taken_over(
    tmp_path: Path,
) -> None:
    """At each start: who is killed half-way goes on."""
    path = tmp_path / "chat.db"
    runs = full(path)
    damage_pages(path, 2)
    with opened(path) as kept:
        damaged = kept.opening.salvage_from
        assert damaged is not None and damaged == kept.opening.aside
    with opened(path) as kept:
        assert (kept.opening.salvage_from, kept.opening.aside) == (damaged, None)
        assert taken_over(kept, damaged) == len(runs)
        kept.store.end_salvage()
    with opened(path) as kept:
        assert kept.opening.salvage_from is None
        assert len(kept.texts()) == len(runs)
    assert damaged.exists()


def taken_over(kept: Kept, damaged: Path) -> int:
    found = [Run.parse(encoded) for encoded in left_in(damaged)]
    kept.put(*found)
    return len(found)
