"""
What can be asked of the database: pages of a room, single lines, rooms, runs.

``Store.ask`` runs a question on the reading thread. A page is read in two steps: one
query finds the entries in their place (``history``, ``lines``); then ``_current`` adds
what others have changed since: edits, redactions and reactions, and targets that got
another id by a fork.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.events import Line
from gossipchat.chat.messages import EDITABLE, REDACTABLE, SHOWN
from gossipchat.errors import UsageError
from gossipchat.log.clock import AHEAD_MS, COUNTER_BITS
from gossipchat.log.run import MAX_RUN_ENTRIES, Run
from gossipchat.replication.events import Hole
from gossipchat.store.database import (
    bytes_on_disk,
    column,
    reference_column,
    reference_in,
    unsigned,
)
from gossipchat.types import AuthorKey, EntryId, FeedId, Reference, RoomName

MAX_ROOMS = 10_000
"""Rooms that are listed, or known at the start: a hostile member can make hundreds of
thousands a day."""

LINE = """
    SELECT n, author, epoch, seq, rooms.name, nick, kind, text, wall, arrived, late,
           target, gap, peer, feeds.signed IS NOT NULL, hlc, addressee, tags
    FROM entries
    JOIN feeds ON feeds.id = entries.feed
    LEFT JOIN rooms ON rooms.id = entries.room
