"""
How what is written becomes rows: runs and their entries, forks, members, counters.

``LogTables`` is for the writing thread, inside a transaction. A run is kept as it was
signed, in ``runs``; of each of its entries stands a row in ``entries``, which pages
and searches read.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.events import (
    Line,
    Persist,
    Persisted,
    RememberRoom,
    Reread,
    RereadDone,
    Reveal,
    Revealed,
    RoomRecord,
    Settled,
    StoredRun,
)
from gossipchat.chat.messages import ROOM_CHANGE, SHOWN
from gossipchat.chat.room_members import chain_of, change_id
from gossipchat.chat.rules import KINDS, RuleEntry
from gossipchat.effects import Rename
from gossipchat.errors import DecodeError, StoreError
from gossipchat.log.clock import milliseconds
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.ranges import Ranges
from gossipchat.log.run import MAX_RUN_ENTRIES, PREV_OFFSET, Run
from gossipchat.membership.events import ForgetMember, RememberCounter, RememberMember
from gossipchat.store.database import column, reference_column, reference_in, unsigned
from gossipchat.store.retention import Quotas, delete_run
from gossipchat.store.search import unindex, words_apart
from gossipchat.types import Address, AuthorKey, EntryId, FeedId, NodeName, RoomName

MAX_FEEDS_KNOWN = 8192
MAX_ROOMS_KNOWN = 8192
MAX_SPEAKERS_KNOWN = 65536
"""How much is remembered of what is on disk anyway."""

ROW_BYTES = 1_500
"""About what the pages touched by one more entry add to the write-ahead log."""

MAX_REVEALED = 256
"""Entries revealed in one transaction; the next ones follow in the next."""

_ROWS_AT_ONCE = (64, 16, 4, 1)
"""Rows that one statement inserts: the interpreter's lock is let go and taken again
around each, and a busy reactor makes every taking cost milliseconds. Few different
statements, so that all stay prepared."""

_LAST_RUN = "SELECT last, tip FROM runs WHERE feed = ? ORDER BY first DESC LIMIT 1"
_FLOOR = "SELECT floor, floor_tip FROM feeds WHERE id = ? AND floor > 0"
_OVERLAP = (
    "SELECT first, last, tip FROM runs"
    " WHERE feed = ? AND first BETWEEN ? AND ? AND last >= ? LIMIT 1"
)
_DUE = """
    SELECT n, feed, author, epoch, seq, hlc, wall, room, nick, kind, text,
           late, target, gap, peer, addressee, tags
    FROM future JOIN feeds ON feeds.id = feed
    WHERE due <= ? ORDER BY due, n LIMIT ?
"""
_SIGNED = """
    FROM feeds CROSS JOIN runs ON feed = feeds.id
    WHERE author = ? AND coalesce(signed, epoch) = ? AND first BETWEEN ? AND ?
