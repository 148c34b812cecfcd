"""The tables behind the live streams of messages and of the library's broadcasts."""

NEWS_QUEUE = f"""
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

STREAMS = """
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
"""
