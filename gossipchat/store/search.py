"""
Full-text search, and maintenance of the search index.

The writer thread indexes new entries in the background (``update_index``), so the index
can lag behind. A search therefore also puts the entries that have not been indexed yet
into a temporary index. Both indexes use the same tokenizer, so nodes that have the same
entries return the same results, however far their indexing has progressed.

Deleting a row from an FTS5 index does not remove its words. It adds them a second time,
as tombstones, until SQLite happens to merge the two. Rows are therefore never deleted
from the index, and a search ignores the matches whose entries are gone. Instead, the
index is divided into *shards*. A shard that contains deleted words is emptied
(``clear_stalest_shard``), and its remaining entries are indexed again.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Iterator, Sequence
from itertools import islice, pairwise
from typing import NamedTuple

from gossipchat.chat.bodies import HISTORY_KINDS, Edit, MessageKind
from gossipchat.chat.message import ChatMessage
from gossipchat.chat.search_query import Term, mark_matches
from gossipchat.identity.person import PersonId
from gossipchat.store.database import (
    SEARCH_INDEX,
    SHARD_OF,
    SHARDS,
    fetch_value,
    kind_in,
)
from gossipchat.store.reader import (
    NEWEST_FIRST,
    PageLimiter,
    Reader,
    Scope,
    in_display_order,
    scope_filter,
)
from gossipchat.types import EntryId

INDEX_STEP = 1000
"""Maximum number of entries that are indexed in one transaction, which takes about 20
ms. A step with long messages has fewer."""

MAX_STEP_CHARACTERS = 200_000
"""Maximum amount of text that is indexed in one transaction."""

_STEP_SIZES = (6, 75, INDEX_STEP)
"""The numbers of entries that are tried for a step. The smallest always fits."""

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

_SELECT_INDEXED_MATCHES = " UNION ALL ".join(
    f"SELECT rowid FROM words_{shard}(:query)" for shard in SHARDS
)

_SHARD = SHARD_OF.format(n="n")


class _Backlog(NamedTuple):
    """A range of entries, by arrival number, missing from some search index shards."""

    shards: Sequence[int]
    after: int
    last: int

    @property
    def condition(self) -> str:
        """An SQL condition that selects the entries in this unindexed range."""
        shards = ", ".join(map(str, self.shards))
        return f"n > {self.after} AND n <= {self.last} AND {_SHARD} IN ({shards})"


def search(
    reader: Reader,
    terms: Sequence[Term],
    scope: Scope,
    limit: int,
    sender: PersonId | None = None,
) -> list[ChatMessage]:
    """
    Find the newest messages whose current text contains all of the given terms.

    Args:
        reader: The reader to query.
        terms: The search terms. Without any, every message matches.
        scope: The conversations to search.
        limit: The maximum number of results.
        sender: If given, search only this person's messages.

    Returns:
        The matching messages with their matches marked, oldest first.
    """
    # Without a snapshot, a shard could be emptied between the two halves of the search.
    with reader.database:
        reader.database.execute("BEGIN")
        candidates = _select_candidates(reader, terms, scope, sender)
        limiter = PageLimiter()
        results: dict[EntryId, ChatMessage] = {}
        for message in _current_messages(reader, candidates):
            if len(results) >= limit:
                break
            results[message.id] = limiter.fit(mark_matches(message, terms))
    return in_display_order(list(results.values()))


def _select_candidates(
    reader: Reader, terms: Sequence[Term], scope: Scope, sender: PersonId | None
) -> Iterator[ChatMessage]:
    """
    Yield the messages and edits whose original text matches a search, newest first.
    """
    in_scope, parameters = scope_filter(scope)
    conditions = [in_scope, kind_in((*HISTORY_KINDS, MessageKind.EDIT))]
    if sender is not None:
        conditions.append("sender = :sender")
        parameters["sender"] = sender
    if terms:
        query = _build_fts_query(terms)
        unindexed_matches = list(_search_unindexed(reader.database, query))
        conditions.append(
            f"n IN ({_SELECT_INDEXED_MATCHES}"
            " UNION ALL SELECT value FROM json_each(:unindexed))"
        )
        parameters["query"] = query
        parameters["unindexed"] = json.dumps(unindexed_matches)
    where = f"{' AND '.join(conditions)} {NEWEST_FIRST}"
    return reader.select(where, MAX_CANDIDATES, **parameters)


def _current_messages(
    reader: Reader, candidates: Iterator[ChatMessage]
) -> Iterator[ChatMessage]:
    """Yield the search matches whose text has not since been edited or deleted."""
    while page := list(islice(candidates, CANDIDATES_PER_PAGE)):
        for original, amended in zip(page, reader.apply_amendments(page), strict=True):
            message = _message_showing(reader, original.text, amended)
            if message is not None:
                yield message


def update_index(database: sqlite3.Connection) -> int | None:
    """
    Index up to ``INDEX_STEP`` entries, in a new transaction.

    Returns:
        The arrival number up to which the index is now complete, or None if it already
        contained every entry.
    """
    with database:  # This commits, or rolls back after an exception.
        database.execute("BEGIN IMMEDIATE")
        backlog = next(_backlogs(database), None)
        if backlog is None:
            return None
        step = _first_step(database, backlog)
        # Most steps touch only one shard.
        shards = fetch_value(
            database,
            f"SELECT json_group_array(DISTINCT {_SHARD}) FROM entries"
            f" WHERE {step.condition}",
        )
        for shard in json.loads(shards):
            _index_entries(database, f"words_{shard}", step._replace(shards=[shard]))
        database.execute(
            "UPDATE shards SET indexed_up_to = ? WHERE indexed_up_to = ?",
            (step.last, step.after),
        )
    return step.last


def indexed_up_to(database: sqlite3.Connection) -> int:
    """Return the arrival number up to which the index is complete."""
    lowest: int = fetch_value(database, "SELECT min(indexed_up_to) FROM shards")
    return lowest


def stale_bytes(database: sqlite3.Connection) -> int:
    """Estimate the space that the words of deleted entries take up in the index."""
    total: int = fetch_value(database, "SELECT sum(stale_bytes) FROM shards")
    return total


def clear_stalest_shard(database: sqlite3.Connection) -> bool:
    """
    Empty the search index shard that has the most text from deleted entries.

    Call this inside a transaction.

    Returns:
        False if no shard has text from deleted entries.
    """
    shard = fetch_value(
        database, "SELECT id FROM shards WHERE stale_bytes ORDER BY stale_bytes DESC"
    )
    if shard is None:
        return False
    clear_shard(database, shard)
    return True


def stale_shards(database: sqlite3.Connection) -> list[int]:
    """Return the search index shards that still contain words from deleted entries."""
    rows = database.execute("SELECT id FROM shards WHERE stale_bytes")
    return [shard for (shard,) in rows]


def clear_shard(database: sqlite3.Connection, shard: int) -> None:
    """
    Empty a search index shard so that it is rebuilt. Call this inside a transaction.
    """
    index = f"words_{shard}"
    database.execute(f"INSERT INTO {index} ({index}) VALUES ('delete-all')")
    database.execute("REPLACE INTO shards (id) VALUES (?)", (shard,))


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
    if not isinstance(entry.body, Edit):
        return None if entry.edited or entry.redacted else entry
    message = reader.target_of(entry)
    if message is not None and message.edited and message.text == matched_text:
        return message
    return None


def _build_fts_query(terms: Sequence[Term]) -> str:
    """Quote each search term as an FTS5 phrase, so that none acts as an operator."""
    phrases = []
    for term in terms:
        escaped = split_words(term.text).replace('"', '""')
        phrases.append(f'"{escaped}"*' if term.is_prefix else f'"{escaped}"')
    return " ".join(phrases)


def _search_unindexed(database: sqlite3.Connection, query: str) -> Iterator[int]:
    """Yield the arrival numbers of the matching entries that are not indexed yet."""
    database.execute(
        f"CREATE VIRTUAL TABLE IF NOT EXISTS temp.unindexed USING {SEARCH_INDEX}"
    )
    for backlog in _backlogs(database):
        remaining = backlog
        while remaining.after < remaining.last:
            step = _first_step(database, remaining)
            database.execute("INSERT INTO unindexed (unindexed) VALUES ('delete-all')")
            _index_entries(database, "unindexed", step)
            for (n,) in database.execute("SELECT rowid FROM unindexed(?)", (query,)):
                yield n
            remaining = remaining._replace(after=step.last)


def _backlogs(database: sqlite3.Connection) -> Iterator[_Backlog]:
    """Yield everything that is not indexed yet, in order of arrival."""
    encoded, last_n = database.execute(
        "SELECT json_group_object(CAST(id AS TEXT), indexed_up_to),"
        " (SELECT max(n) FROM entries) FROM shards"
    ).fetchone()
    progress = {int(shard): n for shard, n in json.loads(encoded).items()}
    boundaries = sorted({*progress.values(), last_n or 0})
    for after, last in pairwise(boundaries):
        shards = [shard for shard, n in progress.items() if n <= after]
        if shards:
            yield _Backlog(shards=shards, after=after, last=last)


def _first_step(database: sqlite3.Connection, backlog: _Backlog) -> _Backlog:
    """Truncate a range of unindexed entries to the size of one indexing step."""
    step = backlog
    # Measuring text means reading it, so try the small sizes first.
    for size in _STEP_SIZES:
        count, last, characters = database.execute(
            "SELECT count(*), max(n), total(length(text)) FROM (SELECT n, text"
            f" FROM entries WHERE {backlog.condition} ORDER BY n LIMIT {size})"
        ).fetchone()
        if characters > MAX_STEP_CHARACTERS and size != _STEP_SIZES[0]:
            break
        if count < size:
            return backlog
        step = backlog._replace(last=last)
    return step


def _index_entries(database: sqlite3.Connection, index: str, step: _Backlog) -> None:
    database.execute(
        f"INSERT INTO {index} (rowid, text)"
        f" SELECT * FROM searched WHERE {step.condition}"
    )
