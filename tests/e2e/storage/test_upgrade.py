"""Tests for a rolling upgrade to a future version that extends the wire format."""

from pathlib import Path

import pytest

from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes

LATER_VERSION = Path(__file__).parents[1] / "harness" / "later_version"

# A busy test host can stall a node for seconds. The long verification window keeps
# such a stall from being mistaken for a failure caused by the upgrade.
SETTINGS = "[chat]\nsay_rate = 0\n[membership]\nverification_window = 15\n"


def test_rolling_upgrade_of_five_nodes_loses_no_messages(lab: Lab) -> None:
    nodes = lab.cluster("a", "b", "c", "d", "e", options=lab.config_option(SETTINGS))
    sent_ids: list[str] = []

    def send_from_other_nodes(upgrading: NodeProcess) -> None:
        for node in nodes:
            if node is not upgrading:
                sent_ids.append(node.say(f"waiting for {upgrading.name}"))
                assert node.names("dead") <= {upgrading.name}

    def has_every_message(node: NodeProcess) -> bool:
        return sorted(node.ids()) == sorted(sent_ids)

    for node in nodes:
        lab.command_prefixes[node.name] = ("env", f"PYTHONPATH={LATER_VERSION}")
        node.listen = node.address
        node.process.terminate()
        send_from_other_nodes(node)
        assert node.wait_for_exit() == 0
        node.launch()
        send_from_other_nodes(node)
        node.wait_until_up()
        send_from_other_nodes(node)
        lab.wait_for_all_alive(nodes)

        # The later version sends messages to this room as a new kind of entry.
        node.say("tea or coffee?", "polls")
        sent_ids.extend(sender.say(f"{node.name} is upgraded") for sender in nodes)
        lab.wait_for_each(nodes, has_every_message, timeout=60)
        if node is nodes[0]:
            # The old version has stored the poll, because it shows what came after it.
            assert nodes[-1].texts("polls") == []

    assert len({tuple(node.ids()) for node in nodes}) == 1
