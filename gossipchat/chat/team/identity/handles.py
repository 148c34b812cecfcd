"""Validate handles and display names, and detect handles that look alike."""

import re
import unicodedata
from functools import cache, lru_cache
from hashlib import sha256

from gossipchat.base.errors import UsageError
from gossipchat.base.invisible import escape_invisible, is_blank, is_invisible

MAX_HANDLE_CHARACTERS = 32
MAX_NAME_BYTES = 200
"""Maximum size of a display name."""

MAX_DECOMPOSED_CHARACTERS = 3 * MAX_HANDLE_CHARACTERS
"""Maximum length of a handle in NFKD. A Korean syllable expands to three letters, but
one ligature expands to 18."""

SKELETON_BYTES = 16

SUFFIX_SEPARATOR = "~"
"""Separates a handle from the ID digits that distinguish people who share it."""

ID_PATTERN = re.compile(r"[0-9a-f]{32}")

_PLAIN_HANDLE = re.compile(r"[A-Za-z0-9._-]{1,31}")
"""Handles that are certainly valid. The full check is slow, and a start applies it to
everyone on the roster, and backfill to every name statement."""

_RESERVED_CHARACTERS = ",!@*?" + SUFFIX_SEPARATOR
_RESERVED_PREFIXES = "#&:"
_TILDES = frozenset((SUFFIX_SEPARATOR, "\N{WAVE DASH}"))
_BIDI_CONTROLS = "\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"

# The ASCII part of the table in ``confusables``, which most nodes never have to load.
_ASCII_PROTOTYPES = str.maketrans(
    {'"': "''", "%": "o/O", "0": "O", "1": "l", "I": "l", "`": "'", "m": "rn", "|": "l"}
)


def validate_handle(handle: str) -> str:
    """
    Return a handle in normalized form.

    Raises:
        UsageError: The handle is invalid.
    """
    handle = unicodedata.normalize("NFC", handle)
    if not handle.strip():
        raise UsageError("invalid nick: it cannot be blank")
    problem = _problem_with(handle)
    if problem:
        raise UsageError(f"invalid nick '{escape_invisible(handle)}': {problem}")
    return handle


def validate_display_name(name: str) -> str:
    """
    Return a display name without surrounding spaces. A blank name becomes empty.

    Raises:
        UsageError: The name is too long or contains control characters.
    """
    size = len(name.encode(errors="replace"))
    if size > MAX_NAME_BYTES:
        raise UsageError(
            f"the display name is too long: {size} bytes (at most {MAX_NAME_BYTES})"
        )
    if not name.isprintable() and any(map(_is_control, name)):
        raise UsageError("a display name cannot contain control characters")
    return "" if is_blank(name) else name.strip()


def suggest_handle(text: str) -> str:
    """Derive a valid handle from arbitrary text, such as a login name."""
    if _PLAIN_HANDLE.fullmatch(text):
        return text
    allowed = "".join(filter(_is_allowed, unicodedata.normalize("NFC", text)))
    handle = allowed.lstrip(_RESERVED_PREFIXES)[:MAX_HANDLE_CHARACTERS]
    return "user" if _problem_with(handle) else handle


def casefold_handle(handle: str) -> str:
    """Normalize a handle or nick for case-insensitive comparison."""
    if handle.isascii():
        return handle.lower()
    casefolded = unicodedata.normalize("NFC", handle).casefold()
    return unicodedata.normalize("NFC", casefolded)


@lru_cache(maxsize=1024)
def skeletons(handle: str) -> tuple[bytes, ...]:
    """
    Return one or two *skeletons*, the keys by which look-alike handles are detected.

    Two handles that share a skeleton are treated as the same. A skeleton replaces each
    character by the prototype of those that look like it (Unicode Technical Standard
    39, section 4).

    The standard is case-sensitive, but handles are not. "Ian" must match both "ian" and
    "lan", although those two do not match each other. It therefore has two skeletons:
    one is casefolded before the replacement, and the other afterward.

    The skeletons are hashed, so that an index of them has items of a fixed size.
    """
    spellings = dict.fromkeys((casefold_handle(handle), handle))
    return tuple(dict.fromkeys(map(_hash_skeleton, spellings)))


def _hash_skeleton(text: str) -> bytes:
    skeleton = _to_prototypes(casefold_handle(_to_prototypes(text)))
    return sha256(skeleton.encode(errors="replace")).digest()[:SKELETON_BYTES]


def _problem_with(handle: str) -> str | None:
    if _PLAIN_HANDLE.fullmatch(handle):
        return None
    if not 1 <= len(handle) <= MAX_HANDLE_CHARACTERS or _expands_too_far(handle):
        return f"must be 1 to {MAX_HANDLE_CHARACTERS} characters long"
    if handle[0] in _RESERVED_PREFIXES or not all(map(_is_allowed, handle)):
        return (
            "must have no spaces, commas, invisible characters or any of ! @ * ? ~,"
            " and must not start with #, & or :"
        )
    if ID_PATTERN.fullmatch(handle):
        return "must not have the form of a person's ID"
    return None


def _expands_too_far(handle: str) -> bool:
    return len(unicodedata.normalize("NFKD", handle)) > MAX_DECOMPOSED_CHARACTERS


def _is_allowed(character: str) -> bool:
    if character.isascii():
        return "!" <= character <= "~" and character not in _RESERVED_CHARACTERS
    # A character that looks like the separator could be used to imitate a suffix.
    is_separator = not _TILDES.isdisjoint(_to_prototypes(character))
    return not is_invisible(character) and not is_separator


def _is_control(character: str) -> bool:
    category = unicodedata.category(character)
    return category in ("Cc", "Cs", "Zl", "Zp") or character in _BIDI_CONTROLS


def _to_prototypes(text: str) -> str:
    if text.isascii():
        return text.translate(_ASCII_PROTOTYPES)
    table = _prototypes()
    replaced = unicodedata.normalize("NFD", text).translate(table)
    # The table omits the characters that NFKD handles, such as mathematical letters.
    return unicodedata.normalize("NFKD", replaced).translate(table)


@cache
def _prototypes() -> dict[int, str]:
    from gossipchat.chat.team.identity.confusables import LOOK_ALIKES

    return {
        ord(character): prototype
        for prototype, characters in LOOK_ALIKES.items()
        for character in characters
    }
