"""
Look up the IDs of revoked credentials.

This device's revocations are indexed, and retention never deletes the rows. Those of
other devices are not, because they are rarely looked for, as when a host starts.
"""

import json
import sqlite3
from collections.abc import Iterable

from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.entries import revoked_in
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.log.feeds import read_batches_by
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import PERMANENT_EPOCHS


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
    wanted = set(ids)
    first, last = to_signed(PERMANENT_EPOCHS[0]), to_signed(PERMANENT_EPOCHS[-1])
    where = "signed BETWEEN ? AND ? AND instr(encoded, ?)"
    prefix = _common_prefix(wanted).encode()
    batches = read_batches_by(database, device, where, first, last, prefix)
    return {id for batch in batches for id in revoked_in(batch) if id in wanted}


def _common_prefix(ids: set[str]) -> str:
    """Replace ``os.path.commonprefix``, which Python 3.15 deprecates."""
    # What the first and the last in sorted order share, all of them share.
    prefix = min(ids, default="")
    last = max(ids, default="")
    while not last.startswith(prefix):
        prefix = prefix[:-1]
    return prefix
