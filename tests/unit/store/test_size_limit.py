"""Tests for ``max_bytes``: whose data a flood displaces, and what stays on disk."""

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

from gossipchat.chat.core.encryption import Envelope, RoomKey
from gossipchat.chat.core.events import Persist, RememberRoom, records_in
from gossipchat.chat.core.room_roster import RoomTerms
from gossipchat.chat.model.entries import AuthorIntroduction, EntryKind
from gossipchat.chat.model.rules import Rules
from gossipchat.errors import ConfigError, StoreError
from gossipchat.identity.person import OWNER, AccountId, PersonKind, person_id
from gossipchat.identity.roster.statements import TeamRank
from gossipchat.identity.statements import NameStatement, PersistPeople, PersonRecord
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import PERMANENT_EPOCHS, Author
from gossipchat.membership.events import PersistMember
from gossipchat.replication.events import AuthorsPaused
from gossipchat.store.config import MIN_MAX_BYTES, StoreConfig
from gossipchat.store.database import get_mark
from gossipchat.store.room_records import RoomRecords, read_room_records
from gossipchat.types import Address, AuthorKey, NodeName, RoomName
from tests.room_statements import entry_of, sign_statement
from tests.unit.store.builders import (
    ANN_ID,
    BOB,
    DUE,
    TIMEOUT,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    persist_request,
    wait_until,
)

LIMIT = MIN_MAX_BYTES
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
    return Entry(WALL << 16, WALL, kind, body)


