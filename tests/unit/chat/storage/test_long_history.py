"""Tests that routine operations do no more work in a long history than a short one."""

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from gossipchat.base.types import MAX_SEQ, PersonId, Reference
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.bodies import HISTORY_KINDS, MessageKind, Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.search_query import parse_query
from gossipchat.chat.protocol.core.shared_items import Following, ReadRange
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.messages.amendments import read_message
from gossipchat.chat.storage.messages.conversations import (
    last_arrival,
    summarize_conversations,
)
from gossipchat.chat.storage.messages.lateness import Lateness
from gossipchat.chat.storage.messages.pages import (
    read_attachments,
    read_history,
    read_messages,
)
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import Readable, Scope
from gossipchat.chat.storage.messages.search import search
from gossipchat.chat.storage.messages.threads import (
    MAX_EXAMINED_THREADS,
    recent_threads,
    thread_key,
)
from gossipchat.chat.storage.reading.read_sets import (
    BookmarkKey,
    add_ranges,
    forget_person,
    set_following,
)
from gossipchat.chat.storage.reading.unread import (
    Survey,
    UnreadQuery,
    count_unread,
    recent_mentions,
    with_bookmark,
)
from gossipchat.chat.storage.schema import SCHEMA
from gossipchat.cluster.log.entry import Entry
from tests.unit.chat.storage.builders import (
    ANN_ID,
    BOB,
    BOB_ID,
    LOBBY,
    WALL,
    BlockingStorage,
    call_and_wait,
    make_author,
    make_entry,
    open_storage,
    wait_until,
)
from tests.unit.chat.storage.messages.builders import Sender
from tests.unit.chat.storage.reading.builders import IN_LOBBY, key_of
from tests.unit.chat.storage.reading.builders import count as count_and_remember

pytestmark = pytest.mark.full

MESSAGES_PER_SHARD = 500
SHORT_SHARDS = 2
LONG_SHARDS = 8
PAGE = 20
THREADS_PER_BATCH = 100

MESSAGE_INTERVAL_MS = 3_600_000
OLDEST_ID = make_author().feed.entry(1)
QUIET = PublicRoom(RoomName("#quiet"))
CARL_ID = PersonId("c" * 32)
"""A person who is mentioned only once, in the oldest message."""
EVERYTHING = Readable(person=BOB_ID)
ATTACHMENT = Attachment(size=1, digest=bytes(32), key=bytes(32), name="notes")

IO_COUNTERS = Path("/proc/self/io")

Histories = tuple[BlockingStorage, BlockingStorage]


def entry_number(number: int, age: int) -> Entry:
    """Build a message. Every few of them have a mention, a file or a parent."""
    wall_ms = WALL - age * MESSAGE_INTERVAL_MS
    if number == 0:
        oldest = Say(text="@carl common rare", mentions={"carl": CARL_ID})
        return make_entry(body=oldest, wall_ms=wall_ms, token="first")
    if number == 1:
        return make_entry("the topic", kind="topic", wall_ms=wall_ms)
    text = f"common word{number}"
    oldest_order_key = (wall_ms - number * MESSAGE_INTERVAL_MS) << 16
    bodies = [
        Say(text=f"@bob {text}", mentions={"bob": BOB_ID}),
        Say(text=text, attachment=ATTACHMENT),
        Say(text=text, reply_to=Reference(OLDEST_ID, oldest_order_key)),
        Say(text=text),
    ]
    return make_entry(body=bodies[number % 4], wall_ms=wall_ms, token=f"t{number}")


def write_history(storage: BlockingStorage, shards: int) -> None:
    """Write one message per batch in a single feed, which has a gap near its end."""
    count = shards * MESSAGES_PER_SHARD
    long_ago_ms = WALL - (count + 1) * MESSAGE_INTERVAL_MS
    quiet = make_entry("common", room=QUIET.id, wall_ms=long_ago_ms)
    storage.write(quiet, by=make_author(BOB))
    for first in range(0, count, MESSAGES_PER_SHARD):
        numbers = range(first, first + MESSAGES_PER_SHARD)
        batches = [storage.ann.compose([entry_number(n, count - n)]) for n in numbers]
        storage.put(*batches, is_local=True)
        storage.start_next_shard()
    storage.ann.compose([make_entry("lost")])
    storage.write("after the gap")
    storage.wait_for_index()
    storage.restart()


