"""Parse the text of a message into spans."""

from collections.abc import Callable, Mapping

from gossipchat.chat.spans import Spans
from gossipchat.identity.person import PersonId


def parse_markup(text: str, mentions: Mapping[str, PersonId]) -> Spans | None:
    """Parse a text, or return None if it has no formatting, links or mentions."""
    return None


def find_mentions(
    text: str, find_person: Callable[[str], PersonId | None]
) -> dict[str, PersonId]:
    """Return the people whom a new message mentions, by casefolded nick."""
    return {}
