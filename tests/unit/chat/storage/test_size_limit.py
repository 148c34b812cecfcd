"""Tests for ``max_bytes``: what is deleted, and what stays on disk."""

import subprocess
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import ConfigError
from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.rules import Rules
from gossipchat.chat.protocol.core.encryption import Envelope, RoomKey
from gossipchat.chat.protocol.core.events import Persist, records_in
from gossipchat.chat.protocol.core.room_roster import RoomTerms
from gossipchat.chat.storage.config import MIN_MAX_BYTES, RetentionConfig
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.private_rooms.room_records import (
    RoomRecords,
    read_room_records,
)
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from testbed.sqlite_pages import without_unused_space
from tests.room_statements import entry_of, sign_statement
from tests.unit.chat.storage.builders import (
    ANN_ID,
    BOB,
    DUE,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
    persist_request,
    wait_until,
)

LIMIT = MIN_MAX_BYTES
DAY = 24 * 3600
OUR_ROOM = b"r" * 32
"""A private room to which a local user has been invited."""


def request_for(*batches: Batch) -> Persist:
    """Build a write that includes the room records in the batches, as chat does."""
    request = persist_request(*batches)
    with_records = [
        replace(stored, records=records_in(stored.batch)) for stored in request.batches
    ]
    return replace(request, batches=tuple(with_records))


def raw_entry(kind: str, body: bytes) -> Entry:
    return Entry(WALL << 16, WALL, kind, body)


def change_entry(signer: Author, room: bytes) -> Entry:
    """Build a room membership entry whose statement is signed without authority."""
    statement = sign_statement(
        signer.signing_key,
        room,
        RoomTerms(snapshots=(), nonce=b""),
        authority=bytes(32),
        rank=TeamRank.OWNER,
        person=person_id(signer.feed.author, OWNER),
        role=None,
    )
    return raw_entry(EntryKind.ROOM_CHANGE, entry_of(statement).body)


def room_key(rng: Random) -> Entry:
    envelope = Envelope(sealed={}, sum=bytes(32), box=bytes(20_000))
    key = RoomKey(room=rng.randbytes(32), by=bytes(32), envelope=envelope)
    return raw_entry(EntryKind.ROOM_KEY, msgpack.encode(key))


def files_containing(directory: Path, text: str) -> list[str]:
    """
    Search the database's files from another process.

    Opening and closing the files in this process would release SQLite's locks on them.
    """
    found = []
    for path in directory.iterdir():
        data = subprocess.run(["cat", path], capture_output=True).stdout
        if text.encode() in without_unused_space(path, data):
            found.append(path.name)
    return found


# --- The size of the database ---------------------------------------------------------


@pytest.mark.full
@pytest.mark.promise("limits")
def test_store_reports_when_permanent_data_exceeds_max_bytes(
    storage: BlockingStorage,
) -> None:
    keys = [storage.ann.compose([room_key(Random(seed))]) for seed in range(220)]
    storage.persist(request_for(*keys))

    storage.trim(max_bytes=LIMIT)
    assert storage.raw.trimmer.is_limit_too_low

    storage.trim(max_bytes=2 * LIMIT)
    assert not storage.raw.trimmer.is_limit_too_low


@pytest.mark.full
def test_database_file_shrinks_to_max_bytes_and_no_further(
    storage: BlockingStorage,
) -> None:
    padding = raw_entry("x-pad", bytes(31_000))
    storage.put(*(storage.ann.compose([padding]) for _ in range(300)))
    storage.restart()
    assert storage.path.stat().st_size > 2 * LIMIT

    storage.trim(max_bytes=LIMIT)

    wait_until(lambda: storage.path.stat().st_size <= LIMIT)
    assert (
        storage.fetch_value("SELECT sum(length(encoded)) FROM batches") > 0.75 * LIMIT
    )
    assert not storage.raw.trimmer.is_limit_too_low