"""
"""Selects what ``lines_in`` makes lines of."""

NEWEST_FIRST = "ORDER BY hlc DESC, author DESC, epoch DESC, seq DESC"
"""The one order in which every node shows the same lines, backwards."""

OLDEST_FIRST = "ORDER BY hlc, author, epoch, seq"

_SHOWN = f"kind IN ({', '.join(repr(kind) for kind in SHOWN)})"


class RoomState(Struct, frozen=True):
    """A room that somebody has spoken in."""

    name: RoomName
    users: int
    """Nicks that have spoken in it."""
    topic: str
    """The newest one, in the one order; empty: there is none."""
    last_ms: int | None
    """Wall time of the last thing said there, in the one order."""


class Conversation(NamedTuple):
    """What two users have written to each other."""

    peer: AuthorKey
    """The node at the other end; our own, if both are here."""
    one: str
    other: str


_BETWEEN_TWO = """(
    nick = :one COLLATE NOCASE AND addressee = :other COLLATE NOCASE
    OR nick = :other COLLATE NOCASE AND addressee = :one COLLATE NOCASE
)"""


def _quoted(kinds: Iterable[str]) -> str:
    """*kinds*, which are words of this program, for SQL."""
    return ", ".join(f"'{kind}'" for kind in kinds if kind.isidentifier())


class Reader:
    """
    Questions to a read-only connection. Each sees all that was committed before it.

    They raise UsageError when they are asked for what cannot be, sqlite3.Error or
    DecodeError when the disk fails or is damaged; *limit* below 1 brings nothing.
    """

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self.database = database
        self._path = path

    def lines(
        self,
        room: RoomName | None,
        since: int | None,
        limit: int,
        peer: AuthorKey | None = None,
    ) -> list[Line]:
        """
        In order of arrival: the first *limit* with ``n > since``; without *since*
        the last *limit*. *room* None: those of all rooms, and only those (``line``
        finds what stands in none). *peer*: private ones to and from that node.
        """
        where = conditions(room, peer)
        if since is not None:
            where.append("n > :since")
        direction = "DESC" if since is None else "ASC"
        rows = self.database.execute(
            f"{LINE} WHERE {' AND '.join(where)} ORDER BY n {direction} LIMIT :limit",
            {"room": room, "peer": peer, "since": since, "limit": max(limit, 0)},
        )
        lines = _current(self.database, rows)
        return lines[::-1] if since is None else lines

    def history(
        self,
        room: RoomName | None,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        peer: AuthorKey | None = None,
        after: EntryId | None = None,
    ) -> list[Line]:
        """
        A page in the one order (hlc, author, epoch, seq), oldest first: the last
        *limit* before *before*, the first after *after*, or the newest. Kinds that
        carry text, or all.

        Raises UsageError when that line is not held here.
        """
        where = conditions(room, peer, by_order=True)
        if not all_kinds:
            where.append(_SHOWN)
        place: dict[str, object] = {}
        edge, beyond, order = (
            (before, "<", NEWEST_FIRST) if after is None else (after, ">", OLDEST_FIRST)
        )
        if edge is not None:
            place = self._place(edge)
            where.append(f"hlc {beyond}= :hlc")
            where.append(
                f"(hlc {beyond} :hlc"
                f" OR (author, epoch, seq) {beyond} (:author, :epoch, :seq))"
            )
        rows = self.database.execute(
            f"{LINE} WHERE {' AND '.join(where)} {order} LIMIT :limit",
            {"room": room, "peer": peer, "limit": max(limit, 0), **place},
        )
        lines = _current(self.database, rows)
        return lines[::-1] if after is None else lines

    def span(
        self,
        place: RoomName | Conversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> list[Line]:
        """
        Lines of *kinds* between *after* and *before*, both left out, in the one order,
        oldest first: the first *limit* of them (*oldest*), or the last.

        A bound is an entry, or milliseconds since 1970 by the clocks of the authors;
        None: there is none. Raises UsageError when an entry is not held here.
        """
        values: dict[str, object] = {"limit": max(limit, 0)}
        if isinstance(place, Conversation):
            peer, *nicks = place
            where = [f"peer = :peer AND {_BETWEEN_TWO}"]
            values |= {"peer": peer, "one": nicks[0], "other": nicks[1]}
        else:
            where = conditions(place, None, by_order=True)
            values["room"] = place
        where.append(f"kind IN ({_quoted(kinds)})")
        for name, bound, sign in (("after", after, ">"), ("before", before, "<")):
            if isinstance(bound, int):
                where.append(f"wall {sign} :{name}_ms")
                values[f"{name}_ms"] = bound
                # an entry's hybrid time is never before its wall time, so the index
                # helps; a day behind that is no clock that tells the time
                reach = bound if sign == ">" else bound + 2 * AHEAD_MS
                where.append(f"hlc {sign}= :{name}_hlc")
                values[f"{name}_hlc"] = column(max(reach, 0) << COUNTER_BITS)
            elif bound is not None:
                where.append(
                    f"hlc {sign}= :{name}_hlc AND (hlc, author, epoch, seq) {sign}"
                    f" (:{name}_hlc, :{name}_author, :{name}_epoch, :{name}_seq)"
                )
                known = self._place(bound)
                values |= {f"{name}_{key}": value for key, value in known.items()}
        order = OLDEST_FIRST if oldest else NEWEST_FIRST
        rows = self.database.execute(
            f"{LINE} WHERE {' AND '.join(where)} {order} LIMIT :limit",
            values,
        )
        lines = _current(self.database, rows)
        return lines if oldest else lines[::-1]

    def correspondents(self, nick: str) -> list[tuple[Conversation, int]]:
        """
        With whom *nick*, a user of this node, has written privately, and the wall time
        of the last line with each; by that time.
        """
        rows = self.database.execute(
            f"""
            SELECT peer, CASE WHEN nick = :nick COLLATE NOCASE
                   THEN addressee ELSE lower(nick) END AS other, max(wall) AS last
            FROM entries WHERE peer IS NOT NULL AND kind IN ({_quoted(EDITABLE)})
            AND (nick = :nick COLLATE NOCASE OR addressee = :nick COLLATE NOCASE)
            GROUP BY peer, other ORDER BY last LIMIT {MAX_ROOMS}
            """,  # noqa: S608
            {"nick": nick},
        )
        return [
            (Conversation(AuthorKey(peer), nick, other), last)
            for peer, other, last in rows
            if other
        ]

    def holes_in(
        self,
        page: Sequence[Line],
        before: EntryId | None,
        limit: int,
        holes: Iterable[Hole],
        after: EntryId | None = None,
    ) -> list[Hole]:
        """
        Those of *holes* in which lines may stand that belong on *page*, which is what
        ``history`` found for *before*, *limit* and *after*: by their times.
        """
        is_full = bool(page) and len(page) >= limit
        oldest = column(page[0].hlc) if is_full else column(0)
        newest = None if before is None else self._place(before)["hlc"]
        if after is not None:
            oldest = self._place(after)["hlc"]
            newest = column(page[-1].hlc) if is_full else None
        return [
            hole
            for hole in holes
            if _reaches(self._time(hole.feed, hole.last + 1), oldest)
            and _reaches(newest, self._time(hole.feed, hole.first - 1))
        ]

    def line(self, id: EntryId) -> Line | None:
        """
        The entry *id*, in a room or not; None: it is not held here.

        Raises UsageError when that was the id of several (``lines``).
        """
        found = _located(self.database, self.current_id(id))
        if found is None:
            return None
        rows = self.database.execute(f"{LINE} WHERE n = ?", found[1:])
        return _current(self.database, rows)[0]

    def current_id(self, id: EntryId) -> EntryId:
        """
        The id that the entry *id* has since its feed forked; *id*, if it is not held.

        Raises UsageError when it was the id of several.
        """
        found = _meant(self.database, Reference(id))
        if len(found) > 1:
            choices = " or ".join(map(str, found))
            raise UsageError(f"{id} has become several lines by a fork: take {choices}")
        return found[0] if found else id

    def rooms(self) -> list[RoomState]:
        """By name; of more than ``MAX_ROOMS`` the first that were spoken in."""
        rows = self.database.execute(
            f"""
            SELECT name, (SELECT count(*) FROM speakers WHERE room = rooms.id),
                (SELECT text FROM entries JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND kind = 'topic' {NEWEST_FIRST} LIMIT 1),
                (SELECT wall FROM entries JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND {_SHOWN} {NEWEST_FIRST} LIMIT 1)
            FROM rooms WHERE name NOT LIKE '@%' ORDER BY id LIMIT {MAX_ROOMS}
            """  # noqa: S608
        )
        return [
            RoomState(RoomName(name), users, topic or "", last_ms)
            for name, users, topic, last_ms in sorted(rows)
        ]

    def unread(
        self, marks: Mapping[str, int], but: tuple[AuthorKey, str], most: int
    ) -> list[tuple[str, int, int]]:
        """
        Of each room and private conversation, by name: how many lines with a greater
        arrival number than its mark somebody else than *but* (author and nick) has
        said, *most* of them at most; and the number of its last line.
        """
        rooms = self.database.execute(
            f"SELECT id, name FROM rooms ORDER BY id LIMIT {MAX_ROOMS}"  # noqa: S608
        )
        found = []
        for id, name in rooms.fetchall():
            last = self.database.execute(
                f"SELECT n FROM entries WHERE room = ? AND {_SHOWN}"  # noqa: S608
                " ORDER BY n DESC LIMIT 1",
                (id,),
            ).fetchone()
            if last is None:
                continue
            (count,) = self.database.execute(
                f"""
                SELECT count(*) FROM (
                    SELECT 1 FROM entries JOIN feeds ON feeds.id = feed
                    WHERE room = ? AND n > ? AND {_SHOWN} AND (author, nick) != (?, ?)
                    LIMIT ?)
                """,  # noqa: S608
                (id, marks.get(name, 0), *but, most),
            ).fetchone()
            found.append((name, count, last[0]))
        return sorted(found)

    def runs(self, feed: FeedId, first: int, last: int, max_bytes: int) -> list[Run]:
        """
        The runs of *feed* that overlap *first* to *last*, ascending, as many as
        *max_bytes* hold; at least one, if there is any.
        """
        lowest = max(first - MAX_RUN_ENTRIES + 1, 1)
        rows = self.database.execute(
            """
            SELECT encoded FROM runs JOIN feeds ON feeds.id = runs.feed
            WHERE author = ? AND epoch = ? AND first BETWEEN ? AND ? AND last >= ?
            ORDER BY first
            """,
            (feed.author, column(feed.epoch), lowest, last, first),
        )
        runs: list[Run] = []
        for (encoded,) in rows:
            max_bytes -= len(encoded)
            if runs and max_bytes < 0:
                break
            runs.append(Run.parse(encoded).named(feed))
        return runs

    def token(self, author: AuthorKey, token: str) -> EntryId | None:
        """What *author*, of this node, first said with *token*."""
        row = self.database.execute(
            """
            SELECT epoch, seq FROM entries JOIN feeds ON feeds.id = feed
            WHERE token = ? AND author = ? ORDER BY n LIMIT 1
            """,
            (token, author),
        ).fetchone()
        return None if row is None else EntryId(author, unsigned(row[0]), row[1])

    def bytes_on_disk(self) -> int:
        """The size of the database with SQLite's side files."""
        return bytes_on_disk(self._path)

    def _time(self, feed: FeedId, seq: int) -> int | None:
        """The stored hlc of an entry; None: it is not on disk."""
        found = _located(self.database, EntryId(*feed, seq))
        return None if found is None else found[0]

    def _place(self, id: EntryId) -> dict[str, Any]:
        """Where *id* stands in the one order, as its columns have it."""
        author, epoch, seq = id = self.current_id(id)
        found = _located(self.database, id)
        if found is None:
            raise UsageError(
                f"{id} is not here (yet): take the id of a line shown here"
            )
        return {"author": author, "epoch": column(epoch), "seq": seq, "hlc": found[0]}


