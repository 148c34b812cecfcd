"""
What is too old or too much goes, and the floors say so.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from queue import SimpleQueue

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.chat.messages import AuthorIntroduction as Hello
from gossipchat.effects import Rename
from gossipchat.errors import StoreError
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Segment, branch_of
from gossipchat.log.run import Run
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.retention import DAY_MS, MAX_DAYS, Quotas, fair_share
from gossipchat.store.search import search
from gossipchat.store.store import Store
from gossipchat.types import EntryId, FeedId
from tests.store.builders import (
    ANN,
    BOB,
    LOBBY,
    PATIENCE_S,
    WALL,
    Kept,
    index_words,
    opened,
    pen,
    raised,
    said,
    stored,
)

DAY = 24 * 3600


def diary(days: int) -> list[Run]:
    """One run a day, the last one today."""
    by = pen()
    return [
        by.compose([said(f"day {day}", wall_ms=WALL - (days - day) * DAY * 1000)] * 2)
        for day in range(1, days + 1)
    ]


def trim(kept: Kept, config: StoreConfig) -> list[FloorRaised]:
    """Until nothing more goes."""
    floors: list[FloorRaised] = []
    while step := _step(kept, config):
        floors += step
    return floors


def _step(kept: Kept, config: StoreConfig) -> Sequence[FloorRaised]:
    answers: SimpleQueue[tuple[FloorRaised, ...] | StoreError] = SimpleQueue()
    kept.store.trim(config, WALL, answers.put)
    return raised(answers.get(timeout=PATIENCE_S))


def floors_of(path: Path) -> tuple[dict[FeedId, int], dict[FeedId, list[Segment]]]:
    store = Store(path)
    found = store.open()
    store.close()
    return found.floors, found.feeds


def test_everything_is_kept_by_default(tmp_path: Path) -> None:
    with opened(tmp_path / "chat.db") as kept:
        kept.put(*diary(1000)[:10])
        assert trim(kept, StoreConfig()) == []
        assert len(kept.texts()) == 20


def test_what_is_too_old_goes_and_the_floor_outlives_a_restart(tmp_path: Path) -> None:
    """The floor is told with the hash that the rest chains to."""
    path = tmp_path / "chat.db"
    runs = diary(10)
    feed = runs[0].feed
    with opened(path) as kept:
        kept.put(*runs)
        floors = trim(kept, StoreConfig(max_age=3.5 * DAY))
        assert floors[-1] == FloorRaised(feed, 12, stored(runs[5]).tip)
        assert kept.texts() == [f"day {day}" for day in range(7, 11) for _ in range(2)]
    floors_found, feeds = floors_of(path)
    assert floors_found == {feed: 12}
    (segment,) = feeds[feed]
    assert (segment.first, segment.prev) == (13, stored(runs[5]).tip)


def test_rules_of_rooms_outlive_the_lines_of_their_time(tmp_path: Path) -> None:
    path, by = tmp_path / "chat.db", pen()
    old = WALL - 30 * DAY * 1000
    with opened(path) as kept:
        kept.put(by.compose([said("+m", kind="mode", wall_ms=old), said(wall_ms=old)]))
        kept.put(by.compose([said("+t", kind="mode"), said()]))
        trim(kept, StoreConfig(max_age=10 * DAY))
        assert kept.texts() == ["+t", "hello"]
    with opened(path) as kept:
        assert [rule.text for rule in kept.opening.rules] == ["+m", "+t"]


def test_an_own_feed_goes_on_when_all_of_it_is_gone(tmp_path: Path) -> None:
    """The chain does, even if nothing of it is kept any more."""
    path = tmp_path / "chat.db"
    author = pen()
    with opened(path) as kept:
        old = author.compose([said("old", wall_ms=1000)])
        kept.put(old, own=True)
        assert trim(kept, StoreConfig(max_age=DAY)) != []
        kept.put(author.compose([said("new")]), own=True)
        assert kept.texts() == ["new"]
    assert floors_of(path)[0] == {old.feed: 1}


def test_a_flood_deletes_nothing_but_itself(tmp_path: Path) -> None:
    """However new it is, and however old what others said; after a restart, too."""
    path, limit = tmp_path / "chat.db", StoreConfig(max_bytes=400_000)
    with opened(path) as kept:
        old = WALL - 9 * DAY * 1000
        kept.put(pen().compose([said(f"minutes {n}", wall_ms=old) for n in range(9)]))
        floods = [pen(BOB), pen(Ed25519PrivateKey.generate())]
        for _ in range(60):
            kept.put(*(one.compose([said("x" * 8000)]) for one in floods))
    with opened(path) as kept:
        floors = trim(kept, limit)
        assert {floor.feed for floor in floors} == {one.feed for one in floods}
        texts = kept.texts()
        assert texts[:9] == [f"minutes {n}" for n in range(9)]
        assert 10 < len(texts) < 60


@given(st.lists(st.integers(0, 10**6), min_size=1), st.integers(1, 10**7))
def test_who_has_most_gives_until_all_have_the_same(
    sizes: list[int], excess: int
) -> None:
    """No more than is needed, to a byte each."""
    share = fair_share(sizes, excess)
    given = sum(max(0, size - share) for size in sizes)
    assert given >= min(excess, sum(sizes))
    assert share == 0 or given < excess + len(sizes)


def test_of_too_much_what_came_first_goes_first(tmp_path: Path) -> None:
    """Where all have said as much; the database stays below its limit."""
    path = tmp_path / "chat.db"
    ann, bob = pen(ANN), pen(BOB)
    with opened(path) as kept:
        for number in range(60):
            for author in (ann, bob):
                kept.put(author.compose([said(f"{number} " + "x" * 4000)]))
        floors = trim(kept, StoreConfig(max_bytes=400_000))
        assert {floor.feed for floor in floors} == {ann.feed, bob.feed}
        left = [int(text.split()[0]) for text in kept.texts()]
        assert left == sorted(left)
        assert left[-1] == 59
        assert 10 < len(left) < 60
        assert trim(kept, StoreConfig(max_bytes=400_000)) == []


@pytest.mark.parametrize(
    "config",
    [StoreConfig(max_bytes=300_000), StoreConfig(author_bytes_a_day=100_000)],
    ids=["size", "quota"],
)
def test_what_is_oldest_goes_first_though_it_came_last(
    tmp_path: Path, config: StoreConfig
) -> None:
    """Who joins gets the newest first, and the past from its beginning."""
    ann, hour = pen(), 3_600_000
    runs = [
        ann.compose([said(f"{n} " + "x" * 4000, wall_ms=WALL - (60 - n) * hour // 20)])
        for n in range(60)
    ]
    with opened(tmp_path / "chat.db") as kept:
        kept.put(*runs[55:])
        kept.put(*runs[:55])
        floors = trim(kept, config)
        left = sorted(int(text.split()[0]) for text in kept.texts())
        assert left == [*range(60 - len(left), 60)]
        assert 10 < len(left) < 50
        assert floors[-1].floor == 60 - len(left)


def test_who_adds_more_than_a_quota_loses_its_own_oldest(tmp_path: Path) -> None:
    """And nobody else anything."""
    ann, bob = pen(ANN), pen(BOB)
    with opened(tmp_path / "chat.db") as kept:
        kept.put(bob.compose([said("quiet")]))
        for number in range(50):
            kept.put(ann.compose([said(f"{number} " + "x" * 4000)]))
        floors = trim(kept, StoreConfig(author_bytes_a_day=100_000))
        assert {floor.feed for floor in floors} == {ann.feed}
        assert kept.store.said_today == 0
        texts = kept.texts()
        assert texts[0] == "quiet"
        assert texts[-1].startswith("49 ")
        assert 20 <= len(texts) <= 27


def test_what_a_full_disk_refused_again_and_again_is_no_flood(tmp_path: Path) -> None:
    """It was said once: its author loses nothing when there is room again."""
    ann = pen()
    with opened(tmp_path / "chat.db") as kept:
        kept.put(ann.compose([said("long ago")]))
        writer = kept.store._tables
        (pages,) = writer.database.execute("PRAGMA page_count").fetchone()
        writer.database.execute(f"PRAGMA max_page_count = {pages}")
        run = ann.compose([said("x" * 4000)] * 8)
        for own in (False, True) * 5:
            with pytest.raises(StoreError, match="is full"):
                kept.put(run, own=own)
        writer.database.execute("PRAGMA max_page_count = 100000")
        kept.put(run)
        assert trim(kept, StoreConfig(author_bytes_a_day=100_000)) == []
        assert kept.store.said_today == 0
        assert kept.texts()[0] == "long ago"


def test_what_is_said_here_is_counted_and_kept(tmp_path: Path) -> None:
    """A quota is for others; but they have it, too, so a person is to know."""
    with opened(tmp_path / "chat.db") as kept:
        run = pen().compose([said("x" * 4000)])
        kept.put(run, own=True)
        assert trim(kept, StoreConfig(author_bytes_a_day=100)) == []
        assert kept.store.said_today == len(run.encoded)


def test_who_can_be_written_to_is_known_when_their_opening_is_gone(
    tmp_path: Path,
) -> None:
    """The newest that was removed counts, until a newer one is held."""
    path = tmp_path / "chat.db"
    pens = [pen(ANN, epoch) for epoch in (9, 3, 6)]

    def known() -> str:
        with opened(path) as kept:
            (one,) = kept.opening.known
        assert one.opening is not None
        return one.opening.name

    with opened(path) as kept:
        for day, by in enumerate(pens, 1):
            told = msgpack.encode(Hello(f"ann {day}"))
            wall_ms = WALL - (10 - day) * DAY_MS
            hello = Entry(wall_ms << 16, wall_ms, (), "open", told)
            kept.put(by.compose([hello, said(wall_ms=wall_ms)]))
        trim(kept, StoreConfig(max_age=7.5 * DAY))
        assert len(kept.texts()) == 1
    assert known() == "ann 3"
    with opened(path) as kept:
        trim(kept, StoreConfig(max_age=DAY))
        assert kept.texts() == []
    assert known() == "ann 3"


def test_words_of_what_is_gone_are_not_found(tmp_path: Path) -> None:
    """Nor do they stay in the index."""
    with opened(tmp_path / "chat.db") as kept:
        kept.put(*diary(10))
        index_words(kept)
        trim(kept, StoreConfig(max_age=3.5 * DAY))
        found = kept.ask(lambda reader: search(reader, "day", None, 50))
        assert len(found) == 8
        held = kept.ask(
            lambda reader: reader.database.execute(
                "SELECT count(*) FROM words WHERE words MATCH 'day'"
            ).fetchone()
        )
        assert held == (8,)


def test_a_long_past_that_comes_at_once_is_no_flood(tmp_path: Path) -> None:
    """Who joins late keeps all of it: a quota is of what was said in a day."""
    with opened(tmp_path / "chat.db") as kept:
        kept.put(*diary(30))
        assert trim(kept, StoreConfig(author_bytes_a_day=1000)) == []
        assert len(kept.texts()) == 60


def test_what_is_dated_ahead_counts_as_of_today(tmp_path: Path) -> None:
    """Or a flood could be spread over days to come."""
    ann = pen()
    with opened(tmp_path / "chat.db") as kept:
        for day in range(50):
            wall_ms = WALL + day * DAY_MS
            kept.put(ann.compose([said("x" * 4000, wall_ms=wall_ms)]))
        assert trim(kept, StoreConfig(author_bytes_a_day=100_000)) != []


def test_a_quota_counts_days_and_remembers_only_so_many() -> None:
    quotas = Quotas()
    author = pen().feed.author
    for hour in range(36):
        quotas.add(author, 10, hour * DAY_MS // 24)
    assert not quotas.said, "it counts when it is on disk"
    quotas.commit()
    assert quotas.said == {(author, 0): 240, (author, 1): 120}
    for day in range(2, MAX_DAYS + 1):
        quotas.add(author, 10, day * DAY_MS)
    quotas.commit()
    assert len(quotas.said) == MAX_DAYS and (author, 0) not in quotas.said


# --- A feed that turns out to have branches: its rows get another name.


def branch(run: Run) -> FeedId:
    return branch_of(run.signed, run.first, stored(run).tip)


def wish(run: Run, **changes: object) -> Rename:
    """Let *run*, and what follows it, be a branch."""
    tip = stored(run).tip
    fields = {"first": run.first, "prev": run.prev, "tip": tip} | changes
    return Rename(run.feed, branch(run), **fields)  # type: ignore[arg-type]


def settle(kept: Kept) -> None:
    """Until the writer has done all that it was given."""
    kept.remember()


def test_what_follows_a_fork_is_found_under_its_new_name_alone(tmp_path: Path) -> None:
    """Lines, ids, runs and their order; the lines are marked, their n stays."""
    path = tmp_path / "chat.db"
    author = pen()
    runs = [author.compose([said(f"{n}/{i}") for i in range(2)]) for n in range(3)]
    with opened(path) as kept:
        kept.put(*runs)
        name = branch(runs[1])
        kept.store.rename(wish(runs[1]))
        settle(kept)
        lines = kept.ask(lambda reader: reader.lines(LOBBY, 0, 10))
        assert [line.n for line in lines] == [1, 2, 3, 4, 5, 6]
        assert [line.fork for line in lines] == [False] * 2 + [True] * 4
        assert {line.id.feed for line in lines[2:]} == {name}
        moved = kept.line(EntryId(*author.feed, 3))
        assert moved is not None and moved.id == EntryId(*name, 3)
        loaded = kept.ask(lambda reader: reader.runs(name, 1, 9, 1 << 20))
        assert loaded == runs[1:]
        assert {(run.feed, run.signed) for run in loaded} == {(name, author.feed)}
    found = Store(path).open()
    assert found.signed == {name: author.feed}
    (trunk,), (tail,) = found.feeds[author.feed], found.feeds[name]
    assert (trunk.first, trunk.last, tail.first, tail.last) == (1, 2, 3, 6)
    assert tail.prev == trunk.tip


def test_the_other_branch_is_kept_beside_it(tmp_path: Path) -> None:
    """Under the same numbers."""
    ann, twin = pen(), pen()
    with opened(tmp_path / "chat.db") as kept:
        ours, theirs = ann.compose([said("ours")]), twin.compose([said("theirs")])
        kept.put(ours)
        kept.store.rename(wish(ours))
        kept.put(theirs.named(branch(theirs)))
        assert sorted(kept.texts()) == ["ours", "theirs"]


@pytest.mark.parametrize("changes", [{"tip": bytes(32)}, {"prev": b"p" * 32}])
def test_a_wish_about_another_branch_changes_nothing(
    tmp_path: Path, changes: dict[str, bytes]
) -> None:
    """It is told what it was about: numbers alone don't tell branches apart."""
    author = pen()
    with opened(tmp_path / "chat.db") as kept:
        runs = [author.compose([said(str(n))]) for n in range(2)]
        kept.put(*runs)
        kept.store.rename(wish(runs[1], **changes))
        kept.store.rename(Rename(branch(runs[0]), author.feed, 1, bytes(32)))
        settle(kept)
        lines = kept.ask(lambda reader: reader.lines(LOBBY, 0, 10))
        assert {line.id.feed for line in lines} == {author.feed}


def test_a_branch_may_turn_out_to_go_on_another(tmp_path: Path) -> None:
    """What came before its beginning gets the name that it belongs to."""
    author = pen()
    runs = [author.compose([said(str(n))]) for n in range(3)]
    with opened(tmp_path / "chat.db") as kept:
        kept.put(runs[0], runs[2])
        aside = branch(runs[2])
        kept.store.rename(wish(runs[2]))
        kept.put(runs[1])
        kept.store.rename(Rename(aside, author.feed, 3, runs[2].prev))
        settle(kept)
        lines = kept.ask(lambda reader: reader.lines(LOBBY, 0, 10))
        assert [line.fork for line in lines] == [False] * 3
        assert {line.id.feed for line in lines} == {author.feed}
