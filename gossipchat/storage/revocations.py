"""
Look up the IDs of revoked credentials.

This device's revocations are indexed, and retention never deletes the rows. Those of
other devices are not, because only a host looks for them, and only when it starts.
"""

import json
import sqlite3
from collections.abc import Iterable

from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.entries import revoked_in
from gossipchat.gossip.log.batch import Batch
from gossipchat.gossip.log.feed import PERMANENT_EPOCHS
from gossipchat.storage.engine.database import to_signed
from gossipchat.storage.log.feeds import read_batches_by


def write_revocations(database: sqlite3.Connection, batch: Batch) -> None:
    """Record the revocations in one of this device's batches."""
    for id in revoked_in(batch):
        database.execute("INSERT OR IGNORE INTO revocations VALUES (?)", (id,))


def find_revoked(database: sqlite3.Connection, ids: Iterable[str]) -> set[str]:
    """Return those of the given IDs that this device has revoked."""
    rows = database.execute(
        "SELECT id FROM revocations WHERE id IN (SELECT value FROM json_each(?))",
        (json.dumps(list(ids)),),
    )
    return {id for (id,) in rows}


def find_revoked_by(
    database: sqlite3.Connection, device: AuthorKey, ids: Iterable[str]
) -> set[str]:
    """Return those of the given IDs that another device's permanent feeds revoke."""
    return {id for id in ids if _has_revoked(database, device, id)}


def _has_revoked(database: sqlite3.Connection, device: AuthorKey, id: str) -> bool:
    first, last = to_signed(PERMANENT_EPOCHS[0]), to_signed(PERMANENT_EPOCHS[-1])
    where = "signed BETWEEN ? AND ? AND instr(encoded, ?)"
    batches = read_batches_by(database, device, where, first, last, id.encode())
    return any(id in revoked_in(batch) for batch in batches)
