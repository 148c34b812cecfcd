"""Find the public messages that someone wrote or edited after a time."""

import json
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.bodies import WRITTEN_KINDS, MessageKind
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.messages.amendments import apply_amendments
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.schema.messages import kind_in

PAGE_ENTRIES = 200


class WrittenSince(NamedTuple):
    """
    The messages to find.

    Attributes:
        devices: The devices that signed the messages or their edits.
        sender: The only sender to include, or None for everyone on those devices.
        since_ms: The time after which they arrived. A thief can give an entry any date,
            but cannot choose when it reached this node.
    """

    devices: tuple[AuthorKey, ...]
    sender: PersonId | None
    since_ms: int


class Found(NamedTuple):
    """A visible message, and the displayed time at which it was written or edited."""

    message: ChatMessage
    wall_ms: int


def find_page(
    reader: Reader, query: WrittenSince, after: int
) -> tuple[list[Found], int | None]:
    """
    Return some matches after an arrival number, and where to resume if there are more.

    A message is found once more for each of its edits.
    """
    where = f"""
        n > :after AND arrived > :since AND sender = coalesce(:sender, sender)
        AND {kind_in([*WRITTEN_KINDS, MessageKind.EDIT])}
        AND +feed IN (
            SELECT id FROM feeds
            WHERE lower(hex(author)) IN (SELECT value FROM json_each(:devices))
        )
        AND +conversation IN (
            SELECT id FROM conversations WHERE type = '{ConversationKind.PUBLIC}'
        )
        ORDER BY n
    """
    selected = reader.select(
        where,
        PAGE_ENTRIES,
        after=after,
        since=query.since_ms,
        sender=query.sender,
        devices=json.dumps([device.hex() for device in query.devices]),
    )
    entries = list(selected)
    found = [
        Found(message=message, wall_ms=entry.wall_ms)
        for entry in entries
        for message in apply_amendments(reader, reader.edits_as_targets([entry]))
        if not message.redacted
    ]
    return found, entries[-1].n if len(entries) == PAGE_ENTRIES else None
