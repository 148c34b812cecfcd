"""Tests for who may see the state of a node's checks."""

from gossipchat.base.status import CheckStatus
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


def test_output_of_a_check_is_shown_only_to_the_owner_of_the_node() -> None:
    node = FakeNode()
    node.member.checks["db"] = CheckStatus(is_passing=False, problem="wrong password")
    guest = InMemoryClient(node, person=node.people.create_bot("vera").id)

    assert InMemoryClient(node).call("status")["checks"] == {
        "db": {"is_passing": False, "problem": "wrong password"}
    }
    assert guest.call("status")["checks"] == {}
