"""
The demo's screen, as rows of text with styles.

Each node has a column that only it fills: whom it sees, and what it has in #lobby. A
wall stands between columns while the network is cut there.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby, pairwise

import urwid

from gossipchat.client.formatting import escape_controls
from gossipchat.demo.experiment import Comment, Experiment, in_words
from gossipchat.demo.nodes import DemoNode, ProcessState

Run = tuple[str, str]
"""A style of ``STYLES``, and the text that has it."""

Row = list[Run]

STYLES = {
    "title": ("default,bold", "default"),
    "quiet": ("default", "default"),
    "alive": ("dark green", "default"),
    "suspect": ("brown", "default"),
    "dead": ("dark red", "default"),
    "left": ("dark red", "default"),
    "wall": ("dark red,bold", "default"),
    "chosen": ("default,standout", "default"),
    "fresh": ("default,bold", "default"),
    "action": ("dark cyan,bold", "default"),
}
"""Foreground and background in urwid's words: the terminal's own colours, so that all
can be read on dark and on light ones. The style "" has none."""

DOTS = {"alive": "●", "suspect": "◌", "dead": "○", "left": "○"}

STATES = {
    ProcessState.RUNS: ("suspect", "starts"),
    ProcessState.FROZEN: ("suspect", "frozen"),
    ProcessState.ENDED: ("dead", "killed"),
}

NARROWEST = 13
"""Columns of text that a line of the room needs. With less, a side has one for all."""

FEWEST_COMMENTS = 4

DISPUTED = dict.fromkeys([0xFE0F, *range(0x1F3FB, 0x1F400)])
"""What changes an emoji's looks, and in some terminals its width: then the columns
beside it would move. It is left out."""


def picture(
    experiment: Experiment,
    comments: Sequence[Comment],
    chosen: DemoNode | None,
    help_rows: Sequence[Row],
    size: tuple[int, int],
) -> list[Row]:
    """All rows of a screen of that *size* (columns, rows)."""
    wide, high = size[0] - 1, size[1]  # text in the last column scrolls some terminals
    nodes = experiment.nodes
    free = max(0, high - len(nodes) - len(help_rows) - 4)
    told = max(FEWEST_COMMENTS, free // 3)
    seen = [(node.side, _seen_by(experiment, node, chosen)) for node in nodes]
    sharing = [[node] for node in nodes]
    if _share(wide, len(nodes)) < NARROWEST:
        by_side = sorted(nodes, key=lambda node: node.side)
        sharing = [list(side) for _, side in groupby(by_side, lambda node: node.side)]
    each = _share(wide, len(sharing))
    said = [(some[0].side, _lines_of(experiment, some, each)) for some in sharing]
    head = f"{len(nodes)} real nodes, and no server. Each has a column: whom it sees,"
    return [
        [("title", fitted(head, wide))],
        *_beside(seen, wide, len(nodes) + 1),
        _rule("─ and what it has in #lobby ", wide, [side for side, _ in seen]),
        *_beside(
            [(side, rows[told - free :]) for side, rows in said], wide, free - told
        ),
        [("quiet", "─" * wide)],
        *_told(comments, wide, told),
        *help_rows,
    ]


def _beside(
    columns: Sequence[tuple[int, list[Run]]], wide: int, high: int
) -> list[Row]:
    """*columns* in rows. Each has its side, and a wall towards one of another."""
    each = _share(wide, len(columns))
    rows = []
    for y in range(high):
        row: Row = []
        for x, (side, cells) in enumerate(columns):
            if x:
                apart = side != columns[x - 1][0]
                row.append(("wall", "┃") if apart else ("", " "))
            style, text = cells[y] if y < len(cells) else ("", "")
            row.append((style, fitted(text, each)))
        rows.append(row)
    return rows


def _rule(about: str, wide: int, sides: Sequence[int]) -> Row:
    """A line below columns of these *sides*, which lets their wall through."""
    each, line = _share(wide, len(sides)), fitted(about, wide, "─")
    row: Row = []
    for x, (one, other) in enumerate(pairwise(sides), 1):
        if one != other:
            wall = x * (each + 1) - 1
            row += [("quiet", line[sum(len(text) for _, text in row) : wall])]
            row += [("wall", "┃")]
    return [*row, ("quiet", line[sum(len(text) for _, text in row) :])]


def _share(wide: int, columns: int) -> int:
    """What each of so many has, with one between them."""
    return (wide - columns + 1) // columns


def _seen_by(
    experiment: Experiment, node: DemoNode, chosen: DemoNode | None
) -> list[Run]:
    """*node*'s name, and whom it sees, as it says itself."""
    number = experiment.nodes.index(node) + 1
    head = ("chosen" if node is chosen else "title", f"{number} {node.name}")
    view = experiment.views.get(node.name)
    if view is None or not node.runs:
        return [head, STATES[node.state]]
    seen = (view.members.get(other.name, "") for other in experiment.nodes)
    return [
        head,
        *(
            (status, f"{DOTS.get(status, ' ')} {other.name}") if status else ("", "")
            for status, other in zip(seen, experiment.nodes, strict=True)
        ),
    ]


def _lines_of(experiment: Experiment, some: Sequence[DemoNode], wide: int) -> list[Run]:
    """The newest lines that *some* nodes have: as the first of them says that runs."""
    views = (experiment.views.get(node.name) for node in some if node.runs)
    view = next(filter(None, views), None)
    if view is None:
        return []
    return [
        ("fresh" if view.is_fresh(line) else "", row)
        for line in view.lines
        for row in _broken(f"{line['nick']}: {line['text']}", wide)
    ]


def _broken(text: str, wide: int) -> list[str]:
    """*text* in rows. All but the first are indented: they begin no other line."""
    text = escape_controls(text).translate(DISPUTED)
    rows = urwid.Text(text).render((wide,)).decoded_text
    if len(rows) == 1:
        return list(rows)
    first, *others = urwid.Text(text).render((wide - 1,)).decoded_text
    return [first, *(f" {row}" for row in others)]


def _told(comments: Sequence[Comment], wide: int, high: int) -> list[Row]:
    """The last comments; what was said stands above them already."""
    rows: list[Row] = [
        [("action" if one.is_action else "", fitted(in_words(one), wide))]
        for one in comments[-high:]
    ]
    return [*rows, *([("", "")] for _ in range(high - len(rows)))]


def fitted(text: str, wide: int, fill: str = " ") -> str:
    """*text* in exactly so many columns."""
    end, taken = urwid.calc_text_pos(text, 0, len(text), wide)
    return text[:end] + fill * (wide - taken)
