"""
The database's schema, with one module for each feature. Start at ``log``.

Epochs and order keys (``order_key``) are unsigned 64-bit integers, so their columns
hold the result of ``engine.columns.to_signed``. The SQL comments refer to the modules
of ``storage`` that query the tables.
"""

from gossipchat.chat.storage.schema import (
    bookkeeping,
    erasure,
    log,
    messages,
    news,
    people,
    private_rooms,
    reading,
    rules,
    search,
    threads,
)
from gossipchat.chat.storage.schema.messages import IS_REMOVAL, TARGET_ORDER_KEY

SCHEMA_VERSION = 35
"""The value of ``PRAGMA user_version``. A change to the schema, or to the encoding of a
column, must increment it, unless earlier releases can safely ignore the change."""

OPTIONAL_INDEXES = f"""
    CREATE INDEX IF NOT EXISTS amendments ON entries (target, kind, order_key)
        WHERE target IS NOT NULL;
    CREATE INDEX IF NOT EXISTS removals ON entries (conversation, {TARGET_ORDER_KEY})
        WHERE {IS_REMOVAL};
    CREATE INDEX IF NOT EXISTS read_by_order ON read_ranges (bookmark, order_key);
"""
"""The indexes that a database may lack, so that no query may name them."""

SCHEMA = f"""
    {log.TABLES} {erasure.TABLES} {messages.TABLES} {messages.CHECKSUMS}
    {news.NEWS_QUEUE} {reading.ABSENCES} {news.STREAMS} {threads.TABLES}
    {reading.TABLES} {OPTIONAL_INDEXES} {search.TABLES} {messages.WITHHELD}
    {people.NAMES} {rules.TABLES} {private_rooms.TABLES} {people.DEVICES}
    {bookkeeping.TABLES}
"""
"""The script that creates a database. Keep its order, which affects the order in which
SQLite fires triggers and considers indexes."""