def conditions(
    room: RoomName | None, peer: AuthorKey | None, by_order: bool = False
) -> list[str]:
    """SQL that picks the lines of *room*, and the private ones with *peer*."""
    where = [] if peer is None else ["peer = :peer"]
    if room is not None and (by_order or peer is not None):
        where.append("entries.room = (SELECT id FROM rooms WHERE name = :room)")
    elif room is not None:
        where.append("rooms.name = :room")
    # The + keeps the planner on n: nearly every entry is in some room.
    return where or ["+entries.room IS NOT NULL"]


def _reaches(later: int | None, earlier: int | None) -> bool:
    """Whether *later* is, or may be, no earlier than *earlier*; None: unknown."""
    return later is None or earlier is None or later >= earlier


def lines_in(
    database: sqlite3.Connection, rows: Iterable[tuple[Any, ...]]
) -> list[Line]:
    """The lines of what ``LINE`` selected, as they were said."""
    lines = []
    for row in rows:
        n, author, epoch, seq, room, nick, kind, text, wall_ms, arrived_ms = row[:10]
        late, target, gap, peer, fork, hlc, to, tags = row[10:]
        line = Line(
            n,
            EntryId(AuthorKey(author), unsigned(epoch), seq),
            None if room is None else RoomName(room),
            nick,
            kind,
            text,
            wall_ms,
            arrived_ms,
            bool(late),
            _followed(database, reference_in(target)),
            bool(gap),
            None if peer is None else AuthorKey(peer),
            fork=bool(fork),
            hlc=unsigned(hlc),
            to=to or "",
            tags=tags or "",
        )
        lines.append(line)
    return lines


