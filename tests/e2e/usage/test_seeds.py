"""Tests for joining through a seed that is initially unreachable."""

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes


@pytest.mark.promise("restarts")
def test_node_reports_an_unreachable_seed_and_retries_until_it_starts(lab: Lab) -> None:
    seed = lab.start("late")
    address = seed.address
    seed.kill()
    node = lab.start("early", "--seed", address)
    lab.wait_for(
        lambda: address in node.output().partition("up:")[2], "the failure is logged"
    )
    check = node.run_in_process("status", "--check")
    assert check.returncode == 1
    assert f"cannot join through seed {address}: it refused" in check.last_line

    seed.restart()
    lab.wait_for_all_alive([node, seed])
    lab.wait_for(lambda: node.status()["healthy"], "the node is healthy")
