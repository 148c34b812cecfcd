"""Describe which messages a query may read, and build the SQL conditions for that."""

from __future__ import annotations

import json
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.types import PersonId, Reference
from gossipchat.chat.model.conversation import Conversation, PrivateRoom
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.storage.engine.columns import to_signed


class PartialRoom(Struct, frozen=True, kw_only=True):
    """
    A private room whose messages may be read only from ``first_order_key`` onward.
    """

    room: PrivateRoom
    first_order_key: int
    end_order_key: int | None = None
    """An exclusive upper bound, which only a page of history supports."""


class Readable(Struct, frozen=True, kw_only=True):
    """All the conversations that one person may read."""

    person: PersonId
    private_rooms: frozenset[PrivateRoom] = frozenset()
    partial_rooms: tuple[PartialRoom, ...] = ()
    """The private rooms of which the person may read only a part."""


ConversationScope = Conversation | PartialRoom
"""One conversation, or a part of it."""

Scope = ConversationScope | Readable | None
"""The conversations that a query covers. None means all of them, whoever they belong
to."""


class Thread(Struct, frozen=True, kw_only=True):
    """A thread, which may have no replies yet, or no first message. See ``threads``."""

    scope: ConversationScope
    first: Reference
    first_n: int | None
    """The arrival number of the first message, or None if it is not in the scope."""
    row: int | None
    """The ID in the ``threads`` table, or None if there are no replies."""

    @property
    def conversation(self) -> Conversation:
        """The conversation that the thread is in."""
        return self.scope.room if isinstance(self.scope, PartialRoom) else self.scope

    @property
    def has_reply(self) -> str:
        """An SQL condition on ``entries`` for the thread's replies."""
        return "FALSE" if self.row is None else f"thread = {self.row}"


class ScopeFilter(NamedTuple):
    """An SQL condition on ``select_messages``, and the values of its parameters."""

    condition: str
    parameters: dict[str, object]


def scope_filter(scope: Scope) -> ScopeFilter:
    """Build the SQL condition that selects the messages within ``scope``."""
    condition, parameters = conversations_in(scope)
    if isinstance(scope, ConversationScope):
        # This form lets SQLite use the indexes that start with the conversation.
        condition = f"conversation = (SELECT id FROM conversations WHERE {condition})"
    whole = ScopeFilter(condition=condition, parameters=parameters)
    return without_early_messages(whole, scope)


def without_early_messages(whole: ScopeFilter, scope: Scope) -> ScopeFilter:
    """Extend an SQL condition to exclude the room history that a scope may not read."""
    condition, parameters = whole
    if isinstance(scope, PartialRoom):
        # The unary plus keeps SQLite from changing the index that a query uses.
        condition += f" AND +order_key >= {to_signed(scope.first_order_key)}"
        if scope.end_order_key is not None:
            condition += f" AND order_key < {to_signed(scope.end_order_key)}"
    elif isinstance(scope, Readable) and scope.partial_rooms:
        # The list is parsed again for each row that it is checked for.
        condition += """ AND (
            +order_key >= :scope_last_start
            OR +name NOT IN (SELECT key FROM json_each(:scope_starts))
            OR NOT EXISTS (
                SELECT 1 FROM json_each(:scope_starts)
                WHERE key = name AND order_key < value
            )
        )"""
        starts = {
            part.room.id: to_signed(part.first_order_key)
            for part in scope.partial_rooms
        }
        parameters = {
            **parameters,
            "scope_starts": json.dumps(starts),
            "scope_last_start": max(starts.values()),
        }
    return ScopeFilter(condition=condition, parameters=parameters)


def conversations_in(scope: Scope) -> ScopeFilter:
    """Build the SQL condition that selects a scope's rows in ``conversations``."""
    if scope is None:
        return ScopeFilter(condition="TRUE", parameters={})
    if isinstance(scope, PartialRoom):
        return conversations_in(scope.room)
    if not isinstance(scope, Readable):
        return ScopeFilter(condition="name = :scope", parameters={"scope": scope.id})
    return ScopeFilter(
        condition=f"""(
            type = '{ConversationKind.PUBLIC}'
            OR :scope_person IN (first_person, second_person)
            OR +name IN (SELECT value FROM json_each(:scope_rooms))
        )""",
        parameters={
            "scope_person": scope.person,
            "scope_rooms": json.dumps([room.id for room in scope.private_rooms]),
        },
    )