@pytest.fixture(scope="module")
def histories(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Histories]:
    directory = tmp_path_factory.mktemp("histories")
    with (
        open_storage(directory / "short") as short,
        open_storage(directory / "long") as long,
    ):
        write_history(short, SHORT_SHARDS)
        write_history(long, LONG_SHARDS)
        yield short, long


def bytes_read_by(operation: Callable[[], object]) -> int:
    def total() -> int:
        return int(re.findall(r"rchar: (\d+)", IO_COUNTERS.read_text())[0])

    before = total()
    operation()
    return total() - before


def search_for(
    reader: Reader,
    words: str,
    scope: Scope = EVERYTHING,
    sender: PersonId | None = None,
) -> object:
    terms = parse_query(words).terms if words else ()
    return search(reader, terms, scope, PAGE, sender)


def unread_of(reader: Reader, person: PersonId) -> object:
    query = UnreadQuery(person=person, conversation=LOBBY)
    return count_unread(reader, query, newest=MAX_SEQ).mentions


def mentions_of(reader: Reader, person: PersonId) -> object:
    readable = Readable(person=person)
    return recent_mentions(
        reader, readable, devices=(), joined=(), muted=frozenset(), limit=PAGE
    )


A_WEEK_AGO = WALL - 168 * MESSAGE_INTERVAL_MS

QUERIES: dict[str, Callable[[Reader], object]] = {
    "conversations": lambda r: summarize_conversations(r, EVERYTHING),
    "open a room": lambda r: read_history(
        r, LOBBY, None, None, PAGE, False, HISTORY_KINDS
    ),
    "topic": lambda r: read_history(
        r, LOBBY, None, None, 1, False, [MessageKind.TOPIC]
    ),
    "after a message": lambda r: read_history(
        r, LOBBY, OLDEST_ID, None, PAGE, True, None
    ),
    "after a date": lambda r: read_history(
        r, LOBBY, A_WEEK_AGO, None, PAGE, True, None
    ),
    "before a date": lambda r: read_history(
        r, LOBBY, None, A_WEEK_AGO, PAGE, False, None
    ),
    "find the end": lambda r: Lateness(r.database).add(
        read_messages(r, LOBBY, 0, 1)[0]
    ),
    "latest arrivals": lambda r: read_messages(r, EVERYTHING, None, PAGE),
    "resume a stream": lambda r: read_messages(r, LOBBY, 5, PAGE),
    "last arrival": lambda r: last_arrival(r, LOBBY, 500),
    "message": lambda r: read_message(r, OLDEST_ID, EVERYTHING),
    "token": lambda r: r.find_by_token(ANN_ID, "t400"),
    "batches": lambda r: r.batches(OLDEST_ID.feed, 500, MAX_SEQ, max_bytes=5000),
    "files": lambda r: read_attachments(r, EVERYTHING, None, PAGE),
    "files in a room": lambda r: read_attachments(r, LOBBY, None, PAGE),
    "no files": lambda r: not read_attachments(r, QUIET, None, PAGE),
    "many unread mentions": lambda r: unread_of(r, BOB_ID),
    "one unread mention": lambda r: unread_of(r, CARL_ID),
    "many mentions": lambda r: mentions_of(r, BOB_ID),
    "one mention": lambda r: mentions_of(r, CARL_ID),
    "common word": lambda r: search_for(r, "common"),
    "common word in a room": lambda r: search_for(r, "common", LOBBY),
    "common word from someone": lambda r: search_for(r, "common", sender=ANN_ID),
    "only a recent date": lambda r: search(
        r, (), EVERYTHING, PAGE, period=range(WALL - MESSAGE_INTERVAL_MS, WALL)
    ),
}

EXHAUSTIVE_SEARCHES: dict[str, Callable[[Reader], object]] = {
    "rare word": lambda r: search_for(r, "rare"),
    "absent word": lambda r: not search_for(r, "absent"),
    "only an old date": lambda r: not search(r, (), LOBBY, PAGE, period=range(1)),
    "quiet room": lambda r: search_for(r, "common", QUIET),
    "quiet sender": lambda r: search_for(r, "", sender=BOB_ID),
}


@pytest.mark.xdist_group("histories")
@pytest.mark.parametrize("name", QUERIES)
def test_query_does_the_same_work_in_a_longer_history(
    histories: Histories, name: str
) -> None:
    short, long = (storage.count_steps(QUERIES[name]) for storage in histories)
    assert long < 1.2 * short


