"""
Index the log entries that announce attached files, so they can be found by file ID.

Such an entry is the file's *record*. It has a target (its message) and a lock (the hash
of its deletion key), so it also has a row in ``edits``. That row is deleted when the
record is erased or trimmed, and a trigger then deletes the rows of its files.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.files.reference import FileRef
from gossipchat.chat.model.attachments import FileRecord
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.storage.engine.columns import to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.cluster.log.batch import Batch

_KEY_BYTES = 32


class RecordedFile(NamedTuple):
    """The log entry that announced a file, and what is known about its copies."""

    entry: EntryId
    lock: bytes
    replicas: tuple[AuthorKey, ...]


class NoRecord(Enum):
    """The reason why the database has no log entry for a file."""

    DELETED = "deleted"
    UNKNOWN = "unknown"
    """The record has not arrived, or retention has removed it."""


class PersistReplicas(Struct, frozen=True):
    """A request to persist which other members store a backup copy of a file."""

    file: FileRef
    replicas: tuple[AuthorKey, ...]


def file_record_rows(batch: Batch, first_n: int) -> Iterator[tuple[object, ...]]:
    """Yield a ``file_records`` row for each attachment that a batch announces."""
    author = batch.feed.author
    for n, entry in enumerate(batch.entries(), start=first_n):
        if entry.target is None or entry.target.author != author:
            continue
        if entry.kind != EntryKind.FILE or entry.lock is None:
            continue
        record = try_decode(entry.body, FileRecord)
        for size, digest in record.files if record else ():
            # The column ``was_evicted`` is unused, but is part of the schema.
            yield FileRef(author, size, digest).id, n, entry.lock, False, b""


def write_file_fact(database: sqlite3.Connection, fact: PersistReplicas) -> None:
    """
    Persist which members have copies of a file.

    Nothing is written if the log entry that announced the file is no longer stored.
    """
    statement = "UPDATE file_records SET replicas = ? WHERE id = ?"
    database.execute(statement, (b"".join(fact.replicas), fact.file.id))


def find_records(
    database: sqlite3.Connection, locks: Mapping[FileRef, bytes]
) -> dict[FileRef, RecordedFile | NoRecord]:
    """
    Look up the log entries that announce the given files (a few hundred at most).

    Args:
        database: The connection to read from.
        locks: For each file, its entry's ``Entry.lock`` (a hash that survives erasure),
            or empty bytes if that is not known. An erased entry no longer names its
            file, so only this hash can show that the file was deleted.
    """
    files = {file.id: file for file in locks}
    rows = database.execute(
        f"""
        SELECT file_records.id, epoch, first + file_records.n - batches.n,
            lock, replicas
        FROM file_records CROSS JOIN batches
            ON batches.n = (SELECT max(n) FROM batches WHERE n <= file_records.n)
        CROSS JOIN feeds ON feeds.id = feed
        WHERE file_records.id IN ({", ".join("?" * len(files))})
        """,
        tuple(files),
    )
    found: dict[FileRef, RecordedFile | NoRecord] = {}
    for file_id, epoch, seq, lock, replicas in rows.fetchall():
        file = files[file_id]
        starts = range(0, len(replicas), _KEY_BYTES)
        found[file] = RecordedFile(
            entry=EntryId(author=file.uploader, epoch=to_unsigned(epoch), seq=seq),
            lock=lock,
            replicas=tuple(replicas[start : start + _KEY_BYTES] for start in starts),
        )
    query = "SELECT 1 FROM deletions WHERE author = ? AND lock = ?"
    for file, lock in locks.items():
        if file not in found:
            is_deleted = fetch_value(database, query, file.uploader, lock.hex())
            found[file] = NoRecord.DELETED if is_deleted else NoRecord.UNKNOWN
    return found
