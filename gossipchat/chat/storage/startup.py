"""Load the state that a node needs at startup, and resume its arrival numbers."""

from __future__ import annotations

import sqlite3
from itertools import islice
from pathlib import Path

from msgspec import field

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.chat.protocol.core.events import (
    MAX_ROOM_NAMES,
    RememberRoom,
    StoredChat,
)
from gossipchat.chat.storage.engine.database import fetch_value, stat_file
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.handovers import read_shared_items
from gossipchat.chat.storage.log.feeds import read_feeds
from gossipchat.chat.storage.log.local_feed import read_local_end
from gossipchat.chat.storage.messages.actions import has_due_actions
from gossipchat.chat.storage.messages.broadcasts import (
    BroadcastTable,
    is_fetching_history,
)
from gossipchat.chat.storage.messages.discarding import read_restricted_devices
from gossipchat.chat.storage.messages.held_replies import has_held_replies
from gossipchat.chat.storage.messages.news_queue import (
    has_waiting_news,
    read_history_ends,
    read_learned_floors,
)
from gossipchat.chat.storage.people import read_people
from gossipchat.chat.storage.private_rooms.room_keys import has_due_messages
from gossipchat.chat.storage.private_rooms.room_records import (
    RoomRecords,
    has_unchecked_rooms,
    read_rooms_checked,
    read_summaries,
)
from gossipchat.chat.storage.reading.delays import ContactState, read_contact_state
from gossipchat.chat.storage.writing.batch_writer import read_order_key
from gossipchat.chat.storage.writing.facts import read_facts
from gossipchat.chat.storage.writing.message_writer import has_due_withheld
from gossipchat.cluster.effects import ExpiredEntries
from gossipchat.cluster.log.feed import Feed, FeedEnd
from gossipchat.cluster.membership.events import PersistCounter, PersistMember
from gossipchat.cluster.membership.remembered import worth_remembering

ARRIVAL_NUMBER_JUMP = 1_000_000
"""The least number of arrival numbers that a restored database skips, in case the clock
is wrong."""


class StoredState(StoredChat, frozen=True):
    """The persisted state from which the state machines are initialized."""

    feeds: dict[FeedId, Feed]
    """The feeds in the order in which they were first seen. An author's last feed is
    therefore the newest that this node knows of."""
    members: tuple[PersistMember, ...]
    """The known members, starting with those most useful for rejoining."""
    last_n: int
    """The highest arrival number that may have been used."""
    first_n: int = 0
    """Lower arrival numbers belong to an earlier database, which this one replaced."""
    last_broadcast: int = 0
    """The position among the broadcasts that all future news will come after."""
    learned_floors: tuple[ExpiredEntries, ...] = ()
    """The entries that expired on other members before this node had them."""
    local_end: FeedEnd | None = None
    """Where to continue the local feed, or None if a new feed is needed."""
    received: dict[AuthorKey, int] = field(default_factory=dict)
    """The cost of the batches that each author has had stored, deleted or not."""
    contacts: ContactState = field(default_factory=ContactState)
    is_restored: bool = False
    """Whether the database is new or a copy, until ``Storage.end_restore`` runs."""
    recovery_notice: str = ""
    """A message for the user if data was lost, until ``Storage.end_recovery`` runs."""
    salvage_from: Path | None = None
    """The database file that was replaced, until its batches have been salvaged."""


def read_state(database: sqlite3.Connection, wall_ms: int, last_n: int) -> StoredState:
    """
    Load the persisted state.

    Args:
        database: A connection to the database.
        wall_ms: The current time in milliseconds since the Unix epoch.
        last_n: The highest arrival number that may have been used.

    Raises:
        DecodeError: A stored value is corrupt.
        sqlite3.Error: The database cannot be read.
    """
    members = list(read_facts(database, PersistMember))
    counters = read_facts(database, PersistCounter)
    feeds = {feed.id: feed for feed in read_feeds(database)}
    private_rooms = read_summaries(database)  # This can leave rooms to be checked.
    rooms_checked = read_rooms_checked(database)
    return StoredState(
        feeds=feeds,
        local_end=read_local_end(database, feeds, wall_ms),
        members=tuple(worth_remembering(members)),
        counters={counter.what: counter.value for counter in counters},
        highest_order_key=read_order_key(database),
        last_n=last_n,
        first_n=get_mark(database, "first_n"),
        received=dict(database.execute("SELECT author, received FROM usage")),
        is_restored=bool(get_mark(database, "restored")),
        contacts=read_contact_state(database),
        people=read_people(database),
        restricted_devices=read_restricted_devices(database),
        has_due_messages=has_due_withheld(database),
        has_held_replies=has_held_replies(database),
        has_due_actions=has_due_actions(database),
        has_waiting_news=has_waiting_news(database),
        history=read_history_ends(database),
        learned_floors=read_learned_floors(database),
        is_fetching_history=is_fetching_history(database),
        last_broadcast=BroadcastTable(database).last_position(),
        private_rooms=private_rooms,
        room_source=RoomRecords(database),
        rooms_checked=rooms_checked,
        has_unchecked_rooms=has_unchecked_rooms(database, rooms_checked),
        room_names=tuple(islice(read_facts(database, RememberRoom), MAX_ROOM_NAMES)),
        shared=read_shared_items(database),
        has_due_room_messages=has_due_messages(database),
    )


def resume_arrival_numbers(database: sqlite3.Connection, at_least: int = 0) -> int:
    """
    Return the next arrival number, and mark the database as open. Call this once.

    If ``at_least`` is set, the numbers continue above it. Use that for a database that
    may have lost numbers which clients have seen.
    """
    # Without the parentheses, the sum could overflow and become a float.
    last_batch_end = "SELECT n + (last - first) FROM batches ORDER BY n DESC LIMIT 1"
    last_n: int = max(
        fetch_value(database, "SELECT max(n) FROM entries") or 0,
        fetch_value(database, last_batch_end) or 0,
        get_mark(database, "n"),
    )
    if at_least:
        last_n = max(last_n + ARRIVAL_NUMBER_JUMP, at_least)
        # News numbers must not be reused either, and never exceed arrival numbers.
        set_mark(database, "news", last_n)
    _save_arrival_number(database, last_n, is_open=True)
    return last_n + 1


def has_lost_wal(database: sqlite3.Connection, path: Path) -> bool:
    """
    Return whether the database was not closed cleanly, and yet has no write-ahead log.

    Another program has then checkpointed the database after a crash, or has copied it
    while it was open. Call this before writing anything.
    """
    return bool(get_mark(database, "open")) and not stat_file(path, "-wal").st_size


def record_clean_shutdown(database: sqlite3.Connection, last_n: int) -> None:
    """Record a clean shutdown, and the highest arrival number that was used."""
    _save_arrival_number(database, last_n, is_open=False)


def _save_arrival_number(
    database: sqlite3.Connection, last_n: int, *, is_open: bool
) -> None:
    database.execute(
        "REPLACE INTO marks VALUES ('n', ?), ('open', ?)", (last_n, is_open)
    )
