"""The tables of the members, keys and encrypted messages of private rooms."""

from gossipchat.chat.model.entries import EntryKind

IS_ROOM_KEY = f"kind = '{EntryKind.ROOM_KEY}'"
"""An SQL condition on ``room_records`` for the keys with which messages are
encrypted."""

AFFECTS_MEMBERS = "tag IS NULL AND grant_id IS NOT NULL"
"""An SQL condition on ``room_records`` for statements and for readable snapshots."""

TABLES = f"""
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
"""
