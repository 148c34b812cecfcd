"""Open the database at startup, and replace it if it is corrupt."""

import sqlite3
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.base.errors import StorageCorruptError, StorageError
from gossipchat.base.system.database_errors import corruption_error, to_storage_error
from gossipchat.base.system.files import path_exists
from gossipchat.base.system.wal_index import has_lost_commits
from gossipchat.base.types import AuthorKey
from gossipchat.chat.storage import repair, startup
from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.log import local_feed
from gossipchat.chat.storage.messages import search
from gossipchat.chat.storage.repair import Loss
from gossipchat.chat.storage.schema import OPTIONAL_INDEXES
from gossipchat.chat.storage.schema.messages import CHECKSUMS
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.storage.writing.facts import MAX_MEMBER_BYTES, trim_members
from gossipchat.chat.storage.writing.tables import LogTables


class OpenedDatabase(NamedTuple):
    """A database that has been checked, and the state that was loaded from it."""

    tables: LogTables
    state: StoredState
    indexed_up_to: int
    """The last arrival number in the search index."""
    has_traces: bool
    """Whether the files may still contain copies of deleted text."""


def open_or_replace(
    path: Path, wall_ms: int, local_author: AuthorKey | None, *, has_run: bool
) -> OpenedDatabase:
    """Create or check a database. Move a corrupt one aside, and start anew."""
    repair.finish_moving_aside(path)
    with suppress(StorageCorruptError):
        return _open_database(path, wall_ms, local_author, has_run=has_run)
    with ExitStack() as open_files:
        is_readable = repair.is_readable(path, open_files)
    repair.move_aside(path, wall_ms, Loss.CORRUPT if is_readable else Loss.UNREADABLE)
    return _open_database(path, wall_ms, local_author, has_run=True)


def _open_database(
    path: Path, wall_ms: int, local_author: AuthorKey | None, *, has_run: bool
) -> OpenedDatabase:
    database.create(path)
    is_log_damaged = has_lost_commits(path, may_be_truncated=True)
    connection = database.connect(path)
    try:
        database.prepare(connection, path)
        if is_log_damaged:
            _record_lost_commits(connection, path)
        return _load_state(connection, path, wall_ms, local_author, has_run=has_run)
    except (sqlite3.Error, StorageError, OSError) as exc:
        connection.close()
        raise to_storage_error(exc, path) from exc
    except Exception as exc:
        # We wrote every value in the file, so one that makes no sense is corrupt.
        connection.close()
        raise corruption_error(path, repr(exc)) from exc


def _record_lost_commits(connection: sqlite3.Connection, path: Path) -> None:
    # Like a restored database, this one may lack entries of ours that others have.
    local_feed.remove_marker(path)
    if not get_mark(connection, "loss"):
        set_mark(connection, "loss", Loss.LATEST_WRITES)


def _load_state(
    connection: sqlite3.Connection,
    path: Path,
    wall_ms: int,
    local_author: AuthorKey | None,
    *,
    has_run: bool,
) -> OpenedDatabase:
    is_copy = local_feed.may_be_copy(connection, path)
    is_suspect = is_copy or startup.has_lost_wal(connection, path)
    repair.check_file(connection, path, is_suspect=is_suspect)
    # In one transaction, so that a file that turns out to be corrupt is unchanged.
    connection.execute("BEGIN IMMEDIATE")
    trim_members(connection, MAX_MEMBER_BYTES)
    is_new = not fetch_value(connection, "SELECT 1 FROM marks WHERE what = 'open'")
    is_replacement = is_new and (has_run or local_feed.has_marker(path))
    if is_replacement:
        set_mark(connection, "first_n", wall_ms)
        if not get_mark(connection, "loss"):
            set_mark(connection, "loss", Loss.MISSING)
    local_feed.check_marker(connection, path)
    # Clients have saved arrival numbers that a restored or replaced database knows
    # nothing of. No node uses one per millisecond, so the time exceeds them all.
    has_lost_numbers = is_replacement or (is_copy and not is_new)
    next_n = startup.resume_arrival_numbers(
        connection, at_least=wall_ms if has_lost_numbers else 0
    )
    state = startup.read_state(connection, wall_ms, last_n=next_n - 1)
    connection.execute("COMMIT")
    _add_checksums_table(connection)
    # Release 1.0.0 does not create these indexes. Queries are only slower without them,
    # so a full disk must not stop the node here.
    with suppress(sqlite3.DatabaseError):
        connection.executescript(OPTIONAL_INDEXES)

    salvage_name = get_mark(connection, "salvage")
    if salvage_name and path_exists(path.with_name(salvage_name)):
        state = replace(state, salvage_from=path.with_name(salvage_name))
    if loss := get_mark(connection, "loss"):
        notice = repair.recovery_notice(loss, path, state.salvage_from)
        state = replace(state, recovery_notice=notice)
    return OpenedDatabase(
        tables=LogTables(connection, next_n, local_author),
        state=state,
        indexed_up_to=search.indexed_up_to(connection),
        has_traces=bool(get_mark(connection, "unerased")),
    )


def _add_checksums_table(connection: sqlite3.Connection) -> None:
    """Add the table to an earlier release's database. It starts empty."""
    if fetch_value(connection, "SELECT 1 FROM sqlite_schema WHERE name = 'checksums'"):
        return
    connection.executescript(
        f"BEGIN IMMEDIATE; {CHECKSUMS}"
        " REPLACE INTO marks SELECT 'unchecked', max(n) FROM entries; COMMIT"
    )
