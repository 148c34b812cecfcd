"""What is too old or too much goes, and the floors say so."""

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.chat.messages import AuthorIntroduction as Hello
from gossipchat.errors import StoreError
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.replication.events import FloorRaised
from gossipchat.store.retention import DAY_MS, MAX_TRACKED_DAYS, Retention, fair_share
from tests.unit.store.builders import (
    ANN,
    BOB,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    open_store,
)

DAY = 24 * 3600
LONG = " " + "x" * 4000


def diary(kept: BlockingStore, days: int) -> list[Batch]:
    """One run a day, the last one today."""
    agos = reversed(range(days))
    return [
        kept.write(*[make_entry(f"day {n}", wall_ms=WALL - n * DAY_MS)] * 2)
        for n in agos
    ]


def test_a_long_past_that_comes_at_once_is_kept_and_no_flood(
    kept: BlockingStore,
) -> None:
    diary(kept, 400)
    assert kept.trim() == kept.trim(author_bytes_per_day=1000) == []
    assert len(kept.texts()) == 800


def test_what_is_too_old_goes_with_its_words_and_the_floor_stays(
    kept: BlockingStore,
) -> None:
    """The floor is told with the hash that the rest chains to, and never sinks."""
    runs = diary(kept, 300)
    feed, tip = kept.ann.feed, runs[-3].tip
    kept.wait_for_index()
    assert kept.trim(max_age=1.5 * DAY)[-1] == FloorRaised(feed, 596, tip)
    kept.put(runs[0])  # as one that was on its way meanwhile
    assert kept.trim(max_age=1.5 * DAY) == [FloorRaised(feed, 596, tip)]
    assert kept.texts() == kept.search("day") == ["day 1", "day 1", "day 0", "day 0"]
    assert kept.value("SELECT count(*) FROM words('day')") == 4
    assert (held := kept.restart().feeds[feed]).floor == 596
    assert [(one.first, one.prev) for one in held.segments] == [(597, tip)]


def test_numbers_of_what_has_gone_are_not_given_again_after_a_crash(
    kept: BlockingStore,
) -> None:
    kept.write(make_entry(wall_ms=1000))
    kept.trim(max_age=DAY)
    kept.value(f"VACUUM INTO '{kept.path}.copy'")
    with open_store(kept.path.with_suffix(".db.copy")) as again:
        assert again.state.last_n == 1


def test_rules_of_rooms_and_an_own_feed_outlive_all_their_lines(
    kept: BlockingStore,
) -> None:
    kept.write(
        make_entry("+m", kind="mode", wall_ms=1000), make_entry(wall_ms=1000), own=True
    )
    kept.trim(max_age=DAY)
    kept.restart()
    kept.write(make_entry("+t", kind="mode"), own=True)
    assert kept.texts() == ["+t"]
    assert [rule.text for rule in kept.restart().rules] == ["+m", "+t"]


def test_a_flood_deletes_nothing_but_itself(kept: BlockingStore) -> None:
    """However new it is, and however old what others said; after a restart, too."""
    kept.write(make_entry("minutes", wall_ms=1000))
    floods = [make_author(BOB), make_author(Ed25519PrivateKey.generate())]
    for number in range(120):
        kept.write(f"{number}{LONG}", by=floods[number % 2])
    kept.restart()
    floors = kept.trim(max_bytes=400_000)
    assert {floor.feed for floor in floors} == {one.feed for one in floods}
    first, *left = (text.split()[0] for text in kept.texts())
    assert first == "minutes" and 10 < len(left) < 60 and left[-2:] == ["118", "119"]


@given(st.lists(st.integers(0, 10**6), min_size=1), st.integers(1, 10**7))
def test_who_has_most_gives_until_all_have_the_same(
    sizes: list[int], excess: int
) -> None:
    """No more than is needed, to a byte each."""
    share = fair_share(sizes, excess)
    given = sum(max(0, size - share) for size in sizes)
    assert given >= min(excess, sum(sizes))
    assert share == 0 or given < excess + len(sizes)


