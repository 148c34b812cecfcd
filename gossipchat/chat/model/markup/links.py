"""Find the URLs in a text, using linkify-it-py to decide where each one ends."""

import re

from linkify_it import LinkifyIt

from gossipchat.base.types import ENTRY_ID_PATTERN, MESSAGE_LINK_PREFIX
from gossipchat.chat.model.spans import Hyperlink, Span, Spans, Text, replace_text

MAX_URL_CHARACTERS = 2000

MAX_LINK_CHARACTERS = 4000
"""Total length of the URLs that are examined in a message. Later ones remain text."""

_COST_PER_URL = 20
"""The fixed cost of examining a URL, as a number of characters."""

LINK_START = re.compile(
    rf"(?<![a-z0-9./-])(?:https?://|mailto:|www\.|{MESSAGE_LINK_PREFIX})", re.I | re.A
)

MESSAGE_LINK = re.compile(MESSAGE_LINK_PREFIX + ENTRY_ID_PATTERN)

# linkify-it ends a path only at spaces and ASCII punctuation. Chinese and Japanese put
# no space after a URL, and typographic quotes are as common as straight ones. Control
# and bidirectional characters could disguise the destination.
_URL_CHARACTER = (
    r"[^\s\x00-\x1f\x7f-\x9f`<>«»،؛؟\u200b-\u206f\u3001-\u3004\u3008-\u3020"
    r"\ufeff\uff01-\uff0f\uff1a-\uff20\uff3b-\uff40\uff5b-\uff65]"
)
_URL_CHARACTERS = re.compile(f"{_URL_CHARACTER}*")
_SAFE_URL = re.compile(
    f"(?ai:https?://|mailto:){_URL_CHARACTER}{{1,{MAX_URL_CHARACTERS}}}"
)

_LINKIFY = LinkifyIt(options={"fuzzy_link": False, "fuzzy_email": False})
"""This compiles its patterns at the first URL, so that they do not delay the start."""


def is_safe_url(url: str) -> bool:
    """Return whether a client can open a URL without running any code."""
    return bool(_SAFE_URL.fullmatch(url) or MESSAGE_LINK.fullmatch(url))


def possible_url_at(text: str, start: int) -> str:
    """Return the longest text at a position that could be a URL."""
    match = _URL_CHARACTERS.match(text, start)
    # A final asterisk or tilde is far more likely to close Markdown emphasis.
    return match[0].rstrip("*~") if match else ""


def add_links(spans: Spans) -> Spans:
    """Turn the URLs in the text spans into links."""
    return replace_text(spans, LinkFinder().split)


class LinkFinder:
    """Finds the links in the parts of one message, up to ``MAX_LINK_CHARACTERS``."""

    def __init__(self) -> None:
        self._characters_left = MAX_LINK_CHARACTERS

    def split(self, text: str) -> Spans:
        """Split a text into links and the text between them."""
        spans: list[Span] = []
        position = 0
        for start in LINK_START.finditer(text):
            if self._characters_left <= 0:
                break
            if start.start() < position:
                continue
            candidate = possible_url_at(text, start.start())
            self._characters_left -= _COST_PER_URL + len(candidate)
            shown, url = _match_url(candidate)
            if url:
                spans.append(Text(text[position : start.start()]))
                spans.append(Hyperlink(url=url, children=(Text(shown),)))
                position = start.start() + len(shown)
        spans.append(Text(text[position:]))
        return tuple(span for span in spans if span != Text(""))


def _match_url(candidate: str) -> tuple[str, str]:
    """
    Return the URL at the start of a text, both as typed and with its scheme.

    Both strings are empty if the text does not start with a safe URL.
    """
    if len(candidate) > MAX_URL_CHARACTERS:
        return "", ""
    if link := MESSAGE_LINK.match(candidate):
        return link[0], link[0]
    scheme = "https://" if candidate[:4].lower() == "www." else ""
    match = _LINKIFY.match_at_start(scheme + candidate)
    if match is None:
        return "", ""
    url = match.raw.rstrip(".,:;!?")
    return (url.removeprefix(scheme), url) if is_safe_url(url) else ("", "")
