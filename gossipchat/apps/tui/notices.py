"""
Notices: lines of output that come from the terminal UI itself, not from another user.

All output is passed around as lists of strings. Two kinds of notice are subclasses of
``str``, so that the full-screen mode can treat them specially while the plain mode just
prints them.
"""

from __future__ import annotations

from gossipchat.base.types import PersonId
from gossipchat.base.wording import join_with_and
from gossipchat.client.formatting.text import escape_controls, format_time

NOTICE_PREFIX = "-- "

RECONNECTING = "The node stopped. Reconnecting… Messages will be sent automatically."
RECONNECTED = "Reconnected."

JOINED = "joined"
CAME_ONLINE = "came online"
NO_LONGER_IN_CHAT = "is no longer in chat"

MAX_MERGED_NAMES = 100

PLURAL_ACTIONS = {
    JOINED: JOINED,
    CAME_ONLINE: CAME_ONLINE,
    NO_LONGER_IN_CHAT: "are no longer in chat",
    "is back": "are back",
    "went offline": "went offline",
}
"""The plural of each action whose notices can be merged."""


def notice(text: str) -> str:
    """Format text as a notice, escaping any control characters in it."""
    return NOTICE_PREFIX + escape_controls(text)


class ErrorNotice(str):
    """A notice about a failure. The full-screen mode displays it in red."""

    __slots__ = ()


class PresenceNotice(str):
    """
    A notice about people, such as ``14:02 -- anna, bert went offline``.

    Attributes:
        time: The time of the most recent change, in ISO 8601.
        names: The escaped names of the people.
        action: The phrase after the names, in its singular form, such as "is back".
        person: The last person that the notice is about.
    """

    time: str
    names: tuple[str, ...]
    action: str
    person: PersonId

    def __new__(
        cls,
        *,
        time: str,
        names: tuple[str, ...],
        action: str,
        person: PersonId,
    ) -> PresenceNotice:
        """Format the text of the notice, and keep the arguments as attributes."""
        predicate = PLURAL_ACTIONS[action] if len(names) > 1 else action
        subject = join_with_and(names, limit=None)
        text = f"{format_time(time)} {NOTICE_PREFIX}{subject} {predicate}"
        instance = super().__new__(cls, text)
        instance.time = time
        instance.names = names
        instance.action = action
        instance.person = person
        return instance

    def merged_with(self, previous: str) -> PresenceNotice | None:
        """
        Combine this notice with the previous one.

        Returns:
            The combined notice, or None unless both notices report the same action
            for different names in the same minute.
        """
        if not isinstance(previous, PresenceNotice):
            return None
        can_merge = (
            self.action in PLURAL_ACTIONS
            and self.action == previous.action
            and format_time(self.time) == format_time(previous.time)
            and self.names[0] not in previous.names
            and len(previous.names) < MAX_MERGED_NAMES
        )
        if not can_merge:
            return None
        return PresenceNotice(
            time=self.time,
            names=previous.names + self.names,
            action=self.action,
            person=self.person,
        )