"""
"""The runs that were signed for one feed, in whatever branch they are."""

LATE_MS = 10_000
"""A line that is opened so long after it was said is marked as late."""


class _KnownFeed(Struct):
    """One feed as the disk has it."""

    id: int
    last: int = 0
    """The highest number of any entry held."""
    tip: bytes = b""


class LogTables:
    """The tables of feeds, runs, rooms, speakers and entries."""

    def __init__(
        self,
        database: sqlite3.Connection,
        next_n: int,
        owner: AuthorKey | None = None,
    ) -> None:
        """*owner*: whose store it is; tokens are kept of what that author said."""
        self._database = database
        self._owner = owner
        self.next_n = next_n
        """The next arrival number."""
        self.written_bytes = 0
        """About what SQLite's write-ahead log has grown by, all in all."""
        self.quotas = Quotas()
        """Of others."""
        self.own = Quotas()
        """Of what is said here, which is never removed for that."""
        self._committed = self.next_n, self.written_bytes
        self.forget()

    def forget(self) -> None:
        """What is remembered of the disk may not be so any more."""
        self._feeds: dict[FeedId, _KnownFeed] = {}
        self._rooms: dict[RoomName, int] = {}
        self._speakers: set[tuple[int, AuthorKey, str]] = set()
        self._damaged: set[AuthorKey] | None = None
        """Authors of runs that were damaged and have not come again; None: unknown."""

    def commit(self) -> None:
        """The transaction is on disk."""
        self._committed = self.next_n, self.written_bytes
        self.quotas.commit()
        self.own.commit()

    def roll_back(self) -> None:
        """It is not: nothing of it counts, or a full disk would look like a flood."""
        self.forget()
        self.next_n, self.written_bytes = self._committed
        self.quotas.roll_back()
        self.own.roll_back()

    def put(self, batch: Persist) -> Persisted:
        """
        Insert *batch*; where it stands now.

        Every entry takes an arrival number. A run that is held is skipped, one that was
        damaged is put back where it was, and the numbers of both stay unused. Raises
        StoreError when others are held in its place, or when an own run does not chain
        to what is on disk: what was said just before it could not be written.
        """
        first_n = self.next_n
        taken: dict[FeedId, Ranges] = {}
        runs: list[tuple[object, ...]] = []
        entries: list[tuple[object, ...]] = []
        future: list[tuple[object, ...]] = []
        again: list[int] = []
        for place, stored in enumerate(batch.runs):
            run = stored.run
            feed = self._feed(run)
            if self._is_held(feed, stored, taken):
                again.append(place)
            else:
                if batch.own:
                    _check_chain(feed, stored)
                held = taken.get(run.feed, Ranges())
                taken[run.feed] = held.with_(run.first, run.last)
                if run.last > feed.last:
                    feed.last, feed.tip = run.last, stored.tip
                before = self._put_back(stored, feed.id)
                n = self.next_n if before is None else before
                runs.append((n, feed.id, run.first, run.last, stored.tip, run.encoded))
                if before is None:
                    entries += self._entries(feed.id, stored, batch)
                    future += _future(feed.id, stored.lines, n)
                else:
                    again.append(place)
                self._count(stored, batch)
                for record in stored.records:
                    keep_record(self._database, record)
            self.next_n += run.count
        self._insert("runs", runs)
        self._insert("entries", entries)
        self._insert("future", future)
        if batch.unsettles:
            self._database.execute("REPLACE INTO marks VALUES ('unsettled', 1)")
        return Persisted(batch.number, first_n, tuple(again))

    def reveal(self, asked: Reveal) -> Revealed:
        """Show what was dated ahead and is due now, under new arrival numbers."""
        revealed: list[Line] = []
        entries: list[tuple[object, ...]] = []
        execute = self._database.execute
        for found in execute(_DUE, (asked.now_ms, MAX_REVEALED)).fetchall():
            n, feed, author, epoch, seq, hlc, wall_ms, room = found[:8]
            nick, kind, text, late, target, gap, peer, to, tags = found[8:]
            row = Line(
                self.next_n,
                EntryId(AuthorKey(author), unsigned(epoch), seq),
                None if room is None else RoomName(room),
                nick,
                kind,
                text,
                wall_ms,
                asked.wall_ms,
                hlc=unsigned(hlc),
                late=bool(late),
                target=reference_in(target),
                gap=bool(gap),
                peer=None if peer is None else AuthorKey(peer),
                to=to or "",
                tags=tags or "",
            )
            id = EntryId(AuthorKey(author), unsigned(epoch), seq)
            execute("INSERT INTO revealed VALUES (?, ?)", (n, self.next_n))
            execute("DELETE FROM future WHERE n = ?", (n,))
            entries.append(
                self._columns(self.next_n, feed, id.author, row, asked.wall_ms)
            )
            revealed.append(row)
            self.next_n += 1
        self._insert("entries", entries)
        return Revealed(tuple(revealed), next_due(self._database))

    def reread(self, asked: Reread) -> RereadDone:
        """Read the next few runs again, by what is known of private rooms now."""

        def select(what: str, first: int, last: int, order: str = "") -> sqlite3.Cursor:
            where = (asked.feed.author, column(asked.feed.epoch), first, last)
            return self._database.execute(f"SELECT {what} {_SIGNED} {order}", where)

        first, last, chains = asked.first, asked.last, asked.chains
        if last is None or chains is None:
            around = (first - MAX_RUN_ENTRIES, first, f"AND last >= {first}")
            first = select("min(first)", *around).fetchone()[0] or first
            last = select("max(first)", first, MAX_SEQ).fetchone()[0] or 0
            links = f"first, substr(encoded, {PREV_OFFSET + 1}, 32), tip"
            down = "ORDER BY first DESC"
            chains = {
                span: chain_of(span, select(links, span.first, span.last, down))
                for span in asked.spans
            }
        end = min(first + MAX_REVEALED, last)
        lines: list[Line] = []
        ruled: dict[RoomName, None] = {}
        runs = select("n, feed, epoch, tip, encoded", first, end, "ORDER BY first")
        for n, feed, epoch, tip, encoded in runs.fetchall():
            with suppress(DecodeError):  # it is damaged, and will come again
                run = Run.parse(encoded).named(
                    asked.feed._replace(epoch=unsigned(epoch))
                )
                for row in asked.read(run, tip, chains):
                    place = n + row.id.seq - run.first
                    lines += self._rewrite(place, feed, run, row, asked.wall_ms, ruled)
        rest = None
        if end < last and (
            more := select("first", end + 1, last, "ORDER BY first LIMIT 1").fetchone()
        ):
            rest = replace(asked, first=more[0], last=last, chains=chains)
        rules = tuple(
            (room, tuple(rule_entries(self._database, room))) for room in ruled
        )
        return RereadDone(tuple(lines), rest, rules)

    def _rewrite(
        self,
        n: int,
        feed: int,
        run: Run,
        row: Line,
        wall_ms: int,
        ruled: dict[RoomName, None],
    ) -> list[Line]:
        """
        Put *row* in the place of the entry that came as number *n*, if that is another;
        it has a new number then. Its room is added to *ruled* if it was a rule.
        """
        execute = self._database.execute
        waits = execute("DELETE FROM future WHERE n = ? RETURNING due", (n,)).fetchall()
        if waits:
            self._insert(
                "future", [*_future(feed, [replace(row, due_ms=waits[0][0])], n)]
            )
            return []
        moved = execute("SELECT shown FROM revealed WHERE n = ?", (n,)).fetchone()
        shown = moved[0] if moved else n
        was = execute("SELECT kind FROM entries WHERE n = ?", (shown,)).fetchone()
        if was is None or was[0] == row.kind:
            return []
        if was[0] in KINDS and row.room is not None:
            ruled[row.room] = None
        unindex(self._database, shown, shown)
        execute("DELETE FROM entries WHERE n = ?", (shown,))
        new, self.next_n = self.next_n, self.next_n + 1
        execute("REPLACE INTO revealed VALUES (?, ?)", (n, new))
        id = EntryId(*run.feed, row.id.seq)
        row = replace(row, late=wall_ms - row.wall_ms > LATE_MS)
        token = row.token if id.author == self._owner else None
        self._insert(
            "entries", [self._columns(new, feed, id.author, row, wall_ms, token)]
        )
        self.written_bytes += ROW_BYTES
        return [replace(row.arrived(new, wall_ms), fork=run.feed != run.signed)]

    def rename(self, change: Rename) -> None:
        """Keep under another feed's id what *change* is about."""
        runs = rename(self._database, change)
        self.written_bytes += ROW_BYTES * runs
        for feed in (change.old, change.new):
            self._feeds.pop(feed, None)

    def _columns(
        self,
        n: int,
        feed: int,
        author: AuthorKey,
        row: Line,
        arrived_ms: int,
        token: str | None = None,
    ) -> tuple[object, ...]:
        """*row* as the table of entries has it; its room and its user are noted."""
        room = None if row.room is None else self._room(row.room)
        if room is not None and row.kind in SHOWN:
            self._note_speaker(room, author, row.nick)
        return (
            n,
            feed,
            row.id.seq,
            column(row.hlc),
            row.wall_ms,
            arrived_ms,
            row.late,
            room,
            row.nick,
            row.kind,
            row.text,
            token,
            row.target and reference_column(row.target),
            row.gap,
            row.peer,
            None if (apart := words_apart(row.text)) == row.text else apart,
            row.to or None,
            row.tags or None,
        )

    def _is_held(
        self, feed: _KnownFeed, stored: StoredRun, taken: dict[FeedId, Ranges]
    ) -> bool:
        first, last = stored.run.first, stored.run.last
        earlier = taken.get(stored.run.feed)
        if earlier and earlier.within(first, last):
            return True
        if first > feed.last:
            return False
        lowest = first - MAX_RUN_ENTRIES + 1
        place = (feed.id, lowest, last, first)
        found = self._database.execute(_OVERLAP, place).fetchone()
        if found is not None and found != (first, last, stored.tip):
            raise StoreError("another branch of this feed is kept in its place")
        return found is not None

    def _entries(
        self, feed: int, stored: StoredRun, batch: Persist
    ) -> Iterator[tuple[object, ...]]:
        author = stored.run.feed.author
        for n, row in enumerate(stored.lines, self.next_n):
            if row.due_ms is None:
                token = row.token if batch.own or author == self._owner else None
                yield self._columns(n, feed, author, row, batch.arrived_ms, token)

    def _count(self, stored: StoredRun, batch: Persist) -> None:
        """Count what a run of *batch* takes, for the whole and for its author."""
        run = stored.run
        self.written_bytes += 2 * len(run.encoded) + ROW_BYTES * run.count
        quotas = self.own if batch.own else self.quotas
        said_ms = min(milliseconds(stored.lines[-1].hlc), batch.arrived_ms)
        quotas.add(run.feed.author, len(run.encoded), said_ms)

    def _put_back(self, stored: StoredRun, feed: int) -> int | None:
        """See ``put_back``; there are nearly never any damaged runs."""
        if self._damaged is None:
            authors = self._database.execute("SELECT DISTINCT author FROM damaged")
            self._damaged = {AuthorKey(author) for (author,) in authors}
        if stored.run.feed.author not in self._damaged:
            return None
        return put_back(self._database, stored, feed)

    def _feed(self, run: Run) -> _KnownFeed:
        id = run.feed
        feed = self._feeds.get(id)
        if feed is None:
            if len(self._feeds) >= MAX_FEEDS_KNOWN:
                self._feeds.clear()
            feed = _KnownFeed(feed_number(self._database, id, run.signed))
            last = self._database.execute(_LAST_RUN, (feed.id,)).fetchone()
            last = last or self._database.execute(_FLOOR, (feed.id,)).fetchone()
            if last is not None:
                feed.last, feed.tip = last
            self._feeds[id] = feed
        return feed

    def _room(self, name: RoomName) -> int:
        room = self._rooms.get(name)
        if room is None:
            if len(self._rooms) >= MAX_ROOMS_KNOWN:
                self._rooms.clear()
            self._database.execute(
                "INSERT OR IGNORE INTO rooms (name) VALUES (?)", (name,)
            )
            select = "SELECT id FROM rooms WHERE name = ?"
            (room,) = self._database.execute(select, (name,)).fetchone()
            self._rooms[name] = room
        return room

    def _note_speaker(self, room: int, author: AuthorKey, nick: str) -> None:
        if (room, author, nick) in self._speakers:
            return
        if len(self._speakers) >= MAX_SPEAKERS_KNOWN:
            self._speakers.clear()
        self._speakers.add((room, author, nick))
        insert = "INSERT OR IGNORE INTO"
        self._database.execute(f"{insert} speakers VALUES (?, ?)", (room, nick))
        self._database.execute(f"{insert} users VALUES (?, ?)", (author, nick))

    def _insert(self, table: str, rows: Sequence[tuple[object, ...]]) -> None:
        done = 0
        for size in _ROWS_AT_ONCE:
            while len(rows) - done >= size:
                shape = "(" + ", ".join("?" * len(rows[0])) + ")"
                shapes = ", ".join([shape] * size)
                self._database.execute(
                    f"INSERT INTO {table} VALUES {shapes}",  # noqa: S608
                    tuple(chain.from_iterable(rows[done : done + size])),
                )
                done += size


