"""
Full-text search, and maintenance of the search index.

The writer thread indexes new entries in the background (``update_index``), so the index
can lag behind. A search therefore also puts the entries that have not been indexed yet
into a temporary index. Both indexes use the same tokenizer, so nodes that have the same
entries return the same results, however far their indexing has progressed.

Deleting a row from an FTS5 index does not remove its words. It adds them a second time,
as tombstones, until SQLite happens to merge the two. Rows are therefore never deleted
from the index, and a search ignores the matches whose entries are gone. Instead, the
index is divided into *shards*, each of which covers a fixed range of arrival numbers. A
shard that contains deleted words is emptied (``clear_shard``), and its remaining
entries are indexed again.

Backfill delivers old messages late, so a higher shard does not always have newer
messages. Each shard records its highest timestamp. A search visits the shards in that
order, and stops once the remaining shards are too old to change its results.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gossipchat.base.containers import batched
from gossipchat.base.errors import UsageError
from gossipchat.base.types import EntryId, PersonId, SortPosition
from gossipchat.chat.model.bodies import Edit, MessageKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import ALL_TIME, Term, mark_matches, matches
from gossipchat.chat.model.words import search_form
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.messages.amendments import apply_amendments, read_target
from gossipchat.chat.storage.messages.pages import PageLimiter
from gossipchat.chat.storage.messages.reader import Reader, in_display_order
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    PartialRoom,
    Scope,
    conversations_in,
    scope_filter,
)
from gossipchat.chat.storage.schema.search import IS_SEARCHED, SEARCH_INDEX, SHARD_SIZE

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
is rejected only if its text has since been edited, or its message has been hidden."""

_OLDEST_ORDER_KEY = to_signed(0)

_WRITTEN_AT = """CASE WHEN target IS NULL THEN wall ELSE (
    SELECT wall FROM entries AS original INDEXED BY entries_by_order
    WHERE original.conversation = entries.conversation
        AND original.order_key = order_key_of(entries.target)
        AND original.sender = entries.sender
) END"""
"""The displayed time of an entry or, for an edit, of the message that it changes."""

_IS_SUPERSEDED = f"""target IS NOT NULL AND EXISTS (
    SELECT 1 FROM entries AS later
    WHERE later.target = entries.target AND later.kind = '{MessageKind.EDIT}'
        AND later.order_key > entries.order_key AND later.sender = entries.sender
        AND +later.conversation = entries.conversation AND NOT later.erased
)"""
"""An SQL condition on ``entries`` for the edits that a later edit has replaced."""

_MESSAGE_ORDER = "CASE WHEN target IS NULL THEN order_key ELSE order_key_of(target) END"
"""The order key of an entry or, for an edit, of the message that it changes. Ranking an
edit by its own key would move an old message to the first page, and make the next page
start below it."""

_LAST_IN_SHARD = f"(id + 1) * {SHARD_SIZE} - 1"


class _Backlog(NamedTuple):
    """A range of entries, by arrival number, that is missing from one shard."""

    after: int
    last: int

    @property
    def shard(self) -> int:
        """The ID of the shard."""
        return self.last // SHARD_SIZE

    @property
    def condition(self) -> str:
        """An SQL condition that selects the entries in this unindexed range."""
        return f"n > {self.after} AND n <= {self.last}"


class _Candidate(NamedTuple):
    """A matching entry. Candidates sort in display order."""

    order_key: int
    author: bytes
    epoch: int
    seq: int
    n: int


