"""
Remember how far each client has received each conversation, for replay when it returns.

Positions are the node's news numbers, not timestamps. A message that arrives late,
after a partition, has an old timestamp but a new news number, so it is not skipped.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from gossipchat.chat.model.conversation import (
    Room,
)
from gossipchat.frontends.irc.client import IrcClient
from gossipchat.frontends.irc.positions import PositionTable
from gossipchat.memory import MIB

DIRECT_MESSAGES: Final = "direct"
"""Stands for all of a user's direct conversations, which share a single position."""

Scope = Room | Literal["direct"]
"""The messages that one position applies to."""

MAX_POSITION_BYTES = 8 * MIB
"""Maximum size of all positions together, which is enough for 600 clients that have
each been in 100 rooms."""


class MissedRange(NamedTuple):
    """
    The range of messages that a client missed in a conversation.

    The bounds are news numbers.
    """

    after: int | None
    """The last news number that the client received, or None on its first visit."""
    until: int
    """The news number after which the client receives messages live."""

    def starts_before(self, news_number: int) -> bool:
        """Return whether a message is new to the client, as history is at first."""
        return news_number != 0 if self.after is None else news_number > self.after


class DeliveryPositions:
    """
    Track the last message delivered to each client in each conversation.

    Args:
        saved: The ``positions`` from the previous run of the node.
    """

    def __init__(self, saved: Mapping[str, Mapping[str, int]]) -> None:
        self.positions = PositionTable(MAX_POSITION_BYTES, saved)
        """The positions, by person and device, and then by conversation."""
        self.latest_news = 0
        """The highest news number that has been relayed to clients."""
        self.news_at_start = 0
        """The highest news number when the frontend started. This is read from disk
        asynchronously, so it may still be 0 when the first client registers."""

    def advance(self, n: int) -> None:
        """Record that the messages up to a news number have been relayed."""
        self.latest_news = max(self.latest_news, n)

    def record(self, client: IrcClient) -> None:
        """
        Record a client's delivery position in each room and in its direct messages.
        """
        if client.user is None:
            return
        self.record_in(client, [*client.user.rooms, DIRECT_MESSAGES])

    def record_in(self, client: IrcClient, scopes: Sequence[Scope]) -> None:
        """Record a client's delivery position in each of the given conversations."""
        position = self.latest_news
        if client.is_unresponsive:
            position = client.last_active_news
        positions = {_scope_key(scope): position for scope in scopes}
        self.positions.put(_reader_key(client), positions)

    def forget(self, client: IrcClient) -> None:
        """Drop a guest's delivery positions, since a guest's ID is never reused."""
        self.positions.remove(_reader_key(client))

    def missed(self, client: IrcClient, scope: Scope) -> MissedRange:
        """
        Return the range of messages that a client has missed in a conversation.

        Call this when the client starts receiving the conversation's messages live.
        """
        last_received = self.positions.get(_reader_key(client), _scope_key(scope))
        return MissedRange(after=last_received, until=self.latest_news)


def _reader_key(client: IrcClient) -> str:
    person = "" if client.user is None else client.user.id
    return f"{person}@{client.device}"


def _scope_key(scope: Scope) -> str:
    return scope if isinstance(scope, str) else scope.id
