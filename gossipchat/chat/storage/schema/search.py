"""The tables of the full-text index."""

from gossipchat.chat.model.bodies import WithText, kinds_of
from gossipchat.chat.storage.schema.messages import kind_in

SEARCH_INDEX = "fts5 (text, filters, content = '', columnsize = 0, tokenize = ascii)"
"""The definition of a full-text index. Its text is already a ``search_form``, because
SQLite's Unicode tokenizer knows only Latin accents and no recent emoji. ``filters`` has
a word for a message's conversation and one for its sender."""

SHARD_SIZE = 1 << 15
"""Number of consecutive arrival numbers that a shard of the search index covers.
Deleting a message indexes its shard again, and a search for a rare word visits every
shard. Each shard also adds about 0.3 ms to startup and 20 kB of memory. See
``messages.search``."""

INDEX_BYTES_PER_TEXT_BYTE = 2
"""The growth of the search index for text in which no word is repeated."""

IS_SEARCHED = f"{kind_in(kinds_of(WithText))} AND NOT erased"
"""An SQL condition on ``entries`` for the messages that a search can find."""

_OLD_WORDS = "coalesce(old.search_text, old.text)"

_MARK_SHARD_STALE = f"""
    UPDATE shards SET stale_bytes = stale_bytes
        + {INDEX_BYTES_PER_TEXT_BYTE} * length(CAST({_OLD_WORDS} AS BLOB))
    WHERE id = old.n / {SHARD_SIZE} AND old.n <= indexed_up_to;
"""

TABLES = f"""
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
"""
