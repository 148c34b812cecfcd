"""A process that is killed is known to be dead by all, at once."""

import pytest

from tests.e2e.harness import Lab

pytestmark = pytest.mark.processes

KNOWN_S = 10.0
"""Half a second on a machine of its own; the figures say what it took."""


@pytest.mark.daily
def test_a_killed_process_is_known_to_be_dead_by_proof(lab: Lab) -> None:
    """Its links break without a word, its address refuses, and others find the same."""
    victim, *others = lab.cluster("victim", "anna", "ben", "carl", "dora")
    seen = [node.follow_members() for node in others]
    victim.kill()
    lab.wait_for_each(seen, lambda one: "victim" in one.names("dead"), "known", KNOWN_S)
    assert {name for one in seen for name in one.names("dead")} == {"victim"}
