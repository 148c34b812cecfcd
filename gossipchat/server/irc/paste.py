"""
Follow a code block that an IRC client pastes.

IRC has no message of several lines, and a client expects each line to be stored before
its next ``PING`` is answered. The lines therefore remain separate messages.
"""

from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.markup.control_codes import MONOSPACE, remove_codes
from gossipchat.chat.model.markup.mentions import has_at_sign
from gossipchat.chat.model.typed_code import open_fence_after

MAX_PAUSE = 15.0
"""Seconds of silence that end a paste, so that a stray fence cannot disable mentions
for good. Clients leave up to about three seconds between the lines of a paste."""


class Paste:
    """The code block, if any, that a client's latest line has left open."""

    def __init__(self, reactor: IReactorTime) -> None:
        self._now = reactor.seconds
        self._room = ""
        self._fence = ""
        self._ends_at = 0.0

    def open_fence(self, room: str) -> str:
        """Return the fence of the block that the next line to a room would be in."""
        is_continued = room == self._room and self._now() < self._ends_at
        return self._fence if is_continued else ""

    def record(self, room: str, line: str) -> None:
        """Take note of a line that has been sent."""
        self._fence = open_fence_after(line, self.open_fence(room))
        self._room = room
        self._ends_at = self._now() + MAX_PAUSE


def as_code(line: str) -> str:
    """Mark a line as monospace if it would otherwise be formatted or mention anyone."""
    if has_at_sign(line) or parse_markup(line, {}) is not None:
        return MONOSPACE + remove_codes(line)
    return line
