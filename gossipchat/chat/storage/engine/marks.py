"""Read and write the named bookkeeping values in the ``marks`` table."""

import sqlite3
from typing import Any

from gossipchat.chat.storage.engine.database import fetch_value


def get_mark(database: sqlite3.Connection, name: str) -> Any:
    """
    Return a bookkeeping value (a *mark*), or 0 if it is not set.

    These marks exist:

    - ``n``: an arrival number that may have been used, even if its entry is gone.
    - ``first_n``: where arrival numbers began, if the database replaced another.
    - ``news``: the highest news number that may have been used.
    - ``history``: set while history is being fetched. See ``broadcasts``.
    - ``oldest_history``: the time of the oldest broadcast in the history, if any.
    - ``expired_news``: the highest news number of a message that retention has deleted.
    - ``expired_news_n``: the arrival number of that message.
    - ``expired_n``: the highest arrival number of any such message.
    - ``old_floors``: the order key below which the first neighbors listed no floors.
    - ``order_key``: the value of the ``OrderClock``, as eight big-endian bytes.
    - ``contacts``: the ``ContactState``, as MessagePack. See ``reading.delays``.
    - ``open``: set while the database is open.
    - ``written``: the end of the local feed, as MessagePack. See ``local_feed``.
    - ``written_at``: the wall time at which the node last wrote to any of its feeds.
    - ``clock``, ``clock_at``: the ``RetentionClock``, and the wall time of its reading.
    - ``marker``: the inode number and change time of the marker file.
    - ``restored``: set in a new or copied database, until open invites are canceled.
    - ``alarms``: how often a changed marker file has ended the local feed.
    - ``rooms``: how far chat has checked the private rooms, as MessagePack.
    - ``damaged``: set when corruption is found, so that the next start repairs it.
    - ``unchecked``: the last of the rows from an earlier release that await a checksum.
    - ``salvage``: the name of an old database file that is still being salvaged.
    - ``loss``: how data was lost, until the node has recovered. See ``repair.Loss``.
    - ``unerased``: set while deleted text may still be present in the files.
    - ``admins``: a hash of the admins and removals that the actions were judged with.
    - ``probe``: random bytes that are written to force a sync, or to test a disk
      that has failed.
    """
    return fetch_value(database, "SELECT value FROM marks WHERE what = ?", name) or 0


def set_mark(database: sqlite3.Connection, name: str, value: int | str | bytes) -> None:
    """Set one of the bookkeeping values that ``get_mark`` describes."""
    database.execute("REPLACE INTO marks VALUES (?, ?)", (name, value))
