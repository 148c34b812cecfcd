"""Tests that every member quickly detects a killed process."""

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes


@pytest.mark.promise("detection")
@pytest.mark.daily
def test_killed_node_is_declared_dead_once_peers_confirm_the_crash(lab: Lab) -> None:
    """
    The victim's links close without a goodbye frame, its port refuses connections, and
    other members confirm that their connections are refused too.
    """
    victim, *others = lab.cluster("victim", "anna", "ben", "carl", "dora")
    followers = [node.follow_members() for node in others]

    victim.kill()

    lab.wait_for_each(
        followers,
        lambda follower: "victim" in follower.names("dead"),
        "the crash is detected",
    )
    declared_dead = {name for follower in followers for name in follower.names("dead")}
    assert declared_dead == {"victim"}
