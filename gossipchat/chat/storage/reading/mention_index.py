"""
Find the entries that may mention a person, in the ``mentioned`` table.

The results are candidates: an edit can have removed the mention since, and a reply can
be meant for someone else on the same device. ``unread`` decides.
"""

from __future__ import annotations

import heapq
import json
from collections.abc import Hashable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from gossipchat.base.containers import batched
from gossipchat.base.types import AuthorKey, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import WRITTEN_KINDS
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import pack_reference, to_unsigned
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import reply_marker
from gossipchat.chat.storage.messages.scopes import scope_filter
from gossipchat.chat.storage.schema.messages import kind_in
from gossipchat.chat.storage.schema.rules import IS_MEMBER
from gossipchat.chat.storage.schema.threads import EVERYONE

MAX_CANDIDATES = 1000
"""Maximum number of results. All edits of a message count as one."""

MAX_ROWS = 10 * MAX_CANDIDATES
"""Maximum number of rows that are fetched to find those results."""

MIN_REPEATS = 8
"""Number of superseded edits that cost as much to fetch as a new query."""

_IS_NEW = """mentioned.n < :below AND (target, sender, conversation) IN (
    SELECT target, sender, conversation FROM entries
    WHERE n IN (SELECT value FROM json_each(:known))
) IS NOT TRUE"""
"""An SQL condition that resumes a query without the earlier edits of some messages."""

ENTRIES_PER_LOAD = 100


class Mentioning(NamedTuple):
    """An entry that has a word in its ``mentions`` column, before it is decoded."""

    n: int
    word: str
    target: bytes | None
    sender: PersonId
    conversation: int
    is_plain: bool
    """Whether it is a message with a text, and no fork has given it a new ID."""
    author: AuthorKey
    epoch: int
    seq: int
    order_key: int

    @property
    def subject(self) -> Hashable:
        """A value that a message's edits have in common, unless one is forged."""
        return (self.target, self.sender, self.conversation) if self.target else self.n

    def references(self) -> tuple[bytes, bytes]:
        """Return the values of ``target`` that refer to a plain entry."""
        id = EntryId(self.author, to_unsigned(self.epoch), self.seq)
        exact = Reference(id, to_unsigned(self.order_key))
        return pack_reference(Reference(id)), pack_reference(exact)


def mention_words(person: PersonId, devices: tuple[AuthorKey, ...]) -> list[str]:
    """Return the words in ``entries.mentions`` that may refer to a person."""
    return [person, EVERYONE, *map(reply_marker, devices)]


def words_since(
    reader: Reader, conversation: Conversation, words: list[str], first: int
) -> list[str]:
    """Return those of some words that are mentioned from an arrival number onward."""
    in_conversation, parameters = scope_filter(conversation)
    rows = reader.database.execute(
        f"""
        SELECT value FROM json_each(:words) WHERE EXISTS (
            SELECT 1 FROM mentioned
            WHERE word = value AND {in_conversation} AND n >= :first
        )
        """,
        {"words": json.dumps(words), "first": first, **parameters},
    )
    return [word for (word,) in rows]


def select_mentioning(
    reader: Reader, words: list[str], condition: str, parameters: dict[str, object]
) -> Iterator[Mentioning]:
    """Yield the entries that mention one of some words, last arrival first."""
    cursors = [
        _select_word(reader, condition, {"word": word, **parameters}) for word in words
    ]
    seen: set[Hashable] = set()
    for row in islice(heapq.merge(*cursors, reverse=True), MAX_ROWS):
        if row.subject not in seen:
            seen.add(row.subject)
            yield row
        if len(seen) == MAX_CANDIDATES:
            return


def load_mentioning(
    reader: Reader, entries: Iterable[Mentioning]
) -> Iterator[ChatMessage]:
    """Yield the entries as they were written, last arrival first."""
    where = "n IN (SELECT value FROM json_each(:numbers)) ORDER BY n DESC"
    for numbers in batched((each.n for each in entries), ENTRIES_PER_LOAD):
        yield from reader.select(where, len(numbers), numbers=json.dumps(numbers))


def _select_word(
    reader: Reader, condition: str, parameters: dict[str, object]
) -> Iterator[Mentioning]:
    """Yield the entries that mention ``:word``, but few of the superseded edits."""
    is_new = "TRUE"
    last_edits: dict[Hashable, int] = {}
    while True:
        rows = reader.database.execute(
            f"""
            SELECT n, word, target, sender, conversation,
                {kind_in(WRITTEN_KINDS)} AND signed = epoch, author, epoch, seq,
                order_key
            FROM mentioned CROSS JOIN entries USING (n, conversation)
            CROSS JOIN feeds ON feeds.id = feed
            CROSS JOIN conversations ON conversations.id = conversation
            WHERE word = :word AND {is_new}
                AND (word != '{EVERYONE}' OR {IS_MEMBER}) AND {condition}
            ORDER BY n DESC
            """,
            parameters,
        )
        repeats = 0
        for row in map(Mentioning._make, rows):
            yield row
            if row.target and last_edits.setdefault(row.subject, row.n) != row.n:
                repeats += 1
                # A new query has to look up each of the known edits.
                if repeats > MIN_REPEATS + len(last_edits):
                    break
        else:
            return
        is_new = _IS_NEW
        known = json.dumps(list(last_edits.values()))
        parameters = parameters | {"below": row.n, "known": known}
