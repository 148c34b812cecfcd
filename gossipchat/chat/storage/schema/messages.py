"""The tables of the decoded messages, and the conditions of their indexes."""

from collections.abc import Iterable
from functools import lru_cache

from gossipchat.chat.model.bodies import MessageKind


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

IS_DUE = "is_discarded = 0 AND parent IS NULL"
"""An SQL condition on ``withheld`` for the messages that can now be shown."""

MAY_HAVE_ATTACHMENT = f"instr(body, x'aa{b'attachment'.hex()}')"
"""An SQL condition on ``entries`` that matches bodies with the msgpack key
``attachment``. It also matches a mention of someone named "attachment"."""

TABLES = f"""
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
"""

CHECKSUMS = """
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

WITHHELD = f"""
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
"""