def _check_chain(feed: _KnownFeed, stored: StoredRun) -> None:
    run = stored.run
    if run.first != feed.last + 1 or (run.first > 1 and run.prev != feed.tip):
        raise StoreError("what was said just before this could not be written")


def _future(
    feed: int, rows: Sequence[Line], first_n: int
) -> Iterator[tuple[object, ...]]:
    """Those of *rows* that are dated too far ahead to be shown, for ``future``."""
    for n, row in enumerate(rows, first_n):
        if row.due_ms is not None:
            yield (
                n,
                row.due_ms,
                feed,
                row.id.seq,
                column(row.hlc),
                row.wall_ms,
                row.late,
                row.room,
                row.nick,
                row.kind,
                row.text,
                row.target and reference_column(row.target),
                row.gap,
                row.peer,
                row.to or None,
                row.tags or None,
            )


def keep_record(database: sqlite3.Connection, record: RoomRecord) -> None:
    """A change is kept once, and in its place, however often it is repeated."""
    (author, epoch, seq), kind, body = record
    hash = (
        change_id(body)
        if kind == ROOM_CHANGE
        else sha256(f"{record.id} {kind} ".encode() + body).digest()
    )
    database.execute(
        "INSERT INTO room_records VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (hash)"
        " DO UPDATE SET (author, epoch, seq)"
        " = (excluded.author, excluded.epoch, excluded.seq)",
        (hash, author, column(epoch), seq, kind, body),
    )