def _current(
    database: sqlite3.Connection, rows: Iterable[tuple[Any, ...]]
) -> list[Line]:
    return amended(database, lines_in(database, rows))


# --- Edits, redactions and reactions.
#
# The rule is the same everywhere: only the user who said a line (same author, same
# nick, same room) may edit or redact it, and operators of its room may hide it; of
# several edits the last in the one order counts; a redacted line stays so. All of it
# can arrive in any order. An edit that counts no more hides its text as the line does:
# it stands in the room, too.


MAX_AT_ONCE = 500
"""Lines that one query looks for amendments of."""

MAX_EMOJI = 32
MAX_NICKS = 64
"""Of the reactions to one line, the first in the one order are told."""

MAX_REACTIONS = MAX_EMOJI * MAX_NICKS
"""Of one line that are looked at, the first to arrive: in a day a hostile member can
make some 400,000, and as many edits of its own lines."""

_REFERRED = "SELECT DISTINCT target FROM entries WHERE target IN ({places})"
_ABOUT = """
    SELECT author, epoch, seq, hlc, feeds.signed IS NOT NULL, name, nick, kind, text
    FROM entries INDEXED BY entries_by_target
    CROSS JOIN feeds ON feeds.id = feed CROSS JOIN rooms ON rooms.id = room
    WHERE target = ? AND name = ?
"""
_REACTIONS = f"{_ABOUT} AND kind = 'react' ORDER BY n LIMIT {MAX_REACTIONS}"
_HIDDEN = f"{_ABOUT} AND kind = 'hide' ORDER BY n LIMIT 1"
_LAST_OF_OWN = f"""
    {_ABOUT} AND kind = ? AND nick = ? AND author = ? {NEWEST_FIRST} LIMIT 1
"""


