"""
Keep retention from deleting the statements that grant or revoke access to rooms.

A *statement* is a change to a room's rules (such as a mode or a kick) or to the
members of a private room. It starts out like any other row: charged to an author, and
safe unless retention picks that author. When retention does reach a statement, the
statement moves to a protected account, from which no other author can displace it.

Protection is limited per signer and in total (see ``DiskBudget``). A statement that
would exceed either limit is deleted like a message.
"""

import sqlite3

from gossipchat.store.accounting import EVICTABLE, DiskBudget, UsageAccount, row_cost
from gossipchat.store.database import IS_RULE_CHANGE, fetch_value
from gossipchat.store.rows import ConversationType
from gossipchat.types import AuthorKey

SELECT_RULE_CHANGES = f"""
    SELECT author, epoch, seq, hlc, wall, name AS room, sender, body
    FROM entries INDEXED BY {{index}}
    JOIN feeds ON feeds.id = feed JOIN conversations ON conversations.id = conversation
    WHERE {IS_RULE_CHANGE}
    AND (kind IN ('mode', 'archive') OR type = '{ConversationType.PUBLIC}')
"""
"""A query for the entries that change room rules, with the columns of ``old_rules``. In
a private room, an invitation or kick only announces a membership change."""

_EXPIRING_RULES = f"""(
    {SELECT_RULE_CHANGES.format(index="entries_by_id")}
    AND feed = :feed AND seq <= :last
) AS old_rules"""

_DELETE_EXCESS_RULES = f"""
    DELETE FROM old_rules WHERE author = :author AND (epoch, seq) IN (
        SELECT epoch, seq FROM (
            SELECT epoch, seq, sum({row_cost("old_rules")})
                OVER (ORDER BY hlc DESC, epoch DESC, seq DESC) AS running_total
            FROM old_rules WHERE author = :author
        ) WHERE running_total > :limit
    )
"""


def protected_bytes(database: sqlite3.Connection) -> int:
    """Return the total size of the statements that are exempt from retention."""
    query = f"SELECT sum(bytes) FROM usage WHERE NOT {EVICTABLE}"
    return fetch_value(database, query) or 0


def protect_rules(
    database: sqlite3.Connection,
    budget: DiskBudget,
    author: AuthorKey,
    feed_row: int,
    last: int,
) -> int:
    """
    Save a feed's rule changes in ``old_rules`` before retention deletes their batches.

    The changes up to entry ``last`` are copied.

    A later rule overrides an earlier one, so a signer who exceeds the limit keeps the
    newest rules. That choice does not depend on the order of arrival.

    Returns:
        The number of the author's rule changes that were lost because of the limits on
        protected space.
    """
    parameters = {
        "author": author,
        "feed": feed_row,
        "last": last,
        "limit": budget.statements_per_signer,
    }
    expiring: int
    (expiring,) = database.execute(
        f"SELECT count(*) FROM {_EXPIRING_RULES}", parameters
    ).fetchone()
    if not expiring or protected_bytes(database) >= budget.statements:
        return expiring
    # One oversized rule must not displace all of its signer's other rules.
    copied = database.execute(
        f"INSERT OR IGNORE INTO old_rules SELECT * FROM {_EXPIRING_RULES}"
        f" WHERE {row_cost('old_rules')} <= :limit / 2",
        parameters,
    )
    displaced = database.execute(_DELETE_EXCESS_RULES, parameters)
    return expiring - copied.rowcount + displaced.rowcount


def protect_change(
    database: sqlite3.Connection,
    budget: DiskBudget,
    author: AuthorKey,
    record_row: int,
    cost: int,
) -> bool:
    """
    Exempt a private room's membership change from retention, if space allows.

    Returns False if the signer's or the total limit on protected space has been
    reached. A change never displaces an earlier one, because a signer could then
    retract a removal by sending more changes.
    """
    used = fetch_value(
        database,
        "SELECT bytes FROM usage WHERE author = ? AND account = ?",
        author,
        UsageAccount.CHANGES.value,
    )
    if (used or 0) + cost > budget.statements_per_signer:
        return False
    if protected_bytes(database) >= budget.statements:
        return False
    database.execute(
        "UPDATE room_records SET is_protected = 1 WHERE rowid = ?", (record_row,)
    )
    return True