def rule_entries(
    database: sqlite3.Connection, room: RoomName | None = None
) -> Iterator[RuleEntry]:
    """All that was said about the rules of *room*, or of all, in the one order."""
    rows = database.execute(
        """
        SELECT author, epoch, seq, hlc, wall, rooms.name, nick, kind, text
        FROM entries INDEXED BY rules
        JOIN feeds ON feeds.id = feed JOIN rooms ON rooms.id = room
        WHERE kind IN ('mode', 'invite', 'kick')
        UNION SELECT * FROM old_rules ORDER BY hlc, author, epoch, seq
        """
    )
    for author, epoch, seq, hlc, wall_ms, name, *said in rows:
        if room in (None, name):
            id = EntryId(AuthorKey(author), unsigned(epoch), seq)
            yield RuleEntry(id, unsigned(hlc), wall_ms, RoomName(name), *said)


def next_due(database: sqlite3.Connection) -> int | None:
    """When the next entry dated ahead may be shown, in milliseconds; None: none is."""
    (due_ms,) = database.execute("SELECT min(due) FROM future").fetchone()
    return None if due_ms is None else int(due_ms)


def feed_number(database: sqlite3.Connection, feed: FeedId, signed: FeedId) -> int:
    """
    The id of the row of *feed*, which is made if need be. *signed*: the feed that its
    runs were signed for; another one when *feed* is a branch of it.
    """
    key = feed.author, column(feed.epoch)
    branch = None if feed == signed else column(signed.epoch)
    (id,) = database.execute(
        """
        INSERT INTO feeds (author, epoch, signed) VALUES (?, ?, ?)
        ON CONFLICT DO UPDATE SET signed = coalesce(excluded.signed, signed)
        RETURNING id
        """,
        (*key, branch),
    ).fetchone()
    return int(id)


