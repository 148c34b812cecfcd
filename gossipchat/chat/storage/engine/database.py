"""The database schema, helpers for opening and querying it, and its error messages."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from struct import Struct
from typing import Any

from gossipchat.base.errors import (
    StorageError,
    check_data_format,
)
from gossipchat.base.system.database_errors import ERROR_MESSAGES
from gossipchat.base.system.files import restrict_to_owner, sync_directory
from gossipchat.base.types import AuthorKey, Reference
from gossipchat.chat.model.bodies import MessageKind, WithText, kinds_of
from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.rules import Rule
from gossipchat.chat.protocol.core.shared_items import AUTHOR_PREFIX_BYTES
from gossipchat.cluster.log.batch import PREV_OFFSET

APPLICATION_ID = 0x67636874
"""The value of ``PRAGMA application_id``, which is "gcht" in ASCII."""

SCHEMA_VERSION = 35
"""The value of ``PRAGMA user_version``. A change to the schema, or to the encoding of a
column, must increment it, unless earlier releases can safely ignore the change."""

MIN_SQLITE_VERSION = (3, 37)
"""The first version of SQLite that supports STRICT tables."""

LOCK_TIMEOUT = 2.0
"""Seconds for which a connection waits for a lock that another connection holds."""

FILE_SUFFIXES = ("", "-wal", "-shm")
"""The file name suffixes of a database, its write-ahead log (WAL) and the WAL index."""

SEARCH_INDEX = "fts5 (text, filters, content = '', columnsize = 0, tokenize = ascii)"
"""The definition of a full-text index. Its text is already a ``search_form``, because
SQLite's Unicode tokenizer knows only Latin accents and no recent emoji. ``filters`` has
a word for a message's conversation and one for its sender."""

SHARD_SIZE = 1 << 15
"""Number of consecutive arrival numbers that a shard of the search index covers.
Deleting a message indexes its shard again, and a search for a rare word visits every
shard. Each shard also adds about 0.3 ms to startup and 20 kB of memory. See
``search``."""

INDEX_BYTES_PER_TEXT_BYTE = 2
"""The growth of the search index for text in which no word is repeated."""

_OLD_WORDS = "coalesce(old.search_text, old.text)"

_MARK_SHARD_STALE = f"""
    UPDATE shards SET stale_bytes = stale_bytes
        + {INDEX_BYTES_PER_TEXT_BYTE} * length(CAST({_OLD_WORDS} AS BLOB))
    WHERE id = old.n / {SHARD_SIZE} AND old.n <= indexed_up_to;
"""

PREV_HASH = f"substr(encoded, {PREV_OFFSET + 1}, 32)"
"""An SQL expression on the ``batches`` table for the tip of the previous batch."""

IS_UNPROVEN = "verdict IN (-1, 2)"
"""An SQL condition on ``actions`` for those that more of their feed could decide."""


def kind_in(kinds: Iterable[MessageKind]) -> str:
    """
    Build an SQL condition on ``entries`` for some kinds of message.

    After a rollback, rows can have a later release's kinds. Those with a text, and the
    placeholders for them, count as ``SAY``. See ``rows.body_from_columns``.
    """
    return _kind_in(tuple(kinds))


@lru_cache(maxsize=64)
def _kind_in(kinds: tuple[MessageKind, ...]) -> str:
    if MessageKind.SAY not in kinds:
        return _is_one_of(kinds)
    is_shown = "text != '' OR (erased AND target IS NULL)"
    return f"({_is_one_of(kinds)} OR (NOT {_is_one_of(MessageKind)} AND ({is_shown})))"


def _is_one_of(kinds: Iterable[MessageKind]) -> str:
    # Literals, unlike parameters, let SQLite choose a partial index.
    quoted = [f"'{MessageKind(kind)}'" for kind in kinds]
    if len(quoted) == 1:
        # SQLite does not see that this is the same as an IN with one value.
        return f"kind = {quoted[0]}"
    return f"kind IN ({', '.join(quoted)})"


IS_TOPIC = kind_in([MessageKind.TOPIC])
"""An SQL condition on ``entries`` for topics, which have an index of their own."""

IS_PIN = kind_in([MessageKind.PIN])
"""An SQL condition on ``entries`` for pins, which have an index of their own."""

IS_REMOVAL = kind_in([MessageKind.REDACT, MessageKind.HIDE])
"""An SQL condition on ``entries`` for deletions and hides, which have an index."""

TARGET_ORDER_KEY = "substr(target, 49)"
"""An SQL expression on ``entries`` for the order key in ``target``. It is eight
big-endian bytes, or empty. See ``pack_reference``."""

IS_MEMBER = f"""coalesce(
    (
        SELECT is_set FROM actions WHERE is_current AND rule = '{Rule.MEMBER}'
            AND subject = :person AND room = conversations.name
    ),
    conversations.name = '{LOBBY.name}' OR conversations.name NOT LIKE '#%'
)"""
"""An SQL condition on ``conversations`` that excludes the public rooms which
``:person`` is not in."""

IS_SEARCHED = f"{kind_in(kinds_of(WithText))} AND NOT erased"
"""An SQL condition on ``entries`` for the messages that a search can find."""

IS_DUE = "is_discarded = 0 AND parent IS NULL"
"""An SQL condition on ``withheld`` for the messages that can now be shown."""

MAY_HAVE_ATTACHMENT = f"instr(body, x'aa{b'attachment'.hex()}')"
"""An SQL condition on ``entries`` that matches bodies with the msgpack key
``attachment``. It also matches a mention of someone named "attachment"."""