def test_message_from_a_clock_that_is_ahead_is_as_old_as_its_arrival(
    storage: BlockingStorage,
) -> None:
    storage.put_earlier(make_author(BOB).compose([make_entry("old", wall_ms=2 * WALL)]))
    padding = raw_entry("x-pad", bytes(31_000))
    storage.put(*(storage.ann.compose([padding]) for _ in range(150)))
    storage.write("new")

    storage.trim(max_bytes=LIMIT)

    assert storage.texts() == ["new"]


def test_large_withheld_messages_become_visible_a_few_at_a_time(
    storage: BlockingStorage,
) -> None:
    for _ in range(50):
        request = persist_request(storage.ann.compose([make_entry("x" * 20_000)]))
        (stored,) = request.batches
        hidden = tuple(replace(each, is_withheld=True) for each in stored.messages)
        storage.persist(replace(request, batches=(replace(stored, messages=hidden),)))

    revealed = storage.reveal(DUE)

    assert 0 < len(revealed.messages) < 20
    assert revealed.has_due_messages


def test_max_bytes_setting_that_is_too_small_for_one_batch_is_rejected() -> None:
    with pytest.raises(ConfigError, match="at least 4000000"):
        RetentionConfig(max_bytes=MIN_MAX_BYTES - 1)


# --- Statements that grant or revoke access -------------------------------------------


@pytest.mark.full
@pytest.mark.promise("limits")
def test_room_keys_statements_and_rules_survive_the_deletion_of_their_batches(
    storage: BlockingStorage,
) -> None:
    """No local user has been invited to the private room yet."""
    removal = change_entry(storage.ann, OUR_ROOM)
    key = room_key(Random(1))
    rule = make_entry(kind="archive")
    storage.persist(request_for(storage.ann.compose([removal, key, rule])))

    for _ in range(150):
        storage.write(raw_entry("x-pad", bytes(31_000)))
    storage.trim(max_bytes=LIMIT)

    bodies = storage.read(lambda r: [row.body for row in read_room_records(r.database)])
    lobby = storage.read(lambda r: Rules(RoomRecords(r.database)).for_room(LOBBY))
    assert (
        storage.fetch_value(f"SELECT n FROM entries WHERE sender = '{ANN_ID}'") is None
    )
    assert bodies == [removal.body, key.body]
    assert lobby.is_archived


def test_room_rules_that_are_exempt_from_retention_survive_a_database_rebuild(
    storage: BlockingStorage,
) -> None:
    storage.write_earlier(make_entry(kind="archive"))
    storage.trim(max_age=DAY)

    state = storage.restart("REPLACE INTO marks VALUES ('damaged', 1)")

    assert state.recovery_notice
    assert Rules(state.room_source).for_room(LOBBY).is_archived


# --- Erasure --------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.promise("limits")
@pytest.mark.parametrize("restarts", [False, True])
def test_text_deleted_by_retention_is_erased_from_every_file(
    storage: BlockingStorage, restarts: bool
) -> None:
    """The deleted and the remaining messages share pages and search index shards."""
    bob = make_author(BOB)
    batches = []
    storage.write("first")  # Retention stops here, so all of Ann's later batches stay.
    for number in range(300):
        secret = make_entry(f"{number}zsecretz " * (number % 40 + 1), room="#zsecretz")
        batches.append(bob.compose([secret] * 10))
        batches.append(storage.ann.compose([make_entry(f"public {number}")] * 10))
    storage.put_earlier(*batches)
    storage.wait_for_index()
    assert files_containing(storage.path.parent, "zsecretz")

    storage.trim(max_age=DAY)
    if restarts:
        storage.restart()

    assert len(storage.search("public", limit=9999)) == 3000
    wait_until(lambda: not storage.read(lambda r: get_mark(r.database, "unerased")))
    assert files_containing(storage.path.parent, "zsecretz") == []
    assert len(storage.search("public", limit=9999)) == 3000
    # The check uses a connection's cached view of the index, which a search refreshes.
    assert storage.fetch_value("PRAGMA integrity_check") == "ok"