# --- Forks: what was kept under one feed's id is kept under another's.


MOVES = (
    "UPDATE entries SET feed = ? WHERE n BETWEEN ? AND ?",
    "UPDATE future SET feed = ? WHERE n BETWEEN ? AND ?",
    "UPDATE entries SET feed = ? WHERE n IN"
    " (SELECT shown FROM revealed WHERE n BETWEEN ? AND ?)",
)
"""Give entries, from one arrival number to another, to a feed."""


def rename(database: sqlite3.Connection, change: Rename) -> int:
    """
    Carry out *change*; how many runs it was about.

    Doing it twice does no harm, and so does one that is about what is not here.
    """
    runs = _runs_to_rename(database, change)
    if runs:
        signed = Run.parse(runs[0][3]).signed
        new = feed_number(database, change.new, signed)
        for n, first, last, _ in runs:
            moved = "UPDATE OR IGNORE runs SET feed = ? WHERE n = ?"
            if database.execute(moved, (new, n)).rowcount:
                _give_entries(database, new, n, n + last - first)
    return len(runs)


def _runs_to_rename(
    database: sqlite3.Connection, change: Rename
) -> list[tuple[int, int, int, bytes]]:
    """(n, first, last, bytes) of what *change* is about; none when it is another."""
    rows = database.execute(
        """
        SELECT n, first, last, tip, encoded FROM runs JOIN feeds ON feeds.id = feed
        WHERE (author, epoch) = (?, ?) AND first >= ? ORDER BY first
        """,
        (change.old.author, column(change.old.epoch), change.first),
    )
    found: list[tuple[int, int, int, bytes]] = []
    next_first = change.first
    for n, first, last, tip, encoded in rows:
        if first != next_first:
            break
        if not found:
            same = Run.parse(encoded).prev == change.prev
            if not same or change.tip not in (None, tip):
                break
        next_first = last + 1
        found.append((n, first, last, encoded))
    return found


def _give_entries(
    database: sqlite3.Connection, feed: int, first_n: int, last_n: int
) -> None:
    for statement in MOVES:
        database.execute(statement, (feed, first_n, last_n))


# --- Runs that were damaged on disk and come again (see ``repair``).
#
# What was shown of them has stayed, and the run is put back in its place: so nothing
# is shown twice, tokens stay known, and no arrival number changes.


_ENTRIES_OF = """
    SELECT seq, hlc FROM entries WHERE n BETWEEN ?1 AND ?2
    UNION ALL SELECT seq, hlc FROM future WHERE n BETWEEN ?1 AND ?2
    UNION ALL SELECT seq, hlc FROM entries JOIN revealed ON shown = entries.n
        WHERE revealed.n BETWEEN ?1 AND ?2
"""
_STALE = """
    SELECT n FROM entries
    WHERE n BETWEEN ? AND ? AND feed = ? AND seq BETWEEN ? AND ?
"""


