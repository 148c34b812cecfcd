"""The tables of the rules of rooms, such as their topics and public memberships."""

from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.model.rules import Rule

IS_UNPROVEN = "verdict IN (-1, 2)"
"""An SQL condition on ``actions`` for those that more of their feed could decide."""

IS_MEMBER = f"""coalesce(
    (
        SELECT is_set FROM actions WHERE is_current AND rule = '{Rule.MEMBER}'
            AND subject = :person AND room = conversations.name
    ),
    conversations.name = '{LOBBY.name}' OR conversations.name NOT LIKE '#%'
)"""
"""An SQL condition on ``conversations`` that excludes the public rooms which
``:person`` is not in."""

TABLES = f"""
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
"""
