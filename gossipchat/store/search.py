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
from itertools import islice

from gossipchat.chat.events import ChatMessage
from gossipchat.errors import UsageError
from gossipchat.store.database import SEARCH_INDEX, fetch_value, get_mark, set_mark
from gossipchat.store.reader import NEWEST_FIRST, Reader, in_order, in_place
from gossipchat.types import AuthorKey, EntryId, RoomName

MAX_WORDS = 32
INDEX_STEP = 1000
"""Entries indexed at once: it takes about 20 ms."""

PAGE = 256
MAX_LOOKED_AT = 10_000
"""Of what holds the words, the newest that are looked at; most of them count."""


def search(
    reader: Reader,
    words: str,
    room: RoomName | None,
    limit: int,
    peer: AuthorKey | None = None,
) -> list[ChatMessage]:
    """
    The newest *limit* lines in the one order that hold all of *words* now, oldest
    first. *room* None: of all rooms. *peer*: private ones to and from that node.

    Raises UsageError when there is nothing to look for.
    """
    query = _query_of(words)
    rest = json.dumps(list(_unindexed(reader.database, query)))
    where = f"""n IN (
        SELECT rowid FROM words(:query) UNION ALL SELECT value FROM json_each(:rest)
    ) AND {in_place(room, peer)} {NEWEST_FIRST}"""
    values = {"query": query, "rest": rest, "room": room, "peer": peer}
    hits = reader.select(where, MAX_LOOKED_AT, **values)
    found: dict[EntryId, ChatMessage] = {}
    while len(found) < limit and (page := list(islice(hits, PAGE))):
        for said, now in zip(page, reader.apply_amendments(page), strict=True):
            if now.kind != "edit":
                if now.edited is None and not now.redacted:
                    found[now.id] = now
            elif now.target:  # an edit stands for its line
                line = reader.message(now.target.id)
                if line is not None and line.edited == said.text:
                    found[line.id] = line
    return in_order(list(found.values())[:limit])


def _query_of(words: str) -> str:
    """*words* as FTS5 wants them: each a word or several in a row, and all of them."""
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


def _unindexed(database: sqlite3.Connection, query: str) -> Iterator[int]:
    """The numbers of those that hold the words and are not in the index yet."""
    database.execute(
        f"CREATE VIRTUAL TABLE IF NOT EXISTS temp.rest USING {SEARCH_INDEX}"
    )
    after = get_mark(database, "words")
    while after is not None:
        database.execute("INSERT INTO rest (rest) VALUES ('delete-all')")
        after = _fill(database, "rest", after)
        for (n,) in database.execute("SELECT rowid FROM rest(?)", (query,)):
            yield n


def update_index(database: sqlite3.Connection, after: int) -> int | None:
    """
    Index the next ``STEP`` entries behind the arrival number *after*, in a transaction
    of its own; the last one's number. None: there are none.
    """
    with database:  # commits, or rolls back
        database.execute("BEGIN IMMEDIATE")
        if last := _fill(database, "words", after):
            set_mark(database, "words", last)
    return last


def _fill(database: sqlite3.Connection, index: str, after: int) -> int | None:
    step = "SELECT max(n) FROM (SELECT n FROM entries WHERE n > ? ORDER BY n LIMIT ?)"
    last: int | None = fetch_value(database, step, after, INDEX_STEP)
    texts = "SELECT * FROM searched WHERE n > ? AND n <= ?"
    database.execute(f"INSERT INTO {index} (rowid, text) {texts}", (after, last))
    return last