def put_back(database: sqlite3.Connection, stored: StoredRun, feed: int) -> int | None:
    """
    The arrival number of *stored* if it is one of the damaged runs: the rows that have
    stayed are those of *feed* now.

    None: it is new. Rows of damaged runs that it brings again are deleted: they are
    there when what the table of runs said of its place was damaged, too.
    """
    run = stored.run
    theirs = {(row.id.seq, column(row.hlc)) for row in stored.lines}
    lost = database.execute(
        "SELECT n, first FROM damaged WHERE author = ?", (run.feed.author,)
    ).fetchall()
    for n, first in lost:
        span = n, n + run.count - 1
        if first == run.first and set(database.execute(_ENTRIES_OF, span)) == theirs:
            _give_entries(database, feed, *span)
            database.execute("DELETE FROM damaged WHERE n = ?", (n,))
            return int(n)
    for n, _ in lost:
        place = (n, n + MAX_RUN_ENTRIES - 1, feed, run.first, run.last)
        rows = database.execute(_STALE, place).fetchall()
        for (stale,) in rows:
            delete_run(database, stale, 1)
        if rows:
            database.execute("DELETE FROM damaged WHERE n = ?", (n,))
    return None


# --- Small facts: members, counters, and what private rooms are called.


Fact = RememberMember | ForgetMember | RememberCounter | RememberRoom | Settled

MAX_MEMBERS = 10_000
REMEMBERED_MS = 30 * 24 * 3600 * 1000
"""Members are remembered for 30 days, counted back from the one last seen alive:
a node that was switched off for longer still knows whom to look for."""


def remember(database: sqlite3.Connection, fact: Fact) -> None:
    """Write *fact*, inside a transaction."""
    match fact:
        case RememberMember(name, address, key, wall_ms, left):
            database.execute(
                "INSERT OR REPLACE INTO members VALUES (?, ?, ?, ?, ?, ?)",
                (_name_column(name), *address, key, wall_ms, left),
            )
        case ForgetMember(name):
            database.execute(
                "DELETE FROM members WHERE name = ?", (_name_column(name),)
            )
        case RememberRoom(id, room):
            database.execute("REPLACE INTO room_names VALUES (?, ?)", (id, room))
        case Settled():
            database.execute("DELETE FROM marks WHERE what = 'unsettled'")
        case RememberCounter(what, value):
            database.execute(
                "INSERT OR REPLACE INTO counters VALUES (?, ?)", (what, str(value))
            )


def trim_members(database: sqlite3.Connection) -> None:
    """Forget the members above ``MAX_MEMBERS`` and beyond ``REMEMBERED_MS``."""
    database.execute(
        "DELETE FROM members WHERE alive < (SELECT max(alive) FROM members) - ?",
        (REMEMBERED_MS,),
    )
    database.execute(
        "DELETE FROM members WHERE name IN"
        " (SELECT name FROM members ORDER BY alive DESC LIMIT -1 OFFSET ?)",
        (MAX_MEMBERS,),
    )


def members(database: sqlite3.Connection) -> tuple[RememberMember, ...]:
    """Those that were last alive first."""
    rows = database.execute(
        "SELECT name, host, port, key, alive, has_left FROM members"
        " ORDER BY alive DESC, name"
    )
    return tuple(
        RememberMember(
            NodeName(name.decode(errors="surrogateescape")),
            Address(host, port),
            None if key is None else AuthorKey(key),
            alive,
            bool(left),
        )
        for name, host, port, key, alive, left in rows
    )


def counters(database: sqlite3.Connection) -> dict[str, int]:
    """As ``RememberCounter`` left them."""
    rows = database.execute("SELECT what, value FROM counters ORDER BY what")
    return {what: int(value) for what, value in rows}


def room_records(database: sqlite3.Connection) -> Iterator[RoomRecord]:
    """The changes and keys of private rooms, in the order in which they came."""
    for author, epoch, seq, kind, body in database.execute(
        "SELECT author, epoch, seq, kind, body FROM room_records ORDER BY rowid"
    ):
        yield RoomRecord(EntryId(AuthorKey(author), unsigned(epoch), seq), kind, body)


def room_names(database: sqlite3.Connection) -> tuple[RememberRoom, ...]:
    """As ``RememberRoom`` left them."""
    rows = database.execute("SELECT id, name FROM room_names ORDER BY rowid")
    return tuple(RememberRoom(*row) for row in rows)


def _name_column(name: NodeName) -> bytes:
    return name.encode(errors="surrogateescape")