def _add_range(row: str, step: int) -> str:
    """Build the statements that add a batch to ``boundaries``, or subtract it."""
    return f"""
        INSERT INTO boundaries
        VALUES ({row}.feed, {row}.first - 1, {step}), ({row}.feed, {row}.last, {-step})
        ON CONFLICT DO UPDATE SET step = step + excluded.step;
        DELETE FROM boundaries
        WHERE feed = {row}.feed AND seq = {row}.first - 1 AND step = 0;
        DELETE FROM boundaries
        WHERE feed = {row}.feed AND seq = {row}.last AND step = 0;
    """


def _words_in(text: str) -> str:
    """Build a FROM clause for the words in an SQL expression, as rows of ``value``."""
    return f"""json_each('[' || replace(json_quote({text}), ' ', '","') || ']')"""


def _follow_first_message(condition: str) -> str:
    """Build the statement that adds the followers that a first message names."""
    return f"""
        INSERT OR IGNORE INTO followers SELECT value, conversation, thread FROM (
            SELECT conversation, thread, sender || coalesce(' ' || mentions, '') words
            FROM first_messages WHERE {condition}
        ), {_words_in("words")} WHERE {_IS_PERSON};
    """


def _follow_edits(condition: str) -> str:
    """Build the statement that adds the followers whom a first message's edits name."""
    return f"""
        INSERT OR IGNORE INTO followers SELECT value, conversation, thread FROM (
            SELECT threads.conversation, threads.id AS thread, mentions
            FROM threads JOIN entries ON target = first_message
            WHERE entries.conversation + 0 = threads.conversation
                AND mentions IS NOT NULL AND {condition}
        ), {_words_in("mentions")} WHERE {_IS_PERSON};
    """


EVERYONE = "*"
"""Stands for ``@here`` in ``entries.mentions``, and for everyone in ``followers``."""

_IS_PERSON = f"value != '{EVERYONE}' AND value NOT LIKE '>%'"
"""An SQL condition for the words in ``entries.mentions`` that are people's IDs."""

REBUILD_FOLLOWERS = (
    "DELETE FROM followers WHERE thread = :thread",
    _follow_first_message("thread = :thread"),
    _follow_edits("threads.id = :thread"),
    f"""
    INSERT OR IGNORE INTO followers SELECT value, conversation, :thread FROM (
        SELECT DISTINCT conversation, sender || coalesce(' ' || mentions, '') words
        FROM entries WHERE thread = :thread
    ), {_words_in("words")} WHERE {_IS_PERSON} OR value = '{EVERYONE}'
    """,
)
"""The statements that derive the followers of a room's thread from its messages."""

_FORGET_MENTIONS = f"""
    DELETE FROM mentioned
    WHERE word IN (SELECT value FROM {_words_in("old.mentions")})
        AND n = old.n;
"""

IS_ROOM_KEY = f"kind = '{EntryKind.ROOM_KEY}'"
"""An SQL condition on ``room_records`` for the keys with which messages are
encrypted."""

AFFECTS_MEMBERS = "tag IS NULL AND grant_id IS NOT NULL"
"""An SQL condition on ``room_records`` for statements and for readable snapshots."""

_DEVICE_BYTES = 32

NEWS_SCHEMA = f"""
    -- For these tables, see news_queue.
    CREATE TABLE news_feeds (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- the signed epoch, even for a branch
        settled BLOB,  -- the ranges that were stored or are below the floor
        skipped_seq INTEGER NOT NULL DEFAULT 0,  -- nothing up to here is waited for
        -- The last entry that retention has deleted before it could be released.
        expired_seq INTEGER NOT NULL DEFAULT 0,
        expired_key INTEGER NOT NULL DEFAULT {-(2**63)},
        complete_up_to INTEGER NOT NULL DEFAULT 0,  -- nothing before it is missing
        -- The last entry of the history, and the last one that was released in order.
        history_seq INTEGER NOT NULL DEFAULT 0,
        history_key INTEGER NOT NULL DEFAULT {-(2**63)},
        released_seq INTEGER NOT NULL DEFAULT 0,
        released_key INTEGER NOT NULL DEFAULT {-(2**63)},
        UNIQUE (author, epoch)
    ) STRICT;
    CREATE TABLE waiting_news (
        n INTEGER PRIMARY KEY,
        kind INTEGER NOT NULL,
        feed INTEGER NOT NULL,  -- a row of news_feeds
        seq INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        parent_key INTEGER,
        length INTEGER NOT NULL,  -- see broadcasts.length
        UNIQUE (feed, seq, order_key)
    ) STRICT;
    CREATE INDEX waiting_by_order ON waiting_news (order_key);
    -- The last entry that this node lacks and that another member has deleted.
    CREATE TABLE learned_floors (
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- the signed epoch
        floor INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        source BLOB NOT NULL,  -- the keys of its sources, with the neighbor last
        UNIQUE (author, epoch)
    ) STRICT;
"""

OPTIONAL_INDEXES = f"""
    CREATE INDEX IF NOT EXISTS amendments ON entries (target, kind, order_key)
        WHERE target IS NOT NULL;
    CREATE INDEX IF NOT EXISTS removals ON entries (conversation, {TARGET_ORDER_KEY})
        WHERE {IS_REMOVAL};
    CREATE INDEX IF NOT EXISTS read_by_order ON read_ranges (bookmark, order_key);
"""
"""The indexes that a database may lack, so that no query may name them."""