class Amendment(NamedTuple):
    """An edit, redact or react."""

    id: EntryId
    hlc: int
    fork: bool
    room: RoomName
    nick: str
    kind: str
    text: str

    def is_by(self, other: Line | Amendment) -> bool:
        """Whether the user who said *other* made this, in the same room."""
        return (self.id.author, self.nick, self.room) == (
            other.id.author,
            other.nick,
            other.room,
        )


def amended(database: sqlite3.Connection, lines: Sequence[Line]) -> list[Line]:
    """*lines* with ``edited``, ``redacted`` and ``reactions`` as they are now."""
    subjects: dict[EntryId, Line | Amendment] = {line.id: line for line in lines}
    for line in lines:
        if line.kind == "edit" and line.target and line.target.id not in subjects:
            subjects[line.target.id] = _edited_line(database, line, line.target)
    about = _amendments(database, subjects.values())
    if not about:
        return list(lines)
    reacts = {
        one.id: one for all_ in about.values() for one in all_ if one.kind == "react"
    }
    undone = {
        id
        for id, all_ in _amendments(database, reacts.values()).items()
        if any(one.kind == "redact" and one.is_by(reacts[id]) for one in all_)
    }
    return [
        _amended_edit(line, about.get(line.target.id, ()))
        if line.kind == "edit" and line.target
        else _amended(line, about.get(line.id, ()), undone)
        for line in lines
    ]


def _edited_line(
    database: sqlite3.Connection, edit: Line, target: Reference
) -> Line | Amendment:
    """What *edit* is about; where that is not held, as its own user would have it."""
    found = _located(database, target.id)
    if found is not None:
        return lines_in(database, database.execute(f"{LINE} WHERE n = ?", found[1:]))[0]
    room = edit.room or RoomName("")
    return Amendment(target.id, target.hlc or 0, True, room, edit.nick, "say", "")


def _amended_edit(edit: Line, about: Iterable[Amendment]) -> Line:
    """*edit*; *about*: what its user did to the line that it is about."""
    latest = edit.text
    for one in about:
        if one.kind == "redact":
            return replace(edit, text="", redacted=True)
        if one.kind == "edit" and one.is_by(edit):
            latest = one.text
    return edit if latest == edit.text else replace(edit, edited=latest)


def _amended(line: Line, about: Iterable[Amendment], undone: set[EntryId]) -> Line:
    edited = None
    reactions: dict[str, dict[str, None]] = {}
    for one in about:
        is_taken_back = one.kind == "redact" and one.is_by(line)
        if (is_taken_back or one.kind == "hide") and line.kind in REDACTABLE:
            return replace(line, text="", redacted=True)
        if one.kind == "edit" and one.is_by(line) and line.kind in EDITABLE:
            edited = one.text
        elif one.kind == "react" and one.room == line.room and one.id not in undone:
            reactions.setdefault(one.text, {})[one.nick] = None
    told = [(emoji, tuple(reactions[emoji])[:MAX_NICKS]) for emoji in reactions]
    return replace(line, edited=edited, reactions=tuple(told[:MAX_EMOJI]))


