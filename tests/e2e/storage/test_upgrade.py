"""A cluster is upgraded node by node to a version that this one has never heard of."""

from pathlib import Path

import pytest

from tests.e2e.harness import Lab

pytestmark = pytest.mark.processes

LATER = Path(__file__).parents[1] / "harness" / "later_version"
# A busy test machine holds a node up for seconds, which is no fault of the upgrade.
SETTINGS = "[chat]\nsay_rate = 0\n[membership]\nquorum_window = 15\n"


def test_five_nodes_are_upgraded_one_by_one_while_people_talk(lab: Lab) -> None:
    nodes = lab.cluster("a", "b", "c", "d", "e", options=lab.config_option(SETTINGS))
    said, old, tail = [], nodes[-1], ("tail", "--since", "0")
    for node in nodes:
        lab.command_prefixes[node.name] = ("env", f"PYTHONPATH={LATER}")
        node.listen = node.address
        for step in (node.process.terminate, node.launch, node.wait_until_up):
            if step == node.launch:
                assert node.wait_for_exit() == 0
            step()
            for other in (one for one in nodes if one is not node):
                said.append(other.say(f"waiting for {node.name}"))
                assert other.names("dead") <= {node.name}
        lab.wait_for_all_alive(nodes)
        node.say("tea or coffee?", "polls")
        said.extend(each.say(f"{node.name} is upgraded") for each in nodes)
        lab.wait_for_each(nodes, lambda n: sorted(n.ids()) == sorted(said), timeout=60)
        if node is nodes[0]:
            lab.wait_for(
                lambda: "(poll) tea or coffee?" in old.run_in_process(*tail).stdout
            )
            assert old.texts("polls") == []
    assert len({tuple(node.ids()) for node in nodes}) == 1
