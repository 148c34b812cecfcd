"""Tests for the shorter way to store a local batch of broadcasts."""

import sqlite3
from contextlib import closing
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import StorageError
from gossipchat.chat.protocol.core.events import News, Persist, StoredBatch
from gossipchat.chat.storage.messages.broadcasts import RANDOM_BITS
from gossipchat.chat.storage.schema import SCHEMA
from gossipchat.chat.storage.writing.batch_writer import (
    write_batches,
    write_broadcasts,
    write_request,
)
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.effects import HistoryEnd
from gossipchat.cluster.log.entry import BROADCAST_KIND, Entry
from gossipchat.cluster.log.feed import Author
from tests.unit.chat.storage.builders import BOB, WALL, make_author


def new_tables() -> LogTables:
    database = sqlite3.connect(":memory:", isolation_level=None)
    database.create_function("order_key_of", 1, len, deterministic=True)
    database.executescript(SCHEMA)
    return LogTables(database, next_n=1, local_author=make_author().feed.author)


def broadcasts_by(author: Author, order_key: int, entries: int = 1) -> StoredBatch:
    batch = author.compose(
        [
            Entry(order_key=key, wall_ms=WALL, kind=BROADCAST_KIND, body=b"body")
            for key in range(order_key, order_key + entries)
        ]
    )
    counts = dict.fromkeys(range(batch.first, batch.last + 1), entries)
    return StoredBatch(batch=batch, messages=(), broadcasts=counts)


def persist(
    tables: LogTables,
    stored: StoredBatch,
    *,
    is_local: bool,
    history: tuple[HistoryEnd, ...] = (),
) -> News:
    request = Persist(
        number=1,
        batches=(stored,),
        is_local=is_local,
        arrived_ms=WALL,
        highest_order_key=stored.batch.entries()[-1].order_key,
        history=history,
    )
    return write_batches(tables, request).news


def contents(tables: LogTables) -> list[str]:
    """Return every row of the database, without the random bits of positions."""
    with closing(tables.database) as database:
        database.execute(f"UPDATE broadcasts SET position = position >> {RANDOM_BITS}")
        return list(database.iterdump())


@pytest.mark.parametrize("seed", range(30))
def test_write_broadcasts_leaves_the_same_database_as_write_batches(seed: int) -> None:
    """Between the local writes come gaps, history, and another feed of the author."""
    rng = Random(seed)
    local = make_author()
    others = [make_author(BOB), make_author(epoch=8)]
    general = new_tables()
    short = new_tables()
    for order_key in range(100, 1300, 100):
        stored = broadcasts_by(local, order_key, entries=rng.randint(1, 3))
        expected = persist(general, stored, is_local=True)
        news = write_broadcasts(short, stored, WALL)
        assert news.has_waiting == expected.has_waiting
        assert not (news.last_broadcast ^ expected.last_broadcast) >> RANDOM_BITS

        other = rng.choice(others)
        remote = broadcasts_by(other, order_key + rng.choice([10, 10, 250]))
        if rng.random() < 0.05:
            continue
        history: tuple[HistoryEnd, ...] = ()
        if rng.random() < 0.1:
            author = rng.choice([local, other])
            seq = author.next_seq + 3
            history = (
                HistoryEnd(feed=author.feed, seq=seq, order_key=order_key + 200),
            )
        for tables in (general, short):
            persist(tables, remote, is_local=False, history=history)

    assert contents(short) == contents(general)


def test_next_batch_of_a_complete_feed_does_not_load_the_news_queue() -> None:
    author = make_author()
    tables = new_tables()
    write_broadcasts(tables, broadcasts_by(author, order_key=1), WALL)
    statements: list[str] = []
    tables.database.set_trace_callback(statements.append)

    with closing(tables.database):
        write_broadcasts(tables, broadcasts_by(author, order_key=2), WALL)

    assert sum("news_feeds" in statement for statement in statements) == 1


def test_request_of_local_broadcasts_skips_the_searches_for_chat() -> None:
    stored = broadcasts_by(make_author(), order_key=1, entries=2)
    request = Persist(number=7, batches=(stored,), is_local=True, arrived_ms=WALL)
    results = []
    statements: list[list[str]] = []
    for write in (write_batches, write_request):
        tables = new_tables()
        statements.append([])
        tables.database.set_trace_callback(statements[-1].append)
        with closing(tables.database):
            results.append(replace(write(tables, request), news=News()))

    assert results[0] == results[1]
    assert any("room_senders" in each for each in statements[0])
    assert not any("room_senders" in each for each in statements[1])


def test_write_broadcasts_refuses_a_batch_that_leaves_a_gap() -> None:
    author = make_author()
    broadcasts_by(author, order_key=1)
    tables = new_tables()

    with closing(tables.database), pytest.raises(StorageError, match="previous"):
        write_broadcasts(tables, broadcasts_by(author, order_key=2), WALL)
