"""
How what is written becomes rows: runs and their lines, forks, members, counters.

A run is kept as it was signed, in ``runs``. Of each of its lines a row is made in
``entries``, which pages and searches read. All here works inside a transaction.
"""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from itertools import chain
from typing import TypeVar

from msgspec import Struct, convert, msgpack, to_builtins
from msgspec.structs import replace

from gossipchat.chat import events
from gossipchat.chat.events import (
    ChatMessage,
    Persist,
    RememberRoom,
    RoomRecord,
    StoredBatch,
)
from gossipchat.chat.messages import HISTORY_KINDS, ROOM_CHANGE, try_decode
from gossipchat.chat.room_members import chain_of, change_id
from gossipchat.chat.rules import RULE_KINDS
from gossipchat.effects import Rename
from gossipchat.errors import DecodeError, StoreError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.clock import milliseconds
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.ranges import Ranges, span
from gossipchat.membership.events import ForgetMember, PersistCounter, PersistMember
from gossipchat.store import database as sqlite
from gossipchat.store.database import (
    PREV_HASH,
    fetch_value,
    set_mark,
    to_signed,
    to_unsigned,
)
from gossipchat.store.reader import OLDEST_FIRST
from gossipchat.store.retention import RULES, Retention
from gossipchat.store.search import words_apart
from gossipchat.types import AuthorKey, EntryId, FeedId, RoomName

ROW_BYTES = 1_500
"""About what the pages touched by one more entry add to the write-ahead log."""

MAX_REVEALED = 256
"""Entries revealed in one transaction; the next ones follow in the next."""

_ROWS_AT_ONCE = (64, 16, 4, 1)
"""Rows that one statement inserts: the interpreter's lock is let go and taken again
around each, and a busy reactor makes every taking cost milliseconds. Few different
statements, so that all stay prepared."""

NEXT_DUE = "SELECT min(due) FROM future"


class _KnownFeed(Struct):
    """The row of a feed, with the number and the hash of its highest entry."""

    id: int
    last: int
    tip: bytes


