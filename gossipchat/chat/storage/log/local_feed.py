"""
Decide whether the node can continue its feed after a restart.

A local batch is synced before it is sent, so after a crash or a power failure the
database has every entry of ours that any other node has. A database that was restored
from a backup may not, and a copy on another machine shares its feed with the original.
Continuing the feed would then reuse entry IDs.

To notice this, storage recreates an empty *marker file* whenever it opens or closes
the database, and records the file's inode number and change time in the database. No
program that copies files can reproduce those. A snapshot of a whole disk does, and is
left to ``gossipchat.cluster.replication.forks``.
"""

import sqlite3
from collections.abc import Mapping
from pathlib import Path

from msgspec import msgpack

from gossipchat.base.errors import DecodeError
from gossipchat.base.system.files import sync_directory
from gossipchat.base.types import FeedId
from gossipchat.chat.protocol.core.events import StoredBatch
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.team.person import OWNER
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Feed, FeedEnd

MARKER_SUFFIX = ".marker"

MAX_ALARMS = 10
"""Number of changed marker files after which the feed is continued anyway. Hardly
anyone restores a device that often, but some file systems report a change at every
start, and each new feed stays in every node's memory. A real restore is then handled
like that of a snapshot."""

MAX_IDLE_MS = 30 * 86_400_000
"""Age of its last entry beyond which a feed is not continued. A machine that is
reverted to one snapshot every day could otherwise fork its feed without end."""


def record_local_end(
    database: sqlite3.Connection, stored: StoredBatch, wall_ms: int
) -> None:
    """Record the end of the local feed, in the transaction that stores a batch."""
    # The feed of a hosted device is continued whenever the node's own feed is.
    if stored.account == OWNER:
        database.execute(
            "REPLACE INTO marks VALUES ('written', ?), ('written_at', ?)",
            (msgpack.encode(FeedEnd.of(stored.batch)), wall_ms),
        )
    else:
        set_mark(database, "written_at", wall_ms)


def read_local_end(
    database: sqlite3.Connection, feeds: Mapping[FeedId, Feed], wall_ms: int
) -> FeedEnd | None:
    """Return where to continue the local feed, or None if a new feed is needed."""
    encoded = get_mark(database, "written")
    if not encoded:
        return None
    end = msgpack.decode(encoded, type=FeedEnd)
    if not end.is_current(feeds) or _ends_with_corrupt_batch(database, end):
        return None
    idle_ms = wall_ms - get_mark(database, "written_at")
    return end if idle_ms <= MAX_IDLE_MS else None


def may_be_copy(database: sqlite3.Connection, path: Path) -> bool:
    """Return whether the marker has changed, unless it has done so too often."""
    is_reliable = get_mark(database, "alarms") < MAX_ALARMS
    return is_reliable and _has_marker_changed(database, path)


def has_marker(path: Path) -> bool:
    """Return whether any database has left a marker file at this path."""
    return _identify(_marker_path(path)) is not None


def remove_marker(path: Path) -> None:
    """Make a database count as a copy when it is next checked."""
    _marker_path(path).unlink(missing_ok=True)


def check_marker(database: sqlite3.Connection, path: Path) -> None:
    """Abandon the local feed if the database is a copy, and renew the marker file."""
    if may_be_copy(database, path):
        # This comes first, so that a crash cannot leave the old feed with a new marker.
        set_mark(database, "written", 0)
        set_mark(database, "alarms", get_mark(database, "alarms") + 1)
    # Unlike a feed, an invite has no other defense, so here every alarm counts. So does
    # a new database: the other files may be from a backup that had no usable one.
    if _has_marker_changed(database, path):
        set_mark(database, "restored", 1)
    renew_marker(database, path)


def renew_marker(database: sqlite3.Connection, path: Path) -> None:
    """
    Recreate the marker file, so that no earlier copy of the database matches it.

    If this fails or is interrupted, the next start merely suspects a restore.
    """
    marker = _marker_path(path)
    # On a full disk this fails first, so the next start does not suspect a restore.
    set_mark(database, "marker", 0)
    try:
        marker.unlink(missing_ok=True)
        marker.touch(0o600)
        sync_directory(path.parent)
    except OSError:
        return
    set_mark(database, "marker", _identify(marker) or 0)


def _has_marker_changed(database: sqlite3.Connection, path: Path) -> bool:
    return bool(get_mark(database, "marker") != _identify(_marker_path(path)))


def _marker_path(database_path: Path) -> Path:
    return Path(f"{database_path}{MARKER_SUFFIX}")


def _identify(marker: Path) -> str | None:
    # The device number is left out, because it can change with every reboot.
    try:
        status = marker.stat()
    except OSError:
        return None
    return f"{status.st_ino} {status.st_ctime_ns}"


def _ends_with_corrupt_batch(database: sqlite3.Connection, end: FeedEnd) -> bool:
    """
    Return whether a feed's last batch is corrupt.

    It may be the only copy, and a feed that continued after it would never be complete.
    """
    encoded = fetch_value(
        database,
        "SELECT encoded FROM batches"
        " WHERE feed = (SELECT id FROM feeds WHERE author = ? AND epoch = ?)"
        " ORDER BY first DESC LIMIT 1",
        end.feed.author,
        to_signed(end.feed.epoch),
    )
    if encoded is None:
        return False  # Retention has deleted it, and has kept its hash.
    try:
        return Batch.parse(encoded).tip != end.tip
    except DecodeError:
        return True