CHECKSUMS_SCHEMA = """
    -- The rows of entries that are known to match their signed entries. See originals.
    -- Releases before 1.2.0 ignore this table, and their rows are checked later.
    CREATE TABLE checksums (
        entry INTEGER PRIMARY KEY ON CONFLICT REPLACE,  -- an arrival number
        checksum INTEGER NOT NULL  -- see rows.checksum_of
    ) STRICT;
    -- A short text could be guessed from its checksum.
    CREATE TRIGGER checksum_deleted AFTER DELETE ON entries
        BEGIN DELETE FROM checksums WHERE entry = old.n; END;
    CREATE TRIGGER checksum_erased AFTER UPDATE OF erased ON entries
        BEGIN DELETE FROM checksums WHERE entry = old.n; END;
"""

# Epochs and order keys (order_key) are unsigned 64-bit integers, so their columns
# hold the result of ``to_signed``.
SCHEMA = f"""
    CREATE TABLE feeds (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        signed INTEGER NOT NULL,  -- the epoch in its batches, which differs in a branch
        floor INTEGER NOT NULL DEFAULT 0,
        floor_tip BLOB,  -- the tip of the batch that ends at the floor
        floor_order_key INTEGER NOT NULL DEFAULT {-(2**63)},  -- highest deleted
        -- Where a branch starts, once retention has deleted its first entries.
        root_first INTEGER,
        root_prev BLOB,
        is_restricted INTEGER NOT NULL DEFAULT 0,  -- whether a removal was applied
        UNIQUE (author, epoch)
    ) STRICT;
    CREATE INDEX branches ON feeds (author, signed);

    -- One row per signed batch. n is the arrival number of the batch's first entry.
    CREATE TABLE batches (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        first INTEGER NOT NULL,
        last INTEGER NOT NULL,
        tip BLOB NOT NULL,
        order_key INTEGER NOT NULL,  -- of its last entry
        cost INTEGER NOT NULL,  -- see allowance.batch_cost
        arrived INTEGER NOT NULL,  -- by the wall clock
        kept_since INTEGER NOT NULL,  -- by the RetentionClock
        encoded BLOB NOT NULL
    ) STRICT;
    CREATE UNIQUE INDEX batches_by_place ON batches (feed, first, last);
    CREATE TRIGGER branch_trimmed AFTER DELETE ON batches BEGIN
        UPDATE feeds SET root_first = old.first,
            root_prev = substr(old.encoded, {PREV_OFFSET + 1}, 32)
        WHERE id = old.feed AND signed != epoch
            AND (root_first IS NULL OR root_first > old.first);
    END;

    -- Where each feed's stored ranges start and end, so that startup need not read its
    -- batches. A batch adds 1 at the sequence number before it and -1 at its last one,
    -- so the rows between consecutive batches cancel out.
    CREATE TABLE boundaries (
        feed INTEGER, seq INTEGER, step INTEGER NOT NULL, PRIMARY KEY (feed, seq)
    ) STRICT, WITHOUT ROWID;
    CREATE TRIGGER range_added AFTER INSERT ON batches
        BEGIN {_add_range("new", 1)} END;
    CREATE TRIGGER range_deleted AFTER DELETE ON batches
        BEGIN {_add_range("old", -1)} END;
    CREATE TRIGGER range_moved AFTER UPDATE OF feed, first, last ON batches
        BEGIN {_add_range("old", -1)} {_add_range("new", 1)} END;

    -- The deletion keys that this node has seen, which outlive their batches.
    CREATE TABLE deletions (
        author BLOB NOT NULL,
        lock TEXT NOT NULL,  -- in hex, so that a statement can take many as JSON
        key TEXT NOT NULL,  -- in hex
        UNIQUE (author, lock)
    ) STRICT;
    CREATE INDEX deletions_by_age ON deletions (author);  -- includes the rowid

    -- The arrival number of every edit and file record that still has its body.
    CREATE TABLE edits (n INTEGER PRIMARY KEY, author BLOB, lock TEXT) STRICT;
    CREATE INDEX edits_by_lock ON edits (author, lock);

    -- The attached files that are recorded in the stored batches. See file_records.
    CREATE TABLE file_records (
        id BLOB NOT NULL UNIQUE ON CONFLICT IGNORE,
        n INTEGER NOT NULL,  -- the record's arrival number
        lock BLOB NOT NULL,
        was_evicted INTEGER NOT NULL,
        replicas BLOB NOT NULL  -- the keys of the other members that keep the file
    ) STRICT;
    CREATE INDEX file_records_by_arrival ON file_records (n);
    CREATE TRIGGER edit_deleted AFTER DELETE ON edits BEGIN
        DELETE FROM file_records WHERE n = old.n;
    END;

    -- The rows of batches that may still contain a deleted body.
    CREATE TABLE erasure_queue (position INTEGER PRIMARY KEY, n INTEGER NOT NULL UNIQUE)
        STRICT;
    CREATE TRIGGER batch_deleted AFTER DELETE ON batches BEGIN
        DELETE FROM edits WHERE n BETWEEN old.n AND old.n + old.last - old.first;
        DELETE FROM erasure_queue WHERE n = old.n;
    END;

    CREATE TABLE conversations (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE,  -- the ConversationId
        type TEXT NOT NULL,  -- see ConversationKind
        -- The two people in a direct conversation.
        first_person TEXT,
        second_person TEXT
    ) STRICT;

    -- One row per chat message. Other log entries are stored only in their batch. Long
    -- values come last, so that reading the other columns never loads overflow pages.
    CREATE TABLE entries (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        wall INTEGER NOT NULL,  -- the displayed time
        claimed INTEGER,  -- the sender's wall time, if it is implausible
        waited INTEGER,  -- milliseconds for which a phone could not send it
        arrived INTEGER NOT NULL,
        late INTEGER NOT NULL,
        gap INTEGER NOT NULL,
        news_number INTEGER NOT NULL DEFAULT 0,  -- see news
        overtaken INTEGER NOT NULL DEFAULT 0,
        outage INTEGER,  -- set if it was delayed; see absences
        erased INTEGER NOT NULL,  -- whether its sender has deleted it
        conversation INTEGER NOT NULL,
        sender TEXT NOT NULL,  -- a PersonId
        kind TEXT NOT NULL,
        token TEXT,
        target BLOB,  -- see pack_reference
        thread INTEGER,  -- a row of threads. A thread's first message has none.
        mentions TEXT,  -- PersonIds, EVERYONE and rows.reply_marker, with spaces
        body BLOB,  -- the body without its text, or NULL for a plain "say"
        text TEXT NOT NULL,  -- the text as it was typed
        spans BLOB,  -- the parsed text, or NULL if it is plain
        search_text TEXT  -- indexed instead of text if set
    ) STRICT;
    CREATE INDEX entries_by_id ON entries (feed, seq);
    CREATE INDEX entries_by_arrival ON entries (conversation);  -- includes n, the rowid
    CREATE INDEX entries_by_order ON entries (conversation, order_key);
    CREATE INDEX entries_by_time ON entries (conversation, wall);
    CREATE INDEX late_entries ON entries (conversation, n, order_key) WHERE late;
    CREATE INDEX delayed_entries ON entries (outage, conversation, order_key)
        WHERE outage IS NOT NULL;
    CREATE INDEX topics ON entries (conversation, order_key) WHERE {IS_TOPIC};
    CREATE INDEX pins ON entries (conversation, order_key) WHERE {IS_PIN};
    CREATE INDEX attachments ON entries (conversation) WHERE {MAY_HAVE_ATTACHMENT};
    CREATE INDEX all_attachments ON entries (n) WHERE {MAY_HAVE_ATTACHMENT};
    CREATE INDEX tokens ON entries (token) WHERE token IS NOT NULL;
    CREATE INDEX entries_by_target ON entries (target) WHERE target IS NOT NULL;
    CREATE INDEX all_news ON entries (news_number) WHERE news_number != 0;
    CREATE INDEX news ON entries (conversation, news_number) WHERE news_number != 0;

    {CHECKSUMS_SCHEMA}
    {NEWS_SCHEMA}

    -- The devices that were unreachable in each outage. The record is an Absence.
    CREATE TABLE absences (
        outage INTEGER, device BLOB, lost INTEGER NOT NULL, back INTEGER NOT NULL,
        record BLOB NOT NULL, PRIMARY KEY (outage, device, lost)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX absences_by_end ON absences (back, lost);

    -- The entries with the library's broadcasts. See broadcasts.
    CREATE TABLE broadcasts (
        n INTEGER PRIMARY KEY,
        order_key INTEGER NOT NULL,
        is_history INTEGER NOT NULL,
        is_late INTEGER NOT NULL,
        length INTEGER NOT NULL,  -- the number of broadcasts in the entry
        position INTEGER UNIQUE  -- of the last one
    ) STRICT;
    CREATE INDEX unnumbered_broadcasts ON broadcasts (order_key) WHERE position IS NULL;
    CREATE TRIGGER news_expired AFTER DELETE ON batches BEGIN
        DELETE FROM waiting_news WHERE n BETWEEN old.n AND old.n + old.last - old.first;
        DELETE FROM broadcasts WHERE n BETWEEN old.n AND old.n + old.last - old.first;
    END;

    -- The deleted broadcasts, in order of deletion. Readers need only the highest
    -- position since some deletion, so a row goes once a higher position follows it.
    CREATE TABLE expiries (id INTEGER PRIMARY KEY, position INTEGER NOT NULL) STRICT;
    CREATE INDEX expiries_by_position ON expiries (position);
    CREATE TRIGGER broadcast_expired AFTER DELETE ON broadcasts
        WHEN old.position IS NOT NULL BEGIN
        INSERT INTO expiries (position) VALUES (old.position);
        DELETE FROM expiries WHERE position < old.position;
    END;

    -- The places in the live streams at which news expired before they could deliver
    -- it. Each takes an arrival number, a news number and a position. See news.
    CREATE TABLE expiry_notices (
        n INTEGER PRIMARY KEY,
        news_number INTEGER NOT NULL UNIQUE,
        position INTEGER NOT NULL UNIQUE,
        arrived INTEGER NOT NULL
    ) STRICT;

    -- An index of the words in entries.mentions.
    CREATE TABLE mentioned (
        word TEXT, n INTEGER, conversation INTEGER NOT NULL, PRIMARY KEY (word, n)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX mentioned_by_conversation ON mentioned (word, conversation, n);
    CREATE TRIGGER mentions_added AFTER INSERT ON entries
        WHEN new.mentions IS NOT NULL BEGIN
        INSERT OR IGNORE INTO mentioned SELECT value, new.n, new.conversation
        FROM {_words_in("new.mentions")};
    END;
    CREATE TRIGGER mentions_deleted AFTER DELETE ON entries
        WHEN old.mentions IS NOT NULL BEGIN {_FORGET_MENTIONS} END;
    CREATE TRIGGER mentions_erased AFTER UPDATE OF erased ON entries
        WHEN old.mentions IS NOT NULL BEGIN {_FORGET_MENTIONS} END;

    -- One row per thread that has entries. It describes the first message, which need
    -- not be stored. The epoch is that of the first reference, since a fork changes it.
    CREATE TABLE threads (
        id INTEGER PRIMARY KEY,
        conversation INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        newest INTEGER NOT NULL,  -- the highest arrival number of a reply
        changed INTEGER NOT NULL,  -- that of any entry that can add a follower or reply
        key INTEGER NOT NULL,  -- see threads.thread_key
        first_message BLOB NOT NULL,  -- see pack_reference
        UNIQUE (order_key, conversation, author, seq)
    ) STRICT;
    CREATE INDEX threads_by_id ON threads (author, seq);
    CREATE INDEX threads_by_activity ON threads (newest);
    CREATE INDEX threads_by_change ON threads (conversation, changed);
    CREATE INDEX threads_by_key ON threads (key);
    CREATE INDEX threads_by_first_message ON threads (first_message);
    CREATE INDEX thread_by_arrival ON entries (thread, conversation)
        WHERE thread IS NOT NULL;
    CREATE INDEX thread_by_order ON entries (thread, conversation, order_key)
        WHERE thread IS NOT NULL;
    CREATE VIEW first_messages (thread, conversation, order_key, sender, mentions) AS
        SELECT threads.id, conversation, order_key, sender, mentions
        FROM threads CROSS JOIN entries USING (conversation, order_key, seq)
        CROSS JOIN feeds ON feeds.id = feed AND feeds.author = threads.author;

    -- The people who wrote or were mentioned in each thread, including its first
    -- message. The rows outlive those messages.
    CREATE TABLE followers (
        person TEXT, conversation INTEGER, thread INTEGER,
        PRIMARY KEY (person, conversation, thread)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX followers_by_thread ON followers (thread, person);
    CREATE TRIGGER thread_added AFTER INSERT ON threads BEGIN
        {_follow_first_message("thread = new.id")}
        {_follow_edits("threads.id = new.id")}
        INSERT INTO followers SELECT '{EVERYONE}', id, new.id FROM conversations
        WHERE id = new.conversation AND first_person IS NOT NULL;
    END;
    CREATE TRIGGER first_message_added AFTER INSERT ON entries
        WHEN EXISTS (SELECT 1 FROM threads WHERE order_key = new.order_key)
        BEGIN {_follow_first_message("order_key = new.order_key")}
        UPDATE threads SET changed = max(changed, new.n)
        WHERE order_key = new.order_key AND conversation = new.conversation;
    END;
    CREATE TRIGGER first_message_edited AFTER INSERT ON entries
        WHEN new.target IS NOT NULL AND new.mentions IS NOT NULL BEGIN
        {_follow_edits("n = new.n")}
        UPDATE threads SET changed = max(changed, new.n)
        WHERE first_message = new.target;
    END;
    CREATE TRIGGER reply_added AFTER INSERT ON entries WHEN new.thread IS NOT NULL BEGIN
        INSERT OR IGNORE INTO followers SELECT value, new.conversation, new.thread
        FROM {_words_in("new.sender || coalesce(' ' || new.mentions, '')")}
        WHERE {_IS_PERSON} OR value = '{EVERYONE}';
    END;
    CREATE TRIGGER thread_emptied AFTER DELETE ON entries WHEN old.thread IS NOT NULL
        AND NOT EXISTS (SELECT 1 FROM entries WHERE thread = old.thread) BEGIN
        DELETE FROM followers WHERE thread = old.thread;
        DELETE FROM threads WHERE id = old.thread;
    END;

    -- What the local people have read. For these four tables, see read_sets.
    CREATE TABLE readers (
        person TEXT PRIMARY KEY,
        devices BLOB NOT NULL  -- the person's other devices, which is_shared refers to
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE bookmarks (
        id INTEGER PRIMARY KEY,
        person TEXT NOT NULL,
        subject TEXT NOT NULL,
        closed_at INTEGER,
        closed_order_key INTEGER,
        generation INTEGER NOT NULL DEFAULT 0,
        skippable BLOB,  -- as MessagePack
        UNIQUE (person, subject)
    ) STRICT;
    CREATE TABLE read_ranges (
        author BLOB, bookmark INTEGER, thread INTEGER, epoch INTEGER, last INTEGER,
        first INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        is_shared INTEGER NOT NULL,
        PRIMARY KEY (author, bookmark, thread, epoch, last)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX unshared_read_ranges ON read_ranges (bookmark) WHERE NOT is_shared;
    CREATE TRIGGER floor_raised AFTER UPDATE OF floor ON feeds BEGIN
        DELETE FROM read_ranges
        WHERE author = substr(new.author, 1, {AUTHOR_PREFIX_BYTES})
            AND epoch = new.epoch AND last <= new.floor;
    END;
    CREATE TABLE follows (
        person TEXT, thread INTEGER,  -- a value of threads.key
        bookmark INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        is_followed INTEGER NOT NULL,
        is_shared INTEGER NOT NULL,
        PRIMARY KEY (person, thread)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX unshared_follows ON follows (bookmark) WHERE NOT is_shared;
    {OPTIONAL_INDEXES}

    -- Each shard's words are in a table named words_ID, which search creates.
    CREATE TABLE shards (
        id INTEGER PRIMARY KEY,
        indexed_up_to INTEGER NOT NULL,  -- an arrival number
        newest INTEGER NOT NULL,  -- the highest order_key of its indexed entries
        stale_bytes INTEGER NOT NULL DEFAULT 0  -- estimated size of its deleted words
    ) STRICT;
    CREATE TRIGGER entry_deleted AFTER DELETE ON entries
        WHEN {_OLD_WORDS} != '' BEGIN {_MARK_SHARD_STALE} END;
    CREATE TRIGGER entry_erased AFTER UPDATE OF erased ON entries
        WHEN {_OLD_WORDS} != '' BEGIN {_MARK_SHARD_STALE} END;

    -- Messages that are not shown, as MessagePack. The removal of their device has
    -- discarded them, or they are replies that wait for their parents. See discarding
    -- and held_replies.
    CREATE TABLE withheld (
        feed INTEGER, seq INTEGER, is_discarded INTEGER NOT NULL,
        message BLOB, parent BLOB
    ) STRICT;
    CREATE INDEX withheld_by_parent ON withheld (parent) WHERE parent IS NOT NULL;
    CREATE INDEX withheld_by_state ON withheld (feed, is_discarded, seq);
    CREATE INDEX withheld_by_id ON withheld (feed, seq);
    CREATE INDEX withheld_by_due ON withheld (is_discarded) WHERE {IS_DUE};

    -- Names, which outlive their batches, as MessagePack. See people.
    CREATE TABLE people (
        id TEXT PRIMARY KEY,
        is_loaded INTEGER NOT NULL,  -- whether the node keeps the record in memory
        number INTEGER NOT NULL,  -- of the name statement
        record BLOB NOT NULL
    ) STRICT;
    CREATE INDEX loaded_people ON people (is_loaded) WHERE is_loaded;

    -- The changes to the rules of rooms, whether they count or not. See actions.
    CREATE TABLE actions (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        room TEXT NOT NULL,
        rule TEXT,  -- see rules.RuleKey. It is NULL if the action can never count.
        subject TEXT,
        is_set INTEGER NOT NULL,
        order_key INTEGER NOT NULL,
        change BLOB NOT NULL,  -- see rules.change_id
        replaces BLOB,
        is_current INTEGER NOT NULL,  -- whether it decides its rule
        is_rule INTEGER NOT NULL,  -- whether it is a RuleChange, which never expires
        verdict INTEGER NOT NULL,  -- see authority.ActionVerdict
        message BLOB NOT NULL,  -- as MessagePack
        UNIQUE (author, epoch, seq)
    ) STRICT;
    CREATE INDEX changes ON actions (room, rule, subject, order_key, change)
        WHERE verdict > 0;
    CREATE INDEX replacements
        ON actions (room, rule, subject, replaces, order_key, change)
        WHERE verdict > 0 AND replaces NOT NULL;
    CREATE INDEX rules ON actions (rule, subject, room) WHERE is_current;
    CREATE INDEX unproven ON actions (author) WHERE {IS_UNPROVEN};
    CREATE TABLE due_actions (id INTEGER PRIMARY KEY) STRICT;
    CREATE TRIGGER action_deleted AFTER DELETE ON actions BEGIN
        DELETE FROM due_actions WHERE id = old.id;
    END;
    CREATE TRIGGER actions_expired AFTER DELETE ON batches BEGIN
        DELETE FROM actions
        WHERE (author, epoch) = (SELECT author, epoch FROM feeds WHERE id = old.feed)
            AND seq BETWEEN old.first AND old.last
            AND NOT (is_rule AND (verdict > 0 OR id IN due_actions));
    END;

    -- Membership changes and keys of private rooms, which outlive their batches.
    CREATE TABLE room_records (
        hash BLOB NOT NULL UNIQUE,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- the signed epoch, even in a branch
        seq INTEGER NOT NULL,
        kind TEXT NOT NULL,
        room BLOB NOT NULL,
        -- The `by` of a key, the authority of a statement, or NO_GRANT. It is NULL for
        -- a snapshot that this node cannot decrypt.
        grant_id BLOB,
        key_hash BLOB NOT NULL,  -- the `sum` of an envelope, or the ID of a statement
        tag BLOB,  -- of a key
        creator BLOB NOT NULL,  -- the device that created a key or signed a statement
        is_copy INTEGER NOT NULL DEFAULT 0,  -- whether a key has `copy_of`
        is_replaced INTEGER NOT NULL DEFAULT 0,  -- whether its creator has a later key
        body BLOB NOT NULL
    ) STRICT;
    CREATE INDEX records_by_room ON room_records (room);
    CREATE INDEX current_records ON room_records (room, kind, grant_id, creator)
        WHERE NOT is_replaced;
    CREATE INDEX changes_by_author ON room_records (author, room)
        WHERE {AFFECTS_MEMBERS};
    CREATE INDEX keys_by_sender ON room_records (room, creator, grant_id, is_replaced)
        WHERE {IS_ROOM_KEY};
    CREATE INDEX keys_by_tag ON room_records (tag, creator, is_copy)
        WHERE tag IS NOT NULL;
    CREATE INDEX keys_by_hash ON room_records (key_hash);

    -- The private rooms for which this node has been sent a snapshot.
    CREATE TABLE private_rooms (
        id BLOB NOT NULL UNIQUE,
        changed INTEGER NOT NULL UNIQUE,  -- the number of the room's latest change
        summary BLOB  -- as MessagePack, or NULL if no local person may read the room
    ) STRICT;
    CREATE INDEX readable_rooms ON private_rooms (id) WHERE summary IS NOT NULL;

    -- One row per encrypted message of a private room. For this table and the next
    -- three, see room_keys.
    CREATE TABLE room_messages (
        n INTEGER PRIMARY KEY,  -- the arrival number of the entry in its batch
        tag BLOB NOT NULL,
        state INTEGER NOT NULL
    ) STRICT;
    CREATE INDEX room_messages_by_key ON room_messages (tag, state);
    CREATE INDEX due_room_messages ON room_messages (n) WHERE state = 2;
    CREATE TRIGGER room_message_deleted AFTER DELETE ON batches BEGIN
        DELETE FROM room_messages
        WHERE n BETWEEN old.n AND old.n + old.last - old.first;
    END;

    -- The devices that publish keys in the rooms that this node was invited to.
    CREATE TABLE room_senders (
        room BLOB NOT NULL,
        grant_id BLOB NOT NULL,
        author BLOB NOT NULL,
        standing BLOB NOT NULL,  -- the KeyOwner.digest that its messages were read with
        awaited_seq INTEGER NOT NULL,  -- the cutoff whose hash chain has a gap, or 0
        PRIMARY KEY (room, grant_id, author)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX awaiting_senders ON room_senders (awaited_seq) WHERE awaited_seq > 0;

    -- The room keys that were sent to or from local devices after publication.
    CREATE TABLE shared_room_keys (
        room BLOB NOT NULL,
        key_hash BLOB NOT NULL,
        key BLOB NOT NULL,
        holders BLOB NOT NULL,  -- the local people's devices that were sent it
        PRIMARY KEY (room, key_hash)
    ) STRICT, WITHOUT ROWID;

    -- How far this node has got in sending a room's keys to each KeyRecipient.
    CREATE TABLE room_sharing (
        room BLOB NOT NULL,
        recipient BLOB NOT NULL,
        position INTEGER NOT NULL,  -- a rowid of room_records
        backlog_end INTEGER NOT NULL,  -- the last such rowid when the transfer began
        PRIMARY KEY (room, recipient)
    ) STRICT, WITHOUT ROWID;

    -- The keys of direct messages that a person's devices have handed to each other.
    CREATE TABLE message_keys (
        name BLOB NOT NULL UNIQUE,  -- see shared_items.message_key_name
        batch INTEGER NOT NULL,  -- the latest batch that contained the key
        is_due INTEGER NOT NULL,  -- whether it may open a stored message
        key BLOB NOT NULL,
        holders BLOB NOT NULL  -- the keys of the devices that were given it
    ) STRICT;
    CREATE INDEX message_keys_by_batch ON message_keys (batch);
    CREATE INDEX due_message_keys ON message_keys (is_due) WHERE is_due;
    CREATE TRIGGER handover_deleted AFTER DELETE ON batches BEGIN
        DELETE FROM message_keys WHERE batch = old.n;
    END;

    -- The other items that those devices share, which outlive their batches.
    CREATE TABLE shared_items (
        account TEXT NOT NULL,  -- of the local device, which is empty unless hosted
        kind TEXT NOT NULL,
        name BLOB NOT NULL,
        item BLOB NOT NULL,  -- as MessagePack
        holders BLOB NOT NULL,
        UNIQUE (account, kind, name)
    ) STRICT;

    -- The credentials that this device has revoked, which outlive their batches.
    CREATE TABLE revocations (id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;

    -- Members, counters and the names of private rooms, as JSON.
    CREATE TABLE facts (kind TEXT, key ANY, fact TEXT, UNIQUE (kind, key)) STRICT;

    -- Internal bookkeeping; see get_mark.
    CREATE TABLE marks (what TEXT PRIMARY KEY, value ANY) STRICT, WITHOUT ROWID;

    -- The cost of all batches that each author has ever had stored. See allowance.
    CREATE TABLE usage (author BLOB PRIMARY KEY, received INTEGER NOT NULL)
        STRICT, WITHOUT ROWID;
"""