def search(
    reader: Reader,
    terms: Sequence[Term],
    scope: Scope,
    limit: int,
    sender: PersonId | None = None,
    excluded: PersonId | None = None,
    period: range = ALL_TIME,
    before: SortPosition | None = None,
) -> list[ChatMessage]:
    """
    Find the newest messages whose current text and file name contain all terms.

    Args:
        reader: The reader to query.
        terms: The search terms. Without any, every message matches.
        scope: The conversations to search.
        limit: The maximum number of results.
        sender: If given, search only this person's messages.
        excluded: If given, leave out this person's messages.
        period: The displayed times to search, in Unix milliseconds.
        before: If given, search only the messages before this position.

    Returns:
        The matching messages with their matches marked, oldest first.

    Raises:
        UsageError: Too many of the matches have been edited or hidden.
    """
    # Without a snapshot, a shard could be emptied between the two halves of the search.
    with reader.database:
        reader.database.execute("BEGIN")
        found = _Matches(reader.database, terms, scope, sender, excluded, period)
        if before is not None:
            found.end_at(before.order_key)
        # A few spare candidates nearly always make up for those that were edited.
        for count in (2 * max(limit, 0), MAX_CANDIDATES):
            candidates = found.newest(count)
            results = _read_results(reader, candidates, terms, limit, before)
            if len(results) >= limit or len(candidates) < count:
                return in_display_order(results)
    raise UsageError(
        f"more than {MAX_CANDIDATES:,} edited or hidden messages match this search: add"
        " another word, from:NICK or in:ROOM"
    )


class _Matches:
    """The messages and edits whose original text matches a search."""

    def __init__(
        self,
        database: sqlite3.Connection,
        terms: Sequence[Term],
        scope: Scope,
        sender: PersonId | None,
        excluded: PersonId | None,
        period: range,
    ) -> None:
        self._database = database
        self._condition, self._parameters = scope_filter(scope)
        if sender is not None:
            self._condition += " AND sender = :sender"
            self._parameters["sender"] = sender
        self._scope = scope
        self._is_only_period = period != ALL_TIME and not terms and sender is None
        self._parameters["excluded"] = excluded
        if period != ALL_TIME:
            self._condition += f" AND {_WRITTEN_AT} BETWEEN :earliest AND :latest"
            self._parameters |= {"earliest": period.start, "latest": period.stop - 1}
        query = _build_fts_query(terms, _filter_words(database, scope, sender))
        if excluded is not None:
            query = f'({query}) NOT filters: "from{excluded}"'
        self._parameters["query"] = query
        unindexed = list(_search_unindexed(database, query))
        self._parameters["unindexed"] = json.dumps(unindexed)

    def end_at(self, order_key: int) -> None:
        """Leave out the messages that have a higher order key."""
        self._condition += f" AND {_MESSAGE_ORDER} <= :max_order_key"
        self._parameters["max_order_key"] = to_signed(order_key)

    def newest(self, count: int) -> list[_Candidate]:
        """Return up to ``count`` of the matches, newest first."""
        if not count:
            return []
        if self._is_only_period:
            return self._select(self._latest_in_period(), count, _OLDEST_ORDER_KEY)
        unindexed = "SELECT value AS number FROM json_each(:unindexed)"
        found = self._select(unindexed, count, _OLDEST_ORDER_KEY)
        for shard, newest_order_key in self._database.execute(
            "SELECT id, newest FROM shards ORDER BY newest DESC"
        ).fetchall():
            if newest_order_key < _key_to_beat(found, count):
                break
            for numbers in self._numbers_in(shard, 2 * count):
                found += self._select(numbers, count, _key_to_beat(found, count))
                found = sorted(found, reverse=True)[:count]
        return found

    def _numbers_in(self, shard: int, latest: int) -> Iterator[str]:
        """
        Yield a query for a shard's latest matches, and one for any others.

        The last arrivals are nearly always the newest. Once they are known, the others
        can be rejected by their order keys, without being sorted.
        """
        indexed = f"SELECT rowid AS number FROM words_{shard}(:query)"
        numbers, length, lowest = self._database.execute(
            "SELECT json_group_array(number), count(*), min(number)"
            f" FROM ({indexed} ORDER BY rowid DESC LIMIT {latest})",
            self._parameters,
        ).fetchone()
        self._parameters |= {"latest": numbers, "lowest": lowest}
        if length:
            yield "SELECT value AS number FROM json_each(:latest)"
        if length == latest:
            yield f"{indexed} WHERE rowid < :lowest"

    def _latest_in_period(self) -> str:
        """Build a query by time, because the full-text index would match everything."""
        return f"""
            SELECT n AS number FROM conversations CROSS JOIN entries
            WHERE {conversations_in(self._scope).condition} AND n IN (
                SELECT n FROM entries INDEXED BY entries_by_time
                WHERE conversation = conversations.id AND target IS NULL
                    AND wall BETWEEN :earliest AND :latest AND sender IS NOT :excluded
                    AND {IS_SEARCHED} AND {self._condition}
                ORDER BY wall DESC LIMIT :count
            )
        """

    def _select(self, numbers: str, count: int, min_order_key: int) -> list[_Candidate]:
        rows = self._database.execute(
            f"""
            SELECT {_MESSAGE_ORDER} AS shown_at, author, epoch, seq, n FROM ({numbers})
            CROSS JOIN entries ON n = number CROSS JOIN feeds ON feeds.id = feed
            CROSS JOIN conversations ON conversations.id = conversation
            WHERE order_key >= :min_order_key AND {IS_SEARCHED} AND {self._condition}
                AND NOT ({_IS_SUPERSEDED})
            ORDER BY shown_at DESC, author DESC, epoch DESC, seq DESC LIMIT :count
            """,
            {**self._parameters, "min_order_key": min_order_key, "count": count},
        )
        return [_Candidate._make(row) for row in rows]


