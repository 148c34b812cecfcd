"""The tables of people's names, and of what their devices share and revoke."""

NAMES = """
    -- Names, which outlive their batches, as MessagePack. See people.
    CREATE TABLE people (
        id TEXT PRIMARY KEY,
        is_loaded INTEGER NOT NULL,  -- whether the node keeps the record in memory
        number INTEGER NOT NULL,  -- of the name statement
        record BLOB NOT NULL
    ) STRICT;
    CREATE INDEX loaded_people ON people (is_loaded) WHERE is_loaded;
"""

DEVICES = """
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
"""
