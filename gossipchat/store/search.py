"""
Full-text search, and maintenance of the search index.

The writer thread indexes new entries in the background (``update_index``), so the index
can lag behind. A search therefore also puts the entries that have not been indexed yet
into a temporary index. Both indexes use the same tokenizer, so nodes that have the same
entries return the same results, however far their indexing has progressed.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Iterator
from itertools import islice

from gossipchat.chat.events import ChatMessage
from gossipchat.errors import UsageError
from gossipchat.store.database import SEARCH_INDEX, fetch_value, get_mark, set_mark
from gossipchat.store.reader import (
    NEWEST_FIRST,
    PageLimiter,
    Reader,
    conversation_filter,
    in_display_order,
)
from gossipchat.types import AuthorKey, EntryId, RoomName

MAX_SEARCH_TERMS = 32

INDEX_STEP = 1000
"""Number of entries that are indexed in one transaction, which takes about 20 ms."""

CANDIDATES_PER_PAGE = 256

MAX_CANDIDATES = 10_000
"""Maximum number of matching entries that a search examines, newest first. A candidate
is rejected only if its text has since been edited or deleted."""

_UNSPACED_CHARACTER = (
    "([\u0e00-\u109f\u1100-\u11ff\u1780-\u17ff\u3005-\u3007\u3040-\u31ff"
    "\u3400-\u9fff\uac00-\ud7ff\uf900-\ufaff\uff66-\uffdf\U00020000-\U0003ffff])"
)
"""Matches a character of a script that has no spaces between words: Thai, Lao, Tibetan,
Burmese, Khmer, Chinese and Japanese. Korean is included because it attaches particles
to its words. Compiling the pattern takes 4 ms, so that is left until its first use."""

_VOWEL_POINTS = re.compile("[\u0591-\u05bd\u05bf-\u05c7\u064b-\u065f\u0670]")
"""Matches the vowel marks of Hebrew and Arabic, which writers usually omit."""


def search(
    reader: Reader,
    words: str,
    room: RoomName | None,
    limit: int,
    peer: AuthorKey | None = None,
) -> list[ChatMessage]:
    """
    Find the newest messages whose current text contains all of the given words.

    Args:
        reader: The reader to query.
        words: The search terms, separated by whitespace.
        room: The conversation to search, or None to search all of them.
        limit: The maximum number of results.
        peer: If given, search only the direct messages to and from this node.

    Returns:
        The matching messages, oldest first.

    Raises:
        UsageError: There are no search terms, or too many.
    """
    query = _build_fts_query(words)
    unindexed_matches = list(_search_unindexed(reader.database, query))
    where = f"""n IN (
        SELECT rowid FROM words(:query)
        UNION ALL SELECT value FROM json_each(:unindexed)
    ) AND {conversation_filter(room, peer)} {NEWEST_FIRST}"""
    candidates = reader.select(
        where,
        MAX_CANDIDATES,
        query=query,
        unindexed=json.dumps(unindexed_matches),
        room=room,
        peer=peer,
    )

    limiter = PageLimiter()
    results: dict[EntryId, ChatMessage] = {}
    while len(results) < limit:
        page = list(islice(candidates, CANDIDATES_PER_PAGE))
        if not page:
            break
        for original, amended in zip(page, reader.apply_amendments(page), strict=True):
            message = _message_showing(reader, original.text, amended)
            if message is not None:
                results[message.id] = limiter.fit(message)
    return in_display_order(list(results.values())[:limit])


def update_index(database: sqlite3.Connection, after: int) -> int | None:
    """
    Index up to ``INDEX_STEP`` entries after an arrival number, in a new transaction.

    Returns:
        The arrival number of the last entry that was indexed, or None if there was
        none.
    """
    with database:  # This commits, or rolls back after an exception.
        database.execute("BEGIN IMMEDIATE")
        last_n = _index_next_entries(database, "words", after)
        if last_n:
            set_mark(database, "words", last_n)
    return last_n


def split_words(text: str) -> str:
    """
    Prepare text for the tokenizer, which splits words only at spaces and punctuation.

    In scripts that have no spaces between words, every character is made a separate
    token. A search term in such a script then matches as a phrase. Hebrew and Arabic
    vowel marks are removed.
    """
    if text.isascii():
        return text
    return re.sub(_UNSPACED_CHARACTER, r" \1 ", _VOWEL_POINTS.sub("", text))


def _message_showing(
    reader: Reader, matched_text: str, entry: ChatMessage
) -> ChatMessage | None:
    """Return the message whose current text comes from a matching entry, if any."""
    if entry.kind != "edit":
        is_unchanged = entry.edited is None and not entry.redacted
        return entry if is_unchanged else None
    if entry.target is None:
        return None
    message = reader.message(entry.target.id)
    if message is not None and message.edited == matched_text:
        return message
    return None


def _build_fts_query(words: str) -> str:
    """Quote each search term as an FTS5 phrase, so that none acts as an operator."""
    terms = words.replace("\0", " ").split()
    searchable = [term for term in terms if any(map(str.isalnum, term))]
    if not searchable:
        raise UsageError("nothing to search for: enter at least one word")
    if len(terms) > MAX_SEARCH_TERMS:
        raise UsageError(f"a search can have at most {MAX_SEARCH_TERMS} words")
    escaped = [split_words(term).replace('"', '""') for term in searchable]
    return " ".join(f'"{term}"' for term in escaped)


def _search_unindexed(database: sqlite3.Connection, query: str) -> Iterator[int]:
    """Yield the arrival numbers of the matching entries that are not indexed yet."""
    database.execute(
        f"CREATE VIRTUAL TABLE IF NOT EXISTS temp.unindexed USING {SEARCH_INDEX}"
    )
    after = get_mark(database, "words")
    while after is not None:
        database.execute("INSERT INTO unindexed (unindexed) VALUES ('delete-all')")
        after = _index_next_entries(database, "unindexed", after)
        for (n,) in database.execute("SELECT rowid FROM unindexed(?)", (query,)):
            yield n


def _index_next_entries(
    database: sqlite3.Connection, index: str, after: int
) -> int | None:
    """Index the next entries, and return the arrival number of the last one."""
    last_n: int | None = fetch_value(
        database,
        "SELECT max(n) FROM (SELECT n FROM entries WHERE n > ? ORDER BY n LIMIT ?)",
        after,
        INDEX_STEP,
    )
    database.execute(
        f"INSERT INTO {index} (rowid, text)"
        " SELECT * FROM searched WHERE n > ? AND n <= ?",
        (after, last_n),
    )
    return last_n
