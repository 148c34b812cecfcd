"""
What is read at the start: feeds, rooms, members, who has spoken, where numbers go on.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from pathlib import Path

from msgspec import Struct, field

from gossipchat.chat.directory import MAX_USERS, Acquaintance
from gossipchat.chat.events import RememberRoom, RoomRecord
from gossipchat.chat.incoming import OrderKey
from gossipchat.chat.messages import AuthorIntroduction, read_opening
from gossipchat.chat.rules import RuleEntry
from gossipchat.log.clock import AHEAD_MS, SKEW_MS
from gossipchat.log.entry import MAX_HLC, Entry
from gossipchat.log.feed import Segment
from gossipchat.log.run import Run
from gossipchat.membership.events import RememberMember
from gossipchat.store.database import column, unsigned
from gossipchat.store.reader import MAX_ROOMS, NEWEST_FIRST
from gossipchat.store.tables import (
    counters,
    members,
    next_due,
    room_names,
    room_records,
    rule_entries,
)
from gossipchat.types import AuthorKey, FeedId, RoomName


class StoredState(Struct, frozen=True):
    """All that a peer needs to know of the disk at the start."""

    feeds: dict[FeedId, list[Segment]]
    """In the order in which they were first seen: an author's last one is its
    newest epoch, as far as known here."""
    signed: dict[FeedId, FeedId]
    """Of the branches among them: the feed that their runs were signed for."""
    rooms: dict[RoomName, OrderKey]
    """The newest entry of each; the room that was spoken in last comes last. Of more
    than ``MAX_ROOMS`` those are here in which something came last."""
    members: tuple[RememberMember, ...]
    """Those that were last alive first."""
    counters: dict[str, int]
    """As ``RememberCounter`` left them."""
    highest_hlc: int
    """Of all entries that others have said and that are shown here; 0: there are none.
    Of own ones, too, unless the newest is dated more than a day ahead."""
    last_n: int
    """The last arrival number that may have been given away."""
    entries: int
    """How many are held."""
    known: tuple[Acquaintance, ...] = ()
    """Authors with their newest ``open`` and the users who have spoken there."""
    next_due_ms: int | None = None
    """When the first entry that is not shown yet may be; None: all are shown."""
    floors: dict[FeedId, int] = field(default_factory=dict)
    """Of feeds of which retention has removed something."""
    highest_own: int = 0
    """Of own ones then: but for those dated more than a day ahead."""
    rules: tuple[RuleEntry, ...] = ()
    """All that was said about the rules of rooms, in the one order."""
    records: tuple[RoomRecord, ...] = ()
    room_names: tuple[RememberRoom, ...] = ()
    is_unsettled: bool = False
    """These three are what ``PrivateRooms`` begins with."""
    aside: Path | None = None
    """Where the file is that was damaged, or old; this one began anew."""
    is_old: bool = False
    """It was sound, but had the tables of an older release."""
    is_unread: bool = False
    """It is the disk that does not give back all of it."""
    salvage_from: Path | None = None
    """The same, until all that is left of it has been taken over."""


def read_state(
    database: sqlite3.Connection, wall_ms: int, last_n: int, own: AuthorKey | None
) -> StoredState:
    """
    Read it all; *wall_ms*: what the machine's clock says, *own*: who writes here.

    Raises DecodeError or sqlite3.Error when the file is damaged.
    """
    feeds = _feeds(database)
    signed, floors = _branches_and_floors(database)
    highest, highest_own = _highest_hlc(database, wall_ms, own)
    return StoredState(
        feeds=feeds,
        signed=signed,
        floors=floors,
        rooms=_rooms(database),
        members=members(database),
        counters=counters(database),
        highest_hlc=highest,
        highest_own=highest_own,
        last_n=last_n,
        entries=sum(
            segment.last - segment.first + 1
            for segments in feeds.values()
            for segment in segments
        ),
        known=_acquaintances(database, own),
        next_due_ms=next_due(database),
        rules=tuple(rule_entries(database)),
        records=tuple(room_records(database)),
        room_names=room_names(database),
        is_unsettled="unsettled" in dict(database.execute("SELECT * FROM marks")),
    )


# Runs never overlap. So a feed whose runs add up to the distance between its two
# ends has no gap, and one pass over a narrow index tells that of all feeds.
_SPANS = """
    SELECT feed, min(first) AS low, max(first) AS top, max(last) AS high,
           sum(last - first + 1) AS held
    FROM runs INDEXED BY runs_by_place GROUP BY feed
