"""A machine whose clock is wrong: the others name it, and it names itself."""

import pytest

from tests.e2e.harness import Lab
from tests.e2e.harness.processes import set_clock_offset, skewed_clock_prefix

pytestmark = pytest.mark.processes

TWO_HOURS = 7200
DAYS = 3 * 24 * 3600


def test_a_wrong_clock_is_named_and_keeps_nobody_from_talking(lab: Lab) -> None:
    """
    By its neighbours, once each, and it stays a member that is heard. One that is days
    behind shows what others say at once, and what it answers comes after.
    """
    lab.command_prefixes["carl"] = skewed_clock_prefix(lab.home / "carl.off", TWO_HOURS)
    others = lab.cluster("anna", "ben")
    lab.wait_for_each(others, lambda node: node.links() == 1, "both are linked")
    carl = lab.start("carl", seeds=others)
    off = "its clock is 2 hours ahead of most members' clocks"
    warned = [{"member": "carl", "text": off}]
    lab.wait_for_each(others, lambda node: node.status()["warnings"] == warned)
    own = [{"member": "carl", "text": off.replace("its", "this machine's")}]
    lab.wait_for(lambda: carl.status()["warnings"] == own, "carl names its own")
    lab.wait_for_each(others, lambda node: node.output().count(off) == 1, "logged once")
    carl.say("what time?")
    lab.wait_for_each(others, lambda node: bool(node.texts()), "carl is heard")
    lab.command_prefixes["dora"] = skewed_clock_prefix(lab.home / "dora.off", -DAYS)
    dora = lab.start("dora", seeds=others)
    lab.wait_for(dora.texts, "dora is shown what was said before")
    dora.kill()
    dora.restart()
    dora.say("high time")
    lab.wait_for_each(others, lambda node: node.texts() == ["what time?", "high time"])


@pytest.mark.soak
@pytest.mark.parametrize("turn", [-TWO_HOURS, TWO_HOURS])
def test_a_clock_that_is_set_while_a_node_runs_stops_nothing(
    lab: Lab, turn: int
) -> None:
    """It still finds out who has died, who is all it could ask."""
    off = lab.home / "anna.off"
    lab.command_prefixes["anna"] = skewed_clock_prefix(off, 0)
    anna, ben = lab.cluster("anna", "ben")
    lab.wait_for(lambda: anna.links() == 1, "both are linked")
    set_clock_offset(off, turn)
    anna.say("what time?")
    lab.wait_for(ben.texts, "anna is heard")
    ben.kill()
    anna.wait_for_status("ben", "dead")
