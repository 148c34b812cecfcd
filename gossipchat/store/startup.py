"""What is read at the start: feeds, rooms, members, users, where numbers go on."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from gossipchat.chat.directory import MAX_USERS
from gossipchat.chat.events import (
    RECENT_MESSAGES_PER_ROOM,
    OrderKey,
    RememberRoom,
    StoredChat,
)
from gossipchat.chat.messages import decode_introduction
from gossipchat.log.clock import MAX_FUTURE_MS, SKEW_MARGIN_MS
from gossipchat.log.entry import MAX_HLC
from gossipchat.log.feed import Feed, Segment
from gossipchat.membership.events import PersistCounter, PersistMember
from gossipchat.store import tables
from gossipchat.store.database import (
    PREV_HASH,
    fetch_value,
    get_mark,
    to_signed,
    to_unsigned,
)
from gossipchat.store.reader import MAX_ROOMS, NEWEST_FIRST
from gossipchat.store.tables import facts
from gossipchat.types import AuthorKey, FeedId, RoomName


class StoredState(StoredChat, frozen=True):
    """All that a peer needs to know of the disk at the start."""

    feeds: dict[FeedId, Feed]
    """In the order in which they were first seen: an author's last one is its
    newest epoch, as far as known here."""
    members: tuple[PersistMember, ...]
    """Those that were last alive first."""
    counters: dict[str, int]
    """As ``PersistCounter`` left them."""
    last_n: int
    """The last arrival number that may have been given away."""
    recovery_notice: str = ""
    """Why the file was set aside just now and this one began anew, for people."""
    salvage_from: Path | None = None
    """Where that file is, until all that is left of it has been taken over."""


def read_state(
    database: sqlite3.Connection,
    wall_ms: int,
    last_n: int,
    local_author: AuthorKey | None,
) -> StoredState:
    """
    Read it all; *wall_ms*: what the machine's clock says, *own*: who writes here.

    Raises DecodeError or sqlite3.Error when the file is damaged.
    """
    highest, highest_own = _highest_hlc(database, wall_ms, local_author)
    told = database.execute("SELECT * FROM openings")
    written = database.execute(
        "SELECT DISTINCT peer FROM entries INDEXED BY private_by_peer"
        " CROSS JOIN feeds ON id = feed WHERE peer IS NOT NULL AND author = ?",
        (local_author,),
    )
    return StoredState(
        feeds={feed.id: feed for feed in _feeds(database)},
        rooms={name: last for last, name in sorted(_newest_in_rooms(database))},
        members=tuple(facts(database, PersistMember)),
        counters={one.what: one.value for one in facts(database, PersistCounter)},
        highest_hlc=0 if highest is None else to_unsigned(highest),
        highest_local_hlc=0 if highest_own is None else to_unsigned(highest_own),
        last_n=last_n,
        introductions=[
            (by, decode_introduction(body), to_unsigned(hlc)) for by, hlc, body in told
        ],
        users=database.execute(f"SELECT * FROM users LIMIT {MAX_USERS}").fetchall(),
        direct_message_peers=[peer for (peer,) in written],
        next_due_ms=fetch_value(database, tables.NEXT_DUE),
        rules=tuple(tables.rule_entries(database)),
        records=tuple(tables.room_records(database)),
        room_names=tuple(facts(database, RememberRoom)),
        needs_reread=bool(get_mark(database, "unsettled")),
    )


def _feeds(database: sqlite3.Connection) -> Iterator[Feed]:
    feeds = "SELECT id, author, epoch, signed, floor FROM feeds ORDER BY id"
    for feed, author, epoch, signed, floor in database.execute(feeds):
        if (segments := list(_segments(database, feed))) or floor:
            id, signed_id = (
                FeedId(author, to_unsigned(one)) for one in (epoch, signed)
            )
            yield Feed(id, segments, floor, signed_id)


def _segments(database: sqlite3.Connection, feed: int) -> Iterator[Segment]:
    """Runs never overlap: if they add up to the feed's length, it has no gap."""
    runs = "FROM runs WHERE feed = ?"
    ends = f"SELECT sum(last - first + 1), min(first), max(first), max(last) {runs}"
    held, low, top, high = database.execute(ends, (feed,)).fetchone()
    spans = [[low, top, high]]  # top: where its last run begins
    if not held or held != high - low + 1:
        spans, places = [], f"SELECT first, last {runs} ORDER BY first"
        for first, last in database.execute(places, (feed,)):
            if spans and spans[-1][2] + 1 == first:
                spans[-1][1:] = first, last
            else:
                spans.append([first, first, last])
    for low, top, high in spans:
        prev = fetch_value(
            database, f"SELECT {PREV_HASH} {runs} AND first = ?", feed, low
        )
        tip = fetch_value(database, f"SELECT tip {runs} AND first = ?", feed, top)
        yield Segment(low, high, prev, tip)


def _newest_in_rooms(
    database: sqlite3.Connection,
) -> Iterator[tuple[list[OrderKey], RoomName]]:
    for room, name in database.execute(
        "SELECT id, name FROM rooms ORDER BY"
        f" (SELECT max(n) FROM entries WHERE room = rooms.id) DESC LIMIT {MAX_ROOMS}"
    ):
        rows = database.execute(
            "SELECT hlc, author, epoch, seq FROM entries JOIN feeds ON id = feed"
            f" WHERE room = ? {NEWEST_FIRST} LIMIT {RECENT_MESSAGES_PER_ROOM}",
            (room,),
        )
        if last := [
            OrderKey(to_unsigned(t), by, to_unsigned(e), n) for t, by, e, n in rows
        ]:
            yield last, name


def _highest_hlc(
    database: sqlite3.Connection, wall_ms: int, own: AuthorKey | None
) -> tuple[int | None, int | None]:
    """
    The hybrid times of the newest entries: of others, and of *own* where that differs.

    What others said, and is shown, was not dated too far ahead by the clocks of all
    when it came: so it counts whatever ours says now, but for what moved no clock then
    (``SKEW_MARGIN_MS``). Whether what we said ourselves counts, the clock decides.
    """
    followed, shown = (
        to_signed(min((max(wall_ms + ahead_ms, 0) << 16) + 0xFFFF, MAX_HLC))
        for ahead_ms in (MAX_FUTURE_MS - SKEW_MARGIN_MS, MAX_FUTURE_MS)
    )
    highest = fetch_value(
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


# --- Arrival numbers: no number is ever given twice, not even after a power cut.
#
# What others said is not fsynced before it is shown. If the machine itself goes down,
# some of it may have to come again, and must not come under numbers that somebody has
# already seen; so after such an end the numbers jump ahead.


ARRIVAL_NUMBER_JUMP = 1_000_000
"""More entries than can be written between two fsyncs."""


def first_free(database: sqlite3.Connection) -> int:
    """The first number to give away now. Call once at start; commits, fsynced."""
    last_run = "SELECT n + (last - first) FROM runs ORDER BY n DESC LIMIT 1"
    last: int = max(
        fetch_value(database, "SELECT max(n) FROM entries") or 0,
        fetch_value(database, last_run) or 0,
        get_mark(database, "n"),
    )
    boot = ""  # what changes whenever the machine starts
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    if get_mark(database, "boot") not in (0, boot):
        last += ARRIVAL_NUMBER_JUMP
    note_numbers(database, last, boot or "unknown")
    return last + 1


def note_numbers(database: sqlite3.Connection, last_n: int, boot: str = "") -> None:
    """Without *boot* this is a clean end: the next start may go on counting."""
    database.execute("REPLACE INTO marks VALUES ('n', ?), ('boot', ?)", (last_n, boot))
