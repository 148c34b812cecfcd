"""Test that real workers agree on who is running after they have been restarted."""

from random import Random

import pytest

from testbed.lab import Lab
from tests.deploys import STYLES, Deploy, Style
from tests.e2e.faults.fleet import RealFleet

pytestmark = [pytest.mark.processes, pytest.mark.promise("restarts")]

PODS = Style(has_names=True, has_data=False, has_fixed_ports=False, has_agent=False)


def test_members_agree_after_a_joint_leave_a_kill_and_a_slow_drain(lab: Lab) -> None:
    fleet = RealFleet(lab, PODS._replace(has_agent=True), size=2)
    fleet.deploy_all()

    fleet.deploy_all()
    fleet.deploy(Deploy(is_joint=False, killed=frozenset({0}), slots=[0]))
    fleet.deploy(Deploy(is_joint=False, killed=frozenset(), slots=[1], is_slow=True))


@pytest.mark.soak
@pytest.mark.parametrize("style", STYLES, ids=str)
def test_members_agree_after_each_random_deploy(lab: Lab, style: Style) -> None:
    rng = Random(str(style))
    fleet = RealFleet(lab, style, size=4)
    fleet.deploy_all()

    for _ in range(3):
        fleet.deploy(Deploy.draw(rng, fleet.size))


@pytest.mark.soak
def test_members_agree_after_each_of_fifty_joint_restarts(lab: Lab) -> None:
    fleet = RealFleet(lab, PODS, size=4)
    fleet.deploy_all()

    for _ in range(50):
        fleet.deploy_all()