@pytest.mark.parametrize(
    "limit", [{"max_bytes": 300_000}, {"author_bytes_per_day": 100_000}]
)
def test_what_is_oldest_goes_first_though_it_came_last(
    kept: BlockingStore, limit: dict[str, int]
) -> None:
    """Who joins gets the newest first, and the past from its beginning."""
    pens = [make_author(epoch=1)] * 50 + [make_author(epoch=2)] * 10
    entries = [make_entry(f"{n}{LONG}", wall_ms=WALL - 60 + n) for n in range(60)]
    runs = [by.compose([entry]) for by, entry in zip(pens, entries, strict=True)]
    kept.put(*runs[55:], *runs[:55])
    floor = kept.trim(**limit)[-1].floor
    assert sorted(int(text.split()[0]) for text in kept.texts()) == [*range(floor, 60)]
    assert 10 < floor < 50


def test_who_adds_more_than_a_quota_loses_its_own_oldest(kept: BlockingStore) -> None:
    """What is dated ahead counts as of today, or a flood could be spread over days."""
    kept.write("quiet", by=make_author(BOB))
    for day in range(50):
        kept.write(make_entry(f"{day}{LONG}", wall_ms=WALL + day * DAY_MS))
    floors = kept.trim(author_bytes_per_day=100_000)
    assert ({one.feed for one in floors}, kept.store.local_bytes_today) == (
        {make_author().feed},
        0,
    )
    first, *between, last = kept.texts()
    assert (first, last) == ("quiet", f"49{LONG}") and 18 <= len(between) <= 25


def test_what_a_full_disk_refused_again_and_again_is_no_flood(
    kept: BlockingStore,
) -> None:
    """It was said once: its author loses nothing when there is room again."""
    kept.write("long ago")
    kept.wait_for_index()  # the writer rests from now on
    kept.remember()
    writer = kept.store._tables
    (pages,) = writer.database.execute("PRAGMA page_count").fetchone()
    writer.database.execute(f"PRAGMA max_page_count = {pages}")
    run = kept.ann.compose([make_entry("x" * 4000)] * 8)
    for own in (False, True) * 5:
        with pytest.raises(StoreError, match="is full"):
            kept.put(run, own=own)
    writer.database.execute("PRAGMA max_page_count = 100000")
    kept.put(run)
    assert kept.trim(author_bytes_per_day=100_000) == []
    assert kept.store.local_bytes_today == 0
    assert kept.texts()[0] == "long ago"


def test_what_is_said_here_is_counted_and_kept(kept: BlockingStore) -> None:
    """A quota is for others; but they have it, too, so a person is to know."""
    run = kept.write(LONG, own=True)
    assert kept.trim(author_bytes_per_day=100) == []
    assert kept.store.local_bytes_today == len(run.encoded)


def test_an_author_s_newest_opening_is_known_when_its_run_is_gone(
    kept: BlockingStore,
) -> None:
    for ms in (1, 3, 2):
        told = msgpack.encode(Hello(f"ann {ms}"))
        kept.write(Entry(ms << 16, ms, (), "open", told), by=make_author(ANN, ms))
    assert len(kept.trim(max_age=DAY)) == 3
    assert kept.restart().introductions == [
        (make_author().feed.author, Hello("ann 3"), 3 << 16)
    ]


def test_a_quota_counts_days_and_remembers_only_so_many(kept: BlockingStore) -> None:
    quotas = Retention(kept.reader.database)
    author = make_author().feed.author
    for hour in range(36):
        quotas.add(author, 10, hour * DAY_MS // 24)
    assert not quotas.daily_bytes, "it counts when it is on disk"
    quotas.commit()
    assert quotas.daily_bytes == {(author, 0): 240, (author, 1): 120}
    for day in range(2, MAX_TRACKED_DAYS + 1):
        quotas.add(author, 10, day * DAY_MS)
    quotas.commit()
    assert (
        len(quotas.daily_bytes) == MAX_TRACKED_DAYS
        and (author, 0) not in quotas.daily_bytes
    )
