"""
Derive the current rules of rooms from the stored changes.

A change is a message in ``entries``. Before retention deletes its batch, it is copied
to ``old_rules``.
"""

import json
import sqlite3
from collections.abc import Collection, Iterator

from gossipchat.chat.message import ChatMessage
from gossipchat.chat.rules import Rules
from gossipchat.log.chains import ValidRanges, is_still_valid
from gossipchat.store.database import IS_RULE_CHANGE, to_unsigned
from gossipchat.store.rows import (
    ConversationType,
    body_from_columns,
    conversation_from_id,
)
from gossipchat.types import AuthorKey, EntryId, RoomName

OLD_RULE_COLUMNS = "author, epoch, seq, hlc, wall, room, sender, body"

# In a private room, an invitation or a kick only announces a membership change.
_SELECT_CHANGES = f"""
    SELECT author, epoch, seq, hlc, wall, name AS room, sender, body
    FROM entries INDEXED BY {{index}}
    JOIN feeds ON feeds.id = feed JOIN conversations ON conversations.id = conversation
    WHERE {IS_RULE_CHANGE}
    AND (kind IN ('mode', 'archive') OR type = '{ConversationType.PUBLIC}')
"""

_ROOMS = "(SELECT value FROM json_each(:rooms))"


def read_rules(
    database: sqlite3.Connection, rooms: Collection[str] | None = None
) -> Rules:
    """
    Return the current rules of the given rooms, or of all rooms.

    The changes are applied in order of arrival, so that a flood cannot take the space
    of the rules that came before it.
    """
    old = f"SELECT {OLD_RULE_COLUMNS} FROM old_rules WHERE NOT is_hidden"
    recent = _SELECT_CHANGES.format(index="rules")
    if rooms is not None:
        old += f" AND room IN {_ROOMS}"
        recent += f" AND name IN {_ROOMS}"
    rules = Rules()
    for query in (f"{old} ORDER BY rowid", f"{recent} ORDER BY n"):
        rows = database.execute(query, {"rooms": json.dumps(list(rooms or ()))})
        for change in _changes_in(rows):
            rules.add(change)
    return rules


def keep_rules(database: sqlite3.Connection, feed_row: int, last: int) -> None:
    """Save a feed's rule changes up to entry ``last``, before they are deleted."""
    database.execute(
        f"INSERT OR IGNORE INTO old_rules ({OLD_RULE_COLUMNS})"
        f" {_SELECT_CHANGES.format(index='entries_by_id')} AND feed = ? AND seq <= ?",
        (feed_row, last),
    )


def hide_old_rules(
    database: sqlite3.Connection, device: AuthorKey, valid: ValidRanges | None
) -> set[RoomName]:
    """
    Hide or restore a removed device's rule changes whose batches have been deleted.

    Returns the rooms in which a change was restored.
    """
    restored = set()
    updates = []
    for row, epoch, seq, room, was_hidden in database.execute(
        "SELECT rowid, epoch, seq, room, is_hidden FROM old_rules WHERE author = ?",
        (device,),
    ):
        is_hidden = not is_still_valid(valid, EntryId(device, to_unsigned(epoch), seq))
        if is_hidden != was_hidden:
            updates.append((is_hidden, row))
        if was_hidden and not is_hidden:
            restored.add(room)
    database.executemany("UPDATE old_rules SET is_hidden = ? WHERE rowid = ?", updates)
    return restored


def _changes_in(rows: sqlite3.Cursor) -> Iterator[ChatMessage]:
    for author, epoch, seq, hlc, wall_ms, room, sender, body in rows:
        yield ChatMessage(
            id=EntryId(author=author, epoch=to_unsigned(epoch), seq=seq),
            hlc=to_unsigned(hlc),
            wall_ms=wall_ms,
            conversation=conversation_from_id(room),
            sender=sender,
            body=body_from_columns("", body),
        )
