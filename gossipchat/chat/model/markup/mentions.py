"""
Find mentions of people.

The sender's node decides whom each word refers to, and sends the result with the
message. A mention therefore means the same person on every node, and after a rename.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from itertools import islice

from gossipchat.chat.model.bodies import MAX_MENTIONS
from gossipchat.chat.model.markup.irc_codes import has_irc_codes, parse_irc_codes
from gossipchat.chat.model.spans import (
    Here,
    Mention,
    Span,
    Spans,
    Text,
    plain_text,
    replace_text,
)
from gossipchat.errors import UsageError
from gossipchat.identity.person import PersonId

MAX_WORDS = 400
"""Number of words in a message that are examined."""

MAX_CHARACTERS_FOR_BARE_NICKS = 1000
"""Length of a message above which a mention needs an ``@``. In a short message, a nick
alone is a mention, as on IRC. A long one is probably a pasted log."""

_MAX_NICK_CHARACTERS = 70
"""Maximum length of a handle with its suffix."""

# The lookbehinds exclude the parts of email addresses, paths and host names.
_AT_NICK = r"(?<![a-zA-Z0-9/@])@[^\s@,:;!?*()'\"’、。，：！？]+"
_BARE_NICK = r"(?<![\w/@.-])\w++(?:[|^~.-]\w++)*+(?![/@])"
_AT_WORD = re.compile(_AT_NICK)
_ANY_WORD = re.compile(f"{_AT_NICK}|{_BARE_NICK}")
_ASCII_PREFIX = re.compile(r"@[\w~-]+", re.A)


def find_mentions(
    text: str, find_person: Callable[[str], PersonId | None]
) -> dict[str, PersonId]:
    """
    Return the people whose nicks occur in a new message, by casefolded nick.

    A nick inside code or a URL can be included, but does not become a mention.

    Args:
        text: The text as it was typed.
        find_person: Returns the person who currently has a nick, if there is one.

    Raises:
        UsageError: The text mentions more than ``MAX_MENTIONS`` people.
    """
    pattern = _word_pattern(text)
    if has_irc_codes(text):
        text = plain_text(parse_irc_codes(text))
    people: dict[str, PersonId] = {}
    for word in dict.fromkeys(_words(pattern, text)):
        for reading in _readings(word):
            nick = reading.removeprefix("@")
            person = find_person(nick)
            if person is not None:
                people[nick.casefold()] = person
                break
    if len(people) > MAX_MENTIONS:
        raise UsageError(
            f"a message can mention at most {MAX_MENTIONS} people, but this one names"
            f" {len(people)}; split it, or use @here"
        )
    return people


def add_mentions(spans: Spans, people: Mapping[str, PersonId], text: str) -> Spans:
    """Turn ``@here`` and the given nicks into mentions, in the spans of ``text``."""
    return replace_text(spans, _MentionFinder(people, _word_pattern(text)).split)


class _MentionFinder:
    """Finds the mentions in the parts of one message, up to ``MAX_WORDS`` in total."""

    def __init__(self, people: Mapping[str, PersonId], words: re.Pattern[str]) -> None:
        self._people = people
        self._words = words
        self._words_left = MAX_WORDS

    def split(self, text: str) -> Spans:
        spans: list[Span] = []
        position = 0
        for word in islice(self._words.finditer(text), self._words_left):
            self._words_left -= 1
            mention = self._mention_in(word[0])
            if mention is not None:
                spans += [Text(text[position : word.start()]), mention]
                position = word.start() + len(mention.text)
        spans.append(Text(text[position:]))
        return tuple(span for span in spans if span != Text(""))

    def _mention_in(self, word: str) -> Mention | Here | None:
        for reading in _readings(word):
            folded = reading.casefold()
            if folded == "@here":
                return Here(text=reading)
            person = self._people.get(folded.removeprefix("@"))
            if person is not None:
                return Mention(person=person, text=reading)
        return None


def _word_pattern(text: str) -> re.Pattern[str]:
    return _ANY_WORD if len(text) <= MAX_CHARACTERS_FOR_BARE_NICKS else _AT_WORD


def _words(pattern: re.Pattern[str], text: str) -> Iterator[str]:
    return (word[0] for word in islice(pattern.finditer(text), MAX_WORDS))


def _readings(word: str) -> list[str]:
    """Return the prefixes of a word that could be a mention, longest first."""
    word = word[:_MAX_NICK_CHARACTERS]
    if not word.startswith("@"):
        return [word]
    readings = [word, word.rstrip("._~`]}”")]
    # Chinese and Japanese put no space after a name.
    if prefix := _ASCII_PREFIX.match(word):
        is_followed_by_letter = word[prefix.end() : prefix.end() + 1] >= "\u2e80"
        if is_followed_by_letter:
            readings.append(prefix[0])
    return [reading for reading in dict.fromkeys(readings) if reading != "@"]
