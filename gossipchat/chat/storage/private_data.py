"""
Delete the keys and the plaintext that the node had only for a hosted device.

The batches stay, so the messages can be decrypted again if their person returns. See
``gossipchat.chat.protocol.devices.erasing``. All functions must be called inside a
transaction.
"""

import json
import sqlite3

from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
)
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.protocol.core.events import ErasePrivateData
from gossipchat.chat.storage.handovers import scan_marks
from gossipchat.chat.storage.messages.rows import (
    conversation_from_id,
    try_decode_message,
)

MAX_ROWS_PER_STEP = 256

_ITEMS = "(SELECT value FROM json_each(?))"


def erase_messages(database: sqlite3.Connection, request: ErasePrivateData) -> int:
    """Delete a few messages that nobody here may read, and return the rows deleted."""
    rows = database.execute(
        "SELECT id, name FROM conversations"
        " WHERE type = ? OR ? IN (first_person, second_person)",
        (ConversationKind.PRIVATE.value, request.person),
    ).fetchall()
    count = 0
    for row_id, name in rows:
        if not _is_abandoned(conversation_from_id(name), request):
            continue
        count += database.execute(
            "DELETE FROM entries WHERE n IN"
            " (SELECT n FROM entries WHERE conversation = ? LIMIT ?)",
            (row_id, MAX_ROWS_PER_STEP - count),
        ).rowcount
        if count >= MAX_ROWS_PER_STEP:
            break
        database.execute("DELETE FROM conversations WHERE id = ?", (row_id,))
    return count


def erase_keys(database: sqlite3.Connection, request: ErasePrivateData) -> None:
    """Delete what was shared with the device, and any messages that are not shown."""
    execute = database.execute
    execute("DELETE FROM shared_items WHERE account = ?", (request.account,))
    execute("DELETE FROM marks WHERE what IN (?, ?)", scan_marks(request.account))
    remaining = json.dumps([key.hex().upper() for key in request.remaining])
    for table in ("message_keys", "shared_room_keys"):
        execute(
            f"DELETE FROM {table} WHERE instr(holders, ?) AND NOT EXISTS"
            " (SELECT 1 FROM json_each(?) WHERE instr(hex(holders), value))",
            (request.device, remaining),
        )
    # Without these rows, a room's messages are decrypted again if it becomes readable.
    readable = json.dumps([id.hex().upper() for id in request.rooms.values()])
    execute(f"DELETE FROM room_senders WHERE hex(room) NOT IN {_ITEMS}", (readable,))
    withheld = [
        row_id
        for row_id, encoded in execute("SELECT rowid, message FROM withheld")
        if (message := try_decode_message(encoded))
        and _is_abandoned(message.conversation, request)
    ]
    execute(f"DELETE FROM withheld WHERE rowid IN {_ITEMS}", (json.dumps(withheld),))


def _is_abandoned(conversation: Conversation, request: ErasePrivateData) -> bool:
    if isinstance(conversation, PrivateRoom):
        return conversation.name not in request.rooms
    if not isinstance(conversation, DirectConversation):
        return False
    people = conversation.people
    return request.person in people and request.people.isdisjoint(people)