def _amendments(
    database: sqlite3.Connection, lines: Iterable[Line | Amendment]
) -> dict[EntryId, list[Amendment]]:
    """
    What counts about each of *lines*, in the one order: reactions, and of what its own
    user did to it the last of each kind.
    """
    about: dict[EntryId, list[Amendment]] = {}
    targets = {name: line for line in lines for name in _targets(database, line)}
    for target in _referred(database, list(targets)):
        line = targets[target]
        place, own = (target, line.room), (line.nick, line.id.author)
        for author, epoch, seq, hlc, fork, room, *said in (
            *database.execute(_REACTIONS, place),
            *database.execute(_HIDDEN, place),
            *database.execute(_LAST_OF_OWN, (*place, "edit", *own)),
            *database.execute(_LAST_OF_OWN, (*place, "redact", *own)),
        ):
            id = EntryId(AuthorKey(author), unsigned(epoch), seq)
            one = Amendment(id, unsigned(hlc), bool(fork), RoomName(room), *said)
            about.setdefault(line.id, []).append(one)
    for amendments in about.values():
        amendments.sort(key=lambda one: (one.hlc, one.id))
    return about


def _referred(
    database: sqlite3.Connection, targets: Sequence[bytes]
) -> Iterator[bytes]:
    """Those of *targets* that anything is about: few, of most pages none."""
    for start in range(0, len(targets), MAX_AT_ONCE):
        some = targets[start : start + MAX_AT_ONCE]
        query = _REFERRED.format(places=", ".join("?" * len(some)))
        for (target,) in database.execute(query, some).fetchall():
            yield target


def _targets(database: sqlite3.Connection, line: Line | Amendment) -> Iterator[bytes]:
    """All that the column ``target`` may call *line*."""
    yield reference_column(Reference(line.id))
    feeds = _branches(database, line.id.feed) if line.fork else [line.id.feed]
    for feed in feeds:
        yield reference_column(Reference(EntryId(*feed, line.id.seq), line.hlc))


# --- What an id means after a fork.
#
# After a fork entries have other ids. Who referred to one before said its id of then
# and its hybrid time. Branches have the same numbers, so the number and that time
# together tell which of them was meant.


_PLACE = """
    WITH place (n) AS (
        SELECT runs.n + ?3 - first FROM runs JOIN feeds ON feeds.id = runs.feed
        WHERE author = ?1 AND epoch = ?2 AND first BETWEEN ?3 - ?4 AND ?3 AND last >= ?3
    )
    SELECT hlc, n FROM entries WHERE n = (
        SELECT coalesce(
            (SELECT shown FROM revealed WHERE revealed.n = place.n), place.n
        )
        FROM place
    )
"""


def _followed(
    database: sqlite3.Connection, target: Reference | None
) -> Reference | None:
    """*target* with the id that the entry it means has now."""
    found = _meant(database, target) if target else []
    return target._replace(id=found[0]) if target and len(found) == 1 else target


def _meant(database: sqlite3.Connection, target: Reference) -> list[EntryId]:
    """
    The entry that *target* means, by its id of now; several, if its author did not say
    which of several it was; none: it is not held here.
    """
    found = []
    for feed in _branches(database, target.id.feed):
        id = EntryId(*feed, target.id.seq)
        held = _located(database, id)
        if held and target.hlc in (None, unsigned(held[0])):
            found.append(id)
            if id == target.id:
                break  # it still has that id
    return found


def _located(database: sqlite3.Connection, id: EntryId) -> tuple[int, int] | None:
    """The stored hlc and the arrival number of *id*; None: it is not held here."""
    key = (id.author, column(id.epoch), id.seq, MAX_RUN_ENTRIES - 1)
    row = database.execute(_PLACE, key).fetchone()
    return None if row is None else (row[0], row[1])


def _branches(database: sqlite3.Connection, feed: FeedId) -> list[FeedId]:
    """*feed*, and all others whose entries had, or have, its ids before a fork."""
    own = column(feed.epoch)
    row = database.execute(
        "SELECT coalesce(signed, epoch) FROM feeds WHERE (author, epoch) = (?, ?)",
        (feed.author, own),
    ).fetchone()
    signed = own if row is None else row[0]
    branches = database.execute(
        "SELECT epoch FROM feeds WHERE author = ? AND signed = ?", (feed.author, signed)
    )
    epochs = dict.fromkeys([own, signed, *(epoch for (epoch,) in branches)])
    return [FeedId(feed.author, unsigned(epoch)) for epoch in epochs]