# --- Column values and simple queries -------------------------------------------------


def to_signed(unsigned: int) -> int:
    """Map an unsigned 64-bit integer into SQLite's signed range, preserving order."""
    return unsigned - 2**63


def to_unsigned(signed: int) -> int:
    """Convert a column value that was stored with ``to_signed`` back to unsigned."""
    return signed + 2**63


_ENTRY_ID_LAYOUT = Struct(">32sQQ")


def pack_reference(target: Reference) -> bytes:
    """
    Encode a reference as a 48-byte entry ID, plus an 8-byte order key if it has one.
    """
    order_key = b"" if target.order_key is None else target.order_key.to_bytes(8)
    return _ENTRY_ID_LAYOUT.pack(*target.id) + order_key


def _order_key_of(reference: bytes) -> int:
    """Return the ``order_key`` column of the entry that a packed reference names."""
    return to_signed(int.from_bytes(reference[_ENTRY_ID_LAYOUT.size :]))


def pack_devices(devices: Iterable[AuthorKey]) -> bytes:
    """Encode a set of devices for a ``holders`` column."""
    return b"".join(sorted(devices))


def unpack_devices(packed: bytes) -> frozenset[AuthorKey]:
    """Decode the result of ``pack_devices``."""
    starts = range(0, len(packed), _DEVICE_BYTES)
    return frozenset(AuthorKey(packed[at : at + _DEVICE_BYTES]) for at in starts)


