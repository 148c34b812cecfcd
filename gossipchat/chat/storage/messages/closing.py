"""
Find the position at which a conversation was closed. It is shared as an order key.
"""

from gossipchat.chat.model.bodies import HISTORY_KINDS
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import scope_filter
from gossipchat.chat.storage.schema.messages import kind_in

MAX_EXAMINED_AFTER_CLOSING = 1000


def newest_order_key(reader: Reader, conversation: Conversation) -> int:
    """Return the highest order key in a conversation, or 0 if it has no messages."""
    in_conversation, parameters = scope_filter(conversation)
    query = f"SELECT max(order_key) FROM entries WHERE {in_conversation}"
    (order_key,) = reader.database.execute(query, parameters).fetchone()
    return 0 if order_key is None else to_unsigned(order_key)


def arrival_of(
    reader: Reader, conversation: Conversation, order_key: int
) -> int | None:
    """Return the arrival number of the message with an order key, if there is one."""
    in_conversation, parameters = scope_filter(conversation)
    query = (
        f"SELECT max(n) FROM entries WHERE {in_conversation} AND order_key = :order_key"
    )
    n: int | None
    (n,) = reader.database.execute(
        query, {"order_key": to_signed(order_key), **parameters}
    ).fetchone()
    return n


def first_arrival_after(
    reader: Reader, conversation: Conversation, order_key: int
) -> int | None:
    """
    Return the lowest arrival number of a conversation's messages after an order key.

    The result is None if there are no such messages. At most 1,000 are examined.
    """
    in_conversation, parameters = scope_filter(conversation)
    first: int | None
    (first,) = reader.database.execute(
        f"""
        SELECT min(n) FROM (
            SELECT n FROM entries WHERE {in_conversation} AND order_key > :order_key
                AND {kind_in(HISTORY_KINDS)}
            ORDER BY order_key LIMIT {MAX_EXAMINED_AFTER_CLOSING}
        )
        """,
        {"order_key": to_signed(order_key), **parameters},
    ).fetchone()
    return first
