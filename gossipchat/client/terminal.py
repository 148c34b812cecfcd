"""
Write lines to a terminal without letting it wrap them.

A row that starts in the first column reads as a new message, so every continuation row
must be indented. We therefore wrap text ourselves. That is not enough, because
terminals disagree with us and with each other about the width of emoji sequences,
combining marks, and ambiguous and unassigned characters. Automatic wrapping is also
turned off while such text is written, so a row that is wider than we expect is clipped.
"""

from __future__ import annotations

import os
from typing import TextIO

from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.client.formatting import wrap_text

DISABLE_AUTOWRAP = "\x1b[?7l"
ENABLE_AUTOWRAP = "\x1b[?7h"

DEFAULT_COLUMNS = 80
DEFAULT_ROWS = 24
"""The size to assume for a terminal that does not report one."""


def write_line(stream: TextIO, text: str) -> None:
    """Write text whose control characters have been escaped, and flush the stream."""
    stream.write(fit_to_terminal(stream, text) + "\n")
    stream.flush()


def fit_to_terminal(stream: TextIO, text: str) -> str:
    """
    Wrap text to the terminal's width. If ``stream`` is not a terminal, do not wrap.
    """
    if not stream.isatty():
        return text
    columns = terminal_columns(stream)
    if is_dumb_terminal():
        # Wrapping cannot be turned off, so allow for the widest possible characters.
        return wrap_text(text, columns, assume_wide=True)
    return without_autowrap(wrap_text(text, columns))


def without_autowrap(text: str) -> str:
    """Surround non-ASCII text with codes that turn line wrapping off and on again."""
    return text if text.isascii() else DISABLE_AUTOWRAP + text + ENABLE_AUTOWRAP


def terminal_columns(stream: TextIO) -> int:
    """Return the width of a terminal, ignoring ``$COLUMNS``, which can be stale."""
    try:
        return os.get_terminal_size(stream.fileno()).columns or DEFAULT_COLUMNS
    except OSError:
        return DEFAULT_COLUMNS


def terminal_rows(stream: TextIO) -> int:
    """Return the height of a terminal, ignoring ``$LINES``, which can be stale."""
    try:
        return os.get_terminal_size(stream.fileno()).lines or DEFAULT_ROWS
    except OSError:
        return DEFAULT_ROWS


def is_dumb_terminal() -> bool:
    """Return whether the terminal lacks support for escape sequences."""
    # A Windows console interprets escape sequences only in a mode that we leave off.
    return IS_WINDOWS or os.environ.get("TERM", "dumb") == "dumb"