def fetch_value(database: sqlite3.Connection, query: str, *parameters: object) -> Any:
    """Return the first column of a query's first row, or None if there are no rows."""
    row = database.execute(query, parameters).fetchone()
    return None if row is None else row[0]


def get_mark(database: sqlite3.Connection, name: str) -> Any:
    """
    Return a bookkeeping value (a *mark*), or 0 if it is not set.

    These marks exist:

    - ``n``: an arrival number that may have been used, even if its entry is gone.
    - ``first_n``: where arrival numbers began, if the database replaced another.
    - ``news``: the highest news number that may have been used.
    - ``history``: set while history is being fetched. See ``broadcasts``.
    - ``oldest_history``: the time of the oldest broadcast in the history, if any.
    - ``expired_news``: the highest news number of a message that retention has deleted.
    - ``expired_news_n``: the arrival number of that message.
    - ``expired_n``: the highest arrival number of any such message.
    - ``old_floors``: the order key below which the first neighbors listed no floors.
    - ``order_key``: the value of the ``OrderClock``, as eight big-endian bytes.
    - ``contacts``: the ``ContactState``, as MessagePack. See ``outages``.
    - ``open``: set while the database is open.
    - ``written``: the end of the local feed, as MessagePack. See ``local_feed``.
    - ``written_at``: the wall time at which the node last wrote to any of its feeds.
    - ``clock``, ``clock_at``: the ``RetentionClock``, and the wall time of its reading.
    - ``marker``: the inode number and change time of the marker file.
    - ``restored``: set in a new or copied database, until open invites are canceled.
    - ``alarms``: how often a changed marker file has ended the local feed.
    - ``rooms``: how far chat has checked the private rooms, as MessagePack.
    - ``damaged``: set when corruption is found, so that the next start repairs it.
    - ``unchecked``: the last of the rows from an earlier release that await a checksum.
    - ``salvage``: the name of an old database file that is still being salvaged.
    - ``loss``: how data was lost, until the node has recovered. See ``repair.Loss``.
    - ``unerased``: set while deleted text may still be present in the files.
    - ``admins``: a hash of the admins and removals that the actions were judged with.
    - ``probe``: random bytes that are written to force a sync, or to test a disk
      that has failed.
    """
    return fetch_value(database, "SELECT value FROM marks WHERE what = ?", name) or 0


