"""Tests for the state that is loaded at startup, and for files that are rejected."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import StorageError
from gossipchat.base.types import MAX_SEQ, Address, NodeName
from gossipchat.chat.storage.engine.database import check_sqlite_version, prepare
from gossipchat.chat.storage.messages.conversations import (
    MAX_CONVERSATIONS,
    summarize_conversations,
)
from gossipchat.chat.storage.schema import SCHEMA_VERSION
from gossipchat.chat.storage.writing.facts import trim_members
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.membership.events import (
    ForgetMember,
    PersistCounter,
    PersistMember,
)
from gossipchat.cluster.membership.remembered import MAX_MEMBERS
from tests.unit.chat.storage.builders import (
    ANN,
    BOB,
    WALL,
    BlockingStorage,
    call_and_wait,
    make_author,
    make_entry,
    persist_request_with,
)

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
ANN_KEY = make_author(ANN).feed.author
BOB_KEY = make_author(BOB).feed.author


def member(name: str, wall_ms: int = WALL) -> PersistMember:
    return PersistMember(
        name=NodeName(name), address=Address("::1", 1), key=ANN_KEY, wall_ms=wall_ms
    )


def test_new_database_is_empty_and_accessible_only_to_its_owner(
    storage: BlockingStorage,
) -> None:
    assert not storage.state.feeds
    assert not storage.state.members
    assert storage.state.last_n == 0
    modes = [file.stat().st_mode & 0o777 for file in storage.path.parent.iterdir()]
    assert modes == [0o600] * 5


@pytest.mark.parametrize("seed", range(5))
def test_feeds_are_restored_with_their_gaps_in_order_of_first_arrival(
    storage: BlockingStorage, seed: int
) -> None:
    rng = Random(seed)
    expected = []
    for author, stored_count in [
        (make_author(ANN, 2**64 - 1), 9),
        (make_author(BOB, 0), 12),
        (make_author(ANN, 5), 5),
    ]:
        batches = [
            author.compose([make_entry()] * rng.randint(1, 3)) for _ in range(12)
        ]
        feed = Feed(author.feed)
        for batch in rng.sample(batches, stored_count):
            feed.add(Segment.of(batch))
            storage.put(batch)
        expected.append((author.feed, list(feed.segments)))

    feeds = storage.restart().feeds.values()

    assert [(feed.id, list(feed.segments)) for feed in feeds] == expected


def test_arrival_numbers_continue_after_a_crash(storage: BlockingStorage) -> None:
    batch = storage.ann.compose([make_entry("1"), make_entry()])
    storage.persist(persist_request_with(batch, is_withheld=True))

    state = storage.restart("REPLACE INTO marks VALUES ('open', 1), ('n', 0)")

    assert storage.texts() == ["1"]
    assert state.last_n == 2


def test_arrival_numbers_do_not_overflow_after_a_batch_with_the_maximum_sequence(
    storage: BlockingStorage,
) -> None:
    """SQLite converts an integer sum to a float if it overflows."""
    storage.restart("UPDATE marks SET value = 1500 WHERE what = 'n'")
    storage.write("last", by=storage.ann.for_register(7, MAX_SEQ))

    assert storage.restart().last_n == 1501


@pytest.mark.full
def test_number_of_rooms_is_limited_in_the_room_list(
    storage: BlockingStorage,
) -> None:
    """The list has the rooms that were active most recently."""
    names = [f"#{number:05}" for number in range(MAX_CONVERSATIONS + 256)]
    for chunk in batched(names, 256):
        storage.write(*(make_entry(room=name) for name in chunk))

    listed = summarize_conversations(storage.reader, scope=None)
    assert [summary.conversation.id for summary in listed] == names[256:]


def test_highest_order_key_of_the_node_survives_a_restart_whatever_the_time(
    storage: BlockingStorage,
) -> None:
    for key in (9, 5):
        request = persist_request_with(
            storage.ann.compose([make_entry(order_key=2**64 - 1)])
        )
        storage.persist(replace(request, highest_order_key=key))

    assert storage.restart(wall_ms=0).highest_order_key == 9


def test_latest_members_and_counters_are_restored(storage: BlockingStorage) -> None:
    """Members never expire, and a name can contain any bytes."""
    ten_years_ago_ms = WALL - 3650 * 24 * 3600 * 1000
    departed = replace(member("päule 🦆", ten_years_ago_ms), key=None, left=True)
    expected = (member("bob"), member("\udcff\udc80", WALL - 1), departed)
    storage.remember(member("bob", 1), member("eve"))
    storage.remember(*reversed(expected), ForgetMember(NodeName("eve")))
    storage.remember(PersistCounter("clock", 5), PersistCounter("clock", 2**64 - 1))

    state = storage.restart(wall_ms=2 * WALL)

    assert set(state.members) == set(expected)
    assert state.counters == {"clock": 2**64 - 1}


@pytest.mark.full
def test_stored_members_are_limited_to_those_seen_most_recently(
    storage: BlockingStorage,
) -> None:
    storage.remember(member("bob", WALL - 2))
    count = MAX_MEMBERS + 1500
    storage.remember(*(member(f"m{n}", WALL + n) for n in range(count // 2)))
    storage.remember(member("bob", WALL + count))
    storage.remember(*(member(f"m{n}", WALL + n) for n in range(count // 2, count)))

    members = storage.restart().members

    assert storage.fetch_value("SELECT count(*) FROM facts") == MAX_MEMBERS
    assert [member.name for member in members[:2]] == ["bob", f"m{count - 1}"]


def test_stored_members_are_limited_in_size(storage: BlockingStorage) -> None:
    """Each row takes about 3,000 bytes, because its name counts three times."""
    members = [member(str(age) * 1000, WALL - age) for age in range(3)]
    storage.remember(*members)

    call_and_wait(storage.raw.write, partial(trim_members, max_bytes=7000))

    assert set(storage.restart().members) == set(members[:2])


@pytest.mark.parametrize(
    ("offset", "replacement", "message"),
    [
        (60, (SCHEMA_VERSION - 1).to_bytes(4), "older gossipchat.*left unchanged"),
        (60, (SCHEMA_VERSION + 1).to_bytes(4), "newer gossipchat"),
        (68, bytes(4), "not a gossipchat database"),
        (0, b"no database" * 99, "move it elsewhere"),
        (0, b"SQLite format 3\0" * 99, "move it elsewhere"),
    ],
    ids=["older", "newer", "other application", "not SQLite", "invalid header"],
)
def test_unsupported_or_foreign_database_file_is_rejected_and_left_unchanged(
    storage: BlockingStorage, offset: int, replacement: bytes, message: str
) -> None:
    storage.raw.close()
    content = bytearray(storage.path.read_bytes())
    content[offset : offset + len(replacement)] = replacement
    storage.path.write_bytes(content)

    with pytest.raises(StorageError, match=f"^{storage.path} .*{message}.*$"):
        storage.restart()

    assert not storage.raw.ok
    assert storage.path.read_bytes() == content


def test_old_sqlite_is_rejected_with_the_found_and_required_versions() -> None:
    check_sqlite_version((3, 37, 0))
    with pytest.raises(StorageError, match=r"SQLite 3\.34\.1, but 3\.37 or newer"):
        check_sqlite_version((3, 34, 1))


def test_database_that_cannot_have_a_wal_is_rejected() -> None:
    """SQLite reports that only by keeping its old mode, as it does here in memory."""
    with (
        closing(sqlite3.connect(":memory:")) as database,
        pytest.raises(StorageError, match="does not support SQLite's write-ahead log"),
    ):
        prepare(database, Path("chat.db"))
