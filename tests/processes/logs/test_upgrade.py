"""A cluster is upgraded node by node to a version that this one has never heard of."""

from pathlib import Path

import pytest

from tests.processes.lab import Lab, Node

pytestmark = pytest.mark.processes

LATER = Path(__file__).parents[1] / "lab" / "later_version"
# A busy test machine holds a node up for seconds, which is no fault of the upgrade.
SETTINGS = "[chat]\nsay_rate = 0\n[membership]\nquorum_window = 15\n"


def test_five_nodes_are_upgraded_one_by_one_while_people_talk(lab: Lab) -> None:
    nodes = lab.cluster("a", "b", "c", "d", "e", options=lab.settings(SETTINGS))
    said: list[str] = []
    for node in nodes:
        said.extend(upgrade(node, [other for other in nodes if other is not node]))
        lab.wait_for_all_alive(nodes)
        node.say("tea or coffee?", "polls")
        said.extend(each.say(f"{node.name} is upgraded") for each in nodes)
        lab.wait_for_each(
            nodes, lambda each: sorted(each.ids()) == sorted(said), "all have all", 60
        )
        if node is nodes[0]:
            old = nodes[-1]
            poll, tail = "(poll) tea or coffee?", ("tail", "--since", "0")
            lab.wait_for(lambda: poll in old.asked(*tail).output, "the poll")  # noqa: B023
            assert old.texts("polls") == []
    assert len({tuple(node.ids()) for node in nodes}) == 1


def upgrade(node: Node, others: list[Node]) -> list[str]:
    """Start *node* again as the later version; the ids of what *others* said."""
    lab, said = node.lab, []

    def talk() -> None:
        for other in others:
            said.append(other.say(f"waiting for {node.name}"))
            assert other.names("dead") <= {node.name}

    node.process.terminate()
    talk()
    assert node.ended() == 0
    lab.before[node.name] = ("env", f"PYTHONPATH={LATER}")
    node.listen = node.address
    node.begin()
    talk()
    node.wait_until_up()
    talk()
    return said
