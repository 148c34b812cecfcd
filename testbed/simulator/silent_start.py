"""
Postpone a node's first log entries until it has something to send.

A real node publishes its introduction and its owner's name as soon as it starts. In a
cluster of n nodes that makes n * n deliveries, which would dominate the simulations of
large clusters that study only membership.
"""

from typing import Any

from gossipchat.chat.model.presence_types import PeopleEdited, SessionsChanged
from gossipchat.chat.protocol.core.events import Effect, Event, WriteRequest
from gossipchat.chat.protocol.machine import Chat
from gossipchat.cluster.effects import Moment, Started

LocalActivity = WriteRequest | SessionsChanged | PeopleEdited


class SilentChat:
    """A chat state machine that postpones its startup until a local user is active."""

    def __init__(self, chat: Chat) -> None:
        self._chat = chat
        self._has_started = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._chat, name)

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """Handle an event, but hold back ``Started`` until the first local activity."""
        if isinstance(event, Started):
            return []
        if self._has_started or not isinstance(event, LocalActivity):
            return self._chat.handle(event, moment)
        self._has_started = True
        return self._chat.handle(Started(), moment) + self._chat.handle(event, moment)