def change_entry(signer: Author, room: bytes, padding: bytes = b"") -> Entry:
    """Build a room membership entry whose statement is signed without authority."""
    hashes = (bytes(32),) * (len(padding) // 34)
    statement = sign_statement(
        signer.signing_key,
        room,
        RoomTerms(snapshots=hashes, nonce=padding[:16]),
        authority=bytes(32),
        rank=TeamRank.OWNER,
        person=person_id(signer.feed.author, OWNER),
        role=None,
    )
    return raw_entry(EntryKind.ROOM_CHANGE, entry_of(statement).body)


def words(rng: Random, size: int) -> str:
    return rng.randbytes(size * 3 // 7).hex(" ", 3)


def flood_of(build: Callable[[Author, Random], Entry], entries: int) -> Flood:
    def flood(key: Ed25519PrivateKey, rng: Random) -> Persist:
        signer = Author(key, 1)
        built = [build(signer, rng) for _ in range(entries)]
        return request_for(new_feed(key, rng, built))

    return flood


def room_key(_: Author, rng: Random) -> Entry:
    envelope = Envelope(sealed={}, sum=bytes(32), box=bytes(20_000))
    key = RoomKey(room=rng.randbytes(32), by=bytes(32), envelope=envelope)
    return raw_entry(EntryKind.ROOM_KEY, msgpack.encode(key))


def introduction(_: Author, rng: Random) -> Entry:
    body = AuthorIntroduction(name="x", program=words(rng, 30_000))
    return raw_entry("open", msgpack.encode(body))


def tiny_feeds(key: Ed25519PrivateKey, rng: Random) -> Persist:
    return request_for(*(new_feed(key, rng, [raw_entry("x", b"")]) for _ in range(30)))


def permanent_feed(key: Ed25519PrivateKey, rng: Random) -> Persist:
    """Write ordinary messages where retention cannot delete them."""
    author = Author(key, rng.choice(PERMANENT_EPOCHS))
    return request_for(author.compose([make_entry(words(rng, 8000))]))


def withheld_messages(key: Ed25519PrivateKey, rng: Random) -> Persist:
    request = request_for(new_feed(key, rng, [make_entry("x" * 20_000)]))
    (stored,) = request.batches
    hidden = tuple(replace(message, is_withheld=True) for message in stored.messages)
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
    "permanent feed": permanent_feed,
    "withheld messages": withheld_messages,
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

    The store may refuse some of the writes.
    """
    rng = Random(1)
    keys = [identity(number + 1) for number in range(identities)]
    requests = [flood(keys[index % identities], rng) for index in range(writes)]
    sizes: SimpleQueue[int] = SimpleQueue()
    for request in requests:
        store.raw.persist(request, lambda _: sizes.put(directory_bytes(store)))
    # Wait for each write in turn, because the whole flood is slow on a busy host.
    return max(sizes.get(timeout=TIMEOUT) for _ in requests)


def devices_of_one_person(store: BlockingStore, count: int) -> set[AuthorKey]:
    """Tell the store that the first identities of a flood all belong to one person."""
    keys = {make_author(identity(number + 1)).feed.author for number in range(count)}
    store.raw.set_owners(dict.fromkeys(keys, "mallory"))
    return keys


def invent_members(store: BlockingStore) -> None:
    """
    Persist far more fake members than fit in the member list's share of ``LIMIT``.
    """
    for group in range(100):
        names = [NodeName(f"{group} {number}".ljust(250, "x")) for number in range(50)]
        address = Address("10.0.0.1", 7946)
        store.remember(*(PersistMember(name, address, wall_ms=WALL) for name in names))


def files_containing(directory: Path, text: str) -> list[str]:
    """
    Search the store's files from another process.

    Opening and closing the files in this process would release SQLite's locks on them.
    """
    grep = ["grep", "-rlF", text, str(directory)]
    return subprocess.run(grep, capture_output=True, text=True).stdout.split()


# --- Accounting -----------------------------------------------------------------------


@pytest.mark.full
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

    charged = store.fetch_value("SELECT sum(deletable + permanent) FROM usage")
    assert used_bytes(store) - empty < 2 * charged


# --- Floods ---------------------------------------------------------------------------


@pytest.mark.promise("limits")
@pytest.mark.full
@pytest.mark.parametrize("kind", FLOODS)
def test_flood_from_all_of_a_persons_devices_displaces_nobody_elses_history(
    store: BlockingStore, kind: str
) -> None:
    """
    Ann stores more than any one of the flooder's devices. ``trim`` is never called, so
    the limit must hold without it.
    """
    store.remember(RememberRoom(OUR_ROOM, RoomName("&family")))
    honest = [f"minutes of meeting {number} {'x' * 2000}" for number in range(100)]
    store.write(*(make_entry(text, wall_ms=1000) for text in honest))
    devices_of_one_person(store, 16)
    floors = store.enforce(max_bytes=LIMIT)

    largest = flood_with(store, FLOODS[kind], identities=16, writes=200)
    store.write(make_entry("minutes written after the flood"))

    assert largest <= 1.1 * LIMIT
    assert floors or store.raw.counts["refused.writes"]
    assert store.ann.feed not in {floor.feed for floor in floors}
    assert len(store.search("minutes", limit=999)) == len(honest) + 1
    assert store.raw.excess_bytes == 0


@pytest.mark.full
@pytest.mark.parametrize("kind", ["huge entries", "rules", "room keys", "tiny feeds"])
def test_directory_stays_within_max_bytes_during_a_flood_of_invented_identities(
    store: BlockingStore, kind: str
) -> None:
    store.enforce(max_bytes=LIMIT)

    largest = flood_with(store, FLOODS[kind], identities=400, writes=400)
    store.write("local", is_local=True)

    assert largest <= 1.1 * LIMIT
    assert "local" in store.texts()


@pytest.mark.parametrize("kind", ["room keys", "permanent feed"])
def test_person_who_floods_data_that_is_never_deleted_is_paused_until_the_limit_rises(
    store: BlockingStore, kind: str
) -> None:
    reports: list[AuthorsPaused] = []
    store.raw.on_paused = reports.append
    store.write("before")
    devices = devices_of_one_person(store, 3)
    store.enforce(max_bytes=LIMIT)

    flood_with(store, FLOODS[kind], identities=3, writes=60)
    store.write("after")

    assert reports == [AuthorsPaused(frozenset(devices))]
    assert store.fetch_value("SELECT count(*) FROM room_records") < 40
    assert store.fetch_value("SELECT sum(permanent) FROM usage") < LIMIT / 4
    assert [text for text in store.texts() if len(text) < 100] == ["before", "after"]
    assert not store.raw.refusal

    store.enforce(max_bytes=10 * LIMIT)
    assert reports[-1] == AuthorsPaused(frozenset())


@pytest.mark.full
def test_identities_that_flood_at_the_same_rate_do_not_make_the_store_refuse_others(
    store: BlockingStore,
) -> None:
    store.write("before")
    store.enforce(max_bytes=LIMIT)

    flood_with(store, FLOODS["changes in our room"], identities=20, writes=600)
    store.write("after")

    assert not store.raw.refusal
    assert store.texts() == ["before", "after"]


@pytest.mark.full
def test_flood_of_rules_in_a_team_pauses_only_the_flooder(store: BlockingStore) -> None:
    """Ann has more than an equal share."""
    reports: list[AuthorsPaused] = []
    store.raw.on_paused = reports.append
    for number in range(10, 40):
        store.write("hello", by=make_author(identity(number)))
    keys = [room_key(store.ann, Random(seed)) for seed in range(5)]
    store.persist(request_for(store.ann.compose(keys)))
    devices = devices_of_one_person(store, 1)
    store.enforce(max_bytes=LIMIT)

    flood_with(store, FLOODS["rules"], identities=1, writes=300)
    for _ in range(100):
        store.write(raw_entry("x-pad", bytes(31_000)))

    largest = store.fetch_value("SELECT max(permanent) FROM usage")
    assert LIMIT / 10 < largest < LIMIT / 4
    assert reports == [AuthorsPaused(frozenset(devices))]
    assert not store.raw.refusal


def bot_of(device: AuthorKey, number: int, name: str = "") -> PersonRecord:
    statement = NameStatement(
        account=AccountId(f"{number:016x}"),
        number=1,
        handle=f"bot{number}",
        name=name,
        kind=PersonKind.BOT,
    )
    return PersonRecord(device=device, statement=statement, first_seen=1)


def test_flood_of_names_without_any_log_entry_pauses_only_the_flooder(
    store: BlockingStore,
) -> None:
    """Presence announces names too, and a paused device can still publish it."""
    (flooder,) = devices_of_one_person(store, 1)
    store.enforce(max_bytes=LIMIT)

    store.remember(PersistPeople(records=(bot_of(flooder, 0),)))
    for first in range(1, 10_000, 100):
        bots = [bot_of(flooder, number) for number in range(first, first + 100)]
        store.remember(PersistPeople(unloaded=tuple(bots)))
    renamed = bot_of(flooder, 0, name="Renamed")
    others = bot_of(make_author(BOB).feed.author, 0)
    store.remember(PersistPeople(records=(renamed, others)))

    assert store.fetch_value("SELECT max(permanent) FROM usage") < LIMIT / 4
    assert store.restart().people in ((renamed, others), (others, renamed))


def test_flood_of_names_from_invented_identities_stops_at_the_last_resort(
    store: BlockingStore,
) -> None:
    store.enforce(max_bytes=LIMIT)

    for number in range(1, 100):
        device = make_author(identity(number)).feed.author
        bots = tuple(bot_of(device, each) for each in range(100))
        store.remember(PersistPeople(unloaded=bots))

    assert "never deleted" in store.raw.refusal
    assert store.fetch_value("SELECT total(permanent) FROM usage") < 0.6 * LIMIT


def test_team_is_not_paused_as_a_whole_by_one_persons_room_keys(
    store: BlockingStore,
) -> None:
    flood_with(store, FLOODS["room keys"], identities=1, writes=110)
    devices_of_one_person(store, 1)

    store.enforce(max_bytes=LIMIT)
    store.write("remote")

    assert not store.raw.refusal
    assert store.raw.excess_bytes


def test_store_says_why_it_refuses_everyone_if_max_bytes_is_too_low_for_its_room_keys(
    store: BlockingStore,
) -> None:
    flood_with(store, FLOODS["room keys"], identities=110, writes=110)

    store.enforce(max_bytes=LIMIT)

    assert "raise the limit" in store.raw.refusal
    with pytest.raises(StoreError, match="never deleted"):
        store.write("remote", by=make_author(BOB))
    store.write("local", is_local=True)
    assert store.fetch_value("SELECT count(*) FROM room_records") == 110
    assert store.texts() == ["local"]


@pytest.mark.promise("limits")
def test_store_reports_that_it_is_nearly_full_before_it_deletes_anything(
    store: BlockingStore,
) -> None:
    floors = store.enforce(max_bytes=LIMIT)

    while not store.raw.is_nearly_full:
        store.write(raw_entry("x-pad", bytes(31_000)))

    assert floors == []


@pytest.mark.full
def test_flood_of_members_does_not_delete_messages(store: BlockingStore) -> None:
    store.write("honest")
    store.enforce(max_bytes=LIMIT)

    invent_members(store)

    assert used_bytes(store) < LIMIT / 4
    assert store.texts() == ["honest"]


# --- The size of the directory --------------------------------------------------------


@pytest.mark.full
def test_database_file_shrinks_when_max_bytes_is_lowered(store: BlockingStore) -> None:
    """
    The two authors that store the most lose their oldest messages, until both store the
    same amount.
    """
    store.write(make_entry("meeting notes", wall_ms=1000))
    large = [make_author(BOB), make_author(identity(1))]
    for number in range(300):
        store.write(f"{number} {'x' * 20_000}", by=large[number % 3 == 0])
    store.restart()
    assert directory_bytes(store) > 3 * LIMIT

    store.enforce(max_bytes=LIMIT)
    wait_until(lambda: directory_bytes(store) <= LIMIT)

    oldest, *rest = store.texts()
    numbers = [int(text.split()[0]) for text in rest]
    assert oldest == "meeting notes"
    assert numbers[-3:] == [297, 298, 299]
    assert 0.4 < sum(number % 3 == 0 for number in numbers) / len(numbers) < 0.6


@pytest.mark.full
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
        assert "close any other program" in store.raw.refusal

    wait_until(lambda: not store.raw.refusal)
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


def test_large_withheld_messages_become_visible_a_few_at_a_time(
    store: BlockingStore,
) -> None:
    flood_with(store, withheld_messages, identities=1, writes=50)

    revealed = store.reveal(DUE)

    assert 0 < len(revealed.messages) < 20
    assert revealed.has_due_messages


def test_max_bytes_setting_that_is_too_small_for_one_batch_is_rejected() -> None:
    with pytest.raises(ConfigError, match="at least 4000000"):
        StoreConfig(max_bytes=MIN_MAX_BYTES - 1)


# --- Statements that grant or revoke access -------------------------------------------


@pytest.mark.promise("limits")
def test_room_keys_statements_and_rules_survive_the_deletion_of_their_batches(
    store: BlockingStore,
) -> None:
    """No local user has been invited to the private room yet."""
    removal = change_entry(store.ann, OUR_ROOM)
    key = room_key(store.ann, Random(1))
    bans = [f"+b:eve{number}!*@*" for number in range(200)]
    rules = [make_entry(ban, kind="mode") for ban in bans]
    store.persist(request_for(store.ann.compose([removal, key, *rules])))
    store.enforce(max_bytes=LIMIT)

    for _ in range(150):
        store.write(raw_entry("x-pad", bytes(31_000)))

    bodies = store.read(lambda r: [row.body for row in read_room_records(r.database)])
    lobby = store.read(
        lambda r: Rules(RoomRecords(r.database)).for_room(RoomName("#lobby"))
    )
    kept = [f"+b:{register.value}" for register in lobby.registers.values()]
    assert store.fetch_value(f"SELECT n FROM entries WHERE sender = '{ANN_ID}'") is None
    assert bodies == [removal.body, key.body]
    assert kept == bans


def test_room_rules_that_are_exempt_from_retention_survive_a_database_rebuild(
    store: BlockingStore,
) -> None:
    store.write_earlier(make_entry("+m", kind="mode"))
    store.trim(max_age=DAY)

    state = store.restart("REPLACE INTO marks VALUES ('damaged', 1)")

    assert state.recovery_notice
    assert Rules(state.room_source).for_room(RoomName("#lobby")).flags == "m"


# --- Erasure --------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.promise("limits")
@pytest.mark.parametrize("restarts", [False, True])
def test_text_deleted_by_retention_is_erased_from_every_file(
    store: BlockingStore, restarts: bool
) -> None:
    """The deleted and the remaining messages share pages and search index shards."""
    bob = make_author(BOB)
    batches = []
    store.write("first")  # Retention stops here, so all of Ann's later batches stay.
    for number in range(300):
        secret = make_entry(f"{number}zsecretz " * (number % 40 + 1), room="#zsecretz")
        batches.append(bob.compose([secret] * 10))
        batches.append(store.ann.compose([make_entry(f"public {number}")] * 10))
    store.put_earlier(*batches)
    store.wait_for_index()
    assert files_containing(store.path.parent, "zsecretz")

    store.trim(max_age=DAY)
    if restarts:
        store.restart()

    assert len(store.search("public", limit=9999)) == 3000
    wait_until(lambda: not store.read(lambda r: get_mark(r.database, "unerased")))
    assert files_containing(store.path.parent, "zsecretz") == []
    assert len(store.search("public", limit=9999)) == 3000
    # The check uses a connection's cached view of the index, which a search refreshes.
    assert store.fetch_value("PRAGMA integrity_check") == "ok"
