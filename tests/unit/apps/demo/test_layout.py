"""Tests for the layout of the demo's terminal screen."""

from types import SimpleNamespace
from typing import cast

import pytest
import urwid

from gossipchat.apps.demo.experiment import Experiment, TimelineEntry, TimelineKind
from gossipchat.apps.demo.layout import Row, render_screen
from gossipchat.apps.demo.nodes import NODE_NAMES, ProcessState
from tests.unit.client.builders import api_message

LONG_ENTRY = TimelineEntry(
    elapsed=1.5, text="a very long line " * 20, kind=TimelineKind.ACTION
)

WIDE_MESSAGES = [
    api_message("日本語", "👍🏽 wide characters " * number) for number in range(9)
]


WIDE_MESSAGES.append(api_message("eve", "a\u302e\U0001d165" * 9))


def partitioned_experiment(node_count: int, *cut_lines: str) -> Experiment:
    """Build a fake experiment in which the first node is isolated from the others."""
    nodes = [
        SimpleNamespace(
            name=name,
            side=0 if index == 0 else 1,
            cut_from=None,
            is_running=True,
            state=ProcessState.RUNNING,
        )
        for index, name in enumerate(NODE_NAMES[:node_count])
    ]
    views = {
        node.name: SimpleNamespace(
            members={
                member.name: "alive" if member.side == node.side else "dead"
                for member in nodes
            },
            messages=WIDE_MESSAGES,
            is_new=lambda message: False,
        )
        for node in nodes
    }
    fake = SimpleNamespace(nodes=nodes, views=views, describe_cut=lambda: cut_lines)
    return cast(Experiment, fake)


def plain_text(rows: list[Row]) -> list[str]:
    return ["".join(text for _, text in row) for row in rows]


@pytest.mark.parametrize("node_count", [3, 5, 9])
@pytest.mark.parametrize("size", [(80, 24), (100, 30), (200, 50)])
def test_screen_fills_the_terminal_without_overflowing(
    node_count: int, size: tuple[int, int]
) -> None:
    """A row that is too long would wrap and push the following rows down."""
    width, height = size

    rows = render_screen(
        partitioned_experiment(node_count, LONG_ENTRY.text, LONG_ENTRY.text),
        timeline=[LONG_ENTRY] * 30,
        selected=None,
        footer=[[("", "keys")]],
        size=size,
    )

    lines = plain_text(rows)
    assert len(lines) == height
    assert max(urwid.calc_width(line, 0, len(line)) for line in lines) < width


def test_vertical_line_separates_the_two_sides_of_a_partition() -> None:
    rows = render_screen(
        partitioned_experiment(3), timeline=[], selected=None, footer=[], size=(80, 24)
    )

    assert [line.split() for line in plain_text(rows)[1:5]] == [
        ["1", "alice", "┃2", "bob", "3", "carol"],
        ["●", "alice", "┃○", "alice", "○", "alice"],
        ["○", "bob", "┃●", "bob", "●", "bob"],
        ["○", "carol", "┃●", "carol", "●", "carol"],
    ]


def test_combining_marks_of_uncertain_width_are_removed_from_displayed_text() -> None:
    rows = render_screen(
        partitioned_experiment(3), timeline=[], selected=None, footer=[], size=(80, 24)
    )

    screen = "".join(text for row in rows for _, text in row)
    assert "eve: aaaaaaaaa " in screen
