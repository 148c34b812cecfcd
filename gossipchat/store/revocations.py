"""
Index the IDs of the credentials that this device has revoked.

Retention never deletes the rows. Other devices' revocations are not indexed.
"""

import json
import sqlite3
from collections.abc import Iterable

from gossipchat.chat.model.entries import revoked_in
from gossipchat.log.batch import Batch


def write_revocations(database: sqlite3.Connection, batch: Batch) -> None:
    """Record the revocations in one of this device's batches."""
    for id in revoked_in(batch):
        database.execute(
            "INSERT OR IGNORE INTO revocations VALUES (?, ?)", (id, batch.feed.author)
        )


def find_revoked(database: sqlite3.Connection, ids: Iterable[str]) -> set[str]:
    """Return those of the given IDs that have been revoked."""
    rows = database.execute(
        "SELECT id FROM revocations WHERE id IN (SELECT value FROM json_each(?))",
        (json.dumps(list(ids)),),
    )
    return {id for (id,) in rows}
