"""What counts as a word, and as the same word, in every script."""

import re
import unicodedata
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import accumulate

_UNSPACED_RANGES = (
    ("\u0e00", "\u109f"),  # Thai, Lao, Tibetan and Burmese
    ("\u1100", "\u11ff"),  # Korean letters
    ("\u1780", "\u17ff"),  # Khmer
    ("\u3005", "\u3007"),  # Iteration marks
    ("\u3040", "\u31ff"),  # Kana
    ("\u3400", "\u9fff"),  # Chinese characters
    ("\uac00", "\ud7ff"),  # Korean syllables
    ("\uf900", "\ufaff"),
    ("\uff66", "\uffdf"),  # Half-width forms
    ("\U00020000", "\U0003ffff"),
)

_IGNORED = re.compile(
    "[\u0300-\u036f\u1ab0-\u1aff\u1dc0-\u1dff\u20d0-\u20ff\ufe20-\ufe2f"  # Accents
    "\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u05c7"  # Hebrew vowel points
    "\u0640\u064b-\u065f\u0670"  # Arabic vowel marks, and the elongation stroke
    "\u00ad\u200d\u2060"  # The soft hyphen, and joiners
    "\ufe00-\ufe0f\U000e0100-\U000e01ef"  # Variation selectors
    "\U0001f3fb-\U0001f3ff]"  # Skin tones
)
"""Matches the characters that people leave out when they type a search. The vowel marks
of Indic scripts and Thai are not among them, because they distinguish words."""

_POSSIBLE_MARKS = re.compile(r"(?:[^\x00-\x7f\w]|[\uff9e\uff9f]){30}")
"""Matches a run that may consist of combining marks, and is longer than any in real
text. The two half-width kana marks count as letters, but normalize to such marks."""

_MODIFIED_LETTER = re.compile(r"LATIN SMALL LETTER (?:DOTLESS )?([A-Z])(?: WITH .*)?")
"""Matches the names of letters such as ł, ø and ı, which Unicode does not decompose."""

_OTHER_SPELLINGS = {
    "æ": "ae",
    "œ": "oe",
    "ð": "d",
    "þ": "th",
    "\N{MODIFIER LETTER APOSTROPHE}": " ",
    "\N{ARABIC LETTER ALEF MAKSURA}": "\N{ARABIC LETTER YEH}",
    "\N{ARABIC LETTER FARSI YEH}": "\N{ARABIC LETTER YEH}",
    "\N{ARABIC LETTER KEHEH}": "\N{ARABIC LETTER KAF}",
}


class FoldedText:
    """
    A normalized copy of a text, whose positions can be traced back to the original.

    Args:
        original: The text.
        fold: Returns the replacement for a character. It must convert ASCII to
            lowercase, and leave it otherwise unchanged.

    Attributes:
        text: The normalized text.
        offsets: The position in ``text`` of each original character, and of the end.
    """

    def __init__(self, original: str, fold: Callable[[str], str]) -> None:
        self.offsets: Sequence[int]
        if original.isascii():
            self.text = original.lower()
            self.offsets = range(len(original) + 1)
        else:
            pieces = list(map(fold, original))
            self.text = "".join(pieces)
            self.offsets = list(accumulate(map(len, pieces), initial=0))

    def original_range(self, start: int, end: int) -> tuple[int, int]:
        """Return the range of the original characters that produced a folded range."""
        next_offset = self.offsets[bisect_left(self.offsets, end)]
        # Characters that were removed, such as accents, belong to the one before them.
        return (
            bisect_right(self.offsets, start) - 1,
            bisect_right(self.offsets, next_offset) - 1,
        )


@lru_cache(maxsize=4096)
def is_unspaced(character: str) -> bool:
    """
    Return whether a character is in a script that puts no spaces between words.

    Korean is included because it attaches particles to its words.
    """
    return any(first <= character <= last for first, last in _UNSPACED_RANGES)


def stream_safe(text: str) -> str:
    """
    Interrupt long runs of combining marks, as in the Stream-Safe Format of UAX #15.

    Normalization takes quadratic time to sort a run, and blocks all other threads.
    """
    return _POSSIBLE_MARKS.sub("\\g<0>\N{COMBINING GRAPHEME JOINER}", text)


def search_form(text: str) -> str:
    """
    Normalize a text or a search term, so that its words can be compared exactly.

    The result has no case or accents, and only ASCII spaces and punctuation separate
    its words. Each emoji is a word. So is each character of a script without spaces, in
    which a search term therefore matches as a phrase.
    """
    if text.isascii():
        return text.lower()
    # This also composes the kana and Korean syllables in file names from macOS.
    composed = unicodedata.normalize("NFKC", stream_safe(text))
    return "".join(map(search_character, composed))


@lru_cache(maxsize=4096)
def search_character(character: str) -> str:
    """Return the part of ``search_form`` that one character produces."""
    if is_unspaced(character):
        return "".join(map(_search_letter, unicodedata.normalize("NFKC", character)))
    decomposed = unicodedata.normalize("NFKD", character).casefold()
    return "".join(map(_search_letter, decomposed))


def _search_letter(character: str) -> str:
    if character.isascii():
        return character
    if _IGNORED.match(character):
        return ""
    if character in _OTHER_SPELLINGS:
        return _OTHER_SPELLINGS[character]
    category = unicodedata.category(character)
    if category == "Nd":
        return str(unicodedata.decimal(character))
    # An unassigned character is probably an emoji that is newer than this Python.
    if category[0] == "S" or category in ("Cn", "Co"):
        return f" {character} "
    if category[0] not in "LMN":
        return " "
    if is_unspaced(character):
        return f" {character} "
    modified = _MODIFIED_LETTER.fullmatch(unicodedata.name(character, ""))
    return modified[1].lower() if modified else character