def _key_to_beat(found: Sequence[_Candidate], count: int) -> int:
    """Return the lowest order key that can still be among ``count`` candidates."""
    return found[-1].order_key if len(found) == count else _OLDEST_ORDER_KEY


def _read_results(
    reader: Reader,
    candidates: Sequence[_Candidate],
    terms: Sequence[Term],
    limit: int,
    before: SortPosition | None,
) -> list[ChatMessage]:
    limiter = PageLimiter()
    results: dict[EntryId, ChatMessage] = {}
    for message in _current_messages(reader, candidates, terms):
        if before is not None and (message.order_key, message.id) >= before:
            continue
        results[message.id] = limiter.fit(mark_matches(message, terms))
        if len(results) >= limit:
            break
    return list(results.values())


def _current_messages(
    reader: Reader, candidates: Sequence[_Candidate], terms: Sequence[Term]
) -> Iterator[ChatMessage]:
    """Yield the search matches whose text has not since been edited or deleted."""
    where = "n IN (SELECT value FROM json_each(:numbers))"
    for group in batched(candidates, CANDIDATES_PER_PAGE):
        ranks = {candidate.n: rank for rank, candidate in enumerate(group)}
        entries = reader.select(where, len(group), numbers=json.dumps(list(ranks)))
        page = sorted(entries, key=lambda entry: ranks[entry.n])
        for original, amended in zip(page, apply_amendments(reader, page), strict=True):
            message = _message_showing(reader, original.text, amended, terms)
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
        index = f"words_{step.shard}"
        database.execute(
            f"CREATE VIRTUAL TABLE IF NOT EXISTS {index} USING {SEARCH_INDEX}"
        )
        _index_entries(database, index, step)
        database.execute(
            f"""
            INSERT INTO shards (id, indexed_up_to, newest)
            SELECT ?, ?, coalesce(max(order_key), ?) FROM entries WHERE {step.condition}
            ON CONFLICT DO UPDATE SET indexed_up_to = excluded.indexed_up_to,
                newest = max(newest, excluded.newest)
            """,
            (step.shard, step.last, _OLDEST_ORDER_KEY),
        )
    return step.last


def indexed_up_to(database: sqlite3.Connection) -> int:
    """Return the arrival number up to which the index is complete."""
    backlog = next(_backlogs(database), None)
    return _last_entry(database) if backlog is None else backlog.after


def stale_bytes(database: sqlite3.Connection) -> int:
    """Estimate the space that the words of deleted entries take up in the index."""
    return fetch_value(database, "SELECT sum(stale_bytes) FROM shards") or 0


