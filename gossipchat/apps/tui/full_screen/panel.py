"""A panel, which is a list that the user can filter and choose from."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec import Struct

from gossipchat.apps.tui.message_rows import Row, row_text
from gossipchat.apps.tui.reading import Shown


class PanelRow(NamedTuple):
    """A row in a panel, with the action to run when the user presses Enter on it."""

    row: Row
    on_select: Callable[[], object] | None = None
    shows: Shown | None = None
    """The message that the row is part of, if seeing it here counts as reading."""


class Panel(Struct, eq=False, kw_only=True):
    """A list that temporarily replaces the timeline. Typing filters the list."""

    title: str | Callable[[], str]
    """The title, or a function that returns it if it describes the present."""
    prompt: str
    get_rows: Callable[[str], list[PanelRow]]
    """Returns the rows that match the filter text."""
    on_filter_changed: Callable[[str], None] = lambda text: None
    filter_text: str = ""
    selected_index: int = 0
    lists_warnings: bool = False
    """Whether the panel has the warnings, which then need no banner above it."""


def matching_rows(rows: Iterable[PanelRow], filter_text: str) -> list[PanelRow]:
    """Return the rows that contain the filter text, ignoring case."""
    wanted = filter_text.casefold()
    return [each for each in rows if wanted in row_text(each.row).casefold()]