def set_mark(database: sqlite3.Connection, name: str, value: int | str | bytes) -> None:
    """Set one of the bookkeeping values that ``get_mark`` describes."""
    database.execute("REPLACE INTO marks VALUES (?, ?)", (name, value))


# --- Opening the database -------------------------------------------------------------


def connect(path: Path, mode: str = "rw") -> sqlite3.Connection:
    """Connect to an existing database file. The mode is "rw" or "ro" (read-only)."""
    database = sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={mode}",
        uri=True,
        timeout=LOCK_TIMEOUT,
        isolation_level=None,  # Transactions are managed explicitly.
        check_same_thread=False,  # One thread opens it and hands it to another.
    )
    # Storage schedules checkpoints itself.
    database.execute("PRAGMA wal_autocheckpoint = 0")
    # Overwrite deleted rows with zeros. The default depends on how SQLite was built.
    database.execute("PRAGMA secure_delete = ON")
    # Statement journals, sorts and temporary tables contain message text, which SQLite
    # would write to the system's temporary directory.
    database.execute("PRAGMA temp_store = MEMORY")
    # On macOS, a plain fsync does not flush the drive's cache.
    database.execute("PRAGMA fullfsync = ON")
    database.execute("PRAGMA checkpoint_fullfsync = ON")
    define_functions(database)
    return database


