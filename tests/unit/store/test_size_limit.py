"""Tests for ``max_bytes``: whose data a flood displaces, and what stays on disk."""

import re
import sqlite3
import subprocess
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from queue import SimpleQueue
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat.bodies import ModeChange, ModeChanges
from gossipchat.chat.encryption import Envelope, RoomKey
from gossipchat.chat.entries import AuthorIntroduction, EntryKind
from gossipchat.chat.events import Persist, RememberRoom
from gossipchat.chat.private_rooms import records_in
from gossipchat.chat.room_roster import RoomChange
from gossipchat.effects import Rename
from gossipchat.errors import ConfigError, StoreError
from gossipchat.identity.capacity import MAX_ESTABLISHED, MAX_RECENT
from gossipchat.identity.handles import MAX_HANDLE_CHARACTERS, MAX_NAME_BYTES
from gossipchat.identity.people import MAX_FORMER_HANDLES
from gossipchat.identity.statements import NameStatement, PersistPeople, PersonRecord
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Segment
from gossipchat.membership.events import PersistMember
from gossipchat.store import accounting
from gossipchat.store.accounting import DiskBudget, UsageAccount
from gossipchat.store.config import MIN_MAX_BYTES, StoreConfig
from gossipchat.store.database import connect, get_mark
from gossipchat.store.retention import DAY_MS, Retention
from gossipchat.store.tables import read_room_records, read_rule_changes
from gossipchat.types import Address, AuthorKey, NodeName, RoomName, batched
from tests.unit.store.builders import (
    ANN,
    ANN_ID,
    BOB,
    DUE,
    TIMEOUT,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    mode_text,
    persist_request,
    wait_until,
)

LIMIT = MIN_MAX_BYTES
BUDGET = DiskBudget.of(LIMIT)
DAY = 24 * 3600
OUR_ROOM = b"r" * 32
"""A private room to which a local user has been invited."""

Flood = Callable[[Ed25519PrivateKey, Random], Persist]
"""Builds one write of a flood, in a new feed of the given identity."""


