"""
Find mentions of people.

The sender's node decides whom each nick refers to, and sends the result with the
message. A mention therefore means the same person on every node, and after a rename.

A nick can contain punctuation, and many scripts have no spaces, so a text cannot simply
be split into words. This module looks for the known nicks after each ``@`` instead, and
then checks that the occurrence is not part of a longer word or an email address.
"""

import re
import unicodedata
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import islice

from gossipchat.base.types import PersonId
from gossipchat.chat.model.spans import (
    AT_SIGNS,
    Here,
    Mention,
    Span,
    Spans,
    Text,
    replace_text,
)
from gossipchat.chat.model.words import FoldedText, is_unspaced, stream_safe

HERE = "here"

MAX_REPEATS = 300
"""Number of mentions in a message after which each nick is marked only once."""

# These bound the work for a message whose sender has invented its list of nicks.
_MAX_FOLDED_NICK = 200
_MAX_READINGS = 3
_MAX_OCCURRENCES = 3000

_AT_SIGN = re.compile(f"(?<![a-zA-Z0-9])[{AT_SIGNS}](?=.)")
"""An ``@`` that is not part of an email address."""

_CONNECTORS = tuple("_-.~|^")
"""The punctuation that joins two words into one name, as in ``anna-maria``."""

_AT_WORD = re.compile(r"(?<![a-zA-Z0-9@\\])[@＠][^\W\d_][^\s!-,/:-@\[-^`{-}]*+(?![(@])")


def has_at_sign(text: str) -> bool:
    """Return whether a text could have a mention. This check is cheap."""
    return any(sign in text for sign in AT_SIGNS)


def nicks_in(text: str, people: Mapping[str, PersonId]) -> dict[str, PersonId]:
    """Select the casefolded nicks that occur in a text, even as part of a word."""
    folded = unicodedata.normalize("NFC", stream_safe(text.casefold()))
    return {nick: people[nick] for nick in filter(folded.__contains__, people)}


def add_mentions(spans: Spans, people: Mapping[str, PersonId]) -> Spans:
    """Turn ``@here`` and the given casefolded nicks into mentions."""
    return replace_text(spans, MentionFinder(people).split)


def unknown_nicks(spans: Spans) -> list[str]:
    """Return the words in a parsed message that start with ``@`` but mention nobody."""
    words: list[str] = []

    def collect(text: str) -> Spans:
        for word in _AT_WORD.finditer(text):
            is_package = _is_word_at(text, word.end() + 1) and text[word.end()] == "/"
            if not is_package:
                words.append(_leading_name(word[0][1:]))
        return ()

    replace_text(spans, collect)
    return list(dict.fromkeys(words))


class MentionFinder:
    """Finds the mentions in the parts of one message."""

    def __init__(self, people: Mapping[str, PersonId]) -> None:
        self._people = {_fold(nick): id for nick, id in people.items() if nick}
        self._nicks = tuple(sorted({*self._people, HERE}, key=len, reverse=True))
        self._marked: set[str] = set()
        self._count = 0
        self._occurrences_left = _MAX_OCCURRENCES

    def split(self, text: str) -> Spans:
        """Split a text into mentions and the text between them."""
        if not has_at_sign(text):
            return (Text(text),)
        folded = FoldedText(text, _fold_character)
        spans: list[Span] = []
        position = 0
        for start in self._occurrences(text, folded):
            if start <= position:
                continue
            if mention := self._mention_at(text, folded, start):
                first = start - 1
                spans += [Text(text[position:first]), mention]
                position = first + len(mention.text)
                self._count_mention(_fold(text[start:position]))
        spans.append(Text(text[position:]))
        return tuple(span for span in spans if span != Text(""))

    def _occurrences(self, text: str, folded: FoldedText) -> Iterator[int]:
        """Yield the positions at which a nick starts after an ``@``."""
        if not any(nick in folded.text for nick in self._nicks):
            return
        for sign in _AT_SIGN.finditer(text):
            if not self._occurrences_left:
                return
            if folded.text.startswith(self._nicks, folded.offsets[sign.end()]):
                self._occurrences_left -= 1
                yield sign.end()

    def _mention_at(
        self, text: str, folded: FoldedText, start: int
    ) -> Mention | Here | None:
        """Return a mention of the longest nick that starts at a position, if any."""
        offset = folded.offsets[start]
        following = folded.text[offset : offset + _MAX_FOLDED_NICK]
        for nick in islice(filter(following.startswith, self._nicks), _MAX_READINGS):
            _, end = folded.original_range(offset, offset + len(nick))
            is_whole = folded.offsets[end] == offset + len(nick)
            if not is_whole or _continues_name(text, end):
                continue
            typed = text[start - 1 : end]
            if nick == HERE:
                return Here(text=typed)
            return Mention(person=self._people[nick], text=typed)
        return None

    def _count_mention(self, nick: str) -> None:
        """Limit the number of spans, without ever missing someone's only mention."""
        self._marked.add(nick)
        self._count += 1
        if self._count >= MAX_REPEATS:
            self._nicks = tuple(
                each for each in self._nicks if each not in self._marked
            )


def _continues_name(text: str, end: int) -> bool:
    """Return whether the text at a position belongs to the name before it."""
    if end < len(text) and unicodedata.category(text[end]) in ("Mn", "Mc"):
        return text[end - 1].isalpha()  # A variation selector can follow an emoji.
    if is_unspaced(text[end - 1]):
        return text.startswith("~", end) and _is_word_at(text, end + 1)
    return _is_word_at(text, end + text.startswith(_CONNECTORS, end))


def _is_word_at(text: str, index: int) -> bool:
    """Return whether a character is part of a word, in a script that uses spaces."""
    if not 0 <= index < len(text):
        return False
    character = text[index]
    is_selector = "\ufe00" <= character <= "\ufe0f"
    is_mark = unicodedata.category(character) in ("Mn", "Mc") and not is_selector
    return (character.isalnum() or is_mark) and not is_unspaced(character)


def _leading_name(text: str) -> str:
    """Return the part of a text that a reader would take for a name."""
    end = 1
    while end < len(text) and (
        _continues_name(text, end) or (is_unspaced(text[0]) and text[end].isalpha())
    ):
        end += 1
    return text[:end]


def _fold(text: str) -> str:
    return unicodedata.normalize("NFD", text.casefold())


_fold_character = lru_cache(maxsize=4096)(_fold)