"""
_WHOLE = f"""
    SELECT author, epoch, low, high, bottom.encoded, ending.tip, held, feeds.id
    FROM ({_SPANS}) AS span
    JOIN feeds ON feeds.id = span.feed
    JOIN runs AS bottom ON bottom.feed = span.feed AND bottom.first = span.low
    JOIN runs AS ending ON ending.feed = span.feed AND ending.first = span.top
    ORDER BY feeds.id
"""  # noqa: S608


def _feeds(database: sqlite3.Connection) -> dict[FeedId, list[Segment]]:
    feeds = {}
    for row in database.execute(_WHOLE).fetchall():
        author, epoch, low, high, encoded, tip, held, feed = row
        if held == high - low + 1:
            segments = [Segment(low, high, Run.parse(encoded).prev, tip)]
        else:
            segments = list(_islands(database, feed))
        feeds[FeedId(AuthorKey(author), unsigned(epoch))] = segments
    return feeds


def _branches_and_floors(
    database: sqlite3.Connection,
) -> tuple[dict[FeedId, FeedId], dict[FeedId, int]]:
    """See ``StoredState.signed`` and ``floors``."""
    signed, floors = {}, {}
    for author, epoch, signed_epoch, floor in database.execute(
        "SELECT author, epoch, signed, floor FROM feeds"
        " WHERE signed IS NOT NULL OR floor > 0"
    ):
        feed = FeedId(AuthorKey(author), unsigned(epoch))
        if signed_epoch is not None:
            signed[feed] = feed._replace(epoch=unsigned(signed_epoch))
        if floor > 0:
            floors[feed] = floor
    return signed, floors


def _islands(database: sqlite3.Connection, feed: int) -> Iterator[Segment]:
    """The segments of a feed with gaps, ascending."""
    islands: list[list[int]] = []  # first, last, where the last run begins
    for first, last in database.execute(
        "SELECT first, last FROM runs WHERE feed = ? ORDER BY first", (feed,)
    ):
        if islands and islands[-1][1] + 1 == first:
            islands[-1][1:] = last, first
        else:
            islands.append([first, last, first])
    for first, last, top in islands:
        encoded, _ = _run(database, feed, first)
        _, tip = _run(database, feed, top)
        yield Segment(first, last, Run.parse(encoded).prev, tip)


def _run(database: sqlite3.Connection, feed: int, first: int) -> tuple[bytes, bytes]:
    encoded, tip = database.execute(
        "SELECT encoded, tip FROM runs WHERE feed = ? AND first = ?", (feed, first)
    ).fetchone()
    return encoded, tip


def _rooms(database: sqlite3.Connection) -> dict[RoomName, OrderKey]:
    """The newest entry of those rooms in which something came last."""
    newest = []
    last_rooms = """
        SELECT id, name FROM rooms
        ORDER BY (SELECT max(n) FROM entries WHERE room = rooms.id) DESC LIMIT ?
    """
    for id, name in database.execute(last_rooms, (MAX_ROOMS,)).fetchall():
        row = database.execute(
            f"""
            SELECT hlc, author, epoch, seq FROM entries
            JOIN feeds ON feeds.id = entries.feed
            WHERE room = ? {NEWEST_FIRST} LIMIT 1
            """,  # noqa: S608
            (id,),
        ).fetchone()
        if row is not None:
            hlc, author, epoch, seq = row
            place = OrderKey(unsigned(hlc), AuthorKey(author), unsigned(epoch), seq)
            newest.append((place, RoomName(name)))
    return {name: place for place, name in sorted(newest)}


_HIGHEST = """
    SELECT max(hlc) FROM (
        SELECT (SELECT max(hlc) FROM entries WHERE room = rooms.id) AS hlc FROM rooms
        UNION ALL SELECT max(hlc) FROM entries WHERE room IS NULL
    )
"""
_HIGHEST_OF = """
    SELECT max(hlc) FILTER (WHERE author != ?1 AND (hlc <= ?2 OR hlc > ?3)),
           max(hlc) FILTER (WHERE author = ?1)
    FROM entries JOIN feeds ON feeds.id = feed
