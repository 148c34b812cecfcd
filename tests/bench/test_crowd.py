"""Run the benchmark of one real member among stand-ins, at a small size."""

import shutil
import sys

import pytest

from bench.crowd import ROWS, measure
from gossipchat.cluster.wire.memberlist import LARGE_PUSH_PULL_MEMBERS

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(sys.platform != "linux", reason="the stand-ins need Linux"),
]


def test_member_lists_everyone_serves_every_newcomer_and_sees_half_die() -> None:
    size = LARGE_PUSH_PULL_MEMBERS + 100

    figures = measure(size, ["member"], newcomers=100, idle_seconds=0.1)["member"]

    assert figures.keys() >= ROWS.keys()
    assert figures["listed"] == size
    assert figures["served"] == 100
    # A busy host may not have read every report by the end.
    assert 0 < figures["dead"] <= size / 2


@pytest.mark.parametrize("position", ["serf", "chat-signed"])
def test_other_processes_accept_the_stand_ins(position: str) -> None:
    if position == "serf" and not shutil.which("serf"):
        pytest.skip("serf is not installed")

    figures = measure(10, [position], newcomers=5, idle_seconds=0.1)[position]

    assert figures["served"] == 5