class LogTables:
    """The tables of what was said; tokens are kept of what the author *owner* said."""

    def __init__(
        self, database: sqlite3.Connection, next_n: int, owner: AuthorKey | None
    ) -> None:
        self.database = database
        self._execute = database.execute
        self._owner = owner
        self.next_n = next_n
        """The next arrival number."""
        self.written_bytes = 0
        """About what SQLite's write-ahead log has grown by, all in all."""
        self.retention = Retention(database)
        self._feed = lru_cache(8192)(self._put_feed)
        self._room = lru_cache(65536)(self._put_room)
        self.commit()

    def commit(self) -> None:
        """The transaction is on disk."""
        self._committed = self.next_n, self.written_bytes
        self.retention.commit()

    def roll_back(self) -> None:
        """It is not: nothing of it counts, or a full disk would look like a flood."""
        self.next_n, self.written_bytes = self._committed
        self.retention.uncommitted.clear()
        self._feed.cache_clear()
        self._room.cache_clear()

    def put(self, batch: Persist) -> events.Persisted:
        """
        Insert *batch*; where it stands now.

        Every entry takes an arrival number; those of a run that is held stay unused.
        Raises StoreError when others are held in its place, or when an own run does not
        chain to what is on disk: what was said just before it could not be written.
        """
        first_n = self.next_n
        rows: dict[str, list[tuple[object, ...]]] = defaultdict(list)
        taken: dict[FeedId, Ranges] = defaultdict(Ranges)
        again: list[int] = []
        for place, stored in enumerate(batch.batches):
            run = stored.batch
            feed = self._feed(run.feed, run.signed.epoch)
            if taken[run.feed].within(run.first, run.last) or self._renew(feed, run):
                again.append(place)
            else:
                taken[run.feed] = taken[run.feed].union(span(run.first, run.last))
                for table, row in self._take(feed, stored, batch):
                    rows[table].append(row)
            self.next_n += run.count
        for table in rows:
            self._insert(table, rows[table])
        if batch.needs_reread:
            set_mark(self.database, "unsettled", 1)
        return events.Persisted(batch.number, first_n, tuple(again))

    def _renew(self, feed: _KnownFeed, run: Batch) -> bool:
        """Whether *run* is held. Its bytes are put right then: see ``repair``."""
        if run.first > feed.last:
            return False
        found = self._execute(
            "SELECT n, first, last, tip FROM runs"
            " WHERE feed = ? AND first BETWEEN ? AND ? AND last >= ? LIMIT 1",
            (feed.id, run.first - MAX_BATCH_ENTRIES + 1, run.last, run.first),
        ).fetchone()
        if found is None:
            return False
        if found[1:] != (run.first, run.last, run.tip):
            raise StoreError("another branch of this feed is kept in its place")
        renew = "UPDATE runs SET encoded = ? WHERE n = ?"
        self._execute(renew, (run.encoded, found[0]))
        return True

    def _take(
        self, feed: _KnownFeed, stored: StoredBatch, batch: Persist
    ) -> Iterator[tuple[str, tuple[object, ...]]]:
        """Count a new run and keep what outlives it; its rows, each with its table."""
        run, tip, author = stored.batch, stored.batch.tip, stored.batch.feed.author
        follows = run.first == feed.last + 1 and (not feed.last or run.prev == feed.tip)
        if batch.is_local and not follows:
            raise StoreError("what was said just before this could not be written")
        if run.last > feed.last:
            feed.last, feed.tip = run.last, tip
        self.written_bytes += 2 * len(run.encoded) + ROW_BYTES * run.count
        said_ms = min(milliseconds(stored.messages[-1].hlc), batch.arrived_ms)
        self.retention.add(
            None if batch.is_local else author, len(run.encoded), said_ms
        )
        for record in stored.records:
            write_fact(self.database, record)
        if run.first == 1 and (entry := run.entries()[0]).kind == "open":
            self._execute(
                "INSERT INTO openings VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET"
                " hlc = excluded.hlc, body = excluded.body WHERE hlc <= excluded.hlc",
                (author, to_signed(entry.hlc), entry.body),
            )
        yield "runs", (self.next_n, feed.id, run.first, run.last, tip, run.encoded)
        for n, line in enumerate(stored.messages, self.next_n):
            if line.due_ms is None:
                row = self._row(n, feed.id, line, batch.arrived_ms, batch.is_local)
            else:
                row = feed.id, line.id.seq, line.due_ms, msgpack.encode(line)
            yield "entries" if line.due_ms is None else "future", row

    def reveal(self, asked: events.Reveal) -> events.Revealed:
        """Show what was dated ahead and is due now, under new arrival numbers."""
        lines = []
        for rowid, feed, epoch, encoded in self._execute(
            "SELECT future.rowid, feed, epoch, line FROM future JOIN feeds ON id = feed"
            " WHERE due <= ? ORDER BY due, future.rowid LIMIT ?",
            (asked.now_ms, MAX_REVEALED),
        ).fetchall():
            self._execute("DELETE FROM future WHERE rowid = ?", (rowid,))
            if (line := try_decode(encoded, ChatMessage)) is None:
                set_mark(self.database, "damaged", 1)
                continue
            id = line.id._replace(epoch=to_unsigned(epoch))  # its feed may have forked
            lines.append(self._show(feed, replace(line, id=id), asked.wall_ms))
        return events.Revealed(tuple(lines), fetch_value(self.database, NEXT_DUE))

    def reread(self, asked: events.Reread) -> events.RereadDone:
        """Read the next few runs again, by what is known of private rooms now."""

        def select(what: str, first: int, last: int, more: str = "") -> sqlite3.Cursor:
            return self._execute(
                f"SELECT {what} FROM feeds CROSS JOIN runs ON feed = feeds.id"
                f" WHERE author = ? AND signed = ? AND first BETWEEN ? AND ? {more}",
                (asked.feed.author, to_signed(asked.feed.epoch), first, last),
            )

        first, last, chains = asked.first, asked.last, asked.chains
        if last is None or chains is None:
            around = (first - MAX_BATCH_ENTRIES, first, f"AND last >= {first}")
            first = select("min(first)", *around).fetchone()[0] or first
            last = select("max(first)", first, MAX_SEQ).fetchone()[0] or 0
            links, down = f"first, {PREV_HASH}, tip", "ORDER BY first DESC"
            chains = {
                span: chain_of(span, select(links, span.first, span.last, down))
                for span in asked.spans
            }
        end = min(first + MAX_REVEALED, last)
        lines: list[ChatMessage] = []
        rules: dict[RoomName, list[ChatMessage]] = {}
        runs = select("feed, epoch, tip, encoded", first, end, "ORDER BY first")
        for feed, epoch, tip, encoded in runs.fetchall():
            id = asked.feed._replace(epoch=to_unsigned(epoch))
            with suppress(DecodeError):  # it is damaged, and will come again
                for line in asked.read(Batch.parse(encoded).with_feed(id), tip, chains):
                    if (was := self._make_way(feed, line)) is None:
                        continue
                    if was in RULE_KINDS and line.room is not None:
                        rules[line.room] = []
                    late = asked.wall_ms - line.wall_ms > events.LATE_MS
                    marked = replace(line, late=late, fork=id != asked.feed)
                    lines.append(self._show(feed, marked, asked.wall_ms))
        for rule in rule_entries(self.database) if rules else ():
            if rule.room and rule.room in rules:
                rules[rule.room].append(rule)
        (more,) = select("min(first)", end, last, f"AND first > {end}").fetchone()
        rest = more and replace(asked, first=more, last=last, chains=chains)
        return events.RereadDone(tuple(lines), rest, tuple(rules.items()))

    def _make_way(self, feed: int, line: ChatMessage) -> str | None:
        """
        Delete the row of *line* if it is shown as another kind, and return that kind.
        If it waits for its time, *line* waits in its place.
        """
        where, place = "WHERE feed = ? AND seq = ?", (feed, line.id.seq)
        waiting = f"UPDATE future SET line = ? {where}"
        self._execute(waiting, (msgpack.encode(line), *place))
        shown = f"DELETE FROM entries {where} AND kind != ? RETURNING kind"
        was: str | None = fetch_value(self.database, shown, *place, line.kind)
        return was

    def rename(self, change: Rename) -> None:
        """
        Keep under another feed's id what *change* is about. Doing it twice does no
        harm, nor does one that is about what is not here.
        """
        follows = change.first
        for n, old, signed, first, last, prev, tip in self._execute(
            f"SELECT n, feed, signed, first, last, {PREV_HASH}, tip"
            " FROM runs JOIN feeds ON id = feed"
            " WHERE author = ? AND epoch = ? AND first >= ? ORDER BY first",
            (change.old.author, to_signed(change.old.epoch), change.first),
        ).fetchall():
            is_meant = tip == change.tip if change.tip else prev == change.prev
            if first != follows or (first == change.first and not is_meant):
                break
            follows, new = last + 1, self._feed(change.new, to_unsigned(signed)).id
            self.written_bytes += ROW_BYTES
            move = "UPDATE OR IGNORE runs SET feed = ? WHERE n = ?"
            if self._execute(move, (new, n)).rowcount:
                move = "SET feed = ? WHERE feed = ? AND seq BETWEEN ? AND ?"
                for table in ("entries", "future"):
                    self._execute(f"UPDATE {table} {move}", (new, old, first, last))
        self._feed.cache_clear()

    def _show(self, feed: int, line: ChatMessage, wall_ms: int) -> ChatMessage:
        """Insert *line*, whose run came earlier, under a new arrival number."""
        n, self.next_n = self.next_n, self.next_n + 1
        self._insert("entries", [self._row(n, feed, line, wall_ms)])
        self.written_bytes += ROW_BYTES
        return line.with_arrival(n, wall_ms)

    def _row(
        self, n: int, feed: int, line: ChatMessage, arrived_ms: int, own: bool = False
    ) -> tuple[object, ...]:
        """*line* as a row of ``entries``; its room and its user are noted."""
        author, _, seq = line.id
        speaker = line.nick if line.kind in HISTORY_KINDS else None
        room = None if line.room is None else self._room(line.room, author, speaker)
        token = line.token if own or author == self._owner else None
        target = line.target and sqlite.pack_reference(line.target)
        apart = words_apart(line.text)
        return (
            *(
                n,
                feed,
                seq,
                to_signed(line.hlc),
                line.wall_ms,
                arrived_ms,
                int(line.late),
            ),
            *(room, line.nick, line.kind, line.text, token, target, int(line.gap)),
            *(line.peer, None if apart == line.text else apart, line.to, line.tags),
        )

    def _put_feed(self, feed: FeedId, signed: int) -> _KnownFeed:
        """*signed*: the epoch in its runs, another one when *feed* is a branch."""
        id, *floor = self._execute(
            "INSERT INTO feeds (author, epoch, signed) VALUES (?, ?, ?) ON CONFLICT"
            " DO UPDATE SET signed = iif(signed = epoch, excluded.signed, signed)"
            " RETURNING id, floor, floor_tip",
            (feed.author, to_signed(feed.epoch), to_signed(signed)),
        ).fetchone()
        last = "SELECT last, tip FROM runs WHERE feed = ? ORDER BY first DESC LIMIT 1"
        return _KnownFeed(id, *self._execute(last, (id,)).fetchone() or floor)

    def _put_room(self, name: RoomName, author: AuthorKey, nick: str | None) -> int:
        """The id of the room *name*, in which *nick* has spoken unless that is None."""
        self._execute("INSERT OR IGNORE INTO rooms (name) VALUES (?)", (name,))
        room: int = fetch_value(
            self.database, "SELECT id FROM rooms WHERE name = ?", name
        )
        if nick is not None:
            self._execute("INSERT OR IGNORE INTO users VALUES (?, ?)", (author, nick))
        return room

    def _insert(self, table: str, rows: Sequence[tuple[object, ...]]) -> None:
        done, shape = 0, f"({', '.join('?' * len(rows[0]))})"
        for size in _ROWS_AT_ONCE:
            while len(rows) - done >= size:
                insert = f"INSERT INTO {table} VALUES {', '.join([shape] * size)}"
                self._execute(insert, tuple(chain(*rows[done : done + size])))
                done += size