"""


def _highest_hlc(
    database: sqlite3.Connection, wall_ms: int, own: AuthorKey | None
) -> tuple[int, int]:
    """
    The hybrid times of the newest entries: of others, and of *own* where that differs.

    What others said, and is shown, was not dated too far ahead by the clocks of all
    when it came: so it counts whatever ours says now, but for what moved no clock then
    (``SKEW_MS``). Whether what we said ourselves counts, the clock decides.
    """
    (highest,) = database.execute(_HIGHEST).fetchone()
    followed = _latest(wall_ms + AHEAD_MS - SKEW_MS)
    if own is None or highest is None or highest <= followed:
        return _hlc(highest), 0
    shown = _latest(wall_ms + AHEAD_MS)
    others, ours = database.execute(_HIGHEST_OF, (own, followed, shown)).fetchone()
    return _hlc(others), _hlc(ours)


def _latest(wall_ms: int) -> int:
    """The highest hlc of *wall_ms*, as a column."""
    return column(min((max(wall_ms, 0) << 16) + 0xFFFF, MAX_HLC))


def _hlc(stored: int | None) -> int:
    return 0 if stored is None else unsigned(stored)


def _acquaintances(
    database: sqlite3.Connection, own: AuthorKey | None
) -> tuple[Acquaintance, ...]:
    """Authors, what they told of themselves, and the nicks that have spoken there."""
    nicks: dict[AuthorKey, list[str]] = {}
    for author, nick in database.execute(
        "SELECT author, nick FROM users ORDER BY author, nick LIMIT ?", (MAX_USERS,)
    ):
        nicks.setdefault(AuthorKey(author), []).append(nick)
    openings = _openings(database)
    written = {
        AuthorKey(peer)
        for (peer,) in database.execute(
            """
            SELECT DISTINCT peer FROM entries JOIN feeds ON feeds.id = feed
            WHERE peer IS NOT NULL AND author = ?
            """,
            (own,),
        )
    }
    return tuple(
        Acquaintance(
            author,
            *openings.get(author, (None, 0)),
            tuple(nicks.get(author, ())),
            author in written,
        )
        for author in sorted({*nicks, *openings})
    )


def _openings(
    database: sqlite3.Connection,
) -> dict[AuthorKey, tuple[AuthorIntroduction | None, int]]:
    """The ``open`` of each author's newest epoch, and when that was said."""
    found: dict[AuthorKey, tuple[AuthorIntroduction | None, int]] = {}
    for author, hlc, body in database.execute("SELECT * FROM openings"):
        found[AuthorKey(author)] = read_opening(body), unsigned(hlc)
    # bare columns of max() come from the row that holds the greatest
    for author, encoded, _ in database.execute(
        """
        SELECT author, encoded, max(feeds.id) FROM feeds
        JOIN runs ON runs.feed = feeds.id AND first = 1 GROUP BY author
        """
    ):
        entry = Entry.decode(Run.parse(encoded).contents[0])
        opening = read_opening(entry.body) if entry.kind == "open" else None
        if entry.hlc >= found.get(author, (None, 0))[1]:
            found[AuthorKey(author)] = opening, entry.hlc
    return found


# --- Arrival numbers: no number is ever given twice, not even after a power cut.
#
# What others said is not fsynced before it is shown. If the machine itself goes down,
# some of it may have to come again, and must not come under numbers that somebody has
# already seen; so after such an end the numbers jump ahead.


JUMP = 1_000_000
"""More entries than can be written between two fsyncs."""

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_UNKNOWN = "unknown"


def first_free(database: sqlite3.Connection) -> int:
    """The first number to give away now. Call once at start; commits, fsynced."""
    (on_disk,) = database.execute(
        """
        SELECT max(
            (SELECT coalesce(max(n), 0) FROM entries),
            coalesce((SELECT n + last - first FROM runs ORDER BY n DESC LIMIT 1), 0)
        )
        """
    ).fetchone()
    marks = dict(database.execute("SELECT what, value FROM marks"))
    last = max(int(on_disk), int(marks.get("n", 0)))
    boot = _boot_id()
    before = marks.get("boot")
    if before is not None and (before != boot or boot == _UNKNOWN):
        last += JUMP
    _mark(database, n=last, boot=boot)
    return last + 1


def note_clean_end(database: sqlite3.Connection, next_n: int) -> None:
    """All is on disk; the next start may go on counting."""
    _mark(database, n=next_n - 1, boot=None)


def _boot_id() -> str:
    """What changes whenever the machine starts."""
    try:
        return _BOOT_ID.read_text().strip() or _UNKNOWN
    except OSError:
        return _UNKNOWN


def _mark(database: sqlite3.Connection, *, n: int, boot: str | None) -> None:
    with database:  # commits, or rolls back
        database.execute("BEGIN IMMEDIATE")
        database.execute("INSERT OR REPLACE INTO marks VALUES ('n', ?)", (n,))
        if boot is None:
            database.execute("DELETE FROM marks WHERE what = 'boot'")
        else:
            database.execute("INSERT OR REPLACE INTO marks VALUES ('boot', ?)", (boot,))
