"""Seeds that are not there."""

import pytest

from tests.e2e.harness import Lab

pytestmark = pytest.mark.processes


def test_a_seed_that_starts_late_is_found(lab: Lab) -> None:
    """An unreachable seed is tried for ever, and the node says that it tries."""
    late = lab.start("late")
    address = late.address
    late.kill()
    early = lab.start("early", "--seed", address)
    lab.wait_for(lambda: address in early.output().partition("up:")[2], "it says so")
    check = early.run_in_process("status", "--check")
    assert (
        check.returncode == 1
        and f"no seed has responded ({address})" in check.last_line
    )
    late.restart()
    lab.wait_for_all_alive([early, late])
    lab.wait_for(lambda: early.status()["healthy"], "it is whole")
