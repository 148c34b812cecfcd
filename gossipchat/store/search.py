"""
How words are found: an index of words, and the search in it.

The writing thread fills the index behind what is written, ``STEP`` entries at a time
(``index_words``). A search looks through the index, and puts the newest entries, which
are not in it yet, into a small index of its own in memory: a word is the same thing in
both, so every node that holds the same entries finds the same ones.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Iterator

from gossipchat.chat.events import Line
from gossipchat.chat.messages import SHOWN
from gossipchat.errors import UsageError
from gossipchat.store.database import TOKENIZER
from gossipchat.store.reader import (
    LINE,
    NEWEST_FIRST,
    Reader,
    amended,
    conditions,
    lines_in,
)
from gossipchat.types import AuthorKey, EntryId, RoomName

MAX_WORDS = 32
MAX_UNINDEXED = 5000
"""Entries that are not in the index yet and are looked through at once."""

PAGE = 256
MAX_LOOKED_AT = 10_000
"""Of what holds the words, the newest that are looked at; most of them count."""

SEARCHED = (*SHOWN, "edit")
"""The kinds whose text is found; an edit leads to what it replaces."""

INDEXED = f"""
    n > :after AND n <= :last AND room IS NOT NULL AND text != ''
    AND kind IN ({", ".join(repr(kind) for kind in SEARCHED)})