def rule_entries(database: sqlite3.Connection) -> Iterator[ChatMessage]:
    """All that was said about the rules of rooms, in the one order."""
    for author, epoch, seq, hlc, wall_ms, room, nick, kind, text in database.execute(
        f"{RULES.format(index='rules')} UNION SELECT * FROM old_rules {OLDEST_FIRST}"
    ):
        id = EntryId(author, to_unsigned(epoch), seq)
        yield ChatMessage(
            0, id, room, nick, kind, text, wall_ms, 0, False, hlc=to_unsigned(hlc)
        )


# --- Small facts: members, counters, and what is known of private rooms.


Fact = (
    PersistMember
    | ForgetMember
    | PersistCounter
    | RememberRoom
    | events.RereadsFinished
)
Remembered = TypeVar("Remembered", bound=Fact)
FACTS: dict[type, str] = {
    PersistMember: "member",
    PersistCounter: "counter",
    RememberRoom: "room",
}
_MEMBERS = "FROM facts WHERE kind = 'member'"

MAX_MEMBERS = 10_000
MEMBER_RETENTION_MS = 30 * 24 * 3600 * 1000
"""Members are remembered for 30 days, counted back from the one last seen alive:
a node that was switched off for longer still knows whom to look for."""


def write_fact(database: sqlite3.Connection, fact: Fact | RoomRecord) -> None:
    """Write *fact* in the place of an earlier one about the same."""
    execute = database.execute
    match fact:
        case PersistMember(key) | PersistCounter(key) | RememberRoom(key):
            # ``json`` and ``ascii`` take names that are no proper text, too
            row = ascii(key), getattr(fact, "wall_ms", 0), json.dumps(to_builtins(fact))
            execute("REPLACE INTO facts VALUES (?, ?, ?, ?)", (FACTS[type(fact)], *row))
        case ForgetMember(name):
            execute(f"DELETE {_MEMBERS} AND key = ?", (ascii(name),))
        case events.RereadsFinished():
            set_mark(database, "unsettled", 0)
        case RoomRecord(entry, kind, body):
            hash = sha256(f"{entry} {kind} ".encode() + body).digest()
            if kind == ROOM_CHANGE:  # is kept once, however often it is repeated
                hash = change_id(body)
            execute(
                "INSERT INTO room_records VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT"
                " DO UPDATE SET (author, epoch, seq)"
                " = (excluded.author, excluded.epoch, excluded.seq)",
                (hash, entry.author, to_signed(entry.epoch), entry.seq, kind, body),
            )


def trim_members(database: sqlite3.Connection) -> None:
    """Forget the members above ``MAX_MEMBERS`` and beyond ``MEMBER_RETENTION_MS``."""
    database.execute(
        f"DELETE {_MEMBERS} AND (alive < (SELECT max(alive) {_MEMBERS}) - ?"
        f" OR key IN (SELECT key {_MEMBERS} ORDER BY alive DESC LIMIT -1 OFFSET ?))",
        (MEMBER_RETENTION_MS, MAX_MEMBERS),
    )


def facts(database: sqlite3.Connection, kind: type[Remembered]) -> Iterator[Remembered]:
    """Members that were last alive first; others as they were written."""
    query = "SELECT fact FROM facts WHERE kind = ? ORDER BY alive DESC, rowid"
    for (fact,) in database.execute(query, (FACTS[kind],)):
        yield convert(json.loads(fact), kind)


def room_records(database: sqlite3.Connection) -> Iterator[RoomRecord]:
    """The changes and keys of private rooms, in the order in which they came."""
    rows = database.execute("SELECT * FROM room_records ORDER BY rowid")
    for _, author, epoch, seq, kind, body in rows:
        yield RoomRecord(EntryId(author, to_unsigned(epoch), seq), kind, body)