@pytest.mark.parametrize("name", EXHAUSTIVE_SEARCHES)
def test_search_with_few_results_visits_each_shard_but_not_each_message(
    histories: Histories, name: str
) -> None:
    short, long = (
        storage.count_steps(EXHAUSTIVE_SEARCHES[name]) for storage in histories
    )
    assert long - short < (LONG_SHARDS - SHORT_SHARDS) * MESSAGES_PER_SHARD


@pytest.mark.skipif(not IO_COUNTERS.exists(), reason="requires Linux's I/O counters")
def test_restart_reads_no_more_of_a_longer_history(histories: Histories) -> None:
    short, long = (bytes_read_by(storage.restart) for storage in histories)
    assert long < 1.3 * short


@pytest.mark.skipif(not IO_COUNTERS.exists(), reason="requires Linux's I/O counters")
def test_deleting_a_message_reads_no_more_of_a_longer_history(
    histories: Histories,
) -> None:
    def bytes_to_delete(storage: BlockingStorage) -> int:
        sender = Sender(make_author(epoch=8))
        message = sender.send("delete me")
        storage.put(message)
        storage.wait_for_index()
        storage.restart()

        def delete() -> None:
            storage.put(sender.delete(message))
            wait_until(
                lambda: not storage.read(lambda r: get_mark(r.database, "unerased"))
            )

        return bytes_read_by(delete)

    short, long = map(bytes_to_delete, histories)
    assert long < 1.3 * short


def write_threads(storage: BlockingStorage, count: int) -> None:
    """Write threads in which only Ann takes part."""
    for _ in range(0, count, THREADS_PER_BATCH):
        entries = []
        for offset in range(0, 2 * THREADS_PER_BATCH, 2):
            seq = storage.ann.next_seq + offset
            reply = Say(text="a", thread=Reference(storage.ann.feed.entry(seq), seq))
            entries.append(make_entry(order_key=seq))
            entries.append(make_entry(body=reply, order_key=seq + 1))
        storage.put(storage.ann.compose(entries))


def follow(storage: BlockingStorage, seq: int) -> None:
    """Make Bob follow the thread that starts at one of Ann's messages."""
    key = thread_key(Reference(storage.ann.feed.entry(seq), seq))
    following = Following(thread=key, is_followed=True, order_key=1)
    change = partial(set_following, key=key_of(IN_LOBBY), following=following)
    call_and_wait(storage.raw.write, change)


def test_listing_and_following_threads_does_not_examine_other_peoples(
    tmp_path: Path,
) -> None:
    def list_threads(reader: Reader) -> list[int]:
        threads = recent_threads(reader, EVERYTHING, PAGE)
        return [thread.first.id.seq for thread in threads]

    def count_replies(reader: Reader) -> object:
        query = with_bookmark(reader, IN_LOBBY, key_of(IN_LOBBY))
        return Survey(reader, query).unread_threads(PAGE)

    def work_after_more_threads(storage: BlockingStorage) -> tuple[int, int]:
        write_threads(storage, MAX_EXAMINED_THREADS + THREADS_PER_BATCH)
        count_and_remember(storage)
        follow(storage, storage.ann.next_seq - 2)
        return storage.count_steps(list_threads), storage.count_steps(count_replies)

    with open_storage(tmp_path / "storage") as storage:
        follow(storage, 1)
        short_list, short_count = work_after_more_threads(storage)
        middle = storage.ann.next_seq - 2
        long_list, long_count = work_after_more_threads(storage)

        assert storage.read(list_threads) == [storage.ann.next_seq - 2, middle, 1]
    assert long_list < 1.2 * short_list
    assert long_count < 1.6 * short_count  # Bob follows three threads instead of two.


def test_forgetting_a_person_does_not_examine_what_others_have_read() -> None:
    database = sqlite3.connect(":memory:")
    database.executescript(SCHEMA)
    carl = BookmarkKey(CARL_ID, LOBBY.id)
    steps: list[None] = []

    def read(key: BookmarkKey, threads: int) -> None:
        ranges = [
            ReadRange(thread, author, epoch=1, first=1, last=1, order_key=1)
            for thread in range(threads)
            for author in (b"ann", b"bob")
        ]
        add_ranges(database, key, ranges)

    def work_after(threads: int) -> int:
        read(key_of(IN_LOBBY), threads)
        read(carl, 1)
        steps.clear()
        forget_person(database, CARL_ID)
        assert fetch_value(database, "SELECT count(*) FROM read_ranges") == 2 * threads
        return len(steps)

    database.set_progress_handler(lambda: steps.append(None), 10)
    with closing(database):
        assert work_after(10) > 0.8 * work_after(300)
