"""The demo's screen, at the sizes that terminals have."""

from types import SimpleNamespace
from typing import cast

import pytest
import urwid

from gossipchat.demo.experiment import Comment, Experiment
from gossipchat.demo.nodes import NAMES, ProcessState
from gossipchat.demo.picture import picture

COMMENT = Comment(1.5, "the network is cut: " + "a long way " * 20, is_action=True)


def cut_in_two(count: int) -> Experiment:
    """*count* nodes, the first of them alone on its side; each sees its own side."""
    nodes = [
        SimpleNamespace(name=name, side=min(n, 1), runs=True, state=ProcessState.RUNS)
        for n, name in enumerate(NAMES[:count])
    ]
    views = {
        node.name: SimpleNamespace(
            members={
                other.name: "alive" if other.side == node.side else "dead"
                for other in nodes
            },
            lines=[
                {
                    "id": str(n),
                    "nick": "日本語",
                    "text": "👍🏽 wide as it looks " * n,
                }
                for n in range(9)
            ],
            is_fresh=lambda line: False,
        )
        for node in nodes
    }
    return cast(Experiment, SimpleNamespace(nodes=nodes, views=views))


@pytest.mark.parametrize("count", [3, 5, 9])
@pytest.mark.parametrize("size", [(80, 24), (100, 30), (200, 50)])
def test_the_screen_is_full_and_nothing_runs_over(
    count: int, size: tuple[int, int]
) -> None:
    """A row that is too long would be broken, and push all others down."""
    rows = picture(cut_in_two(count), [COMMENT] * 30, None, [[("", "keys")]], size)
    texts = ["".join(text for _, text in row) for row in rows]
    assert len(texts) == size[1]
    assert max(urwid.calc_width(text, 0, len(text)) for text in texts) < size[0]


def test_a_wall_stands_where_the_network_is_cut() -> None:
    """And each column has what its own node sees."""
    rows = picture(cut_in_two(3), [], None, [], (80, 24))
    names, first, second, third, *_ = [
        "".join(text for _, text in row).split() for row in rows[1:]
    ]
    assert names == ["1", "anna", "┃2", "bert", "3", "clara"]
    assert first == ["●", "anna", "┃○", "anna", "○", "anna"]
    assert second == ["○", "bert", "┃●", "bert", "●", "bert"]
    assert third == ["○", "clara", "┃●", "clara", "●", "clara"]