def identity(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(number.to_bytes(32))


def request_for(*batches: Batch) -> Persist:
    """Build a write that includes the room records in the batches, as chat does."""
    request = persist_request(*batches)
    with_records = [
        replace(stored, records=records_in(stored.batch)) for stored in request.batches
    ]
    return replace(request, batches=tuple(with_records))


def new_feed(key: Ed25519PrivateKey, rng: Random, entries: Sequence[Entry]) -> Batch:
    return Author(key, rng.getrandbits(60)).compose(entries)


def raw_entry(kind: str, body: bytes) -> Entry:
    return Entry(WALL << 16, WALL, (), kind, body)


def change_entry(signer: Author, room: bytes, padding: bytes = b"") -> Entry:
    """Build a room membership entry with a dummy statement, which the store ignores."""
    change = RoomChange(room=room, statement=signer.feed.author + bytes(150) + padding)
    return raw_entry(EntryKind.ROOM_CHANGE, msgpack.encode(change))


def words(rng: Random, size: int) -> str:
    return rng.randbytes(size * 3 // 7).hex(" ", 3)


def flood_of(build: Callable[[Author, Random], Entry], entries: int) -> Flood:
    def flood(key: Ed25519PrivateKey, rng: Random) -> Persist:
        signer = Author(key, 1)
        built = [build(signer, rng) for _ in range(entries)]
        return request_for(new_feed(key, rng, built))

    return flood


def room_key(_: Author, rng: Random) -> Entry:
    envelope = Envelope(pen=bytes(32), keys={}, sum=bytes(32), box=bytes(20_000))
    key = RoomKey(room=rng.randbytes(32), by=bytes(32), envelope=envelope)
    return raw_entry(EntryKind.ROOM_KEY, msgpack.encode(key))


def introduction(_: Author, rng: Random) -> Entry:
    body = AuthorIntroduction(name="x", program=words(rng, 30_000))
    return raw_entry("open", msgpack.encode(body))


def tiny_feeds(key: Ed25519PrivateKey, rng: Random) -> Persist:
    return request_for(*(new_feed(key, rng, [raw_entry("x", b"")]) for _ in range(30)))


def future_messages(key: Ed25519PrivateKey, rng: Random) -> Persist:
    request = request_for(new_feed(key, rng, [make_entry("x" * 20_000)]))
    (stored,) = request.batches
    hidden = tuple(replace(message, due_ms=DUE) for message in stored.messages)
    return replace(request, batches=(replace(stored, messages=hidden),))


FLOODS: dict[str, Flood] = {
    "huge entries": flood_of(lambda *_: raw_entry("x-pad", bytes(31_000)), 2),
    "small entries": flood_of(lambda *_: raw_entry("x", bytes(100)), 150),
    "search words": flood_of(lambda _, rng: make_entry(words(rng, 8000)), 2),
    "rooms and senders": flood_of(
        lambda _, rng: make_entry(
            room=f"#{rng.randbytes(14).hex()}", account=rng.randbytes(16).hex()
        ),
        36,
    ),
    "direct conversations": flood_of(
        lambda _, rng: make_entry(
            room=f"@{rng.randbytes(16).hex()}:{rng.randbytes(16).hex()}"
        ),
        36,
    ),
    "rules": flood_of(
        lambda _, rng: make_entry(f"+b:{rng.randbytes(400).hex()}", kind="mode"), 16
    ),
    "changes in other rooms": flood_of(
        lambda signer, rng: change_entry(signer, rng.randbytes(32), bytes(20_000)), 1
    ),
    "changes in our room": flood_of(
        lambda signer, rng: change_entry(signer, OUR_ROOM, rng.randbytes(2000)), 8
    ),
    "room keys": flood_of(room_key, 1),
    "introductions": flood_of(introduction, 1),
    "tiny feeds": tiny_feeds,
    "future messages": future_messages,
}


FORMATTING_FLOOD = flood_of(lambda *_: make_entry("*a* `b` @here " * 20), 8)
"""This is not in ``FLOODS``, because parsing enough to fill the store is slow."""


def directory_bytes(store: BlockingStore) -> int:
    return sum(file.stat().st_size for file in store.path.parent.iterdir())


def used_bytes(store: BlockingStore) -> int:
    pages = store.fetch_value(
        "SELECT page_count - freelist_count"
        " FROM pragma_page_count, pragma_freelist_count"
    )
    return int(pages * 4096)


def flood_with(store: BlockingStore, flood: Flood, identities: int, writes: int) -> int:
    """
    Queue a flood of writes all at once, and return the data directory's peak size.
    """
    rng = Random(1)
    keys = [identity(number + 1) for number in range(identities)]
    requests = [flood(keys[index % identities], rng) for index in range(writes)]
    sizes: SimpleQueue[int] = SimpleQueue()
    errors: list[object] = []

    def measure(result: object) -> None:
        if isinstance(result, StoreError):
            errors.append(result)
        sizes.put(directory_bytes(store))

    for request in requests:
        store.raw.persist(request, measure)
    # Wait for each write in turn, because the whole flood is slow on a busy host.
    largest = max(sizes.get(timeout=TIMEOUT) for _ in requests)
    assert errors == []
    return largest


def invent_people(store: BlockingStore) -> None:
    """Fill the table of people with records that are as large as possible."""
    handle = "\N{DESERET SMALL LETTER LONG I}" * MAX_HANDLE_CHARACTERS
    statement = NameStatement(number=1, handle=handle, name="x" * MAX_NAME_BYTES)
    records = [
        PersonRecord(
            device=AuthorKey(number.to_bytes(32)),
            statement=statement,
            first_seen=number,
            former_handles=(handle,) * MAX_FORMER_HANDLES,
        )
        for number in range(MAX_ESTABLISHED + MAX_RECENT)
    ]
    for group in batched(records, 64):
        store.remember(PersistPeople(records=tuple(group)))


def shorten_names(store: BlockingStore) -> None:
    """Shrink most of the fake people's records without freeing their database pages."""
    records = [
        PersonRecord(
            device=AuthorKey(number.to_bytes(32)),
            statement=NameStatement(number=2, handle="x"),
            first_seen=number,
        )
        for number in range(MAX_ESTABLISHED + MAX_RECENT)
        if number % 4
    ]
    for group in batched(records, 64):
        store.remember(PersistPeople(records=tuple(group)))


def invent_members(store: BlockingStore) -> None:
    """
    Persist far more fake members than fit in the member list's share of ``LIMIT``.
    """
    for group in range(100):
        names = [NodeName(f"{group} {number}".ljust(250, "x")) for number in range(50)]
        address = Address("10.0.0.1", 7946)
        store.remember(*(PersistMember(name, address, wall_ms=WALL) for name in names))


def fill_protected_space(store: BlockingStore) -> None:
    """Send room rules until no more of them can be protected from retention."""
    flood_with(store, FLOODS["rules"], identities=150, writes=300)
    assert sum(protected_by(store, UsageAccount.RULES)) >= BUDGET.statements


def protected_by(store: BlockingStore, account: UsageAccount) -> list[int]:
    query = "SELECT bytes FROM usage WHERE account = ?"
    rows = store.read(
        lambda reader: reader.database.execute(query, (account,)).fetchall()
    )
    return [size for (size,) in rows]


def assert_usage_matches_rows(store: BlockingStore) -> None:
    """
    Check that the usage totals, which SQL triggers maintain, match the stored rows.
    """
    charges = " UNION ALL ".join(
        f"SELECT {charge.author} AS who, {charge.account} AS part,"
        f" {charge.cost} AS cost FROM {table}".format(row=table)
        for table, charge in accounting.CHARGES.items()
    )
    expected = f"SELECT who, part, sum(cost) FROM ({charges}) GROUP BY 1, 2"
    usage = "SELECT * FROM usage"
    assert store.fetch_value(f"{expected} EXCEPT {usage}") is None
    assert store.fetch_value(f"{usage} EXCEPT {expected}") is None


def files_containing(directory: Path, text: str) -> list[str]:
    """
    Search the store's files from another process.

    Opening and closing the files in this process would release SQLite's locks on them.
    """
    grep = ["grep", "-rlF", text, str(directory)]
    return subprocess.run(grep, capture_output=True, text=True).stdout.split()


# --- Accounting -----------------------------------------------------------------------


def test_size_accounting_covers_every_database_table(store: BlockingStore) -> None:
    """A new table must be charged to authors, or its size must be bounded otherwise."""
    store.write("The first message creates a shard of the search index.")
    store.wait_for_index()
    query = "SELECT name FROM sqlite_schema WHERE type = 'table'"
    names = store.read(lambda reader: reader.database.execute(query).fetchall())
    tables = {re.sub(r"^words_\d+(_\w+)?$", "words", name) for (name,) in names}

    listed = [*accounting.CHARGES, *accounting.CHARGED_THROUGH, *accounting.BOUNDED]
    assert sorted(tables) == sorted(listed)
    assert set(accounting.CHARGED_THROUGH.values()) <= set(accounting.CHARGES)


@pytest.mark.parametrize(
    "flood", [*FLOODS.values(), FORMATTING_FLOOD], ids=[*FLOODS, "formatting"]
)
def test_recorded_disk_usage_of_a_flood_is_at_least_half_of_its_real_size(
    store: BlockingStore, flood: Flood
) -> None:
    """
    If a flooder's usage were underestimated, an honest author could look larger and
    lose messages instead. In the worst case, rows that are just over half a page long
    take up twice their size.
    """
    empty = used_bytes(store)
    flood_with(store, flood, identities=20, writes=20)
    store.write("the last entry to be indexed")
    store.wait_for_index()

    charged = store.fetch_value("SELECT sum(bytes) FROM usage")
    assert used_bytes(store) - empty < 2 * charged


# --- Floods ---------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.parametrize("kind", FLOODS)
def test_flood_from_many_identities_causes_only_the_flooders_data_to_be_deleted(
    store: BlockingStore, kind: str
) -> None:
    """``trim`` is never called, so the limit must hold without it."""
    store.remember(RememberRoom(OUR_ROOM, RoomName("&family")))
    honest = [f"minutes of meeting {number}" for number in range(50)]
    store.write(*(make_entry(text, wall_ms=1000) for text in honest))
    floors = store.enforce(max_bytes=LIMIT)

    largest = flood_with(store, FLOODS[kind], identities=50, writes=300)
    store.write(make_entry("minutes written after the flood"))

    assert largest <= 1.1 * LIMIT
    assert floors
    assert store.ann.feed not in {floor.feed for floor in floors}
    assert store.search("minutes", limit=99) == [
        *honest,
        "minutes written after the flood",
    ]
    assert store.raw.counts["deleted.size"] > 0
    assert store.raw.excess_bytes == 0
    assert_usage_matches_rows(store)


def test_flood_does_not_evict_an_honest_author_who_stores_more_than_each_flooder(
    store: BlockingStore,
) -> None:
    """Ann has more data stored than any one flooder, but none of it is recent."""
    for _ in range(20):
        batch = store.ann.compose([make_entry("x" * 10_000)])
        store.persist(replace(persist_request(batch), arrived_ms=WALL - DAY_MS))
    store.enforce(max_bytes=LIMIT)

    flood_with(store, FLOODS["huge entries"], identities=50, writes=200)

    assert len(store.texts()) == 20


@pytest.mark.parametrize("kind", ["huge entries", "changes in our room"])
def test_flood_from_identities_that_start_together_does_not_evict_a_busy_author(
    store: BlockingStore, kind: str
) -> None:
    """
    When the database fills up, Ann has sent more today than any of the flooders. A room
    record takes up as much space as its batch, and counts toward a flood too.
    """
    store.remember(RememberRoom(OUR_ROOM, RoomName("&family")))
    store.write(*(make_entry("x" * 1000) for _ in range(60)))
    store.enforce(max_bytes=LIMIT)

    flood_with(store, FLOODS[kind], identities=50, writes=300)

    assert len(store.texts()) == 60


@pytest.mark.parametrize("crashes", [False, True])
def test_flooders_still_lose_data_first_after_a_restart(
    store: BlockingStore, tmp_path_factory: pytest.TempPathFactory, crashes: bool
) -> None:
    """
    After the flood, Ann stores more than most flooders. Many new authors then fill the
    database again, each writing too little to look like a flooder.
    """
    store.write(*(make_entry("x" * 1000) for _ in range(60)))
    store.enforce(max_bytes=LIMIT)
    flood_with(store, FLOODS["huge entries"], identities=50, writes=200)
    assert len(store.texts()) == 60
    path = store.path
    if crashes:
        # A copy of the open database has only what a crash would leave behind.
        path = tmp_path_factory.mktemp("crashed") / path.name
        store.read(lambda reader: reader.database.execute("VACUUM INTO ?", [str(path)]))
    store.raw.close()

    restarted = BlockingStore(path)
    with closing(restarted.raw):
        floors = restarted.enforce(max_bytes=LIMIT)
        for number in range(60):
            author = make_author(identity(100 + number))
            restarted.write(raw_entry("x-pad", bytes(10_000)), by=author)

        assert floors
        assert len(restarted.texts()) == 60


def test_flood_from_the_longest_known_author_deletes_only_that_authors_data(
    store: BlockingStore,
) -> None:
    store.write("hello")
    bob = make_author(BOB)
    store.write(*(make_entry("x" * 1000) for _ in range(60)), by=bob)
    for number in range(20):
        store.write("hello", by=make_author(identity(number + 1)))
    floors = store.enforce(max_bytes=LIMIT)

    for _ in range(200):
        store.write(raw_entry("x-pad", bytes(31_000)))

    assert {floor.feed for floor in floors} == {store.ann.feed}


def test_one_retention_step_trims_many_authors_once_the_flooder_has_little_data_left(
    store: BlockingStore,
) -> None:
    """Each step ranks all authors, so trimming one author per step would be slow."""
    for number in range(20):
        author = make_author(identity(number + 1))
        batches = [author.compose([raw_entry("x", bytes(3000))]) for _ in range(8)]
        store.put(*batches)
    store.write("all that is left of a flood")
    store.raw.close()

    with closing(connect(store.path)) as database:
        database.execute("DELETE FROM marks WHERE what = 'traffic'")
        retention = Retention(database)
        retention.budget = BUDGET
        retention.record_arrival(store.ann.feed.author, LIMIT, WALL)
        step = retention.evict(needed_bytes=100_000)

    assert len(step.deleted_bytes) > 10


def test_retention_deletes_old_room_keys_before_membership_changes_and_feeds(
    store: BlockingStore,
) -> None:
    """
    Each restart leaves a room key behind, which outlives the messages that it
    encrypted. Ann's membership changes are in a room to which no local user has been
    invited yet, so they are not protected from deletion. Without the feeds' floors, the
    node would fetch her old messages again.
    """
    rng = Random(1)
    envelope = Envelope(pen=bytes(32), keys={}, sum=bytes(32), box=bytes(10_000))
    key = msgpack.encode(RoomKey(room=OUR_ROOM, by=bytes(32), envelope=envelope))
    change = change_entry(store.ann, OUR_ROOM)
    store.persist(request_for(store.ann.compose([change])))
    store.enforce(max_bytes=LIMIT)

    for _ in range(400):
        store.persist(
            request_for(new_feed(ANN, rng, [raw_entry(EntryKind.ROOM_KEY, key)]))
        )

    bodies = store.read(lambda r: [row.body for row in read_room_records(r.database)])
    assert 1 < bodies.count(key) < 400
    assert change.body in bodies
    assert store.fetch_value("SELECT count(*) FROM feeds") == 401


def test_rows_of_authors_who_have_no_batches_left_are_reclaimed(
    store: BlockingStore,
) -> None:
    flood_with(store, FLOODS["changes in other rooms"], identities=300, writes=300)
    store.trim(max_age=0.001, author_bytes_per_day=1)
    assert store.fetch_value("SELECT count(*) FROM runs") == 0
    store.write("honest")

    store.enforce(max_bytes=LIMIT)
    wait_until(lambda: directory_bytes(store) <= LIMIT)

    authors = store.fetch_value("SELECT count(DISTINCT author) FROM usage")
    assert authors < 190
    assert store.fetch_value("SELECT count(*) FROM feeds") <= authors
    assert store.texts() == ["honest"]


def test_flood_of_members_does_not_delete_messages(store: BlockingStore) -> None:
    store.write("honest")
    store.enforce(max_bytes=LIMIT)

    invent_members(store)

    assert used_bytes(store) < LIMIT / 4
    assert store.texts() == ["honest"]


def test_flood_of_people_does_not_evict_messages_even_if_it_exceeds_its_disk_quota(
    store: BlockingStore,
) -> None:
    """
    Retention cannot delete people's names, and the fake names alone would fill the
    database.
    """
    for _ in range(20):
        store.write("x" * 10_000)
    floors = store.enforce(max_bytes=LIMIT)

    invent_people(store)
    store.write("after the flood")

    assert floors == []
    assert store.raw.excess_bytes > LIMIT / 2
    assert directory_bytes(store) <= LIMIT + store.raw.excess_bytes


@pytest.mark.full
@pytest.mark.parametrize(
    ("preparations", "batches"),
    [
        pytest.param([invent_people], 4, id="people"),
        pytest.param([invent_people, shorten_names], 4, id="shortened names"),
        pytest.param([invent_members], 4, id="members"),
        pytest.param([fill_protected_space], 4, id="statements"),
        pytest.param([invent_people, invent_members], 4, id="people and members"),
        # Four batches would be half of the space that all three leave.
        pytest.param(
            [invent_people, invent_members, fill_protected_space], 2, id="all"
        ),
    ],
)
def test_busy_author_loses_no_messages_when_a_flood_shrinks_the_space_for_them(
    store: BlockingStore,
    preparations: list[Callable[[BlockingStore], None]],
    batches: int,
) -> None:
    """
    The attacker first creates data that retention cannot delete. Ann then has a large
    share of the deletable data, and has sent more than any of the flooders.
    """
    for _ in range(batches):
        store.write(*(make_entry("x" * 1000) for _ in range(27)))
    floors = store.enforce(max_bytes=LIMIT)

    for prepare in preparations:
        prepare(store)
    flood_with(store, FLOODS["small entries"], identities=50, writes=300)

    assert floors
    assert store.ann.feed not in {floor.feed for floor in floors}


# --- The size of the directory --------------------------------------------------------


def test_database_file_shrinks_when_max_bytes_is_lowered(store: BlockingStore) -> None:
    """
    The two authors that store the most lose their oldest messages, until both store the
    same amount.
    """
    store.write(make_entry("meeting notes", wall_ms=1000))
    large = [make_author(BOB), make_author(identity(1))]
    for number in range(300):
        store.write(f"{number} {'x' * 20_000}", by=large[number % 3 == 0])
    store.restart(wall_ms=WALL + DAY_MS)  # Recent writes would count as a flood.
    assert directory_bytes(store) > 3 * LIMIT

    store.enforce(max_bytes=LIMIT)
    wait_until(lambda: directory_bytes(store) <= LIMIT)

    oldest, *rest = store.texts()
    numbers = [int(text.split()[0]) for text in rest]
    assert oldest == "meeting notes"
    assert numbers[-3:] == [297, 298, 299]
    assert 0.4 < sum(number % 3 == 0 for number in numbers) / len(numbers) < 0.6


def test_remote_writes_are_refused_while_a_reader_keeps_the_wal_from_shrinking(
    store: BlockingStore,
) -> None:
    store.enforce(max_bytes=LIMIT)
    rng = Random(1)
    with closing(sqlite3.connect(store.path)) as backup:
        backup.executescript("BEGIN; SELECT * FROM feeds")
        for _ in range(100):
            with suppress(StoreError):
                store.persist(FLOODS["huge entries"](BOB, rng))
        store.write("local", is_local=True)

        assert directory_bytes(store) <= LIMIT
        assert store.raw.counts["refused.writes"] > 50

    store.write("remote", by=make_author(identity(1)))
    assert store.texts() == ["local", "remote"]


def test_non_database_files_count_toward_max_bytes_but_cannot_evict_all_messages(
    store: BlockingStore,
) -> None:
    backup = store.path.with_name("backup")
    backup.write_bytes(bytes(LIMIT // 5))
    store.write("honest")
    store.enforce(max_bytes=LIMIT)
    assert flood_with(store, FLOODS["huge entries"], 5, writes=100) <= 1.05 * LIMIT

    backup.write_bytes(bytes(2 * LIMIT))
    store.trim(max_bytes=LIMIT)

    assert store.raw.excess_bytes > LIMIT
    assert store.texts() == ["honest"]


def test_store_frees_space_for_the_wal_before_moving_a_huge_feed_to_a_fork_branch(
    store: BlockingStore,
) -> None:
    """Moving the entries to a branch rewrites all of them in one transaction."""
    store.enforce(max_bytes=LIMIT)
    batches = [store.ann.compose([make_entry("x" * 1800)]) for _ in range(600)]
    for start in range(0, len(batches), 50):
        store.put(*batches[start : start + 50])
    part = Segment(first=2, last=600, prev=batches[0].tip, tip=batches[-1].tip)
    branch = store.ann.feed._replace(epoch=99)
    assert used_bytes(store) > 0.6 * LIMIT

    store.raw.rename(Rename(old=store.ann.feed, new=branch, part=part))
    store.flush()

    assert store.path.stat().st_size <= 0.55 * LIMIT
    assert store.messages()[-1].id.feed == branch


def test_large_future_dated_messages_become_visible_a_few_at_a_time(
    store: BlockingStore,
) -> None:
    flood_with(store, future_messages, identities=1, writes=50)

    revealed = store.reveal(DUE)

    assert 0 < len(revealed.messages) < 20
    assert revealed.next_due_ms == DUE


def test_max_bytes_setting_that_is_too_small_for_one_batch_is_rejected() -> None:
    with pytest.raises(ConfigError, match="at least 4000000"):
        StoreConfig(max_bytes=MIN_MAX_BYTES - 1)


# --- Statements that grant or revoke access -------------------------------------------


def test_room_removals_and_bans_survive_floods_by_their_author_and_by_others(
    store: BlockingStore,
) -> None:
    """Ann loses all her batches, and 50 signers fill their quotas with statements."""
    store.remember(RememberRoom(OUR_ROOM, RoomName("&family")))
    removal = change_entry(store.ann, OUR_ROOM)
    foreign = change_entry(store.ann, b"f" * 32)
    ban = make_entry("+b:eve!*@*", kind="mode")
    store.enforce(max_bytes=LIMIT)
    flood_with(store, FLOODS["rules"], identities=50, writes=300)
    flood_with(store, FLOODS["changes in our room"], identities=50, writes=200)

    store.persist(request_for(store.ann.compose([removal, foreign, ban])))
    rng = Random(1)
    for _ in range(150):
        flood = change_entry(store.ann, rng.randbytes(32), bytes(20_000))
        store.persist(request_for(store.ann.compose([flood])))

    bodies = store.read(lambda r: [row.body for row in read_room_records(r.database)])
    rules = store.read(
        lambda r: [mode_text(row) for row in read_rule_changes(r.database)]
    )
    assert removal.body in bodies
    assert foreign.body not in bodies
    assert "+b:eve!*@*" in rules
    assert store.fetch_value(f"SELECT n FROM entries WHERE sender = '{ANN_ID}'") is None
    for account in (UsageAccount.RULES, UsageAccount.CHANGES):
        assert max(protected_by(store, account)) <= BUDGET.statements_per_signer
    assert store.raw.counts["refused.statements"] > 0


@pytest.mark.parametrize("mask_length", [220, 480])
def test_protected_room_rules_take_up_at_most_about_twice_their_recorded_size(
    store: BlockingStore, mask_length: int
) -> None:
    """
    Each row takes just over a quarter or a half of a database page. Those sizes waste
    the most space.
    """
    ban = ModeChange(mode="b", is_set=True, value="x" * mask_length)
    rule = make_entry(body=ModeChanges(changes=(ban,) * 4), wall_ms=1000)
    empty = used_bytes(store)
    for _ in range(8):
        store.write(*[rule] * 25)

    store.trim(max_age=DAY)

    assert store.fetch_value("SELECT count(*) FROM runs") == 0
    (charged,) = protected_by(store, UsageAccount.RULES)
    assert used_bytes(store) - empty < 2.2 * charged


def test_new_room_rules_are_not_protected_from_retention_once_their_space_is_full(
    store: BlockingStore,
) -> None:
    store.write(make_entry("+m", kind="mode", wall_ms=1000))
    store.trim(max_bytes=LIMIT, max_age=DAY)
    store.write("honest")

    largest = flood_with(store, FLOODS["rules"], identities=400, writes=400)

    assert largest <= 1.1 * LIMIT
    protected = sum(protected_by(store, UsageAccount.RULES))
    assert 0 <= protected - BUDGET.statements <= BUDGET.statements_per_signer
    assert (
        store.read(lambda reader: mode_text(next(read_rule_changes(reader.database))))
        == "+m"
    )
    assert "honest" in store.texts()


@pytest.mark.parametrize("order", [range(20), range(19, -1, -1)])
def test_newest_room_rules_of_a_signer_are_retained_in_any_order_of_arrival(
    store: BlockingStore, order: range
) -> None:
    for number in order:
        rule = make_entry(f"+b:{number:0900}", kind="mode", wall_ms=1000 + number)
        store.write(rule, by=make_author(epoch=number))
        store.trim(max_bytes=LIMIT, max_age=DAY)

    rules = store.read(lambda reader: list(read_rule_changes(reader.database)))
    assert [int(mode_text(rule)[3:]) for rule in rules] == list(range(13, 20))


def test_room_rules_that_are_exempt_from_retention_survive_a_database_rebuild(
    store: BlockingStore,
) -> None:
    store.write(make_entry("+m", kind="mode", wall_ms=1000))
    store.trim(max_age=DAY)

    state = store.restart("REPLACE INTO marks VALUES ('damaged', 1)")

    assert state.recovery_notice
    assert [mode_text(rule) for rule in state.rules] == ["+m"]


def test_member_cannot_delete_their_removal_by_republishing_it_and_flooding(
    store: BlockingStore,
) -> None:
    """Bob has used up his quota, and is the first to publish Ann's removal of him."""
    store.remember(RememberRoom(OUR_ROOM, RoomName("&family")))
    store.write("hello")
    store.enforce(max_bytes=LIMIT)
    bob = make_author(BOB)
    removal = change_entry(store.ann, OUR_ROOM)
    rng = Random(1)
    filler = [change_entry(bob, OUR_ROOM, rng.randbytes(4)) for _ in range(30)]

    store.persist(request_for(bob.compose([*filler, removal])))
    store.persist(request_for(store.ann.compose([removal])))
    for _ in range(200):
        flood = change_entry(bob, rng.randbytes(32), bytes(20_000))
        store.persist(request_for(bob.compose([flood])))

    bodies = store.read(lambda r: [row.body for row in read_room_records(r.database)])
    assert filler[-1].body not in bodies
    assert removal.body in bodies


# --- Erasure --------------------------------------------------------------------------


@pytest.mark.parametrize("restarts", [False, True])
def test_text_deleted_by_retention_is_erased_from_every_file(
    store: BlockingStore, restarts: bool
) -> None:
    """The deleted and the remaining messages share pages and search index shards."""
    bob = make_author(BOB)
    batches = []
    for number in range(300):
        secret = make_entry(
            f"{number}zsecretz " * (number % 40 + 1), room="#zsecretz", wall_ms=1000
        )
        batches.append(bob.compose([secret] * 10))
        batches.append(store.ann.compose([make_entry(f"public {number}")] * 10))
    store.put(*batches)
    store.wait_for_index()
    assert files_containing(store.path.parent, "zsecretz")

    store.trim(max_age=DAY)
    if restarts:
        store.restart()

    assert len(store.search("public", limit=9999)) == 3000
    wait_until(lambda: not store.read(lambda r: get_mark(r.database, "unerased")))
    assert files_containing(store.path.parent, "zsecretz") == []
    assert store.fetch_value("PRAGMA integrity_check") == "ok"
    assert len(store.search("public", limit=9999)) == 3000