def stale_shards(database: sqlite3.Connection) -> list[int]:
    """Return the search index shards that still contain words from deleted entries."""
    rows = database.execute("SELECT id FROM shards WHERE stale_bytes")
    return [shard for (shard,) in rows]


def clear_shard(database: sqlite3.Connection, shard: int) -> None:
    """
    Empty a search index shard so that it is rebuilt. Call this inside a transaction.
    """
    index = f"words_{shard}"
    # Unlike dropping a full table, this keeps no copy of the freed pages in memory.
    database.execute(f"INSERT INTO {index} ({index}) VALUES ('delete-all')")
    first = shard * SHARD_SIZE
    query = "SELECT 1 FROM entries WHERE n >= ? AND n < ?"
    if fetch_value(database, query, first, first + SHARD_SIZE):
        database.execute(
            "REPLACE INTO shards (id, indexed_up_to, newest) VALUES (?, ?, ?)",
            (shard, first - 1, _OLDEST_ORDER_KEY),
        )
    else:
        database.execute(f"DROP TABLE IF EXISTS {index}")
        database.execute("DELETE FROM shards WHERE id = ?", (shard,))


def _message_showing(
    reader: Reader, matched_text: str, entry: ChatMessage, terms: Sequence[Term]
) -> ChatMessage | None:
    """Return the message whose current text comes from a matching entry, if any."""
    if not isinstance(entry.body, Edit):
        # An edit replaces a caption, but the file's name remains.
        is_outdated = entry.edited and bool(terms)
        is_current = not is_outdated or (entry.attachment and matches(entry, terms))
        return entry if is_current and not entry.redacted else None
    message = read_target(reader, entry, text_only=True)
    if message is not None and message.edited and message.text == matched_text:
        return read_target(reader, entry)
    return None


def _filter_words(
    database: sqlite3.Connection, scope: Scope, sender: PersonId | None
) -> list[str]:
    """Return the words that the ``filters`` column of a match must contain."""
    words = [] if sender is None else [f"from{sender}"]
    if isinstance(scope, ConversationScope):
        conversation = scope.room if isinstance(scope, PartialRoom) else scope
        query = "SELECT id FROM conversations WHERE name = ?"
        words.append(f"in{fetch_value(database, query, conversation.id) or 0}")
    return words


def _build_fts_query(terms: Sequence[Term], filter_words: Sequence[str]) -> str:
    """Quote each search term as an FTS5 phrase, so that none acts as an operator."""
    phrases = []
    for term in terms:
        escaped = search_form(term.text).replace('"', '""')
        phrases.append(f'"{escaped}"*' if term.is_prefix else f'"{escaped}"')
    parts = [f'filters: "{word}"' for word in filter_words]
    if phrases:
        parts.append(f"text: ({' '.join(phrases)})")
    # Every entry is in some conversation.
    return " AND ".join(parts) or 'filters: "in"*'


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
    last_n = _last_entry(database)
    for after, last in database.execute(
        f"SELECT indexed_up_to, min({_LAST_IN_SHARD}, ?) AS last FROM shards"
        " WHERE indexed_up_to < last ORDER BY id",
        (last_n,),
    ).fetchall():
        yield _Backlog(after=after, last=last)

    # The remaining entries have no shards yet. Arrival numbers can jump past a shard.
    query = f"SELECT {_LAST_IN_SHARD} FROM shards ORDER BY id DESC LIMIT 1"
    last = fetch_value(database, query) or 0
    while n := fetch_value(database, "SELECT min(n) FROM entries WHERE n > ?", last):
        last = min((n // SHARD_SIZE + 1) * SHARD_SIZE - 1, last_n)
        yield _Backlog(after=n - 1, last=last)


def _last_entry(database: sqlite3.Connection) -> int:
    return fetch_value(database, "SELECT max(n) FROM entries") or 0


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
        f"INSERT INTO {index} (rowid, text, filters)"
        " SELECT n, coalesce(search_text, text),"
        " 'in' || conversation || ' from' || sender"
        f" FROM entries WHERE {IS_SEARCHED} AND {step.condition}"
    )
