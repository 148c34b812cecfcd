"""
What is read at the start: feeds, rooms, members, who has spoken, where numbers go on.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

from msgspec import field

from gossipchat.chat.directory import MAX_USERS, Acquaintance
from gossipchat.chat.events import OrderKey, StoredChat
from gossipchat.chat.messages import read_opening
from gossipchat.log.clock import AHEAD_MS, SKEW_MS
from gossipchat.log.entry import MAX_HLC
from gossipchat.log.feed import Segment
from gossipchat.membership.events import RememberMember
from gossipchat.store.database import PREV, column, mark, unsigned, value
from gossipchat.store.reader import MAX_ROOMS, NEWEST_FIRST
from gossipchat.store.tables import (
    NEXT_DUE,
    counters,
    members,
    room_names,
    room_records,
    rule_entries,
)
from gossipchat.types import AuthorKey, FeedId, RoomName


class StoredState(StoredChat, frozen=True):
    """All that a peer needs to know of the disk at the start."""

    feeds: dict[FeedId, list[Segment]]
    """In the order in which they were first seen: an author's last one is its
    newest epoch, as far as known here."""
    signed: dict[FeedId, FeedId]
    """Of the branches among them: the feed that their runs were signed for."""
    members: tuple[RememberMember, ...]
    """Those that were last alive first."""
    counters: dict[str, int]
    """As ``RememberCounter`` left them."""
    last_n: int
    """The last arrival number that may have been given away."""
    entries: int
    """How many are held."""
    floors: dict[FeedId, int] = field(default_factory=dict)
    """Of feeds of which retention has removed something."""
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
    feeds = dict(_feeds(database))
    signed, floors = {}, {}
    rows = database.execute("SELECT author, epoch, signed, floor FROM feeds")
    for author, epoch, signed_epoch, floor in rows:
        feed = FeedId(author, unsigned(epoch))
        if signed_epoch != epoch:
            signed[feed] = FeedId(author, unsigned(signed_epoch))
        if floor > 0:
            floors[feed] = floor
    highest, highest_own = _highest_hlc(database, wall_ms, own)
    return StoredState(
        feeds=feeds,
        signed=signed,
        floors=floors,
        rooms={name: place for place, name in sorted(_newest_in_rooms(database))},
        members=tuple(members(database)),
        counters={counter.what: counter.value for counter in counters(database)},
        highest_hlc=0 if highest is None else unsigned(highest),
        highest_own=0 if highest_own is None else unsigned(highest_own),
        last_n=last_n,
        entries=sum(one.last - one.first + 1 for one in chain(*feeds.values())),
        known=tuple(_acquaintances(database, own)),
        next_due_ms=value(database, NEXT_DUE),
        rules=tuple(rule_entries(database)),
        records=tuple(room_records(database)),
        room_names=tuple(room_names(database)),
        is_unsettled=bool(mark(database, "unsettled")),
    )


def _feeds(database: sqlite3.Connection) -> Iterator[tuple[FeedId, list[Segment]]]:
    def segment(feed: int, first: int, top: int, last: int) -> Segment:
        """*top*: where its last run begins."""
        run = "FROM runs WHERE feed = ? AND first = ?"
        prev = value(database, f"SELECT {PREV} {run}", feed, first)
        return Segment(
            first, last, prev, value(database, f"SELECT tip {run}", feed, top)
        )

    # Runs never overlap. So a feed whose runs add up to the distance between its two
    # ends has no gap, and one pass over a narrow index tells that of all feeds.
    for author, epoch, feed, held, low, top, high in database.execute(
        """
        SELECT author, epoch, span.* FROM (
            SELECT feed, sum(last - first + 1), min(first), max(first), max(last)
            FROM runs INDEXED BY runs_by_place GROUP BY feed
        ) AS span JOIN feeds ON id = feed ORDER BY id
        """
    ):
        spans = [[low, top, high]]
        if held != high - low + 1:
            spans = []
            runs = "SELECT first, last FROM runs WHERE feed = ? ORDER BY first"
            for first, last in database.execute(runs, (feed,)):
                if spans and spans[-1][2] + 1 == first:
                    spans[-1][1:] = first, last
                else:
                    spans.append([first, first, last])
        yield FeedId(author, unsigned(epoch)), [segment(feed, *one) for one in spans]


def _newest_in_rooms(
    database: sqlite3.Connection,
) -> Iterator[tuple[OrderKey, RoomName]]:
    for room, name in database.execute(
        "SELECT id, name FROM rooms ORDER BY"
        f" (SELECT max(n) FROM entries WHERE room = rooms.id) DESC LIMIT {MAX_ROOMS}"
    ):
        for hlc, author, epoch, seq in database.execute(
            "SELECT hlc, author, epoch, seq FROM entries JOIN feeds ON id = feed"
            f" WHERE room = ? {NEWEST_FIRST} LIMIT 1",
            (room,),
        ):
            yield OrderKey(unsigned(hlc), author, unsigned(epoch), seq), name


def _highest_hlc(
    database: sqlite3.Connection, wall_ms: int, own: AuthorKey | None
) -> tuple[int | None, int | None]:
    """
    The hybrid times of the newest entries: of others, and of *own* where that differs.

    What others said, and is shown, was not dated too far ahead by the clocks of all
    when it came: so it counts whatever ours says now, but for what moved no clock then
    (``SKEW_MS``). Whether what we said ourselves counts, the clock decides.
    """
    followed, shown = (
        column(min((max(wall_ms + ahead_ms, 0) << 16) + 0xFFFF, MAX_HLC))
        for ahead_ms in (AHEAD_MS - SKEW_MS, AHEAD_MS)
    )
    highest = value(
        database,
        "SELECT max((SELECT max(hlc) FROM entries WHERE room IS id))"
        " FROM (SELECT id FROM rooms UNION ALL SELECT NULL)",
    )
    if own is None or highest is None or highest <= followed:
        return highest, None
    others, ours = database.execute(
        "SELECT max(hlc) FILTER (WHERE author != ? AND (hlc <= ? OR hlc > ?)),"
        " max(hlc) FILTER (WHERE author = ?) FROM entries JOIN feeds ON id = feed",
        (own, followed, shown, own),
    ).fetchone()
    return others, ours


def _acquaintances(
    database: sqlite3.Connection, own: AuthorKey | None
) -> Iterator[Acquaintance]:
    nicks: dict[AuthorKey, list[str]] = {}
    users = f"SELECT * FROM users ORDER BY author, nick LIMIT {MAX_USERS}"
    for author, nick in database.execute(users):
        nicks.setdefault(author, []).append(nick)
    openings = {
        author: (read_opening(body), unsigned(hlc))
        for author, hlc, body in database.execute("SELECT * FROM openings")
    }
    rows = database.execute(
        "SELECT DISTINCT peer FROM entries INDEXED BY private_by_peer"
        " CROSS JOIN feeds ON id = feed WHERE peer IS NOT NULL AND author = ?",
        (own,),
    )
    written = {peer for (peer,) in rows}
    for author in sorted({*nicks, *openings}):
        opening, spoken = openings.get(author, (None, 0)), tuple(nicks.get(author, ()))
        yield Acquaintance(author, *opening, spoken, author in written)


# --- Arrival numbers: no number is ever given twice, not even after a power cut.
#
# What others said is not fsynced before it is shown. If the machine itself goes down,
# some of it may have to come again, and must not come under numbers that somebody has
# already seen; so after such an end the numbers jump ahead.


JUMP = 1_000_000
"""More entries than can be written between two fsyncs."""


def first_free(database: sqlite3.Connection) -> int:
    """The first number to give away now. Call once at start; commits, fsynced."""
    last_run = "SELECT n + last - first FROM runs ORDER BY n DESC LIMIT 1"
    last: int = max(
        value(database, "SELECT max(n) FROM entries") or 0,
        value(database, last_run) or 0,
        mark(database, "n"),
    )
    boot = ""  # what changes whenever the machine starts
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    if mark(database, "boot") not in (0, boot):
        last += JUMP
    note_numbers(database, last, boot or "unknown")
    return last + 1


def note_numbers(database: sqlite3.Connection, last_n: int, boot: str = "") -> None:
    """Without *boot* this is a clean end: the next start may go on counting."""
    database.execute("REPLACE INTO marks VALUES ('n', ?), ('boot', ?)", (last_n, boot))
