"""The tables of mentions, threads and followers, which triggers keep current."""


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

TABLES = f"""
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
"""
