"""Run the benchmark of user events on real processes."""

import pytest

from bench.events import NODES, measure

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("restore_signal_handlers")]


@pytest.mark.parametrize(
    ("workload", "members", "count"),
    [
        ("bursts", 2, 600),
        pytest.param("bursts", 8, 10_000, marks=pytest.mark.soak),
        pytest.param("paced", 8, 10_000, marks=pytest.mark.soak),
    ],
)
def test_every_event_is_accepted_and_arrives_once(
    workload: str, members: int, count: int
) -> None:
    result = measure(NODES, workload, members, count, rate=100)

    assert (result.accepted, result.missing, result.duplicates) == (count, 0, 0)
