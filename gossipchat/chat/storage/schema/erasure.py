"""The tables of deletion keys, and of the edits and file records that they erase."""

TABLES = """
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
"""
