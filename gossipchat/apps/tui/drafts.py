"""
The input model that both modes share: what the user has written, and where.

Every piece of text belongs to the conversation in which it was typed, and the input box
only ever shows text from the current conversation. Two rules follow from that:

- Each conversation has its own input history, so Up cannot bring a private message into
  a public room.
- Text never enters the input box unless the user presses a key. A refused message goes
  into the history instead. In the box, it could merge with whatever the user types
  next, and turn ``/msg bob secret`` into the end of a public message.

This module does no I/O and knows nothing about keys or commands.
"""

from __future__ import annotations

from msgspec import Struct

from gossipchat.base.types import PersonId

MAX_HISTORY = 200
"""Maximum number of submitted inputs per conversation that Up can recall. Unsent text
does not count, because it is never evicted."""


class ReplyTarget(Struct, frozen=True, kw_only=True):
    """The ID and sender of the message that the user is replying to."""

    id: str
    sender: PersonId


class _Entry(Struct, eq=False):
    text: str = ""
    is_unsent: bool = True
    reply_to: ReplyTarget | None = None


class Draft:
    """
    One conversation's input box and input history.

    The history is a list of entries, of which the box shows one. The last entry is the
    new message. As in readline, edits to an entry survive moving to another one.

    Attributes:
        conversation_name: The name that the conversation had when it was first opened.
    """

    def __init__(self, conversation_name: str) -> None:
        self.conversation_name = conversation_name
        self._shown = _Entry()
        self._entries = [self._shown]

    @property
    def text(self) -> str:
        """The text in the input box."""
        return self._shown.text

    @text.setter
    def text(self, text: str) -> None:
        if text != self._shown.text:
            self._shown.text = text
            self._shown.is_unsent = True

    @property
    def reply_to(self) -> ReplyTarget | None:
        """The message that the text in the input box answers, if any."""
        return self._shown.reply_to

    @reply_to.setter
    def reply_to(self, target: ReplyTarget | None) -> None:
        self._shown.reply_to = target

    @property
    def unsent(self) -> list[str]:
        """The unsent texts in the input box and the input history, oldest first."""
        entries = self._entries
        return [
            entry.text for entry in entries if entry.is_unsent and entry.text.strip()
        ]

    def recall(self, step: int) -> None:
        """Show the previous entry if ``step`` is -1, or the next one if it is 1."""
        index = self._entries.index(self._shown) + step
        if not 0 <= index < len(self._entries):
            return
        previous = self._shown
        self._shown = self._entries[index]
        if not previous.text and previous is not self._entries[-1]:
            self._entries.remove(previous)

    def submit(self) -> str:
        """Move the text in the box to the history, and return it."""
        text = self._take()
        self.remember(text, is_unsent=False)
        return text

    def set_aside(self) -> None:
        """Move the input box's text to the input history without marking it as sent."""
        is_unsent = self._shown.is_unsent
        reply_to = self._shown.reply_to
        self.remember(self._take(), is_unsent=is_unsent, reply_to=reply_to)

    def remember(
        self, text: str, *, is_unsent: bool, reply_to: ReplyTarget | None = None
    ) -> None:
        """Append text to the input history, without changing the input box."""
        if not text.strip():
            return
        *history, new_message = self._entries
        history = [
            entry for entry in history if entry.text != text or entry is self._shown
        ]
        history.append(_Entry(text=text, is_unsent=is_unsent, reply_to=reply_to))

        evictable = [
            entry
            for entry in history
            if not entry.is_unsent and entry is not self._shown
        ]
        for entry in evictable[:-MAX_HISTORY]:
            history.remove(entry)
        self._entries = [*history, new_message]

    def _take(self) -> str:
        """Remove and return the text in the box, and show the history's last entry."""
        text = self._shown.text
        if self._shown is self._entries[-1]:
            self._shown.text = ""
            self._shown.reply_to = None
        else:
            self._entries.remove(self._shown)
            self._shown = self._entries[-1]
        return text