"""
"""Which entries belong into the index, of those behind *after* up to *last*."""


def search(
    reader: Reader,
    words: str,
    room: RoomName | None,
    limit: int,
    peer: AuthorKey | None = None,
) -> list[Line]:
    """
    The newest *limit* lines in the one order that hold all of *words* now, oldest
    first. *room* None: of all rooms. *peer*: private ones to and from that node.

    Raises UsageError when there is nothing to look for.
    """
    query, database = _query_of(words), reader.database
    where = " AND ".join(conditions(room, peer))
    rows = database.execute(
        f"""
        {LINE} WHERE n IN (
            SELECT rowid FROM words WHERE words MATCH :query
            UNION ALL SELECT value FROM json_each(:unindexed)
        ) AND {where} {NEWEST_FIRST} LIMIT :most
        """,  # noqa: S608
        {
            "query": query,
            "unindexed": json.dumps(_unindexed(database, query)),
            "most": MAX_LOOKED_AT,
            "room": room,
            "peer": peer,
        },
    )
    found: dict[EntryId, Line] = {}
    while len(found) < limit and (page := rows.fetchmany(PAGE)):
        for line in _as_of_now(reader, lines_in(database, page)):
            if len(found) < limit:
                found.setdefault(line.id, line)
    return _in_order(database, found)


def _query_of(words: str) -> str:
    """
    *words* as FTS5 wants them: each a word or several in a row, all must be there.

    Raises UsageError when there is nothing to look for, or too much.
    """
    parts = words.replace("\0", " ").split()
    searched = [part for part in parts if any(map(str.isalnum, part))]
    if not searched:
        raise UsageError("there is nothing to search for: name at least one word")
    if len(parts) > MAX_WORDS:
        raise UsageError(f"a search has at most {MAX_WORDS} words")
    quoted = (words_apart(part).replace('"', '""') for part in searched)
    return " ".join(f'"{part}"' for part in quoted)


_UNSPACED = (
    "([\u0e00-\u109f\u1100-\u11ff\u1780-\u17ff\u3005-\u3007\u3040-\u31ff"
    "\u3400-\u9fff\uac00-\ud7ff\uf900-\ufaff\uff66-\uffdf\U00020000-\U0003ffff])"
)
"""Thai, Lao, Tibetan, Burmese, Khmer, Chinese, Japanese; and Korean, whose words have
their particles at their end. Compiled when it is first used: that takes 4 ms."""

_POINTS = re.compile("[\u0591-\u05bd\u05bf-\u05c7\u064b-\u065f\u0670]")
"""Vowels of Hebrew and Arabic, which are nearly always left out."""


def words_apart(text: str) -> str:
    """
    *text* with a space around each letter of languages that put none between words:
    so each is a word to the index, and a word that is looked for is several in a row.
    """
    if text.isascii():
        return text
    return re.sub(_UNSPACED, r" \1 ", _POINTS.sub("", text))


def _unindexed(database: sqlite3.Connection, query: str) -> list[int]:
    """The numbers of those that hold the words and are not in the index yet."""
    database.execute(
        "CREATE VIRTUAL TABLE IF NOT EXISTS temp.rest USING fts5 ("
        f" text, content = '', tokenize = \"{TOKENIZER}\")"
    )
    found: list[int] = []
    after = indexed_up_to(database)
    while (last := _nth_after(database, after, MAX_UNINDEXED)) is not None:
        database.execute("INSERT INTO temp.rest (rest) VALUES ('delete-all')")
        database.execute(
            "INSERT INTO temp.rest (rowid, text)"  # noqa: S608
            f" SELECT n, coalesce(apart, text) FROM main.entries WHERE {INDEXED}",
            {"after": after, "last": last},
        )
        hits = database.execute("SELECT rowid FROM rest WHERE rest MATCH ?", (query,))
        found += [n for (n,) in hits]
        after = last
    return found


def _as_of_now(reader: Reader, page: list[Line]) -> Iterator[Line]:
    """Lines that hold the words as they are now; an edit stands for its line."""
    for line, now in zip(page, amended(reader.database, page), strict=True):
        if line.kind != "edit":
            if now.edited is None and not now.redacted:
                yield now
            continue
        target = None if line.target is None else reader.line(line.target.id)
        if target is not None and target.edited == line.text:
            yield target


def _in_order(database: sqlite3.Connection, found: dict[EntryId, Line]) -> list[Line]:
    by_number = {line.n: line for line in found.values()}
    ordered = database.execute(
        "SELECT n FROM entries JOIN feeds ON feeds.id = feed"
        " WHERE n IN (SELECT value FROM json_each(?))"
        " ORDER BY hlc, author, epoch, seq",
        (json.dumps(list(by_number)),),
    )
    return [by_number[n] for (n,) in ordered]


# --- The index of words.


STEP = 1000
"""Entries indexed in one transaction: it takes about 20 ms."""


def index_words(database: sqlite3.Connection, after: int) -> int | None:
    """
    Index the next ``STEP`` entries behind the arrival number *after*, in a transaction
    of its own; the last one's number. None: there are none.
    """
    last = _nth_after(database, after, STEP)
    if last is not None:
        with database:  # commits, or rolls back
            database.execute("BEGIN IMMEDIATE")
            database.execute(
                "INSERT INTO words (rowid, text)"  # noqa: S608
                f" SELECT n, coalesce(apart, text) FROM entries WHERE {INDEXED}",
                {"after": after, "last": last},
            )
            database.execute(
                "INSERT OR REPLACE INTO marks VALUES ('words', ?)", (last,)
            )
    return last


def indexed_up_to(database: sqlite3.Connection) -> int:
    """The last arrival number whose words are in the index."""
    row = database.execute("SELECT value FROM marks WHERE what = 'words'").fetchone()
    return 0 if row is None else int(row[0])


def unindex(database: sqlite3.Connection, first_n: int, last_n: int) -> None:
    """Take words out of the index; it keeps no texts, so it must be told them."""
    database.execute(
        "INSERT INTO words (words, rowid, text)"  # noqa: S608
        f" SELECT 'delete', n, coalesce(apart, text) FROM entries WHERE {INDEXED}",
        {"after": first_n - 1, "last": min(last_n, indexed_up_to(database))},
    )


def empty_index(database: sqlite3.Connection) -> None:
    """Begin the index anew: it is filled again."""
    database.execute("DELETE FROM marks WHERE what = 'words'")
    database.execute("INSERT INTO words (words) VALUES ('delete-all')")


def _nth_after(database: sqlite3.Connection, after: int, count: int) -> int | None:
    """The number of the last of *count* entries behind *after*; None: there is none."""
    (last,) = database.execute(
        "SELECT max(n) FROM (SELECT n FROM entries WHERE n > ? ORDER BY n LIMIT ?)",
        (after, count),
    ).fetchone()
    return None if last is None else int(last)
