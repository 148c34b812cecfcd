"""Typing indicators. They are hints that expire, and are never stored."""

from __future__ import annotations

from gossipchat.api import schema
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import ConversationId

REPEAT_INTERVAL = 3.0
EXPIRY = 6.0
"""Seconds after which another person's typing indicator expires. This value and
``REPEAT_INTERVAL`` are those of IRCv3's ``+typing``."""

MAX_NAMED_TYPISTS = 2


class Typists:
    """Tracks who is typing, and throttles the user's own typing notifications."""

    def __init__(self) -> None:
        self._hints: dict[PersonId, tuple[ConversationId, float]] = {}
        """Each person's conversation, and the time of their latest hint."""
        self._reported_in: ConversationId | None = None
        self._reported_at = 0.0

    def handle_hint(self, hint: schema.TypingInfo, now: float) -> None:
        """Record that a person is typing."""
        self._hints = {
            person: (conversation, time)
            for person, (conversation, time) in self._hints.items()
            if now - time < EXPIRY
        }
        self._hints[hint.person] = (hint.conversation, now)

    def handle_message(self, message: schema.Message) -> None:
        """Record that the sender of a new message has finished typing."""
        if message.target is not None:
            return
        self._hints.pop(message.sender, None)
        if message.is_own:
            self._reported_in = None

    def typing_in(self, conversation: ConversationId, now: float) -> list[PersonId]:
        """Return the people who are typing in a conversation."""
        return [
            person
            for person, (typed_in, time) in self._hints.items()
            if typed_in == conversation and now - time < EXPIRY
        ]

    def claim_report(self, conversation: ConversationId, now: float) -> bool:
        """
        Return whether a typing notification is due for a conversation.

        If so, the notification is recorded as sent, and the caller must send it.
        """
        is_recent = now - self._reported_at < REPEAT_INTERVAL
        if conversation == self._reported_in and is_recent:
            return False
        self._reported_in = conversation
        self._reported_at = now
        return True


def describe_typists(nicks: list[str]) -> str:
    """Say who is typing, or return an empty string if nobody is."""
    if not nicks:
        return ""
    if len(nicks) > MAX_NAMED_TYPISTS:
        return "Several people are typing…"
    return f"{' and '.join(nicks)} {'are' if len(nicks) > 1 else 'is'} typing…"