def define_functions(database: sqlite3.Connection) -> None:
    """Give a connection the SQL functions that our queries call."""
    database.create_function("order_key_of", 1, _order_key_of, deterministic=True)


def create(path: Path) -> None:
    """
    Ensure that the database file exists and that only its owner can access it.

    An existing file may be too permissive, for example after it was restored from a
    backup. SQLite gives the WAL and its index the same permissions as the database.

    Raises:
        OSError: The file cannot be created.
    """
    if not os.path.lexists(path):
        path.touch(0o600)
        # Sync the directory, or a power failure could lose the new file's name.
        sync_directory(path.parent)
    else:
        restrict_to_owner(path)


def prepare(database: sqlite3.Connection, path: Path) -> None:
    """
    Check the schema version, enable WAL mode, and create the tables if there are none.

    Raises:
        StorageError: The database has another schema version or belongs to another
            application, or the SQLite library or the file system is not supported.
        sqlite3.Error: The database cannot be read or written.
    """
    check_sqlite_version(sqlite3.sqlite_version_info)
    application_id = fetch_value(database, "PRAGMA application_id")
    if application_id == APPLICATION_ID:
        # This comes before any query. SQLite reports a schema that it cannot parse as
        # corrupt, and a newer release's database must not be repaired.
        version = fetch_value(database, "PRAGMA user_version")
        check_data_format(str(path), version, supported=SCHEMA_VERSION)
    has_tables = fetch_value(database, "SELECT count(*) FROM sqlite_schema") > 0
    is_blank = not application_id and not has_tables
    if application_id != APPLICATION_ID and not is_blank:
        raise StorageError(ERROR_MESSAGES[sqlite3.SQLITE_NOTADB].format(path=path))
    if not has_tables:
        # This allows the file to shrink. It must be set before the first write.
        database.execute("PRAGMA auto_vacuum = INCREMENTAL")

    if fetch_value(database, "PRAGMA journal_mode = WAL") != "wal":
        raise StorageError(
            f"{path} is on a file system that does not support SQLite's write-ahead log"
        )
    database.execute("PRAGMA synchronous = FULL")
    if not has_tables:
        database.executescript(
            f"BEGIN IMMEDIATE; PRAGMA application_id = {APPLICATION_ID};"
            f"{SCHEMA} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT"
        )


def check_sqlite_version(version: tuple[int, ...]) -> None:
    """Raise ``StorageError`` if the given version of SQLite is too old."""
    if version < MIN_SQLITE_VERSION:
        found = ".".join(map(str, version))
        required = ".".join(map(str, MIN_SQLITE_VERSION))
        raise StorageError(
            f"this Python uses SQLite {found}, but {required} or newer is required: use"
            " another build of Python, or upgrade the operating system"
        )


def stat_file(path: Path, suffix: str) -> os.stat_result:
    """
    Stat the database file with the given suffix, or return zeros if it is missing.
    """
    try:
        return os.stat(f"{path}{suffix}")
    except OSError:
        return os.stat_result([0] * 10)
