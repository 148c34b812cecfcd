"""Tests for the checks that contribute to a node's status."""

from typing import Any

import pytest

from gossipchat.effects import LinkLost
from gossipchat.net.connections import ClockOffsetMeasured
from gossipchat.node.status import ClockWarnings
from gossipchat.types import AuthorKey, NodeName


@pytest.mark.parametrize(
    ("steps", "expected_median_ms", "expected_warnings"),
    [
        pytest.param("a=0.2 b=-10 c=10", 0, [], id="within-tolerance"),
        pytest.param(
            "a=0.1 b=7200 c=-0.1 b=7201",
            0,
            ["b: its clock is 2 hours ahead of most"],
            id="warns-once",
        ),
        pytest.param(
            "a=0 b=150 b=0.3",
            0,
            ["b: its clock is 2 minutes", "b: cleared"],
            id="clock-is-corrected",
        ),
        pytest.param("a=0 b=5e5 b= c=", 0, ["6 days", "b: cleared"], id="link-closes"),
        pytest.param(
            "a=-90",
            None,
            ["a: its clock is 90 seconds behind this host's; correct whichever"],
            id="two-clocks-disagree",
        ),
        pytest.param(
            "a=3600 b=3600.4 c=3599.8",
            3_599_800,
            ["a: its", "a: cleared", "local: this host's"],
            id="local-clock-is-wrong",
        ),
        pytest.param("a=5 b=7 c=9", 5000, [], id="even-count-ahead-uses-closer"),
        pytest.param("a=-5 b=-7 c=-9", -5000, [], id="even-count-behind-uses-closer"),
        pytest.param("a=-3 b=1e9", 0, ["b: its"], id="outlier-cannot-move-median"),
    ],
)
def test_clock_that_is_far_from_the_median_causes_one_warning(
    steps: str, expected_median_ms: int | None, expected_warnings: list[str]
) -> None:
    """The step ``a=5`` measures a's clock as 5 s ahead, and ``a=`` closes its link."""
    medians: list[Any] = []
    warnings: list[Any] = []
    clocks = ClockWarnings(
        local_name=NodeName("local"),
        name_of=lambda key: NodeName(key.decode()),
        feed=medians.append,
        on_warning=warnings.append,
    )

    for step in steps.split():
        name, _, offset = step.partition("=")
        key = AuthorKey(name.encode())
        event = ClockOffsetMeasured(key, float(offset)) if offset else LinkLost(key)
        clocks.handle_event(event)

    assert (medians[-1].ahead_ms if medians else None) == expected_median_ms
    for expected, warning in zip(expected_warnings, warnings, strict=True):
        assert expected in f"{warning.member}: {getattr(warning, 'message', 'cleared')}"
