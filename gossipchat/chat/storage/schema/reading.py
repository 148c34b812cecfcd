"""The tables of what the local people have read, and of why messages were delayed."""

from gossipchat.chat.protocol.core.shared_items import AUTHOR_PREFIX_BYTES

TABLES = f"""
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
"""

ABSENCES = """
    -- The devices that were unreachable in each outage. The record is an Absence.
    CREATE TABLE absences (
        outage INTEGER, device BLOB, lost INTEGER NOT NULL, back INTEGER NOT NULL,
        record BLOB NOT NULL, PRIMARY KEY (outage, device, lost)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX absences_by_end ON absences (back, lost);
"""
